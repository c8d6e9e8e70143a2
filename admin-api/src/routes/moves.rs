//! Routes that spread partitions over the brokers, and remove dead brokers.

use std::num::NonZeroU64;

use axum::Json;
use axum::extract::State;
use axum::http::request::Parts;
use axum::http::{StatusCode, Uri};
use coordinator::service::cluster::moves::{
    BrokerId, MOVES_PEER_VERSION, MoveError, Order, Plan, Progress, Rebalance,
};
use coordinator::volume::format::Health;
use serde::Deserialize;
use utoipa::ToSchema;

use crate::app::App;
use crate::audit::{self, AuditedRequest};
use crate::body::{Body, validate_reason};
use crate::model::{Balance, BrokerLoad, PartitionMove, RebalancePlan, Source};
use crate::params::{Params, PathParams};
use crate::problem::{ApiResult, Problem};
use crate::views::ClusterViews;

/// The body of a request to rebalance.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RebalanceRequest {
    /// The most bytes per second that each broker copies.
    #[schema(value_type = Option<u64>, minimum = 1)]
    throttle: Option<serde_json::Number>,
    /// Release the partitions that a reassignment has pinned to a broker.
    #[serde(default)]
    unpin: bool,
    /// Reason for the audit log, at most 1,024 bytes.
    reason: Option<String>,
}

fn cluster(app: &App) -> Result<&dyn ClusterViews, Problem> {
    app.gateway
        .cluster()
        .ok_or_else(|| Problem::resource_not_found("this process is not a broker of a cluster"))
}

async fn send(app: &App, order: Order, request: AuditedRequest) -> Result<Plan, Problem> {
    let task_app = app.clone();
    let task = async move {
        let dry_run = order.is_dry_run();
        let plan = cluster(&task_app)?
            .order(order)
            .await
            .map_err(|error| match error {
                MoveError::NotController | MoveError::Unavailable(_) => {
                    Problem::retry_later(error.to_string())
                }
                MoveError::UnknownBroker(_) => Problem::resource_not_found(error.to_string()),
                _ => Problem::conflict(error.to_string()),
            });
        let outcome = plan
            .as_ref()
            .map(|_| if dry_run { "planned" } else { "accepted" });
        task_app
            .audit
            .record_result(task_app.gateway.now_ms(), request, dry_run, outcome);
        plan
    };
    app.run_to_completion(task).await?
}

/// Get the load of each broker, and the moves in progress.
#[utoipa::path(
    get,
    path = "/api/v1/cluster/moves",
    tag = "cluster",
    responses(
        (status = 200, body = Balance),
        (status = 404, body = Problem, content_type = "application/problem+json")
    )
)]
#[allow(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "rates"
)]
pub(crate) async fn balance(State(app): State<App>, uri: Uri) -> ApiResult<Balance> {
    Params::read(&uri, &[])?;
    let cluster = cluster(&app)?;
    let (mut progress, node) = (cluster.progress().await, cluster.node());
    let (view, overview) = (node.view(), cluster.overview());
    let is_measured = node.is_shared() && node.broker_older_than(MOVES_PEER_VERSION).is_none();
    let live = view
        .assignment
        .brokers
        .iter()
        .filter(|it| is_measured && it.health != Health::Dead);
    let brokers = live.map(|broker| {
        let load = overview.loads.get(&broker.id).copied().unwrap_or_default();
        let pinned = view
            .topics
            .locations()
            .filter(|it| it.1.pin() == Some(broker.id));
        BrokerLoad {
            broker: broker.id.0,
            bytes_per_second: load.bytes as u64,
            requests_per_second: load.requests.round() as u64,
            pinned_partitions: pinned.count(),
        }
    });
    let moves = PartitionMove::sorted(view.topics.moves().filter_map(|(log, it)| {
        let Progress {
            copied,
            total,
            problem,
        } = progress.remove(&log).unwrap_or(Progress {
            problem: Some("waiting for its leader".to_owned()),
            ..Progress::default()
        });
        Some(PartitionMove {
            bytes: total,
            copied_bytes: copied,
            cancelled: it.cancelled,
            problem,
            ..PartitionMove::new(&view, log, it.broker)?
        })
    }));
    Ok(Json(Balance {
        source: Source::owner(&*app.gateway),
        brokers: brokers.collect(),
        misplaced_partitions: if moves.is_empty() {
            overview.misplaced
        } else {
            0
        },
        moves,
    }))
}

/// In JSON Schema, `5e7` and `1.0` are integers too.
fn parse_throttle(number: &serde_json::Number) -> Result<NonZeroU64, Problem> {
    let whole = || number.as_f64()?.to_string().parse::<i64>().ok();
    let rate = number.as_i64().or_else(whole);
    rate.and_then(|it| NonZeroU64::new(it.try_into().ok()?))
        .ok_or_else(|| Problem::invalid("throttle", "must be a positive 64-bit integer"))
}

/// Start the moves that even out the load.
///
/// While partitions move, it starts no others, but can change their throttle.
#[utoipa::path(
    post,
    path = "/api/v1/cluster/rebalance",
    tag = "cluster",
    params(("dry_run" = Option<bool>, Query, description = "Only return the plan.")),
    request_body = RebalanceRequest,
    responses(
        (status = 200, body = RebalancePlan),
        (status = 404, body = Problem, content_type = "application/problem+json"),
        (status = 409, body = Problem, content_type = "application/problem+json"),
        (status = 413, body = Problem, content_type = "application/problem+json"),
        (status = 415, body = Problem, content_type = "application/problem+json")
    )
)]
pub(crate) async fn rebalance(
    State(app): State<App>,
    uri: Uri,
    body: Body<RebalanceRequest>,
) -> ApiResult<RebalancePlan> {
    let execute = !Params::read(&uri, &["dry_run"])?.flag("dry_run")?;
    let RebalanceRequest {
        throttle,
        unpin,
        reason,
    } = body.content;
    let throttle = throttle.as_ref().map(parse_throttle).transpose()?;
    let request = AuditedRequest {
        caller: body.caller,
        action: if execute {
            "rebalance"
        } else {
            "rebalance-dry-run"
        },
        reason: validate_reason(reason)?,
        ..AuditedRequest::default()
    };
    let before = cluster(&app)?.node().view();
    let plan = send(
        &app,
        Order::Rebalance(Rebalance {
            execute,
            unpin,
            throttle,
        }),
        request,
    )
    .await?;
    let moves = plan.steps.iter().filter_map(|it| {
        Some(PartitionMove {
            bytes: it.bytes.unwrap_or(0),
            ..PartitionMove::new(&before, it.log, it.to)?
        })
    });
    Ok(Json(RebalancePlan {
        source: Source::owner(&*app.gateway),
        moves: PartitionMove::sorted(moves),
        prevents_downgrade: plan.raises_format,
    }))
}

/// Cancel the moves in progress.
#[utoipa::path(
    delete,
    path = "/api/v1/cluster/moves",
    tag = "cluster",
    responses(
        (status = 204),
        (status = 404, body = Problem, content_type = "application/problem+json"),
        (status = 409, body = Problem, content_type = "application/problem+json")
    )
)]
pub(crate) async fn cancel(State(app): State<App>, parts: Parts) -> Result<StatusCode, Problem> {
    Params::read(&parts.uri, &[])?;
    let request = AuditedRequest {
        caller: audit::caller(&parts),
        action: "cancel-moves",
        ..AuditedRequest::default()
    };
    send(&app, Order::Cancel, request).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Remove a dead broker from the list of members.
#[utoipa::path(
    delete,
    path = "/api/v1/cluster/brokers/{id}",
    tag = "cluster",
    params(("id" = i32, Path, description = "Broker id.")),
    responses(
        (status = 204),
        (status = 404, body = Problem, content_type = "application/problem+json"),
        (status = 409, body = Problem, content_type = "application/problem+json")
    )
)]
pub(crate) async fn forget(
    State(app): State<App>,
    PathParams(id): PathParams<i32>,
    parts: Parts,
) -> Result<StatusCode, Problem> {
    Params::read(&parts.uri, &[])?;
    let request = AuditedRequest {
        caller: audit::caller(&parts),
        action: "forget-broker",
        target: Some(id.to_string()),
        ..AuditedRequest::default()
    };
    send(&app, Order::Forget(BrokerId(id)), request).await?;
    Ok(StatusCode::NO_CONTENT)
}
