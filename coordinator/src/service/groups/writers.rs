//! The I/O tasks that read and write group files, each of which holds a group's offsets and
//! members.
//!
//! A group is queued at most once, so its file has one writer at a time. All changes prepared
//! during a write share the next one. Different groups are written concurrently, by a pool of tasks
//! that grows on demand and never shrinks.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use store_adapter::runtime::{BoxFuture, Env};
use tokio::sync::{Notify, Semaphore};

use super::files::{GroupFileError, GroupFiles};
use super::offset_state::Work;
use super::{CellState, GroupCell, Groups, Route};
use crate::machine::group::offsets::Image;
use crate::volume::format::{GroupOffsetsFile, PreservedFields};

/// Maximum concurrent reads and writes. Concurrent writes share file system journal commits, but
/// with more writers each write would batch fewer changes.
const WRITERS_MAX: usize = 16;

/// Counters of group file writes.
#[derive(Debug, Default)]
pub struct OffsetCounters {
    /// Files replaced. Each costs one file sync; concurrent writes share a directory sync.
    pub writes: AtomicU64,
    /// Writes that failed or whose outcome is unknown.
    pub failed_writes: AtomicU64,
}

/// The retry time and the group ID.
type Retry = (Duration, Arc<str>);

/// A FIFO queue of groups that need file I/O. It is bounded by the number of groups.
#[derive(Debug)]
pub(super) struct WriteQueue {
    groups: Mutex<VecDeque<Arc<GroupCell>>>,
    /// One permit per queued group.
    ready: Semaphore,
    /// The number of writer tasks.
    writers: AtomicUsize,
    /// The number of idle writer tasks.
    free: AtomicUsize,
    /// Groups whose file could not be read or written, ordered by retry time.
    failed: Mutex<BTreeMap<Retry, Arc<GroupCell>>>,
    /// Notified when a retry is scheduled.
    pub(super) retry_scheduled: Notify,
}

impl WriteQueue {
    pub(super) fn new() -> Self {
        Self {
            groups: Mutex::default(),
            ready: Semaphore::new(0),
            writers: AtomicUsize::new(0),
            free: AtomicUsize::new(0),
            failed: Mutex::default(),
            retry_scheduled: Notify::new(),
        }
    }

    pub(super) fn push(&self, group: Arc<GroupCell>) {
        self.groups.lock().push_back(group);
        self.ready.add_permits(1);
    }

    /// Schedules a retry of the group at `until`.
    fn schedule_retry(&self, group: Arc<GroupCell>, until: Duration) {
        let key = (until, Arc::clone(group.id()));
        self.failed.lock().insert(key, group);
        self.retry_scheduled.notify_one();
    }

    /// Queues the retries that are due at `now`, and returns the time of the next one.
    pub(super) fn retry(&self, now: Duration) -> Option<Duration> {
        loop {
            let (_, group) = {
                let mut failed = self.failed.lock();
                let ((at, _), _) = failed.first_key_value()?;
                if *at > now {
                    return Some(*at);
                }
                failed.pop_first()?
            };
            self.push(group);
        }
    }

    /// Stops the writers once they finish their current work.
    pub(super) fn close(&self) {
        self.ready.close();
    }

    pub(super) fn is_closed(&self) -> bool {
        self.ready.is_closed()
    }

    /// The next group; `None` when the queue was closed.
    async fn next(&self) -> Option<Arc<GroupCell>> {
        let permit = self.ready.acquire().await.ok()?;
        permit.forget();
        self.groups.lock().pop_front()
    }

    /// Registers a new idle writer. Returns false at `WRITERS_MAX`.
    fn add_writer(&self) -> bool {
        let one_more = |writers| (writers < WRITERS_MAX).then_some(writers + 1);
        let (set, fetch) = (Ordering::Relaxed, Ordering::Relaxed);
        let added = self.writers.fetch_update(set, fetch, one_more).is_ok();
        self.free.fetch_add(usize::from(added), Ordering::Relaxed);
        added
    }
}

/// One I/O task of the writer pool.
#[derive(Debug, Clone)]
pub(super) struct Writer {
    pub(super) env: Env,
    pub(super) groups: Groups,
    pub(super) files: Arc<dyn GroupFiles>,
    pub(super) queue: Arc<WriteQueue>,
    pub(super) counters: Arc<OffsetCounters>,
}

/// The outcome of one read, write or removal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum IoOutcome {
    /// Finished; check the group for more work.
    Finished,
    /// Failed; retry after a backoff.
    Retry,
    /// Another process has taken over the group's slot (hash bucket), and so all groups in it.
    SlotLost,
}

impl Writer {
    /// Starts another writer, unless the pool is full.
    pub(super) fn start(&self) {
        if self.queue.add_writer() {
            let task = self.clone().run();
            drop(self.env.runtime.spawn_io("group-offsets", task));
        }
    }

    /// Runs until the queue is closed. The last idle writer starts another when it takes a group.
    fn run(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            while let Some(group) = self.queue.next().await {
                if self.queue.free.fetch_sub(1, Ordering::Relaxed) == 1 {
                    self.start();
                }
                self.serve(group).await;
                self.queue.free.fetch_add(1, Ordering::Relaxed);
            }
        })
    }

    /// Runs one file operation for a group, and requeues the group if it has more.
    async fn serve(&self, cell: Arc<GroupCell>) {
        let _io_guard = self.groups.shared.slots.io_guard();
        let Route::Here { slot, .. } = self.groups.route(cell.id()) else {
            self.groups.unload_moved_group(&cell);
            return;
        };
        let work = |state: &mut CellState| (!state.unloaded).then(|| state.offsets.next_work())?;
        let Some(work) = work(&mut cell.lock()) else {
            return;
        };
        let done = match work {
            Work::Read => self.read(&cell, slot).await,
            Work::Write(image, kept) => self.write(&cell, slot, &image, &kept).await,
            Work::Remove => self.remove(&cell, slot).await,
        };
        match done {
            IoOutcome::Finished => {
                if cell.lock().offsets.next_work().is_some() {
                    self.queue.push(cell);
                } else {
                    self.groups.unload_if_missing(cell.id());
                }
            }
            IoOutcome::Retry => {
                let wait = cell.lock().offsets.failed();
                self.queue
                    .schedule_retry(cell, self.env.clock.monotonic() + wait);
            }
            IoOutcome::SlotLost => {
                tracing::info!(slot, "another process has taken over this group slot");
                self.groups.unload_slot(slot);
            }
        }
    }

    async fn read(&self, cell: &GroupCell, slot: u32) -> IoOutcome {
        match self.files.read(slot, cell.id()).await {
            Ok(file) => {
                let now = self.groups.now();
                self.groups.shared.slots.mark_group_identified(cell.id());
                let mut state = cell.lock();
                let first = state.offsets.book.is_unread();
                state.offsets.read(file, now.wall_ms);
                if first {
                    self.groups.restore(cell.id(), &mut state, now);
                    self.groups.schedule_deadline(cell, &mut state);
                }
                state.plan_removal();
                self.groups.update_budgets(cell, &mut state);
                IoOutcome::Finished
            }
            Err(GroupFileError::Stale) => IoOutcome::SlotLost,
            Err(error) => {
                tracing::debug!(
                    %error,
                    group = %cell.id(),
                    "failed to read group offsets; will retry"
                );
                cell.lock().offsets.read_failed();
                IoOutcome::Retry
            }
        }
    }

    /// Removes the file of a deleted group. A failed removal is retried at the slot's next
    /// takeover.
    async fn remove(&self, cell: &GroupCell, slot: u32) -> IoOutcome {
        let outcome = self.files.remove(slot, cell.id()).await;
        if outcome == Err(GroupFileError::Stale) {
            return IoOutcome::SlotLost;
        }
        if let Err(error) = outcome {
            tracing::debug!(
                %error,
                group = %cell.id(),
                "failed to remove the file of a deleted group"
            );
        }
        cell.lock().offsets.removed();
        IoOutcome::Finished
    }

    async fn write(
        &self,
        cell: &GroupCell,
        slot: u32,
        image: &Image,
        kept: &PreservedFields,
    ) -> IoOutcome {
        let file = GroupOffsetsFile::of(cell.id(), &image.table, kept);
        let outcome = self.files.replace(slot, cell.id(), file).await;
        let count = match outcome {
            Ok(()) => &self.counters.writes,
            Err(_) => &self.counters.failed_writes,
        };
        count.fetch_add(1, Ordering::Relaxed);
        let mut state = cell.lock();
        let done = match outcome {
            Ok(()) => {
                state.offsets.written(image);
                state.plan_removal();
                IoOutcome::Finished
            }
            Err(GroupFileError::Stale) => IoOutcome::SlotLost,
            Err(GroupFileError::MaybeApplied(error)) => {
                tracing::warn!(
                    error,
                    group = %cell.id(),
                    "failed to write group offsets; the outcome is unknown"
                );
                state.offsets.maybe_written();
                IoOutcome::Retry
            }
            Err(error) => {
                tracing::warn!(%error, group = %cell.id(), "failed to write group offsets");
                state.offsets.not_written();
                // The failed changes were discarded. Retry only if the file still needs a write.
                if state.offsets.book.is_settled() {
                    IoOutcome::Finished
                } else {
                    IoOutcome::Retry
                }
            }
        };
        self.groups.update_budgets(cell, &mut state);
        done
    }
}
