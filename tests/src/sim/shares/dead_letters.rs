//! The group's dead-letter topic, which the history of the other topics leaves out.

use std::collections::{BTreeMap, BTreeSet};

use gateway::client::batches::split;
use kafka_protocol::messages::CreateTopicsRequest;
use store_adapter::batch::HEADER_LEN;
use store_adapter::records::Records;

use super::ShareGroup;
use crate::raw::ops::topic_name;
use crate::sim::history::TopicPartition;
use crate::sim::reader::fetch_request;

pub(crate) const TOPIC: &str = "dlq.share-2";
const TOPIC_ALREADY_EXISTS: i16 = 36;

/// The records that have a dead letter.
pub(super) type Letters = BTreeSet<(TopicPartition, i64)>;

impl ShareGroup {
    pub(super) async fn create_dead_letter_topic(&self) -> Option<bool> {
        let mut request = CreateTopicsRequest::default().with_timeout_ms(30_000);
        let topic = request.topics.push_mut(Default::default());
        topic.name = topic_name(TOPIC);
        topic.num_partitions = 2;
        topic.replication_factor = 1;
        for (name, value) in [
            ("errors.deadletterqueue.group.enable", "true"),
            ("cleanup.policy", "delete"),
            ("retention.ms", "-1"),
            ("retention.bytes", "-1"),
        ] {
            let config = topic.configs.push_mut(Default::default());
            config.name = name.into();
            config.value = Some(value.into());
        }
        let connection = self.client.connect().await;
        let it = call!(self.client, &connection, CreateTopics, 7, request);
        Some([0, TOPIC_ALREADY_EXISTS].contains(&it.topics[0].error_code))
    }

    /// `None` if the topic cannot be read now.
    pub(super) async fn read_dead_letters(&self) -> Option<Letters> {
        let connection = self.client.connect().await;
        let id = self
            .client
            .metadata(&connection, Some(TOPIC), false)
            .await?[0]
            .topic_id;
        let mut letters = Letters::new();
        for partition in 0..2 {
            let mut next = 0;
            loop {
                let request =
                    fetch_request(&BTreeMap::from([((id, partition), next)]), 0, -1, 0, 0);
                let gateway::api::ApiResponse::Fetch(reply) =
                    self.client.call(&connection, request, 13).await?
                else {
                    return None;
                };
                let reply = Some(&reply.topics[0].partitions[0]).filter(|it| it.error_code == 0)?;
                for mut bytes in reply.records.iter().filter_map(|it| it.bytes().cloned()) {
                    while let Some(batch) = split(&mut bytes).unwrap() {
                        next = batch.header().last_offset() + 1;
                        let records = Records::new(batch.header(), &batch.bytes()[HEADER_LEN..]);
                        letters.extend(records.unwrap().map(|it| self.source_of(&it.unwrap())));
                    }
                }
                if next >= reply.high_watermark {
                    break;
                }
            }
        }
        Some(letters)
    }

    fn source_of(&self, letter: &store_adapter::records::Record<'_>) -> (TopicPartition, i64) {
        let mut texts = letter
            .headers()
            .map(|it| str::from_utf8(it.1.unwrap()).unwrap());
        let [topic, partition, offset] = std::array::from_fn(|_| texts.next().unwrap());
        let topic = self.targets.iter().find(|it| it.name == topic).unwrap();
        (
            (topic.id, partition.parse().unwrap()),
            offset.parse().unwrap(),
        )
    }
}
