//! SyncGroup, Heartbeat and LeaveGroup in a classic group. A SyncGroup is *parked* (left pending
//! under a token) until the leader's assignment arrives.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::TimerKey;
use super::protocol::reason_for_log;
use super::{
    CallContext, Caller, ClassicConfig, ClassicGroup, ClassicState, DelayedResponse, Effects,
    GroupEvent, LeavingMember, MemberId, Outcome, Sync, SyncReply, SyncSuccess,
};
use crate::machine::group::{GroupError, Now};

impl ClassicGroup {
    /// Handles SyncGroup: returns the member's assignment. The leader's request supplies them all.
    pub fn sync(
        &mut self,
        config: &ClassicConfig,
        sync: Sync<'_>,
        now: Now,
    ) -> (Outcome<SyncReply>, Effects) {
        let mut ctx = CallContext::new(config, now);
        let outcome = match self.check_sync(&sync) {
            Ok(()) => self.handle_sync(sync, &mut ctx),
            Err(error) => Outcome::Now(Err(error)),
        };
        (outcome, ctx.effects)
    }

    /// The approximate number of bytes that the leader's assignments add.
    pub fn sync_growth(&self, sync: &Sync<'_>) -> usize {
        let sizes = sync.assignments.iter();
        let sizes: usize = sizes.map(|(_, assignment)| assignment.len()).sum();
        sizes.saturating_sub(self.members.assigned_bytes())
    }

    fn check_sync(&self, sync: &Sync<'_>) -> Result<(), GroupError> {
        match self.state {
            ClassicState::Dead => return Err(GroupError::CoordinatorNotAvailable),
            ClassicState::Empty => return Err(GroupError::UnknownMemberId),
            _ => {}
        }
        self.validate(sync.caller)?;
        if sync.generation != self.generation {
            return Err(GroupError::IllegalGeneration);
        }
        let differs = |requested: Option<&str>, current: &Option<Arc<str>>| {
            let both = requested.zip(current.as_deref());
            both.is_some_and(|(requested, current)| requested != current)
        };
        if differs(sync.protocol_type, &self.protocol_type)
            || differs(sync.protocol_name, &self.protocol_name)
        {
            return Err(GroupError::InconsistentGroupProtocol);
        }
        Ok(())
    }

    fn handle_sync(&mut self, sync: Sync<'_>, ctx: &mut CallContext<'_>) -> Outcome<SyncReply> {
        let id = sync.caller.member_id;
        match self.state {
            ClassicState::CompletingRebalance => {
                let token = self.new_token();
                let member = self.members.get_mut(id);
                let old = member.and_then(|member| member.parked_sync.replace(token));
                // The member's earlier request still needs a response (INV-G1).
                if let Some(old) = old {
                    ctx.response(DelayedResponse::Sync(
                        old,
                        Err(GroupError::RebalanceInProgress),
                    ));
                }
                self.mark_synced(id);
                let is_leader = self.leader.as_ref().is_some_and(|l| l.as_str() == id);
                if is_leader {
                    self.assign(sync.assignments, ctx);
                }
                Outcome::Parked(token)
            }
            ClassicState::Stable => {
                self.mark_synced(id);
                Outcome::Now(Ok(self.sync_response(id)))
            }
            ClassicState::PreparingRebalance => Outcome::Now(Err(GroupError::RebalanceInProgress)),
            ClassicState::Empty | ClassicState::Dead => {
                Outcome::Now(Err(GroupError::UnknownMemberId))
            }
        }
    }

    fn mark_synced(&mut self, id: &str) {
        self.pending_sync.remove(id);
        if self.pending_sync.is_empty() {
            self.timers.cancel(TimerKey::Sync);
        }
    }

    fn assign(&mut self, assignments: Vec<(Arc<str>, Bytes)>, ctx: &mut CallContext<'_>) {
        let mut assignments: BTreeMap<Arc<str>, Bytes> = assignments.into_iter().collect();
        let mut unassigned = 0;
        for id in self.members.ids() {
            let assignment = assignments.remove(&id.0);
            unassigned += usize::from(assignment.is_none());
            self.members
                .assign(id.as_str(), assignment.unwrap_or_default());
        }
        if unassigned > 0 {
            ctx.event(GroupEvent::Unassigned {
                generation: self.generation,
                members: unassigned,
            });
        }
        // Responds to every parked SyncGroup, with no error.
        self.propagate_assignment(None, ctx);
        self.transition_to(ClassicState::Stable, ctx.now);
        // Captures this generation and its members for the group's file.
        self.record_completed();
        ctx.event(GroupEvent::Stable {
            generation: self.generation,
        });
    }

    pub(super) fn sync_response(&self, id: &str) -> SyncSuccess {
        let member = self.members.get(id);
        SyncSuccess {
            protocol_type: self.protocol_type.clone(),
            protocol_name: self.protocol_name.clone(),
            assignment: member.map(|m| m.assignment().clone()).unwrap_or_default(),
        }
    }

    /// Handles Heartbeat, which restarts the member's session timeout.
    pub fn heartbeat(
        &mut self,
        caller: Caller<'_>,
        generation: i32,
        now: Now,
    ) -> Result<(), GroupError> {
        if self.state == ClassicState::Dead {
            return Err(GroupError::CoordinatorNotAvailable);
        }
        self.validate(caller)?;
        if generation != self.generation {
            return Err(GroupError::IllegalGeneration);
        }
        self.restart_session(caller.member_id, now);
        match self.state {
            ClassicState::PreparingRebalance => Err(GroupError::RebalanceInProgress),
            _ => Ok(()),
        }
    }

    /// Handles LeaveGroup. Returns one result per member, in request order.
    pub fn leave(
        &mut self,
        config: &ClassicConfig,
        leaving: &[LeavingMember],
        now: Now,
    ) -> (Result<Vec<Result<(), GroupError>>, GroupError>, Effects) {
        if self.state == ClassicState::Dead {
            let rejection = Err(GroupError::CoordinatorNotAvailable);
            return (rejection, Effects::default());
        }
        let mut ctx = CallContext::new(config, now);
        let outcomes: Vec<_> = leaving
            .iter()
            .map(|leaving| self.leave_one(leaving, &mut ctx))
            .collect();
        if outcomes.iter().any(Result::is_ok) {
            match self.state {
                ClassicState::Stable | ClassicState::CompletingRebalance => {
                    self.rebalance_or_complete("members left".to_owned(), &mut ctx);
                }
                ClassicState::PreparingRebalance => self.maybe_complete_join(&mut ctx),
                ClassicState::Empty | ClassicState::Dead => {}
            }
        }
        (Ok(outcomes), ctx.effects)
    }

    fn leave_one(
        &mut self,
        leaving: &LeavingMember,
        ctx: &mut CallContext<'_>,
    ) -> Result<(), GroupError> {
        let instance = leaving.instance_id.as_deref();
        let id = if leaving.member_id.is_empty() {
            let found = instance.and_then(|instance| self.members.by_instance(instance));
            found.cloned().ok_or(GroupError::UnknownMemberId)?
        } else {
            let id = MemberId(Arc::clone(&leaving.member_id));
            // A pending member has received an ID but not yet joined with it (KIP-394).
            if !self.pending.contains(&id) {
                self.validate(Caller {
                    member_id: &leaving.member_id,
                    instance_id: instance,
                })?;
            }
            id
        };
        self.remove(id.as_str(), ctx);
        let reason = reason_for_log(leaving.reason.as_deref());
        ctx.event(GroupEvent::Removed {
            member: id,
            reason: format!("the member left the group: {reason}"),
        });
        Ok(())
    }
}
