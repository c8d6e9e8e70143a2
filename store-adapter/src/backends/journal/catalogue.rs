//! The catalogue: the name, offsets and leader epoch of each partition log in one journal.
//!
//! This module does no I/O. The writer stages changes here and applies them once they are durable.
//! Recovery rebuilds the catalogue from the journal's entries (frames): a checkpoint, which is a
//! full copy, and the group commits after it.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry as MapEntry;
use std::sync::Arc;

use super::format::frame::{Frame, Kind};
use super::format::payload::CatalogueEntry;
use super::recovery::scanner::ScannedCommit;
use crate::ids::{LeaderEpoch, LogId};
use crate::store::{Append, Bounds, StoreError};

/// The state of one log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LogEntry {
    /// The topic's name.
    pub(crate) name: Arc<str>,
    /// The log sequence number (LSN) of the frame that created the log.
    pub(crate) create_lsn: u64,
    /// The log start and end offsets.
    pub(crate) bounds: Bounds,
    /// The leader epoch that may write to the log.
    pub(crate) epoch: Option<LeaderEpoch>,
    /// The leader epoch of the last batch.
    pub(crate) last_epoch: Option<LeaderEpoch>,
    /// The error that keeps the log offline, if any.
    pub(crate) corruption: Option<StoreError>,
    /// Whether the only corruption is missing batches. Every recovery detects that again, so it is
    /// not persisted, and restoring the missing file repairs the log.
    pub(crate) gap_only: bool,
}

impl LogEntry {
    /// A new, empty log.
    pub(crate) fn new(name: Arc<str>, create_lsn: u64) -> Self {
        Self {
            name,
            create_lsn,
            bounds: Bounds::default(),
            epoch: None,
            last_epoch: None,
            corruption: None,
            gap_only: false,
        }
    }

    /// Fails if the log is corrupt or `epoch` is not its current leader epoch.
    pub(crate) fn check_epoch(&self, epoch: LeaderEpoch) -> Result<(), StoreError> {
        if let Some(error) = &self.corruption {
            return Err(error.clone());
        }
        if self.epoch == Some(epoch) {
            Ok(())
        } else {
            Err(StoreError::Fenced)
        }
    }

    /// Validates an append and advances the end offset. Changes nothing on error.
    pub(crate) fn append(&mut self, append: &Append, max: usize) -> Result<(), StoreError> {
        self.check_epoch(append.epoch)?;
        if append.batch.total_len() > max {
            return Err(StoreError::TooLarge { max });
        }
        let end = self.bounds.end;
        if append.expect_end != end {
            return Err(StoreError::EndMismatch { end });
        }
        let header = append.batch.header();
        if header.base_offset != end || header.last_offset_delta < 0 {
            return Err(StoreError::Unsupported(
                "a batch whose offsets do not continue from the log end offset",
            ));
        }
        self.bounds.end = header.last_offset().saturating_add(1);
        self.last_epoch = Some(append.epoch);
        Ok(())
    }

    /// Advances the log start offset. Changes nothing on error.
    pub(crate) fn trim(&mut self, epoch: LeaderEpoch, start: i64) -> Result<(), StoreError> {
        self.check_epoch(epoch)?;
        let bounds = self.bounds;
        if start > bounds.end {
            return Err(StoreError::OutOfRange {
                start: bounds.start,
                end: bounds.end,
            });
        }
        self.bounds.start = bounds.start.max(start);
        Ok(())
    }
}

/// The logs of one journal.
pub(crate) type Catalogue = BTreeMap<LogId, LogEntry>;

/// An undo record: a log's previous value in [`StagedChanges`].
#[derive(Debug)]
enum Undo {
    /// The log had no staged change.
    Unchanged,
    /// The staged bounds, epoch and last epoch, which are the only fields that change in place.
    /// Every append takes this path, so it avoids cloning the entry.
    Fields(Bounds, Option<LeaderEpoch>, Option<LeaderEpoch>),
    /// The whole staged entry, or `None` for a staged deletion.
    Changed(Option<LogEntry>),
}

/// An overlay of changes to a [`Catalogue`] that are not durable yet. The changes of each writer
/// command are accepted or undone as a whole.
#[derive(Debug, Default)]
pub(crate) struct StagedChanges {
    changes: BTreeMap<LogId, Option<LogEntry>>,
    /// The undo log for the current command.
    undo: Vec<(LogId, Undo)>,
}

impl StagedChanges {
    /// The log's entry with the staged changes applied.
    pub(crate) fn get<'a>(&'a self, catalogue: &'a Catalogue, log: LogId) -> Option<&'a LogEntry> {
        match self.changes.get(&log) {
            Some(changed) => changed.as_ref(),
            None => catalogue.get(&log),
        }
    }

    /// Returns the log's staged entry. Change only its bounds and epochs, because
    /// [`StagedChanges::undo_command`] restores only those.
    pub(crate) fn entry_mut(
        &mut self,
        catalogue: &Catalogue,
        log: LogId,
    ) -> Result<&mut LogEntry, StoreError> {
        let (changed, before) = match self.changes.entry(log) {
            MapEntry::Occupied(occupied) => {
                let staged = occupied.into_mut();
                let entry = staged.as_ref().ok_or(StoreError::NotFound)?;
                let before = Undo::Fields(entry.bounds, entry.epoch, entry.last_epoch);
                (staged, before)
            }
            MapEntry::Vacant(vacant) => {
                let entry = catalogue.get(&log).cloned().ok_or(StoreError::NotFound)?;
                (vacant.insert(Some(entry)), Undo::Unchanged)
            }
        };
        self.undo.push((log, before));
        changed.as_mut().ok_or(StoreError::NotFound)
    }

    /// Creates (`Some`) or deletes (`None`) a log.
    pub(crate) fn set(&mut self, log: LogId, entry: Option<LogEntry>) {
        let before = self.changes.insert(log, entry);
        let before = before.map_or(Undo::Unchanged, Undo::Changed);
        self.undo.push((log, before));
    }

    /// Accepts the current command's changes.
    pub(crate) fn accept_command(&mut self) {
        self.undo.clear();
    }

    /// Rolls back the current command's changes.
    pub(crate) fn undo_command(&mut self) {
        while let Some((log, before)) = self.undo.pop() {
            match before {
                Undo::Unchanged => {
                    self.changes.remove(&log);
                }
                Undo::Fields(bounds, epoch, last_epoch) => {
                    if let Some(Some(entry)) = self.changes.get_mut(&log) {
                        (entry.bounds, entry.epoch) = (bounds, epoch);
                        entry.last_epoch = last_epoch;
                    }
                }
                Undo::Changed(entry) => {
                    self.changes.insert(log, entry);
                }
            }
        }
    }

    /// Sets a new log's creation LSN, which is known only once its frame has a position.
    pub(crate) fn set_create_lsn(&mut self, log: LogId, lsn: u64) {
        if let Some(Some(entry)) = self.changes.get_mut(&log) {
            entry.create_lsn = lsn;
        }
    }

    /// The changed logs and their end offsets, as listed in the commit frame.
    pub(crate) fn end_offsets(&self) -> Vec<(LogId, i64)> {
        let ends = self.changes.iter();
        ends.filter_map(|(log, entry)| Some((*log, entry.as_ref()?.bounds.end)))
            .collect()
    }

    /// The logs that changed.
    pub(crate) fn logs(&self) -> impl Iterator<Item = &LogId> {
        self.changes.keys()
    }

    /// The changes, sorted by log. `None` marks a deleted log.
    pub(crate) fn into_changes(self) -> BTreeMap<LogId, Option<LogEntry>> {
        self.changes
    }
}

/// Rebuilds the catalogue from group commits. An inconsistency marks only the affected logs as
/// corrupt.
#[derive(Debug)]
pub(crate) struct Replay {
    /// The catalogue as replayed so far.
    pub(crate) catalogue: Catalogue,
    /// Logs whose last batches may be lost, with the error to report unless a later frame confirms
    /// their end offset.
    unconfirmed_logs: BTreeMap<LogId, StoreError>,
    /// The entries read so far from a checkpoint that spans several frames.
    checkpoint_entries: Vec<CatalogueEntry>,
    checkpoint_frames: i64,
}

impl Replay {
    /// Starts with an empty catalogue.
    pub(crate) fn new() -> Self {
        Self {
            catalogue: Catalogue::new(),
            unconfirmed_logs: BTreeMap::new(),
            checkpoint_entries: Vec::new(),
            checkpoint_frames: 0,
        }
    }

    /// Applies a group commit from the file at `path`. `lsn` is the LSN of the file's position 0.
    pub(crate) fn apply_commit(&mut self, commit: &ScannedCommit, path: &str, lsn: u64) {
        for scanned in &commit.frames {
            let frame_lsn = lsn.saturating_add(scanned.position);
            self.apply_frame(&scanned.frame, &scanned.payload, path, frame_lsn);
        }
        for frame in &commit.corrupt_batches {
            let reason = format!("the batch at offset {} is corrupt", frame.base);
            self.mark_corrupt(frame.log, frame.last().saturating_add(1), path, &reason);
        }
        match (&commit.end_offsets, commit.corrupt_at) {
            (Some(ends), _) => {
                for (log, end) in ends {
                    let known_end = self.catalogue.get(log).map(|entry| entry.bounds.end);
                    if known_end != Some(*end) {
                        self.mark_corrupt(*log, *end, path, "a batch is missing");
                    }
                    self.unconfirmed_logs.remove(log);
                }
            }
            // The commit frame, which lists the logs written, is lost: any log may be affected.
            (None, Some(position)) => {
                let reason = format!("batches may have been lost at byte {position}");
                for log in self.catalogue.keys() {
                    self.unconfirmed_logs.insert(*log, corrupt(path, &reason));
                }
            }
            (None, None) => {}
        }
    }

    /// Returns the catalogue, with the logs that may have lost batches marked as corrupt.
    pub(crate) fn finish(mut self) -> Catalogue {
        for (log, error) in self.unconfirmed_logs {
            if let Some(entry) = self.catalogue.get_mut(&log) {
                entry.corruption.get_or_insert(error);
            }
        }
        self.catalogue
    }

    fn apply_frame(&mut self, frame: &Frame, payload: &[u8], path: &str, lsn: u64) {
        let log = frame.log;
        match frame.kind {
            Kind::Create => {
                let name = String::from_utf8_lossy(payload);
                let entry = LogEntry::new(Arc::from(name), lsn);
                self.catalogue.entry(log).or_insert(entry);
            }
            Kind::Delete => {
                self.catalogue.remove(&log);
                self.unconfirmed_logs.remove(&log);
            }
            Kind::Append => self.apply_append(frame, path),
            // A new leader epoch acquired the log.
            Kind::Fence => {
                if let Some(entry) = self.catalogue.get_mut(&log) {
                    entry.epoch = entry.epoch.max(Some(frame.epoch));
                }
            }
            Kind::Trim => {
                if let Some(entry) = self.catalogue.get_mut(&log) {
                    entry.bounds.start = entry.bounds.start.max(frame.base);
                }
            }
            Kind::Checkpoint => self.apply_checkpoint(frame, payload),
            Kind::Commit | Kind::Footer => {}
        }
    }

    fn apply_append(&mut self, frame: &Frame, path: &str) {
        let end = frame.last().saturating_add(1);
        match self.catalogue.get_mut(&frame.log) {
            Some(entry) if entry.bounds.end == frame.base => {
                entry.bounds.end = end;
                entry.last_epoch = Some(frame.epoch);
                self.unconfirmed_logs.remove(&frame.log);
            }
            _ => {
                let reason = format!("batches are missing before offset {}", frame.base);
                self.mark_corrupt(frame.log, end, path, &reason);
            }
        }
    }

    /// Collects a checkpoint's frames, and replaces the catalogue after the last one. In these
    /// frames, `base` is the frame's index and `last_delta` the number that follow.
    fn apply_checkpoint(&mut self, frame: &Frame, mut payload: &[u8]) {
        if frame.base == 0 {
            self.checkpoint_entries.clear();
            self.checkpoint_frames = 0;
        } else if frame.base != self.checkpoint_frames {
            // An earlier frame of this checkpoint is lost, so logs would be missing.
            self.checkpoint_frames = 0;
            return;
        }
        while let Some(entry) = CatalogueEntry::decode(&mut payload) {
            self.checkpoint_entries.push(entry);
        }
        self.checkpoint_frames += 1;
        if frame.last_delta != 0 {
            return;
        }
        self.checkpoint_frames = 0;
        self.catalogue = std::mem::take(&mut self.checkpoint_entries)
            .into_iter()
            .map(|stored| (stored.log, from_stored_entry(stored)))
            .collect();
        self.unconfirmed_logs.clear();
    }

    fn mark_corrupt(&mut self, log: LogId, end: i64, path: &str, reason: &str) {
        let entry = self
            .catalogue
            .entry(log)
            .or_insert_with(|| LogEntry::new(Arc::from(""), 0));
        entry.bounds.end = entry.bounds.end.max(end);
        entry
            .corruption
            .get_or_insert_with(|| corrupt(path, reason));
    }
}

fn corrupt(path: &str, reason: &str) -> StoreError {
    StoreError::Corrupt {
        path: path.to_owned(),
        why: reason.to_owned(),
    }
}

/// Converts an entry from its stored form.
pub(crate) fn from_stored_entry(stored: CatalogueEntry) -> LogEntry {
    LogEntry {
        name: Arc::from(stored.name),
        create_lsn: stored.create_lsn,
        bounds: Bounds {
            start: stored.start,
            end: stored.end,
        },
        epoch: stored.epoch,
        last_epoch: stored.last_epoch,
        corruption: stored.corrupt.then(|| {
            corrupt(
                "the shard's journal",
                "an earlier recovery found it corrupt",
            )
        }),
        gap_only: false,
    }
}

/// Converts an entry to its stored form.
pub(crate) fn to_stored_entry(log: LogId, entry: &LogEntry) -> CatalogueEntry {
    CatalogueEntry {
        log,
        create_lsn: entry.create_lsn,
        start: entry.bounds.start,
        end: entry.bounds.end,
        epoch: entry.epoch,
        last_epoch: entry.last_epoch,
        corrupt: entry.corruption.is_some() && !entry.gap_only,
        name: entry.name.to_string(),
    }
}
