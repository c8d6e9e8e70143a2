//! Describes streams groups (KIP-1071).

use std::collections::{BTreeMap, BTreeSet};

use gateway_formats::messages::StreamsGroupDescribeRequest;
pub use gateway_formats::messages::streams_group_describe_response::{
    DescribedGroup, Member, Subtopology,
};
use kafka_protocol::messages::TopicName;

use super::error::{ClientError, check_with_message};
use super::groups::{GROUP_ID_NOT_FOUND, UNSUPPORTED_VERSION};
use super::topics::{Cluster, PartitionId, str_bytes};
use super::{Client, CoordinatorKey};

/// The group type and protocol type of a streams group.
pub const STREAMS: &str = "streams";

/// The state of a group whose topics are missing, or do not fit its topology.
pub const NOT_READY: &str = "NotReady";

/// A streams group, and the partitions that its tasks can read.
#[derive(Debug, Clone)]
pub struct StreamsGroup {
    pub described: DescribedGroup,
    existing: BTreeSet<PartitionId>,
}

/// The topics that the tasks of a subtopology process.
pub fn inputs(subtopology: &Subtopology) -> impl Iterator<Item = &TopicName> {
    let internal = subtopology.repartition_source_topics.iter();
    (subtopology.source_topics.iter()).chain(internal.map(|it| &it.name))
}

/// `None` if the group is missing or has another type, or if the cluster has no streams groups.
pub async fn describe(
    client: &mut Client,
    group: &str,
) -> Result<Option<StreamsGroup>, ClientError> {
    let key = CoordinatorKey::Group(group);
    let (_, coordinator) = client.coordinator(key).await?;
    let supports = client.supports::<StreamsGroupDescribeRequest>(Some(&coordinator), 0);
    if !supports.await? {
        return Ok(None);
    }
    let response = client.call_coordinator(
        key,
        |_| StreamsGroupDescribeRequest {
            group_ids: vec![str_bytes(group).into()],
            ..Default::default()
        },
        |response| response.groups.first().map_or(0, |it| it.error_code),
    );
    let mut groups = response.await?.groups.into_iter();
    let Some(described) =
        groups.find(|it| !matches!(it.error_code, GROUP_ID_NOT_FOUND | UNSUPPORTED_VERSION))
    else {
        return Ok(None);
    };
    let context = || format!("group {group}");
    check_with_message(
        described.error_code,
        described.error_message.as_ref(),
        context,
    )?;
    let mut found = StreamsGroup {
        described,
        existing: BTreeSet::new(),
    };
    if !found.described.members.is_empty() {
        let topics = found.subtopologies().flat_map(inputs);
        let topics: Vec<_> = topics.map(|it| it.to_string()).collect();
        let cluster = Cluster::load(client, Some(&topics), false).await?;
        found.existing = cluster.partition_ids(&topics).into_iter().collect();
    }
    Ok(Some(found))
}

impl StreamsGroup {
    pub fn subtopologies(&self) -> impl Iterator<Item = &Subtopology> {
        let topology = self.described.topology.iter();
        topology.flat_map(|it| it.subtopologies.iter().flatten())
    }

    /// Why it is `NotReady`. Only its members get the coordinator's own reason.
    pub fn obstacle(&self) -> Option<String> {
        if self.described.group_state.as_str() != NOT_READY {
            return None;
        }
        let sources = self.subtopologies().flat_map(|it| &it.source_topics);
        let missing = sources.filter(|it| !self.existing.contains(&PartitionId::new(it, 0)));
        let missing: BTreeSet<_> = missing.map(|it| it.as_str()).collect();
        Some(if missing.is_empty() {
            "Its internal topics are missing, or partition counts do not match; the application's \
             log has the details"
                .to_owned()
        } else {
            let missing = Vec::from_iter(missing).join(", ");
            format!("Source topics are missing: {missing}")
        })
    }

    /// The name of its assignor. Before Kafka 4.4, there was only one.
    pub fn assignor(&self) -> &str {
        self.described.assignor_name.as_deref().unwrap_or("sticky")
    }

    /// The partitions that a member's active tasks process.
    pub fn partitions(&self, member: &Member) -> BTreeMap<TopicName, Vec<i32>> {
        let mut partitions = BTreeMap::new();
        for tasks in &member.assignment.active_tasks {
            let mut all = self.subtopologies();
            let own = all.find(|it| it.subtopology_id == tasks.subtopology_id);
            for topic in own.into_iter().flat_map(inputs) {
                // An input may have fewer partitions than there are tasks.
                let mut numbers = tasks.partitions.clone();
                numbers.retain(|it| self.existing.contains(&PartitionId::new(topic, *it)));
                numbers.sort_unstable();
                partitions.extend((!numbers.is_empty()).then(|| (topic.clone(), numbers)));
            }
        }
        partitions
    }
}
