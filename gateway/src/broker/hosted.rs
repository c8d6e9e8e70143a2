//! The in-memory registry of topics that handlers look up, kept in sync with the durable cluster
//! metadata (the catalogue): loading at startup, creation, updates and deletion.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coordinator::service::cluster::PARTITIONS_MAX;
use futures_util::StreamExt;
use futures_util::future::join_all;
use kafka_protocol::protocol::StrBytes;
use parking_lot::RwLock;
use store_adapter::compression::Compression;
use store_adapter::ids::{OwnerEpoch, ShardId};
use store_adapter::runtime::BoxFuture;
use store_adapter::store::distance::Replication;
use uuid::Uuid;

use super::{Broker, CatalogueTopic, TopicError, TopicLookupError};
use crate::config::mirror;
use crate::config::topic_config::{self, ResolvedRules};
use crate::partition::validate::TopicRules;
use crate::partition::{AppendError, CompletionQueue, Partition};
use crate::protocol::facts::TopicNames;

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
                .storage_error()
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
pub(super) struct TopicRegistry {
    topics: RwLock<Topics>,
    /// The shards that this broker has opened, or has tried to, with the epochs of its ownership.
    pub(super) shard_epochs: RwLock<BTreeMap<ShardId, OwnerEpoch>>,
    /// The shards that a takeover is opening.
    pub(super) opening_shards: parking_lot::Mutex<BTreeSet<ShardId>>,
    /// The controller epoch and version of the last fully applied assignment.
    pub(super) applied_version: parking_lot::Mutex<(u64, u64)>,
    /// For each shard, the queue whose task applies the results of writes in order.
    pub(super) completion_queues: parking_lot::Mutex<BTreeMap<ShardId, CompletionQueue>>,
    /// Topic configs that were logged as having no effect.
    pub(super) warned_configs: parking_lot::Mutex<BTreeSet<&'static str>>,
    /// Why archiving does not work as configured.
    pub(super) archive_problem: parking_lot::Mutex<Option<String>>,
    /// Why the archive's catalog is out of date.
    pub(super) catalog_problem: parking_lot::Mutex<Option<String>>,
    /// What the store's database waited for at the last check.
    pub(super) replication: parking_lot::Mutex<Option<Replication>>,
    /// Serializes changes to topics, configs and shard ownership.
    pub(super) change_lock: tokio::sync::Mutex<()>,
}

impl TopicRegistry {
    /// Every partition, in order of topic names.
    pub(super) fn partitions(&self) -> Vec<Arc<Partition>> {
        let topics = self.topics.read();
        let topics = topics.by_name.values();
        topics
            .flat_map(|topic| topic.partitions.iter().cloned())
            .collect()
    }

    pub(super) fn shards(&self) -> BTreeMap<ShardId, OwnerEpoch> {
        self.shard_epochs.read().clone()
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

impl TopicNames for Broker {
    fn topic_name(&self, id: Uuid) -> Option<StrBytes> {
        Some(self.listed_topic_by_id(id)?.name())
    }
}

impl Broker {
    /// A topic by name.
    pub fn topic_by_name(&self, name: &StrBytes) -> Option<Arc<HostedTopic>> {
        self.registry.topics.read().by_name.get(name).cloned()
    }

    /// A topic by name. The error distinguishes an unknown topic from a corrupt one.
    pub fn find_topic(&self, name: &StrBytes) -> Result<Arc<HostedTopic>, TopicLookupError> {
        self.topic_by_name(name).ok_or_else(|| {
            if self.catalogue.is_damaged(name) {
                TopicLookupError::Damaged
            } else {
                TopicLookupError::Unknown
            }
        })
    }

    /// A topic by id.
    pub fn topic_by_id(&self, id: Uuid) -> Option<Arc<HostedTopic>> {
        self.registry.topics.read().by_id.get(&id).cloned()
    }

    /// Every topic, in order of names.
    pub fn topics(&self) -> Vec<Arc<HostedTopic>> {
        self.registry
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
        self.check_topic(&new)?;
        if validate_only {
            return Ok(None);
        }
        self.create_topics(vec![new]).await.pop().transpose()
    }

    pub(crate) fn check_topic(&self, new: &NewTopic) -> Result<(), TopicError> {
        self.check_topic_configs(&new.configs)?;
        self.catalogue.check(&new.name, new.partitions)
    }

    /// Creates and opens checked topics, many at a time, and returns the outcome for each.
    pub(crate) async fn create_topics(&self, new: Vec<NewTopic>) -> Vec<Result<Uuid, TopicError>> {
        let mut ids = Vec::new();
        for chunk in new.chunks(self.concurrency()) {
            let _one_at_a_time = self.registry.change_lock.lock().await;
            let created = join_all(chunk.iter().map(|it| {
                self.catalogue
                    .create(&it.name, it.partitions, it.configs.clone())
            }))
            .await;
            ids.extend(
                created
                    .iter()
                    .map(|it| it.as_ref().map(|topic| topic.id).map_err(Clone::clone)),
            );
            self.open_topics(created.into_iter().flatten().collect())
                .await;
        }
        self.warn_of_partition_limit();
        ids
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
            Err(error @ TopicError::Exists(_)) => {
                // The other request holds the lock until it has opened the topic.
                drop(self.registry.change_lock.lock().await);
                self.topic_by_name(name).map(drop).ok_or(error)
            }
            Err(error) => Err(error),
        }
    }

    /// Frees reserved space on a full disk, before a write that may lead to reclaiming more.
    pub(super) async fn release_disk_reserve(&self) {
        if let Some(space) = &self.space {
            space.release_reserve_file().await;
        }
    }

    /// Deletes a topic: the tombstone is durable before the topic stops being served.
    pub(crate) async fn delete_topic(&self, id: Uuid) -> Result<(), TopicError> {
        self.release_disk_reserve().await;
        let _one_at_a_time = self.registry.change_lock.lock().await;
        self.catalogue.delete(id).await?;
        self.close_topic(id).await;
        Ok(())
    }

    /// Stops serving a topic, and removes its records if it was deleted.
    async fn close_topic(&self, id: Uuid) {
        let Some(topic) = self.registry.remove(id) else {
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
    pub(super) fn start_catalogue_sync(self: &Arc<Self>) {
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
                broker.sync_with_catalogue().await;
            }
        });
        drop(self.env.runtime.spawn("topics", task));
    }

    /// Brings features, configs, topics and shard ownership in line with the catalogue.
    pub(super) async fn sync_with_catalogue(self: &Arc<Self>) {
        self.apply_features();
        let _one_at_a_time = self.registry.change_lock.lock().await;
        let version = self.catalogue.assignment_version();
        self.release_shards().await;
        self.apply_broker_configs().await;
        // In a cluster, close corrupt topics too: the assignment does not move their partitions
        // with their shards.
        let is_shared = self.cluster_link().is_some();
        let topics = self.catalogue.topics().into_iter();
        let existing: BTreeSet<Uuid> = topics.map(|topic| topic.id).collect();
        for topic in self.topics() {
            let must_close = if self.catalogue.is_damaged(&topic.name) {
                is_shared
            } else {
                // A tombstone may have expired while this broker was paused.
                !existing.contains(&topic.id)
            };
            if must_close || self.catalogue.is_deleted(topic.id) {
                self.close_topic(topic.id).await;
            }
        }
        let mut new_topics = Vec::new();
        for topic in self.catalogue.topics() {
            match self.topic_by_id(topic.id) {
                None => new_topics.push(topic),
                Some(current) if current.is_up_to_date(&topic) => {}
                Some(_) => self.refresh_topic(topic).await,
            }
        }
        self.open_topics(new_topics).await;
        self.follow_moves().await;
        self.acquire_shards().await;
        *self.registry.applied_version.lock() = version;
    }

    pub(super) async fn open_all_topics(self: &Arc<Self>) {
        let topics = self.catalogue.topics();
        self.remove_deleted_logs(&topics).await;
        self.open_topics(topics).await;
        self.warn_of_partition_limit();
    }

    /// Opens all partitions in one call, so that their recovery shares reads and writes.
    async fn open_topics(&self, topics: Vec<CatalogueTopic>) {
        if topics.is_empty() {
            return;
        }
        let new_topics = topics.into_iter().map(|topic| {
            let partitions = self.new_partitions(&topic, 0);
            (topic, partitions)
        });
        let new_topics: Vec<_> = new_topics.collect();
        let all: Vec<_> = new_topics
            .iter()
            .flat_map(|(_, partitions)| partitions)
            .cloned()
            .collect();
        self.open_partitions(&all).await;
        for (topic, partitions) in new_topics {
            self.publish_topic(topic, partitions);
        }
    }

    /// Deletes logs that remain from deleted topics.
    pub(super) async fn remove_deleted_logs(&self, topics: &[CatalogueTopic]) {
        let Ok(logs) = self.store.list().await else {
            return;
        };
        let mut deleted: Vec<Uuid> = logs.iter().map(|log| log.id.topic).collect();
        deleted.dedup();
        deleted.retain(|id| {
            self.catalogue.is_deleted(*id) && !topics.iter().any(|topic| topic.id == *id)
        });
        for id in deleted {
            if let Err(error) = self.store.delete(id).await {
                tracing::warn!(topic = %id, %error, "failed to remove a deleted topic's records");
            }
        }
    }

    fn warn_of_partition_limit(&self) {
        let topics = self.registry.topics.read();
        let partitions: usize = topics.by_id.values().map(|it| it.partitions.len()).sum();
        if partitions >= PARTITIONS_MAX / 4 * 3 {
            tracing::warn!(
                partitions,
                limit = PARTITIONS_MAX,
                "the cluster is close to its limit of partitions"
            );
        }
    }

    /// Publishes a topic with its current configs and the given partitions.
    fn publish_topic(&self, topic: CatalogueTopic, partitions: Vec<(Arc<Partition>, ShardId)>) {
        let defaults = self.topic_defaults();
        let ResolvedRules {
            rules,
            refused: config_errors,
        } = topic_config::resolve(&defaults.rules, &topic.configs);
        for reason in &config_errors {
            let topic = topic.name.as_str();
            tracing::error!(topic, why = reason, "{INVALID_TOPIC_CONFIG}");
        }
        self.warn_of_no_effect(&topic);
        let compression = self.compression(&topic.configs);
        let (partitions, shards) = partitions.into_iter().unzip();
        self.registry.insert(HostedTopic {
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
    pub(super) async fn refresh_topic(&self, topic: CatalogueTopic) {
        let current = self.topic_by_id(topic.id);
        let mut partitions: Vec<_> = current.map_or_else(Vec::new, |current| {
            let partitions = current.partitions.iter().cloned();
            partitions.zip(current.shards.iter().copied()).collect()
        });
        let new_partitions = self.new_partitions(&topic, partitions.len());
        self.open_partitions(&new_partitions).await;
        partitions.extend(new_partitions);
        self.publish_topic(topic, partitions);
    }
}
