//! Shard snapshots, which bound recovery when writes are spread over too many partitions for each
//! to write its own snapshot. A shard is a set of partitions that are stored and moved together.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coordinator::machine::producer::Image;
use coordinator::service::cluster::NodeError;
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use store_adapter::ids::ShardId;
use store_adapter::store::StoreError;

use super::Broker;
use crate::partition::{Partition, Recovery};

/// Limit on the estimated size of a broker's shard snapshots. Partitions beyond it are left out.
const BYTES_MAX: usize = 64 << 20;
/// Limit on one shard's snapshot in a database, where other changes of state queue behind the
/// write. Partitions beyond it write their own.
const DATABASE_BYTES_MAX: usize = 4 << 20;
/// Maximum entries that are checked against their logs concurrently.
const CONCURRENT_CHECKS_MAX: usize = 24;

fn estimated_bytes(image: &Image) -> usize {
    400 + 800 * image.entries.len() + 100 * image.aborted.len()
}

impl Broker {
    pub(super) fn start_shard_snapshots(self: &Arc<Self>) {
        let (broker, scheduler) = (Arc::downgrade(self), Arc::clone(&self.snapshot_scheduler));
        if self.has_remote_store() {
            scheduler.pace_for_remote_store(0);
        }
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
        let is_database = self.volume.database().is_some();
        let shard_bytes_max = if is_database {
            DATABASE_BYTES_MAX
        } else {
            BYTES_MAX
        };
        let (mut by_shard, mut left_out, mut total) =
            (BTreeMap::<_, (usize, Vec<_>)>::new(), Vec::new(), 0);
        for topic in self.topics() {
            for (partition, shard) in topic.partitions.iter().zip(&topic.shards) {
                tokio::task::coop::consume_budget().await;
                let Some(it) = partition.unsaved_snapshot() else {
                    continue;
                };
                let ((shard_bytes, images), bytes) = (
                    by_shard.entry(*shard).or_default(),
                    estimated_bytes(&it.image),
                );
                if total + bytes <= BYTES_MAX && *shard_bytes + bytes <= shard_bytes_max {
                    (total, *shard_bytes) = (total + bytes, *shard_bytes + bytes);
                    images.push((it.log, it.epoch, it.image));
                } else if is_database {
                    left_out.push(Arc::clone(partition));
                }
            }
        }
        if self.has_remote_store() {
            self.snapshot_scheduler
                .pace_for_remote_store(if left_out.is_empty() {
                    total
                } else {
                    BYTES_MAX
                });
        }
        if let Some(watch) = &self.space
            && self
                .disk_space()
                .await
                .is_some_and(|it| !watch.can_spare(total as u64, it))
        {
            return;
        }
        for (shard, (_, images)) in by_shard {
            match node.write_shard_snapshot(shard, images).await {
                Ok(()) | Err(NodeError::NotLeader) => {}
                Err(error) => {
                    tracing::warn!(shard = shard.0, %error, "failed to write a shard snapshot");
                }
            }
        }
        let writes = left_out
            .into_iter()
            .map(|it| async move { it.snapshot_if_changed().await });
        self.concurrently(writes).collect::<()>().await;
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
                if checks.len() == CONCURRENT_CHECKS_MAX.max(self.concurrency()) {
                    join_all(std::mem::take(&mut checks)).await;
                }
            }
            join_all(checks).await;
        }
    }
}
