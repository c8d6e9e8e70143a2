//! Error codes for group requests.

use coordinator::machine::group::GroupError;
use coordinator::machine::group::consumer::ConsumerError;
use coordinator::machine::group::share::{AckError, SessionError};
use kafka_protocol::error::ResponseError;

use crate::broker::shares::ShareError;
use crate::partition::ReadError;

/// The code for ConsumerGroupHeartbeat and ConsumerGroupDescribe while `group.version` is 0.
pub const NO_CONSUMER_PROTOCOL: ResponseError = ResponseError::UnsupportedVersion;

/// The code for JoinGroup, SyncGroup, Heartbeat and all other group requests.
pub fn group(error: GroupError) -> ResponseError {
    match error {
        GroupError::InvalidGroupId => ResponseError::InvalidGroupId,
        GroupError::InvalidSessionTimeout => ResponseError::InvalidSessionTimeout,
        GroupError::UnknownMemberId => ResponseError::UnknownMemberId,
        GroupError::IllegalGeneration => ResponseError::IllegalGeneration,
        GroupError::InconsistentGroupProtocol => ResponseError::InconsistentGroupProtocol,
        GroupError::RebalanceInProgress => ResponseError::RebalanceInProgress,
        GroupError::FencedInstanceId => ResponseError::FencedInstanceId,
        GroupError::MemberIdRequired => ResponseError::MemberIdRequired,
        GroupError::GroupMaxSizeReached => ResponseError::GroupMaxSizeReached,
        GroupError::NonEmptyGroup => ResponseError::NonEmptyGroup,
        GroupError::GroupIdNotFound => ResponseError::GroupIdNotFound,
        GroupError::SubscribedToTopic => ResponseError::GroupSubscribedToTopic,
        GroupError::OffsetsTooLarge => ResponseError::InvalidCommitOffsetSize,
        GroupError::NotCoordinator => ResponseError::NotCoordinator,
        GroupError::CoordinatorLoading => ResponseError::CoordinatorLoadInProgress,
        GroupError::CoordinatorNotAvailable => ResponseError::CoordinatorNotAvailable,
    }
}

/// The code for ConsumerGroupHeartbeat, and for offset requests of a consumer group member.
pub(crate) fn consumer(error: &ConsumerError) -> ResponseError {
    match error {
        ConsumerError::Group(error) => group(*error),
        ConsumerError::FencedMemberEpoch => ResponseError::FencedMemberEpoch,
        ConsumerError::StaleMemberEpoch => ResponseError::StaleMemberEpoch,
        ConsumerError::UnreleasedInstanceId => ResponseError::UnreleasedInstanceId,
        ConsumerError::CommitWithoutEpoch => ResponseError::UnsupportedVersion,
        ConsumerError::Invalid(_) => ResponseError::InvalidRequest,
        ConsumerError::Full(_) => ResponseError::GroupMaxSizeReached,
        // The group ID belongs to a group of the classic protocol.
        ConsumerError::Classic(_) => ResponseError::GroupIdNotFound,
        _ => ResponseError::UnknownServerError,
    }
}

/// The code for a partition of ShareFetch or ShareAcknowledge. Java fails on coordinator errors.
pub(crate) fn share(error: ShareError) -> ResponseError {
    match error {
        ShareError::Unknown => ResponseError::UnknownTopicOrPartition,
        ShareError::Lost => ResponseError::NotLeaderOrFollower,
        ShareError::Full => ResponseError::KafkaStorageError,
        ShareError::Ack(AckError::Invalid) => ResponseError::InvalidRequest,
        ShareError::Ack(_) => ResponseError::InvalidRecordState,
    }
}

/// The code for a failed read of ShareFetch. Java fails on `OFFSET_OUT_OF_RANGE (1)`.
pub(crate) fn share_read(error: &ReadError) -> ResponseError {
    match error {
        ReadError::OffsetOutOfRange => ResponseError::KafkaStorageError,
        other => super::read(other),
    }
}

pub(crate) fn share_session(error: SessionError) -> ResponseError {
    match error {
        SessionError::NotFound => ResponseError::ShareSessionNotFound,
        SessionError::InvalidEpoch => ResponseError::InvalidShareSessionEpoch,
        _ => ResponseError::ShareSessionLimitReached,
    }
}
