//! Finds and removes the files of deleted topics, as the controller. Only names of the volume
//! layout are removed, so another program's file stays, and so does its directory.
//!
//! Independent operations are issued together, so that they share a statement in a database.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use store_adapter::ids::ShardId;
use store_adapter::volume::owned::{Area, OwnedError};
use store_adapter::volume::{DirEntry, VolumePath};
use uuid::Uuid;

use super::topics::TopicFiles;
use crate::volume::format::{self, Format, TopicIdFile, TxnSlotFile};
use crate::volume::layout::{self, StateFile};

type Outcome<T = ()> = Result<T, OwnedError>;

/// What a directory's ID file says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::service::cluster) enum IdState {
    Missing,
    Deleted(Uuid),
    /// It belongs to a topic that exists, or cannot be read.
    Other,
}

/// The areas whose owners write into topic directories.
fn areas(shards: u32) -> impl Iterator<Item = Area> {
    let shards = (0..shards).map(|shard| Area::Shard(ShardId(shard)));
    shards.chain([Area::Controller])
}

impl TopicFiles {
    /// A fresh listing, with any probe files that crashes left. It is empty if `dir` is missing.
    pub(in crate::service::cluster) async fn list(
        &self,
        dir: &VolumePath,
    ) -> Outcome<Vec<DirEntry>> {
        let files = self.files();
        let names = if files.volume.is_local() {
            files.volume.list(dir).await
        } else {
            files.list_with_probes(dir).await
        };
        match names {
            Err(error) if error.is_not_found() => Ok(Vec::new()),
            names => names.map_err(OwnedError::NotApplied),
        }
    }

    /// The paths of the files in `dirs`.
    async fn files_in(&self, dirs: &[VolumePath]) -> Outcome<BTreeSet<VolumePath>> {
        let mut paths = BTreeSet::new();
        let listings = join_all(dirs.iter().map(|dir| self.list(dir))).await;
        for (dir, names) in dirs.iter().zip(listings) {
            let files = names?.into_iter().filter(|entry| !entry.is_dir);
            paths.extend(files.map(|entry| dir.join(&entry.name)));
        }
        Ok(paths)
    }

    /// Writes nothing, because the directory may be another program's.
    pub(in crate::service::cluster) async fn id_state(&self, dir: &str) -> IdState {
        let path = StateFile::TopicId(dir.to_owned()).path();
        let read = self.files().volume.read(&path, TopicIdFile::LEN_MAX).await;
        match read.map(|bytes| format::decode::<TopicIdFile>(&bytes)) {
            Ok(Ok(file)) if file.deleted => IdState::Deleted(file.topic_id),
            Err(error) if error.is_not_found() => IdState::Missing,
            _ => IdState::Other,
        }
    }

    /// Removes directories of deleted topics and of their partitions.
    pub(in crate::service::cluster) async fn remove_dirs(
        &self,
        dirs: &[VolumePath],
        shards: u32,
    ) -> Outcome {
        let mut paths = self.files_in(dirs).await?;
        paths.retain(|path| StateFile::parse(path).is_some() || layout::is_probe(path.file_name()));
        self.remove_with_marks(paths, shards).await?;
        let volume = &self.files().volume;
        let (topics, partitions): (Vec<_>, Vec<_>) = dirs
            .iter()
            .partition(|dir| dir.parent() == VolumePath::root());
        for dirs in [partitions, topics] {
            // This needs no fencing, because it fails unless the directory is empty.
            for outcome in join_all(dirs.iter().map(|dir| volume.remove_dir(dir))).await {
                if let Err(error) = outcome {
                    tracing::debug!(%error, "failed to remove a directory of a deleted topic");
                }
            }
        }
        Ok(())
    }

    /// Removes the marks first, so that no file ever looks lost.
    async fn remove_with_marks(&self, paths: BTreeSet<VolumePath>, shards: u32) -> Outcome {
        if paths.is_empty() {
            return Ok(());
        }
        let dirs: Vec<_> = areas(shards).map(Area::dir).collect();
        let existing = self.files_in(&dirs).await?;
        let marks = areas(shards).flat_map(|area| paths.iter().map(move |it| area.mark_path(it)));
        let marks: Vec<_> = marks.filter(|mark| existing.contains(mark)).collect();
        self.claim().remove_all(&marks).await?;
        self.claim().remove_all(&Vec::from_iter(paths)).await
    }

    pub(in crate::service::cluster) async fn remove_tombstones(&self, ids: &[Uuid]) -> Outcome {
        let existing = self.files_in(&[layout::deleted_dir()]).await?;
        let paths = ids.iter().map(|id| StateFile::TopicDeleted(*id).path());
        let paths = paths.filter(|path| existing.contains(path)).collect();
        self.remove_with_marks(paths, 0).await
    }

    /// The marks of tombstones, which need none, and of files in topic directories that are gone.
    /// A paused broker can create a mark after its file was removed.
    pub(in crate::service::cluster) async fn orphaned_marks(
        &self,
        exists: impl Fn(&str) -> bool,
        shards: u32,
    ) -> Outcome<Vec<VolumePath>> {
        let is_orphaned = |target: VolumePath| match StateFile::parse(&target) {
            Some(StateFile::TopicDeleted(_)) => true,
            Some(
                StateFile::TopicId(dir)
                | StateFile::TopicConfig(dir)
                | StateFile::Manifest(dir, _)
                | StateFile::ProducerState(dir, _)
                | StateFile::TxnIndex(dir, _),
            ) => !exists(&dir),
            _ => false,
        };
        let dirs: Vec<_> = areas(shards).map(Area::dir).collect();
        let mut marks = Vec::new();
        for path in self.files_in(&dirs).await? {
            if self
                .claim()
                .target_of(&path)
                .await?
                .is_some_and(is_orphaned)
            {
                marks.push(path);
            }
        }
        Ok(marks)
    }

    /// The topic IDs that transactions refer to. The slot files are searched instead of parsed, so
    /// that a corrupt one counts too.
    pub(in crate::service::cluster) async fn ids_in_transactions(&self) -> Outcome<BTreeSet<Uuid>> {
        let mut ids = BTreeSet::new();
        for path in self.files_in(&[layout::txn_dir()]).await? {
            if let Some(StateFile::TxnSlot(_)) = StateFile::parse(&path) {
                let read = self.files().volume.read(&path, TxnSlotFile::LEN_MAX).await;
                let bytes = read.map_err(OwnedError::NotApplied)?;
                let strings = bytes.split(|byte| *byte == b'"');
                ids.extend(strings.filter_map(|text| Uuid::try_parse_ascii(text).ok()));
            }
        }
        Ok(ids)
    }
}
