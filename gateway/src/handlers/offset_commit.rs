//! OffsetCommit (key 8), versions 2 to 9. v5 drops the client's retention time. v6 adds leader
//! epochs, v7 static members and v9 member epochs.
//!
//! The commit is queued after earlier ones, and acknowledged once the group's file is durable
//! (INV-G2). `OFFSET_METADATA_TOO_LARGE (12)` and `UNKNOWN_TOPIC_OR_PARTITION (3)` fail only their
//! own partition; any other error applies to all.

use std::sync::Arc;

use coordinator::machine::group::GroupError;
use coordinator::machine::group::classic::Caller;
use coordinator::machine::group::consumer::ConsumerError;
use coordinator::machine::group::offsets::NewOffset;
use coordinator::service::groups::{OffsetCommit, PendingWrite};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::offset_commit_request::OffsetCommitRequestPartition;
use kafka_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use kafka_protocol::messages::{OffsetCommitRequest, OffsetCommitResponse};

use super::shared::new_offsets::{self, Outcomes, RequestedOffset};
use crate::broker::Broker;
use crate::handlers::error_code;
use crate::protocol::api::{AnyResponse, RequestContext, Staged};

/// The `retention_time_ms` that selects the broker's retention.
const DEFAULT_RETENTION: i64 = -1;

pub(crate) fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: &OffsetCommitRequest,
) -> Staged<AnyResponse> {
    let mut offsets = Vec::new();
    let topics = request.topics.iter();
    let topics = topics.map(|topic| (&topic.name, topic.partitions.iter().map(requested_offset)));
    let outcomes = new_offsets::validate(broker, topics, &mut offsets);
    if !outcomes.any_exists() {
        return Staged::Now(build_response(outcomes, None));
    }
    match commit(broker, context.version, request, offsets) {
        Ok(write) => Staged::Later(Box::pin(async move {
            let group_error = write.durable().await.err();
            build_response(outcomes, group_error.map(error_code::group))
        })),
        Err(error) => Staged::Now(build_response(outcomes, Some(error_code::consumer(&error)))),
    }
}

fn commit(
    broker: &Broker,
    version: i16,
    request: &OffsetCommitRequest,
    offsets: Vec<NewOffset>,
) -> Result<PendingWrite, ConsumerError> {
    let retention = request.retention_time_ms;
    let commit = OffsetCommit {
        caller: Caller {
            member_id: &request.member_id,
            instance_id: request.group_instance_id.as_deref(),
        },
        generation: request.generation_id_or_member_epoch,
        offsets,
        retention_ms: (version <= 4 && retention != DEFAULT_RETENTION).then_some(retention),
        // The error for a group that does not exist.
        missing: if version >= 9 {
            GroupError::GroupIdNotFound
        } else {
            GroupError::IllegalGeneration
        },
    };
    // From v9 on, `generation` may be a member epoch (KIP-848).
    broker
        .offsets()
        .commit_by_epoch(&request.group_id, commit, version >= 9)
}

fn requested_offset(requested_offset: &OffsetCommitRequestPartition) -> RequestedOffset<'_> {
    RequestedOffset {
        partition: requested_offset.partition_index,
        offset: requested_offset.committed_offset,
        leader_epoch: requested_offset.committed_leader_epoch,
        metadata: requested_offset.committed_metadata.as_ref(),
    }
}

fn build_response(outcomes: Outcomes, group_error: Option<ResponseError>) -> AnyResponse {
    let topics = outcomes.codes(group_error).map(|(name, codes)| {
        let partitions = codes.map(|(index, code)| {
            OffsetCommitResponsePartition::default()
                .with_partition_index(index)
                .with_error_code(code)
        });
        OffsetCommitResponseTopic::default()
            .with_name(name)
            .with_partitions(partitions.collect())
    });
    let response = OffsetCommitResponse::default().with_topics(topics.collect());
    AnyResponse::OffsetCommit(Box::new(response))
}
