//! Decides when the controller removes the directory and the tombstone of a deleted topic. See
//! `docs/decisions/0039-deleted-topics-leave-only-a-tombstone.md`.
//!
//! The work runs in short steps between topic changes, so it never races with a creation. Nothing
//! here is stored: a periodic scan finds the leftovers of errors, crashes and stale brokers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use store_adapter::volume::VolumePath;
use store_adapter::volume::owned::OwnedError;
use uuid::Uuid;

use super::files::leftovers::IdState;
use super::files::topics::TopicFiles;
use super::membership::Member;
use crate::service::metadata::topic_dirs::topic_of;
use crate::service::metadata::view::TopicIndex;
use crate::volume::format::Health;
use crate::volume::layout::{self, StateFile};

const TOMBSTONE_RETENTION_MS: i64 = 7 * 24 * 60 * 60 * 1000;
/// Gives leaders time to stop writing into a deleted topic's directory. Safety does not need it.
const REMOVAL_DELAY: Duration = Duration::from_secs(2);
const FIRST_SCAN_DELAY: Duration = Duration::from_mins(1);
/// Longer than the default intervals at which brokers drop a deleted topic's offsets and records.
const SCAN_INTERVAL: Duration = Duration::from_mins(15);
/// The pause between two steps, in which other commands run.
pub(super) const STEP_PAUSE: Duration = Duration::from_millis(50);
/// The most topics, partitions and single files that one step handles.
const STEP_TOPICS: usize = 32;
const STEP_PARTITIONS: usize = 128;
const STEP_FILES: usize = 512;
/// The first peer protocol version whose brokers fence a former controller's removals.
const PEER_VERSION_MIN: u16 = 3;
/// How long an older broker must be dead before it is no longer expected to return.
const OLDER_BROKER_WAIT: Duration = Duration::from_hours(1);

type Outcome<T = ()> = Result<T, OwnedError>;

/// The controller's state, which must agree with the assignment on the volume.
pub(super) struct Scope<'a> {
    pub(super) files: &'a mut TopicFiles,
    pub(super) topics: &'a mut TopicIndex,
    pub(super) shards: u32,
}

impl Scope<'_> {
    /// Whether a topic that exists has its files in `dir`.
    fn is_in_use(&self, dir: &str) -> bool {
        topic_of(dir).is_some_and(|name| {
            let is_its_dir = self.files.dirs.suffixed().dir(name) == dir;
            self.topics.is_corrupt(name) || (is_its_dir && self.topics.get(name).is_some())
        })
    }
}

#[derive(Debug, Clone, Copy)]
struct PendingDir {
    due: Duration,
    /// Whether a topic of this name was deleted. If not, the directory may be another program's.
    has_tombstone: bool,
    /// The directories of lower partitions have been handled.
    next_partition: u32,
}

#[derive(Debug)]
struct Deletion {
    /// `None` if the tombstone is missing or corrupt. Its age then counts from that discovery.
    name: Option<String>,
    deleted_ms: i64,
}

#[derive(Debug)]
pub(super) struct Cleanup {
    pending: BTreeMap<String, PendingDir>,
    /// The tombstones that have been read.
    deletions: BTreeMap<Uuid, Deletion>,
    next_scan: Duration,
    /// Tombstones expire by the time of the previous scan. After a long downtime, brokers thus
    /// have one interval to act on them.
    last_scan_ms: Option<i64>,
    older_broker_seen_at: Duration,
}

impl Cleanup {
    pub(super) fn new(now: Duration) -> Self {
        Self {
            pending: BTreeMap::new(),
            deletions: BTreeMap::new(),
            next_scan: now + FIRST_SCAN_DELAY,
            last_scan_ms: None,
            older_broker_seen_at: now,
        }
    }

    /// Schedules the removal of a deleted topic's directory.
    pub(super) fn schedule(&mut self, files: &TopicFiles, topic: &str) {
        let pending = PendingDir {
            due: files.files().clock.monotonic() + REMOVAL_DELAY,
            has_tombstone: true,
            next_partition: 0,
        };
        let dir = files.dirs.suffixed().dir(topic);
        self.pending.insert(dir.to_owned(), pending);
    }

    /// Whether one of the other brokers could become the controller without fencing removals.
    pub(super) fn waits_for<'a>(
        &mut self,
        others: impl Iterator<Item = &'a Member>,
        now: Duration,
    ) -> bool {
        let older: Vec<_> = others
            .filter(|it| it.peer_version < PEER_VERSION_MIN)
            .collect();
        if older.iter().any(|it| it.health != Some(Health::Dead)) {
            self.older_broker_seen_at = now;
        }
        !older.is_empty() && now < self.older_broker_seen_at + OLDER_BROKER_WAIT
    }

    /// Does some of the work that is due, and returns whether there was any.
    pub(super) async fn step(&mut self, mut scope: Scope<'_>, now: Duration) -> Outcome<bool> {
        let due = self.pending.extract_if(.., |_, pending| pending.due <= now);
        let due: Vec<_> = due.take(STEP_TOPICS).collect();
        let (has_dirs, is_scan_due) = (!due.is_empty(), now >= self.next_scan);
        self.remove_dirs(&scope, due).await?;
        if is_scan_due {
            self.next_scan = now + SCAN_INTERVAL;
            if self.read_tombstones(&scope).await?
                || self.expire_tombstones(&mut scope).await?
                || self.scan(&mut scope, now).await?
            {
                self.next_scan = now;
            }
        }
        Ok(has_dirs || is_scan_due)
    }

    async fn remove_dirs(&mut self, scope: &Scope<'_>, due: Vec<(String, PendingDir)>) -> Outcome {
        let found = join_all(
            due.iter()
                .map(|it| partitions_to_remove(scope, &it.0, it.1)),
        )
        .await;
        let (mut dirs, mut budget, mut outcome) = (Vec::new(), STEP_PARTITIONS, Ok(()));
        for ((dir, mut pending), partitions) in due.into_iter().zip(found) {
            let Ok(Some(partitions)) = partitions else {
                outcome = outcome.and(partitions.map(drop));
                continue;
            };
            let (now, later) = partitions.split_at(budget.min(partitions.len()));
            budget -= now.len();
            dirs.extend(now.iter().map(|it| layout::partition_dir(&dir, *it)));
            if let Some(next) = later.first() {
                pending.next_partition = *next;
                self.pending.insert(dir, pending);
            } else {
                dirs.push(layout::topic_dir(&dir));
            }
        }
        outcome.and(scope.files.remove_dirs(&dirs, scope.shards).await)
    }

    /// Reads some tombstones, and returns whether more may be unread.
    async fn read_tombstones(&mut self, scope: &Scope<'_>) -> Outcome<bool> {
        let unread = scope
            .topics
            .deleted()
            .filter(|id| !self.deletions.contains_key(id));
        let (unread, files) = (
            unread.take(STEP_FILES).collect::<Vec<_>>(),
            scope.files.files(),
        );
        let found = join_all(unread.iter().map(|id| files.read_tombstone(*id))).await;
        for (id, found) in unread.iter().zip(found) {
            let (name, deleted_ms) = found?.map(|it| (it.name, it.deleted_ms)).unzip();
            let deleted_ms = deleted_ms.unwrap_or_else(|| files.clock.wall_ms());
            self.deletions.insert(*id, Deletion { name, deleted_ms });
        }
        Ok(unread.len() == STEP_FILES)
    }

    /// Removes some expired tombstones, and returns whether more may have expired.
    async fn expire_tombstones(&mut self, scope: &mut Scope<'_>) -> Outcome<bool> {
        let is_expired = |it: &Deletion| {
            // Without the tombstone, the repair of an ID file could bring its topic back.
            let mut corrupt = scope.topics.corrupt_names();
            let age_ms = self.last_scan_ms.map(|ms| ms.saturating_sub(it.deleted_ms));
            age_ms > Some(TOMBSTONE_RETENTION_MS)
                && !corrupt.any(|name| it.name.as_ref().is_none_or(|own| own == name))
        };
        let expired = self.deletions.iter().filter(|it| is_expired(it.1));
        let mut expired: Vec<Uuid> = expired.map(|it| *it.0).collect();
        if expired.is_empty() {
            return Ok(false);
        }
        // A transaction can end without a topic's markers only if the topic has a tombstone.
        let needed = scope.files.ids_in_transactions().await?;
        expired.retain(|id| !needed.contains(id));
        expired.truncate(STEP_FILES);
        scope.files.remove_tombstones(&expired).await?;
        for id in &expired {
            self.deletions.remove(id);
            scope.topics.forget_deleted(*id);
        }
        Ok(expired.len() == STEP_FILES)
    }

    /// Schedules the unused directories, and removes some orphaned marks. Returns whether more of
    /// those may remain.
    async fn scan(&mut self, scope: &mut Scope<'_>, now: Duration) -> Outcome<bool> {
        let entries = scope.files.list(&VolumePath::root()).await?;
        let deleted = self.deletions.values().filter_map(|it| it.name.as_deref());
        let deleted: BTreeSet<&str> = deleted.collect();
        for entry in &entries {
            let dir = &entry.name;
            if let Some(name) = topic_of(dir).filter(|_| entry.is_dir && !scope.is_in_use(dir)) {
                self.pending.entry(dir.clone()).or_insert(PendingDir {
                    due: now,
                    has_tombstone: deleted.contains(name) && !layout::is_foreign(dir),
                    next_partition: 0,
                });
            }
        }
        let names = scope.topics.iter().map(|topic| &*topic.name);
        let names = names.chain(scope.topics.corrupt_names());
        let in_use = names.map(|name| scope.files.dirs.suffixed().dir(name).to_owned());
        let existing: BTreeSet<_> = entries
            .into_iter()
            .map(|it| it.name)
            .chain(in_use)
            .collect();
        scope.files.dirs.retain(&existing);
        let exists = |dir: &str| existing.contains(dir);
        let mut marks = scope.files.orphaned_marks(exists, scope.shards).await?;
        marks.truncate(STEP_FILES);
        scope.files.claim().remove_all(&marks).await?;
        let has_more = marks.len() == STEP_FILES;
        if !has_more {
            self.last_scan_ms = Some(scope.files.files().clock.wall_ms());
        }
        Ok(has_more)
    }
}

/// The partitions that remain in a deleted topic's directory, in order; `None` for any other
/// directory.
async fn partitions_to_remove(
    scope: &Scope<'_>,
    dir: &str,
    pending: PendingDir,
) -> Outcome<Option<Vec<u32>>> {
    let Some(name) = topic_of(dir).filter(|_| !scope.is_in_use(dir)) else {
        return Ok(None);
    };
    let state = scope.files.id_state(dir).await;
    match state {
        // Earlier releases let a tombstone expire and kept the ID file as the proof.
        IdState::Deleted(id) if scope.files.is_missing(&StateFile::TopicDeleted(id)).await => {
            scope.files.write_tombstone(id, name).await?;
        }
        IdState::Deleted(_) => {}
        IdState::Missing if pending.has_tombstone => {}
        IdState::Missing | IdState::Other => return Ok(None),
    }
    // On a network file system, a failed lookup may be stale.
    if state == IdState::Missing && scope.files.has_id_file(dir).await? {
        return Ok(None);
    }
    let entries = scope.files.list(&layout::topic_dir(dir)).await?;
    let dirs = entries.iter().filter(|entry| entry.is_dir);
    let mut partitions: Vec<_> = dirs
        .filter_map(|it| layout::partition_of(&it.name))
        .collect();
    partitions.retain(|partition| *partition >= pending.next_partition);
    partitions.sort_unstable();
    Ok(Some(partitions))
}
