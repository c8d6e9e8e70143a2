//! The attributes of a request that fault rules match on.

use kafka_protocol::messages::{ApiKey, TopicName};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use crate::broker::Broker;
use crate::layers::request::DecodedRequest;
use crate::protocol::api::ApiRequest;

/// The APIs by which a producer takes part in a transaction.
pub(super) const TRANSACTIONAL: &[ApiKey] = &[
    ApiKey::Produce,
    ApiKey::AddPartitionsToTxn,
    ApiKey::AddOffsetsToTxn,
    ApiKey::TxnOffsetCommit,
    ApiKey::EndTxn,
];

/// The APIs to which a loading coordinator responds with `COORDINATOR_LOAD_IN_PROGRESS (14)`.
pub(super) const COORDINATED: &[ApiKey] = &[
    ApiKey::InitProducerId,
    ApiKey::AddPartitionsToTxn,
    ApiKey::AddOffsetsToTxn,
    ApiKey::TxnOffsetCommit,
    ApiKey::EndTxn,
    ApiKey::OffsetCommit,
    ApiKey::OffsetFetch,
    ApiKey::JoinGroup,
];

/// The transactional ID or group ID that selects a request's coordinator.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CoordinatorKey {
    Transaction(String),
    Group(String),
}

pub(super) struct Subject<'a> {
    broker: &'a Broker,
    request: &'a ApiRequest,
    pub(super) key: i16,
    pub(super) client_id: Option<&'a str>,
    software: Option<&'a (StrBytes, StrBytes)>,
    pub(super) transactional_id: Option<&'a str>,
    pub(super) group: Option<&'a str>,
}

impl<'a> Subject<'a> {
    pub(super) fn of(broker: &'a Broker, decoded: &'a DecodedRequest) -> Self {
        let request = &decoded.request;
        let transactional_id = match request {
            ApiRequest::Produce(it) => it.transactional_id.as_ref(),
            ApiRequest::InitProducerId(it) => it.transactional_id.as_ref(),
            ApiRequest::AddPartitionsToTxn(it) => Some(&it.v3_and_below_transactional_id),
            ApiRequest::AddOffsetsToTxn(it) => Some(&it.transactional_id),
            ApiRequest::TxnOffsetCommit(it) => Some(&it.transactional_id),
            ApiRequest::EndTxn(it) => Some(&it.transactional_id),
            _ => None,
        };
        let group = match request {
            ApiRequest::AddOffsetsToTxn(it) => Some(&it.group_id),
            ApiRequest::TxnOffsetCommit(it) => Some(&it.group_id),
            ApiRequest::OffsetCommit(it) => Some(&it.group_id),
            ApiRequest::OffsetFetch(it) => Some(
                it.groups
                    .first()
                    .map_or(&it.group_id, |group| &group.group_id),
            ),
            ApiRequest::JoinGroup(it) => Some(&it.group_id),
            ApiRequest::SyncGroup(it) => Some(&it.group_id),
            ApiRequest::Heartbeat(it) => Some(&it.group_id),
            ApiRequest::LeaveGroup(it) => Some(&it.group_id),
            ApiRequest::ConsumerGroupHeartbeat(it) => Some(&it.group_id),
            _ => None,
        };
        Self {
            broker,
            request,
            key: request.key(),
            client_id: decoded.context.client_id.as_deref(),
            software: decoded.context.connection.software.get(),
            transactional_id: transactional_id.map(|id| id.as_str()),
            group: group.map(|id| id.as_str()),
        }
    }

    pub(super) fn api(&self) -> String {
        ApiKey::try_from(self.key).map_or_else(|()| String::new(), |api| format!("{api:?}"))
    }

    /// The name and version of the client's software, if it has sent them.
    pub(super) fn software(&self) -> Option<String> {
        let (name, version) = self.software?;
        Some(format!("{name} {version}"))
    }

    pub(super) fn coordinator_key(&self) -> Option<CoordinatorKey> {
        COORDINATED.iter().find(|api| **api as i16 == self.key)?;
        match (self.request, self.group) {
            (ApiRequest::AddOffsetsToTxn(_), _) | (_, None) => Some(CoordinatorKey::Transaction(
                self.transactional_id?.to_owned(),
            )),
            (_, Some(group)) => Some(CoordinatorKey::Group(group.to_owned())),
        }
    }

    pub(super) fn names_topic(&self, topic: &str) -> bool {
        let is = |name: &TopicName| name.as_str() == topic;
        let has_id = |id: Uuid| {
            self.broker
                .topic_by_id(id)
                .is_some_and(|it| &*it.name == topic)
        };
        match self.request {
            ApiRequest::Produce(it) => it
                .topic_data
                .iter()
                .any(|it| is(&it.name) || has_id(it.topic_id)),
            ApiRequest::Fetch(it) => it
                .topics
                .iter()
                .any(|it| is(&it.topic) || has_id(it.topic_id)),
            ApiRequest::ListOffsets(it) => it.topics.iter().any(|it| is(&it.name)),
            ApiRequest::Metadata(it) => it.topics.iter().flatten().flat_map(|it| &it.name).any(is),
            ApiRequest::AddPartitionsToTxn(it) => {
                it.v3_and_below_topics.iter().any(|it| is(&it.name))
            }
            ApiRequest::OffsetCommit(it) => it.topics.iter().any(|it| is(&it.name)),
            ApiRequest::TxnOffsetCommit(it) => it.topics.iter().any(|it| is(&it.name)),
            _ => false,
        }
    }
}
