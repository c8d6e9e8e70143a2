//! A journal's background task, for work that must not delay acknowledgements: syncing footers (the
//! indexes of closed files), deleting unused files, and checkpointing the broker's local index,
//! which shortens recovery.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::mpsc;

use crate::backends::journal::files::{JournalFiles, path};
use crate::backends::journal::format::file_header::FileId;
use crate::backends::journal::reclaim::free::{self, Freeing};
use crate::backends::journal::recovery::local_index::{
    Changes, Checkpointer, IndexChange, IndexStore, remove_file_index,
};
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
    /// Free a file that was durably replaced.
    Free(Arc<dyn VolumeFile>),
    /// Write a checkpoint of the local index.
    Checkpoint(Changes),
}

/// An unreferenced file that is waiting to be deleted.
#[derive(Debug)]
struct PendingDelete {
    id: FileId,
    /// Synced before the deletion, so that the change that freed this file is durable (`INV-S5`).
    sync_first: Option<Arc<dyn VolumeFile>>,
    /// The bytes that the deletion frees; set once the file is unregistered from [`JournalFiles`].
    freed_bytes: Option<u64>,
    /// Whether a failed deletion has been logged.
    logged: bool,
}

/// Runs jobs until the channel closes. Deletions wait for the other jobs, so that the queue never
/// holds up the writer. Sets `needs_all_logs` when the next index checkpoint cannot be incremental.
pub(crate) async fn run(
    files: Arc<JournalFiles>,
    clock: Arc<dyn Clock>,
    shard: ShardId,
    needs_all_logs: Arc<AtomicBool>,
    mut jobs: mpsc::Receiver<Job>,
) {
    let index = Arc::clone(files.local_index());
    let mut checkpointer = Checkpointer::new(shard);
    let mut deletions = Deletions::default();
    let mut retry = None;
    loop {
        let job = tokio::select! {
            biased;
            job = jobs.recv() => job,
            () = async { retry.get_or_insert_with(|| clock.sleep(RETRY)).await },
                if !deletions.failed.is_empty() =>
            {
                retry = None;
                deletions.waiting.extend(deletions.failed.drain(..));
                continue;
            }
            () = async {}, if !deletions.waiting.is_empty() || !deletions.freeing.is_empty() => {
                deletions.step(&files, &clock).await;
                continue;
            }
        };
        let Some(job) = job else {
            while !deletions.waiting.is_empty() {
                deletions.step(&files, &clock).await;
            }
            return;
        };
        match job {
            Job::Sync(file) => {
                if let Err(error) = file.sync_data().await {
                    // The data is already durable; without a footer, recovery scans the file.
                    tracing::warn!(%error, "failed to sync a journal file footer");
                }
            }
            Job::Remove(id, sync_first) => {
                deletions.waiting.extend(deletions.failed.drain(..));
                deletions.waiting.push_back(PendingDelete {
                    id,
                    sync_first,
                    freed_bytes: None,
                    logged: false,
                });
            }
            Job::Free(file) => deletions.freeing.push(file),
            Job::Checkpoint(changes) => {
                if let Err(error) = checkpointer.write(&*index, changes) {
                    tracing::warn!(
                        %error,
                        "failed to update the index; the next recovery will replay more of the \
                         journal"
                    );
                }
                needs_all_logs.store(checkpointer.needs_all_logs(), Ordering::SeqCst);
            }
        }
    }
}

#[derive(Debug, Default)]
struct Deletions {
    waiting: VecDeque<PendingDelete>,
    failed: Vec<PendingDelete>,
    freeing: Freeing,
}

impl Deletions {
    /// Unlinks a file, or frees a part of one.
    async fn step(&mut self, files: &JournalFiles, clock: &Arc<dyn Clock>) {
        if self.waiting.is_empty() || self.freeing.is_behind() {
            self.freeing.step(files, clock).await;
        } else if let Some(mut delete) = self.waiting.pop_front()
            && let Err(error) = delete.remove(files, &mut self.freeing).await
        {
            if !std::mem::replace(&mut delete.logged, true) {
                let path = path(delete.id);
                tracing::warn!(
                    %path, %error,
                    "failed to remove an unused journal file; will retry"
                );
            }
            self.failed.push(delete);
        }
    }
}

impl PendingDelete {
    /// Deletes the file. If a rewrite is replacing it, the rewriter requests the deletion again.
    async fn remove(
        &mut self,
        files: &JournalFiles,
        freeing: &mut Freeing,
    ) -> Result<(), VolumeError> {
        if let Some(sync_first) = &self.sync_first {
            sync_first.sync_data().await?;
            self.sync_first = None;
        }
        let len = files.closed_len(self.id);
        let freed_bytes = match self.freed_bytes {
            Some(freed_bytes) => freed_bytes,
            None => match files.unregister(self.id) {
                Some(freed_bytes) => *self.freed_bytes.insert(freed_bytes),
                None => return Ok(()),
            },
        };
        let held = free::hold(files, self.id, len).await;
        match files.volume().remove(&path(self.id)).await {
            Err(error) if !error.is_not_found() => return Err(error),
            _ => {}
        }
        if let Some(file) = held
            && files
                .volume()
                .sync_dir(&path(self.id).parent())
                .await
                .is_ok()
        {
            freeing.push(file);
        }
        let counters = files.counters();
        counters.clear_corrupt(path(self.id).as_str());
        counters
            .freed_bytes
            .fetch_add(freed_bytes, Ordering::Relaxed);
        update_local_index(&**files.local_index(), &[remove_file_index(self.id)]);
        Ok(())
    }
}

/// Updates the local index. A failure only slows the next recovery, so it is just logged.
pub(crate) fn update_local_index(index: &dyn IndexStore, changes: &[IndexChange]) {
    if let Err(error) = index.apply(changes) {
        tracing::warn!(
            %error,
            "failed to update the index; the next recovery will replay more of the journal"
        );
    }
}
