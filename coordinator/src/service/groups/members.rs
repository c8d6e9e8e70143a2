//! The classic group APIs: JoinGroup, SyncGroup, Heartbeat, LeaveGroup and DescribeGroups. Classic
//! members may also belong to a consumer group (KIP-848), so their requests go to the state machine
//! of the group's current type.
//!
//! Each request first checks that this broker coordinates the group (`admit`). `decide` then runs a
//! closure under the group's lock, and returns `None` for an unknown group unless its flag allows
//! creating one. Members are stored in the same file as offsets, so `state.offsets` reports whether
//! that file has been read (`check_loaded`) and needs no reread or rewrite (`check_ready`).

use std::sync::Arc;

use super::offsets::membership;
use super::{Groups, PendingWrite, Reply};
use crate::machine::group::GroupError;
use crate::machine::group::classic::{
    Caller, ClassicDescription, ClassicState, Effects, Join, JoinRejected, JoinReply,
    LeavingMember, Outcome, Sync, SyncReply,
};

impl Groups {
    /// Handles JoinGroup. The response may be delayed (`Parked`) until the other members join.
    pub fn join(&self, group: &str, join: Join) -> Reply<JoinReply> {
        let config = &self.shared.config.classic;
        let member_id = Arc::clone(&join.member_id);
        let rejection = |error| JoinRejected {
            error,
            member_id: Arc::clone(&member_id),
        };
        let reject = |error| Reply::Now(Err(rejection(error)));
        if group.is_empty() {
            return reject(GroupError::InvalidGroupId);
        }
        let allowed = config.min_session_timeout_ms..=config.max_session_timeout_ms;
        if !allowed.contains(&join.session_timeout_ms) {
            return reject(GroupError::InvalidSessionTimeout);
        }
        if let Err(error) = self.admit(group) {
            return reject(error);
        }
        // A new member creates its group. An unknown group may also exist in a file whose ID could
        // not be read.
        let create = member_id.is_empty() || self.shared.slots.may_have_unidentified_file(group);
        let decision = self.decide(group, create, |state, now| {
            if let Err(error) = state.offsets.check_ready() {
                return (reject(error), Effects::default());
            }
            if state.is_share() {
                return (
                    reject(GroupError::InconsistentGroupProtocol),
                    Effects::default(),
                );
            }
            let mut new_uuid = || self.shared.env.uuid().to_string();
            if !state.has_consumers() && member_id.is_empty() {
                // An empty group takes the type of its first member.
                state.consumer = None;
            }
            let joined =
                self.with_consumer_group(group, state, now, |consumer, ctx| {
                    match consumer.empty_since() {
                        Some(_) => Err(rejection(GroupError::UnknownMemberId)),
                        None => consumer.classic_join(&join, new_uuid, ctx),
                    }
                });
            match joined {
                Some((Ok(response), effects)) => {
                    // Respond once the member's epoch is durable.
                    return (Reply::Later(state.wait_for_epoch(response)), effects);
                }
                Some((rejected, effects)) => return (Reply::Now(rejected), effects),
                // Not a consumer group.
                None => {}
            }
            if !self.fits_member_budget(state.classic.join_growth(&join)) {
                return (
                    reject(GroupError::CoordinatorNotAvailable),
                    Effects::default(),
                );
            }
            let (outcome, effects) = state.classic.join(config, join, &mut new_uuid, now);
            let reply = match outcome {
                Outcome::Now(reply) => Reply::Now(reply),
                Outcome::Parked(token) => Reply::Later(state.delay_join(token)),
            };
            (reply, effects)
        });
        match decision {
            Ok(Some(reply)) => {
                self.track_issued_id(group, &reply);
                reply
            }
            Ok(None) => reject(GroupError::UnknownMemberId),
            Err(error) => reject(error),
        }
    }

    /// Handles SyncGroup. A successful response waits until the group's earlier changes are
    /// durable.
    pub fn sync(&self, group: &str, sync: Sync<'_>) -> Reply<SyncReply> {
        let config = &self.shared.config.classic;
        let decision = self.validate_and_admit(group).and_then(|()| {
            self.decide(group, false, |state, now| {
                let fits = self.fits_member_budget(state.classic.sync_growth(&sync));
                if state.offsets.check_ready().is_err() || !fits {
                    let rejected = Err(GroupError::CoordinatorNotAvailable);
                    return (Reply::Now(rejected), Effects::default());
                }
                let synced = self.with_consumer_group(group, state, now, |consumer, ctx| {
                    Outcome::Now(consumer.classic_sync(&sync, ctx))
                });
                let (outcome, effects) =
                    synced.unwrap_or_else(|| state.classic.sync(config, sync, now));
                // Prepare the write before the effects run, so that pending syncs wait for it.
                if state.classic.state() == ClassicState::Stable {
                    state.store_members();
                }
                let reply = match outcome {
                    Outcome::Now(Ok(synced)) => Reply::Later(state.wait_for_assignment(synced)),
                    Outcome::Now(Err(error)) => Reply::Now(Err(error)),
                    Outcome::Parked(token) => Reply::Later(state.delay_sync(token)),
                };
                (reply, effects)
            })
        });
        match decision {
            Ok(Some(reply)) => reply,
            Ok(None) => Reply::Now(Err(GroupError::UnknownMemberId)),
            Err(error) => Reply::Now(Err(error)),
        }
    }

    /// Heartbeat.
    pub fn heartbeat(
        &self,
        group: &str,
        caller: Caller<'_>,
        generation: i32,
    ) -> Result<(), GroupError> {
        self.validate_and_admit(group)?;
        let decision = self.decide(group, false, |state, now| {
            let result = self.with_consumer_group(group, state, now, |consumer, ctx| {
                consumer.classic_heartbeat(caller, generation, ctx)
            });
            result.unwrap_or_else(|| {
                let read = state.offsets.check_loaded();
                let reply = read.and_then(|()| state.classic.heartbeat(caller, generation, now));
                (reply, Effects::default())
            })
        })?;
        decision.unwrap_or(Err(GroupError::UnknownMemberId))
    }

    /// Handles LeaveGroup. Returns one result per member, in request order.
    pub fn leave(
        &self,
        group: &str,
        leaving: &[LeavingMember],
    ) -> Result<Vec<Result<(), GroupError>>, GroupError> {
        self.validate_and_admit(group)?;
        let config = &self.shared.config.classic;
        let decision = self.decide(group, false, |state, now| {
            let results = self.with_consumer_group(group, state, now, |consumer, ctx| {
                Ok(leaving
                    .iter()
                    .map(|member| consumer.classic_leave(member, ctx))
                    .collect())
            });
            results.unwrap_or_else(|| match state.offsets.check_loaded() {
                Ok(()) => state.classic.leave(config, leaving, now),
                Err(error) => (Err(error), Effects::default()),
            })
        })?;
        decision.unwrap_or_else(|| Ok(vec![Err(GroupError::UnknownMemberId); leaving.len()]))
    }

    /// The in-flight write that records that a group is empty. LeaveGroup waits for it, so that a
    /// restart does not restore the last member. In a consumer group, every leave waits.
    pub fn pending_leave_write(&self, group: &str) -> Option<PendingWrite> {
        let cell = self.cell(group)?;
        let mut state = cell.lock();
        state.classic.empty_since()?;
        // The latest change to the group's file, unless its write has already finished.
        let change = state.offsets.book.last_change().ok();
        let change = change.filter(|change| !state.offsets.book.is_completed(*change))?;
        state.offsets.add_waiter(Ok(change)).ok()
    }

    /// Describes a classic group. Returns `None` for a missing group or another type.
    ///
    /// # Errors
    /// [`GroupError::CoordinatorLoading`] until its file is read, and as [`Groups::admit`].
    pub fn describe(&self, group: &str) -> Result<Option<ClassicDescription>, GroupError> {
        self.admit(group)?;
        let Some(cell) = self.cell(group) else {
            return Ok(None);
        };
        let mut state = cell.lock();
        state.offsets.check_loaded()?;
        if state.is_missing() || state.consumer.is_some() || state.is_share() {
            return Ok(None);
        }
        // A loaded group is reported as rebalancing while it waits for members that its file does
        // not list. End that wait if its deadline has passed.
        state.expire_rejoin_wait(self.now());
        Ok(Some(ClassicDescription {
            state: state.reported_state(),
            protocol_type: membership(&state).protocol_type,
            ..state.classic.describe()
        }))
    }

    fn validate_and_admit(&self, group: &str) -> Result<(), GroupError> {
        if group.is_empty() {
            return Err(GroupError::InvalidGroupId);
        }
        self.admit(group)
    }
}
