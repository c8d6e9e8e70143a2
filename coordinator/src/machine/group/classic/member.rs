//! The members of a classic group, with running totals so that a request need not scan them. A
//! *parked* request is a JoinGroup or SyncGroup that is waiting for its response. A [`Token`]
//! identifies it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::{Join, MemberId, Protocol, Token};

/// A member.
#[derive(Debug, Clone)]
pub(super) struct Member {
    pub(super) id: MemberId,
    pub(super) instance_id: Option<Arc<str>>,
    pub(super) client_id: Arc<str>,
    pub(super) client_host: Arc<str>,
    pub(super) session_timeout_ms: u32,
    pub(super) rebalance_timeout_ms: u32,
    /// The member has not received its ID yet, so it cannot send heartbeats.
    pub(super) is_new: bool,
    pub(super) parked_sync: Option<Token>,
    /// This process has replaced the static member's ID.
    pub(super) is_renamed: bool,
    /// The member's previous ID. It survives a restart.
    pub(super) replaced_id: Option<MemberId>,
    assignment: Bytes,
    parked_join: Option<Token>,
    pub(super) protocols: Vec<Protocol>,
    /// The join order. The longest-standing member is preferred as leader.
    order: u64,
}

impl Member {
    pub(super) fn new(id: MemberId, join: &Join) -> Self {
        Self {
            id,
            instance_id: join.instance_id.clone(),
            client_id: Arc::clone(&join.client_id),
            client_host: Arc::clone(&join.client_host),
            session_timeout_ms: join.session_timeout_ms,
            rebalance_timeout_ms: join.rebalance_timeout_ms,
            assignment: Bytes::new(),
            is_new: true,
            parked_sync: None,
            is_renamed: false,
            replaced_id: None,
            parked_join: None,
            protocols: join.protocols.clone(),
            order: 0,
        }
    }

    /// The approximate memory that a member created from `join` uses, in bytes.
    pub(super) fn bytes_of(join: &Join) -> usize {
        let identity = Self::identity_bytes(
            join.instance_id.as_ref(),
            &join.client_id,
            &join.client_host,
        );
        identity + bytes_of_protocols(&join.protocols)
    }

    /// The approximate memory that this member uses without its assignment, in bytes.
    pub(super) fn joined_bytes(&self) -> usize {
        let instance_id = self.instance_id.as_ref();
        let identity = Self::identity_bytes(instance_id, &self.client_id, &self.client_host);
        identity + bytes_of_protocols(&self.protocols)
    }

    fn identity_bytes(instance_id: Option<&Arc<str>>, client_id: &str, client_host: &str) -> usize {
        let instance = instance_id.map_or(0, |id| id.len());
        // Count these twice, because the member ID starts with one of them.
        MEMBER_OVERHEAD + 2 * (instance + client_id.len()) + client_host.len()
    }

    pub(super) fn assignment(&self) -> &Bytes {
        &self.assignment
    }

    pub(super) fn is_awaiting_join(&self) -> bool {
        self.parked_join.is_some()
    }

    pub(super) fn matches(&self, protocols: &[Protocol]) -> bool {
        self.protocols == protocols
    }

    /// The member's metadata for a protocol, or empty if it does not support that protocol.
    pub(super) fn metadata(&self, protocol: Option<&str>) -> Bytes {
        let found = self.protocols.iter().find(|p| Some(&*p.name) == protocol);
        found.map(|p| p.metadata.clone()).unwrap_or_default()
    }

    /// A member with a parked request needs no heartbeats, unless it is new: its client may have
    /// disappeared unnoticed.
    pub(super) fn has_satisfied_heartbeat(&self) -> bool {
        !self.is_new && (self.parked_join.is_some() || self.parked_sync.is_some())
    }
}

/// Fixed memory overhead per member, in bytes.
const MEMBER_OVERHEAD: usize = 1024;
/// Fixed memory overhead per protocol, in bytes.
const PROTOCOL_OVERHEAD: usize = 256;

fn bytes_of_protocols(protocols: &[Protocol]) -> usize {
    let entry_bytes =
        |protocol: &Protocol| PROTOCOL_OVERHEAD + protocol.name.len() + protocol.metadata.len();
    protocols.iter().map(entry_bytes).sum()
}

/// The members of a group.
#[derive(Debug, Clone, Default)]
pub(super) struct Members {
    by_id: BTreeMap<MemberId, Member>,
    by_instance: BTreeMap<Arc<str>, MemberId>,
    /// How many members support a protocol; never 0.
    supported: BTreeMap<Arc<str>, usize>,
    parked_join_count: usize,
    next_order: u64,
    /// Memory used by the members' JoinGroup data.
    joined_bytes: usize,
    /// Memory used by their assignments.
    assigned_bytes: usize,
}

impl Members {
    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    pub(super) fn parked_join_count(&self) -> usize {
        self.parked_join_count
    }

    /// The approximate memory used by all members.
    pub(super) fn bytes(&self) -> usize {
        self.joined_bytes + self.assigned_bytes
    }

    pub(super) fn assigned_bytes(&self) -> usize {
        self.assigned_bytes
    }

    /// Gives a member its assignment.
    pub(super) fn assign(&mut self, id: &str, assignment: Bytes) {
        if let Some(member) = self.by_id.get_mut(id) {
            self.assigned_bytes += assignment.len();
            self.assigned_bytes -= member.assignment.len();
            member.assignment = assignment;
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Member> {
        self.by_id.values()
    }

    pub(super) fn ids(&self) -> Vec<MemberId> {
        self.by_id.keys().cloned().collect()
    }

    pub(super) fn get(&self, id: &str) -> Option<&Member> {
        self.by_id.get(id)
    }

    /// Callers must not change fields that contribute to the running totals.
    pub(super) fn get_mut(&mut self, id: &str) -> Option<&mut Member> {
        self.by_id.get_mut(id)
    }

    pub(super) fn contains(&self, id: &str) -> bool {
        self.by_id.contains_key(id)
    }

    /// The member that has a group instance id.
    pub(super) fn by_instance(&self, instance_id: &str) -> Option<&MemberId> {
        self.by_instance.get(instance_id)
    }

    /// The member that joined first, among those that `predicate` accepts.
    pub(super) fn oldest(&self, predicate: impl Fn(&Member) -> bool) -> Option<&MemberId> {
        let members = self.by_id.values().filter(|member| predicate(member));
        members.min_by_key(|member| member.order).map(|m| &m.id)
    }

    pub(super) fn insert(&mut self, mut member: Member) {
        if let Some(instance) = &member.instance_id {
            self.by_instance
                .insert(Arc::clone(instance), member.id.clone());
        }
        member.order = self.next_order;
        self.next_order += 1;
        self.count_protocols(&member.protocols, true);
        self.joined_bytes += member.joined_bytes();
        self.assigned_bytes += member.assignment.len();
        self.parked_join_count += usize::from(member.is_awaiting_join());
        self.by_id.insert(member.id.clone(), member);
    }

    pub(super) fn remove(&mut self, id: &str) -> Option<Member> {
        let member = self.by_id.remove(id)?;
        self.count_protocols(&member.protocols, false);
        self.joined_bytes -= member.joined_bytes();
        self.assigned_bytes -= member.assignment.len();
        self.parked_join_count -= usize::from(member.is_awaiting_join());
        if let Some(instance) = &member.instance_id {
            self.by_instance.remove(instance);
        }
        Some(member)
    }

    /// Changes a static member's ID to `new`, keeping its join order.
    pub(super) fn rename(&mut self, old: &str, new: &MemberId) {
        if let Some(mut member) = self.by_id.remove(old) {
            member.replaced_id = Some(std::mem::replace(&mut member.id, new.clone()));
            member.is_renamed = true;
            if let Some(instance) = &member.instance_id {
                self.by_instance.insert(Arc::clone(instance), new.clone());
            }
            self.by_id.insert(new.clone(), member);
        }
    }

    /// Updates a member's timeouts and protocols from a JoinGroup request.
    pub(super) fn update(&mut self, id: &str, join: &Join) {
        let Some(member) = self.by_id.get_mut(id) else {
            return;
        };
        member.session_timeout_ms = join.session_timeout_ms;
        member.rebalance_timeout_ms = join.rebalance_timeout_ms;
        let old = std::mem::replace(&mut member.protocols, join.protocols.clone());
        self.joined_bytes += bytes_of_protocols(&join.protocols);
        self.joined_bytes -= bytes_of_protocols(&old);
        self.count_protocols(&old, false);
        self.count_protocols(&join.protocols, true);
    }

    /// Sets or clears a member's parked JoinGroup, and returns the previous one.
    pub(super) fn set_parked_join(&mut self, id: &str, token: Option<Token>) -> Option<Token> {
        let member = self.by_id.get_mut(id)?;
        self.parked_join_count -= usize::from(member.is_awaiting_join());
        let old = std::mem::replace(&mut member.parked_join, token);
        self.parked_join_count += usize::from(member.is_awaiting_join());
        old
    }

    fn count_protocols(&mut self, protocols: &[Protocol], increment: bool) {
        for protocol in protocols {
            let count = self.supported.entry(Arc::clone(&protocol.name));
            let count = count.or_default();
            if increment {
                *count += 1;
            } else {
                *count = count.saturating_sub(1);
                if *count == 0 {
                    self.supported.remove(&protocol.name);
                }
            }
        }
    }

    /// Whether every member supports one of `protocols`.
    pub(super) fn support_any(&self, protocols: &[Protocol]) -> bool {
        protocols.iter().any(|p| self.all_support(&p.name))
    }

    fn all_support(&self, protocol: &str) -> bool {
        self.supported.get(protocol).copied().unwrap_or(0) == self.len()
    }

    /// The protocol that most members prefer among those that all support. The leader's preference
    /// breaks ties.
    pub(super) fn elect_protocol(&self, leader: Option<&MemberId>) -> Option<Arc<str>> {
        let mut votes: BTreeMap<&Arc<str>, usize> = BTreeMap::new();
        for member in self.by_id.values() {
            let vote = member
                .protocols
                .iter()
                .find(|p| self.all_support(&p.name))?;
            *votes.entry(&vote.name).or_default() += 1;
        }
        let max_votes = votes.values().copied().max()?;
        let winners: BTreeSet<&Arc<str>> = votes
            .iter()
            .filter(|(_, votes)| **votes == max_votes)
            .map(|(name, _)| *name)
            .collect();
        let leader = leader.and_then(|id| self.by_id.get(id));
        let preferred = leader.and_then(|leader| {
            let mut names = leader.protocols.iter().map(|p| &p.name);
            names.find(|name| winners.contains(name))
        });
        preferred.or(winners.first().copied()).cloned()
    }

    /// The longest rebalance timeout of any member.
    pub(super) fn rebalance_timeout_ms(&self) -> u32 {
        let timeouts = self
            .by_id
            .values()
            .map(|member| member.rebalance_timeout_ms);
        timeouts.max().unwrap_or(0)
    }
}
