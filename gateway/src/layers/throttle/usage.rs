//! Measures clients against their byte rates, with a leaky bucket for each. A bucket drains at
//! the quota, and a client waits until its bucket holds no more than [`BURST`] of it. Time that a
//! client has waited is thus never imposed again.

use std::collections::BTreeMap;
use std::time::Duration;

/// An idle client may use this much of its quota immediately, as with Kafka's default windows.
const BURST: Duration = Duration::from_secs(10);
/// The most that `throttle_time_ms` can express.
const DELAY_MAX: Duration = Duration::from_millis(i32::MAX as u64);
/// With this many buckets, further clients share one for each configured quota.
const BUCKETS_MAX: usize = 65_536;
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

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
}

impl Bucket {
    fn bytes_at(&self, now: Duration) -> f64 {
        let elapsed = now.saturating_sub(self.updated).as_secs_f64();
        (self.bytes - elapsed * self.bytes_per_second).max(0.0)
    }
}

/// The buckets of a broker. An empty one equals none, so it is removed.
#[derive(Debug, Default)]
pub(super) struct Usage {
    buckets: BTreeMap<u64, Bucket>,
    next_sweep: Duration,
}

impl Usage {
    /// Records bytes, and returns how long the client must wait.
    pub(super) fn charge(&mut self, account: Account, bytes: usize, now: Duration) -> Duration {
        if now >= self.next_sweep {
            self.buckets.retain(|_, it| it.bytes_at(now) > 0.0);
            self.next_sweep = now + SWEEP_INTERVAL;
        }
        let fits = self.buckets.len() < BUCKETS_MAX || self.buckets.contains_key(&account.key);
        let key = if fits {
            account.key
        } else {
            account.overflow_key
        };
        let bucket = self.buckets.entry(key).or_default();
        *bucket = Bucket {
            bytes: bucket.bytes_at(now) + f64::from(u32::try_from(bytes).unwrap_or(u32::MAX)),
            bytes_per_second: account.bytes_per_second,
            updated: now.max(bucket.updated),
        };
        let backlog = Duration::try_from_secs_f64(bucket.bytes / bucket.bytes_per_second);
        backlog.map_or(DELAY_MAX, |it| it.saturating_sub(BURST).min(DELAY_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Charges at 100 bytes per second. Times are in seconds.
    fn charge(usage: &mut Usage, key: u64, bytes: usize, now: u64) -> u64 {
        let account = Account {
            key,
            overflow_key: u64::MAX,
            bytes_per_second: 100.0,
        };
        (usage.charge(account, bytes, Duration::from_secs(now))).as_secs()
    }

    #[test]
    fn client_that_waited_is_delayed_only_for_new_bytes() {
        let usage = &mut Usage::default();
        assert_eq!(charge(usage, 1, 1_000, 0), 0);
        assert_eq!(charge(usage, 1, 6_000, 0), 60);
        assert_eq!(charge(usage, 1, 0, 45), 15);
        assert_eq!(charge(usage, 1, 200, 60), 2);
        assert_eq!(charge(usage, 1, 1_100, 9_000), 1, "the burst is bounded");
    }

    #[test]
    fn full_table_still_throttles_and_empty_buckets_expire() {
        let usage = &mut Usage::default();
        assert!((0..65_537).all(|key| charge(usage, key, 1_000, 0) == 0));
        assert_eq!(charge(usage, 70_000, 1_000, 0), 10);
        assert_eq!(charge(usage, 0, 100, 0), 1);
        assert_eq!(usage.buckets.len(), 65_537);
        assert_eq!(charge(usage, 70_000, 1_000, 10), 0);
        assert_eq!(usage.buckets.len(), 3);
    }
}
