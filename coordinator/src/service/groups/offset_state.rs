//! A group's offsets, the state of its file, and the requests that wait for a durable write. Writer
//! tasks take the next file operation from here, and report its outcome through the `on_*` methods.
//!
//! The `planted` branches are deliberate bugs, which only tests enable.

use std::collections::VecDeque;
use std::time::Duration;

use store_adapter::fault::{Fault, planted};
use tokio::sync::oneshot;

use super::loader::RETRY_BACKOFF;
use crate::machine::group::GroupError;
use crate::machine::group::classic::{
    JoinRejected, JoinReply, JoinSuccess, SyncReply, SyncSuccess,
};
use crate::machine::group::offsets::{Change, Image, OffsetBook, PrepareError};
use crate::volume::format::{GroupOffsetsFile, PreservedFields};

/// Maximum backoff before retrying a failed read or write.
const RETRY_BACKOFF_MAX: Duration = Duration::from_secs(8);

/// A prepared change: its order is fixed, but it may not be durable yet.
#[derive(Debug)]
pub struct PendingWrite(oneshot::Receiver<Result<(), GroupError>>);

impl PendingWrite {
    /// A change that needs no wait.
    pub(super) fn ready() -> Self {
        let (done, wait) = oneshot::channel();
        // Cannot fail: the receiver is still alive.
        done.send(Ok(())).unwrap_or_default();
        Self(wait)
    }

    /// Waits until the change is durable.
    ///
    /// # Errors
    /// [`GroupError::CoordinatorNotAvailable`] if the write failed or its outcome is unknown;
    /// [`GroupError::NotCoordinator`] if another process owns the group.
    pub async fn durable(self) -> Result<(), GroupError> {
        self.0.await.unwrap_or(Err(GroupError::NotCoordinator))
    }
}

/// A request that waits for the outcome of a write.
#[derive(Debug)]
enum Waiter {
    /// The request that prepared the change.
    Change(oneshot::Sender<Result<(), GroupError>>),
    /// A SyncGroup that was decided after the change.
    Sync(oneshot::Sender<SyncReply>, SyncSuccess),
    /// A JoinGroup in a consumer group.
    Join(oneshot::Sender<JoinReply>, JoinSuccess),
}

impl Waiter {
    /// Sends the response. Returns false if the caller is gone.
    fn complete(self, outcome: Result<(), GroupError>) -> bool {
        match self {
            Self::Change(sender) => sender.send(outcome).is_ok(),
            Self::Sync(sender, synced) => sender.send(outcome.map(|()| synced)).is_ok(),
            Self::Join(sender, joined) => {
                let member_id = joined.member_id.0.clone();
                let outcome = outcome.map_err(|error| JoinRejected { error, member_id });
                sender.send(outcome.map(|()| joined)).is_ok()
            }
        }
    }
}

/// A group's offsets and file state. The number of waiters is bounded by the admitted requests.
#[derive(Debug, Default)]
#[allow(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub struct OffsetState {
    /// The durable offsets, and the numbered changes that are not written yet.
    pub book: OffsetBook,
    /// The file's other fields, which every write preserves.
    preserved_fields: PreservedFields,
    waiters: VecDeque<(Change, Waiter)>,
    /// The last read of the file failed.
    unreadable: bool,
    /// Consecutive failed reads or writes.
    failures: u32,
    /// The file is known to exist.
    file_exists: bool,
    /// The file's removal is scheduled or in flight. The group must stay loaded until it is done.
    pub(super) removal_pending: bool,
    /// The group is in the write queue, held by a writer, or waiting for a retry.
    is_queued: bool,
}

/// What a writer does next.
#[derive(Debug)]
pub(super) enum FileOperation {
    /// Read the file.
    Read,
    /// Write this snapshot of the group.
    Write(Image, PreservedFields),
    /// Remove the file of a deleted group.
    Remove,
}

impl OffsetState {
    /// The state of a group whose file has not been read yet.
    pub(super) fn unread() -> Self {
        if planted(Fault::OffsetsNotRead) {
            return Self::default();
        }
        Self {
            book: OffsetBook::unread(),
            ..Self::default()
        }
    }

    /// Whether the group has no stored state and no change in flight. A writer that has just
    /// written its deletion may still hold the group, but has no more work for it.
    pub fn is_blank(&self) -> bool {
        self.book.is_blank() && self.waiters.is_empty()
    }

    /// Fails while the file must be read or rewritten before offsets can be served.
    pub(super) fn check_ready(&self) -> Result<(), GroupError> {
        if self.book.is_in_sync() {
            Ok(())
        } else {
            Err(GroupError::CoordinatorLoading)
        }
    }

    /// Fails until the group's file, and so its members, have been read.
    pub(super) fn check_loaded(&self) -> Result<(), GroupError> {
        if self.book.is_unread() {
            return Err(GroupError::CoordinatorLoading);
        }
        Ok(())
    }

    /// Whether the group's file has been read. A group with an unreadable file counts as absent.
    ///
    /// # Errors
    /// [`GroupError::CoordinatorLoading`] until the first read has been attempted.
    pub(super) fn check_read_attempted(&self) -> Result<bool, GroupError> {
        match self.book.is_unread() {
            true if !self.unreadable => Err(GroupError::CoordinatorLoading),
            unread => Ok(!unread),
        }
    }

    /// Records a failed read.
    pub(super) fn on_read_failed(&mut self) {
        self.unreadable = true;
    }

    /// Registers a waiter that completes once the prepared change is durable (INV-G2).
    pub(super) fn add_waiter(
        &mut self,
        prepared: Result<Change, PrepareError>,
    ) -> Result<PendingWrite, GroupError> {
        let change = prepared.map_err(|error| match error {
            // The outcome of an earlier write is still unknown, so the client must retry.
            PrepareError::Unsettled => GroupError::CoordinatorLoading,
            PrepareError::TooLarge => GroupError::OffsetsTooLarge,
        })?;
        if self.book.is_completed(change) || planted(Fault::OffsetBeforeDurable) {
            return Ok(PendingWrite::ready());
        }
        let (done, wait) = oneshot::channel();
        self.waiters.push_back((change, Waiter::Change(done)));
        Ok(PendingWrite(wait))
    }

    /// Responds to a SyncGroup once all earlier changes are durable. These include the group's
    /// creation, and commits of earlier generations, which the member may fetch next.
    pub(super) fn respond_to_sync(
        &mut self,
        sender: oneshot::Sender<SyncReply>,
        synced: SyncSuccess,
    ) {
        self.respond_when_durable(Waiter::Sync(sender, synced));
    }

    pub(super) fn respond_to_join(
        &mut self,
        sender: oneshot::Sender<JoinReply>,
        joined: JoinSuccess,
    ) {
        self.respond_when_durable(Waiter::Join(sender, joined));
    }

    fn respond_when_durable(&mut self, waiter: Waiter) {
        let is_done = |change| self.book.is_completed(change) || planted(Fault::SyncBeforeDurable);
        let delivered = match self.book.last_change() {
            Ok(change) if is_done(change) => waiter.complete(Ok(())),
            Ok(change) => {
                self.waiters.push_back((change, waiter));
                return;
            }
            Err(_) => waiter.complete(Err(GroupError::CoordinatorNotAvailable)),
        };
        if !delivered {
            tracing::trace!("response dropped; the caller is gone");
        }
    }

    /// Returns true, and marks the group as queued, if it needs I/O and is not queued yet.
    pub(super) fn try_mark_queued(&mut self) -> bool {
        let work = self.book.must_read() || self.book.must_write() || self.removal_pending;
        let should_queue = work && !self.is_queued;
        self.is_queued |= should_queue;
        should_queue
    }

    /// The next file operation. If there is none, the group is no longer marked as queued.
    pub(super) fn next_operation(&mut self) -> Option<FileOperation> {
        let work = if self.book.must_read() {
            Some(FileOperation::Read)
        } else {
            // `None` if there is nothing to write.
            let snapshot = self.book.image();
            match snapshot {
                Some(snapshot) => {
                    self.removal_pending = false;
                    Some(FileOperation::Write(
                        snapshot,
                        self.preserved_fields.clone(),
                    ))
                }
                None => self.removal_pending.then_some(FileOperation::Remove),
            }
        };
        self.is_queued = work.is_some();
        work
    }

    pub(super) fn on_read(&mut self, file: Option<GroupOffsetsFile>, now_ms: i64) {
        self.unreadable = false;
        self.failures = 0;
        self.file_exists = file.is_some();
        let (table, preserved_fields) = file.unwrap_or_default().into_table(now_ms);
        self.preserved_fields = preserved_fields;
        self.book.on_read(table);
    }

    /// Counts a failed read or write, and returns the backoff before the retry.
    pub(super) fn next_backoff(&mut self) -> Duration {
        let wait = RETRY_BACKOFF.saturating_mul(1 << self.failures.min(16));
        self.failures = self.failures.saturating_add(1);
        wait.min(RETRY_BACKOFF_MAX)
    }

    pub(super) fn on_written(&mut self, snapshot: &Image) {
        self.failures = 0;
        self.file_exists = true;
        self.book.on_write_succeeded(snapshot);
        self.complete_waiters(snapshot.change, Ok(()));
    }

    /// Schedules the file's removal if it records the group's deletion and has no unknown fields
    /// from other writers.
    pub(super) fn plan_removal(&mut self) {
        let is_deleted = self.is_blank() && self.book.durable().is_deleted();
        self.removal_pending =
            is_deleted && self.file_exists && self.preserved_fields.extra.is_empty();
    }

    /// Records a removal attempt. If it failed, the file stays until a coordinator next loads it.
    pub(super) fn on_removed(&mut self) {
        self.removal_pending = false;
        self.file_exists = false;
        self.preserved_fields = PreservedFields::default();
    }

    pub(super) fn on_write_failed(&mut self) {
        let change = self.book.on_write_failed();
        self.complete_waiters(change, Err(GroupError::CoordinatorNotAvailable));
    }

    pub(super) fn on_write_uncertain(&mut self) {
        let change = self.book.on_write_uncertain();
        self.complete_waiters(change, Err(GroupError::CoordinatorNotAvailable));
    }

    /// Invalidates the state and fails all waiters, because another process owns the group.
    pub(super) fn on_ownership_lost(&mut self) {
        let change = self.book.on_write_uncertain();
        self.complete_waiters(change, Err(GroupError::NotCoordinator));
        self.is_queued = false;
        self.removal_pending = false;
    }

    fn complete_waiters(&mut self, up_to: Change, outcome: Result<(), GroupError>) {
        while let Some((change, _)) = self.waiters.front() {
            if *change > up_to {
                return;
            }
            if let Some((_, waiter)) = self.waiters.pop_front()
                && !waiter.complete(outcome)
            {
                tracing::trace!("offset change result dropped; the caller is gone");
            }
        }
    }
}
