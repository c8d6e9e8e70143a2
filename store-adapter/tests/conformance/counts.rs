//! Counters of the faults that the suite injected.

use std::sync::atomic::{AtomicU64, Ordering};

/// One number that is printed at the end.
pub(crate) struct Count(AtomicU64);

impl Count {
    const fn new() -> Self {
        Self(AtomicU64::new(0))
    }

    pub(crate) fn add(&self, n: u64) {
        self.0.fetch_add(n, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Power cuts of a volume in memory.
pub(crate) static CUTS: Count = Count::new();
/// Brokers killed in process, by cutting off their volume.
pub(crate) static STOPS: Count = Count::new();
/// Processes that were killed.
pub(crate) static KILLS: Count = Count::new();
/// Bit flips and file truncations, injected one at a time.
pub(crate) static FLIPS: Count = Count::new();
/// Failed volume operations, injected one at a time.
pub(crate) static FAULTS: Count = Count::new();
