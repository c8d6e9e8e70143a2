//! Per-partition validation for OffsetCommit and TxnOffsetCommit, before the group is consulted.

use std::sync::Arc;

use coordinator::machine::group::offsets::NewOffset;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::TopicName;
use kafka_protocol::protocol::StrBytes;

use crate::broker::Broker;
use crate::handlers::shared_text;

/// One offset as a client sends it.
pub(crate) struct RequestedOffset<'a> {
    pub(crate) partition: i32,
    pub(crate) offset: i64,
    pub(crate) leader_epoch: i32,
    pub(crate) metadata: Option<&'a StrBytes>,
}

/// A partition index, with an error code if it failed validation.
type PartitionOutcome = (i32, Option<ResponseError>);

/// Validation results by topic, in request order.
pub(crate) struct Outcomes(Vec<(TopicName, Vec<PartitionOutcome>)>);

/// Validates every offset, and appends the valid ones to `offsets`.
pub(crate) fn validate<'a, P: Iterator<Item = RequestedOffset<'a>>>(
    broker: &Broker,
    topics: impl Iterator<Item = (&'a TopicName, P)>,
    offsets: &mut Vec<NewOffset>,
) -> Outcomes {
    let metadata_max = broker.config().groups.offsets.metadata_max_bytes;
    let mut outcomes = Vec::new();
    for (topic, requested) in topics {
        let listed = broker.listed_topic(topic).ok();
        let name: Arc<str> = shared_text(topic);
        let mut partitions = Vec::new();
        for requested in requested {
            let code = match listed
                .as_ref()
                .filter(|it| it.has_partition(requested.partition))
            {
                None => Some(ResponseError::UnknownTopicOrPartition),
                Some(_)
                    if requested
                        .metadata
                        .is_some_and(|text| is_longer(text, metadata_max)) =>
                {
                    Some(ResponseError::OffsetMetadataTooLarge)
                }
                Some(listed) => {
                    offsets.push(NewOffset {
                        topic: Arc::clone(&name),
                        topic_id: listed.id(),
                        partition: requested.partition,
                        offset: requested.offset,
                        leader_epoch: Some(requested.leader_epoch).filter(|epoch| *epoch >= 0),
                        metadata: requested.metadata.map_or_else(|| "".into(), shared_text),
                    });
                    None
                }
            };
            partitions.push((requested.partition, code));
        }
        // Copied, so that the name does not keep the request's buffer alive.
        outcomes.push((TopicName(crate::handlers::text(topic)), partitions));
    }
    Outcomes(outcomes)
}

/// Whether `text` has more than `max` UTF-16 code units. Kafka compares that length, although the
/// config is named `offset.metadata.max.bytes`.
fn is_longer(text: &str, max: usize) -> bool {
    // A string never has more code units than bytes, so most need no counting.
    text.len() > max && text.encode_utf16().count() > max
}

impl Outcomes {
    /// Whether any of the partitions exists. If none does, the group is not consulted.
    pub(crate) fn any_exists(&self) -> bool {
        let mut partitions = self.0.iter().flat_map(|(_, partitions)| partitions);
        partitions.any(|(_, code)| *code != Some(ResponseError::UnknownTopicOrPartition))
    }

    /// Error codes by topic and partition. `group_error` applies to every existing partition.
    pub(crate) fn codes(
        self,
        group_error: Option<ResponseError>,
    ) -> impl Iterator<Item = (TopicName, impl Iterator<Item = (i32, i16)>)> {
        self.0.into_iter().map(move |(name, partitions)| {
            let codes = partitions.into_iter().map(move |(index, partition_error)| {
                let code = match partition_error {
                    Some(ResponseError::UnknownTopicOrPartition) => partition_error,
                    partition_error => group_error.or(partition_error),
                };
                (index, code.map_or(0, |code| code.code()))
            });
            (name, codes)
        })
    }
}
