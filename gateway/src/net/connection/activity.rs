//! Tracks a connection's progress, so that the sweeper task can close idle and stalled ones.
//!
//! All connections share two memory budgets, for requests and for responses. The request budget has
//! a *pool* for each class of frame size. A budget or pool is *contended* if it has waiters.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use crate::net::frame::ReadProgress;
use crate::protocol::admitted::RequestMemory;
use crate::protocol::request_budget::{POOL_COUNT, PoolSet};

/// Bytes that a client must read per [`PROGRESS_TIME`] while other connections wait for memory.
pub(super) const PROGRESS_BYTES: usize = 64 * 1024;
const PROGRESS_TIME: Duration = Duration::from_secs(5);
/// A client that reads slowly is evicted for its request memory only if it holds at least this many
/// bytes in a contended pool.
const HELD_BYTES_MIN: usize = 64 * 1024;

/// A connection's progress, updated by its reader and writer and checked by the sweeper.
#[derive(Debug)]
pub struct Activity {
    /// When the last request arrived or the last write progressed, in monotonic milliseconds.
    last_ms: AtomicU64,
    /// When the current socket write began to wait, or 0 if there is none.
    blocked_since_ms: AtomicU64,
    /// When the current batch of responses began or last advanced by [`PROGRESS_BYTES`], or 0 if
    /// there is none.
    slow_since_ms: AtomicU64,
    /// Number of responses not yet written.
    pub(super) pending_responses: AtomicUsize,
    /// Bytes held by requests whose responses are not yet written, per pool of the request budget.
    held_bytes: [AtomicUsize; POOL_COUNT],
    /// Progress of the request being received.
    pub(super) read_progress: Arc<ReadProgress>,
    /// Whether the reader task has ended.
    pub(super) read_ended: AtomicBool,
    /// Closes the connection immediately.
    pub(super) kill: CancellationToken,
}

/// Why the sweeper closed a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Eviction {
    /// There was no traffic for the idle timeout.
    Idle,
    /// The client is not reading its responses.
    Stuck,
    /// The client reads its responses too slowly while other connections wait for memory.
    Hoarding,
    /// A request is arriving too slowly while other connections wait for the memory it holds.
    Dribbling,
}

/// The memory budgets that some connection is waiting for.
#[derive(Debug, Clone, Copy, Default)]
pub struct Contended {
    /// Whether the response budget has waiters.
    pub answers: bool,
    /// The pools of the request budget that have waiters.
    pub requests: PoolSet,
}

/// Request bytes per pool of the request budget.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct HeldBytes([usize; POOL_COUNT]);

impl HeldBytes {
    /// Attributes a request's `bytes` to every pool in which it has a reservation.
    pub(super) fn new(bytes: usize, request_memory: &RequestMemory) -> Self {
        let each = request_memory.pools().flags();
        Self(each.map(|holds| if holds { bytes } else { 0 }))
    }

    pub(super) fn add(&mut self, other: Self) {
        for (sum, more) in self.0.iter_mut().zip(other.0) {
            *sum += more;
        }
    }
}

impl Activity {
    /// Starts tracking a connection opened at `now`. Cancelling `kill` closes it.
    pub fn new(now: Duration, kill: CancellationToken) -> Self {
        Self {
            last_ms: AtomicU64::new(ms(now)),
            blocked_since_ms: AtomicU64::new(0),
            slow_since_ms: AtomicU64::new(0),
            pending_responses: AtomicUsize::new(0),
            held_bytes: <[AtomicUsize; POOL_COUNT]>::default(),
            read_progress: Arc::default(),
            read_ended: AtomicBool::new(false),
            kill,
        }
    }

    /// A token that is cancelled when the connection closes.
    pub fn close_token(&self) -> CancellationToken {
        self.kill.clone()
    }

    /// Closes the connection if it is idle, stalled, or slow while it holds `contended` memory, and
    /// returns the reason. A connection with a pending response counts as idle only after its
    /// reader has ended.
    pub fn sweep(
        &self,
        now: Duration,
        idle_timeout: Duration,
        stall_timeout: Duration,
        contended: Contended,
    ) -> Option<Eviction> {
        // Load each start only once: the writer may clear it at any moment.
        let has_lasted = |start: &AtomicU64, time| {
            let start = start.load(Ordering::Relaxed);
            start != 0 && ms(now).saturating_sub(start) >= ms(time)
        };
        let held = contended.requests.flags().into_iter().zip(&self.held_bytes);
        let mut held = held.filter(|(is_contended, _)| *is_contended);
        let holds_contended =
            held.any(|(_, bytes)| bytes.load(Ordering::Relaxed) >= HELD_BYTES_MIN);
        let is_contended = contended.answers || holds_contended;
        let awaits_response = self.pending_responses.load(Ordering::Relaxed) > 0;
        let awaits_response = awaits_response && !self.read_ended.load(Ordering::Relaxed);
        let last_ms = self.last_ms.load(Ordering::Relaxed);
        let idle_ms = ms(now).saturating_sub(last_ms.max(self.read_progress.last_received_ms()));
        let eviction = if has_lasted(&self.blocked_since_ms, stall_timeout) {
            Eviction::Stuck
        } else if is_contended && has_lasted(&self.slow_since_ms, PROGRESS_TIME) {
            Eviction::Hoarding
        } else if self.read_progress.is_slow(now, contended.requests) {
            Eviction::Dribbling
        } else if !awaits_response && idle_ms >= ms(idle_timeout) {
            Eviction::Idle
        } else {
            return None;
        };
        self.kill.cancel();
        Some(eviction)
    }

    pub(super) fn touch(&self, now: Duration) {
        self.last_ms.store(ms(now), Ordering::Relaxed);
    }

    /// Attributes request memory to this connection.
    pub(super) fn hold(&self, more: HeldBytes) {
        for (sum, bytes) in self.held_bytes.iter().zip(more.0) {
            sum.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    /// Reverses [`Activity::hold`].
    pub(super) fn release(&self, less: HeldBytes) {
        for (sum, bytes) in self.held_bytes.iter().zip(less.0) {
            sum.fetch_sub(bytes, Ordering::Relaxed);
        }
    }

    pub(super) fn set_slow_since(&self, since: Option<Duration>) {
        let since = since.map_or(0, |at| ms(at).max(1));
        self.slow_since_ms.store(since, Ordering::Relaxed);
    }

    pub(super) fn set_blocked_since(&self, since: Option<Duration>) {
        let since = since.map_or(0, |at| ms(at).max(1));
        self.blocked_since_ms.store(since, Ordering::Relaxed);
    }
}

fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_is_idle_without_reads_or_writes() {
        const IDLE: Duration = Duration::from_mins(10);
        let at = Duration::from_secs;
        let activity = Activity::new(at(100), CancellationToken::new());
        let evicted = |now| activity.sweep(at(now), IDLE, IDLE, Contended::default());
        assert_eq!(evicted(699), None);
        // A partial frame counts as activity.
        activity.read_progress.record_received(at(650));
        assert_eq!(evicted(1249), None);
        activity.touch(at(1200));
        assert_eq!(evicted(1799), None);
        assert_eq!(evicted(1800), Some(Eviction::Idle));
    }

    #[test]
    fn a_write_that_ends_during_a_sweep_is_not_stalled() {
        let (now, limit) = (Duration::from_hours(1), Duration::from_mins(1));
        let activity = Activity::new(now, CancellationToken::new());
        let contended = Contended {
            answers: true,
            ..Contended::default()
        };
        std::thread::scope(|scope| {
            let sweeper = scope
                .spawn(|| (0..500_000).find_map(|_| activity.sweep(now, limit, limit, contended)));
            while !sweeper.is_finished() {
                for since in [Some(now), None] {
                    activity.set_blocked_since(since);
                    activity.set_slow_since(since);
                }
            }
            assert_eq!(sweeper.join().unwrap(), None);
        });
    }

    #[test]
    fn slow_reader_is_evicted_only_if_it_holds_contended_memory() {
        const IDLE: Duration = Duration::from_mins(10);
        let at = Duration::from_secs;
        let [large, huge] = [0b010, 0b100].map(PoolSet::from_bits);
        let activity = Activity::new(at(100), CancellationToken::new());
        let in_large_pool = HeldBytes([0, HELD_BYTES_MIN, 0]);
        activity.hold(in_large_pool);
        activity.set_slow_since(Some(at(100)));
        let evicted = |requests| {
            let answers = false;
            activity.sweep(at(105), IDLE, IDLE, Contended { answers, requests })
        };
        assert_eq!(evicted(huge), None);
        activity.release(in_large_pool);
        assert_eq!(evicted(large), None);
        activity.hold(in_large_pool);
        assert_eq!(evicted(large | huge), Some(Eviction::Hoarding));
    }
}
