//! Decides whether a failed read of a journal file is retriable or means data loss. Consumers keep
//! retrying, so the log messages have a rate limit per file.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;

use crate::backends::journal::files::{JournalFiles, path};
use crate::backends::journal::format::file_header::FileId;
use crate::ids::ShardId;
use crate::runtime::{Clock, LogLimiter};
use crate::store::StoreError;
use crate::volume::VolumeError;
use crate::volume::owned::Claim;

/// Maximum number of files whose rate limit is tracked.
const FILES_MAX: usize = 1000;

/// State for classifying and logging failed reads.
#[derive(Debug)]
pub(crate) struct ReadFailures {
    clock: Arc<dyn Clock>,
    /// This broker's ownership token for each shard (one journal) that it opened. After a takeover,
    /// a missing file is no error: the new owner may have deleted it.
    claims: Mutex<BTreeMap<ShardId, Arc<Claim>>>,
    log_limiters: Mutex<BTreeMap<FileId, LogLimiter>>,
}

impl ReadFailures {
    /// Creates the state with no claims or failures.
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            clock,
            claims: Mutex::default(),
            log_limiters: Mutex::default(),
        }
    }

    /// Records the claim under which a shard was opened.
    pub(crate) fn set_claim(&self, shard: ShardId, claim: Arc<Claim>) {
        self.claims.lock().insert(shard, claim);
    }

    /// Whether the claim is confirmed to be still valid.
    async fn owns(&self, shard: ShardId) -> bool {
        let claim = self.claims.lock().get(&shard).cloned();
        match claim {
            Some(claim) => claim.check().await.is_ok(),
            None => false,
        }
    }

    /// Whether to log a failed read of `file` now. Each file is logged at most once a minute.
    fn should_log(&self, file: FileId) -> bool {
        let mut limiters = self.log_limiters.lock();
        if limiters.len() >= FILES_MAX {
            limiters.clear();
        }
        limiters
            .entry(file)
            .or_default()
            .is_due(self.clock.monotonic())
    }
}

/// Converts a failed read to a store error, which is retriable unless a required file is missing.
/// Unused files are unregistered before deletion, so a missing file that is still registered in a
/// shard that this broker owns means corruption.
pub(crate) async fn read_error(
    files: &JournalFiles,
    file: FileId,
    error: &VolumeError,
) -> StoreError {
    let unavailable = StoreError::Unavailable(error.to_string());
    files.drop_handle(file);
    let Some(failures) = &files.failures else {
        return unavailable;
    };
    let missing = error.is_not_found();
    if missing && !(files.has(file) && failures.owns(file.shard).await) {
        return unavailable;
    }
    let counters = files.counters();
    counters.failed_reads.fetch_add(1, Ordering::Relaxed);
    if failures.should_log(file) {
        tracing::error!(path = %path(file), %error, "failed to read a journal file");
    }
    if !missing {
        return unavailable;
    }
    files.mark_corrupt(file);
    StoreError::Corrupt {
        path: path(file).to_string(),
        why: "this journal file is missing".to_owned(),
    }
}
