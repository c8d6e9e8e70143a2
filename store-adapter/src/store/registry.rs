//! A shared map of a store's logs, so that readers find a log without waiting for a writer task.
//! Logs are grouped into shards, which a broker opens and closes as a whole.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;

use crate::ids::{LogId, ShardId};

/// The keys that the registry needs from a log.
pub(crate) trait RegistryEntry {
    /// The log's ID.
    fn id(&self) -> LogId;
    /// The shard that stores the log.
    fn shard_id(&self) -> ShardId;
}

/// The logs of all shards that were opened.
#[derive(Debug)]
pub(crate) struct Registry<L> {
    logs: RwLock<BTreeMap<LogId, Arc<L>>>,
}

impl<L> Default for Registry<L> {
    fn default() -> Self {
        Self {
            logs: RwLock::default(),
        }
    }
}

impl<L: RegistryEntry> Registry<L> {
    pub(crate) fn get(&self, id: LogId) -> Option<Arc<L>> {
        self.logs.read().get(&id).cloned()
    }

    /// All logs, in order of their ids.
    pub(crate) fn all(&self) -> Vec<Arc<L>> {
        self.logs.read().values().cloned().collect()
    }

    /// Registers logs, replacing any with the same IDs.
    pub(crate) fn insert(&self, logs: impl IntoIterator<Item = Arc<L>>) {
        let mut by_id = self.logs.write();
        for log in logs {
            by_id.insert(log.id(), log);
        }
    }

    /// Removes a log, but only if it is registered in `shard`.
    pub(crate) fn remove(&self, id: LogId, shard: ShardId) {
        let mut by_id = self.logs.write();
        if by_id.get(&id).is_some_and(|log| log.shard_id() == shard) {
            by_id.remove(&id);
        }
    }

    /// Removes all logs of `shard`.
    pub(crate) fn remove_shard(&self, shard: ShardId) {
        self.logs.write().retain(|_, log| log.shard_id() != shard);
    }
}
