//! Imports batches into mirror topics: read-only copies of another cluster's topics, with the same
//! offsets. `fencepost mirror` sends them as Produce requests with a reserved `acks` value (see
//! `protocol::import`). Tagged fields advance the log start offset, or abort the imported
//! transactions that are still open.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::produce_response::{PartitionProduceResponse, TopicProduceResponse};
use kafka_protocol::messages::{ProduceRequest, ProduceResponse};
use store_adapter::batch::{Batch, BatchError, BatchHeader};
use store_adapter::ids::ProducerId;
use tokio::sync::oneshot;

use super::shared::config_resource::Rejection;
use super::shared::mirror;
use super::{error_code, text};
use crate::broker::{Broker, HostedTopic};
use crate::partition::{AppendError, ImportError};
use crate::protocol::admitted::RequestMemory;
use crate::protocol::api::{AnyResponse, CloseReason, RequestContext, Staged};
use crate::protocol::import::{ABORT_TAG, ACKS, COMMIT_TAG, LOG_START_TAG, SOURCE_CONFIG, VERSION};

pub(super) fn is_import(context: &RequestContext, request: &ProduceRequest) -> bool {
    request.acks == ACKS && context.version == VERSION
}

/// Completes the import before the connection reads its next request, so imports stay in order.
pub(super) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: ProduceRequest,
) -> Staged<AnyResponse> {
    let import = Import {
        authorization: mirror::authorize(broker, context),
        broker: Arc::clone(broker),
        request_memory: context.admitted.clone(),
    };
    let (done, response) = oneshot::channel();
    let task = async move {
        let topics = join_all(request.topic_data.iter().map(|topic| import.topic(topic))).await;
        let response = ProduceResponse::default().with_responses(topics);
        done.send(Box::new(response)).unwrap_or_default();
    };
    // A separate task, so that a log trim cannot be canceled halfway.
    drop(broker.env().runtime.spawn("import", Box::pin(task)));
    match response.await {
        Ok(response) => Staged::Now(AnyResponse::Produce(response)),
        Err(_) => Staged::Close(CloseReason::Internal),
    }
}

struct Import {
    broker: Arc<Broker>,
    authorization: Result<(), Rejection>,
    request_memory: RequestMemory,
}

impl Import {
    async fn topic(&self, topic: &TopicProduceData) -> TopicProduceResponse {
        let hosted_topic = self.broker.topic_by_id(topic.topic_id);
        let import_partition = async |data: &PartitionProduceData| {
            let response = self.partition(hosted_topic.as_deref(), data).await;
            let response = response.unwrap_or_else(|rejection| {
                PartitionProduceResponse::default()
                    .with_error_code(rejection.code.code())
                    .with_error_message(Some(text(&rejection.message)))
                    .with_base_offset(-1)
            });
            response.with_index(data.index)
        };
        TopicProduceResponse::default()
            .with_topic_id(topic.topic_id)
            .with_partition_responses(
                join_all(topic.partition_data.iter().map(import_partition)).await,
            )
    }

    async fn partition(
        &self,
        topic: Option<&HostedTopic>,
        data: &PartitionProduceData,
    ) -> Result<PartitionProduceResponse, Rejection> {
        self.authorization.clone()?;
        let unknown = |code| Rejection::new(code, "no such topic or partition");
        let topic = topic.ok_or_else(|| unknown(ResponseError::UnknownTopicId))?;
        let partition = topic.partition(data.index);
        let partition = partition.ok_or_else(|| unknown(ResponseError::UnknownTopicOrPartition))?;
        let partition = partition.map_err(failed)?;
        // A broker that has lost contact with its cluster may have been replaced.
        if !self.broker.is_current() {
            return Err(failed(AppendError::NotLeader));
        }
        let tags = &data.unknown_tagged_fields;
        let mut response = PartitionProduceResponse::default();
        // The abort follows promotion, which makes a mirror writable but keeps `SOURCE_CONFIG`.
        if tags.contains_key(&ABORT_TAG) && topic.configs.contains_key(SOURCE_CONFIG) {
            partition.abort_imported().await.map_err(failed)?;
        } else if let Some(ids) = tags.get(&COMMIT_TAG)
            && topic.configs.contains_key(SOURCE_CONFIG)
        {
            let chosen = |id: ProducerId| ids.as_chunks().0.contains(&id.0.to_be_bytes());
            partition.end_imported(true, chosen).await.map_err(failed)?;
        } else if topic.is_mirror {
            let batches = batches(data.records.clone().unwrap_or_default())
                .map_err(|error| Rejection::new(ResponseError::InvalidRecord, error.to_string()))?;
            let imported = partition.import(&batches, &self.request_memory).await;
            imported.map_err(|error| match error {
                ImportError::Append(error) => failed(error),
                ImportError::NotAtEnd(_) => {
                    Rejection::new(ResponseError::OffsetOutOfRange, error.to_string())
                }
            })?;
            if let Some(start) = tags.get(&LOG_START_TAG).and_then(|tag| tag.first_chunk()) {
                let end = partition.visible().high_watermark;
                let trimmed = partition.delete_records(i64::from_be_bytes(*start).clamp(0, end));
                trimmed.await.map_err(|error| {
                    Rejection::new(error_code::delete_records(&error), error.to_string())
                })?;
            }
            if batches.is_empty() {
                response.log_append_time_ms = partition.last_append_ms().await.map_err(failed)?;
            }
        } else {
            let reason = "the topic is not a mirror, or has been promoted";
            return Err(Rejection::new(ResponseError::PolicyViolation, reason));
        }
        let offsets = partition.visible();
        Ok(response
            .with_base_offset(offsets.high_watermark)
            .with_log_start_offset(offsets.log_start))
    }
}

#[allow(clippy::needless_pass_by_value, reason = "maps errors")]
fn failed(error: AppendError) -> Rejection {
    Rejection::new(error_code::append(&error, VERSION), error.to_string())
}

fn batches(mut records: Bytes) -> Result<Vec<Batch>, BatchError> {
    let mut batches = Vec::new();
    while !records.is_empty() {
        let len = BatchHeader::read(&records)?.total_len();
        let len = len.unwrap_or(0).min(records.len());
        batches.push(Batch::parse(records.split_to(len))?);
    }
    Ok(batches)
}
