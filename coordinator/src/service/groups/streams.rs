//! Requests of streams groups (KIP-1071).

use super::consumers::configs_of;
use super::{Groups, PendingWrite};
use crate::machine::group::GroupError;
use crate::machine::group::classic::ClassicGroup;
use crate::machine::group::consumer::streams::{
    StreamsGroup, StreamsHeartbeat, StreamsReply, StreamsRules,
};
use crate::machine::group::consumer::{CallContext, ConsumerError, ConsumerGroup};

/// Internal: streams groups.
#[doc(hidden)]
impl Groups {
    /// The settings in effect for a streams group, which need not exist.
    pub fn streams_rules(&self, group: &str) -> StreamsRules {
        let view = self.shared.routing.cluster();
        (self.consumer_config().streams).rules(configs_of(view.as_deref(), group))
    }

    /// Handles StreamsGroupHeartbeat. Respond only once the [`PendingWrite`] is durable (INV-G3).
    pub fn streams_heartbeat(
        &self,
        group: &str,
        request: &StreamsHeartbeat,
    ) -> Result<(StreamsReply, PendingWrite), ConsumerError> {
        let convert = |classic: &ClassicGroup, ctx: &CallContext<'_>| {
            let topology = request.topology.clone();
            let topology = topology.ok_or(GroupError::GroupIdNotFound)?;
            if classic.members().next().is_some() {
                return Err(ConsumerError::Classic("it still has members"));
            }
            self.check_offset_budget(|| topology.bytes())?;
            Ok(ConsumerGroup::with_topology(topology, ctx.now))
        };
        let epoch = request.member.epoch;
        self.by_epochs(group, epoch, |state, ctx| {
            state.with_roster(group, epoch, ctx, convert, |it, ctx| {
                it.streams_heartbeat(request, ctx)
            })
        })
    }

    /// The stored state of a streams group. `None` for a missing group or another type.
    pub fn streams_group(&self, group: &str) -> Result<Option<StreamsGroup>, GroupError> {
        let found = self.with_cell(group, false, |state, _| {
            state.offsets.check_loaded()?;
            let both = state.consumer.as_ref().zip(state.durable_roster());
            Ok(both.and_then(|(group, roster)| group.describe_streams(roster)))
        })?;
        found.unwrap_or(Ok(None))
    }
}
