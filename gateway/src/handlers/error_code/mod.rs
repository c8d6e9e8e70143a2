//! Maps the broker's typed errors to Kafka error codes, by API and version. Matches list every
//! variant where possible, so that a new error needs an explicit code.

mod groups;
mod txns;
mod validation;
mod verification;

use kafka_protocol::error::ResponseError;

pub use groups::{NO_CONSUMER_PROTOCOL, group};
pub(crate) use groups::{consumer, share, share_read, share_session};
pub use txns::{
    inter_broker_txn, marker, not_in_txn, pending_markers, stage, txn, txn_group, txn_offsets,
};
pub use validation::{validate, validate_has_log_start};
pub(crate) use verification::unverified;

use crate::broker::{TopicError, TopicLookupError};
use crate::partition::{AppendError, ReadError, TrimError};

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::{inter_broker_txn as txn_of_broker, pending_markers as undecided};

/// The Produce code for a sequence number that is reused after an abort. Clients abort and bump
/// their epoch; `OUT_OF_ORDER_SEQUENCE_NUMBER (45)` would be fatal to librdkafka.
pub(crate) const SEQUENCE_REUSED: ResponseError = ResponseError::UnknownProducerId;

/// The code for Produce. Clients of that version must know it and librdkafka must handle it, which
/// rules out `THROTTLING_QUOTA_EXCEEDED (89)`, and `CONCURRENT_TRANSACTIONS (51)` before v12.
pub fn append(error: &AppendError, version: i16) -> ResponseError {
    debug_assert!((0..=13).contains(&version), "Produce v{version}");
    match error {
        AppendError::OutOfOrderSequence => ResponseError::OutOfOrderSequenceNumber,
        // Never `PRODUCER_FENCED (90)` in Produce: it is fatal to the Java producer.
        AppendError::StaleEpoch => ResponseError::InvalidProducerEpoch,
        AppendError::InvalidTxnState => ResponseError::InvalidTxnState,
        AppendError::InvalidRecord => ResponseError::InvalidRecord,
        // The batch is not yet verified with its transaction coordinator. Clients retry this code.
        AppendError::Unverified => ResponseError::NotEnoughReplicas,
        // Only markers fail this way.
        AppendError::CoordinatorFenced => ResponseError::TransactionCoordinatorFenced,
        AppendError::NotLeader => ResponseError::NotLeaderOrFollower,
        // `Settling`: the partition is recovering from a failed write. `Uncertain`: the batch may
        // have been appended.
        AppendError::Settling | AppendError::Uncertain | AppendError::TimedOut => {
            ResponseError::RequestTimedOut
        }
        AppendError::TooLarge => ResponseError::MessageTooLarge,
        AppendError::Full | AppendError::Storage(_) | AppendError::Offline(_) => {
            ResponseError::KafkaStorageError
        }
    }
}

/// Whether a failed Produce reports the actual log start offset. Errors from the append checks do.
pub fn has_log_start(error: &AppendError) -> bool {
    match error {
        AppendError::OutOfOrderSequence
        | AppendError::StaleEpoch
        | AppendError::InvalidTxnState
        | AppendError::InvalidRecord => true,
        AppendError::Unverified
        | AppendError::CoordinatorFenced
        | AppendError::NotLeader
        | AppendError::Settling
        | AppendError::Uncertain
        | AppendError::TimedOut
        | AppendError::TooLarge
        | AppendError::Full
        | AppendError::Storage(_)
        | AppendError::Offline(_) => false,
    }
}

/// The code for Fetch and ListOffsets.
pub fn read(error: &ReadError) -> ResponseError {
    match error {
        ReadError::OffsetOutOfRange => ResponseError::OffsetOutOfRange,
        ReadError::FencedLeaderEpoch => ResponseError::FencedLeaderEpoch,
        ReadError::UnknownLeaderEpoch => ResponseError::UnknownLeaderEpoch,
        ReadError::NotLeader => ResponseError::NotLeaderOrFollower,
        ReadError::Storage(_) => ResponseError::KafkaStorageError,
    }
}

/// The code for DeleteRecords.
pub fn delete_records(error: &TrimError) -> ResponseError {
    match error {
        TrimError::OffsetOutOfRange => ResponseError::OffsetOutOfRange,
        TrimError::NotLeader => ResponseError::NotLeaderOrFollower,
        TrimError::Unavailable(_) => ResponseError::RequestTimedOut,
        TrimError::Storage(_) => ResponseError::KafkaStorageError,
    }
}

/// The Metadata and DescribeTopicPartitions code for a partition that exists but is not open. As in
/// Kafka, the cause makes no difference; kafkajs fails on any other code.
pub(crate) const NO_LEADER: ResponseError = ResponseError::LeaderNotAvailable;

/// The code in Fetch, ListOffsets and other data requests for a partition that is not open.
pub fn unavailable_partition(error: &AppendError) -> ResponseError {
    match error {
        AppendError::Storage(_) | AppendError::Offline(_) | AppendError::Full => {
            ResponseError::KafkaStorageError
        }
        AppendError::OutOfOrderSequence
        | AppendError::StaleEpoch
        | AppendError::InvalidTxnState
        | AppendError::InvalidRecord
        | AppendError::Unverified
        | AppendError::CoordinatorFenced
        | AppendError::NotLeader
        | AppendError::Settling
        | AppendError::Uncertain
        | AppendError::TimedOut
        | AppendError::TooLarge => ResponseError::NotLeaderOrFollower,
    }
}

/// The code for CreateTopics, DeleteTopics, CreatePartitions and config changes.
pub fn topic(error: &TopicError) -> ResponseError {
    match error {
        TopicError::InvalidName(_) => ResponseError::InvalidTopicException,
        TopicError::Exists(_) => ResponseError::TopicAlreadyExists,
        TopicError::Unknown => ResponseError::UnknownTopicOrPartition,
        // `NoRoom` means that the cluster's partition limit would be exceeded.
        TopicError::TooManyPartitions { .. }
        | TopicError::NotMorePartitions(_)
        | TopicError::NoRoom(_) => ResponseError::InvalidPartitions,
        TopicError::InvalidConfig(_) => ResponseError::InvalidConfig,
        // As in Kafka, a bad broker config does not get `INVALID_CONFIG (40)`; a topic's does.
        TopicError::NotDynamic(_) => ResponseError::InvalidRequest,
        TopicError::NotController => ResponseError::NotController,
        TopicError::Damaged(_) => ResponseError::KafkaStorageError,
        TopicError::Unavailable(_) => ResponseError::RequestTimedOut,
    }
}

/// The Metadata code for a failed topic lookup. A corrupt (`Damaged`) topic makes clients retry.
pub fn no_topic_in_metadata(reason: TopicLookupError) -> ResponseError {
    match reason {
        TopicLookupError::Unknown => ResponseError::UnknownTopicOrPartition,
        TopicLookupError::Damaged => ResponseError::LeaderNotAvailable,
    }
}

/// The code for a failed topic lookup in data requests and DeleteTopics.
pub fn no_topic(reason: TopicLookupError) -> ResponseError {
    match reason {
        TopicLookupError::Unknown => ResponseError::UnknownTopicOrPartition,
        TopicLookupError::Damaged => ResponseError::KafkaStorageError,
    }
}
