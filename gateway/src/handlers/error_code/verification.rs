//! Produce error codes for a transaction's first batch on a partition, if verification fails.

use coordinator::machine::txn::TxnError;
use kafka_protocol::error::ResponseError;

use crate::broker::txns::VerifyError;

/// The code for a batch that the transaction coordinator did not verify.
pub(crate) fn unverified(reason: VerifyError, version: i16) -> ResponseError {
    // Only clients from v12 expect `CONCURRENT_TRANSACTIONS (51)` in a Produce response. All retry
    // `NOT_ENOUGH_REPLICAS (19)`, so it replaces the coordinator's retriable errors.
    let busy = if version >= 12 {
        ResponseError::ConcurrentTransactions
    } else {
        ResponseError::NotEnoughReplicas
    };
    let error = match reason {
        VerifyError::NotInTxn if version >= 11 => return ResponseError::TransactionAbortable,
        VerifyError::NotInTxn => return ResponseError::InvalidTxnState,
        VerifyError::TimedOut => return busy,
        VerifyError::Rejected(error) => error,
    };
    match error {
        TxnError::ConcurrentTransactions => busy,
        TxnError::CoordinatorLoading
        | TxnError::CoordinatorNotAvailable
        | TxnError::NotCoordinator => ResponseError::NotEnoughReplicas,
        TxnError::ProducerFenced | TxnError::InvalidProducerEpoch => {
            ResponseError::InvalidProducerEpoch
        }
        TxnError::InvalidProducerIdMapping => ResponseError::InvalidProducerIdMapping,
        TxnError::InvalidTxnState => ResponseError::InvalidTxnState,
        TxnError::InvalidRequest | TxnError::TooLarge => ResponseError::TransactionAbortable,
        TxnError::InvalidTransactionTimeout | TxnError::UnknownServerError => {
            ResponseError::UnknownServerError
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verification_error_codes_match_kafka() {
        use TxnError::{
            ConcurrentTransactions, CoordinatorLoading, CoordinatorNotAvailable,
            InvalidProducerEpoch, InvalidProducerIdMapping, NotCoordinator, ProducerFenced,
        };
        let rejected = VerifyError::Rejected;
        let rows = [
            (VerifyError::NotInTxn, [48, 120, 120]),
            (VerifyError::TimedOut, [19, 19, 51]),
            (rejected(ConcurrentTransactions), [19, 19, 51]),
            (rejected(InvalidProducerIdMapping), [49, 49, 49]),
            (rejected(InvalidProducerEpoch), [47, 47, 47]),
            (rejected(ProducerFenced), [47, 47, 47]),
            (rejected(CoordinatorLoading), [19, 19, 19]),
            (rejected(CoordinatorNotAvailable), [19, 19, 19]),
            (rejected(NotCoordinator), [19, 19, 19]),
        ];
        for (reason, codes) in rows {
            let found = [10, 11, 12].map(|version| unverified(reason, version).code());
            assert_eq!(found, codes, "{reason:?}");
        }
    }
}
