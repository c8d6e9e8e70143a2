//! The name of a marker queue entry.

use store_adapter::ids::{BrokerId, ProducerEpoch, ProducerId};

/// The parts of an entry's path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct QueueName {
    /// The receiving broker.
    pub to: BrokerId,
    /// The producer.
    pub pid: ProducerId,
    /// The epoch of the records.
    pub record_epoch: ProducerEpoch,
}
