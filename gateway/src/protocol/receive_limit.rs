//! Decides when a quota limits a connection's receive buffer.
//!
//! The kernel grows a receive buffer to megabytes, which a distant producer needs. But at a low
//! rate, requests wait there for longer than their timeout, and a producer without idempotence then
//! stores them twice. The throttle layer decides here, and the connection's reader resizes.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

/// Above this rate, even a buffer of 32 MiB drains within librdkafka's timeout of a minute.
const SLOW_BYTES_PER_SECOND: f64 = 1e6;

/// The limit of one connection. Only its reader task uses it, in first stages or between them.
#[derive(Debug, Default)]
pub(crate) struct ReceiveLimit {
    /// The bits of the quota under which the limit was set; 0 without a limit.
    quota: AtomicU64,
    /// Bytes beyond the limit that the kernel had already accepted.
    backlog: AtomicUsize,
}

impl ReceiveLimit {
    pub(crate) fn is_set(&self) -> bool {
        self.quota.load(Ordering::Relaxed) != 0
    }

    /// Sets the limit under a low quota, and lifts it when the quota is raised or removed.
    pub(crate) fn follow_quota(&self, bytes_per_second: Option<f64>) {
        let quota = bytes_per_second.unwrap_or(f64::INFINITY);
        if quota <= SLOW_BYTES_PER_SECOND {
            self.quota.store(quota.to_bits(), Ordering::Relaxed);
        } else if quota > f64::from_bits(self.quota.load(Ordering::Relaxed)) {
            self.quota.store(0, Ordering::Relaxed);
        }
    }

    /// Sets the limit if a request's delay shows that this connection gets little of its quota.
    pub(crate) fn follow_delay(&self, bytes_per_second: f64, bytes: usize, delay: Duration) {
        let bytes = f64::from(u32::try_from(bytes).unwrap_or(u32::MAX));
        if bytes < delay.as_secs_f64() * SLOW_BYTES_PER_SECOND {
            self.quota
                .store(bytes_per_second.to_bits(), Ordering::Relaxed);
        }
    }

    pub(crate) fn set_backlog(&self, bytes: usize) {
        self.backlog.store(bytes, Ordering::Relaxed);
    }

    /// The part of a request to charge. The backlog is exempt, since it would time out otherwise.
    pub(crate) fn deduct_backlog(&self, bytes: usize) -> usize {
        let backlog = self.backlog.load(Ordering::Relaxed);
        self.set_backlog(backlog.saturating_sub(bytes));
        bytes.saturating_sub(backlog)
    }
}
