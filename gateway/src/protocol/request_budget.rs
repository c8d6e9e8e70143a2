//! The process-wide memory budget for requests.
//!
//! Buffers are counted as their bytes arrive, so a declared frame length alone reserves little. A
//! quarter of the budget is a pool for frames of up to [`SMALL_MAX`] bytes; the rest is the large
//! pool. When a pool is full, readers wait in FIFO order. One frame per pool may exceed the budget,
//! so that partly read frames cannot deadlock waiting for each other's memory. *Huge* frames (see
//! [`HUGE_PARTS`]) are outside the budget from the start, and are admitted one at a time.

use std::io;
use std::ops::BitOr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

use crate::protocol::admitted::Admitted;

/// Bytes per permit of the budget.
const UNIT: usize = 1024;
/// Largest frame that may use the small pool.
const SMALL_MAX: usize = 64 * 1024;
/// The small pool is the budget divided by this.
const SMALL_PARTS: usize = 4;
/// A frame is huge if it exceeds both `SMALL_MAX` and the large pool divided by this.
const HUGE_PARTS: usize = 4;
/// When memory is short, a partly read frame reserves this multiple of the bytes received so far.
const STEP: usize = 4;

/// The budget; clones share it.
#[derive(Debug, Clone)]
pub struct ByteBudget(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    small: Pool,
    large: Pool,
    huge: Arc<Semaphore>,
    /// Number of waiting readers, per pool.
    waiting: [AtomicUsize; PARTS],
    /// Notified when a reader starts to wait.
    wanted: Notify,
}

/// Identifies a pool. A reader waits for one pool, so releasing memory in another does not help it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
enum Part {
    Small,
    Large,
    Huge,
}

/// Number of pools, counting the single permit for huge frames as one.
pub(crate) const PARTS: usize = 3;

/// A set of pools.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Parts(u8);

impl Parts {
    #[cfg(test)]
    pub(crate) const ALL: Self = Self(0b111);

    const fn of(part: Part) -> Self {
        Self(1 << part as u8)
    }

    /// Whether the two sets intersect.
    pub fn meets(self, others: Self) -> bool {
        self.0 & others.0 != 0
    }

    /// Whether the set contains each pool, in the order small, large, huge.
    pub(crate) fn each(self) -> [bool; PARTS] {
        [Part::Small, Part::Large, Part::Huge].map(|part| self.meets(Self::of(part)))
    }

    pub(crate) fn bits(self) -> u8 {
        self.0
    }

    pub(crate) fn from_bits(bits: u8) -> Self {
        Self(bits)
    }
}

impl BitOr for Parts {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

#[derive(Debug)]
struct Pool {
    part: Part,
    units: Arc<Semaphore>,
    total: usize,
    /// A single permit to exceed the budget. Its holder reads the rest of its frame uncounted.
    beyond: Arc<Semaphore>,
}

/// Memory reserved for a frame.
#[derive(Debug)]
pub(crate) struct Share {
    _permit: OwnedSemaphorePermit,
    /// The pool that it belongs to; empty for a connection's own allowance.
    parts: Parts,
    /// Whether it covers the whole frame, however many bytes were requested.
    pub(crate) whole: bool,
}

impl Pool {
    fn new(part: Part, total: usize) -> Self {
        Self {
            part,
            units: Arc::new(Semaphore::new(total)),
            total,
            beyond: Arc::new(Semaphore::new(1)),
        }
    }

    fn units(&self, bytes: usize) -> u32 {
        u32::try_from(bytes.div_ceil(UNIT).clamp(1, self.total)).unwrap_or(u32::MAX)
    }

    fn taken(&self) -> usize {
        self.total - self.units.available_permits().min(self.total)
    }

    fn try_take(&self, bytes: usize) -> Option<Share> {
        let units = Arc::clone(&self.units);
        let permit = units.try_acquire_many_owned(self.units(bytes)).ok()?;
        Some(Share::of(Parts::of(self.part), permit, false))
    }

    async fn take(&self, bytes: usize) -> io::Result<Share> {
        let units = Arc::clone(&self.units);
        let parts = Parts::of(self.part);
        tokio::select! {
            biased;
            permit = units.acquire_many_owned(self.units(bytes)) => share(parts, permit, false),
            permit = Arc::clone(&self.beyond).acquire_owned() => share(parts, permit, true),
        }
    }
}

impl Share {
    fn of(parts: Parts, permit: OwnedSemaphorePermit, whole: bool) -> Self {
        Self {
            _permit: permit,
            parts,
            whole,
        }
    }

    /// A connection's own allowance, which is outside the shared budget.
    pub(crate) fn place(permit: OwnedSemaphorePermit) -> Self {
        Self::of(Parts::default(), permit, true)
    }
}

fn share<E>(
    parts: Parts,
    permit: Result<OwnedSemaphorePermit, E>,
    whole: bool,
) -> io::Result<Share> {
    let permit = permit.map_err(|_| io::Error::other("the request memory budget is closed"))?;
    Ok(Share::of(parts, permit, whole))
}

impl ByteBudget {
    /// A budget of `bytes`, at least two units of 1 KiB.
    pub fn new(bytes: usize) -> Self {
        let total = (bytes / UNIT).clamp(2, Semaphore::MAX_PERMITS);
        let small = (total / SMALL_PARTS).max(1);
        Self(Arc::new(Inner {
            small: Pool::new(Part::Small, small),
            large: Pool::new(Part::Large, total - small),
            huge: Arc::new(Semaphore::new(1)),
            waiting: <[AtomicUsize; PARTS]>::default(),
            wanted: Notify::new(),
        }))
    }

    /// Bytes currently reserved, excluding frames that are outside the budget.
    pub fn taken(&self) -> usize {
        (self.0.small.taken() + self.0.large.taken()) * UNIT
    }

    /// The pools that readers are waiting for.
    pub fn contended(&self) -> Parts {
        let parts = [Part::Small, Part::Large, Part::Huge];
        let wanted = parts.into_iter().zip(&self.0.waiting);
        let wanted = wanted.filter(|(_, waiting)| waiting.load(Ordering::Relaxed) > 0);
        wanted.fold(Parts::default(), |all, (part, _)| all | Parts::of(part))
    }

    /// Completes when a reader is waiting for one of the pools in `held`.
    pub(crate) async fn wanted(&self, held: Parts) {
        loop {
            // Subscribe before the check, so that a notification between the two is not missed.
            let wanted = self.0.wanted.notified();
            if self.contended().meets(held) {
                return;
            }
            wanted.await;
        }
    }

    /// How many bytes in total to reserve for a frame of `end` bytes, of which `len` have arrived.
    /// The whole frame if it is small or huge, if half the large pool would stay free, or if the
    /// connection has already sent a frame of about that size (`last`). Otherwise the reservation
    /// grows with `len`, so that a client cannot hold much memory without sending data.
    pub(crate) fn step(&self, end: usize, len: usize, last: usize) -> usize {
        if self.is_huge(end) || end <= SMALL_MAX || end / 2 <= last {
            return end;
        }
        let large = &self.0.large;
        let free = large.units.available_permits() * UNIT;
        if free.saturating_sub(end) >= large.total * UNIT / 2 {
            return end;
        }
        len.saturating_mul(STEP).min(end)
    }

    /// Reserves `bytes` for a frame of `end` bytes, if they are free.
    pub(crate) fn try_take(&self, end: usize, bytes: usize) -> Option<Share> {
        if self.is_huge(end) {
            let permit = Arc::clone(&self.0.huge).try_acquire_owned().ok()?;
            return Some(Share::of(Parts::of(Part::Huge), permit, true));
        }
        let small = (end <= SMALL_MAX).then(|| self.0.small.try_take(bytes));
        small.flatten().or_else(|| self.0.large.try_take(bytes))
    }

    /// Waits for `bytes` for a frame of `end` bytes, or for the permit to exceed the budget. Cancel
    /// safe.
    ///
    /// # Errors
    /// Only if a semaphore is closed, which does not happen while the process runs.
    pub(crate) async fn take(&self, end: usize, bytes: usize) -> io::Result<Share> {
        if self.is_huge(end) {
            let _waiting = Waiting::new(&self.0, Part::Huge);
            let permit = Arc::clone(&self.0.huge).acquire_owned().await;
            return share(Parts::of(Part::Huge), permit, true);
        }
        let pool = if end <= SMALL_MAX {
            &self.0.small
        } else {
            &self.0.large
        };
        let _waiting = Waiting::new(&self.0, pool.part);
        pool.take(bytes).await
    }

    fn is_huge(&self, end: usize) -> bool {
        end > SMALL_MAX.max(self.0.large.total / HUGE_PARTS * UNIT)
    }
}

/// Counts as waiting until dropped.
struct Waiting<'a>(&'a AtomicUsize);

impl<'a> Waiting<'a> {
    fn new(budget: &'a Inner, part: Part) -> Self {
        let waiting = match part {
            Part::Small => &budget.waiting[0],
            Part::Large => &budget.waiting[1],
            Part::Huge => &budget.waiting[2],
        };
        waiting.fetch_add(1, Ordering::Relaxed);
        budget.wanted.notify_waiters();
        Self(waiting)
    }
}

impl Drop for Waiting<'_> {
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
    pub(crate) place: Arc<Semaphore>,
}

impl Admission {
    /// For a new connection.
    pub(crate) fn new(budget: ByteBudget) -> Arc<Self> {
        let place = Arc::new(Semaphore::new(1));
        Arc::new(Self { budget, place })
    }

    /// Wraps a buffer's shares in the handle that its requests hold.
    pub(crate) fn admitted(self: &Arc<Self>, shares: Shares) -> Admitted {
        Admitted::new(shares, false, Arc::clone(self))
    }

    /// Admits a request of `bytes` that has already arrived. If the budget is full, it uses the
    /// connection's own allowance, which other connections cannot exhaust. Cancel safe.
    ///
    /// # Errors
    /// Only if a semaphore is closed, which does not happen while the process runs.
    pub(crate) async fn admit(self: &Arc<Self>, bytes: usize) -> io::Result<Admitted> {
        let free = self.budget.try_take(bytes, bytes);
        let (share, is_place) = if let Some(share) = free {
            (share, false)
        } else if let Ok(permit) = Arc::clone(&self.place).try_acquire_owned() {
            (Share::place(permit), true)
        } else {
            tokio::select! {
                biased;
                taken = self.budget.take(bytes, bytes) => (taken?, false),
                place = Arc::clone(&self.place).acquire_owned() => {
                    (share(Parts::default(), place, true)?, true)
                }
            }
        };
        let shares = Shares::from_iter([share]);
        Ok(Admitted::new(shares, is_place, Arc::clone(self)))
    }
}

/// The shares that one buffer holds; usually just one.
pub(crate) type Shares = smallvec::SmallVec<[Share; 2]>;

/// The pools that these shares belong to.
pub(crate) fn parts(shares: &[Share]) -> Parts {
    let each = shares.iter().map(|share| share.parts);
    each.fold(Parts::default(), Parts::bitor)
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
        assert_eq!(budget.taken(), 12 * MIB);
        let small = budget.try_take(SMALL_MAX, SMALL_MAX).unwrap();
        assert_eq!(budget.taken(), 12 * MIB + SMALL_MAX);
        drop((held, small));
        assert_eq!(budget.taken(), 0);
        // Small frames may use both pools.
        let mut held = Vec::new();
        while let Some(share) = budget.try_take(SMALL_MAX, SMALL_MAX) {
            held.push(share);
        }
        assert_eq!(budget.taken(), 16 * MIB);
    }

    #[test]
    fn with_little_left_only_what_was_earned_is_taken() {
        let budget = ByteBudget::new(16 * MIB);
        assert_eq!(budget.step(2 * MIB, 4 * KIB, 0), 2 * MIB, "there is plenty");
        let held = budget.try_take(2 * MIB, 6 * MIB).unwrap();
        assert_eq!(budget.step(2 * MIB, 4 * KIB, 0), 16 * KIB);
        assert_eq!(budget.step(2 * MIB, 16 * KIB, 0), 64 * KIB);
        assert_eq!(budget.step(2 * MIB, MIB, 0), 2 * MIB);
        assert_eq!(
            budget.step(2 * MIB, 4 * KIB, MIB),
            2 * MIB,
            "the connection already sent a frame of about that size"
        );
        assert_eq!(budget.step(SMALL_MAX, 4 * KIB, 0), SMALL_MAX);
        drop(held);
    }

    #[test]
    fn one_frame_goes_beyond_and_one_huge_frame_beside_it() {
        let budget = ByteBudget::new(16 * MIB);
        let all = budget.try_take(MIB, 12 * MIB).unwrap();
        assert!(budget.try_take(MIB, MIB).is_none());
        assert_eq!(budget.contended(), Parts::default());
        let beyond = budget.take(MIB, MIB).now_or_never().unwrap().unwrap();
        assert!(beyond.whole);
        let mut second = Box::pin(budget.take(MIB, MIB));
        assert!(second.as_mut().now_or_never().is_none());
        let large = Parts::of(Part::Large);
        assert_eq!(budget.contended(), large);
        assert_eq!(parts(std::slice::from_ref(&all)), large);
        assert!(budget.wanted(large).now_or_never().is_some());
        // A frame over 3 MiB is huge, and uses neither pool.
        let huge = budget.try_take(50 * MIB, 50 * MIB).unwrap();
        assert!(huge.whole && budget.taken() == 12 * MIB);
        assert!(budget.try_take(4 * MIB, 4 * MIB).is_none(), "one at a time");
        assert!(budget.wanted(huge.parts).now_or_never().is_none());
        drop(beyond);
        assert!(second.now_or_never().unwrap().unwrap().whole);
        assert_eq!(budget.contended(), Parts::default());
        drop((all, huge));
        assert_eq!(budget.taken(), 0);
    }

    #[test]
    fn who_waits_wants_only_what_is_of_use_to_it() {
        let budget = ByteBudget::new(16 * MIB);
        let (small, large) = (Parts::of(Part::Small), Parts::of(Part::Large));
        let huge = budget.try_take(50 * MIB, 50 * MIB).unwrap();
        let mut second = Box::pin(budget.take(50 * MIB, 50 * MIB));
        assert!(second.as_mut().now_or_never().is_none());
        assert!(budget.wanted(huge.parts).now_or_never().is_some());
        assert!(budget.wanted(small | large).now_or_never().is_none());
        assert!(budget.wanted(Parts::default()).now_or_never().is_none());
        assert_eq!(budget.contended().each(), [false, false, true]);
        drop(huge);
        let second = second.now_or_never().unwrap().unwrap();
        assert_eq!(second.parts, Parts::of(Part::Huge));
        // A small frame's share of the large pool belongs to that pool, where large frames wait.
        let all = budget.try_take(SMALL_MAX, 4 * MIB).unwrap();
        let more = budget.try_take(SMALL_MAX, MIB).unwrap();
        assert_eq!((all.parts, more.parts), (small, large));
        assert_eq!(parts(&[all, more]), small | large);
    }

    #[test]
    fn a_small_request_of_a_connection_waits_for_nobody_else() {
        let budget = ByteBudget::new(MIB);
        let mut held = Vec::new();
        while let Some(share) = budget.try_take(SMALL_MAX, KIB) {
            held.push(share);
        }
        let admission = Admission::new(budget.clone());
        let first = admission.admit(4 * KIB).now_or_never().unwrap().unwrap();
        let parked = first.parked().unwrap();
        // Other readers take the permit to exceed the budget.
        let beyond = budget.take(SMALL_MAX, SMALL_MAX).now_or_never().unwrap();
        assert!(beyond.unwrap().whole);
        let beyond = budget.take(SMALL_MAX, SMALL_MAX).now_or_never().unwrap();
        let mut second = Box::pin(admission.admit(4 * KIB));
        assert!(second.as_mut().now_or_never().is_none());
        drop(first);
        assert!(second.as_mut().now_or_never().is_none(), "still held");
        drop(parked);
        assert!(second.now_or_never().is_some());
        drop((held, beyond));
        assert_eq!(budget.taken(), 0);
    }
}
