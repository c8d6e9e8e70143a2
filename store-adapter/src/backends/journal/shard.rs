//! What the writer of a shard shares with everybody else: the queue, and what is published.

use std::sync::Arc;

use parking_lot::RwLock;
use tokio::sync::watch;

use super::asked::Rewrites;
use super::extents::LogIndex;
use super::files::shard_dir;
use super::queue::Queue;
use crate::backends::shards::Written;
use crate::ids::{LogId, ShardId};
use crate::store::registry::Registered;
use crate::store::{Bounds, StoreError};
use crate::volume::VolumePath;

/// A shard that is open, or was.
#[derive(Debug)]
pub(crate) struct Shard {
    /// Its number.
    pub(crate) id: ShardId,
    /// What waits for its writer; closed with the shard.
    pub(crate) queue: Queue,
    /// What waits for whoever gives space back.
    pub(crate) rewrites: Rewrites,
}

impl Shard {
    /// A shard that takes commands.
    pub(crate) fn new(id: ShardId, queue_bytes: usize) -> Self {
        Self {
            id,
            queue: Queue::new(queue_bytes),
            rewrites: Rewrites::new(),
        }
    }

    /// Why the shard serves nothing, if it does not.
    pub(crate) fn check(&self) -> Result<(), StoreError> {
        self.queue.closed().map_or(Ok(()), Err)
    }
}

impl Written for Shard {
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

/// A log as it is published.
#[derive(Debug)]
pub(crate) struct Log {
    /// Its id.
    pub(crate) id: LogId,
    /// The topic's name.
    pub(crate) name: Arc<str>,
    /// Its shard.
    pub(crate) shard: Arc<Shard>,
    /// Start and durable end.
    pub(crate) bounds: watch::Sender<Bounds>,
    /// Where its batches lie.
    pub(crate) index: RwLock<LogIndex>,
    /// Why it can't be served.
    pub(crate) damaged: Option<StoreError>,
}

impl Log {
    /// Whether the log can be read.
    pub(crate) fn check(&self) -> Result<(), StoreError> {
        self.shard.check()?;
        self.damaged.clone().map_or(Ok(()), Err)
    }
}

impl Registered for Log {
    fn id(&self) -> LogId {
        self.id
    }

    fn shard_id(&self) -> ShardId {
        self.shard.id
    }
}

/// The logs of all shards that were opened.
pub(crate) type Registry = crate::store::registry::Registry<Log>;
