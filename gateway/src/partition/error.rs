//! Append and read errors. `handlers::error_code` maps them to Kafka's error codes.

use store_adapter::store::StoreError;

/// Why an append failed or has an unknown outcome.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    /// The sequence number does not follow the producer's last one.
    #[error("out-of-order sequence number")]
    OutOfOrderSequence,
    /// The producer epoch is older than the partition's, or a coordinator has fenced it.
    #[error("stale producer epoch")]
    StaleEpoch,
    /// The producer's transaction state on the partition does not allow the batch.
    #[error("invalid transaction state")]
    InvalidTxnState,
    /// Producer fields that contradict each other.
    #[error("inconsistent producer id, epoch and flags")]
    InvalidRecord,
    /// The batch must be verified with its coordinator first. The client retries.
    #[error("the transaction has not been verified with its coordinator")]
    Unverified,
    /// A later coordinator has ended a transaction of the producer.
    #[error("the transaction coordinator was fenced by a newer one")]
    CoordinatorFenced,
    /// Another broker, or another instance of this one, leads the partition.
    #[error("this broker is not the partition's leader")]
    NotLeader,
    /// The partition is recovering, or its store is briefly unavailable.
    #[error("the partition is recovering from a failed write")]
    Settling,
    /// The batch may have been appended.
    #[error("the outcome of the write is unknown")]
    Uncertain,
    /// The request timed out. The batch may still be appended.
    #[error("the write timed out")]
    TimedOut,
    /// The batch exceeds the store's size limit.
    #[error("the batch is too large for the store")]
    TooLarge,
    /// The disk is full; nothing was appended.
    #[error("no space left on the disk")]
    Full,
    /// A permanent storage error, such as corruption.
    #[error("storage error: {0}")]
    Storage(String),
    /// The partition's storage is offline, and is reopened in the background.
    #[error("storage error: {0}")]
    Offline(String),
}

impl AppendError {
    /// Whether storage caused the error, rather than leadership or the batch itself.
    pub fn is_storage_error(&self) -> bool {
        self.is_transient() || matches!(self, Self::Storage(_))
    }

    /// Whether this is a transient storage error.
    pub fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::Full | Self::Offline(_) | Self::Settling | Self::Uncertain
        )
    }
}

impl From<StoreError> for AppendError {
    fn from(error: StoreError) -> Self {
        match error {
            // A newer owner holds the log, or the log does not end where this leader expected.
            StoreError::Fenced
            | StoreError::EndMismatch { .. }
            | StoreError::Uncertain { fenced: true } => Self::NotLeader,
            StoreError::Uncertain { fenced: false } => Self::Uncertain,
            StoreError::TooLarge { .. } => Self::TooLarge,
            StoreError::Full { .. } => Self::Full,
            StoreError::Unavailable(_) => Self::Settling,
            StoreError::NotFound
            | StoreError::OutOfRange { .. }
            | StoreError::Corrupt { .. }
            | StoreError::Unsupported(_) => Self::Storage(error.to_string()),
            StoreError::Offline(_) => Self::Offline(error.to_string()),
        }
    }
}

/// Why a partition could not be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The offset is outside the log.
    #[error("offset out of range")]
    OffsetOutOfRange,
    /// The client's leader epoch is older than ours.
    #[error("fenced leader epoch")]
    FencedLeaderEpoch,
    /// The client's leader epoch is newer than ours.
    #[error("unknown leader epoch")]
    UnknownLeaderEpoch,
    /// Another broker leads the partition.
    #[error("this broker is not the partition's leader")]
    NotLeader,
    /// The store failed to read the log.
    #[error("storage error: {0}")]
    Storage(String),
}

impl From<StoreError> for ReadError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::OutOfRange { .. } => Self::OffsetOutOfRange,
            StoreError::Fenced | StoreError::NotFound => Self::NotLeader,
            other => Self::Storage(other.to_string()),
        }
    }
}
