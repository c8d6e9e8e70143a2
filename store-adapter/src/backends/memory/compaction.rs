//! Log compaction for the memory store, which filters a whole log in one step.

use super::MemoryStore;
use crate::record::batch::BatchHeader;
use crate::record::rebuild::filler;
use crate::store::{Retained, Rewrite, RewriteReport, StoreError};

impl MemoryStore {
    pub(super) fn compact(&self, rewrite: &Rewrite) -> Result<RewriteReport, StoreError> {
        let mut shared = self.shared.lock();
        let id = rewrite.log;
        // Fails unless this handle still owns the log.
        self.log(&shared, id)?;
        let log = shared.logs.get_mut(&id).ok_or(StoreError::NotFound)?;
        if log.epoch != Some(rewrite.epoch) {
            return Err(StoreError::Fenced);
        }
        // `sieve` is the compaction filter: `stands` returns whether to continue, and `sift`
        // returns how much of a batch to keep.
        if !rewrite.sieve.stands() {
            return Ok(RewriteReport::default());
        }
        let bytes_before = log.bytes_below(rewrite.upto);
        let mut last_removed = None;
        for mut batch in std::mem::take(&mut log.batches) {
            if batch.last_offset >= rewrite.upto {
                log.batches.extend(last_removed.take());
                log.batches.push_back(batch);
                continue;
            }
            match rewrite.sieve.sift(&batch) {
                Retained::Whole => {}
                Retained::Batch(bytes) => batch.bytes = bytes,
                Retained::Nothing => {
                    // If no batch survives after it, an empty batch must cover the last offset.
                    if let Ok(header) = BatchHeader::read(&batch.bytes) {
                        batch.bytes = filler(&header);
                    }
                    last_removed = Some(batch);
                    continue;
                }
            }
            last_removed = None;
            log.batches.push_back(batch);
        }
        log.batches.extend(last_removed);
        Ok(RewriteReport {
            upto: rewrite.upto.min(log.bounds.borrow().end),
            // No corrupt data was skipped.
            unsifted_upto: None,
            bytes_before,
            bytes_after: log.bytes_below(rewrite.upto),
        })
    }
}
