//! An admin HTTP request and its response, serialized so that a broker can forward the request to
//! the coordinator or partition leader that must handle it.

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName};
use serde::{Deserialize, Serialize};
use tower::ServiceExt as _;

use crate::app::App;
use crate::audit::Actor;

type Headers = Vec<(String, Vec<u8>)>;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ForwardedRequest {
    pub(crate) method: String,
    pub(crate) uri: String,
    pub(crate) headers: Headers,
    pub(crate) body: Vec<u8>,
    /// The original client's address, for the audit log.
    pub(crate) client: Option<String>,
    #[serde(default)]
    pub(crate) principal: Option<String>,
    /// Whether the client may not see record contents, so that the receiver must hide them.
    #[serde(default)]
    pub(crate) hides_contents: bool,
}

/// Marks a request whose client may not see the contents of records.
#[derive(Debug, Clone)]
pub(crate) struct HidesContents;

impl App {
    pub(crate) fn hides_contents_from(&self, request: &Parts) -> bool {
        self.hides_contents() || request.extensions.get::<HidesContents>().is_some()
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ForwardedResponse {
    pub(crate) status: u16,
    pub(crate) headers: Headers,
    pub(crate) body: String,
}

pub(crate) fn copy_headers(
    headers: &HeaderMap,
    is_wanted: impl Fn(&HeaderName) -> bool,
) -> Headers {
    let wanted = headers.iter().filter(|(name, _)| is_wanted(name));
    let pairs = wanted.map(|(name, value)| (name.to_string(), value.as_bytes().to_vec()));
    pairs.collect()
}

impl ForwardedRequest {
    /// Runs the request through this broker's routes; `None` if it is malformed.
    pub(crate) async fn serve(self, routes: Router) -> Option<ForwardedResponse> {
        let mut request = Request::builder().method(&*self.method).uri(self.uri);
        for (name, value) in self.headers {
            request = request.header(name, value);
        }
        if self.hides_contents {
            request = request.extension(HidesContents);
        }
        let request = request.extension(Actor {
            address: self.client,
            principal: self.principal,
        });
        let Ok(response) = routes
            .oneshot(request.body(Body::from(self.body)).ok()?)
            .await;
        let (parts, body) = response.into_parts();
        let body = to_bytes(body, usize::MAX).await.ok()?;
        Some(ForwardedResponse {
            status: parts.status.as_u16(),
            headers: copy_headers(&parts.headers, |_| true),
            body: String::from_utf8(body.into()).ok()?,
        })
    }
}
