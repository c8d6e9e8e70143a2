//! Follows `__transaction_state` into the history, with plain Fetch requests.

use std::collections::{BTreeMap, BTreeSet};

use gateway_client::error::{ClientError, check};
use gateway_client::fetch::{Fetch, OFFSET_OUT_OF_RANGE};
use gateway_client::internal_topics::visit;
use gateway_client::list_offsets::Isolation;
use gateway_client::topics::PartitionId;
use gateway_client::transactions::{TXN_TOPIC, slot_of};
use gateway_client::{Client, ConnectOptions};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::fetch_response::PartitionData;
use parking_lot::Mutex;

use super::HistoryScope;
use super::history::History;
use super::internal_topics::{txn_key, txn_value};
use super::snapshot::Snapshot;

const FETCH: Fetch = Fetch {
    wait_ms: 0,
    max_bytes: 4 << 20,
    partition_max_bytes: 256 << 10,
    isolation: Isolation::ReadUncommitted,
    checks_metadata: false,
};
/// The pause after a denied read. Brokers log every denial.
const DENIED_PAUSE_MS: i64 = 60_000;

/// A producer ID and one of its epochs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Epoch {
    pub(super) pid: i64,
    pub(super) epoch: i16,
}

pub(super) struct LogReader {
    client: Client,
    scope: HistoryScope,
    /// For each slot, the next offset to read.
    positions: BTreeMap<i32, i64>,
    /// For each slot, the offset after the last record that was read.
    expected: BTreeMap<i32, i64>,
    /// The time of the last record that followed unread or compacted ones.
    since_ms: i64,
    denied_until_ms: i64,
    /// The time of the last poll that was compared with the history.
    compared_ms: i64,
    /// The reader stops at the first transition after this epoch, and keeps none before a gap.
    last_epoch: Option<Epoch>,
    has_stopped: bool,
}

impl LogReader {
    pub(super) fn new(connect: &ConnectOptions, scope: HistoryScope) -> Self {
        Self {
            client: Client::new(connect),
            scope,
            positions: BTreeMap::new(),
            expected: BTreeMap::new(),
            since_ms: 0,
            denied_until_ms: 0,
            compared_ms: 0,
            last_epoch: None,
            has_stopped: false,
        }
    }

    pub(super) fn through(connect: &ConnectOptions, id: &str, epoch: Epoch) -> Self {
        Self {
            last_epoch: Some(epoch),
            ..Self::new(connect, HistoryScope::Of(id.to_owned()))
        }
    }

    /// Reads until the last epoch or the log ends, and closes the connection.
    pub(super) async fn read_epoch(
        &mut self,
        snapshot: &Snapshot,
        history: &Mutex<History>,
    ) -> Result<(), ClientError> {
        let result = self.read_all(snapshot, history, &mut BTreeSet::new()).await;
        self.client = self.client.fork();
        result
    }

    /// Reads the log to its end. For slots that cannot be read, it records what the poll found.
    pub(super) async fn catch_up(&mut self, snapshot: &Snapshot, history: &Mutex<History>) {
        if !snapshot.status.is_usable {
            return;
        }
        let mut read_slots = BTreeSet::new();
        if self.client.now_ms() >= self.denied_until_ms {
            let result = self.read_all(snapshot, history, &mut read_slots).await;
            if result
                .as_ref()
                .is_err_and(|it| it.is(ResponseError::TopicAuthorizationFailed))
            {
                self.denied_until_ms = self.client.now_ms() + DENIED_PAUSE_MS;
            }
            history.lock().since_ms = result.map(|()| self.since_ms).map_err(|it| it.to_string());
        }
        let at_ms = snapshot.status.at_ms;
        if std::mem::replace(&mut self.compared_ms, at_ms) != at_ms {
            let mut history = history.lock();
            for (id, txn) in snapshot.txns.iter().filter(|it| self.wants(it.0)) {
                if !read_slots.contains(&slot_of(id, snapshot.slot_count)) {
                    history.add_observed(id, &txn.entry, at_ms);
                }
            }
            history.trim(snapshot);
            history.is_live = true;
        }
    }

    fn wants(&self, id: &str) -> bool {
        !matches!(&self.scope, HistoryScope::Of(wanted) if wanted != id)
    }

    async fn read_all(
        &mut self,
        snapshot: &Snapshot,
        history: &Mutex<History>,
        read_slots: &mut BTreeSet<u32>,
    ) -> Result<(), ClientError> {
        if !snapshot.cluster.topics.contains_key(TXN_TOPIC) {
            return Err(ClientError::Rejected(format!(
                "the cluster lists no topic {TXN_TOPIC}"
            )));
        }
        // How many offsets before its end a partition is first read.
        let (backlog, only_slot) = match &self.scope {
            HistoryScope::New if self.compared_ms == 0 => (0, None),
            HistoryScope::Of(id) => (1_000_000, Some(slot_of(id, snapshot.slot_count))),
            _ => (10_000, None),
        };
        let (mut by_leader, mut result) = (BTreeMap::<_, Vec<_>>::new(), Ok(()));
        for (tp, _) in snapshot.cluster.partitions_of(TXN_TOPIC) {
            match (snapshot.logs.get(tp), snapshot.cluster.leader(tp)) {
                _ if only_slot.is_some_and(|it| it != tp.partition.unsigned_abs()) => {}
                (Some(log), Ok(leader)) => {
                    let first = (log.bounds.end - backlog).max(log.bounds.start);
                    self.positions.entry(tp.partition).or_insert(first);
                    by_leader.entry(leader).or_default().push(tp);
                }
                _ => {
                    result = Err(ClientError::Rejected(format!(
                        "{TXN_TOPIC}-{} is unavailable",
                        tp.partition
                    )));
                }
            }
        }
        for (leader, tps) in by_leader {
            match self
                .read_leader(snapshot, (leader, tps.clone()), history)
                .await
            {
                Ok(()) => read_slots.extend(tps.iter().map(|tp| tp.partition.unsigned_abs())),
                failed => result = failed,
            }
        }
        result
    }

    async fn read_leader(
        &mut self,
        snapshot: &Snapshot,
        (leader, mut tps): (&str, Vec<&PartitionId>),
        history: &Mutex<History>,
    ) -> Result<(), ClientError> {
        while !tps.is_empty() && !self.has_stopped {
            let before = self.positions.clone();
            let fetch = FETCH.send(&mut self.client, &snapshot.cluster, leader, &tps, |tp| {
                before[&tp.partition]
            });
            for (
                PartitionId {
                    partition: slot, ..
                },
                fetched,
            ) in Box::pin(fetch).await?
            {
                let end = fetched.data.high_watermark;
                if self.add(slot, fetched.data, &mut history.lock())? >= end {
                    tps.retain(|tp| tp.partition != slot);
                }
            }
            if !tps.is_empty() && before == self.positions {
                let reason =
                    format!("{leader} returned no records of {TXN_TOPIC}; check its quotas");
                return Err(ClientError::Rejected(reason));
            }
        }
        Ok(())
    }

    /// Adds the records of one slot to the history. Returns the next offset to read.
    fn add(
        &mut self,
        slot: i32,
        data: PartitionData,
        history: &mut History,
    ) -> Result<i64, ClientError> {
        if data.error_code == OFFSET_OUT_OF_RANGE {
            self.positions.remove(&slot);
        }
        check(data.error_code, || format!("failed to read {TXN_TOPIC}"))?;
        let position = self.positions.get(&slot).copied().unwrap_or(0);
        let next = visit(data, position, |it| {
            if self.has_stopped {
                return;
            }
            if self.expected.insert(slot, it.offset + 1).unwrap_or(0) != it.offset {
                self.since_ms = self.since_ms.max(it.record.timestamp);
                if self.last_epoch.is_some() {
                    history.clear();
                }
            }
            let id = it.record.key.and_then(txn_key).filter(|id| self.wants(id));
            // A record without a value marks an expired ID.
            if let Some((id, value)) = id.zip(it.record.value) {
                match txn_value(value) {
                    Some(entry) => {
                        self.has_stopped = self
                            .last_epoch
                            .is_some_and(|it| entry.pid.0 == it.pid && entry.epoch.0 > it.epoch);
                        history.add_logged(id, &entry);
                    }
                    None if self.last_epoch.is_some() => history.clear(),
                    None => history.unreadable += 1,
                }
            }
        });
        let next = next.map_err(|it| ClientError::Rejected(format!("{TXN_TOPIC}-{slot}: {it}")))?;
        self.positions.insert(slot, next);
        Ok(next)
    }
}
