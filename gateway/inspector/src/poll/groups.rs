//! Lists the groups, and reads their members and committed offsets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use admin_api::views::{ExternalGroup, ExternalMember, OFFSETS_TOPIC, TaskSet};
use coordinator::machine::group::assigned_partitions;
use coordinator::machine::group::offsets::{CommittedOffset, TableParts};
use gateway_client::error::ClientError;
use gateway_client::retry::RETRY_BACKOFF;
use gateway_client::topics::str_bytes;
use gateway_client::{Client, configs, share_groups, streams_groups};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use kafka_protocol::messages::offset_fetch_response::OffsetFetchResponseGroup;
use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, DescribeGroupsRequest, GroupId, ListGroupsRequest,
    OffsetFetchRequest, TopicName,
};
use kafka_protocol::protocol::StrBytes;

use super::Poll;
use super::staged::Staged;
use crate::snapshot::Snapshot;

/// Groups in one request.
const GROUPS_MAX: usize = 200;
const GROUP_ID_NOT_FOUND: i16 = 69;

/// Groups and their offsets, by ID.
type Groups = BTreeMap<String, (ExternalGroup, TableParts)>;

/// The IDs of the wanted groups, split into requests.
fn batches(groups: &Groups, is_wanted: impl Fn(&ExternalGroup) -> bool) -> Vec<Vec<GroupId>> {
    let wanted = groups.iter().filter(|it| is_wanted(&it.1.0));
    let ids: Vec<_> = wanted.map(|it| GroupId(str_bytes(it.0))).collect();
    ids.chunks(GROUPS_MAX).map(<[_]>::to_vec).collect()
}

fn offsets_request(ids: Vec<GroupId>) -> OffsetFetchRequest {
    let all_topics = |id| {
        OffsetFetchRequestGroup::default()
            .with_group_id(id)
            .with_topics(None)
    };
    OffsetFetchRequest::default().with_groups(ids.into_iter().map(all_topics).collect())
}

fn member([id, client_id, host]: [&StrBytes; 3], instance_id: Option<&str>) -> ExternalMember {
    let mut member = ExternalMember::default();
    [member.id, member.client_id, member.host] = [id, client_id, host].map(ToString::to_string);
    member.instance_id = instance_id.map(str::to_owned);
    member
}

/// Fills in a share group's members, isolation level and start offsets.
async fn read_share(
    client: &mut Client,
    id: &str,
    group: &mut ExternalGroup,
) -> Result<(), ClientError> {
    let Some(found) = share_groups::describe(client, id).await? else {
        return Ok(());
    };
    let members = found.members.into_iter().map(|it| {
        let mut member = member([&it.member_id, &it.client_id, &it.client_host], None);
        member.epoch = Some(it.member_epoch);
        for mut topic in it.assignment.topic_partitions {
            topic.partitions.sort_unstable();
            (member.assignment).insert(topic.topic_name.to_string(), topic.partitions);
        }
        member
    });
    group.members = Some(members.collect());
    group.state = found.group_state.to_string();
    group.protocol = found.assignor_name.to_string();
    group.epochs = Some((found.group_epoch, found.assignment_epoch));
    // The permission to read configs is optional.
    if let Some(Ok(all)) = configs::by_group(client, &[id.to_owned()]).await?.get(id) {
        let level = configs::value(all, "share.isolation.level");
        group.read_committed = level.map(|it| it == "read_committed");
    }
    let mut starts = BTreeMap::new();
    for (tp, offset) in share_groups::offsets(client, id).await? {
        let offset = offset?;
        starts.extend(
            offset
                .start
                .map(|start| ((tp.topic, tp.partition), (start, offset.lag))),
        );
    }
    group.start_offsets = starts;
    Ok(())
}

/// Fills in a streams group's members and their tasks.
async fn read_streams(
    client: &mut Client,
    id: &str,
    group: &mut ExternalGroup,
) -> Result<(), ClientError> {
    let Some(found) = streams_groups::describe(client, id).await? else {
        return Ok(());
    };
    let members = found.described.members.iter().map(|it| {
        let ids = [&it.member_id, &it.client_id, &it.client_host];
        let mut member = member(ids, it.instance_id.as_deref());
        member.epoch = Some(it.member_epoch);
        let partitions = found.partitions(it).into_iter();
        member.assignment = partitions
            .map(|(topic, all)| (topic.to_string(), all))
            .collect();
        let sets = found.subtopologies().map(|of| task_set(it, of));
        member.tasks = sets
            .filter(|it| it.active.len() + it.standby.len() > 0)
            .collect();
        member
    });
    group.members = Some(members.collect());
    group.state = found.described.group_state.to_string();
    found.assignor().clone_into(&mut group.protocol);
    group.not_ready_reason = found.obstacle();
    group.epochs = Some((
        found.described.group_epoch,
        found.described.assignment_epoch,
    ));
    Ok(())
}

fn task_set(member: &streams_groups::Member, of: &streams_groups::Subtopology) -> TaskSet {
    let mut set = TaskSet::default();
    let own = &member.assignment;
    set.subtopology = of.subtopology_id.to_string();
    [set.active, set.standby] = [&own.active_tasks, &own.standby_tasks].map(|all| {
        let tasks = all
            .iter()
            .filter(|it| it.subtopology_id == of.subtopology_id);
        let numbers: BTreeSet<_> = tasks.flat_map(|it| &it.partitions).copied().collect();
        Vec::from_iter(numbers)
    });
    let changelogs = of.state_changelog_topics.iter().map(|it| &it.name);
    let topics = streams_groups::inputs(of).chain(changelogs);
    set.topics = topics.map(|it| it.to_string()).collect();
    set
}

impl Poll<'_> {
    pub(super) async fn read_groups(&self, snapshot: &mut Snapshot, mut staged: Staged) {
        let (all, mut groups) = (
            self.on_each_broker(|id| self.groups_of(id)).await,
            BTreeMap::new(),
        );
        for (id, (group, mut offsets)) in all.into_iter().flatten() {
            offsets.staged = staged.remove(&id).unwrap_or_default();
            snapshot
                .offsets
                .insert(id.clone(), Arc::new(offsets.into()));
            groups.insert(id, Arc::new(group));
        }
        snapshot.groups = Arc::new(groups);
    }

    async fn groups_of(&self, broker: i32) -> Option<Groups> {
        let listed = self.call(broker, 5, ListGroupsRequest::default()).await?;
        self.accepts(listed.error_code, "list groups", format!("broker {broker}"));
        let mut groups = Groups::new();
        for it in listed.groups {
            let mut group = ExternalGroup::default();
            group.coordinator = broker;
            group.group_type = match it.group_type.as_str() {
                "" => "classic".to_owned(),
                name => name.to_lowercase(),
            };
            group.state = it.group_state.to_string();
            group.protocol_type = it.protocol_type.to_string();
            group.members = (group.state == "Empty").then(Vec::new);
            groups.insert(it.group_id.to_string(), (group, TableParts::default()));
        }
        self.read_offsets(broker, &mut groups).await?;
        if !self.cluster.topics.contains_key(OFFSETS_TOPIC) {
            for ids in batches(&groups, |it| !it.is_share()) {
                self.report_unstable(broker, ids).await?;
            }
        }
        self.describe_classic(broker, &mut groups).await?;
        self.describe_consumers(broker, &mut groups).await?;
        for (id, (group, _)) in groups.iter_mut().filter(|it| it.1.0.is_share()) {
            let mut client = self.brokers.client(self.address(broker)?).await;
            self.received(broker, Box::pin(read_share(&mut client, id, group)).await);
        }
        for (id, (group, _)) in &mut groups {
            if group.group_type == streams_groups::STREAMS {
                let mut client = self.brokers.client(self.address(broker)?).await;
                self.received(broker, Box::pin(read_streams(&mut client, id, group)).await);
            }
        }
        Some(groups)
    }

    /// The group that a result is for. If the result is an error, the group is removed instead.
    fn group_for<'a>(
        &self,
        groups: &'a mut Groups,
        id: &str,
        code: i16,
    ) -> Option<&'a mut (ExternalGroup, TableParts)> {
        if code == GROUP_ID_NOT_FOUND || !self.accepts(code, "describe a group", id) {
            groups.remove(id);
        }
        groups.get_mut(id)
    }

    async fn read_offsets(&self, broker: i32, groups: &mut Groups) -> Option<()> {
        for ids in batches(groups, |it| !it.is_share()) {
            for result in self.call(broker, 8, offsets_request(ids)).await?.groups {
                let id = result.group_id.as_str();
                let Some((_, table)) = self.group_for(groups, id, result.error_code) else {
                    continue;
                };
                for topic in &result.topics {
                    let valid = topic.partitions.iter().filter(|it| {
                        self.accepts(it.error_code, "fetch offsets", id) && it.committed_offset >= 0
                    });
                    let offsets = valid.map(|it| {
                        let offset = CommittedOffset {
                            offset: it.committed_offset,
                            leader_epoch: Some(it.committed_leader_epoch).filter(|it| *it >= 0),
                            metadata: it.metadata.as_deref().unwrap_or_default().into(),
                            commit_ms: None,
                            expire_ms: None,
                            seq: None,
                        };
                        (it.partition_index, offset)
                    });
                    table
                        .committed
                        .insert(topic.name.as_str().into(), offsets.collect());
                }
            }
        }
        Some(())
    }

    /// The partitions for which a transaction has staged an offset. Reports any other error.
    fn unstable_offsets(&self, group: &OffsetFetchResponseGroup) -> Vec<(GroupId, TopicName, i32)> {
        let (id, task) = (&group.group_id, "check for staged offsets");
        if group.error_code != GROUP_ID_NOT_FOUND {
            self.accepts(group.error_code, task, id.as_str());
        }
        let mut unstable = Vec::new();
        for topic in &group.topics {
            for it in &topic.partitions {
                if it.error_code == ResponseError::UnstableOffsetCommit.code() {
                    unstable.push((id.clone(), topic.name.clone(), it.partition_index));
                } else {
                    self.accepts(it.error_code, task, id.as_str());
                }
            }
        }
        unstable
    }

    /// Reports the groups with an offset that stays staged for about a second. Nothing else shows
    /// them on a cluster that hides its offsets topic.
    async fn report_unstable(&self, broker: i32, mut ids: Vec<GroupId>) -> Option<()> {
        let mut unstable = BTreeSet::new();
        for attempt in 0..10 {
            let request = offsets_request(ids).with_require_stable(true);
            let groups = self.call(broker, 8, request).await?.groups;
            let staged = groups.iter().flat_map(|it| self.unstable_offsets(it));
            unstable = staged
                .filter(|it| attempt == 0 || unstable.contains(it))
                .collect();
            ids = unstable.iter().map(|it| it.0.clone()).collect();
            ids.dedup();
            if ids.is_empty() {
                break;
            }
            self.brokers
                .client(self.address(broker)?)
                .await
                .sleep(RETRY_BACKOFF)
                .await;
        }
        for id in ids {
            let failure = "a transaction has staged offsets, but the cluster does not show which";
            self.report(failure, format!("group {}", id.as_str()));
        }
        Some(())
    }

    async fn describe_classic(&self, broker: i32, groups: &mut Groups) -> Option<()> {
        for ids in batches(groups, |it| {
            it.group_type == "classic" && it.members.is_none()
        }) {
            let request = DescribeGroupsRequest::default().with_groups(ids);
            for result in self.call(broker, 6, request).await?.groups {
                let Some((group, _)) = self.group_for(groups, &result.group_id, result.error_code)
                else {
                    continue;
                };
                let members = result.members.iter().map(|it| {
                    let mut member = member(
                        [&it.member_id, &it.client_id, &it.client_host],
                        it.group_instance_id.as_deref(),
                    );
                    if result.protocol_type.as_str() == "consumer" {
                        member.assignment =
                            assigned_partitions(&it.member_assignment).unwrap_or_default();
                    }
                    member
                });
                group.members = Some(members.collect());
                group.state = result.group_state.to_string();
                group.protocol = result.protocol_data.to_string();
            }
        }
        Some(())
    }

    async fn describe_consumers(&self, broker: i32, groups: &mut Groups) -> Option<()> {
        for ids in batches(groups, |it| it.group_type == "consumer") {
            let request = ConsumerGroupDescribeRequest::default().with_group_ids(ids);
            for result in self.call(broker, 1, request).await?.groups {
                let Some((group, _)) = self.group_for(groups, &result.group_id, result.error_code)
                else {
                    continue;
                };
                let members = result.members.into_iter().map(|it| {
                    let mut member = member(
                        [&it.member_id, &it.client_id, &it.client_host],
                        it.instance_id.as_deref(),
                    );
                    // Type 0 is a classic member.
                    member.epoch = (it.member_type != 0).then_some(it.member_epoch);
                    for mut topic in it.assignment.topic_partitions {
                        topic.partitions.sort_unstable();
                        member
                            .assignment
                            .insert(topic.topic_name.to_string(), topic.partitions);
                    }
                    member
                });
                group.members = Some(members.collect());
                group.state = result.group_state.to_string();
                group.protocol = result.assignor_name.to_string();
                group.epochs = Some((result.group_epoch, result.assignment_epoch));
            }
        }
        Some(())
    }
}
