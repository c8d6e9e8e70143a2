//! The layer in front of the API when it shows an external cluster or a proxy. It rejects what
//! those cannot serve, and bases every action on a new poll.

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;

use crate::app::App;
use crate::problem::Problem;

/// The routes that work while the cluster cannot be read.
const INDEPENDENT: [&str; 3] = ["/api/v1/health", "/api/v1/audit", "/openapi.json"];

/// Whether only a Fencepost broker can serve a path under `/api/v1/`.
fn needs_broker(path: &str) -> bool {
    const RESOURCES: [&str; 7] = [
        "clients",
        "marker-queue",
        "fences",
        "producer-ids",
        "faults",
        "reaper",
        "reconcile",
    ];
    match path.split('/').skip(3).collect::<Vec<_>>()[..] {
        ["topics", _, "partitions", _, "aborted"] => true,
        [first, ..] => RESOURCES.contains(&first),
        [] => false,
    }
}

pub(crate) async fn guard(
    State(app): State<App>,
    request: Request,
    next: Next,
) -> Result<Response, Problem> {
    let (route, is_action) = (request.uri().path(), !request.method().is_safe());
    let is_about_requests = matches!(route.split('/').nth(3), Some("clients" | "faults"));
    if app.gateway.is_proxy() && !is_about_requests && !INDEPENDENT.contains(&route) {
        return Err(Problem::unsupported(
            "a proxy shows only its clients and faults; run `fencepost console` for the cluster",
        ));
    }
    let Some(cluster) = app.gateway.external() else {
        return Ok(next.run(request).await);
    };
    if is_action && !cluster.allows_actions() {
        return Err(Problem::forbidden(if cluster.status().is_opened {
            "opened files are read-only"
        } else {
            "this console is read-only; start it with --allow-actions"
        }));
    }
    if needs_broker(route) {
        return Err(Problem::unsupported(
            "only a Fencepost broker serves this route",
        ));
    }
    if is_action {
        cluster.refresh().await;
    }
    let status = cluster.status();
    if !status.is_usable && !INDEPENDENT.contains(&route) {
        return Err(Problem::retry_later(status.unavailable.join("; ")));
    }
    Ok(next.run(request).await)
}
