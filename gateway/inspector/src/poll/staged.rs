//! Finds the offsets that open transactions have staged. No API lists them, so they are read from
//! `__consumer_offsets`.

use std::collections::BTreeMap;

use admin_api::views::OFFSETS_TOPIC;
use coordinator::machine::group::offsets::{StagedOffset, StagedTxn};
use gateway_client::error::ClientError;
use gateway_client::list_offsets::Isolation;
use gateway_client::topics::PartitionId;
use store_adapter::ids::ProducerId;

use super::Poll;
use crate::internal_topics::{offset_commit, visit};
use crate::snapshot::Snapshot;

/// Bytes that are read from a transaction's first offset commit on.
const READ_BYTES: i32 = 64 << 10;
/// Transactions that one poll reads.
const TXNS_MAX: usize = 100;
/// Younger transactions are not read, because most end before anyone could look.
const AGE_MIN_MS: i64 = 1_000;

/// Staged offsets by group and producer.
pub(super) type Staged = BTreeMap<String, BTreeMap<ProducerId, StagedTxn>>;

impl Poll<'_> {
    /// Also adds the groups to the transactions that stage their offsets.
    pub(super) async fn read_staged(&self, snapshot: &mut Snapshot) -> Staged {
        let mut open = Vec::new();
        for (tp, log) in snapshot.logs.iter().filter(|it| it.0.0 == OFFSETS_TOPIC) {
            open.extend(
                log.open
                    .iter()
                    .flatten()
                    .map(|(pid, entry)| (tp, *pid, entry)),
            );
        }
        open.retain(|it| self.at_ms - it.2.last_append_ms >= AGE_MIN_MS);
        open.sort_by_key(|it| it.2.last_append_ms);
        for (_, pid, _) in open.drain(open.len().min(TXNS_MAX)..) {
            self.report(
                "there are too many staged offsets to read",
                format!("producer {pid}"),
            );
        }
        let mut staged = Staged::new();
        for (tp, pid, entry) in open {
            let mut owner = snapshot.txns.iter_mut().find(|(_, it)| {
                let partitions = || it.entry.partitions.get(OFFSETS_TOPIC);
                it.entry.pid.0 == pid && partitions().is_some_and(|it| it.contains(&tp.1))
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
            let first = (tp, entry.current_txn_first_offset.unwrap_or(0));
            for (group, txn) in self
                .read_commits(first, pid, &empty)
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

    /// A producer's commits from the offset `first` on, by group.
    async fn read_commits(
        &self,
        first: (&PartitionId, i64),
        pid: i64,
        empty: &StagedTxn,
    ) -> Option<BTreeMap<String, StagedTxn>> {
        let leader = self.cluster.partitions.get(first.0)?.leader;
        self.address(leader)?;
        let fetch = self
            .brokers
            .fetch(self.cluster, first, READ_BYTES, Isolation::ReadUncommitted);
        let (data, mut groups) = (self.received(leader, fetch.await)?, BTreeMap::new());
        let visited = visit(data, first.1, |it| {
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
        self.received(
            leader,
            visited.map(|_| groups).map_err(ClientError::Rejected),
        )
    }
}
