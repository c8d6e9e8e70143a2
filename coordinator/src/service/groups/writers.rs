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
use super::offset_state::FileOperation;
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
    idle_writers: AtomicUsize,
    /// Groups whose file could not be read or written, ordered by retry time.
    retries: Mutex<BTreeMap<Retry, Arc<GroupCell>>>,
    /// Notified when a retry is scheduled.
    pub(super) retry_scheduled: Notify,
}

impl WriteQueue {
    pub(super) fn new() -> Self {
        Self {
            groups: Mutex::default(),
            ready: Semaphore::new(0),
            writers: AtomicUsize::new(0),
            idle_writers: AtomicUsize::new(0),
            retries: Mutex::default(),
            retry_scheduled: Notify::new(),
        }
    }

    pub(super) fn push(&self, group: Arc<GroupCell>) {
        self.groups.lock().push_back(group);
        self.ready.add_permits(1);
    }

    /// Schedules a retry of the group at `retry_at`.
    fn schedule_retry(&self, group: Arc<GroupCell>, retry_at: Duration) {
        let key = (retry_at, Arc::clone(group.id()));
        self.retries.lock().insert(key, group);
        self.retry_scheduled.notify_one();
    }

    /// Queues the retries that are due at `now`, and returns the time of the next one.
    pub(super) fn queue_due_retries(&self, now: Duration) -> Option<Duration> {
        loop {
            let (_, group) = {
                let mut retries = self.retries.lock();
                let ((at, _), _) = retries.first_key_value()?;
                if *at > now {
                    return Some(*at);
                }
                retries.pop_first()?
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
        self.idle_writers
            .fetch_add(usize::from(added), Ordering::Relaxed);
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
                if self.queue.idle_writers.fetch_sub(1, Ordering::Relaxed) == 1 {
                    self.start();
                }
                self.serve(group).await;
                self.queue.idle_writers.fetch_add(1, Ordering::Relaxed);
            }
        })
    }

    /// Runs one file operation for a group, and requeues the group if it has more.
    async fn serve(&self, cell: Arc<GroupCell>) {
        // Makes a new takeover by this broker wait until this operation has finished.
        let _io_guard = self.groups.shared.slots.io_guard();
        let Route::Here { slot, .. } = self.groups.route(cell.id()) else {
            self.groups.unload_moved_group(&cell);
            return;
        };
        let has_readers = self.groups.consumer_config().has_offsets_topic;
        let now_ms = self.groups.now().wall_ms;
        let work = |state: &mut CellState| {
            state.offsets.book.update_tombstones(now_ms, has_readers);
            (!state.is_unloaded).then(|| state.offsets.next_operation())?
        };
        let Some(work) = work(&mut cell.lock()) else {
            return;
        };
        let io_outcome = match work {
            FileOperation::Read => self.read(&cell, slot).await,
            FileOperation::Write(snapshot, preserved_fields) => {
                self.write(&cell, slot, &snapshot, &preserved_fields).await
            }
            FileOperation::Remove => self.remove(&cell, slot).await,
        };
        match io_outcome {
            IoOutcome::Finished => {
                if cell.lock().offsets.next_operation().is_some() {
                    self.queue.push(cell);
                } else {
                    self.groups.unload_if_missing(cell.id());
                }
            }
            IoOutcome::Retry => {
                let wait = cell.lock().offsets.next_backoff();
                self.queue
                    .schedule_retry(cell, self.env.clock.monotonic() + wait);
            }
            IoOutcome::SlotLost => self.groups.unload_fenced_slot(slot),
        }
    }

    async fn read(&self, cell: &GroupCell, slot: u32) -> IoOutcome {
        match self.files.read(slot, cell.id()).await {
            Ok(file) => {
                let now = self.groups.now();
                // An earlier failure may have left this file listed as belonging to an unknown
                // group.
                self.groups.shared.slots.mark_group_identified(cell.id());
                let mut state = cell.lock();
                let is_first_read = state.offsets.book.is_unread();
                state.offsets.on_read(file, now.wall_ms);
                if is_first_read {
                    self.groups.restore(cell.id(), &mut state, now);
                    self.groups.schedule_deadline(cell, &mut state);
                }
                // If the file records that the group was deleted, it can be removed next.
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
                cell.lock().offsets.on_read_failed();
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
        cell.lock().offsets.on_removed();
        IoOutcome::Finished
    }

    async fn write(
        &self,
        cell: &GroupCell,
        slot: u32,
        snapshot: &Image,
        preserved_fields: &PreservedFields,
    ) -> IoOutcome {
        let file = GroupOffsetsFile::of(cell.id(), &snapshot.table, preserved_fields);
        let outcome = self.files.replace(slot, cell.id(), file).await;
        let count = match outcome {
            Ok(()) => &self.counters.writes,
            Err(_) => &self.counters.failed_writes,
        };
        count.fetch_add(1, Ordering::Relaxed);
        let mut state = cell.lock();
        let io_outcome = match outcome {
            Ok(()) => {
                (self.groups.shared.views).on_written(slot, cell.id(), &snapshot.table);
                state.offsets.on_written(snapshot);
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
                state.offsets.on_write_uncertain();
                IoOutcome::Retry
            }
            Err(error) => {
                tracing::warn!(%error, group = %cell.id(), "failed to write group offsets");
                state.offsets.on_write_failed();
                // The failed changes were discarded. Retry only if the file still needs a write.
                if state.offsets.book.is_in_sync() {
                    IoOutcome::Finished
                } else {
                    IoOutcome::Retry
                }
            }
        };
        self.groups.update_budgets(cell, &mut state);
        io_outcome
    }
}
