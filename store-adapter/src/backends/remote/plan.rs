//! Turns queued commands into one group commit for the storage server, without I/O. Each command is
//! validated against the state after the earlier ones.
//!
//! The [`Change`] for a log holds its new metadata (`head`), one row per batch, and the affected
//! *parts*: sparse index entries that each summarize consecutive rows.

use std::collections::BTreeMap;

use bytes::Bytes;
use uuid::Uuid;

use super::log::Log;
use super::{ArchivedRun, Change, Claim, GroupCommit, LogMetadata, MAX_APPEND, Row};
use crate::ids::{LeaderEpoch, LogId};
use crate::record::batch::BatchHeader;
use crate::store::generation::COPY_EPOCH;
use crate::store::registry::{Registry, RegistryEntry as _};
use crate::store::{BatchRange, Bounds, Op, StoreError};

/// A part grows until it has this many bytes, or spans this many offsets. A timestamp lookup scans
/// one part, and compaction loads a whole part.
pub(super) const PART_BYTES: u64 = 4 << 20;
const PART_OFFSETS: i64 = 8192;
/// The overhead charged for each command, in addition to its batches.
const COMMAND_BYTES: usize = 256;
/// Bytes after which a commit takes no further command. This keeps it below [`LOGS_PER_COMMIT`]
/// commands.
pub(super) const COMMIT_BYTES: usize = 8 << 20;
/// A new log's number is its commit's number times this, plus its index within that commit, so it
/// is never reused.
const LOGS_PER_COMMIT: i64 = 1 << 16;

/// The result of compacting consecutive rows.
#[derive(Debug)]
pub(super) struct Replace {
    pub(super) id: LogId,
    pub(super) log_number: i64,
    pub(super) epoch: LeaderEpoch,
    /// The first and last offsets that were read.
    pub(super) offsets: (i64, i64),
    /// The rows that remain.
    pub(super) rows: Vec<Row>,
    pub(super) bytes_before: u64,
    pub(super) bytes_after: u64,
}

/// Archived runs of a move's source, which continue its copy.
#[derive(Debug)]
pub(super) struct Inheritance {
    pub(super) id: LogId,
    /// Where the copy must end, without a row in the database.
    pub(super) from: i64,
    /// Its bounds afterwards.
    pub(super) bounds: Bounds,
    pub(super) parts: Vec<BatchRange>,
    pub(super) runs: Vec<ArchivedRun>,
}

/// Identifies the rows of a log as they were at some moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Revision {
    pub(crate) id: LogId,
    pub(crate) claim: Claim,
    pub(crate) number: i64,
    compactions: u64,
}

impl Revision {
    pub(super) fn of(log: &Log) -> Self {
        Self {
            id: log.id(),
            claim: log.shard.claim,
            number: log.number,
            compactions: log.compactions(),
        }
    }
}

#[derive(Debug)]
pub(super) enum Command {
    /// Replaces the oldest rows of logs with their copies in one object, and verifies the claim.
    #[cfg_attr(not(all(feature = "postgres", feature = "s3")), allow(dead_code))]
    Archive(Vec<(Revision, ArchivedRun)>),
    #[cfg_attr(not(all(feature = "postgres", feature = "s3")), allow(dead_code))]
    Inherit(Box<Inheritance>),
    Write(Vec<Op>),
    /// Creates a log with this topic name.
    Create(LogId, String),
    /// Sets the log's leader epoch, which fences lower ones.
    Acquire(LogId, LeaderEpoch),
    /// Deletes the logs of this topic.
    Delete(Uuid),
    DeleteLog(LogId),
    Replace(Box<Replace>),
}

impl Command {
    pub(super) fn bytes(&self) -> usize {
        let len = |op: &Op| match op {
            Op::Append(append) => append.batch.total_len(),
            Op::Trim { .. } => 0,
        };
        COMMAND_BYTES
            + if let Self::Write(ops) = self {
                ops.iter().map(len).sum()
            } else {
                0
            }
    }

    /// Whether the command must be the only one in its group commit.
    pub(super) fn needs_own_commit(&self) -> bool {
        matches!(self, Self::Delete(_) | Self::Replace(_) | Self::Inherit(_))
    }
}

/// The row of a batch. Its offset range, `Row::piece`, begins at `base`.
pub(crate) fn row(base: i64, header: &BatchHeader, append_ms: i64, bytes: Bytes) -> Row {
    let range = BatchRange {
        base,
        last: header.last_offset(),
        bytes: bytes.len() as u64,
        max_timestamp: Some(header.max_timestamp)
            .filter(|it| *it >= 0)
            .unwrap_or(append_ms),
    };
    Row::new(range, append_ms, bytes)
}

fn merge(part: BatchRange, next: BatchRange) -> BatchRange {
    BatchRange {
        base: part.base,
        last: next.last,
        bytes: part.bytes + next.bytes,
        max_timestamp: part.max_timestamp.max(next.max_timestamp),
    }
}

impl Change {
    fn with_metadata(metadata: LogMetadata) -> Self {
        Self {
            head: metadata,
            cleared: None,
            rows: Vec::new(),
            parts: Vec::new(),
            archived: Vec::new(),
        }
    }

    /// Adds a row, and extends the last part or starts a new one. `last_part` returns the log's
    /// last part before this group commit.
    fn append(&mut self, row: Row, last_part: impl FnOnce() -> Option<BatchRange>) {
        let can_extend = |it: &BatchRange| {
            let is_small = it.bytes < PART_BYTES && it.last - it.base < PART_OFFSETS;
            is_small && it.last >= self.head.bounds.start
        };
        let extendable = match self.parts.last() {
            Some(_) => self.parts.pop_if(|it| can_extend(it)),
            None => last_part().filter(can_extend),
        };
        self.parts
            .push(extendable.map_or(row.piece, |part| merge(part, row.piece)));
        self.rows.push(row);
    }
}

pub(super) struct Plan<'a> {
    logs: &'a Registry<Log>,
    /// This broker's ownership of the logs, which the server verifies with each commit.
    claim: Claim,
    commit_number: i64,
    changes: BTreeMap<LogId, Change>,
    /// Set by an `Acquire`, which must verify the claim even if it changes nothing.
    must_check_claim: bool,
}

impl<'a> Plan<'a> {
    pub(super) fn new(logs: &'a Registry<Log>, claim: Claim, commit_number: i64) -> Self {
        Self {
            logs,
            claim,
            commit_number,
            changes: BTreeMap::new(),
            must_check_claim: false,
        }
    }

    /// `None` if nothing needs to be sent.
    pub(super) fn finish(self) -> Option<GroupCommit> {
        (self.must_check_claim || !self.changes.is_empty()).then(|| GroupCommit {
            claim: self.claim,
            number: self.commit_number,
            changes: self.changes.into_values().collect(),
        })
    }

    fn metadata(&self, id: LogId) -> Result<LogMetadata, StoreError> {
        let staged = self.changes.get(&id).map(|it| it.head.clone());
        let committed = || self.logs.get(id).filter(|it| it.shard.claim == self.claim);
        staged
            .or_else(|| Some(committed()?.metadata()))
            .filter(|it| !it.is_deleted)
            .ok_or(StoreError::NotFound)
    }

    fn change(&mut self, metadata: LogMetadata) -> &mut Change {
        self.changes
            .entry(metadata.id)
            .or_insert_with(|| Change::with_metadata(metadata))
    }

    /// Plans a command, or rejects it and changes nothing.
    pub(super) fn add(&mut self, command: Command) -> Result<(), StoreError> {
        match command {
            Command::Write(ops) => return self.atomic_write(&ops),
            Command::Replace(replace) => return self.replace(*replace),
            Command::Archive(runs) => self.archive(runs),
            Command::Inherit(inheritance) => return self.inherit(*inheritance),
            Command::Create(id, name) => {
                let index = i64::try_from(self.changes.len()).unwrap_or(i64::MAX);
                if index >= LOGS_PER_COMMIT {
                    return Err(StoreError::Unavailable("the commit is full".to_owned()));
                }
                if self.metadata(id).is_err() {
                    self.change(LogMetadata::new(
                        self.commit_number * LOGS_PER_COMMIT + index,
                        id,
                        name,
                    ));
                }
            }
            Command::Acquire(id, epoch) => {
                let metadata = self.metadata(id)?;
                if metadata.epoch > Some(epoch) {
                    return Err(StoreError::Fenced);
                }
                self.must_check_claim = true;
                if metadata.epoch != Some(epoch) {
                    self.change(metadata).head.epoch = Some(epoch);
                }
            }
            Command::DeleteLog(id) => self.change(self.metadata(id)?).head.is_deleted = true,
            Command::Delete(topic) => {
                for log in self.logs.all().iter().filter(|it| it.id().topic == topic) {
                    if let Ok(metadata) = self.metadata(log.id()) {
                        self.change(metadata).head.is_deleted = true;
                    }
                }
            }
        }
        Ok(())
    }

    /// Skips a run that would leave a gap, or whose rows have changed since they were copied.
    fn archive(&mut self, runs: Vec<(Revision, ArchivedRun)>) {
        self.must_check_claim = true;
        for (revision, run) in runs {
            if self
                .logs
                .get(revision.id)
                .is_some_and(|it| Revision::of(&it) == revision)
                && let Ok(metadata) = self.metadata(revision.id)
                && run.range.base >= metadata.archived_offset
                && (run.range.base..=run.range.last).contains(&metadata.local_start())
            {
                let change = self.change(metadata);
                change.head.archived_offset = run.range.last + 1;
                change.archived.push(run);
            }
        }
    }

    fn inherit(&mut self, it: Inheritance) -> Result<(), StoreError> {
        let metadata = self.metadata(it.id)?;
        if metadata.epoch != Some(COPY_EPOCH) {
            return Err(StoreError::Fenced);
        }
        if [metadata.bounds.end, metadata.archived_offset] != [it.from; 2] {
            return Err(StoreError::Unavailable("the copy has changed".to_owned()));
        }
        let change = self.change(metadata);
        change.head.bounds = it.bounds;
        change.head.archived_offset = it.bounds.end;
        change.head.last_epoch = Some(COPY_EPOCH);
        change.parts = it.parts;
        change.archived = it.runs;
        Ok(())
    }

    /// Validates all operations before it plans any.
    fn atomic_write(&mut self, ops: &[Op]) -> Result<(), StoreError> {
        let mut staged: BTreeMap<LogId, Bounds> = BTreeMap::new();
        for op in ops {
            let metadata = self.metadata(op.log())?;
            op.apply(
                metadata.epoch,
                staged.entry(metadata.id).or_insert(metadata.bounds),
                MAX_APPEND,
            )?;
        }
        for op in ops {
            let logs = self.logs;
            let change = self.change(self.metadata(op.log())?);
            if let Op::Append(append) = op {
                let new = row(
                    append.expect_end,
                    append.batch.header(),
                    append.append_ms,
                    append.batch.to_bytes(),
                );
                let last_part = || {
                    logs.get(append.log)?
                        .parts(append.expect_end - 1, |_, _| false)
                        .pop()
                };
                change.append(new, last_part);
                change.head.last_epoch = Some(append.epoch);
            }
            op.apply(change.head.epoch, &mut change.head.bounds, MAX_APPEND)?;
        }
        Ok(())
    }

    /// Plans a compaction step, and merges the parts that it read into one.
    fn replace(&mut self, replace: Replace) -> Result<(), StoreError> {
        let log = self
            .logs
            .get(replace.id)
            .filter(|it| it.number == replace.log_number);
        let (log, (from, last)) = (log.ok_or(StoreError::NotFound)?, replace.offsets);
        let metadata = self.metadata(replace.id)?;
        if metadata.epoch != Some(replace.epoch) {
            return Err(StoreError::Fenced);
        }
        // Fails if the log was deleted, or trimmed past `from`, since the rows were read.
        log.bounds_for(from)?;
        if metadata.archived_offset > metadata.bounds.start {
            return Err(StoreError::Unsupported("compaction of archived records"));
        }
        let parts = log.parts(from, |_, next| next.base <= last);
        let mut part = parts
            .iter()
            .copied()
            .reduce(merge)
            .ok_or(StoreError::NotFound)?;
        part.bytes = part.bytes.saturating_sub(replace.bytes_before) + replace.bytes_after;
        let times = replace.rows.iter().map(|it| it.piece.max_timestamp);
        part.max_timestamp = times.fold(part.max_timestamp, i64::max);
        let change = Change {
            cleared: Some(from..=last),
            rows: replace.rows,
            parts: vec![part],
            ..Change::with_metadata(metadata)
        };
        self.changes.insert(replace.id, change);
        Ok(())
    }
}
