//! The additional steps after the volume itself was rolled back. Clients may then hold producer IDs
//! and epochs of which neither the volume nor the store has a trace.

use std::collections::BTreeMap;

use store_adapter::ids::{ProducerEpoch, ProducerId};
use store_adapter::volume::owned::Area;

use super::{Outcome, Recovery};
use crate::machine::producer::id_block::{self, LOCAL_MAX};
use crate::machine::txn::{self, EPOCH_LAST, TIMEOUT_DEFAULT_MS, TxnEntry, TxnState};
use crate::service::cluster::handle::ClusterNode;
use crate::service::cluster::inspect::SharedFiles;
use crate::service::cluster::registration;
use crate::service::producer_ids::BlockFile as _;
use crate::slot_hash::fnv1a32;
use crate::volume::format::{self, Extra, TXN_SLOTS, TxnEntryFile, TxnSlotFile};
use crate::volume::layout::StateFile;

const COMMITTED: &str = "committed, because another partition has its commit marker";

impl Recovery<'_> {
    /// A position in each broker's range of producer IDs that no ID has reached.
    pub(super) async fn new_id_floor(&self) -> Outcome<i64> {
        let floor = id_block::floor_at(self.files.clock.wall_ms());
        let floor = floor.ok_or("this host's clock is wrong")?;
        let mut floor = floor.max(self.files.id_floor);
        for block in SharedFiles(self.files.volume.clone()).id_blocks().await? {
            floor = floor.max(block.content?.next_block);
        }
        let stored = self.store.max_producer_ids.values();
        Ok(stored.map(|id| id + 1).fold(floor, i64::max))
    }

    /// Gives every transactional ID a new producer ID, from `floor` upward, and decides every open
    /// transaction. The brokers write the markers when they start.
    pub(super) async fn retire_producers(
        &mut self,
        node: &ClusterNode,
        floor: i64,
        slots: &mut BTreeMap<u32, TxnSlotFile>,
    ) -> Outcome {
        let now_ms = self.files.clock.wall_ms();
        let (base, mut next) = ((i64::from(node.broker().0) + 1) * LOCAL_MAX, floor);
        let mut new_pid = || {
            next += 1;
            ProducerId(base + next - 1)
        };
        let mut unmarked = self.store.open_txns.clone();
        for (id, file) in slots.values_mut().flat_map(|slot| &mut slot.ids) {
            let (mut entry, extra) = file.clone().into_entry(now_ms);
            let commit = self.store.commits.get(&entry.pid);
            if entry.state == TxnState::Ongoing && commit == Some(&(entry.txn_seq, entry.epoch)) {
                entry.state = TxnState::PrepareCommit;
                self.note("transactional-id", id, format!("transaction {COMMITTED}"));
            } else if entry.state == TxnState::Ongoing {
                self.note("transactional-id", id, "transaction aborted".to_owned());
            }
            let entry = txn::retire(&entry, new_pid());
            for pid in txn::producers(&entry) {
                let pending = txn::awaiting_marker(&entry, pid);
                let logs = unmarked.entry(pid).or_default();
                logs.retain(|log, txn| {
                    let topic = self.topics.by_id(log.topic);
                    let partitions = topic.and_then(|topic| pending.get(&topic.name));
                    entry.txn_seq <= txn.last_marker_seq
                        || !partitions.is_some_and(|it| it.contains(&log.partition.cast_signed()))
                });
            }
            *file = TxnEntryFile::of(&entry, &extra);
        }
        for (id, entry) in self.adopt(unmarked, now_ms) {
            let entry = TxnEntryFile::of(&txn::retire(&entry, new_pid()), &Extra::new());
            let slot = slots.entry(fnv1a32(id.as_bytes()) % TXN_SLOTS).or_default();
            slot.ids.insert(id, entry);
        }
        Ok(node.block_file().reserve(next).await?)
    }

    /// Creates a transactional ID for each open transaction that no coordinator would end.
    fn adopt(&mut self, open: super::OpenTxns, now_ms: i64) -> BTreeMap<String, TxnEntry> {
        let (mut topics, mut adopted) = ((*self.topics).clone(), BTreeMap::new());
        for topic in self.store.missing_topics(&self.topics) {
            topics.insert(topic.into());
        }
        for (pid, logs) in open {
            let mut entry = TxnEntry::new(pid, TIMEOUT_DEFAULT_MS, now_ms);
            let commit = self.store.commits.get(&pid);
            let is_committed = commit
                .is_some_and(|&(seq, epoch)| logs.values().all(|txn| txn.is_ended_by(seq, epoch)));
            let (state, outcome) = if is_committed {
                (TxnState::PrepareCommit, COMMITTED)
            } else {
                (
                    TxnState::Ongoing,
                    "aborted, although its outcome is unknown",
                )
            };
            (entry.state, entry.epoch) = (state, ProducerEpoch(EPOCH_LAST));
            for (log, txn) in logs {
                let Some(topic) = topics.by_id(log.topic) else {
                    continue;
                };
                entry.txn_seq = entry.txn_seq.max(txn.last_marker_seq + 1);
                entry.topic_ids.insert(topic.name.clone(), topic.id);
                let partitions = entry.partitions.entry(topic.name.clone()).or_default();
                partitions.insert(log.partition.cast_signed());
                let detail = format!("{outcome}: producer {}", pid.0);
                self.note(
                    "transaction",
                    &format!("{}-{}", topic.name, log.partition),
                    detail,
                );
            }
            if !entry.partitions.is_empty() {
                adopted.insert(format!("fencepost-recovery-{}", pid.0), entry);
            }
        }
        adopted
    }

    /// Records every broker as stopped. Those in a backup may still run, on another database.
    pub(super) async fn stop_brokers(&self) -> Outcome {
        for (id, found) in registration::read_all(&self.files).await? {
            let Ok(mut registration) = found else {
                continue;
            };
            registration.stopped = true;
            let claim = self
                .owned_files
                .claim_next(Area::Broker(id), id, None)
                .await?;
            let path = StateFile::Broker(id).path();
            claim.replace(&path, format::encode(&registration)?).await?;
        }
        Ok(())
    }
}
