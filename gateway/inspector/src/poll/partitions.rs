//! Reads the offsets of every partition, and the open transactions of those that are held back.

use std::collections::BTreeMap;

use coordinator::machine::producer::{BatchMetadata, ProducerEntry, Window};
use coordinator::machine::txn::TxnEntry;
use gateway_client::list_offsets::{EARLIEST, Isolation, LATEST, query_offsets};
use gateway_client::remote::Bounds;
use gateway_client::topics::PartitionId;
use gateway_client::transactions::producers_request;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_producers_response::ProducerState;
use store_adapter::ids::{ProducerEpoch, Sequence};

use super::Poll;
use crate::snapshot::{Log, Producers, Snapshot};

/// Partitions in one DescribeProducers request. Its response also lists every idle producer.
const DESCRIBED_MAX: usize = 200;
const OFFSET_NOT_AVAILABLE: i16 = 78;

/// A producer's ID and state. Its window holds only the last sequence number.
pub(crate) fn producer_entry(state: &ProducerState) -> (i64, ProducerEntry) {
    let (mut window, last_seq) = (Window::default(), Sequence(state.last_sequence));
    let timestamp = state.last_timestamp;
    window.push(BatchMetadata {
        first_seq: last_seq,
        last_seq,
        offset_delta: 0,
        crc: 0,
        base_offset: -1,
        timestamp,
    });
    let entry = ProducerEntry {
        epoch: ProducerEpoch(i16::try_from(state.producer_epoch).unwrap_or(-1)),
        window,
        last_timestamp: timestamp,
        last_append_ms: timestamp,
        current_txn_first_offset: Some(state.current_txn_start_offset).filter(|it| *it >= 0),
        coordinator_epoch: state.coordinator_epoch,
        last_marker: None,
    };
    (state.producer_id.0, entry)
}

/// The state of the same open transaction in another reading of its partition.
fn same_txn<'a>(
    other: &'a Producers,
    pid: i64,
    entry: &ProducerEntry,
) -> Option<&'a ProducerEntry> {
    other
        .get(&pid)
        .filter(|it| it.current_txn_first_offset == entry.current_txn_first_offset)
}

/// Whether a partition is held back, although no open transaction starts early enough.
pub(crate) fn is_unexplained(log: &Log) -> bool {
    let is_later = |it: &ProducerEntry| it.current_txn_first_offset > Some(log.bounds.stable);
    log.is_held_back() && log.open.as_ref().is_ok_and(|it| it.values().all(is_later))
}

fn undescribed(tp: &PartitionId) -> String {
    format!("{tp} is held back, but its producers could not be described")
}

impl Poll<'_> {
    pub(super) async fn read_partitions(&self, snapshot: &mut Snapshot) {
        for (name, topic) in &self.cluster.topics {
            self.accepts(topic.code, "describe a topic", name);
        }
        for (tp, it) in &self.cluster.partitions {
            if !self.cluster.brokers.contains_key(&it.leader) {
                self.report("there is no leader", tp);
            }
        }
        let logs = self.on_each_broker(|id| self.read_leader(id)).await;
        snapshot.logs = logs.into_iter().flatten().collect();
    }

    async fn read_leader(&self, broker: i32) -> Option<BTreeMap<PartitionId, Log>> {
        let mut logs = self.read_bounds(broker).await?;
        let held = logs.iter().filter(|it| it.1.may_have_open());
        let held: Vec<_> = held.map(|it| it.0.clone()).collect();
        let mut open = self
            .read_open(broker, &held, &logs)
            .await
            .unwrap_or_default();
        for (tp, log) in logs.iter_mut().filter(|it| it.1.may_have_open()) {
            log.open = open.remove(tp).ok_or_else(|| undescribed(tp));
            // Leave out those that began after the offsets were read.
            if let Ok(open) = &mut log.open {
                open.retain(|_, it| it.current_txn_first_offset < Some(log.bounds.end));
            }
        }
        Some(logs)
    }

    async fn read_bounds(&self, broker: i32) -> Option<BTreeMap<PartitionId, Log>> {
        let address = self.address(broker)?;
        let led = self
            .cluster
            .partitions
            .iter()
            .filter(|it| it.1.leader == broker);
        let leaders: BTreeMap<_, _> = led.map(|it| (it.0.clone(), address.to_owned())).collect();
        let (mut client, mut responses) = (self.brokers.client(address).await, Vec::new());
        // The last stable offset comes last, so that it is behind only if a transaction is open.
        for (time, isolation) in [
            (EARLIEST, Isolation::ReadUncommitted),
            (LATEST, Isolation::ReadUncommitted),
            (LATEST, Isolation::ReadCommitted),
        ] {
            let query = query_offsets(&mut client, &leaders, leaders.keys(), time, isolation);
            responses.push(self.received(broker, query.await)?);
        }
        let logs = leaders.into_keys().filter_map(|tp| {
            let offset = |index: usize| {
                let (code, offset) = responses[index].get(&tp).copied().unwrap_or_default();
                let code = if code == 0 && offset.is_none() {
                    OFFSET_NOT_AVAILABLE
                } else {
                    code
                };
                self.accepts(code, "list offsets", &tp).then_some(offset?)
            };
            let (start, end, stable) = (offset(0)?, offset(1)?, offset(2)?);
            let bounds = Bounds {
                start,
                stable,
                end: end.max(stable),
            };
            Some((
                tp,
                Log {
                    bounds,
                    open: Ok(Producers::new()),
                    held_since_ms: None,
                },
            ))
        });
        Some(logs.collect())
    }

    /// The producers with an open transaction, for each partition that can be described.
    async fn read_open(
        &self,
        broker: i32,
        tps: &[PartitionId],
        logs: &BTreeMap<PartitionId, Log>,
    ) -> Option<BTreeMap<PartitionId, Producers>> {
        let mut open = BTreeMap::new();
        for tps in tps.chunks(DESCRIBED_MAX) {
            for topic in self.call(broker, 0, producers_request(tps)).await?.topics {
                for it in &topic.partitions {
                    let tp = PartitionId::new(&topic.name, it.partition_index);
                    let task = "find what blocks a partition, which needs Read on its topic";
                    // Read is optional for as long as no record is held back.
                    let is_denied = it.error_code == ResponseError::TopicAuthorizationFailed.code();
                    if is_denied && !logs.get(&tp).is_some_and(Log::is_held_back) {
                        open.insert(tp, Producers::new());
                    } else if self.accepts(it.error_code, task, &tp) {
                        let states = it.active_producers.iter();
                        let states = states.filter(|it| it.current_txn_start_offset >= 0);
                        open.insert(tp, states.map(producer_entry).collect());
                    }
                }
            }
        }
        Some(open)
    }

    /// Drops the open transactions that no coordinator knows because they have ended since, and
    /// dates the others.
    pub(super) async fn confirm_open(&self, snapshot: &mut Snapshot, previous: &Snapshot) {
        let entries = snapshot.txns.values().map(|it| (it.entry.pid.0, &it.entry));
        let by_pid: BTreeMap<i64, &TxnEntry> = entries.collect();
        let coordinated = |pid: i64, tp: &PartitionId| {
            let entry = *by_pid.get(&pid)?;
            entry
                .partitions
                .get(&*tp.topic)?
                .contains(&tp.partition)
                .then_some(entry)
        };
        let mut suspects: BTreeMap<i32, Vec<PartitionId>> = BTreeMap::new();
        for (tp, log) in &snapshot.logs {
            if log
                .open
                .iter()
                .flatten()
                .any(|(pid, _)| coordinated(*pid, tp).is_none())
            {
                suspects
                    .entry(self.cluster.partitions[tp].leader)
                    .or_default()
                    .push(tp.clone());
            }
        }
        let reread = |id| {
            self.read_open(
                id,
                suspects.get(&id).map_or(&[], Vec::as_slice),
                &snapshot.logs,
            )
        };
        let current: BTreeMap<_, _> = self
            .on_each_broker(reread)
            .await
            .into_iter()
            .flatten()
            .collect();
        for tp in suspects.values().flatten() {
            let Some(log) = snapshot.logs.get_mut(tp) else {
                continue;
            };
            match (&mut log.open, current.get(tp)) {
                (Ok(open), Some(current)) => {
                    open.retain(|pid, it| same_txn(current, *pid, it).is_some());
                }
                _ => log.open = Err(undescribed(tp)),
            }
        }
        for (tp, log) in snapshot.logs.iter_mut().filter(|it| it.1.may_have_open()) {
            let before = previous.logs.get(tp);
            let is_same = |it: &Log| it.bounds.stable == log.bounds.stable && is_unexplained(it);
            if is_unexplained(log) && before.is_some_and(is_same) {
                let failure = "consumers are held back, but the leader names no transaction";
                self.report(failure, tp);
            }
            for (pid, entry) in log.open.iter_mut().flatten() {
                // If the record's timestamp cannot be its write time, use the first sighting.
                if !(1..=self.at_ms).contains(&entry.last_timestamp) {
                    let seen = before.and_then(|it| same_txn(it.open.as_ref().ok()?, *pid, entry));
                    entry.last_append_ms = seen.map_or(self.at_ms, |it| it.last_append_ms);
                }
                if entry.current_txn_first_offset <= Some(log.bounds.stable) {
                    let start_ms = coordinated(*pid, tp).and_then(|it| it.start_ms);
                    log.held_since_ms = start_ms.or(Some(entry.last_append_ms));
                }
            }
        }
    }
}
