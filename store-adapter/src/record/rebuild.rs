//! Rewrites batches from which compaction removes records. The remaining records keep their
//! offsets, timestamps and sequence numbers, and the header keeps its offset range.

use bytes::{Bytes, BytesMut};

use crate::ids::{ProducerEpoch, ProducerId, Sequence};
use crate::record::batch::{Batch, BatchError, BatchHeader, HEADER_LEN};
use crate::record::compression::{Compression, CompressionError, DECOMPRESSED_MAX, decompress};
use crate::record::records::{Record, RecordError, Records};

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::{RebuildOutcome as Rebuilt, empty_batch as hollow, for_each_record as each};

const NO_TIMESTAMP: i64 = -1;

/// Why a batch cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RebuildError {
    /// The batch header is invalid.
    #[error("{0}")]
    Batch(#[from] BatchError),
    /// The records cannot be decompressed or recompressed.
    #[error("{0}")]
    Unpack(#[from] CompressionError),
    /// A record does not decode.
    #[error("{0}")]
    Record(#[from] RecordError),
}

/// The result of filtering a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RebuildOutcome {
    /// The batch is unchanged.
    Same,
    /// No record is left.
    Nothing,
    /// The rewritten batch.
    Batch(Bytes),
}

/// Calls `visit` with each record of a batch.
///
/// # Errors
/// If the batch cannot be decoded. `visit` may already have seen some of its records.
pub fn for_each_record(
    batch: &Bytes,
    mut visit: impl FnMut(&Record<'_>),
) -> Result<(), RebuildError> {
    let header = BatchHeader::read(batch)?;
    let records = decompress(&header, &batch.slice(HEADER_LEN..), DECOMPRESSED_MAX)?;
    for record in Records::decompressed(&header, &records)? {
        visit(&record?);
    }
    Ok(())
}

/// Rewrites a batch with only the records that `keep` accepts, using the same codec. `horizon` sets
/// the batch's delete horizon, in ms, unless the records would then exceed the decompression limit.
///
/// # Errors
/// If the batch cannot be decoded.
pub fn rebuild(
    batch: &Bytes,
    horizon: Option<i64>,
    mut keep: impl FnMut(&Record<'_>) -> bool,
) -> Result<RebuildOutcome, RebuildError> {
    let header = BatchHeader::read(batch)?;
    let records = decompress(&header, &batch.slice(HEADER_LEN..), DECOMPRESSED_MAX)?;
    // As in Kafka, the delete horizon replaces the base timestamp, so the records' deltas must
    // shift.
    let base_timestamp = horizon.unwrap_or(header.base_timestamp);
    let delta_shift = header.base_timestamp.wrapping_sub(base_timestamp);
    let mut out = BytesMut::with_capacity(records.len());
    let (mut count, mut latest) = (0_i32, NO_TIMESTAMP);
    for record in Records::decompressed(&header, &records)? {
        let record = record?;
        if keep(&record) {
            count += 1;
            latest = latest.max(record.timestamp);
            record.put(delta_shift, &mut out);
        }
    }
    if count == 0 {
        return Ok(RebuildOutcome::Nothing);
    }
    if count == header.records_count && horizon.is_none() {
        return Ok(RebuildOutcome::Same);
    }
    // A delete horizon lengthens the timestamp deltas, which must not make the batch unreadable.
    if horizon.is_some() && header.compression() != 0 && out.len() > DECOMPRESSED_MAX {
        drop((records, out));
        return rebuild(batch, None, keep);
    }
    let append_time = header.is_log_append_time();
    let new_header = BatchHeader {
        attributes: match horizon {
            Some(_) => header.attributes_with_horizon(),
            None => header.attributes,
        },
        base_timestamp,
        max_timestamp: if append_time {
            header.max_timestamp
        } else {
            latest
        },
        records_count: count,
        ..header
    };
    let rebuilt = Compression::new(header.compression()).batch(new_header, &out.freeze())?;
    Ok(RebuildOutcome::Batch(rebuilt.bytes().clone()))
}

/// An empty batch that keeps the offsets, producer and sequence numbers of `header`.
pub fn empty_batch(header: &BatchHeader) -> Bytes {
    let new_header = BatchHeader {
        attributes: header.attributes_without_records(),
        base_timestamp: NO_TIMESTAMP,
        records_count: 0,
        ..*header
    };
    Batch::assemble(new_header, &[]).bytes().clone()
}

/// An empty batch without a producer, which stands in for the offsets of a removed batch.
pub fn filler(header: &BatchHeader) -> Bytes {
    let new_header = BatchHeader {
        attributes: 0,
        base_timestamp: NO_TIMESTAMP,
        max_timestamp: NO_TIMESTAMP,
        producer_id: ProducerId(-1),
        producer_epoch: ProducerEpoch(-1),
        base_sequence: Sequence(-1),
        records_count: 0,
        ..*header
    };
    Batch::assemble(new_header, &[]).bytes().clone()
}

/// Whether the batch is a [`filler`].
pub(crate) fn is_filler(header: &BatchHeader) -> bool {
    header.records_count == 0 && header.producer_id == ProducerId(-1)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::record::samples::{batch, header};

    /// The offset delta, timestamp, key and header count of each record.
    fn summarize(batch: &Bytes) -> Vec<(i32, i64, Option<Vec<u8>>, usize)> {
        let mut all = Vec::new();
        for_each_record(batch, |record| {
            let key = record.key.map(<[u8]>::to_vec);
            all.push((
                record.offset_delta,
                record.timestamp,
                key,
                record.headers().count(),
            ));
        })
        .unwrap();
        all
    }

    fn compressed_batch(codec: u8, count: i32) -> Bytes {
        let plain = batch(count);
        let records = Compression::new(codec)
            .compress(&plain.bytes().slice(HEADER_LEN..))
            .unwrap();
        let head = BatchHeader {
            base_offset: 1000,
            attributes: i16::from(codec),
            producer_id: ProducerId(7),
            producer_epoch: ProducerEpoch(3),
            base_sequence: Sequence(40),
            ..header(count)
        };
        Batch::assemble(head, &records).bytes().clone()
    }

    #[test]
    fn surviving_records_keep_their_offsets_and_timestamps() {
        for codec in 0..5 {
            let whole = compressed_batch(codec, 10);
            let all = summarize(&whole);
            let new_header = rebuild(&whole, None, |record| record.offset_delta % 3 == 0).unwrap();
            let RebuildOutcome::Batch(new_header) = new_header else {
                panic!("{new_header:?}");
            };
            // Parsing checks the length and the CRC.
            let new_header = Batch::parse(new_header).unwrap();
            let before = BatchHeader::read(&whole).unwrap();
            let after = *new_header.header();
            assert_eq!(after.records_count, 4);
            assert_eq!(
                BatchHeader {
                    crc: 0,
                    batch_length: 0,
                    records_count: 0,
                    ..after
                },
                BatchHeader {
                    crc: 0,
                    batch_length: 0,
                    records_count: 0,
                    ..before
                },
            );
            let left: Vec<_> = all.iter().filter(|r| r.0 % 3 == 0).cloned().collect();
            assert_eq!(summarize(new_header.bytes()), left);
        }
        let whole = compressed_batch(0, 3);
        assert_eq!(rebuild(&whole, None, |_| true), Ok(RebuildOutcome::Same));
        assert_eq!(
            rebuild(&whole, None, |_| false),
            Ok(RebuildOutcome::Nothing)
        );
    }

    #[test]
    fn batches_without_records_keep_their_range() {
        let whole = BatchHeader::read(&compressed_batch(1, 10)).unwrap();
        let head = BatchHeader {
            attributes: 0x11,
            ..whole
        };
        let empty = Batch::parse(empty_batch(&head)).unwrap();
        assert_eq!(empty.bytes().len(), HEADER_LEN);
        assert_eq!(empty.header().attributes, 0x10);
        assert_eq!(empty.header().last_offset(), 1009);
        assert_eq!(empty.header().last_sequence(), Sequence(49));
        assert_eq!(empty.header().records_count, 0);
        let no_producer = Batch::parse(filler(&head)).unwrap();
        assert_eq!(no_producer.header().attributes, 0);
        assert_eq!(no_producer.header().producer_id, ProducerId(-1));
        assert_eq!(no_producer.header().last_offset(), 1009);
        assert_eq!(filler(no_producer.header()), *no_producer.bytes());
    }

    proptest! {
        #[test]
        fn delete_horizon_keeps_timestamps(horizon: i64, codec in 0_u8..5, count in 1_i32..9) {
            let whole = compressed_batch(codec, count);
            let rebuilt = rebuild(&whole, Some(horizon), |_| true).unwrap();
            let RebuildOutcome::Batch(with) = rebuilt else {
                panic!("not rebuilt");
            };
            let with = Batch::parse(with).unwrap();
            prop_assert_eq!(with.header().delete_horizon(), Some(horizon));
            prop_assert_eq!(summarize(with.bytes()), summarize(&whole));
            let again = rebuild(with.bytes(), None, |record| record.offset_delta == 0).unwrap();
            if let RebuildOutcome::Batch(again) = again {
                let header = BatchHeader::read(&again).unwrap();
                prop_assert_eq!(header.delete_horizon(), Some(horizon));
                prop_assert_eq!(&summarize(&again)[..], &summarize(&whole)[..1]);
            }
        }
    }
}
