//! `fencepost group delete` and `delete-offsets`: delete groups or their offsets, and report
//! the result for each group or partition.

use std::collections::BTreeMap;

use clap::Args;
use gateway_client::topics::{Cluster, PartitionId};
use gateway_client::{Client, CoordinatorKey, share_groups};
use kafka_protocol::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use kafka_protocol::messages::{
    DeleteGroupsRequest, DeleteGroupsResponse, GroupId, OffsetDeleteRequest, TopicName,
};
use serde::Serialize;

use super::scope::{self, Topics};
use super::{GroupArgs, partial_result, str_bytes};
use crate::output::{Columns, Failure, Format, Row, check, or_dash, render};

/// Arguments of `fencepost group delete`.
#[derive(Debug, Clone, Args)]
pub(super) struct Delete {
    #[command(flatten)]
    groups: GroupArgs,
}

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
#[allow(clippy::struct_field_names, reason = "JSON field names")]
pub(super) struct DeletedGroup {
    group: String,
    deleted: bool,
    error: Option<String>,
}

impl Row for DeletedGroup {
    const COLUMNS: Columns<Self> = &[
        ("GROUP", |it| it.group.clone()),
        ("DELETED", |it| it.deleted.to_string()),
        ("ERROR", |it| or_dash(it.error.as_ref())),
    ];
}

impl Delete {
    /// Deletes the groups. A failure for one group does not stop the others.
    pub(super) async fn run(&self, client: &mut Client, format: Format) -> Result<String, Failure> {
        let mut rows = Vec::new();
        let mut first_failure = None;
        for group in self.groups.names(client).await? {
            let outcome = delete(client, &group).await;
            let error = outcome.as_ref().err().map(ToString::to_string);
            rows.push(DeletedGroup {
                group,
                deleted: error.is_none(),
                error,
            });
            first_failure = first_failure.or(outcome.err());
            if first_failure
                .as_ref()
                .is_some_and(Failure::is_connection_error)
            {
                break;
            }
        }
        partial_result(render(&rows, format)?, first_failure)
    }
}

pub async fn delete(client: &mut Client, group: &str) -> Result<(), Failure> {
    let code = |response: &DeleteGroupsResponse| {
        let result = response.results.first();
        result.map_or(0, |result| result.error_code)
    };
    let response = client
        .call_coordinator(
            CoordinatorKey::Group(group),
            |_| DeleteGroupsRequest::default().with_groups_names(vec![GroupId(str_bytes(group))]),
            code,
        )
        .await?;
    if response.results.is_empty() {
        return Err(Failure::Rejected(format!(
            "the response omits group {group}"
        )));
    }
    check(code(&response), || format!("group {group}"))
}

/// Arguments of `fencepost group delete-offsets`.
#[derive(Debug, Clone, Args)]
pub(super) struct DeleteOffsets {
    /// Group ID
    group: String,
    #[command(flatten)]
    topics: Topics,
}

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct DeletedOffset {
    group: String,
    topic: String,
    partition: i32,
    deleted: bool,
    error: Option<String>,
}

impl Row for DeletedOffset {
    const COLUMNS: Columns<Self> = &[
        ("GROUP", |it| it.group.clone()),
        ("TOPIC", |it| it.topic.clone()),
        ("PARTITION", |it| it.partition.to_string()),
        ("DELETED", |it| it.deleted.to_string()),
        ("ERROR", |it| or_dash(it.error.as_ref())),
    ];
}

impl DeleteOffsets {
    pub(super) async fn run(&self, client: &mut Client, format: Format) -> Result<String, Failure> {
        if self.topics.is_empty() {
            return Err(Failure::Usage("--topic is required".to_owned()));
        }
        let selected = self.topics.selected()?;
        let topics = scope::topics(&selected);
        let existing = Cluster::load_checked(client, Some(&topics))
            .await?
            .partitions;
        let partitions = scope::expand(&selected, &existing);
        let codes = if share_groups::describe(client, &self.group).await?.is_some() {
            if !partitions.iter().eq(existing.keys()) {
                let reason = "a share group's offsets are deleted by topic; omit the partitions";
                return Err(Failure::Usage(reason.to_owned()));
            }
            let codes = share_groups::delete_offsets(client, &self.group, &topics).await?;
            // An omitted topic counts as UNKNOWN_SERVER_ERROR (-1).
            let code = |topic: &String| codes.get(topic).copied().unwrap_or(-1);
            partitions
                .iter()
                .map(|tp| (tp.clone(), code(&tp.topic)))
                .collect()
        } else {
            self.delete_committed(client, partitions).await?
        };
        let mut first_failure = None;
        let mut rows = Vec::new();
        for (PartitionId { topic, partition }, code) in codes {
            let outcome = check(code, || format!("{topic}-{partition}"));
            rows.push(DeletedOffset {
                group: self.group.clone(),
                deleted: outcome.is_ok(),
                error: outcome.as_ref().err().map(ToString::to_string),
                topic,
                partition,
            });
            first_failure = first_failure.or(outcome.err());
        }
        partial_result(render(&rows, format)?, first_failure)
    }

    /// Sends OffsetDelete, and returns each partition's error code.
    async fn delete_committed(
        &self,
        client: &mut Client,
        selected: Vec<PartitionId>,
    ) -> Result<BTreeMap<PartitionId, i16>, Failure> {
        let mut partitions: BTreeMap<String, Vec<i32>> = BTreeMap::new();
        for PartitionId { topic, partition } in selected {
            partitions.entry(topic).or_default().push(partition);
        }
        let request = request(&self.group, &partitions);
        let response = client
            .call_coordinator(
                CoordinatorKey::Group(&self.group),
                |_| request.clone(),
                |response| response.error_code,
            )
            .await?;
        check(response.error_code, || format!("group {}", self.group))?;
        let codes = response.topics.iter().flat_map(|topic| {
            let partitions = topic.partitions.iter();
            partitions.map(|it| {
                (
                    PartitionId::new(&topic.name, it.partition_index),
                    it.error_code,
                )
            })
        });
        Ok(codes.collect())
    }
}

fn request(group: &str, partitions: &BTreeMap<String, Vec<i32>>) -> OffsetDeleteRequest {
    let topics = partitions.iter().map(|(topic, partitions)| {
        let to_partition =
            |number: &i32| OffsetDeleteRequestPartition::default().with_partition_index(*number);
        OffsetDeleteRequestTopic::default()
            .with_name(TopicName(str_bytes(topic)))
            .with_partitions(partitions.iter().map(to_partition).collect())
    });
    OffsetDeleteRequest::default()
        .with_group_id(GroupId(str_bytes(group)))
        .with_topics(topics.collect())
}
