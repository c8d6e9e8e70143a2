//! Tracks which slots (hash buckets of group IDs) this process has taken over, and at which epoch.
//! That decides whether a group request is served, must be retried, or belongs to another broker.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, RwLock};
use store_adapter::ids::OwnerEpoch;
use tokio::sync::watch;

use super::offset_state::OffsetState;
use crate::machine::group::GroupError;
use crate::volume::layout;

/// The ownership state of a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// A takeover is in progress, and the slot's groups are not known yet.
    Loading,
    /// Its groups are known.
    Ready,
    /// Another process owns it.
    Lost,
}

/// The state of all slots. Without group files, every slot can be served. With them, a slot is
/// served only after this process has taken it over at the assigned epoch.
#[derive(Debug, Default)]
pub(super) struct Slots {
    phases: RwLock<BTreeMap<u32, (Phase, OwnerEpoch)>>,
    /// A writer holds a receiver of this for as long as it works on a group.
    io_in_flight: Mutex<watch::Sender<()>>,
    /// Whether groups have files.
    uses_files: AtomicBool,
    /// Whether a slot became ready since all group files were last found to be read.
    may_have_unread: Mutex<bool>,
    /// Files with hashed names whose group ID is unknown because they are corrupt or unreadable.
    /// Maps each file name to its slot.
    unidentified_files: RwLock<BTreeMap<String, u32>>,
}

impl Slots {
    /// Marks a slot as loading at `epoch`.
    pub(super) fn begin_loading(&self, slot: u32, epoch: OwnerEpoch) {
        self.phases.write().insert(slot, (Phase::Loading, epoch));
    }

    /// Records that groups are stored in files, so slots need a takeover.
    pub(super) fn set_uses_files(&self) {
        self.uses_files.store(true, Ordering::Relaxed);
    }

    /// Sets a slot's phase. A lost slot stays lost until the next `begin_loading`.
    pub(super) fn set_phase(&self, slot: u32, phase: Phase) {
        if phase == Phase::Ready {
            *self.may_have_unread.lock() = true;
        }
        if let Some((current, _)) = self.phases.write().get_mut(&slot)
            && *current != Phase::Lost
        {
            *current = phase;
        }
        if phase == Phase::Lost {
            self.unidentified_files
                .write()
                .retain(|_, file_slot| *file_slot != slot);
        }
    }

    /// The owner epoch of a slot that this process holds.
    pub(super) fn epoch(&self, slot: u32) -> Option<OwnerEpoch> {
        let entry = self.phases.read().get(&slot).copied();
        entry.and_then(|(phase, epoch)| (phase != Phase::Lost).then_some(epoch))
    }

    /// Checks that a slot, which is assigned at `epoch`, can serve requests.
    pub(super) fn check(&self, slot: u32, epoch: u32) -> Result<(), GroupError> {
        match self.phases.read().get(&slot) {
            Some((_, owned_epoch)) if owned_epoch.assignment != epoch => {
                Err(GroupError::NotCoordinator)
            }
            Some((Phase::Ready, _)) => Ok(()),
            Some((Phase::Loading, _)) => Err(GroupError::CoordinatorLoading),
            None if !self.uses_files.load(Ordering::Relaxed) => Ok(()),
            Some((Phase::Lost, _)) | None => Err(GroupError::NotCoordinator),
        }
    }

    /// The number of slots that are still loading.
    pub(super) fn loading_count(&self) -> usize {
        let phases = self.phases.read();
        let loading = phases.values().filter(|entry| entry.0 == Phase::Loading);
        loading.count()
    }

    /// The result of `scan`, which visits every group. It is skipped once it has found no unread
    /// file, until another slot becomes ready.
    pub(super) fn has_unread(&self, scan: impl FnOnce() -> bool) -> bool {
        let mut unread = self.may_have_unread.lock();
        *unread = *unread && scan();
        *unread
    }

    /// Returns a guard to hold while a group's file is read or written.
    pub(super) fn io_guard(&self) -> watch::Receiver<()> {
        self.io_in_flight.lock().subscribe()
    }

    /// Waits for file I/O that began before this call. It must not continue after a new takeover.
    pub(super) async fn drain_io(&self) {
        let in_flight = std::mem::take(&mut *self.io_in_flight.lock());
        in_flight.closed().await;
    }

    /// Marks a file as unidentified: its group ID could not be read.
    pub(super) fn mark_unidentified(&self, slot: u32, file_name: String) {
        self.unidentified_files.write().insert(file_name, slot);
    }

    /// The unidentified files, with their slots.
    pub(super) fn unidentified_files(&self) -> BTreeMap<String, u32> {
        self.unidentified_files.read().clone()
    }

    /// Clears a file's unidentified mark.
    pub(super) fn mark_file_identified(&self, file_name: &str) {
        self.unidentified_files.write().remove(file_name);
    }

    /// Clears the mark from every file name that the group may use, after a successful read.
    pub(super) fn mark_group_identified(&self, group: &str) {
        if !self.unidentified_files.read().is_empty() {
            let mut unidentified = self.unidentified_files.write();
            file_names(group).for_each(|name| {
                unidentified.remove(&name);
            });
        }
    }

    /// Whether an unidentified file may belong to the group, and so must be read before serving it.
    pub(super) fn may_have_unidentified_file(&self, group: &str) -> bool {
        let unidentified = self.unidentified_files.read();
        !unidentified.is_empty() && file_names(group).any(|name| unidentified.contains_key(&name))
    }

    /// The initial offset state for a group that is not in memory.
    pub(super) fn new_state(&self, group: &str) -> OffsetState {
        if self.may_have_unidentified_file(group) {
            OffsetState::unread()
        } else {
            OffsetState::default()
        }
    }
}

/// Every name that the group's file may have. Numbered alternatives are used after an interrupted
/// removal, and the last one if the name differs only in case from that of another group.
fn file_names(group: &str) -> impl Iterator<Item = String> {
    (0..=layout::OFFSETS_CASE_NAME).map(move |number| {
        let path = layout::offsets_path(group, number);
        path.file_name().to_owned()
    })
}
