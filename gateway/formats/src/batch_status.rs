//! What became of the transaction of a batch.

/// The transactional status of a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BatchStatus {
    /// Also for a batch outside any transaction.
    Committed,
    /// An abort marker follows.
    Aborted,
    /// No marker follows yet.
    Open,
    /// A control batch, and whether it commits if it is a transaction marker.
    Marker(Option<bool>),
}
