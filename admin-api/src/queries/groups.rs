//! Reads the members, offsets and lag of the groups that this broker coordinates, for the group
//! routes, the metrics and the search for blocked consumers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::http::Uri;
use coordinator::machine::group::classic::{ClassicDescription, DescribedMember};
use coordinator::machine::group::consumer::streams::{ASSIGNOR, STREAMS, StreamsGroup};
use coordinator::machine::group::consumer::{Member, Roster};
use coordinator::machine::group::offsets::OffsetTable;
use coordinator::machine::group::share::ShareGroup;
use coordinator::machine::group::{GroupError, GroupType};
use coordinator::service::groups::Groups;
use serde::{Deserialize, Serialize};

use super::offsets::{TopicOffsets, lag};
use super::share::Positions;
use super::streams;
use super::waiting::only_markers;
use crate::app::App;
use crate::model::{
    GroupDetail, GroupList, GroupMember, GroupSummary, Lag, Source, TopicPartitions,
};
use crate::params::{Page, Params, SortKey};
use crate::problem::Problem;
use crate::views::{ExternalGroup, ExternalMember};

pub(crate) const FILTERS: [&str; 4] = ["id_contains", "topic", "page_size", "page_token"];

const MEMBERS_MAX: usize = 1000;

const TOPICS_MAX: usize = 100;

/// A group that this broker coordinates.
pub(crate) struct Group {
    pub(crate) id: String,
    membership: Membership,
    /// For a share group, the start offsets.
    pub(crate) offset_table: Arc<OffsetTable>,
    share: Option<Positions>,
}

enum Membership {
    Classic(ClassicDescription),
    /// The members of a KIP-848 group, and the coordinator, which maps their topic IDs to names.
    Consumer(Arc<Roster>, Groups),
    Share(Arc<ShareGroup>, Groups),
    Streams(StreamsGroup),
    External(Arc<ExternalGroup>),
}

impl Membership {
    fn read(app: &App, id: &str) -> Result<Option<Self>, GroupError> {
        let Some(groups) = app.gateway.data().groups() else {
            let found = app
                .gateway
                .external()
                .and_then(|it| it.groups().get(id).cloned());
            return Ok(found.map(Self::External));
        };
        if let Some(share) = groups.share_group(id)? {
            return Ok(Some(Self::Share(share, groups.clone())));
        }
        if let Some(streams) = groups.streams_group(id)? {
            return Ok(Some(Self::Streams(streams)));
        }
        match groups.roster(id)? {
            Some(roster) => Ok(Some(Self::Consumer(roster, groups.clone()))),
            None => Ok(groups.describe(id)?.map(Self::Classic)),
        }
    }
}

impl Group {
    pub(crate) fn read(app: &App, id: &str) -> Result<Self, Problem> {
        let missing = || Problem::resource_not_found(format!("group {id:?} does not exist"));
        Self::find(app, id)?.ok_or_else(missing)
    }

    pub(crate) fn find(app: &App, id: &str) -> Result<Option<Self>, Problem> {
        let found = Membership::read(app, id).map_err(Problem::group)?;
        let state = found.zip(app.gateway.group(id).map_err(Problem::group)?);
        let Some((membership, table)) = state else {
            return Ok(None);
        };
        let share = match &membership {
            Membership::Share(it, groups) => Some(Positions::local(id, it, groups)),
            Membership::External(it) if it.is_share() => Some(Positions::external(it)),
            _ => None,
        };
        Ok(Some(Self {
            id: id.to_owned(),
            membership,
            offset_table: share.as_ref().map_or(table, |it| Arc::new(it.table())),
            share,
        }))
    }

    pub(crate) fn is_share(&self) -> bool {
        self.share.is_some()
    }

    /// Only a share group's isolation level is known.
    fn read_committed(&self) -> Option<bool> {
        self.share.as_ref()?.read_committed
    }

    /// The lag of one of its offsets to the high watermark and to the last stable offset.
    pub(crate) fn lags(
        &self,
        (topic, n, offset): (&str, i32, i64),
        logs: &TopicOffsets,
    ) -> [Option<i64>; 2] {
        match (logs.get(topic, n), &self.share) {
            (None, _) => [None; 2],
            (Some(log), Some(share)) => share.lags(topic, log),
            (Some(log), None) => {
                [log.high_watermark, log.last_stable_offset].map(|end| Some(lag(offset, end)))
            }
        }
    }

    /// The offsets that a consumer group has yet to pass; none if a partition is unavailable.
    pub(crate) fn unread(&self, logs: &TopicOffsets) -> Vec<Lag> {
        let lags = self.committed_offsets().map(|(topic, partition, offset)| {
            let end = logs
                .get(topic, partition)
                .filter(|_| !self.is_share())?
                .high_watermark;
            Some(Lag {
                topic: topic.to_owned(),
                partition,
                offsets: offset..end,
            })
        });
        lags.collect::<Option<_>>().unwrap_or_default()
    }

    /// The groups whose ID passes `is_wanted`, except those that cannot be read.
    pub(crate) fn all(app: &App, is_wanted: impl Fn(&str) -> bool) -> Result<Vec<Self>, Problem> {
        let read = |id: &str| is_wanted(id).then(|| Self::read(app, id).ok()).flatten();
        if let Some(cluster) = app.gateway.external() {
            return Ok(cluster.groups().keys().filter_map(|id| read(id)).collect());
        }
        let listing = app.gateway.data().groups().map(Groups::list);
        let listing = listing.transpose().map_err(Problem::group)?;
        Ok(listing
            .iter()
            .flatten()
            .filter_map(|it| read(&it.group))
            .collect())
    }

    /// Topic, partition and committed offset.
    pub(crate) fn committed_offsets(&self) -> impl Iterator<Item = (&str, i32, i64)> {
        self.offset_table
            .committed()
            .iter()
            .flat_map(|(topic, partitions)| {
                partitions
                    .iter()
                    .map(move |(n, it)| (&**topic, *n, it.offset))
            })
    }

    /// Producer ID, topic and partition of each offset that waits for its transaction to end.
    pub(crate) fn staged_offsets(&self) -> impl Iterator<Item = (i64, &str, i32)> {
        self.offset_table.staged().iter().flat_map(|(pid, txn)| {
            let topics = txn.offsets.iter();
            topics.flat_map(move |(topic, all)| all.keys().map(move |n| (pid.0, &**topic, *n)))
        })
    }

    pub(crate) fn topics(&self) -> impl Iterator<Item = String> {
        self.offset_table
            .committed()
            .keys()
            .map(ToString::to_string)
    }

    pub(crate) fn member_count(&self) -> Option<usize> {
        match &self.membership {
            Membership::Classic(it) => Some(it.members.len()),
            Membership::Consumer(it, _) => Some(it.members.len()),
            Membership::Share(it, _) => Some(it.members.len()),
            Membership::Streams(it) => Some(it.roster.members.len()),
            Membership::External(it) => it.members.as_ref().map(Vec::len),
        }
    }

    fn members(&self) -> Box<dyn Iterator<Item = GroupMember> + '_> {
        match &self.membership {
            Membership::Classic(group) => {
                let is_consumer = group.protocol_type.as_deref() == Some("consumer");
                Box::new(
                    group
                        .members
                        .iter()
                        .map(move |it| classic_member(it, is_consumer)),
                )
            }
            Membership::External(group) => {
                let members = group.members.iter().flatten();
                Box::new(members.map(|it| external_member(it, &group.group_type)))
            }
            Membership::Streams(group) => {
                let members = group.roster.members.values();
                Box::new(members.map(|it| streams::member(it, &group.application)))
            }
            Membership::Share(share, groups) => {
                Box::new(share.members.iter().map(|(id, it)| GroupMember {
                    member_id: id.to_string(),
                    instance_id: None,
                    client_id: it.client_id.to_string(),
                    host: it.client_host.trim_start_matches('/').to_owned(),
                    assignment: by_topic(groups.by_name(share.assignment(id))),
                    member_type: GroupType::Share.name().to_owned(),
                    member_epoch: Some(it.epoch),
                    target_assignment: None,
                    tasks: Vec::new(),
                }))
            }
            Membership::Consumer(roster, groups) => Box::new(
                roster
                    .members
                    .values()
                    .map(|it| consumer_member(it, groups)),
            ),
        }
    }

    fn assignments(&self) -> impl Iterator<Item = TopicPartitions> {
        self.members().flat_map(|it| it.assignment)
    }

    fn summary(&self, app: &App, offsets: &TopicOffsets) -> GroupSummary {
        let sum = |column: usize| {
            let mut committed = self.committed_offsets().peekable();
            committed.peek()?;
            committed.try_fold(0_i64, |sum, it| {
                Some(sum.saturating_add(self.lags(it, offsets)[column]?))
            })
        };
        let mut coordinator = app.gateway.broker();
        let (group_type, state, protocol_type) = match &self.membership {
            Membership::Classic(it) => (
                GroupType::Classic.name(),
                it.state.name(),
                it.protocol_type.as_deref(),
            ),
            Membership::Consumer(it, _) => {
                (GroupType::Consumer.name(), it.state(), Some("consumer"))
            }
            Membership::Share(it, _) => (GroupType::Share.name(), it.state(), Some("share")),
            Membership::Streams(it) => (STREAMS, it.roster.state(), Some(STREAMS)),
            Membership::External(it) => {
                coordinator = it.coordinator;
                (&*it.group_type, &*it.state, Some(&*it.protocol_type))
            }
        };
        GroupSummary {
            group: self.id.clone(),
            coordinator,
            group_type: group_type.to_owned(),
            state: state.to_owned(),
            protocol_type: protocol_type.unwrap_or_default().to_owned(),
            member_count: self.member_count(),
            topics: self.topics().take(TOPICS_MAX).collect(),
            lag: sum(0),
            lag_to_last_stable: sum(1),
            only_markers_left: false,
            pending_count: self.offset_table.staged().len(),
        }
    }

    pub(crate) fn detail(&self, app: &App, offsets: &TopicOffsets) -> GroupDetail {
        let (protocol, epochs) = match &self.membership {
            Membership::Classic(it) => (it.protocol_name.as_deref(), None),
            Membership::Consumer(it, _) => (
                Some(it.assignor.name()),
                Some((it.epoch, it.assignment_epoch)),
            ),
            Membership::Share(it, _) => (Some(ShareGroup::ASSIGNOR), Some((it.epoch, it.epoch))),
            Membership::Streams(it) => (
                Some(ASSIGNOR),
                Some((it.roster.epoch, it.roster.assignment_epoch)),
            ),
            Membership::External(it) => {
                (Some(&*it.protocol).filter(|it| !it.is_empty()), it.epochs)
            }
        };
        let mut uncommitted: BTreeMap<String, Vec<i32>> = BTreeMap::new();
        for TopicPartitions {
            topic,
            mut partitions,
        } in self.assignments()
        {
            partitions.retain(|n| self.offset_table.get(&topic, *n).is_none());
            if !partitions.is_empty() {
                let all = uncommitted.entry(topic).or_default();
                all.extend(partitions);
                all.sort_unstable();
            }
        }
        GroupDetail {
            source: Source::owner(&*app.gateway),
            summary: self.summary(app, offsets),
            protocol: protocol.map(str::to_owned),
            group_epoch: epochs.map(|it| it.0),
            assignment_epoch: epochs.map(|it| it.1),
            read_committed: self.read_committed(),
            dead_letters: self.share.as_ref().and_then(|it| it.dead_letters.clone()),
            not_ready_reason: match &self.membership {
                Membership::Streams(it) if !it.roster.members.is_empty() => {
                    it.application.obstacle().map(ToString::to_string)
                }
                Membership::External(it) => it.not_ready_reason.clone(),
                _ => None,
            },
            uncommitted: by_topic(uncommitted),
            members: self.members().take(MEMBERS_MAX).collect(),
        }
    }

    fn reads(&self, topic: &str) -> bool {
        self.offset_table.committed().contains_key(topic)
            || self.assignments().any(|it| it.topic == topic)
    }
}

fn classic_member(member: &DescribedMember, is_consumer: bool) -> GroupMember {
    GroupMember {
        member_id: member.member_id.as_str().to_owned(),
        instance_id: member.instance_id.as_deref().map(str::to_owned),
        client_id: member.client_id.to_string(),
        host: member.client_host.trim_start_matches('/').to_owned(),
        assignment: by_topic(if is_consumer {
            member.partitions()
        } else {
            BTreeMap::new()
        }),
        member_type: GroupType::Classic.name().to_owned(),
        member_epoch: None,
        tasks: Vec::new(),
        target_assignment: None,
    }
}

fn consumer_member(member: &Member, groups: &Groups) -> GroupMember {
    let member_type = if member.is_classic() {
        GroupType::Classic
    } else {
        GroupType::Consumer
    };
    GroupMember {
        member_id: member.id.to_string(),
        instance_id: member.instance_id.as_deref().map(str::to_owned),
        client_id: member.client_id.to_string(),
        host: member.client_host.trim_start_matches('/').to_owned(),
        assignment: by_topic(groups.by_name(member.owned_partitions().collect::<BTreeSet<_>>())),
        member_type: member_type.name().to_owned(),
        member_epoch: Some(member.epoch),
        target_assignment: Some(by_topic(groups.by_name(member.target.iter().copied()))),
        tasks: Vec::new(),
    }
}

fn external_member(member: &ExternalMember, group_type: &str) -> GroupMember {
    let member_type = member
        .epoch
        .map_or(GroupType::Classic.name(), |_| group_type);
    GroupMember {
        member_id: member.id.clone(),
        instance_id: member.instance_id.clone(),
        client_id: member.client_id.clone(),
        host: member.host.trim_start_matches('/').to_owned(),
        assignment: by_topic(member.assignment.clone()),
        member_type: member_type.to_owned(),
        member_epoch: member.epoch,
        tasks: member.tasks.clone(),
        target_assignment: None,
    }
}

pub(super) fn by_topic(topics: BTreeMap<impl ToString, Vec<i32>>) -> Vec<TopicPartitions> {
    let topics = topics
        .into_iter()
        .map(|(topic, partitions)| (topic.to_string(), partitions));
    topics
        .map(|(topic, partitions)| TopicPartitions { topic, partitions })
        .collect()
}

/// A group that consumes some of the requested partitions, and may use `read_committed`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ConsumingGroup {
    pub(crate) group: String,
    pub(crate) members: Option<usize>,
    /// Committed offsets, and -1 for an assigned partition without one.
    pub(crate) offsets: BTreeMap<String, BTreeMap<i32, i64>>,
}

pub(crate) fn consuming_groups(
    app: &App,
    requested: &BTreeMap<String, BTreeSet<i32>>,
) -> Result<Vec<ConsumingGroup>, Problem> {
    let select = |group: Group| {
        let mut offsets: BTreeMap<String, BTreeMap<_, _>> = BTreeMap::new();
        let mut record = |topic: &str, partition, offset| {
            if requested
                .get(topic)
                .is_some_and(|it| it.contains(&partition))
            {
                (offsets.entry(topic.to_owned()).or_default()).insert(partition, offset);
            }
        };
        for member in group.members() {
            let assigned = member
                .assignment
                .iter()
                .map(|it| (&it.topic, &it.partitions));
            // A task also waits for its changelog when it restores its state.
            let tasks = member.tasks.iter();
            let read = tasks.flat_map(|it| it.topics.iter().map(|topic| (topic, &it.active)));
            for (topic, partitions) in assigned.chain(read) {
                for n in partitions {
                    record(topic, *n, -1);
                }
            }
        }
        // An offset past the last stable offset may be a sign of `read_uncommitted`. A group
        // that is known to use `read_committed` waits at any offset.
        for (topic, n, offset) in group.committed_offsets() {
            record(topic, n, group.read_committed().map_or(offset, |_| -1));
        }
        (!offsets.is_empty()).then(|| ConsumingGroup {
            group: group.id.clone(),
            members: group.member_count(),
            offsets,
        })
    };
    let mut groups = Group::all(app, |_| true)?;
    groups.retain(|it| it.read_committed() != Some(false));
    Ok(groups.into_iter().filter_map(select).collect())
}

/// The requested page of the groups that this broker coordinates.
pub(crate) async fn local(app: &App, uri: Uri) -> Result<GroupList, Problem> {
    let select = move |app: &App| {
        let params = Params::read(&uri, &FILTERS)?;
        let (substring, topic) = (params.single("id_contains")?, params.single("topic")?);
        let mut page = Page::new(params.page("id")?);
        for group in Group::all(app, |id| {
            substring.is_none_or(|substring| id.contains(substring))
        })? {
            if topic.is_none_or(|topic| group.reads(topic)) {
                // All groups have the same rank, 0, so they sort by ID.
                page.offer(SortKey(0, group.id.clone()), || group);
            }
        }
        Ok::<_, Problem>((page.matched, page.finish("id")))
    };
    let (matched, (groups, next_page_token)) = app.run_blocking(select).await??;
    let offsets = TopicOffsets::fetch(app, groups.iter().flat_map(Group::topics).collect()).await?;
    let summarize = move |app: &App| {
        groups
            .iter()
            .map(|it| (it.summary(app, &offsets), it.unread(&offsets)))
            .unzip()
    };
    let (mut groups, lags): (Vec<_>, _) = app.run_blocking(summarize).await?;
    for (group, result) in groups.iter_mut().zip(only_markers(app, lags).await) {
        group.only_markers_left = result;
    }
    Ok(GroupList {
        source: Source::owner(&*app.gateway),
        matched,
        groups,
        next_page_token,
        missing_brokers: Vec::new(),
    })
}
