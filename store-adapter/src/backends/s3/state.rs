//! The in-memory index of a shard (a set of logs with one owner) in S3. It does no I/O, and applies
//! only stored objects: commits, and the *claims* of new owners.
//!
//! It maps each log to *runs*, byte ranges of objects that hold consecutive batches (rows). It also
//! picks the runs to copy into a *segment* object, to save read requests and free old objects.
//!
//! A *checkpoint* stores the index (see `chain`), and a commit its own changes; both are an
//! [`Index`]. An
//! [`ObjectId`] is a sequence number and a counter. The counter is 0 for a claim or commit
//! (`is_log_entry`), and from 1 for a segment or checkpoint.

use std::collections::BTreeMap;
use std::mem::take;

use super::chain::{self, Link};
use super::format::{Index, Log, ObjectId, Position, Run, Summary};
use super::garbage::Garbage;
use crate::remote::{Extent, Logs, RowSpan};
use crate::store::BatchRange;

/// Smaller runs are copied into segments. Larger ones stay in their commit's object.
const SMALL_RUN_BYTES: u64 = 256 << 10;
/// Consecutive small runs are merged once this many of them are in segments.
const MERGE_MIN_RUNS: usize = 16;
const SEGMENT_BYTES: u64 = 16 << 20;
/// Commits between checkpoints, with a margin for those during a sweep: a takeover should replay
/// at most 256.
const CHECKPOINT_COMMITS: u64 = 200;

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
    /// Commit objects and segments.
    objects: BTreeMap<ObjectId, Usage>,
    /// The newest stored checkpoint and those that it builds on.
    pub(super) chain: Vec<Link>,
    /// The generation of the next checkpoint.
    generation: u32,
    /// The logs that were deleted since the last full checkpoint.
    deleted_logs: Vec<Log>,
    pub(super) garbage: Garbage,
    id_counter: u64,
    /// The sequence number and the length of the last checkpoint that this owner has stored.
    last_checkpoint: (u64, u64),
    /// Bytes of runs that were dropped since then.
    freed_bytes: u64,
    /// Bytes of small runs that are not yet copied into segments.
    uncopied_bytes: u64,
}

/// The length of an object's data, and of its runs that are in use.
#[derive(Debug)]
struct Usage {
    len: u64,
    live: u64,
}

/// A checkpoint that has yet to be stored.
pub(super) struct Draft {
    pub(super) id: ObjectId,
    chain: Vec<Link>,
    freed_bytes: u64,
}

/// Consecutive runs of a log, with the log's number.
pub(super) type RunGroup = (i64, Vec<Run>);

impl State {
    pub(super) fn from_chain(chain: Vec<(ObjectId, Index)>) -> Self {
        let (mut state, mut logs, mut objects) = (Self::default(), BTreeMap::new(), Vec::new());
        for (id, index) in chain {
            state.chain.push(Link::new(id, state.generation, &index));
            (state.position, state.sequence, state.claims) = (index.position, id.0, index.claims);
            objects.extend(
                index
                    .objects
                    .into_iter()
                    .map(|(id, len)| (id, Usage { len, live: 0 })),
            );
            for mut log in index.logs {
                log.set_generation(state.generation);
                if let Some(old) = logs.remove(&log.number) {
                    log.build_on(old);
                }
                if log.deleted {
                    state.deleted_logs.push(log);
                } else {
                    logs.insert(log.number, log);
                }
            }
            state.generation += 1;
        }
        state.objects = objects.into_iter().collect();
        for log in logs.values() {
            state.account(&[], &log.runs);
        }
        state.objects.retain(|_, usage| usage.live > 0);
        Self { logs, ..state }
    }

    /// Keeps track of which bytes of the objects are in use.
    fn account(&mut self, removed: &[Run], added: &[Run]) {
        for run in added {
            self.objects
                .entry(run.object)
                .and_modify(|it| it.live += run.len);
        }
        for run in removed {
            self.objects
                .entry(run.object)
                .and_modify(|it| it.live -= run.len);
            self.freed_bytes += run.len;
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
            self.add_object(ObjectId(self.sequence, 0), runs().map(|run| run.len).sum());
        }
        for change in index.logs {
            self.apply_log_change(change);
        }
        true
    }

    /// Merges a commit's change into a log's runs and its `parts`, the summaries of offset ranges.
    fn apply_log_change(&mut self, mut log: Log) {
        let old = self.logs.remove(&log.number);
        let (mut parts, mut runs) = old.map(|old| (old.parts, old.runs)).unwrap_or_default();
        let mut replaced = runs.len()..runs.len();
        // A compaction replaces these offsets. A run that straddles either end is kept in part, and
        // `bytes: 0` flags it for copying.
        if let Some((from, to)) = log.cleared.take() {
            parts.retain(|part| !(from..=to).contains(&part.range.base));
            replaced = runs.partition_point(|run| run.last < from)
                ..runs.partition_point(|it| it.first <= to);
            let cleared = &runs[replaced.clone()];
            if let Some(run) = cleared.last().filter(|run| run.last > to) {
                log.runs.push(Run {
                    first: to + 1,
                    bytes: 0,
                    ..*run
                });
            }
            if let Some(run) = cleared.first().filter(|run| run.first < from) {
                let summary = Summary {
                    last_epoch: None,
                    ..run.summary
                };
                log.runs.insert(
                    0,
                    Run {
                        last: from - 1,
                        bytes: 0,
                        summary,
                        ..*run
                    },
                );
            }
        }
        log.set_generation(self.generation);
        self.account(&runs[replaced.clone()], &log.runs);
        runs.splice(replaced, take(&mut log.runs));
        for part in take(&mut log.parts) {
            match parts.binary_search_by_key(&part.range.base, |it| it.range.base) {
                Ok(index) => parts[index] = part,
                Err(index) => parts.insert(index, part),
            }
        }
        let start = if log.deleted { i64::MAX } else { log.start };
        parts.drain(..parts.partition_point(|part| part.range.last < start));
        self.account(
            runs.drain(..runs.partition_point(|run| run.last < start))
                .as_slice(),
            &[],
        );
        if log.deleted {
            self.deleted_logs.push(log);
        } else {
            (log.parts, log.runs) = (parts, runs);
            self.logs.insert(log.number, log);
        }
    }

    /// A log's runs, from the one that contains an offset.
    pub(super) fn runs_from(&self, log: i64, from: i64) -> &[Run] {
        let runs = self.logs.get(&log).map_or(&[][..], |log| &log.runs);
        &runs[runs.partition_point(|run| run.last < from)..]
    }

    /// The whole runs that fit a span's limit, but at least one.
    pub(super) fn extent(&self, span: &RowSpan) -> Option<Extent> {
        let (first, rest) = self.runs_from(span.log, *span.keys.start()).split_first()?;
        let mut extent = Extent {
            last: first.last,
            bytes: first.len,
        };
        for run in rest {
            if run.first > *span.keys.end() || extent.bytes + run.len > span.max_bytes {
                break;
            }
            extent = Extent {
                last: run.last,
                bytes: extent.bytes + run.len,
            };
        }
        Some(extent)
    }

    /// One range for each run of a span that ends with a part. `None` if a size depends on a run
    /// that is partly compacted, and has yet to be copied.
    pub(super) fn ranges(&self, span: &RowSpan) -> Option<Vec<BatchRange>> {
        let (mut base, last) = span.keys.clone().into_inner();
        let parts = self.logs.get(&span.log).map_or(&[][..], |log| &log.parts);
        let parts = &parts[parts.partition_point(|it| it.range.last < last)..];
        let (mut runs, mut ranges) = (self.runs_from(span.log, base), Vec::new());
        while base <= last
            && let [run, later_runs @ ..] = runs
            && let [part, later_parts @ ..] = parts
        {
            let size = |run: &Run| Some(run.bytes).filter(|it| *it > 0);
            let mut bytes = size(run)?;
            if run.last > last {
                // What the later parts have beyond the later runs is the rest of this run.
                let in_parts: u64 = later_parts.iter().map(|it| it.range.bytes).sum();
                bytes = bytes.saturating_sub(
                    in_parts.saturating_sub(later_runs.iter().map(size).sum::<Option<_>>()?),
                );
            }
            let max_timestamp = run.summary.max_timestamp.min(part.range.max_timestamp);
            ranges.push(BatchRange {
                base,
                last: run.last.min(last),
                bytes,
                max_timestamp,
            });
            (base, runs) = (run.last + 1, later_runs);
        }
        Some(ranges)
    }

    /// The runs that contain the rows of a span: a range of offsets (`keys`) with a size limit.
    pub(super) fn select(&self, span: &RowSpan) -> Vec<Run> {
        let (from, mut bytes) = (*span.keys.start(), 0);
        let rest = self.runs_from(span.log, from).iter();
        let wanted = rest.take_while(|run| {
            let is_wanted = run.first <= *span.keys.end() && bytes < span.max_bytes.max(1);
            bytes += if run.first >= from { run.bytes } else { 0 }.max(1);
            is_wanted
        });
        wanted.copied().collect()
    }

    pub(super) fn checkpoint_len(&self) -> u64 {
        self.last_checkpoint.1
    }

    /// Due after many commits, or when it frees eight times its own size. A new owner's first
    /// checkpoint is due immediately, to delete the previous owner's garbage.
    pub(super) fn is_checkpoint_due(&self) -> bool {
        let (sequence, len) = self.last_checkpoint;
        self.sequence - sequence >= CHECKPOINT_COMMITS || self.freed_bytes >= 8 * len
    }

    /// The objects, in order, for which `predicate(live_bytes, length)` returns `true`.
    fn objects_where(&self, predicate: impl Fn(u64, u64) -> bool) -> Vec<ObjectId> {
        let found = self
            .objects
            .iter()
            .filter(|(_, usage)| predicate(usage.live, usage.len));
        found.map(|(id, _)| *id).collect()
    }

    /// Selects the next segment's runs: small runs, and runs that keep dead rows alive.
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
        // A checkpoint would have to list the many small runs of commits, so they come first.
        // Merges follow log by log, so that each is complete.
        to_copy.sort_by_key(|(log, _, run)| {
            (
                !is_small(run),
                (is_small(run) && !run.object.is_log_entry()).then_some(*log),
                run.object,
            )
        });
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
    pub(super) fn add_object(&mut self, id: ObjectId, len: u64) {
        self.objects.insert(id, Usage { len, live: 0 });
    }

    /// Replaces runs with their copies, unless a trim or a compaction has changed them meanwhile.
    pub(super) fn relocate(&mut self, (log, old): &RunGroup, mut new: Vec<Run>) {
        let (Some(log), Some(first)) = (self.logs.get_mut(log), old.first()) else {
            return;
        };
        let at = log.runs.partition_point(|run| run.last < first.last);
        if log.runs[at..].starts_with(old) {
            log.generation = self.generation;
            for run in &mut new {
                run.generation = self.generation;
            }
            log.runs.splice(at..at + old.len(), new.iter().copied());
            self.account(old, &new);
        }
    }

    /// The estimated size of a full checkpoint.
    pub(super) fn index_bytes(&self) -> u64 {
        chain::estimated_bytes(self.logs.values(), self.objects.len())
    }

    pub(super) fn checkpoint(&mut self, may_be_incremental: bool) -> (Draft, Index) {
        let (id, dead) = (self.next_id(), self.objects_where(|live, _| live == 0));
        for object in &dead {
            self.objects.remove(object);
        }
        self.garbage.add(dead, id);
        let (parents, tier) = chain::next(
            if may_be_incremental { &self.chain } else { &[] },
            self.index_bytes(),
        );
        let logs = match parents.last() {
            Some(parent) => {
                let logs = self.logs.values().chain(&self.deleted_logs);
                logs.filter(|it| it.generation > parent.generation)
                    .map(|it| it.increment(parent.generation))
                    .collect()
            }
            None => self.logs.values().cloned().collect(),
        };
        let objects = self
            .objects
            .range(parents.last().map(|it| it.id).unwrap_or_default()..);
        let index = Index {
            position: self.position,
            logs,
            claims: self.claims.clone(),
            objects: objects.map(|(id, usage)| (*id, usage.len)).collect(),
            parents: parents.iter().map(|it| it.id).collect(),
            tier,
        };
        let chain = [parents, &[Link::new(id, self.generation, &index)]].concat();
        self.generation += 1;
        (
            Draft {
                id,
                chain,
                freed_bytes: self.freed_bytes,
            },
            index,
        )
    }

    pub(super) fn record_checkpoint(&mut self, draft: Draft, len: u64) {
        self.last_checkpoint = (draft.id.0, len);
        self.freed_bytes -= draft.freed_bytes;
        self.garbage.record_stored(draft.id);
        self.deleted_logs
            .retain(|it| it.generation > draft.chain[0].generation);
        self.chain = draft.chain;
    }

    /// Whether a listed object is left over from an earlier owner or a delayed request.
    pub(super) fn is_orphan(&self, id: ObjectId) -> bool {
        let is_claim = id.is_log_entry() && self.claims.binary_search(&id.0).is_ok();
        !is_claim && !self.objects.contains_key(&id) && self.garbage.is_orphan(id)
    }
}
