//! The errors after which a client may send the same request again.

use kafka_protocol::ResponseError;

/// Whether Apache Kafka's exception for `error` is a `RetriableException`. The table of
/// kafka-protocol omits `CONCURRENT_TRANSACTIONS (51)`.
pub fn is_retriable(error: ResponseError) -> bool {
    error.is_retriable() || error == ResponseError::ConcurrentTransactions
}
