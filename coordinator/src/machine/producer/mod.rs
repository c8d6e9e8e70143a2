//! Producer state of one partition: deduplication windows, open transactions and the aborted
//! transaction index. Also the arithmetic of producer ID blocks.
//!
//! Durable state depends only on the log: calling [`states::ProducerStates::replay`] on every batch
//! rebuilds it exactly. The *queued tail* is kept separately. It holds the batches that have
//! offsets but are not durable yet.

pub mod entry;
pub mod id_block;
pub mod rejected;
mod reuse;
mod states;
pub mod txn_index;
pub mod window;

#[cfg(test)]
mod model_tests;
#[cfg(test)]
mod vector_tests;

pub use entry::{LastMarker, ProducerEntry};
pub use states::{BatchFingerprint, Image, ProducerStates};
use store_adapter::batch::BatchHeader;
use store_adapter::ids::{ProducerEpoch, ProducerId, Sequence};
pub use txn_index::{AbortedTxn, TxnIndex};
pub use window::{BatchMetadata, WINDOW_LEN, Window};

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::{BatchFingerprint as BatchProof, rejected as refused};

/// The content of a transaction marker (a COMMIT or ABORT control record).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MarkerInfo {
    /// `true` for COMMIT, `false` for ABORT.
    pub commit: bool,
    /// The epoch of the transaction coordinator that wrote the marker.
    pub coordinator_epoch: i32,
    /// Transaction number within the transactional ID; `None` if another system wrote the marker.
    pub txn_seq: Option<u64>,
}

/// The batch fields that producer state depends on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchMeta {
    /// Producer id, -1 for none.
    pub producer_id: ProducerId,
    /// Producer epoch, -1 for none.
    pub producer_epoch: ProducerEpoch,
    /// Sequence of the first record, -1 for none.
    pub first_seq: Sequence,
    /// Sequence of the last record, -1 for none.
    pub last_seq: Sequence,
    /// Offset of the first record: assigned when the batch is queued.
    pub base_offset: i64,
    /// Offset of the last record.
    pub last_offset: i64,
    /// Largest record timestamp, ms.
    pub max_timestamp: i64,
    /// Append time as recorded by the store, ms since the Unix epoch.
    pub append_ms: i64,
    /// CRC-32C of the batch header.
    pub crc: u32,
    /// Transactional bit.
    pub is_transactional: bool,
    /// Control bit.
    pub is_control: bool,
    /// Whether the request adds the partition to the transaction implicitly (Produce v12+,
    /// transaction version 2, KIP-890). Only [`ProducerStates::classify`] reads this.
    pub implicit_add: bool,
    /// The marker in a control batch; `None` for data and for control records of other types.
    pub marker: Option<MarkerInfo>,
}

impl BatchMeta {
    /// Reads the header of a batch with assigned offsets. `marker` is its parsed control record.
    pub fn from_header(header: &BatchHeader, append_ms: i64, marker: Option<MarkerInfo>) -> Self {
        Self {
            producer_id: header.producer_id,
            producer_epoch: header.producer_epoch,
            first_seq: header.base_sequence,
            last_seq: header.last_sequence(),
            base_offset: header.base_offset,
            last_offset: header.last_offset(),
            max_timestamp: header.max_timestamp,
            append_ms,
            crc: header.crc,
            is_transactional: header.is_transactional(),
            is_control: header.is_control(),
            implicit_add: false,
            marker,
        }
    }

    /// Marks the batch as imported from another cluster. It can then only open or end a
    /// transaction. Its producer counts as expired unless a transaction is open, because a client
    /// of this cluster may get the same producer ID.
    pub fn imported(self) -> Self {
        let in_txn = self.is_transactional || self.is_control;
        Self {
            producer_id: if in_txn {
                self.producer_id
            } else {
                ProducerId(-1)
            },
            append_ms: IMPORTED_MS,
            marker: self.marker.map(|marker| MarkerInfo {
                txn_seq: None,
                ..marker
            }),
            ..self
        }
    }
}

/// The append time of imported producers.
#[doc(hidden)]
pub const IMPORTED_MS: i64 = -1;

/// The original batch, durable or queued, that a retry duplicates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Duplicate {
    /// Offset of its first record.
    pub base_offset: i64,
    /// Offset of its last record.
    pub last_offset: i64,
    /// Its largest timestamp, ms. Returned as `log_append_time_ms`, regardless of the topic's
    /// timestamp type.
    pub timestamp: i64,
}

/// The result of validating a client's batch against its producer's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// Assign offsets to the batch and queue it.
    Accept,
    /// Duplicate of a durable batch: respond with the original's offsets.
    DuplicateDurable(Duplicate),
    /// Duplicate of a queued batch: respond after the original is durable.
    DuplicateQueued(Duplicate),
    /// Neither the next sequence nor a duplicate: `OUT_OF_ORDER_SEQUENCE_NUMBER (45)`.
    OutOfOrder,
    /// The epoch is below the producer's: `INVALID_PRODUCER_EPOCH (47)`.
    StaleEpoch,
    /// A non-transactional batch during the producer's open transaction: `INVALID_TXN_STATE (48)`.
    InvalidTxnState,
    /// Inconsistent producer fields, or a control batch: `INVALID_RECORD (87)`.
    InvalidRecord,
}

/// The result of validating a marker against its producer's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MarkerVerdict {
    /// Assign an offset to the marker and queue it.
    Append,
    /// The durable log already has this marker, or a later batch that makes it unnecessary.
    Durable,
    /// Like `Durable`, but that batch is still queued: respond after it is durable.
    Queued,
    /// The epoch is below the producer's: `INVALID_PRODUCER_EPOCH (47)`.
    StaleEpoch,
    /// The marker has no transaction number, and a newer coordinator has written a marker for this
    /// producer: `TRANSACTION_COORDINATOR_FENCED (52)`.
    CoordinatorFenced,
}
