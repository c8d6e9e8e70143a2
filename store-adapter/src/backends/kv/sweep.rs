//! Garbage collection for the kv store. Deleting a log or advancing its start offset (a trim)
//! commits only metadata. The batches' keys are removed afterwards, in small steps between group
//! commits, so that a large deletion does not stall appends.

use std::collections::BTreeSet;

use super::db::{Changes, Db};
use super::keys::{self, BatchMeta};
use super::state::Table;
use crate::ids::LogId;
use crate::store::StoreError;

/// Approximate number of keys removed per step.
const STEP_KEYS: usize = 512;

/// The logs that still have obsolete keys.
#[derive(Debug, Default)]
pub(super) struct Sweep {
    /// The creation sequence numbers of deleted logs, which prefix their batches' keys.
    pub(super) deleted: BTreeSet<u64>,
    /// Logs with batches below their log start offset.
    pub(super) trimmed: BTreeSet<LogId>,
}

impl Sweep {
    /// Whether nothing is left.
    pub(super) fn is_done(&self) -> bool {
        self.deleted.is_empty() && self.trimmed.is_empty()
    }

    /// Removes some keys. This need not be durable: recovery finds any keys that remain.
    pub(super) fn step(&mut self, db: &Db, table: &Table) -> Result<(), StoreError> {
        let mut changes = Changes::default();
        if let Some(log) = self.trimmed.first().copied() {
            let done = match table.get(&log) {
                Some(entry) => remove(db, entry.birth, entry.bounds.start, &mut changes)?,
                None => true,
            };
            if done {
                self.trimmed.remove(&log);
            }
        } else if let Some(birth) = self.deleted.first().copied()
            && remove(db, birth, i64::MAX, &mut changes)?
        {
            changes.remove(keys::deleted_key(birth));
            self.deleted.remove(&birth);
        }
        if changes.len() > 0 {
            db.apply(changes)?;
        }
        if self.is_done() {
            // sled can reuse the space only after the removals are flushed.
            db.flush()?;
        }
        Ok(())
    }
}

/// Plans one step's removal of batches that end before `start`. Returns whether it covers them all.
fn remove(db: &Db, birth: u64, start: i64, changes: &mut Changes) -> Result<bool, StoreError> {
    let mut done = true;
    let range = keys::batch_prefix(birth)..keys::batch_prefix(birth.saturating_add(1));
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
        changes.remove(key.to_vec());
        for piece in 0..meta.chunk_count() {
            changes.remove(keys::chunk_key(birth, base, piece));
        }
        Ok(true)
    })?;
    Ok(done)
}
