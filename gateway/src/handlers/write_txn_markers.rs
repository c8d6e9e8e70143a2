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
use coordinator::service::txns::PendingMarkerReport;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::write_txn_markers_request::WritableTxnMarker;
use kafka_protocol::messages::write_txn_markers_response::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
};
use kafka_protocol::messages::{TopicName, WriteTxnMarkersRequest, WriteTxnMarkersResponse};
use store_adapter::ids::{ProducerEpoch, ProducerId};

use super::shared::audit::Auditor;
use super::shared::txn_request;
use super::text;
use crate::broker::Broker;
use crate::handlers::error_code;
use crate::partition::{AppendTicket, Marker};
use crate::protocol::api::{AnyResponse, RequestContext, Staged};

/// One partition's queued marker, or the error that rejected it.
type QueuedMarker = Result<AppendTicket, ResponseError>;

/// The partitions with a pending coordinator marker, by producer.
type PendingMarkers = BTreeMap<ProducerId, TopicPartitions>;

/// The results for one topic's partitions.
type TopicResults = (TopicName, Vec<(i32, QueuedMarker)>);

/// The results for the whole request, by producer.
type ProducerResults = Vec<(kafka_protocol::messages::ProducerId, Vec<TopicResults>)>;

pub(crate) fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: WriteTxnMarkersRequest,
) -> Staged<AnyResponse> {
    let allowed = txn_request::is_cluster_admin(broker, context);
    // A client without the permission must not be able to displace entries.
    let auditor = Auditor::of(broker, context).filter(|_| allowed);
    let broker = Arc::clone(broker);
    Staged::Later(Box::pin(async move {
        let pending = if allowed {
            query_pending_markers(&broker, &request).await
        } else {
            Err(ResponseError::ClusterAuthorizationFailed)
        };
        let response = build_response(queue_markers(&broker, &request, &pending)).await;
        if let Some(auditor) = auditor {
            audit(&auditor, &request, &response);
        }
        AnyResponse::WriteTxnMarkers(Box::new(response))
    }))
}

/// Audits every marker that was written, and the first that failed.
fn audit(auditor: &Auditor, request: &WriteTxnMarkersRequest, response: &WriteTxnMarkersResponse) {
    let mut has_failed = false;
    for (marker, result) in request.markers.iter().zip(&response.markers) {
        let effect = if marker.transaction_result {
            "committed"
        } else {
            "aborted"
        };
        for topic in &result.topics {
            for it in &topic.partitions {
                if it.error_code == 0 || !std::mem::replace(&mut has_failed, true) {
                    let (name, pid) = (topic.name.as_str(), marker.producer_id.0);
                    let target = format!("{name:.249}-{} producer {pid}", it.partition_index);
                    auditor.record(("kafka-marker", target), it.error_code, effect);
                }
            }
        }
    }
}

/// Queries the coordinators for the producers' pending markers, once for the whole request.
async fn query_pending_markers(
    broker: &Broker,
    request: &WriteTxnMarkersRequest,
) -> Result<PendingMarkers, ResponseError> {
    let producers = request.markers.iter();
    let producers: BTreeSet<_> = producers
        .map(|marker| ProducerId(marker.producer_id.0))
        .collect();
    // This finds the transactions that are decided, but whose markers may still be unwritten.
    let report = broker.coordinators().pending_markers(&producers).await;
    let mut report = report.map_err(error_code::pending_markers)?;
    // Recheck the local coordinator. There is no await between here and queueing, so the marker of
    // any later local decision is queued after this request's.
    report.ids.retain(|id| broker.txns().coordinates(id));
    let local = broker.txns().pending_markers_of(&report.ids, &producers);
    let rechecked = PendingMarkerReport {
        partitions: local.map_err(error_code::pending_markers)?,
        ..PendingMarkerReport::default()
    };
    Ok(report.and(rechecked).partitions)
}

/// Queues every marker that passes the checks.
fn queue_markers(
    broker: &Broker,
    request: &WriteTxnMarkersRequest,
    pending: &Result<PendingMarkers, ResponseError>,
) -> ProducerResults {
    let queue_marker = |marker: &WritableTxnMarker| {
        let topics = marker.topics.iter().map(|topic| {
            let queue = |partition: &i32| {
                let queued = queue(broker, marker, pending, &topic.name, *partition);
                (*partition, queued)
            };
            let partitions = topic.partition_indexes.iter().map(queue);
            (TopicName(text(&topic.name)), partitions.collect())
        });
        (marker.producer_id, topics.collect())
    };
    request.markers.iter().map(queue_marker).collect()
}

/// Checks one marker, and queues it after the partition's pending writes.
fn queue(
    broker: &Broker,
    marker: &WritableTxnMarker,
    pending: &Result<PendingMarkers, ResponseError>,
    topic: &TopicName,
    partition: i32,
) -> QueuedMarker {
    if let Err(ResponseError::ClusterAuthorizationFailed) = pending {
        return Err(ResponseError::ClusterAuthorizationFailed);
    }
    let producer_id = ProducerId(marker.producer_id.0);
    if producer_id.0 < 0 || marker.producer_epoch < 0 {
        return Err(ResponseError::InvalidRequest);
    }
    let hosted_topic = broker.find_topic(topic).map_err(error_code::no_topic)?;
    // A mirror is a read-only copy of another cluster's topic.
    if hosted_topic.is_mirror {
        return Err(ResponseError::PolicyViolation);
    }
    let log = hosted_topic
        .partition(partition)
        .ok_or(ResponseError::UnknownTopicOrPartition)?
        .map_err(|error| error_code::unavailable_partition(&error))?;
    let pending = pending.as_ref().map_err(|code| *code)?;
    let of_producer = pending.get(&producer_id);
    let of_topic = of_producer.and_then(|topics| topics.get(topic.as_str()));
    if of_topic.is_some_and(|partitions| partitions.contains(&partition)) {
        return Err(ResponseError::ConcurrentTransactions);
    }
    Ok(log.append_marker(Marker {
        producer_id,
        producer_epoch: ProducerEpoch(marker.producer_epoch),
        commit: marker.transaction_result,
        coordinator_epoch: marker.coordinator_epoch,
        // Only a coordinator knows the transaction's number.
        txn_seq: None,
    }))
}

async fn build_response(results: ProducerResults) -> WriteTxnMarkersResponse {
    let mut response = WriteTxnMarkersResponse::default();
    for (producer_id, topics) in results {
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
                let partition_result = WritableTxnMarkerPartitionResult::default()
                    .with_partition_index(partition)
                    .with_error_code(code);
                topic.partitions.push(partition_result);
            }
            result.topics.push(topic);
        }
        response.markers.push(result);
    }
    response
}
