//! The end of a move (`INV-M1`): closes the partition, copies its last batches and seals its log.
//! Once the controller has recorded that, the copy is opened, and the source removed.
//!
//! After any failure the partition is opened again, which succeeds only if its log is not sealed.

use std::collections::BTreeSet;
use std::sync::Arc;

use coordinator::service::cluster::ClusterNode;
use coordinator::service::cluster::moves::{Ending, Order};
use futures_util::future::join_all;
use store_adapter::fault::{Flaw, has_flaw};
use store_adapter::ids::{LeaderEpoch, LogId, ShardId};
use store_adapter::store::StoreError;

use super::copy::STEP_BYTES_MAX;
use super::{Broker, Job, Obstacle};
use crate::partition::{AppendError, Partition};

enum Source {
    Sealed,
    /// It is not sealed, and the move is cancelled.
    Stays,
    /// It has written its last snapshot.
    Leaving,
}

impl Broker {
    /// Ends the moves of these copies, if it can. Those in `level` have just caught up.
    pub(super) async fn end_moves(&self, copies: BTreeSet<LogId>, level: &BTreeSet<LogId>) {
        if copies.is_empty() {
            return;
        }
        // A sealed partition has no leader until the controller has recorded that.
        if !level.is_empty()
            && let Err(error) = self.order(Order::End(Vec::new())).await
        {
            let obstacle = Obstacle::Controller(error);
            let jobs = self
                .jobs()
                .into_iter()
                .filter(|it| copies.contains(&it.copy));
            return jobs.for_each(|it| self.postpone(&it, &obstacle));
        }
        // No shard or partition is opened or released meanwhile.
        let one_at_a_time = self.registry.change_lock.lock().await;
        let mut jobs = self.jobs();
        jobs.retain(|it| copies.contains(&it.copy));
        let sources = join_all(
            jobs.iter()
                .map(|it| self.prepare_switch(it, level.contains(&it.copy))),
        )
        .await;
        let switches = jobs.iter().zip(sources).map(|(job, source)| async move {
            match source? {
                Source::Stays => return Ok(false),
                Source::Sealed => self.seal(job).await?,
                Source::Leaving => self.switch(job).await?,
            }
            Ok(true)
        });
        let mut endings = Vec::new();
        for (job, outcome) in jobs.iter().zip(join_all(switches).await) {
            endings.extend(outcome.iter().map(|&is_sealed| Ending {
                copy: job.copy,
                is_sealed,
            }));
            if let Err(obstacle) = outcome {
                self.postpone(job, &obstacle);
            }
        }
        drop(one_at_a_time);
        jobs.retain(|job| endings.iter().any(|it| it.copy == job.copy));
        if !endings.is_empty() {
            let obstacle = match self.order(Order::End(endings)).await {
                Ok(_) => Obstacle::Waiting("the controller"),
                Err(error) => Obstacle::Controller(error),
            };
            for job in &jobs {
                self.postpone(job, &obstacle);
            }
        }
    }

    async fn prepare_switch(&self, job: &Job, is_level: bool) -> Result<Source, Obstacle> {
        let partition = &job.partition;
        match self.store.acquire(partition.stored_log(), job.epoch).await {
            // If the shard is fenced instead, sealing fails too.
            Err(StoreError::Fenced) if partition.is_closed() => Ok(Source::Sealed),
            Err(error) => Err(error.into()),
            Ok(_) if job.order.cancelled => Ok(Source::Stays),
            Ok(_) if partition.is_closed() => Err(partition
                .storage_error()
                .unwrap_or(AppendError::Settling)
                .into()),
            // It may have been closed when it was chosen.
            Ok(_) if !is_level => Err(Obstacle::Waiting("the copy")),
            Ok(_) => {
                partition
                    .write_last_snapshot()
                    .await
                    .map_err(Obstacle::Snapshot)?;
                Ok(Source::Leaving)
            }
        }
    }

    async fn switch(&self, job: &Job) -> Result<(), Obstacle> {
        let (old, placeholder) = (&job.partition, job.partition.to_placeholder());
        let shard = self.replace_partition(&placeholder, None);
        let outcome = async {
            old.drain().await?;
            old.check_settled()?;
            while !old.copy_to(job.copy, STEP_BYTES_MAX).await?.is_level {}
            self.seal(job).await
        };
        let outcome = outcome.await;
        if let (Err(_), Some(shard)) = (&outcome, shard) {
            placeholder.become_leader(job.epoch);
            self.open_partitions(&[(placeholder, shard)]).await;
            self.wake_txn_tasks();
        }
        outcome
    }

    /// Can be repeated.
    async fn seal(&self, job: &Job) -> Result<(), Obstacle> {
        let source = job.partition.stored_log();
        let end = |log| Some(self.store.bounds(log)?.end);
        if end(job.copy).is_none() || end(job.copy) != end(source) {
            self.store.check_shard(job.order.shard)?;
            return Err(Obstacle::Incomplete);
        }
        // A deliberate bug that only the simulation enables, to prove that its checks catch it.
        if !has_flaw(Flaw::SourceNotSealed) {
            self.store.acquire(source, job.epoch.sealed()).await?;
        }
        // A deletion may have come just before the seal.
        job.partition.copy_to(job.copy, STEP_BYTES_MAX).await?;
        // From here on, readers of the store itself use the copy.
        self.store
            .acquire(job.copy, LeaderEpoch(job.epoch.0 + 1))
            .await?;
        Ok(())
    }

    /// Hosts `new` in place of its predecessor, which it closes. Returns the partition's shard.
    fn replace_partition(&self, new: &Arc<Partition>, shard: Option<ShardId>) -> Option<ShardId> {
        let (topic, index) = (
            self.topic_by_id(new.id().topic)?,
            new.id().partition as usize,
        );
        let shard = shard.unwrap_or(topic.shards[index]);
        let mut next = topic.with_partitions(topic.partitions.clone());
        (next.partitions[index], next.shards[index]) = (Arc::clone(new), shard);
        self.registry.insert(next);
        topic.partitions[index].close(AppendError::NotLeader);
        Some(shard)
    }

    /// Hosts the partitions that have moved in their new shards. The caller holds `change_lock`.
    pub(in crate::broker) async fn follow_moves(&self) {
        let Some(view) = self.node().map(ClusterNode::view) else {
            return;
        };
        let moved = view.topics.locations().filter_map(|(id, _)| {
            let (place, topic) = (self.place_of(&view, id)?, self.topic_by_id(id.topic)?);
            let old = topic
                .partitions
                .get(id.partition as usize)
                .filter(|it| it.stored_log() != place.log)?;
            let new = self.new_partition(old.topic().clone(), place);
            new.close(AppendError::NotLeader);
            new.become_leader(place.epoch);
            new.inherit_rejections(old);
            self.replace_partition(&new, Some(place.shard));
            Some((new, place.shard))
        });
        let moved: Vec<_> = moved.collect();
        if !moved.is_empty() {
            self.open_partitions(&moved).await;
            self.wake_txn_tasks();
        }
    }

    /// Removes the sources of completed moves, and the copies of cancelled ones.
    pub(super) async fn remove_obsolete_logs(&self, node: &ClusterNode) {
        let topics = node.view().topics.clone();
        if topics.locations().next().is_none() {
            return;
        }
        // Whatever opens a partition after this knows that it has moved, and creates no log.
        drop(self.registry.change_lock.lock().await);
        let mut logs = self.store.list().await.unwrap_or_default();
        logs.retain(|it| {
            topics
                .location(it.id.logical())
                .is_obsolete(it.id.generation())
        });
        let removed = join_all(logs.iter().map(|it| self.store.delete_log(it.id))).await;
        for (log, outcome) in logs.iter().zip(removed) {
            let (topic, partition, shard) = (&log.name, log.id.logical().partition, log.shard.0);
            match outcome {
                Ok(()) => tracing::info!(
                    topic,
                    partition,
                    shard,
                    "a move has ended; removed the unused log"
                ),
                Err(error) => {
                    tracing::warn!(topic, partition, shard, %error, "failed to remove unused log");
                }
            }
        }
    }
}
