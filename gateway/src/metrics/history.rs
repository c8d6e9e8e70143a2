//! What the writer of transaction history counts.

use std::sync::atomic::AtomicU64;

/// What became of transitions that were not kept.
#[derive(Debug, Default)]
pub struct HistoryCounters {
    /// The queue was full.
    pub dropped: AtomicU64,
    /// The volume did not take them.
    pub failed: AtomicU64,
}
