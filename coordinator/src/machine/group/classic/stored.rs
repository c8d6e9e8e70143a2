//! The last completed generation of a classic group. It is stored with the group's offsets, so that
//! members can continue without a rebalance after a restart or a change of coordinator.

use std::sync::Arc;

use bytes::Bytes;

use super::member::Member;
use super::{
    CallContext, ClassicConfig, ClassicGroup, ClassicState, Effects, Join, MemberId, Protocol,
};
use crate::machine::group::Now;

/// The most bytes that members may take in the group's file. A larger group is stored without
/// them, and its members rejoin after a restart.
const STORED_BYTES_MAX: usize = 16 << 20;

/// A generation with its assignments, or one without members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Generation {
    pub(crate) number: i32,
    pub(crate) protocol_name: Option<Arc<str>>,
    pub(crate) leader: Option<Arc<str>>,
    pub(crate) members: Vec<StoredMember>,
}

/// A member of a [`Generation`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StoredMember {
    pub(crate) id: Arc<str>,
    pub(crate) instance_id: Option<Arc<str>>,
    /// The member id that this static member replaced, which stays fenced.
    pub(crate) replaced_id: Option<Arc<str>>,
    pub(crate) client_id: Arc<str>,
    pub(crate) client_host: Arc<str>,
    pub(crate) session_timeout_ms: u32,
    pub(crate) rebalance_timeout_ms: u32,
    /// Its metadata for the group's protocol.
    pub(crate) metadata: Bytes,
    pub(crate) assignment: Bytes,
}

impl StoredMember {
    /// An upper bound on its size in JSON: 256 bytes of field names and numbers, up to six bytes
    /// per escaped byte of text, and Base64 for binary fields.
    fn bytes(&self) -> usize {
        let ids = [&self.instance_id, &self.replaced_id].into_iter().flatten();
        let texts = ids.chain([&self.id, &self.client_id, &self.client_host]);
        let texts: usize = texts.map(|text| text.len()).sum();
        256 + 6 * texts + (self.metadata.len() + self.assignment.len()) * 4 / 3
    }
}

impl ClassicGroup {
    /// The generation to store; `None` before the first one completes.
    pub(crate) fn completed_generation(&self) -> Option<&Arc<Generation>> {
        self.completed_generation.as_ref()
    }

    /// Each member with all its protocols, for a group that changes its type.
    pub(crate) fn members(&self) -> impl Iterator<Item = (StoredMember, &[Protocol])> {
        let members = self.members.iter();
        members.map(|member| (self.stored_member(member), &*member.protocols))
    }

    /// Builds a classic group from a downgraded consumer group, and starts a rebalance. The initial
    /// generation must not be stored, because some partitions have no owner in it.
    pub(crate) fn from_downgrade(
        from: Generation,
        config: &ClassicConfig,
        now: Now,
    ) -> (Self, Effects) {
        let (mut group, mut ctx) = (Self::new(now), CallContext::new(config, now));
        group.restore(&Arc::new(from), &"consumer".into(), None, now);
        group.completed_generation = None;
        let reason = "only members with the classic protocol are left";
        group.rebalance_or_complete(reason.to_owned(), &mut ctx);
        (group, ctx.effects)
    }

    fn stored_member(&self, member: &Member) -> StoredMember {
        StoredMember {
            id: member.id.0.clone(),
            instance_id: member.instance_id.clone(),
            replaced_id: member.replaced_id.clone().map(|id| id.0),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            session_timeout_ms: member.session_timeout_ms,
            rebalance_timeout_ms: member.rebalance_timeout_ms,
            metadata: member.metadata(self.protocol_name.as_deref()),
            assignment: member.assignment().clone(),
        }
    }

    /// Records the current generation as completed. The group must be Stable or Empty.
    pub(super) fn record_completed(&mut self) {
        let members = self.members.iter().map(|member| self.stored_member(member));
        let mut members: Vec<_> = members.collect();
        if members.iter().map(StoredMember::bytes).sum::<usize>() > STORED_BYTES_MAX {
            members = Vec::new();
        }
        self.completed_generation = Some(Arc::new(Generation {
            number: self.generation,
            protocol_name: self.protocol_name.clone(),
            leader: self.leader.clone().map(|id| id.0),
            members,
        }));
    }

    /// Restores a stored generation into a new group. Each member gets a full session timeout. If
    /// `empty_since_ms` is set, the group has been empty since then.
    pub(crate) fn restore(
        &mut self,
        stored: &Arc<Generation>,
        protocol_type: &Arc<str>,
        empty_since_ms: Option<i64>,
        now: Now,
    ) {
        if let Some(since_ms) = empty_since_ms {
            self.since_ms = since_ms;
        } else if let (Some(name), false) = (&stored.protocol_name, stored.members.is_empty()) {
            self.state = ClassicState::Stable;
            self.protocol_name = Some(name.clone());
            self.leader = stored.leader.clone().map(MemberId);
            for member in &stored.members {
                self.restore_member(member, protocol_type, name);
                self.restart_session(&member.id, now);
            }
        } else {
            // Its members were too large to store.
            return;
        }
        self.generation = stored.number;
        self.protocol_type = Some(protocol_type.clone());
        self.subscribed_topics = self.subscribed_topics();
        self.completed_generation = Some(stored.clone());
    }

    fn restore_member(&mut self, stored: &StoredMember, protocol_type: &Arc<str>, name: &Arc<str>) {
        let join = Join {
            member_id: stored.id.clone(),
            instance_id: stored.instance_id.clone(),
            client_id: stored.client_id.clone(),
            client_host: stored.client_host.clone(),
            session_timeout_ms: stored.session_timeout_ms,
            rebalance_timeout_ms: stored.rebalance_timeout_ms,
            protocol_type: protocol_type.clone(),
            protocols: vec![Protocol {
                name: name.clone(),
                metadata: stored.metadata.clone(),
            }],
            requires_member_id: false,
            supports_skip_assignment: false,
            reason: None,
        };
        let mut member = Member::new(MemberId(stored.id.clone()), &join);
        member.is_new = false;
        member.replaced_id = stored.replaced_id.clone().map(MemberId);
        self.members.insert(member);
        self.members.assign(&stored.id, stored.assignment.clone());
    }
}
