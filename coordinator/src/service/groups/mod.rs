//! The group coordinator: admits requests, holds pending ones, and runs deadlines.
//!
//! Group IDs hash to slots, and a broker coordinates the groups in the slots that it owns. The
//! state machines in `machine::group` make the decisions. Each group's in-memory state is under one
//! lock, in a [`GroupCell`]. A pending request is a oneshot channel in that cell. One task runs the
//! deadlines of all groups.

mod budget;
pub mod cell;
mod consumers;
mod deadlines;
mod files;
mod housekeeping;
mod inspect;
mod loader;
mod members;
mod offset_service;
mod offset_state;
mod offsets;
mod offsets_topic;
mod routing;
mod shares;
mod slots;
mod streams;
mod unload;
mod writers;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use parking_lot::{Mutex, RwLock};
use store_adapter::runtime::Env;
use tokio::sync::{Notify, oneshot};

use self::budget::IssuedIds;
pub use self::budget::{MEMBERS_BYTES_MAX, OFFSETS_BYTES_MAX, PENDING_ALL_MAX};
pub use self::cell::{CellState, GroupCell};
pub use self::consumers::GROUP_CONFIGS_PREFIX;
pub use self::files::{FoundGroup, GroupFileError, GroupFiles};
pub use self::inspect::ListedGroup;
pub use self::offset_service::Offsets;
pub use self::offset_state::{OffsetState, PendingWrite};
pub use self::offsets::{FetchedOffset, FetchedTopic, OffsetCommit, OffsetConfig, TopicPartitions};
#[doc(hidden)]
pub use self::offsets_topic::OFFSETS_TOPIC;
pub use self::routing::{GroupRouting, Route};
use self::slots::Slots;
pub use self::writers::OffsetCounters;
use self::writers::WriteQueue;

use crate::machine::group::classic::{ClassicConfig, ClassicGroup, Effects};
use crate::machine::group::consumer::ConsumerConfig;
use crate::machine::group::{GroupError, Now};

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::PendingWrite as Pending;

/// Maximum groups in memory. Creating another fails with `COORDINATOR_NOT_AVAILABLE (15)`.
pub const GROUPS_MAX: usize = 1 << 20;

/// Configuration of the group coordinator.
#[derive(Debug, Clone)]
pub struct GroupConfig {
    /// Settings for classic groups.
    pub classic: ClassicConfig,
    /// Settings for committed offsets.
    pub offsets: OffsetConfig,
    /// Memory budget for the members of all groups, in bytes.
    pub members_bytes_max: usize,
    /// Budget for the offsets of all groups, in bytes.
    pub offsets_bytes_max: usize,
    /// Maximum members, across all groups, that have received an ID but not yet rejoined with it.
    pub pending_max: usize,
}

impl Default for GroupConfig {
    fn default() -> Self {
        Self {
            classic: ClassicConfig::default(),
            offsets: OffsetConfig::default(),
            members_bytes_max: MEMBERS_BYTES_MAX,
            offsets_bytes_max: OFFSETS_BYTES_MAX,
            pending_max: PENDING_ALL_MAX,
        }
    }
}

/// An immediate or delayed response.
#[derive(Debug)]
pub enum Reply<R> {
    /// The response is ready.
    Now(R),
    /// The request is pending. The sender is dropped only when the service is.
    Later(oneshot::Receiver<R>),
}

/// A shared handle to the group coordinator. Dropping the last clone ends its deadline task.
#[derive(Debug, Clone)]
pub struct Groups {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    env: Env,
    config: GroupConfig,
    consumers: ConsumerConfig,
    routing: Arc<dyn GroupRouting>,
    cells: RwLock<BTreeMap<Arc<str>, Arc<GroupCell>>>,
    /// Groups ordered by their next deadline, with at most one entry per group.
    deadlines: Mutex<BTreeSet<(u64, Arc<str>)>>,
    deadline_changed: Arc<Notify>,
    stopped: AtomicBool,
    /// Memory used by the members of all groups.
    members_bytes: AtomicUsize,
    /// Size of the offsets of all groups.
    offsets_bytes: AtomicUsize,
    /// The most recently issued member IDs.
    issued_ids: IssuedIds,
    /// The ownership state of each group slot.
    slots: Slots,
    /// Groups whose files are to be read or written.
    writes: Arc<WriteQueue>,
    /// The partitions of `__consumer_offsets`.
    views: offsets_topic::Views,
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.deadline_changed.notify_one();
    }
}

impl Groups {
    /// Starts the service with no groups.
    pub fn start(env: &Env, config: GroupConfig, routing: Arc<dyn GroupRouting>) -> Self {
        Self::start_with(env, config, ConsumerConfig::default(), routing)
    }

    /// Like [`Groups::start`], with settings for consumer groups.
    pub fn start_with(
        env: &Env,
        config: GroupConfig,
        consumers: ConsumerConfig,
        routing: Arc<dyn GroupRouting>,
    ) -> Self {
        let wake = Arc::new(Notify::new());
        let shared = Arc::new(Shared {
            env: env.clone(),
            config,
            consumers,
            routing,
            cells: RwLock::default(),
            deadlines: Mutex::default(),
            deadline_changed: Arc::clone(&wake),
            stopped: AtomicBool::new(false),
            members_bytes: AtomicUsize::new(0),
            offsets_bytes: AtomicUsize::new(0),
            issued_ids: IssuedIds::default(),
            slots: Slots::default(),
            writes: Arc::new(WriteQueue::new()),
            views: offsets_topic::Views::default(),
        });
        let task = deadlines::run(env.clone(), Arc::downgrade(&shared), wake);
        drop(env.runtime.spawn("group-deadlines", Box::pin(task)));
        Self { shared }
    }

    /// Settings.
    pub fn config(&self) -> &GroupConfig {
        &self.shared.config
    }

    /// The current monotonic and wall-clock time.
    pub fn now(&self) -> Now {
        let clock = &self.shared.env.clock;
        Now {
            mono_ms: u64::try_from(clock.monotonic().as_millis()).unwrap_or(u64::MAX),
            wall_ms: clock.wall_ms(),
        }
    }

    /// Finds the coordinator of a group.
    pub fn route(&self, group: &str) -> Route {
        self.shared.routing.route(group)
    }

    /// Checks that this broker can currently serve requests for the group.
    pub fn admit(&self, group: &str) -> Result<(), GroupError> {
        self.check_running()?;
        match self.route(group) {
            // This broker has lost contact with its cluster, so the route may be stale.
            _ if !self.shared.routing.is_current() => Err(GroupError::NotCoordinator),
            Route::Here { slot, epoch } => self.shared.slots.check(slot, epoch),
            Route::Broker(_) | Route::Nobody => Err(GroupError::NotCoordinator),
        }
    }

    /// The group's cell, if the group is known.
    pub fn cell(&self, group: &str) -> Option<Arc<GroupCell>> {
        self.shared.cells.read().get(group).cloned()
    }

    /// Returns the group's cell, creating an empty group if needed.
    ///
    /// # Errors
    /// [`GroupError::CoordinatorNotAvailable`] at [`GROUPS_MAX`], or as [`Groups::admit`].
    pub fn cell_or_new(&self, group: &str) -> Result<Arc<GroupCell>, GroupError> {
        if let Some(cell) = self.cell(group) {
            return Ok(cell);
        }
        let now = self.now();
        let mut cells = self.shared.cells.write();
        if let Some(cell) = cells.get(group) {
            return Ok(Arc::clone(cell));
        }
        // Check under the lock: an empty cell in a lost slot would hide the group's file from the
        // next takeover.
        self.admit(group)?;
        if cells.len() >= GROUPS_MAX {
            return Err(GroupError::CoordinatorNotAvailable);
        }
        let id: Arc<str> = group.into();
        let offsets = self.shared.slots.new_state(&id);
        let cell = Arc::new(GroupCell::new(Arc::clone(&id), offsets, now));
        cells.insert(id, Arc::clone(&cell));
        Ok(cell)
    }

    /// Runs `decide` under the group's lock, then applies its effects and schedules any deadline or
    /// file I/O. Returns `None` if the group does not exist and `create` is false.
    ///
    /// # Errors
    /// As [`Groups::cell_or_new`].
    pub fn decide<R>(
        &self,
        group: &str,
        create: bool,
        decide: impl FnOnce(&mut CellState, Now) -> (R, Effects),
    ) -> Result<Option<R>, GroupError> {
        loop {
            let cell = if create {
                self.cell_or_new(group)?
            } else {
                match self.cell(group) {
                    Some(cell) => cell,
                    None => return Ok(None),
                }
            };
            let mut state = cell.lock();
            if state.is_unloaded {
                continue;
            }
            // INV-G1: check under the lock, so that `stop` or the loss of the slot sees every
            // pending request and responds to it.
            self.admit(group)?;
            let now = self.now();
            state.expire_rejoin_wait(now);
            let (reply, effects) = decide(&mut state, now);
            self.apply_decision(&cell, &mut state, effects);
            let is_missing = create && state.is_missing();
            drop(state);
            if is_missing {
                // The request did not create the group after all, so drop its cell.
                self.unload_if_missing(group);
            }
            return Ok(Some(reply));
        }
    }

    /// Checks that this broker coordinates the group, and runs `decide` under the group's lock.
    /// Returns `None` for an unknown group, unless `create` is set.
    fn with_cell<R>(
        &self,
        group: &str,
        create: bool,
        decide: impl FnOnce(&mut CellState, Now) -> R,
    ) -> Result<Option<R>, GroupError> {
        self.admit(group)?;
        // A corrupt file with a hashed name may belong to this group.
        let create = create || self.shared.slots.may_have_unidentified_file(group);
        self.decide(group, create, |state, now| {
            (decide(state, now), Effects::default())
        })
    }

    /// Applies a decision's effects, schedules the group's deadline, updates the memory budgets,
    /// and queues the group if its file must be read or written.
    pub(super) fn apply_decision(
        &self,
        cell: &Arc<GroupCell>,
        state: &mut CellState,
        effects: Effects,
    ) {
        state.apply_effects(cell.id(), effects);
        self.schedule_deadline(cell, state);
        self.update_budgets(cell, state);
        if state.offsets.try_mark_queued() {
            self.shared.writes.push(Arc::clone(cell));
        }
    }

    /// Unloads a group without members or offsets, and returns whether it did. If the group still
    /// has tombstones or the outcomes of transactions, it keeps its cell and only its membership is
    /// reset.
    pub fn unload_if_idle(&self, group: &str) -> bool {
        let idle = |state: &CellState| {
            let idle = state.is_idle();
            if idle {
                Ok(())
            } else {
                Err(GroupError::NonEmptyGroup)
            }
        };
        let pending_error = GroupError::CoordinatorNotAvailable;
        if self.drop_cell(group, pending_error, idle).is_ok() {
            return true;
        }
        if let Some(cell) = self.cell(group) {
            let mut state = cell.lock();
            if state.is_unused() {
                (state.classic, state.consumer) = (ClassicGroup::new(self.now()), None);
            }
        }
        false
    }

    /// Creates the cell for a group that has a file, unless the cell exists, and queues the read.
    fn add_stored_group(&self, group: &str, mut offsets: OffsetState) -> Result<(), GroupError> {
        let now = self.now();
        let mut cells = self.shared.cells.write();
        if cells.contains_key(group) {
            return Ok(());
        }
        if cells.len() >= GROUPS_MAX {
            return Err(GroupError::CoordinatorNotAvailable);
        }
        let queued = offsets.try_mark_queued();
        let cell = Arc::new(GroupCell::new(group.into(), offsets, now));
        cells.insert(Arc::clone(cell.id()), Arc::clone(&cell));
        if queued {
            self.shared.writes.push(cell);
        }
        Ok(())
    }

    /// Unloads an idle group that never existed or was deleted, even if no caller is still waiting
    /// for the deletion.
    fn unload_if_missing(&self, group: &str) {
        let mut keeps_tombstones = false;
        let missing = |state: &CellState| {
            let deleted = state.offsets.book.durable().is_deleted();
            keeps_tombstones = deleted && state.offsets.book.has_tombstones();
            let missing = state.is_idle() && (state.is_missing() || deleted);
            missing.then_some(()).ok_or(GroupError::NonEmptyGroup)
        };
        let pending_error = GroupError::CoordinatorNotAvailable;
        if self.drop_cell(group, pending_error, missing).is_ok() {
            tracing::debug!(group, "unloaded a deleted or nonexistent group");
        } else if keeps_tombstones {
            // Its former generation would keep it listed.
            self.unload_if_idle(group);
        }
    }

    /// A snapshot of all cells.
    fn cells(&self) -> Vec<Arc<GroupCell>> {
        self.shared.cells.read().values().cloned().collect()
    }

    /// Drops a cell if the closure allows it. Its pending requests fail with the given error.
    fn drop_cell(
        &self,
        group: &str,
        pending_error: GroupError,
        precondition: impl FnOnce(&CellState) -> Result<(), GroupError>,
    ) -> Result<(), GroupError> {
        let mut cells = self.shared.cells.write();
        let cell = cells.get(group).ok_or(GroupError::GroupIdNotFound)?;
        let cell = Arc::clone(cell);
        let mut state = cell.lock();
        if state.offsets.removal_pending && !state.ownership_lost {
            // A new cell could write the file while it is being removed.
            return Err(GroupError::CoordinatorNotAvailable);
        }
        precondition(&state)?;
        state.is_unloaded = true;
        state.drop_members(group, pending_error, self.now());
        self.update_budgets(&cell, &mut state);
        cells.remove(group);
        if let Some(deadline) = state.queued_deadline.take() {
            let entry = (deadline, Arc::clone(cell.id()));
            self.shared.deadlines.lock().remove(&entry);
        }
        Ok(())
    }

    /// Rejects new requests, and pending joins and syncs, with `NOT_COORDINATOR (16)`, so that
    /// clients look up the coordinator again (INV-G1).
    pub fn stop(&self) {
        self.shared.stopped.store(true, Ordering::Release);
        let now = self.now();
        for cell in self.cells() {
            let mut state = cell.lock();
            state.drop_members(cell.id(), GroupError::NotCoordinator, now);
            self.update_budgets(&cell, &mut state);
        }
    }

    fn check_running(&self) -> Result<(), GroupError> {
        if self.shared.stopped.load(Ordering::Acquire) {
            return Err(GroupError::NotCoordinator);
        }
        Ok(())
    }
}
