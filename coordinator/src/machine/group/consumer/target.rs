//! Computes the target assignment of a KIP-848 consumer group, and decides when to recompute it.
//! The targets go into `roster`, the group's stored epochs and members.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use super::assignors::Input;
use super::locality::Locality;
use super::{Assignor, CallContext, ConsumerGroup, Member, Partitions, Roster, Topics};
use crate::machine::group::classic::GroupEvent;

/// How long racks must be unchanged before targets follow them. Shards move one at a time.
const RACKS_SETTLE_MS: u64 = 10_000;

impl Roster {
    /// A hash of the racks that `uniform` considers; `None` if there are none.
    fn racks_hash(&self, topics: &dyn Topics) -> Option<u64> {
        let members = self.members.values().filter(|it| it.instance.is_none());
        let members = members.map(|it| &it.rack_id);
        members.clone().flatten().next()?;
        let mut hasher = DefaultHasher::new();
        members.for_each(|it| it.hash(&mut hasher));
        for (id, count) in self.topics.values() {
            for number in 0..count.cast_signed() {
                topics.leader_rack((*id, number))?.hash(&mut hasher);
            }
        }
        Some(hasher.finish())
    }

    /// The members whose targets `assignor` would change, with their new targets.
    fn new_targets(&self, assignor: Assignor, topics: &dyn Topics) -> Vec<(Arc<str>, Partitions)> {
        let mut members: Vec<&Member> = self.members.values().map(Arc::as_ref).collect();
        // Static members come first, by instance ID, so that a replacement keeps its index.
        members.sort_by_key(|it| (it.instance_id.is_none(), &it.instance_id));
        let (mut input, mut indexes) = (Input::default(), BTreeMap::new());
        for member in &members {
            // Equal subscriptions share one `Arc`, so the pointer identifies them.
            let index = indexes.entry(Arc::as_ptr(&member.subscription));
            let index = index.or_insert_with(|| {
                let names = self.topic_names(&member.subscription);
                input.add_subscription(names.filter_map(|it| self.topics.get(it).copied()))
            });
            input.add_member(*index, &member.target);
        }
        let racks: Vec<_> = members.iter().map(|it| it.rack_id.as_deref()).collect();
        let locality = racks.iter().any(Option::is_some).then_some(Locality {
            members: racks,
            topics,
        });
        let targets = members
            .iter()
            .zip(input.assign(assignor, locality.as_ref()));
        let changed = targets.filter(|(member, target)| member.target != *target);
        changed
            .map(|(member, target)| (member.id.clone(), target))
            .collect()
    }
}

impl ConsumerGroup {
    /// Notices changes of the subscribed topics, and computes the targets if they are out of date
    /// and the assignment interval has passed.
    pub(super) fn update_targets(&mut self, ctx: &mut CallContext<'_>) {
        let is_current = |group: &Self| group.roster.epoch == group.roster.assignment_epoch;
        // The version of the cluster's topic metadata. While it is unchanged, skip the refresh.
        let revision = Some(ctx.topics.revision());
        // A streams group reports its missing topics even while its assignment is delayed.
        let follows_topics = is_current(self) || self.roster.is_streams();
        if follows_topics && self.revision != revision && self.refresh_topics(ctx) {
            self.bump_epoch("the subscribed topics changed", ctx);
        }
        let application = self.roster.application.as_ref();
        if is_current(self) && application.is_some_and(|it| it.is_outdated(&ctx.streams)) {
            self.bump_epoch("the number of standbys changed", ctx);
        }
        if self
            .racks_settle_at
            .take_if(|at| *at <= ctx.now.mono_ms)
            .is_some()
            && is_current(self)
            && !self
                .roster
                .new_targets(self.roster.assignor, ctx.topics)
                .is_empty()
        {
            self.bump_epoch("the racks of leaders or members changed", ctx);
        }
        let interval_ms = u64::from(
            ctx.timing_of(self.roster.is_streams())
                .assignment_interval_ms,
        );
        let due = (self.assigned_at).map_or(0, |at| at + interval_ms);
        let is_early = ctx.now.mono_ms < due.max(self.delayed_until);
        if !is_current(self) && !is_early {
            self.refresh_topics(ctx);
            self.assign(ctx);
        }
    }

    /// Refreshes the subscribed topics. Returns whether any was created, deleted or expanded.
    fn refresh_topics(&mut self, ctx: &CallContext<'_>) -> bool {
        self.revision = Some(ctx.topics.revision());
        let names = self
            .subscriptions
            .keys()
            .flat_map(|it| self.roster.topic_names(it));
        let application = self.roster.application.iter();
        let names = names.chain(application.flat_map(|it| it.topology.topics()));
        let names: BTreeSet<_> = names.collect();
        let found = names
            .into_iter()
            .filter_map(|it| Some((it.clone(), ctx.topics.find(it)?)));
        let topics = found.collect();
        let has_changed = *self.roster.topics != topics;
        if has_changed {
            Arc::make_mut(&mut self.roster).set_topics(topics);
        }
        let racks = self.roster.racks_hash(ctx.topics);
        if std::mem::replace(&mut self.racks_hash, racks) != racks {
            self.racks_settle_at = racks.map(|_| ctx.now.mono_ms + RACKS_SETTLE_MS);
        }
        has_changed
    }

    /// The assignor that most members prefer. The broker's configured order breaks ties.
    pub(super) fn preferred_assignor(&self, ctx: &CallContext<'_>) -> Assignor {
        let members = self.roster.members.values();
        let votes = |it: &Assignor| members.clone().filter(|m| m.assignor == Some(*it)).count();
        let allowed = ctx.config.assignors.iter().copied();
        (allowed.min_by_key(|it| Reverse(votes(it)))).unwrap_or(Assignor::Uniform)
    }

    fn assign(&mut self, ctx: &mut CallContext<'_>) {
        let assignor = self.preferred_assignor(ctx);
        let roster = Arc::make_mut(&mut self.roster);
        if roster.is_streams() {
            roster.assign_tasks(&self.reports, ctx.streams.standby_replicas);
        } else {
            for (id, target) in roster.new_targets(assignor, ctx.topics) {
                if let Some(member) = roster.members.get_mut(&id) {
                    Arc::make_mut(member).target = target;
                }
            }
        }
        (roster.assignor, roster.assignment_epoch) = (assignor, roster.epoch);
        self.assigned_at = Some(ctx.now.mono_ms);
        ctx.events.push(GroupEvent::Generation {
            generation: roster.epoch,
            members: roster.members.len(),
        });
    }
}
