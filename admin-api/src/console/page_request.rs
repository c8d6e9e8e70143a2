//! The extractor that every console page takes. It holds the page's parameters, and calls the JSON
//! API in process on behalf of the browser.

use maud::{Markup, html};
use std::collections::BTreeMap;

use axum::body::{Body, to_bytes};
use axum::extract::{FromRequestParts, Path, Request};
use axum::http::Method;
use axum::http::header::CONTENT_TYPE;
use axum::http::request::Parts;
use axum::{RequestPartsExt as _, Router};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tower::ServiceExt as _;

use crate::app::App;
use crate::audit::{self, Actor};
use crate::checks::Check;
use crate::params::encode_segment;
use crate::queries::forwarded::HidesContents;
use crate::tokens::{Grant, Role};
use crate::views::ExternalViews;

/// The state of the console's handlers.
#[derive(Clone)]
pub(super) struct Console {
    pub(super) app: App,
    pub(super) api: Router,
}

/// An error response of the API.
#[derive(Debug, Deserialize)]
pub(super) struct PageError {
    pub(super) status: u16,
    pub(super) title: String,
    pub(super) detail: String,
    #[serde(default)]
    pub(super) checks: Vec<Check>,
}

impl PageError {
    pub(super) fn new(status: u16, title: &str, detail: &(impl ToString + ?Sized)) -> Self {
        Self {
            status,
            title: title.to_owned(),
            detail: detail.to_string(),
            checks: Vec::new(),
        }
    }
}

/// Parses the time in a form field, to ms since the Unix epoch. Without an offset, it is in UTC.
pub(super) fn parse_time(text: &str) -> Result<i64, PageError> {
    let text = text.trim().trim_end_matches(" UTC");
    let in_utc = |_| jiff::tz::Offset::UTC.to_timestamp(text.parse()?);
    let time = text.parse::<jiff::Timestamp>().or_else(in_utc);
    let detail = "a time must look like 2026-01-31 14:05 or 2026-01-31T14:05:00+01:00";
    let time = time.map_err(|_| PageError::new(400, "Invalid parameter", detail))?;
    Ok(time.as_millisecond().max(0))
}

/// Converts a 404 response to `None`.
pub(super) fn optional<T>(response: Result<T, PageError>) -> Result<Option<T>, PageError> {
    match response {
        Err(error) if error.status == 404 => Ok(None),
        response => response.map(Some),
    }
}

pub(super) struct PageRequest {
    console: Console,
    pub(super) actor: Actor,
    /// `None` if the port needs no sign-in.
    pub(super) grant: Option<Grant>,
    hides_contents: bool,
    is_get: bool,
    path: String,
    path_params: BTreeMap<String, String>,
    /// Without the empty fields that forms send.
    query: Vec<(String, String)>,
}

impl FromRequestParts<Console> for PageRequest {
    type Rejection = std::convert::Infallible;

    async fn from_request_parts(
        parts: &mut Parts,
        console: &Console,
    ) -> Result<Self, Self::Rejection> {
        let query = serde_urlencoded::from_str(parts.uri.query().unwrap_or_default());
        let mut query: Vec<(String, String)> = query.unwrap_or_default();
        query.retain(|(_, value)| !value.is_empty());
        let segments = parts.extract::<Path<_>>().await;
        Ok(Self {
            console: console.clone(),
            actor: audit::caller(parts),
            grant: parts.extensions.get().cloned(),
            hides_contents: parts.extensions.get::<HidesContents>().is_some(),
            is_get: parts.method == Method::GET,
            path: parts.uri.path().to_owned(),
            path_params: segments.map(|Path(it)| it).unwrap_or_default(),
            query,
        })
    }
}

/// A path with a query, if there are parameters.
pub(super) fn url<'a>(path: &str, query: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    let pair = |(name, value)| format!("{}={}", encode_segment(name), encode_segment(value));
    let pairs: Vec<_> = query.into_iter().map(pair).collect();
    let separator = if pairs.is_empty() { "" } else { "?" };
    format!("{path}{separator}{}", pairs.join("&"))
}

impl PageRequest {
    fn may_act(&self) -> bool {
        self.grant.as_ref().is_none_or(|it| it.role == Role::Admin)
    }

    /// Why records have no contents.
    pub(super) fn hidden_note(&self) -> &'static str {
        if self.hides_contents {
            "Record contents are hidden from viewers."
        } else {
            "Record contents are hidden."
        }
    }

    /// Whether the console shows a cluster that it polls through the Kafka protocol.
    pub(super) fn is_polled(&self) -> bool {
        self.console.app.gateway.external().is_some()
    }

    pub(super) fn is_proxy(&self) -> bool {
        self.console.app.gateway.is_proxy()
    }

    pub(super) fn allows_actions(&self) -> bool {
        let cluster = self.console.app.gateway.external();
        self.may_act() && cluster.is_none_or(ExternalViews::allows_actions)
    }

    /// Why there are no actions.
    pub(super) fn read_only_note(&self) -> Markup {
        html! {
            "Read-only."
            @if !self.may_act() { " Only an operator can act." }
            @else if !self.console.app.gateway.is_opened() {
                " Actions need " code.nowrap { "--allow-actions" } "."
            }
        }
    }

    pub(super) fn is_get(&self) -> bool {
        self.is_get
    }

    pub(super) fn query(&self) -> impl Iterator<Item = (&str, &str)> {
        self.query.iter().map(|(name, value)| (&**name, &**value))
    }

    pub(super) fn param(&self, name: &str) -> Option<&str> {
        self.query().find(|it| it.0 == name).map(|it| it.1)
    }

    /// A path parameter. A query parameter of the same name takes precedence, because browsers
    /// remove the segments `.` and `..` even if they are percent-encoded.
    pub(super) fn path_param(&self, path_param: &str) -> &str {
        let segment = self.path_params.get(path_param).map(String::as_str);
        self.param(path_param).or(segment).unwrap_or_default()
    }

    /// Appends this page's query parameters in `names` to an API path.
    pub(super) fn url_with_params(&self, path: &str, names: &[&str]) -> String {
        url(path, self.query().filter(|it| names.contains(&it.0)))
    }

    /// This page's URL with one parameter set or, if `value` is empty, removed. Resets pagination.
    pub(super) fn with_param(&self, name: &str, value: &str) -> String {
        self.replace_param("page_token", name, value)
    }

    /// Like [`Self::with_param`], but also removes the parameter `other`.
    pub(super) fn replace_param(&self, other: &str, name: &str, value: &str) -> String {
        let others = self
            .query()
            .filter(|it| ![name, other, "page_token"].contains(&it.0));
        let set = (!value.is_empty()).then_some((name, value));
        url(&self.path, others.chain(set))
    }

    pub(super) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, PageError> {
        self.call(Method::GET, path, Body::empty()).await
    }

    pub(super) async fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        body: Value,
    ) -> Result<T, PageError> {
        self.call(Method::POST, path, body.to_string().into()).await
    }

    async fn call<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Body,
    ) -> Result<T, PageError> {
        let request = Request::builder()
            .method(method)
            .uri(format!("/api/v1/{path}"));
        let mut request = request.header(CONTENT_TYPE, "application/json");
        if self.hides_contents {
            request = request.extension(HidesContents);
        }
        let request = request.extension(self.actor.clone()).body(body);
        let request = request.map_err(|error| PageError::new(400, "Bad request", &error))?;
        let Ok(response) = self.console.api.clone().oneshot(request).await;
        let status = response.status();
        let internal = |error: &dyn std::error::Error| PageError::new(500, "Internal error", error);
        let body = to_bytes(response.into_body(), usize::MAX).await;
        let body = body.map_err(|error| internal(&error))?;
        if status.is_success() {
            return serde_json::from_slice(&body).map_err(|error| internal(&error));
        }
        let unknown = |_| PageError::new(status.as_u16(), "Not found", "the name is not valid");
        Err(serde_json::from_slice(&body).unwrap_or_else(unknown))
    }
}
