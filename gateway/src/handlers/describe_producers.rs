//! DescribeProducers (key 61), version 0: the producer state of each requested partition.
//!
//! Kafka's tools may query any replica, so a broker that is not the leader queries the leader.
//!
//! Difference from Kafka: a duplicate partition gets only one result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coordinator::machine::producer::ProducerEntry;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_producers_request::TopicRequest;
use kafka_protocol::messages::describe_producers_response::{
    PartitionResponse, ProducerState, TopicResponse,
};
use kafka_protocol::messages::{
    DescribeProducersRequest, DescribeProducersResponse, ProducerId, TopicName,
};
use kafka_protocol::protocol::StrBytes;

use super::{build_within_budget, stage_within_budget, text};
use crate::broker::Broker;
use crate::broker::link::PeerLink;
use crate::broker::link::message::{Producer, Request, Response};
use crate::handlers::error_code;
use crate::handlers::shared::offsets_topic;
use crate::protocol::api::{AnyResponse, RequestContext, Staged};

pub(crate) fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: DescribeProducersRequest,
) -> Staged<AnyResponse> {
    let mut topics = request.topics;
    let mut seen = BTreeSet::new();
    for topic in &mut topics {
        let name = &topic.name;
        topic
            .partition_indexes
            .retain(|index| seen.insert((name.clone(), *index)));
    }
    // Without a link to other brokers, only local state is used. On both paths, a large response
    // waits for space in the broker's response memory budget.
    let Some(link) = broker.cluster_link().cloned() else {
        return stage_within_budget(broker, context, move |broker| {
            response(broker, &topics, &RemoteProducers::new())
        });
    };
    let (broker, version) = (broker.clone(), context.version);
    Staged::Later(Box::pin(async move {
        let remote = query_leaders(&broker, &link, &topics).await;
        build_within_budget(&broker, version, |broker| {
            response(broker, &topics, &remote)
        })
        .await
    }))
}

/// The producers of partitions that other brokers lead.
type RemoteProducers = BTreeMap<(String, i32), Vec<Producer>>;

async fn query_leaders(
    broker: &Broker,
    link: &PeerLink,
    topics: &[TopicRequest],
) -> RemoteProducers {
    let (assignment, mut remote_partitions) = (link.node().view().assignment.clone(), Vec::new());
    for topic in topics {
        let leader = |index: i32| assignment.leader(&topic.name, index.try_into().ok()?);
        let indexes = topic.partition_indexes.iter().copied();
        let indexes = indexes.filter(|n| leader(*n).is_some_and(|it| it.broker != broker.id()));
        remote_partitions.extend(indexes.map(|index| (topic.name.to_string(), index)));
    }
    let mut remote = RemoteProducers::new();
    if !remote_partitions.is_empty() {
        for (_, response) in link
            .call_all(&Request::Producers(remote_partitions.clone()))
            .await
        {
            if let Ok(Response::Producers(found)) = response {
                let found = remote_partitions.iter().cloned().zip(found);
                remote.extend(found.filter_map(|(key, found)| Some((key, found?))));
            }
        }
    }
    remote
}

/// Responds to another broker's [`query_leaders`].
pub(super) fn serve(broker: &Broker, partitions: &[(String, i32)]) -> Response {
    let local_producers =
        |(topic, index): &(String, i32)| producers(broker, &text(topic).into(), *index).ok();
    Response::Producers(partitions.iter().map(local_producers).collect())
}

fn response(broker: &Broker, topics: &[TopicRequest], remote: &RemoteProducers) -> AnyResponse {
    let topics = topics.iter().map(|topic| {
        let partitions = topic.partition_indexes.iter().map(|&index| {
            let remote = || remote.get(&(topic.name.to_string(), index)).cloned();
            let found = producers(broker, &topic.name, index);
            partition(index, found.or_else(|error| remote().ok_or(error)))
        });
        TopicResponse::default()
            .with_name(topic.name.clone())
            .with_partitions(partitions.collect())
    });
    let response = DescribeProducersResponse::default().with_topics(topics.collect());
    AnyResponse::DescribeProducers(Box::new(response.into()))
}

fn partition(index: i32, producers: Result<Vec<Producer>, ResponseError>) -> PartitionResponse {
    let mut result = PartitionResponse::default();
    result.partition_index = index;
    result.error_message = None;
    let state = |producer: Producer| {
        ProducerState::default()
            .with_producer_id(ProducerId(producer.id))
            .with_producer_epoch(producer.epoch.into())
            .with_last_sequence(producer.last_sequence)
            .with_last_timestamp(producer.last_timestamp)
            .with_coordinator_epoch(producer.coordinator_epoch)
            .with_current_txn_start_offset(producer.txn_first_offset.unwrap_or(-1))
    };
    match producers {
        Ok(producers) => result.active_producers = producers.into_iter().map(state).collect(),
        Err(code) => {
            result.error_code = code.code();
            let reason = "The partition is not available on this broker.";
            result.error_message = Some(StrBytes::from_static_str(reason));
        }
    }
    result
}

fn producers(
    broker: &Broker,
    topic: &TopicName,
    index: i32,
) -> Result<Vec<Producer>, ResponseError> {
    if broker.is_offsets_topic(topic) {
        return offsets_topic::slot(broker, index).map(|_| Vec::new());
    }
    if !broker.valid_topic_name(topic) {
        return Err(ResponseError::InvalidTopicException);
    }
    let hosted_topic = broker.find_topic(topic).map_err(error_code::no_topic)?;
    let partition = hosted_topic
        .partition(index)
        .ok_or(ResponseError::UnknownTopicOrPartition)?
        .map_err(|error| error_code::unavailable_partition(&error))?;
    let to_producer = |(id, entry): (store_adapter::ids::ProducerId, &ProducerEntry)| Producer {
        id: id.0,
        epoch: entry.epoch.0,
        last_sequence: entry.window.last_seq().map_or(-1, |sequence| sequence.0),
        last_timestamp: entry.last_timestamp,
        coordinator_epoch: entry.coordinator_epoch,
        txn_first_offset: entry.current_txn_first_offset,
    };
    let (_, states) =
        partition.with_producers(|producers| producers.producers().map(to_producer).collect());
    Ok(states)
}
