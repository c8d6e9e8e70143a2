//! Counts the entries lost from the transaction history, a best-effort log for operators, so that
//! they can tell when it is incomplete.

use std::sync::atomic::AtomicU64;

/// State transitions that were not recorded, by cause.
#[derive(Debug, Default)]
pub struct HistoryCounters {
    /// The queue was full.
    pub dropped: AtomicU64,
    /// The file write failed.
    pub failed: AtomicU64,
}
