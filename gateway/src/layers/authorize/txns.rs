//! ACL checks for the transaction APIs. A denial fails the request or the denied ID. Describe and
//! list responses are also edited (`amend!`) to omit what the client may not describe.

use coordinator::machine::acl::Operation::{ClusterAction, Describe, IdempotentWrite, Write};
use coordinator::machine::acl::Resource::{Topic, TransactionalId};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages as kp;

use super::ruling::{Check, Ruling, take_denied};
use crate::protocol::api::ADD_PARTITIONS_BATCHED_FROM;

pub(super) fn init(
    c: &Check<'_>,
    request: &kp::InitProducerIdRequest,
) -> Result<Ruling, ResponseError> {
    match &request.transactional_id {
        Some(id) => c.need(Write, TransactionalId, id)?,
        None if c.access.can_write_some_topic() => {}
        None => c.need_on_cluster(IdempotentWrite)?,
    }
    Ok(Ruling::Pass)
}

/// Nothing is added if any topic is denied.
pub(super) fn add_partitions(
    c: &Check<'_>,
    request: &mut kp::AddPartitionsToTxnRequest,
) -> Result<Ruling, ResponseError> {
    if c.version >= ADD_PARTITIONS_BATCHED_FROM {
        return c.need_on_cluster(ClusterAction).map(|()| Ruling::Pass);
    }
    let id = &request.v3_and_below_transactional_id;
    c.need(Write, TransactionalId, id)?;
    let topics = &mut request.v3_and_below_topics;
    let denied = take_denied(topics, |it| c.need(Write, Topic, &it.name));
    if denied.is_empty() {
        return Ok(Ruling::Pass);
    }
    let skipped = ResponseError::OperationNotAttempted.code();
    let all = topics.drain(..).map(|it| (it, skipped)).chain(denied);
    Ok(respond!(AddPartitionsToTxn, |body| for (it, code) in all {
        let topic = (body.results_by_topic_v3_and_below).push_mut(Default::default());
        topic.name = it.name;
        for index in it.partitions {
            let result = topic.results_by_partition.push_mut(Default::default());
            (result.partition_index, result.partition_error_code) = (index, code);
        }
    }))
}

pub(super) fn describe(c: &Check<'_>, request: &mut kp::DescribeTransactionsRequest) -> Ruling {
    // Denied IDs are removed from the request, and become error entries of the response.
    let ruling = authorize_each!(
        request.transactional_ids,
        |id| c.need(Describe, TransactionalId, id),
        DescribeTransactions.transaction_states,
        |result, code| (result.transactional_id, result.error_code) = (id, code)
    );
    let access = c.access.clone();
    ruling.amend_first(amend!(DescribeTransactions, |body| {
        for state in &mut body.transaction_states {
            (state.topics).retain(|it| access.allows(Describe, Topic, &it.topic));
        }
    }))
}

pub(super) fn list(c: &Check<'_>) -> Ruling {
    let access = c.access.clone();
    Ruling::Amend(amend!(ListTransactions, |body| {
        let states = &mut body.transaction_states;
        states.retain(|it| access.allows(Describe, TransactionalId, &it.transactional_id));
    }))
}
