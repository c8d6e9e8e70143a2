//! Reasons for rejecting a group request. The gateway maps them to Kafka error codes.

/// A group error, named after Kafka's error where there is one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum GroupError {
    /// The group id is empty.
    #[error("the group id is empty")]
    InvalidGroupId,
    /// The session timeout is outside of what the broker allows.
    #[error("the session timeout is outside the range that the broker allows")]
    InvalidSessionTimeout,
    /// No such member, or no such group.
    #[error("the member id is unknown to the group coordinator")]
    UnknownMemberId,
    /// The request's generation is not the current one.
    #[error("the generation id is not the group's current generation")]
    IllegalGeneration,
    /// No protocol that every member supports, or another protocol type.
    #[error("the member's protocols are incompatible with those of the group")]
    InconsistentGroupProtocol,
    /// The group is rebalancing, so the member must rejoin.
    #[error("the group is rebalancing")]
    RebalanceInProgress,
    /// Another process has taken this group instance id over (KIP-345).
    #[error("another member has registered with the same group instance id")]
    FencedInstanceId,
    /// The client must rejoin with the member ID in this response (KIP-394).
    #[error("the member must rejoin with the assigned member id")]
    MemberIdRequired,
    /// `group.max.size` is reached.
    #[error("the group has reached group.max.size")]
    GroupMaxSizeReached,
    /// The group has members.
    #[error("the group is not empty")]
    NonEmptyGroup,
    /// No such group.
    #[error("the group does not exist")]
    GroupIdNotFound,
    /// A member is subscribed to the topic.
    #[error("a member of the group is subscribed to the topic")]
    SubscribedToTopic,
    /// The group's offsets and metadata would exceed the size limit of its file.
    #[error("the group's offsets and metadata would exceed the size limit")]
    OffsetsTooLarge,
    /// This broker does not coordinate the group.
    #[error("this broker is not the coordinator for the group")]
    NotCoordinator,
    /// The group's state is being loaded.
    #[error("the coordinator is still loading the group")]
    CoordinatorLoading,
    /// The group cannot be served now.
    #[error("the group coordinator is not available")]
    CoordinatorNotAvailable,
}
