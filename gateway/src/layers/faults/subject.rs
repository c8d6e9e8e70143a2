//! The attributes of a request that fault injection rules match on.

use kafka_protocol::messages::ApiKey;
use kafka_protocol::protocol::StrBytes;

use crate::protocol::api::AnyRequest;
use crate::protocol::facts::TopicNames;

/// The APIs by which a producer takes part in a transaction.
pub(super) const TXN_APIS: &[ApiKey] = &[
    ApiKey::Produce,
    ApiKey::AddPartitionsToTxn,
    ApiKey::AddOffsetsToTxn,
    ApiKey::TxnOffsetCommit,
    ApiKey::EndTxn,
];

/// The APIs to which a loading coordinator responds with `COORDINATOR_LOAD_IN_PROGRESS (14)`.
pub(super) const COORDINATOR_APIS: &[ApiKey] = &[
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

pub(crate) struct RequestAttributes<'a> {
    topic_names: &'a dyn TopicNames,
    request: &'a AnyRequest,
    pub(super) key: i16,
    pub(super) client_id: Option<&'a str>,
    software: Option<&'a (StrBytes, StrBytes)>,
    pub(super) transactional_id: Option<&'a str>,
    pub(super) group: Option<&'a str>,
}

impl<'a> RequestAttributes<'a> {
    pub(crate) fn new(
        request: &'a AnyRequest,
        client_id: Option<&'a str>,
        software: Option<&'a (StrBytes, StrBytes)>,
        topic_names: &'a dyn TopicNames,
    ) -> Self {
        Self {
            topic_names,
            request,
            key: request.key(),
            client_id,
            software,
            transactional_id: request.transactional_id().map(|id| id.as_str()),
            group: request.group().map(|id| id.as_str()),
        }
    }

    /// The name and version of the client's software, if it has sent them.
    pub(super) fn software(&self) -> Option<String> {
        let (name, version) = self.software?;
        Some(format!("{name} {version}"))
    }

    pub(super) fn coordinator_key(&self) -> Option<CoordinatorKey> {
        COORDINATOR_APIS
            .iter()
            .find(|api| **api as i16 == self.key)?;
        match (self.request, self.group) {
            // AddOffsetsToTxn names a group, but goes to the transaction coordinator.
            (AnyRequest::AddOffsetsToTxn(_), _) | (_, None) => Some(CoordinatorKey::Transaction(
                self.transactional_id?.to_owned(),
            )),
            (_, Some(group)) => Some(CoordinatorKey::Group(group.to_owned())),
        }
    }

    pub(super) fn names_topic(&self, topic: &str) -> bool {
        self.request
            .any_topic_name(self.topic_names, &|name| name == topic)
    }
}
