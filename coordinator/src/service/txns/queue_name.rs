//! Identifies a marker queue entry: the file through which a transaction coordinator asks another
//! broker to write a producer's commit or abort markers.

use store_adapter::ids::{BrokerId, ProducerEpoch, ProducerId};

/// The parts of an entry's path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct QueueName {
    /// The receiving broker.
    pub to: BrokerId,
    /// The producer.
    pub pid: ProducerId,
    /// The producer epoch of the transaction's records. The marker's epoch may be higher.
    pub record_epoch: ProducerEpoch,
}
