//! The in-memory registry of topics that handlers look up, kept in sync with the durable cluster
//! metadata (the catalogue): loading at startup, creation, updates and deletion.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::StreamExt;
use kafka_protocol::protocol::StrBytes;
use parking_lot::RwLock;
use store_adapter::compression::Compression;
use store_adapter::ids::{OwnerEpoch, ShardId};
use store_adapter::runtime::BoxFuture;
use uuid::Uuid;

use super::{Broker, CatalogueTopic, NoTopic, TopicError};
use crate::config::mirror;
use crate::config::topic_config::{self, Applied};
use crate::partition::validate::TopicRules;
use crate::partition::{AppendError, Lane, Partition};

/// The message for an invalid stored topic config.
pub(super) const INVALID_TOPIC_CONFIG: &str = "a stored topic config is invalid; retention and \
    compaction are paused for this topic until the config is corrected";

/// A topic to be created.
#[derive(Debug, Clone)]
pub struct NewTopic {
    /// Name.
    pub name: String,
    /// Partition count, at least 1.
    pub partitions: u32,
    /// Topic configs, by Kafka's names.
    pub configs: BTreeMap<String, String>,
}

/// A topic that is served.
#[derive(Debug)]
pub struct HostedTopic {
    /// Name.
    pub name: StrBytes,
    /// Topic id.
    pub id: Uuid,
    /// Configs that were set, by Kafka's names.
    pub configs: BTreeMap<String, String>,
    /// The validation, retention and compaction rules in effect.
    pub rules: TopicRules,
    /// The codec of its stored batches; `None` keeps the producer's.
    pub(crate) compression: Option<Compression>,
    /// Whether it mirrors a topic of another cluster. It then accepts only imported batches, and
    /// its log start offset follows the source's.
    pub(crate) is_mirror: bool,
    /// Errors of the stored configs that are invalid and not in effect.
    pub(super) config_errors: Vec<String>,
    /// Whether all dynamic broker configs are valid.
    defaults_valid: bool,
    /// All partitions, including those that are offline or led by another broker.
    pub partitions: Vec<Arc<Partition>>,
    /// The shard of each partition: the set of logs that it is stored and reassigned with.
    pub(super) shards: Vec<ShardId>,
}

impl HostedTopic {
    /// A partition by index, even if it is offline or led by another broker.
    pub fn any_partition(&self, index: i32) -> Option<&Arc<Partition>> {
        self.partitions.get(usize::try_from(index).ok()?)
    }

    /// A partition by index, or the reason it is unavailable; `None` if it does not exist.
    pub fn partition(&self, index: i32) -> Option<Result<Arc<Partition>, AppendError>> {
        let partition = self.any_partition(index)?;
        Some(
            match partition
                .unavailable()
                .or_else(|| partition.not_leader_error())
            {
                None => Ok(partition.clone()),
                Some(error) => Err(error),
            },
        )
    }

    /// Whether retention and compaction may delete records. An invalid config pauses both, because
    /// it may have been meant to keep the records.
    pub(super) fn may_delete_records(&self) -> bool {
        self.config_errors.is_empty() && self.defaults_valid && !self.is_mirror
    }

    pub(super) fn with_partitions(&self, partitions: Vec<Arc<Partition>>) -> Self {
        Self {
            name: self.name.clone(),
            configs: self.configs.clone(),
            rules: self.rules.clone(),
            config_errors: self.config_errors.clone(),
            shards: self.shards.clone(),
            partitions,
            ..*self
        }
    }

    /// Whether the configs and partition count match the catalogue's.
    fn is_up_to_date(&self, topic: &CatalogueTopic) -> bool {
        self.configs == topic.configs && self.partitions.len() == topic.partitions.len()
    }
}

#[derive(Debug, Default)]
struct Topics {
    by_name: BTreeMap<StrBytes, Arc<HostedTopic>>,
    by_id: BTreeMap<Uuid, Arc<HostedTopic>>,
}

/// The hosted topics and shards. Names are copied, so they never pin a request's buffer.
#[derive(Debug, Default)]
pub(super) struct Hosted {
    topics: RwLock<Topics>,
    /// The shards that this broker has opened, or has tried to, with the epochs of its ownership.
    pub(super) held: RwLock<BTreeMap<ShardId, OwnerEpoch>>,
    /// The controller epoch and version of the last fully applied assignment.
    pub(super) applied_version: parking_lot::Mutex<(u64, u64)>,
    pub(super) lanes: parking_lot::Mutex<BTreeMap<ShardId, Lane>>,
    /// Topic configs that were logged as having no effect.
    pub(super) warned: parking_lot::Mutex<BTreeSet<&'static str>>,
    /// Serializes changes to topics, configs and shard ownership.
    pub(super) changing: tokio::sync::Mutex<()>,
}

impl Hosted {
    /// Every partition, in order of topic names.
    pub(super) fn partitions(&self) -> Vec<Arc<Partition>> {
        let topics = self.topics.read();
        let topics = topics.by_name.values();
        topics
            .flat_map(|topic| topic.partitions.iter().cloned())
            .collect()
    }

    pub(super) fn shards(&self) -> BTreeMap<ShardId, OwnerEpoch> {
        self.held.read().clone()
    }

    pub(super) fn insert(&self, topic: HostedTopic) {
        let topic = Arc::new(topic);
        let mut topics = self.topics.write();
        topics.by_name.insert(topic.name.clone(), topic.clone());
        topics.by_id.insert(topic.id, topic);
    }

    fn remove(&self, id: Uuid) -> Option<Arc<HostedTopic>> {
        let mut topics = self.topics.write();
        let topic = topics.by_id.remove(&id)?;
        let name = topic.name.clone();
        if topics
            .by_name
            .get(&name)
            .is_some_and(|named| named.id == id)
        {
            topics.by_name.remove(&name);
        }
        Some(topic)
    }
}

impl Broker {
    /// A topic by name.
    pub fn topic_by_name(&self, name: &StrBytes) -> Option<Arc<HostedTopic>> {
        self.hosted.topics.read().by_name.get(name).cloned()
    }

    /// A topic by name. The error distinguishes an unknown topic from a corrupt one.
    pub fn find_topic(&self, name: &StrBytes) -> Result<Arc<HostedTopic>, NoTopic> {
        self.topic_by_name(name).ok_or_else(|| {
            if self.catalogue.is_damaged(name) {
                NoTopic::Damaged
            } else {
                NoTopic::Unknown
            }
        })
    }

    /// A topic by id.
    pub fn topic_by_id(&self, id: Uuid) -> Option<Arc<HostedTopic>> {
        self.hosted.topics.read().by_id.get(&id).cloned()
    }

    /// Every topic, in order of names.
    pub fn topics(&self) -> Vec<Arc<HostedTopic>> {
        self.hosted
            .topics
            .read()
            .by_name
            .values()
            .cloned()
            .collect()
    }

    /// Whether Kafka allows the name.
    pub fn valid_topic_name(&self, name: &str) -> bool {
        self.catalogue.valid_name(name)
    }

    /// Checks that a topic of this name could be created.
    ///
    /// # Errors
    /// If the name is invalid or the topic exists.
    pub(crate) fn check_topic_name(&self, name: &str) -> Result<(), TopicError> {
        self.catalogue.check(name, 1)
    }

    /// Creates and opens a topic, and returns its ID. With `validate_only`, returns `None`.
    pub async fn create_topic(
        self: &Arc<Self>,
        new: NewTopic,
        validate_only: bool,
    ) -> Result<Option<Uuid>, TopicError> {
        self.check_topic_configs(&new.configs)?;
        self.catalogue.check(&new.name, new.partitions)?;
        if validate_only {
            return Ok(None);
        }
        let _one_at_a_time = self.hosted.changing.lock().await;
        let topic = self
            .catalogue
            .create(&new.name, new.partitions, new.configs)
            .await?;
        let id = topic.id;
        self.host(topic).await;
        Ok(Some(id))
    }

    /// Auto-creates a topic. Succeeds if a concurrent request created it first.
    pub(crate) async fn auto_create(self: &Arc<Self>, name: &StrBytes) -> Result<(), TopicError> {
        let new = NewTopic {
            name: name.to_string(),
            partitions: self.config.num_partitions,
            configs: BTreeMap::new(),
        };
        match self.create_topic(new, false).await {
            Ok(_) => Ok(()),
            Err(TopicError::Exists(_)) if self.topic_by_name(name).is_some() => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Frees reserved space on a full disk, before a write that may lead to reclaiming more.
    pub(super) async fn release_reserve(&self) {
        if let Some(space) = &self.space {
            space.release_reserve_file().await;
        }
    }

    /// Deletes a topic: the tombstone is durable before the topic stops being served.
    pub(crate) async fn delete_topic(&self, id: Uuid) -> Result<(), TopicError> {
        self.release_reserve().await;
        let _one_at_a_time = self.hosted.changing.lock().await;
        self.catalogue.delete(id).await?;
        self.unhost(id).await;
        Ok(())
    }

    /// Stops serving a topic, and removes its records if it was deleted.
    async fn unhost(&self, id: Uuid) {
        let Some(topic) = self.hosted.remove(id) else {
            return;
        };
        for partition in &topic.partitions {
            partition.close(AppendError::NotLeader);
        }
        if !self.catalogue.is_deleted(id) {
            return;
        }
        if let Err(error) = self.store.delete(id).await {
            tracing::warn!(topic = %id, %error, "failed to remove a deleted topic's records");
        }
    }

    /// Applies catalogue changes until shutdown. Requests alone are not enough: one may be canceled
    /// before its change is applied here, or fail with an unknown outcome.
    pub(super) fn start_following(self: &Arc<Self>) {
        let broker = Arc::downgrade(self);
        let mut changes = self.catalogue.changes();
        let stopping = self.stopping.clone();
        let task: BoxFuture<'static, ()> = Box::pin(async move {
            loop {
                let changed = tokio::select! {
                    biased;
                    () = stopping.cancelled() => None,
                    changed = changes.next() => changed,
                };
                let (Some(()), Some(broker)) = (changed, broker.upgrade()) else {
                    return;
                };
                broker.follow_catalogue().await;
            }
        });
        drop(self.env.runtime.spawn("topics", task));
    }

    /// Brings features, configs, topics and shard ownership in line with the catalogue.
    pub(super) async fn follow_catalogue(self: &Arc<Self>) {
        self.follow_features();
        let _one_at_a_time = self.hosted.changing.lock().await;
        let version = self.catalogue.assignment_version();
        self.release_shards().await;
        self.follow_broker_configs().await;
        // In a cluster, close corrupt topics too: the assignment does not move their partitions
        // with their shards.
        let is_shared = self.cluster_link().is_some();
        for topic in self.topics() {
            let is_corrupt = is_shared && self.catalogue.is_damaged(&topic.name);
            if is_corrupt || self.catalogue.is_deleted(topic.id) {
                self.unhost(topic.id).await;
            }
        }
        for topic in self.catalogue.topics() {
            match self.topic_by_id(topic.id) {
                None => self.host(topic).await,
                Some(served) if served.is_up_to_date(&topic) => {}
                Some(_) => self.refresh(topic).await,
            }
        }
        self.acquire_shards().await;
        *self.hosted.applied_version.lock() = version;
    }

    /// Opens all partitions at startup in one call, so that their recovery shares reads and writes.
    pub(super) async fn host_catalogue(self: &Arc<Self>) {
        let topics = self.catalogue.topics();
        self.delete_leftovers(&topics).await;
        let made = topics.into_iter().map(|topic| {
            let partitions = self.unopened(&topic, 0);
            (topic, partitions)
        });
        let made: Vec<_> = made.collect();
        let all: Vec<_> = made.iter().flat_map(|(_, some)| some).cloned().collect();
        self.open(&all).await;
        for (topic, partitions) in made {
            self.serve(topic, partitions);
        }
    }

    /// Deletes logs that remain from deleted topics.
    pub(super) async fn delete_leftovers(&self, topics: &[CatalogueTopic]) {
        let Ok(logs) = self.store.list().await else {
            return;
        };
        let mut deleted: Vec<Uuid> = logs.iter().map(|log| log.id.topic).collect();
        deleted.dedup();
        deleted.retain(|id| {
            !topics.iter().any(|topic| topic.id == *id) && self.catalogue.is_deleted(*id)
        });
        for id in deleted {
            if let Err(error) = self.store.delete(id).await {
                tracing::warn!(topic = %id, %error, "failed to remove a deleted topic's records");
            }
        }
    }

    async fn host(&self, topic: CatalogueTopic) {
        let partitions = self.unopened(&topic, 0);
        self.open(&partitions).await;
        self.serve(topic, partitions);
    }

    /// Publishes a topic with its current configs and the given partitions.
    fn serve(&self, topic: CatalogueTopic, partitions: Vec<(Arc<Partition>, ShardId)>) {
        let defaults = self.topic_defaults();
        let Applied {
            rules,
            refused: config_errors,
        } = topic_config::applied(&defaults.rules, &topic.configs);
        for why in &config_errors {
            let topic = topic.name.as_str();
            tracing::error!(topic, why, "{INVALID_TOPIC_CONFIG}");
        }
        self.warn_of_no_effect(&topic);
        let compression = self.compression(&topic.configs);
        let (partitions, shards) = partitions.into_iter().unzip();
        self.hosted.insert(HostedTopic {
            name: StrBytes::from_string(topic.name),
            id: topic.id,
            is_mirror: mirror::is_mirror(&topic.configs),
            configs: topic.configs,
            rules,
            compression,
            config_errors,
            defaults_valid: defaults.config_errors.is_empty(),
            partitions,
            shards,
        });
    }

    /// Applies the catalogue's configs and new partitions to a hosted topic.
    pub(super) async fn refresh(&self, topic: CatalogueTopic) {
        let served = self.topic_by_id(topic.id);
        let mut partitions: Vec<_> = served.map_or_else(Vec::new, |served| {
            let partitions = served.partitions.iter().cloned();
            partitions.zip(served.shards.iter().copied()).collect()
        });
        let more = self.unopened(&topic, partitions.len());
        self.open(&more).await;
        partitions.extend(more);
        self.serve(topic, partitions);
    }
}
