//! DeleteRecords (key 21), versions 0 to 2: durably advances a partition's log start offset.
//!
//! Offset -1 means the high watermark. Disk space is reclaimed later, and producer state is kept
//! (KIP-360). If the new offset is not durable within the request's timeout, the partition gets
//! `REQUEST_TIMED_OUT (7)` and the deletion continues. Compact-only topics and mirror topics get
//! `POLICY_VIOLATION (44)`.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsTopicResult,
};
use kafka_protocol::messages::{DeleteRecordsRequest, DeleteRecordsResponse, TopicName};
use store_adapter::runtime::BoxFuture;
use tokio::sync::mpsc;

use crate::broker::Broker;
use crate::handlers::error_code;
use crate::handlers::shared::offsets_topic;
use crate::protocol::api::{AnyResponse, RequestContext, Staged};

/// The minimum timeout. Kafka does not fsync here, so its clients may send a timeout of 0.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// The offset that means the high watermark.
const HIGH_WATERMARK: i64 = -1;

/// The new log start offset, or an error code.
type Outcome = Result<i64, ResponseError>;

pub(crate) fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    mut request: DeleteRecordsRequest,
) -> Staged<AnyResponse> {
    for topic in &mut request.topics {
        resolve_high_watermarks(broker, topic);
    }
    let timeout = u64::try_from(request.timeout_ms).map_or(TIMEOUT_MIN, Duration::from_millis);
    let timeout = broker.env().clock.sleep(timeout.max(TIMEOUT_MIN));
    let topics = Arc::new(request.topics);
    let outcomes = spawn_deletions(broker, Arc::clone(&topics));
    Staged::Later(Box::pin(build_response(topics, outcomes, timeout)))
}

/// Resolves -1 to the current high watermark, so that a deletion that continues after the response
/// cannot remove newer records.
fn resolve_high_watermarks(broker: &Broker, topic: &mut DeleteRecordsTopic) {
    let Ok(hosted_topic) = broker.find_topic(&topic.name) else {
        return;
    };
    let all = topic.partitions.iter_mut();
    for requested in all.filter(|requested| requested.offset == HIGH_WATERMARK) {
        if let Some(Ok(partition)) = hosted_topic.partition(requested.partition_index) {
            requested.offset = partition.visible().high_watermark;
        }
    }
}

/// Spawns a task that trims the partitions, and continues after a timeout.
fn spawn_deletions(
    broker: &Arc<Broker>,
    topics: Arc<Vec<DeleteRecordsTopic>>,
) -> mpsc::UnboundedReceiver<Outcome> {
    let (done, outcomes) = mpsc::unbounded_channel();
    let task_broker = Arc::clone(broker);
    let task = Box::pin(async move {
        let all = topics.iter().flat_map(|topic| {
            topic
                .partitions
                .iter()
                .map(|it| (topic.name.clone(), it.clone()))
        });
        let (all, broker) = (all.collect::<Vec<_>>(), &task_broker);
        let trims = all.into_iter().map(|(topic, requested)| async move {
            trim_partition(broker, &topic, &requested).await
        });
        let mut outcomes = broker.concurrently(trims);
        while let Some(outcome) = outcomes.next().await {
            // The request may have timed out.
            done.send(outcome).unwrap_or_default();
        }
    });
    drop(broker.env().runtime.spawn("delete-records", task));
    outcomes
}

async fn build_response(
    topics: Arc<Vec<DeleteRecordsTopic>>,
    mut outcomes: mpsc::UnboundedReceiver<Outcome>,
    mut timeout: BoxFuture<'static, ()>,
) -> AnyResponse {
    let mut response = DeleteRecordsResponse::default();
    let mut timed_out = false;
    for topic in topics.iter() {
        let mut topic_result = DeleteRecordsTopicResult::default();
        topic_result.name = topic.name.clone();
        for requested in &topic.partitions {
            let outcome = if timed_out {
                outcomes.try_recv().ok()
            } else {
                tokio::select! {
                    biased;
                    outcome = outcomes.recv() => outcome,
                    () = &mut timeout => None,
                }
            };
            timed_out |= outcome.is_none();
            let mut result = DeleteRecordsPartitionResult::default();
            result.partition_index = requested.partition_index;
            match outcome.unwrap_or(Err(ResponseError::RequestTimedOut)) {
                Ok(log_start) => result.low_watermark = log_start,
                Err(code) => {
                    result.error_code = code.code();
                    result.low_watermark = -1;
                }
            }
            topic_result.partitions.push(result);
        }
        response.topics.push(topic_result);
    }
    AnyResponse::DeleteRecords(Box::new(response))
}

async fn trim_partition(
    broker: &Broker,
    topic: &TopicName,
    requested: &DeleteRecordsPartition,
) -> Outcome {
    let hosted_topic = offsets_topic::to_change(broker, topic)?;
    let partition = hosted_topic
        .partition(requested.partition_index)
        .ok_or(ResponseError::UnknownTopicOrPartition)?
        .map_err(|error| error_code::unavailable_partition(&error))?;
    // A compact-only topic must keep the newest record of each key, and a mirror is a read-only
    // copy of another cluster's topic.
    if (hosted_topic.rules.compact && !hosted_topic.rules.delete) || hosted_topic.is_mirror {
        return Err(ResponseError::PolicyViolation);
    }
    let trimmed = partition.delete_records(requested.offset).await;
    trimmed.map_err(|error| error_code::delete_records(&error))
}
