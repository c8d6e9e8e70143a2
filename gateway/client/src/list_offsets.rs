//! ListOffsets: looks up start offsets, end offsets and offsets by timestamp.

use std::collections::BTreeMap;

use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{BrokerId, ListOffsetsRequest, TopicName};

use super::Client;
use super::error::{ClientError, check};
use super::topics::{PartitionId, str_bytes};

/// ListOffsets timestamp: the end of the log.
pub const LATEST: i64 = -1;
/// ListOffsets timestamp: its start.
pub const EARLIEST: i64 = -2;

/// What a reader sees of transactions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Isolation {
    /// All records, including those of open and aborted transactions.
    ReadUncommitted,
    /// Committed and non-transactional records, up to the last stable offset.
    ReadCommitted,
}

impl Isolation {
    /// The number on the wire.
    pub(super) fn level(self) -> i8 {
        match self {
            Self::ReadUncommitted => 0,
            Self::ReadCommitted => 1,
        }
    }
}

/// The offset of each partition at a timestamp (or [`EARLIEST`], [`LATEST`]); `None` if the
/// partition has no record at or after it.
pub async fn offsets_at(
    client: &mut Client,
    leaders: &BTreeMap<PartitionId, String>,
    topic_partitions: impl IntoIterator<Item = &PartitionId>,
    timestamp: i64,
) -> Result<BTreeMap<PartitionId, Option<i64>>, ClientError> {
    let results = query_offsets(
        client,
        leaders,
        topic_partitions,
        timestamp,
        Isolation::ReadUncommitted,
    )
    .await?;
    let offsets = results.into_iter().map(|(tp, (code, offset))| {
        check(code, || tp.to_string())?;
        Ok((tp, offset))
    });
    offsets.collect()
}

/// Like [`offsets_at`], but with an isolation level, and returns each partition's error code.
pub async fn query_offsets(
    client: &mut Client,
    leaders: &BTreeMap<PartitionId, String>,
    topic_partitions: impl IntoIterator<Item = &PartitionId>,
    timestamp: i64,
    isolation: Isolation,
) -> Result<BTreeMap<PartitionId, (i16, Option<i64>)>, ClientError> {
    let mut by_leader: BTreeMap<&str, BTreeMap<&str, Vec<ListOffsetsPartition>>> = BTreeMap::new();
    for tp in topic_partitions {
        let missing = || format!("{tp} does not exist or has no leader");
        let leader = leaders
            .get(tp)
            .ok_or_else(|| ClientError::Rejected(missing()))?;
        let topics = by_leader.entry(leader).or_default();
        topics.entry(&tp.topic).or_default().push(
            ListOffsetsPartition::default()
                .with_partition_index(tp.partition)
                .with_current_leader_epoch(-1)
                .with_timestamp(timestamp),
        );
    }
    let mut results = BTreeMap::new();
    for (leader, topics) in by_leader {
        let topics: Vec<ListOffsetsTopic> = topics
            .into_iter()
            .map(|(name, partitions)| {
                ListOffsetsTopic::default()
                    .with_name(TopicName(str_bytes(name)))
                    .with_partitions(partitions)
            })
            .collect();
        let request = ListOffsetsRequest::default()
            .with_replica_id(BrokerId(-1))
            .with_topics(topics);
        let build = |version| {
            // Versions before 2 have no isolation level.
            let level = if version >= 2 { isolation.level() } else { 0 };
            request.with_isolation_level(level)
        };
        let response = client.call(Some(leader), build).await?;
        for topic in &response.topics {
            for p in &topic.partitions {
                let tp = PartitionId::new(&topic.name, p.partition_index);
                let offset = (p.offset >= 0).then_some(p.offset);
                results.insert(tp, (p.error_code, offset));
            }
        }
    }
    Ok(results)
}
