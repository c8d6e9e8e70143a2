//! Error codes for transaction requests.

use coordinator::machine::group::GroupError;
use coordinator::machine::group::offsets::{PrepareError, StageError};
use coordinator::machine::txn::TxnError;
use kafka_protocol::error::ResponseError;

use crate::partition::AppendError;

/// The code for InitProducerId, AddPartitionsToTxn, AddOffsetsToTxn, EndTxn, DescribeTransactions
/// and ListTransactions. The state machine has already adapted the error to the request's version.
pub fn txn(error: TxnError) -> ResponseError {
    match error {
        TxnError::InvalidRequest => ResponseError::InvalidRequest,
        TxnError::TooLarge => ResponseError::TransactionAbortable,
        TxnError::InvalidTransactionTimeout => ResponseError::InvalidTransactionTimeout,
        TxnError::ConcurrentTransactions => ResponseError::ConcurrentTransactions,
        TxnError::ProducerFenced => ResponseError::ProducerFenced,
        TxnError::InvalidProducerEpoch => ResponseError::InvalidProducerEpoch,
        TxnError::InvalidTxnState => ResponseError::InvalidTxnState,
        TxnError::InvalidProducerIdMapping => ResponseError::InvalidProducerIdMapping,
        TxnError::UnknownServerError => ResponseError::UnknownServerError,
        TxnError::CoordinatorLoading => ResponseError::CoordinatorLoadInProgress,
        TxnError::CoordinatorNotAvailable => ResponseError::CoordinatorNotAvailable,
        TxnError::NotCoordinator => ResponseError::NotCoordinator,
    }
}

/// The code for AddPartitionsToTxn between brokers (v4 and later). Fencing is always
/// `PRODUCER_FENCED (90)`, which the requesting broker translates for its client.
pub fn inter_broker_txn(error: TxnError) -> ResponseError {
    match error {
        TxnError::InvalidProducerEpoch => ResponseError::ProducerFenced,
        error => txn(error),
    }
}

/// The TxnOffsetCommit code for a failed transaction check. This API never returns `PRODUCER_FENCED
/// (90)`, nor `COORDINATOR_LOAD_IN_PROGRESS (14)` before v2.
pub fn txn_offsets(error: TxnError, version: i16) -> ResponseError {
    let code = match error {
        TxnError::ProducerFenced => ResponseError::InvalidProducerEpoch,
        error => txn(error),
    };
    for_old_versions(code, version)
}

/// The TxnOffsetCommit code if the group is not in the transaction, or the transaction has ended.
pub fn not_in_txn(version: i16) -> ResponseError {
    if version >= 4 {
        ResponseError::TransactionAbortable
    } else {
        ResponseError::InvalidTxnState
    }
}

/// The TxnOffsetCommit code for a failure to stage the offsets: to store them as pending.
pub fn stage(error: StageError, version: i16) -> ResponseError {
    match error {
        // The outcome of an earlier write is still unknown, so the client must retry.
        StageError::Prepare(PrepareError::Unsettled) => {
            for_old_versions(ResponseError::CoordinatorLoadInProgress, version)
        }
        StageError::Prepare(PrepareError::TooLarge) => ResponseError::InvalidCommitOffsetSize,
        StageError::Decided => not_in_txn(version),
        StageError::StaleEpoch => ResponseError::InvalidProducerEpoch,
        // The producer's previous transaction is still pending in this group.
        StageError::EarlierOpen => ResponseError::ConcurrentTransactions,
        StageError::TopicGone => ResponseError::UnknownTopicOrPartition,
    }
}

/// The TxnOffsetCommit code for an error from the group.
pub fn txn_group(error: GroupError, version: i16) -> ResponseError {
    for_old_versions(super::group(error), version)
}

fn for_old_versions(code: ResponseError, version: i16) -> ResponseError {
    match code {
        ResponseError::CoordinatorLoadInProgress if version <= 1 => {
            ResponseError::CoordinatorNotAvailable
        }
        code => code,
    }
}

/// The WriteTxnMarkers code for a failed query of pending markers. The client addresses a partition
/// leader, so it retries `NOT_LEADER_OR_FOLLOWER (6)` but gives up on `COORDINATOR_LOAD_IN_PROGRESS
/// (14)`.
pub fn pending_markers(error: TxnError) -> ResponseError {
    match error {
        TxnError::CoordinatorLoading => ResponseError::NotLeaderOrFollower,
        error => txn(error),
    }
}

/// The WriteTxnMarkers code for a failed append.
pub fn marker(error: &AppendError) -> ResponseError {
    // Clients that write markers know every code of the newest Produce version.
    super::append(error, 13)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn txn_error_codes_match_kafka() {
        for (error, code) in [
            (TxnError::InvalidRequest, 42),
            (TxnError::TooLarge, 120),
            (TxnError::InvalidTransactionTimeout, 50),
            (TxnError::ConcurrentTransactions, 51),
            (TxnError::ProducerFenced, 90),
            (TxnError::InvalidProducerEpoch, 47),
            (TxnError::InvalidTxnState, 48),
            (TxnError::InvalidProducerIdMapping, 49),
            (TxnError::UnknownServerError, -1),
            (TxnError::CoordinatorLoading, 14),
            (TxnError::CoordinatorNotAvailable, 15),
            (TxnError::NotCoordinator, 16),
        ] {
            assert_eq!(txn(error).code(), code, "{error}");
        }
        let between_brokers = inter_broker_txn(TxnError::InvalidProducerEpoch);
        assert_eq!(between_brokers.code(), 90);
        for (error, code) in [
            (TxnError::CoordinatorLoading, 6),
            (TxnError::CoordinatorNotAvailable, 15),
            (TxnError::ConcurrentTransactions, 51),
        ] {
            assert_eq!(pending_markers(error).code(), code, "{error}");
        }
    }

    #[test]
    fn txn_offset_commit_never_returns_producer_fenced() {
        for version in 0..=5 {
            for error in [TxnError::ProducerFenced, TxnError::InvalidProducerEpoch] {
                assert_eq!(txn_offsets(error, version).code(), 47);
            }
            let loading = if version <= 1 { 15 } else { 14 };
            let codes = [
                txn_offsets(TxnError::CoordinatorLoading, version),
                txn_group(GroupError::CoordinatorLoading, version),
                stage(StageError::Prepare(PrepareError::Unsettled), version),
            ];
            assert!(codes.iter().all(|code| code.code() == loading));
            let outside = if version <= 3 { 48 } else { 120 };
            assert_eq!(not_in_txn(version).code(), outside);
            assert_eq!(stage(StageError::Decided, version).code(), outside);
            assert_eq!(stage(StageError::TopicGone, version).code(), 3);
        }
    }
}
