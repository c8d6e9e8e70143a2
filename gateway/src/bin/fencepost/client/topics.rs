//! Topics and brokers of a cluster, by Metadata.

use std::collections::BTreeMap;

use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{BrokerId, MetadataRequest, TopicName};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use super::Client;
use crate::output::{Failure, check};

/// Topic and partition.
pub(crate) type Place = (String, i32);

/// The leader and replicas of a partition.
#[derive(Debug, Clone)]
pub(crate) struct Held {
    /// Node ID of the leader; negative if there is none.
    pub(crate) leader: i32,
    /// The leader epoch; negative if it is unknown.
    pub(crate) leader_epoch: i32,
    /// Node IDs of the replicas.
    pub(crate) replicas: Vec<i32>,
    /// Node IDs of the in-sync replicas.
    pub(crate) in_sync: Vec<i32>,
}

/// Topic-level metadata.
#[derive(Debug, Clone, Default)]
pub(crate) struct Named {
    /// Kafka's error code; 0 for none.
    pub(crate) code: i16,
    /// The topic ID; zero if the cluster has no topic IDs.
    pub(crate) id: Uuid,
    /// Whether it is an internal topic.
    pub(crate) is_internal: bool,
}

/// Brokers and partitions.
#[derive(Debug, Clone, Default)]
pub(crate) struct Cluster {
    /// The cluster id; empty if it has none.
    pub(crate) id: String,
    /// Broker addresses by node ID.
    pub(crate) brokers: BTreeMap<i32, String>,
    /// The requested topics.
    pub(crate) topics: BTreeMap<String, Named>,
    /// Their partitions.
    pub(crate) partitions: BTreeMap<Place, Held>,
}

impl Cluster {
    /// Requests the brokers, and the partitions of `topics` (of all topics, for `None`).
    ///
    /// # Errors
    /// If the request fails, or a topic has an error code, for example because it does not exist.
    pub(crate) async fn ask(
        client: &mut Client,
        topics: Option<&[String]>,
    ) -> Result<Self, Failure> {
        let cluster = Self::look(client, topics, false).await?;
        for (name, topic) in &cluster.topics {
            check(topic.code, || format!("topic {name}"))?;
        }
        Ok(cluster)
    }

    /// Like [`Self::ask`], but does not fail on topic errors. `create` allows automatic topic
    /// creation.
    pub(crate) async fn look(
        client: &mut Client,
        topics: Option<&[String]>,
        create: bool,
    ) -> Result<Self, Failure> {
        let named = topics.map(|topics| {
            let named = topics.iter().map(|topic| {
                MetadataRequestTopic::default().with_name(Some(TopicName(text(topic))))
            });
            named.collect::<Vec<_>>()
        });
        let metadata = client
            .metadata(|version| {
                let request = MetadataRequest::default().with_topics(named);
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
                let held = Held {
                    leader: partition.leader_id.0,
                    leader_epoch: partition.leader_epoch,
                    replicas: ids(&partition.replica_nodes),
                    in_sync: ids(&partition.isr_nodes),
                };
                let place = (name.clone(), partition.partition_index);
                cluster.partitions.insert(place, held);
            }
            let named = Named {
                code: topic.error_code,
                id: topic.topic_id,
                is_internal: topic.is_internal,
            };
            cluster.topics.insert(name, named);
        }
        Ok(cluster)
    }

    /// The partitions of a topic, in order.
    pub(crate) fn of<'a>(&'a self, topic: &'a str) -> impl Iterator<Item = (&'a Place, &'a Held)> {
        self.partitions
            .range((topic.to_owned(), i32::MIN)..=(topic.to_owned(), i32::MAX))
    }

    /// The id of a topic; zero if it has none or does not exist.
    pub(crate) fn topic_id(&self, topic: &str) -> Uuid {
        self.topics
            .get(topic)
            .map_or_else(Uuid::nil, |topic| topic.id)
    }

    /// The leader epoch of a partition; -1 if it is unknown.
    pub(crate) fn leader_epoch(&self, place: &Place) -> i32 {
        self.partitions
            .get(place)
            .map_or(-1, |held| held.leader_epoch)
    }

    /// All partitions of these topics.
    pub(crate) fn places<'a>(&'a self, topics: impl IntoIterator<Item = &'a String>) -> Vec<Place> {
        let places = topics.into_iter().flat_map(|topic| self.of(topic));
        places.map(|(place, _)| place.clone()).collect()
    }

    /// Address of a broker.
    pub(crate) fn broker(&self, id: i32) -> Result<&str, Failure> {
        let address = self.brokers.get(&id).map(String::as_str);
        address.ok_or_else(|| Failure::Refused(format!("broker {id} is not in the cluster")))
    }

    /// Addresses of the leaders; partitions without one are omitted.
    pub(crate) fn leaders(&self) -> BTreeMap<Place, String> {
        let led = self.partitions.iter().filter_map(|(place, held)| {
            let address = self.brokers.get(&held.leader)?;
            Some((place.clone(), address.clone()))
        });
        led.collect()
    }

    /// Address of the leader of a partition.
    pub(crate) fn leader(&self, place: &Place) -> Result<&str, Failure> {
        let (topic, partition) = place;
        let held = self.partitions.get(place);
        let held = held.ok_or_else(|| match self.of(topic).last() {
            Some(((_, last), _)) => Failure::Refused(format!(
                "topic {topic} has no partition {partition}; its partitions are 0 to {last}"
            )),
            None => Failure::Refused(format!("topic {topic} has no partition {partition}")),
        })?;
        let address = self.brokers.get(&held.leader).map(String::as_str);
        address.ok_or_else(|| Failure::Refused(format!("{topic}-{partition} has no leader")))
    }
}

/// The failure for a response that has no result for a partition.
pub(crate) fn omitted((topic, partition): &Place) -> Failure {
    Failure::Refused(format!(
        "the response has no result for {topic}-{partition}"
    ))
}

/// Converts a string to the protocol's string type.
pub(crate) fn text(value: &str) -> StrBytes {
    StrBytes::from_string(value.to_owned())
}
