//! Log compaction for the memory store, which filters a whole log in one step.

use super::MemoryStore;
use crate::record::batch::BatchHeader;
use crate::record::rebuild::filler;
use crate::store::{Left, Rewrite, Rewritten, StoreError};

impl MemoryStore {
    pub(super) fn sift(&self, rewrite: &Rewrite) -> Result<Rewritten, StoreError> {
        let mut shared = self.shared.lock();
        let id = rewrite.log;
        self.log(&shared, id)?;
        let log = shared.logs.get_mut(&id).ok_or(StoreError::NotFound)?;
        if log.epoch != Some(rewrite.epoch) {
            return Err(StoreError::Fenced);
        }
        if !rewrite.sieve.stands() {
            return Ok(Rewritten::default());
        }
        let bytes_before = log.bytes_below(rewrite.upto);
        let mut gone = None;
        for mut batch in std::mem::take(&mut log.batches) {
            if batch.last_offset >= rewrite.upto {
                log.batches.extend(gone.take());
                log.batches.push_back(batch);
                continue;
            }
            match rewrite.sieve.sift(&batch) {
                Left::Whole => {}
                Left::Batch(bytes) => batch.bytes = bytes,
                Left::Nothing => {
                    // If no batch survives after it, an empty batch must cover the last offset.
                    if let Ok(header) = BatchHeader::read(&batch.bytes) {
                        batch.bytes = filler(&header);
                    }
                    gone = Some(batch);
                    continue;
                }
            }
            gone = None;
            log.batches.push_back(batch);
        }
        log.batches.extend(gone);
        Ok(Rewritten {
            upto: rewrite.upto.min(log.bounds.borrow().end),
            unsifted_upto: None,
            bytes_before,
            bytes_after: log.bytes_below(rewrite.upto),
        })
    }
}
