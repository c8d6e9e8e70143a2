//! Throttling of background work, to leave disk and CPU time for requests.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::Clock;

/// The shortest pause. Timers are too coarse for less.
const PAUSE_MIN: Duration = Duration::from_millis(10);
/// Caps the pause that matches the work time, so that a disk stall does not cause a second stall.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The disk has no spare time if commits keep it busy for more than a quarter of this time.
const BUSY_WINDOW: Duration = Duration::from_secs(1);
/// It then counts as busy for this long.
const BUSY_FOR: Duration = Duration::from_secs(10);
/// A smaller commit mostly waits, so it keeps the disk busy for only a share of its time.
const BUSY_COMMIT_BYTES: u32 = 128 << 10;

/// Pauses a task for as long as it has worked, so that it uses at most half of a disk and a core,
/// whatever their speed. It pauses longer if a byte rate limit requires that.
#[derive(Debug)]
pub struct Pace {
    clock: Arc<dyn Clock>,
    bytes_per_second: Option<NonZeroU64>,
    /// Caps the pause that matches the work time. It does not cap pauses for the byte rate.
    pause_max: Duration,
    /// When the last pause ended.
    resumed_at: Duration,
    /// Bytes read and written since then.
    bytes: u64,
    /// If set, the delay of commits since the last pause also caps the next one.
    commits: Option<Arc<CommitDelay>>,
    /// Their total delay when the last pause ended.
    seen_delay: Duration,
}

/// Measures how much longer than usual commits take.
#[derive(Debug, Default)]
pub(crate) struct CommitDelay(Mutex<Delays>);

#[derive(Debug, Default)]
struct Delays {
    usual: Option<Duration>,
    total: Duration,
    last_end: Duration,
    window_end: Duration,
    /// Within the current [`BUSY_WINDOW`].
    busy_time: Duration,
    busy_until: Duration,
}

impl CommitDelay {
    /// A lasting slowdown becomes usual, so that background work keeps up on a saturated disk.
    pub(crate) fn record(&self, begin: Duration, end: Duration, bytes: u64) {
        let (mut delays, latency) = (self.0.lock(), end.saturating_sub(begin));
        delays.last_end = end;
        let usual = delays.usual.unwrap_or(latency);
        let tolerated = 2 * usual + Duration::from_millis(1);
        delays.total += latency.saturating_sub(tolerated);
        delays.usual = Some((usual * 63 + latency.min(tolerated)) / 64);
        if end >= delays.window_end {
            delays.window_end = end + BUSY_WINDOW;
            delays.busy_time = Duration::ZERO;
        }
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        delays.busy_time += latency * bytes.min(BUSY_COMMIT_BYTES) / BUSY_COMMIT_BYTES;
        if delays.busy_time > BUSY_WINDOW / 4 {
            delays.busy_until = end + BUSY_FOR;
        }
    }

    /// Whether commits have lately left most of the disk's time to work that can wait.
    pub(crate) fn has_spare_time(&self, now: Duration) -> bool {
        now >= self.0.lock().busy_until
    }

    pub(crate) fn last_end(&self) -> Duration {
        self.0.lock().last_end
    }

    fn total(&self) -> Duration {
        self.0.lock().total
    }
}

impl Pace {
    /// Throttles work that starts now, to an average of at most `bytes_per_second`.
    pub fn new(clock: &Arc<dyn Clock>, bytes_per_second: Option<NonZeroU64>) -> Self {
        Self {
            clock: Arc::clone(clock),
            bytes_per_second,
            pause_max: PAUSE_MAX,
            resumed_at: clock.monotonic(),
            bytes: 0,
            commits: None,
            seen_delay: Duration::ZERO,
        }
    }

    /// Like [`Pace::new`], but pauses only to enforce `bytes_per_second`.
    pub fn rate_only(clock: &Arc<dyn Clock>, bytes_per_second: Option<NonZeroU64>) -> Self {
        Self {
            pause_max: Duration::ZERO,
            ..Self::new(clock, bytes_per_second)
        }
    }

    /// Pauses only for as long as commits were delayed, or as the byte rate requires.
    pub(crate) fn yielding_to(self, commits: &Arc<CommitDelay>) -> Self {
        Self {
            commits: Some(Arc::clone(commits)),
            seen_delay: commits.total(),
            ..self
        }
    }

    /// Records `bytes` as read or written, and pauses if necessary.
    pub async fn throttle(&mut self, bytes: u64) {
        self.bytes = self.bytes.saturating_add(bytes);
        let work_time = self.clock.monotonic().saturating_sub(self.resumed_at);
        let max = self.commits.as_ref().map_or(self.pause_max, |it| {
            it.total()
                .saturating_sub(self.seen_delay)
                .min(self.pause_max)
        });
        let pause = pause_for(work_time, self.bytes, self.bytes_per_second, max);
        if pause >= PAUSE_MIN {
            self.clock.sleep(pause).await;
            (self.resumed_at, self.bytes) = (self.clock.monotonic(), 0);
            self.seen_delay = self
                .commits
                .as_ref()
                .map_or(Duration::ZERO, |it| it.total());
        }
    }
}

fn pause_for(
    work_time: Duration,
    bytes: u64,
    bytes_per_second: Option<NonZeroU64>,
    max: Duration,
) -> Duration {
    let micros = bytes_per_second.map_or(0, |limit| bytes.saturating_mul(1_000_000) / limit);
    let rate_delay = Duration::from_micros(micros).saturating_sub(work_time);
    work_time.min(max).max(rate_delay)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_counts_as_delay_until_it_is_usual() {
        let (delay, ms) = (CommitDelay::default(), Duration::from_millis);
        let added = |count, latency| {
            let before = delay.total();
            (0..count).for_each(|_| delay.record(ms(0), ms(latency), 0));
            delay.total().saturating_sub(before)
        };
        assert_eq!([added(100, 2), added(1, 50)], [ms(0), ms(45)]);
        added(200, 50);
        assert_eq!(added(100, 50), ms(0));
    }

    #[test]
    fn only_large_commits_use_up_the_spare_time() {
        let delay = CommitDelay::default();
        let ms = Duration::from_millis;
        let commit_for_a_second = |second: u64, latency, bytes| {
            for begin in (second * 1000..).step_by(10).take(100) {
                delay.record(ms(begin), ms(begin + latency), bytes);
            }
            delay.has_spare_time(ms(second * 1000 + 1000))
        };
        assert!(commit_for_a_second(0, 10, 4096));
        assert!(commit_for_a_second(2, 2, 8 << 20));
        assert!(!commit_for_a_second(4, 3, 8 << 20));
        assert!(!commit_for_a_second(12, 1, 4096));
        assert!(commit_for_a_second(15, 1, 4096));
    }

    #[test]
    fn pause_matches_the_work_time_or_the_rate_limit() {
        let ms = Duration::from_millis;
        for (work_time, bytes, limit, expected) in [
            (20, 1 << 30, 0, 20),
            (60_000, 1, 0, 1_000),
            (20, 1_000, 1_000_000, 20),
            (20, 1_000_000, 1_000_000, 980),
            (0, 5_000, 1_000, 5_000),
        ] {
            let pause = pause_for(ms(work_time), bytes, NonZeroU64::new(limit), PAUSE_MAX);
            assert_eq!(pause, ms(expected), "{work_time} ms, {bytes} of {limit}");
        }
        assert_eq!(pause_for(ms(20), 1 << 30, None, Duration::ZERO), ms(0));
        let limit = NonZeroU64::new(1_000);
        assert_eq!(pause_for(ms(20), 1_000, limit, Duration::ZERO), ms(980));
    }
}
