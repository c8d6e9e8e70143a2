//! The events that clients and the volume observed, and the invariants checked during the run.
//!
//! A record's payload identifies it by producer session, partition and sequence number. An offset
//! that was acknowledged or read once must hold the same record for ever.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{BufMut, Bytes, BytesMut};
use parking_lot::Mutex;
use store_adapter::testing::World;
use uuid::Uuid;

use super::owners::Owners;
use super::plan::{Mode, Plan};

/// A partition: topic id and number.
pub(crate) type TopicPartition = (Uuid, i32);

/// Distinct record keys per partition.
const KEYS: u64 = 7;
/// Maximum violations kept. The first one fails the run, and the others help with debugging.
const VIOLATIONS_MAX: usize = 20;

/// One record, by its payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RecordId {
    /// Session of a producer; unique in the run.
    pub(crate) session: u32,
    /// The partition that it was sent to.
    pub(crate) tp: TopicPartition,
    pub(crate) sequence: i32,
}

impl RecordId {
    /// The payload, padded with `filler` bytes.
    pub(crate) fn payload(self, filler: usize) -> Bytes {
        let mut bytes = BytesMut::with_capacity(28 + filler);
        bytes.put_u32(self.session);
        bytes.put_slice(self.tp.0.as_bytes());
        bytes.put_i32(self.tp.1);
        bytes.put_i32(self.sequence);
        bytes.put_bytes(0x2e, filler);
        bytes.freeze()
    }

    /// Its key on a topic that is compacted.
    pub(crate) fn key(self) -> u8 {
        let number = u64::from(self.session) + u64::from(self.sequence.unsigned_abs());
        u8::try_from(number % KEYS).unwrap_or(0)
    }

    /// Reads a payload.
    pub(crate) fn read(bytes: &[u8]) -> Option<Self> {
        let (session, rest) = bytes.split_first_chunk::<4>()?;
        let (topic, rest) = rest.split_first_chunk::<16>()?;
        let (partition, rest) = rest.split_first_chunk::<4>()?;
        let sequence = rest.first_chunk::<4>()?;
        Some(Self {
            session: u32::from_be_bytes(*session),
            tp: (Uuid::from_bytes(*topic), i32::from_be_bytes(*partition)),
            sequence: i32::from_be_bytes(*sequence),
        })
    }
}

/// A batch: its first record and how many there are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BatchId {
    pub(crate) first: RecordId,
    pub(crate) count: i32,
}

impl BatchId {
    /// Its records, in order.
    pub(crate) fn records(self) -> impl Iterator<Item = RecordId> {
        (0..self.count).map(move |n| RecordId {
            sequence: self.first.sequence + n,
            ..self.first
        })
    }
}

/// An acknowledgement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Ack {
    /// Base offset in the response.
    pub(crate) offset: i64,
    /// The instance that responded.
    pub(crate) server: u64,
}

/// What is known of a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TopicState {
    pub(crate) name: String,
    /// The partition count that it was created with.
    pub(crate) partitions: usize,
    /// A deletion was sent.
    pub(crate) delete_sent: bool,
    /// A deletion was acknowledged.
    pub(crate) deleted: bool,
}

/// The events of one instance that the claim-order check needs.
#[derive(Debug, Default)]
struct Ownership {
    /// Instance number on the volume, once up.
    instance: Option<u64>,
    /// Log end offsets at startup.
    ends: BTreeMap<TopicPartition, i64>,
    /// Shard of each partition.
    shards: BTreeMap<TopicPartition, u32>,
    /// Reads of a shard's claim: shard, event, and the instance found in it.
    checks: Vec<(u32, u64, u64)>,
    /// First submission of each batch here.
    submitted: BTreeMap<BatchId, u64>,
}

#[derive(Debug, Default)]
struct Inner {
    events: u64,
    progress: u64,
    violations: Vec<String>,
    producer_ids: BTreeSet<i64>,
    sessions: Vec<i64>,
    sent: BTreeSet<BatchId>,
    acked: BTreeMap<BatchId, Ack>,
    /// Acknowledged, and then the power was cut under `flush.policy=os`.
    forgotten: BTreeMap<BatchId, Ack>,
    seen: BTreeMap<TopicPartition, BTreeMap<i64, RecordId>>,
    high_watermarks: BTreeMap<TopicPartition, i64>,
    /// Batches rejected as out of order although all earlier ones were acknowledged.
    rejected: Vec<BatchId>,
    topics: BTreeMap<Uuid, TopicState>,
    owners: BTreeMap<u64, Ownership>,
    /// Claims of shards: shard, event, server.
    claims: Vec<(u32, u64, u64)>,
    areas: Owners,
}

/// The history of one run.
#[derive(Debug)]
#[allow(
    clippy::struct_excessive_bools,
    reason = "each is a property of the plan"
)]
pub(crate) struct History {
    world: World,
    inner: Mutex<Inner>,
    /// Whether an acknowledgement survives a power cut (`flush.policy=fsync`).
    durable: bool,
    /// Whether the store checks the shard's claim on the volume after each sync.
    checks_claims: bool,
    /// Whether retention deletes records.
    has_retention: bool,
    /// Whether topics are compacted.
    compacts: bool,
}

impl History {
    /// An empty history.
    pub(crate) fn new(world: World, plan: &Plan) -> Self {
        Self {
            world,
            inner: Mutex::default(),
            durable: !plan.os_flush,
            checks_claims: plan.mode == Mode::Journal,
            has_retention: plan.retention.is_some(),
            compacts: plan.compaction.is_some(),
        }
    }

    /// Records a violated invariant.
    pub(crate) fn violation(&self, what: &str) {
        self.world.note(&format!("VIOLATION {what}"));
        let mut inner = self.inner.lock();
        if inner.violations.len() < VIOLATIONS_MAX {
            inner.violations.push(what.to_owned());
        }
    }

    /// The violations so far.
    pub(crate) fn violations(&self) -> Vec<String> {
        self.inner.lock().violations.clone()
    }

    /// Whether there is any violation.
    pub(crate) fn failed(&self) -> bool {
        !self.inner.lock().violations.is_empty()
    }

    /// A counter that increases while producers make progress.
    pub(crate) fn progress(&self) -> u64 {
        self.inner.lock().progress
    }

    /// Records a new producer ID, and returns the number of its session.
    pub(crate) fn session(&self, producer_id: i64) -> u32 {
        let (fresh, session) = {
            let mut inner = self.inner.lock();
            let fresh = inner.producer_ids.insert(producer_id);
            inner.sessions.push(producer_id);
            (fresh, inner.sessions.len() - 1)
        };
        if !fresh {
            self.violation(&format!("producer id {producer_id} was handed out twice"));
        }
        u32::try_from(session).unwrap_or(u32::MAX)
    }

    /// Records that a client made progress.
    pub(crate) fn record_progress(&self) {
        self.inner.lock().progress += 1;
    }

    /// The producer id of a session.
    pub(crate) fn producer_id(&self, session: u32) -> Option<i64> {
        let index = usize::try_from(session).ok()?;
        self.inner.lock().sessions.get(index).copied()
    }

    /// A batch is about to be sent.
    pub(crate) fn sent(&self, batch: BatchId) {
        self.inner.lock().sent.insert(batch);
    }

    /// A batch reaches an instance's services.
    pub(crate) fn submitted(&self, batch: BatchId, server: u64) {
        let mut inner = self.inner.lock();
        inner.events += 1;
        let event = inner.events;
        let owner = inner.owners.entry(server).or_default();
        owner.submitted.entry(batch).or_insert(event);
    }

    /// A batch was acknowledged.
    pub(crate) fn acked(&self, batch: BatchId, ack: Ack) {
        self.world.note(&format!(
            "acked {batch:?} at {} by {}",
            ack.offset, ack.server
        ));
        let before = {
            let mut inner = self.inner.lock();
            inner.progress += 1;
            inner.acked.insert(batch, ack)
        };
        if let Some(before) = before
            && before.offset != ack.offset
        {
            self.violation(&format!(
                "{batch:?} was acknowledged at {before:?} and {ack:?}"
            ));
        }
        for (record, offset) in batch.records().zip(ack.offset..) {
            self.seen(batch.first.tp, offset, record);
        }
        if self.checks_claims {
            self.check_claim_order(batch, ack);
        }
    }

    /// Checks INV-S1: between a batch's submission and another instance's claim of the shard, the
    /// acknowledging instance must have read the claim and found itself the owner.
    fn check_claim_order(&self, batch: BatchId, ack: Ack) {
        let late = {
            let inner = self.inner.lock();
            let Some(owner) = inner.owners.get(&ack.server) else {
                return;
            };
            let tp = batch.first.tp;
            let (Some(shard), Some(instance)) = (owner.shards.get(&tp), owner.instance) else {
                return;
            };
            if owner.ends.get(&tp).is_some_and(|end| ack.offset < *end) {
                return;
            }
            let Some(submitted) = owner.submitted.get(&batch) else {
                return;
            };
            let mut claims = inner
                .claims
                .iter()
                .filter(|(claimed, _, _)| claimed == shard);
            let own = claims.clone().find(|(_, _, server)| *server == ack.server);
            let own = own.map_or(0, |(_, event, _)| *event);
            let taken = claims.find(|(_, event, server)| *event > own && *server != ack.server);
            let taken = taken.map(|(_, event, _)| *event);
            taken.is_some_and(|taken| {
                !owner.checks.iter().any(|(checked, event, found)| {
                    checked == shard && *found == instance && (*submitted..taken).contains(event)
                })
            })
        };
        if late {
            self.violation(&format!(
                "{batch:?} was acknowledged by {} without a claim check, \
                 behind the claim of a taker",
                ack.server
            ));
        }
    }

    /// An instance read a shard's claim and found `instance`.
    pub(crate) fn claim_checked(&self, server: u64, shard: u32, instance: u64) {
        let mut inner = self.inner.lock();
        inner.events += 1;
        let event = inner.events;
        let owner = inner.owners.entry(server).or_default();
        owner.checks.push((shard, event, instance));
    }

    /// An instance claimed a shard.
    pub(crate) fn claimed(&self, server: u64, shard: u32) {
        let mut inner = self.inner.lock();
        inner.events += 1;
        let event = inner.events;
        inner.claims.push((shard, event, server));
    }

    /// The instance that last claimed an area.
    pub(crate) fn owner(&self, area: &str) -> Option<u64> {
        self.inner.lock().areas.of(area)
    }

    /// An instance performed a file operation on `path`.
    pub(crate) fn step(&self, server: u64, path: &str) {
        self.inner.lock().areas.step(server, path);
    }

    /// A rename took effect. `server` is `None` for a delayed rename.
    pub(crate) fn renamed(&self, server: Option<u64>, from: &str, to: &str) {
        let wrong = self.inner.lock().areas.renamed(server, from, to);
        if let Some(wrong) = wrong {
            self.violation(&wrong);
        }
    }

    /// An instance is up: its number on the volume, and per partition its shard and end.
    pub(crate) fn up(
        &self,
        server: u64,
        instance: u64,
        logs: impl IntoIterator<Item = (TopicPartition, u32, i64)>,
    ) {
        let mut inner = self.inner.lock();
        let owner = inner.owners.entry(server).or_default();
        owner.instance = Some(instance);
        for (tp, shard, end) in logs {
            owner.ends.insert(tp, end);
            owner.shards.insert(tp, shard);
        }
    }

    /// A batch was rejected as out of order although all earlier ones were acknowledged.
    pub(crate) fn rejected(&self, batch: BatchId) {
        let mut inner = self.inner.lock();
        inner.progress += 1;
        inner.rejected.push(batch);
    }

    /// A record was acknowledged or fetched at an offset.
    pub(crate) fn seen(&self, tp: TopicPartition, offset: i64, record: RecordId) {
        let other = {
            let mut inner = self.inner.lock();
            let held = inner.seen.entry(tp).or_default();
            let held = *held.entry(offset).or_insert(record);
            (held != record).then_some(held)
        };
        if let Some(other) = other {
            self.violation(&format!(
                "offset {offset} of {tp:?} held {other:?} and now {record:?}"
            ));
        }
        if record.tp != tp {
            self.violation(&format!("{record:?} lies in {tp:?}"));
        }
    }

    /// Records a high watermark that was returned to a consumer.
    pub(crate) fn record_high_watermark(&self, tp: TopicPartition, end: i64) {
        let mut inner = self.inner.lock();
        let shown = inner.high_watermarks.entry(tp).or_default();
        *shown = end.max(*shown);
    }

    /// A topic was acknowledged as created, or seen.
    pub(crate) fn topic(&self, id: Uuid, name: &str, partitions: usize) {
        let mismatch = {
            let mut inner = self.inner.lock();
            let state = inner.topics.entry(id).or_insert_with(|| TopicState {
                name: name.to_owned(),
                partitions,
                delete_sent: false,
                deleted: false,
            });
            (state.name != name || state.partitions != partitions).then(|| state.clone())
        };
        if let Some(state) = mismatch {
            self.violation(&format!(
                "topic {id} is {state:?} and now {name} with {partitions} partitions"
            ));
        }
    }

    /// A deletion is about to be sent.
    pub(crate) fn deleting(&self, id: Uuid) {
        if let Some(state) = self.inner.lock().topics.get_mut(&id) {
            state.delete_sent = true;
        }
    }

    /// A deletion succeeded.
    pub(crate) fn deleted(&self, id: Uuid) {
        let mut inner = self.inner.lock();
        if let Some(state) = inner.topics.get_mut(&id) {
            state.deleted = true;
        }
    }

    /// Whether a deletion of the topic was sent.
    pub(crate) fn may_be_deleted(&self, id: Uuid) -> bool {
        let inner = self.inner.lock();
        inner.topics.get(&id).is_some_and(|state| state.delete_sent)
    }

    /// Topics that were seen or acknowledged.
    pub(crate) fn topics(&self) -> BTreeMap<Uuid, TopicState> {
        self.inner.lock().topics.clone()
    }

    /// Acknowledged batches.
    pub(crate) fn acknowledged(&self) -> BTreeMap<BatchId, Ack> {
        self.inner.lock().acked.clone()
    }

    /// Batches that were acknowledged before a power cut under `flush.policy=os`.
    pub(crate) fn forgotten(&self) -> BTreeMap<BatchId, Ack> {
        self.inner.lock().forgotten.clone()
    }

    /// Batches rejected as out of order although all earlier ones were acknowledged.
    pub(crate) fn rejections(&self) -> Vec<BatchId> {
        self.inner.lock().rejected.clone()
    }

    /// The records seen in a partition, and the highest high watermark returned for it.
    pub(crate) fn known(&self, tp: TopicPartition) -> (BTreeMap<i64, RecordId>, i64) {
        let inner = self.inner.lock();
        let seen = inner.seen.get(&tp).cloned().unwrap_or_default();
        (seen, inner.high_watermarks.get(&tp).copied().unwrap_or(0))
    }

    /// Partitions for which a record or a high watermark was seen.
    pub(crate) fn partitions(&self) -> BTreeSet<TopicPartition> {
        let inner = self.inner.lock();
        inner
            .seen
            .keys()
            .chain(inner.high_watermarks.keys())
            .copied()
            .collect()
    }

    /// How much was sent, acknowledged and seen.
    pub(crate) fn summary(&self) -> String {
        let inner = self.inner.lock();
        format!(
            "{} batches sent, {} acknowledged, {} records seen, {} producer ids, {} topics",
            inner.sent.len(),
            inner.acked.len(),
            inner.seen.values().map(BTreeMap::len).sum::<usize>(),
            inner.producer_ids.len(),
            inner.topics.len(),
        )
    }

    /// Whether an acknowledgement survives a power cut.
    pub(crate) fn durable(&self) -> bool {
        self.durable
    }

    /// Whether topics are compacted.
    pub(crate) fn compacts(&self) -> bool {
        self.compacts
    }

    /// Whether retention may have advanced a log start offset.
    pub(crate) fn has_retention(&self) -> bool {
        self.has_retention
    }

    /// After a power cut under `flush.policy=os`, no earlier acknowledgement or read is binding.
    pub(crate) fn forget_acks(&self) {
        let mut inner = self.inner.lock();
        let acked = std::mem::take(&mut inner.acked);
        inner.forgotten.extend(acked);
        inner.seen.clear();
        inner.high_watermarks.clear();
        inner.rejected.clear();
    }
}
