//! Splits the raw records field (`blob`) of a Produce request into batches, of which a client must
//! send exactly one. [`crate::record::batch::Batch::parse`] checks the CRC later.

use crate::record::batch::LOG_OVERHEAD;

/// Minimum value of a batch's length field: the header size of the oldest message format.
const LENGTH_MIN: i32 = 14;
/// Bytes up to and including the magic, which has the same position in every format.
const THROUGH_MAGIC: usize = 17;
const MAGIC_AT: usize = 16;
const CODEC_AT: usize = 22;
const CODEC_MASK: u8 = 0x07;
const ZSTD: u8 = 4;
/// Bytes up to and including the producer ID. For a shorter batch, Kafka fails every partition of
/// the request; Fencepost rejects only that partition.
const THROUGH_PRODUCER_ID: usize = 51;

/// Why a records field is not exactly one complete v2 batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BlobError {
    /// There are no bytes at all.
    #[error("the record set is empty")]
    Empty,
    /// There is not one whole batch.
    #[error("the record set contains no complete batch")]
    Truncated,
    /// A length field that no batch can have.
    #[error("invalid batch length {0}")]
    BadLength(i32),
    /// A magic that no format has.
    #[error("unknown magic byte {0}")]
    UnknownMagic(i8),
    /// A message set of magic 0 or 1.
    #[error("message format v{0} is not supported; use message format v2")]
    OldMagic(i8),
    /// The batch matches its length field, but is too short for a header.
    #[error("the batch of {0} bytes is too short to contain a header")]
    NoHeader(usize),
    /// The batch uses zstd, which the request's Produce version does not support.
    #[error("zstd compression requires Produce version 7 or later")]
    Zstd,
    /// More than one batch.
    #[error("the record set contains more than one batch")]
    SeveralBatches,
}

/// An iterator over the batches of a records field. Like Kafka, it ignores a trailing partial
/// batch. It stops after the first error, never panics and does not allocate.
#[derive(Debug, Clone)]
pub struct Batches<'a> {
    rest: &'a [u8],
}

impl<'a> Batches<'a> {
    /// Iterates over the batches of `blob`.
    pub fn new(blob: &'a [u8]) -> Self {
        Self { rest: blob }
    }

    /// Size of the next batch; `None` if it is incomplete.
    fn next_len(&self) -> Result<Option<usize>, BlobError> {
        let Some(overhead) = self.rest.first_chunk::<LOG_OVERHEAD>() else {
            return Ok(None);
        };
        let [.., a, b, c, d] = *overhead;
        let length = i32::from_be_bytes([a, b, c, d]);
        if length < LENGTH_MIN {
            return Err(BlobError::BadLength(length));
        }
        let Some(magic) = self.rest.first_chunk::<THROUGH_MAGIC>().map(magic) else {
            return Ok(None);
        };
        if !(0..=2).contains(&magic) {
            return Err(BlobError::UnknownMagic(magic));
        }
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        let total = LOG_OVERHEAD.saturating_add(length);
        Ok((total <= self.rest.len()).then_some(total))
    }
}

impl<'a> Iterator for Batches<'a> {
    type Item = Result<&'a [u8], BlobError>;

    fn next(&mut self) -> Option<Self::Item> {
        let batch = match self.next_len() {
            Ok(Some(len)) => self.rest.split_at_checked(len),
            Ok(None) => None,
            Err(error) => {
                self.rest = &[];
                return Some(Err(error));
            }
        };
        let (batch, rest) = batch.unwrap_or_default();
        self.rest = rest;
        (!batch.is_empty()).then_some(Ok(batch))
    }
}

/// Returns the only batch of `blob`, which must be complete, have magic 2 and extend through the
/// producer ID. A trailing partial batch is ignored. `zstd_allowed` is false below Produce v7.
///
/// # Errors
/// The first of Kafka's checks that fails, in the order of `ProduceRequest.validateRecords`.
pub fn single_batch(blob: &[u8], zstd_allowed: bool) -> Result<&[u8], BlobError> {
    if blob.is_empty() {
        return Err(BlobError::Empty);
    }
    let mut batches = Batches::new(blob);
    let batch = batches.next().ok_or(BlobError::Truncated)??;
    match batch.first_chunk::<THROUGH_MAGIC>().map(magic) {
        Some(2) => {}
        Some(old) => return Err(BlobError::OldMagic(old)),
        None => return Err(BlobError::Truncated),
    }
    if batch.len() < THROUGH_PRODUCER_ID {
        return Err(BlobError::NoHeader(batch.len()));
    }
    let codec = batch.get(CODEC_AT).map(|byte| byte & CODEC_MASK);
    if codec == Some(ZSTD) && !zstd_allowed {
        return Err(BlobError::Zstd);
    }
    match batches.next() {
        None => Ok(batch),
        Some(Ok(_)) => Err(BlobError::SeveralBatches),
        Some(Err(error)) => Err(error),
    }
}

fn magic(head: &[u8; THROUGH_MAGIC]) -> i8 {
    i8::from_be_bytes([head[MAGIC_AT]])
}

#[cfg(test)]
mod tests;
