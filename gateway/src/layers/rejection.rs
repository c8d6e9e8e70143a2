//! Rejects a whole request with one error code, for the ACL and fault injection layers.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::ProduceRequest;
use store_adapter::batch::BatchHeader;

use crate::broker::Broker;
use crate::layers::request::{AnyDecoded, AnyOrdered};
use crate::protocol::api::{AnyRequest, CloseReason, Staged};
use crate::protocol::retriable::is_retriable;

/// Builds the API's error response, or closes the connection if the request cannot have one.
pub(super) fn reject(
    broker: &Broker,
    request: &AnyDecoded,
    error: ResponseError,
) -> Result<AnyOrdered, CloseReason> {
    if let AnyRequest::Produce(produce) = &request.request {
        if produce.acks == 0 {
            return Err(CloseReason::UnacknowledgedError(error.code()));
        }
        if is_retriable(error) {
            record_rejected_batches(broker, produce);
        }
    }
    let version = request.context.version;
    let response = request.request.rejection(version, error);
    let staged = Staged::Now(response.ok_or(CloseReason::Internal)?);
    Ok(AnyOrdered::of(staged, version, request.correlation_id))
}

/// Records the rejection on each partition, so that the producer's later in-flight batches cannot
/// overtake the retry.
fn record_rejected_batches(broker: &Broker, request: &ProduceRequest) {
    for requested in &request.topic_data {
        let topic = broker.topic_by_name(&requested.name);
        let topic = topic.or_else(|| broker.topic_by_id(requested.topic_id));
        for data in &requested.partition_data {
            let partition = topic.as_ref().and_then(|it| it.any_partition(data.index));
            let header = BatchHeader::read(data.records.as_deref().unwrap_or_default());
            if let (Some(partition), Ok(header)) = (partition, header) {
                // Those later batches then get a retriable error for their sequence gap.
                partition.record_unwritten(&header);
            }
        }
    }
}
