//! Group commit for directory fsyncs: one sync covers all changes made before it began.
//!
//! If no sync of the directory is in flight, the caller runs one. Otherwise the running sync may
//! miss the caller's change, so the caller waits. The first waiter then syncs for all waiters.

use std::collections::BTreeMap;
use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::fault::{Fault, planted};
use crate::volume::{Volume, VolumeError, VolumePath};

/// The callers that wait for a sync that has not begun.
type Waiting = VecDeque<oneshot::Sender<Turn>>;

/// The directories with a sync in flight, each with the waiters for its next sync.
#[derive(Debug, Default)]
pub(super) struct DirSyncs(Mutex<BTreeMap<VolumePath, Waiting>>);

/// The message that wakes a waiter.
#[derive(Debug)]
enum Turn {
    /// The waiter must run the sync, for itself and the other waiters.
    Sync(Leader),
    /// Another caller ran the sync, with this result.
    Synced(Result<(), VolumeError>),
}

/// The right to sync a directory. Dropping it passes that right to the next waiter. If it is
/// dropped before reporting a result, the waiters in `followers` retry.
#[derive(Debug)]
struct Leader {
    syncs: Arc<DirSyncs>,
    dir: VolumePath,
    followers: Waiting,
}

impl DirSyncs {
    /// Makes all earlier changes to `dir` durable.
    ///
    /// # Errors
    /// The error of the sync, which all of its waiters receive.
    pub(super) async fn sync(
        self: &Arc<Self>,
        volume: &Arc<dyn Volume>,
        dir: &VolumePath,
    ) -> Result<(), VolumeError> {
        loop {
            let leader = match self.enter(dir) {
                Ok(leader) => leader,
                // A deliberate bug that only tests can enable.
                Err(_) if planted(Fault::SyncNotAwaited) => return Ok(()),
                Err(turn) => match turn.await {
                    Ok(Turn::Sync(leader)) => leader,
                    Ok(Turn::Synced(outcome)) => return outcome,
                    // The leader was canceled before it had a result.
                    Err(_) => continue,
                },
            };
            let outcome = volume.sync_dir(dir).await;
            leader.finish(&outcome);
            return outcome;
        }
    }

    /// Makes the caller the leader, or returns the channel to wait on if a sync is in flight.
    fn enter(self: &Arc<Self>, dir: &VolumePath) -> Result<Leader, oneshot::Receiver<Turn>> {
        let mut syncing = self.0.lock();
        if let Some(waiting) = syncing.get_mut(dir) {
            let (turn, receiver) = oneshot::channel();
            waiting.push_back(turn);
            return Err(receiver);
        }
        syncing.insert(dir.clone(), Waiting::new());
        Ok(Leader {
            syncs: Arc::clone(self),
            dir: dir.clone(),
            followers: Waiting::new(),
        })
    }
}

impl Leader {
    /// Passes on the leadership, and sends the result to this sync's waiters.
    fn finish(mut self, outcome: &Result<(), VolumeError>) {
        let followers = std::mem::take(&mut self.followers);
        // Let the next sync start before the waiters are notified.
        drop(self);
        for follower in followers {
            // The waiter may have been canceled.
            drop(follower.send(Turn::Synced(outcome.clone())));
        }
    }
}

impl Drop for Leader {
    fn drop(&mut self) {
        let mut syncing = self.syncs.0.lock();
        let waiting = syncing.get_mut(&self.dir).map(std::mem::take);
        let mut followers = waiting.unwrap_or_default();
        let Some(next) = followers.pop_front() else {
            syncing.remove(&self.dir);
            return;
        };
        drop(syncing);
        let leader = Self {
            syncs: Arc::clone(&self.syncs),
            dir: self.dir.clone(),
            followers,
        };
        // If that waiter was canceled, the new leader is dropped, which wakes the next one.
        drop(next.send(Turn::Sync(leader)));
    }
}
