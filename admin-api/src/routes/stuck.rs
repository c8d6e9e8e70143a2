//! Routes that find the transactions that block consumers, and that abort a hanging one (KIP-664).

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use serde::Deserialize;
use utoipa::ToSchema;

use crate::app::App;
use crate::audit::AuditedRequest;
use crate::body::{Body, validate_reason};
use crate::model::{Findings, HangingAbort, Standing};
use crate::params::{Params, PathParams};
use crate::problem::{ApiResult, Problem};
use crate::queries::explain::explain;
use crate::queries::record_search::count;
use crate::queries::records::RecordQuery;
use crate::queries::remedy::HANGING_ABORT_WARNING;
use crate::queries::search::Search;
use crate::queries::stuck::find;

/// The default minimum age. Healthy transactions block consumers too, but briefly.
const MIN_AGE_MS: i64 = 5_000;

/// List the transactions that block `read_committed` consumers, with causes and remedies.
#[utoipa::path(
    get,
    path = "/api/v1/stuck",
    tag = "transactions",
    params(
        ("min_age_ms" = Option<u64>, Query, description = "Minimum age, in ms. Default 5000."),
        ("transactional_id" = Option<String>, Query, description = "Only this id."),
        ("group" = Option<String>, Query, description = "Only what blocks this group."),
        ("topic" = Option<String>, Query, description = "Only what blocks this topic."),
        ("partition" = Option<u32>, Query, description = "Only partitions with this number.")
    ),
    responses(
        (status = 200, body = Findings)
    )
)]
pub(crate) async fn stuck(State(app): State<App>, uri: Uri) -> ApiResult<Findings> {
    let params = Params::read(
        &uri,
        &[
            "min_age_ms",
            "transactional_id",
            "group",
            "topic",
            "partition",
        ],
    )?;
    let search = Search {
        min_age_ms: params.number("min_age_ms")?.unwrap_or(MIN_AGE_MS),
        transactional_id: params.single("transactional_id")?.map(str::to_owned),
        group: params.single("group")?.map(str::to_owned),
        topic: params.single("topic")?.map(str::to_owned),
        partition: params.number("partition")?,
        ..Search::default()
    };
    find(&app, search).await.map(Json)
}

/// List hanging transactions: those that are open on a partition, and that no coordinator will end.
#[utoipa::path(
    get,
    path = "/api/v1/hanging",
    tag = "transactions",
    params(
        ("max_timeout_ms" = Option<u64>, Query,
            description = "Omit transactions that wrote within this many ms. Default 0.")
    ),
    responses(
        (status = 200, body = Findings)
    )
)]
pub(crate) async fn hanging(State(app): State<App>, uri: Uri) -> ApiResult<Findings> {
    let age = Params::read(&uri, &["max_timeout_ms"])?.number("max_timeout_ms")?;
    let search = Search {
        min_age_ms: age.unwrap_or(0),
        only_hanging: true,
        ..Search::default()
    };
    find(&app, search).await.map(Json)
}

/// The body of a request to abort a hanging transaction.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct HangingAbortRequest {
    /// Offset of the transaction's first record on the partition.
    start_offset: i64,
    /// Reason for the audit log, at most 1,024 bytes. Required except in a dry run.
    reason: Option<String>,
}

/// Abort a hanging transaction by writing an abort marker to one partition.
///
/// The transaction may have committed, and lost only its marker on this partition. The abort then
/// discards committed records.
///
/// The response is 409 if the transaction is not hanging, and 412 if the producer has no open
/// transaction at `startOffset`.
#[utoipa::path(
    post,
    path = "/api/v1/topics/{topic}/partitions/{partition}/producers/{producer}/abort",
    tag = "partitions",
    params(
        ("topic" = String, Path, description = "Topic name."),
        ("partition" = i32, Path, description = "Partition number."),
        ("producer" = i64, Path, description = "Producer id."),
        ("dry_run" = Option<bool>, Query, description = "Report the effects without aborting.")
    ),
    request_body = HangingAbortRequest,
    responses(
        (status = 200, body = HangingAbort),
        (status = 404, body = Problem, content_type = "application/problem+json"),
        (status = 409, body = Problem, content_type = "application/problem+json"),
        (status = 412, body = Problem, content_type = "application/problem+json"),
        (status = 413, body = Problem, content_type = "application/problem+json"),
        (status = 415, body = Problem, content_type = "application/problem+json")
    )
)]
pub(crate) async fn abort(
    State(app): State<App>,
    PathParams((topic, partition, pid)): PathParams<(String, i32, i64)>,
    uri: Uri,
    body: Body<HangingAbortRequest>,
) -> ApiResult<HangingAbort> {
    let dry_run = Params::read(&uri, &["dry_run"])?.flag("dry_run")?;
    let offset = body.content.start_offset;
    let request_audit = AuditedRequest {
        caller: body.caller,
        action: if dry_run {
            "abort-hanging-dry-run"
        } else {
            "abort-hanging"
        },
        target: Some(format!("{topic}-{partition} offset {offset}")),
        reason: validate_reason(body.content.reason)?,
        ..AuditedRequest::default()
    };
    let task_app = app.clone();
    let task = async move {
        let result = if dry_run || request_audit.reason.is_some() {
            abort_hanging(&task_app, (&topic, partition), (pid, offset), dry_run).await
        } else {
            Err(Problem::invalid("reason", "is required for the audit log"))
        };
        let outcome = result.as_ref().map(|it| &*it.outcome);
        (task_app.audit).record_result(task_app.gateway.now_ms(), request_audit, dry_run, outcome);
        result
    };
    app.run_to_completion(task).await?.map(Json)
}

/// The producer's state is read before the coordinators are queried, and the marker is written only
/// if that state is unchanged. So the marker cannot end records that a coordinator may commit.
async fn abort_hanging(
    app: &App,
    partition: (&str, i32),
    (pid, offset): (i64, i64),
    dry_run: bool,
) -> Result<HangingAbort, Problem> {
    let mut producer_state = None;
    app.gateway
        .partition(partition.0, partition.1, &mut |producers| {
            // Each open transaction is a pair of its first offset and its producer ID.
            let open = producers
                .open_txns()
                .find(|it| (it.1.0, it.0) == (pid, offset));
            producer_state = open.and_then(|(_, pid)| producers.producer(pid).cloned());
        })?;
    // Queries the coordinators to classify each open transaction (its `standing`).
    let view = explain(app, partition.0.to_owned(), partition.1).await?;
    let mut open = view.open_transactions.into_iter();
    let open = open.find(|it| (it.producer_id, it.first_offset) == (pid, offset));
    let (Some(producer_state), Some(transaction)) = (producer_state, open) else {
        let detail = format!("producer {pid} has no open transaction at offset {offset}");
        return Err(Problem::precondition_failed(detail));
    };
    if transaction.standing != Standing::Hanging {
        let status = transaction.standing.name();
        return Err(Problem::conflict(format!(
            "the transaction is not hanging; its standing is {status}"
        )));
    }
    let mut discards = None;
    if dry_run {
        let query = RecordQuery::of_producer(pid, offset, Some(view.high_watermark));
        discards = Some(count(app, vec![(view.topic, view.partition, query)]).await);
    } else {
        app.gateway
            .data()
            .abort_hanging(partition, pid, producer_state)
            .await?;
    }
    Ok(HangingAbort {
        source: view.source,
        dry_run,
        outcome: if dry_run { "would-abort" } else { "aborted" }.to_owned(),
        transaction,
        discards,
        warning: dry_run.then(|| HANGING_ABORT_WARNING.to_owned()),
        held_back: view.high_watermark - offset,
    })
}
