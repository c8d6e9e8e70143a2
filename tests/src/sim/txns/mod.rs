//! Transactions: producers of both protocol versions that commit, abort, disappear and fence one
//! another; read_committed consumers; and the ledger that validates both.
//!
//! Each transaction has a number in the run. Its records carry that number in place of a session,
//! and it commits that number as its group's offset. Every record and offset therefore identifies
//! its transaction.

mod check;
mod inspect;
mod past;
mod reader;
mod shown;
mod transactor;

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;

pub(crate) use self::check::check;
pub(crate) use self::past::leave_ids;
pub(crate) use self::reader::CommittedReader;
use self::shown::Reached;
pub(crate) use self::transactor::Transactor;
use super::clients::Client;
use super::history::{Place, RecordId};
use super::plan::Plan;

/// Set in the session of every record of a transaction.
const MARK: u32 = 1 << 31;
/// COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE, NOT_COORDINATOR and
/// CONCURRENT_TRANSACTIONS.
const AGAIN: [i16; 4] = [14, 15, 16, 51];

/// The outcome that a client requested for its transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wish {
    /// No EndTxn was sent: the transaction is in progress, or its client disappeared.
    Nothing,
    Commit,
    Abort,
}

#[derive(Debug, Clone)]
struct Txn {
    /// Number of its transactional id.
    id: u32,
    wish: Wish,
    /// EndTxn succeeded.
    answered: bool,
    /// EndTxn failed with INVALID_TXN_STATE (48), so the requested outcome must never happen.
    refused: bool,
    acked: BTreeSet<RecordId>,
    /// TxnOffsetCommit succeeded.
    offset: bool,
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
    stable: BTreeMap<Place, i64>,
    /// The furthest progress of each ID seen over HTTP, and its decision.
    reached: BTreeMap<u32, (Reached, Option<Wish>)>,
    read: u64,
    looks: u64,
}

/// The outcomes of transactions, as far as clients know them.
#[derive(Debug)]
pub(crate) struct TxnLedger {
    inner: Mutex<Inner>,
    /// EndTxn may succeed while markers for another broker are still queued.
    queues: bool,
}

impl TxnLedger {
    pub(crate) fn new(plan: &Plan) -> Self {
        Self {
            inner: Mutex::default(),
            queues: plan.has_peers(),
        }
    }

    /// Counts of the operations, for the report.
    pub(crate) fn summary(&self) -> String {
        let inner = self.inner.lock();
        let of = |wish: Wish| inner.txns.iter().filter(move |txn| txn.wish == wish);
        format!(
            "{} transactions ({} committed, {} aborted, {} sessions), {} records read committed, \
             {} staged offsets looked at",
            inner.txns.len(),
            of(Wish::Commit).filter(|txn| txn.answered).count(),
            of(Wish::Abort).filter(|txn| txn.answered).count(),
            inner.sessions.len(),
            inner.read,
            inner.looks,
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
            let what = format!("{producer:?} was given to {id}; before, to {of}");
            client.history.violation(&what);
        }
    }

    /// Records the producer ID from an EndTxn response or an epoch bump, which may be a new one.
    fn rotated(&self, client: &Client, id: u32, producer: i64) {
        let before = self.inner.lock().producers.insert(producer, id);
        match before {
            None => drop(client.history.session(producer)),
            Some(of) if of != id => {
                let what = format!("producer id {producer} of {of} was given to {id}");
                client.history.violation(&what);
            }
            Some(_) => {}
        }
    }

    /// Transactional ids that have begun a session.
    fn began(&self) -> BTreeSet<String> {
        self.inner
            .lock()
            .producers
            .values()
            .map(|id| name(*id))
            .collect()
    }

    /// Whether a session of an id has begun.
    fn has_begun(&self, id: u32) -> bool {
        self.inner.lock().producers.values().any(|of| *of == id)
    }

    /// The furthest progress of an ID seen over HTTP, and its decision.
    fn reached(&self, id: u32) -> (Reached, Option<Wish>) {
        let inner = self.inner.lock();
        inner.reached.get(&id).copied().unwrap_or_default()
    }

    /// Records the progress of an ID seen over HTTP.
    fn reach(&self, id: u32, reached: (Reached, Option<Wish>)) {
        let mut inner = self.inner.lock();
        inner.looks += 1;
        let known = inner.reached.entry(id).or_default();
        if reached.0 >= known.0 {
            *known = reached;
        }
    }

    /// Whether any client has requested a commit for the ID.
    fn may_commit(&self, id: u32) -> bool {
        let inner = self.inner.lock();
        let mut txns = inner.txns.iter();
        txns.any(|txn| txn.id == id && txn.wish == Wish::Commit)
    }

    fn begin(&self, id: u32) -> u32 {
        let mut inner = self.inner.lock();
        inner.txns.push(Txn {
            id,
            wish: Wish::Nothing,
            answered: false,
            refused: false,
            acked: BTreeSet::new(),
            offset: false,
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
        if self.queues {
            return inner.offsets.get(&id).copied().unwrap_or(-1);
        }
        let committed = (1_i64..).zip(&inner.txns).filter(|(_, txn)| {
            txn.id == id && txn.wish == Wish::Commit && txn.answered && txn.offset
        });
        committed.map(|(number, _)| number).last().unwrap_or(-1)
    }

    /// Checks that a record returned under read_committed belongs to a requested commit.
    fn shown(&self, client: &Client, offset: i64, record: RecordId) {
        let txn = self.get(record.session & !MARK);
        self.inner.lock().read += 1;
        if record.session & MARK == 0 || txn.as_ref().is_none_or(|txn| txn.wish != Wish::Commit) {
            let what = format!("{record:?} at {offset} was shown as committed, of {txn:?}");
            client.history.violation(&what);
        }
    }

    /// Checks that the last stable offset from the current leader never decreases.
    fn stable(&self, client: &Client, place: Place, offset: i64) {
        let mut inner = self.inner.lock();
        let known = inner.stable.entry(place).or_insert(0);
        let before = *known;
        *known = before.max(offset);
        drop(inner);
        if offset < before {
            let what = format!("the last stable offset of {place:?} was {before} and is {offset}");
            client.history.violation(&what);
        }
    }

    /// Validates a fetched offset of the ID's group. `least` is the lower bound before the request.
    fn offset_seen(&self, client: &Client, id: u32, least: i64, offset: i64) {
        {
            let mut inner = self.inner.lock();
            inner.looks += 1;
            let highest = inner.offsets.entry(id).or_insert(-1);
            *highest = offset.max(*highest);
        }
        let number = u32::try_from(offset).unwrap_or(0);
        let right = match self.get(number) {
            None => offset == -1,
            Some(txn) => txn.id == id && txn.wish == Wish::Commit && !txn.refused,
        };
        if !right || offset < least {
            let what = format!("id {id}: offset {offset} is committed, at least {least} was");
            client.history.violation(&what);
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
