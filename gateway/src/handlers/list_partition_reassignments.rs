//! ListPartitionReassignments (key 46), version 0.
//!
//! The new leader is always among the adding replicas, even if it is a nominal replica already:
//! `kafka-reassign-partitions --cancel` skips a reassignment that adds and removes nothing.

use std::collections::{BTreeMap, BTreeSet};

use coordinator::service::cluster::ClusterView;
use kafka_protocol::messages::list_partition_reassignments_response::{
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use kafka_protocol::messages::{
    BrokerId, ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse,
};
use store_adapter::ids::LogId;

use super::text;
use crate::broker::{Broker, Routing};
use crate::protocol::api::{AnyResponse, Staged};

pub(crate) fn handle(
    broker: &Broker,
    request: &ListPartitionReassignmentsRequest,
) -> Staged<AnyResponse> {
    let mut response = ListPartitionReassignmentsResponse::default().with_error_message(None);
    if let Some(node) = broker.node() {
        let (view, routing) = (node.view(), broker.routing());
        let targets: BTreeSet<_> = view.topics.moves().map(|it| Some(it.1.shard)).collect();
        let logs = view.topics.locations().filter(|(log, it)| {
            it.moving.is_some() || targets.contains(&view.topics.shard_of(*log))
        });
        let mut logs: BTreeSet<_> = logs.map(|it| it.0).collect();
        if let Some(wanted) = &request.topics {
            let wanted = wanted
                .iter()
                .filter_map(|it| Some((view.topics.get(&it.name)?.id, &it.partition_indexes)));
            let wanted = wanted.flat_map(|(topic, all)| {
                all.iter().map(move |it| LogId {
                    topic,
                    partition: it.cast_unsigned(),
                })
            });
            logs = wanted.filter_map(|it| logs.take(&it)).collect();
        }
        let mut topics = BTreeMap::<_, Vec<_>>::new();
        for (topic, it) in logs.iter().filter_map(|it| {
            view.topics
                .by_id(it.topic)
                .zip(describe(&view, &routing, *it))
        }) {
            topics.entry(&topic.name).or_default().push(it);
        }
        response.topics.extend(topics.into_iter().map(|(name, it)| {
            OngoingTopicReassignment::default()
                .with_name(text(name).into())
                .with_partitions(it)
        }));
    }
    Staged::Now(AnyResponse::ListPartitionReassignments(Box::new(response)))
}

/// A partition that is copied stays in the list until its new shard has reached its broker.
pub(super) fn describe(
    view: &ClusterView,
    routing: &Routing<'_>,
    log: LogId,
) -> Option<OngoingPartitionReassignment> {
    let (location, leader) = (view.topics.location(log), view.leader(log)?.broker);
    let (to, named) = match &location.moving {
        Some(moving) => (moving.broker, &moving.replicas),
        None => (
            location.pin().filter(|it| *it != leader)?,
            &location.replicas,
        ),
    };
    let mut target: Vec<_> = named.iter().map(|it| BrokerId(it.0)).collect();
    if target.is_empty() {
        target = routing.replicas(log, BrokerId(to.0));
    }
    let current = routing.replicas(log, BrokerId(leader.0));
    let adding = target
        .iter()
        .filter(|it| it.0 == to.0 || !current.contains(it));
    let removing: Vec<_> = current
        .iter()
        .copied()
        .filter(|it| !target.contains(it))
        .collect();
    Some(
        OngoingPartitionReassignment::default()
            .with_partition_index(log.partition.cast_signed())
            .with_adding_replicas(adding.copied().collect())
            .with_replicas([&target[..], &removing].concat())
            .with_removing_replicas(removing),
    )
}
