//! Fetch (key 1), versions 4 to 18.
//!
//! v7 adds fetch sessions, v9 leader epoch fencing, v12 the last fetched epoch and v13 topic IDs.
//! From v16, `NOT_LEADER_OR_FOLLOWER (6)` and `FENCED_LEADER_EPOCH (74)` come with the current
//! leader and its endpoint.
//!
//! A response holds whole batches only. Its first batch may exceed both the partition's and the
//! request's byte limit; later batches stay within them. A long poll waits for the high watermark
//! or last stable offset to advance, and ends early if a topic is deleted. Partitions have no
//! followers, so a fetch with a replica ID gets no records.
//!
//! Difference from Kafka: a negative byte limit is read as 0, where Kafka returns
//! `UNKNOWN_SERVER_ERROR (-1)`.

mod offsets_topic;
mod poll;
mod read;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use coordinator::machine::acl::{Operation, Resource};
use coordinator::service::groups::OFFSETS_TOPIC;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::FetchRequest;
use kafka_protocol::protocol::StrBytes;
use store_adapter::ids::OFFSETS_TOPIC_ID;
use tokio::sync::OwnedSemaphorePermit;
use uuid::Uuid;

use self::poll::{ReadResult, overhead_bytes, poll};
use super::text;
use crate::broker::fetch_session::{
    FetchKey, FetchParams, ResponseSummary, SessionError, SessionRequest,
};
use crate::broker::{Broker, HostedTopic, OwnershipChecks};
use crate::handlers::error_code;
use crate::partition::{Isolation, Partition, ReadError};
use crate::protocol::admitted::RequestMemory;
use crate::protocol::api::{AnyResponse, RequestContext, Staged};
use crate::protocol::read_ahead::ReadAhead;
use crate::protocol::response_budget::ResponseReservation;
use crate::protocol::wire::fetch::{FetchPartitionReply, FetchReply, FetchTopicReply};

/// First version whose responses include the current leader.
const LEADERS_FROM: i16 = 16;

/// Up to this many partitions, a request's per-partition memory (about 30 KiB) is not budgeted.
const UNBUDGETED_PARTITIONS_MAX: usize = 64;

/// Bytes of memory per partition of a waiting long poll.
const POLL_BYTES_PER_PARTITION: usize = 512;

/// Partitions processed per acquisition of the session cache lock.
const PARTITIONS_PER_LOCK: usize = 256;

/// Parameters that apply to the whole request.
#[derive(Debug, Clone, Copy)]
struct Limits {
    by_id: bool,
    max_bytes: usize,
    min_bytes: usize,
    max_wait: Duration,
    isolation: Isolation,
}

/// A partition to fetch: its fetch parameters, and the open partition or an error code.
struct Target {
    key: FetchKey,
    params: FetchParams,
    topic: Option<Arc<HostedTopic>>,
    partition: Result<Arc<Partition>, ResponseError>,
}

pub(crate) fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: &FetchRequest,
) -> Staged<AnyResponse> {
    let by_id = context.version >= 13;
    let limits = limits(broker, request, by_id);
    let session = session_request(request, by_id);
    let now = broker.env().clock.monotonic();
    let random = broker.env().random.next_u64();
    let now_ms = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
    let plan = broker.sessions().lock().plan(session, now_ms, random);
    let plan = match plan {
        Ok(plan) => plan,
        Err(error) => return Staged::Now(session_error_response(error)),
    };
    // A long poll does not keep the request's buffer, so it can be *parked*: it releases its share
    // of the global request memory and uses its connection's own allowance. One with many
    // partitions also needs long poll memory. A poll that is not parked ends early when another
    // request needs its share. `wishes` are the partitions to fetch, with their parameters.
    let poll_permit = reserve_poll_memory(broker, plan.wishes.len());
    let allowance = poll_permit
        .as_ref()
        .and_then(|_| context.admitted.try_allowance());
    let is_parked = allowance.is_some();
    let request_memory = allowance.unwrap_or_else(|| context.admitted.clone());
    let access = broker.access(context);
    let is_replica = request.replica_id.0 >= 0 || request.replica_state.replica_id.0 >= 0;
    let replica_allowed = is_replica.then(|| access.authorize_cluster(Operation::ClusterAction));
    let is_in_rack = broker.is_in_rack(&request.rack_id);
    let (broker, connection) = (broker.clone(), context.connection.clone());
    let response_context = ResponseContext {
        version: context.version,
        listener: context.connection.listener,
        session_id: plan.session_id,
        incremental: plan.incremental,
    };
    let response = Box::pin(async move {
        let target = |params| Target::new(&broker, params, by_id);
        let mut targets: Vec<Target> = plan.wishes.into_iter().map(target).collect();
        let may_read = |name: &str| access.authorize(Operation::Read, Resource::Topic, name);
        let mut views: Vec<_> = targets
            .extract_if(.., |it| it.is_offsets_topic(&broker))
            .collect();
        if !views.is_empty() && !may_read(OFFSETS_TOPIC) {
            let partition = Err(ResponseError::TopicAuthorizationFailed);
            targets.extend(views.drain(..).map(|it| Target {
                partition: partition.clone(),
                ..it
            }));
        }
        if access.is_restricted() {
            deny(&mut targets, by_id, |name| {
                replica_allowed.unwrap_or_else(|| may_read(name))
            });
        }
        if is_replica {
            targets.iter_mut().for_each(Target::reject_follower);
        }
        let preemptible = (!is_parked).then_some(&request_memory);
        let ahead = &connection.turns.read_ahead;
        let mut result = if views.is_empty() {
            poll(&broker, &mut targets, limits, preemptible, ahead).await
        } else {
            Box::pin(poll_with_views(
                &broker,
                &mut targets,
                &views,
                limits,
                preemptible,
                ahead,
            ))
            .await
        };
        targets.append(&mut views);
        confirm_resets(&broker, &targets, &mut result.replies).await;
        broker.rack_metrics().count(is_in_rack, result.bytes);
        let has_many_partitions = targets.len() > UNBUDGETED_PARTITIONS_MAX;
        let mut reply = assemble(&broker, &response_context, targets, result.replies);
        let mut reservation = result.reservation;
        if has_many_partitions {
            let counts = reply.topics.iter().map(|topic| topic.partitions.len());
            let overhead = overhead_bytes(counts.sum());
            match &mut reservation {
                Some(reservation) => {
                    // Cannot fail: the reservation only shrinks.
                    reservation.try_resize(result.bytes + overhead);
                }
                None if overhead > 0 => {
                    reservation = Some(broker.response_budget().reserve(overhead).await);
                }
                None => {}
            }
        }
        // `room` keeps the memory reserved until the response is written.
        reply.room = reservation
            .map(ResponseReservation::from)
            .unwrap_or_default();
        let rack = |(id, ..): &(i32, _, _)| broker.routing().rack((*id).into());
        reply.room.endpoint_racks = reply.node_endpoints.iter().map(rack).collect();
        drop((request_memory, poll_permit));
        AnyResponse::Fetch(Box::new(reply))
    });
    if is_parked {
        Staged::Parked(response)
    } else {
        Staged::Later(response)
    }
}

/// Like [`poll`], with `views` as further targets, which are in `__consumer_offsets`.
async fn poll_with_views(
    broker: &Broker,
    targets: &mut [Target],
    views: &[Target],
    limits: Limits,
    preemptible: Option<&RequestMemory>,
    ahead: &ReadAhead,
) -> ReadResult {
    let has_others = !targets.is_empty();
    let polled = tokio::select! {
        biased;
        result = poll(broker, targets, limits, preemptible, ahead), if has_others => Some(result),
        () = offsets_topic::await_records(broker, views) => None,
        () = broker.env().clock.sleep(limits.max_wait) => None,
        () = poll::preempted(preemptible) => None,
        () = broker.stopping() => None,
    };
    let at_once = Limits {
        max_wait: Duration::ZERO,
        ..limits
    };
    let mut result = match polled {
        Some(result) => result,
        None => poll(broker, targets, at_once, preemptible, ahead).await,
    };
    offsets_topic::read_into(&mut result, broker, views, limits).await;
    result
}

/// Fails the targets that may not be read, including those that only the session names.
fn deny(targets: &mut [Target], by_id: bool, is_allowed: impl Fn(&str) -> bool) {
    let same_topic = |a: &Target, b: &Target| {
        let identity = |it: &Target| (it.key.topic_id, it.topic.is_some());
        identity(a) == identity(b) && a.key.name == b.key.name
    };
    for topic_targets in targets.chunk_by_mut(same_topic) {
        let first = &topic_targets[0];
        let name = first.topic.as_ref().map(|it| &it.name);
        let name = name.or((!by_id).then_some(&first.key.name));
        if name.is_some_and(|name| !is_allowed(name)) {
            for target in topic_targets {
                (target.topic, target.partition) =
                    (None, Err(ResponseError::TopicAuthorizationFailed));
            }
        }
    }
}

/// Rechecks leadership before any response that makes a consumer reset its position (INV-V2).
async fn confirm_resets(broker: &Broker, targets: &[Target], replies: &mut [FetchPartitionReply]) {
    let mut checks = OwnershipChecks::new();
    for (target, reply) in targets.iter().zip(replies) {
        let is_out_of_range = reply.error_code == ResponseError::OffsetOutOfRange.code();
        if let (Some(topic), Ok(partition)) = (&target.topic, &target.partition)
            && (is_out_of_range || reply.diverging_epoch.is_some())
        {
            let confirmation = broker.confirm_leader(topic, target.key.partition, &mut checks);
            let not_leader = Err(ReadError::NotLeader);
            if let Err(error) = confirmation.await.and(if partition.is_closed() {
                not_leader
            } else {
                Ok(())
            }) {
                reply.error_code = error_code::read(&error).code();
                reply.diverging_epoch = None;
            }
        }
    }
}

/// Reserves memory for a long poll on this many partitions; `None` if too little is free.
pub(super) fn reserve_poll_memory(
    broker: &Broker,
    partitions: usize,
) -> Option<OwnedSemaphorePermit> {
    let bytes = if partitions > UNBUDGETED_PARTITIONS_MAX {
        partitions.saturating_mul(POLL_BYTES_PER_PARTITION)
    } else {
        0
    };
    let kib = u32::try_from(bytes / 1024).ok()?;
    let budget = Arc::clone(broker.wide_fetch_budget());
    budget.try_acquire_many_owned(kib).ok()
}

fn limits(broker: &Broker, request: &FetchRequest, by_id: bool) -> Limits {
    let bytes = |n: i32| usize::try_from(n).unwrap_or(0);
    let max_bytes = bytes(request.max_bytes).min(broker.config().fetch_max_bytes);
    Limits {
        by_id,
        max_bytes,
        min_bytes: bytes(request.min_bytes).min(max_bytes),
        max_wait: Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or(0)),
        isolation: Isolation::from_wire(request.isolation_level),
    }
}

fn session_request(request: &FetchRequest, by_id: bool) -> SessionRequest {
    let topic_id = |id: Uuid| if by_id { id } else { Uuid::nil() };
    let mut partitions = Vec::new();
    for topic in &request.topics {
        // Copied: a session outlives the request and must not keep its buffer alive.
        let name = text(&topic.topic);
        for partition in &topic.partitions {
            let key = FetchKey {
                topic_id: topic_id(topic.topic_id),
                name: name.clone(),
                partition: partition.partition,
            };
            let params = FetchParams {
                fetch_offset: partition.fetch_offset,
                max_bytes: partition.partition_max_bytes,
                current_leader_epoch: partition.current_leader_epoch,
                last_fetched_epoch: partition.last_fetched_epoch,
            };
            partitions.push((key, params));
        }
    }
    let mut forgotten = Vec::new();
    for topic in &request.forgotten_topics_data {
        forgotten.extend(topic.partitions.iter().map(|partition| FetchKey {
            topic_id: topic_id(topic.topic_id),
            name: topic.topic.0.clone(),
            partition: *partition,
        }));
    }
    SessionRequest {
        session_id: request.session_id,
        epoch: request.session_epoch,
        by_id,
        wishes: partitions,
        forgotten,
    }
}

fn session_error_response(error: SessionError) -> AnyResponse {
    let code = match error {
        SessionError::NotFound => ResponseError::FetchSessionIdNotFound,
        SessionError::InvalidEpoch => ResponseError::InvalidFetchSessionEpoch,
        SessionError::TopicIdMismatch => ResponseError::FetchSessionTopicIdError,
    };
    AnyResponse::Fetch(Box::new(FetchReply {
        error_code: code.code(),
        ..FetchReply::default()
    }))
}

impl Target {
    fn new(broker: &Broker, (key, params): (FetchKey, FetchParams), by_id: bool) -> Self {
        let topic = if by_id {
            let topic = broker.topic_by_id(key.topic_id);
            topic.ok_or(ResponseError::UnknownTopicId)
        } else {
            broker.find_topic(&key.name).map_err(error_code::no_topic)
        };
        let partition = match &topic {
            Err(code) => Err(*code),
            Ok(topic) => match topic.partition(key.partition) {
                None => Err(ResponseError::UnknownTopicOrPartition),
                // A broker that has lost contact with its cluster may have been replaced.
                Some(_) if !broker.is_current() => Err(ResponseError::NotLeaderOrFollower),
                Some(partition) => partition.map_err(|e| error_code::unavailable_partition(&e)),
            },
        };
        Self {
            key,
            params,
            topic: topic.ok(),
            partition,
        }
    }

    fn is_offsets_topic(&self, broker: &Broker) -> bool {
        let is_named =
            || self.key.topic_id == OFFSETS_TOPIC_ID || self.key.name.as_str() == OFFSETS_TOPIC;
        self.topic.is_none() && is_named() && broker.serves_offsets_topic()
    }

    /// Sets the error that Kafka returns to a follower that is not a replica of the partition.
    fn reject_follower(&mut self) {
        let Ok(partition) = &self.partition else {
            return;
        };
        let epoch = self.params.current_leader_epoch;
        self.partition = Err(match partition.check_leader_epoch(epoch) {
            Err(error) => error_code::read(&error),
            Ok(()) if epoch == -1 => ResponseError::NotLeaderOrFollower,
            Ok(()) => ResponseError::UnknownLeaderEpoch,
        });
    }

    /// Looks the partition up again if it has closed. Returns whether it was replaced or is gone.
    fn refresh(&mut self, broker: &Broker, by_id: bool) -> bool {
        let previous = match &self.partition {
            Ok(partition) if partition.is_closed() => partition,
            Ok(_) | Err(_) => return false,
        };
        let mut current = Self::new(broker, (self.key.clone(), self.params), by_id);
        if matches!(current.partition, Err(ResponseError::UnknownTopicId)) {
            // As in Kafka, because the topic ID was known when the request arrived.
            current.partition = Err(ResponseError::UnknownTopicOrPartition);
        }
        let same = |partition: &Arc<Partition>| Arc::ptr_eq(partition, previous);
        let changed = !current.partition.as_ref().is_ok_and(same);
        *self = current;
        changed
    }
}

/// The request's version, listener and session, which shape the response.
struct ResponseContext {
    version: i16,
    listener: usize,
    session_id: i32,
    incremental: bool,
}

/// Groups the results by topic. An incremental response omits unchanged partitions.
fn assemble(
    broker: &Broker,
    context: &ResponseContext,
    targets: Vec<Target>,
    replies: Vec<FetchPartitionReply>,
) -> FetchReply {
    let session_id = context.session_id;
    let changed = update_session(broker, session_id, &targets, &replies);
    let mut topics: Vec<FetchTopicReply> = Vec::new();
    let mut topic_indexes: BTreeMap<(Uuid, StrBytes), usize> = BTreeMap::new();
    let mut node_endpoints: Vec<(i32, StrBytes, i32)> = Vec::new();
    for ((target, mut reply), is_changed) in targets.into_iter().zip(replies).zip(changed) {
        if context.incremental && !is_changed {
            continue;
        }
        reply.current_leader = leader(broker, context.version, &target, reply.error_code);
        if let Some((id, _)) = reply.current_leader
            && node_endpoints.iter().all(|(known, ..)| *known != id)
            && let Some((host, port)) = broker.routing().address(id.into(), context.listener)
        {
            node_endpoints.push((id, host, port));
        }
        let name = target
            .topic
            .map_or(target.key.name, |topic| topic.name.clone());
        let index = *topic_indexes
            .entry((target.key.topic_id, name.clone()))
            .or_insert_with(|| {
                topics.push(FetchTopicReply {
                    name,
                    topic_id: target.key.topic_id,
                    partitions: Vec::new(),
                });
                topics.len() - 1
            });
        if let Some(topic) = topics.get_mut(index) {
            topic.partitions.push(reply);
        }
    }
    FetchReply {
        error_code: 0,
        session_id,
        topics,
        node_endpoints,
        ..FetchReply::default()
    }
}

/// Records the results in the session, and returns for each partition whether it must be sent.
fn update_session(
    broker: &Broker,
    session_id: i32,
    targets: &[Target],
    replies: &[FetchPartitionReply],
) -> Vec<bool> {
    if session_id == 0 {
        return vec![true; targets.len()];
    }
    let mut changed = Vec::with_capacity(targets.len());
    let chunks = targets.chunks(PARTITIONS_PER_LOCK);
    for (targets, replies) in chunks.zip(replies.chunks(PARTITIONS_PER_LOCK)) {
        // Locked per chunk, so that a large request does not stall other fetches.
        let mut sessions = broker.sessions().lock();
        changed.extend(targets.iter().zip(replies).map(|(target, reply)| {
            let summary = ResponseSummary {
                high_watermark: reply.high_watermark,
                log_start: reply.log_start_offset,
                has_records: !reply.records.is_empty(),
                has_error: reply.error_code != 0 || reply.diverging_epoch.is_some(),
            };
            sessions.record_response(session_id, &target.key, summary)
        }));
    }
    changed
}

/// The current leader's ID and epoch, if the error means the client's metadata is stale (KIP-951).
fn leader(broker: &Broker, version: i16, target: &Target, code: i16) -> Option<(i32, i32)> {
    if !needs_leader_hint(version, code) {
        return None;
    }
    let topic = target.topic.as_ref()?;
    let partition = topic.any_partition(target.key.partition)?;
    let (id, epoch) = broker.routing().leader(partition);
    Some((id.0, epoch))
}

fn needs_leader_hint(version: i16, code: i16) -> bool {
    let stale_metadata = [
        ResponseError::NotLeaderOrFollower,
        ResponseError::FencedLeaderEpoch,
    ];
    version >= LEADERS_FROM && stale_metadata.iter().any(|error| error.code() == code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_hint_is_sent_for_stale_metadata_from_v16() {
        for (version, code, expected) in [
            (15, 74, false),
            (16, 74, true),
            (18, 6, true),
            (18, 0, false),
            (18, 3, false),
            (18, 75, false),
        ] {
            assert_eq!(
                needs_leader_hint(version, code),
                expected,
                "v{version}: {code}"
            );
        }
    }
}
