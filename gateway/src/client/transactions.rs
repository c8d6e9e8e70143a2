//! The requests that describe and abort transactions (KIP-664).

use kafka_protocol::messages::describe_producers_request::TopicRequest;
use kafka_protocol::messages::describe_producers_response::ProducerState;
use kafka_protocol::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic,
};
use kafka_protocol::messages::{
    DescribeProducersRequest, DescribeTransactionsRequest, WriteTxnMarkersRequest,
};

use super::Client;
use super::error::{ClientError, check};
use super::topics::{PartitionId, omitted_error, str_bytes};

pub fn describe_request(ids: &[impl AsRef<str>]) -> DescribeTransactionsRequest {
    let ids = ids.iter().map(|id| str_bytes(id.as_ref()).into());
    DescribeTransactionsRequest::default().with_transactional_ids(ids.collect())
}

/// `tps` must be sorted.
pub(crate) fn producers_request(tps: &[PartitionId]) -> DescribeProducersRequest {
    let topics = tps.chunk_by(|a, b| a.0 == b.0).map(|tps| {
        TopicRequest::default()
            .with_name(str_bytes(&tps[0].0).into())
            .with_partition_indexes(tps.iter().map(|tp| tp.1).collect())
    });
    DescribeProducersRequest::default().with_topics(topics.collect())
}

/// The producers that a broker reports for a partition.
pub async fn producers(
    client: &mut Client,
    address: &str,
    tp: &PartitionId,
) -> Result<Vec<ProducerState>, ClientError> {
    let request = producers_request(std::slice::from_ref(tp));
    let topics = client.call(Some(address), |_| request).await?.topics;
    let result = topics.into_iter().flat_map(|it| it.partitions).next();
    let result = result.ok_or_else(|| omitted_error(tp))?;
    check(result.error_code, || {
        format!("failed to describe the producers of {}-{}", tp.0, tp.1)
    })?;
    Ok(result.active_producers)
}

/// Writes an abort marker, and returns the partition's error code.
pub async fn write_abort_marker(
    client: &mut Client,
    leader: &str,
    tp: &PartitionId,
    (pid, epoch): (i64, i16),
    coordinator_epoch: i32,
) -> Result<i16, ClientError> {
    let topic = WritableTxnMarkerTopic::default()
        .with_name(str_bytes(&tp.0).into())
        .with_partition_indexes(vec![tp.1]);
    let marker = WritableTxnMarker::default()
        .with_producer_id(pid.into())
        .with_producer_epoch(epoch)
        .with_transaction_result(false)
        .with_coordinator_epoch(coordinator_epoch.max(0))
        .with_topics(vec![topic]);
    let request = WriteTxnMarkersRequest::default().with_markers(vec![marker]);
    let response = client
        .call_with_max_version(Some(leader), 1, |_| request)
        .await?;
    let topics = response.markers.iter().flat_map(|it| &it.topics);
    let result = topics.flat_map(|it| &it.partitions).next();
    Ok(result.ok_or_else(|| omitted_error(tp))?.error_code)
}
