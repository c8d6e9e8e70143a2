//! The storage interface of the marker queues. A transaction coordinator writes an entry file to
//! ask another broker to write markers. That broker acknowledges by renaming it to a done file.

use std::fmt::Debug;

use store_adapter::runtime::BoxFuture;

use super::ReceivedEntry;
use crate::service::txns::queue_name::QueueName;
use crate::volume::format::MarkerQueueFile;

/// Why a marker queue file could not be written, read, renamed or removed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum QueueFileError {
    /// Another process has become the coordinator of the transactional ID.
    #[error("another broker process owns the transaction slot")]
    Stale,
    /// An entry of another transaction has the same file name. The conflict has been reported.
    #[error(
        "cannot queue markers for transaction {txn_seq:?}: the entry belongs to transaction \
         {found:?}"
    )]
    Taken {
        /// Transaction number of the existing entry.
        found: Option<u64>,
        /// Transaction number of the new entry.
        txn_seq: Option<u64>,
    },
    /// The receiver has not applied the existing entry yet. Work that it no longer needs to do was
    /// removed from that entry. Retry the new work after the receiver is done.
    #[error("the target broker has not yet processed the previous marker queue entry")]
    Waits,
    /// An I/O error. The operation may have been applied.
    #[error("failed to access the marker queue: {0}")]
    Unavailable(String),
}

/// The status of a queue entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum QueueEntryStatus {
    /// The receiver has not applied the entry yet.
    Queued,
    /// The receiver has applied the work in this file, which may be only part of the pending work.
    Done(Box<MarkerQueueFile>),
    /// The entry must be rewritten. It is absent, lists different work, is corrupt or belongs to
    /// another transaction. The last two cases have been reported.
    Missing,
}

/// An entry or done file that was found in a queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedFile {
    /// The name of the entry.
    pub name: QueueName,
    /// For a done file, the transaction number in its name.
    pub done: Option<u64>,
    /// The content; `None` if it cannot be parsed.
    pub file: Option<MarkerQueueFile>,
}

/// Access to `marker_queue/*`. Await its futures only in an I/O task.
pub trait QueueFiles: Send + Sync + Debug + 'static {
    /// Durably writes an entry, replacing one with the same decision. A replacement never adds
    /// work, because the receiver applies the version it read but renames the current file.
    fn put<'a>(
        &'a self,
        name: QueueName,
        entry: &'a MarkerQueueFile,
    ) -> BoxFuture<'a, Result<(), QueueFileError>>;
    /// The entries in this broker's queue.
    fn received(&self) -> BoxFuture<'_, Result<Vec<ReceivedEntry>, QueueFileError>>;
    /// Durably renames an applied entry in this broker's queue to its done file. An entry without a
    /// transaction number is removed instead, because no coordinator waits for it. An entry that
    /// has gained work since it was read is left in place.
    fn done<'a>(&'a self, entry: &'a ReceivedEntry) -> BoxFuture<'a, Result<(), QueueFileError>>;
    /// The status of the entry for transaction `txn_seq`, which should list the work in `wanted`.
    fn look<'a>(
        &'a self,
        name: QueueName,
        txn_seq: u64,
        wanted: &'a MarkerQueueFile,
    ) -> BoxFuture<'a, Result<QueueEntryStatus, QueueFileError>>;
    /// Removes a done file.
    fn remove_done(
        &self,
        name: QueueName,
        txn_seq: u64,
    ) -> BoxFuture<'_, Result<(), QueueFileError>>;
    /// Every entry and done file of every queue.
    fn all(&self) -> BoxFuture<'_, Result<Vec<ListedFile>, QueueFileError>>;
    /// Removes a file returned by [`Self::all`].
    fn remove<'a>(&'a self, listed: &'a ListedFile) -> BoxFuture<'a, Result<(), QueueFileError>>;
}
