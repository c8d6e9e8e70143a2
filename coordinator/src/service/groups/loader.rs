//! Loads and unloads groups as this broker gains and loses slots (hash buckets of group IDs).
//!
//! Slots are claimed concurrently. A claim fences the previous owner, and returns the files that
//! are recorded as written in the slot. One directory listing, which is fresh because it follows
//! the claims, adds the rest. Each group gets an in-memory cell, and the writer tasks read its
//! file. Until then, requests for that group alone get a retriable error.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use store_adapter::ids::OwnerEpoch;
use store_adapter::runtime::{BoxFuture, Env};
use tokio::sync::watch;

use super::files::{FoundGroup, GroupFileError, GroupFiles};
use super::slots::Phase;
use super::{Groups, OffsetState};

/// Maximum slots that are claimed concurrently.
const CLAIM_TASKS_MAX: usize = 8;
/// The backoff before the first retry.
pub(super) const RETRY_BACKOFF: Duration = Duration::from_millis(500);

/// Maximum backoff before rereading a file whose group ID could not be read.
const IDENTIFY_BACKOFF_MAX: Duration = Duration::from_secs(30);

/// The slots that the assignment gives to this broker.
pub(super) type AssignedSlots = BTreeMap<u32, OwnerEpoch>;

/// The I/O task that takes over and releases slots.
#[derive(Debug, Clone)]
pub(super) struct Loader {
    pub(super) env: Env,
    pub(super) groups: Groups,
    pub(super) files: Arc<dyn GroupFiles>,
    /// The number of group slots in the cluster.
    pub(super) slot_count: u32,
}

/// The result of each slot's claim.
type ClaimResults = Arc<Mutex<BTreeMap<u32, Result<Vec<FoundGroup>, GroupFileError>>>>;

/// Slots that are claimed but still loading, with the files recorded as written there. A retry must
/// not claim again: writers use the claim and its state as soon as one group is found.
type LoadingSlots = BTreeMap<u32, BTreeSet<FoundGroup>>;

impl Loader {
    /// Follows `assigned` until its sender is dropped. The slots in `current` are already
    /// `Loading`.
    pub(super) async fn run(
        self,
        mut current: AssignedSlots,
        mut assigned: watch::Receiver<AssignedSlots>,
    ) {
        let (mut unclaimed, mut loading) = (current.clone(), LoadingSlots::new());
        let mut identify_backoff = RETRY_BACKOFF;
        loop {
            self.claim(&mut unclaimed, &mut loading).await;
            self.discover_groups(&mut loading).await;
            let is_loading = !unclaimed.is_empty() || !loading.is_empty();
            let has_unidentified = !self.groups.shared.slots.unidentified_files().is_empty();
            let wait = if is_loading {
                RETRY_BACKOFF
            } else {
                identify_backoff
            };
            tokio::select! {
                biased;
                changed = assigned.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    let next = assigned.borrow_and_update().clone();
                    self.reassign(&current, &next, &mut unclaimed, &mut loading).await;
                    current = next;
                }
                () = self.env.clock.sleep(wait), if is_loading || has_unidentified => {
                    if !is_loading {
                        identify_backoff = (identify_backoff * 2).min(IDENTIFY_BACKOFF_MAX);
                        self.retry_unidentified().await;
                    }
                }
            }
        }
    }

    /// Any change of a slot's epoch discards its groups: another broker may have had it in between.
    async fn reassign(
        &self,
        current: &AssignedSlots,
        next: &AssignedSlots,
        unclaimed: &mut AssignedSlots,
        loading: &mut LoadingSlots,
    ) {
        for (slot, _) in current
            .iter()
            .filter(|(slot, epoch)| next.get(slot) != Some(epoch))
        {
            self.groups.unload_slot(*slot);
            unclaimed.remove(slot);
            loading.remove(slot);
        }
        let slots = &self.groups.shared.slots;
        // File I/O that began under an old claim must end before a slot is claimed again.
        slots.drain_io().await;
        for (slot, epoch) in next
            .iter()
            .filter(|(slot, by)| current.get(slot) != Some(by))
        {
            slots.begin_loading(*slot, *epoch);
            unclaimed.insert(*slot, *epoch);
        }
    }

    /// Claims the `unclaimed` slots, and gives up any that another process owns.
    async fn claim(&self, unclaimed: &mut BTreeMap<u32, OwnerEpoch>, loading: &mut LoadingSlots) {
        for (slot, outcome) in self.claim_all(unclaimed).await {
            match outcome {
                Ok(written) => {
                    unclaimed.remove(&slot);
                    loading.insert(slot, written.into_iter().collect());
                }
                Err(GroupFileError::Stale) => {
                    unclaimed.remove(&slot);
                    self.groups.unload_fenced_slot(slot);
                }
                Err(error) => tracing::warn!(
                    %error,
                    slot,
                    "failed to take over a group slot; will retry"
                ),
            }
        }
    }

    /// Discovers the groups of claimed slots. A slot stays in `loading` only if it needs a retry.
    async fn discover_groups(&self, loading: &mut LoadingSlots) {
        if loading.is_empty() {
            return;
        }
        let listed = match self.files.list().await {
            Ok(listed) => listed,
            Err(error) => {
                tracing::warn!(%error, "failed to list group offset files; will retry");
                return;
            }
        };
        let mut by_slot = loading.clone();
        for group in listed {
            if let Some(groups) = by_slot.get_mut(&group.slot(self.slot_count)) {
                groups.insert(group);
            }
        }
        for (slot, groups) in by_slot {
            if self.add_groups(slot, groups).await {
                self.groups.shared.slots.set_phase(slot, Phase::Ready);
                loading.remove(&slot);
            }
        }
    }

    async fn claim_all(
        &self,
        unclaimed: &BTreeMap<u32, OwnerEpoch>,
    ) -> BTreeMap<u32, Result<Vec<FoundGroup>, GroupFileError>> {
        let results = ClaimResults::default();
        let slots: Vec<(u32, OwnerEpoch)> = unclaimed.iter().map(|(s, e)| (*s, *e)).collect();
        let mut tasks = Vec::new();
        for chunk in slots.chunks(slots.len().div_ceil(CLAIM_TASKS_MAX).max(1)) {
            let (chunk, files) = (chunk.to_vec(), self.files.clone());
            let results = results.clone();
            let task: BoxFuture<'static, ()> = Box::pin(async move {
                for (slot, epoch) in chunk {
                    let outcome = files.claim(slot, epoch).await;
                    results.lock().insert(slot, outcome);
                }
            });
            tasks.push(self.env.runtime.spawn_io("group-claim", task));
        }
        for task in tasks {
            task.await;
        }
        std::mem::take(&mut *results.lock())
    }

    /// Creates a cell for each group of a slot. Returns false if the slot needs a retry. Files
    /// whose group ID is unreadable are skipped; a request for such a group finds its file again.
    async fn add_groups(&self, slot: u32, groups: BTreeSet<FoundGroup>) -> bool {
        for group in groups {
            let group = match group {
                FoundGroup::Named(group) => group,
                // The file name is a hash, so the group ID must be read from the file.
                FoundGroup::Hashed { name, .. } => match self.files.identify(slot, &name).await {
                    Ok(Some(group)) => group,
                    Ok(None) => continue,
                    Err(GroupFileError::Stale) => {
                        self.groups.unload_fenced_slot(slot);
                        return true;
                    }
                    Err(error) => {
                        // Corruption was already reported. Do not delay the slot's other groups.
                        tracing::warn!(
                            %error,
                            name,
                            "failed to read the group id from an offsets file"
                        );
                        self.groups.shared.slots.mark_unidentified(slot, name);
                        continue;
                    }
                },
            };
            if !self.make_cell(slot, &group) {
                return false;
            }
        }
        true
    }

    /// Creates a group's cell. Returns false if there are too many groups.
    fn make_cell(&self, slot: u32, group: &str) -> bool {
        let installed = self.groups.add_stored_group(group, OffsetState::unread());
        if let Err(error) = installed {
            tracing::error!(%error, slot, "failed to load a group: too many groups");
        }
        installed.is_ok()
    }

    /// Retries the files whose group ID was unreadable. Until it is identified or a client names
    /// it, such a group is not listed.
    async fn retry_unidentified(&self) {
        for (name, slot) in self.groups.shared.slots.unidentified_files() {
            match self.files.identify(slot, &name).await {
                // The file stays marked as unidentified until a writer has read it.
                Ok(Some(group)) => drop(self.make_cell(slot, &group)),
                Ok(None) => self.groups.shared.slots.mark_file_identified(&name),
                Err(GroupFileError::Stale) => self.groups.unload_fenced_slot(slot),
                Err(error) => tracing::debug!(
                    %error,
                    name,
                    "still unable to read the group id from an offsets file"
                ),
            }
        }
    }
}
