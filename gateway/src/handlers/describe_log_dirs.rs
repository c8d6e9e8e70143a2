//! DescribeLogDirs (key 35), versions 1 to 4. v3 adds a top-level error, and v4 the disk size.
//!
//! There is one directory. A partition's size is that of its batches in the store. A stored range
//! of batches that contains the log start offset counts in full, as a segment does in Kafka. There
//! are no lagging or future replicas. Unknown topics, and partitions not served here, are omitted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_log_dirs_request::DescribableLogDirTopic;
use kafka_protocol::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use kafka_protocol::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse, TopicName};
use kafka_protocol::protocol::StrBytes;
use store_adapter::ids::LogId;
use store_adapter::volume::Space;

use super::{build_within_budget, text};
use crate::broker::{Broker, HostedTopic};
use crate::partition::Partition;
use crate::protocol::api::{AnyResponse, RequestContext, Staged};

/// The requested partitions by topic; `None` for all.
type PartitionFilter = Option<BTreeMap<StrBytes, BTreeSet<i32>>>;

pub(crate) fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: DescribeLogDirsRequest,
) -> Staged<AnyResponse> {
    let (broker, version) = (Arc::clone(broker), context.version);
    let requested = request.topics.map(deduplicate);
    Staged::Later(Box::pin(async move {
        let space = broker.disk_space().await;
        let start_bytes = log_start_bytes(&broker, &requested).await;
        // A large response first waits for space in the broker's response memory budget.
        build_within_budget(&broker, version, |broker| {
            let mut response = DescribeLogDirsResponse::default();
            response.results = vec![directory(broker, &requested, &start_bytes, space)];
            AnyResponse::DescribeLogDirs(Box::new(response.into()))
        })
        .await
    }))
}

fn deduplicate(topics: Vec<DescribableLogDirTopic>) -> BTreeMap<StrBytes, BTreeSet<i32>> {
    let mut requested: BTreeMap<StrBytes, BTreeSet<i32>> = BTreeMap::new();
    for topic in topics {
        let partitions = requested.entry(topic.topic.0).or_default();
        partitions.extend(topic.partitions);
    }
    requested
}

/// The requested topics that exist.
fn topics(broker: &Broker, requested: &PartitionFilter) -> Vec<Arc<HostedTopic>> {
    match requested {
        None => broker.topics(),
        Some(requested) => {
            let names = requested.keys();
            names
                .filter_map(|name| broker.topic_by_name(name))
                .collect()
        }
    }
}

/// The requested partitions of a topic, with their indexes.
fn partitions<'a>(
    topic: &'a HostedTopic,
    requested: &PartitionFilter,
) -> impl Iterator<Item = (i32, &'a Arc<Partition>)> {
    let requested = requested
        .as_ref()
        .map(|requested| requested.get(&topic.name));
    let is_wanted = move |index: &i32| match requested {
        None => true,
        Some(of_topic) => of_topic.is_some_and(|indices| indices.contains(index)),
    };
    let all = (0_i32..).zip(&topic.partitions);
    all.filter(move |(index, _)| is_wanted(index))
}

/// Each partition's bytes near its log start offset, which the store's size omits. Needs I/O.
async fn log_start_bytes(broker: &Broker, requested: &PartitionFilter) -> BTreeMap<LogId, u64> {
    let topics = topics(broker, requested);
    let all = topics
        .iter()
        .flat_map(|topic| partitions(topic, requested))
        .map(|it| Arc::clone(it.1))
        .collect();
    // After a read error these bytes are omitted; a later request counts them.
    broker.uncounted_bytes(all).await
}

fn directory(
    broker: &Broker,
    requested: &PartitionFilter,
    start_bytes: &BTreeMap<LogId, u64>,
    space: Option<Space>,
) -> DescribeLogDirsResult {
    let mut directory = DescribeLogDirsResult::default();
    directory.log_dir = text(&broker.config().log_dir);
    match space {
        Some(Space { free, total }) => {
            (directory.total_bytes, directory.usable_bytes) = (to_i64(total), to_i64(free));
        }
        // With the state in a database there is no disk, and both sizes are unknown (-1).
        None if !broker.has_disk() => {}
        None => return directory.with_error_code(ResponseError::KafkaStorageError.code()),
    }
    for topic in topics(broker, requested) {
        let mut topic_result = DescribeLogDirsTopic::default();
        topic_result.name = TopicName(topic.name.clone());
        for (index, partition) in partitions(&topic, requested) {
            let Some(size) = broker.size_of(partition) else {
                continue;
            };
            let start_bytes = start_bytes.get(&partition.id()).copied().unwrap_or(0);
            let mut entry = DescribeLogDirsPartition::default();
            entry.partition_index = index;
            entry.partition_size = to_i64(size.bytes.saturating_add(start_bytes));
            topic_result.partitions.push(entry);
        }
        if !topic_result.partitions.is_empty() {
            directory.topics.push(topic_result);
        }
    }
    directory
}

fn to_i64(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}
