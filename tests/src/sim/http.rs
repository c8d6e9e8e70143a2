//! The admin API of an instance: the production router, called without a socket.

use std::sync::Arc;

use admin_api::{Check, Dependencies, Views};
use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::Request;
use gateway::boot::RunningBroker;
use serde_json::Value;
use store_adapter::runtime::Env;
use tower::ServiceExt;

/// Maximum size of a response body, in bytes.
const RESPONSE_MAX: usize = 1 << 20;

/// Health is not simulated.
struct StubViews;

impl Views for StubViews {
    fn live(&self) -> Result<(), String> {
        Ok(())
    }

    fn checks(&self) -> Vec<Check> {
        Vec::new()
    }

    fn metrics(&self) -> Result<String, String> {
        Err("there are no metrics".to_owned())
    }
}

/// The admin router of an instance.
pub(crate) fn router(env: &Env, running: &RunningBroker) -> Router {
    admin_api::router(Dependencies {
        views: Arc::new(StubViews),
        txns: running.txn_views(env),
        token: None,
        faults: false,
    })
}

/// The status and body of a GET. The body is null if it is not JSON.
pub(crate) async fn get(router: Router, path: &str) -> (u16, Value) {
    let request = Request::get(path).body(Body::empty());
    let response = match request {
        Ok(request) => router.oneshot(request).await,
        Err(error) => return (0, Value::String(error.to_string())),
    };
    let Ok(response) = response;
    let status = response.status().as_u16();
    let body = to_bytes(response.into_body(), RESPONSE_MAX).await;
    let body = body.map(|bytes| serde_json::from_slice(&bytes).unwrap_or(Value::Null));
    (status, body.unwrap_or(Value::Null))
}
