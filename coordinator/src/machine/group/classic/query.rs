//! Queries on a classic group, and validation of offset commits and deletions.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::{Caller, ClassicGroup, ClassicState, MemberId};
use crate::machine::group::{GroupError, Now, subscription};

/// A group as DescribeGroups shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClassicDescription {
    /// Its state.
    pub state: ClassicState,
    /// `consumer`, `connect`, ...; none if it never had a member.
    pub protocol_type: Option<Arc<str>>,
    /// The selected protocol. It is set only if the group is stable.
    pub protocol_name: Option<Arc<str>>,
    /// Its members.
    pub members: Vec<DescribedMember>,
}

/// A member as DescribeGroups shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DescribedMember {
    /// Its id.
    pub member_id: MemberId,
    /// Its group instance id.
    pub instance_id: Option<Arc<str>>,
    /// Client id.
    pub client_id: Arc<str>,
    /// The client's address.
    pub client_host: Arc<str>,
    /// Its metadata for the selected protocol. It is empty unless the group is stable.
    pub metadata: Bytes,
    /// Its assignment.
    pub assignment: Bytes,
}

impl DescribedMember {
    /// The partitions of a consumer by topic. Empty if its assignment is in another format.
    pub fn partitions(&self) -> BTreeMap<String, Vec<i32>> {
        subscription::partitions(&self.assignment).unwrap_or_default()
    }
}

impl ClassicGroup {
    /// The state.
    pub fn state(&self) -> ClassicState {
        self.state
    }

    /// The generation; 0 before the first.
    pub fn generation(&self) -> i32 {
        self.generation
    }

    /// The protocol type; none if the group never had a member.
    pub fn protocol_type(&self) -> Option<&Arc<str>> {
        self.protocol_type.as_ref()
    }

    /// Since when the group has had no members, in ms since the Unix epoch; `None` if it has some.
    pub fn empty_since(&self) -> Option<i64> {
        (self.state == ClassicState::Empty).then_some(self.since_ms)
    }

    /// Whether the members are consumers of topics.
    pub fn uses_consumer_protocol(&self) -> bool {
        self.protocol_type.as_deref() == Some("consumer")
    }

    /// Whether a member subscribes to `topic`. True if the consumers' subscriptions are unknown.
    pub fn is_subscribed_to(&self, topic: &str) -> bool {
        match &self.subscribed_topics {
            Some(topics) => topics.contains(topic),
            None => self.uses_consumer_protocol(),
        }
    }

    /// Whether the members' subscriptions are known, which offset retention requires.
    pub fn knows_subscriptions(&self) -> bool {
        self.subscribed_topics.is_some()
    }

    /// Whether the group may be deleted.
    pub fn can_delete(&self) -> Result<(), GroupError> {
        match self.state {
            ClassicState::Dead => Err(GroupError::GroupIdNotFound),
            ClassicState::Empty => Ok(()),
            _ => Err(GroupError::NonEmptyGroup),
        }
    }

    /// Checks that the group's offsets may be deleted. The caller must exclude subscribed topics.
    pub fn can_delete_offsets(&self) -> Result<(), GroupError> {
        match self.state {
            ClassicState::Dead => Err(GroupError::GroupIdNotFound),
            ClassicState::Empty => Ok(()),
            _ if self.uses_consumer_protocol() => Ok(()),
            _ => Err(GroupError::NonEmptyGroup),
        }
    }

    /// The approximate memory that the group uses, in bytes.
    pub fn bytes(&self) -> usize {
        self.members.bytes()
    }

    /// Whether the group has no members or pending members, so only its generation would be lost.
    pub fn can_forget(&self) -> bool {
        let has_no_members = matches!(self.state, ClassicState::Empty | ClassicState::Dead);
        has_no_members && self.pending.is_empty()
    }

    /// Checks that the caller may commit offsets. `generation` is negative for a consumer that uses
    /// the group only to store offsets.
    pub fn check_commit(&self, caller: Caller<'_>, generation: i32) -> Result<(), GroupError> {
        self.check_member_or_simple(caller, generation)?;
        let simple = is_simple(caller, generation);
        if simple && self.state != ClassicState::Empty {
            return Err(GroupError::UnknownMemberId);
        }
        if self.state == ClassicState::CompletingRebalance {
            return Err(GroupError::RebalanceInProgress);
        }
        Ok(())
    }

    /// Checks that the caller may add offsets to a transaction. Unlike a plain commit, this is
    /// allowed in CompletingRebalance, and for a producer that names no member.
    pub fn check_txn_commit(&self, caller: Caller<'_>, generation: i32) -> Result<(), GroupError> {
        self.check_member_or_simple(caller, generation)
    }

    /// Treats an offset commit as a heartbeat, and restarts the member's session timeout.
    pub fn touch(&mut self, member_id: &str, now: Now) {
        let alive = matches!(
            self.state,
            ClassicState::Stable | ClassicState::PreparingRebalance
        );
        if alive {
            self.restart_session(member_id, now);
        }
    }

    fn check_member_or_simple(
        &self,
        caller: Caller<'_>,
        generation: i32,
    ) -> Result<(), GroupError> {
        if self.state == ClassicState::Dead {
            return Err(GroupError::CoordinatorNotAvailable);
        }
        let no_generation = generation < 0 && self.state == ClassicState::Empty;
        if no_generation || is_simple(caller, generation) {
            return Ok(());
        }
        self.validate(caller)?;
        if generation != self.generation {
            return Err(GroupError::IllegalGeneration);
        }
        Ok(())
    }

    /// Checks that the caller is a member and is not fenced. An unknown ID of a static member may
    /// have been issued just before a restart and never stored, so it is fenced only once this
    /// process has replaced the member.
    pub(super) fn validate(&self, caller: Caller<'_>) -> Result<(), GroupError> {
        if let Some(instance) = caller.instance_id {
            let id = self.members.by_instance(instance);
            let id = id.ok_or(GroupError::UnknownMemberId)?;
            if id.as_str() != caller.member_id {
                let member = self.members.get(id.as_str());
                let replaced = member.and_then(|member| member.replaced_id.as_ref());
                // `replaced_id` survives a restart. `is_renamed` means this process issued the ID.
                let fenced = replaced.is_some_and(|id| id.as_str() == caller.member_id)
                    || member.is_some_and(|member| member.is_renamed);
                // `had_members` refers to the time when the group was loaded.
                let maybe_unstored = self.had_members && !fenced;
                return Err(if maybe_unstored {
                    GroupError::UnknownMemberId
                } else {
                    GroupError::FencedInstanceId
                });
            }
        }
        if self.members.contains(caller.member_id) {
            Ok(())
        } else {
            Err(GroupError::UnknownMemberId)
        }
    }

    /// Describes the group for DescribeGroups.
    pub fn describe(&self) -> ClassicDescription {
        let stable = self.state == ClassicState::Stable;
        let protocol = self.protocol_name.as_deref().filter(|_| stable);
        let members = self.members.iter().map(|member| DescribedMember {
            member_id: member.id.clone(),
            instance_id: member.instance_id.clone(),
            client_id: Arc::clone(&member.client_id),
            client_host: Arc::clone(&member.client_host),
            metadata: member.metadata(protocol),
            assignment: member.assignment().clone(),
        });
        ClassicDescription {
            state: self.state,
            protocol_type: self.protocol_type.clone(),
            protocol_name: self.protocol_name.clone().filter(|_| stable),
            members: members.collect(),
        }
    }
}

/// Whether the request comes from a consumer that does not use group membership.
fn is_simple(caller: Caller<'_>, generation: i32) -> bool {
    generation < 0 && caller.member_id.is_empty() && caller.instance_id.is_none()
}
