//! Forwards an admin request to the broker that coordinates its transactional ID or group, or leads
//! its partition, so that a client can use any broker. The receiving broker has authenticated the
//! client, and a forwarded request is never forwarded again.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::RequestExt as _;
use axum::body::to_bytes;
use axum::extract::{Path, Request, State};
use axum::http::header::{CONTENT_TYPE, IF_MATCH};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use crate::app::App;
use crate::audit;
use crate::body::BODY_MAX;
use crate::problem::Problem;
use crate::queries::forwarded::{ForwardedRequest, ForwardedResponse, copy_headers};
use crate::queries::remote::Query;
use crate::views::Responder;

/// The broker that owns the transactional ID, group or partition in the path, unless it is this
/// broker.
fn other_owner(app: &App, path: &BTreeMap<String, String>) -> Option<i32> {
    let assignment = &app.gateway.cluster()?.node().view().assignment;
    // An ID hashes to a slot, like a partition of Kafka's internal topics. `.1` is the slot's
    // owner.
    let owner = match (path.get("id"), path.get("group")) {
        (Some(id), _) => assignment.txn_slot(id)?.1,
        (_, Some(group)) => assignment.group_slot(group)?.1,
        _ => assignment.leader(path.get("topic")?, path.get("partition")?.parse().ok()?)?,
    };
    Some(owner.broker.0).filter(|owner| *owner != app.gateway.broker())
}

/// Forwards the request if another broker owns its target. The unused `Arc` keeps alive this
/// broker's handler for queries from other brokers.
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
    let caller = audit::caller(&parts);
    let query = Query::Http(ForwardedRequest {
        method: parts.method.to_string(),
        uri: parts.uri.to_string(),
        headers: copy_headers(&parts.headers, |name| {
            [CONTENT_TYPE, IF_MATCH].contains(name)
        }),
        body: body.map_err(|_| Problem::too_large())?.into(),
        client: caller.address,
        principal: caller.principal,
        hides_contents: app.hides_contents_from(&parts),
    });
    let peer_response: ForwardedResponse =
        app.query_peer(owner, &query).await.map_err(|error| {
            let caution = if parts.method.is_safe() {
                ""
            } else {
                "; the action may still complete"
            };
            Problem::retry_later(format!(
                "broker {owner}, the owner, did not respond: {error}{caution}"
            ))
        })?;
    let mut response = Response::builder().status(peer_response.status);
    for (name, value) in peer_response.headers {
        response = response.header(name, value);
    }
    let response = response.body(peer_response.body.into());
    response.map_err(|error| Problem::internal(error.to_string()))
}
