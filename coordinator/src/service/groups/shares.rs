//! Requests to the coordinator of a share group (KIP-932). The group is a value in the working
//! table of its file, so a failed write undoes a change. Each result comes with a [`PendingWrite`],
//! and may be used only once that is durable (INV-G4).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use uuid::Uuid;

use super::consumers::{GROUP_CONFIGS_PREFIX, configs_of};
use super::{CellState, Groups, PendingWrite};
use crate::machine::group::consumer::{ConsumerError, Heartbeat, HeartbeatReply, Partition};
use crate::machine::group::offsets::OffsetTable;
use crate::machine::group::share::{DeadLetterRules, Rules, ShareGroup, Update, Updated};
use crate::machine::group::{GroupError, Now};

/// The removal of a member is repeated at this interval until it is durable.
const REMOVAL_RETRY_MS: u32 = 1000;

type Prepared<R> = Result<(R, PendingWrite), ConsumerError>;

impl Groups {
    /// The settings in effect for a share group, which need not exist.
    pub fn share_rules(&self, group: &str) -> Rules {
        let view = self.shared.routing.cluster();
        self.consumer_config()
            .share
            .rules(configs_of(view.as_deref(), group))
    }

    /// Internal: where a group's dead letters go.
    #[doc(hidden)]
    pub fn dead_letter_rules(&self, group: &str) -> Option<DeadLetterRules> {
        DeadLetterRules::of(configs_of(self.shared.routing.cluster().as_deref(), group)?)
    }

    /// Internal: this broker's groups that have a dead-letter topic, with the partitions on which
    /// dead letters are pending.
    #[doc(hidden)]
    pub fn groups_with_dead_letters(&self) -> BTreeMap<Arc<str>, Vec<Partition>> {
        let view = self.shared.routing.cluster();
        let configs = view.iter().flat_map(|it| it.broker_configs.iter());
        let configs = configs.filter(|it| DeadLetterRules::of(it.1).is_some());
        let pending = configs.filter_map(|(name, _)| {
            let group = name.strip_prefix(GROUP_CONFIGS_PREFIX)?;
            let share = self.share_group(group).ok()??;
            let pending = share.started().filter(|it| it.1.dead_letters() > 0);
            Some((group.into(), pending.map(|it| it.0).collect()))
        });
        pending.collect()
    }

    /// Checks that a share group's progress may be dropped.
    pub(super) fn check_share_is_idle(
        &self,
        group: &str,
        state: &CellState,
    ) -> Result<(), GroupError> {
        let Some(share) = state.share() else {
            return Ok(());
        };
        if !share.members.is_empty() {
            return Err(GroupError::NonEmptyGroup);
        }
        if share.started().any(|it| it.1.dead_letters() > 0)
            && self.dead_letter_rules(group).is_some()
        {
            tracing::warn!(
                group,
                "a group cannot be reset or deleted while dead letters are pending"
            );
            return Err(GroupError::NonEmptyGroup);
        }
        Ok(())
    }

    /// The durable state of a share group. `None` for a missing group or another type.
    pub fn share_group(&self, group: &str) -> Result<Option<Arc<ShareGroup>>, GroupError> {
        let found = self.with_cell(group, false, |state, _| {
            state.offsets.check_ready()?;
            Ok(state.offsets.book.durable().share.clone())
        })?;
        let share = found.unwrap_or(Ok(None))?;
        Ok(share.map(|it| it.with_added_partitions(|id| self.partition_count(id).unwrap_or(0))))
    }

    fn partition_count(&self, topic: Uuid) -> Option<u32> {
        Some(
            self.shared
                .routing
                .cluster()?
                .topics
                .by_id(topic)?
                .partitions(),
        )
    }

    /// Handles ShareGroupHeartbeat.
    pub fn share_heartbeat(&self, group: &str, request: &Heartbeat) -> Prepared<HeartbeatReply> {
        let rules = self.share_rules(group);
        self.change_share(group, request.epoch == 0, |share, state, now| {
            let reply = share.heartbeat(request, &self.shared.routing.cluster(), &rules)?;
            let timeout_ms = match request.epoch {
                ..0 => REMOVAL_RETRY_MS,
                _ => rules.session_timeout_ms,
            };
            state
                .share_timers
                .set(request.member_id.clone(), now.mono_ms, timeout_ms);
            Ok(reply)
        })
    }

    /// Applies a leader's updates. It returns their results once they are durable, or `None` if
    /// the leader should retry.
    pub async fn update_share(
        &self,
        group: &str,
        updates: &[(Partition, Update)],
    ) -> Option<Vec<Updated>> {
        let token = self.shared.env.uuid();
        let prepared = self.change_share(group, false, |share, _, _| {
            Ok(updates
                .iter()
                .map(|it| share.update(it.0, &it.1, token))
                .collect())
        });
        let failure = match prepared {
            Ok((results, write)) => return write.durable().await.ok().map(|()| results),
            Err(ConsumerError::Group(GroupError::GroupIdNotFound)) => Updated::NoGroup,
            Err(ConsumerError::Full(_)) => Updated::Full,
            Err(_) => return None,
        };
        Some(vec![failure; updates.len()])
    }

    /// Sets the start offsets of an empty share group, which it creates if it is missing.
    pub fn reset_share(&self, group: &str, offsets: &[(Partition, i64)]) -> Prepared<()> {
        self.change_share(group, true, |share, state, _| {
            self.check_share_is_idle(group, state)?;
            for (partition, offset) in offsets {
                share.reset(*partition, *offset);
                if let Some(count) = self.partition_count(partition.0) {
                    share.note_topic((partition.0, count));
                }
            }
            Ok(())
        })
    }

    /// Deletes an empty share group's offsets on some topics, and returns those that it had.
    pub fn forget_share(&self, group: &str, topics: &BTreeSet<Uuid>) -> Prepared<Vec<Uuid>> {
        self.change_share(group, false, |share, state, _| {
            self.check_share_is_idle(group, state)?;
            Ok(share.forget(|it| topics.contains(&it)))
        })
    }

    fn change_share<R>(
        &self,
        group: &str,
        create: bool,
        change: impl FnOnce(&mut Arc<ShareGroup>, &mut CellState, Now) -> Result<R, ConsumerError>,
    ) -> Prepared<R> {
        let changed = self.with_cell(group, create, |state, now| {
            state.offsets.check_ready()?;
            let mut share = match state.share() {
                Some(share) => share.clone(),
                None if create && state.is_missing() => Arc::default(),
                // A deletion is in flight, which may still fail.
                None if state.offsets.book.durable().share.is_some() => {
                    return Err(GroupError::CoordinatorLoading.into());
                }
                None => return Err(GroupError::GroupIdNotFound.into()),
            };
            state.consumer = None;
            let result = change(&mut share, state, now)?;
            let (before, after) = (state.offsets.book.working().share_bytes, share.bytes());
            if after > before.max(ShareGroup::BYTES_MAX) {
                return Err(ConsumerError::Full("its size limit of 16 MiB"));
            }
            self.check_offset_budget(|| after.saturating_sub(before))?;
            let prepared = state.offsets.book.record_share(share);
            Ok((result, state.offsets.add_waiter(prepared)?))
        })?;
        changed.unwrap_or(Err(GroupError::GroupIdNotFound.into()))
    }
}

impl CellState {
    pub(super) fn share(&self) -> Option<&Arc<ShareGroup>> {
        self.offsets.book.working().share.as_ref()
    }

    /// Whether it is a share group, or will be again if its deletion fails.
    pub(super) fn is_share(&self) -> bool {
        self.share().is_some() || self.offsets.book.durable().share.is_some()
    }

    /// Rejects a request for another type of group.
    pub(super) fn check_not_share(&self) -> Result<(), GroupError> {
        (!self.is_share())
            .then_some(())
            .ok_or(GroupError::GroupIdNotFound)
    }

    /// Drops a share group's progress on deleted topics.
    pub(super) fn forget_deleted(&mut self, group: &str, is_deleted: impl Fn(Uuid) -> bool) {
        self.tidy_share(|share| {
            let lost = share.started().filter(|it| is_deleted(it.0.0));
            let count: i64 = lost.map(|it| it.1.dead_letters()).sum();
            if count > 0 {
                tracing::warn!(
                    group,
                    count,
                    "discarded dead letters: their topic was deleted"
                );
            }
            share.forget(is_deleted)
        });
    }

    /// Prepares a change that no request waits for. The caller repeats it if it fails.
    pub(super) fn tidy_share<R>(&mut self, change: impl FnOnce(&mut Arc<ShareGroup>) -> R) {
        if let Some(mut share) = self.share().cloned() {
            change(&mut share);
            self.offsets
                .book
                .record_share(share)
                .map(drop)
                .unwrap_or_default();
        }
    }

    pub(super) fn expire_share_members(&mut self, group: &str, now: Now) {
        while let Some(member) = self.share_timers.pop_due(now.mono_ms) {
            let has = |it: &OffsetTable| it.share.iter().any(|it| it.members.contains_key(&member));
            let book = &self.offsets.book;
            if book.is_in_sync() && has(book.working()) {
                tracing::info!(group, %member, "the session of a share group's member timed out");
                self.tidy_share(|it| it.remove(&member));
            } else if book.is_in_sync() && !has(book.durable()) {
                continue;
            }
            self.share_timers.set(member, now.mono_ms, REMOVAL_RETRY_MS);
        }
    }
}
