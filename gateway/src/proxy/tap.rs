//! Shows writing requests to the [`Tap`] of a drill, and carries out its decisions.

use std::sync::Arc;

use anyhow::{Result, bail};
use bytes::Bytes;
use gateway_client::CLIENT_ID;
use gateway_client::tap::{ABORT, Decision, Tap, Write};
use gateway_client::topics::PartitionId;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::produce_response::{PartitionProduceResponse, TopicProduceResponse};
use kafka_protocol::messages::{ApiKey, ProduceResponse};
use tokio_util::sync::CancellationToken;

use super::frames::LENGTH_LEN;
use super::request::{Action, Request};
use super::rewrite::{edit, replace_body};
use crate::protocol::api::{AnyRequest as Api, AnyResponse};
use crate::protocol::facts::TopicNames;
use crate::protocol::wire::codec::decode_response;
use crate::protocol::wire::header::{self, Peek};

/// No client retries it. Java's would split a batch after MESSAGE_TOO_LARGE.
const FAILURE: ResponseError = ResponseError::InvalidRecord;

/// The tap on one connection.
pub(super) struct Tapped {
    tap: Arc<dyn Tap>,
    lifetime: CancellationToken,
}

fn as_write(request: &Api, names: &dyn TopicNames) -> Option<Write> {
    let transactional_id = request.transactional_id().filter(|it| !it.is_empty());
    let mut offsets = Vec::new();
    let targets = match request {
        Api::Produce(it) => (it.topic_data.iter())
            .map(|it| {
                names
                    .topic_name(it.topic_id)
                    .as_ref()
                    .unwrap_or(&it.name)
                    .to_string()
            })
            .collect(),
        Api::OffsetCommit(it) => {
            for topic in &it.topics {
                let name = names
                    .topic_name(topic.topic_id)
                    .unwrap_or_else(|| topic.name.0.clone());
                let partitions = topic.partitions.iter();
                offsets.extend(partitions.map(|it| {
                    (
                        PartitionId::new(&name, it.partition_index),
                        it.committed_offset,
                    )
                }));
            }
            vec![it.group_id.to_string()]
        }
        Api::TxnOffsetCommit(it) => vec![it.group_id.to_string()],
        Api::EndTxn(it) if !it.committed => vec![ABORT.to_owned()],
        Api::InitProducerId(_)
        | Api::AddPartitionsToTxn(_)
        | Api::AddOffsetsToTxn(_)
        | Api::EndTxn(_)
            if transactional_id.is_some() =>
        {
            Vec::new()
        }
        _ => return None,
    };
    Some(Write {
        api: request.key().try_into().ok()?,
        transactional_id: transactional_id.map(|it| it.to_string()),
        targets,
        offsets,
    })
}

impl Tapped {
    pub(super) fn new(tap: &Arc<dyn Tap>) -> Self {
        Self {
            tap: Arc::clone(tap),
            lifetime: tap.lifetime(),
        }
    }

    pub(super) async fn on_request(
        &self,
        request: Request,
        names: &(dyn TopicNames + Sync),
    ) -> Result<Request> {
        let is_shown =
            request.action == Action::Relay && request.client_id.as_deref() != Some(CLIENT_ID);
        let body = request.body.as_ref().filter(|_| is_shown);
        let Some(write) = body.and_then(|it| as_write(it, names)) else {
            return Ok(request);
        };
        if self.lifetime.is_cancelled() {
            return Ok(request.with(Action::Close));
        }
        match self.tap.on_request(&write) {
            Decision::Relay => Ok(request),
            Decision::Delay(time) => Ok(request.with(Action::Delay(time))),
            Decision::Watch => {
                if !request.has_response {
                    self.tap.on_response(true);
                }
                Ok(request.with(Action::Watch))
            }
            Decision::Hold => {
                self.lifetime.cancelled().await;
                Ok(request.with(Action::Close))
            }
            Decision::Fail(topic) => remove_batch(request, topic),
        }
    }

    /// Returns whether the response was withheld, until the application ended.
    pub(super) async fn on_response(&self, request: Peek, frame: &Bytes) -> Result<bool> {
        macro_rules! decode {
            ($($api:ident),*) => {
                match ApiKey::try_from(request.key) {
                    $(Ok(ApiKey::$api) => {
                        let (body, _) = decode_response(request.key, request.version, frame)?;
                        AnyResponse::$api(Box::new(body))
                    })*
                    _ => bail!("the request does not write"),
                }
            };
        }
        let mut is_applied = true;
        decode!(
            Produce,
            OffsetCommit,
            InitProducerId,
            AddPartitionsToTxn,
            AddOffsetsToTxn,
            TxnOffsetCommit,
            EndTxn
        )
        .for_each_error_code(&mut |code| is_applied &= code == 0);
        let is_withheld = self.tap.on_response(is_applied);
        if is_withheld {
            self.lifetime.cancelled().await;
        }
        Ok(is_withheld)
    }
}

/// A broker rejects one batch, not a request. An application that checks only some of its sends
/// would notice if all failed.
fn remove_batch(mut request: Request, topic: usize) -> Result<Request> {
    let Some(Api::Produce(mut rest)) = request.body.clone() else {
        bail!("the request has no batches");
    };
    let topic = &mut rest.topic_data[topic];
    let removed = topic
        .partition_data
        .drain(..topic.partition_data.len().min(1))
        .map(|it| {
            PartitionProduceResponse::default()
                .with_index(it.index)
                .with_base_offset(-1)
                .with_error_code(FAILURE.code())
        });
    let failed = TopicProduceResponse::default()
        .with_partition_responses(removed.collect())
        .with_name(topic.name.clone())
        .with_topic_id(topic.topic_id);
    rest.topic_data.retain(|it| !it.partition_data.is_empty());
    if rest.topic_data.is_empty() || !request.has_response {
        return request.reject(FAILURE);
    }
    let (_, body) = header::decode(&request.frame.slice(LENGTH_LEN..))?;
    let head = &request.frame[..request.frame.len() - body.len()];
    request.frame = replace_body(head, &*rest, request.head.version)?;
    Ok(request.with(Action::AddFailure(Box::new(failed))))
}

/// Adds the result of the batch that [`remove_batch`] removed.
pub(super) fn add_failure(
    request: Peek,
    frame: Bytes,
    failed: TopicProduceResponse,
) -> Result<Bytes> {
    edit(request, frame, |response: &mut ProduceResponse| {
        let mut topics = response.responses.iter_mut();
        match topics.find(|it| it.name == failed.name && it.topic_id == failed.topic_id) {
            Some(topic) => topic.partition_responses.extend(failed.partition_responses),
            None => response.responses.push(failed),
        }
        Ok(true)
    })
}
