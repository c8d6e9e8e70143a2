//! The client's view of a cluster's brokers, topics and leaders, loaded with a Metadata request.

use std::collections::BTreeMap;
use std::fmt;

use gateway_formats::import::OPENED_SUFFIX;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{BrokerId, MetadataRequest, TopicName};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use super::Client;
use super::error::{ClientError, check};

/// Kafka's own topics, which Fencepost does not have.
pub const INTERNAL_TOPICS: [&str; 3] = [
    "__consumer_offsets",
    "__share_group_state",
    "__transaction_state",
];

/// A partition of a topic. It is displayed as in Kafka: `orders-0`.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct PartitionId {
    /// The topic's name.
    pub topic: String,
    /// The partition's number.
    pub partition: i32,
}

impl PartitionId {
    /// The partition with this number in `topic`.
    pub fn new(topic: &str, partition: i32) -> Self {
        let topic = topic.to_owned();
        Self { topic, partition }
    }
}

impl fmt::Display for PartitionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.partition)
    }
}

/// The leader and replicas of a partition.
#[derive(Debug, Clone)]
pub struct PartitionMetadata {
    /// Node ID of the leader; negative if there is none.
    pub leader: i32,
    /// The leader epoch; negative if it is unknown.
    pub leader_epoch: i32,
    /// Node IDs of the replicas.
    pub replicas: Vec<i32>,
    /// Node IDs of the in-sync replicas.
    pub in_sync: Vec<i32>,
}

/// Topic-level metadata.
#[derive(Debug, Clone, Default)]
pub struct TopicMetadata {
    /// Kafka's error code; 0 for none.
    pub code: i16,
    /// The topic ID; zero if the cluster has no topic IDs.
    pub id: Uuid,
    /// Whether it is an internal topic.
    pub is_internal: bool,
}

/// Brokers and partitions.
#[derive(Debug, Clone, Default)]
pub struct Cluster {
    /// The cluster id; empty if it has none.
    pub id: String,
    /// Broker addresses by node ID.
    pub brokers: BTreeMap<i32, String>,
    /// The requested topics.
    pub topics: BTreeMap<String, TopicMetadata>,
    /// Their partitions.
    pub partitions: BTreeMap<PartitionId, PartitionMetadata>,
}

impl Cluster {
    /// Whether it is `fencepost open`, whose files never change.
    pub fn is_opened(&self) -> bool {
        self.id.ends_with(OPENED_SUFFIX)
    }

    /// Requests the brokers, and the partitions of `topics` (of all topics, for `None`).
    ///
    /// # Errors
    /// If the request fails, or a topic has an error code, for example because it does not exist.
    pub async fn load_checked(
        client: &mut Client,
        topics: Option<&[String]>,
    ) -> Result<Self, ClientError> {
        let cluster = Self::load(client, topics, false).await?;
        for (name, topic) in &cluster.topics {
            check(topic.code, || format!("topic {name}"))?;
        }
        Ok(cluster)
    }

    /// Like [`Self::load_checked`], but does not fail on topic errors. `create` allows automatic
    /// topic creation.
    pub async fn load(
        client: &mut Client,
        topics: Option<&[String]>,
        create: bool,
    ) -> Result<Self, ClientError> {
        let requested = topics.map(|topics| {
            let requested = topics.iter().map(|topic| {
                MetadataRequestTopic::default().with_name(Some(TopicName(str_bytes(topic))))
            });
            requested.collect::<Vec<_>>()
        });
        let metadata = client
            .metadata(|version| {
                let request = MetadataRequest::default().with_topics(requested);
                if version >= 4 {
                    request.with_allow_auto_topic_creation(create)
                } else {
                    request
                }
            })
            .await?;
        let mut cluster = Self {
            id: metadata
                .cluster_id
                .as_deref()
                .unwrap_or_default()
                .to_owned(),
            ..Self::default()
        };
        for broker in &metadata.brokers {
            let address = format!("{}:{}", broker.host.as_str(), broker.port);
            cluster.brokers.insert(broker.node_id.0, address);
        }
        for topic in &metadata.topics {
            let name = topic.name.as_ref().map(|name| name.to_string());
            let name = name.unwrap_or_default();
            for partition in &topic.partitions {
                let ids = |ids: &[BrokerId]| ids.iter().map(|id| id.0).collect();
                let info = PartitionMetadata {
                    leader: partition.leader_id.0,
                    leader_epoch: partition.leader_epoch,
                    replicas: ids(&partition.replica_nodes),
                    in_sync: ids(&partition.isr_nodes),
                };
                let tp = PartitionId::new(&name, partition.partition_index);
                cluster.partitions.insert(tp, info);
            }
            let info = TopicMetadata {
                code: topic.error_code,
                id: topic.topic_id,
                is_internal: topic.is_internal,
            };
            cluster.topics.insert(name, info);
        }
        Ok(cluster)
    }

    /// Drops Fencepost's `__consumer_offsets`, which unlike Kafka's shows no transactions.
    #[must_use]
    pub fn without_offsets_view(mut self) -> Self {
        self.topics.retain(|name, topic| {
            let is_view = topic.id == store_adapter::ids::OFFSETS_TOPIC_ID;
            if is_view {
                self.partitions.retain(|id, _| id.topic != *name);
            }
            !is_view
        });
        self
    }

    /// Whether newer metadata comes from another cluster.
    pub(super) fn is_replaced_by(&self, newer: &Self) -> bool {
        !self.id.is_empty() && self.id != newer.id
    }

    /// The partitions of a topic, in order.
    pub fn partitions_of<'a>(
        &'a self,
        topic: &'a str,
    ) -> impl Iterator<Item = (&'a PartitionId, &'a PartitionMetadata)> {
        self.partitions
            .range(PartitionId::new(topic, i32::MIN)..=PartitionId::new(topic, i32::MAX))
    }

    /// The id of a topic; zero if it has none or does not exist.
    pub fn topic_id(&self, topic: &str) -> Uuid {
        self.topics
            .get(topic)
            .map_or_else(Uuid::nil, |topic| topic.id)
    }

    /// The leader epoch of a partition; -1 if it is unknown.
    pub fn leader_epoch(&self, tp: &PartitionId) -> i32 {
        self.partitions.get(tp).map_or(-1, |info| info.leader_epoch)
    }

    /// All partitions of these topics.
    pub fn partition_ids<'a>(
        &'a self,
        topics: impl IntoIterator<Item = &'a String>,
    ) -> Vec<PartitionId> {
        let topic_partitions = topics
            .into_iter()
            .flat_map(|topic| self.partitions_of(topic));
        topic_partitions.map(|(tp, _)| tp.clone()).collect()
    }

    /// Address of a broker.
    pub fn broker(&self, id: i32) -> Result<&str, ClientError> {
        let address = self.brokers.get(&id).map(String::as_str);
        address.ok_or_else(|| ClientError::Rejected(format!("broker {id} is not in the cluster")))
    }

    /// Addresses of the leaders; partitions without one are omitted.
    pub fn leaders(&self) -> BTreeMap<PartitionId, String> {
        let leaders = self.partitions.iter().filter_map(|(tp, info)| {
            let address = self.brokers.get(&info.leader)?;
            Some((tp.clone(), address.clone()))
        });
        leaders.collect()
    }

    /// Address of the leader of a partition.
    pub fn leader(&self, tp: &PartitionId) -> Result<&str, ClientError> {
        let PartitionId { topic, partition } = tp;
        let info = self.partitions.get(tp);
        let info = info.ok_or_else(|| match self.partitions_of(topic).last() {
            Some((last, _)) => ClientError::Rejected(format!(
                "topic {topic} has no partition {partition}; its partitions are 0 to {}",
                last.partition
            )),
            None => ClientError::Rejected(format!("topic {topic} has no partition {partition}")),
        })?;
        let address = self.brokers.get(&info.leader).map(String::as_str);
        address.ok_or_else(|| ClientError::Rejected(format!("{tp} has no leader")))
    }
}

/// The failure for a response that has no result for a partition.
pub fn omitted_error(tp: &PartitionId) -> ClientError {
    ClientError::Rejected(format!("the response has no result for {tp}"))
}

/// Converts a string to the protocol's string type.
pub fn str_bytes(value: &str) -> StrBytes {
    StrBytes::from_string(value.to_owned())
}
