//! The audit log of admin requests that can change state, such as aborts. Every entry goes to the
//! broker log, and the newest are also kept in memory for `/api/v1/audit`.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::connect_info::Connected;
use axum::http::request::Parts;
use axum::serve::IncomingStream;
use coordinator::volume::format::rfc3339;
use parking_lot::Mutex;

use crate::listener::{BoundedListener, ConnectionState};
use crate::model::AuditEntry;
use crate::problem::Problem;

/// Maximum entries kept in memory.
const ENTRIES_MAX: usize = 1000;

/// The address of a caller, and its connection.
#[derive(Debug, Clone)]
pub(crate) struct Caller {
    pub(crate) address: SocketAddr,
    pub(crate) connection: Arc<ConnectionState>,
}

impl Connected<IncomingStream<'_, BoundedListener>> for Caller {
    fn connect_info(stream: IncomingStream<'_, BoundedListener>) -> Self {
        Self {
            address: *stream.remote_addr(),
            connection: Arc::clone(stream.io().state()),
        }
    }
}

/// Who has made a request. A forwarded one keeps that of the original.
#[derive(Debug, Clone, Default)]
pub(crate) struct Actor {
    pub(crate) address: Option<String>,
    /// The person, or the principal of a Kafka request.
    pub(crate) principal: Option<String>,
}

pub(crate) fn caller(parts: &Parts) -> Actor {
    parts.extensions.get().cloned().unwrap_or_default()
}

/// The details of an audited request.
#[derive(Debug, Clone, Default)]
pub(crate) struct AuditedRequest {
    pub(crate) caller: Actor,
    pub(crate) action: &'static str,
    pub(crate) target: Option<String>,
    pub(crate) reason: Option<String>,
    /// The transaction's state before and after an abort.
    pub(crate) state_before: Option<String>,
    pub(crate) state_after: Option<String>,
}

/// Whether a request changed state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    Changed,
    /// A dry run, or a rejected request.
    Unchanged,
    /// The change may or may not have been written.
    Unknown,
}

impl Effect {
    fn text(self) -> &'static str {
        match self {
            Self::Changed => "admin request changed state",
            Self::Unchanged => "admin request made no change",
            Self::Unknown => "admin request may have changed state",
        }
    }
}

/// The last sequence number, and the newest entries.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct AuditLog(Mutex<(u64, VecDeque<AuditEntry>)>);

impl AuditLog {
    /// Records a Kafka request that ends a transaction on behalf of its producer. `result` is its
    /// effect, or the name of its error code.
    pub fn record_kafka_request(
        &self,
        now_ms: i64,
        (principal, caller): (&str, Option<String>),
        (action, target): (&'static str, String),
        result: Result<&str, &str>,
    ) {
        let request = AuditedRequest {
            caller: Actor {
                address: caller,
                principal: Some(principal.to_owned()),
            },
            action,
            target: Some(target),
            ..AuditedRequest::default()
        };
        match result {
            Ok(outcome) => self.record(now_ms, request, Effect::Changed, 200, outcome),
            Err(error) => self.record(now_ms, request, Effect::Unknown, 409, error),
        }
    }

    /// Records an action that has a dry run. A server error leaves its effect unknown.
    pub(crate) fn record_result(
        &self,
        now_ms: i64,
        request: AuditedRequest,
        dry_run: bool,
        result: Result<&str, &Problem>,
    ) {
        let (effect, status, outcome) = match result {
            Ok(outcome) => (Effect::Changed, 200, outcome),
            Err(it) if it.status() >= 500 => (Effect::Unknown, it.status(), it.detail()),
            Err(it) => (Effect::Unchanged, it.status(), it.detail()),
        };
        let effect = if dry_run { Effect::Unchanged } else { effect };
        self.record(now_ms, request, effect, status, outcome);
    }

    /// Records and logs the outcome of a request.
    pub(crate) fn record(
        &self,
        now_ms: i64,
        request: AuditedRequest,
        effect: Effect,
        status: u16,
        outcome: &str,
    ) {
        tracing::info!(
            action = request.action,
            who = request.caller.address.as_deref().unwrap_or("unknown"),
            principal = request.caller.principal.as_deref(),
            target_of_it = request.target.as_deref().unwrap_or("-"),
            reason = request.reason.as_deref().unwrap_or("-"),
            status,
            outcome,
            "{}",
            effect.text()
        );
        let mut log = self.0.lock();
        let (seq, entries) = &mut *log;
        *seq += 1;
        entries.push_front(AuditEntry {
            seq: *seq,
            broker: None,
            at: rfc3339(now_ms),
            at_ms: now_ms,
            who: request.caller.address,
            principal: request.caller.principal,
            action: request.action.into(),
            target: request.target,
            reason: request.reason,
            status,
            outcome: outcome.to_owned(),
            before: request.state_before,
            after: request.state_after,
        });
        entries.truncate(ENTRIES_MAX);
    }

    /// Visits the entries, newest first. Returns how many older ones have been dropped.
    pub(crate) fn visit(&self, visitor: impl FnMut(&AuditEntry)) -> u64 {
        let log = self.0.lock();
        let (seq, entries) = &*log;
        entries.iter().for_each(visitor);
        let in_memory = u64::try_from(entries.len()).unwrap_or(u64::MAX);
        seq.saturating_sub(in_memory)
    }
}
