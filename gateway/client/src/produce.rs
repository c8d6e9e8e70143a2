//! Produce: builds the request to one leader and matches its response to partitions.

use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use kafka_protocol::messages::{ProduceRequest, TransactionalId};

use super::Client;
use super::error::ClientError;
use super::topic_ids::{by_topic, topic_name};
use super::topics::{Cluster, PartitionId, str_bytes};

/// The settings of a Produce request.
#[derive(Debug, Clone, Copy)]
pub struct Produce<'a> {
    pub acks: i16,
    pub transactional_id: Option<&'a str>,
    pub version_max: i16,
}

impl Produce<'_> {
    /// Sends the `data` of each partition once. Returns the results in the order of the response.
    pub async fn send(
        self,
        client: &mut Client,
        cluster: &Cluster,
        leader: &str,
        tps: &[&PartitionId],
        data: impl Fn(&PartitionId) -> PartitionProduceData,
    ) -> Result<Vec<(PartitionId, PartitionProduceResponse)>, ClientError> {
        let timeout_ms = client.timeout_ms();
        let build = |version| {
            let topics = by_topic(cluster, tps, version).map(|(name, id, tps)| {
                let partitions = tps.iter().map(|tp| data(tp).with_index(tp.partition));
                TopicProduceData::default()
                    .with_name(name)
                    .with_topic_id(id)
                    .with_partition_data(partitions.collect())
            });
            let id = self.transactional_id.map(str_bytes).map(TransactionalId);
            ProduceRequest::default()
                .with_transactional_id(id)
                .with_acks(self.acks)
                .with_timeout_ms(timeout_ms)
                .with_topic_data(topics.collect())
        };
        let response = client
            .call_with_max_version(Some(leader), self.version_max, build)
            .await?;
        let mut results = Vec::new();
        for topic in response.responses {
            let name = topic_name(cluster, tps, &topic.name, topic.topic_id);
            let partitions = topic.partition_responses.into_iter();
            results
                .extend(partitions.map(|result| (PartitionId::new(&name, result.index), result)));
        }
        Ok(results)
    }
}
