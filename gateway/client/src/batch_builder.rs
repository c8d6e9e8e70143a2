//! Builds record batches and maps keys to partitions. Does no I/O.

use bytes::{BufMut, BytesMut};
use store_adapter::batch::{Batch, BatchHeader};
use store_adapter::compression::Compression;
use store_adapter::ids::{ProducerEpoch, ProducerId, Sequence};
use store_adapter::records::Records;

/// The transactional bit of the batch attributes.
const ATTRIBUTE_TRANSACTIONAL: i16 = 0x10;

/// Name and value of a header.
pub type Header = (Vec<u8>, Option<Vec<u8>>);

/// Records accumulated for one batch.
#[derive(Debug, Clone, Default)]
pub struct BatchBuilder {
    records: BytesMut,
    scratch: BytesMut,
    /// How many records there are.
    pub count: i32,
    /// The compression codec; 0 for none.
    pub codec: u8,
    /// Each record's position in the caller's input, from 1, for error messages. They have gaps
    /// if the input is spread over partitions.
    numbers: Vec<u64>,
    base_timestamp: i64,
    max_timestamp: i64,
}

/// The producer fields of a batch header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Producer {
    pub id: ProducerId,
    pub epoch: ProducerEpoch,
    pub is_transactional: bool,
}

impl Producer {
    /// For a batch without a producer ID, whose sequence is -1.
    pub const NONE: Self = Self {
        id: ProducerId(-1),
        epoch: ProducerEpoch(-1),
        is_transactional: false,
    };
}

impl BatchBuilder {
    /// Bytes of the records.
    pub fn len(&self) -> usize {
        self.records.len()
    }

    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// The input position of the record at `index` in the batch.
    pub fn record_number(&self, index: i32) -> Option<u64> {
        self.numbers.get(usize::try_from(index).ok()?).copied()
    }

    /// The input position of the first record, or 0 if there is none.
    pub fn first_record(&self) -> u64 {
        self.record_number(0).unwrap_or(0)
    }

    /// Adds record `number` of the input.
    pub fn push(
        &mut self,
        number: u64,
        timestamp: i64,
        (key, value): (Option<&[u8]>, Option<&[u8]>),
        headers: &[Header],
    ) {
        if self.count == 0 {
            self.base_timestamp = timestamp;
            self.max_timestamp = timestamp;
        }
        self.numbers.push(number);
        let body = &mut self.scratch;
        body.clear();
        // Record attributes, which Kafka does not use.
        body.put_i8(0);
        put_varint(body, timestamp.wrapping_sub(self.base_timestamp));
        put_varint(body, i64::from(self.count));
        put_nullable(body, key);
        put_nullable(body, value);
        put_varint(body, length(headers.len()));
        for (name, value) in headers {
            put_nullable(body, Some(name));
            put_nullable(body, value.as_deref());
        }
        put_varint(&mut self.records, length(body.len()));
        self.records.put_slice(body);
        self.max_timestamp = self.max_timestamp.max(timestamp);
        self.count += 1;
    }

    /// The batch as it is sent.
    pub fn build(&self, producer: Producer, sequence: Sequence) -> Batch {
        let attributes = if producer.is_transactional {
            ATTRIBUTE_TRANSACTIONAL
        } else {
            0
        };
        let header = BatchHeader {
            base_offset: 0,
            batch_length: 0,
            leader_epoch: -1,
            magic: 2,
            crc: 0,
            attributes,
            last_offset_delta: self.count - 1,
            base_timestamp: self.base_timestamp,
            max_timestamp: self.max_timestamp,
            producer_id: producer.id,
            producer_epoch: producer.epoch,
            base_sequence: sequence,
            records_count: self.count,
        };
        let compress =
            || Compression::new(self.codec).batch(header, &self.records.clone().freeze());
        let compressed = (self.codec != 0).then(compress).and_then(Result::ok);
        compressed.unwrap_or_else(|| Batch::assemble(header, &self.records))
    }

    /// Splits the records into two halves; `None` if there are fewer than two.
    pub fn halves(&self, producer: Producer) -> Option<(Self, Self)> {
        if self.count < 2 {
            return None;
        }
        let batch = self.build(producer, Sequence(0));
        let records = Records::decompressed(batch.header(), &self.records).ok()?;
        let (mut first_half, mut second_half) = (Self::default(), Self::default());
        (first_half.codec, second_half.codec) = (self.codec, self.codec);
        for (number, record) in self.numbers.iter().copied().zip(records) {
            let record = record.ok()?;
            let headers = record.headers();
            let headers: Vec<Header> = headers
                .map(|(name, value)| (name.to_vec(), value.map(<[u8]>::to_vec)))
                .collect();
            let half = if record.offset_delta < self.count / 2 {
                &mut first_half
            } else {
                &mut second_half
            };
            half.push(
                number,
                record.timestamp,
                (record.key, record.value),
                &headers,
            );
        }
        Some((first_half, second_half))
    }
}

fn length(len: usize) -> i64 {
    i64::try_from(len).unwrap_or(i64::MAX)
}

fn put_nullable(out: &mut BytesMut, bytes: Option<&[u8]>) {
    match bytes {
        None => put_varint(out, -1),
        Some(bytes) => {
            put_varint(out, length(bytes.len()));
            out.put_slice(bytes);
        }
    }
}

/// Appends a zigzag varint.
fn put_varint(out: &mut BytesMut, value: i64) {
    let mut zigzag = (value << 1).cast_unsigned() ^ (value >> 63).cast_unsigned();
    while zigzag >= 0x80 {
        let [low, ..] = zigzag.to_le_bytes();
        out.put_u8(low | 0x80);
        zigzag >>= 7;
    }
    let [low, ..] = zigzag.to_le_bytes();
    out.put_u8(low);
}

/// The partition of a key, as in Kafka's Java producer: murmur2 with the sign bit cleared.
pub fn partition_of(key: &[u8], partitions: u32) -> u32 {
    (murmur2(key) & 0x7fff_ffff) % partitions.max(1)
}

fn murmur2(data: &[u8]) -> u32 {
    const SEED: u32 = 0x9747_b28c;
    const M: u32 = 0x5bd1_e995;
    let mix = |k: u32| {
        let k = k.wrapping_mul(M);
        (k ^ (k >> 24)).wrapping_mul(M)
    };
    let length = u32::try_from(data.len()).unwrap_or(u32::MAX);
    let (words, tail) = data.as_chunks::<4>();
    let mut hash = words.iter().fold(SEED ^ length, |hash, word| {
        hash.wrapping_mul(M) ^ mix(u32::from_le_bytes(*word))
    });
    if !tail.is_empty() {
        let mut word = [0; 4];
        word.iter_mut().zip(tail).for_each(|(to, from)| *to = *from);
        hash = (hash ^ u32::from_le_bytes(word)).wrapping_mul(M);
    }
    hash = (hash ^ (hash >> 13)).wrapping_mul(M);
    hash ^ (hash >> 15)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    const PRODUCER: Producer = Producer {
        id: ProducerId(7),
        epoch: ProducerEpoch(1),
        is_transactional: false,
    };

    /// The test vectors come from Kafka's own murmur2 test.
    #[test]
    fn murmur2_matches_kafka() {
        for (key, expected) in [
            ("21", -973_932_308_i32),
            ("foobar", -790_332_482),
            ("a-little-bit-long-string", -985_981_536),
            ("a-little-bit-longer-string", -1_486_304_829),
            (
                "lkjh234lh9fiuh90y23oiuhsafujhadof229phr9h19h89h8",
                -58_897_971,
            ),
            ("abc", 479_470_107),
        ] {
            assert_eq!(murmur2(key.as_bytes()).cast_signed(), expected, "{key}");
        }
    }

    #[test]
    fn batch_and_its_halves_keep_all_records() {
        let headers = [(b"h".to_vec(), Some(b"v".to_vec())), (b"n".to_vec(), None)];
        let mut pending = BatchBuilder::default();
        for number in 10..13_u64 {
            let value = vec![b'x'; usize::try_from(number).unwrap() * 20];
            let timestamp = 1_000 - i64::try_from(number).unwrap();
            pending.push(number, timestamp, (None, Some(&value)), &headers);
        }
        let batch = pending.build(PRODUCER, Sequence(5));
        let batch = Batch::parse(batch.bytes().clone()).unwrap();
        assert_eq!(batch.header().max_timestamp, 990);
        let (one, two) = pending.halves(PRODUCER).unwrap();
        assert_eq!(one.numbers, [10]);
        assert_eq!(two.numbers, [11, 12]);
        assert!(one.halves(PRODUCER).is_none());
        let mut seen = Vec::new();
        for half in [&one, &two] {
            let batch = half.build(PRODUCER, Sequence(0));
            let body: Bytes = batch.bytes().slice(store_adapter::batch::HEADER_LEN..);
            for record in Records::new(batch.header(), &body).unwrap() {
                let record = record.unwrap();
                assert_eq!(record.headers().count(), 2);
                seen.push((record.timestamp, record.value.unwrap().len()));
            }
        }
        assert_eq!(seen, [(990, 200), (989, 220), (988, 240)]);
    }
}
