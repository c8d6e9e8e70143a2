//! The controller's creation, alteration and deletion of topics.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use store_adapter::ids::{BrokerId, ShardId};
use store_adapter::volume::owned::OwnedError;
use uuid::Uuid;

use super::balance;
use super::candidates::Candidates;
use super::controller::Controller;
use super::error::{TopicError, topic_error};
use super::placement;
use super::topic_limits::{NewTopic, check_added_partitions, check_configs, check_new};
use crate::service::metadata::topic_name;
use crate::service::metadata::view::Topic;
use crate::volume::format::{Locations, MOVES_VERSION};

impl Controller {
    /// Creates topics concurrently. They are not visible before [`Controller::commit`].
    pub(super) async fn create_all(
        &mut self,
        new: Vec<NewTopic>,
    ) -> Vec<Result<Arc<Topic>, TopicError>> {
        let mut outcomes: Vec<_> = new.into_iter().map(|it| self.reserve(it)).collect();
        let (reserved, unmoved) = (outcomes.iter().flatten(), Locations::new());
        let writes = reserved.map(|it| self.files.create(it, &unmoved));
        let mut written = join_all(writes).await.into_iter();
        for outcome in &mut outcomes {
            let Ok(topic) = outcome.clone() else { continue };
            if let Some(Err(error)) = written.next() {
                self.topics.remove(&topic);
                self.uncertain_topics.insert(topic.name.to_string());
                *outcome = Err(topic_error(error, &topic.name));
            } else {
                let (id, partitions) = (topic.id, topic.partitions());
                tracing::info!(topic = &*topic.name, %id, partitions, "created topic");
                self.dirty = true;
            }
        }
        outcomes
    }

    /// Adds a topic in memory, so that the next is checked and placed with it in mind.
    fn reserve(&mut self, new: NewTopic) -> Result<Arc<Topic>, TopicError> {
        self.check_new(&new)?;
        let mut topic = Topic {
            id: self.new_topic_id(),
            name: new.name.as_str().into(),
            shards: Vec::new(),
            configs: new.configs,
        };
        topic.shards = self.choose_shards(&topic, new.partitions);
        let topic = Arc::new(topic);
        self.files.dirs.reserve(&new.name);
        self.topics.insert(topic.clone());
        Ok(topic)
    }

    fn check_new(&self, new: &NewTopic) -> Result<(), TopicError> {
        self.check_may_change()?;
        topic_name::validate(&new.name)?;
        if self.uncertain_topics.contains(&new.name) {
            let reason = "the outcome of an earlier change is still unknown".to_owned();
            return Err(TopicError::Unavailable(reason));
        }
        check_new(&self.topics, &new.name, new.partitions)?;
        check_configs(&new.configs)
    }

    /// Rejects topic changes if the assignment is managed externally.
    pub(super) fn check_may_change(&self) -> Result<(), TopicError> {
        if self.externally_assigned {
            let reason = "topics are managed by another controller".to_owned();
            return Err(TopicError::Unavailable(reason));
        }
        Ok(())
    }

    /// Looks up a topic to change. Fails if the outcome of its last change is unknown.
    pub(super) fn topic_to_change(&self, id: Uuid) -> Result<Arc<Topic>, TopicError> {
        self.check_may_change()?;
        let topic = self.topics.by_id(id).ok_or(TopicError::UnknownId { id })?;
        if self.uncertain_topics.contains(&*topic.name) {
            let reason = "the outcome of an earlier change is still unknown".to_owned();
            return Err(TopicError::Unavailable(reason));
        }
        Ok(topic.clone())
    }

    /// Replaces a topic's configs. They are not visible before [`Controller::commit`].
    pub(super) async fn alter_configs(
        &mut self,
        id: Uuid,
        configs: BTreeMap<String, String>,
    ) -> Result<Arc<Topic>, TopicError> {
        let old = self.topic_to_change(id)?;
        check_configs(&configs)?;
        let outcome = self.files.replace_configs(&old.name, &configs).await;
        let topic = Topic {
            configs,
            ..(*old).clone()
        };
        self.apply_write_outcome(topic, outcome)
    }

    /// Adds partitions to a topic. They are not visible before [`Controller::commit`].
    pub(super) async fn add_partitions(
        &mut self,
        id: Uuid,
        total: u32,
    ) -> Result<Arc<Topic>, TopicError> {
        let old = self.topic_to_change(id)?;
        check_added_partitions(&self.topics, id, total)?;
        let shards = self.choose_shards(&old, total);
        let locations = self.topics.locations_of(id);
        let outcome = self
            .files
            .replace_shards(&old.name, &shards, &locations)
            .await;
        let topic = Topic {
            shards,
            ..(*old).clone()
        };
        self.apply_write_outcome(topic, outcome)
    }

    /// Applies a successful write to the in-memory state, or marks the topic as uncertain.
    pub(super) fn apply_write_outcome(
        &mut self,
        topic: Topic,
        outcome: Result<(), OwnedError>,
    ) -> Result<Arc<Topic>, TopicError> {
        if let Err(error) = outcome {
            self.uncertain_topics.insert(topic.name.to_string());
            return Err(topic_error(error, &topic.name));
        }
        let topic = Arc::new(topic);
        self.topics.insert(topic.clone());
        self.dirty = true;
        Ok(topic)
    }

    /// Generates an unused topic ID. As in Kafka, its base64url form never begins with `-`, which
    /// encodes 62 in the first six bits.
    fn new_topic_id(&self) -> Uuid {
        loop {
            let id = self.env.uuid();
            let dash = id.as_bytes()[0] >> 2 == 62;
            let taken = self.topics.by_id(id).is_some() || self.topics.is_deleted(id);
            if !dash && !taken {
                return id;
            }
        }
    }

    fn choose_shards(&self, topic: &Topic, total: u32) -> Vec<ShardId> {
        let owners = self.last_assignment.iter().flat_map(|file| &file.shards);
        let owners: Vec<BrokerId> = owners.map(|shard| shard.broker).collect();
        let mut shards = topic.shards.clone();
        if let Some(file) = self.last_assignment.as_ref().filter(|_| self.is_shared()) {
            let layout = Candidates::new(&file.brokers, &file.shards, &self.members).layout;
            let weights = self.topics.partitions_by_shard(owners.len());
            // Shards that a rebalance has emptied stay empty.
            let quota = (self.cluster.version >= MOVES_VERSION)
                .then(|| placement::shards_per_broker(&self.members));
            balance::spread_partitions(&owners, &weights, quota, &layout, &mut shards, total);
        }
        balance::rotate_partitions(topic.id, owners.len(), &mut shards, total);
        shards
    }

    /// Deletes a topic. It stays visible until [`Controller::commit`].
    pub(super) async fn delete(&mut self, id: Uuid) -> Result<(), TopicError> {
        let topic = self.topic_to_change(id)?;
        let name = topic.name.to_string();
        if let Err(error) = self.files.write_tombstone(id, &name).await {
            self.uncertain_topics.insert(name.clone());
            return Err(topic_error(error, &name));
        }
        self.topics.set_deleted(id);
        tracing::info!(topic = name, %id, "deleted topic");
        self.topics.remove(&topic);
        self.cleanup.schedule(&self.files, &name);
        self.dirty = true;
        if let Err(error) = self.files.mark_deleted(&name, id).await {
            // The deletion is already committed. Reloading the topic retries this step.
            tracing::debug!(
                %error,
                topic = name,
                "failed to mark the topic directory as deleted; will retry"
            );
            self.uncertain_topics.insert(name);
        }
        Ok(())
    }
}
