//! Discards the snapshots that may describe records which the store has lost.

use std::sync::Arc;

use futures_util::future::try_join_all;
use store_adapter::ids::{LeaderEpoch, LogId};
use store_adapter::volume::VolumeError;
use uuid::Uuid;

use super::{Outcome, Recovery};
use crate::machine::producer::Image;
use crate::service::cluster::files::partitions::PartitionFile;
use crate::service::cluster::handle::ClusterNode;
use crate::service::metadata::view::Topic;
use crate::volume::format::{
    Extra, Format, Manifest, ProducerSnapshot, SnapshotWriter, TxnIndexSnapshot,
};
use crate::volume::layout::{StateFile, shard_snapshot_path};

const READS_MAX: usize = 512;

impl Recovery<'_> {
    pub(super) async fn reset_snapshots(&mut self, node: &ClusterNode) -> Outcome {
        for (shard, _) in node.shards() {
            let path = shard_snapshot_path(shard);
            match self.files.volume.remove(&path).await {
                Ok(()) => self.files.volume.sync_dir(&path.parent()).await?,
                Err(error) if error.is_not_found() => {}
                Err(error) => return Err(error.into()),
            }
        }
        let topics = Arc::clone(&self.topics);
        let partitions: Vec<_> = topics
            .iter()
            .flat_map(|topic| (0..topic.partitions()).map(move |it| (topic, it)))
            .collect();
        for chunk in partitions.chunks(READS_MAX) {
            let reads = chunk
                .iter()
                .map(|&(topic, partition)| self.known_end(topic, partition));
            for (end, (topic, partition)) in try_join_all(reads).await?.into_iter().zip(chunk) {
                self.reset_partition(node, topic, *partition, end).await?;
            }
        }
        Ok(())
    }

    /// A corrupt file counts as missing, as it does for a broker.
    async fn read<T: Format>(&self, file: StateFile) -> Outcome<Option<T>> {
        match self.files.volume.read(&file.path(), T::LEN_MAX).await {
            Err(VolumeError::NotFound { .. } | VolumeError::TooLarge { .. }) => Ok(None),
            bytes => Ok(crate::volume::format::decode(&bytes?).ok()),
        }
    }

    /// The highest log end offset in a partition's files.
    async fn known_end(&self, topic: &Topic, partition: u32) -> Outcome<Option<i64>> {
        let dir = || self.topics.dirs.dir(&topic.name).to_owned();
        let is_own = |id: Option<Uuid>| id.is_none_or(|id| id == topic.id);
        let snapshot: Option<ProducerSnapshot> = self
            .read(StateFile::ProducerState(dir(), partition))
            .await?;
        let manifest: Option<Manifest> = self.read(StateFile::Manifest(dir(), partition)).await?;
        let snapshot_end = snapshot
            .filter(|it| is_own(it.topic_id))
            .and_then(|it| it.log_end_offset);
        Ok(snapshot_end.max(
            manifest
                .filter(|it| is_own(it.topic_id))
                .map(|it| it.high_watermark),
        ))
    }

    /// Empties the snapshots that describe records which the store has lost.
    async fn reset_partition(
        &mut self,
        node: &ClusterNode,
        topic: &Topic,
        partition: u32,
        known_end: Option<i64>,
    ) -> Outcome {
        let (log, end) = (
            LogId {
                topic: topic.id,
                partition,
            },
            self.store.end_offset(topic.id, partition),
        );
        let name = format!("{}-{partition}", topic.name);
        if !self.store.logs.contains_key(&log) {
            let detail = "is not in the store, and starts empty".to_owned();
            self.note("partition", &name, detail);
        }

        let known_end = known_end.filter(|known_end| *known_end > end);
        if known_end.is_none() && !self.store.outdated.contains(&log) {
            return Ok(());
        }
        let writer = SnapshotWriter {
            leader_epoch: LeaderEpoch(0),
            topic_id: topic.id,
        };
        for file in [
            PartitionFile::TxnIndex(TxnIndexSnapshot::of(&Image::default(), writer)),
            PartitionFile::ProducerState(ProducerSnapshot::of(&Image::default(), writer)),
            PartitionFile::Manifest(Manifest {
                epoch: 0,
                high_watermark: end,
                log_start_offset: 0,
                topic_id: None,
                extra: Extra::new(),
            }),
        ] {
            node.write_partition(log, file).await?;
        }
        if let Some(known_end) = known_end {
            let detail = format!("ends at offset {end}, but had reached at least {known_end}");
            self.note("partition", &name, detail);
        }
        Ok(())
    }
}
