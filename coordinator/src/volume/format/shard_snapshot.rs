//! `shard_snapshots/shard-<n>.json`: the snapshots of many partitions of one shard, in one write.
//! It only shortens recovery, so a broker may ignore it.

use serde::{Deserialize, Serialize};
use store_adapter::ids::{LeaderEpoch, LogId};

use super::{Format, ProducerSnapshot, RestoredState, SnapshotWriter, TxnIndexSnapshot, restore};
use crate::machine::producer::Image;

/// Each entry has its own version, and is validated when it is restored.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ShardSnapshot {
    partitions: Vec<Entry>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Entry {
    partition: u32,
    producer_state: ProducerSnapshot,
    txn_index: TxnIndexSnapshot,
}

impl Format for ShardSnapshot {
    const LEN_MAX: u64 = 128 << 20;
}

impl ShardSnapshot {
    pub(crate) fn of(images: Vec<(LogId, LeaderEpoch, Image)>) -> Self {
        let entries = images.into_iter().map(|(log, leader_epoch, image)| {
            let writer = SnapshotWriter {
                leader_epoch,
                topic_id: log.topic,
            };
            Entry {
                partition: log.partition,
                producer_state: ProducerSnapshot::of(&image, writer),
                txn_index: TxnIndexSnapshot::of(&image, writer),
            }
        });
        Self {
            partitions: entries.collect(),
        }
    }

    /// The state of each partition whose entry is valid.
    pub(crate) fn restore(self) -> Vec<(LogId, RestoredState)> {
        let states = self.partitions.into_iter().filter_map(|entry| {
            let (topic, partition) = (entry.producer_state.topic_id?, entry.partition);
            let state = restore(&entry.producer_state, &entry.txn_index, topic).ok()??;
            Some((LogId { topic, partition }, state))
        });
        states.collect()
    }
}
