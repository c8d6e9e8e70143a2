//! The response that rejects a whole request with one error code.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{self as kp, ApiKey};
use store_adapter::batch::BatchHeader;

use crate::broker::Broker;
use crate::layers::request::{DecodedRequest, Ordered};
use crate::protocol::api::{
    ADD_PARTITIONS_BATCHED_FROM, ApiRequest, ApiResponse, CloseReason, Staged,
};
use crate::protocol::wire::fetch::{FetchPartitionReply, FetchReply, FetchTopicReply};

/// The APIs that [`reject`] responds to.
pub(super) const REJECTABLE: &[ApiKey] = &[
    ApiKey::Produce,
    ApiKey::Fetch,
    ApiKey::FindCoordinator,
    ApiKey::InitProducerId,
    ApiKey::AddPartitionsToTxn,
    ApiKey::AddOffsetsToTxn,
    ApiKey::TxnOffsetCommit,
    ApiKey::EndTxn,
    ApiKey::OffsetCommit,
    ApiKey::OffsetFetch,
    ApiKey::JoinGroup,
    ApiKey::SyncGroup,
    ApiKey::Heartbeat,
    ApiKey::LeaveGroup,
    ApiKey::ConsumerGroupHeartbeat,
];

/// A response of an API, whose body is filled in by a block.
macro_rules! response {
    ($api:ident, |$body:ident| $fill:expr) => {{
        use crate::protocol::api::ApiResponse;
        let mut response = ApiResponse::$api(Box::default());
        if let ApiResponse::$api($body) = &mut response {
            $fill;
        }
        response
    }};
}

/// Echoes the topics of an offset commit, with `code` for each partition.
macro_rules! commit {
    ($api:ident, $request:ident, $code:ident) => {
        response!($api, |body| for asked in &$request.topics {
            let topic = body.topics.push_mut(Default::default());
            topic.name = asked.name.clone();
            for asked in &asked.partitions {
                let result = topic.partitions.push_mut(Default::default());
                (result.partition_index, result.error_code) = (asked.partition_index, $code);
            }
        })
    };
}

#[allow(clippy::default_trait_access, reason = "the types have long paths")]
pub(super) fn reject(
    broker: &Broker,
    request: &DecodedRequest,
    error: ResponseError,
) -> Result<Ordered, CloseReason> {
    let (code, version) = (error.code(), request.context.version);
    let response = match &request.request {
        ApiRequest::Produce(it) if it.acks == 0 => {
            return Err(CloseReason::UnacknowledgedError(code));
        }
        ApiRequest::Produce(it) => produce(broker, it, error),
        ApiRequest::Fetch(it) => fetch(it, error),
        ApiRequest::FindCoordinator(it) if version >= 4 => {
            response!(FindCoordinator, |body| for key in &it.coordinator_keys {
                let result = body.coordinators.push_mut(Default::default());
                (result.key, result.error_code) = (key.clone(), code);
                (result.node_id, result.port) = ((-1).into(), -1);
            })
        }
        ApiRequest::FindCoordinator(_) => response!(FindCoordinator, |it| {
            (it.error_code, it.node_id, it.port) = (code, (-1).into(), -1);
        }),
        ApiRequest::AddPartitionsToTxn(_) if version >= ADD_PARTITIONS_BATCHED_FROM => {
            response!(AddPartitionsToTxn, |it| it.error_code = code)
        }
        ApiRequest::AddPartitionsToTxn(it) => {
            response!(
                AddPartitionsToTxn,
                |body| for requested in &it.v3_and_below_topics {
                    let topic = body
                        .results_by_topic_v3_and_below
                        .push_mut(Default::default());
                    topic.name = requested.name.clone();
                    for index in &requested.partitions {
                        let result = topic.results_by_partition.push_mut(Default::default());
                        (result.partition_index, result.partition_error_code) = (*index, code);
                    }
                }
            )
        }
        ApiRequest::OffsetFetch(it) => offset_fetch(it, version, code),
        ApiRequest::OffsetCommit(it) => commit!(OffsetCommit, it, code),
        ApiRequest::TxnOffsetCommit(it) => commit!(TxnOffsetCommit, it, code),
        ApiRequest::InitProducerId(_) => response!(InitProducerId, |it| {
            (it.error_code, it.producer_epoch) = (code, -1);
        }),
        ApiRequest::AddOffsetsToTxn(_) => response!(AddOffsetsToTxn, |it| it.error_code = code),
        ApiRequest::EndTxn(_) => response!(EndTxn, |it| it.error_code = code),
        ApiRequest::JoinGroup(_) => response!(JoinGroup, |it| it.error_code = code),
        ApiRequest::SyncGroup(_) => response!(SyncGroup, |it| it.error_code = code),
        ApiRequest::Heartbeat(_) => response!(Heartbeat, |it| it.error_code = code),
        ApiRequest::LeaveGroup(_) => response!(LeaveGroup, |it| it.error_code = code),
        ApiRequest::ConsumerGroupHeartbeat(_) => {
            response!(ConsumerGroupHeartbeat, |it| it.error_code = code)
        }
        _ => return Err(CloseReason::Internal),
    };
    Ok(Ordered::new(
        Staged::Now(response),
        version,
        request.correlation_id,
    ))
}

#[allow(clippy::default_trait_access, reason = "the types have long paths")]
fn produce(broker: &Broker, request: &kp::ProduceRequest, error: ResponseError) -> ApiResponse {
    response!(Produce, |body| for requested in &request.topic_data {
        let hosted = broker.topic_by_name(&requested.name);
        let hosted = hosted.or_else(|| broker.topic_by_id(requested.topic_id));
        let topic = body.responses.push_mut(Default::default());
        (topic.name, topic.topic_id) = (requested.name.clone(), requested.topic_id);
        for data in &requested.partition_data {
            let result = topic.partition_responses.push_mut(Default::default());
            (result.index, result.error_code, result.base_offset) = (data.index, error.code(), -1);
            let partition = hosted.as_ref().and_then(|it| it.any_partition(data.index));
            let header = BatchHeader::read(data.records.as_deref().unwrap_or_default());
            // The batch will be retried, so those in flight after it must not take its place.
            if let (Some(partition), Ok(header), true) = (partition, header, error.is_retriable()) {
                partition.redirect(&header);
            }
        }
    })
}

fn fetch(request: &kp::FetchRequest, error: ResponseError) -> ApiResponse {
    let topics = request.topics.iter().map(|topic| {
        let partitions = topic.partitions.iter();
        FetchTopicReply {
            name: topic.topic.0.clone(),
            topic_id: topic.topic_id,
            partitions: partitions
                .map(|it| FetchPartitionReply::failed(it.partition, error))
                .collect(),
        }
    });
    // An incremental fetch does not name all its partitions, so the client must start a new
    // session.
    let in_session = request.session_epoch > 0;
    ApiResponse::Fetch(Box::new(FetchReply {
        error_code: if in_session {
            ResponseError::FetchSessionIdNotFound.code()
        } else {
            0
        },
        topics: topics.filter(|_| !in_session).collect(),
        ..FetchReply::default()
    }))
}

#[allow(clippy::default_trait_access, reason = "the types have long paths")]
fn offset_fetch(request: &kp::OffsetFetchRequest, version: i16, code: i16) -> ApiResponse {
    let mut body = kp::OffsetFetchResponse::default();
    if (2..8).contains(&version) {
        body.error_code = code;
    }
    for requested in &request.groups {
        let group = body.groups.push_mut(Default::default());
        (group.group_id, group.error_code) = (requested.group_id.clone(), code);
    }
    for requested in request.topics.iter().flatten().filter(|_| version < 2) {
        let topic = body.topics.push_mut(Default::default());
        topic.name = requested.name.clone();
        for index in &requested.partition_indexes {
            let result = topic.partitions.push_mut(Default::default());
            (result.partition_index, result.error_code) = (*index, code);
            result.committed_offset = -1;
        }
    }
    ApiResponse::OffsetFetch(Box::new(body.into()))
}
