//! Which group slots this process can answer for.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, RwLock};
use store_adapter::ids::OwnerEpoch;
use tokio::sync::watch;

use super::offset_state::OffsetState;
use crate::machine::group::GroupError;
use crate::volume::layout;

/// What is known of a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// It is being taken over: which groups it has is not known yet.
    Loading,
    /// Its groups are known.
    Ready,
    /// Another process has it.
    Lost,
}

/// The slots. Where groups have no files every slot can be answered for; where they have, only
/// one that this process has taken over by the assigned epoch.
#[derive(Debug, Default)]
pub(super) struct Slots {
    phases: RwLock<BTreeMap<u32, (Phase, OwnerEpoch)>>,
    /// A writer holds a receiver of this for as long as it works on a group.
    shift: Mutex<watch::Sender<()>>,
    /// Whether groups have files.
    filed: AtomicBool,
    /// Whether a slot became ready since all group files were last found to be read.
    may_have_unread: Mutex<bool>,
    /// Files under hashed names that do not tell their group, which are damaged or could not be
    /// read, with their slots. At most one a file.
    untold: RwLock<BTreeMap<String, u32>>,
}

impl Slots {
    /// Begins to take a slot over.
    pub(super) fn begin(&self, slot: u32, epoch: OwnerEpoch) {
        self.phases.write().insert(slot, (Phase::Loading, epoch));
    }

    /// From now on groups have files.
    pub(super) fn set_filed(&self) {
        self.filed.store(true, Ordering::Relaxed);
    }

    /// A lost slot stays lost until it is begun again.
    pub(super) fn set(&self, slot: u32, phase: Phase) {
        if phase == Phase::Ready {
            *self.may_have_unread.lock() = true;
        }
        if let Some((held, _)) = self.phases.write().get_mut(&slot)
            && *held != Phase::Lost
        {
            *held = phase;
        }
        if phase == Phase::Lost {
            self.untold.write().retain(|_, of| *of != slot);
        }
    }

    /// The epoch by which a slot is held.
    pub(super) fn epoch(&self, slot: u32) -> Option<OwnerEpoch> {
        let held = self.phases.read().get(&slot).copied();
        held.and_then(|(phase, epoch)| (phase != Phase::Lost).then_some(epoch))
    }

    /// Whether requests for groups of a slot, which is assigned by `epoch`, can be answered.
    pub(super) fn check(&self, slot: u32, epoch: u32) -> Result<(), GroupError> {
        match self.phases.read().get(&slot) {
            Some((_, held)) if held.assignment != epoch => Err(GroupError::NotCoordinator),
            Some((Phase::Ready, _)) => Ok(()),
            Some((Phase::Loading, _)) => Err(GroupError::CoordinatorLoading),
            None if !self.filed.load(Ordering::Relaxed) => Ok(()),
            Some((Phase::Lost, _)) | None => Err(GroupError::NotCoordinator),
        }
    }

    /// Slots that are not ready, and not lost.
    pub(super) fn loading(&self) -> usize {
        let phases = self.phases.read();
        let loading = phases.values().filter(|held| held.0 == Phase::Loading);
        loading.count()
    }

    /// The result of `scan`, which visits every group. It is skipped once it has found no unread
    /// file, until another slot becomes ready.
    pub(super) fn has_unread(&self, scan: impl FnOnce() -> bool) -> bool {
        let mut unread = self.may_have_unread.lock();
        *unread = *unread && scan();
        *unread
    }

    /// To be held while a group's file is read or written.
    pub(super) fn at_work(&self) -> watch::Receiver<()> {
        self.shift.lock().subscribe()
    }

    /// Waits for the work that began before this call. It must not continue under a new claim.
    pub(super) async fn finish_work(&self) {
        let before = std::mem::take(&mut *self.shift.lock());
        before.closed().await;
    }

    /// A file with this name does not tell its group.
    pub(super) fn set_untold(&self, slot: u32, file_name: String) {
        self.untold.write().insert(file_name, slot);
    }

    /// The files that do not tell their group, with their slots.
    pub(super) fn untold(&self) -> BTreeMap<String, u32> {
        self.untold.read().clone()
    }

    /// What became of the file with this name is known.
    pub(super) fn is_told(&self, file_name: &str) {
        self.untold.write().remove(file_name);
    }

    /// The group's file was read: whether there is one is known.
    pub(super) fn told(&self, group: &str) {
        if !self.untold.read().is_empty() {
            let mut untold = self.untold.write();
            file_names(group).for_each(|name| {
                untold.remove(&name);
            });
        }
    }

    /// Whether such a file may be the group's: it has to be read before the group is answered.
    pub(super) fn may_be_untold(&self, group: &str) -> bool {
        let untold = self.untold.read();
        !untold.is_empty() && file_names(group).any(|name| untold.contains_key(&name))
    }

    /// The offsets of a group that nothing is known of.
    pub(super) fn new_state(&self, group: &str) -> OffsetState {
        if self.may_be_untold(group) {
            OffsetState::unread()
        } else {
            OffsetState::default()
        }
    }
}

fn file_names(group: &str) -> impl Iterator<Item = String> {
    (0..=layout::OFFSETS_CASE_NAME).map(move |number| {
        let path = layout::offsets_path(group, number);
        path.file_name().to_owned()
    })
}
