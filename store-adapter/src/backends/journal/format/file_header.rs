//! Names, ordering and headers of journal files.
//!
//! A file's name includes its writer's owner epoch, which increases whenever another process takes
//! over the journal. A fenced writer therefore never shares a file with its successor.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::ids::{OwnerEpoch, ShardId};

/// Bytes of a file header, and the position of the first frame.
pub(crate) const FILE_HEADER_LEN: usize = 64;
/// The newest format that this code reads.
pub(crate) const FORMAT_VERSION: u32 = 3;
/// The format of a file written by appending group commits.
const VERSION_APPENDED: u32 = 1;
/// The format of a file that was rewritten without its obsolete data.
const VERSION_REWRITTEN: u32 = 2;
/// The same layout, for a compacted file. Readers of format 2 would delete it as a fenced owner's.
const VERSION_COMPACTED: u32 = 3;
/// The sequence number of the first compacted file, which no writer reaches.
const FIRST_COMPACTED: u64 = 1_000_000_000_000;

/// In format 1, this value in header bytes 52 to 59 means that group commits were not synced
/// individually. Format 2 stores the length before the rewrite there.
const UNSYNCED: u64 = 1;

const MAGIC: &[u8; 8] = b"FENCEPJ1";

/// Identifies a journal file. A shard's files are ordered by owner epoch, then sequence number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FileId {
    /// The shard (set of partitions) whose journal the file belongs to.
    pub(crate) shard: ShardId,
    /// The owner epoch of its writer.
    pub(crate) epoch: OwnerEpoch,
    /// Sequence number within the epoch.
    pub(crate) seq: u64,
}

impl FileId {
    /// A *compacted file* holds batches that compaction moved out of shared files. They are the
    /// oldest of their logs, so it takes the lowest epoch.
    pub(crate) fn compacted(shard: ShardId, number: u64) -> Self {
        Self {
            shard,
            epoch: OwnerEpoch::default(),
            seq: FIRST_COMPACTED.saturating_add(number),
        }
    }

    pub(crate) fn compacted_number(self) -> Option<u64> {
        self.seq
            .checked_sub(FIRST_COMPACTED)
            .filter(|_| self.epoch == OwnerEpoch::default())
    }

    pub(crate) fn is_compacted(self) -> bool {
        self.compacted_number().is_some()
    }

    /// `<assignment>.<instance>-<seq>.log`. The first two form the owner epoch: a number that the
    /// controller assigns, and one that grows with each restart of the owner.
    pub(crate) fn name(self) -> String {
        format!("{}-{}.log", self.epoch, self.seq)
    }

    /// Parses a file name. Accepts only the exact form that [`FileId::name`] produces.
    pub(crate) fn from_name(shard: ShardId, name: &str) -> Option<Self> {
        let (epoch, seq) = name.strip_suffix(".log")?.split_once('-')?;
        let id = Self {
            shard,
            epoch: epoch.parse().ok()?,
            seq: seq.parse().ok()?,
        };
        (id.name() == name).then_some(id)
    }

    /// The seed of this file's frame checksums.
    pub(crate) fn seed(self) -> Seed {
        let mut bytes = [0; 24];
        bytes[..4].copy_from_slice(&self.shard.0.to_be_bytes());
        bytes[4..8].copy_from_slice(&self.epoch.assignment.to_be_bytes());
        bytes[8..16].copy_from_slice(&self.epoch.instance.to_be_bytes());
        bytes[16..].copy_from_slice(&self.seq.to_be_bytes());
        Seed(crc32c::crc32c(&bytes))
    }
}

/// The initial CRC value for the checksums of a file's entries (frames). It is derived from the
/// file's identity, so that stale bytes from another file do not pass as a valid frame.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Seed(u32);

impl Seed {
    /// The initial CRC value for the frame at `position`.
    pub(crate) fn at(self, position: u64) -> u32 {
        crc32c::crc32c_append(self.0, &position.to_be_bytes())
    }
}

/// The header of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FileHeader {
    /// The file's identity.
    pub(crate) id: FileId,
    /// Log sequence number (LSN) of position 0. An LSN is a byte position in the whole journal.
    pub(crate) first_lsn: u64,
    /// Data length of the previous file in the same epoch.
    pub(crate) previous_len: u64,
    /// For a rewritten file, its original data length, or that of all files merged into it. This is
    /// the range of LSNs that it covers. Such a file is complete before it is renamed into place,
    /// and is never appended to.
    pub(crate) original_len: Option<u64>,
    /// For an appended file, whether group commits were not synced individually
    /// (`flush.policy=os`). A power loss may then have dropped one but kept a later one.
    pub(crate) unsynced: bool,
}

/// Why a file header was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileHeaderError {
    /// Written by a newer version.
    Newer(u32),
    /// Truncated, torn or corrupt.
    Invalid,
}

impl FileHeader {
    /// The header's bytes.
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(FILE_HEADER_LEN);
        out.put_slice(MAGIC);
        out.put_u32(match self.original_len {
            None => VERSION_APPENDED,
            Some(_) if self.id.is_compacted() => VERSION_COMPACTED,
            Some(_) => VERSION_REWRITTEN,
        });
        out.put_u32(self.id.shard.0);
        out.put_u32(self.id.epoch.assignment);
        out.put_u64(self.id.epoch.instance);
        out.put_u64(self.id.seq);
        out.put_u64(self.first_lsn);
        out.put_u64(self.previous_len);
        out.put_u64(self.original_len.unwrap_or(u64::from(self.unsynced)));
        let crc = crc32c::crc32c(&out);
        out.put_u32(crc);
        out.freeze()
    }

    /// Reads the header of the file `id`.
    pub(crate) fn decode(id: FileId, bytes: &[u8]) -> Result<Self, FileHeaderError> {
        let bytes = bytes
            .get(..FILE_HEADER_LEN)
            .ok_or(FileHeaderError::Invalid)?;
        let (body, mut crc) = bytes.split_at(FILE_HEADER_LEN - 4);
        let mut rest = body.strip_prefix(MAGIC).ok_or(FileHeaderError::Invalid)?;
        // Check the CRC first; it has the same position in every format. A corrupt version must not
        // be mistaken for a newer one, which would take the whole shard offline.
        if crc.get_u32() != crc32c::crc32c(body) {
            return Err(FileHeaderError::Invalid);
        }
        let version = rest.get_u32();
        if version > FORMAT_VERSION {
            return Err(FileHeaderError::Newer(version));
        }
        if version < VERSION_APPENDED {
            return Err(FileHeaderError::Invalid);
        }
        let stored_id = FileId {
            shard: ShardId(rest.get_u32()),
            epoch: OwnerEpoch {
                assignment: rest.get_u32(),
                instance: rest.get_u64(),
            },
            seq: rest.get_u64(),
        };
        if stored_id != id {
            return Err(FileHeaderError::Invalid);
        }
        let (first_lsn, previous_len) = (rest.get_u64(), rest.get_u64());
        let len_or_flag = rest.get_u64();
        let rewritten = version >= VERSION_REWRITTEN;
        Ok(Self {
            id,
            first_lsn,
            previous_len,
            original_len: rewritten.then_some(len_or_flag),
            unsynced: !rewritten && len_or_flag == UNSYNCED,
        })
    }

    /// The first LSN after this file, whose data ends at `data_end`.
    pub(crate) fn end_lsn(&self, data_end: u64) -> u64 {
        self.first_lsn
            .saturating_add(self.original_len.unwrap_or(data_end))
    }
}
