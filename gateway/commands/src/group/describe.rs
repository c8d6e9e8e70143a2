//! `fencepost group describe`: shows the offsets and lag, members or state of groups, in the
//! columns of `kafka-consumer-groups --describe`.

use std::collections::BTreeMap;

use clap::Args;
use coordinator::machine::group;
use coordinator::service::cluster::validate_topic_name;
use gateway_client::list_offsets::{LATEST, offsets_at};
use gateway_client::remote::all;
use gateway_client::topics::{Cluster, PartitionId};
use gateway_client::{Client, CoordinatorKey, groups, share_groups, streams_groups};
use kafka_protocol::messages::describe_groups_response::{DescribedGroup, DescribedGroupMember};
use serde::Serialize;

use super::{GroupArgs, partial_result, scope};
use crate::output::{
    Columns, Failure, Format, Row, help, joined, or_dash, print_diagnostic, render,
};

/// Arguments of `fencepost group describe`.
#[derive(Debug, Clone, Args)]
#[allow(clippy::struct_excessive_bools, reason = "flags")]
pub(super) struct Describe {
    #[command(flatten)]
    groups: GroupArgs,
    /// Show committed offsets and lag (the default)
    #[arg(long, conflicts_with_all = ["members", "state"])]
    offsets: bool,
    /// Show the members and their assignments
    #[arg(long, conflicts_with = "state")]
    members: bool,
    /// Show the group's state and coordinator
    #[arg(long)]
    state: bool,
    /// Also show the leader epoch of each committed offset
    #[arg(long)]
    verbose: bool,
}

/// The rows collected for the selected view.
#[derive(Debug, Default)]
struct Rows {
    offsets: Vec<OffsetRow>,
    members: Vec<MemberRow>,
    states: Vec<StateRow>,
}

impl Describe {
    pub(super) fn help(&self) -> Result<String, Failure> {
        if self.members {
            help::<MemberRow>()
        } else if self.state {
            help::<StateRow>()
        } else if self.verbose {
            help::<VerboseRow>()
        } else {
            help::<OffsetRow>()
        }
    }

    pub(super) async fn run(&self, client: &mut Client, format: Format) -> Result<String, Failure> {
        let mut collected = Rows::default();
        let mut first_failure = None;
        for group in self.groups.names(client).await? {
            let description = groups::describe(client, &group).await?;
            if description.group_state.as_str() == streams_groups::NOT_READY {
                let found = Box::pin(streams_groups::describe(client, &group)).await?;
                if let Some(reason) = found.and_then(|it| it.obstacle()) {
                    print_diagnostic(&format!("warning: group {group} is not ready. {reason}"));
                }
            }
            if description.group_state.as_str() != "Dead" {
                self.collect_rows(client, &group, &description, &mut collected)
                    .await?;
            } else if !self.groups.all_groups {
                // With `--all-groups`, a group deleted since the listing is not an error.
                let not_found = Failure::Rejected(format!("group {group} does not exist"));
                first_failure = first_failure.or(Some(not_found));
            }
        }
        let output = if self.members {
            render(&collected.members, format)?
        } else if self.state {
            render(&collected.states, format)?
        } else if self.verbose {
            let rows: Vec<VerboseRow> = collected.offsets.into_iter().map(VerboseRow).collect();
            render(&rows, format)?
        } else {
            render(&collected.offsets, format)?
        };
        match first_failure {
            Some(failure) if self.groups.groups.len() == 1 => Err(failure),
            first_failure => partial_result(output, first_failure),
        }
    }

    async fn collect_rows(
        &self,
        client: &mut Client,
        group: &str,
        description: &DescribedGroup,
        collected: &mut Rows,
    ) -> Result<(), Failure> {
        if self.members {
            let members = description.members.iter();
            collected
                .members
                .extend(members.map(|m| member_row(group, m)));
        } else if self.state {
            collected
                .states
                .push(state_row(client, group, description).await?);
        } else {
            collected
                .offsets
                .extend(offset_rows(client, group, description).await?);
        }
        Ok(())
    }
}

/// A partition of a group, in the columns of `kafka-consumer-groups --describe`.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct OffsetRow {
    group: String,
    topic: String,
    partition: i32,
    leader_epoch: Option<i32>,
    current_offset: Option<i64>,
    log_end_offset: Option<i64>,
    lag: Option<i64>,
    consumer_id: Option<String>,
    host: Option<String>,
    client_id: Option<String>,
}

impl Row for OffsetRow {
    const COLUMNS: Columns<Self> = &[
        ("GROUP", |it| it.group.clone()),
        ("TOPIC", |it| it.topic.clone()),
        ("PARTITION", |it| it.partition.to_string()),
        ("CURRENT-OFFSET", |it| or_dash(it.current_offset)),
        ("LOG-END-OFFSET", |it| or_dash(it.log_end_offset)),
        ("LAG", |it| or_dash(it.lag)),
        ("CONSUMER-ID", |it| or_dash(it.consumer_id.as_ref())),
        ("HOST", |it| or_dash(it.host.as_ref())),
        ("CLIENT-ID", |it| or_dash(it.client_id.as_ref())),
    ];
}

/// An [`OffsetRow`] that also shows the leader epoch.
#[derive(Debug, Default, Serialize)]
#[serde(transparent)]
struct VerboseRow(OffsetRow);

impl Row for VerboseRow {
    const COLUMNS: Columns<Self> = &[
        ("GROUP", |it| it.0.group.clone()),
        ("TOPIC", |it| it.0.topic.clone()),
        ("PARTITION", |it| it.0.partition.to_string()),
        ("LEADER-EPOCH", |it| or_dash(it.0.leader_epoch)),
        ("CURRENT-OFFSET", |it| or_dash(it.0.current_offset)),
        ("LOG-END-OFFSET", |it| or_dash(it.0.log_end_offset)),
        ("LAG", |it| or_dash(it.0.lag)),
        ("CONSUMER-ID", |it| or_dash(it.0.consumer_id.as_ref())),
        ("HOST", |it| or_dash(it.0.host.as_ref())),
        ("CLIENT-ID", |it| or_dash(it.0.client_id.as_ref())),
    ];
}

/// One row for each partition that has an offset or is assigned to a member.
async fn offset_rows(
    client: &mut Client,
    group: &str,
    description: &DescribedGroup,
) -> Result<Vec<OffsetRow>, Failure> {
    let is_share = groups::is_share(description);
    // The offset, leader epoch and reported lag of each partition.
    let committed: BTreeMap<_, _> = if is_share {
        let offsets = all(share_groups::offsets(client, group).await?)?.into_iter();
        offsets
            .map(|(tp, it)| (tp, (it.start, it.leader_epoch, it.lag)))
            .collect()
    } else {
        // Fetched without `require_stable`, so an open transaction does not fail the command.
        let offsets = groups::committed_offsets(client, group, false)
            .await?
            .into_iter();
        offsets
            .map(|(tp, it)| (tp, (Some(it.offset), it.leader_epoch, None)))
            .collect()
    };
    let mut owners: BTreeMap<PartitionId, &DescribedGroupMember> = BTreeMap::new();
    for member in &description.members {
        owners.extend(
            assigned_partitions(member)
                .into_iter()
                .map(|tp| (tp, member)),
        );
    }
    let mut topic_partitions: Vec<PartitionId> =
        committed.keys().chain(owners.keys()).cloned().collect();
    topic_partitions.sort();
    topic_partitions.dedup();
    let topics = scope::topics(&topic_partitions);
    // The end offset is unknown for a leaderless partition or a deleted topic, which `false` keeps
    // from being created again.
    let leaders = Cluster::load(client, Some(&topics), false).await?.leaders();
    let with_leader = topic_partitions
        .iter()
        .filter(|tp| leaders.contains_key(*tp));
    let ends = offsets_at(client, &leaders, with_leader, LATEST).await?;
    let rows = topic_partitions.into_iter().map(|tp| {
        let (current, leader_epoch, lag) = committed.get(&tp).copied().unwrap_or_default();
        let end = ends.get(&tp).copied().flatten();
        // No member of a share group owns a partition.
        let owner = owners.get(&tp).filter(|_| !is_share);
        OffsetRow {
            group: group.to_owned(),
            leader_epoch,
            current_offset: current,
            log_end_offset: end,
            // Negative if the committed offset is past the end offset.
            lag: lag.or(current.zip(end).map(|(current, end)| end - current)),
            consumer_id: owner.map(|member| member.member_id.to_string()),
            host: owner.map(|member| member.client_host.to_string()),
            client_id: owner.map(|member| member.client_id.to_string()),
            topic: tp.topic,
            partition: tp.partition,
        }
    });
    Ok(rows.collect())
}

/// Decodes a member's assigned partitions, if it uses the consumer protocol.
fn assigned_partitions(member: &DescribedGroupMember) -> Vec<PartitionId> {
    let topics = group::assigned_partitions(&member.member_assignment).unwrap_or_default();
    // Any member can invent an assignment, and a name is copied for each partition.
    let ids = topics
        .iter()
        .filter(|(name, _)| validate_topic_name(name).is_ok())
        .flat_map(|(name, all)| all.iter().map(|it| PartitionId::new(name, *it)));
    ids.collect()
}

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct MemberRow {
    group: String,
    consumer_id: String,
    group_instance_id: Option<String>,
    host: String,
    client_id: String,
    partitions: usize,
    assignment: BTreeMap<String, Vec<i32>>,
}

impl Row for MemberRow {
    const COLUMNS: Columns<Self> = &[
        ("GROUP", |it| it.group.clone()),
        ("CONSUMER-ID", |it| it.consumer_id.clone()),
        ("GROUP-INSTANCE-ID", |it| {
            or_dash(it.group_instance_id.as_ref())
        }),
        ("HOST", |it| it.host.clone()),
        ("CLIENT-ID", |it| it.client_id.clone()),
        ("#PARTITIONS", |it| it.partitions.to_string()),
        ("ASSIGNMENT", |it| {
            let topics = (it.assignment.iter())
                .map(|(topic, partitions)| format!("{topic}({})", joined(partitions, ",")));
            or_dash((!it.assignment.is_empty()).then(|| joined(topics, " ")))
        }),
    ];
}

fn member_row(group: &str, member: &DescribedGroupMember) -> MemberRow {
    let mut assignment: BTreeMap<String, Vec<i32>> = BTreeMap::new();
    let topic_partitions = assigned_partitions(member);
    let partitions = topic_partitions.len();
    for PartitionId { topic, partition } in topic_partitions {
        assignment.entry(topic).or_default().push(partition);
    }
    for partitions in assignment.values_mut() {
        partitions.sort_unstable();
    }
    MemberRow {
        group: group.to_owned(),
        consumer_id: member.member_id.to_string(),
        group_instance_id: member.group_instance_id.as_ref().map(ToString::to_string),
        host: member.client_host.to_string(),
        client_id: member.client_id.to_string(),
        partitions,
        assignment,
    }
}

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct StateRow {
    group: String,
    coordinator: String,
    assignment_strategy: String,
    state: String,
    members: usize,
}

impl Row for StateRow {
    const COLUMNS: Columns<Self> = &[
        ("GROUP", |it| it.group.clone()),
        ("COORDINATOR", |it| it.coordinator.clone()),
        ("ASSIGNMENT-STRATEGY", |it| it.assignment_strategy.clone()),
        ("STATE", |it| it.state.clone()),
        ("#MEMBERS", |it| it.members.to_string()),
    ];
}

async fn state_row(
    client: &mut Client,
    group: &str,
    description: &DescribedGroup,
) -> Result<StateRow, Failure> {
    Ok(StateRow {
        group: group.to_owned(),
        coordinator: client.coordinator(CoordinatorKey::Group(group)).await?.1,
        assignment_strategy: description.protocol_data.to_string(),
        state: description.group_state.to_string(),
        members: description.members.len(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_assignment_with_an_impossible_length_has_no_partitions() {
        let assignment = vec![0, 0, 0x7f, 0xff, 0xff, 0xff];
        let member = DescribedGroupMember::default().with_member_assignment(assignment.into());
        assert_eq!(assigned_partitions(&member), []);
    }
}
