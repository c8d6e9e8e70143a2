//! The journal writer's last step of a group commit: makes it visible to readers, acknowledges its
//! commands, and deletes the files that it made obsolete.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::group_commit::{CommitPlan, EncodedCommit, PendingReply};
use super::housekeeping::Job;
use super::writer::Writer;
use crate::backends::embedded::queue::respond;
use crate::backends::journal::catalogue::{LogEntry, to_stored_entry};
use crate::backends::journal::format::file_header::FileId;
use crate::backends::journal::recovery::local_index::Changes;
use crate::backends::journal::shard::Log;
use crate::ids::LogId;
use crate::store::{LogState, StoreError};

/// Maximum bytes written between checkpoints of the broker's local index, which shorten recovery.
const CHECKPOINT_BYTES: u64 = 16 << 20;

impl Writer {
    /// Applies `plan` to the writer's catalogue of logs and to the readers' view of them. `encoded`
    /// is `None` if nothing had to be written.
    pub(super) async fn publish(&mut self, mut plan: CommitPlan, encoded: Option<EncodedCommit>) {
        let mut unused_files = Vec::new();
        let mut has_garbage = false;
        let changes = std::mem::take(&mut plan.staged).into_changes();
        for (id, change) in &changes {
            let was_deleted = match (self.catalogue.get(id), change) {
                // A different creation position means that the log was deleted and created again.
                (Some(before), Some(after)) => before.create_lsn != after.create_lsn,
                (before, _) => before.is_some(),
            };
            if was_deleted {
                unused_files.extend(self.remove_log(*id));
                has_garbage = true;
            }
            if let Some(entry) = change
                && !self.logs.contains_key(id)
            {
                let log = Arc::new(Log::new(*id, entry, &self.shard));
                self.logs.insert(*id, Arc::clone(&log));
                self.deps.registry.insert([log]);
            }
        }
        // Index the batches before the end offsets advance, so that readers can find them.
        if let Some(encoded) = encoded {
            self.index_commit(&encoded, &changes);
            for (frame, batch) in plan.batches() {
                if let Some(log) = self.logs.get(&frame.log) {
                    self.deps.files.tails.add(log, frame, batch);
                }
            }
            self.active.position += encoded.len;
            let written = self.active.written();
            self.reclaim.active_bytes.store(written, Ordering::Relaxed);
            self.active.commit_ref = encoded.commit_ref;
            self.dirty_bytes += encoded.len;
        }
        self.dirty_logs.extend(changes.keys());
        for (id, change) in changes {
            let Some(entry) = change else { continue };
            if let Some(log) = self.logs.get(&id) {
                let before = *log.bounds.borrow();
                log.bounds.send_if_modified(|bounds| {
                    std::mem::replace(bounds, entry.bounds) != entry.bounds
                });
                if before.start != entry.bounds.start {
                    has_garbage = true;
                    let files = log.index.write().drop_below(entry.bounds.start);
                    unused_files.extend(release_files(&mut self.refs, files));
                }
            }
            self.catalogue.insert(id, entry);
        }
        // In reverse order, so that a caller who awaits several commits in order wakes only once.
        for pending in plan.replies.into_iter().rev() {
            match pending {
                PendingReply::Done(reply) => respond(reply, Ok(())),
                PendingReply::Acquired(log, reply) => respond(reply, self.state(log)),
            }
        }
        if has_garbage {
            self.reclaim.wake.notify_one();
        }
        self.remove_files(unused_files).await;
        if self.dirty_bytes >= CHECKPOINT_BYTES.min(self.deps.config.segment_bytes / 4) {
            self.checkpoint();
        }
    }

    /// Requests an index checkpoint of the changed logs, unless the housekeeping queue is full.
    fn checkpoint(&mut self) {
        let Ok(permit) = self.deps.housekeeping.try_reserve() else {
            return;
        };
        let has_all_logs = self.deps.needs_all_logs.load(Ordering::SeqCst);
        if has_all_logs {
            self.dirty_logs.extend(self.catalogue.keys());
        }
        let dirty = std::mem::take(&mut self.dirty_logs);
        self.dirty_bytes = 0;
        let logs = dirty.into_iter().map(|id| {
            let change = self.catalogue.get(&id).zip(self.logs.get(&id));
            // The log's metadata and its byte ranges in the active file; `None` if it was deleted.
            let change = change.map(|(entry, log)| {
                let extents = log.index.read().active.clone();
                (to_stored_entry(id, entry), extents)
            });
            (id, change)
        });
        permit.send(Job::Checkpoint(Changes {
            file: self.active.id,
            commit_ref: self.active.commit_ref,
            logs: logs.collect(),
            has_all_logs,
        }));
    }

    fn state(&self, log: LogId) -> Result<LogState, StoreError> {
        let entry = self.catalogue.get(&log).ok_or(StoreError::NotFound)?;
        Ok(LogState {
            bounds: entry.bounds,
            last_epoch: entry.last_epoch,
        })
    }

    /// Removes a deleted log. Returns the files that are no longer referenced.
    fn remove_log(&mut self, id: LogId) -> Vec<FileId> {
        self.catalogue.remove(&id);
        let Some(log) = self.logs.remove(&id) else {
            return Vec::new();
        };
        self.deps.registry.remove(id, self.shard.id);
        let files = log.index.read().segments.iter().map(|s| s.file).collect();
        release_files(&mut self.refs, files)
    }

    /// Adds the position of each appended batch to its log's index.
    fn index_commit(&self, commit: &EncodedCommit, changes: &BTreeMap<LogId, Option<LogEntry>>) {
        let active = &self.active;
        for run in commit.appends.chunk_by(|a, b| a.0.log == b.0.log) {
            let Some((first, _)) = run.first() else {
                continue;
            };
            let (Some(log), Some(Some(entry))) =
                (self.logs.get(&first.log), changes.get(&first.log))
            else {
                continue;
            };
            let mut index = log.index.write();
            for (frame, position) in run {
                // An earlier batch belongs to a deleted log with the same ID.
                if active.first_lsn.saturating_add(*position) > entry.create_lsn {
                    index.add(active.id, frame, *position);
                }
            }
        }
        // Batches that were just written can be sent to consumers without a CRC check (INV-S4).
        let now = self.deps.env.clock.monotonic();
        self.deps
            .files
            .mark_written(active.id, &commit.appends, now);
    }
}

/// Decrements the reference count of each of `files`. Returns those that reach zero.
pub(crate) fn release_files(refs: &mut BTreeMap<FileId, usize>, files: Vec<FileId>) -> Vec<FileId> {
    let mut unused_files = Vec::new();
    for file in files {
        if let Some(count) = refs.get_mut(&file) {
            *count = count.saturating_sub(1);
            if *count == 0 {
                refs.remove(&file);
                unused_files.push(file);
            }
        }
    }
    unused_files
}
