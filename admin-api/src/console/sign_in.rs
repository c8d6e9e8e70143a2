//! Signing in to the console and out of it. A browser cannot send a bearer token when it loads a
//! page, so it exchanges the token for a session cookie.

use axum::body::Bytes;
use axum::extract::{Request, State};
use axum::http::HeaderMap;
use axum::http::header::{SET_COOKIE, WWW_AUTHENTICATE};
use axum::response::{IntoResponse, Redirect, Response};
use maud::html;
use serde::Deserialize;

use super::layout::{brand, document};
use super::page_request::{Console, PageRequest};
use crate::problem::Problem;

pub(super) const PATH: &str = "/ui/sign-in";
pub(crate) const SIGN_OUT_PATH: &str = "/ui/sign-out";

#[derive(Default, Deserialize)]
#[serde(default)]
struct Form {
    token: String,
    /// The page to go to afterwards.
    next: String,
}

fn form(next: &str, is_token_invalid: bool) -> Response {
    let body = html! {
        main.sign-in {
            form.card.padded method="post" action=(PATH) {
                (brand())
                h1 { "Sign in" }
                @if is_token_invalid { p.notice.bad role="alert" { "That token is not valid." } }
                input type="hidden" name="next" value=(next);
                label {
                    "Admin token"
                    input type="password" name="token" autocomplete="current-password" required
                        autofocus;
                }
                p.muted { "It is in the file that " code { "--admin-token-file" } " names." }
                button.primary { "Sign in" }
            }
        }
    };
    (
        [(WWW_AUTHENTICATE, "Bearer")],
        document(401, "Sign in", &body),
    )
        .into_response()
}

/// The response to a browser that is not signed in.
pub(crate) fn prompt(request: &Request) -> Response {
    let target = request
        .uri()
        .path_and_query()
        .filter(|_| request.method().is_safe());
    form(target.map_or("/", |it| it.as_str()), false)
}

/// Returns `next` if it is a path on this site, or else `/`. Browsers read `//host` and `/\host` as
/// another site.
fn local_path(next: &str) -> &str {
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
        request.caller.as_deref().unwrap_or("unknown"),
    );
    let Some(tokens) = &app.tokens else {
        return Ok(Redirect::to(next).into_response());
    };
    let Some(grant) = tokens.grant(submitted.token.trim()) else {
        (app.invalid_sign_in_log).log(app.gateway.now_ms(), "a console sign-in", Some(caller));
        return Ok(form(next, true));
    };
    let role = grant.role;
    let cookie = app.sessions.begin(&headers, grant, app.gateway.now_ms());
    let cookie = cookie.map_err(Problem::internal)?;
    tracing::info!(who = caller, ?role, "signed in to the console");
    Ok(([(SET_COOKIE, cookie)], Redirect::to(next)).into_response())
}

pub(super) async fn sign_out(State(console): State<Console>, headers: HeaderMap) -> Response {
    let cookie = console.app.sessions.end(&headers);
    ([(SET_COOKIE, cookie)], Redirect::to("/")).into_response()
}
