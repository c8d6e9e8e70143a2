//! Confines a drill on a shared cluster: its clients may change only the topics, groups and
//! transactional IDs that did not exist when they first used them. The sandbox then *owns* those.

use std::cell::RefCell;
use std::collections::BTreeSet;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::CreateTopicsRequest;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use parking_lot::Mutex;
use tokio_util::task::TaskTracker;

use super::Proxy;
use super::faults::fence;
use super::request::{Action, Request};
use crate::client::error::{ClientError, check, check_with_message};
use crate::client::topics::{Cluster, str_bytes};
use crate::client::transactions::describe_request;
use crate::client::{Client, CoordinatorKey, groups};
use crate::handlers::shared::config_resource::TOPIC;
use crate::protocol::api::{ADD_PARTITIONS_BATCHED_FROM, ApiRequest as Api, api_name};
use crate::protocol::facts::TopicNames;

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

type Resource = (Kind, String);

/// What a drill has created.
#[derive(Debug)]
pub struct Sandbox {
    partitions: i32,
    owned: Mutex<BTreeSet<Resource>>,
    error: Mutex<Option<ClientError>>,
    /// The CreateTopics requests in flight.
    creations: TaskTracker,
}

/// What a request changes; `None` if it changes the cluster itself. A new API is rejected until it
/// is listed here.
fn changes(request: &Api, version: i16, names: &dyn TopicNames) -> Option<Vec<Resource>> {
    let topic = |name: &str| (Kind::Topic, name.to_owned());
    let group = |name: &str| (Kind::Group, name.to_owned());
    let configs = |kind, name: &str| (kind == TOPIC).then(|| topic(name));
    let ids = request
        .transactional_id()
        .map(|it| (Kind::TransactionalId, it.to_string()));
    let ids = ids.into_iter().chain(request.group().map(|it| group(it)));
    Some(match request {
        Api::AddPartitionsToTxn(_) if version >= ADD_PARTITIONS_BATCHED_FROM => return None,
        Api::Produce(_) | Api::AddPartitionsToTxn(_) => {
            let all = RefCell::new(ids.collect::<Vec<_>>());
            request.any_topic_name(names, &|name| {
                all.borrow_mut().push(topic(name));
                false
            });
            all.into_inner()
        }
        Api::InitProducerId(_)
        | Api::AddOffsetsToTxn(_)
        | Api::TxnOffsetCommit(_)
        | Api::EndTxn(_)
        | Api::JoinGroup(_)
        | Api::SyncGroup(_)
        | Api::Heartbeat(_)
        | Api::LeaveGroup(_)
        | Api::ConsumerGroupHeartbeat(_)
        | Api::ShareGroupHeartbeat(_)
        | Api::ShareFetch(_)
        | Api::ShareAcknowledge(_)
        | Api::OffsetCommit(_) => ids.collect(),
        Api::OffsetDelete(it) => vec![group(&it.group_id)],
        Api::DeleteGroups(it) => it.groups_names.iter().map(|it| group(it)).collect(),
        Api::DeleteRecords(it) => it.topics.iter().map(|it| topic(&it.name)).collect(),
        Api::CreatePartitions(it) => it.topics.iter().map(|it| topic(&it.name)).collect(),
        Api::DeleteTopics(it) => {
            let entries = it.topics.iter().map(|it| match &it.name {
                Some(name) if it.topic_id.is_nil() => topic(name),
                _ => topic(&names.topic_name(it.topic_id).unwrap_or_default()),
            });
            entries
                .chain(it.topic_names.iter().map(|it| topic(it)))
                .collect()
        }
        Api::AlterConfigs(it) => {
            return it
                .resources
                .iter()
                .map(|it| configs(it.resource_type, &it.resource_name))
                .collect();
        }
        Api::IncrementalAlterConfigs(it) => {
            return it
                .resources
                .iter()
                .map(|it| configs(it.resource_type, &it.resource_name))
                .collect();
        }
        Api::ApiVersions(_)
        | Api::Metadata(_)
        | Api::CreateTopics(_)
        | Api::Fetch(_)
        | Api::FindCoordinator(_)
        | Api::OffsetFetch(_)
        | Api::OffsetForLeaderEpoch(_) => Vec::new(),
        _ => {
            let name = api_name(request.key());
            (name.starts_with("List") || name.contains("Describe")).then(Vec::new)?
        }
    })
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
        // A list may omit a group, and a description takes a streams group for a missing one.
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

    pub(super) fn report(&self, error: ClientError) {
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
    async fn is_free(&self, proxy: &Proxy, resource: &Resource) -> Result<bool, ClientError> {
        Ok(!self.owns(resource.0, &resource.1)
            && is_unused(&mut proxy.own_client(), resource).await?)
    }

    pub(super) async fn confine(&self, proxy: &Proxy, request: Request) -> anyhow::Result<Request> {
        if request.action != Action::Relay {
            return Ok(request);
        }
        match self.admit(proxy, &request).await {
            Ok(()) => Ok(request),
            Err(error) => {
                self.report(error);
                request.reject(ResponseError::PolicyViolation)
            }
        }
    }

    async fn admit(&self, proxy: &Proxy, request: &Request) -> Result<(), ClientError> {
        let (key, version) = (request.head.key, request.head.version);
        let changed = request
            .body
            .as_ref()
            .and_then(|it| changes(it, version, &proxy.topology));
        let forbidden = || {
            ClientError::Usage(format!(
                "the application sent {} v{version}, which could change what existed before",
                api_name(key)
            ))
        };
        for resource in changed.ok_or_else(forbidden)? {
            if !self.is_free(proxy, &resource).await? {
                // Another connection may just have created it.
                self.creations.wait().await;
                self.require(resource.0, &resource.1)?;
            } else if resource.0 != Kind::Topic {
                // Groups and transactional IDs begin to exist when they are used.
                self.owned.lock().insert(resource);
            }
        }
        // Neither request changes a topic that exists.
        match &request.body {
            Some(Api::CreateTopics(it)) if !it.validate_only => {
                for topic in &it.topics {
                    self.claim_topic(proxy, topic.clone(), true).await?;
                }
            }
            Some(Api::Metadata(it)) if it.allow_auto_topic_creation => {
                for topic in it.topics.as_deref().unwrap_or_default() {
                    let name = topic.name.clone().unwrap_or_default();
                    self.claim_topic(proxy, self.default_topic().with_name(name), false)
                        .await?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// A topic as the drill's own broker creates it, whatever the cluster's defaults.
    fn default_topic(&self) -> CreatableTopic {
        let retention = CreatableTopicConfig::default()
            .with_name(str_bytes("retention.ms"))
            .with_value(Some(str_bytes("-1")));
        CreatableTopic::default()
            .with_num_partitions(self.partitions)
            .with_replication_factor(-1)
            .with_configs(vec![retention])
    }

    /// Owns a topic if the controller creates it, or would. A broker's metadata may be out of date.
    async fn claim_topic(
        &self,
        proxy: &Proxy,
        topic: CreatableTopic,
        validate_only: bool,
    ) -> Result<(), ClientError> {
        let resource = (Kind::Topic, topic.name.to_string());
        if !self.is_free(proxy, &resource).await? {
            return Ok(());
        }
        let request = CreateTopicsRequest::default()
            .with_topics(vec![topic])
            .with_validate_only(validate_only);
        let _creating = self.creations.token();
        let response = proxy.own_client().call(None, |_| request).await;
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
