//! Starts the tasks that load, write and expire committed offsets. Group IDs hash to slots, as they
//! hash to `__consumer_offsets` partitions in Kafka, and the tasks serve this broker's slots.

use std::sync::Arc;

use store_adapter::ids::OwnerEpoch;
use store_adapter::runtime::Env;
use tokio::sync::watch;

use super::cell::GroupCell;
use super::files::GroupFiles;
use super::housekeeping::Housekeeper;
use super::loader::{AssignedSlots, Loader};
use super::writers::{OffsetCounters, WriteQueue, Writer};
use super::{Groups, Route};
use crate::service::metadata::view::ClusterView;

/// A shared handle to the offset service. Dropping the last clone ends its tasks.
#[derive(Debug, Clone)]
pub struct Offsets {
    pub(super) shared: Arc<Shared>,
}

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) groups: Groups,
    pub(super) view: watch::Receiver<Arc<ClusterView>>,
    queue: Arc<WriteQueue>,
    counters: Arc<OffsetCounters>,
    assigned_slots: watch::Sender<AssignedSlots>,
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.queue.close();
        self.queue.retry_scheduled.notify_one();
    }
}

impl Offsets {
    /// Starts the service on the slots that this broker owns. Requests for a group get a retriable
    /// error until its slot is taken over and its file is read.
    pub fn start(
        env: &Env,
        groups: &Groups,
        files: &Arc<dyn GroupFiles>,
        view: watch::Receiver<Arc<ClusterView>>,
        slots: Vec<(u32, OwnerEpoch)>,
    ) -> Self {
        let queue = Arc::clone(&groups.shared.writes);
        let slots = AssignedSlots::from_iter(slots);
        // From here on, a slot must be taken over before its groups are served.
        groups.shared.slots.set_uses_files();
        for (slot, epoch) in &slots {
            groups.shared.slots.begin_loading(*slot, *epoch);
        }
        let (assigned, changes) = watch::channel(slots.clone());
        let counters = Arc::new(OffsetCounters::default());
        let writer = Writer {
            env: env.clone(),
            groups: groups.clone(),
            files: Arc::clone(files),
            queue: Arc::clone(&queue),
            counters: Arc::clone(&counters),
        };
        writer.start();
        let count = view.borrow().assignment.group_slots.len();
        let loader = Loader {
            env: env.clone(),
            groups: groups.clone(),
            files: Arc::clone(files),
            slot_count: u32::try_from(count).unwrap_or(u32::MAX),
        };
        let task = Box::pin(loader.run(slots, changes));
        drop(env.runtime.spawn_io("group-slots", task));
        let housekeeper = Housekeeper {
            env: env.clone(),
            groups: groups.clone(),
            queue: Arc::clone(&queue),
            view: view.clone(),
        };
        // Scanning every offset would block an async worker thread.
        let task = Box::pin(housekeeper.run());
        drop(env.runtime.spawn_io("group-retention", task));
        let shared = Shared {
            groups: groups.clone(),
            view,
            queue,
            counters,
            assigned_slots: assigned,
        };
        Self {
            shared: Arc::new(shared),
        }
    }

    /// Counters of group file writes.
    pub fn counters(&self) -> &Arc<OffsetCounters> {
        &self.shared.counters
    }

    /// Slots that are still being taken over.
    pub fn slots_loading(&self) -> usize {
        self.shared.groups.shared.slots.loading_count()
    }

    /// Whether a slot is still being taken over, or its groups' files are still being read.
    pub fn is_loading(&self) -> bool {
        let groups = &self.shared.groups;
        let is_unread = |cell: &Arc<GroupCell>| cell.lock().offsets.check_read_attempted().is_err();
        let slots = &groups.shared.slots;
        // `has_unread` skips the scan if it found nothing last time and no slot has loaded since.
        slots.loading_count() > 0 || slots.has_unread(|| groups.cells().iter().any(is_unread))
    }

    /// Sets this broker's slots to `owned`: takes over new slots and unloads those not listed.
    pub fn assign(&self, owned: Vec<(u32, OwnerEpoch)>) {
        let next = AssignedSlots::from_iter(owned);
        let assigned = &self.shared.assigned_slots;
        assigned.send_if_modified(|current| std::mem::replace(current, next) != *current);
    }

    /// The group's slot and the epoch at which this broker took it over, if it still owns it.
    pub fn owned_slot(&self, group: &str) -> Option<(u32, OwnerEpoch)> {
        let groups = &self.shared.groups;
        let Route::Here { slot, .. } = groups.route(group) else {
            return None;
        };
        Some((slot, self.slot_epoch(slot)?))
    }

    /// Internal: the epoch at which this broker took a slot over, if it still owns it.
    #[doc(hidden)]
    pub fn slot_epoch(&self, slot: u32) -> Option<OwnerEpoch> {
        self.shared.groups.shared.slots.epoch(slot)
    }
}
