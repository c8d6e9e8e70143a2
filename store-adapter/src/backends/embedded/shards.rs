//! Routes the journal and kv stores' writes to the right shard. A shard is a set of partition logs
//! with one writer task, which takes its commands from a queue.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use parking_lot::RwLock;
use tokio::sync::oneshot;
use uuid::Uuid;

use super::queue::{Command, Queue, Reply};
use crate::ids::{LogId, ShardId};
use crate::runtime::BoxFuture;
use crate::store::{Commit, Op, StoreError};
use crate::volume::VolumePath;

/// Maximum number of operations in one atomic write.
const OPS_MAX: usize = 16_384;
/// Maximum length of a topic name, in bytes.
const NAME_MAX: usize = 4096;

/// A shard with a writer.
pub(crate) trait QueuedShard {
    /// The directory to report in errors.
    fn dir(id: ShardId) -> VolumePath;
    fn id(&self) -> ShardId;
    fn queue(&self) -> &Queue;
}

/// Queues a command and waits for its outcome.
pub(crate) async fn call_writer<T>(
    shard: &impl QueuedShard,
    command: impl FnOnce(Reply<T>) -> Command,
) -> Result<T, StoreError> {
    let (reply, outcome) = oneshot::channel();
    shard.queue().push(command(reply));
    // A writer that stopped without replying may still have applied the command.
    outcome
        .await
        .unwrap_or(Err(StoreError::Uncertain { fenced: false }))
}

/// The handle of a writer task, running or finished.
pub(crate) struct WriterTask(pub(crate) BoxFuture<'static, ()>);

impl fmt::Debug for WriterTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Task")
    }
}

impl WriterTask {
    /// Closes the shard and waits for the task to finish.
    pub(crate) async fn close_and_join(self, shard: Option<Arc<impl QueuedShard>>) {
        if let Some(shard) = shard
            && let Err(error) = call_writer(&*shard, Command::Close).await
        {
            tracing::debug!(shard = shard.id().0, %error, "the shard was already closed");
        }
        self.0.await;
    }
}

/// Queues an atomic write on its logs' shard. Rejects a write that spans shards.
pub(crate) fn submit<S: QueuedShard>(
    ops: Vec<Op>,
    shard_of: impl Fn(LogId) -> Result<Arc<S>, StoreError>,
) -> Result<Commit, StoreError> {
    if ops.len() > OPS_MAX {
        return Err(StoreError::Unsupported("too many operations in one write"));
    }
    let mut shards = ops.iter().map(|op| shard_of(op.log()));
    let Some(shard) = shards.next().transpose()? else {
        return Ok(Commit::ready(Ok(())));
    };
    for other in shards {
        if other?.id() != shard.id() {
            return Err(StoreError::Unsupported("an atomic write across shards"));
        }
    }
    let (reply, commit) = Commit::pair();
    shard.queue().push(Command::AtomicWrite(ops, reply));
    Ok(commit)
}

/// The shards that are open, being opened, or failed. Dropping it closes them.
#[derive(Debug)]
pub(crate) struct Shards<S: QueuedShard>(RwLock<BTreeMap<ShardId, Arc<S>>>);

impl<S: QueuedShard> Shards<S> {
    pub(crate) fn new() -> Self {
        Self(RwLock::default())
    }

    pub(crate) fn insert(&self, shard: Arc<S>) -> Option<Arc<S>> {
        self.0.write().insert(shard.id(), shard)
    }

    /// Inserts a shard that rejects everything, so that its logs do not seem deleted meanwhile.
    pub(crate) fn begin_opening(&self, placeholder: S) -> Option<Arc<S>> {
        let reason = format!("{}: the shard is being opened", S::dir(placeholder.id()));
        placeholder.queue().close(&StoreError::Offline(reason));
        self.insert(Arc::new(placeholder))
    }

    pub(crate) fn remove(&self, id: ShardId) -> Option<Arc<S>> {
        self.0.write().remove(&id)
    }

    pub(crate) fn get(&self, id: ShardId) -> Result<Arc<S>, StoreError> {
        let not_open = || StoreError::Offline(format!("{}: the shard is not open", S::dir(id)));
        self.0.read().get(&id).cloned().ok_or_else(not_open)
    }

    /// Fails with the reason unless the shard is open.
    pub(crate) fn check(&self, id: ShardId) -> Result<(), StoreError> {
        self.get(id)?.queue().close_reason().map_or(Ok(()), Err)
    }

    /// The error for an unknown log, which may belong to a shard that is not open.
    pub(crate) fn unknown_log(&self) -> StoreError {
        let closed = self
            .0
            .read()
            .values()
            .find_map(|it| it.queue().close_reason());
        closed.unwrap_or(StoreError::NotFound)
    }

    pub(crate) async fn create(
        &self,
        id: LogId,
        name: &str,
        shard: ShardId,
    ) -> Result<(), StoreError> {
        if name.len() > NAME_MAX {
            return Err(StoreError::Unsupported("the topic name is too long"));
        }
        call_writer(&*self.get(shard)?, |reply| {
            Command::Create(id, name.to_owned(), reply)
        })
        .await
    }

    /// Deletes a topic's logs. Its partitions may be in any shard, so every writer is called.
    pub(crate) async fn delete(&self, topic: Uuid) -> Result<(), StoreError> {
        let shards: Vec<Arc<S>> = self.0.read().values().cloned().collect();
        for shard in shards {
            call_writer(&*shard, |reply| Command::Delete(topic, reply)).await?;
        }
        Ok(())
    }
}

impl<S: QueuedShard> Drop for Shards<S> {
    fn drop(&mut self) {
        for shard in self.0.get_mut().values() {
            shard.queue().push(Command::Close(oneshot::channel().0));
        }
    }
}
