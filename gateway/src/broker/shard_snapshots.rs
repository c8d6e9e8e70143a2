//! Shard snapshots, which bound recovery when writes are spread over too many partitions for each
//! to write its own snapshot. A shard is a set of partitions that are stored and moved together.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coordinator::machine::producer::Image;
use futures_util::future::join_all;
use store_adapter::ids::ShardId;
use store_adapter::store::StoreError;

use super::Broker;
use crate::partition::{Partition, Recovery};

/// Limit on the estimated size of a broker's shard snapshots. Partitions beyond it are left out.
const BYTES_MAX: usize = 64 << 20;
/// The same in a database, where other changes of state queue behind the write.
const DATABASE_BYTES_MAX: usize = 4 << 20;
/// Maximum entries that are checked against their logs concurrently.
const CONCURRENT_CHECKS_MAX: usize = 24;

fn estimated_bytes(image: &Image) -> usize {
    400 + 800 * image.entries.len() + 100 * image.aborted.len()
}

impl Broker {
    pub(super) fn start_shard_snapshots(self: &Arc<Self>) {
        let (broker, scheduler) = (Arc::downgrade(self), Arc::clone(&self.snapshot_scheduler));
        drop(super::txns::spawn(self, "shard-snapshots", async move {
            loop {
                scheduler.shards_due.notified().await;
                let Some(broker) = broker.upgrade() else {
                    return;
                };
                broker.write_shard_snapshots().await;
            }
        }));
    }

    /// Saves the state of the partitions that are ahead of their own snapshots.
    #[doc(hidden)] // Public only for the simulation.
    pub async fn write_shard_snapshots(&self) {
        let Some(node) = self.node() else { return };
        let mut budget = node
            .volume()
            .database()
            .map_or(BYTES_MAX, |_| DATABASE_BYTES_MAX);
        let mut by_shard = BTreeMap::<_, Vec<_>>::new();
        for topic in self.topics() {
            for (partition, shard) in topic.partitions.iter().zip(&topic.shards) {
                if let Some(it) = partition.unsaved_snapshot()
                    && let Some(rest) = budget.checked_sub(estimated_bytes(&it.image))
                {
                    budget = rest;
                    by_shard
                        .entry(*shard)
                        .or_default()
                        .push((it.log, it.epoch, it.image));
                }
                tokio::task::coop::consume_budget().await;
            }
        }
        for (shard, images) in by_shard {
            if let Err(error) = node.write_shard_snapshot(shard, images).await {
                tracing::warn!(shard = shard.0, %error, "failed to write a shard snapshot");
            }
        }
    }

    /// Advances each unfinished recovery to its entry in the shard snapshot, if that is usable.
    pub(super) async fn apply_shard_snapshots(
        &self,
        partitions: &[&(Arc<Partition>, ShardId)],
        recoveries: &mut [Result<Recovery, StoreError>],
    ) {
        let Some(node) = self.node() else { return };
        let (mut shards, mut unfinished) = (BTreeSet::new(), BTreeMap::new());
        for ((partition, shard), recovery) in partitions.iter().zip(recoveries) {
            if let Ok(recovery) = recovery
                && recovery.next_offset().is_some()
            {
                shards.insert(*shard);
                unfinished.insert(partition.id(), (partition, recovery));
            }
        }
        for shard in shards {
            let mut checks = Vec::new();
            for (log, state, wrote_own) in node.read_shard_snapshot(shard).await {
                // Compaction outdates an entry by writing the partition's own snapshot. If that is
                // lost, the entry may name transactions whose markers are gone.
                if let Some((partition, recovery)) = unfinished.remove(&log)
                    && (recovery.has_snapshot || !wrote_own)
                {
                    checks.push(partition.skip_replay(recovery, state));
                }
                if checks.len() == CONCURRENT_CHECKS_MAX {
                    join_all(std::mem::take(&mut checks)).await;
                }
            }
            join_all(checks).await;
        }
    }
}
