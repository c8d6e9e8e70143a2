//! The retry policy: pauses of up to [`RETRY_BACKOFF`], until a deadline.

use std::sync::Arc;
use std::time::Duration;

use store_adapter::runtime::Clock;

/// The backoff after a retriable error, as Kafka's `retry.backoff.ms`.
pub const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// The retries of one operation.
#[derive(Debug)]
pub struct Retry {
    clock: Arc<dyn Clock>,
    began: Duration,
    limit: Duration,
    backoff: Duration,
}

impl Retry {
    /// Allows retries for `limit` from now.
    pub fn new(clock: &Arc<dyn Clock>, limit: Duration) -> Self {
        Self {
            clock: Arc::clone(clock),
            began: clock.monotonic(),
            limit,
            backoff: RETRY_BACKOFF,
        }
    }

    /// Begins with a shorter backoff, which then doubles.
    pub fn starting_at(self, backoff: Duration) -> Self {
        Self { backoff, ..self }
    }

    /// Moves the deadline, because the operation has made progress.
    pub fn restart(&mut self) {
        self.began = self.clock.monotonic();
    }

    pub fn is_expired(&self) -> bool {
        self.clock.monotonic().saturating_sub(self.began) >= self.limit
    }

    /// Backs off, even after the deadline.
    pub async fn back_off(&mut self) {
        self.clock.sleep(self.backoff).await;
        self.backoff = (self.backoff * 2).min(RETRY_BACKOFF);
    }

    /// Backs off and returns `true`, unless the deadline has passed.
    #[must_use]
    pub async fn again(&mut self) -> bool {
        if self.is_expired() {
            return false;
        }
        self.back_off().await;
        true
    }
}

#[cfg(test)]
mod tests {
    use store_adapter::testing::{ManualClock, Sleeps};

    use super::*;

    #[tokio::test]
    async fn the_backoff_doubles_up_to_its_limit_and_progress_moves_the_deadline() {
        let clock: Arc<dyn Clock> = Arc::new(ManualClock::new(Sleeps::Advance));
        let retry = Retry::new(&clock, Duration::from_millis(250));
        let mut retry = retry.starting_at(Duration::from_millis(30));
        for expected in [&[30, 90, 190, 290][..], &[390, 490, 590]] {
            let mut attempts = Vec::new();
            while retry.again().await {
                attempts.push(clock.monotonic().as_millis());
            }
            assert_eq!(attempts, expected);
            retry.restart();
        }
    }
}
