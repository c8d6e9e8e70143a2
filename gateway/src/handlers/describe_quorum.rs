//! DescribeQuorum (key 55), versions 0 to 2, which `kafka-metadata-quorum` sends.
//!
//! Brokers agree through shared storage instead of Raft, so the controller is reported as the only
//! voter. The leader epoch is the controller epoch, and the high watermark is the version of the
//! controller's assignment of partitions and coordinators to brokers.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_quorum_response::{PartitionData, ReplicaState, TopicData};
use kafka_protocol::messages::{DescribeQuorumRequest, DescribeQuorumResponse};

use crate::broker::Broker;
use crate::protocol::api::{AnyResponse, Staged};

pub(super) const METADATA_TOPIC: &str = "__cluster_metadata";

pub(crate) fn handle(broker: &Broker, request: DescribeQuorumRequest) -> Staged<AnyResponse> {
    let is_valid = matches!(&request.topics[..], [topic]
        if topic.topic_name.as_str() == METADATA_TOPIC
            && matches!(&topic.partitions[..], [partition] if partition.partition_index == 0));
    let result = if is_valid {
        quorum(broker)
    } else {
        PartitionData::default().with_error_code(ResponseError::UnknownTopicOrPartition.code())
    };
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter();
        let partitions =
            partitions.map(|one| result.clone().with_partition_index(one.partition_index));
        TopicData::default()
            .with_partitions(partitions.collect())
            .with_topic_name(topic.topic_name)
    });
    let response = DescribeQuorumResponse::default().with_topics(topics.collect());
    Staged::Now(AnyResponse::DescribeQuorum(Box::new(response)))
}

fn quorum(broker: &Broker) -> PartitionData {
    let (epoch, version) = broker.assignment_version();
    let version = i64::try_from(version).unwrap_or(i64::MAX);
    let (id, now_ms) = (broker.routing().controller(), broker.env().clock.wall_ms());
    let voter = ReplicaState::default()
        .with_replica_id(id)
        .with_log_end_offset(version)
        .with_last_fetch_timestamp(now_ms)
        .with_last_caught_up_timestamp(now_ms);
    PartitionData::default()
        .with_leader_id(id)
        .with_leader_epoch(i32::try_from(epoch).unwrap_or(i32::MAX))
        .with_high_watermark(version)
        .with_current_voters(vec![voter])
}
