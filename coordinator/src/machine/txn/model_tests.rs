//! Runs random requests with crashes around each write and with lost responses. A naive model
//! tracks the outcomes acknowledged to clients and the markers written to partitions.
//!
//! A seed that fails is printed; `TXN_SEED=<seed>` repeats it.

use std::collections::{BTreeMap, BTreeSet};

use store_adapter::ids::BrokerId;

use super::fixtures::{local, requested};
use super::*;
use crate::volume::format::{Extra, TxnEntryFile};

/// SplitMix64.
struct Seeded(u64);

impl Seeded {
    fn next(&mut self, below: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = self.0;
        let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % below
    }

    fn one_in(&mut self, n: u64) -> bool {
        self.next(n) == 0
    }
}

/// A client's view of its session and transaction, which may be stale.
#[derive(Debug, Clone, Copy)]
struct Producer {
    session: Session,
    open: bool,
}

/// The coordinator of one transactional ID, with its clients and partitions.
struct Run {
    random: Seeded,
    /// The durable entry.
    file: Option<TxnEntry>,
    /// The in-memory entry. It is ahead of the file only by a transition to Complete*.
    memory: Option<TxnEntry>,
    now_ms: i64,
    next_pid: i64,
    version: i8,
    producers: Vec<Producer>,
    /// Every session issued so far. A new producer must never get one of these.
    issued: BTreeSet<Session>,
    highest: BTreeMap<ProducerId, ProducerEpoch>,
    /// The types of the markers written (`true` for COMMIT), by producer and transaction number.
    markers: BTreeMap<(ProducerId, u64), BTreeSet<bool>>,
    /// The outcomes that EndTxn acknowledged, by producer and transaction number.
    acknowledged: BTreeMap<(ProducerId, u64), bool>,
    last_seq: BTreeMap<ProducerId, u64>,
    finished: u32,
    crashes: u32,
}

impl Run {
    fn new(seed: u64) -> Self {
        let mut random = Seeded(seed);
        let version = i8::try_from(random.next(3)).unwrap();
        Self {
            random,
            file: None,
            memory: None,
            now_ms: 0,
            next_pid: 1,
            version,
            producers: Vec::new(),
            issued: BTreeSet::new(),
            highest: BTreeMap::new(),
            markers: BTreeMap::new(),
            acknowledged: BTreeMap::new(),
            last_seq: BTreeMap::new(),
            finished: 0,
            crashes: 0,
        }
    }

    fn ctx(&mut self, spare: bool) -> Ctx {
        let spare = spare.then(|| {
            self.next_pid += 1;
            ProducerId(self.next_pid)
        });
        Ctx {
            now_ms: self.now_ms,
            slot_epoch: 1,
            version: self.version,
            max_timeout_ms: 900_000,
            spare,
        }
    }

    /// Writes a change. Returns `false` on a crash before or after the write: no response is sent.
    fn write(&mut self, change: &Change) -> bool {
        if self.random.one_in(12) {
            self.crash();
            return false;
        }
        if let Some(next) = &change.next {
            self.check(next);
        }
        self.check_end(change);
        // Round-trip the entry through the file format.
        self.file = change.next.as_ref().map(|next| {
            let file = TxnEntryFile::of(next, &Extra::new());
            file.field("x").unwrap();
            file.into_entry(0).0
        });
        self.memory.clone_from(&self.file);
        assert_eq!(self.memory, change.next);
        if self.random.one_in(12) {
            self.crash();
            return false;
        }
        true
    }

    /// An open transaction ends only through Prepare*. Unless its client ends it, the epoch is
    /// bumped.
    fn check_end(&self, change: &Change) {
        let open = self
            .memory
            .as_ref()
            .filter(|entry| entry.state == TxnState::Ongoing);
        let Some(open) = open else { return };
        let next = change
            .next
            .as_ref()
            .expect("an open transaction is forgotten");
        let decided = next.state.prepared().is_some();
        assert!(
            decided || next.state == TxnState::Ongoing,
            "never decided: {open:?} {next:?}"
        );
        let cause = change.transition.as_ref().map(|at| at.cause);
        let by_client = cause == Some(Cause::Client);
        assert!(
            !decided || by_client || next.epoch > open.epoch,
            "{open:?} {next:?}"
        );
    }

    fn crash(&mut self) {
        self.crashes += 1;
        self.memory.clone_from(&self.file);
    }

    /// Checks the invariants of every state that is written.
    fn check(&mut self, next: &TxnEntry) {
        let highest = self.highest.entry(next.pid).or_insert(next.epoch);
        assert!(next.epoch >= *highest, "the epoch goes back: {next:?}");
        *highest = next.epoch;
        let seq = self.last_seq.entry(next.pid).or_default();
        assert!(next.txn_seq >= *seq, "the number goes back: {next:?}");
        *seq = next.txn_seq;
        if let Some(pending) = dispatch_of(next) {
            let before = self.memory.as_ref().unwrap();
            let same = dispatch_of(before).is_none_or(|before| before == pending);
            assert!(same, "decided twice: {before:?} {next:?}");
            if before.state == TxnState::Ongoing {
                assert_eq!(
                    before.partitions, pending.partitions,
                    "partitions were lost"
                );
                assert_eq!(before.groups, pending.groups, "groups were lost");
            }
        }
    }

    /// Writes the markers of a prepared transaction and completes it. May crash at any step.
    fn finish(&mut self) {
        let Some(entry) = self.memory.clone() else {
            return;
        };
        let Some(pending) = dispatch_of(&entry) else {
            return;
        };
        for _ in 0..=pending.partitions.len() {
            if self.random.one_in(10) {
                self.crash();
                return;
            }
            let written = self
                .markers
                .entry((pending.pid, pending.txn_seq))
                .or_default();
            written.insert(pending.commit);
            assert_eq!(written.len(), 1, "two decisions: {entry:?}");
        }
        let plan = if self.random.one_in(3) && !pending.partitions.is_empty() {
            let there = |_: &str, _: Option<Uuid>, _: i32| Destination::Broker(BrokerId(1));
            plan(&pending, there, |_| Destination::Here)
        } else {
            local(&entry)
        };
        let ctx = self.ctx(false);
        let change = complete(&entry, &plan, &ctx).unwrap();
        let next = change.next.unwrap();
        self.check(&next);
        // Complete* is derivable: it takes effect immediately and is saved with the next change.
        self.memory = Some(next);
        self.finished += 1;
    }

    fn confirm(&mut self) {
        let Some(entry) = self.memory.clone() else {
            return;
        };
        let Some(pending) = entry.owed.first() else {
            return;
        };
        let done = QueueEntryName {
            broker: BrokerId(1),
            pid: pending.producer_id,
            record_epoch: pending.record_epoch,
        };
        let all = &pending.entries[&BrokerId(1)];
        let wrong = confirm(&entry, &done, pending.txn_seq + 1, all);
        assert_eq!(wrong, None);
        let change = confirm(&entry, &done, pending.txn_seq, all).unwrap();
        self.write(&change);
    }

    /// Evaluates a request until it has a response. Returns `None` if a crash loses the response.
    fn request<R: Clone>(
        &mut self,
        decide: impl Fn(Option<&TxnEntry>, &Ctx) -> Decision<R>,
    ) -> Option<Result<R, TxnError>> {
        let mut spare = false;
        for _ in 0..4 {
            let ctx = self.ctx(spare);
            match decide(self.memory.as_ref(), &ctx) {
                Decision::Answer(reply) => return Some(Ok(reply)),
                Decision::Refuse(error) => return Some(Err(error)),
                Decision::NeedsId => spare = true,
                Decision::Wait(_, timeout_error) => {
                    if self.random.one_in(2) {
                        return Some(Err(timeout_error));
                    }
                    self.finish();
                    self.confirm();
                }
                Decision::Persist(change, then) => {
                    if !self.write(&change) {
                        return None;
                    }
                    match then {
                        AfterPersist::Answer(reply) => return Some(Ok(reply)),
                        AfterPersist::Finish(reply, timeout_error) => {
                            self.finish();
                            let prepared = self.memory.as_ref().and_then(dispatch_of).is_some();
                            return Some(if prepared {
                                Err(timeout_error)
                            } else {
                                Ok(reply)
                            });
                        }
                        AfterPersist::AskAgain(_) => self.finish(),
                    }
                }
            }
        }
        Some(Err(TxnError::ConcurrentTransactions))
    }

    fn new_session(&mut self, claimed: Session) -> Option<Session> {
        let request = InitProducerId {
            version: 5,
            id_is_empty: false,
            timeout_ms: 1_000,
            claimed,
            client: None,
        };
        let reply = self.request(|entry, ctx| init_producer_id(entry, &request, ctx));
        reply?.ok()
    }

    fn init(&mut self, claimed: Session) {
        let Some(session) = self.new_session(claimed) else {
            return;
        };
        assert!(
            session.epoch.0 <= EPOCH_LAST,
            "{session:?} has a fence epoch"
        );
        if claimed.pid.0 < 0 {
            assert!(
                self.issued.insert(session),
                "{session:?} was given to another session"
            );
        } else {
            self.issued.insert(session);
        }
        self.producers.push(Producer {
            session,
            open: false,
        });
        if self.producers.len() > 4 {
            self.producers.remove(0);
        }
    }

    fn add(&mut self, index: usize) {
        let producer = self.producers[index];
        let partition = i32::try_from(self.random.next(3)).unwrap();
        let class = match self.version {
            2 => AddKind::Implicit,
            _ => AddKind::Client(3),
        };
        let to_add = [requested("A", partition)];
        let at = producer.session;
        let reply = if self.random.one_in(3) {
            let group: Arc<str> = "g".into();
            self.request(|entry, ctx| add_groups(entry, at, &group, class, None, ctx))
        } else {
            self.request(|entry, ctx| add_partitions(entry, at, &to_add, class, None, ctx))
        };
        // Check after the request, because a prepared transaction may complete while it waits.
        let current = self.is_current(at);
        match reply {
            Some(Ok(added)) => {
                assert!(current, "{at:?} is not the current session");
                let entry = self.memory.as_ref().unwrap();
                assert_eq!(
                    (entry.state, added),
                    (TxnState::Ongoing, AddResult::InTxn(entry.txn_seq))
                );
                self.producers[index].open = true;
                let seen = verify_partitions(Some(entry), at, &[requested("A", 9)]);
                assert!(matches!(seen, Decision::Answer(seen) if seen.missing.len() == 1));
            }
            Some(Err(error)) => {
                let retriable = error == TxnError::ConcurrentTransactions;
                assert!(
                    retriable || !current,
                    "{error} for the current session {at:?}"
                );
            }
            None => {}
        }
    }

    fn is_current(&self, session: Session) -> bool {
        let entry = self.memory.as_ref();
        entry.is_some_and(|entry| (entry.pid, entry.epoch) == (session.pid, session.epoch))
    }

    fn end(&mut self, index: usize) {
        let producer = self.producers[index];
        let request = EndTxn {
            version: if self.version == 2 { 5 } else { 3 },
            session: producer.session,
            commit: self.random.one_in(2),
            client: None,
        };
        let before = self.memory.as_ref().map(|entry| (entry.pid, entry.txn_seq));
        let begun = self
            .memory
            .as_ref()
            .is_some_and(|entry| entry.state == TxnState::Ongoing);
        let reply = self.request(|entry, ctx| end_txn(entry, &request, ctx));
        let Some(Ok(reply)) = reply else { return };
        if let Some(key) = before.filter(|_| begun) {
            let acknowledged = *self.acknowledged.entry(key).or_insert(request.commit);
            assert_eq!(acknowledged, request.commit, "two outcomes: {key:?}");
            let written = &self.markers[&key];
            assert_eq!(
                *written,
                BTreeSet::from([acknowledged]),
                "acknowledged too early"
            );
        }
        if let Some(next) = reply {
            assert!(next.epoch.0 <= EPOCH_LAST, "{next:?} has a fence epoch");
            self.issued.insert(next);
            self.producers[index].session = next;
        }
        self.producers[index].open = false;
    }

    fn step(&mut self) {
        self.now_ms += 1;
        let index = usize::try_from(self.random.next(4)).unwrap();
        let index = index.min(self.producers.len().saturating_sub(1));
        let none = Session {
            pid: ProducerId(-1),
            epoch: ProducerEpoch(-1),
        };
        match self.random.next(20) {
            0 => self.init(none),
            1 if !self.producers.is_empty() => self.init(self.producers[index].session),
            2..=8 if !self.producers.is_empty() => self.add(index),
            9..=14 if !self.producers.is_empty() => self.end(index),
            15 => self.finish(),
            16 => self.confirm(),
            17 => {
                self.now_ms += i64::try_from(self.random.next(800)).unwrap();
                self.reap();
            }
            // Force termination: an administrator starts a session that no producer uses.
            18 if self.random.one_in(8) => {
                self.new_session(none);
            }
            19 => self.crash(),
            _ => {}
        }
        // Occasionally jump close to the last epoch.
        if self.random.one_in(40)
            && let Some(entry) = &mut self.memory
            && entry.state == TxnState::Empty
            && entry.epoch.0 < 32_000
        {
            entry.epoch = ProducerEpoch(32_764);
            entry.last_epoch = None;
            self.file.clone_from(&self.memory);
        }
    }

    fn reap(&mut self) {
        self.request(|entry, ctx| match entry {
            Some(entry) => time_out(entry, ctx),
            None => Decision::Answer(false),
        });
    }

    /// Without new requests, every transaction must time out or complete.
    fn drain(&mut self) {
        for _ in 0..200 {
            self.finish();
            self.confirm();
            self.now_ms += 2_000;
            self.reap();
        }
        let Some(entry) = &self.memory else { return };
        assert!(
            !entry.awaits_markers() && dispatch_of(entry).is_none(),
            "{entry:?}"
        );
        assert_ne!(entry.state, TxnState::Ongoing);
    }
}

#[test]
fn invariants_hold_under_random_requests_and_crashes() {
    let one = std::env::var("TXN_SEED")
        .ok()
        .map(|seed| seed.parse().unwrap());
    let seeds = one.map_or(0..1_500, |seed: u64| seed..seed + 1);
    let (mut finished, mut crashes, mut acknowledged) = (0, 0, 0);
    for seed in seeds {
        let run = std::panic::catch_unwind(|| {
            let mut run = Run::new(seed);
            for _ in 0..250 {
                run.step();
            }
            run.drain();
            (run.finished, run.crashes, run.acknowledged.len())
        });
        let Ok(counts) = run else {
            panic!("seed {seed} violates an invariant; rerun with TXN_SEED={seed}");
        };
        finished += counts.0;
        crashes += counts.1;
        acknowledged += counts.2;
    }
    let many = finished > 5_000 && crashes > 5_000 && acknowledged > 2_000;
    assert!(
        one.is_some() || many,
        "only {finished}, {crashes}, {acknowledged}"
    );
}
