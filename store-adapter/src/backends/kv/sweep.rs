//! Garbage collection for the kv store. Deleting a log or advancing its start offset (a trim)
//! commits only metadata. The batches' keys are removed afterwards, in small steps between group
//! commits, so that a large deletion does not stall appends.

use std::collections::BTreeSet;

use super::db::{Changes, Db};
use super::keys::{self, BatchMeta};
use super::state::LogTable;
use crate::ids::LogId;
use crate::store::StoreError;

/// Approximate number of keys removed per step.
const STEP_KEYS: usize = 512;

/// The logs that still have obsolete keys.
#[derive(Debug, Default)]
pub(super) struct Sweep {
    /// The creation sequence numbers of deleted logs, which prefix their batches' keys.
    pub(super) deleted_logs: BTreeSet<u64>,
    /// Logs with batches below their log start offset.
    pub(super) trimmed_logs: BTreeSet<LogId>,
}

impl Sweep {
    /// Whether nothing is left.
    pub(super) fn is_done(&self) -> bool {
        self.deleted_logs.is_empty() && self.trimmed_logs.is_empty()
    }

    /// Removes some keys. This need not be durable: recovery finds any keys that remain.
    pub(super) fn step(&mut self, db: &Db, table: &LogTable) -> Result<(), StoreError> {
        let mut changes = Changes::default();
        if let Some(log) = self.trimmed_logs.first().copied() {
            let done = match table.get(&log) {
                Some(entry) => remove(db, entry.creation_seq, entry.bounds.start, &mut changes)?,
                None => true,
            };
            if done {
                self.trimmed_logs.remove(&log);
            }
        } else if let Some(creation_seq) = self.deleted_logs.first().copied()
            && remove(db, creation_seq, i64::MAX, &mut changes)?
        {
            // Every batch is gone, so the record of the log's deletion can go too.
            changes.remove(keys::deleted_key(creation_seq));
            self.deleted_logs.remove(&creation_seq);
        }
        if changes.len() > 0 {
            db.apply(changes)?;
        }
        Ok(())
    }
}

/// Plans one step's removal of batches that end before `start`. Returns whether it covers them all.
fn remove(
    db: &Db,
    creation_seq: u64,
    start: i64,
    changes: &mut Changes,
) -> Result<bool, StoreError> {
    let mut done = true;
    let range =
        keys::batch_prefix(creation_seq)..keys::batch_prefix(creation_seq.saturating_add(1));
    db.scan(range, |key, value| {
        let batch = keys::parse_batch_key(key).zip(BatchMeta::decode(key, value));
        let ((_, base), meta) =
            batch.ok_or_else(|| db.corruption("corrupt batch entry".to_owned()))?;
        if meta.last >= start {
            return Ok(false);
        }
        if changes.len() >= STEP_KEYS {
            done = false;
            return Ok(false);
        }
        // The batch's bytes are stored in chunks, each under its own key.
        changes.remove(key.to_vec());
        for chunk in 0..meta.chunk_count() {
            changes.remove(keys::chunk_key(creation_seq, base, chunk));
        }
        Ok(true)
    })?;
    Ok(done)
}
