//! Authentication, the concurrency limit and the request timeout.
//!
//! With a token or an identity provider, everything but the probes, the way to sign in and its
//! assets needs a bearer token or the cookie of a session. Their role limits what they can do. An
//! action by cookie or by form must come from a page of the console.
//!
//! Without those the port is on loopback, which its caller ensures. A request must then name a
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
use axum::http::header::{AUTHORIZATION, CACHE_CONTROL, HOST};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderValue};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use crate::app::App;
use crate::audit::{Actor, Caller};
use crate::body::BODY_MAX;
use crate::console;
use crate::cookies::is_same_origin;
use crate::listener::ConnectionState;
use crate::problem::Problem;
use crate::provider::Denial;
use crate::queries::forwarded::HidesContents;
use crate::tokens::{Grant, Role, Token};

/// How long a request may take.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum concurrent requests, excluding probes. It is below the connection limit, so that an idle
/// connection can always be evicted for a new one.
pub(crate) const IN_FLIGHT_MAX: usize = 32;
/// The same for sign-ins that return from the provider.
pub(crate) const SIGN_INS_MAX: usize = 8;

/// Whether the caller may see the reasons in health responses.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ShowReasons(pub(crate) bool);

/// Who may see those reasons during startup.
#[derive(Clone)]
pub(crate) struct StartupAccess {
    pub(crate) token: Option<Token>,
    pub(crate) has_provider: bool,
}

/// Middleware for startup: sets [`ShowReasons`] on each request, and rejects none.
pub(crate) async fn set_show_reasons(
    State(access): State<StartupAccess>,
    mut request: Request,
    next: Next,
) -> Response {
    let show_reasons = match &access.token {
        Some(token) => bearer(request.headers()).is_some_and(|it| token.matches(it)),
        None => !access.has_provider && reject_foreign_host(&request).is_none(),
    };
    request.extensions_mut().insert(ShowReasons(show_reasons));
    next.run(request).await
}

struct Access {
    grant: Grant,
    is_by_cookie: bool,
}

/// Logs a token that gives no access.
fn check_bearer(app: &App, presented: &str, address: Option<&str>) -> Result<Grant, Problem> {
    const KIND: &str = "an admin request";
    if let Some(grant) = app.tokens.as_ref().and_then(|it| it.grant(presented)) {
        return Ok(grant);
    }
    let now_ms = app.gateway.now_ms();
    let Some(provider) = &app.provider else {
        app.invalid_bearer_log.log(now_ms, KIND, address);
        return Err(Problem::unauthorized());
    };
    let grant = match provider.verify(presented) {
        Ok(person) => person.grant().map_err(Problem::forbidden),
        Err(Denial::Invalid(reason)) => Err(Problem::unauthorized_because(reason)),
        Err(denial) => Err(Problem::retry_later(denial.to_string())),
    };
    grant.inspect_err(|it| {
        app.invalid_bearer_log
            .refuse(now_ms, KIND, address, it.detail());
    })
}

/// The access that the bearer token or the session of a request gives.
async fn authenticate(
    app: &App,
    headers: &HeaderMap,
    address: Option<&str>,
    renews: bool,
) -> Result<Access, Problem> {
    let presented = bearer(headers).filter(|_| app.needs_sign_in());
    let problem = match presented.map(|it| check_bearer(app, it, address)) {
        Some(Ok(grant)) => {
            return Ok(Access {
                grant,
                is_by_cookie: false,
            });
        }
        Some(Err(problem)) => problem,
        None if app.provider.is_none() => Problem::unauthorized(),
        None => Problem::unauthorized_because("send a token as Authorization: Bearer TOKEN"),
    };
    let provider = app.provider.as_ref().filter(|_| renews);
    let spawn = |task| app.gateway.spawn(task);
    let session = (app.sessions).grant(headers, provider, spawn, app.gateway.now_ms());
    let grant = session.await.ok_or(problem)?;
    Ok(Access {
        grant,
        is_by_cookie: true,
    })
}

/// Why a request is rejected; `None` if it is allowed.
fn rejection(app: &App, request: &Request, access: &Result<Access, Problem>) -> Option<Problem> {
    let (path, headers) = (request.uri().path(), request.headers());
    let is_public = console::is_public(path);
    let is_action =
        !request.method().is_safe() && !is_public && path != console::sign_in::SIGN_OUT_PATH;
    // The API takes only JSON, which another site cannot send without a preflight.
    let is_form = path.starts_with("/ui/");
    let is_from_browser = match access {
        Ok(Access { grant, .. }) if is_action && grant.role < Role::Admin => {
            return Some(Problem::forbidden(match grant.person {
                Some(_) => "only an operator can change anything",
                None => "a read-only token cannot change anything",
            }));
        }
        // A proxy that signs people in adds their token to whatever their browser sends.
        Ok(it) => it.is_by_cookie || (is_form && it.grant.person.is_some()),
        Err(_) if app.needs_sign_in() && is_public => true,
        Err(problem) if app.needs_sign_in() => return Some(problem.clone()),
        Err(_) => match reject_foreign_host(request) {
            Some(problem) => return Some(problem),
            None if app.is_restricted && is_action => {
                return Some(Problem::forbidden(
                    "this broker has an authorizer, so actions need a token; start it with \
                     --admin-token-file, or set admin.anonymous.access.enable=true",
                ));
            }
            None => is_form,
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
    let address = caller.map(|it| it.address.to_string());
    // These must work while the provider hangs.
    let renews = !is_probe && !console::is_public(request.uri().path());
    let access = authenticate(&app, request.headers(), address.as_deref(), renews).await;
    let denial = rejection(&app, &request, &access);
    let show_reasons = ShowReasons(denial.is_none());
    if let Some(problem) = denial.filter(|_| !is_probe) {
        // The body is not read, so stop the timer for the request's arrival.
        drop(connection.as_ref().map(ConnectionState::begin_request));
        if problem.status() == 401 && console::is_navigation(&request) {
            return console::sign_in::prompt(&app, &request);
        }
        return problem.into_response();
    }
    let extensions = request.extensions_mut();
    extensions.insert(show_reasons);
    let mut principal = None;
    if let Ok(Access { grant, .. }) = access {
        if grant.role < Role::Reader {
            extensions.insert(HidesContents);
        }
        principal = grant.person.as_deref().map(str::to_owned);
        extensions.insert(grant);
    }
    extensions.insert(Actor { address, principal });
    // Anyone can start such a request, which waits for the provider.
    let permits = Arc::clone(if console::is_callback(request.uri().path()) {
        &app.sign_in_permits
    } else {
        &app.request_permits
    });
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

fn bearer(headers: &HeaderMap) -> Option<&str> {
    let header = headers.get(AUTHORIZATION)?.to_str().ok()?;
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
