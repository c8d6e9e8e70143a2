//! Measures clients against their byte rates, with a leaky bucket for each. A bucket drains at
//! the quota, and a client waits until its bucket holds no more than its burst. Time that a client
//! has waited is thus never imposed again. As on Kafka, a client no longer waits for bytes whose
//! sample has left the [`Window`], whether or not they have drained.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The most that `throttle_time_ms` can express.
const DELAY_MAX: Duration = Duration::from_millis(i32::MAX as u64);
/// With this many buckets, further clients share one for each configured quota.
const BUCKETS_MAX: usize = 65_536;

/// `quota.window.num` samples of `quota.window.size.seconds`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Window {
    pub(super) samples: u32,
    pub(super) sample: Duration,
}

impl Window {
    /// An idle client may use this much of its quota immediately.
    fn burst(self) -> Duration {
        self.sample.saturating_mul(self.samples.saturating_sub(1))
    }

    fn contains(self, sample: &Sample, now: Duration) -> bool {
        now.saturating_sub(sample.last) < self.sample.saturating_mul(self.samples)
    }
}

/// The bytes of the requests from `first` to `last`.
#[derive(Debug)]
struct Sample {
    first: Duration,
    last: Duration,
    bytes: f64,
}

/// The clients that share a rate. Keys are hashes, so a long client ID takes no extra memory.
#[derive(Debug, Clone, Copy)]
pub(super) struct Account {
    pub(super) key: u64,
    /// Replaces `key` while the table is full.
    pub(super) overflow_key: u64,
    pub(super) bytes_per_second: f64,
}

#[derive(Debug, Default)]
struct Bucket {
    bytes: f64,
    bytes_per_second: f64,
    updated: Duration,
    samples: VecDeque<Sample>,
}

impl Bucket {
    fn drain(&mut self, window: Window, now: Duration) {
        self.samples.retain(|it| window.contains(it, now));
        let in_window: f64 = self.samples.iter().map(|it| it.bytes).sum();
        let elapsed = now.saturating_sub(self.updated).as_secs_f64();
        self.bytes = (self.bytes - elapsed * self.bytes_per_second).max(0.0);
        // Older bytes that fit in the burst have been waited for. Forgetting them too would give a
        // busy client a new burst in every window, and so more than its quota.
        let burst = window.burst().as_secs_f64() * self.bytes_per_second;
        if self.samples.is_empty() || self.bytes - in_window > burst {
            self.bytes = in_window;
        }
        self.updated = now;
    }

    /// Bytes that a higher quota allowed take no longer to drain after it is lowered.
    fn set_rate(&mut self, bytes_per_second: f64) {
        if bytes_per_second < self.bytes_per_second {
            self.bytes *= bytes_per_second / self.bytes_per_second;
        }
        self.bytes_per_second = bytes_per_second;
    }

    fn add(&mut self, bytes: f64, window: Window, now: Duration) {
        self.bytes += bytes;
        match self.samples.back_mut() {
            Some(sample) if now.saturating_sub(sample.first) < window.sample => {
                sample.last = now;
                sample.bytes += bytes;
            }
            _ => self.samples.push_back(Sample {
                first: now,
                last: now,
                bytes,
            }),
        }
    }
}

/// The buckets of a broker.
#[derive(Debug)]
pub(super) struct Usage {
    buckets: BTreeMap<u64, Bucket>,
    window: Window,
}

impl Usage {
    pub(super) fn new(window: Window) -> Self {
        let buckets = BTreeMap::new();
        Self { buckets, window }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.buckets.is_empty()
    }

    /// Removes the empty buckets, and returns how many remain.
    pub(super) fn sweep(&mut self, now: Duration) -> usize {
        self.buckets.retain(|_, bucket| {
            bucket.drain(self.window, now);
            bucket.bytes > 0.0
        });
        self.buckets.len()
    }

    /// Records bytes, and returns how long the client must wait.
    pub(super) fn charge(&mut self, account: Account, bytes: usize, now: Duration) -> Duration {
        let fits = self.buckets.len() < BUCKETS_MAX || self.buckets.contains_key(&account.key);
        let key = if fits {
            account.key
        } else {
            account.overflow_key
        };
        let bucket = self.buckets.entry(key).or_default();
        bucket.drain(self.window, now);
        bucket.set_rate(account.bytes_per_second);
        bucket.add(
            u32::try_from(bytes).unwrap_or(u32::MAX).into(),
            self.window,
            now,
        );
        let backlog = Duration::try_from_secs_f64(bucket.bytes / bucket.bytes_per_second);
        backlog.map_or(DELAY_MAX, |it| {
            it.saturating_sub(self.window.burst()).min(DELAY_MAX)
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn usage(samples: u32, seconds: u32) -> Usage {
        let sample = Duration::from_secs(seconds.into());
        Usage::new(Window { samples, sample })
    }

    fn account(key: u64, bytes_per_second: f64) -> Account {
        Account {
            key,
            overflow_key: u64::MAX,
            bytes_per_second,
        }
    }

    /// Charges at 100 bytes per second. Times are in seconds.
    fn charge(usage: &mut Usage, key: u64, bytes: usize, now: u64) -> u64 {
        (usage.charge(account(key, 100.0), bytes, Duration::from_secs(now))).as_secs()
    }

    #[test]
    fn client_that_waited_is_delayed_only_for_new_bytes() {
        let usage = &mut usage(11, 1);
        assert_eq!(charge(usage, 1, 1_000, 0), 0);
        assert_eq!(charge(usage, 1, 600, 0), 6);
        assert_eq!(charge(usage, 1, 0, 4), 2);
        assert_eq!(charge(usage, 1, 200, 6), 2);
        assert_eq!(charge(usage, 1, 1_100, 9_000), 1, "the burst is bounded");
    }

    #[test]
    fn lowered_quota_does_not_delay_bytes_that_were_allowed() {
        let usage = &mut usage(11, 1);
        usage.charge(account(1, 6_400.0), 64_000, Duration::ZERO);
        assert_eq!(charge(usage, 1, 300, 0), 3);
    }

    #[test]
    fn full_table_still_throttles_and_empty_buckets_expire() {
        let usage = &mut usage(11, 1);
        assert!((0..65_537).all(|key| charge(usage, key, 1_000, 0) == 0));
        assert_eq!(charge(usage, 70_000, 1_000, 0), 10);
        assert_eq!(charge(usage, 0, 100, 0), 1);
        assert_eq!(usage.buckets.len(), 65_537);
        assert_eq!(usage.sweep(Duration::from_secs(10)), 2);
    }

    proptest! {
        /// The model keeps every request. Kafka counts one for at least the window, and for less
        /// than one sample longer. Older ones can cost a busy client its burst, but no more.
        #[test]
        fn delay_is_that_of_the_requests_in_the_window(
            samples in 1..13_u32,
            seconds in 1..3_u32,
            steps in prop::collection::vec((0..2_u64, 0..3_000_u32, 0..3_000_u16, 0..20_u32), 200),
        ) {
            let (usage, mut log, mut ms) = (&mut usage(samples, seconds), Vec::new(), 0);
            let (sample, window) = (f64::from(seconds), f64::from(samples * seconds));
            let (window_ms, mut rate) = (samples * seconds * 1_000, 100.0);
            for (key, pause, bytes, choice) in steps {
                ms += pause;
                let now = Duration::from_millis(ms.into());
                if choice < 3 {
                    rate = f64::from(30_u32.pow(choice));
                } else if choice < 12 {
                    usage.sweep(now);
                }
                let delay = usage.charge(account(key, rate), bytes.into(), now).as_secs_f64();
                log.push((key, ms, f64::from(bytes), rate));
                // In seconds of the quota: all that may count, and what cannot have drained.
                let (mut most, mut least, mut is_steady) = (0.0, 0.0_f64, true);
                for (_, at, bytes, earlier) in log.iter().rev().filter(|it| it.0 == key) {
                    let age = f64::from(ms - at) / 1e3;
                    if age < window + sample {
                        most += bytes / rate;
                    }
                    is_steady &= earlier.total_cmp(&rate).is_eq();
                    if age < window && is_steady {
                        least = least.max(most - age);
                    }
                }
                if log.iter().rev().skip(1).any(|it| it.0 == key && ms - it.1 < window_ms) {
                    most += window - sample;
                }
                let [least, most] = [least, most].map(|it| (it - window + sample).max(0.0));
                prop_assert!(least - 1e-6 <= delay, "{delay} is below {least}");
                prop_assert!(delay <= most + 1e-6, "{delay} is above {most}");
            }
            let end = Duration::from_millis((ms + window_ms).into());
            prop_assert_eq!(usage.sweep(end), 0);
        }

        #[test]
        fn busy_client_gets_its_quota(
            sizes in prop::collection::vec(1..1_100_u16, 200),
        ) {
            let (usage, mut now) = (&mut usage(11, 1), Duration::ZERO);
            for size in &sizes {
                usage.sweep(now);
                now += usage.charge(account(1, 100.0), usize::from(*size), now);
            }
            let expected = sizes.into_iter().map(f64::from).sum::<f64>() / 100.0 - 10.0;
            prop_assert!((now.as_secs_f64() - expected).abs() < 0.01, "{now:?} for {expected}");
        }
    }
}
