//! Fetch: builds the request to one leader and matches its response to partitions.

use bytes::Bytes;
use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use uuid::Uuid;

use super::Client;
use super::error::{ClientError, check};
use super::list_offsets::Isolation;
use super::topic_ids::{TOPIC_ID_VERSION, by_topic, topic_name};
use super::topics::{Cluster, PartitionId};

/// The error code that callers handle themselves.
pub const OFFSET_OUT_OF_RANGE: i16 = 1;

/// What a Fetch returned for one partition.
#[derive(Debug)]
pub struct FetchedPartition {
    pub data: PartitionData,
    /// The topic id and leader epoch that were read.
    pub topic_id: Uuid,
    pub leader_epoch: i32,
    pub is_throttled: bool,
}

impl FetchedPartition {
    /// Whether it has no records, although there was no error and no throttling. Records may still
    /// exist: a broker also responds this way when tiered storage is slow, even for the other
    /// partitions of the request.
    pub fn is_empty(&self) -> bool {
        let records = self.data.records.as_ref();
        !self.is_throttled && self.data.error_code == 0 && records.is_none_or(Bytes::is_empty)
    }
}

/// The settings of a Fetch request.
#[derive(Debug, Clone, Copy)]
pub struct Fetch {
    pub wait_ms: i32,
    /// Maximum bytes of the response, unless its first batch is larger.
    pub max_bytes: i32,
    pub partition_max_bytes: i32,
    pub isolation: Isolation,
    /// Whether to send topic IDs and leader epochs, so that the broker rejects stale metadata.
    pub checks_metadata: bool,
}

impl Fetch {
    /// Fetches each partition from its `offset` once. Returns the results in the order of the
    /// response. A throttled response may omit partitions.
    pub async fn send(
        self,
        client: &mut Client,
        cluster: &Cluster,
        leader: &str,
        tps: &[&PartitionId],
        offset: impl Fn(&PartitionId) -> i64,
    ) -> Result<Vec<(PartitionId, FetchedPartition)>, ClientError> {
        let build = |version| {
            let sends_epochs = self.checks_metadata && version >= 9;
            let topics = by_topic(cluster, tps, version).map(|(name, id, tps)| {
                let partitions = tps.iter().map(|tp| {
                    let epoch = if sends_epochs {
                        cluster.leader_epoch(tp)
                    } else {
                        -1
                    };
                    FetchPartition::default()
                        .with_partition(tp.partition)
                        .with_current_leader_epoch(epoch)
                        .with_fetch_offset(offset(tp))
                        .with_partition_max_bytes(self.partition_max_bytes)
                });
                let topic = FetchTopic::default().with_topic(name).with_topic_id(id);
                topic.with_partitions(partitions.collect())
            });
            FetchRequest::default()
                .with_max_wait_ms(self.wait_ms)
                .with_min_bytes(1)
                .with_max_bytes(self.max_bytes)
                .with_isolation_level(self.isolation.level())
                .with_topics(topics.collect())
        };
        let has_ids = tps.iter().all(|tp| !cluster.topic_id(&tp.topic).is_nil());
        let version_max = if self.checks_metadata && has_ids {
            i16::MAX
        } else {
            TOPIC_ID_VERSION - 1
        };
        let response = client
            .call_with_max_version(Some(leader), version_max, build)
            .await?;
        check(response.error_code, || format!("Fetch from {leader}"))?;
        let mut results = Vec::new();
        for topic in response.responses {
            let name = topic_name(cluster, tps, &topic.topic, topic.topic_id);
            for data in topic.partitions {
                let tp = PartitionId::new(&name, data.partition_index);
                let fetched = FetchedPartition {
                    data,
                    topic_id: cluster.topic_id(&name),
                    leader_epoch: cluster.leader_epoch(&tp),
                    is_throttled: response.throttle_time_ms != 0,
                };
                results.push((tp, fetched));
            }
        }
        Ok(results)
    }
}
