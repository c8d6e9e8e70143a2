//! A partition's `producer-state.snapshot` and `txn-index.snapshot`, which let recovery skip most
//! of the log, and their conversion to and from the in-memory [`Image`] of producer state.
//!
//! A snapshot holds durable state up to a recorded offset. It is used only if its last batch is in
//! the log with the same CRC (`INV-P4`). An empty file means that there is no snapshot. The index
//! is written before the producer state, so after a crash the index covers at least as much.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use store_adapter::ids::{LeaderEpoch, ProducerEpoch, ProducerId, Sequence};
use uuid::Uuid;

use super::{Format, FormatError};
use crate::machine::producer as machine;
use crate::machine::producer::{
    AbortedTxn, BatchFingerprint, BatchMetadata, Image, LastMarker, WINDOW_LEN, Window,
};

/// The only version of both snapshots.
pub const SNAPSHOT_VERSION: u32 = 1;
const SNAPSHOT_LEN_MAX: u64 = 256 << 20;

/// The last batch that a snapshot covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastBatch {
    /// Its first offset.
    pub base_offset: i64,
    /// Its CRC-32C as stored.
    pub crc: u32,
}

/// The producer state of a partition, including the deduplication windows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProducerSnapshot {
    /// Always 1.
    pub version: u32,
    /// Producers, by id.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub entries: Vec<ProducerEntry>,
    /// Offset after the last covered batch. If absent (older files), the snapshot is ignored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_end_offset: Option<i64>,
    /// Leader epoch of the writer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader_epoch: Option<u32>,
    /// The last batch that is covered; absent for an empty log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_batch: Option<LastBatch>,
    /// The topic's ID; absent in older files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic_id: Option<Uuid>,
}

/// One producer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProducerEntry {
    /// Producer id.
    pub producer_id: i64,
    /// Its epoch.
    pub epoch: i16,
    /// Its last batches, oldest first, at most five.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recent: Vec<RecentBatch>,
    /// Largest record timestamp of its last batch, ms.
    #[serde(default)]
    pub last_timestamp: i64,
    /// When its last batch was appended, ms; expiry counts from here.
    #[serde(default)]
    pub last_append_ms: i64,
    /// First offset of its open transaction.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current_txn_first_offset: Option<i64>,
    /// Coordinator epoch of its last marker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub coordinator_epoch: Option<i32>,
    /// Its last marker that had a transaction number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_marker: Option<MarkerEntry>,
}

/// One batch of a deduplication window.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecentBatch {
    /// First sequence.
    pub first_seq: i32,
    /// Last sequence.
    pub last_seq: i32,
    /// First offset.
    pub base_offset: i64,
    /// Last offset. If absent (older files), it is computed from the sequences.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_offset: Option<i64>,
    /// Largest record timestamp, ms.
    #[serde(default)]
    pub timestamp: i64,
    /// CRC-32C as stored.
    #[serde(default)]
    pub crc: u32,
}

/// The last marker of a producer on a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MarkerEntry {
    /// Producer epoch that it carries.
    pub epoch: i16,
    /// The number of the transaction that it ended, counted per transactional ID.
    pub txn_seq: u64,
    /// Commit, otherwise abort.
    pub commit: bool,
}

/// The open and aborted transactions of a partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxnIndexSnapshot {
    /// Always 1.
    pub version: u32,
    /// Open transactions, by first offset.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub open: Vec<OpenEntry>,
    /// Aborted transactions, by last offset.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub aborted: Vec<AbortedEntry>,
    /// Offset after the last covered batch. If absent (older files), the snapshot is ignored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_end_offset: Option<i64>,
    /// Leader epoch of the writer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader_epoch: Option<u32>,
    /// The last batch that is covered; absent for an empty log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_batch: Option<LastBatch>,
    /// The topic's ID; absent in older files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic_id: Option<Uuid>,
}

/// One open transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenEntry {
    /// Producer id.
    pub producer_id: i64,
    /// Its first offset.
    pub first_offset: i64,
}

/// One aborted transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbortedEntry {
    /// Producer id.
    pub producer_id: i64,
    /// Its first offset.
    pub first_offset: i64,
    /// Offset of its marker.
    pub last_offset: i64,
    /// Last stable offset just after its marker; absent in older files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_stable_offset: Option<i64>,
}

impl Format for ProducerSnapshot {
    const LEN_MAX: u64 = SNAPSHOT_LEN_MAX;

    fn check(&self) -> Result<(), FormatError> {
        check_header(self.version, self.log_end_offset, self.last_batch)?;
        let end = self.log_end_offset.unwrap_or(i64::MAX);
        let mut seen = BTreeSet::new();
        for entry in &self.entries {
            let id = entry.producer_id;
            check_entry(entry, end)
                .map_err(|reason| FormatError(format!("producer {id}: {reason}")))?;
            if !seen.insert(id) {
                return Err(FormatError(format!("producer {id} is listed twice")));
            }
        }
        let open: Vec<i64> = open_offsets(&self.entries)
            .map(|(first, _)| first)
            .collect();
        if open.iter().collect::<BTreeSet<_>>().len() != open.len() {
            return Err(FormatError(
                "two open transactions start at the same offset".to_owned(),
            ));
        }
        Ok(())
    }
}

impl Format for TxnIndexSnapshot {
    const LEN_MAX: u64 = SNAPSHOT_LEN_MAX;

    fn check(&self) -> Result<(), FormatError> {
        check_header(self.version, self.log_end_offset, self.last_batch)?;
        let end = self.log_end_offset.unwrap_or(i64::MAX);
        for open in &self.open {
            if open.producer_id < 0 || !(0..end).contains(&open.first_offset) {
                return Err(FormatError(format!(
                    "open transaction {open:?} has a negative producer id or is outside the log"
                )));
            }
        }
        let mut previous_offset = -1;
        for txn in &self.aborted {
            let ordered = previous_offset < txn.last_offset && txn.last_offset < end;
            let within = (0..txn.last_offset).contains(&txn.first_offset);
            if txn.producer_id < 0 || !ordered || !within {
                return Err(FormatError(format!(
                    "aborted transaction {txn:?} has an invalid producer id or offset range"
                )));
            }
            previous_offset = txn.last_offset;
        }
        Ok(())
    }
}

fn check_header(
    version: u32,
    end: Option<i64>,
    last: Option<LastBatch>,
) -> Result<(), FormatError> {
    if version != SNAPSHOT_VERSION {
        return Err(FormatError(format!(
            "unsupported snapshot version {version}; expected 1"
        )));
    }
    match (end, last) {
        (Some(end), _) if end < 0 => Err(FormatError(format!("log_end_offset {end} is negative"))),
        (Some(end), Some(last)) if !(0..end).contains(&last.base_offset) => {
            Err(FormatError(format!(
                "the last batch at offset {} is outside the log, which ends at {end}",
                last.base_offset
            )))
        }
        _ => Ok(()),
    }
}

fn check_entry(entry: &ProducerEntry, end: i64) -> Result<(), String> {
    if entry.producer_id < 0 || entry.epoch < 0 {
        return Err(format!(
            "the producer id or the epoch ({}) is negative",
            entry.epoch
        ));
    }
    if entry.recent.len() > WINDOW_LEN {
        return Err(format!(
            "the deduplication window has too many batches ({})",
            entry.recent.len()
        ));
    }
    if let Some(first) = entry.current_txn_first_offset
        && !(0..end).contains(&first)
    {
        return Err(format!(
            "the open transaction starts at offset {first}, outside the log, which ends at {end}"
        ));
    }
    let mut previous_offset = -1;
    for batch in &entry.recent {
        let last_offset = last_offset(batch);
        let ordered = previous_offset < batch.base_offset && batch.base_offset <= last_offset;
        if batch.first_seq < 0 || batch.last_seq < 0 || !ordered || last_offset >= end {
            return Err(format!(
                "batch {batch:?} has invalid sequence numbers or offsets"
            ));
        }
        previous_offset = last_offset;
    }
    Ok(())
}

fn last_offset(batch: &RecentBatch) -> i64 {
    batch.last_offset.unwrap_or_else(|| {
        // Sequence numbers wrap from `i32::MAX` to 0.
        let records = (i64::from(batch.last_seq) - i64::from(batch.first_seq)) & 0x7fff_ffff;
        batch.base_offset.saturating_add(records)
    })
}

fn open_offsets(entries: &[ProducerEntry]) -> impl Iterator<Item = (i64, i64)> + '_ {
    entries
        .iter()
        .filter_map(|entry| Some((entry.current_txn_first_offset?, entry.producer_id)))
}

/// The leader epoch and topic ID to record in a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SnapshotWriter {
    /// The partition's current leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// The partition's topic.
    pub topic_id: Uuid,
}

impl ProducerSnapshot {
    /// The producers of an image.
    pub fn of(image: &Image, writer: SnapshotWriter) -> Self {
        Self {
            version: SNAPSHOT_VERSION,
            entries: image.entries.iter().map(write_entry).collect(),
            log_end_offset: Some(image.log_end_offset),
            leader_epoch: Some(writer.leader_epoch.0),
            last_batch: image.last_batch.map(write_fingerprint),
            topic_id: Some(writer.topic_id),
        }
    }
}

impl TxnIndexSnapshot {
    /// The transactions of an image.
    pub fn of(image: &Image, writer: SnapshotWriter) -> Self {
        let mut open: Vec<OpenEntry> = image
            .entries
            .iter()
            .filter_map(|(id, entry)| {
                Some(OpenEntry {
                    producer_id: id.0,
                    first_offset: entry.current_txn_first_offset?,
                })
            })
            .collect();
        open.sort_by_key(|txn| txn.first_offset);
        let aborted = image.aborted.iter().map(|txn| AbortedEntry {
            producer_id: txn.producer_id.0,
            first_offset: txn.first_offset,
            last_offset: txn.last_offset,
            last_stable_offset: txn.last_stable_offset,
        });
        Self {
            version: SNAPSHOT_VERSION,
            open,
            aborted: aborted.collect(),
            log_end_offset: Some(image.log_end_offset),
            leader_epoch: Some(writer.leader_epoch.0),
            last_batch: image.last_batch.map(write_fingerprint),
            topic_id: Some(writer.topic_id),
        }
    }
}

fn write_fingerprint(fingerprint: BatchFingerprint) -> LastBatch {
    LastBatch {
        base_offset: fingerprint.base_offset,
        crc: fingerprint.crc,
    }
}

fn write_entry((id, entry): (&ProducerId, &machine::ProducerEntry)) -> ProducerEntry {
    let recent = entry.window.batches().iter().map(|batch| RecentBatch {
        first_seq: batch.first_seq.0,
        last_seq: batch.last_seq.0,
        base_offset: batch.base_offset,
        last_offset: Some(batch.last_offset()),
        timestamp: batch.timestamp,
        crc: batch.crc,
    });
    ProducerEntry {
        producer_id: id.0,
        epoch: entry.epoch.0,
        recent: recent.collect(),
        last_timestamp: entry.last_timestamp,
        last_append_ms: entry.last_append_ms,
        current_txn_first_offset: entry.current_txn_first_offset,
        coordinator_epoch: Some(entry.coordinator_epoch).filter(|epoch| *epoch != -1),
        last_marker: entry.last_marker.map(|marker| MarkerEntry {
            epoch: marker.epoch.0,
            txn_seq: marker.txn_seq,
            commit: marker.commit,
        }),
    }
}

/// The state restored from a partition's two snapshots.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoredState {
    /// State up to `image.log_end_offset`, where replay resumes.
    pub image: Image,
    /// Batches that must be in the log, with this offset and CRC, before the image is used
    /// (`INV-P4`). A batch below the log start offset cannot be checked, but a snapshot was written
    /// before it was deleted.
    pub proofs: Vec<BatchFingerprint>,
}

/// Combines a partition's two snapshots. Inconsistent content is an error, treated as corruption.
///
/// Returns `None` if the whole log must be replayed: a snapshot has no end offset (older files)
/// or belongs to another topic, or the index covers less than the producer state.
pub fn restore(
    producers: &ProducerSnapshot,
    index: &TxnIndexSnapshot,
    topic_id: Uuid,
) -> Result<Option<RestoredState>, FormatError> {
    producers.check()?;
    index.check()?;
    let (Some(end), Some(index_end)) = (producers.log_end_offset, index.log_end_offset) else {
        return Ok(None);
    };
    let expected_id = Some(topic_id);
    if producers.topic_id != expected_id || index.topic_id != expected_id || index_end < end {
        return Ok(None);
    }
    if index_end == end {
        let open_in_producers: BTreeMap<i64, i64> = open_offsets(&producers.entries).collect();
        let open_in_index = index
            .open
            .iter()
            .map(|open| (open.first_offset, open.producer_id));
        if open_in_index.collect::<BTreeMap<_, _>>() != open_in_producers {
            return Err(FormatError(
                "the producer and transaction snapshots disagree on open transactions".to_owned(),
            ));
        }
    }
    let aborted = index.aborted.iter().take_while(|txn| txn.last_offset < end);
    let image = Image {
        entries: producers.entries.iter().map(read_entry).collect(),
        aborted: aborted.map(read_aborted).collect(),
        log_end_offset: end,
        last_batch: producers.last_batch.map(read_fingerprint),
    };
    let mut fingerprints: Vec<BatchFingerprint> = image.last_batch.into_iter().collect();
    if index.last_batch != producers.last_batch {
        fingerprints.extend(index.last_batch.map(read_fingerprint));
    }
    Ok(Some(RestoredState {
        image,
        proofs: fingerprints,
    }))
}

fn read_fingerprint(last: LastBatch) -> BatchFingerprint {
    BatchFingerprint {
        base_offset: last.base_offset,
        crc: last.crc,
    }
}

fn read_aborted(txn: &AbortedEntry) -> AbortedTxn {
    AbortedTxn {
        producer_id: ProducerId(txn.producer_id),
        first_offset: txn.first_offset,
        last_offset: txn.last_offset,
        last_stable_offset: txn.last_stable_offset,
    }
}

fn read_entry(entry: &ProducerEntry) -> (ProducerId, machine::ProducerEntry) {
    let mut window = Window::default();
    for batch in &entry.recent {
        let delta = last_offset(batch).saturating_sub(batch.base_offset);
        window.push(BatchMetadata {
            first_seq: Sequence(batch.first_seq),
            last_seq: Sequence(batch.last_seq),
            offset_delta: i32::try_from(delta).unwrap_or(i32::MAX),
            crc: batch.crc,
            base_offset: batch.base_offset,
            timestamp: batch.timestamp,
        });
    }
    let state = machine::ProducerEntry {
        epoch: ProducerEpoch(entry.epoch),
        window,
        last_timestamp: entry.last_timestamp,
        last_append_ms: entry.last_append_ms,
        current_txn_first_offset: entry.current_txn_first_offset,
        coordinator_epoch: entry.coordinator_epoch.unwrap_or(-1),
        last_marker: entry.last_marker.map(|marker| LastMarker {
            epoch: ProducerEpoch(marker.epoch),
            txn_seq: marker.txn_seq,
            commit: marker.commit,
        }),
    };
    (ProducerId(entry.producer_id), state)
}

#[cfg(test)]
#[path = "snapshot_tests.rs"]
mod tests;
