//! The process-wide memory budget for requests.
//!
//! Buffers are counted as their bytes arrive, so a declared frame length alone reserves little. A
//! quarter of the budget is a pool for frames of up to [`SMALL_MAX`] bytes; the rest is the large
//! pool. When a pool is full, readers wait in FIFO order. One frame per pool may exceed the budget,
//! so that partly read frames cannot deadlock waiting for each other's memory. *Huge* frames (see
//! [`HUGE_DIVISOR`]) are outside the budget from the start, and are admitted one at a time.

use std::io;
use std::ops::BitOr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::PoolSet as Parts;
use crate::protocol::admitted::RequestMemory;

/// Bytes per permit of the budget.
const UNIT: usize = 1024;
/// Largest frame that may use the small pool.
const SMALL_MAX: usize = 64 * 1024;
/// The small pool is the budget divided by this.
const SMALL_DIVISOR: usize = 4;
/// A frame is huge if it exceeds both `SMALL_MAX` and the large pool divided by this.
const HUGE_DIVISOR: usize = 4;
/// When memory is short, a partly read frame reserves this multiple of the bytes received so far.
const GROWTH_FACTOR: usize = 4;

/// The budget; clones share it.
#[derive(Debug, Clone)]
pub struct ByteBudget(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    small: Pool,
    large: Pool,
    huge: Arc<Semaphore>,
    /// Number of waiting readers, per pool.
    waiting: [AtomicUsize; POOL_COUNT],
    /// Notified when a reader starts to wait.
    contention: Notify,
}

/// Identifies a pool. A reader waits for one pool, so releasing memory in another does not help it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
enum PoolKind {
    Small,
    Large,
    Huge,
}

/// Number of pools, counting the single permit for huge frames as one.
pub(crate) const POOL_COUNT: usize = 3;

/// A set of pools.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PoolSet(u8);

impl PoolSet {
    #[cfg(test)]
    pub(crate) const ALL: Self = Self(0b111);

    const fn of(kind: PoolKind) -> Self {
        Self(1 << kind as u8)
    }

    /// Whether the two sets intersect.
    pub fn intersects(self, others: Self) -> bool {
        self.0 & others.0 != 0
    }

    /// Whether the set contains each pool, in the order small, large, huge.
    pub(crate) fn flags(self) -> [bool; POOL_COUNT] {
        [PoolKind::Small, PoolKind::Large, PoolKind::Huge]
            .map(|kind| self.intersects(Self::of(kind)))
    }

    pub(crate) fn bits(self) -> u8 {
        self.0
    }

    pub(crate) fn from_bits(bits: u8) -> Self {
        Self(bits)
    }
}

impl BitOr for PoolSet {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

#[derive(Debug)]
struct Pool {
    kind: PoolKind,
    units: Arc<Semaphore>,
    total: usize,
    /// A single permit to exceed the budget. Its holder reads the rest of its frame uncounted.
    over_budget: Arc<Semaphore>,
}

/// Memory reserved for a frame.
#[derive(Debug)]
pub(crate) struct Share {
    _permit: OwnedSemaphorePermit,
    /// The pool that it belongs to; empty for a connection's own allowance.
    pools: PoolSet,
    /// Whether it covers the whole frame, however many bytes were requested.
    pub(crate) covers_frame: bool,
}

impl Pool {
    fn new(kind: PoolKind, total: usize) -> Self {
        Self {
            kind,
            units: Arc::new(Semaphore::new(total)),
            total,
            over_budget: Arc::new(Semaphore::new(1)),
        }
    }

    fn units(&self, bytes: usize) -> u32 {
        u32::try_from(bytes.div_ceil(UNIT).clamp(1, self.total)).unwrap_or(u32::MAX)
    }

    fn reserved_units(&self) -> usize {
        self.total - self.units.available_permits().min(self.total)
    }

    fn try_take(&self, bytes: usize) -> Option<Share> {
        let units = Arc::clone(&self.units);
        let permit = units.try_acquire_many_owned(self.units(bytes)).ok()?;
        Some(Share::of(PoolSet::of(self.kind), permit, false))
    }

    async fn take(&self, bytes: usize) -> io::Result<Share> {
        let units = Arc::clone(&self.units);
        let pools = PoolSet::of(self.kind);
        tokio::select! {
            biased;
            permit = units.acquire_many_owned(self.units(bytes)) => share(pools, permit, false),
            permit = Arc::clone(&self.over_budget).acquire_owned() => share(pools, permit, true),
        }
    }
}

impl Share {
    fn of(pools: PoolSet, permit: OwnedSemaphorePermit, covers_frame: bool) -> Self {
        Self {
            _permit: permit,
            pools,
            covers_frame,
        }
    }

    /// A connection's own allowance, which is outside the shared budget.
    pub(crate) fn allowance(permit: OwnedSemaphorePermit) -> Self {
        Self::of(PoolSet::default(), permit, true)
    }
}

fn share<E>(
    pools: PoolSet,
    permit: Result<OwnedSemaphorePermit, E>,
    covers_frame: bool,
) -> io::Result<Share> {
    let permit = permit.map_err(|_| io::Error::other("the request memory budget is closed"))?;
    Ok(Share::of(pools, permit, covers_frame))
}

impl ByteBudget {
    /// A budget of `bytes`, at least two units of 1 KiB.
    pub fn new(bytes: usize) -> Self {
        let total = (bytes / UNIT).clamp(2, Semaphore::MAX_PERMITS);
        let small = (total / SMALL_DIVISOR).max(1);
        Self(Arc::new(Inner {
            small: Pool::new(PoolKind::Small, small),
            large: Pool::new(PoolKind::Large, total - small),
            huge: Arc::new(Semaphore::new(1)),
            waiting: <[AtomicUsize; POOL_COUNT]>::default(),
            contention: Notify::new(),
        }))
    }

    /// Bytes currently reserved, excluding frames that are outside the budget.
    pub fn reserved_bytes(&self) -> usize {
        (self.0.small.reserved_units() + self.0.large.reserved_units()) * UNIT
    }

    /// The pools that readers are waiting for.
    pub fn contended(&self) -> PoolSet {
        let pools = [PoolKind::Small, PoolKind::Large, PoolKind::Huge];
        let contended = pools.into_iter().zip(&self.0.waiting);
        let contended = contended.filter(|(_, waiting)| waiting.load(Ordering::Relaxed) > 0);
        contended.fold(PoolSet::default(), |all, (kind, _)| all | PoolSet::of(kind))
    }

    /// Completes when a reader is waiting for one of `pools`.
    pub(crate) async fn wait_for_contention(&self, pools: PoolSet) {
        loop {
            // Subscribe before the check, so that a notification between the two is not missed.
            let notified = self.0.contention.notified();
            if self.contended().intersects(pools) {
                return;
            }
            notified.await;
        }
    }

    /// How many bytes in total to reserve for a frame of `frame_len` bytes, of which `len` have
    /// arrived. The whole frame if it is small or huge, if half the large pool would stay free, or
    /// if the connection has already sent a frame of about that size (`last_len`). Otherwise the
    /// reservation grows with `len`, so that a client cannot hold much memory without sending data.
    pub(crate) fn reservation_size(&self, frame_len: usize, len: usize, last_len: usize) -> usize {
        if self.is_huge(frame_len) || frame_len <= SMALL_MAX || frame_len / 2 <= last_len {
            return frame_len;
        }
        let large = &self.0.large;
        let free = large.units.available_permits() * UNIT;
        if free.saturating_sub(frame_len) >= large.total * UNIT / 2 {
            return frame_len;
        }
        len.saturating_mul(GROWTH_FACTOR).min(frame_len)
    }

    /// Reserves `bytes` for a frame of `frame_len` bytes, if they are free.
    pub(crate) fn try_take(&self, frame_len: usize, bytes: usize) -> Option<Share> {
        if self.is_huge(frame_len) {
            let permit = Arc::clone(&self.0.huge).try_acquire_owned().ok()?;
            return Some(Share::of(PoolSet::of(PoolKind::Huge), permit, true));
        }
        let small = (frame_len <= SMALL_MAX).then(|| self.0.small.try_take(bytes));
        small.flatten().or_else(|| self.0.large.try_take(bytes))
    }

    /// Waits for `bytes` for a frame of `frame_len` bytes, or for the permit to exceed the budget.
    /// Cancel safe.
    ///
    /// # Errors
    /// Only if a semaphore is closed, which does not happen while the process runs.
    pub(crate) async fn take(&self, frame_len: usize, bytes: usize) -> io::Result<Share> {
        if self.is_huge(frame_len) {
            let _waiting = WaiterGuard::new(&self.0, PoolKind::Huge);
            let permit = Arc::clone(&self.0.huge).acquire_owned().await;
            return share(PoolSet::of(PoolKind::Huge), permit, true);
        }
        let pool = if frame_len <= SMALL_MAX {
            &self.0.small
        } else {
            &self.0.large
        };
        let _waiting = WaiterGuard::new(&self.0, pool.kind);
        pool.take(bytes).await
    }

    /// Reserves `bytes` only if half of the large pool is free, so that no reader waits for them.
    pub(crate) fn try_take_spare(&self, bytes: usize) -> Option<Share> {
        let large = &self.0.large;
        (large.reserved_units() < large.total / 2).then(|| large.try_take(bytes))?
    }

    fn is_huge(&self, frame_len: usize) -> bool {
        frame_len > SMALL_MAX.max(self.0.large.total / HUGE_DIVISOR * UNIT)
    }
}

/// Counts as waiting until dropped.
struct WaiterGuard<'a>(&'a AtomicUsize);

impl<'a> WaiterGuard<'a> {
    fn new(budget: &'a Inner, kind: PoolKind) -> Self {
        let waiting = match kind {
            PoolKind::Small => &budget.waiting[0],
            PoolKind::Large => &budget.waiting[1],
            PoolKind::Huge => &budget.waiting[2],
        };
        waiting.fetch_add(1, Ordering::Relaxed);
        budget.contention.notify_waiters();
        Self(waiting)
    }
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Reserves memory for the frames of one connection.
#[derive(Debug)]
pub struct Admission {
    /// The budget shared by all connections.
    pub(crate) budget: ByteBudget,
    /// The connection's own allowance: one small request, outside the shared budget.
    pub(crate) allowance: Arc<Semaphore>,
}

impl Admission {
    /// For a new connection.
    pub(crate) fn new(budget: ByteBudget) -> Arc<Self> {
        let allowance = Arc::new(Semaphore::new(1));
        Arc::new(Self { budget, allowance })
    }

    /// Wraps a buffer's shares in the handle that its requests hold.
    pub(crate) fn wrap_shares(self: &Arc<Self>, shares: Shares) -> RequestMemory {
        RequestMemory::new(shares, false, Arc::clone(self))
    }

    /// Admits a request of `bytes` that has already arrived. If the budget is full, it uses the
    /// connection's own allowance, which other connections cannot exhaust. Cancel safe.
    ///
    /// # Errors
    /// Only if a semaphore is closed, which does not happen while the process runs.
    pub(crate) async fn admit(self: &Arc<Self>, bytes: usize) -> io::Result<RequestMemory> {
        let free = self.budget.try_take(bytes, bytes);
        let (share, is_allowance) = if let Some(share) = free {
            (share, false)
        } else if let Ok(permit) = Arc::clone(&self.allowance).try_acquire_owned() {
            (Share::allowance(permit), true)
        } else {
            tokio::select! {
                biased;
                taken = self.budget.take(bytes, bytes) => (taken?, false),
                allowance = Arc::clone(&self.allowance).acquire_owned() => {
                    (share(PoolSet::default(), allowance, true)?, true)
                }
            }
        };
        let shares = Shares::from_iter([share]);
        Ok(RequestMemory::new(shares, is_allowance, Arc::clone(self)))
    }
}

/// The shares that one buffer holds; usually just one.
pub(crate) type Shares = smallvec::SmallVec<[Share; 2]>;

/// The pools that these shares belong to.
pub(crate) fn pools(shares: &[Share]) -> PoolSet {
    let each = shares.iter().map(|share| share.pools);
    each.fold(PoolSet::default(), PoolSet::bitor)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    const KIB: usize = 1024;
    const MIB: usize = 1 << 20;

    #[test]
    fn large_frames_leave_a_quarter_to_small_ones() {
        let budget = ByteBudget::new(16 * MIB);
        let mut held = Vec::new();
        while let Some(share) = budget.try_take(MIB, MIB) {
            held.push(share);
        }
        assert_eq!(budget.reserved_bytes(), 12 * MIB);
        let small = budget.try_take(SMALL_MAX, SMALL_MAX).unwrap();
        assert_eq!(budget.reserved_bytes(), 12 * MIB + SMALL_MAX);
        drop((held, small));
        assert_eq!(budget.reserved_bytes(), 0);
        // Small frames may use both pools.
        let mut held = Vec::new();
        while let Some(share) = budget.try_take(SMALL_MAX, SMALL_MAX) {
            held.push(share);
        }
        assert_eq!(budget.reserved_bytes(), 16 * MIB);
    }

    #[test]
    fn reservation_grows_with_received_bytes_when_memory_is_short() {
        let budget = ByteBudget::new(16 * MIB);
        assert_eq!(
            budget.reservation_size(2 * MIB, 4 * KIB, 0),
            2 * MIB,
            "there is plenty"
        );
        let held = budget.try_take(2 * MIB, 6 * MIB).unwrap();
        assert_eq!(budget.reservation_size(2 * MIB, 4 * KIB, 0), 16 * KIB);
        assert_eq!(budget.reservation_size(2 * MIB, 16 * KIB, 0), 64 * KIB);
        assert_eq!(budget.reservation_size(2 * MIB, MIB, 0), 2 * MIB);
        assert_eq!(
            budget.reservation_size(2 * MIB, 4 * KIB, MIB),
            2 * MIB,
            "the connection already sent a frame of about that size"
        );
        assert_eq!(budget.reservation_size(SMALL_MAX, 4 * KIB, 0), SMALL_MAX);
        drop(held);
    }

    #[test]
    fn full_pool_admits_one_more_frame_and_one_huge_frame() {
        let budget = ByteBudget::new(16 * MIB);
        let all = budget.try_take(MIB, 12 * MIB).unwrap();
        assert!(budget.try_take(MIB, MIB).is_none());
        assert_eq!(budget.contended(), PoolSet::default());
        let over_budget = budget.take(MIB, MIB).now_or_never().unwrap().unwrap();
        assert!(over_budget.covers_frame);
        let mut second = Box::pin(budget.take(MIB, MIB));
        assert!(second.as_mut().now_or_never().is_none());
        let large = PoolSet::of(PoolKind::Large);
        assert_eq!(budget.contended(), large);
        assert_eq!(pools(std::slice::from_ref(&all)), large);
        assert!(budget.wait_for_contention(large).now_or_never().is_some());
        // A frame over 3 MiB is huge, and uses neither pool.
        let huge = budget.try_take(50 * MIB, 50 * MIB).unwrap();
        assert!(huge.covers_frame && budget.reserved_bytes() == 12 * MIB);
        assert!(budget.try_take(4 * MIB, 4 * MIB).is_none(), "one at a time");
        assert!(
            budget
                .wait_for_contention(huge.pools)
                .now_or_never()
                .is_none()
        );
        drop(over_budget);
        assert!(second.now_or_never().unwrap().unwrap().covers_frame);
        assert_eq!(budget.contended(), PoolSet::default());
        drop((all, huge));
        assert_eq!(budget.reserved_bytes(), 0);
    }

    #[test]
    fn waiting_reader_contends_only_for_its_own_pool() {
        let budget = ByteBudget::new(16 * MIB);
        let (small, large) = (PoolSet::of(PoolKind::Small), PoolSet::of(PoolKind::Large));
        let huge = budget.try_take(50 * MIB, 50 * MIB).unwrap();
        let mut second = Box::pin(budget.take(50 * MIB, 50 * MIB));
        assert!(second.as_mut().now_or_never().is_none());
        assert!(
            budget
                .wait_for_contention(huge.pools)
                .now_or_never()
                .is_some()
        );
        assert!(
            budget
                .wait_for_contention(small | large)
                .now_or_never()
                .is_none()
        );
        assert!(
            budget
                .wait_for_contention(PoolSet::default())
                .now_or_never()
                .is_none()
        );
        assert_eq!(budget.contended().flags(), [false, false, true]);
        drop(huge);
        let second = second.now_or_never().unwrap().unwrap();
        assert_eq!(second.pools, PoolSet::of(PoolKind::Huge));
        // A small frame's share of the large pool belongs to that pool, where large frames wait.
        let all = budget.try_take(SMALL_MAX, 4 * MIB).unwrap();
        let more = budget.try_take(SMALL_MAX, MIB).unwrap();
        assert_eq!((all.pools, more.pools), (small, large));
        assert_eq!(pools(&[all, more]), small | large);
    }

    #[test]
    fn small_request_uses_connection_allowance_when_budget_is_full() {
        let budget = ByteBudget::new(MIB);
        let mut held = Vec::new();
        while let Some(share) = budget.try_take(SMALL_MAX, KIB) {
            held.push(share);
        }
        let admission = Admission::new(budget.clone());
        let first = admission.admit(4 * KIB).now_or_never().unwrap().unwrap();
        let parked = first.try_allowance().unwrap();
        // Other readers take the permit to exceed the budget.
        let over_budget = budget.take(SMALL_MAX, SMALL_MAX).now_or_never().unwrap();
        assert!(over_budget.unwrap().covers_frame);
        let over_budget = budget.take(SMALL_MAX, SMALL_MAX).now_or_never().unwrap();
        let mut second = Box::pin(admission.admit(4 * KIB));
        assert!(second.as_mut().now_or_never().is_none());
        drop(first);
        assert!(second.as_mut().now_or_never().is_none(), "still held");
        drop(parked);
        assert!(second.now_or_never().is_some());
        drop((held, over_budget));
        assert_eq!(budget.reserved_bytes(), 0);
    }
}
