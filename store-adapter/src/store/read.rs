//! The parameters and results of reads.

use bytes::Bytes;

use super::{LogStore, StoreError, StoreFuture};
use crate::ids::LogId;
use crate::volume::FileRange;

/// A stored batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredBatch {
    /// The bytes, exactly as appended.
    pub bytes: Bytes,
    /// First offset.
    pub base_offset: i64,
    /// Last offset.
    pub last_offset: i64,
    /// Time of the append, ms.
    pub append_ms: i64,
}

/// Batches from several logs, in offset order within each log.
pub type LogBatches = Vec<(LogId, StoredBatch)>;

/// A batch that the caller forwards whole, without inspecting it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FetchedBatch {
    /// A batch that was read and validated.
    Read(StoredBatch),
    /// The file location of a batch that was recently written or validated (`INV-S4`).
    File {
        /// The bytes of the batch.
        range: FileRange,
        /// Last offset.
        last_offset: i64,
    },
}

impl FetchedBatch {
    /// Last offset.
    pub fn last_offset(&self) -> i64 {
        match self {
            Self::Read(batch) => batch.last_offset,
            Self::File { last_offset, .. } => *last_offset,
        }
    }

    /// Internal: its size in bytes.
    #[doc(hidden)]
    pub fn size(&self) -> usize {
        match self {
            Self::Read(batch) => batch.bytes.len(),
            Self::File { range, .. } => range.len(),
        }
    }

    /// The batch, if it was read.
    pub fn read(self) -> Option<StoredBatch> {
        match self {
            Self::Read(batch) => Some(batch),
            Self::File { .. } => None,
        }
    }
}

/// Internal: the result of [`LogStore::fetch_together`].
#[derive(Debug)]
pub struct FetchedLogs {
    /// In the order of the reads. One item may hold several batches that have records.
    pub logs: Vec<Result<Vec<FetchedBatch>, StoreError>>,
    /// Whether the store left out batches that might have fitted. Waiting would add none.
    pub is_behind: bool,
}

/// The parameters of a read; see [`LogStore::read`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadParams {
    /// First offset.
    pub from: i64,
    /// The size limit, in bytes.
    pub max_bytes: usize,
    /// The end offset, exclusive.
    pub upto: i64,
    /// Whether `max_bytes` also applies to the first batch.
    pub within: bool,
}

impl ReadParams {
    /// The parameters of a read that returns its first batch even if that exceeds `max_bytes`.
    pub(crate) fn new(from: i64, max_bytes: usize, upto: i64) -> Self {
        Self {
            from,
            max_bytes,
            upto,
            within: false,
        }
    }

    /// Applies `max_bytes` to the first batch too.
    pub(crate) fn within(mut self) -> Self {
        self.within = true;
        self
    }
}

/// Implements [`LogStore::pass_on`] by reading every batch into memory.
pub fn fetch_by_reading(
    store: &dyn LogStore,
    id: LogId,
    params: ReadParams,
) -> StoreFuture<'_, Vec<FetchedBatch>> {
    read_into_memory(store, id, params)
}

pub(super) fn read_into_memory<S: LogStore + ?Sized>(
    store: &S,
    id: LogId,
    params: ReadParams,
) -> StoreFuture<'_, Vec<FetchedBatch>> {
    let read = if params.within {
        store.read_within(id, params.from, params.max_bytes, params.upto)
    } else {
        store.read(id, params.from, params.max_bytes, params.upto)
    };
    Box::pin(async move { Ok(read.await?.into_iter().map(FetchedBatch::Read).collect()) })
}
