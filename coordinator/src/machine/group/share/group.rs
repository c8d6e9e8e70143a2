//! What the coordinator stores for a share group, in the form of the field `shareGroup` of its
//! file. It is copied on write, so an unchanged `Arc` means that there is nothing to store.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{Progress, Rules};
use crate::machine::group::GroupError;
use crate::machine::group::consumer::{
    ConsumerError, Heartbeat, HeartbeatReply, Partition, Partitions, TopicNames, Topics,
};
use crate::machine::group::offsets::json_len;

// Upper bounds on JSON sizes, without names.
const ENTRY_BYTES: usize = 160;
const RANGE_BYTES: usize = 26;

/// A share group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ShareGroup {
    /// Rises with every change of members, subscriptions or topics.
    pub epoch: i32,
    /// The members by ID.
    pub members: Arc<BTreeMap<Arc<str>, ShareMember>>,
    /// The ID and partition count of each subscribed topic, as of `epoch`.
    topics: Arc<BTreeMap<Arc<str>, (Uuid, u32)>>,
    /// Each topic's partition count at its first subscription. Partitions that are added later are
    /// read from their beginning.
    first_counts: BTreeMap<Uuid, u32>,
    /// Has every topic that the group has subscribed to or has offsets for.
    partitions: BTreeMap<Uuid, BTreeMap<i32, Stored>>,
}

/// A member of a share group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ShareMember {
    /// The group's epoch at its last heartbeat.
    pub epoch: i32,
    /// The epoch that it last sent, and sends again after a lost response.
    previous_epoch: i32,
    /// Its `client.rack`.
    pub rack_id: Option<Arc<str>>,
    /// Its `client.id`.
    pub client_id: Arc<str>,
    /// Its host.
    pub client_host: Arc<str>,
    /// Its subscription.
    pub topics: Arc<TopicNames>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Stored {
    /// Identifies the one leader's window that may save. A reset removes it.
    token: Option<Uuid>,
    /// The number of the last save with this token.
    seq: u64,
    progress: Arc<Progress>,
}

impl Stored {
    fn new(progress: Progress) -> Self {
        Self {
            token: None,
            seq: 0,
            progress: progress.into(),
        }
    }
}

/// A leader's request about one partition. It may be retried, and may arrive late.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub enum Update {
    /// Fences the previous window. If the partition has no progress, it starts at this offset.
    Open(i64),
    /// Stores the progress, with the window's token and a rising number.
    Save(Uuid, u64, Arc<Progress>),
    /// Only checks a token.
    Check(Uuid),
}

/// The result of an [`Update`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub enum Updated {
    /// The new window's token, and its progress.
    Opened(Uuid, Arc<Progress>),
    /// The token is valid.
    Saved,
    /// The partition was reset, deleted or opened again.
    Fenced,
    /// No share group has this ID.
    NoGroup,
    /// The group has reached its size limit.
    Full,
}

impl ShareGroup {
    /// The limit on a group's size in its file, in bytes.
    pub(crate) const BYTES_MAX: usize = 16 << 20;
    /// Kafka's name for the way in which partitions are assigned.
    pub const ASSIGNOR: &str = "simple";

    /// Kafka's name of its state.
    pub fn state(&self) -> &'static str {
        if self.members.is_empty() {
            "Empty"
        } else {
            "Stable"
        }
    }

    /// The topics that it has subscribed to or has offsets for.
    pub fn topic_ids(&self) -> impl Iterator<Item = Uuid> {
        self.partitions.keys().copied()
    }

    /// Its progress on a partition; `None` before the first fetch.
    pub fn progress(&self, partition: Partition) -> Option<&Arc<Progress>> {
        self.stored(partition).map(|it| &it.progress)
    }

    /// A member's partitions. Those of each topic are dealt to its subscribers in turn, each
    /// partition equally often, until every subscriber has one.
    pub fn assignment(&self, member_id: &str) -> Partitions {
        let (mut assigned, mut dealt) = (Partitions::new(), 0);
        for (name, &(topic, count)) in self.topics.iter() {
            let mut subscribers = self.members.iter().filter(|it| it.1.topics.contains(name));
            let (members, count) = (subscribers.clone().count(), count as usize);
            let copies = members.div_ceil(count.max(1));
            if let Some(position) = subscribers.position(|it| **it.0 == *member_id) {
                let first = (position + members - dealt % members) % members;
                let numbers = (first..count * copies)
                    .step_by(members)
                    .map(|it| it / copies);
                assigned.extend(numbers.filter_map(|it| Some((topic, it.try_into().ok()?))));
            }
            dealt += count * copies;
        }
        assigned
    }

    /// Handles a heartbeat, with which a member joins, stays or leaves.
    pub(crate) fn heartbeat(
        self: &mut Arc<Self>,
        request: &Heartbeat,
        topics: &dyn Topics,
        rules: &Rules,
    ) -> Result<HeartbeatReply, ConsumerError> {
        let (id, epoch) = (&request.member_id, request.epoch);
        let old = match self.members.get(id) {
            None if epoch >= 0 && self.members.len() >= rules.max_size => {
                return Err(ConsumerError::Full("group.share.max.size"));
            }
            None if epoch != 0 => return Err(GroupError::UnknownMemberId.into()),
            old => old.cloned().unwrap_or_default(),
        };
        if epoch < 0 {
            self.remove(id);
            return Ok(HeartbeatReply {
                epoch,
                interval_ms: 0,
                assignment: None,
            });
        } else if ![0, old.epoch, old.previous_epoch].contains(&epoch) {
            return Err(ConsumerError::FencedMemberEpoch);
        }
        let names = request.names.clone().map_or(old.topics.clone(), Arc::new);
        let is_stale = |name: &Arc<str>| self.topics.get(name).copied() != topics.find(name);
        let reassigns = names != old.topics || names.iter().any(is_stale);
        let mut member = ShareMember {
            epoch: self.epoch.max(1).saturating_add(reassigns.into()),
            previous_epoch: old.previous_epoch,
            rack_id: request.rack_id.clone().or(old.rack_id.clone()),
            client_id: request.client_id.clone(),
            client_host: request.client_host.clone(),
            topics: names,
        };
        if member != old {
            let group = Arc::make_mut(self);
            (group.epoch, member.previous_epoch) = (member.epoch, epoch);
            Arc::make_mut(&mut group.members).insert(id.clone(), member);
            if reassigns {
                group.resolve_topics(topics);
            }
        }
        let is_due = epoch != self.epoch || request.names.is_some();
        Ok(HeartbeatReply {
            epoch: self.epoch,
            interval_ms: rules.heartbeat_interval_ms,
            assignment: is_due.then(|| self.assignment(id)),
        })
    }

    fn resolve_topics(&mut self, topics: &dyn Topics) {
        let names = self.members.values().flat_map(|it| it.topics.iter());
        let found = names.filter_map(|it| Some((it.clone(), topics.find(it)?)));
        self.topics = Arc::new(found.collect());
        for (id, count) in self.topics.values() {
            self.first_counts.entry(*id).or_insert(*count);
            self.partitions.entry(*id).or_default();
        }
    }

    pub(crate) fn remove(self: &mut Arc<Self>, member_id: &str) {
        if self.members.contains_key(member_id) {
            let group = Arc::make_mut(self);
            Arc::make_mut(&mut group.members).remove(member_id);
            group.epoch = group.epoch.saturating_add(1);
        }
    }

    /// Applies a leader's update. `new_token` must never have been used for this partition.
    pub(crate) fn update(
        self: &mut Arc<Self>,
        partition: Partition,
        update: &Update,
        new_token: Uuid,
    ) -> Updated {
        let old = self.stored(partition);
        let first_count = self.first_counts.get(&partition.0);
        let is_added = first_count.is_some_and(|it| partition.1.cast_unsigned() >= *it);
        let (token, seq, progress) = match (update, old) {
            (Update::Open(_), Some(old)) => (new_token, 0, old.progress.clone()),
            (Update::Open(_), None) if is_added => (new_token, 0, Progress::at(0).into()),
            (Update::Open(start), None) => (new_token, 0, Progress::at(*start).into()),
            (Update::Save(token, ..) | Update::Check(token), _)
                if old.is_none_or(|it| it.token != Some(*token)) =>
            {
                return Updated::Fenced;
            }
            (Update::Save(token, seq, progress), Some(old)) if *seq >= old.seq => {
                (*token, *seq, progress.clone())
            }
            _ => return Updated::Saved,
        };
        let result = match update {
            Update::Open(_) => Updated::Opened(token, progress.clone()),
            _ => Updated::Saved,
        };
        let token = Some(token);
        self.topic_mut(partition.0).insert(
            partition.1,
            Stored {
                token,
                seq,
                progress,
            },
        );
        result
    }

    /// Sets a partition's start offset. A negative one leaves it to the next fetch.
    pub(crate) fn reset(self: &mut Arc<Self>, (topic, number): Partition, offset: i64) {
        match offset {
            ..0 => self.topic_mut(topic).remove(&number),
            _ => self
                .topic_mut(topic)
                .insert(number, Stored::new(Progress::at(offset))),
        };
    }

    /// Counts a topic as subscribed from now on.
    pub(crate) fn note_topic(self: &mut Arc<Self>, (id, count): (Uuid, u32)) {
        Arc::make_mut(self).first_counts.entry(id).or_insert(count);
    }

    /// Includes the added partitions that no member has fetched yet, so that they show their lag.
    pub(crate) fn with_added_partitions(
        mut self: Arc<Self>,
        count_of: impl Fn(Uuid) -> u32,
    ) -> Arc<Self> {
        for (id, first_count) in self.first_counts.clone() {
            for added in (first_count..count_of(id)).map(|it| (id, it.cast_signed())) {
                if self.stored(added).is_none() {
                    self.reset(added, 0);
                }
            }
        }
        self
    }

    /// Drops the progress on some topics, and returns those that the group had, in order.
    pub(crate) fn forget(self: &mut Arc<Self>, applies: impl Fn(Uuid) -> bool) -> Vec<Uuid> {
        let found: Vec<_> = self.topic_ids().filter(|it| applies(*it)).collect();
        for topic in &found {
            let group = Arc::make_mut(self);
            group.partitions.remove(topic);
            group.first_counts.remove(topic);
        }
        found
    }

    /// Forgets the offsets that logs have lost. Returns each partition with its old and new end.
    pub(crate) fn rewind(
        &mut self,
        end_of: impl Fn(Partition) -> i64,
    ) -> Vec<(Partition, i64, i64)> {
        let mut moved = Vec::new();
        for (topic, partitions) in &mut self.partitions {
            for (number, stored) in partitions {
                let (old, new) = (stored.progress.end(), end_of((*topic, *number)));
                if old > new {
                    *stored = Stored::new(stored.progress.truncated(new));
                    moved.push(((*topic, *number), old, new));
                }
            }
        }
        moved
    }

    pub(crate) fn is_valid(&self) -> bool {
        self.started().all(|it| it.1.is_valid())
    }

    /// An upper bound on its size in the file.
    pub(crate) fn bytes(&self) -> usize {
        let texts = self.members.iter().flat_map(|(id, it)| {
            let own = [id, &it.client_id, &it.client_host].into_iter();
            own.chain(&it.rack_id).chain(it.topics.iter())
        });
        let texts = texts.chain(self.topics.keys()).map(|it| json_len(it) + 3);
        let progress = self
            .started()
            .map(|it| ENTRY_BYTES + it.1.ranges.len() * RANGE_BYTES);
        (self.members.len() + self.topics.len() + self.partitions.len()) * ENTRY_BYTES
            + texts.chain(progress).sum::<usize>()
    }

    /// Its progress on every partition that has any.
    pub fn started(&self) -> impl Iterator<Item = (Partition, &Progress)> {
        self.partitions.iter().flat_map(|(topic, all)| {
            all.iter()
                .map(|(number, it)| ((*topic, *number), &*it.progress))
        })
    }

    fn stored(&self, (topic, number): Partition) -> Option<&Stored> {
        self.partitions.get(&topic)?.get(&number)
    }

    fn topic_mut(self: &mut Arc<Self>, topic: Uuid) -> &mut BTreeMap<i32, Stored> {
        Arc::make_mut(self).partitions.entry(topic).or_default()
    }
}
