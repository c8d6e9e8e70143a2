//! The offsets of one group: committed, or *staged* in an open transaction.
//!
//! [`OffsetBook`] has two tables: the *durable* one, which OffsetFetch reads, and the *working*
//! one, which also has every *prepared* (not yet written) change. A write takes an *image*, a
//! snapshot of the working table, which becomes the durable table when the write succeeds. Any
//! number of changes thus share one write, and none is visible before it is durable (INV-G2).
//!
//! A write that definitely failed discards all prepared changes. After a write with an unknown
//! outcome, no change is accepted until the file has been read and rewritten. The rewrite is needed
//! because after one failed fsync, a later successful one does not prove durability.

mod log;
mod members;
mod retention;
mod size;
mod table;
mod tombstones;
mod txn;

#[cfg(test)]
mod model_tests;
#[cfg(test)]
mod table_tests;

use std::sync::Arc;

use uuid::Uuid;

#[doc(hidden)]
pub use log::{OffsetLog, OffsetRecord};
pub use retention::{Membership, Retention};
pub use size::BYTES_MAX;
pub(crate) use size::text as json_len;
pub use table::{
    CommittedOffset, LastDecision, NewOffset, OffsetTable, StagedOffset, StagedTxn, TableParts,
};
#[doc(hidden)]
pub use tombstones::TOMBSTONE_MS;
pub(crate) use tombstones::{Key, Tombstones};
pub use txn::{DecisionOutcome, NewTxn, StageError, TxnEnd, TxnNumber};

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::{
    CommitContext as CommitFacts, CommittedOffset as Committed, DecisionOutcome as Decided,
    LastDecision as Applied, OffsetLookup as Fetched,
};

/// The sequence number of a prepared change, starting at 1. It is not stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Change(pub u64);

/// Why a change was not prepared.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PrepareError {
    /// The outcome of an earlier write is not known yet; retriable.
    #[error("the outcome of an earlier write is still unknown")]
    Unsettled,
    /// The group's file would exceed its size limit.
    #[error("the group's offsets and metadata would exceed the file size limit")]
    TooLarge,
}

/// How the group's file relates to the durable table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FileState {
    /// It was not read yet.
    Unread,
    /// It holds the durable table.
    InSync,
    /// A write had an unknown outcome, so the file must be read.
    MustRead,
    /// The file was reread, and must be rewritten before offsets are changed or served.
    MustWrite,
}

/// The context of an offset commit.
#[derive(Debug, Clone, Default)]
pub struct CommitContext {
    /// The time, ms since the Unix epoch.
    pub now_ms: i64,
    /// How long the client wants the offsets kept (OffsetCommit v2-4).
    pub retention_ms: Option<i64>,
    /// The group's protocol type, and since when it has been empty.
    pub membership: Membership,
}

/// The result of fetching one partition's offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OffsetLookup<'a> {
    /// A committed offset.
    Committed(&'a CommittedOffset),
    /// No offset is committed.
    None,
    /// An open transaction has staged an offset for it, and the client requires stable offsets.
    Unstable,
}

/// The content of a write.
#[derive(Debug, Clone)]
pub struct Image {
    /// The table to write.
    pub table: Arc<OffsetTable>,
    /// The last change that is in it.
    pub change: Change,
}

/// The durable offsets of one group, and its prepared changes.
#[derive(Debug, Clone)]
pub struct OffsetBook {
    durable: Arc<OffsetTable>,
    working: Arc<OffsetTable>,
    /// The last prepared change, and the last that is durable or dropped.
    last_prepared: Change,
    last_completed: Change,
    file_state: FileState,
}

impl Default for OffsetBook {
    fn default() -> Self {
        Self::restore(OffsetTable::default())
    }
}

impl OffsetBook {
    /// The state of a group whose file has `table`.
    pub fn restore(table: OffsetTable) -> Self {
        let table = Arc::new(table);
        Self {
            durable: table.clone(),
            working: table,
            last_prepared: Change(0),
            last_completed: Change(0),
            file_state: FileState::InSync,
        }
    }

    /// The state of a group whose file is still to be read.
    pub fn unread() -> Self {
        Self {
            file_state: FileState::Unread,
            ..Self::default()
        }
    }

    /// The durable table.
    pub fn durable(&self) -> &OffsetTable {
        &self.durable
    }

    /// A shared snapshot of the durable table, which later changes do not affect.
    pub fn durable_table(&self) -> Arc<OffsetTable> {
        Arc::clone(&self.durable)
    }

    /// The durable table with all prepared changes applied.
    pub fn working(&self) -> &OffsetTable {
        &self.working
    }

    /// An upper bound on the group's size in bytes: the larger of the two tables.
    pub fn bytes(&self) -> usize {
        let application = self.working.roster.iter().flat_map(|it| &it.application);
        // Like offsets, a topology outlives the group's members.
        let topology: usize = application.map(|it| it.topology.bytes()).sum();
        self.durable.bytes.max(self.working.bytes) + self.working.share_bytes + topology
    }

    /// An upper bound on the bytes that committing these offsets adds.
    pub fn growth(&self, offsets: &[NewOffset]) -> usize {
        size::growth(offsets, |new| {
            let existing = self.working.get(&new.topic, new.partition)?;
            Some(&existing.metadata)
        })
    }

    /// Whether the file is known to match the durable table, so offsets can be changed and served.
    pub fn is_in_sync(&self) -> bool {
        self.file_state == FileState::InSync
    }

    /// Whether the group's file has never been read.
    pub fn is_unread(&self) -> bool {
        self.file_state == FileState::Unread
    }

    /// Whether the file must be read before anything else.
    pub fn must_read(&self) -> bool {
        matches!(self.file_state, FileState::MustRead | FileState::Unread)
    }

    /// Whether there is something to write.
    pub fn must_write(&self) -> bool {
        match self.file_state {
            FileState::InSync => self.last_prepared > self.last_completed,
            FileState::MustWrite => true,
            FileState::MustRead | FileState::Unread => false,
        }
    }

    /// Whether `change` is durable or was discarded. Only its waiters learn which.
    pub fn is_completed(&self, change: Change) -> bool {
        self.is_in_sync() && change <= self.last_completed
    }

    /// Prepares a change that adds at most `growth` bytes. If that fits, no rollback copy is
    /// needed, so the working table is copied only once per write, while it is shared.
    fn prepare_bounded(
        &mut self,
        growth: usize,
        apply: impl FnOnce(&mut OffsetTable),
    ) -> Result<Change, PrepareError> {
        if self.working.bytes.saturating_add(growth) > BYTES_MAX {
            return self.prepare(|table| {
                apply(table);
                Ok(())
            });
        }
        if !self.is_in_sync() {
            return Err(PrepareError::Unsettled);
        }
        let table = Arc::make_mut(&mut self.working);
        let before = table.bytes;
        apply(table);
        debug_assert!(
            table.bytes <= before + growth,
            "the offset table grew by more than {growth} bytes"
        );
        self.last_prepared.0 += 1;
        Ok(self.last_prepared)
    }

    /// Prepares a change, and rolls it back if it exceeds the size limit.
    fn prepare(
        &mut self,
        apply: impl FnOnce(&mut OffsetTable) -> Result<(), PrepareError>,
    ) -> Result<Change, PrepareError> {
        self.prepare_with_limit(BYTES_MAX, apply)
    }

    fn prepare_with_limit(
        &mut self,
        bytes_max: usize,
        apply: impl FnOnce(&mut OffsetTable) -> Result<(), PrepareError>,
    ) -> Result<Change, PrepareError> {
        if !self.is_in_sync() {
            return Err(PrepareError::Unsettled);
        }
        let before = self.working.clone();
        let table = Arc::make_mut(&mut self.working);
        let result = apply(table).and_then(|()| {
            let fits = table.bytes <= bytes_max || table.bytes <= before.bytes;
            fits.then_some(()).ok_or(PrepareError::TooLarge)
        });
        if let Err(error) = result {
            self.working = before;
            return Err(error);
        }
        self.last_prepared.0 += 1;
        Ok(self.last_prepared)
    }

    /// The change that a duplicate or no-op request must wait for: the last one it could observe.
    ///
    /// # Errors
    /// [`PrepareError::Unsettled`].
    pub fn last_change(&self) -> Result<Change, PrepareError> {
        if self.is_in_sync() {
            Ok(self.last_prepared)
        } else {
            Err(PrepareError::Unsettled)
        }
    }

    /// Prepares an offset commit under the next commit number. This recreates a deleted group.
    pub fn commit(
        &mut self,
        offsets: Vec<NewOffset>,
        context: &CommitContext,
    ) -> Result<Change, PrepareError> {
        let growth = size::of_new(&offsets) + context.membership.bytes();
        self.prepare_bounded(growth, |table| {
            table.deleted = false;
            context.membership.record_in(table);
            let seq = table.take_seq();
            for new in offsets {
                // Drops the offsets of an earlier topic with the same name.
                table.bind(&new.topic, new.topic_id);
                let committed = CommittedOffset {
                    offset: new.offset,
                    leader_epoch: new.leader_epoch,
                    metadata: new.metadata,
                    commit_ms: Some(context.now_ms),
                    expire_ms: context
                        .retention_ms
                        .map(|ms| context.now_ms.saturating_add(ms)),
                    seq: Some(seq),
                };
                table.put(&new.topic, new.partition, committed);
            }
        })
    }

    /// Prepares the removal of offsets, staged ones too.
    pub fn delete(&mut self, keys: &[(Arc<str>, i32)]) -> Result<Change, PrepareError> {
        let exists = |(topic, partition): &&(Arc<str>, i32)| {
            self.working.get(topic, *partition).is_some()
                || self.working.is_staged(topic, *partition)
        };
        if !keys.iter().any(|key| exists(&key)) {
            return self.last_change();
        }
        self.prepare_bounded(0, |table| {
            for (topic, partition) in keys {
                table.remove(topic, *partition);
                table.unstage(topic, *partition);
            }
        })
    }

    /// Prepares the removal of all offsets of deleted topics. `is_deleted` receives each topic's
    /// name and its ID at commit time, if known.
    pub fn purge(
        &mut self,
        is_deleted: impl Fn(&str, Option<Uuid>) -> bool,
    ) -> Result<Change, PrepareError> {
        let staged = self
            .working
            .staged
            .values()
            .flat_map(|txn| txn.offsets.keys());
        let mut topics: Vec<Arc<str>> = self
            .working
            .committed
            .keys()
            .chain(staged)
            .cloned()
            .collect();
        topics.retain(|topic| is_deleted(topic, self.working.topic_ids.get(topic).copied()));
        if topics.is_empty() {
            return self.last_change();
        }
        self.prepare_bounded(0, |table| {
            for topic in &topics {
                table.drop_topic(topic);
            }
        })
    }

    /// Prepares the deletion of the group, including staged offsets. Transaction *decisions*
    /// (commit or abort) are kept, because a late TxnOffsetCommit may still be in flight.
    pub fn delete_group(&mut self) -> Result<Change, PrepareError> {
        if self.working.is_group_absent() {
            return self.last_change();
        }
        self.prepare(|table| {
            let last_decisions = std::mem::take(&mut table.last_decisions);
            *table = OffsetTable::from(TableParts {
                deleted: last_decisions.is_empty(),
                applied: last_decisions,
                ..TableParts::default()
            });
            Ok(())
        })
    }

    /// Reads a partition's durable offset. The closure checks that its topic still exists.
    pub fn fetch(
        &self,
        topic: &str,
        partition: i32,
        require_stable: bool,
        topic_exists: impl Fn(&str, Option<Uuid>) -> bool,
    ) -> OffsetLookup<'_> {
        if !topic_exists(topic, self.durable.topic_ids.get(topic).copied()) {
            return OffsetLookup::None;
        }
        if require_stable && self.durable.is_staged(topic, partition) {
            return OffsetLookup::Unstable;
        }
        self.durable
            .get(topic, partition)
            .map_or(OffsetLookup::None, OffsetLookup::Committed)
    }

    /// The image of the next write; `None` when there is nothing to write.
    pub fn image(&self) -> Option<Image> {
        self.must_write().then(|| Image {
            table: self.working.clone(),
            change: self.last_prepared,
        })
    }

    /// Records that the image is durable.
    pub fn on_write_succeeded(&mut self, image: &Image) {
        self.durable = image.table.clone();
        self.last_completed = self.last_completed.max(image.change);
        self.file_state = FileState::InSync;
    }

    /// Records a write that definitely failed, and discards all prepared changes, including those
    /// after the image. Returns the last completed change.
    pub fn on_write_failed(&mut self) -> Change {
        if self.file_state == FileState::InSync {
            self.drop_prepared();
        }
        self.last_completed
    }

    /// Records a write with an unknown outcome. Every change up to the returned one may or may not
    /// be durable.
    pub fn on_write_uncertain(&mut self) -> Change {
        self.drop_prepared();
        self.file_state = FileState::MustRead;
        self.last_completed
    }

    fn drop_prepared(&mut self) {
        self.working = self.durable.clone();
        self.last_completed = self.last_prepared;
    }

    /// Installs the table that was read from the file.
    pub fn on_read(&mut self, table: OffsetTable) {
        self.file_state = match self.file_state {
            FileState::Unread => FileState::InSync,
            FileState::MustRead => FileState::MustWrite,
            FileState::InSync | FileState::MustWrite => return,
        };
        self.durable = Arc::new(table);
        self.working = self.durable.clone();
    }

    /// Whether the group has no stored state and nothing to write.
    pub fn is_blank(&self) -> bool {
        self.durable.is_group_absent() && self.is_in_sync() && !self.must_write()
    }

    /// Whether any transaction decisions are recorded. They are needed to reject late commits.
    pub fn has_decisions(&self) -> bool {
        !self.durable.last_decisions.is_empty() || !self.working.last_decisions.is_empty()
    }
}
