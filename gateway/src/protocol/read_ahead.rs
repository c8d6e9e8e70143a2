//! Decides how far to download ahead of a consumer: by a multiple of what it has received in the
//! last half second. A single Fetch therefore causes no download that might go unused.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const WINDOW_MS: u64 = 500;
/// A new consumer reaches the maximum after three round trips to the server.
const GROWTH: u64 = 4;
const BYTES_MAX: u64 = 48 << 20;

/// The recent bytes of one connection, whose Fetch requests do not overlap.
#[derive(Debug, Default)]
pub(crate) struct ReadAhead {
    bytes: AtomicU64,
    at_ms: AtomicU64,
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

impl ReadAhead {
    pub(crate) fn bytes(&self, now: Duration) -> u64 {
        let age = millis(now).saturating_sub(self.at_ms.load(Ordering::Relaxed));
        self.bytes.load(Ordering::Relaxed) * WINDOW_MS.saturating_sub(age) / WINDOW_MS
    }

    pub(crate) fn record(&self, bytes: usize, now: Duration) {
        self.bytes.store(
            BYTES_MAX.min(self.bytes(now) + GROWTH * bytes as u64),
            Ordering::Relaxed,
        );
        self.at_ms.store(millis(now), Ordering::Relaxed);
    }
}
