//! The files that a partition's leader writes: manifest, producer snapshot, transaction snapshot.
//!
//! Writing them requires the claim (exclusive ownership) of the partition's shard, the journal that
//! it shares with other partitions. The store claims a shard when it opens it; if the store keeps
//! no files, this module does. A corrupt file is quarantined, reported and treated as missing,
//! which is safe because it can be rebuilt from the log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use store_adapter::ids::{BrokerId, LeaderEpoch, LogId, OwnerEpoch, ShardId};
use store_adapter::volume::owned::{Area, Claim, CurrentOwner, OwnedError, OwnedFiles};
use store_adapter::volume::{Volume, VolumeError, VolumePath};
use uuid::Uuid;

use super::Files;
use crate::machine::producer::Image;
use crate::service::cluster::error::NodeError;
use crate::service::metadata::view::ClusterView;
use crate::volume::format::{
    Format, Manifest, ProducerSnapshot, RestoredState, ShardSnapshot, TxnIndexSnapshot, decode,
};
use crate::volume::layout::{self, StateFile};

/// A partition's manifest and snapshots. A field is `None` if its file was never written, is
/// corrupt, or belongs to an earlier topic of the same name.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PartitionContent {
    /// The leader epoch and offset bounds. The log takes precedence over them.
    pub manifest: Option<Manifest>,
    /// The producers' deduplication windows.
    pub producer_state: Option<ProducerSnapshot>,
    /// Open and aborted transactions.
    pub txn_index: Option<TxnIndexSnapshot>,
}

/// A partition's state in a shard snapshot, and whether it has ever written its own snapshot.
pub(in crate::service::cluster) type ShardEntry = (LogId, RestoredState, bool);
/// A partition's state to write to a shard snapshot.
pub(in crate::service::cluster) type ShardImage = (LogId, LeaderEpoch, Image);

/// A partition file to write. The topic ID is filled in automatically.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PartitionFile {
    /// The manifest. Its epoch never decreases, and an unchanged manifest is not rewritten.
    Manifest(Manifest),
    /// The producers' deduplication windows.
    ProducerState(ProducerSnapshot),
    /// Open and aborted transactions.
    TxnIndex(TxnIndexSnapshot),
}

/// Reads and writes the files of the partitions that this broker leads.
#[derive(Debug)]
pub(in crate::service::cluster) struct PartitionStore {
    owned_files: OwnedFiles,
    broker: BrokerId,
    /// Identifies this process: increases each time this broker ID starts.
    instance: u64,
    /// At most one claim per shard.
    claims: BTreeMap<ShardId, Arc<Claim>>,
}

/// A partition that this broker leads.
#[derive(Debug)]
struct LocalPartition {
    /// The directory of its topic.
    dir: String,
    topic_id: Uuid,
    partition: u32,
    shard: ShardId,
    epoch: OwnerEpoch,
}

impl PartitionStore {
    pub(in crate::service::cluster) fn new(
        owned_files: OwnedFiles,
        broker: BrokerId,
        instance: u64,
    ) -> Self {
        Self {
            owned_files,
            broker,
            instance,
            claims: BTreeMap::new(),
        }
    }

    fn local_partition(&self, view: &ClusterView, log: LogId) -> Result<LocalPartition, NodeError> {
        let topic = view.topics.by_id(log.topic).ok_or(NodeError::NotLeader)?;
        let shard = topic.shard(log.partition).ok_or(NodeError::NotLeader)?;
        Ok(LocalPartition {
            dir: view.topics.dirs.dir(&topic.name).to_owned(),
            topic_id: topic.id,
            partition: log.partition,
            shard,
            epoch: self.epoch(view, shard)?,
        })
    }

    /// The epoch with which this broker owns a shard.
    fn epoch(&self, view: &ClusterView, shard: ShardId) -> Result<OwnerEpoch, NodeError> {
        let owner = view
            .assignment
            .shard(shard)
            .filter(|owner| owner.broker == self.broker);
        Ok(OwnerEpoch {
            assignment: owner.ok_or(NodeError::NotLeader)?.epoch,
            instance: self.instance,
        })
    }

    /// Returns the claim on a shard's files. Reuses the store's claim if it has one.
    async fn claim(
        &mut self,
        shard: ShardId,
        epoch: OwnerEpoch,
    ) -> Result<&Arc<Claim>, OwnedError> {
        let claimed_epoch = self.claims.get(&shard).map(|it| it.epoch());
        if claimed_epoch != Some(epoch) {
            let area = Area::Shard(shard);
            let owner = CurrentOwner {
                epoch,
                broker: self.broker,
                instance: self.instance,
            };
            let claim = match self.owned_files.current_owner(area).await {
                Ok(Some(current_owner)) if current_owner == owner => {
                    self.owned_files.attach(area, owner).await?
                }
                // Shard owner files are not synced, so a power cut may have torn the previous
                // owner's. A takeover relies only on the claim files.
                Ok(_) | Err(OwnedError::Damaged { .. }) => {
                    self.owned_files.take_over(area, owner).await?
                }
                Err(error) => return Err(error),
            };
            self.claims.insert(shard, Arc::new(claim));
        }
        self.claims.get(&shard).ok_or(OwnedError::Stale)
    }

    /// Claims the shard of a partition, whose files can then be used concurrently with others.
    pub(in crate::service::cluster) async fn open<'a>(
        &mut self,
        files: &'a Files,
        view: &ClusterView,
        log: LogId,
    ) -> Result<PartitionFiles<'a>, NodeError> {
        let local = self.local_partition(view, log)?;
        let claim = Arc::clone(self.claim(local.shard, local.epoch).await?);
        Ok(PartitionFiles {
            files,
            claim,
            local,
        })
    }

    /// Reads the entries of a shard's snapshot.
    pub(in crate::service::cluster) async fn read_shard(
        &mut self,
        files: &Files,
        view: &ClusterView,
        shard: ShardId,
    ) -> Result<Vec<ShardEntry>, NodeError> {
        let entries = shard_entries(files, shard).await;
        if entries.is_empty() {
            return Ok(Vec::new());
        }
        let claim = self.claim(shard, self.epoch(view, shard)?).await?;
        let written = BTreeSet::from_iter(claim.written_targets().await?);
        let entries = entries.into_iter().filter_map(|(log, state)| {
            let paths = PartitionPaths::of(&self.local_partition(view, log).ok()?);
            Some((log, state, written.contains(&paths.producer_state)))
        });
        Ok(entries.collect())
    }

    /// Replaces a shard's snapshot. The file is optional, so its loss is not detected.
    pub(in crate::service::cluster) async fn write_shard(
        &mut self,
        view: &ClusterView,
        shard: ShardId,
        images: Vec<ShardImage>,
    ) -> Result<(), NodeError> {
        let claim = self.claim(shard, self.epoch(view, shard)?).await?;
        let path = layout::shard_snapshot_path(shard);
        let created = claim.volume().create_dir_all(&path.parent()).await;
        created.map_err(OwnedError::NotApplied)?;
        let snapshot = ShardSnapshot::of(images);
        Ok(claim.put(&path, super::encode(&path, &snapshot)?).await?)
    }
}

pub(in crate::service::cluster) struct PartitionFiles<'a> {
    files: &'a Files,
    claim: Arc<Claim>,
    local: LocalPartition,
}

impl PartitionFiles<'_> {
    /// Reads the three files of a partition.
    pub(in crate::service::cluster) async fn read(&self) -> Result<PartitionContent, NodeError> {
        let Self {
            files,
            claim,
            local,
        } = self;
        let paths = PartitionPaths::of(local);
        // The controller removes the marks of an earlier topic with this name.
        for path in [&paths.manifest, &paths.producer_state, &paths.txn_index] {
            claim.forget_mark(path);
        }
        Ok(PartitionContent {
            manifest: read(files, claim, &paths.manifest, |found: &Manifest| {
                found.topic_id.is_none_or(|id| id == local.topic_id)
            })
            .await?,
            producer_state: read(
                files,
                claim,
                &paths.producer_state,
                |found: &ProducerSnapshot| found.topic_id.is_none_or(|id| id == local.topic_id),
            )
            .await?,
            txn_index: read(
                files,
                claim,
                &paths.txn_index,
                |found: &TxnIndexSnapshot| found.topic_id.is_none_or(|id| id == local.topic_id),
            )
            .await?,
        })
    }

    /// Writes one file of a partition; durable when it returns.
    pub(in crate::service::cluster) async fn write(
        &self,
        file: PartitionFile,
    ) -> Result<(), NodeError> {
        let Self {
            files,
            claim,
            local,
        } = self;
        let paths = PartitionPaths::of(local);
        let dir = layout::partition_dir(&local.dir, local.partition);
        let created = files.volume.create_dir_all(&dir).await;
        created.map_err(OwnedError::NotApplied)?;
        match file {
            PartitionFile::Manifest(mut next) => {
                next.topic_id = Some(local.topic_id);
                let old: Option<Manifest> =
                    read(files, claim, &paths.manifest, |found: &Manifest| {
                        found.topic_id.is_none_or(|id| id == local.topic_id)
                    })
                    .await?;
                if let Some(old) = old {
                    next.epoch = next.epoch.max(old.epoch);
                    // Preserve JSON fields that this version does not know.
                    next.extra.clone_from(&old.extra);
                    if next == old {
                        return Ok(());
                    }
                }
                files.replace(claim, &paths.manifest, &next).await?;
            }
            PartitionFile::ProducerState(mut snapshot) => {
                snapshot.topic_id = Some(local.topic_id);
                let path = &paths.producer_state;
                files.replace(claim, path, &snapshot).await?;
            }
            PartitionFile::TxnIndex(mut snapshot) => {
                snapshot.topic_id = Some(local.topic_id);
                files.replace(claim, &paths.txn_index, &snapshot).await?;
            }
        }
        Ok(())
    }
}

/// Reads a shard's snapshot, if it has one. A corrupt file is not quarantined.
pub(in crate::service::cluster) async fn shard_snapshot(
    volume: &dyn Volume,
    shard: ShardId,
) -> Result<Option<ShardSnapshot>, OwnedError> {
    let path = layout::shard_snapshot_path(shard);
    match volume.read(&path, ShardSnapshot::LEN_MAX).await {
        Ok(bytes) => decode(&bytes)
            .map(Some)
            .map_err(|error| OwnedError::Damaged {
                path: path.to_string(),
                why: error.to_string(),
            }),
        Err(error) if error.is_not_found() => Ok(None),
        Err(error) => Err(OwnedError::NotApplied(error)),
    }
}

/// The entries of a shard's snapshot; none if it is missing or unusable.
async fn shard_entries(files: &Files, shard: ShardId) -> Vec<(LogId, RestoredState)> {
    match shard_snapshot(&*files.volume, shard).await {
        Ok(snapshot) => snapshot.map(ShardSnapshot::restore).unwrap_or_default(),
        Err(error) => {
            tracing::warn!(%error, "failed to read a shard snapshot; replaying more of the log");
            Vec::new()
        }
    }
}

struct PartitionPaths {
    manifest: VolumePath,
    producer_state: VolumePath,
    txn_index: VolumePath,
}

impl PartitionPaths {
    fn of(local: &LocalPartition) -> Self {
        let topic = || local.dir.clone();
        Self {
            manifest: StateFile::Manifest(topic(), local.partition).path(),
            producer_state: StateFile::ProducerState(topic(), local.partition).path(),
            txn_index: StateFile::TxnIndex(topic(), local.partition).path(),
        }
    }
}

/// Reads one file. Returns `None` if it is corrupt (which is reported), fails `is_same_topic`, or
/// is empty, which other writers use to mean "no snapshot".
async fn read<T: Format>(
    files: &Files,
    claim: &Claim,
    path: &VolumePath,
    is_same_topic: impl Fn(&T) -> bool,
) -> Result<Option<T>, OwnedError> {
    match files.volume.open(path).await {
        Ok(file) if file.size().await.map_err(OwnedError::NotApplied)? == 0 => return Ok(None),
        Ok(_) | Err(VolumeError::NotFound { .. }) => {}
        Err(error) => return Err(OwnedError::NotApplied(error)),
    }
    match files.read(claim, path).await {
        Ok(found) => Ok(found.filter(is_same_topic)),
        Err(OwnedError::Damaged { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}
