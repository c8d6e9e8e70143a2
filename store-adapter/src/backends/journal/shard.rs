//! A shard is one journal, shared by many partition logs. This is the state that its writer task
//! shares with other tasks: its request queues, and each log's committed offsets and index.

use std::sync::Arc;

use parking_lot::RwLock;
use tokio::sync::watch;

use super::catalogue::LogEntry;
use super::format::extents::LogIndex;
use super::read::tail::Tail;
use super::reclaim::compaction_queue::CompactionQueue;
use crate::backends::embedded::dirs::shard_dir;
use crate::backends::embedded::queue::Queue;
use crate::backends::embedded::shards::QueuedShard;
use crate::ids::{LogId, ShardId};
use crate::store::registry::RegistryEntry;
use crate::store::{Bounds, StoreError};
use crate::volume::VolumePath;

/// An open or closed shard.
#[derive(Debug)]
pub(crate) struct Shard {
    /// The shard's ID.
    pub(crate) id: ShardId,
    /// Commands for the writer. Closing this queue closes the shard.
    pub(crate) queue: Queue,
    /// Compaction requests for the background task that rewrites closed files.
    pub(crate) compactions: CompactionQueue,
}

impl Shard {
    /// Creates an open shard with empty queues.
    pub(crate) fn new(id: ShardId, queue_bytes: usize) -> Self {
        Self {
            id,
            queue: Queue::new(queue_bytes),
            compactions: CompactionQueue::new(),
        }
    }

    /// Fails with the reason if the shard is closed.
    pub(crate) fn check(&self) -> Result<(), StoreError> {
        self.queue.close_reason().map_or(Ok(()), Err)
    }
}

impl QueuedShard for Shard {
    fn dir(id: ShardId) -> VolumePath {
        shard_dir(id)
    }

    fn id(&self) -> ShardId {
        self.id
    }

    fn queue(&self) -> &Queue {
        &self.queue
    }
}

/// The published state of a log, as readers see it.
#[derive(Debug)]
pub(crate) struct Log {
    /// Its id.
    pub(crate) id: LogId,
    pub(crate) create_lsn: u64,
    /// The topic's name.
    pub(crate) name: Arc<str>,
    /// Its shard.
    pub(crate) shard: Arc<Shard>,
    /// Log start offset and durable end offset.
    pub(crate) bounds: watch::Sender<Bounds>,
    /// Where its batches are stored.
    pub(crate) index: RwLock<LogIndex>,
    pub(crate) tail: Tail,
    /// The error to return if the log is corrupt.
    pub(crate) corruption: Option<StoreError>,
}

impl Log {
    pub(crate) fn new(id: LogId, entry: &LogEntry, shard: &Arc<Shard>) -> Self {
        Self {
            id,
            create_lsn: entry.create_lsn,
            name: Arc::clone(&entry.name),
            shard: Arc::clone(shard),
            bounds: watch::Sender::new(entry.bounds),
            index: RwLock::default(),
            tail: Tail::default(),
            corruption: entry.corruption.clone(),
        }
    }

    /// Fails if the shard is closed or the log is corrupt.
    pub(crate) fn check(&self) -> Result<(), StoreError> {
        self.shard.check()?;
        self.corruption.clone().map_or(Ok(()), Err)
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
pub(crate) type LogRegistry = crate::store::registry::Registry<Log>;
