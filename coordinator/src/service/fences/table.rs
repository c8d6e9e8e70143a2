//! The minimum epochs of fenced producers, in memory. Every data batch with a producer ID is
//! checked against them, so a zombie is rejected even by partitions that have not seen its new
//! epoch.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::RwLock;
use store_adapter::ids::{ProducerEpoch, ProducerId};

use crate::machine::producer::id_block;
use crate::machine::txn::Fence;

/// The lowest accepted epoch of each fenced producer.
#[derive(Debug, Default)]
pub struct FenceTable {
    epochs: RwLock<BTreeMap<ProducerId, ProducerEpoch>>,
    /// Whether the table has entries. On most brokers it has none, so batches skip the lock.
    has_entries: AtomicBool,
    id_floor: i64,
}

impl FenceTable {
    /// A table that rejects every producer from before a recovery.
    pub(super) fn with_id_floor(id_floor: i64) -> Self {
        Self {
            id_floor,
            ..Self::default()
        }
    }

    /// Whether a recovery has fenced every epoch of this producer.
    pub fn predates_recovery(&self, id: ProducerId) -> bool {
        id_block::is_below(id, self.id_floor)
    }

    /// Whether a data batch of this producer and epoch must be rejected.
    pub fn is_stale(&self, id: ProducerId, epoch: ProducerEpoch) -> bool {
        if self.predates_recovery(id) {
            return true;
        }
        if id.0 < 0 || !self.has_entries.load(Ordering::Acquire) {
            return false;
        }
        let epochs = self.epochs.read();
        epochs.get(&id).is_some_and(|min_epoch| epoch < *min_epoch)
    }

    /// Every fence, in order of producer ids.
    pub fn list(&self) -> Vec<Fence> {
        let epochs = self.epochs.read();
        let fence = |(pid, epoch): (&ProducerId, &ProducerEpoch)| Fence {
            pid: *pid,
            epoch: *epoch,
        };
        epochs.iter().map(fence).collect()
    }

    /// Adds fences. An existing fence with a higher epoch is kept.
    pub fn raise(&self, fences: impl IntoIterator<Item = Fence>) {
        let mut epochs = self.epochs.write();
        for fence in fences {
            let min_epoch = epochs.entry(fence.pid).or_insert(fence.epoch);
            *min_epoch = fence.epoch.max(*min_epoch);
        }
        self.has_entries
            .store(!epochs.is_empty(), Ordering::Release);
    }

    /// Replaces all fences.
    pub(super) fn replace(&self, all: BTreeMap<ProducerId, ProducerEpoch>) {
        let mut epochs = self.epochs.write();
        self.has_entries.store(!all.is_empty(), Ordering::Release);
        let before = std::mem::replace(&mut *epochs, all);
        drop(epochs);
        // Free the old map outside the lock, so that no batch waits for it.
        drop(before);
    }
}
