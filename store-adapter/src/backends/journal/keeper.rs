//! A shard's housekeeping task, for work that must not delay acknowledgements: syncing footers,
//! deleting unused files and checkpointing the local index.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::mpsc;

use super::file::FileId;
use super::files::{Files, path};
use super::index::{Changes, Checkpointer, IndexChange, IndexStore, forget_file};
use crate::ids::ShardId;
use crate::runtime::Clock;
use crate::volume::{VolumeError, VolumeFile};

/// Capacity of the job queue. The writer waits when it is full.
pub(crate) const JOBS_MAX: usize = 64;
/// Delay before failed deletions are retried.
const RETRY: Duration = Duration::from_secs(5);

/// A job for the background task.
#[derive(Debug)]
pub(crate) enum Job {
    /// fdatasync a file whose footer was written.
    Sync(Arc<dyn VolumeFile>),
    /// Delete an unreferenced file, after syncing the other file if one is given.
    Remove(FileId, Option<Arc<dyn VolumeFile>>),
    /// Write a checkpoint of the local index.
    Checkpoint(Changes),
}

/// An unreferenced file that is waiting to be deleted.
#[derive(Debug)]
struct Needless {
    id: FileId,
    /// Synced before the deletion, so that the change that freed this file is durable (`INV-S5`).
    behind: Option<Arc<dyn VolumeFile>>,
    /// The bytes that the deletion frees; set once the file is unregistered from [`Files`].
    freed: Option<u64>,
    /// Whether a failed deletion has been logged.
    told: bool,
}

/// Runs jobs in order until the channel closes. Sets `all` when the next index checkpoint must
/// include every log.
pub(crate) async fn run(
    files: Arc<Files>,
    clock: Arc<dyn Clock>,
    shard: ShardId,
    all: Arc<AtomicBool>,
    mut jobs: mpsc::Receiver<Job>,
) {
    let index = Arc::clone(files.local());
    let mut checkpointer = Checkpointer::new(shard);
    let mut stay = Vec::new();
    let mut retry = None;
    loop {
        let job = tokio::select! {
            biased;
            job = jobs.recv() => job,
            () = async { retry.get_or_insert_with(|| clock.sleep(RETRY)).await },
                if !stay.is_empty() =>
            {
                retry = None;
                stay = remove_all(&files, stay).await;
                continue;
            }
        };
        let Some(job) = job else { return };
        match job {
            Job::Sync(file) => {
                if let Err(error) = file.sync_data().await {
                    // The data is already durable; without a footer, recovery scans the file.
                    tracing::warn!(%error, "failed to sync a journal file footer");
                }
            }
            Job::Remove(id, behind) => {
                stay.push(Needless {
                    id,
                    behind,
                    freed: None,
                    told: false,
                });
                stay = remove_all(&files, stay).await;
            }
            Job::Checkpoint(changes) => {
                if let Err(error) = checkpointer.write(&*index, changes) {
                    tracing::warn!(
                        %error,
                        "failed to update the index; the next recovery will replay more of the \
                         journal"
                    );
                }
                all.store(checkpointer.needs_all(), Ordering::SeqCst);
            }
        }
    }
}

/// Deletes the files, and returns those whose deletion failed.
async fn remove_all(files: &Files, needless: Vec<Needless>) -> Vec<Needless> {
    let mut stay = Vec::new();
    for mut one in needless {
        if let Err(error) = one.remove(files).await {
            if !std::mem::replace(&mut one.told, true) {
                let path = path(one.id);
                tracing::warn!(
                    %path,
                    %error,
                    "failed to remove an unused journal file; will retry"
                );
            }
            stay.push(one);
        }
    }
    stay
}

impl Needless {
    /// Deletes the file. If a rewrite is replacing it, the rewriter requests the deletion again.
    async fn remove(&mut self, files: &Files) -> Result<(), VolumeError> {
        if let Some(behind) = &self.behind {
            behind.sync_data().await?;
            self.behind = None;
        }
        let freed = match self.freed {
            Some(freed) => freed,
            None => match files.forget(self.id) {
                Some(freed) => *self.freed.insert(freed),
                None => return Ok(()),
            },
        };
        match files.volume().remove(&path(self.id)).await {
            Err(error) if !error.is_not_found() => return Err(error),
            _ => {}
        }
        let counters = files.counters();
        counters.unlinked(path(self.id).as_str());
        counters.freed_bytes.fetch_add(freed, Ordering::Relaxed);
        apply(&**files.local(), &[forget_file(self.id)]);
        Ok(())
    }
}

/// Updates the local index. A failure only slows the next recovery, so it is just logged.
pub(crate) fn apply(index: &dyn IndexStore, changes: &[IndexChange]) {
    if let Err(error) = index.apply(changes) {
        tracing::warn!(
            %error,
            "failed to update the index; the next recovery will replay more of the journal"
        );
    }
}
