//! Rate limiting for log messages: an ongoing condition is logged at first, then once a minute.

use std::time::Duration;

const INTERVAL: Duration = Duration::from_mins(1);

/// A log rate limiter. It holds the time at which its condition was last logged.
#[derive(Debug, Clone, Copy, Default)]
pub struct LogLimiter(Option<Duration>);

impl LogLimiter {
    /// Records an occurrence at the monotonic time `now`, and returns whether to log it.
    pub fn is_due(&mut self, now: Duration) -> bool {
        let due = self
            .0
            .is_none_or(|last| now.saturating_sub(last) >= INTERVAL);
        if due {
            self.0 = Some(now);
        }
        due
    }

    /// Resets the limiter when the condition ends. Returns whether the condition had been logged.
    pub fn end(&mut self) -> bool {
        self.0.take().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_immediately_and_then_once_a_minute() {
        let mut limiter = LogLimiter::default();
        assert!(!limiter.end());
        let due: Vec<u64> = (5..=130)
            .filter(|at| limiter.is_due(Duration::from_secs(*at)))
            .collect();
        assert_eq!(due, [5, 65, 125]);
        assert!(limiter.end() && !limiter.end());
        assert!(limiter.is_due(Duration::from_secs(131)));
    }
}
