//! AlterPartitionReassignments (key 45), versions 0 and 1.
//!
//! The first replica names the broker. The others are only reported. From v1, a request can forbid
//! a list whose length is not the reported replication factor.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use coordinator::service::cluster::moves::{MoveError, Order};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::alter_partition_reassignments_request::ReassignablePartition;
use kafka_protocol::messages::alter_partition_reassignments_response::{
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, TopicName,
};
use kafka_protocol::protocol::StrBytes;
use store_adapter::ids::{BrokerId, LogId};

use crate::broker::Broker;
use crate::protocol::api::{AnyResponse, Staged};

/// How long a response waits for cancelled moves to end, so that the next request can start others.
const CANCEL_WAIT: Duration = Duration::from_secs(5);

type Rejection = (ResponseError, String);

struct Wanted {
    log: LogId,
    /// Empty for a cancellation.
    replicas: Vec<BrokerId>,
    /// The first replica is the leader already.
    stays: bool,
}

pub(crate) fn handle(
    broker: &Arc<Broker>,
    request: AlterPartitionReassignmentsRequest,
) -> Staged<AnyResponse> {
    let broker = Arc::clone(broker);
    Staged::Later(Box::pin(async move {
        let (may_resize, mut checked) = (request.allow_replication_factor_change, Vec::new());
        for topic in &request.topics {
            checked.extend(
                topic
                    .partitions
                    .iter()
                    .map(|it| check(&broker, &topic.name, it, may_resize)),
            );
        }
        let errors = reassign(
            &broker,
            checked.iter().flatten().map(|it| (it.log, it)).collect(),
        )
        .await;
        let mut rejections = checked
            .into_iter()
            .map(|it| it.map_or_else(Some, |it| errors.get(&it.log).map(rejection)));
        let mut response = AlterPartitionReassignmentsResponse::default();
        (
            response.allow_replication_factor_change,
            response.error_message,
        ) = (may_resize, None);
        for topic in request.topics {
            let results =
                topic
                    .partitions
                    .iter()
                    .zip(&mut rejections)
                    .map(|(partition, rejection)| {
                        let (code, reason) = rejection.unzip();
                        ReassignablePartitionResponse::default()
                            .with_partition_index(partition.partition_index)
                            .with_error_code(code.map_or(0, |it| it.code()))
                            .with_error_message(reason.map(StrBytes::from_string))
                    });
            response.responses.push(
                ReassignableTopicResponse::default()
                    .with_partitions(results.collect())
                    .with_name(topic.name),
            );
        }
        AnyResponse::AlterPartitionReassignments(Box::new(response))
    }))
}

/// As in Kafka, a new target replaces that of a move in progress. That move is cancelled first.
async fn reassign(
    broker: &Broker,
    mut wanted: BTreeMap<LogId, &Wanted>,
) -> BTreeMap<LogId, MoveError> {
    let mut errors = order(broker, &wanted).await;
    wanted.retain(|log, _| errors.get(log) == Some(&MoveError::Moving));
    let cancellations = wanted.keys().map(|&log| Wanted {
        log,
        replicas: Vec::new(),
        stays: false,
    });
    let cancellations: Vec<_> = cancellations.collect();
    order(
        broker,
        &cancellations.iter().map(|it| (it.log, it)).collect(),
    )
    .await;
    errors.retain(|log, _| !wanted.contains_key(log));
    errors.extend(order(broker, &wanted).await);
    errors
}

async fn order(broker: &Broker, wanted: &BTreeMap<LogId, &Wanted>) -> BTreeMap<LogId, MoveError> {
    let cancelled = || {
        wanted
            .values()
            .filter(|it| it.replicas.is_empty())
            .map(|it| it.log)
    };
    let not_moving = || cancelled().map(|it| (it, MoveError::NotMoving));
    let Some(link) = broker.cluster_link().filter(|_| !wanted.is_empty()) else {
        return not_moving().collect();
    };
    let order = Order::Reassign(
        wanted
            .values()
            .map(|it| (it.log, it.replicas.clone()))
            .collect(),
    );
    match broker.order(order).await {
        Ok(plan) => {
            let mut view = link.node().watch_view();
            let ended =
                view.wait_for(|it| cancelled().all(|log| it.topics.location(log).moving.is_none()));
            broker
                .env()
                .within(CANCEL_WAIT, async { drop(ended.await) })
                .await;
            plan.errors.into_iter().collect()
        }
        // During an upgrade, only a reassignment that moves nothing succeeds.
        Err(error @ MoveError::OlderBroker(_)) => {
            let moving = wanted.values().filter(|it| !it.stays);
            moving
                .map(|it| (it.log, error.clone()))
                .chain(not_moving())
                .collect()
        }
        Err(error) => wanted.keys().map(|it| (*it, error.clone())).collect(),
    }
}

fn rejection(error: &MoveError) -> Rejection {
    let code = match error {
        MoveError::UnknownPartition => ResponseError::UnknownTopicOrPartition,
        MoveError::NotMoving => ResponseError::NoReassignmentInProgress,
        MoveError::Moving => ResponseError::ReassignmentInProgress,
        MoveError::UnknownBroker(_) | MoveError::OlderBroker(_) | MoveError::Rejected(_) => {
            ResponseError::InvalidReplicaAssignment
        }
        MoveError::NotController | MoveError::Unavailable(_) => ResponseError::RequestTimedOut,
    };
    (code, error.to_string())
}

fn check(
    broker: &Broker,
    topic: &TopicName,
    reassignment: &ReassignablePartition,
    may_resize: bool,
) -> Result<Wanted, Rejection> {
    let found = broker
        .topic_by_name(topic)
        .and_then(|topic| topic.any_partition(reassignment.partition_index).cloned());
    let partition = found.ok_or_else(|| rejection(&MoveError::UnknownPartition))?;
    let (routing, log) = (broker.routing(), partition.id());
    let (leader, _) = routing.leader(&partition);
    let factor = routing.replicas(log, leader).len();
    match reassignment.replicas.as_deref() {
        Some(ids) if !routing.can_place(ids) => Err((
            ResponseError::InvalidReplicaAssignment,
            routing.placement_error(),
        )),
        Some(ids) if !may_resize && ids.len() != factor => {
            let requested = ids.len();
            let reason = format!("The replication factor is changed from {factor} to {requested}");
            Err((ResponseError::InvalidReplicationFactor, reason))
        }
        ids => Ok(Wanted {
            log,
            replicas: ids.into_iter().flatten().map(|it| BrokerId(it.0)).collect(),
            stays: ids.is_some_and(|it| it.first() == Some(&leader)),
        }),
    }
}
