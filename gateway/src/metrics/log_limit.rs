//! Rate-limits the log lines that clients can cause, so that a client cannot flood the log.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Default number of lines per window.
const LINES: u64 = 20;
const WINDOW: Duration = Duration::from_secs(10);

/// A fixed-window rate limiter for log lines, shared by all connections.
#[derive(Debug, Default)]
pub struct LogLimit {
    /// Index of the current window, counted from the origin of the monotonic clock.
    window: AtomicU64,
    lines: AtomicU64,
}

impl LogLimit {
    /// Whether an aborted connection may be logged at `now`. The first suppressed line of a window
    /// logs a notice instead.
    pub fn allows(&self, now: Duration) -> bool {
        let summary = "many connections were closed because of invalid requests";
        self.allows_up_to(now, LINES, (summary, "connections_aborted"))
    }

    /// Like `allows`, for `max` lines per window. The notice starts with `summary` and refers to
    /// the metric `counter`.
    pub(crate) fn allows_up_to(
        &self,
        now: Duration,
        max: u64,
        (summary, counter): (&str, &str),
    ) -> bool {
        let window = now.as_secs() / WINDOW.as_secs();
        if self.window.swap(window, Ordering::Relaxed) != window {
            self.lines.store(0, Ordering::Relaxed);
        }
        let lines = self.lines.fetch_add(1, Ordering::Relaxed);
        if lines == max {
            tracing::info!(
                "{summary}; further messages are suppressed for a few seconds (see \
                 fencepost_{counter}_total)"
            );
        }
        lines < max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn twenty_lines_in_ten_seconds() {
        let limit = LogLimit::default();
        for second in [0, 9, 10, 30] {
            let now = Duration::from_secs(second);
            let allowed = (0..50).filter(|_| limit.allows(now)).count();
            assert_eq!(allowed, if second == 9 { 0 } else { 20 }, "{second}");
        }
    }
}
