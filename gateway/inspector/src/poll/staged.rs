//! Finds the offsets that open transactions have staged. No API lists them, so they are read from
//! `__consumer_offsets`.

use std::collections::BTreeMap;

use admin_api::views::OFFSETS_TOPIC;
use coordinator::machine::group::offsets::{StagedOffset, StagedTxn};
use coordinator::machine::producer::ProducerEntry;
use gateway_client::error::ClientError;
use gateway_client::internal_topics::{offset_commit, visit};
use gateway_client::list_offsets::Isolation;
use gateway_client::topics::PartitionId;
use store_adapter::ids::ProducerId;

use super::Poll;
use crate::snapshot::Snapshot;

/// Bytes that are read from a transaction's first offset commit on, in steps until its last.
const READ_BYTES: [i32; 3] = [64 << 10, 1 << 20, 4 << 20];
/// Transactions that one poll reads.
const TXNS_MAX: usize = 100;
/// Younger transactions are not read, because most end before anyone could look.
const AGE_MIN_MS: i64 = 1_000;
const TOO_MANY: &str = "there are too many staged offsets to read";

/// Staged offsets by group and producer.
pub(super) type Staged = BTreeMap<String, BTreeMap<ProducerId, StagedTxn>>;

impl Poll<'_> {
    /// Also adds the groups to the transactions that stage their offsets.
    pub(super) async fn read_staged(&self, snapshot: &mut Snapshot) -> Staged {
        let mut open = Vec::new();
        for (tp, log) in snapshot
            .logs
            .iter()
            .filter(|it| it.0.topic == OFFSETS_TOPIC)
        {
            open.extend(
                log.open
                    .iter()
                    .flatten()
                    .map(|(pid, entry)| (tp, *pid, entry)),
            );
        }
        let starts = snapshot
            .txns
            .values()
            .filter_map(|it| Some((it.entry.pid.0, it.entry.start_ms?)));
        let starts: BTreeMap<_, _> = starts.collect();
        let since_ms = |(_, pid, entry): &(_, i64, &ProducerEntry)| {
            entry
                .last_append_ms
                .min(starts.get(pid).copied().unwrap_or(i64::MAX))
        };
        open.retain(|it| self.at_ms - since_ms(it) >= AGE_MIN_MS);
        open.sort_by_key(since_ms);
        for (_, pid, _) in open.drain(open.len().min(TXNS_MAX)..) {
            self.report(TOO_MANY, format!("producer {pid}"));
        }
        let mut staged = Staged::new();
        for (tp, pid, entry) in open {
            let mut owner = snapshot.txns.iter_mut().find(|(_, it)| {
                let partitions = || it.entry.partitions.get(OFFSETS_TOPIC);
                it.entry.pid.0 == pid && partitions().is_some_and(|it| it.contains(&tp.partition))
            });
            let empty = StagedTxn {
                producer_epoch: entry.epoch,
                transactional_id: owner
                    .as_ref()
                    .map(|it| it.0.to_string())
                    .unwrap_or_default(),
                txn_seq: owner.as_ref().map_or(0, |it| it.1.entry.txn_seq),
                offsets: BTreeMap::new(),
            };

            for (group, txn) in self
                .read_commits(tp, pid, entry, &empty)
                .await
                .unwrap_or_default()
            {
                if let Some((_, owner)) = &mut owner {
                    owner.entry.groups.insert(group.as_str().into());
                }
                staged
                    .entry(group)
                    .or_default()
                    .insert(ProducerId(pid), txn);
            }
        }
        staged
    }

    /// A producer's open commits on a partition, by group.
    async fn read_commits(
        &self,
        tp: &PartitionId,
        pid: i64,
        entry: &ProducerEntry,
        empty: &StagedTxn,
    ) -> Option<BTreeMap<String, StagedTxn>> {
        let leader = self.cluster.partitions.get(tp)?.leader;
        self.address(leader)?;
        let (mut position, mut groups) = (entry.current_txn_first_offset?, BTreeMap::new());
        for bytes in READ_BYTES {
            let fetch = self.brokers.fetch(
                self.cluster,
                (tp, position),
                bytes,
                Isolation::ReadUncommitted,
            );
            let (data, mut is_past_last) = (self.received(leader, fetch.await)?, false);
            let end = data.high_watermark;
            let visited = visit(data, position, |it| {
                is_past_last |= it.record.timestamp > entry.last_timestamp;
                let fields = it
                    .record
                    .key
                    .zip(it.record.value)
                    .filter(|_| it.producer_id == pid);
                let Some(commit) = fields.and_then(|(key, value)| offset_commit(key, value)) else {
                    return;
                };
                let offset = StagedOffset {
                    offset: commit.offset,
                    leader_epoch: Some(commit.leader_epoch).filter(|it| *it >= 0),
                    metadata: commit.metadata.into(),
                    seq: 0,
                };
                let txn = groups
                    .entry(commit.group.to_owned())
                    .or_insert_with(|| empty.clone());
                txn.offsets
                    .entry(commit.topic.into())
                    .or_default()
                    .insert(commit.partition, offset);
            });
            position = self.received(leader, visited.map_err(ClientError::Rejected))?;
            if is_past_last || position >= end {
                return Some(groups);
            }
        }
        self.report(TOO_MANY, format!("producer {pid}"));
        Some(groups)
    }
}
