//! Tracks the journal files that space reclamation skips: corrupt files permanently, and files
//! whose rewrite keeps failing for a backoff period. Each failed attempt wastes I/O and delays
//! other files.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::backends::journal::format::file_header::FileId;

/// Backoff after a file's second failure. It doubles with each further one, up to `BACKOFF_MAX`.
const BACKOFF_MIN: Duration = Duration::from_secs(5);
const BACKOFF_MAX: Duration = Duration::from_mins(5);

/// The files of one journal that are corrupt or in backoff.
#[derive(Debug, Default)]
pub(super) struct SkippedFiles {
    corrupt: BTreeSet<FileId>,
    /// The backoff to apply after each file's next failure.
    backoffs: BTreeMap<FileId, Duration>,
    /// When each current backoff ends, on the monotonic clock.
    retry_at: BTreeMap<FileId, Duration>,
}

impl SkippedFiles {
    pub(super) fn mark_corrupt(&mut self, id: FileId) {
        self.corrupt.insert(id);
    }

    pub(super) fn is_corrupt(&self, id: FileId) -> bool {
        self.corrupt.contains(&id)
    }

    pub(super) fn back_off(&mut self, id: FileId, now: Duration) {
        let wait = self.backoffs.entry(id).or_default();
        self.retry_at.insert(id, now.saturating_add(*wait));
        *wait = (*wait * 2).clamp(BACKOFF_MIN, BACKOFF_MAX);
    }

    /// Clears expired backoffs and forgets deleted files. Returns whether any backoff remains.
    pub(super) fn expire(&mut self, now: Duration, exists: impl Fn(FileId) -> bool) -> bool {
        self.backoffs.retain(|id, _| exists(*id));
        self.retry_at.retain(|_, retry_at| *retry_at > now);
        !self.retry_at.is_empty()
    }

    pub(super) fn has(&self, id: FileId) -> bool {
        self.is_corrupt(id) || self.retry_at.contains_key(&id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{OwnerEpoch, ShardId};

    #[test]
    fn repeated_failures_back_off_exponentially() {
        let id = FileId {
            shard: ShardId(0),
            epoch: OwnerEpoch::single(1),
            seq: 0,
        };
        let (mut skipped, mut tried) = (SkippedFiles::default(), Vec::new());
        for second in 0..1_000 {
            let now = Duration::from_secs(second);
            let in_backoff = skipped.expire(now, |_| true);
            assert_eq!(in_backoff, skipped.has(id));
            if !in_backoff {
                tried.push(second);
                skipped.back_off(id, now);
            }
        }
        assert_eq!(tried, [0, 1, 6, 16, 36, 76, 156, 316, 616, 916]);
    }
}
