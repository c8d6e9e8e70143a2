//! The codecs of record batches: gzip, snappy, lz4 and zstd.
//!
//! Decompression is a stream that stops at a limit, so that a few bytes cannot become gigabytes.

mod decode;
mod encode;

use std::io;

use bytes::Bytes;

pub(crate) use self::decode::Decoder;
pub use self::encode::Compression;
use crate::record::batch::BatchHeader;

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::{
    CompressionError as UnpackError, DECOMPRESSED_MAX as UNPACKED_MAX, decompress as unpack,
};

/// The most bytes that the records of one batch may have after decompression. Kafka has no limit;
/// a batch as sent is at most `max.message.bytes`.
pub const DECOMPRESSED_MAX: usize = 64 << 20;

/// Starts a stream of `snappy-java`: its magic, then two version numbers.
const SNAPPY_JAVA_HEADER: &[u8; 16] = b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01";

/// Why records could not be decompressed or compressed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CompressionError {
    /// A codec that is not defined.
    #[error("unknown compression codec {0}")]
    UnknownCodec(u8),
    /// More bytes than the limit.
    #[error("the records decompress to more than {max} bytes; send smaller batches")]
    TooLarge {
        /// The limit.
        max: usize,
    },
    /// The compressed data is corrupt.
    #[error("the compressed records are corrupt: {0}")]
    Damaged(String),
}

/// The records of a batch, decompressed: at most `max` bytes. `records` is everything after its
/// header, and is returned as it is when the batch is not compressed.
pub fn decompress(
    header: &BatchHeader,
    records: &Bytes,
    max: usize,
) -> Result<Bytes, CompressionError> {
    if header.compression() == 0 {
        return Ok(records.clone());
    }
    let mut all = Vec::new();
    Decoder::new(header.compression(), records, max)?.append(&mut all, usize::MAX)?;
    Ok(all.into())
}

/// Unwraps an error of ours that passed through [`io::Read`]; any other means corruption.
fn compression_error(error: io::Error) -> CompressionError {
    let ours = error.downcast();
    ours.unwrap_or_else(|error| CompressionError::Damaged(error.to_string()))
}

#[cfg(test)]
mod tests;
