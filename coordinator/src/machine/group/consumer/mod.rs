//! The consumer group protocol (KIP-848): the coordinator assigns partitions, and each member moves
//! towards its target by its own heartbeats.
//!
//! A change of members, subscriptions or topics raises the *group epoch*. The next heartbeat
//! computes a target assignment for every member, as of the *assignment epoch*. A member first
//! revokes the partitions outside its target. Only then does its *member epoch* advance, and it
//! receives the target partitions that no other member holds.
//!
//! Everything that must survive a restart is in the [`Roster`]. It is copied on write, so an
//! unchanged `Arc` means that there is nothing to store.

mod assignors;
mod classic_members;
mod commits;
pub(super) mod config;
mod convert;
mod heartbeat;
mod locality;
mod protocol;
mod reconcile;
mod roster;
#[doc(hidden)]
pub mod streams;
mod target;

#[cfg(test)]
mod model_tests;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

pub use assignors::Assignor;
pub use config::{ConsumerConfig, Timing};
pub use protocol::{
    CallContext, ConsumerError, Heartbeat, HeartbeatReply, ResolvedRegex, Revision, Topics,
};
pub(crate) use roster::{ClassicMember, PartitionEpochs, by_name};
pub use roster::{Member, Partition, Partitions, Roster, Subscription, TopicNames, by_topic};

use self::streams::Reports;
use super::classic::{Caller, GroupEvent, MemberId};
use super::timers::Timers;
use super::{GroupError, Now};

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::{
    CallContext as Turn, HeartbeatReply as Beat, ResolvedRegex as Resolved, TopicNames as Names,
};

/// Maximum bytes of a group's members, subscriptions and resolved regexes in its file.
const BYTES_MAX: usize = 16 << 20;
/// The memory per partition: its entries in a target, an assignment and `owned_partitions`.
const PARTITION_BYTES: usize = 128;

/// Why a member would be removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Timeout {
    Session,
    Rebalance,
}

/// The membership of one consumer group or streams group.
#[derive(Debug, Clone)]
pub struct ConsumerGroup {
    roster: Arc<Roster>,
    /// When the last member left, in ms since the Unix epoch.
    empty_since_ms: i64,
    timers: Timers<(Timeout, Arc<str>)>,
    /// When the target was computed, in monotonic milliseconds.
    assigned_at: Option<u64>,
    /// The end of a streams group's initial rebalance delay, in monotonic milliseconds.
    delayed_until: u64,
    /// What the members of a streams group have reported.
    reports: Reports,
    /// The revision of the cluster's topics that the roster was last compared with.
    revision: Option<Revision>,
    /// A hash of the racks of the members and of their partitions' leaders.
    racks_hash: Option<u64>,
    /// When to check whether a change of racks calls for other targets, in monotonic milliseconds.
    racks_settle_at: Option<u64>,
    /// For each regex, the topics revision and monotonic time in ms of its last resolution.
    regex_resolved_at: BTreeMap<Arc<str>, (Revision, u64)>,
    // The rest is derived from the roster.
    /// The partitions that any member is assigned or is still revoking.
    owned_partitions: Partitions,
    /// Member IDs by group instance ID.
    by_instance: BTreeMap<Arc<str>, Arc<str>>,
    /// Equal subscriptions are shared. This counts the members of each.
    subscriptions: BTreeMap<Arc<Subscription>, usize>,
    classic_members: usize,
    bytes: usize,
}

impl ConsumerGroup {
    /// A group without members.
    pub fn new(now: Now) -> Self {
        Self {
            roster: Arc::new(Roster::with_epoch(1)),
            empty_since_ms: now.wall_ms,
            timers: Timers::new(),
            assigned_at: None,
            delayed_until: 0,
            reports: Reports::default(),
            revision: None,
            racks_hash: None,
            racks_settle_at: None,
            regex_resolved_at: BTreeMap::new(),
            owned_partitions: Partitions::new(),
            by_instance: BTreeMap::new(),
            subscriptions: BTreeMap::new(),
            classic_members: 0,
            bytes: 0,
        }
    }

    /// Restores a stored group, and restarts every timeout.
    pub(crate) fn restore(
        roster: Arc<Roster>,
        empty_since_ms: Option<i64>,
        ctx: &CallContext<'_>,
    ) -> Self {
        let mut group = Self::new(ctx.now);
        group.empty_since_ms = empty_since_ms.unwrap_or(ctx.now.wall_ms);
        for member in roster.members.values() {
            group.index(member);
            group.restart_session(member, ctx);
            if !member.revoking.is_empty() {
                group.start_rebalance_timeout(member, ctx);
            }
        }
        let regexes = roster.regexes.values();
        group.bytes += regexes.map(|it| roster::bytes_of(it)).sum::<usize>();
        group.roster = roster;
        group
    }

    /// The state to store.
    pub fn roster(&self) -> &Arc<Roster> {
        &self.roster
    }

    /// When the group became empty, in ms since the Unix epoch. `None` if it has members.
    pub(crate) fn empty_since(&self) -> Option<i64> {
        self.roster
            .members
            .is_empty()
            .then_some(self.empty_since_ms)
    }

    /// The approximate memory that the group uses, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes + self.owned_partitions.len() * PARTITION_BYTES + self.reports.bytes
    }

    pub(crate) fn is_subscribed_to(&self, topic: &str) -> bool {
        if let Some(application) = &self.roster.application {
            return self.empty_since().is_none() && application.topology.reader_of(topic).is_some();
        }
        let mut subscriptions = self.subscriptions.keys();
        subscriptions.any(|it| self.roster.covers(it, topic))
    }

    /// When to call [`ConsumerGroup::on_deadline`], in monotonic milliseconds.
    pub(crate) fn next_deadline(&self) -> Option<u64> {
        self.timers.next()
    }

    /// Removes the members whose session or rebalance timeout has expired.
    pub(crate) fn on_deadline(&mut self, ctx: &mut CallContext<'_>) {
        while let Some((timeout, id)) = self.timers.pop_due(ctx.now.mono_ms) {
            let reason = match timeout {
                Timeout::Session => "the member's session timed out",
                Timeout::Rebalance => "the member did not rebalance within its rebalance timeout",
            };
            self.remove(&id, reason, ctx);
        }
    }

    /// The member that a request names. An instance id takes precedence over the member id.
    fn find(&self, caller: Caller<'_>) -> Result<&Arc<Member>, GroupError> {
        if let Some(instance) = caller.instance_id {
            let id = self.by_instance.get(instance);
            if **id.ok_or(GroupError::UnknownMemberId)? != *caller.member_id {
                return Err(GroupError::FencedInstanceId);
            }
        }
        let member = self.roster.members.get(caller.member_id);
        member.ok_or(GroupError::UnknownMemberId)
    }

    fn static_member(&self, instance_id: Option<&str>) -> Option<&Arc<Member>> {
        self.roster.members.get(self.by_instance.get(instance_id?)?)
    }

    fn remove(&mut self, id: &str, reason: &str, ctx: &mut CallContext<'_>) {
        let Some(member) = self.take(id) else { return };
        self.release(&member.subscription);
        self.forget(&member.id);
        ctx.events.push(GroupEvent::Removed {
            member: MemberId(member.id.clone()),
            reason: reason.to_owned(),
        });
        self.bump_epoch("a member left", ctx);
        self.empty_since_ms = ctx.now.wall_ms;
    }

    /// Inserts a member, replacing the one with the ID `old` if it exists.
    fn put(&mut self, old: &str, mut member: Member) {
        let old = self.take(old);
        if let Some((shared, _)) = self.subscriptions.get_key_value(&member.subscription) {
            member.subscription = shared.clone();
        }
        self.index(&member);
        if let Some(old) = old {
            self.release(&old.subscription);
        }
        let roster = Arc::make_mut(&mut self.roster);
        roster.note_change_of(&member);
        roster.members.insert(member.id.clone(), Arc::new(member));
    }

    /// Adds a member to the fields that are derived from the roster.
    fn index(&mut self, member: &Member) {
        self.owned_partitions.extend(member.owned_partitions());
        let instance = member.instance_id.clone();
        (self.by_instance).extend(instance.map(|it| (it, member.id.clone())));
        self.classic_members += usize::from(member.is_classic());
        self.bytes += member.bytes();
        let ref_count = self.subscriptions.entry(member.subscription.clone());
        *ref_count.or_insert_with(|| {
            self.bytes += member.subscription.bytes();
            0
        }) += 1;
    }

    /// Removes a member from the roster. The caller must `release` its subscription.
    fn take(&mut self, id: &str) -> Option<Arc<Member>> {
        self.roster.members.get(id)?;
        let roster = Arc::make_mut(&mut self.roster);
        let member = roster.members.remove(id)?;
        roster.note_change_of(&member);
        for partition in member.owned_partitions() {
            self.owned_partitions.remove(&partition);
        }
        if let Some(instance) = &member.instance_id {
            self.by_instance.remove(instance);
        }
        self.classic_members -= usize::from(member.is_classic());
        self.bytes -= member.bytes();
        Some(member)
    }

    /// Drops one reference to a subscription. The last one removes it, along with its regex's
    /// topics unless another subscription has the same regex.
    fn release(&mut self, subscription: &Subscription) {
        if let Some(ref_count @ 2..) = self.subscriptions.get_mut(subscription) {
            *ref_count -= 1;
            return;
        }
        self.subscriptions.remove(subscription);
        self.bytes -= subscription.bytes();
        if let Some(regex) = &subscription.regex
            && (self.subscriptions.keys()).all(|it| it.regex != subscription.regex)
        {
            let names = Arc::make_mut(&mut self.roster).regexes.remove(regex);
            self.bytes -= names.map_or(0, |it| roster::bytes_of(&it));
            self.regex_resolved_at.remove(regex);
        }
    }

    fn bump_epoch(&mut self, reason: &str, ctx: &mut CallContext<'_>) {
        let roster = Arc::make_mut(&mut self.roster);
        ctx.events.push(GroupEvent::Rebalancing {
            generation: roster.epoch,
            reason: reason.to_owned(),
        });
        roster.epoch = roster.epoch.saturating_add(1);
    }

    fn restart_session(&mut self, member: &Member, ctx: &CallContext<'_>) {
        let classic = member.classic.as_ref().map(|it| it.session_timeout_ms);
        let after_ms =
            classic.unwrap_or(ctx.timing_of(member.instance.is_some()).session_timeout_ms);
        (self.timers).set(
            (Timeout::Session, member.id.clone()),
            ctx.now.mono_ms,
            after_ms,
        );
    }

    /// A timeout that is running keeps its deadline.
    fn start_rebalance_timeout(&mut self, member: &Member, ctx: &CallContext<'_>) {
        let key = (Timeout::Rebalance, member.id.clone());
        (self.timers).start(key, ctx.now.mono_ms, member.rebalance_timeout_ms);
    }

    fn stop_rebalance_timeout(&mut self, id: &Arc<str>) {
        self.timers.cancel((Timeout::Rebalance, id.clone()));
    }

    /// Drops what is kept about a former member outside the roster.
    fn forget(&mut self, id: &Arc<str>) {
        self.reports.take(id);
        self.timers.cancel((Timeout::Session, id.clone()));
        self.stop_rebalance_timeout(id);
    }
}
