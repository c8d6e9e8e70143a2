//! Why a request of a transaction is refused. Numbers are chosen at the wire.

/// A reason, by Kafka's name of it.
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
    /// The request contradicts itself, or asks for more than a transaction can have.
    #[error("the request is invalid")]
    InvalidRequest,
    /// The transaction would have more partitions or groups than one may have; its client can
    /// abort it and go on.
    #[error("the transaction would exceed the maximum number of partitions or groups")]
    TooLarge,
    /// The timeout is not positive, or above `transaction.max.timeout.ms`.
    #[error("the transaction timeout must be positive and at most transaction.max.timeout.ms")]
    InvalidTransactionTimeout,
    /// A transaction of this id is not finished; retriable.
    #[error("another transaction with this transactional id is still in progress")]
    ConcurrentTransactions,
    /// A newer session has taken the id over.
    #[error("the producer epoch is outdated: a newer producer, a timeout or an abort fenced it")]
    ProducerFenced,
    /// The same, as older versions of requests and other APIs call it.
    #[error("the producer epoch is not the current epoch")]
    InvalidProducerEpoch,
    /// The request does not fit the state of the transaction.
    #[error("the request is not valid in the transaction's current state")]
    InvalidTxnState,
    /// The id is unknown, or has another producer id.
    #[error("the transactional id is unknown or is assigned a different producer id")]
    InvalidProducerIdMapping,
    /// What Kafka answers to a claim of another epoch when the epoch is exhausted.
    #[error("the producer epoch is exhausted and the request specifies a different epoch")]
    UnknownServerError,
    /// The slot is being taken over; retriable.
    #[error("the transaction coordinator is still loading")]
    CoordinatorLoading,
    /// It can't be served now; retriable.
    #[error("the transaction coordinator is not available")]
    CoordinatorNotAvailable,
    /// Another broker coordinates the id.
    #[error("this broker is not the coordinator for the transactional id")]
    NotCoordinator,
}

impl TxnError {
    /// How a request that knows no fencing says it: InitProducerId below version 4,
    /// AddPartitionsToTxn, AddOffsetsToTxn and EndTxn below version 2, Produce and TxnOffsetCommit
    /// always.
    pub(super) fn of_old(self, old: bool) -> Self {
        if old && self == Self::ProducerFenced {
            Self::InvalidProducerEpoch
        } else {
            self
        }
    }
}
