//! The process-wide memory budget for large responses: Fetch, Metadata, and describe and list APIs.
//!
//! A Fetch reserves its share before it reads records, and releases it when they are written or the
//! connection ends. A share is a small fraction of the free budget, so that many clients that do
//! not read cannot starve one that does. Waiters are not queued, because a response that is not
//! being polled must not block the others. When the budget is exhausted, one response at a time may
//! exceed it with its first batch, so a batch of any size can be fetched.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use kafka_protocol::protocol::StrBytes;
use parking_lot::Mutex;
use tokio::sync::watch;

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::{
    Reservation as Room, ResponseBudget as AnswerBudget, ResponseReservation as AnswerRoom,
};

/// A share is normally limited to the free bytes divided by this.
const SHARE_DIVISOR: usize = 32;
/// A response with many partitions is costly whatever its size. It may take the free bytes above
/// half of the budget, divided by this.
const WIDE_SHARE_DIVISOR: usize = 4;
/// The limit never falls below this many bytes.
const SHARE_MIN: usize = 64 * 1024;

/// The budget; clones share it.
#[derive(Debug, Clone)]
pub struct ResponseBudget(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    total: usize,
    usage: Mutex<Usage>,
    /// Notified whenever a share is released or resized.
    released: watch::Sender<()>,
    /// Number of responses that are waiting for a share.
    waiting: AtomicUsize,
    /// Whether a reservation has failed since the last call of `is_contended`.
    reservation_failed: AtomicBool,
}

#[derive(Debug, Default)]
struct Usage {
    bytes: usize,
    /// Whether a response is using the single permission to exceed the budget.
    over_budget: bool,
}

/// A reserved share of the budget, released on drop.
#[derive(Debug)]
pub struct Reservation {
    budget: ResponseBudget,
    bytes: usize,
    over_budget: bool,
}

impl ResponseBudget {
    /// A budget of `total` bytes.
    pub fn new(total: usize) -> Self {
        Self(Arc::new(Inner {
            total,
            usage: Mutex::default(),
            released: watch::Sender::new(()),
            waiting: AtomicUsize::new(0),
            reservation_failed: AtomicBool::new(false),
        }))
    }

    /// Bytes currently reserved.
    pub fn reserved_bytes(&self) -> usize {
        self.0.usage.lock().bytes
    }

    /// The largest share that [`Self::take`] would grant now.
    pub(crate) fn share(&self) -> usize {
        (self.0.total.saturating_sub(self.reserved_bytes()) / SHARE_DIVISOR).max(SHARE_MIN)
    }

    /// Reserves up to `wanted` bytes, and at least `min`. If that does not fit, returns a share
    /// of 0 bytes that may exceed the budget, or `None` if another response already has that one.
    pub fn take(&self, wanted: usize, min: usize) -> Option<Reservation> {
        self.take_with_overhead(wanted, min, 0)
    }

    /// Like `take`, plus a fixed overhead of `overhead` bytes that is always reserved in full.
    pub fn take_with_overhead(
        &self,
        wanted: usize,
        min: usize,
        overhead: usize,
    ) -> Option<Reservation> {
        let mut usage = self.0.usage.lock();
        let free = self.0.total.saturating_sub(usage.bytes);
        let usable = free.saturating_sub(overhead);
        let mut share = usable / SHARE_DIVISOR;
        if overhead > 0 {
            share = share.max(usable.saturating_sub(self.0.total / 2) / WIDE_SHARE_DIVISOR);
        }
        let share = share.max(SHARE_MIN).min(wanted).max(min) + overhead;
        let over_budget = share > free;
        if over_budget && usage.over_budget {
            self.0.reservation_failed.store(true, Ordering::Relaxed);
            return None;
        }
        let bytes = if over_budget { 0 } else { share };
        usage.bytes += bytes;
        usage.over_budget |= over_budget;
        Some(Reservation {
            budget: self.clone(),
            bytes,
            over_budget,
        })
    }

    /// Waits until `bytes` can be reserved, and reserves them.
    pub async fn reserve(&self, bytes: usize) -> Reservation {
        loop {
            // Subscribe first, so that a release just after a failed attempt is not missed.
            let mut releases = self.watch();
            if let Some(reservation) = self.take(bytes, bytes) {
                return reservation;
            }
            self.wait_for_release(&mut releases).await;
        }
    }

    /// Subscribes to releases. Call it before [`ResponseBudget::take`], so that a release between
    /// the two calls is not missed.
    pub fn watch(&self) -> watch::Receiver<()> {
        self.0.released.subscribe()
    }

    /// Waits for a release that `releases` has not observed yet.
    pub async fn wait_for_release(&self, releases: &mut watch::Receiver<()>) {
        let _waiting = WaiterGuard::new(&self.0.waiting);
        if releases.changed().await.is_err() {
            // Unreachable: `self` owns the sender.
            std::future::pending::<()>().await;
        }
    }

    /// Whether a response is waiting for a share, or has failed to get one since the last call.
    pub fn is_contended(&self) -> bool {
        let failed = self.0.reservation_failed.swap(false, Ordering::Relaxed);
        failed || self.0.waiting.load(Ordering::Relaxed) > 0
    }
}

impl Reservation {
    /// The reserved bytes, which limit the read. The first batch may exceed them.
    pub fn limit(&self) -> usize {
        self.bytes
    }

    /// Resizes the share to the `bytes` actually read. Returns false if they do not fit and another
    /// response already exceeds the budget.
    pub fn try_resize(&mut self, bytes: usize) -> bool {
        let inner = &self.budget.0;
        let mut usage = inner.usage.lock();
        let free = inner.total.saturating_sub(usage.bytes);
        if bytes.saturating_sub(self.bytes) <= free {
            usage.bytes = usage.bytes - self.bytes + bytes;
            self.bytes = bytes;
            usage.over_budget &= !std::mem::take(&mut self.over_budget);
            drop(usage);
            inner.released.send_replace(());
            return true;
        }
        let fits = self.over_budget || !usage.over_budget;
        self.over_budget |= fits;
        usage.over_budget |= fits;
        drop(usage);
        if !fits {
            inner.reservation_failed.store(true, Ordering::Relaxed);
        }
        fits
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let inner = &self.budget.0;
        {
            let mut usage = inner.usage.lock();
            usage.bytes -= self.bytes;
            usage.over_budget &= !self.over_budget;
        }
        inner.released.send_replace(());
    }
}

/// Counts as waiting until dropped.
struct WaiterGuard<'a>(&'a AtomicUsize);

impl<'a> WaiterGuard<'a> {
    fn new(count: &'a AtomicUsize) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Self(count)
    }
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The share that a response carries. It is not part of the content, so all values compare equal.
#[derive(Debug, Clone, Default)]
pub struct ResponseReservation {
    _reservation: Option<Arc<Reservation>>,
    /// The throttle time of a Fetch response. A new field in `FetchReply` would break code that
    /// constructs that released type.
    pub(crate) throttle_time_ms: i32,
    /// The racks of its `node_endpoints`, for the same reason.
    pub(crate) endpoint_racks: Vec<Option<StrBytes>>,
}

impl From<Reservation> for ResponseReservation {
    fn from(reservation: Reservation) -> Self {
        Self {
            _reservation: Some(Arc::new(reservation)),
            ..Self::default()
        }
    }
}

impl PartialEq for ResponseReservation {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for ResponseReservation {}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn shares_shrink_so_that_many_responses_fit_the_budget() {
        let budget = ResponseBudget::new(32 * MIB);
        let mut usage = Vec::new();
        for _ in 0..80 {
            let mut reservation = budget.take(10 * MIB, 0).unwrap();
            assert!(reservation.limit() >= SHARE_MIN && reservation.limit() <= MIB);
            let limit = reservation.limit();
            assert!(reservation.try_resize(limit));
            usage.push(reservation);
        }
        assert!(budget.reserved_bytes() <= 32 * MIB);
        assert!(!budget.is_contended());
        let small = budget.take(1000, 0).unwrap();
        assert_eq!(small.limit(), 1000);
        usage.push(small);
        // The rest goes in minimum shares, then one share exceeds the budget, then `take` fails.
        while let Some(reservation) = budget.take(10 * MIB, 0) {
            usage.push(reservation);
        }
        assert!(budget.reserved_bytes() <= 32 * MIB);
        assert_eq!(
            usage
                .iter()
                .filter(|reservation| reservation.limit() == 0)
                .count(),
            1
        );
        assert!(budget.is_contended());
        assert!(!budget.is_contended());
        usage.clear();
        assert_eq!(budget.reserved_bytes(), 0);
        assert_eq!(budget.take(MIB, 0).unwrap().limit(), MIB);
    }

    #[test]
    fn only_one_response_at_a_time_exceeds_the_budget() {
        let budget = ResponseBudget::new(MIB);
        let mut first = budget.take(MIB, 0).unwrap();
        let mut second = budget.take(MIB, 0).unwrap();
        assert!(first.try_resize(3 * MIB));
        assert!(!second.try_resize(3 * MIB), "one at a time");
        drop(second);
        assert!(budget.take(MIB, 3 * MIB).is_none());
        let mut releases = budget.watch();
        assert!(
            budget
                .wait_for_release(&mut releases)
                .now_or_never()
                .is_none()
        );
        drop(first);
        assert!(
            budget
                .wait_for_release(&mut releases)
                .now_or_never()
                .is_some()
        );
        let mut second = budget.take(MIB, 3 * MIB).unwrap();
        assert_eq!(second.limit(), 0);
        // A share that turns out to fit lets another response exceed the budget.
        assert!(second.try_resize(MIB / 2));
        assert_eq!(budget.reserved_bytes(), MIB / 2);
        assert_eq!(budget.take(MIB, 3 * MIB).unwrap().limit(), 0);
    }

    #[test]
    fn wide_responses_get_more_only_from_the_first_half() {
        let budget = ResponseBudget::new(128 * MIB);
        let take = || budget.take_with_overhead(50 * MIB, 0, 1).unwrap();
        let shares: Vec<_> = std::iter::repeat_with(take).take(10).collect();
        assert_eq!(shares[0].limit(), 16 * MIB);
        assert!(shares[9].limit() < 3 * MIB);
        assert!(budget.reserved_bytes() < 64 * MIB + 3 * MIB);
    }

    #[test]
    fn overhead_is_always_reserved_in_full() {
        let budget = ResponseBudget::new(32 * MIB);
        let usage = budget.take_with_overhead(10 * MIB, 0, 20 * MIB).unwrap();
        assert_eq!(usage.limit(), 20 * MIB + 12 * MIB / SHARE_DIVISOR);
        // Only one share at a time may exceed the budget.
        let over_budget = budget.take_with_overhead(10 * MIB, 0, 20 * MIB).unwrap();
        assert_eq!(over_budget.limit(), 0);
        assert!(budget.take_with_overhead(10 * MIB, 0, 20 * MIB).is_none());
        drop(usage);
        let again = budget.take_with_overhead(1000, 0, 20 * MIB).unwrap();
        assert_eq!(again.limit(), 20 * MIB + 1000);
        drop((over_budget, again));
        assert_eq!(budget.reserved_bytes(), 0);
    }

    #[test]
    fn unused_bytes_are_released_on_fit_and_the_rest_on_last_drop() {
        let budget = ResponseBudget::new(MIB);
        let mut reservation = budget.take(64 * 1024, 0).unwrap();
        assert!(reservation.try_resize(100));
        assert_eq!(budget.reserved_bytes(), 100);
        let response = ResponseReservation::from(reservation);
        let copy = response.clone();
        drop(response);
        assert_eq!(budget.reserved_bytes(), 100);
        drop(copy);
        assert_eq!(budget.reserved_bytes(), 0);
    }
}
