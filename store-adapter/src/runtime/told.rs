//! Rate limiting for log messages: an ongoing condition is logged at first, then once a minute.

use std::time::Duration;

const EVERY: Duration = Duration::from_mins(1);

/// A log rate limiter. It holds the time at which its condition was last logged.
#[derive(Debug, Clone, Copy, Default)]
pub struct Told(Option<Duration>);

impl Told {
    /// Records an occurrence at the monotonic time `now`, and returns whether to log it.
    pub fn is_due(&mut self, now: Duration) -> bool {
        let due = self.0.is_none_or(|last| now.saturating_sub(last) >= EVERY);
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
    fn it_is_said_at_once_and_once_a_minute() {
        let mut told = Told::default();
        assert!(!told.end());
        let due: Vec<u64> = (5..=130)
            .filter(|at| told.is_due(Duration::from_secs(*at)))
            .collect();
        assert_eq!(due, [5, 65, 125]);
        assert!(told.end() && !told.end());
        assert!(told.is_due(Duration::from_secs(131)));
    }
}
