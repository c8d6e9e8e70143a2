//! Requests of consumer groups (KIP-848), and conversion to and from classic groups.

use std::collections::BTreeMap;
use std::sync::Arc;

use store_adapter::ids::{LogId, OFFSETS_TOPIC_ID};
use uuid::Uuid;

use super::{CellState, Groups, OFFSETS_TOPIC, PendingWrite};
use crate::machine::group::classic::{ClassicGroup, Effects};
use crate::machine::group::consumer::{
    CallContext, ConsumerConfig, ConsumerError, ConsumerGroup, Heartbeat, HeartbeatReply,
    Partition, ResolvedRegex, Revision, Roster, Topics, by_name,
};
use crate::machine::group::{GroupError, Now};
use crate::service::metadata::view::ClusterView;

/// Group configs are stored with the broker configs, keyed by this prefix and the group ID.
pub const GROUP_CONFIGS_PREFIX: &str = "group/";

type Outcome<R> = Result<R, ConsumerError>;

pub(super) fn configs_of<'a>(
    view: Option<&'a ClusterView>,
    group: &str,
) -> Option<&'a BTreeMap<String, String>> {
    let all = Some(&view?.broker_configs).filter(|it| !it.is_empty())?;
    all.get(&format!("{GROUP_CONFIGS_PREFIX}{group}"))
}

/// Without a cluster there are no topics.
impl Topics for Option<Arc<ClusterView>> {
    fn revision(&self) -> Revision {
        let assignment = self.as_ref().map(|it| &it.assignment);
        assignment.map_or((0, 0), |it| (it.controller_epoch, it.version))
    }

    fn find(&self, name: &str) -> Option<(Uuid, u32)> {
        let topic = self.as_ref()?.topics.get(name)?;
        Some((topic.id, topic.partitions()))
    }

    fn name(&self, id: Uuid) -> Option<Arc<str>> {
        Some(self.as_ref()?.topics.by_id(id)?.name.clone())
    }

    fn leader_rack(&self, (topic, number): Partition) -> Option<&str> {
        let view = self.as_ref()?;
        let partition = number.try_into().ok()?;
        let leader = view.leader(LogId { topic, partition })?;
        Some(view.assignment.racks.locality_of(leader.broker)?)
    }
}

/// The topics that a consumer group can name, which may include `__consumer_offsets`.
struct Subscribable {
    view: Option<Arc<ClusterView>>,
    has_offsets_topic: bool,
}

impl Topics for Subscribable {
    fn revision(&self) -> Revision {
        self.view.revision()
    }

    fn find(&self, name: &str) -> Option<(Uuid, u32)> {
        self.view.find(name).or_else(|| {
            let view = self
                .view
                .as_ref()
                .filter(|_| self.has_offsets_topic && name == OFFSETS_TOPIC)?;
            Some((
                OFFSETS_TOPIC_ID,
                view.assignment.group_slots.len().try_into().ok()?,
            ))
        })
    }

    fn name(&self, id: Uuid) -> Option<Arc<str>> {
        let is_offsets = self.has_offsets_topic && id == OFFSETS_TOPIC_ID;
        self.view
            .name(id)
            .or_else(|| is_offsets.then(|| OFFSETS_TOPIC.into()))
    }

    fn leader_rack(&self, partition: Partition) -> Option<&str> {
        self.view.leader_rack(partition)
    }
}

impl Groups {
    fn subscribable(&self) -> Subscribable {
        Subscribable {
            view: self.shared.routing.cluster(),
            has_offsets_topic: self.consumer_config().has_offsets_topic,
        }
    }

    /// The settings of consumer groups.
    pub fn consumer_config(&self) -> &ConsumerConfig {
        &self.shared.consumers
    }

    /// Handles ConsumerGroupHeartbeat. Respond only once the [`PendingWrite`] is durable (INV-G3).
    ///
    /// # Errors
    /// As [`ConsumerGroup::heartbeat`] and [`Groups::admit`].
    pub fn consumer_heartbeat(
        &self,
        group: &str,
        request: &Heartbeat,
    ) -> Result<(HeartbeatReply, PendingWrite), ConsumerError> {
        self.by_epochs(group, request.epoch, |state, ctx| {
            let convert = ConsumerGroup::from_classic;
            state.with_roster(group, request.epoch, ctx, convert, |it, ctx| {
                if it.roster().is_streams() {
                    return Err(GroupError::GroupIdNotFound.into());
                }
                it.heartbeat(request, ctx)
            })
        })
    }

    /// Runs a heartbeat with a member epoch, and prepares its write.
    pub(super) fn by_epochs<R>(
        &self,
        group: &str,
        epoch: i32,
        heartbeat: impl FnOnce(&mut CellState, &mut CallContext<'_>) -> Outcome<R>,
    ) -> Result<(R, PendingWrite), ConsumerError> {
        self.admit(group)?;
        // Epoch 0 is a join. An unknown group may also exist in a file whose ID could not be read.
        let create = epoch == 0 || self.shared.slots.may_have_unidentified_file(group);
        let result = self.decide(group, create, |state, now| {
            self.with_context(group, state, now, |state, ctx| {
                state.offsets.check_loaded()?;
                state.check_not_share()?;
                if epoch == 0 && state.is_missing() {
                    // An expired group may still be loaded, with its type and topology.
                    state.consumer = None;
                }
                if state.consumer.is_none() {
                    // A write with an unknown outcome may have created a share group.
                    state.offsets.check_ready()?;
                }
                let reply = heartbeat(state, ctx)?;
                let stored = state.store_roster();
                Ok((reply, state.offsets.add_waiter(stored)?))
            })
        })?;
        result.unwrap_or(Err(GroupError::GroupIdNotFound.into()))
    }

    /// Resolves a regex subscription to the topics that `matches` accepts. It takes no lock.
    pub fn resolve_regex(&self, regex: Arc<str>, matches: impl Fn(&str) -> bool) -> ResolvedRegex {
        let view = self.shared.routing.cluster();
        let topics = view.iter().flat_map(|it| it.topics.iter());
        let names = topics.map(|it| &it.name).filter(|it| matches(it));
        ResolvedRegex {
            regex,
            revision: view.revision(),
            names: Arc::new(names.cloned().collect()),
        }
    }

    /// The stored members and assignments of a consumer group. `None` for a missing group or
    /// another type.
    ///
    /// # Errors
    /// As [`Groups::describe`].
    pub fn roster(&self, group: &str) -> Result<Option<Arc<Roster>>, GroupError> {
        self.admit(group)?;
        let Some(cell) = self.cell(group) else {
            return Ok(None);
        };
        let state = cell.lock();
        state.offsets.check_loaded()?;
        Ok(state
            .durable_roster()
            .filter(|it| !it.is_streams())
            .cloned())
    }

    /// Groups partition numbers by topic name, omitting deleted topics.
    pub fn by_name(
        &self,
        partitions: impl IntoIterator<Item = Partition>,
    ) -> BTreeMap<Arc<str>, Vec<i32>> {
        by_name(partitions, &self.subscribable())
    }

    /// Checks that a member may fetch offsets. Only consumer groups validate this.
    ///
    /// # Errors
    /// The member is unknown, or has another epoch.
    pub fn check_fetch(&self, group: &str, member: &str, epoch: i32) -> Result<(), ConsumerError> {
        let check = |it: &ConsumerGroup| it.check_fetch(member, epoch);
        let cell = self.cell(group);
        (cell.and_then(|it| it.lock().consumer.as_ref().map(check))).unwrap_or(Ok(()))
    }

    /// Runs a decision on a consumer group and prepares its write. If only classic members remain,
    /// the group becomes a classic group; its file records that with the next generation.
    pub(super) fn with_context<R>(
        &self,
        group: &str,
        state: &mut CellState,
        now: Now,
        decide: impl FnOnce(&mut CellState, &mut CallContext<'_>) -> R,
    ) -> (R, Effects) {
        let topics = self.subscribable();
        let config = self.consumer_config();
        let mut ctx = CallContext::new(config, &topics, now);
        // The bytes left in the memory budget that the members of all groups share.
        ctx.budget_left = self.member_budget_left();
        if let Some(group_configs) = configs_of(topics.view.as_deref(), group) {
            ctx.timing = config.timing_of(group_configs);
            ctx.streams = config.streams.rules(Some(group_configs));
        }
        let reply = decide(state, &mut ctx);
        // If the write cannot be prepared now, the next decision or retention check retries it.
        state.store_roster().map(drop).unwrap_or_default();
        let (classic, mut effects) = (&self.shared.config.classic, Effects::default());
        let consumer = state.consumer.as_ref();
        if let Some(generation) =
            consumer.and_then(|it| it.to_classic_generation(classic.max_size, &ctx))
        {
            (state.classic, effects) = ClassicGroup::from_downgrade(generation, classic, now);
            state.consumer = None;
        }
        // `facts` are the events to log. The decision's come before those of the conversion.
        effects.facts.splice(..0, ctx.events);
        (reply, effects)
    }

    /// Runs `decide` through `with_context` if this is a consumer group, and otherwise returns
    /// `None`.
    pub(super) fn with_consumer_group<R>(
        &self,
        group: &str,
        state: &mut CellState,
        now: Now,
        decide: impl FnOnce(&mut ConsumerGroup, &mut CallContext<'_>) -> R,
    ) -> Option<(R, Effects)> {
        state.consumer.as_ref()?;
        let (reply, effects) = self.with_context(group, state, now, |state, ctx| {
            Some(decide(state.consumer.as_mut()?, ctx))
        });
        Some((reply?, effects))
    }

    /// Restores the members after the first read of the group's file.
    pub(super) fn restore(&self, group: &str, state: &mut CellState, now: Now) {
        let table = state.offsets.book.durable_table();
        for member in table.share.iter().flat_map(|it| it.members.keys()) {
            let timeout_ms = self.share_rules(group).session_timeout_ms;
            state
                .share_timers
                .set(member.clone(), now.mono_ms, timeout_ms);
        }
        let Some(roster) = table.roster.clone() else {
            return state.restore_members(now);
        };
        let ((), effects) = self.with_context(group, state, now, |state, ctx| {
            state.consumer = Some(ConsumerGroup::restore(roster, table.empty_since_ms(), ctx));
        });
        state.apply_effects(group, effects);
    }
}

impl CellState {
    /// Applies a heartbeat. The first member to join with its protocol converts a classic group.
    pub(super) fn with_roster<R>(
        &mut self,
        group: &str,
        epoch: i32,
        ctx: &mut CallContext<'_>,
        convert: impl FnOnce(&ClassicGroup, &CallContext<'_>) -> Outcome<ConsumerGroup>,
        heartbeat: impl FnOnce(&mut ConsumerGroup, &mut CallContext<'_>) -> Outcome<R>,
    ) -> Outcome<R> {
        if let Some(consumer) = &mut self.consumer {
            return heartbeat(consumer, ctx);
        }
        if epoch != 0 {
            return Err(GroupError::GroupIdNotFound.into());
        }
        let mut consumer = convert(&self.classic, ctx).inspect_err(|error| {
            // Clients report only that the group does not exist.
            tracing::info!(group, %error, "rejected a member with another group protocol");
        })?;
        let reply = heartbeat(&mut consumer, ctx)?;
        self.drop_members(group, GroupError::RebalanceInProgress, ctx.now);
        self.classic = ClassicGroup::new(ctx.now);
        self.consumer = Some(consumer);
        Ok(reply)
    }
}
