//! Consumer groups (KIP-848): their requests, and when a group changes its type.

use std::collections::BTreeMap;
use std::sync::Arc;

use uuid::Uuid;

use super::{CellState, Groups, Pending};
use crate::machine::group::classic::{ClassicGroup, Effects};
use crate::machine::group::consumer::{
    Beat, ConsumerConfig, ConsumerError, ConsumerGroup, Heartbeat, Partition, Resolved, Revision,
    Roster, Topics, Turn, by_name,
};
use crate::machine::group::{GroupError, Now};
use crate::service::cluster::ClusterView;

/// The configs of a group are kept among those of brokers, under this prefix and the group id.
pub const GROUP_CONFIGS_PREFIX: &str = "group/";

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
}

impl Groups {
    /// The settings of consumer groups.
    pub fn consumer_config(&self) -> &ConsumerConfig {
        &self.shared.consumers
    }

    /// ConsumerGroupHeartbeat. The response may be sent once the [`Pending`] is durable.
    ///
    /// # Errors
    /// As [`ConsumerGroup::heartbeat`] and [`Groups::admit`].
    pub fn consumer_heartbeat(
        &self,
        group: &str,
        request: &Heartbeat,
    ) -> Result<(Beat, Pending), ConsumerError> {
        self.admit(group)?;
        let create = request.epoch == 0 || self.shared.slots.may_be_untold(group);
        let decided = self.decide(group, create, |state, now| {
            self.in_turn(group, state, now, |state, turn| {
                state.offsets.check_read()?;
                let beat = heartbeat(group, state, request, turn)?;
                let stored = state.store_roster();
                Ok((beat, state.offsets.pending(stored)?))
            })
        })?;
        decided.unwrap_or(Err(GroupError::GroupIdNotFound.into()))
    }

    /// The topics that `matches` accepts, for [`Heartbeat::resolved`]. It takes no lock.
    pub fn resolve(&self, regex: Arc<str>, matches: impl Fn(&str) -> bool) -> Resolved {
        let view = self.shared.routing.cluster();
        let topics = view.iter().flat_map(|it| it.topics.iter());
        let names = topics.map(|it| &it.name).filter(|it| matches(it));
        Resolved {
            regex,
            revision: view.revision(),
            names: Arc::new(names.cloned().collect()),
        }
    }

    /// The durable state of a consumer group. `None` for a missing or classic group.
    ///
    /// # Errors
    /// As [`Groups::describe`].
    pub fn roster(&self, group: &str) -> Result<Option<Arc<Roster>>, GroupError> {
        self.admit(group)?;
        let Some(cell) = self.cell(group) else {
            return Ok(None);
        };
        let state = cell.lock();
        state.offsets.check_read()?;
        Ok(state.shown_roster().cloned())
    }

    /// Partition numbers by topic name. Deleted topics are left out.
    pub fn by_name(
        &self,
        partitions: impl IntoIterator<Item = Partition>,
    ) -> BTreeMap<Arc<str>, Vec<i32>> {
        by_name(partitions, &self.shared.routing.cluster())
    }

    /// Whether a member may fetch offsets. Only consumer groups check that.
    ///
    /// # Errors
    /// The member is unknown, or has another epoch.
    pub fn check_fetch(&self, group: &str, member: &str, epoch: i32) -> Result<(), ConsumerError> {
        let check = |it: &ConsumerGroup| it.check_fetch(member, epoch);
        let cell = self.cell(group);
        (cell.and_then(|it| it.lock().consumer.as_ref().map(check))).unwrap_or(Ok(()))
    }

    /// Makes a decision about a consumer group and prepares its write. The group becomes a classic
    /// one if only classic members are left. Its file says so with its next generation.
    pub(super) fn in_turn<R>(
        &self,
        group: &str,
        state: &mut CellState,
        now: Now,
        decide: impl FnOnce(&mut CellState, &mut Turn<'_>) -> R,
    ) -> (R, Effects) {
        let (view, config) = (self.shared.routing.cluster(), self.consumer_config());
        let mut turn = Turn::new(config, &view, now);
        turn.room = self.room();
        let all = view
            .as_ref()
            .map(|it| &it.broker_configs)
            .filter(|it| !it.is_empty());
        if let Some(own) = all.and_then(|it| it.get(&format!("{GROUP_CONFIGS_PREFIX}{group}"))) {
            turn.timing = config.timing_of(own);
        }
        let reply = decide(state, &mut turn);
        // If that fails now, the next decision or retention check tries again.
        state.store_roster().map(drop).unwrap_or_default();
        let (classic, mut effects) = (&self.shared.config.classic, Effects::default());
        let consumer = state.consumer.as_ref();
        if let Some(generation) = consumer.and_then(|it| it.downgraded(classic.max_size, &turn)) {
            (state.classic, effects) = ClassicGroup::resume(generation, classic, now);
            state.consumer = None;
        }
        effects.facts.splice(..0, turn.facts);
        (reply, effects)
    }

    /// The same, if it is a consumer group.
    pub(super) fn on_consumers<R>(
        &self,
        group: &str,
        state: &mut CellState,
        now: Now,
        decide: impl FnOnce(&mut ConsumerGroup, &mut Turn<'_>) -> R,
    ) -> Option<(R, Effects)> {
        state.consumer.as_ref()?;
        let (reply, effects) = self.in_turn(group, state, now, |state, turn| {
            Some(decide(state.consumer.as_mut()?, turn))
        });
        Some((reply?, effects))
    }

    /// Continues with the members in a group's file, which was just read for the first time.
    pub(super) fn restore(&self, group: &str, state: &mut CellState, now: Now) {
        let table = state.offsets.book.durable_table();
        let Some(roster) = table.roster.clone() else {
            return state.restore_members(now);
        };
        let ((), effects) = self.in_turn(group, state, now, |state, turn| {
            state.consumer = Some(ConsumerGroup::restore(roster, table.empty_since_ms(), turn));
        });
        state.run(group, effects);
    }
}

/// The first member that joins converts a classic group.
fn heartbeat(
    group: &str,
    state: &mut CellState,
    request: &Heartbeat,
    turn: &mut Turn<'_>,
) -> Result<Beat, ConsumerError> {
    if let Some(consumer) = &mut state.consumer {
        return consumer.heartbeat(request, turn);
    }
    if request.epoch != 0 {
        return Err(GroupError::GroupIdNotFound.into());
    }
    let mut consumer = ConsumerGroup::upgraded(&state.classic, turn).inspect_err(|error| {
        // Clients report only that the group does not exist.
        tracing::info!(group, %error, "rejected a member with the consumer protocol");
    })?;
    let beat = consumer.heartbeat(request, turn)?;
    state.end_members(group, GroupError::RebalanceInProgress, turn.now);
    (state.classic, state.consumer) = (ClassicGroup::new(turn.now), Some(consumer));
    Ok(beat)
}
