//! The storage interface of the group coordinator. Each group has one file, with its offsets and
//! members. Group IDs hash to slots, and only a slot's owner may access the files of its groups.

use std::fmt::Debug;

use store_adapter::ids::OwnerEpoch;
use store_adapter::runtime::BoxFuture;

use crate::slot_hash::fnv1a32;
use crate::volume::format::GroupOffsetsFile;

/// Why an operation on a group's file failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GroupFileError {
    /// Another process owns the slot.
    #[error("another broker process owns the group slot")]
    Stale,
    /// The file is corrupt. It has been reported and is left untouched.
    #[error("corrupt file: {0}")]
    Damaged(String),
    /// The operation was not applied and may be retried.
    #[error("{0}")]
    NotApplied(String),
    /// The operation may have been applied, so the file must be read again.
    #[error("the outcome of the write is unknown: {0}")]
    MaybeApplied(String),
}

/// A group file, found in the directory or in its slot's record of written files.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum FoundGroup {
    /// The file name gives this group ID.
    Named(String),
    /// The file name is a hash, and the group ID is inside the file.
    Hashed {
        /// The hash that chooses its slot.
        hash: u32,
        /// The name of the file.
        name: String,
    },
}

impl FoundGroup {
    /// The slot of the group among `slots`; 0 if there are none.
    pub fn slot(&self, slots: u32) -> u32 {
        let hash = match self {
            Self::Named(group) => fnv1a32(group.as_bytes()),
            Self::Hashed { hash, .. } => *hash,
        };
        hash.checked_rem(slots).unwrap_or(0)
    }
}

/// Group files on the volume. Await its futures only in I/O tasks. Operations on different groups
/// may run concurrently; operations on one group may not.
pub trait GroupFiles: Send + Sync + Debug + 'static {
    /// Takes ownership of a slot at `epoch`, which fences earlier owners. Returns the files that
    /// they recorded as written.
    fn claim(
        &self,
        slot: u32,
        epoch: OwnerEpoch,
    ) -> BoxFuture<'_, Result<Vec<FoundGroup>, GroupFileError>>;
    /// Lists the files of all slots. The list is complete for slots claimed before this call.
    fn list(&self) -> BoxFuture<'_, Result<Vec<FoundGroup>, GroupFileError>>;
    /// Reads the group ID from a file with a hashed name; `None` if there is no such file.
    fn identify<'a>(
        &'a self,
        slot: u32,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Option<String>, GroupFileError>>;
    /// Reads the file of a group; `None` if it was never written.
    fn read<'a>(
        &'a self,
        slot: u32,
        group: &'a str,
    ) -> BoxFuture<'a, Result<Option<GroupOffsetsFile>, GroupFileError>>;
    /// Removes a deleted group's file, which then counts as never written. After an error the file
    /// may still exist; the group can be written again either way.
    fn remove<'a>(&'a self, slot: u32, group: &'a str)
    -> BoxFuture<'a, Result<(), GroupFileError>>;
    /// Replaces the file of a group; durable when it returns `Ok`.
    fn replace<'a>(
        &'a self,
        slot: u32,
        group: &'a str,
        file: GroupOffsetsFile,
    ) -> BoxFuture<'a, Result<(), GroupFileError>>;
}
