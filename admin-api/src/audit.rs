//! The audit log. Every entry goes to the broker log, and the newest are also kept in memory.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::ConnectInfo;
use axum::extract::connect_info::Connected;
use axum::http::request::Parts;
use axum::serve::IncomingStream;
use coordinator::volume::format::rfc3339;
use parking_lot::Mutex;

use crate::forward::OnBehalfOf;
use crate::listener::{Bounded, Line};
use crate::model::AuditEntry;

/// Maximum entries kept in memory.
const KEPT_MAX: usize = 1000;

/// The address of a caller, and its connection.
#[derive(Debug, Clone)]
pub(crate) struct Caller {
    pub(crate) address: SocketAddr,
    pub(crate) line: Arc<Line>,
}

impl Connected<IncomingStream<'_, Bounded>> for Caller {
    fn connect_info(stream: IncomingStream<'_, Bounded>) -> Self {
        Self {
            address: *stream.remote_addr(),
            line: Arc::clone(stream.io().line()),
        }
    }
}

/// The client's address, if known. For a forwarded request, that of the original client.
pub(crate) fn caller(parts: &Parts) -> Option<String> {
    if let Some(OnBehalfOf(client)) = parts.extensions.get() {
        return client.clone();
    }
    let known = parts.extensions.get::<ConnectInfo<Caller>>();
    known.map(|ConnectInfo(caller)| caller.address.to_string())
}

/// The details of an audited request.
#[derive(Debug, Clone, Default)]
pub(crate) struct Act {
    pub(crate) who: Option<String>,
    pub(crate) action: &'static str,
    pub(crate) target: Option<String>,
    pub(crate) reason: Option<String>,
    pub(crate) before: Option<String>,
    pub(crate) after: Option<String>,
}

/// Whether a request changed state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    Changed,
    /// A dry run, or a rejected request.
    Nothing,
    /// The change may or may not have been written.
    Unknown,
}

impl Effect {
    fn text(self) -> &'static str {
        match self {
            Self::Changed => "admin request changed state",
            Self::Nothing => "admin request made no change",
            Self::Unknown => "admin request may have changed state",
        }
    }
}

/// The last sequence number, and the newest entries.
#[derive(Debug, Default)]
pub(crate) struct AuditLog(Mutex<(u64, VecDeque<AuditEntry>)>);

impl AuditLog {
    /// Records and logs the outcome of a request.
    pub(crate) fn note(&self, now_ms: i64, act: Act, effect: Effect, status: u16, outcome: &str) {
        tracing::info!(
            action = act.action,
            who = act.who.as_deref().unwrap_or("unknown"),
            target_of_it = act.target.as_deref().unwrap_or("-"),
            reason = act.reason.as_deref().unwrap_or("-"),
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
            who: act.who,
            action: act.action.into(),
            target: act.target,
            reason: act.reason,
            status,
            outcome: outcome.to_owned(),
            before: act.before,
            after: act.after,
        });
        entries.truncate(KEPT_MAX);
    }

    /// Visits the entries, newest first. Returns how many older ones have been dropped.
    pub(crate) fn visit(&self, look: impl FnMut(&AuditEntry)) -> u64 {
        let log = self.0.lock();
        let (seq, entries) = &*log;
        entries.iter().for_each(look);
        let kept = u64::try_from(entries.len()).unwrap_or(u64::MAX);
        seq.saturating_sub(kept)
    }
}
