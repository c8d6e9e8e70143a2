//! Iterates over a compressed batch one chunk at a time, so that Produce can validate its records
//! without holding them all in memory.

use super::{Input, Record, RecordError, RecordFault, Records};
use crate::record::batch::BatchHeader;
use crate::record::compression::{CompressionError, Decoder};

/// Bytes that are decompressed at a time, unless one record needs more.
const CHUNK: usize = 64 << 10;
/// Maximum size of the varint length that starts a record.
const LENGTH_MAX: usize = 5;

/// Calls `visit` with each record of a batch and returns their total decompressed size. `records`
/// is everything after the batch header. Memory holds one chunk and at most one record.
///
/// # Errors
/// The first error of `visit`, a malformed record, or more than `max` bytes. A record that claims
/// to exceed `max` is rejected before it is decompressed.
pub fn walk<E: From<CompressionError> + From<RecordError>>(
    header: &BatchHeader,
    records: &[u8],
    max: usize,
    mut visit: impl FnMut(i32, &Record<'_>) -> Result<(), E>,
) -> Result<usize, E> {
    let mut window = Window {
        decoder: Decoder::new(header.compression(), records, max)?,
        bytes: Vec::new(),
        position: 0,
    };
    let append_time = header.is_log_append_time().then_some(header.max_timestamp);
    for index in 0..header.records_count {
        let start = window.peek(LENGTH_MAX)?;
        let mut input = Input(start);
        // A length that is malformed is reported with the record.
        let len = input
            .varint()
            .ok()
            .and_then(|len| usize::try_from(len).ok());
        let len = start.len() - input.0.len() + len.unwrap_or(0);
        let mut parser = Records {
            input: Input(window.peek(len)?),
            index,
            count: header.records_count,
            base_timestamp: header.base_timestamp,
            append_time,
        };
        let record = parser
            .record()
            .map_err(|fault| RecordError { index, fault })?;
        visit(index, &record)?;
        window.position += len;
    }
    if !window.peek(1)?.is_empty() {
        let (index, fault) = (header.records_count, RecordFault::LeftOver);
        return Err(RecordError { index, fault }.into());
    }
    Ok(window.decoder.total())
}

/// Decompressed bytes; those from `position` on are not consumed yet.
struct Window<'a> {
    decoder: Decoder<'a>,
    bytes: Vec<u8>,
    position: usize,
}

impl Window<'_> {
    /// At least `len` unconsumed bytes, or fewer at the end of the stream.
    #[inline]
    fn peek(&mut self, len: usize) -> Result<&[u8], CompressionError> {
        if self.bytes.len() - self.position < len {
            self.refill(len)?;
        }
        Ok(&self.bytes[self.position..])
    }

    fn refill(&mut self, len: usize) -> Result<(), CompressionError> {
        self.bytes.drain(..self.position);
        self.position = 0;
        let missing = len - self.bytes.len();
        // Short peeks may ask for more bytes than exist, so only a record's length is checked.
        if len > LENGTH_MAX {
            self.decoder.check_limit(missing)?;
        }
        let more = missing.max(CHUNK);
        self.bytes.reserve(more);
        self.decoder.append(&mut self.bytes, more)
    }
}

#[cfg(test)]
mod tests {
    use bytes::{BufMut, Bytes, BytesMut};
    use proptest::prelude::*;

    use super::super::put_varlong;
    use super::*;
    use crate::record::compression::Compression;
    use crate::record::rebuild::RebuildError;

    fn record(value_len: usize) -> BytesMut {
        let mut body = BytesMut::from(&[0, 0, 0, 1][..]);
        put_varlong(value_len.try_into().unwrap(), &mut body);
        body.put_bytes(7, value_len);
        body.put_u8(0);
        let mut whole = BytesMut::new();
        put_varlong(body.len().try_into().unwrap(), &mut whole);
        whole.extend(body);
        whole
    }

    /// The lengths of the values.
    fn value_lengths(
        codec: u8,
        count: usize,
        plain: &[u8],
        max: usize,
    ) -> Result<Vec<usize>, RebuildError> {
        let header = BatchHeader {
            attributes: codec.into(),
            records_count: count.try_into().unwrap(),
            ..BatchHeader::read(&[0; 61]).unwrap()
        };
        let compressed = Compression::new(codec).compress(&Bytes::copy_from_slice(plain))?;
        let mut lens = Vec::new();
        let total = walk(&header, &compressed, max, |_, record| {
            lens.push(record.value.unwrap().len());
            Ok::<_, RebuildError>(())
        })?;
        assert_eq!(total, plain.len());
        Ok(lens)
    }

    #[test]
    fn a_record_that_claims_to_exceed_the_limit_is_not_decompressed() {
        let start = &record(1 << 20)[..20];
        let too_large = CompressionError::TooLarge { max: 1 << 19 };
        assert_eq!(value_lengths(4, 1, start, 1 << 19), Err(too_large.into()));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(40))]

        #[test]
        fn records_of_any_size_span_chunks(
            codec in 0_u8..5,
            lens in prop::collection::vec(prop_oneof![0_usize..70, 0..2 * CHUNK], 1..8),
        ) {
            let plain: Vec<u8> = lens.iter().flat_map(|len| record(*len)).collect();
            let (count, max) = (lens.len(), plain.len());
            prop_assert_eq!(value_lengths(codec, count, &plain, max), Ok(lens));
            let too_large = CompressionError::TooLarge { max: max - 1 };
            prop_assert_eq!(value_lengths(codec, count, &plain, max - 1), Err(too_large.into()));
            let cut = &plain[..max - 1];
            for (count, plain) in [(count + 1, &plain[..]), (count - 1, &plain), (count, cut)] {
                let outcome = value_lengths(codec, count, plain, max);
                prop_assert!(matches!(outcome, Err(RebuildError::Record(_))));
            }
        }
    }
}
