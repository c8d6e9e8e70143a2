//! WriteTxnMarkers (key 27), version 1: lets an administrator end a hanging transaction on a
//! partition, even one that its coordinator does not know.
//!
//! A marker is rejected with:
//!
//! - `CONCURRENT_TRANSACTIONS (51)` if a coordinator on any broker has decided that producer's
//!   transaction and its own marker for the partition is still pending.
//! - `NOT_LEADER_OR_FOLLOWER (6)` while a coordinator is loading.
//! - `COORDINATOR_NOT_AVAILABLE (15)` while a coordinator is unreachable.
//! - `CLUSTER_AUTHORIZATION_FAILED (31)` if the client may not administer the cluster. Without an
//!   authorizer, only clients on the broker's host may.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coordinator::machine::txn::TopicPartitions;
use coordinator::service::txns::Undecided;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::write_txn_markers_request::WritableTxnMarker;
use kafka_protocol::messages::write_txn_markers_response::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
};
use kafka_protocol::messages::{TopicName, WriteTxnMarkersRequest, WriteTxnMarkersResponse};
use store_adapter::ids::{ProducerEpoch, ProducerId};

use super::shared::txn_request;
use super::text;
use crate::broker::Broker;
use crate::handlers::error_code;
use crate::partition::{Marker, Ticket};
use crate::protocol::api::{ApiResponse, RequestContext, Staged};

/// One partition's queued marker, or the error that rejected it.
type Queued = Result<Ticket, ResponseError>;

/// The partitions with a pending coordinator marker, by producer.
type Open = BTreeMap<ProducerId, TopicPartitions>;

/// The results for one topic's partitions.
type OfTopic = (TopicName, Vec<(i32, Queued)>);

/// The results for the whole request, by producer.
type Ordered = Vec<(kafka_protocol::messages::ProducerId, Vec<OfTopic>)>;

pub(crate) fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: WriteTxnMarkersRequest,
) -> Staged<ApiResponse> {
    let allowed = txn_request::is_from_cluster(broker, context);
    let broker = Arc::clone(broker);
    Staged::Later(Box::pin(async move {
        let known = if allowed {
            look(&broker, &request).await
        } else {
            Err(ResponseError::ClusterAuthorizationFailed)
        };
        answer(order(&broker, &request, &known)).await
    }))
}

/// Queries the coordinators for the producers' pending markers, once for the whole request.
async fn look(broker: &Broker, request: &WriteTxnMarkersRequest) -> Result<Open, ResponseError> {
    let producers = request.markers.iter();
    let producers: BTreeSet<_> = producers
        .map(|marker| ProducerId(marker.producer_id.0))
        .collect();
    let found = broker.coordinators().undecided(&producers).await;
    let mut found = found.map_err(error_code::undecided)?;
    // Recheck the local coordinator. There is no await between here and queueing, so the marker of
    // any later local decision is queued after this request's.
    found.ids.retain(|id| broker.txns().coordinates(id));
    let here = broker.txns().undecided_of(&found.ids, &producers);
    let again = Undecided {
        partitions: here.map_err(error_code::undecided)?,
        ..Undecided::default()
    };
    Ok(found.and(again).partitions)
}

/// Queues every marker that passes the checks.
fn order(
    broker: &Broker,
    request: &WriteTxnMarkersRequest,
    known: &Result<Open, ResponseError>,
) -> Ordered {
    let one = |marker: &WritableTxnMarker| {
        let topics = marker.topics.iter().map(|topic| {
            let queue = |partition: &i32| {
                let queued = queue(broker, marker, known, &topic.name, *partition);
                (*partition, queued)
            };
            let partitions = topic.partition_indexes.iter().map(queue);
            (TopicName(text(&topic.name)), partitions.collect())
        });
        (marker.producer_id, topics.collect())
    };
    request.markers.iter().map(one).collect()
}

/// Checks one marker, and queues it after the partition's pending writes.
fn queue(
    broker: &Broker,
    asked: &WritableTxnMarker,
    known: &Result<Open, ResponseError>,
    topic: &TopicName,
    partition: i32,
) -> Queued {
    if let Err(ResponseError::ClusterAuthorizationFailed) = known {
        return Err(ResponseError::ClusterAuthorizationFailed);
    }
    let producer_id = ProducerId(asked.producer_id.0);
    if producer_id.0 < 0 || asked.producer_epoch < 0 {
        return Err(ResponseError::InvalidRequest);
    }
    let hosted = broker.find_topic(topic).map_err(error_code::no_topic)?;
    if hosted.is_mirror {
        return Err(ResponseError::PolicyViolation);
    }
    let led = hosted
        .partition(partition)
        .ok_or(ResponseError::UnknownTopicOrPartition)?
        .map_err(|error| error_code::unavailable_partition(&error))?;
    let known = known.as_ref().map_err(|code| *code)?;
    let of_producer = known.get(&producer_id);
    let of_topic = of_producer.and_then(|topics| topics.get(topic.as_str()));
    if of_topic.is_some_and(|partitions| partitions.contains(&partition)) {
        return Err(ResponseError::ConcurrentTransactions);
    }
    Ok(led.append_marker(Marker {
        producer_id,
        producer_epoch: ProducerEpoch(asked.producer_epoch),
        commit: asked.transaction_result,
        coordinator_epoch: asked.coordinator_epoch,
        txn_seq: None,
    }))
}

async fn answer(ordered: Ordered) -> ApiResponse {
    let mut response = WriteTxnMarkersResponse::default();
    for (producer_id, topics) in ordered {
        let mut result = WritableTxnMarkerResult::default().with_producer_id(producer_id);
        for (name, partitions) in topics {
            let mut topic = WritableTxnMarkerTopicResult::default().with_name(name);
            for (partition, queued) in partitions {
                let code = match queued {
                    Err(code) => code.code(),
                    Ok(ticket) => {
                        let failed = ticket.outcome().await.err();
                        failed.map_or(0, |error| error_code::marker(&error).code())
                    }
                };
                let answered = WritableTxnMarkerPartitionResult::default()
                    .with_partition_index(partition)
                    .with_error_code(code);
                topic.partitions.push(answered);
            }
            result.topics.push(topic);
        }
        response.markers.push(result);
    }
    ApiResponse::WriteTxnMarkers(Box::new(response))
}
