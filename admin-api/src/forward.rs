//! The layer that sends a request about one transactional id, partition or group to its owner.
//! The client was authenticated here, and a forwarded request is never forwarded again.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::body::{Body, to_bytes};
use axum::extract::{Path, Request, State};
use axum::http::header::{CONTENT_TYPE, IF_MATCH};
use axum::http::{HeaderMap, HeaderName};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use axum::{RequestExt as _, Router};
use serde::{Deserialize, Serialize};
use tower::ServiceExt as _;

use crate::body::BODY_MAX;
use crate::peers::Query;
use crate::views::Responder;
use crate::{App, Problem, audit};

type Headers = Vec<(String, Vec<u8>)>;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ForwardedRequest {
    method: String,
    uri: String,
    headers: Headers,
    body: Vec<u8>,
    client: Option<String>,
    #[serde(default)]
    hides_contents: bool,
}

/// Marks a request from a broker that hides the contents of records.
#[derive(Debug, Clone)]
pub(crate) struct HidesContents;

/// The address of the client of a forwarded request.
#[derive(Debug, Clone)]
pub(crate) struct OnBehalfOf(pub(crate) Option<String>);

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ForwardedResponse {
    status: u16,
    headers: Headers,
    body: String,
}

fn copy_headers(headers: &HeaderMap, is_wanted: impl Fn(&HeaderName) -> bool) -> Headers {
    let wanted = headers.iter().filter(|(name, _)| is_wanted(name));
    let pairs = wanted.map(|(name, value)| (name.to_string(), value.as_bytes().to_vec()));
    pairs.collect()
}

/// The owner of what the parameters of a path name, if that is another broker.
fn other_owner(app: &App, path: &BTreeMap<String, String>) -> Option<i32> {
    let assignment = &app.txns.cluster()?.node().view().assignment;
    let owner = match (path.get("id"), path.get("group")) {
        (Some(id), _) => assignment.txn_slot(id)?.1,
        (_, Some(group)) => assignment.group_slot(group)?.1,
        _ => assignment.leader(path.get("topic")?, path.get("partition")?.parse().ok()?)?,
    };
    Some(owner.broker.0).filter(|owner| *owner != app.txns.broker())
}

/// The state keeps this broker's responder alive.
pub(crate) async fn to_owner(
    State((app, _)): State<(App, Arc<Responder>)>,
    mut request: Request,
    next: Next,
) -> Response {
    // Faults are local, and their `id` is not a transactional id.
    if request.uri().path().starts_with("/api/v1/faults") {
        return next.run(request).await;
    }
    let path = request.extract_parts::<Path<_>>().await;
    match path.ok().and_then(|Path(path)| other_owner(&app, &path)) {
        Some(owner) => send(&app, owner, request).await.into_response(),
        None => next.run(request).await,
    }
}

async fn send(app: &App, owner: i32, request: Request) -> Result<Response, Problem> {
    let (parts, body) = request.into_parts();
    let body = to_bytes(body, BODY_MAX).await;
    let query = Query::Http(ForwardedRequest {
        method: parts.method.to_string(),
        uri: parts.uri.to_string(),
        headers: copy_headers(&parts.headers, |name| {
            [CONTENT_TYPE, IF_MATCH].contains(name)
        }),
        body: body.map_err(|_| Problem::too_large())?.into(),
        client: audit::caller(&parts),
        hides_contents: app.hides_contents(),
    });
    let returned: ForwardedResponse = app.query_peer(owner, &query).await.map_err(|error| {
        let caution = if parts.method.is_safe() {
            ""
        } else {
            "; the action may still complete"
        };
        Problem::later(format!(
            "broker {owner}, the owner, did not respond: {error}{caution}"
        ))
    })?;
    let mut response = Response::builder().status(returned.status);
    for (name, value) in returned.headers {
        response = response.header(name, value);
    }
    let response = response.body(returned.body.into());
    response.map_err(|error| Problem::internal(error.to_string()))
}

impl ForwardedRequest {
    /// `None` if the request is malformed.
    pub(crate) async fn serve(self, routes: Router) -> Option<ForwardedResponse> {
        let mut request = Request::builder().method(&*self.method).uri(self.uri);
        for (name, value) in self.headers {
            request = request.header(name, value);
        }
        if self.hides_contents {
            request = request.extension(HidesContents);
        }
        let request = request.extension(OnBehalfOf(self.client));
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
