//! Payloads of two kinds of journal entries (frames). A commit frame ends a group commit and lets
//! recovery verify that it is complete. Checkpoint frames list every partition log (the catalogue),
//! so that recovery need not replay earlier files.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use uuid::Uuid;

use crate::ids::{LeaderEpoch, LogId};

/// The payload of a commit frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CommitPayload {
    /// CRC-32C of the checksums of the group commit's frames.
    pub(crate) crc: u32,
    /// Each log in the group commit with its end offset, sorted by log ID.
    pub(crate) end_offsets: Vec<(LogId, i64)>,
}

impl CommitPayload {
    /// Encodes the CRC (4 bytes), then each log's ID and end offset (28 bytes).
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(4 + self.end_offsets.len() * 28);
        out.put_u32(self.crc);
        for (log, end) in &self.end_offsets {
            put_log(&mut out, *log);
            out.put_i64(*end);
        }
        out.freeze()
    }

    /// Reads the payload.
    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let crc = bytes.try_get_u32().ok()?;
        if !bytes.len().is_multiple_of(28) {
            return None;
        }
        let mut end_offsets = Vec::with_capacity(bytes.len() / 28);
        while !bytes.is_empty() {
            end_offsets.push((get_log(&mut bytes)?, bytes.try_get_i64().ok()?));
        }
        Some(Self { crc, end_offsets })
    }
}

/// One log in a checkpoint's catalogue. Encoded as topic ID, partition, LSN of its creation, start
/// offset, end offset, current leader epoch and that of the last batch (8 bytes each, -1 for none),
/// corruption flag (1 byte), name length (2 bytes) and name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CatalogueEntry {
    /// The log.
    pub(crate) log: LogId,
    /// Log sequence number (LSN) of its create frame. Earlier frames belong to a deleted log with
    /// the same ID.
    pub(crate) create_lsn: u64,
    /// Log start offset.
    pub(crate) start: i64,
    /// Log end offset.
    pub(crate) end: i64,
    /// The leader epoch that last acquired the log.
    pub(crate) epoch: Option<LeaderEpoch>,
    /// The leader epoch of its last batch.
    pub(crate) last_epoch: Option<LeaderEpoch>,
    /// Whether the log was found corrupt.
    pub(crate) corrupt: bool,
    /// The topic's name.
    pub(crate) name: String,
}

impl CatalogueEntry {
    /// Appends the entry to `out`.
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        put_log(out, self.log);
        out.put_u64(self.create_lsn);
        out.put_i64(self.start);
        out.put_i64(self.end);
        out.put_i64(self.epoch.map_or(-1, |epoch| i64::from(epoch.0)));
        out.put_i64(self.last_epoch.map_or(-1, |epoch| i64::from(epoch.0)));
        out.put_u8(u8::from(self.corrupt));
        let name = self.name.as_bytes();
        let len = u16::try_from(name.len()).unwrap_or(u16::MAX);
        out.put_u16(len);
        out.put_slice(&name[..usize::from(len)]);
    }

    /// Reads one entry and advances `bytes` past it.
    pub(crate) fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let log = get_log(bytes)?;
        let create_lsn = bytes.try_get_u64().ok()?;
        let start = bytes.try_get_i64().ok()?;
        let end = bytes.try_get_i64().ok()?;
        let epoch = get_epoch(bytes).ok()?;
        let last_epoch = get_epoch(bytes).ok()?;
        let corrupt = bytes.try_get_u8().ok()? != 0;
        let len = usize::from(bytes.try_get_u16().ok()?);
        let (name, rest) = bytes.split_at_checked(len)?;
        *bytes = rest;
        Some(Self {
            log,
            create_lsn,
            start,
            end,
            epoch,
            last_epoch,
            corrupt,
            name: std::str::from_utf8(name).ok()?.to_owned(),
        })
    }
}

/// Reads a leader epoch, where -1 means none. Fails if the value is truncated or out of range.
fn get_epoch(bytes: &mut &[u8]) -> Result<Option<LeaderEpoch>, ()> {
    match bytes.try_get_i64().map_err(drop)? {
        -1 => Ok(None),
        epoch => Ok(Some(LeaderEpoch(u32::try_from(epoch).map_err(drop)?))),
    }
}

/// Writes a log id: topic id, partition.
pub(crate) fn put_log(out: &mut BytesMut, log: LogId) {
    out.put_slice(log.topic.as_bytes());
    out.put_u32(log.partition);
}

/// Reads a log id.
pub(crate) fn get_log(bytes: &mut &[u8]) -> Option<LogId> {
    Some(LogId {
        topic: Uuid::from_u128(bytes.try_get_u128().ok()?),
        partition: bytes.try_get_u32().ok()?,
    })
}
