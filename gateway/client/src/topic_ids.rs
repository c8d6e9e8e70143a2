//! Identifies the topics of Produce and Fetch by name or by ID, as the version requires.

use kafka_protocol::messages::TopicName;
use uuid::Uuid;

use super::topics::{Cluster, PartitionId, str_bytes};

/// From this version on, Produce and Fetch name topics by id.
pub(super) const TOPIC_ID_VERSION: i16 = 13;

/// Groups consecutive partitions by topic, identified by name or ID as `version` requires.
pub(super) fn by_topic<'a>(
    cluster: &'a Cluster,
    tps: &'a [&'a PartitionId],
    version: i16,
) -> impl Iterator<Item = (TopicName, Uuid, &'a [&'a PartitionId])> {
    tps.chunk_by(|a, b| a.topic == b.topic).map(move |tps| {
        if version >= TOPIC_ID_VERSION {
            (TopicName::default(), cluster.topic_id(&tps[0].topic), tps)
        } else {
            (TopicName(str_bytes(&tps[0].topic)), Uuid::nil(), tps)
        }
    })
}

/// The name of a topic that a response identifies by name or ID.
pub(super) fn topic_name(
    cluster: &Cluster,
    requested: &[&PartitionId],
    name: &TopicName,
    id: Uuid,
) -> String {
    let by_id = requested
        .iter()
        .find(|tp| !id.is_nil() && cluster.topic_id(&tp.topic) == id);
    by_id.map_or_else(|| name.to_string(), |tp| tp.topic.clone())
}
