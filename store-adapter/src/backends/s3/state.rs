//! The in-memory index of a shard (a set of logs with one owner) in S3. It does no I/O, and applies
//! only stored objects: commits, and the *claims* of new owners.
//!
//! It maps each log to *runs*, byte ranges of objects that hold consecutive batches (rows). It also
//! picks the runs to copy into a *segment* object, to save read requests and free old objects.
//!
//! A *checkpoint* stores the whole index, and a commit only its changes; both are an [`Index`]. An
//! [`ObjectId`] is a sequence number and a counter. The counter is 0 for a claim or commit
//! (`is_log_entry`), and from 1 for a segment or checkpoint.

use std::collections::BTreeMap;
use std::mem::take;

use super::format::{Index, Log, ObjectId, Position, Run};
use super::garbage::Garbage;
use crate::remote::{Logs, RowSpan};

/// Smaller runs are copied into segments. Larger ones stay in their commit's object.
const SMALL_RUN_BYTES: u64 = 256 << 10;
/// Consecutive small runs are merged once this many of them are in segments.
const MERGE_MIN_RUNS: usize = 16;
const SEGMENT_BYTES: u64 = 16 << 20;
/// Commits between checkpoints, and so roughly the most that a takeover replays.
const CHECKPOINT_COMMITS: u64 = 256;

fn is_small(run: &Run) -> bool {
    run.len < SMALL_RUN_BYTES
}

#[derive(Debug, Default)]
pub(super) struct State {
    /// The current owner, and in `round` the number of the last commit.
    pub(super) position: Position,
    /// The sequence number of the last claim or commit.
    pub(super) sequence: u64,
    logs: BTreeMap<i64, Log>,
    /// The sequence numbers of all claims, whose objects are never deleted.
    pub(super) claims: Vec<u64>,
    /// Commit objects and segments, with the length of their data.
    objects: BTreeMap<ObjectId, u64>,
    pub(super) garbage: Garbage,
    id_counter: u64,
    /// The sequence number and the length of the last checkpoint that this owner has stored.
    last_checkpoint: (u64, u64),
    /// Bytes of runs that were dropped since then.
    freed_bytes: u64,
    /// Bytes of small runs that are not yet copied into segments.
    uncopied_bytes: u64,
}

/// Consecutive runs of a log, with the log's number.
pub(super) type RunGroup = (i64, Vec<Run>);

impl State {
    pub(super) fn from_checkpoint(id: ObjectId, index: Index) -> Self {
        Self {
            position: index.position,
            sequence: id.0,
            logs: index
                .logs
                .into_iter()
                .map(|log| (log.number, log))
                .collect(),
            claims: index.claims,
            objects: index.objects.into_iter().collect(),
            ..Self::default()
        }
    }

    pub(super) fn logs(&self) -> Logs {
        self.logs.values().map(Log::summary).collect()
    }

    /// Applies the claim or commit with the next sequence number. `false` if it is out of order.
    pub(super) fn apply(&mut self, index: Index) -> bool {
        // Every claim has a new random token, which its owner's commits repeat.
        let is_claim = index.position.token != self.position.token;
        // Ignore the commit number in a claim. Its writer may have read a claim that reused the
        // name of a deleted commit object.
        let last_commit = self.position.round + i64::from(!is_claim);
        if !is_claim && index.position.round != last_commit {
            return false;
        }
        self.position = Position {
            round: last_commit,
            ..index.position
        };
        self.sequence += 1;
        let runs = || index.logs.iter().flat_map(|log| &log.runs);
        self.uncopied_bytes += runs()
            .filter(|run| is_small(run))
            .map(|run| run.len)
            .sum::<u64>();
        if is_claim {
            self.claims.push(self.sequence);
        } else {
            self.objects
                .insert(ObjectId(self.sequence, 0), runs().map(|run| run.len).sum());
        }
        for change in index.logs {
            self.apply_log_change(change);
        }
        true
    }

    /// Merges a commit's change into a log's runs and its `parts`, the summaries of offset ranges.
    /// A part's `.0` and `.1` are its first and last offsets.
    fn apply_log_change(&mut self, mut log: Log) {
        let old = self.logs.remove(&log.number);
        let (mut parts, mut runs) = old.map(|old| (old.parts, old.runs)).unwrap_or_default();
        let mut insert_at = runs.len();
        // A compaction replaces these offsets. A run that straddles either end is kept in part, and
        // `bytes: 0` flags it for copying.
        if let Some((from, to)) = log.cleared.take() {
            parts.retain(|part| !(from..=to).contains(&part.0));
            insert_at = runs.partition_point(|run| run.last < from);
            let cleared: Vec<Run> = runs
                .drain(insert_at..runs.partition_point(|it| it.first <= to))
                .collect();
            self.freed_bytes += cleared.iter().map(|run| run.len).sum::<u64>();
            if let Some(run) = cleared.last().filter(|run| run.last > to) {
                runs.insert(
                    insert_at,
                    Run {
                        first: to + 1,
                        bytes: 0,
                        ..*run
                    },
                );
            }
            if let Some(run) = cleared.first().filter(|run| run.first < from) {
                runs.insert(
                    insert_at,
                    Run {
                        last: from - 1,
                        bytes: 0,
                        ..*run
                    },
                );
                insert_at += 1;
            }
        }
        runs.splice(insert_at..insert_at, take(&mut log.runs));
        for part in take(&mut log.parts) {
            match parts.binary_search_by_key(&part.0, |it| it.0) {
                Ok(index) => parts[index] = part,
                Err(index) => parts.insert(index, part),
            }
        }
        let start = if log.deleted { i64::MAX } else { log.start };
        parts.drain(..parts.partition_point(|part| part.1 < start));
        let trimmed = runs.drain(..runs.partition_point(|run| run.last < start));
        self.freed_bytes += trimmed.map(|run| run.len).sum::<u64>();
        if !log.deleted {
            (log.parts, log.runs) = (parts, runs);
            self.logs.insert(log.number, log);
        }
    }

    /// The runs that contain the rows of a span: a range of offsets (`keys`) with a size limit.
    pub(super) fn select(&self, span: &RowSpan) -> Vec<Run> {
        let runs = self.logs.get(&span.log).map_or(&[][..], |log| &log.runs);
        let (from, mut bytes) = (*span.keys.start(), 0);
        let rest = runs[runs.partition_point(|run| run.last < from)..].iter();
        let wanted = rest.take_while(|run| {
            let is_wanted = run.first <= *span.keys.end() && bytes < span.max_bytes.max(1);
            bytes += if run.first >= from { run.bytes } else { 0 };
            is_wanted
        });
        wanted.copied().collect()
    }

    /// Due after many commits, or when it frees eight times its own size. A new owner's first
    /// checkpoint is due immediately, to delete the previous owner's garbage.
    pub(super) fn is_checkpoint_due(&self) -> bool {
        let (sequence, len) = self.last_checkpoint;
        self.sequence - sequence >= CHECKPOINT_COMMITS || self.freed_bytes >= 8 * len
    }

    /// The objects, in order, for which `predicate(live_bytes, length)` returns `true`.
    fn objects_where(&self, predicate: impl Fn(u64, u64) -> bool) -> Vec<ObjectId> {
        let runs = self.logs.values().flat_map(|log| &log.runs);
        let mut runs: Vec<(ObjectId, u64)> = runs.map(|run| (run.object, run.len)).collect();
        runs.sort_unstable();
        let mut runs = runs.into_iter().peekable();
        let found = self.objects.iter().filter(|(id, len)| {
            let mut live = 0;
            while let Some((object, bytes)) = runs.next_if(|run| run.0 <= **id) {
                live += if object == **id { bytes } else { 0 };
            }
            predicate(live, **len)
        });
        found.map(|(id, _)| *id).collect()
    }

    /// Selects the next segment's runs, oldest first: small runs, and runs that keep dead rows
    /// alive.
    pub(super) fn plan_segment(&mut self) -> Vec<RunGroup> {
        if self.uncopied_bytes < SEGMENT_BYTES && !self.is_checkpoint_due() {
            return Vec::new();
        }
        // Objects of which less than half is still in use.
        let sparse = self.objects_where(|live, len| live > 0 && 2 * live < len);
        let (is_sparse, mut to_copy) = (|id| sparse.binary_search(&id).is_ok(), Vec::new());
        for log in self.logs.values() {
            let mut indexes = 0..;
            for runs in log.runs.chunk_by(|a, b| is_small(a) && is_small(b)) {
                let merges =
                    runs.iter().filter(|it| !it.object.is_log_entry()).count() >= MERGE_MIN_RUNS;
                let runs = runs.iter().zip(&mut indexes).filter(|(run, _)| {
                    let is_uncopied = is_small(run) && run.object.is_log_entry();
                    merges || is_uncopied || run.bytes == 0 || is_sparse(run.object)
                });
                to_copy.extend(runs.map(|(run, index)| (log.number, index, *run)));
            }
        }
        to_copy.sort_by_key(|(_, _, run)| run.object);
        let (candidates, mut bytes) = (to_copy.len(), 0);
        to_copy.retain(|(_, _, run)| {
            bytes += run.len;
            bytes - run.len < SEGMENT_BYTES
        });
        // If some runs did not fit, the next segment is due immediately.
        self.uncopied_bytes = if to_copy.len() < candidates {
            SEGMENT_BYTES
        } else {
            0
        };
        to_copy.sort_by_key(|(log, index, _)| (*log, *index));
        // Group the runs that are adjacent in the same log.
        let groups = to_copy.chunk_by(|a, b| (a.0, a.1 + 1_usize) == (b.0, b.1));
        groups
            .map(|all| (all[0].0, all.iter().map(|it| it.2).collect()))
            .collect()
    }

    pub(super) fn has_more_to_copy(&self) -> bool {
        self.uncopied_bytes >= SEGMENT_BYTES
    }

    pub(super) fn start_of(&self, log: i64) -> i64 {
        self.logs.get(&log).map_or(i64::MAX, |log| log.start)
    }

    pub(super) fn next_id(&mut self) -> ObjectId {
        self.id_counter += 1;
        ObjectId(self.sequence, self.id_counter)
    }

    /// Call before storing a segment, so that it becomes garbage even if the outcome is unknown.
    pub(super) fn add_segment(&mut self, id: ObjectId, len: u64) {
        self.objects.insert(id, len);
    }

    /// Replaces runs with their copies, unless a trim or a compaction has changed them meanwhile.
    pub(super) fn relocate(&mut self, (log, old): &RunGroup, new: Vec<Run>) {
        let (Some(log), Some(first)) = (self.logs.get_mut(log), old.first()) else {
            return;
        };
        let at = log.runs.partition_point(|run| run.last < first.last);
        if log.runs[at..].starts_with(old) {
            log.runs.splice(at..at + old.len(), new);
            self.freed_bytes += old.iter().map(|run| run.len).sum::<u64>();
        }
    }

    /// The next checkpoint, and the bytes that were freed up to it.
    pub(super) fn checkpoint(&mut self) -> (ObjectId, Index, u64) {
        let (id, dead) = (self.next_id(), self.objects_where(|live, _| live == 0));
        for object in &dead {
            self.objects.remove(object);
        }
        self.garbage.add(dead, id);
        let index = Index {
            position: self.position,
            logs: self.logs.values().cloned().collect(),
            claims: self.claims.clone(),
            objects: self.objects.iter().map(|(id, len)| (*id, *len)).collect(),
        };
        (id, index, self.freed_bytes)
    }

    pub(super) fn record_checkpoint(&mut self, id: ObjectId, len: u64, freed: u64) {
        self.last_checkpoint = (id.0, len);
        self.freed_bytes -= freed;
        self.garbage.record_stored(id);
    }

    /// Whether a listed object is left over from an earlier owner or a delayed request.
    pub(super) fn is_orphan(&self, id: ObjectId) -> bool {
        let is_claim = id.is_log_entry() && self.claims.binary_search(&id.0).is_ok();
        !is_claim && !self.objects.contains_key(&id) && self.garbage.is_orphan(id)
    }
}
