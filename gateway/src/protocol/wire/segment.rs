//! Segments of an encoded response, which are sent from memory or directly from a file.

use bytes::Bytes;
use store_adapter::store::FetchedBatch;
use store_adapter::volume::FileRange;

/// A contiguous part of an encoded response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Segment {
    /// In memory.
    Bytes(Bytes),
    /// In a file.
    File(FileRange),
}

impl Segment {
    /// Size in bytes.
    pub fn len(&self) -> usize {
        match self {
            Self::Bytes(bytes) => bytes.len(),
            Self::File(range) => range.len(),
        }
    }

    /// Whether the size is 0.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The bytes, or `None` if they are in a file.
    pub fn bytes(&self) -> Option<&Bytes> {
        match self {
            Self::Bytes(bytes) => Some(bytes),
            Self::File(_) => None,
        }
    }
}

impl From<Bytes> for Segment {
    fn from(bytes: Bytes) -> Self {
        Self::Bytes(bytes)
    }
}

impl From<FetchedBatch> for Segment {
    fn from(fetched: FetchedBatch) -> Self {
        match fetched {
            FetchedBatch::Read(batch) => Self::Bytes(batch.bytes),
            FetchedBatch::File { range, .. } => Self::File(range),
        }
    }
}
