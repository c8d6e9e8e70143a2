//! Makes this broker own what the controller assigned to it, and confirms ownership for reads.
//!
//! The unit of ownership, an [`Area`], is a shard (a set of partition logs) or a slot (a hash
//! bucket of transactional IDs or group IDs). A new owner fences the old one with a higher owner
//! epoch, without a handshake, so failover and planned moves run the same code. Any change of the
//! epoch discards the area's in-memory state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use coordinator::machine::group::GroupError;
use coordinator::service::cluster::{ClusterNode, NodeError};
use futures_util::future::join_all;
use parking_lot::Mutex;
use store_adapter::ids::{OwnerEpoch, ShardId};
use store_adapter::store::StoreError;
use store_adapter::volume::owned::Area;

use super::link::message::Hint;
use super::txns::history::History;
use super::{Broker, HostedTopic, log_shard_recovery};
use crate::partition::{AppendError, ReadError};

/// After a reassignment, the periodic transaction tasks are woken repeatedly while the new owners
/// load their state. The delay doubles from the minimum, and the wake-ups end at the maximum.
const WAKE_DELAY_MIN: Duration = Duration::from_millis(10);
const WAKE_DELAY_MAX: Duration = Duration::from_secs(2);
/// The first peer protocol version whose brokers read S3 format 2 and journal format 3.
const STORE_FORMAT_PEER_VERSION: u16 = 5;
/// How long an older broker must be down before it is no longer expected to return.
const OLDER_BROKER_WAIT: Duration = Duration::from_hours(24);

/// The results of one request's ownership checks, by shard.
pub(crate) type OwnershipChecks = BTreeMap<ShardId, Result<(), ReadError>>;

/// Lists a shard as being opened, until it is dropped.
struct Opening<'a> {
    shards: &'a Mutex<BTreeSet<ShardId>>,
    shard: ShardId,
}

impl<'a> Opening<'a> {
    fn begin(shards: &'a Mutex<BTreeSet<ShardId>>, shard: ShardId) -> Self {
        shards.lock().insert(shard);
        Self { shards, shard }
    }
}

impl Drop for Opening<'_> {
    fn drop(&mut self) {
        self.shards.lock().remove(&self.shard);
    }
}

impl Broker {
    /// Applies changes in the assignment of transaction slots and group slots. Shards take longer
    /// to open, so `sync_with_catalogue` handles them when it applies the cluster metadata.
    pub(crate) async fn follow_slots(&self, node: &ClusterNode, history: &History) {
        let mut view = node.watch_view();
        let (mut owners, mut wake_delay) = (None, WAKE_DELAY_MAX);
        loop {
            let assignment = view.borrow_and_update().assignment.clone();
            let slots = node.txn_slots();
            history.assign(&slots);
            self.txns().assign(slots);
            self.offsets.assign(node.group_slots());
            if let Some(link) = self.link.as_ref().filter(|_| node.is_controller()) {
                // Notify the other brokers, so that they need not wait for their next poll.
                link.hint_all(Hint::Assignment);
            }
            let current = [
                &assignment.txn_slots,
                &assignment.group_slots,
                &assignment.shards,
            ];
            let before = owners.replace(current.map(Clone::clone));
            if before != owners && (before.is_some() || node.is_shared()) {
                wake_delay = WAKE_DELAY_MIN;
            }
            loop {
                tokio::select! {
                    biased;
                    changed = view.changed() => if changed.is_ok() { break } else { return },
                    () = self.env.clock.sleep(wake_delay), if wake_delay < WAKE_DELAY_MAX => {
                        wake_delay *= 2;
                    }
                }
                self.wake_txn_tasks();
            }
        }
    }

    /// Prepares for changes of the membership, until the node stops.
    pub(crate) async fn follow_members(&self, node: &ClusterNode) {
        let (mut roster, mut workers, clock) = (node.roster(), None, &self.env.clock);
        let mut older_seen_at = clock.monotonic();
        loop {
            let members = roster.borrow_and_update().members.clone();
            let older: Vec<_> = members
                .iter()
                .filter(|it| it.is_older_than(STORE_FORMAT_PEER_VERSION))
                .collect();
            if older.iter().any(|it| it.is_live()) {
                older_seen_at = clock.monotonic();
            }
            self.store.allow_upgrade(
                self.config.settings.is_true("store.format.upgrade.enable")
                    && (older.is_empty() || clock.monotonic() >= older_seen_at + OLDER_BROKER_WAIT),
            );
            let now = members
                .iter()
                .filter(|it| it.is_live() && it.store.takes_work())
                .count();
            if workers.replace(now).is_some_and(|before| now > before) {
                // In a few seconds, the controller will move shards to the new broker.
                self.snapshot_scheduler.shards_due.notify_one();
            }
            tokio::select! {
                biased;
                changed = roster.changed() => if changed.is_err() { return },
                () = clock.sleep(OLDER_BROKER_WAIT / 60) => {}
            }
        }
    }

    /// Wakes the tasks that poll for other brokers' markers and confirmations, and the one that
    /// completes prepared transactions.
    pub(super) fn wake_txn_tasks(&self) {
        for wake in [
            &self.wakeups.markers,
            &self.wakeups.confirmations,
            &self.wakeups.reconcile,
        ] {
            wake.notify_one();
        }
    }

    /// Releases shards that were reassigned, or whose owner epoch changed since they were opened.
    /// The caller holds the registry's `change_lock`.
    pub(super) async fn release_shards(&self) {
        let assigned = BTreeMap::from_iter(self.catalogue.shards());
        let owned = self.registry.shards().into_iter();
        let lost = owned.filter(|(shard, epoch)| assigned.get(shard) != Some(epoch));
        let lost: BTreeSet<ShardId> = lost.map(|(shard, _)| shard).collect();
        if lost.is_empty() {
            return;
        }
        for topic in self.topics() {
            let shards = topic.partitions.iter().zip(&topic.shards);
            let replacements = shards.clone().map(|(partition, shard)| {
                if lost.contains(shard) {
                    // A placeholder stands for a partition that another broker leads.
                    partition.to_placeholder()
                } else {
                    partition.clone()
                }
            });
            self.registry
                .insert(topic.with_partitions(replacements.collect()));
            // Close after the swap, so that a fetch that this wakes finds the placeholder.
            for (partition, _) in shards.filter(|(_, shard)| lost.contains(shard)) {
                partition.close(AppendError::NotLeader);
            }
        }
        (self.registry.shard_epochs.write()).retain(|shard, _| !lost.contains(shard));
        let close = async |shard: ShardId| match self.store.close_shard(shard).await {
            Ok(()) => tracing::info!(shard = shard.0, "released shard"),
            Err(error) => tracing::warn!(shard = shard.0, %error, "failed to close shard"),
        };
        join_all(lost.into_iter().map(close)).await;
        // The controller moves one shard at a time, so another may follow.
        self.snapshot_scheduler.shards_due.notify_one();
    }

    /// Takes over the newly assigned shards. Each serves as soon as it is open. The caller holds
    /// the registry's `change_lock`.
    pub(super) async fn acquire_shards(&self) {
        let (mut gained, owned) = (self.catalogue.shards(), self.registry.shards());
        gained.retain(|(shard, _)| !owned.contains_key(shard));
        if gained.is_empty() || self.stopping.is_cancelled() {
            return;
        }
        if let Err(error) = self.fences.load().await {
            tracing::warn!(%error, "failed to refresh the list of fenced producers");
        }
        // Read after the shards, so that no leader epoch is older than its shard's owner epoch.
        let topics = self.catalogue.topics();
        let acquire = async |(shard, epoch): (ShardId, OwnerEpoch)| {
            let started_at = self.env.clock.monotonic();
            let opening = Opening::begin(&self.registry.opening_shards, shard);
            self.registry.shard_epochs.write().insert(shard, epoch);
            self.open_shard(shard, epoch).await;
            drop(opening);
            let mut to_open = Vec::new();
            for topic in &topics {
                let hosted = self.topic_by_id(topic.id);
                let partitions = hosted
                    .iter()
                    .flat_map(|it| it.partitions.iter().zip(&it.shards));
                for ((partition, hosted_in), (listed_in, epoch)) in
                    partitions.zip(&topic.partitions)
                {
                    // They differ if it has just moved, and `follow_moves` will then open it.
                    if [*hosted_in, *listed_in] == [shard; 2] {
                        partition.become_leader(*epoch);
                        to_open.push((partition.clone(), shard));
                    }
                }
            }
            self.open_partitions(&to_open).await;
            self.wake_txn_tasks();
            if self.store.check_shard(shard).is_err() {
                return;
            }
            let ms = self
                .env
                .clock
                .monotonic()
                .saturating_sub(started_at)
                .as_millis();
            tracing::info!(
                shard = shard.0,
                partitions = to_open.len(),
                ms,
                "took over shard"
            );
        };
        join_all(gained.into_iter().map(acquire)).await;
        self.remove_deleted_logs(&topics).await;
    }

    /// Opens a shard. If that fails, the repair task retries.
    async fn open_shard(&self, shard: ShardId, epoch: OwnerEpoch) {
        match self.store.open_shard(shard, epoch).await {
            Ok(opened) => log_shard_recovery(&opened),
            // Another broker has already taken it over.
            Err(StoreError::Fenced) => {}
            Err(error) => {
                tracing::error!(shard = shard.0, %error, "failed to take over shard");
                if let (StoreError::Corrupt { path, why: reason }, Some(node)) =
                    (&error, self.node())
                {
                    node.report_corruption(path, reason).await;
                }
                self.repair.notify_one();
            }
        }
    }

    /// Whether shards are being opened, and none has failed.
    pub(crate) fn is_taking_over(&self) -> bool {
        let owned = self.registry.shards();
        let opening = self.registry.opening_shards.lock().clone();
        let is_sound = |shard| opening.contains(shard) || self.store.check_shard(*shard).is_ok();
        !opening.is_empty() && owned.keys().all(is_sound)
    }

    /// Whether this broker owns no shard and no slot.
    pub(crate) fn owns_nothing(&self, node: &ClusterNode) -> bool {
        self.registry.shards().is_empty()
            && node.txn_slots().is_empty()
            && node.group_slots().is_empty()
    }

    /// Whether this broker's view of the assignment can be trusted. False after it has lost contact
    /// with the cluster for the session timeout.
    pub(crate) fn is_current(&self) -> bool {
        self.node().is_none_or(ClusterNode::is_current)
    }

    /// Reads the latest assignment from shared storage and applies it. Returns whether the read
    /// succeeded.
    pub(crate) async fn refresh_assignment(self: &Arc<Self>) -> bool {
        let Some(node) = self.node().filter(|node| node.is_shared()) else {
            return true;
        };
        let is_current = node.refresh().await;
        let version = self.catalogue.assignment_version();
        if *self.registry.applied_version.lock() != version {
            self.sync_with_catalogue().await;
        }
        is_current
    }

    /// Checks in shared storage that this broker still leads a partition, once per shard and
    /// request. A replaced broker would return offsets that are too old, and make consumers reset
    /// (INV-V2). The partition must be looked up again afterwards, or be found still open.
    pub(crate) async fn confirm_leader(
        &self,
        topic: &HostedTopic,
        partition: i32,
        checks: &mut OwnershipChecks,
    ) -> Result<(), ReadError> {
        let shard = usize::try_from(partition)
            .ok()
            .and_then(|n| topic.shards.get(n));
        let Some(&shard) = shard else {
            return Ok(());
        };
        if let Some(cached) = checks.get(&shard) {
            return cached.clone();
        }
        let epoch = self.registry.shard_epochs.read().get(&shard).copied();
        let outcome = match self.confirm_owner(Area::Shard(shard), epoch).await {
            Ok(()) => Ok(()),
            Err(NodeError::NotLeader | NodeError::Stopped) => Err(ReadError::NotLeader),
            Err(error) => Err(ReadError::Storage(error.to_string())),
        };
        checks.insert(shard, outcome.clone());
        outcome
    }

    /// Checks that this broker still coordinates a group, before its offsets are read (`INV-V2`).
    pub(crate) async fn confirm_coordinator(&self, group: &str) -> Result<(), GroupError> {
        let (slot, _) = (self.offsets.owned_slot(group)).ok_or(GroupError::NotCoordinator)?;
        self.confirm_group_slot(slot).await
    }

    pub(crate) async fn confirm_group_slot(&self, slot: u32) -> Result<(), GroupError> {
        let epoch = self.offsets.slot_epoch(slot);
        let confirmed = self.confirm_owner(Area::GroupSlot(slot), epoch).await;
        confirmed.map_err(|error| match error {
            NodeError::NotLeader | NodeError::Stopped => GroupError::NotCoordinator,
            _ => GroupError::CoordinatorLoading,
        })
    }

    async fn confirm_owner(&self, area: Area, epoch: Option<OwnerEpoch>) -> Result<(), NodeError> {
        match (self.node(), epoch) {
            (Some(node), Some(epoch)) if node.is_current() => node.confirm_owner(area, epoch).await,
            (None, Some(_)) => Ok(()),
            _ => Err(NodeError::NotLeader),
        }
    }
}
