//! Decompression. It accepts what Kafka's Java client reads: several gzip members or zstd frames,
//! one lz4 frame, and both forms of snappy (a raw block, or the framing of `snappy-java`).

use std::io::{self, Cursor, ErrorKind, Read};

use flate2::bufread::GzDecoder;

use super::{CompressionError, SNAPPY_JAVA_HEADER, compression_error};

/// Largest window of a zstd frame, as a power of two. Level 22 uses it, and it is libzstd's own
/// limit. Memory of the window is touched only as far as output is written.
const ZSTD_WINDOW_LOG_MAX: u32 = 27;
/// Snappy needs three bytes to encode a copy of 64, so no block expands by more than this factor.
const SNAPPY_RATIO_MAX: usize = 32;
const GZIP_MAGIC: &[u8] = &[0x1f, 0x8b];

/// The decompressed records of one batch, as a stream.
pub(crate) struct Decoder<'a> {
    stream: Box<dyn Read + 'a>,
    max: usize,
    total: usize,
    ended: bool,
}

impl<'a> Decoder<'a> {
    /// A stream that fails once it has more than `max` bytes.
    pub(crate) fn new(codec: u8, records: &'a [u8], max: usize) -> Result<Self, CompressionError> {
        let stream: Box<dyn Read + 'a> = match codec {
            0 => Box::new(records),
            1 => Box::new(Gzip(GzDecoder::new(records))),
            2 => Box::new(Snappy::new(records, max)),
            3 => Box::new(lz4::Decoder::new(FailAtEof(records)).map_err(compression_error)?),
            4 => {
                let mut decoder = zstd::Decoder::with_buffer(records).map_err(compression_error)?;
                let limited = decoder.window_log_max(ZSTD_WINDOW_LOG_MAX);
                limited.map_err(compression_error)?;
                Box::new(decoder)
            }
            codec => return Err(CompressionError::UnknownCodec(codec)),
        };
        Ok(Self {
            stream,
            max,
            total: 0,
            ended: false,
        })
    }

    /// Appends the next `len` bytes to `out`, or fewer at the end of the stream.
    pub(crate) fn append(&mut self, out: &mut Vec<u8>, len: usize) -> Result<(), CompressionError> {
        if self.ended {
            return Ok(());
        }
        // One byte past the limit shows that the stream exceeds it.
        let len = len.min(self.max.saturating_sub(self.total).saturating_add(1));
        let mut part = (&mut self.stream).take(len as u64);
        let read = part.read_to_end(out).map_err(compression_error)?;
        self.ended = read < len;
        self.total += read;
        self.check_limit(0)
    }

    /// Fails if `more` bytes would exceed the limit.
    pub(crate) fn check_limit(&self, more: usize) -> Result<(), CompressionError> {
        if self.total.saturating_add(more) > self.max {
            return Err(CompressionError::TooLarge { max: self.max });
        }
        Ok(())
    }

    /// Bytes decompressed so far.
    pub(crate) fn total(&self) -> usize {
        self.total
    }
}

/// Concatenated gzip members. Like Java, it ignores trailing bytes that start no member.
struct Gzip<'a>(GzDecoder<&'a [u8]>);

impl Read for Gzip<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        loop {
            let read = self.0.read(out)?;
            let rest = *self.0.get_ref();
            if read > 0 || out.is_empty() || !rest.starts_with(GZIP_MAGIC) {
                return Ok(read);
            }
            self.0 = GzDecoder::new(rest);
        }
    }
}

/// Input whose end is an error. The lz4 decoder would take a truncated frame for a complete one,
/// and a Java consumer stops at such a batch.
struct FailAtEof<'a>(&'a [u8]);

impl Read for FailAtEof<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.0.is_empty() {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        self.0.read(out)
    }
}

/// Snappy, one block at a time.
struct Snappy<'a> {
    rest: &'a [u8],
    framed: bool,
    max: usize,
    block: Cursor<Vec<u8>>,
}

impl<'a> Snappy<'a> {
    fn new(records: &'a [u8], max: usize) -> Self {
        Self {
            rest: records,
            framed: starts_snappy_java(records),
            max,
            block: Cursor::default(),
        }
    }

    /// The next compressed block; `None` if the input is truncated.
    fn split_block(&mut self) -> Option<&'a [u8]> {
        if !self.framed {
            return Some(std::mem::take(&mut self.rest));
        }
        // Streams may be concatenated, each with its header.
        if starts_snappy_java(self.rest) {
            self.rest = self.rest.get(SNAPPY_JAVA_HEADER.len()..)?;
            return Some(&[0]); // an empty block
        }
        let (len, rest) = self.rest.split_first_chunk()?;
        let (block, rest) = rest.split_at_checked(u32::from_be_bytes(*len) as usize)?;
        self.rest = rest;
        Some(block)
    }

    fn next_block(&mut self) -> io::Result<()> {
        let block = self.split_block().ok_or(ErrorKind::UnexpectedEof)?;
        let len = snap::raw::decompress_len(block)?;
        if len > self.max {
            return Err(io::Error::other(CompressionError::TooLarge {
                max: self.max,
            }));
        }
        if len / SNAPPY_RATIO_MAX > block.len() {
            let reason = format!(
                "a snappy block of {} bytes cannot decompress to the declared {len} bytes",
                block.len()
            );
            return Err(io::Error::other(reason));
        }
        self.block.set_position(0);
        self.block.get_mut().resize(len, 0);
        snap::raw::Decoder::new().decompress(block, self.block.get_mut())?;
        Ok(())
    }
}

impl Read for Snappy<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        loop {
            let read = self.block.read(out)?;
            if read > 0 || out.is_empty() || self.rest.is_empty() {
                return Ok(read);
            }
            self.next_block()?;
        }
    }
}

fn starts_snappy_java(bytes: &[u8]) -> bool {
    bytes.starts_with(&SNAPPY_JAVA_HEADER[..8])
}
