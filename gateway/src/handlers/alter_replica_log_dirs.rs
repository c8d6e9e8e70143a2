//! AlterReplicaLogDirs (key 34), versions 1 and 2.
//!
//! A broker has one directory, so nothing moves. `kafka-reassign-partitions` names it in the
//! rollback files that it prints, and repeats the request until the broker has the replica.

use std::collections::BTreeMap;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse};
use kafka_protocol::protocol::StrBytes;

use super::list_partition_reassignments::describe;
use crate::broker::{Broker, Routing};
use crate::protocol::api::{AnyResponse, Staged};

#[allow(clippy::default_trait_access, reason = "the types have long paths")]
pub(crate) fn handle(broker: &Broker, request: &AlterReplicaLogDirsRequest) -> Staged<AnyResponse> {
    let routing = broker.routing();
    // As in Kafka, the last directory that is named for a partition counts.
    let mut wanted = BTreeMap::<_, BTreeMap<_, _>>::new();
    for dir in &request.dirs {
        for topic in &dir.topics {
            let partitions = topic.partitions.iter().map(|it| (*it, &dir.path));
            wanted.entry(&topic.name).or_default().extend(partitions);
        }
    }
    let mut response = AlterReplicaLogDirsResponse::default();
    for (name, partitions) in wanted {
        let topic = response.results.push_mut(Default::default());
        topic.topic_name = name.clone();
        for (index, path) in partitions {
            let result = topic.partitions.push_mut(Default::default());
            result.partition_index = index;
            let outcome = if path.as_str() == broker.config().log_dir {
                find_replica(broker, &routing, name, index)
            } else {
                Err(ResponseError::LogDirNotFound)
            };
            result.error_code = outcome.err().map_or(0, |it| it.code());
        }
    }
    Staged::Now(AnyResponse::AlterReplicaLogDirs(Box::new(response)))
}

/// The target of a move has its replica at once, as in Kafka.
fn find_replica(
    broker: &Broker,
    routing: &Routing<'_>,
    topic: &StrBytes,
    index: i32,
) -> Result<(), ResponseError> {
    let topic = broker.topic_by_name(topic);
    let partition = topic.as_ref().and_then(|it| it.any_partition(index));
    let partition = partition.ok_or(ResponseError::UnknownTopicOrPartition)?;
    let log = partition.id();
    let moving = (broker.node()).and_then(|it| describe(&it.view(), routing, log));
    let replicas = match moving {
        Some(moving) => moving.replicas,
        None => routing.replicas(log, routing.leader(partition).0),
    };
    let is_here = replicas.iter().any(|it| it.0 == broker.id().0);
    is_here
        .then_some(())
        .ok_or(ResponseError::ReplicaNotAvailable)
}
