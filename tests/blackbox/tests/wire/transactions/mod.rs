//! Transactions on partitions: verification, markers, and visibility to consumers.

mod crashes;
mod held_markers;
pub(crate) mod reading;
mod sequence_reuse;
mod verification;

use blackbox::raw::{RawClient, ops};
use bytes::Bytes;
use kafka_protocol::messages::WriteTxnMarkersRequest;
use kafka_protocol::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic,
};

use crate::kit::{P, produce_request};
use crate::txn_apis::{self, Session};

/// Produce versions for transaction protocol version 1 (TV1) and, from v12, version 2 (TV2).
const TV1: i16 = 9;
const TV2: i16 = 12;

/// A transactional batch.
fn batch(producer: P) -> Bytes {
    let mut spec = producer.spec();
    spec.attributes = 0x10;
    spec.build()
}

/// Produces a transactional batch to partition 0, retrying on retriable errors. Returns the error
/// code and base offset.
pub(crate) async fn send(
    client: &mut RawClient,
    id: &str,
    topic: &str,
    producer: P,
    version: i16,
) -> (i16, i64) {
    let mut request = produce_request(topic, &[(0, Some(batch(producer)))]);
    request.transactional_id = Some(txn_apis::id_of(id));
    let response = &txn_apis::produce(client, &request, version).await[0];
    (response.error_code, response.base_offset)
}

/// Ends a TV1 transaction, and waits for its markers.
async fn finish(client: &mut RawClient, id: &str, session: Session, commit: bool) {
    let ended = txn_apis::end(client, id, session, commit, 3).await;
    assert_eq!(ended.0, 0, "{id}");
    let state = if commit {
        "CompleteCommit"
    } else {
        "CompleteAbort"
    };
    txn_apis::await_state(client, id, state).await;
}

/// Sends an administrator's ABORT marker to partition 0, and returns the error code.
async fn abort(
    client: &mut RawClient,
    topic: &str,
    (pid, epoch): Session,
    coordinator_epoch: i32,
) -> i16 {
    let topic = WritableTxnMarkerTopic::default()
        .with_name(ops::topic_name(topic))
        .with_partition_indexes(vec![0]);
    let marker = WritableTxnMarker::default()
        .with_producer_id(pid.into())
        .with_producer_epoch(epoch)
        .with_transaction_result(false)
        .with_topics(vec![topic])
        .with_coordinator_epoch(coordinator_epoch);
    let request = WriteTxnMarkersRequest::default().with_markers(vec![marker]);
    let response = client.call(&request, 1).await.unwrap();
    response.markers[0].topics[0].partitions[0].error_code
}
