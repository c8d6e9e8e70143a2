//! How work in the background leaves disk and processor to requests.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use super::Clock;

/// Shortest rest: timers are too coarse for less.
const REST_MIN: Duration = Duration::from_millis(10);
/// Longest rest for the time that work took: a disk that stalled is no reason to stall again.
const REST_MAX: Duration = Duration::from_secs(1);

/// Lets a task rest as long as it has worked, so that it has at most half of the time of a disk
/// and of a core, however fast they are; and longer where its bytes are limited.
#[derive(Debug)]
pub struct Pace {
    clock: Arc<dyn Clock>,
    bytes_per_second: Option<NonZeroU64>,
    /// The longest rest for the time that work took.
    rest_max: Duration,
    /// When the last rest ended.
    since: Duration,
    /// Read and written since then.
    bytes: u64,
}

impl Pace {
    /// Of work that begins now, and reads and writes at most `bytes_per_second` on average.
    pub fn new(clock: &Arc<dyn Clock>, bytes_per_second: Option<NonZeroU64>) -> Self {
        Self {
            clock: Arc::clone(clock),
            bytes_per_second,
            rest_max: REST_MAX,
            since: clock.monotonic(),
            bytes: 0,
        }
    }

    /// Like [`Pace::new`], but rests only to keep to `bytes_per_second`.
    pub fn of_bytes(clock: &Arc<dyn Clock>, bytes_per_second: Option<NonZeroU64>) -> Self {
        Self {
            rest_max: Duration::ZERO,
            ..Self::new(clock, bytes_per_second)
        }
    }

    /// Counts `bytes` that were read or written, and rests if it is time.
    pub async fn after(&mut self, bytes: u64) {
        self.bytes = self.bytes.saturating_add(bytes);
        let worked = self.clock.monotonic().saturating_sub(self.since);
        let rest = rest(worked, self.bytes, self.bytes_per_second, self.rest_max);
        if rest >= REST_MIN {
            self.clock.sleep(rest).await;
            (self.since, self.bytes) = (self.clock.monotonic(), 0);
        }
    }
}

fn rest(
    worked: Duration,
    bytes: u64,
    bytes_per_second: Option<NonZeroU64>,
    max: Duration,
) -> Duration {
    let micros = bytes_per_second.map_or(0, |limit| bytes.saturating_mul(1_000_000) / limit);
    let owed = Duration::from_micros(micros).saturating_sub(worked);
    worked.min(max).max(owed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rest_is_as_long_as_the_work_or_as_the_limit_asks() {
        let ms = Duration::from_millis;
        for (worked, bytes, limit, expected) in [
            (20, 1 << 30, 0, 20),
            (60_000, 1, 0, 1_000),
            (20, 1_000, 1_000_000, 20),
            (20, 1_000_000, 1_000_000, 980),
            (0, 5_000, 1_000, 5_000),
        ] {
            let rest = rest(ms(worked), bytes, NonZeroU64::new(limit), REST_MAX);
            assert_eq!(rest, ms(expected), "{worked} ms, {bytes} of {limit}");
        }
        assert_eq!(rest(ms(20), 1 << 30, None, Duration::ZERO), ms(0));
        let limit = NonZeroU64::new(1_000);
        assert_eq!(rest(ms(20), 1_000, limit, Duration::ZERO), ms(980));
    }
}
