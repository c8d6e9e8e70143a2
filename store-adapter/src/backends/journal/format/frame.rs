//! The journal's byte layout, and the codec for its checksummed entries (frames). One journal holds
//! the partition logs of one shard; the owner epoch identifies the process that wrote a file.
//!
//! All numbers are big-endian. A file has a 64-byte header, a series of group commits, and a footer
//! if it was closed cleanly. A group commit is a run of frames that ends in a commit frame, and is
//! atomic. An LSN (log sequence number) is a byte position in the whole journal.
//!
//! File header:
//!
//! | at | bytes | field |
//! |---|---|---|
//! | 0 | 8 | magic `FENCEPJ1` |
//! | 8 | 4 | format version: 1, or 2 or 3 if the file was rewritten; newer ones are rejected |
//! | 12 | 4 | shard |
//! | 16 | 4 | owner epoch, assignment part |
//! | 20 | 8 | owner epoch, instance part |
//! | 28 | 8 | sequence number of the file within the owner epoch |
//! | 36 | 8 | LSN of position 0: data bytes of all files before this one |
//! | 44 | 8 | data length of the file before this one in the same epoch; 0 for the first |
//! | 52 | 8 | format 1: 1 with `flush.policy=os`, else 0; otherwise the original data length |
//! | 60 | 4 | CRC-32C of bytes 0 to 59 |
//!
//! Frame header, 64 bytes, followed by the payload:
//!
//! | at | bytes | field |
//! |---|---|---|
//! | 0 | 4 | checksum, see below |
//! | 4 | 4 | length of the frame, header included; 0 where the file ends |
//! | 8 | 1 | kind: 1 append, 2 create, 3 delete, 4 fence, 5 trim, 6 checkpoint, 7 commit, 8 footer |
//! | 9 | 3 | zero |
//! | 12 | 4 | leader epoch (append, fence, trim) |
//! | 16 | 16 | topic id |
//! | 32 | 4 | partition |
//! | 36 | 8 | append: base offset; fence: end offset; trim: new start offset; commit: start of the group commit; checkpoint: index of the part |
//! | 44 | 4 | append: last offset minus base offset; commit: earlier frames in the group commit; checkpoint: parts that follow |
//! | 48 | 8 | append: largest timestamp, ms |
//! | 56 | 8 | append: time of the append, ms since the Unix epoch |
//!
//! Payloads:
//!
//! - Append: the record batch, with its offset and leader epoch assigned.
//! - Create: the topic name in UTF-8.
//! - Commit: the CRC-32C of the group commit's frame checksums (4 bytes), then the topic ID,
//!   partition and end offset of each of its logs (28 bytes).
//! - Checkpoint: every log's name, offsets and leader epochs (`payload.rs`).
//! - Footer: the file's index (`extents.rs`).
//!
//! The checksum is a CRC-32C seeded with the file's identity (shard, owner epoch, sequence number)
//! and the frame's position, so a frame is valid only where it was written. It covers the header
//! from byte 4 and the payload. Of a record batch it covers only the first 21 bytes: bytes 17 to 20
//! are the batch's own CRC-32C, which covers the rest. An append thus checksums no byte twice.

use bytes::{Buf, BufMut, BytesMut};
use uuid::Uuid;

use super::file_header::Seed;
use crate::ids::{LeaderEpoch, LogId};
use crate::record::batch::array;

/// Bytes of a frame header.
pub(crate) const FRAME_HEADER_LEN: usize = 64;
/// [`FRAME_HEADER_LEN`] in the type of the stored length field.
pub(crate) const FRAME_HEADER_BYTES: u32 = 64;
/// Bytes of a batch that the checksum of its frame covers.
pub(crate) const BATCH_PREFIX_LEN: usize = 21;
/// Largest payload of a frame that is neither a batch nor a footer, bytes.
pub(crate) const CONTROL_PAYLOAD_MAX: usize = 4 << 20;

/// The type of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// A record batch.
    Append,
    /// A log was created.
    Create,
    /// A log was deleted.
    Delete,
    /// A leader epoch acquired a log.
    Fence,
    /// A log start offset advanced.
    Trim,
    /// Part of a snapshot of every log's metadata, from which recovery starts.
    Checkpoint,
    /// The end of a group commit.
    Commit,
    /// The index of the file.
    Footer,
}

impl Kind {
    fn code(self) -> u8 {
        match self {
            Self::Append => 1,
            Self::Create => 2,
            Self::Delete => 3,
            Self::Fence => 4,
            Self::Trim => 5,
            Self::Checkpoint => 6,
            Self::Commit => 7,
            Self::Footer => 8,
        }
    }

    fn from_code(code: u8) -> Option<Self> {
        Some(match code {
            1 => Self::Append,
            2 => Self::Create,
            3 => Self::Delete,
            4 => Self::Fence,
            5 => Self::Trim,
            6 => Self::Checkpoint,
            7 => Self::Commit,
            8 => Self::Footer,
            _ => return None,
        })
    }
}

/// A frame header. The meaning of a field depends on the kind; see the module documentation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Frame {
    /// The frame type.
    pub(crate) kind: Kind,
    /// Payload length in bytes.
    pub(crate) payload_len: u32,
    /// Leader epoch.
    pub(crate) epoch: LeaderEpoch,
    /// The log.
    pub(crate) log: LogId,
    /// Base offset, end offset, start offset, file position or part index.
    pub(crate) base: i64,
    /// Last offset minus base offset, or a count.
    pub(crate) last_delta: u32,
    /// Largest timestamp, ms.
    pub(crate) max_timestamp: i64,
    /// Time of the append, ms.
    pub(crate) append_ms: i64,
}

/// The log ID in frames that belong to no log.
pub(crate) const NO_LOG: LogId = LogId {
    topic: Uuid::nil(),
    partition: 0,
};

impl Frame {
    /// A frame of `kind` for `log`, with all other fields zero.
    pub(crate) fn new(kind: Kind, log: LogId) -> Self {
        Self {
            kind,
            payload_len: 0,
            epoch: LeaderEpoch(0),
            log,
            base: 0,
            last_delta: 0,
            max_timestamp: 0,
            append_ms: 0,
        }
    }

    /// Bytes of the frame, header included.
    pub(crate) fn len(&self) -> u64 {
        FRAME_HEADER_LEN as u64 + u64::from(self.payload_len)
    }

    /// Last offset of an append.
    pub(crate) fn last(&self) -> i64 {
        self.base.saturating_add(i64::from(self.last_delta))
    }

    /// Bytes of the payload that the frame's checksum covers.
    pub(crate) fn covered_len(&self) -> usize {
        let len = self.payload_len as usize;
        match self.kind {
            Kind::Append => len.min(BATCH_PREFIX_LEN),
            _ => len,
        }
    }

    /// Appends the header to `out`, for a frame at `position`; returns its checksum. `covered` is
    /// the part of the payload that the checksum covers.
    pub(crate) fn encode(
        &self,
        seed: Seed,
        position: u64,
        covered: &[u8],
        out: &mut BytesMut,
    ) -> u32 {
        debug_assert_eq!(covered.len(), self.covered_len());
        let start = out.len();
        out.put_u32(0);
        out.put_u32(FRAME_HEADER_BYTES.saturating_add(self.payload_len));
        out.put_u8(self.kind.code());
        out.put_bytes(0, 3);
        out.put_u32(self.epoch.0);
        out.put_slice(self.log.topic.as_bytes());
        out.put_u32(self.log.partition);
        out.put_i64(self.base);
        out.put_u32(self.last_delta);
        out.put_i64(self.max_timestamp);
        out.put_i64(self.append_ms);
        let crc = checksum(seed, position, &out[start + 4..], covered);
        out[start..start + 4].copy_from_slice(&crc.to_be_bytes());
        crc
    }

    /// Decodes a header and returns it with its stored checksum, unverified. Returns `None` if the
    /// header is truncated or malformed, or its length is invalid for its kind.
    pub(crate) fn decode(bytes: &[u8]) -> Option<(Self, u32)> {
        let header: &[u8; FRAME_HEADER_LEN] = bytes.first_chunk()?;
        let crc = u32::from_be_bytes(array(header, 0));
        let payload_len = u32::from_be_bytes(array(header, 4)).checked_sub(FRAME_HEADER_BYTES)?;
        let [kind, zero @ ..]: [u8; 4] = array(header, 8);
        let kind = Kind::from_code(kind)?;
        let frame = Self {
            kind,
            payload_len,
            epoch: LeaderEpoch(u32::from_be_bytes(array(header, 12))),
            log: LogId {
                topic: Uuid::from_bytes(array(header, 16)),
                partition: u32::from_be_bytes(array(header, 32)),
            },
            base: i64::from_be_bytes(array(header, 36)),
            last_delta: u32::from_be_bytes(array(header, 44)),
            max_timestamp: i64::from_be_bytes(array(header, 48)),
            append_ms: i64::from_be_bytes(array(header, 56)),
        };
        let fits = match kind {
            Kind::Append => payload_len as usize >= crate::record::batch::HEADER_LEN,
            Kind::Footer => true,
            _ => payload_len as usize <= CONTROL_PAYLOAD_MAX,
        };
        (fits && zero == [0; 3]).then_some((frame, crc))
    }
}

/// Computes a frame's checksum over `header` (from byte 4) and the `covered` part of its payload.
pub(crate) fn checksum(seed: Seed, position: u64, header: &[u8], covered: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c_append(seed.at(position), header), covered)
}

/// The result of verifying a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Check {
    /// The frame is valid, with this checksum.
    Valid(Frame, u32),
    /// The frame's checksum matches, but its batch is truncated or fails its own CRC.
    CorruptBatch(Frame),
    /// There is no valid frame at this position.
    Invalid,
}

/// Checks the frame at the start of `bytes`, which must hold all of it.
pub(crate) fn check(seed: Seed, position: u64, bytes: &[u8]) -> Check {
    Frame::decode(bytes).map_or(Check::Invalid, |(frame, crc)| {
        frame.check(crc, seed, position, bytes)
    })
}

impl Frame {
    /// Like [`check`], for a frame that was decoded from `bytes` together with `crc`.
    pub(crate) fn check(self, crc: u32, seed: Seed, position: u64, bytes: &[u8]) -> Check {
        // The header from byte 4, and the covered part of the payload.
        let Some(covered) = bytes.get(4..FRAME_HEADER_LEN + self.covered_len()) else {
            return Check::Invalid;
        };
        if crc32c::crc32c_append(seed.at(position), covered) != crc {
            return Check::Invalid;
        }
        let batch = bytes.get(FRAME_HEADER_LEN..FRAME_HEADER_LEN + self.payload_len as usize);
        if self.kind == Kind::Append && !batch.is_some_and(batch_crc_matches) {
            return Check::CorruptBatch(self);
        }
        Check::Valid(self, crc)
    }
}

/// Whether the CRC stored in `batch` matches its contents.
fn batch_crc_matches(batch: &[u8]) -> bool {
    let Some((prefix, rest)) = batch.split_at_checked(BATCH_PREFIX_LEN) else {
        return false;
    };
    (&prefix[17..]).get_u32() == crc_fast::crc32_iscsi(rest)
}

#[cfg(test)]
mod tests {
    use super::super::file_header::{FileHeader, FileHeaderError, FileId};
    use super::super::payload::{CatalogueEntry, CommitPayload};
    use super::*;
    use crate::conformance::batch_of;
    use crate::ids::{OwnerEpoch, ShardId};

    fn file() -> FileId {
        FileId {
            shard: ShardId(3),
            epoch: OwnerEpoch {
                assignment: 4,
                instance: 9,
            },
            seq: 2,
        }
    }

    fn hex(bytes: &[u8]) -> String {
        use std::fmt::Write;
        bytes.iter().fold(String::new(), |mut text, byte| {
            write!(text, "{byte:02x}").unwrap();
            text
        })
    }

    fn append_frame() -> (Frame, Vec<u8>) {
        let batch = batch_of(3, 64, 1_700_000_000_000, 5).stamp(40, LeaderEpoch(6));
        let frame = Frame {
            kind: Kind::Append,
            payload_len: 64,
            epoch: LeaderEpoch(6),
            log: LogId {
                topic: Uuid::from_u128(0x0011_2233_4455_6677_8899_aabb_ccdd_eeff),
                partition: 7,
            },
            base: 40,
            last_delta: 2,
            max_timestamp: 1_700_000_000_000,
            append_ms: 1_700_000_000_123,
        };
        let mut out = BytesMut::new();
        let prefix = &batch.header_bytes()[..BATCH_PREFIX_LEN];
        frame.encode(file().seed(), 4096, prefix, &mut out);
        out.put_slice(&batch.to_bytes());
        (frame, out.to_vec())
    }

    /// Pins the example bytes in docs/journal-format.md. Changing them needs a new format version.
    #[test]
    fn golden_frame_and_file_header() {
        let (_, bytes) = append_frame();
        let docs = include_str!("../../../../../docs/journal-format.md");
        let header = FileHeader {
            id: file(),
            first_lsn: 1 << 20,
            previous_len: 777,
            original_len: None,
            unsynced: false,
        };
        for golden in [hex(&header.encode()), hex(&bytes)] {
            let lines: Vec<&str> = golden
                .as_bytes()
                .chunks(64)
                .map(|line| std::str::from_utf8(line).unwrap())
                .collect();
            let block = lines.join("\n");
            assert!(docs.contains(&block), "not in the docs:\n{block}");
        }
    }

    #[test]
    fn a_frame_is_valid_only_where_it_was_written() {
        let (frame, bytes) = append_frame();
        let seed = file().seed();
        assert!(matches!(check(seed, 4096, &bytes), Check::Valid(found, _) if found == frame));
        assert_eq!(check(seed, 4097, &bytes), Check::Invalid);
        let other = FileId { seq: 3, ..file() };
        assert_eq!(check(other.seed(), 4096, &bytes), Check::Invalid);
    }

    #[test]
    fn checksums_detect_every_bit_flip_and_truncation() {
        let (frame, bytes) = append_frame();
        for bit in 0..bytes.len() * 8 {
            let mut corrupt = bytes.clone();
            corrupt[bit / 8] ^= 1 << (bit % 8);
            let found = check(file().seed(), 4096, &corrupt);
            let expected = if bit / 8 >= FRAME_HEADER_LEN + BATCH_PREFIX_LEN {
                Check::CorruptBatch(frame)
            } else {
                Check::Invalid
            };
            assert_eq!(found, expected, "bit {bit}");
        }
        for len in 0..bytes.len() {
            assert!(!matches!(
                check(file().seed(), 4096, &bytes[..len]),
                Check::Valid(..)
            ));
        }
    }

    #[test]
    fn file_headers_round_trip_and_newer_versions_are_rejected() {
        let header = FileHeader {
            id: file(),
            first_lsn: 5,
            previous_len: 6,
            original_len: None,
            unsynced: false,
        };
        let bytes = header.encode();
        assert_eq!(FileHeader::decode(file(), &bytes), Ok(header));
        let other = FileId { seq: 9, ..file() };
        let bad = Err(FileHeaderError::Invalid);
        assert_eq!(FileHeader::decode(other, &bytes), bad);
        assert_eq!(FileHeader::decode(file(), &bytes[..63]), bad);
        let mut newer = bytes.to_vec();
        newer[11] = 4;
        assert_eq!(
            FileHeader::decode(file(), &newer),
            bad,
            "its checksum is wrong"
        );
        let crc = crc32c::crc32c(&newer[..60]);
        newer[60..].copy_from_slice(&crc.to_be_bytes());
        let found = FileHeader::decode(file(), &newer);
        assert_eq!(found, Err(FileHeaderError::Newer(4)));
        let rewritten = FileHeader {
            original_len: Some(777),
            ..header
        };
        assert_eq!(
            FileHeader::decode(file(), &rewritten.encode()),
            Ok(rewritten)
        );
        let unsynced = FileHeader {
            unsynced: true,
            ..header
        };
        assert_eq!(unsynced.encode()[52..60], 1_u64.to_be_bytes());
        assert_eq!(FileHeader::decode(file(), &unsynced.encode()), Ok(unsynced));
        assert_eq!((header.end_lsn(9), rewritten.end_lsn(9)), (14, 782));
    }

    #[test]
    fn file_names_round_trip() {
        assert_eq!(file().name(), "4.9-2.log");
        let shard = ShardId(3);
        assert_eq!(FileId::from_name(shard, "4.9-2.log"), Some(file()));
        for bad in [
            "4.9-02.log",
            "4-2.log",
            "4.9-2",
            "4.9.log",
            "x.9-2.log",
            "4.9-+2.log",
        ] {
            assert_eq!(FileId::from_name(shard, bad), None, "{bad}");
        }
    }

    #[test]
    fn catalogue_and_commit_payloads_round_trip() {
        let entry = CatalogueEntry {
            log: append_frame().0.log,
            create_lsn: 9,
            start: 1,
            end: 5,
            epoch: Some(LeaderEpoch(3)),
            last_epoch: None,
            corrupt: true,
            name: "orders".to_owned(),
        };
        let mut out = BytesMut::new();
        entry.encode(&mut out);
        entry.encode(&mut out);
        let mut bytes = &out[..];
        for _ in 0..2 {
            assert_eq!(CatalogueEntry::decode(&mut bytes).as_ref(), Some(&entry));
        }
        assert_eq!(CatalogueEntry::decode(&mut bytes), None);
        let commit = CommitPayload {
            crc: 7,
            end_offsets: vec![(entry.log, 5), (NO_LOG, 0)],
        };
        let bytes = commit.encode();
        assert_eq!(CommitPayload::decode(&bytes), Some(commit));
        assert_eq!(CommitPayload::decode(&bytes[..31]), None);
    }
}
