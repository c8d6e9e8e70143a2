//! Confines a drill on a shared cluster: its clients may change only the topics, groups and
//! transactional IDs that did not exist when they first used them. The sandbox then *owns* those.

use std::collections::BTreeSet;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::CreateTopicsRequest;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use parking_lot::Mutex;
use tokio_util::task::TaskTracker;

use crate::error::{ClientError, check, check_with_message};
use crate::topics::{Cluster, str_bytes};
use crate::transactions::{describe_request, fence};
use crate::{Client, CoordinatorKey, groups};

/// Kafka cannot delete a transactional ID. This unusual timeout marks one that a drill has left.
const RELEASED_TIMEOUT_MS: i32 = 4_091;

/// A type of resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the variants are Kafka's terms")]
pub enum Kind {
    #[error("transactional id")]
    TransactionalId,
    #[error("group")]
    Group,
    #[error("topic")]
    Topic,
}

pub type Resource = (Kind, String);

/// What a drill has created.
#[derive(Debug)]
pub struct Sandbox {
    partitions: i32,
    owned: Mutex<BTreeSet<Resource>>,
    error: Mutex<Option<ClientError>>,
    /// The CreateTopics requests in flight.
    creations: TaskTracker,
}

async fn is_unused(client: &mut Client, (kind, name): &Resource) -> Result<bool, ClientError> {
    let context = || format!("failed to check whether the {kind} {name} exists");
    match kind {
        // The empty name stands for an unknown topic ID.
        Kind::Topic if name.is_empty() || name.starts_with("__") => Ok(false),
        Kind::Topic => {
            let cluster = Cluster::load(client, Some(std::slice::from_ref(name)), false).await?;
            match cluster.topics.get(name).map_or(0, |it| it.code) {
                code if code == ResponseError::UnknownTopicOrPartition.code() => Ok(true),
                code => check(code, context).map(|()| false),
            }
        }
        // A list may omit a group, and a description takes an unknown type for a missing group.
        Kind::Group => Ok(
            groups::describe(client, name).await?.group_state.as_str() == "Dead"
                && groups::list(client, &[], &[])
                    .await?
                    .iter()
                    .all(|it| it.group != *name),
        ),
        Kind::TransactionalId => {
            let response = client.call_coordinator(
                CoordinatorKey::Transaction(name),
                |_| describe_request(&[name]),
                |it| it.transaction_states.first().map_or(0, |it| it.error_code),
            );
            let state = response.await?.transaction_states.pop().unwrap_or_default();
            if state.error_code == ResponseError::TransactionalIdNotFound.code() {
                return Ok(true);
            }
            check(state.error_code, context)?;
            Ok(state.transaction_timeout_ms == RELEASED_TIMEOUT_MS
                && state.transaction_state.as_str() == "Empty")
        }
    }
}

impl Sandbox {
    /// Topics that are created on first use get this many partitions.
    pub fn new(partitions: i32) -> Self {
        let creations = TaskTracker::new();
        // Only then does `wait` return whenever none is in flight.
        creations.close();
        Self {
            partitions,
            owned: Mutex::default(),
            error: Mutex::default(),
            creations,
        }
    }

    /// Whether the drill has created this resource.
    pub fn owns(&self, kind: Kind, name: &str) -> bool {
        self.owned.lock().contains(&(kind, name.to_owned()))
    }

    /// What the drill has created, in the order in which it can be removed.
    pub fn owned(&self) -> BTreeSet<Resource> {
        self.owned.lock().clone()
    }

    /// Gives up a resource that has been removed.
    pub fn disown(&self, resource: &Resource) {
        self.owned.lock().remove(resource);
    }

    /// Aborts the open transaction of an owned ID, and lets later drills use the ID.
    pub async fn release(client: &mut Client, transactional_id: &str) -> Result<(), ClientError> {
        fence(client, transactional_id, RELEASED_TIMEOUT_MS).await
    }

    /// Fails if a request was rejected or a fault had no effect, which invalidates the drill.
    pub fn check(&self) -> Result<(), ClientError> {
        self.error.lock().clone().map_or(Ok(()), Err)
    }

    pub fn report(&self, error: ClientError) {
        self.error.lock().get_or_insert(error);
    }

    /// Fails unless the drill has created this resource.
    pub fn require(&self, kind: Kind, name: &str) -> Result<(), ClientError> {
        self.owns(kind, name).then_some(()).ok_or_else(|| {
            ClientError::Usage(format!(
                "the {kind} {name} existed before the drill, which may not change it; use another \
                 name or another cluster"
            ))
        })
    }

    /// Whether a resource neither exists nor is owned yet.
    async fn is_free(&self, client: &mut Client, resource: &Resource) -> Result<bool, ClientError> {
        Ok(!self.owns(resource.0, &resource.1) && is_unused(client, resource).await?)
    }

    /// Fails unless the drill may change this resource.
    pub async fn admit(&self, client: &mut Client, resource: Resource) -> Result<(), ClientError> {
        if !self.is_free(client, &resource).await? {
            // Another connection may just have created it.
            self.creations.wait().await;
            self.require(resource.0, &resource.1)?;
        } else if resource.0 != Kind::Topic {
            // Groups and transactional IDs begin to exist when they are used.
            self.owned.lock().insert(resource);
        }
        Ok(())
    }

    /// A topic as the drill's own broker creates it, whatever the cluster's defaults.
    pub fn default_topic(&self) -> CreatableTopic {
        let retention = CreatableTopicConfig::default()
            .with_name(str_bytes("retention.ms"))
            .with_value(Some(str_bytes("-1")));
        CreatableTopic::default()
            .with_num_partitions(self.partitions)
            .with_replication_factor(-1)
            .with_configs(vec![retention])
    }

    /// Owns a topic if the controller creates it, or would. A broker's metadata may be out of date.
    pub async fn claim_topic(
        &self,
        client: &mut Client,
        topic: CreatableTopic,
        validate_only: bool,
    ) -> Result<(), ClientError> {
        let resource = (Kind::Topic, topic.name.to_string());
        if !self.is_free(client, &resource).await? {
            return Ok(());
        }
        let request = CreateTopicsRequest::default()
            .with_topics(vec![topic])
            .with_validate_only(validate_only);
        let _creating = self.creations.token();
        let response = client.call(None, |_| request).await;
        for it in response?.topics {
            if it.error_code != ResponseError::TopicAlreadyExists.code() {
                let context = || format!("failed to create the topic {}", resource.1);
                check_with_message(it.error_code, it.error_message.as_ref(), context)?;
                self.owned.lock().insert(resource.clone());
            }
        }
        Ok(())
    }
}
