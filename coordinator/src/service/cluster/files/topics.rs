//! The controller's topic files: creation, deletion, and recovery from a crash during either.
//!
//! A topic has a config file and an ID file, which also lists the shard (shared journal) of each
//! partition. Writing the ID file commits a creation, and writing a tombstone commits a deletion.

use std::collections::BTreeMap;

use store_adapter::ids::ShardId;
use store_adapter::volume::owned::{Claim, OwnedError};
use store_adapter::volume::sum::with_checksum;
use store_adapter::volume::{VolumeError, VolumePath};
use uuid::Uuid;

use super::Files;
use crate::service::cluster::topic_limits::TOPIC_PARTITIONS_MAX;
use crate::service::metadata::topic_dirs::{self, TopicDirs};
use crate::service::metadata::view::{Topic, TopicIndex};
use crate::volume::format::{
    self, AssignmentFile, Extra, Format, Locations, TopicConfigFile, TopicIdFile, TopicTombstone,
};
use crate::volume::layout::{self, StateFile};

/// The state of a topic name according to its files.
#[derive(Debug)]
pub(in crate::service::cluster) enum LoadedTopic {
    /// There is no such topic.
    Absent,
    /// The topic was deleted, and its ID file is marked accordingly.
    Deleted(Uuid),
    /// The topic exists.
    Topic(Topic, Locations),
    /// The topic exists, but its files are corrupt.
    Corrupt,
}

/// The controller's existing state, against which a topic's files are checked.
#[derive(Debug)]
pub(in crate::service::cluster) struct KnownState<'a> {
    /// Topics and tombstones.
    pub(in crate::service::cluster) topics: &'a TopicIndex,
    /// Whether `topics` includes every tombstone on the volume.
    pub(in crate::service::cluster) has_all_tombstones: bool,
    /// The previous assignment.
    pub(in crate::service::cluster) assignment: Option<&'a AssignmentFile>,
}

impl KnownState<'_> {
    /// Whether a topic of this name was once committed.
    fn is_assigned(&self, name: &str) -> bool {
        self.assignment
            .is_some_and(|file| file.partitions.iter().any(|entry| entry.topic == name))
    }
}

impl Files {
    /// Reads a topic's tombstone; `None` if it is missing, or corrupt, which is reported.
    pub(in crate::service::cluster) async fn read_tombstone(
        &self,
        id: Uuid,
    ) -> Result<Option<TopicTombstone>, OwnedError> {
        let path = StateFile::TopicDeleted(id).path();
        match self.volume.read(&path, TopicTombstone::LEN_MAX).await {
            Ok(bytes) => Ok(self.decode(&path, Ok(Some(bytes))).await.unwrap_or(None)),
            Err(VolumeError::NotFound { .. } | VolumeError::TooLarge { .. }) => Ok(None),
            Err(error) => Err(OwnedError::NotApplied(error)),
        }
    }
}

/// Reads and writes topics, as the controller.
#[derive(Debug)]
pub(in crate::service::cluster) struct TopicFiles {
    files: Files,
    /// Ownership of the controller's files. Writes fail once another controller has taken over.
    claim: Claim,
    pub(in crate::service::cluster) dirs: TopicDirs,
}

impl TopicFiles {
    pub(in crate::service::cluster) fn new(files: Files, claim: Claim) -> Self {
        let dirs = TopicDirs::default();
        Self { files, claim, dirs }
    }

    /// The name of a topic's directory: the topic's name, with a suffix such as `+1` if another
    /// directory's name differs only in case.
    fn dir(&self, topic: &str) -> String {
        self.dirs.suffixed().dir(topic).to_owned()
    }

    /// Reads any file that the controller owns; `None` if it was never written.
    pub(in crate::service::cluster) async fn read<T: Format>(
        &self,
        path: &VolumePath,
    ) -> Result<Option<T>, OwnedError> {
        self.files.read(&self.claim, path).await
    }

    /// Replaces any file that the controller owns.
    pub(in crate::service::cluster) async fn replace<T: Format>(
        &self,
        path: &VolumePath,
        value: &T,
    ) -> Result<(), OwnedError> {
        self.files.replace(&self.claim, path, value).await
    }

    /// Like `replace`, but only the broker's operating system user can read the file.
    pub(in crate::service::cluster) async fn replace_private<T: Format>(
        &self,
        path: &VolumePath,
        value: &T,
    ) -> Result<(), OwnedError> {
        let bytes = format::encode(value).map_err(|error| OwnedError::Damaged {
            path: path.to_string(),
            why: error.to_string(),
        })?;
        let draft = self.claim.begin_private().await?;
        let outcome = draft.file().write_at(0, &[with_checksum(&bytes)]).await;
        if let Err(error) = outcome {
            self.claim.abandon(draft).await;
            return Err(OwnedError::NotApplied(error));
        }
        self.claim.finish(draft, path).await
    }

    pub(in crate::service::cluster) fn claim(&self) -> &Claim {
        &self.claim
    }

    pub(in crate::service::cluster) fn files(&self) -> &Files {
        &self.files
    }

    /// Returns the IDs of deleted topics. The name of a tombstone alone proves the deletion.
    pub(in crate::service::cluster) async fn tombstones(&self) -> Result<Vec<Uuid>, VolumeError> {
        let dir = layout::deleted_dir();
        let names = self.files.list_uncached(&dir).await?;
        let ids = names
            .iter()
            .filter_map(|entry| match StateFile::parse(&dir.join(&entry.name)) {
                Some(StateFile::TopicDeleted(id)) => Some(id),
                _ => None,
            });
        let ids: Vec<Uuid> = ids.collect();
        if !ids.is_empty() {
            // The previous controller may have crashed before its own sync.
            self.files.volume.sync_dir(&dir).await?;
        }
        Ok(ids)
    }

    /// Whether a lookup, which may be stale, finds no such file.
    pub(in crate::service::cluster) async fn is_missing(&self, file: &StateFile) -> bool {
        let opened = self.files.volume.open(&file.path()).await;
        opened.is_err_and(|error| error.is_not_found())
    }

    /// Whether a fresh listing of the directory has an ID file.
    pub(in crate::service::cluster) async fn has_id_file(
        &self,
        dir: &str,
    ) -> Result<bool, OwnedError> {
        let path = StateFile::TopicId(dir.to_owned()).path();
        let names = self.list(&path.parent()).await?;
        Ok(names.iter().any(|entry| entry.name == path.file_name()))
    }

    /// Lists the topic directories. Must be called before any topic is read.
    pub(in crate::service::cluster) async fn find_dirs(&mut self) -> Result<(), OwnedError> {
        let entries = self.files.list_uncached(&VolumePath::root()).await;
        for entry in entries.map_err(OwnedError::NotApplied)? {
            let mut topic = topic_dirs::topic_of(&entry.name).filter(|_| entry.is_dir);
            // A directory that another program created may be read-only, and `load` writes a probe
            // file when the ID file is missing. Skip it unless it has an ID file.
            if topic == Some(&entry.name) && layout::is_foreign(&entry.name) {
                let path = StateFile::TopicId(entry.name.clone()).path();
                let is_topic = self.files.volume.open(&path).await.is_ok();
                topic = topic.filter(|_| is_topic);
            }
            // A stale leader can recreate the directory that an earlier topic of this name had.
            if topic.is_some_and(|it| self.dirs.contains(it))
                && !self.has_id_file(&entry.name).await?
            {
                topic = None;
            }
            self.dirs.record(&entry.name, topic);
        }
        if self.files.volume.database().is_some() {
            self.restore_dirs().await?;
        }
        Ok(())
    }

    /// Recreates the rows of directories that have an ID file. In a database, a former controller
    /// can remove a directory that it found empty while a new topic's files are being written.
    async fn restore_dirs(&mut self) -> Result<(), OwnedError> {
        for path in self.claim.written_targets().await? {
            if let Some(file @ StateFile::TopicId(dir)) = &StateFile::parse(&path)
                && let Some(topic) = topic_dirs::topic_of(dir)
                && !self.dirs.contains(topic)
                && !self.is_missing(file).await
            {
                let created = self.files.volume.create_dir_all(&path.parent()).await;
                created.map_err(OwnedError::NotApplied)?;
                self.dirs.record(dir, Some(topic));
            }
        }
        Ok(())
    }

    /// Reads a topic's files, and completes a deletion that a crash interrupted. An interrupted
    /// creation leaves a config file without an ID file. It is ignored, and the next topic of that
    /// name replaces it.
    pub(in crate::service::cluster) async fn load(
        &self,
        name: &str,
        known: &KnownState<'_>,
    ) -> Result<LoadedTopic, OwnedError> {
        let path = StateFile::TopicId(self.dir(name)).path();
        let read = self.claim.read(&path, TopicIdFile::LEN_MAX).await;
        if matches!(read, Err(OwnedError::Damaged { .. }))
            && known.assignment.is_some()
            && !known.is_assigned(name)
            && !self.has_id_file(&self.dir(name)).await?
        {
            // A paused controller marked the file as written after its topic was removed.
            return Ok(LoadedTopic::Absent);
        }
        let file: TopicIdFile = match self.files.decode(&path, read).await {
            Ok(Some(file)) => file,
            Ok(None) if known.is_assigned(name) => {
                let reason =
                    "the file is missing, but the topic is in the cluster assignment".to_owned();
                self.files.report_corrupt(&path, reason, None).await;
                return Ok(LoadedTopic::Corrupt);
            }
            Ok(None) => return Ok(LoadedTopic::Absent),
            Err(OwnedError::Damaged { .. }) => return Ok(LoadedTopic::Corrupt),
            Err(error) => return Err(error),
        };
        if file.deleted {
            return Ok(LoadedTopic::Deleted(file.topic_id));
        }
        let has_tombstone = !known.has_all_tombstones && self.has_tombstone(file.topic_id).await?;
        if has_tombstone || known.topics.is_deleted(file.topic_id) {
            self.mark_deleted(name, file.topic_id).await?;
            return Ok(LoadedTopic::Deleted(file.topic_id));
        }
        let same_id = known.topics.by_id(file.topic_id);
        let same_id = same_id.filter(|same_id| *same_id.name != *name);
        let reason = match (&file.name, same_id) {
            (Some(stored_name), _) if stored_name != name => {
                format!("the file belongs to topic {stored_name:?}")
            }
            (_, Some(same_id)) => format!("topic {:?} has the same topic id", same_id.name),
            _ => return self.build_topic(name, file).await,
        };
        self.files.report_corrupt(&path, reason, None).await;
        Ok(LoadedTopic::Corrupt)
    }

    async fn has_tombstone(&self, id: Uuid) -> Result<bool, OwnedError> {
        let path = StateFile::TopicDeleted(id).path();
        match self.files.read::<TopicTombstone>(&self.claim, &path).await {
            Ok(found) => Ok(found.is_some()),
            Err(OwnedError::Damaged { .. }) => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Builds the topic from its valid ID file and its config file.
    async fn build_topic(&self, name: &str, file: TopicIdFile) -> Result<LoadedTopic, OwnedError> {
        let path = StateFile::TopicConfig(self.dir(name)).path();
        let config = match self.files.read::<TopicConfigFile>(&self.claim, &path).await {
            Ok(config) => config.unwrap_or_default(),
            // Do not fall back to default configs: their retention could delete records.
            Err(OwnedError::Damaged { .. }) => return Ok(LoadedTopic::Corrupt),
            Err(error) => return Err(error),
        };
        let partitions = match file.partitions {
            Some(partitions) => partitions,
            None => self.count_partitions(name).await?,
        };
        if !(1..=TOPIC_PARTITIONS_MAX).contains(&partitions) {
            let reason = format!(
                "the number of partitions must be between 1 and {TOPIC_PARTITIONS_MAX}, but is \
                 {partitions}"
            );
            let path = StateFile::TopicId(self.dir(name)).path();
            self.files.report_corrupt(&path, reason, None).await;
            return Ok(LoadedTopic::Corrupt);
        }
        // They were checked when the file was decoded.
        let locations = file.locations().unwrap_or_default();
        let shards = match file.shards {
            Some(shards) => shards.into_iter().map(ShardId).collect(),
            None => (0..partitions).map(|_| ShardId(0)).collect(),
        };
        Ok(LoadedTopic::Topic(
            Topic {
                id: file.topic_id,
                name: name.into(),
                shards,
                configs: config.configs(),
            },
            locations,
        ))
    }

    /// Derives the partition count from the numbered directories, for ID files that lack it.
    async fn count_partitions(&self, name: &str) -> Result<u32, OwnedError> {
        let names = self
            .files
            .list_uncached(&layout::topic_dir(&self.dir(name)))
            .await;
        let names = names.map_err(OwnedError::NotApplied)?;
        let numbers = names.iter().filter(|entry| entry.is_dir);
        let numbers = numbers.filter_map(|entry| layout::partition_of(&entry.name));
        Ok(numbers.max().map_or(0, |last| last.saturating_add(1)))
    }

    /// Creates a topic whose name is reserved in `dirs`. Writes the config file, then the ID file,
    /// which commits the creation.
    pub(in crate::service::cluster) async fn create(
        &self,
        topic: &Topic,
        locations: &Locations,
    ) -> Result<(), OwnedError> {
        let dir = self.dir(&topic.name);
        let created = self
            .files
            .volume
            .create_dir_all(&layout::topic_dir(&dir))
            .await;
        created.map_err(OwnedError::NotApplied)?;
        let config = TopicConfigFile::from_configs(&topic.configs);
        let path = StateFile::TopicConfig(dir.clone()).path();
        self.files.replace(&self.claim, &path, &config).await?;
        let mut file = TopicIdFile {
            topic_id: topic.id,
            name: Some(topic.name.to_string()),
            partitions: Some(topic.partitions()),
            shards: Some(topic.shards.iter().map(|shard| shard.0).collect()),
            deleted: false,
            extra: Extra::new(),
        };
        file.set_locations(locations);
        let path = StateFile::TopicId(dir).path();
        self.files.replace(&self.claim, &path, &file).await
    }

    /// Replaces the configs of a topic, which commits them.
    pub(in crate::service::cluster) async fn replace_configs(
        &self,
        name: &str,
        configs: &BTreeMap<String, String>,
    ) -> Result<(), OwnedError> {
        let path = StateFile::TopicConfig(self.dir(name)).path();
        let config = TopicConfigFile::from_configs(configs);
        self.files.replace(&self.claim, &path, &config).await
    }

    /// Replaces the partition count, shards and locations in a topic's ID file, which commits them.
    pub(in crate::service::cluster) async fn replace_shards(
        &self,
        name: &str,
        shards: &[ShardId],
        locations: &Locations,
    ) -> Result<(), OwnedError> {
        let path = StateFile::TopicId(self.dir(name)).path();
        let Some(mut file) = self.files.read::<TopicIdFile>(&self.claim, &path).await? else {
            let reason = "the file is missing, but the topic exists".to_owned();
            return Err(self.files.report_corrupt(&path, reason, None).await);
        };
        file.set_locations(locations);
        file.partitions = Some(u32::try_from(shards.len()).unwrap_or(u32::MAX));
        file.shards = Some(shards.iter().map(|shard| shard.0).collect());
        self.files.replace(&self.claim, &path, &file).await
    }

    /// Writes a topic's tombstone, which commits its deletion.
    pub(in crate::service::cluster) async fn write_tombstone(
        &self,
        id: Uuid,
        name: &str,
    ) -> Result<(), OwnedError> {
        let tombstone = TopicTombstone {
            topic_id: id,
            name: name.to_owned(),
            deleted_ms: self.files.clock.wall_ms(),
            extra: Extra::new(),
        };
        let path = StateFile::TopicDeleted(id).path();
        self.claim
            .put(&path, super::encode(&path, &tombstone)?)
            .await
    }

    /// Marks a topic's ID file as deleted.
    pub(in crate::service::cluster) async fn mark_deleted(
        &self,
        name: &str,
        id: Uuid,
    ) -> Result<(), OwnedError> {
        let path = StateFile::TopicId(self.dir(name)).path();
        let tombstone = TopicIdFile::tombstone(id);
        self.files.replace(&self.claim, &path, &tombstone).await
    }

    /// Checks that this process is still the controller.
    pub(in crate::service::cluster) async fn check_ownership(&self) -> Result<(), OwnedError> {
        self.claim.check().await
    }

    /// Reads the assignment without a claim; `None` if it is missing or corrupt.
    pub(in crate::service::cluster) async fn read_assignment(
        &self,
    ) -> Result<Option<AssignmentFile>, VolumeError> {
        let path = StateFile::Assignment.path();
        let read = self.files.volume.read(&path, AssignmentFile::LEN_MAX);
        let bytes = match read.await {
            Ok(bytes) => bytes,
            Err(VolumeError::NotFound { .. }) => return Ok(None),
            Err(error) => return Err(error),
        };
        match format::decode(&bytes) {
            Ok(file) => Ok(Some(file)),
            Err(error) => {
                self.files
                    .report_corrupt(&path, error.to_string(), Some(bytes))
                    .await;
                Ok(None)
            }
        }
    }

    /// Replaces the assignment.
    pub(in crate::service::cluster) async fn write_assignment(
        &self,
        file: &AssignmentFile,
    ) -> Result<(), OwnedError> {
        let path = StateFile::Assignment.path();
        self.files.replace(&self.claim, &path, file).await
    }
}
