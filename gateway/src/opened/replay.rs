//! Visits the records of a log that holds Kafka's own state.

use store_adapter::batch::{BatchHeader, HEADER_LEN};
use store_adapter::compression::{CompressionError, DECOMPRESSED_MAX};
use store_adapter::records::{Record, RecordError, walk};

use super::files::FileError;
use super::log::ReadError;

#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum ReplayError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("a record at offset {0} or after it has an unknown format")]
    Undecodable(i64),
}

impl From<FileError> for ReplayError {
    fn from(error: FileError) -> Self {
        Self::Read(error.into())
    }
}

struct Undecodable;

impl From<CompressionError> for Undecodable {
    fn from(_: CompressionError) -> Self {
        Self
    }
}

impl From<RecordError> for Undecodable {
    fn from(_: RecordError) -> Self {
        Self
    }
}

/// Passes the offset of each record that is no marker. `apply` returns `None` if it is malformed.
pub(super) fn each_record(
    header: &BatchHeader,
    batch: &[u8],
    mut apply: impl FnMut(i64, &Record<'_>) -> Option<()>,
) -> Result<(), ReplayError> {
    if header.is_control() {
        return Ok(());
    }
    let base = header.base_offset;
    let walked = walk(header, &batch[HEADER_LEN..], DECOMPRESSED_MAX, |_, it| {
        apply(base.saturating_add(it.offset_delta.into()), it).ok_or(Undecodable)
    });
    walked.map(drop).map_err(|_| ReplayError::Undecodable(base))
}
