//! A shard is one sled database, shared by many partition logs. This is the state that its writer
//! task shares with other tasks: its command queue, and each log's committed offsets and size.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::watch;

use super::db::Db;
use super::state::LogEntry;
use crate::backends::embedded::queue::Queue;
use crate::backends::embedded::shards::QueuedShard;
use crate::ids::{LogId, ShardId};
use crate::store::registry::RegistryEntry;
use crate::store::{Bounds, Size, StoreError};
use crate::volume::VolumePath;

/// An open or closed shard.
#[derive(Debug)]
pub(super) struct Shard {
    /// Its number.
    pub(super) id: ShardId,
    /// The commands queued for its writer. Closing the queue closes the shard.
    pub(super) queue: Queue,
    /// Its database, while it is open. Only I/O tasks may use or drop it.
    pub(super) db: Mutex<Option<Arc<Db>>>,
}

impl Shard {
    /// A shard with an open, empty queue.
    pub(super) fn new(id: ShardId, queue_bytes: usize) -> Self {
        Self {
            id,
            queue: Queue::new(queue_bytes),
            db: Mutex::default(),
        }
    }

    /// Fails with the reason if the shard is closed.
    pub(super) fn check(&self) -> Result<(), StoreError> {
        self.queue.close_reason().map_or(Ok(()), Err)
    }

    /// The database.
    pub(super) fn db(&self) -> Result<Arc<Db>, StoreError> {
        self.check()?;
        let closed = || StoreError::Offline("the shard is being closed".to_owned());
        self.db.lock().clone().ok_or_else(closed)
    }

    /// Takes the shard offline after corruption or an I/O error.
    pub(super) fn take_offline(&self, error: &StoreError) {
        if self.check().is_ok() {
            tracing::error!(shard = self.id.0, %error, "the shard is offline");
            self.queue.close(error);
        }
    }
}

impl QueuedShard for Shard {
    fn dir(id: ShardId) -> VolumePath {
        super::kv_dir(id)
    }

    fn id(&self) -> ShardId {
        self.id
    }

    fn queue(&self) -> &Queue {
        &self.queue
    }
}

/// A log's committed state, as readers see it.
#[derive(Debug)]
pub(super) struct Log {
    /// Its id.
    pub(super) id: LogId,
    /// The topic's name.
    pub(super) name: Arc<str>,
    /// Its creation sequence number, which is part of its batches' keys.
    pub(super) creation_seq: u64,
    /// Its shard.
    pub(super) shard: Arc<Shard>,
    /// Log start offset and durable end offset.
    pub(super) bounds: watch::Sender<Bounds>,
    size: Mutex<Size>,
    /// Incremented before and after compaction replaces batches, so that readers detect a race.
    compaction_seq: AtomicU64,
}

impl Log {
    /// A log of `shard`.
    pub(super) fn new(id: LogId, entry: &LogEntry, shard: &Arc<Shard>) -> Arc<Self> {
        Arc::new(Self {
            id,
            name: Arc::clone(&entry.name),
            creation_seq: entry.creation_seq,
            shard: Arc::clone(shard),
            bounds: watch::Sender::new(entry.bounds),
            size: Mutex::new(size(entry)),
            compaction_seq: AtomicU64::new(0),
        })
    }

    /// The compaction sequence counter, which is odd while batches are being replaced.
    pub(super) fn compaction_seq(&self) -> u64 {
        self.compaction_seq.load(Ordering::SeqCst)
    }

    /// Marks the beginning or the end of a replacement of batches.
    pub(super) fn bump_compaction_seq(&self) {
        self.compaction_seq.fetch_add(1, Ordering::SeqCst);
    }

    /// Publishes the log's durable size and bounds.
    pub(super) fn publish(&self, entry: &LogEntry) {
        *self.size.lock() = size(entry);
        self.bounds
            .send_if_modified(|bounds| std::mem::replace(bounds, entry.bounds) != entry.bounds);
    }

    /// The log's size from the log start offset on.
    pub(super) fn size(&self) -> Size {
        *self.size.lock()
    }

    /// Returns the bounds; fails if `from` is outside them or the shard is closed.
    pub(super) fn bounds_for(&self, from: i64) -> Result<Bounds, StoreError> {
        self.shard.check()?;
        let bounds = *self.bounds.borrow();
        if from < bounds.start || from > bounds.end {
            return Err(StoreError::OutOfRange {
                start: bounds.start,
                end: bounds.end,
            });
        }
        Ok(bounds)
    }
}

/// The size of a log's batches after trims and compaction.
pub(super) fn size(entry: &LogEntry) -> Size {
    Size {
        bytes: entry
            .bytes_appended
            .saturating_sub(entry.bytes_before_start)
            .saturating_add_signed(entry.bytes_compacted.saturating_neg()),
        from: entry.bounds.start,
    }
}

impl RegistryEntry for Log {
    fn id(&self) -> LogId {
        self.id
    }

    fn shard_id(&self) -> ShardId {
        self.shard.id
    }
}

/// The logs of all shards that were opened.
pub(super) type LogRegistry = crate::store::registry::Registry<Log>;
