//! How the kv store encodes partition logs as the keys and values of a sled tree.
//!
//! Integers are big endian, so keys sort in numeric order. Every value except a batch's chunks
//! ends with a CRC-32C of its key and content. A batch's CRC is in its `b` entry. See
//! docs/kv-format.md.
//!
//! | key | value |
//! |---|---|
//! | `r` | number of the last group commit |
//! | `c` topic, partition | a log: name, `creation_seq`, offsets, leader epochs, byte counts |
//! | `b` `creation_seq`, base offset | a batch: last offset, times, length, bytes before it, CRC |
//! | `d` `creation_seq`, base offset, chunk index | a chunk of a batch |
//! | `x` `creation_seq` | a deleted log whose batches are not all removed yet |
//!
//! `creation_seq` numbers the logs in order of creation. It keeps the leftover keys of a deleted
//! log apart from those of a newer log with the same ID.

use std::sync::Arc;

use bytes::{Buf, BufMut};

use super::state::LogEntry;
use crate::ids::{LeaderEpoch, LogId};
use crate::store::Bounds;

/// Maximum size of a written chunk; readers must accept up to 64 KiB. Regardless of its cache size,
/// sled keeps a few leaves of up to 17 values in each of 256 cache shards, so small values bound
/// its memory use.
pub(super) const CHUNK_BYTES: usize = 4 << 10;
/// The key of the last group commit's number.
pub(super) const LAST_COMMIT_KEY: &[u8] = b"r";
/// Key prefix of logs.
pub(super) const LOGS: u8 = b'c';
/// Key prefix of batch entries.
pub(super) const BATCHES: u8 = b'b';
/// Key prefix of deleted logs.
pub(super) const DELETED: u8 = b'x';

/// A batch's metadata: the value of its `b` entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct BatchMeta {
    /// Last offset.
    pub(super) last: i64,
    /// Time of the append, ms.
    pub(super) append_ms: i64,
    /// Largest timestamp of its records, ms.
    pub(super) max_timestamp: i64,
    /// Size in bytes.
    pub(super) len: u32,
    /// Total size of all earlier batches since the log's creation, ignoring compaction.
    pub(super) bytes_before: u64,
    /// CRC-32C of the bytes.
    pub(super) crc: u32,
}

impl BatchMeta {
    /// Upper bound on the number of the batch's chunks.
    pub(super) fn chunk_count(&self) -> u32 {
        chunk_count(self.len)
    }

    /// Encodes the value to store under `key`.
    pub(super) fn encode(&self, key: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(44);
        out.put_i64(self.last);
        out.put_i64(self.append_ms);
        out.put_i64(self.max_timestamp);
        out.put_u32(self.len);
        out.put_u64(self.bytes_before);
        out.put_u32(self.crc);
        with_checksum(key, out)
    }

    /// Decodes the value of `key`; `None` if it is corrupt.
    pub(super) fn decode(key: &[u8], value: &[u8]) -> Option<Self> {
        let mut body = strip_checksum(key, value)?;
        let meta = Self {
            last: body.try_get_i64().ok()?,
            append_ms: body.try_get_i64().ok()?,
            max_timestamp: body.try_get_i64().ok()?,
            len: body.try_get_u32().ok()?,
            bytes_before: body.try_get_u64().ok()?,
            crc: body.try_get_u32().ok()?,
        };
        body.is_empty().then_some(meta)
    }
}

/// Upper bound on the number of chunks of a batch of `len` bytes.
pub(super) fn chunk_count(len: u32) -> u32 {
    let count = (len as usize).div_ceil(CHUNK_BYTES);
    u32::try_from(count).unwrap_or(u32::MAX)
}

/// The key of a log.
pub(super) fn log_key(log: LogId) -> Vec<u8> {
    let mut key = vec![LOGS];
    key.put_slice(log.topic.as_bytes());
    key.put_u32(log.partition);
    key
}

/// Parses a log's key.
pub(super) fn parse_log_key(key: &[u8]) -> Option<LogId> {
    let (topic, mut rest) = key.strip_prefix(&[LOGS])?.split_first_chunk::<16>()?;
    let partition = rest.try_get_u32().ok()?;
    let topic = uuid::Uuid::from_bytes(*topic);
    rest.is_empty().then_some(LogId { topic, partition })
}

/// The value of a log's key.
pub(super) fn encode_log(key: &[u8], entry: &LogEntry) -> Vec<u8> {
    let mut out = Vec::with_capacity(64 + entry.name.len());
    out.put_u64(entry.creation_seq);
    out.put_i64(entry.bounds.start);
    out.put_i64(entry.bounds.end);
    for epoch in [entry.epoch, entry.last_epoch] {
        out.put_u8(u8::from(epoch.is_some()));
        out.put_u32(epoch.map_or(0, |epoch| epoch.0));
    }
    out.put_u64(entry.bytes_before_start);
    out.put_u64(entry.bytes_appended);
    out.put_slice(entry.name.as_bytes());
    with_checksum(key, out)
}

/// Decodes the value of a log's key; `None` if it is corrupt.
pub(super) fn decode_log(key: &[u8], value: &[u8]) -> Option<LogEntry> {
    let mut body = strip_checksum(key, value)?;
    let creation_seq = body.try_get_u64().ok()?;
    let start = body.try_get_i64().ok()?;
    let end = body.try_get_i64().ok()?;
    let mut epoch = || {
        let is_set = body.try_get_u8().ok()?;
        let epoch = LeaderEpoch(body.try_get_u32().ok()?);
        Some((is_set == 1).then_some(epoch))
    };
    let (current, last) = (epoch()?, epoch()?);
    Some(LogEntry {
        creation_seq,
        bounds: Bounds { start, end },
        epoch: current,
        last_epoch: last,
        bytes_before_start: body.try_get_u64().ok()?,
        bytes_appended: body.try_get_u64().ok()?,
        bytes_compacted: 0,
        name: Arc::from(std::str::from_utf8(body).ok()?),
    })
}

/// The common prefix of a log's batch keys.
pub(super) fn batch_prefix(creation_seq: u64) -> Vec<u8> {
    let mut key = vec![BATCHES];
    key.put_u64(creation_seq);
    key
}

/// The key of a batch.
pub(super) fn batch_key(creation_seq: u64, base: i64) -> Vec<u8> {
    let mut key = batch_prefix(creation_seq);
    key.put_i64(base);
    key
}

/// Parses a batch's key into its log's `creation_seq` and its base offset.
pub(super) fn parse_batch_key(key: &[u8]) -> Option<(u64, i64)> {
    let mut rest = key.strip_prefix(&[BATCHES])?;
    let parsed = (rest.try_get_u64().ok()?, rest.try_get_i64().ok()?);
    rest.is_empty().then_some(parsed)
}

/// The key of a chunk of a batch.
pub(super) fn chunk_key(creation_seq: u64, base: i64, chunk: u32) -> Vec<u8> {
    let mut key = vec![b'd'];
    key.put_u64(creation_seq);
    key.put_i64(base);
    key.put_u32(chunk);
    key
}

/// The key of a deleted log.
pub(super) fn deleted_key(creation_seq: u64) -> Vec<u8> {
    let mut key = vec![DELETED];
    key.put_u64(creation_seq);
    key
}

/// Parses a deleted log's key into its `creation_seq`.
pub(super) fn parse_deleted_key(key: &[u8]) -> Option<u64> {
    let mut rest = key.strip_prefix(&[DELETED])?;
    let creation_seq = rest.try_get_u64().ok()?;
    rest.is_empty().then_some(creation_seq)
}

/// Encodes the value of [`LAST_COMMIT_KEY`].
pub(super) fn encode_commit_number(number: u64) -> Vec<u8> {
    with_checksum(LAST_COMMIT_KEY, number.to_be_bytes().to_vec())
}

/// Decodes the value of [`LAST_COMMIT_KEY`]; `None` if it is corrupt.
pub(super) fn decode_commit_number(value: &[u8]) -> Option<u64> {
    let body = strip_checksum(LAST_COMMIT_KEY, value)?;
    Some(u64::from_be_bytes(body.try_into().ok()?))
}

/// Appends a checksum of the key and the value to the value.
pub(super) fn with_checksum(key: &[u8], mut value: Vec<u8>) -> Vec<u8> {
    let crc = crc32c::crc32c_append(crc32c::crc32c(key), &value);
    value.put_u32(crc);
    value
}

/// Verifies and strips the value's checksum; `None` on a mismatch.
pub(super) fn strip_checksum<'a>(key: &[u8], value: &'a [u8]) -> Option<&'a [u8]> {
    let (body, crc) = value.split_last_chunk::<4>()?;
    let computed = crc32c::crc32c_append(crc32c::crc32c(key), body);
    (u32::from_be_bytes(*crc) == computed).then_some(body)
}

#[cfg(test)]
mod tests {
    use super::*;
    use uuid::Uuid;

    #[test]
    fn entries_round_trip_and_flipped_bits_are_detected() {
        let log = LogId {
            topic: Uuid::from_u128(7),
            partition: 3,
        };
        let entry = LogEntry {
            name: Arc::from("orders"),
            creation_seq: 9,
            bounds: Bounds { start: 4, end: 12 },
            epoch: Some(LeaderEpoch(2)),
            last_epoch: None,
            bytes_before_start: 400,
            bytes_appended: 1200,
            bytes_compacted: 0,
        };
        let key = log_key(log);
        assert_eq!(parse_log_key(&key), Some(log));
        let value = encode_log(&key, &entry);
        assert_eq!(decode_log(&key, &value).as_ref(), Some(&entry));
        let meta = BatchMeta {
            last: 5,
            append_ms: 6,
            max_timestamp: -1,
            len: 4_097,
            bytes_before: 8,
            crc: 9,
        };
        assert_eq!(meta.chunk_count(), 2);
        let batch = batch_key(9, 4);
        assert_eq!(parse_batch_key(&batch), Some((9, 4)));
        let encoded = meta.encode(&batch);
        assert_eq!(BatchMeta::decode(&batch, &encoded), Some(meta));
        assert_eq!(BatchMeta::decode(&batch_key(9, 5), &encoded), None);
        assert_eq!(decode_commit_number(&encode_commit_number(77)), Some(77));
        assert_eq!(parse_deleted_key(&deleted_key(9)), Some(9));
        for bit in 0..8 * value.len() {
            let mut corrupt = value.clone();
            corrupt[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode_log(&key, &corrupt), None, "{bit}");
        }
    }
}
