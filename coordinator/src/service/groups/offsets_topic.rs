//! The partitions of `__consumer_offsets`: each is a view of one slot's durable offsets.
//!
//! A view is built by its first read. From then on, a writer leaves each table that it has stored
//! in the view's inbox, and the next read applies it. A commit therefore never waits for a reader.
//!
//! A view starts above the assignment's version times 2^36. Every takeover and restart writes a new
//! assignment, so positions rise without being stored.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use super::Groups;
use super::offsets::is_topic_deleted;
use crate::machine::group::GroupError;
use crate::machine::group::offsets::{CommittedOffset, Key, OffsetLog, OffsetTable};
use crate::service::metadata::view::{Assignment, ClusterView, Ownership, TopicIndex};

/// Internal: the name of the topic.
pub const OFFSETS_TOPIC: &str = "__consumer_offsets";
const POSITIONS_PER_VERSION: i64 = 1 << 36;
/// A view without reads for this long is dropped at the next retention check.
const IDLE_MS: u64 = 300_000;

/// The views by slot. An entry is never removed, because it knows the last position.
#[derive(Debug, Default)]
pub(super) struct Views(RwLock<BTreeMap<u32, Arc<View>>>);

#[derive(Debug, Default)]
struct View {
    log: Mutex<OffsetLog>,
    /// `None` unless the log is built. It is locked after the log or a group.
    inbox: Mutex<Option<Inbox>>,
    changed: watch::Sender<()>,
}

#[derive(Debug)]
struct Inbox {
    /// The slot's epoch when the log was built.
    epoch: u32,
    read_ms: u64,
    changes: Changes,
}

type Changes = BTreeMap<Arc<str>, Change>;

#[derive(Debug)]
struct Change {
    table: Arc<OffsetTable>,
    /// The group has been deleted since the last read, even if it exists again.
    was_deleted: bool,
}

impl Views {
    fn of(&self, slot: u32) -> Arc<View> {
        let found = self.0.read().get(&slot).cloned();
        found.unwrap_or_else(|| self.0.write().entry(slot).or_default().clone())
    }

    /// Reports a table that has become durable. The caller holds the group's lock.
    pub(super) fn on_written(&self, slot: u32, group: &Arc<str>, table: &Arc<OffsetTable>) {
        if let Some(view) = self.0.read().get(&slot)
            && let Some(inbox) = &mut *view.inbox.lock()
        {
            let earlier = inbox.changes.get(group).is_some_and(|it| it.was_deleted);
            let change = Change {
                table: table.clone(),
                was_deleted: earlier || table.is_group_absent(),
            };
            inbox.changes.insert(group.clone(), change);
            view.changed.send_replace(());
        }
    }

    pub(super) fn drop_idle(&self, now_ms: u64) {
        let views: Vec<_> = self.0.read().values().cloned().collect();
        for view in views {
            let mut log = view.log.lock();
            if (view
                .inbox
                .lock()
                .take_if(|it| it.read_ms + IDLE_MS < now_ms))
            .is_some()
            {
                log.restart(0, false);
                view.changed.send_replace(());
            }
        }
    }
}

fn base(cluster: &ClusterView) -> i64 {
    let version = cluster.assignment.version.cast_signed();
    version.saturating_mul(POSITIONS_PER_VERSION)
}

/// A table's offsets in the topics that exist, or else in those that were deleted.
fn offsets<'a>(
    table: &'a OffsetTable,
    topics: &'a TopicIndex,
    of_deleted: bool,
) -> impl Iterator<Item = (Key, &'a CommittedOffset)> {
    let chosen = table.committed().iter().filter(move |(name, _)| {
        is_topic_deleted(topics, name, table.topic_ids().get(*name).copied()) == of_deleted
    });
    chosen.flat_map(|(name, partitions)| {
        (partitions.iter()).map(|(number, it)| (Some((name.clone(), *number)), it))
    })
}

/// Whether an earlier process may have served the slot.
fn has_predecessor(assignment: &Assignment, owner: Ownership) -> bool {
    let mut brokers = assignment.brokers.iter();
    owner.epoch > 1
        || assignment.controller_epoch > 1
        || brokers.any(|it| it.id == owner.broker && it.instance() > Some(1))
}

/// Internal: `__consumer_offsets`.
#[doc(hidden)]
impl Groups {
    /// No record of this cluster has had a position from this one on.
    pub fn offset_log_limit(&self) -> i64 {
        let base = self.shared.routing.cluster().map_or(0, |it| base(&it));
        base.saturating_add(POSITIONS_PER_VERSION)
    }

    /// Subscribes to the changes of a partition.
    pub fn watch_offset_log(&self, slot: u32) -> watch::Receiver<()> {
        self.shared.views.of(slot).changed.subscribe()
    }

    /// Reads a partition.
    ///
    /// # Errors
    /// If this broker does not serve the slot, or cannot read all of its groups.
    pub fn read_offset_log<R>(
        &self,
        slot: u32,
        read: impl FnOnce(&OffsetLog) -> R,
    ) -> Result<R, GroupError> {
        self.check_running()?;
        let routing = &self.shared.routing;
        let cluster = routing.cluster().filter(|_| routing.is_current());
        let cluster = cluster.ok_or(GroupError::NotCoordinator)?;
        let owner = cluster.assignment.group_slots.get(slot as usize);
        let owner = owner.ok_or(GroupError::NotCoordinator)?;
        let epoch = owner.epoch;
        self.shared.slots.check(slot, epoch)?;
        let view = self.shared.views.of(slot);
        let now = self.now();
        let mut log = view.log.lock();
        let inbox = Inbox {
            epoch,
            read_ms: now.mono_ms,
            changes: Changes::new(),
        };
        let before = view.inbox.lock().replace(inbox);
        let before = before.filter(|it| it.epoch == epoch);
        let is_rebuilt = before.is_none();
        let changes = if let Some(inbox) = before {
            inbox.changes
        } else {
            // A reader that outlives a restore finds the same version, but a later time.
            let start = base(&cluster) + now.wall_ms.rem_euclid(POSITIONS_PER_VERSION / 2);
            log.restart(start, has_predecessor(&cluster.assignment, *owner));
            self.tables(&cluster, slot)
                .inspect_err(|_| *view.inbox.lock() = None)?
        };
        log.expire(now.wall_ms);
        for (group, Change { table, was_deleted }) in changes {
            if was_deleted {
                log.delete(&group, now.wall_ms);
            }
            if is_rebuilt {
                let unpurged = offsets(&table, &cluster.topics, true).map(|it| it.0);
                // The group's own tombstone comes last.
                let stored = table.tombstones().keys().rev().cloned();
                log.repeat(&group, unpurged.chain(stored), now.wall_ms);
            }
            log.update(&group, offsets(&table, &cluster.topics, false), now.wall_ms);
        }
        log.keep_end(now.wall_ms);
        // The next owner could repeat further positions.
        if log.end() > self.offset_log_limit() {
            return Err(GroupError::CoordinatorNotAvailable);
        }
        Ok(read(&log))
    }

    /// The durable tables of a slot.
    fn tables(&self, cluster: &ClusterView, slot: u32) -> Result<Changes, GroupError> {
        if self
            .shared
            .slots
            .unidentified_files()
            .values()
            .any(|it| *it == slot)
        {
            return Err(GroupError::CoordinatorLoading);
        }
        let mut cells = self.cells();
        cells.retain(|it| (cluster.assignment.group_slot(it.id())).is_some_and(|it| it.0 == slot));
        let tables = cells.iter().map(|cell| {
            let state = cell.lock();
            state.offsets.check_ready()?;
            let change = Change {
                table: state.offsets.book.durable_table(),
                was_deleted: false,
            };
            Ok((cell.id().clone(), change))
        });
        tables.collect()
    }
}
