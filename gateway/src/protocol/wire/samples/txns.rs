//! Random valid requests of the transaction APIs, by API key, as test input for the decoder.

use bytes::Bytes;
use kafka_protocol::messages as kp;
use kp::add_partitions_to_txn_request as ap;
use kp::{txn_offset_commit_request as toc, write_txn_markers_request as wm};

use super::{Rng, encode};

/// The body of a random valid request; `None` if `key` is not a transaction API.
pub(super) fn body(key: i16, version: i16, rng: &mut Rng) -> Option<Bytes> {
    Some(match key {
        22 => encode(&init_producer_id(version, rng), version),
        24 => encode(&add_partitions_to_txn(version, rng), version),
        25 => encode(&add_offsets_to_txn(rng), version),
        26 => encode(&end_txn(rng), version),
        27 => encode(&write_txn_markers(rng), version),
        28 => encode(&txn_offset_commit(version, rng), version),
        65 => encode(&describe_transactions(rng), version),
        66 => encode(&list_transactions(version, rng), version),
        _ => return None,
    })
}

fn init_producer_id(version: i16, rng: &mut Rng) -> kp::InitProducerIdRequest {
    let request = kp::InitProducerIdRequest::default()
        .with_transactional_id(rng.maybe_text().map(Into::into))
        .with_transaction_timeout_ms(rng.i32());
    if version >= 3 {
        request
            .with_producer_id(rng.i64().into())
            .with_producer_epoch(rng.i16())
    } else {
        request
    }
}

fn add_topic(rng: &mut Rng) -> ap::AddPartitionsToTxnTopic {
    ap::AddPartitionsToTxnTopic::default()
        .with_name(rng.text().into())
        .with_partitions(rng.list(5, Rng::i32))
}

fn add_partitions_to_txn(version: i16, rng: &mut Rng) -> kp::AddPartitionsToTxnRequest {
    if version >= 4 {
        let transactions = rng.list(4, |rng| {
            ap::AddPartitionsToTxnTransaction::default()
                .with_transactional_id(rng.text().into())
                .with_producer_id(rng.i64().into())
                .with_producer_epoch(rng.i16())
                .with_verify_only(rng.chance())
                .with_topics(rng.list(4, add_topic))
        });
        return kp::AddPartitionsToTxnRequest::default().with_transactions(transactions);
    }
    kp::AddPartitionsToTxnRequest::default()
        .with_v3_and_below_transactional_id(rng.text().into())
        .with_v3_and_below_producer_id(rng.i64().into())
        .with_v3_and_below_producer_epoch(rng.i16())
        .with_v3_and_below_topics(rng.list(4, add_topic))
}

fn add_offsets_to_txn(rng: &mut Rng) -> kp::AddOffsetsToTxnRequest {
    kp::AddOffsetsToTxnRequest::default()
        .with_transactional_id(rng.text().into())
        .with_producer_id(rng.i64().into())
        .with_producer_epoch(rng.i16())
        .with_group_id(rng.text().into())
}

fn end_txn(rng: &mut Rng) -> kp::EndTxnRequest {
    kp::EndTxnRequest::default()
        .with_transactional_id(rng.text().into())
        .with_producer_id(rng.i64().into())
        .with_producer_epoch(rng.i16())
        .with_committed(rng.chance())
}

fn write_txn_markers(rng: &mut Rng) -> kp::WriteTxnMarkersRequest {
    let markers = rng.list(4, |rng| {
        let topics = rng.list(4, |rng| {
            wm::WritableTxnMarkerTopic::default()
                .with_name(rng.text().into())
                .with_partition_indexes(rng.list(5, Rng::i32))
        });
        wm::WritableTxnMarker::default()
            .with_producer_id(rng.i64().into())
            .with_producer_epoch(rng.i16())
            .with_transaction_result(rng.chance())
            .with_topics(topics)
            .with_coordinator_epoch(rng.i32())
    });
    kp::WriteTxnMarkersRequest::default().with_markers(markers)
}

fn txn_offset_commit(version: i16, rng: &mut Rng) -> kp::TxnOffsetCommitRequest {
    let topics = rng.list(4, |rng| {
        let partitions = rng.list(5, |rng| {
            let partition = toc::TxnOffsetCommitRequestPartition::default()
                .with_partition_index(rng.i32())
                .with_committed_offset(rng.i64())
                .with_committed_metadata(rng.maybe_text());
            if version >= 2 {
                partition.with_committed_leader_epoch(rng.i32())
            } else {
                partition
            }
        });
        toc::TxnOffsetCommitRequestTopic::default()
            .with_name(rng.text().into())
            .with_partitions(partitions)
    });
    let mut request = kp::TxnOffsetCommitRequest::default()
        .with_transactional_id(rng.text().into())
        .with_group_id(rng.text().into())
        .with_producer_id(rng.i64().into())
        .with_producer_epoch(rng.i16())
        .with_topics(topics);
    if version >= 3 {
        request.generation_id = rng.i32();
        request.member_id = rng.text();
        request.group_instance_id = rng.maybe_text();
    }
    request
}

fn describe_transactions(rng: &mut Rng) -> kp::DescribeTransactionsRequest {
    let ids = rng.list(4, |rng| rng.text().into());
    kp::DescribeTransactionsRequest::default().with_transactional_ids(ids)
}

fn list_transactions(version: i16, rng: &mut Rng) -> kp::ListTransactionsRequest {
    let mut request = kp::ListTransactionsRequest::default()
        .with_state_filters(rng.list(4, Rng::text))
        .with_producer_id_filters(rng.list(4, |rng| rng.i64().into()));
    if version >= 1 {
        request.duration_filter = rng.i64();
    }
    if version >= 2 {
        request.transactional_id_pattern = rng.maybe_text();
    }
    request
}
