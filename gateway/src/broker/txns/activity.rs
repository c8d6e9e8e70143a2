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
const PARTICIPANTS_MAX: usize = 1 << 17;
/// Seconds for which outcomes are counted.
const SECONDS_MAX: usize = 600;

/// A state transition of the transactional ID `id`.
#[derive(Debug)]
pub(crate) struct Event {
    pub(crate) id: Arc<str>,
    pub(crate) transition: Transition,
    /// The number of its partitions and groups.
    pub(super) participants: usize,
}

#[derive(Debug, Default)]
struct Buffers {
    events: VecDeque<Arc<Event>>,
    /// The sequence number of the next event.
    next_seq: u64,
    participants: usize,
    /// `(Unix second, [commits, aborts])`, oldest first.
    outcomes: VecDeque<(i64, [u64; 2])>,
}

#[derive(Debug)]
pub(crate) struct Activity {
    buffers: Mutex<Buffers>,
    pub(crate) metrics: TxnMetrics,
}

impl Activity {
    /// Sequence numbers start at the time in µs, so those of an earlier process count as too old.
    pub(super) fn new(now_ms: i64) -> Self {
        let buffers = Buffers {
            next_seq: now_ms.unsigned_abs().saturating_mul(1000),
            ..Buffers::default()
        };
        Self {
            buffers: Mutex::new(buffers),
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
        let buffers = &mut *self.buffers.lock();
        if let Some(commit) = outcome {
            if buffers.outcomes.back().is_none_or(|last| last.0 != second) {
                let excess = (buffers.outcomes.len() + 1).saturating_sub(SECONDS_MAX);
                buffers.outcomes.drain(..excess);
                buffers.outcomes.push_back((second, [0; 2]));
            }
            if let Some((_, counts)) = buffers.outcomes.back_mut() {
                counts[usize::from(!commit)] += 1;
            }
        }
        buffers.participants += event.participants;
        buffers.next_seq += 1;
        buffers.events.push_back(event);
        while buffers.events.len() > EVENTS_MAX || buffers.participants > PARTICIPANTS_MAX {
            buffers.participants -= buffers
                .events
                .pop_front()
                .map_or(0, |event| event.participants);
        }
    }

    /// The buffered events from sequence number `from` on, and the number of the next one.
    pub(crate) fn events(&self, from: u64) -> (Vec<Arc<Event>>, u64) {
        let buffers = self.buffers.lock();
        let count = usize::try_from(buffers.next_seq.saturating_sub(from)).unwrap_or(usize::MAX);
        let first = buffers.events.len().saturating_sub(count);
        (
            buffers.events.range(first..).cloned().collect(),
            buffers.next_seq,
        )
    }

    pub(crate) fn outcomes(&self) -> Vec<(i64, [u64; 2])> {
        self.buffers.lock().outcomes.iter().copied().collect()
    }

    pub(super) fn record_completion(&self, commit: bool, duration_ms: i64) {
        let duration = Duration::from_millis(duration_ms.unsigned_abs());
        self.metrics.record_completion(commit, duration);
    }
}

/// Wraps the coordinator's state files, one per slot (hash bucket of transactional IDs), to measure
/// write latency.
#[derive(Debug)]
pub(crate) struct TimedSlotFiles {
    pub(crate) files: Arc<dyn SlotFiles>,
    pub(crate) activity: Arc<Activity>,
    pub(crate) env: Env,
}

type Outcome<'a, T> = BoxFuture<'a, Result<T, SlotFileError>>;

impl SlotFiles for TimedSlotFiles {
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
            let started_at = clock.monotonic();
            let outcome = write.await;
            (self.activity.metrics).record_slot_write(clock.monotonic().saturating_sub(started_at));
            outcome
        })
    }
}
