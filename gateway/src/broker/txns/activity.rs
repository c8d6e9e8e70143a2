//! Keeps recent transaction state transitions and commit and abort counts in memory, for the admin
//! API's event stream, charts and metrics. Readers pull from bounded buffers, so a slow one misses
//! events and never delays a transaction.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use coordinator::machine::txn::Transition;
use coordinator::service::txns::{SlotFileError, SlotFiles};
use coordinator::volume::format::{SlotText, TxnSlotFile};
use parking_lot::Mutex;
use store_adapter::ids::OwnerEpoch;
use store_adapter::runtime::{BoxFuture, Env};

use crate::metrics::TxnMetrics;

const EVENTS_MAX: usize = 4096;
/// Maximum partitions and groups in all buffered events, which bounds their memory.
const NAMES_MAX: usize = 1 << 17;
/// Seconds for which outcomes are counted.
const SECONDS_MAX: usize = 600;

/// A state transition of the transactional ID `id`.
#[derive(Debug)]
pub(crate) struct Event {
    pub(crate) id: Arc<str>,
    pub(crate) transition: Transition,
    /// The number of its partitions and groups.
    pub(super) names: usize,
}

#[derive(Debug, Default)]
struct Recent {
    events: VecDeque<Arc<Event>>,
    /// The sequence number of the next event.
    next: u64,
    names: usize,
    /// `(Unix second, [commits, aborts])`, oldest first.
    outcomes: VecDeque<(i64, [u64; 2])>,
}

#[derive(Debug)]
pub(crate) struct Activity {
    recent: Mutex<Recent>,
    pub(crate) metrics: TxnMetrics,
}

impl Activity {
    /// Sequence numbers start at the time in µs, so those of an earlier process count as too old.
    pub(super) fn new(now_ms: i64) -> Self {
        let recent = Recent {
            next: now_ms.unsigned_abs().saturating_mul(1000),
            ..Recent::default()
        };
        Self {
            recent: Mutex::new(recent),
            metrics: TxnMetrics::default(),
        }
    }

    pub(super) fn record(&self, event: Arc<Event>) {
        self.metrics.count(&event.transition);
        let (second, outcome) = (
            event.transition.at_ms / 1000,
            event.transition.to.completed(),
        );
        // Count a transaction once: when it moves from a prepare state to a complete one.
        let outcome = outcome.filter(|_| event.transition.from.prepared().is_some());
        let recent = &mut *self.recent.lock();
        if let Some(commit) = outcome {
            if recent.outcomes.back().is_none_or(|last| last.0 != second) {
                let excess = (recent.outcomes.len() + 1).saturating_sub(SECONDS_MAX);
                recent.outcomes.drain(..excess);
                recent.outcomes.push_back((second, [0; 2]));
            }
            if let Some((_, counts)) = recent.outcomes.back_mut() {
                counts[usize::from(!commit)] += 1;
            }
        }
        recent.names += event.names;
        recent.next += 1;
        recent.events.push_back(event);
        while recent.events.len() > EVENTS_MAX || recent.names > NAMES_MAX {
            recent.names -= recent.events.pop_front().map_or(0, |event| event.names);
        }
    }

    /// The buffered events from sequence number `from` on, and the number of the next one.
    pub(crate) fn events(&self, from: u64) -> (Vec<Arc<Event>>, u64) {
        let recent = self.recent.lock();
        let wanted = usize::try_from(recent.next.saturating_sub(from)).unwrap_or(usize::MAX);
        let first = recent.events.len().saturating_sub(wanted);
        (recent.events.range(first..).cloned().collect(), recent.next)
    }

    pub(crate) fn outcomes(&self) -> Vec<(i64, [u64; 2])> {
        self.recent.lock().outcomes.iter().copied().collect()
    }

    pub(super) fn completed(&self, commit: bool, duration_ms: i64) {
        let took = Duration::from_millis(duration_ms.unsigned_abs());
        self.metrics.completed(commit, took);
    }
}

/// Wraps the coordinator's state files, one per slot (hash bucket of transactional IDs), to measure
/// write latency.
#[derive(Debug)]
pub(crate) struct TimedSlots {
    pub(crate) files: Arc<dyn SlotFiles>,
    pub(crate) activity: Arc<Activity>,
    pub(crate) env: Env,
}

type Outcome<'a, T> = BoxFuture<'a, Result<T, SlotFileError>>;

impl SlotFiles for TimedSlots {
    fn claim(&self, slot: u32, epoch: OwnerEpoch) -> Outcome<'_, TxnSlotFile> {
        self.files.claim(slot, epoch)
    }

    fn load(&self, slot: u32) -> Outcome<'_, TxnSlotFile> {
        self.files.load(slot)
    }

    fn check(&self, slot: u32) -> Outcome<'_, ()> {
        self.files.check(slot)
    }

    fn replace(&self, slot: u32, text: SlotText) -> Outcome<'_, ()> {
        let (clock, write) = (&self.env.clock, self.files.replace(slot, text));
        Box::pin(async move {
            let began = clock.monotonic();
            let outcome = write.await;
            (self.activity.metrics).slot_written(clock.monotonic().saturating_sub(began));
            outcome
        })
    }
}
