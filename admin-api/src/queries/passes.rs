//! Runs one pass of a periodic task of the transaction coordinator on demand, so that an operator
//! need not wait for its timer, and records the result in the audit log.

use serde::{Deserialize, Serialize};

use crate::app::App;
use crate::audit::{Actor, AuditedRequest, Effect};
use crate::model::{PassOutcome, Source, Unfinished};
use crate::problem::Problem;
use crate::views::PassResult;

/// The pass to run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PassKind {
    /// Aborts the transactions that have timed out.
    Reaper,
    /// Retries the markers of transactions in `PrepareCommit` or `PrepareAbort`.
    Reconcile,
}

/// A request to run a pass. Every broker runs it on the transactions that it coordinates.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct PassRequest {
    pub(crate) which: PassKind,
    /// The caller's address, for the audit log.
    pub(crate) who: Option<String>,
    #[serde(default)]
    pub(crate) principal: Option<String>,
    pub(crate) reason: Option<String>,
}

pub(crate) async fn run_local(app: &App, request: PassRequest) -> Result<PassOutcome, Problem> {
    let PassRequest {
        which: kind,
        who: address,
        principal,
        reason,
    } = request;
    let action = match kind {
        PassKind::Reaper => "reaper-run",
        PassKind::Reconcile => "reconcile-run",
    };
    let audit = AuditedRequest {
        caller: Actor { address, principal },
        action,
        reason,
        ..AuditedRequest::default()
    };
    let task_app = app.clone();
    let task = async move {
        let pass = match kind {
            PassKind::Reaper => task_app.gateway.reap().await,
            PassKind::Reconcile => task_app.gateway.reconcile().await,
        };
        audit_pass(&task_app, audit, pass)
    };
    app.run_to_completion(task).await
}

fn audit_pass(app: &App, audit: AuditedRequest, pass: PassResult) -> PassOutcome {
    let outcome = format!(
        "{} completed, {} unfinished, {} left for the next pass",
        pass.done.len(),
        pass.failed.len(),
        pass.remaining
    );
    let effect = match (pass.done.is_empty(), pass.failed.is_empty()) {
        (false, _) => Effect::Changed,
        // A transaction that failed to complete may still have been decided.
        (true, false) => Effect::Unknown,
        (true, true) => Effect::Unchanged,
    };
    app.audit
        .record(app.gateway.now_ms(), audit, effect, 200, &outcome);
    let failed = pass.failed.into_iter();
    let unfinished = failed.map(|(transactional_id, reason)| Unfinished {
        transactional_id,
        reason,
    });
    PassOutcome {
        source: Source::owner(&*app.gateway),
        done: pass.done,
        unfinished: unfinished.collect(),
        remaining: pass.remaining,
        missing_brokers: Vec::new(),
    }
}
