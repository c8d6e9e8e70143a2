//! Random valid requests of the committed offset APIs, as test input for the request decoder.

use kafka_protocol::messages as kp;
use kp::{offset_commit_request as oc, offset_delete_request as od, offset_fetch_request as of};

use super::Rng;

pub(super) fn offset_commit(version: i16, rng: &mut Rng) -> kp::OffsetCommitRequest {
    let topics = rng.list(4, |rng| {
        let partitions = rng.list(5, |rng| {
            let partition = oc::OffsetCommitRequestPartition::default()
                .with_partition_index(rng.i32())
                .with_committed_offset(rng.i64())
                .with_committed_metadata(rng.maybe_text());
            if version >= 6 {
                partition.with_committed_leader_epoch(rng.i32())
            } else {
                partition
            }
        });
        oc::OffsetCommitRequestTopic::default()
            .with_name(rng.text().into())
            .with_partitions(partitions)
    });
    let mut request = kp::OffsetCommitRequest::default()
        .with_group_id(rng.text().into())
        .with_generation_id_or_member_epoch(rng.i32())
        .with_member_id(rng.text())
        .with_topics(topics);
    if version >= 7 {
        request.group_instance_id = rng.maybe_text();
    }
    if version <= 4 {
        request.retention_time_ms = rng.i64();
    }
    request
}

pub(super) fn offset_fetch(version: i16, rng: &mut Rng) -> kp::OffsetFetchRequest {
    let mut request = kp::OffsetFetchRequest::default();
    if version >= 8 {
        request.groups = rng.list(3, |rng| {
            let topics = rng.list(4, |rng| {
                of::OffsetFetchRequestTopics::default()
                    .with_name(rng.text().into())
                    .with_partition_indexes(rng.list(5, Rng::i32))
            });
            let all = rng.chance();
            let group = of::OffsetFetchRequestGroup::default()
                .with_group_id(rng.text().into())
                .with_topics((!all).then_some(topics));
            if version >= 9 {
                group
                    .with_member_id(rng.maybe_text())
                    .with_member_epoch(rng.i32())
            } else {
                group
            }
        });
        request.topics = Some(Vec::new());
    } else {
        request.group_id = rng.text().into();
        let topics = rng.list(4, |rng| {
            of::OffsetFetchRequestTopic::default()
                .with_name(rng.text().into())
                .with_partition_indexes(rng.list(5, Rng::i32))
        });
        let all = version >= 2 && rng.chance();
        request.topics = (!all).then_some(topics);
    }
    if version >= 7 {
        request.require_stable = rng.chance();
    }
    request
}

pub(super) fn offset_delete(rng: &mut Rng) -> kp::OffsetDeleteRequest {
    let topics = rng.list(4, |rng| {
        let partitions = rng.list(5, |rng| {
            od::OffsetDeleteRequestPartition::default().with_partition_index(rng.i32())
        });
        od::OffsetDeleteRequestTopic::default()
            .with_name(rng.text().into())
            .with_partitions(partitions)
    });
    kp::OffsetDeleteRequest::default()
        .with_group_id(rng.text().into())
        .with_topics(topics)
}
