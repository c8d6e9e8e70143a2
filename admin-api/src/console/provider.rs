//! Signing in through the identity provider: the browser's way there, and its return.

use axum::body::Bytes;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::http::header::SET_COOKIE;
use axum::response::{AppendHeaders, IntoResponse, Redirect, Response};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use super::page_request::{Console, PageRequest};
use super::sign_in::{Form, form, local_path};
use super::text::{capitalize, truncate};
use crate::app::App;
use crate::cookies::{Cookie, origin, secret};
use crate::problem::Problem;
use crate::provider::{Attempt, Denial, Provider};

pub(super) const PATH: &str = "/ui/sign-in/provider";
pub(super) const CALLBACK_PATH: &str = "/ui/sign-in/callback";
const ATTEMPT_S: i64 = 600;
/// Proxies limit the size of all cookies.
const NEXT_MAX: usize = 1_000;

fn provider(app: &App) -> Result<&dyn Provider, Problem> {
    let provider = app.provider.as_deref().filter(|it| it.has_client());
    provider.ok_or_else(Problem::not_found)
}

/// Logs the reason, and shows it above the form.
fn refuse(app: &App, request: &PageRequest, next: &str, denial: &Denial) -> Response {
    let reason = denial.to_string();
    let address = request.actor.address.as_deref();
    (app.invalid_sign_in_log).refuse(app.gateway.now_ms(), "a console sign-in", address, &reason);
    form(app, next, Some(&capitalize(&reason)))
}

fn invalid(reason: &str) -> Denial {
    Denial::Invalid(reason.to_owned())
}

pub(super) async fn begin(
    State(Console { app, .. }): State<Console>,
    request: PageRequest,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    let Form { next, .. } = serde_urlencoded::from_bytes(&body).unwrap_or_default();
    if !next.is_empty() && local_path(&next) != next {
        return Ok(refuse(
            &app,
            &request,
            "/",
            &invalid("the next page is on another site"),
        ));
    }
    let attempt = Attempt {
        state: secret()?,
        seed: secret()?,
        // Only the browser knows the address, if there is a proxy. The provider checks it.
        redirect_uri: [origin(&headers), CALLBACK_PATH].concat(),
        next: Some(next)
            .filter(|it| it.len() <= NEXT_MAX)
            .unwrap_or_default(),
    };
    let url = match provider(&app)?.sign_in_url(&attempt) {
        Ok(url) => url,
        Err(denial) => return Ok(refuse(&app, &request, &attempt.next, &denial)),
    };
    let value = URL_SAFE_NO_PAD.encode(serde_json::to_vec(&attempt).unwrap_or_default());
    let cookie =
        Cookie::Attempt(&attempt.state).set(&headers, &attempt.redirect_uri, &value, ATTEMPT_S);
    Ok(([(SET_COOKIE, cookie)], Redirect::to(&url)).into_response())
}

/// The attempt of this browser that has this state.
fn find_attempt(headers: &HeaderMap, state: &str) -> Option<Attempt> {
    let value = *Cookie::Attempt(state).values(headers).first()?;
    let attempt = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(value).ok()?).ok();
    attempt.filter(|it: &Attempt| it.state == state)
}

pub(super) async fn callback(
    State(Console { app, .. }): State<Console>,
    request: PageRequest,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let provider = provider(&app)?;
    let Some(attempt) = request
        .param("state")
        .and_then(|it| find_attempt(&headers, it))
    else {
        let reason = "the state is not that of a recent sign-in in this browser; try again";
        return Ok(refuse(&app, &request, "/", &invalid(reason)));
    };
    let signed_in = if let Some(code) = request.param("code") {
        provider.redeem(&attempt, code).await
    } else {
        let texts = ["error", "error_description"].map(|it| request.param(it).unwrap_or_default());
        let text = truncate(texts.join(" ").trim(), 400);
        let hint = if texts[0] == "invalid_scope" {
            "; set admin.oidc.scopes"
        } else {
            ""
        };
        Err(Denial::Invalid(format!(
            "the identity provider responded: {text}{hint}"
        )))
    };
    let next = local_path(&attempt.next);
    let granted =
        signed_in.and_then(|it| Ok((it.person.grant().map_err(Denial::Invalid)?, it.renewal)));
    let used = (SET_COOKIE, Cookie::Attempt(&attempt.state).remove(&headers));
    let (grant, renewal) = match granted {
        Ok(granted) => granted,
        Err(denial) => return Ok(([used], refuse(&app, &request, next, &denial)).into_response()),
    };
    let who = request.actor.address.as_deref();
    let role = grant.role.name();
    tracing::info!(
        who,
        principal = grant.person.as_deref(),
        role,
        "signed in to the console"
    );
    let console = (&headers, &*attempt.redirect_uri);
    let cookie = (app.sessions).begin(console, grant, renewal, app.gateway.now_ms())?;
    Ok((
        AppendHeaders([used, (SET_COOKIE, cookie)]),
        Redirect::to(next),
    )
        .into_response())
}
