//! The attributes of a request that fault injection rules match on.

use kafka_protocol::messages::ApiKey;
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use crate::broker::Broker;
use crate::layers::request::DecodedRequest;
use crate::protocol::api::ApiRequest;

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

pub(super) struct RequestAttributes<'a> {
    broker: &'a Broker,
    request: &'a ApiRequest,
    pub(super) key: i16,
    pub(super) client_id: Option<&'a str>,
    software: Option<&'a (StrBytes, StrBytes)>,
    pub(super) transactional_id: Option<&'a str>,
    pub(super) group: Option<&'a str>,
}

impl<'a> RequestAttributes<'a> {
    pub(super) fn of(broker: &'a Broker, decoded: &'a DecodedRequest) -> Self {
        let request = &decoded.request;
        Self {
            broker,
            request,
            key: request.key(),
            client_id: decoded.context.client_id.as_deref(),
            software: decoded.context.connection.software.get(),
            transactional_id: request.transactional_id().map(|id| id.as_str()),
            group: request.group().map(|id| id.as_str()),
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
        COORDINATOR_APIS
            .iter()
            .find(|api| **api as i16 == self.key)?;
        match (self.request, self.group) {
            // AddOffsetsToTxn names a group, but goes to the transaction coordinator.
            (ApiRequest::AddOffsetsToTxn(_), _) | (_, None) => Some(CoordinatorKey::Transaction(
                self.transactional_id?.to_owned(),
            )),
            (_, Some(group)) => Some(CoordinatorKey::Group(group.to_owned())),
        }
    }

    pub(super) fn names_topic(&self, topic: &str) -> bool {
        let has_id = |id: Uuid| {
            self.broker
                .topic_by_id(id)
                .is_some_and(|it| &*it.name == topic)
        };
        self.request
            .any_topic(&|name, id| name.as_str() == topic || id.is_some_and(has_id))
    }
}
