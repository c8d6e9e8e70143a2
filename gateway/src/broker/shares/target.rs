//! Appends to a dead-letter topic, on whichever broker leads the partition. The broker writes with
//! nobody's rights, so every append checks that the topic has opted in.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use kafka_protocol::protocol::StrBytes;
use store_adapter::ids::BrokerId;

use super::Broker;
use crate::broker::link::message::{OPT_IN, Obstacle, Request, Response};
use crate::broker::{HostedTopic, NewTopic};
use crate::config::keys::ranges::{DEAD_LETTER_CREATE, DEAD_LETTER_PREFIX};
use crate::partition::validate::{self, ValidateError};
use crate::protocol::admitted::RequestMemory;

const TIMEOUT: Duration = Duration::from_secs(10);
/// In Base64, such a batch fits into a message between brokers.
const BATCH_BYTES_MAX: i64 = 16 << 20;

pub(super) fn failed(error: impl std::fmt::Display) -> Obstacle {
    Obstacle::Failed(error.to_string())
}

fn is_true(value: &str) -> bool {
    value.trim().eq_ignore_ascii_case("true")
}

/// The largest batch that a topic accepts, even if its compression makes it larger.
pub(super) fn batch_bytes_max(topic: &HostedTopic) -> usize {
    let rules = &topic.rules;
    let max = rules
        .max_message_bytes
        .min(rules.retention.segment_bytes)
        .min(BATCH_BYTES_MAX);
    let slack = topic.compression.map_or(0, |_| 64 + max / 64);
    usize::try_from(max - slack).unwrap_or(0)
}

impl Broker {
    fn find_target(&self, name: &str) -> Result<Arc<HostedTopic>, Obstacle> {
        let prefix = self.dynamic_config(DEAD_LETTER_PREFIX);
        if !name.starts_with(&prefix) {
            return Err(Obstacle::Prefix(prefix));
        }
        match self.topic_by_name(&StrBytes::from_string(name.to_owned())) {
            None => Err(Obstacle::Missing),
            Some(it) if !it.configs.get(OPT_IN).is_some_and(|it| is_true(it)) => {
                Err(Obstacle::NotEnabled)
            }
            Some(it) if it.is_mirror => Err(Obstacle::Mirror),
            Some(it) => Ok(it),
        }
    }

    /// Finds a dead-letter topic, and has it created if the configs allow that.
    pub(super) async fn target(self: &Arc<Self>, name: &str) -> Result<Arc<HostedTopic>, Obstacle> {
        let found = self.find_target(name);
        if !matches!(found, Err(Obstacle::Missing))
            || !is_true(&self.dynamic_config(DEAD_LETTER_CREATE))
        {
            return found;
        }
        match self.routing().controller().0 {
            id if id == self.id.0 => self.create_target(name).await?,
            id => {
                self.ask(id, &Request::CreateDeadLetterTopic(name.to_owned()))
                    .await?;
            }
        }
        self.find_target(name)
    }

    /// Runs on the controller.
    pub(crate) async fn create_target(self: &Arc<Self>, name: &str) -> Result<(), Obstacle> {
        let new = NewTopic {
            name: name.to_owned(),
            partitions: self.config.num_partitions,
            configs: [(OPT_IN, "true"), ("message.timestamp.type", "CreateTime")]
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .into(),
        };
        self.create_topic(new, false)
            .await
            .map(drop)
            .map_err(failed)
    }

    /// Returns once the batch is durable. After an error it may have been appended.
    pub(super) async fn send_letters(
        &self,
        topic: &HostedTopic,
        source_partition: i32,
        batch: &Bytes,
    ) -> Result<(), Obstacle> {
        let index = source_partition.cast_unsigned() as usize % topic.partitions.len();
        let (leader, _) = self.routing().leader(&topic.partitions[index]);
        if leader.0 == self.id.0 {
            return self.append_letters(&topic.name, index, batch.clone()).await;
        }
        let request = Request::AppendDeadLetters {
            topic: topic.name.to_string(),
            partition: index,
            batch: STANDARD.encode(batch),
        };
        self.ask(leader.0, &request).await
    }

    async fn ask(&self, broker: i32, request: &Request) -> Result<(), Obstacle> {
        let link = self
            .cluster_link()
            .ok_or_else(|| failed("this broker has not joined yet"))?;
        match link.call(BrokerId(broker), request, TIMEOUT).await {
            Ok(Response::DeadLetters(outcome)) => outcome,
            Ok(_) => Err(failed(format_args!(
                "the response of broker {broker} is malformed"
            ))),
            Err(error) => Err(failed(format_args!("broker {broker}: {error}"))),
        }
    }

    /// Serves [`Request::AppendDeadLetters`].
    pub(crate) async fn receive_letters(
        &self,
        topic: &str,
        index: usize,
        batch: &str,
    ) -> Result<(), Obstacle> {
        let batch = STANDARD.decode(batch).map_err(failed)?;
        self.append_letters(topic, index, batch.into()).await
    }

    async fn append_letters(
        &self,
        topic: &str,
        index: usize,
        batch: Bytes,
    ) -> Result<(), Obstacle> {
        let topic = self.find_target(topic)?;
        let partition = topic.partitions.get(index).ok_or(Obstacle::Missing)?;
        let batch = validate::single_batch(Some(&batch), 0).map_err(failed)?;
        let now_ms = self.env.clock.wall_ms();
        let valid = match topic.compression {
            None => validate::batch(batch, &topic.rules, now_ms),
            codec => {
                partition
                    .validate_on_thread(&batch, &topic.rules, codec, now_ms)
                    .await
            }
        };
        let valid = valid.map_err(|error| match error {
            ValidateError::InvalidRecords(_) => {
                failed("it is compacted, and a dead letter has no key")
            }
            other => failed(other),
        })?;
        let ticket = partition.append(&valid.batch, RequestMemory::default());
        let outcome = self.env.within(TIMEOUT, ticket.outcome()).await;
        outcome
            .ok_or_else(|| failed("the write timed out"))?
            .map(drop)
            .map_err(failed)
    }
}
