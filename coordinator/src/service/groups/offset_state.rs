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
use crate::machine::group::classic::{JoinRejected, JoinReply, Joined, SyncReply, Synced};
use crate::machine::group::offsets::{Change, Image, OffsetBook, PrepareError};
use crate::volume::format::{GroupOffsetsFile, PreservedFields};

/// Maximum backoff before retrying a failed read or write.
const RETRY_BACKOFF_MAX: Duration = Duration::from_secs(8);

/// A prepared change: its order is fixed, but it may not be durable yet.
#[derive(Debug)]
pub struct Pending(oneshot::Receiver<Result<(), GroupError>>);

impl Pending {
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
    Sync(oneshot::Sender<SyncReply>, Synced),
    /// A JoinGroup in a consumer group.
    Join(oneshot::Sender<JoinReply>, Joined),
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
#[allow(
    clippy::struct_excessive_bools,
    reason = "each is true or not whatever the others are"
)]
pub struct OffsetState {
    /// The durable offsets, and the numbered changes that are not written yet.
    pub book: OffsetBook,
    /// The file's other fields, which every write preserves.
    kept: PreservedFields,
    waiting: VecDeque<(Change, Waiter)>,
    /// The last read of the file failed.
    unreadable: bool,
    /// Consecutive failed reads or writes.
    failures: u32,
    /// The file is known to exist.
    file_exists: bool,
    /// The file's removal is scheduled or in flight. The group must stay loaded until it is done.
    pub(super) removing: bool,
    /// The group is in the write queue, held by a writer, or waiting for a retry.
    queued: bool,
}

/// What a writer does next.
#[derive(Debug)]
pub(super) enum Work {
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
        self.book.is_blank() && self.waiting.is_empty()
    }

    /// Fails while the file must be read or rewritten before offsets can be served.
    pub(super) fn check(&self) -> Result<(), GroupError> {
        if self.book.is_settled() {
            Ok(())
        } else {
            Err(GroupError::CoordinatorLoading)
        }
    }

    /// Fails until the group's file, and so its members, have been read.
    pub(super) fn check_read(&self) -> Result<(), GroupError> {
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
    pub(super) fn read_failed(&mut self) {
        self.unreadable = true;
    }

    /// Registers a waiter that completes once the prepared change is durable (INV-G2).
    pub(super) fn pending(
        &mut self,
        prepared: Result<Change, PrepareError>,
    ) -> Result<Pending, GroupError> {
        let change = prepared.map_err(|error| match error {
            PrepareError::Unsettled => GroupError::CoordinatorLoading,
            PrepareError::TooLarge => GroupError::OffsetsTooLarge,
        })?;
        if self.book.is_concluded(change) || planted(Fault::OffsetBeforeDurable) {
            return Ok(Pending::ready());
        }
        let (done, wait) = oneshot::channel();
        self.waiting.push_back((change, Waiter::Change(done)));
        Ok(Pending(wait))
    }

    /// Responds to a SyncGroup once all earlier changes are durable. These include the group's
    /// creation, and commits of earlier generations, which the member may fetch next.
    pub(super) fn respond_to_sync(&mut self, sender: oneshot::Sender<SyncReply>, synced: Synced) {
        self.respond_when_durable(Waiter::Sync(sender, synced));
    }

    pub(super) fn respond_to_join(&mut self, sender: oneshot::Sender<JoinReply>, joined: Joined) {
        self.respond_when_durable(Waiter::Join(sender, joined));
    }

    fn respond_when_durable(&mut self, waiter: Waiter) {
        let now = |change| self.book.is_concluded(change) || planted(Fault::SyncBeforeDurable);
        let delivered = match self.book.unchanged() {
            Ok(change) if now(change) => waiter.complete(Ok(())),
            Ok(change) => {
                self.waiting.push_back((change, waiter));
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
        let work = self.book.must_read() || self.book.must_write() || self.removing;
        let wants = work && !self.queued;
        self.queued |= wants;
        wants
    }

    /// The next file operation. If there is none, the group is no longer marked as queued.
    pub(super) fn next_work(&mut self) -> Option<Work> {
        let work = if self.book.must_read() {
            Some(Work::Read)
        } else {
            let image = self.book.image();
            match image {
                Some(image) => {
                    self.removing = false;
                    Some(Work::Write(image, self.kept.clone()))
                }
                None => self.removing.then_some(Work::Remove),
            }
        };
        self.queued = work.is_some();
        work
    }

    pub(super) fn read(&mut self, file: Option<GroupOffsetsFile>, now_ms: i64) {
        self.unreadable = false;
        self.failures = 0;
        self.file_exists = file.is_some();
        let (table, kept) = file.unwrap_or_default().into_table(now_ms);
        self.kept = kept;
        self.book.reloaded(table);
    }

    /// Counts a failed read or write, and returns the backoff before the retry.
    pub(super) fn failed(&mut self) -> Duration {
        let wait = RETRY_BACKOFF.saturating_mul(1 << self.failures.min(16));
        self.failures = self.failures.saturating_add(1);
        wait.min(RETRY_BACKOFF_MAX)
    }

    pub(super) fn written(&mut self, image: &Image) {
        self.failures = 0;
        self.file_exists = true;
        self.book.written(image);
        self.complete_waiters(image.change, Ok(()));
    }

    /// Schedules the file's removal if it records the group's deletion and has no unknown fields
    /// from other writers.
    pub(super) fn plan_removal(&mut self) {
        let is_deleted = self.is_blank() && self.book.durable().is_deleted();
        self.removing = is_deleted && self.file_exists && self.kept.extra.is_empty();
    }

    /// Records a removal attempt. If it failed, the file stays until a coordinator next loads it.
    pub(super) fn removed(&mut self) {
        self.removing = false;
        self.file_exists = false;
        self.kept = PreservedFields::default();
    }

    pub(super) fn not_written(&mut self) {
        let change = self.book.not_written();
        self.complete_waiters(change, Err(GroupError::CoordinatorNotAvailable));
    }

    pub(super) fn maybe_written(&mut self) {
        let change = self.book.maybe_written();
        self.complete_waiters(change, Err(GroupError::CoordinatorNotAvailable));
    }

    /// Invalidates the state and fails all waiters, because another process owns the group.
    pub(super) fn lost(&mut self) {
        let change = self.book.maybe_written();
        self.complete_waiters(change, Err(GroupError::NotCoordinator));
        self.queued = false;
        self.removing = false;
    }

    fn complete_waiters(&mut self, up_to: Change, outcome: Result<(), GroupError>) {
        while let Some((change, _)) = self.waiting.front() {
            if *change > up_to {
                return;
            }
            if let Some((_, waiter)) = self.waiting.pop_front()
                && !waiter.complete(outcome)
            {
                tracing::trace!("offset change result dropped; the caller is gone");
            }
        }
    }
}
