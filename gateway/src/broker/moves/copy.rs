//! The task that copies moving partitions. It stores no progress: a copy continues at its own end.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::time::Duration;

use coordinator::service::cluster::ClusterNode;
use futures_util::future::join_all;
use store_adapter::ids::LogId;
use store_adapter::runtime::Pace;
use store_adapter::store::generation::COPY_EPOCH;
use store_adapter::store::{Durability, StoreError};

use super::{Broker, Job, Obstacle, Setback};
use crate::config::keys::ranges::MOVE_THROTTLE;
use crate::partition::Copied;

/// The bytes of one step. Other partitions' commits wait for them on the same disk.
const LOCAL_STEP_BYTES: u64 = 256 << 10;
/// The same on a server, where each step takes a round trip.
pub(super) const STEP_BYTES_MAX: u64 = 8 << 20;
/// Small partitions are copied and switched together.
const STEP_JOBS: usize = 32;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);
/// The disk space that a complete copy must leave free, beyond the reserve.
const SPARE_BYTES: u64 = 32 << 20;
/// The most archived records that a copy brings back into the database.
const UNARCHIVED_BYTES_MAX: u64 = 64 << 20;
/// The first peer protocol version whose brokers read PostgreSQL format 3.
const SHARED_OBJECTS_PEER_VERSION: u16 = 7;

const OUTRUN: &str = "a higher throttle or fewer writes; the partition grows faster than its copy";

/// The copies that are open, each with its source's count of bytes at its last step.
type Opened = BTreeMap<LogId, u64>;

impl Broker {
    /// Runs until the node stops.
    pub(super) async fn run_moves(&self, node: &ClusterNode) {
        let (clock, mut view, mut opened) = (&self.env.clock, node.watch_view(), Opened::new());
        let (mut last_step_at, mut last_bytes, mut swept) = (Duration::ZERO, 0, None);
        let mut pace = Pace::new(clock, None);
        loop {
            let is_moving = view.borrow_and_update().topics.moves().next().is_some();
            let now = clock.monotonic();
            let state = (
                *self.registry.applied_version.lock(),
                now.as_secs() / SWEEP_INTERVAL.as_secs(),
            );
            if swept.replace(state) != Some(state) {
                self.remove_obsolete_logs(node).await;
                // This repeats the checks of each copy.
                opened.clear();
            }
            let mut jobs = self.jobs();
            if jobs.is_empty() {
                // A later move does not pay for the last step of a cancelled one.
                last_bytes = 0;
                opened.clear();
                self.moves.setbacks.lock().clear();
            }
            let rate = self.throttle(&jobs);
            let is_ahead = jobs
                .iter()
                .any(|it| self.unarchived_bytes(it) > UNARCHIVED_BYTES_MAX);
            let rest = Duration::from_micros(last_bytes * 1_000_000 / rate);
            let rest = (last_step_at + rest).saturating_sub(now);
            jobs.retain(|job| {
                let is_due = self
                    .moves
                    .setbacks
                    .lock()
                    .get(&job.copy)
                    .is_none_or(|it| it.retry_at <= now);
                is_due && ((rest.is_zero() && !is_ahead) || job.needs_no_copy())
            });
            if !jobs.is_empty() {
                let bytes = self.step(&jobs, rate, &mut opened).await;
                if bytes > 0 {
                    (last_step_at, last_bytes) = (now, bytes);
                }
                if !self.has_remote_store() {
                    pace.throttle(bytes).await;
                }
                continue;
            }
            let is_settled = !is_moving && state.0 == self.catalogue.assignment_version();
            let wait = if is_settled {
                SWEEP_INTERVAL
            } else if rest.is_zero() {
                POLL_INTERVAL
            } else {
                POLL_INTERVAL.min(rest)
            };
            if let Some(Err(_)) = self.env.within(wait, view.changed()).await {
                return;
            }
            pace = Pace::new(clock, None);
        }
    }

    /// In bytes per second.
    fn throttle(&self, jobs: &[Job]) -> NonZeroU64 {
        let configured = || {
            let rate = self
                .topic_defaults()
                .local_configs
                .get(MOVE_THROTTLE)?
                .trim()
                .parse()
                .ok()?;
            Some(NonZeroU64::new(rate).unwrap_or(NonZeroU64::MIN))
        };
        let ordered = jobs.iter().filter_map(|it| it.order.throttle).min();
        ordered.or_else(configured).unwrap_or(NonZeroU64::MAX)
    }

    /// Advances the first jobs, ends those that can end, and returns the bytes copied.
    async fn step(&self, jobs: &[Job], rate: NonZeroU64, opened: &mut Opened) -> u64 {
        let (ending, jobs): (Vec<_>, Vec<_>) = jobs.iter().partition(|it| it.needs_no_copy());
        let limit = STEP_BYTES_MAX.min(rate.get().div_ceil(2));
        let step = if self.has_remote_store() {
            limit
        } else {
            limit.min(LOCAL_STEP_BYTES)
        };
        let (mut copies, mut planned, mut bytes) = (Vec::new(), 0, 0);
        for job in jobs.into_iter().take(STEP_JOBS) {
            // A step includes the bytes that have arrived since the last, so the copy catches up.
            let appended = job.partition.visible().bytes;
            let before = opened.insert(job.copy, appended);
            let arrived = before.map_or(0, |it| appended.saturating_sub(it));
            let copy = self.copy(job, before.is_none(), limit.min(step + arrived));
            copies.push(async move { (job, arrived, copy.await) });
            planned += self.remaining_bytes(job);
            if planned >= step {
                break;
            }
        }
        let mut level = BTreeSet::new();
        for (job, arrived, outcome) in join_all(copies).await {
            match outcome {
                Ok(copied) => {
                    bytes += copied.bytes;
                    if copied.is_level && copied.bytes <= limit {
                        level.insert(job.copy);
                    } else if arrived >= copied.bytes.max(limit) {
                        self.postpone(job, &Obstacle::Waiting(OUTRUN));
                    } else {
                        self.moves.setbacks.lock().remove(&job.copy);
                    }
                }
                // A deletion has overtaken the copy, which skips ahead at its next step.
                Err(Obstacle::Store(StoreError::OutOfRange { start, .. }))
                    if self.store.bounds(job.copy).is_some_and(|it| it.end < start) => {}
                Err(obstacle) => {
                    opened.remove(&job.copy);
                    self.postpone(job, &obstacle);
                }
            }
        }
        let ending = ending.iter().map(|it| it.copy).chain(level.iter().copied());
        self.end_moves(ending.collect(), &level).await;
        bytes
    }

    async fn copy(&self, job: &Job, must_open: bool, max_bytes: u64) -> Result<Copied, Obstacle> {
        if must_open {
            // A power cut could otherwise lose the copy of records that were long durable.
            if self.store.caps().durability == Durability::OsCache {
                return Err(Obstacle::Waiting("a restart with flush.policy=fsync"));
            }
            if self.moves.compacting.lock().contains(&job.partition.id()) {
                return Err(Obstacle::Waiting("compaction to pause"));
            }
            if self.is_taking_over() || !self.registry.shards().contains_key(&job.order.shard) {
                return Err(Obstacle::Waiting("the target shard to open"));
            }
            self.check_space(job).await?;
            self.store.prepare_moves().await?;
            self.store
                .create(job.copy, job.partition.topic(), job.order.shard)
                .await?;
            self.store.acquire(job.copy, COPY_EPOCH).await?;
        }
        if self.inherit(job).await? {
            return Ok(Copied {
                bytes: 0,
                is_level: false,
            });
        }
        Ok(job.partition.copy_to(job.copy, max_bytes).await?)
    }

    /// Gives the copy some of its source's archived records, unless those must be copied.
    async fn inherit(&self, job: &Job) -> Result<bool, StoreError> {
        let older = |it: &ClusterNode| it.broker_older_than(SHARED_OBJECTS_PEER_VERSION);
        match self.custody() {
            Some(custody) if self.facts().may_upgrade && self.node().and_then(older).is_none() => {
                custody.inherit(job.partition.stored_log(), job.copy).await
            }
            _ => Ok(false),
        }
    }

    /// A copy that cannot be completed gives its space back to the producers.
    async fn check_space(&self, job: &Job) -> Result<(), Obstacle> {
        if let Some(watch) = self.space.as_ref().filter(|_| !self.has_remote_store())
            && let Some(space) = self.disk_space().await
            && !watch.can_spare(self.remaining_bytes(job) + SPARE_BYTES, space)
        {
            // If another owner has sealed the source meanwhile, the copy is the partition.
            let _one_at_a_time = self.registry.change_lock.lock().await;
            if self.store.bounds(job.copy).is_some() {
                self.store
                    .acquire(job.partition.stored_log(), job.epoch)
                    .await?;
                self.release_disk_reserve().await;
                self.store.delete_log(job.copy).await?;
            }
            return Err(Obstacle::NoSpace);
        }
        Ok(())
    }

    fn remaining_bytes(&self, job: &Job) -> u64 {
        self.stored_bytes(job.partition.stored_log())
            .saturating_sub(self.stored_bytes(job.copy))
    }

    pub(super) fn postpone(&self, job: &Job, obstacle: &Obstacle) {
        let (reason, is_wait) = (
            obstacle.to_string(),
            matches!(obstacle, Obstacle::Waiting(_)),
        );
        let retry_at = self.env.clock.monotonic()
            + if is_wait {
                POLL_INTERVAL
            } else {
                RETRY_INTERVAL
            };
        let before = self.moves.setbacks.lock().insert(
            job.copy,
            Setback {
                reason: reason.clone(),
                retry_at,
                is_wait,
            },
        );
        if !is_wait && before.is_none_or(|it| it.reason != reason) {
            let (topic, partition) = (&**job.partition.topic(), job.partition.id().partition);
            tracing::warn!(
                topic,
                partition,
                reason,
                "failed to move a partition; retrying"
            );
        }
    }

    /// The bytes that the copy has in the database, and its source in the archive.
    fn unarchived_bytes(&self, job: &Job) -> u64 {
        let Some(end) = job.partition.archived_end() else {
            return 0;
        };
        let parts = || {
            self.store
                .parts(job.copy, self.store.archive()?.local_start(job.copy)?)
        };
        parts()
            .iter()
            .flatten()
            .filter(|it| it.base < end)
            .map(|it| it.bytes)
            .sum()
    }

    /// A copy is archived as far as its source, whose snapshot covers those batches.
    pub(in crate::broker) fn copies_to_archive(&self) -> Vec<(LogId, i64)> {
        let due = self
            .jobs()
            .into_iter()
            .filter(|it| self.unarchived_bytes(it) >= STEP_BYTES_MAX);
        due.filter_map(|it| Some((it.copy, it.partition.archived_end()?)))
            .collect()
    }
}

impl Job {
    /// It can only end, if at all. A partition whose log is sealed fails to open.
    fn needs_no_copy(&self) -> bool {
        self.order.cancelled || self.partition.is_closed()
    }
}
