//! Compression, in the forms that every Kafka client reads.

use std::io::{self, Write};

use bytes::Bytes;
use lz4::liblz4::BlockChecksum;
use lz4::{BlockMode, BlockSize, ContentChecksum};

use super::{CompressionError, SNAPPY_JAVA_HEADER, compression_error};
use crate::record::batch::{Batch, BatchHeader};

/// Uncompressed bytes of one snappy block.
const SNAPPY_BLOCK: usize = 32 << 10;
/// Kafka's default level of lz4, which selects the fast compressor.
const LZ4_FAST: i32 = 9;
const CODEC_BITS: i16 = 0x07;

/// A codec and its level.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Compression {
    /// 0 none, 1 gzip, 2 snappy, 3 lz4, 4 zstd.
    pub codec: u8,
    level: Option<i32>,
}

impl Compression {
    /// A codec at Kafka's default level.
    pub fn new(codec: u8) -> Self {
        Self { codec, level: None }
    }

    /// The same codec at a level of Kafka's `compression.<codec>.level`. Snappy has no levels.
    pub fn with_level(self, level: i32) -> Self {
        let level = Some(level);
        Self { level, ..self }
    }

    /// Compresses `records` into a batch with `header`, whose codec bits are replaced.
    pub fn batch(
        self,
        mut header: BatchHeader,
        records: &Bytes,
    ) -> Result<Batch, CompressionError> {
        header.attributes = header.attributes & !CODEC_BITS | i16::from(self.codec);
        Ok(Batch::assemble(header, &self.compress(records)?))
    }

    pub(crate) fn compress(self, records: &Bytes) -> Result<Bytes, CompressionError> {
        // The fallback levels are Kafka's defaults. For gzip, -1 selects the library's default.
        let compressed = match self.codec {
            0 => return Ok(records.clone()),
            1 => gzip(records, self.level.unwrap_or(-1)),
            2 => snappy(records),
            3 => lz4(records, self.level.unwrap_or(LZ4_FAST)),
            // Knowing the size keeps the tables of high levels small.
            4 => zstd::bulk::compress(records, self.level.unwrap_or(3)),
            codec => return Err(CompressionError::UnknownCodec(codec)),
        };
        compressed.map(Bytes::from).map_err(compression_error)
    }
}

fn gzip(records: &[u8], level: i32) -> io::Result<Vec<u8>> {
    let level = u32::try_from(level).map(|level| flate2::Compression::new(level.min(9)));
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), level.unwrap_or_default());
    encoder.write_all(records)?;
    encoder.finish()
}

fn snappy(records: &[u8]) -> io::Result<Vec<u8>> {
    let mut out = SNAPPY_JAVA_HEADER.to_vec();
    let mut encoder = snap::raw::Encoder::new();
    for block in records.chunks(SNAPPY_BLOCK) {
        let block = encoder.compress_vec(block)?;
        out.extend(u32::try_from(block.len()).unwrap_or(u32::MAX).to_be_bytes());
        out.extend(block);
    }
    Ok(out)
}

fn lz4(records: &[u8], level: i32) -> io::Result<Vec<u8>> {
    let mut encoder = lz4::EncoderBuilder::new()
        .level(if level == LZ4_FAST {
            0
        } else {
            level.unsigned_abs()
        })
        // Java reads no linked blocks.
        .block_mode(BlockMode::Independent)
        .block_size(BlockSize::Max64KB)
        .block_checksum(BlockChecksum::NoBlockChecksum)
        .checksum(ContentChecksum::NoChecksum)
        .build(Vec::new())?;
    encoder.write_all(records)?;
    let (out, finished) = encoder.finish();
    finished.map(|()| out)
}
