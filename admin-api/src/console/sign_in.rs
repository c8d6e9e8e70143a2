//! Signing in to the console and out of it. A browser cannot send a bearer token when it loads a
//! page, so it exchanges the token for a session cookie.

use axum::body::Bytes;
use axum::extract::{Request, State};
use axum::http::header::{CONTENT_SECURITY_POLICY, SET_COOKIE, WWW_AUTHENTICATE};
use axum::http::{HeaderMap, HeaderValue};
use axum::response::{IntoResponse, Redirect, Response};
use maud::html;
use serde::Deserialize;

use super::layout::{CSP, brand, document};
use super::page_request::{Console, PageRequest};
use super::provider;
use crate::app::App;
use crate::cookies::origin;
use crate::problem::Problem;

pub(super) const PATH: &str = "/ui/sign-in";
pub(crate) const SIGN_OUT_PATH: &str = "/ui/sign-out";

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Form {
    token: String,
    /// The page to go to afterwards.
    pub(super) next: String,
}

/// `problem` is why the last attempt has failed.
pub(super) fn form(app: &App, next: &str, problem: Option<&str>) -> Response {
    let has_provider = app.provider.as_ref().is_some_and(|it| it.has_client());
    let next = html! { input type="hidden" name="next" value=(next); };
    let body = html! {
        main.sign-in {
            .card.padded {
                (brand())
                h1 { "Sign in" }
                @if let Some(problem) = problem { p.notice.bad role="alert" { (problem) "." } }
                @if has_provider {
                    form method="post" action=(provider::PATH) {
                        (next)
                        button.primary autofocus { "Sign in with your company account" }
                    }
                }
                @if app.tokens.is_some() {
                    form method="post" action=(PATH) {
                        (next)
                        label {
                            "Admin token"
                            input type="password" name="token" autocomplete="current-password"
                                required autofocus[!has_provider];
                        }
                        p.muted {
                            "It is in the file that " code { "--admin-token-file" } " names."
                        }
                        @if has_provider { button { "Sign in with the token" } }
                        @else { button.primary { "Sign in" } }
                    }
                } @else if !has_provider {
                    p { "Open this console through the proxy that signs you in." }
                }
            }
        }
    };
    let mut response = document(401, "Sign in", &body);
    let headers = response.headers_mut();
    headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    if has_provider {
        // Browsers apply `form-action` to every redirect, and a provider may send them anywhere.
        if let Ok(policy) = CSP.replace("form-action 'self'; ", "").parse() {
            headers.insert(CONTENT_SECURITY_POLICY, policy);
        }
    }
    response
}

/// The response to a browser that is not signed in.
pub(crate) fn prompt(app: &App, request: &Request) -> Response {
    let target = request
        .uri()
        .path_and_query()
        .filter(|_| request.method().is_safe());
    form(app, local_path(target.map_or("/", |it| it.as_str())), None)
}

/// Returns `next` if it is a path on this site, or else `/`. Browsers read `//host` and `/\host` as
/// another site.
pub(super) fn local_path(next: &str) -> &str {
    let is_plain = next.bytes().all(|it| it.is_ascii_graphic() && it != b'\\');
    let is_local = is_plain && next.starts_with('/') && !next.starts_with("//");
    if is_local { next } else { "/" }
}

pub(super) async fn sign_in(
    State(Console { app, .. }): State<Console>,
    request: PageRequest,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    let submitted: Form = serde_urlencoded::from_bytes(&body).unwrap_or_default();
    let (next, caller) = (
        local_path(&submitted.next),
        request.actor.address.as_deref().unwrap_or("unknown"),
    );
    let Some(tokens) = &app.tokens else {
        return Ok(Redirect::to(next).into_response());
    };
    let Some(grant) = tokens.grant(submitted.token.trim()) else {
        (app.invalid_sign_in_log).log(app.gateway.now_ms(), "a console sign-in", Some(caller));
        return Ok(form(&app, next, Some("That token is not valid")));
    };
    let role = grant.role;
    let console = (&headers, origin(&headers));
    let cookie = (app.sessions).begin(console, grant, None, app.gateway.now_ms())?;
    tracing::info!(who = caller, ?role, "signed in to the console");
    Ok(([(SET_COOKIE, cookie)], Redirect::to(next)).into_response())
}

pub(super) async fn sign_out(State(console): State<Console>, headers: HeaderMap) -> Response {
    let cookie = console.app.sessions.end(&headers);
    ([(SET_COOKIE, cookie)], Redirect::to("/")).into_response()
}
