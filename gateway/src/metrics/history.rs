//! Counters of the transaction history writer.

use std::sync::atomic::AtomicU64;

/// State transitions that were not recorded, by cause.
#[derive(Debug, Default)]
pub struct HistoryCounters {
    /// The queue was full.
    pub dropped: AtomicU64,
    /// The write to the volume failed.
    pub failed: AtomicU64,
}
