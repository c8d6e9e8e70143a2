//! Transactions: producers of both protocol versions that commit, abort, disappear and fence one
//! another; read_committed consumers; and the ledger that validates both.
//!
//! Each transaction has a number in the run. Its records carry that number in place of a session,
//! and it commits that number as its group's offset. Every record and offset therefore identifies
//! its transaction.

mod check;
mod describe;
mod inspect;
mod old_ids;
mod reader;
mod transactor;

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;

pub(crate) use self::check::check;
use self::describe::Progress;
pub(crate) use self::old_ids::write_old_ids;
pub(crate) use self::reader::{CommittedReader, committed};
pub(crate) use self::transactor::Transactor;
use super::clients::Client;
use super::history::{RecordId, TopicPartition};
use super::plan::Plan;

/// Set in the session of every record of a transaction.
const TXN_BIT: u32 = 1 << 31;
/// COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE, NOT_COORDINATOR and
/// CONCURRENT_TRANSACTIONS.
const RETRIABLE: [i16; 4] = [14, 15, 16, 51];

/// The outcome that a client requested for its transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Intent {
    /// No EndTxn was sent: the transaction is in progress, or its client disappeared.
    Undecided,
    Commit,
    Abort,
}

#[derive(Debug, Clone)]
struct Txn {
    /// Number of its transactional id.
    id: u32,
    intent: Intent,
    /// EndTxn succeeded.
    end_acked: bool,
    /// EndTxn failed with INVALID_TXN_STATE (48), so the requested outcome must never happen.
    end_rejected: bool,
    acked: BTreeSet<RecordId>,
    /// TxnOffsetCommit succeeded.
    offset_acked: bool,
}

#[derive(Debug, Default)]
struct Inner {
    txns: Vec<Txn>,
    /// The transactional ID of each producer ID.
    producers: BTreeMap<i64, u32>,
    /// Producer ids and epochs that began a session.
    sessions: BTreeSet<(i64, i16)>,
    /// The highest committed offset that was seen, by id.
    offsets: BTreeMap<u32, i64>,
    /// The highest last stable offset returned to any client.
    stable: BTreeMap<TopicPartition, i64>,
    /// The furthest progress of each ID seen over HTTP, and its decision.
    progress: BTreeMap<u32, (Progress, Option<Intent>)>,
    read: u64,
    queries: u64,
}

/// The outcomes of transactions, as far as clients know them.
#[derive(Debug)]
pub(crate) struct TxnLedger {
    inner: Mutex<Inner>,
    /// EndTxn may succeed while markers for another broker are still queued.
    queues_markers: bool,
}

impl TxnLedger {
    pub(crate) fn new(plan: &Plan) -> Self {
        Self {
            inner: Mutex::default(),
            queues_markers: plan.has_peers(),
        }
    }

    /// Counts of the operations, for the report.
    pub(crate) fn summary(&self) -> String {
        let inner = self.inner.lock();
        let of = |intent: Intent| inner.txns.iter().filter(move |txn| txn.intent == intent);
        format!(
            "{} transactions ({} committed, {} aborted, {} sessions), {} records read committed, \
             {} staged offsets looked at",
            inner.txns.len(),
            of(Intent::Commit).filter(|txn| txn.end_acked).count(),
            of(Intent::Abort).filter(|txn| txn.end_acked).count(),
            inner.sessions.len(),
            inner.read,
            inner.queries,
        )
    }

    /// A session of a transactional id began.
    fn session(&self, client: &Client, id: u32, producer: (i64, i16)) {
        let mut inner = self.inner.lock();
        let fresh = !inner.producers.contains_key(&producer.0);
        let of = *inner.producers.entry(producer.0).or_insert(id);
        let twice = !inner.sessions.insert(producer);
        drop(inner);
        if fresh {
            client.history.session(producer.0);
        }
        if of != id || twice {
            let message = format!("{producer:?} was given to {id}; before, to {of}");
            client.history.violation(&message);
        }
    }

    /// Records the producer ID from an EndTxn response or an epoch bump, which may be a new one.
    fn rotated(&self, client: &Client, id: u32, producer: i64) {
        let before = self.inner.lock().producers.insert(producer, id);
        match before {
            None => drop(client.history.session(producer)),
            Some(of) if of != id => {
                let message = format!("producer id {producer} of {of} was given to {id}");
                client.history.violation(&message);
            }
            Some(_) => {}
        }
    }

    /// Transactional ids that have begun a session.
    fn initialized_ids(&self) -> BTreeSet<String> {
        self.inner
            .lock()
            .producers
            .values()
            .map(|id| name(*id))
            .collect()
    }

    /// Whether a session of an id has begun.
    fn is_initialized(&self, id: u32) -> bool {
        self.inner.lock().producers.values().any(|of| *of == id)
    }

    /// The furthest progress of an ID seen over HTTP, and its decision.
    fn progress(&self, id: u32) -> (Progress, Option<Intent>) {
        let inner = self.inner.lock();
        inner.progress.get(&id).copied().unwrap_or_default()
    }

    /// Records the progress of an ID seen over HTTP.
    fn record_progress(&self, id: u32, reached: (Progress, Option<Intent>)) {
        let mut inner = self.inner.lock();
        inner.queries += 1;
        let known = inner.progress.entry(id).or_default();
        if reached.0 >= known.0 {
            *known = reached;
        }
    }

    /// Whether any client has requested a commit for the ID.
    fn may_commit(&self, id: u32) -> bool {
        let inner = self.inner.lock();
        let mut txns = inner.txns.iter();
        txns.any(|txn| txn.id == id && txn.intent == Intent::Commit)
    }

    fn begin(&self, id: u32) -> u32 {
        let mut inner = self.inner.lock();
        inner.txns.push(Txn {
            id,
            intent: Intent::Undecided,
            end_acked: false,
            end_rejected: false,
            acked: BTreeSet::new(),
            offset_acked: false,
        });
        u32::try_from(inner.txns.len()).unwrap_or(0)
    }

    fn change(&self, number: u32, change: impl FnOnce(&mut Txn)) {
        let index = usize::try_from(number).unwrap_or(0).saturating_sub(1);
        if let Some(txn) = self.inner.lock().txns.get_mut(index) {
            change(txn);
        }
    }

    fn get(&self, number: u32) -> Option<Txn> {
        let index = usize::try_from(number).ok()?.checked_sub(1)?;
        self.inner.lock().txns.get(index).cloned()
    }

    /// A lower bound for the committed offset of an ID's group.
    fn committed_offset(&self, id: u32) -> i64 {
        let inner = self.inner.lock();
        if self.queues_markers {
            return inner.offsets.get(&id).copied().unwrap_or(-1);
        }
        let committed = (1_i64..).zip(&inner.txns).filter(|(_, txn)| {
            txn.id == id && txn.intent == Intent::Commit && txn.end_acked && txn.offset_acked
        });
        committed.map(|(number, _)| number).last().unwrap_or(-1)
    }

    /// Checks that a record returned under read_committed belongs to a requested commit.
    pub(crate) fn check_committed_record(&self, client: &Client, offset: i64, record: RecordId) {
        let txn = self.get(record.session & !TXN_BIT);
        self.inner.lock().read += 1;
        if record.session & TXN_BIT == 0
            || txn.as_ref().is_none_or(|txn| txn.intent != Intent::Commit)
        {
            let message = format!("{record:?} at {offset} was shown as committed, of {txn:?}");
            client.history.violation(&message);
        }
    }

    /// Checks that the last stable offset from the current leader never decreases.
    fn check_last_stable(&self, client: &Client, tp: TopicPartition, offset: i64) {
        let mut inner = self.inner.lock();
        let known = inner.stable.entry(tp).or_insert(0);
        let before = *known;
        *known = before.max(offset);
        drop(inner);
        if offset < before {
            let message = format!("the last stable offset of {tp:?} was {before} and is {offset}");
            client.history.violation(&message);
        }
    }

    /// Validates a fetched offset of the ID's group. `least` is the lower bound before the request.
    fn offset_seen(&self, client: &Client, id: u32, least: i64, offset: i64) {
        {
            let mut inner = self.inner.lock();
            inner.queries += 1;
            let highest = inner.offsets.entry(id).or_insert(-1);
            *highest = offset.max(*highest);
        }
        let number = u32::try_from(offset).unwrap_or(0);
        let right = match self.get(number) {
            None => offset == -1,
            Some(txn) => txn.id == id && txn.intent == Intent::Commit && !txn.end_rejected,
        };
        if !right || offset < least {
            let message = format!("id {id}: offset {offset} is committed, at least {least} was");
            client.history.violation(&message);
        }
    }
}

/// The name of the transaction topic.
pub(crate) fn topic(partitions: u32) -> String {
    format!("main-txns-{partitions}")
}

/// Whether `name` is the transaction topic.
pub(crate) fn is_topic(name: &str) -> bool {
    name.starts_with("main-txns-")
}

/// The name of a transactional id, and of its group.
pub(crate) fn name(id: u32) -> String {
    format!("txn-{id}")
}
