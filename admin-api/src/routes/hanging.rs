//! Routes that end a hanging transaction with a marker on one partition (KIP-664).

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use serde::Deserialize;
use utoipa::ToSchema;

use crate::app::App;
use crate::audit::AuditedRequest;
use crate::body::{Body, validate_reason};
use crate::checks::{FORCE, Policy};
use crate::model::{HangingAbort, Standing, TxnResult};
use crate::params::{Params, PathParams};
use crate::problem::{ApiResult, Problem};
use crate::queries::explain::explain;
use crate::queries::record_search::count;
use crate::queries::records::RecordQuery;
use crate::queries::remedy::HANGING_ABORT_WARNING;

const COMMIT_WARNING: &str = "If the partition lost records together with the marker, the commit \
    does not restore those.";

/// The body of a request to abort or commit a hanging transaction.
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
/// If its outcome is `unknown`, it may have committed, and the abort then discards its records.
///
/// The response is 409 if the transaction is not hanging or a check stops the abort, and 412 if the
/// producer has no open transaction at `startOffset`.
#[utoipa::path(
    post,
    path = "/api/v1/topics/{topic}/partitions/{partition}/producers/{producer}/abort",
    tag = "partitions",
    params(
        ("topic" = String, Path, description = "Topic name."),
        ("partition" = i32, Path, description = "Partition number."),
        ("producer" = i64, Path, description = "Producer id."),
        ("dry_run" = Option<bool>, Query, description = "Report the effects without aborting."),
        ("strict" = Option<bool>, Query, description = "Stop at a check that is unknown."),
        ("force" = Option<bool>, Query, description = "Abort whatever the evidence shows.")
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
    let params = Params::read(&uri, &["dry_run", FORCE, "strict"])?;
    let action = if params.flag(FORCE)? {
        Action::ForcedAbort
    } else {
        Action::Abort
    };
    let ending = Ending {
        topic,
        partition,
        pid,
        offset: body.content.start_offset,
        action,
        is_strict: params.flag("strict")?,
        dry_run: params.flag("dry_run")?,
    };
    ending.run_audited(app, body).await
}

/// Write the missing marker of a hanging transaction that is proven to have committed.
///
/// The response is 409 without that proof, and on a polled cluster if the producer must be fenced
/// first. It is 412 if the producer has no open transaction at `startOffset`.
#[utoipa::path(
    post,
    path = "/api/v1/topics/{topic}/partitions/{partition}/producers/{producer}/commit",
    tag = "partitions",
    params(
        ("topic" = String, Path, description = "Topic name."),
        ("partition" = i32, Path, description = "Partition number."),
        ("producer" = i64, Path, description = "Producer id."),
        ("dry_run" = Option<bool>, Query, description = "Report the effects only.")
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
pub(crate) async fn commit(
    State(app): State<App>,
    PathParams((topic, partition, pid)): PathParams<(String, i32, i64)>,
    uri: Uri,
    body: Body<HangingAbortRequest>,
) -> ApiResult<HangingAbort> {
    let dry_run = Params::read(&uri, &["dry_run"])?.flag("dry_run")?;
    let ending = Ending {
        topic,
        partition,
        pid,
        offset: body.content.start_offset,
        action: Action::Commit,
        is_strict: true,
        dry_run,
    };
    ending.run_audited(app, body).await
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Abort,
    ForcedAbort,
    Commit,
}

/// A parsed request.
struct Ending {
    topic: String,
    partition: i32,
    pid: i64,
    offset: i64,
    action: Action,
    is_strict: bool,
    dry_run: bool,
}

impl Ending {
    async fn run_audited(
        self,
        app: App,
        body: Body<HangingAbortRequest>,
    ) -> ApiResult<HangingAbort> {
        let audit = AuditedRequest {
            caller: body.caller,
            action: match (self.action, self.dry_run) {
                (Action::Commit, false) => "commit-hanging",
                (Action::Commit, true) => "commit-hanging-dry-run",
                (Action::Abort, false) => "abort-hanging",
                (Action::ForcedAbort, false) => "abort-hanging-forced",
                (_, true) => "abort-hanging-dry-run",
            },
            target: Some(format!(
                "{}-{} offset {}",
                self.topic, self.partition, self.offset
            )),
            reason: validate_reason(body.content.reason)?,
            ..AuditedRequest::default()
        };
        let task_app = app.clone();
        let task = async move {
            let result = if self.dry_run || audit.reason.is_some() {
                self.run(&task_app).await
            } else {
                Err(Problem::invalid("reason", "is required for the audit log"))
            };
            let outcome = result.as_ref().map(|it| &*it.outcome);
            (task_app.audit).record_result(task_app.gateway.now_ms(), audit, self.dry_run, outcome);
            result
        };
        app.run_to_completion(task).await?.map(Json)
    }

    /// The producer's state is read before the evidence, and the marker is written only if that
    /// state is unchanged. So the marker cannot end records that the evidence does not cover.
    async fn run(&self, app: &App) -> Result<HangingAbort, Problem> {
        let (
            partition,
            &Self {
                pid,
                offset,
                dry_run,
                ..
            },
        ) = ((&*self.topic, self.partition), self);
        let mut state = None;
        app.gateway
            .partition(partition.0, partition.1, &mut |producers| {
                // Each open transaction is a pair of its first offset and its producer ID.
                let open = producers
                    .open_txns()
                    .find(|it| (it.1.0, it.0) == (pid, offset));
                state = open.and_then(|(_, pid)| producers.producer(pid).cloned());
            })?;
        let view = explain(app, self.topic.clone(), self.partition).await?;
        let (Some(state), Some(transaction)) = (state, view.open_txn(pid, offset).cloned()) else {
            let detail = format!("producer {pid} has no open transaction at offset {offset}");
            return Err(Problem::precondition_failed(detail));
        };
        let (Standing::Hanging, Some(evidence)) = (transaction.standing, &transaction.outcome)
        else {
            let status = transaction.standing.name();
            return Err(Problem::conflict(format!(
                "the transaction is not hanging; its standing is {status}"
            )));
        };
        let commits = self.action == Action::Commit;
        let (checks, warning) = if commits {
            let checks = evidence.commit_checks(!view.source.is_polled());
            (checks, Some(COMMIT_WARNING))
        } else {
            let is_proven = evidence.result == TxnResult::Aborted;
            let warning = (!is_proven).then_some(HANGING_ABORT_WARNING);
            (evidence.abort_checks(), warning)
        };
        let policy = Policy::new(self.is_strict).with(FORCE, self.action == Action::ForcedAbort);
        Problem::enforce(&checks, &policy)?;
        let data = app.gateway.data();
        let mut records = None;
        let outcome = if dry_run {
            let query = RecordQuery::of_producer(pid, offset, Some(view.high_watermark));
            records = Some(count(app, vec![(view.topic, view.partition, query)]).await);
            if commits {
                "would-commit"
            } else {
                "would-abort"
            }
        } else if commits {
            data.commit_hanging(partition, pid, state).await?;
            "committed"
        } else {
            data.abort_hanging(partition, pid, state).await?;
            "aborted"
        };
        Ok(HangingAbort {
            source: view.source,
            dry_run,
            outcome: outcome.to_owned(),
            checks,
            transaction,
            discards: records.filter(|_| !commits),
            commits: records.filter(|_| commits),
            warning: warning.filter(|_| dry_run).map(str::to_owned),
            held_back: view.high_watermark - offset,
        })
    }
}
