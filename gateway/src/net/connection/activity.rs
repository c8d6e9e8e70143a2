//! Tracks a connection's progress, so that the sweeper task can close idle and stalled ones.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use crate::net::frame::Pace;
use crate::protocol::admitted::Admitted;
use crate::protocol::request_budget::{PARTS, Parts};

/// Bytes that a client must read per [`PROGRESS_TIME`] while other connections wait for memory.
pub(super) const PROGRESS: usize = 64 * 1024;
const PROGRESS_TIME: Duration = Duration::from_secs(5);
/// A client that reads slowly is evicted for its request memory only if it holds at least this many
/// bytes in a contended pool.
const HOLDS_MIN: usize = 64 * 1024;

/// A connection's progress, updated by its reader and writer and checked by the sweeper.
#[derive(Debug)]
pub struct Activity {
    /// When the last request arrived or the last write progressed, in monotonic milliseconds.
    last_ms: AtomicU64,
    /// When the current socket write began to wait, or 0 if there is none.
    blocked_since_ms: AtomicU64,
    /// When the current batch of responses began or last advanced by [`PROGRESS`] bytes, or 0 if
    /// there is none.
    slow_since_ms: AtomicU64,
    /// Number of responses not yet written.
    pub(super) owed: AtomicUsize,
    /// Bytes held by requests whose responses are not yet written, per pool of the request budget.
    holds: [AtomicUsize; PARTS],
    /// Progress of the request being received.
    pub(super) pace: Arc<Pace>,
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
    pub requests: Parts,
}

/// Request bytes per pool of the request budget.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Holds([usize; PARTS]);

impl Holds {
    /// Attributes a request's `bytes` to every pool in which `admitted` has a reservation.
    pub(super) fn new(bytes: usize, admitted: &Admitted) -> Self {
        let each = admitted.parts().each();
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
            owed: AtomicUsize::new(0),
            holds: <[AtomicUsize; PARTS]>::default(),
            pace: Arc::default(),
            read_ended: AtomicBool::new(false),
            kill,
        }
    }

    /// A token that is cancelled when the connection closes.
    pub fn ending(&self) -> CancellationToken {
        self.kill.clone()
    }

    /// Closes the connection if it is idle, stalled, or slow while it holds `contended` memory, and
    /// returns the reason. A connection with a pending response counts as idle only after its
    /// reader has ended.
    pub fn sweep(
        &self,
        now: Duration,
        idle: Duration,
        stuck: Duration,
        contended: Contended,
    ) -> Option<Eviction> {
        let since = |at: &AtomicU64| ms(now).saturating_sub(at.load(Ordering::Relaxed));
        let blocked = self.blocked_since_ms.load(Ordering::Relaxed) != 0;
        let held = contended.requests.each().into_iter().zip(&self.holds);
        let mut held = held.filter(|(wanted, _)| *wanted);
        let holds = held.any(|(_, bytes)| bytes.load(Ordering::Relaxed) >= HOLDS_MIN);
        let wanted = contended.answers || holds;
        let slow = wanted && self.slow_since_ms.load(Ordering::Relaxed) != 0;
        let waits = self.owed.load(Ordering::Relaxed) > 0;
        let waits = waits && !self.read_ended.load(Ordering::Relaxed);
        let idles = since(&self.last_ms).min(ms(now).saturating_sub(self.pace.came_ms()));
        let eviction = if blocked && since(&self.blocked_since_ms) >= ms(stuck) {
            Eviction::Stuck
        } else if slow && since(&self.slow_since_ms) >= ms(PROGRESS_TIME) {
            Eviction::Hoarding
        } else if self.pace.is_slow(now, contended.requests) {
            Eviction::Dribbling
        } else if !waits && idles >= ms(idle) {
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
    pub(super) fn hold(&self, more: Holds) {
        for (sum, bytes) in self.holds.iter().zip(more.0) {
            sum.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    /// Reverses [`Activity::hold`].
    pub(super) fn release(&self, less: Holds) {
        for (sum, bytes) in self.holds.iter().zip(less.0) {
            sum.fetch_sub(bytes, Ordering::Relaxed);
        }
    }

    pub(super) fn slow(&self, since: Option<Duration>) {
        let since = since.map_or(0, |at| ms(at).max(1));
        self.slow_since_ms.store(since, Ordering::Relaxed);
    }

    pub(super) fn blocked(&self, since: Option<Duration>) {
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
    fn a_connection_is_idle_when_neither_side_moves() {
        const IDLE: Duration = Duration::from_mins(10);
        let at = Duration::from_secs;
        let activity = Activity::new(at(100), CancellationToken::new());
        let evicted = |now| activity.sweep(at(now), IDLE, IDLE, Contended::default());
        assert_eq!(evicted(699), None);
        // A partial frame counts as activity.
        activity.pace.came(at(650));
        assert_eq!(evicted(1249), None);
        activity.touch(at(1200));
        assert_eq!(evicted(1799), None);
        assert_eq!(evicted(1800), Some(Eviction::Idle));
    }

    #[test]
    fn who_hoards_makes_way_for_those_who_want_what_it_holds() {
        const IDLE: Duration = Duration::from_mins(10);
        let at = Duration::from_secs;
        let [large, huge] = [0b010, 0b100].map(Parts::from_bits);
        let activity = Activity::new(at(100), CancellationToken::new());
        let of_large = Holds([0, HOLDS_MIN, 0]);
        activity.hold(of_large);
        activity.slow(Some(at(100)));
        let evicted = |requests| {
            let answers = false;
            activity.sweep(at(105), IDLE, IDLE, Contended { answers, requests })
        };
        assert_eq!(evicted(huge), None);
        activity.release(of_large);
        assert_eq!(evicted(large), None);
        activity.hold(of_large);
        assert_eq!(evicted(large | huge), Some(Eviction::Hoarding));
    }
}
