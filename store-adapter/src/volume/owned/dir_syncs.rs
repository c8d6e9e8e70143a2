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
type Waiters = VecDeque<oneshot::Sender<Wakeup>>;

/// The directories with a sync in flight, each with the waiters for its next sync.
#[derive(Debug, Default)]
pub(super) struct DirSyncs(Mutex<BTreeMap<VolumePath, Waiters>>);

/// The message that wakes a waiter.
#[derive(Debug)]
enum Wakeup {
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
    followers: Waiters,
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
                Err(wakeup) => match wakeup.await {
                    Ok(Wakeup::Sync(leader)) => leader,
                    Ok(Wakeup::Synced(outcome)) => return outcome,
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
    fn enter(self: &Arc<Self>, dir: &VolumePath) -> Result<Leader, oneshot::Receiver<Wakeup>> {
        let mut in_flight = self.0.lock();
        if let Some(waiters) = in_flight.get_mut(dir) {
            let (wakeup, receiver) = oneshot::channel();
            waiters.push_back(wakeup);
            return Err(receiver);
        }
        in_flight.insert(dir.clone(), Waiters::new());
        Ok(Leader {
            syncs: Arc::clone(self),
            dir: dir.clone(),
            followers: Waiters::new(),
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
            drop(follower.send(Wakeup::Synced(outcome.clone())));
        }
    }
}

impl Drop for Leader {
    fn drop(&mut self) {
        let mut in_flight = self.syncs.0.lock();
        let waiters = in_flight.get_mut(&self.dir).map(std::mem::take);
        let mut followers = waiters.unwrap_or_default();
        let Some(next) = followers.pop_front() else {
            in_flight.remove(&self.dir);
            return;
        };
        drop(in_flight);
        let leader = Self {
            syncs: Arc::clone(&self.syncs),
            dir: self.dir.clone(),
            followers,
        };
        // If that waiter was canceled, the new leader is dropped, which wakes the next one.
        drop(next.send(Wakeup::Sync(leader)));
    }
}
