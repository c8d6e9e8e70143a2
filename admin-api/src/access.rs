//! Authentication, the concurrency limit and the request timeout.
//!
//! With a token, everything but the probes, the sign-in form and its assets needs that token or the
//! cookie of a session. An action by cookie or by form must come from a page of the console. A
//! read-only token, and a session begun with one, can only read.
//!
//! Without a token the port is on loopback, which its caller ensures. A request must then name a
//! loopback host, so that no web page of another name can read it (DNS rebinding). If the broker
//! has ACLs, such a port can be restricted: it then rejects actions and hides record contents.
//!
//! The probes respond to any client, but only authorized callers see their reasons, which name
//! topics and files.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{HttpBody as _, to_bytes};
use axum::extract::{ConnectInfo, Request, State};
use axum::http::HeaderValue;
use axum::http::header::{AUTHORIZATION, CACHE_CONTROL, HOST};
use axum::http::uri::Authority;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use crate::app::App;
use crate::audit::Caller;
use crate::body::BODY_MAX;
use crate::console;
use crate::listener::ConnectionState;
use crate::problem::Problem;
use crate::session::is_same_origin;
use crate::tokens::{Grant, Role, Token};

/// How long a request may take.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum concurrent requests, excluding probes. It is below the connection limit, so that an idle
/// connection can always be evicted for a new one.
pub(crate) const IN_FLIGHT_MAX: usize = 32;

/// Whether the caller may see the reasons in health responses.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ShowReasons(pub(crate) bool);

/// Middleware for startup: sets [`ShowReasons`] on each request, and rejects none.
pub(crate) async fn set_show_reasons(
    State(token): State<Option<Token>>,
    mut request: Request,
    next: Next,
) -> Response {
    let show_reasons = match &token {
        Some(token) => bearer(&request).is_some_and(|presented| token.matches(presented)),
        None => reject_foreign_host(&request).is_none(),
    };
    request.extensions_mut().insert(ShowReasons(show_reasons));
    next.run(request).await
}

/// The access that the bearer token or the session of a request gives. Logs an invalid token.
fn authenticate(
    app: &App,
    request: &Request,
    caller: Option<&Caller>,
) -> Option<(Grant, Credential)> {
    let (tokens, now_ms) = (app.tokens.as_ref()?, app.gateway.now_ms());
    if let Some(presented) = bearer(request) {
        if let Some(grant) = tokens.grant(presented) {
            return Some((grant, Credential::Bearer));
        }
        let address = caller.map(|it| it.address.to_string());
        (app.invalid_bearer_log).log(now_ms, "an admin request", address.as_deref());
    }
    let grant = app.sessions.grant(request.headers(), now_ms)?;
    Some((grant, Credential::Cookie))
}

#[derive(Debug, Clone, Copy)]
enum Credential {
    Bearer,
    Cookie,
}

/// Why a request is rejected; `None` if it is allowed.
fn rejection(app: &App, request: &Request, auth: Option<(Role, Credential)>) -> Option<Problem> {
    let (path, headers) = (request.uri().path(), request.headers());
    let is_public = console::is_public(path);
    let is_action =
        !request.method().is_safe() && !is_public && path != console::sign_in::SIGN_OUT_PATH;
    let is_from_browser = match auth {
        Some((Role::Admin, Credential::Bearer)) => return None,
        Some((Role::Reader, _)) if is_action => {
            return Some(Problem::forbidden(
                "a read-only token cannot change anything",
            ));
        }
        Some(_) => true,
        None if app.tokens.is_some() && is_public => true,
        None if app.tokens.is_some() => return Some(Problem::unauthorized()),
        None => match reject_foreign_host(request) {
            Some(problem) => return Some(problem),
            None if app.is_restricted && is_action => {
                return Some(Problem::forbidden(
                    "this broker has an authorizer, so actions need a token; start it with \
                     --admin-token-file, or set admin.anonymous.access.enable=true",
                ));
            }
            // The API takes only JSON, which another site cannot send without a preflight.
            None => path.starts_with("/ui/"),
        },
    };
    let is_forged = is_from_browser && !request.method().is_safe() && !is_same_origin(headers);
    is_forged.then(|| Problem::forbidden("this request must come from a page of the console"))
}

/// Middleware that authorizes a request, reads its body, and applies the concurrency limit and the
/// timeout.
pub(crate) async fn guard(State(app): State<App>, mut request: Request, next: Next) -> Response {
    let is_probe = matches!(request.uri().path(), "/livez" | "/readyz");
    let connect_info = request.extensions().get::<ConnectInfo<Caller>>();
    let caller = connect_info.map(|ConnectInfo(caller)| caller);
    let connection = caller.map(|caller| Arc::clone(&caller.connection));
    let access = authenticate(&app, &request, caller);
    let auth = access
        .as_ref()
        .map(|(grant, credential)| (grant.role, *credential));
    let denial = rejection(&app, &request, auth);
    let show_reasons = ShowReasons(denial.is_none());
    if let Some(problem) = denial.filter(|_| !is_probe) {
        // The body is not read, so stop the timer for the request's arrival.
        drop(connection.as_ref().map(ConnectionState::begin_request));
        if problem.status() == 401 && console::is_navigation(&request) {
            return console::sign_in::prompt(&request);
        }
        return problem.into_response();
    }
    request.extensions_mut().insert(show_reasons);
    if let Some((grant, _)) = access {
        request.extensions_mut().insert(grant);
    }
    let permits = Arc::clone(&app.request_permits);
    let result = async {
        let request = buffer_body(request).await?;
        let _in_flight = connection.as_ref().map(ConnectionState::begin_request);
        let _permit = match permits.try_acquire() {
            Ok(permit) => Some(permit),
            Err(_) if is_probe => None,
            Err(_) => {
                return Err(Problem::retry_later(
                    "too many concurrent requests; retry later",
                ));
            }
        };
        Ok(next.run(request).await)
    };
    let timeout = app.gateway.sleep(REQUEST_TIMEOUT);
    let result = tokio::select! {
        biased;
        result = result => result,
        () = timeout => Err(Problem::retry_later(
            "the request timed out after 30 s; an action that it started may still complete",
        )),
    };
    let mut response = result.unwrap_or_else(Problem::into_response);
    // Responses are snapshots and may be confidential.
    let no_store = HeaderValue::from_static("no-store");
    response.headers_mut().insert(CACHE_CONTROL, no_store);
    response
}

/// Buffers the whole body. Until then, the connection counts as waiting for its client.
async fn buffer_body(request: Request) -> Result<Request, Problem> {
    let (parts, body) = request.into_parts();
    // Reject an oversized Content-Length without reading the body.
    if body.size_hint().lower() > BODY_MAX as u64 {
        return Err(Problem::too_large());
    }
    let body = to_bytes(body, BODY_MAX).await;
    let body = body.map_err(|_| Problem::too_large())?;
    Ok(Request::from_parts(parts, body.into()))
}

fn bearer(request: &Request) -> Option<&str> {
    let header = request.headers().get(AUTHORIZATION)?.to_str().ok()?;
    let (scheme, presented) = header.split_once(' ')?;
    scheme
        .eq_ignore_ascii_case("bearer")
        .then(|| presented.trim())
}

/// Rejects a request whose Host header is not loopback, to prevent DNS rebinding.
fn reject_foreign_host(request: &Request) -> Option<Problem> {
    let header = request.headers().get(HOST)?;
    let host = header
        .to_str()
        .ok()
        .filter(|text| !text.contains('@'))
        .and_then(|text| text.parse::<Authority>().ok());
    let host = host.as_ref().map_or("", Authority::host);
    let unbracketed_host = host.trim_start_matches('[').trim_end_matches(']');
    let address = unbracketed_host.parse::<IpAddr>();
    let loopback = match address {
        Ok(address) => address.to_canonical().is_loopback(),
        Err(_) => unbracketed_host.eq_ignore_ascii_case("localhost"),
    };
    (!loopback).then(|| {
        Problem::forbidden(
            "without --admin-token-file, the Host header must be localhost or a loopback address",
        )
    })
}
