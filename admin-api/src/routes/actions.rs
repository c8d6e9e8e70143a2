//! Routes that change transactions: abort one, abort all that have timed out (a *reaper* pass), or
//! retry pending markers (a *reconcile* pass). All are audited, including dry runs and rejected
//! aborts.

use std::collections::BTreeSet;

use axum::Json;
use axum::extract::State;
use axum::http::header::IF_MATCH;
use axum::http::{HeaderMap, HeaderValue, Uri};
use coordinator::machine::txn::{TxnEntry, TxnError, TxnState, view_of};
use serde::Deserialize;
use utoipa::ToSchema;

use crate::app::App;
use crate::audit::{AuditedRequest, Effect};
use crate::body::{Body, validate_reason};
use crate::checks::{FORCE, Policy};
use crate::model::{
    AbortOutcome, AbortPlan, CheckList, MarkedPartition, PassOutcome, Source, Transaction,
    reported_state,
};
use crate::params::{Params, PathParams};
use crate::problem::{ApiResult, Problem};
use crate::queries::detail::{find, partitions_of};
use crate::queries::inherited::abort_checks;
use crate::queries::passes::{PassKind, PassRequest, run_local};
use crate::queries::record_search::{count, covers, open_records};
use crate::queries::remote::Query;

const UNCONDITIONAL: &str = "Kafka has no conditional abort. The transaction is checked again just \
    before its id is fenced, but if it ends in between, the abort may hit its successor.";

/// The body of an abort request.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct AbortRequest {
    /// Abort only if the transactional id has this producer id.
    producer_id: Option<i64>,
    /// Abort only if the transactional id has this producer epoch.
    producer_epoch: Option<i16>,
    /// Abort only the transaction with this sequence number. Without `txnSeq` or `If-Match`, the
    /// broker aborts the transaction that is open when the request arrives.
    txn_seq: Option<u64>,
    /// Reason for the audit log, at most 1,024 bytes. Required except in a dry run.
    reason: Option<String>,
}

/// The body of a request to run a pass.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RunRequest {
    /// Reason for the audit log, at most 1,024 bytes.
    reason: Option<String>,
}

/// Abort the open transaction of a transactional id.
///
/// The effect is the same as a timeout: the broker fences the producer, writes abort markers and
/// discards the staged offsets. To abort a hanging transaction, which the coordinator does not
/// know, use the abort route of its partition.
#[utoipa::path(
    post,
    path = "/api/v1/transactions/{id}/abort",
    tag = "transactions",
    params(
        ("id" = String, Path, description = "Transactional id, percent-encoded."),
        ("dry_run" = Option<bool>, Query, description = "Report the effects without aborting."),
        ("force" = Option<bool>, Query, description = "Abort even records that have committed."),
        ("strict" = Option<bool>, Query, description = "Stop at a check that is unknown."),
        ("If-Match" = Option<String>, Header, description = "Abort only if the `ETag` matches.")
    ),
    request_body = AbortRequest,
    responses(
        (status = 200, body = AbortOutcome),
        (status = 400, body = Problem, content_type = "application/problem+json"),
        (status = 404, body = Problem, content_type = "application/problem+json"),
        (status = 409, body = Problem, content_type = "application/problem+json",
            description = "No transaction is open, it is already decided, or a check stops it."),
        (status = 412, body = Problem, content_type = "application/problem+json",
            description = "The producer id, epoch, `txnSeq` or `ETag` does not match."),
        (status = 413, body = Problem, content_type = "application/problem+json"),
        (status = 415, body = Problem, content_type = "application/problem+json"),
        (status = 503, body = Problem, content_type = "application/problem+json")
    )
)]
pub(crate) async fn abort(
    State(app): State<App>,
    PathParams(id): PathParams<String>,
    uri: Uri,
    headers: HeaderMap,
    body: Body<AbortRequest>,
) -> ApiResult<AbortOutcome> {
    let params = Params::read(&uri, &["dry_run", FORCE, "strict"])?;
    let dry_run = params.flag("dry_run")?;
    let audit = AuditedRequest {
        caller: body.caller,
        action: if dry_run { "abort-dry-run" } else { "abort" },
        target: Some(id.clone()),
        reason: validate_reason(body.content.reason.clone())?,
        ..AuditedRequest::default()
    };
    let abort = Abort {
        id,
        dry_run,
        policy: Policy::new(params.flag("strict")?).with(FORCE, params.flag(FORCE)?),
        headers,
        request: body.content,
    };
    let task_app = app.clone();
    let task = async move { abort.run_audited(&task_app, audit).await };
    app.run_to_completion(task).await?.map(Json)
}

/// Get the checks that an abort of a transactional id would make.
///
/// Unlike a dry run, this needs only read access, and is not audited.
#[utoipa::path(
    get,
    path = "/api/v1/transactions/{id}/checks",
    tag = "transactions",
    params(("id" = String, Path, description = "Transactional id, percent-encoded.")),
    responses(
        (status = 200, body = CheckList),
        (status = 404, body = Problem, content_type = "application/problem+json")
    )
)]
pub(crate) async fn checks(
    State(app): State<App>,
    PathParams(id): PathParams<String>,
    uri: Uri,
) -> ApiResult<CheckList> {
    Params::read(&uri, &[])?;
    Ok(Json(CheckList {
        checks: abort_checks(&app, &id, &find(&app, &id)?).await,
        source: Source::owner(&*app.gateway),
    }))
}

/// A parsed abort request.
struct Abort {
    id: String,
    dry_run: bool,
    policy: Policy,
    headers: HeaderMap,
    request: AbortRequest,
}

impl Abort {
    async fn run_audited(
        &self,
        app: &App,
        mut audit: AuditedRequest,
    ) -> Result<AbortOutcome, Problem> {
        let result = self.run(app, &mut audit).await;
        let (effect, status, outcome) = match &result {
            Ok(abort) => (Effect::Changed, 200, abort.outcome.clone()),
            Err(problem) => {
                let status = problem.status();
                // The abort may have reached the coordinator, so a server error leaves it
                // uncertain.
                let unknown =
                    status >= 500 && audit.state_before.is_some() && !problem.has_checks();
                let effect = if unknown {
                    Effect::Unknown
                } else {
                    Effect::Unchanged
                };
                (effect, status, problem.detail().to_owned())
            }
        };
        let effect = if self.dry_run {
            Effect::Unchanged
        } else {
            effect
        };
        app.audit
            .record(app.gateway.now_ms(), audit, effect, status, &outcome);
        result
    }

    async fn run(&self, app: &App, audit: &mut AuditedRequest) -> Result<AbortOutcome, Problem> {
        if !self.dry_run && audit.reason.is_none() {
            return Err(Problem::invalid("reason", "is required for the audit log"));
        }
        let entry = find(app, &self.id)?;
        audit.state_before = Some(reported_state(&entry).name().to_owned());
        let source = Source::owner(&*app.gateway);
        let before = self.view(app, &source, &entry);
        if !self.preconditions_hold(&entry, &before.etag) {
            return Err(Problem::precondition_failed(format!(
                "txnSeq or If-Match does not match the current transaction, whose txnSeq is {} \
                 and whose ETag is {}; inspect it again",
                entry.txn_seq, before.etag
            )));
        }
        let external = app.gateway.external();
        if self.dry_run || external.is_some() {
            validate(app, &entry, self.pid_epoch(&entry))?;
        }
        let checks = abort_checks(app, &self.id, &entry).await;
        Problem::enforce(&checks, &self.policy)?;
        let plan = plan(app, &entry, self.dry_run).await;
        let (outcome, after) = if self.dry_run {
            ("would-abort", None)
        } else if let Some(cluster) = external {
            let outcome = cluster.fence(&self.id, &entry).await?;
            let after = find(app, &self.id).ok();
            audit.state_after = after.as_ref().map(|it| it.state.name().to_owned());
            (outcome, after)
        } else {
            self.execute(app, &entry, audit).await?
        };
        let after = after.map(|entry| self.view(app, &source, &entry));
        Ok(AbortOutcome {
            source,
            dry_run: self.dry_run,
            outcome: outcome.to_owned(),
            checks,
            plan,
            before,
            after,
        })
    }

    /// The producer ID and epoch to abort: those in the request, or else the current ones.
    fn pid_epoch(&self, entry: &TxnEntry) -> (i64, i16) {
        (
            self.request.producer_id.unwrap_or(entry.pid.0),
            self.request.producer_epoch.unwrap_or(entry.epoch.0),
        )
    }

    /// Whether the request's `txnSeq` and `If-Match` preconditions hold. `txnSeq` numbers the
    /// transactions of one transactional ID.
    fn preconditions_hold(&self, entry: &TxnEntry, etag: &str) -> bool {
        let seq = self.request.txn_seq;
        let mut tags = self.headers.get_all(IF_MATCH).iter().peekable();
        let tag_matches =
            |tag_matches: &[u8]| tag_matches == b"*" || tag_matches == etag.as_bytes();
        let header_matches = |value: &HeaderValue| {
            let mut tags = value.as_bytes().split(|byte| *byte == b',');
            tags.any(|one| tag_matches(one.trim_ascii()))
        };
        seq.is_none_or(|seq| seq == entry.txn_seq)
            && (tags.peek().is_none() || tags.any(header_matches))
    }

    fn view(&self, app: &App, source: &Source, entry: &TxnEntry) -> Transaction {
        Transaction::of(&*app.gateway, source, &self.id, entry)
    }

    /// Aborts only the transaction of `entry`, never the producer's next one.
    async fn execute(
        &self,
        app: &App,
        entry: &TxnEntry,
        audit: &mut AuditedRequest,
    ) -> Result<(&'static str, Option<TxnEntry>), Problem> {
        let (pid_epoch, txn_seq) = (self.pid_epoch(entry), entry.txn_seq);
        let result = app.gateway.abort(&self.id, pid_epoch, txn_seq).await;
        let lookup = app.gateway.transaction(&self.id);
        let is_known = lookup.is_ok();
        let after = lookup.ok().flatten();
        let state = after.as_ref().map(|after| reported_state(after).name());
        audit.state_after = state.map(str::to_owned);
        let is_next_txn = after.as_ref().is_some_and(|after| after.txn_seq != txn_seq);
        match result {
            Ok(()) => Ok(("aborted", after)),
            // The abort is durable and only its markers are pending, so this is a success.
            Err(TxnError::CoordinatorNotAvailable) if is_decided(entry, after.as_ref()) => {
                Ok(("deciding", after))
            }
            // Whether the abort was written is unknown until the coordinator reloads its state.
            Err(TxnError::CoordinatorNotAvailable) if !is_known => Err(Problem::retry_later(
                "the outcome of the abort is unknown; check the state of the transaction",
            )),
            Err(TxnError::InvalidTxnState) if is_next_txn => Err(Problem::precondition_failed(
                "the inspected transaction has already ended; the next one was not aborted",
            )),
            Err(error) => Err(rejection(app, error)),
        }
    }
}

/// Whether the transaction of `before` is now in `PrepareAbort`.
fn is_decided(before: &TxnEntry, after: Option<&TxnEntry>) -> bool {
    after.is_some_and(|after| {
        after.txn_seq == before.txn_seq && after.state.prepared() == Some(false)
    })
}

/// Returns the error with which a Fencepost coordinator would reject the abort.
fn validate(app: &App, entry: &TxnEntry, pid_epoch: (i64, i16)) -> Result<(), Problem> {
    let error = if pid_epoch.0 != entry.pid.0 {
        TxnError::InvalidProducerIdMapping
    } else if pid_epoch.1 != entry.epoch.0 {
        TxnError::ProducerFenced
    } else if reported_state(entry).prepared().is_some() {
        TxnError::ConcurrentTransactions
    } else if entry.state != TxnState::Ongoing {
        TxnError::InvalidTxnState
    } else {
        return Ok(());
    };
    Err(rejection(app, error))
}

fn rejection(app: &App, error: TxnError) -> Problem {
    let detail = match error {
        TxnError::InvalidTxnState => "the transactional id has no open transaction".to_owned(),
        TxnError::ConcurrentTransactions => {
            "the transaction is already being committed or aborted".to_owned()
        }
        TxnError::CoordinatorNotAvailable => format!("{error}; see /readyz?verbose"),
        error => error.to_string(),
    };
    Problem::transaction(error, app.gateway.kafka_code(error), detail)
}

async fn plan(app: &App, entry: &TxnEntry, dry_run: bool) -> AbortPlan {
    // The partition states are only informative, so failing to read them must not stop the abort.
    let (states, _) = partitions_of(app, &view_of(entry))
        .await
        .unwrap_or_default();
    let partition_count = entry.partitions.values().map(BTreeSet::len).sum();
    let mut discards = None;
    if dry_run {
        let counted = discards.insert(count(app, open_records(entry.pid.0, &states)).await);
        counted.complete &= covers(&states, &entry.partitions);
    }
    let partitions = states.into_iter().map(|state| MarkedPartition {
        topic: state.topic,
        partition: state.partition,
        first_offset: state.first_offset,
        holds_last_stable_offset: state.holds_last_stable_offset,
    });
    AbortPlan {
        partitions: partitions.collect(),
        partition_count,
        discards,
        groups: entry.groups.iter().map(ToString::to_string).collect(),
        warning: app.gateway.external().map(|_| UNCONDITIONAL.to_owned()),
        fenced_producer_id: entry.pid.0,
        fenced_producer_epoch: entry.epoch.0,
    }
}

/// Abort all timed-out transactions.
///
/// Runs the reaper, the periodic check for transaction timeouts, immediately.
#[utoipa::path(
    post,
    path = "/api/v1/reaper/run",
    tag = "passes",
    request_body = RunRequest,
    responses(
        (status = 200, body = PassOutcome),
        (status = 400, body = Problem, content_type = "application/problem+json"),
        (status = 413, body = Problem, content_type = "application/problem+json"),
        (status = 415, body = Problem, content_type = "application/problem+json")
    )
)]
pub(crate) async fn reaper_run(
    State(app): State<App>,
    uri: Uri,
    body: Body<RunRequest>,
) -> ApiResult<PassOutcome> {
    run(app, &uri, body, PassKind::Reaper).await
}

/// Retry the pending markers of all decided transactions.
///
/// Runs the periodic reconcile pass, which completes transactions in `PrepareCommit` or
/// `PrepareAbort`, immediately.
#[utoipa::path(
    post,
    path = "/api/v1/reconcile/run",
    tag = "passes",
    request_body = RunRequest,
    responses(
        (status = 200, body = PassOutcome),
        (status = 400, body = Problem, content_type = "application/problem+json"),
        (status = 413, body = Problem, content_type = "application/problem+json"),
        (status = 415, body = Problem, content_type = "application/problem+json")
    )
)]
pub(crate) async fn reconcile_run(
    State(app): State<App>,
    uri: Uri,
    body: Body<RunRequest>,
) -> ApiResult<PassOutcome> {
    run(app, &uri, body, PassKind::Reconcile).await
}

async fn run(
    app: App,
    uri: &Uri,
    body: Body<RunRequest>,
    kind: PassKind,
) -> ApiResult<PassOutcome> {
    Params::read(uri, &[])?;
    let request = PassRequest {
        which: kind,
        who: body.caller.address,
        principal: body.caller.principal,
        reason: validate_reason(body.content.reason)?,
    };
    let peer_query = app.query_peers::<PassOutcome>(Query::Run(request.clone()));
    let (local, (responses, missing)) = tokio::join!(run_local(&app, request), peer_query);
    let mut total = local?;
    for response in responses {
        total.done.extend(response.done);
        total.unfinished.extend(response.unfinished);
        total.remaining += response.remaining;
    }
    total.done.sort_unstable();
    total.missing_brokers = missing;
    Ok(Json(total))
}
