//! Limits the concurrent downloads of records, and lowers the limit while the server is overloaded.
//! Commits are exempt, so readers cannot keep them waiting.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::runtime::Clock;

pub(super) const GETS_MAX: u32 = 64;
/// The limit is halved at most this often, and at most this many times.
const HALVING_INTERVAL: Duration = Duration::from_millis(100);
const HALVINGS_MAX: u32 = 5;
/// It doubles after this long without a sign of overload.
const RECOVERY_SECONDS: u64 = 2;

#[derive(Debug, Default)]
struct Slowdown {
    halvings: u32,
    since: Duration,
}

impl Slowdown {
    fn halvings_at(&self, now: Duration) -> u32 {
        let doublings = now.saturating_sub(self.since).as_secs() / RECOVERY_SECONDS;
        self.halvings
            .saturating_sub(u32::try_from(doublings).unwrap_or(u32::MAX))
    }
}

#[derive(Debug)]
pub(super) struct Throttle {
    pub(super) clock: Arc<dyn Clock>,
    queue: Semaphore,
    permits: Semaphore,
    slowdown: Mutex<Slowdown>,
}

impl Throttle {
    pub(super) fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            clock,
            queue: Semaphore::new(1),
            permits: Semaphore::new(GETS_MAX as usize),
            slowdown: Mutex::default(),
        }
    }

    pub(super) async fn admit(&self) -> Option<SemaphorePermit<'_>> {
        // The queue is here, so that a change of the limit applies to those who are in it.
        let _first = self.queue.acquire().await;
        let halvings = self.slowdown.lock().halvings_at(self.clock.monotonic());
        self.permits.acquire_many(1 << halvings).await.ok()
    }

    pub(super) fn slow_down(&self) {
        let (mut slowdown, now) = (self.slowdown.lock(), self.clock.monotonic());
        if now >= slowdown.since + HALVING_INTERVAL {
            *slowdown = Slowdown {
                halvings: HALVINGS_MAX.min(slowdown.halvings_at(now) + 1),
                since: now,
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;
    use crate::testing::ManualClock;

    #[test]
    fn overload_halves_the_limit_until_it_ends() {
        let clock = Arc::new(ManualClock::default());
        let throttle = Throttle::new(clock.clone());
        for (ms, rejections, limit) in [
            (1000, 0, 64),
            (0, 50, 32),
            (100, 1, 16),
            (2000, 0, 32),
            (9000, 0, 64),
        ] {
            clock.advance(Duration::from_millis(ms));
            for _ in 0..rejections {
                throttle.slow_down();
            }
            let admitted: Vec<_> = std::iter::from_fn(|| throttle.admit().now_or_never()).collect();
            assert_eq!(admitted.len(), limit);
        }
    }
}
