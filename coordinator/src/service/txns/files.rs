//! The storage interface of the transaction coordinator. Transactional IDs hash to slots. Each slot
//! is one file with the state of all its IDs, and only the slot's owner may write it.

use std::fmt::Debug;

use store_adapter::ids::OwnerEpoch;
use store_adapter::runtime::BoxFuture;

use crate::volume::format::{SlotText, TxnSlotFile};

/// Why an operation on a slot file failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SlotFileError {
    /// Another process owns the slot.
    #[error("another broker process owns the transaction slot")]
    Stale,
    /// The file is corrupt. It has been reported and is left unchanged.
    #[error("corrupt file: {0}")]
    Damaged(String),
    /// The operation had no effect and may be retried.
    #[error("{0}")]
    NotApplied(String),
    /// The write may have been applied, so the file must be reloaded.
    #[error("the outcome of the write is unknown: {0}")]
    MaybeApplied(String),
}

/// The slot files on the volume. Await these futures only in I/O tasks. Different slots may be
/// accessed concurrently, but each slot allows one operation at a time.
pub trait SlotFiles: Send + Sync + Debug + 'static {
    /// Takes ownership of a slot at `epoch`, which fences earlier owners, and reads it. The content
    /// found is backed up before it is first replaced. Idempotent for the same epoch.
    fn claim(
        &self,
        slot: u32,
        epoch: OwnerEpoch,
    ) -> BoxFuture<'_, Result<TxnSlotFile, SlotFileError>>;
    /// Reads a claimed slot. The result is empty if the file was never written.
    fn load(&self, slot: u32) -> BoxFuture<'_, Result<TxnSlotFile, SlotFileError>>;
    /// Checks on the volume that this process still owns a claimed slot.
    fn check(&self, slot: u32) -> BoxFuture<'_, Result<(), SlotFileError>>;
    /// Replaces a slot's file; durable when it returns `Ok`.
    fn replace(&self, slot: u32, text: SlotText) -> BoxFuture<'_, Result<(), SlotFileError>>;
}
