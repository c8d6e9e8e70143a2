//! Opens many partitions at once, at startup, topic creation or takeover.
//!
//! The partitions of one shard share log files, so recovery runs in three steps: acquire each log
//! and load its producer snapshot, replay all logs in one scan, then finish each partition.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use store_adapter::ids::{LogId, ShardId};
use store_adapter::store::StoreError;

use super::{Broker, CatalogueTopic};
use crate::partition::{AppendError, Lane, Partition, Recovery};

/// Maximum partitions opened concurrently.
const OPENING_MAX: usize = 1024;

impl Broker {
    /// Creates a topic's partitions from index `from` on, unopened, each with its shard.
    pub(super) fn unopened(
        &self,
        topic: &CatalogueTopic,
        from: usize,
    ) -> Vec<(Arc<Partition>, ShardId)> {
        let name: Arc<str> = topic.name.as_str().into();
        let partitions = (0_u32..).zip(&topic.partitions).skip(from);
        partitions
            .map(|(partition, (shard, epoch))| {
                let id = LogId {
                    topic: topic.id,
                    partition,
                };
                let deps = self.deps(self.lane(*shard));
                let expiration = self.config.producer_id_expiration_ms;
                let partition = Partition::unopened(id, name.clone(), *epoch, expiration, deps);
                (partition, *shard)
            })
            .collect()
    }

    /// Opens the partitions whose shards this broker owns. They open concurrently so that the
    /// writes of their leader epochs share group commits, and in order so that startup is
    /// deterministic.
    pub(super) async fn open(&self, partitions: &[(Arc<Partition>, ShardId)]) {
        let shards = self.hosted.shards();
        let (own, others): (Vec<_>, Vec<_>) = partitions
            .iter()
            .partition(|(_, shard)| shards.contains_key(shard));
        for (partition, _) in others {
            // Only a shard's owner leads its partitions.
            partition.close(AppendError::NotLeader);
        }
        let mut begun = Vec::with_capacity(own.len());
        for chunk in own.chunks(OPENING_MAX) {
            let mut beginning = FuturesOrdered::new();
            for (partition, shard) in chunk {
                beginning.push_back(self.begin_opening(partition, *shard));
            }
            while let Some(one) = beginning.next().await {
                begun.push(one);
            }
        }
        self.replay_together(&own, &mut begun).await;
        let mut begun = begun.into_iter();
        for chunk in own.chunks(OPENING_MAX) {
            let mut finishing = FuturesOrdered::new();
            for ((partition, shard), begun) in chunk.iter().zip(begun.by_ref()) {
                finishing.push_back(async move {
                    let opened = match begun {
                        Ok(begun) => partition.finish_opening(begun).await,
                        Err(error) => Err(error),
                    };
                    (partition, *shard, opened)
                });
            }
            while let Some((partition, shard, opened)) = finishing.next().await {
                if let Err(error) = opened {
                    self.report_open_failure(partition, shard, &error);
                }
            }
        }
    }

    fn report_open_failure(&self, partition: &Partition, shard: ShardId, error: &StoreError) {
        // An offline shard is logged once, not for each of its partitions.
        if *error != StoreError::Fenced && self.store.check_shard(shard).is_ok() {
            let (topic, partition) = (&**partition.topic(), partition.id().partition);
            tracing::error!(topic, partition, %error, "failed to open partition");
        }
        self.repair.notify_one();
    }

    /// Replays the batches after the snapshots in one scan, if that is cheaper than one scan per
    /// partition. `finish_opening` replays any remainder.
    async fn replay_together(
        &self,
        partitions: &[&(Arc<Partition>, ShardId)],
        begun: &mut [Result<Recovery, StoreError>],
    ) {
        let ids = partitions.iter().map(|(partition, _)| partition.id());
        let mut openings: BTreeMap<LogId, &mut Recovery> = ids
            .zip(begun)
            .filter_map(|(log, begun)| Some((log, begun.as_mut().ok()?)))
            .collect();
        let replay_from = openings
            .iter()
            .filter_map(|(log, opening)| Some((*log, opening.next()?)));
        let replay_from: Vec<_> = replay_from.collect();
        let Some(mut batches) = self.store.read_through(&replay_from) else {
            return;
        };
        while let Some(chunk) = batches.recv().await {
            for (log, batch) in chunk {
                let opening = openings.get_mut(&log);
                let outcome = opening.map(|opening| opening.replay(log, &batch));
                if outcome.is_some_and(|outcome| outcome.is_err()) {
                    // `finish_opening` resumes from here and reports the error.
                    openings.remove(&log);
                }
            }
        }
    }

    /// Opens a partition, creating its log if needed.
    pub(super) async fn open_partition(
        &self,
        partition: &Partition,
        shard: ShardId,
    ) -> Result<(), StoreError> {
        let begun = self.begin_opening(partition, shard).await?;
        partition.finish_opening(begun).await
    }

    async fn begin_opening(
        &self,
        partition: &Partition,
        shard: ShardId,
    ) -> Result<Recovery, StoreError> {
        let created = self.store.create(partition.id(), partition.topic(), shard);
        if let Err(error) = created.await {
            partition.not_opened(&error);
            return Err(error);
        }
        partition.begin_opening().await
    }

    /// The shard's queue that applies the results of writes in order, started on first use.
    fn lane(&self, shard: ShardId) -> Lane {
        let mut lanes = self.hosted.lanes.lock();
        let new = || Lane::start(&self.env, &format!("lane-{}", shard.0)).0;
        lanes.entry(shard).or_insert_with(new).clone()
    }
}
