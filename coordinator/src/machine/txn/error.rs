//! Reasons to reject a transactional request. The gateway maps them to Kafka's error codes.

/// A reason for rejection, named after Kafka's error where one exists.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    thiserror::Error,
    serde::Serialize,
    serde::Deserialize,
)]
pub enum TxnError {
    /// The request is inconsistent, or exceeds a transaction's limits in an older API version.
    #[error("the request is invalid")]
    InvalidRequest,
    /// The transaction would have too many partitions or groups. The client receives
    /// `TRANSACTION_ABORTABLE (120)`, so it can abort and continue.
    #[error("the transaction would exceed the maximum number of partitions or groups")]
    TooLarge,
    /// The timeout is not positive, or above `transaction.max.timeout.ms`.
    #[error("the transaction timeout must be positive and at most transaction.max.timeout.ms")]
    InvalidTransactionTimeout,
    /// The previous transaction of this ID has not finished; retriable.
    #[error("another transaction with this transactional id is still in progress")]
    ConcurrentTransactions,
    /// A newer producer, a timeout or an abort has bumped the epoch.
    #[error("the producer epoch is outdated: a newer producer, a timeout or an abort fenced it")]
    ProducerFenced,
    /// [`Self::ProducerFenced`] for APIs and versions that have no `PRODUCER_FENCED (90)`.
    #[error("the producer epoch is not the current epoch")]
    InvalidProducerEpoch,
    /// The request is not valid in the transaction's current state.
    #[error("the request is not valid in the transaction's current state")]
    InvalidTxnState,
    /// The transactional ID is unknown, or has a different producer ID.
    #[error("the transactional id is unknown or is assigned a different producer id")]
    InvalidProducerIdMapping,
    /// As in Kafka: the epoch is exhausted and InitProducerId specifies a different one.
    #[error("the producer epoch is exhausted and the request specifies a different epoch")]
    UnknownServerError,
    /// The coordinator is loading the transactional ID's state; retriable.
    #[error("the transaction coordinator is still loading")]
    CoordinatorLoading,
    /// The coordinator cannot serve the request now; retriable.
    #[error("the transaction coordinator is not available")]
    CoordinatorNotAvailable,
    /// Another broker coordinates the transactional ID.
    #[error("this broker is not the coordinator for the transactional id")]
    NotCoordinator,
}

impl TxnError {
    /// If `lacks_producer_fenced`, replaces `PRODUCER_FENCED (90)` with `INVALID_PRODUCER_EPOCH
    /// (47)`. This applies to InitProducerId below version 4; AddPartitionsToTxn, AddOffsetsToTxn
    /// and EndTxn below version 2; and every version of Produce and TxnOffsetCommit.
    pub(super) fn downgrade_fenced(self, lacks_producer_fenced: bool) -> Self {
        if lacks_producer_fenced && self == Self::ProducerFenced {
            Self::InvalidProducerEpoch
        } else {
            self
        }
    }
}
