//! One file for each Kafka API. A handler turns a decoded request into a response by calling the
//! broker; it never writes to a connection. `error_code` maps the broker's errors to Kafka's codes.

mod acls;
mod add_offsets_to_txn;
mod add_partitions_to_txn;
mod alter_configs;
mod alter_partition_reassignments;
mod alter_replica_log_dirs;
pub mod api_versions;
mod consumer_group_describe;
mod consumer_group_heartbeat;
mod create_partitions;
mod create_topics;
mod delete_groups;
mod delete_records;
mod delete_topics;
mod describe_cluster;
mod describe_configs;
mod describe_groups;
mod describe_log_dirs;
mod describe_producers;
mod describe_quorum;
mod describe_topic_partitions;
mod describe_transactions;
mod elect_leaders;
mod end_txn;
pub mod error_code;
mod fetch;
mod find_coordinator;
mod forward;
mod heartbeat;
mod import;
mod incremental_alter_configs;
mod init_producer_id;
mod join_group;
mod leave_group;
mod list_config_resources;
mod list_groups;
pub(crate) mod list_offsets;
mod list_partition_reassignments;
pub(crate) mod list_transactions;
mod metadata;
mod offset_commit;
mod offset_delete;
mod offset_fetch;
mod offset_for_leader_epoch;
mod peer;
mod produce;
mod quotas;
pub(crate) mod security;
mod share;
pub(crate) mod shared;
mod streams;
mod sync_group;
mod txn_offset_commit;
mod update_features;
mod users;
mod write_txn_markers;

use std::sync::Arc;

use kafka_protocol::messages as kp;
use kafka_protocol::protocol::StrBytes;
use smallvec::smallvec;
use store_adapter::ids::ProducerId;
use store_adapter::runtime::BoxFuture;

use crate::broker::Broker;
use crate::protocol::api::{
    ADD_PARTITIONS_BATCHED_FROM, AnyRequest, AnyResponse, CloseReason, RequestContext, Staged,
};
use crate::protocol::turns::{Key, Keys, Turn};

/// A response of at least this size must first reserve memory from the response budget.
const BUDGETED_RESPONSE_MIN: usize = 64 << 10;

impl Broker {
    /// Handles a request. This is the whole gateway without sockets, as the simulation drives it.
    ///
    /// This future is the request's first stage: the work that runs in order with the other
    /// requests of its connection. It waits only for conflicting earlier requests or, in Produce,
    /// for validation and transaction verification, and must not be dropped before it completes
    /// (`INV-W2`). The returned [`Staged`] holds the response, or a future that yields it.
    #[doc(hidden)]
    pub async fn call_any(
        self: &Arc<Self>,
        context: &RequestContext,
        request: AnyRequest,
    ) -> Staged<AnyResponse> {
        // In a cluster, some admin requests must run on the controller.
        if forward::applies(self, &request) {
            return forward::handle(self, context, request);
        }
        let key_lock = match await_ordering(context, &request).await {
            Ok(key_lock) => key_lock,
            Err(reason) => return Staged::Close(reason),
        };
        let staged = handle(self, context, request).await;
        match key_lock {
            Some(key_lock) => {
                // `admitted` is the request's memory reservation, which is held as long as the
                // lock.
                key_lock.hold_until_response(&*self.env().runtime, context.admitted.clone(), staged)
            }
            None => staged,
        }
    }
}

async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: AnyRequest,
) -> Staged<AnyResponse> {
    match request {
        // `fencepost mirror` copies another cluster's batches as Produce with a reserved `acks`.
        AnyRequest::Produce(request) if import::is_import(context, &request) => {
            import::handle(broker, context, *request).await
        }
        AnyRequest::Produce(request) => produce::handle(broker, context, *request).await,
        AnyRequest::Fetch(request) => fetch::handle(broker, context, &request),
        AnyRequest::ListOffsets(request) => list_offsets::handle(broker, context, *request),
        AnyRequest::Metadata(request) => metadata::handle(broker, context, *request),
        AnyRequest::OffsetCommit(request) => offset_commit::handle(broker, context, &request),
        AnyRequest::OffsetFetch(request) => offset_fetch::handle(broker, context, *request),
        AnyRequest::FindCoordinator(request) => find_coordinator::handle(broker, context, &request),
        AnyRequest::JoinGroup(request) => join_group::handle(broker, context, &request),
        AnyRequest::Heartbeat(request) => heartbeat::handle(broker, context, &request),
        AnyRequest::LeaveGroup(request) => leave_group::handle(broker, context, &request),
        AnyRequest::SyncGroup(request) => sync_group::handle(broker, context, &request),
        AnyRequest::DescribeGroups(request) => describe_groups::handle(broker, context, *request),
        AnyRequest::ConsumerGroupHeartbeat(request) => {
            consumer_group_heartbeat::handle(broker, context, &request).await
        }
        AnyRequest::ConsumerGroupDescribe(request) => {
            consumer_group_describe::handle(broker, context, *request)
        }
        AnyRequest::ShareGroupHeartbeat(r) => share::members::heartbeat(broker, context, &r),
        AnyRequest::ShareGroupDescribe(r) => share::members::describe(broker, context, *r),
        AnyRequest::ShareFetch(r) => share::session::fetch(broker, context, *r),
        AnyRequest::ShareAcknowledge(r) => share::session::acknowledge(broker, context, *r),
        AnyRequest::DescribeShareGroupOffsets(r) => share::offsets::describe(broker, context, r.0),
        AnyRequest::AlterShareGroupOffsets(r) => share::offsets::alter(broker, context, *r),
        AnyRequest::DeleteShareGroupOffsets(r) => share::offsets::delete(broker, context, *r),
        AnyRequest::StreamsGroupHeartbeat(r) => streams::heartbeat::handle(broker, context, r),
        AnyRequest::StreamsGroupDescribe(r) => streams::describe::handle(broker, context, *r),
        AnyRequest::ListGroups(request) => list_groups::handle(broker, context, *request),
        AnyRequest::ApiVersions(request) => api_versions::handle(broker, context, *request),
        AnyRequest::CreateTopics(request) => create_topics::handle(broker, context, *request),
        AnyRequest::DeleteTopics(request) => delete_topics::handle(broker, context, *request),
        AnyRequest::InitProducerId(request) => init_producer_id::handle(broker, context, &request),
        AnyRequest::DeleteRecords(request) => delete_records::handle(broker, context, *request),
        AnyRequest::OffsetForLeaderEpoch(request) => {
            offset_for_leader_epoch::handle(broker, context, *request)
        }
        AnyRequest::AlterConfigs(request) => alter_configs::handle(broker, context, *request),
        AnyRequest::CreatePartitions(request) => {
            create_partitions::handle(broker, context, *request)
        }
        AnyRequest::IncrementalAlterConfigs(request) => {
            incremental_alter_configs::handle(broker, context, *request)
        }
        AnyRequest::ElectLeaders(request) => elect_leaders::handle(broker, context, &request),
        AnyRequest::AlterPartitionReassignments(request) => {
            alter_partition_reassignments::handle(broker, *request)
        }
        AnyRequest::ListPartitionReassignments(request) => {
            list_partition_reassignments::handle(broker, &request)
        }
        AnyRequest::UpdateFeatures(request) => update_features::handle(broker, context, *request),
        AnyRequest::DescribeProducers(request) => {
            describe_producers::handle(broker, context, *request)
        }
        AnyRequest::DescribeConfigs(request) => describe_configs::handle(broker, context, *request),
        AnyRequest::AlterReplicaLogDirs(r) => alter_replica_log_dirs::handle(broker, &r),
        AnyRequest::DescribeLogDirs(r) => describe_log_dirs::handle(broker, context, *r),
        AnyRequest::ListConfigResources(r) => list_config_resources::handle(broker, context, *r),
        AnyRequest::DescribeCluster(request) => describe_cluster::handle(broker, context, &request),
        AnyRequest::DescribeTopicPartitions(request) => {
            describe_topic_partitions::handle(broker, context, *request)
        }
        AnyRequest::SaslHandshake(_) => security::handshake(),
        AnyRequest::SaslAuthenticate(_) => security::authenticate(),
        AnyRequest::DescribeAcls(request) => acls::describe(broker, *request),
        AnyRequest::CreateAcls(_) | AnyRequest::DeleteAcls(_) => acls::change(broker, request),
        AnyRequest::DescribeClientQuotas(request) => quotas::describe(broker, &request),
        AnyRequest::AlterClientQuotas(request) => quotas::alter(broker, context, request),
        AnyRequest::DescribeUserScramCredentials(request) => users::describe(broker, &request),
        AnyRequest::AlterUserScramCredentials(request) => users::alter(broker, request),
        AnyRequest::DescribeQuorum(request) => describe_quorum::handle(broker, *request),
        AnyRequest::DeleteGroups(request) => delete_groups::handle(broker, context, *request),
        AnyRequest::OffsetDelete(request) => offset_delete::handle(broker, context, &request),
        AnyRequest::AddPartitionsToTxn(request) => {
            add_partitions_to_txn::handle(broker, context, *request)
        }
        AnyRequest::AddOffsetsToTxn(request) => {
            add_offsets_to_txn::handle(broker, context, &request)
        }
        AnyRequest::EndTxn(request) => end_txn::handle(broker, context, &request),
        AnyRequest::WriteTxnMarkers(request) => {
            write_txn_markers::handle(broker, context, *request)
        }
        AnyRequest::TxnOffsetCommit(request) => {
            txn_offset_commit::handle(broker, context, &request)
        }
        AnyRequest::DescribeTransactions(request) => {
            describe_transactions::handle(broker, &request)
        }
        AnyRequest::ListTransactions(request) => {
            list_transactions::handle(broker, context, *request)
        }
    }
}

/// Runs an admin request that a client's request entails, on the controller if there is one. The
/// caller has authorized it.
fn call_admin<'a>(
    broker: &'a Arc<Broker>,
    context: &RequestContext,
    request: AnyRequest,
    version: i16,
) -> BoxFuture<'a, Option<AnyResponse>> {
    let context = RequestContext {
        version,
        ..context.clone()
    };
    Box::pin(async move {
        match broker.call_any(&context, request).await {
            Staged::Now(response) => Some(response),
            Staged::Later(response) => Some(response.await),
            _ => None,
        }
    })
}

/// Waits for the connection's earlier requests with the same transactional ID, producer or group
/// (`INV-W2`). Returns a lock on those keys if later requests must wait for this one. Produce does
/// its own ordering, and the remaining APIs need none here.
async fn await_ordering(
    context: &RequestContext,
    request: &AnyRequest,
) -> Result<Option<Turn>, CloseReason> {
    let connection = &context.connection;
    let session_keys = |id: &StrBytes, producer: kp::ProducerId| {
        let mut keys: Keys = smallvec![Key::Transaction(shared_text(id))];
        if producer.0 >= 0 {
            keys.push(Key::Producer(ProducerId(producer.0)));
        }
        keys
    };
    let keys: Keys = match request {
        AnyRequest::OffsetCommit(request) => {
            let group = || smallvec![Key::Group(shared_text(&request.group_id))];
            connection.turns.wait_unlocked(group).await?;
            return Ok(None);
        }
        AnyRequest::InitProducerId(request) => {
            let Some(id) = &request.transactional_id else {
                return Ok(None);
            };
            session_keys(id, request.producer_id)
        }
        AnyRequest::AddPartitionsToTxn(request)
            if context.version < ADD_PARTITIONS_BATCHED_FROM =>
        {
            session_keys(
                &request.v3_and_below_transactional_id,
                request.v3_and_below_producer_id,
            )
        }
        AnyRequest::AddOffsetsToTxn(request) => {
            session_keys(&request.transactional_id, request.producer_id)
        }
        AnyRequest::EndTxn(request) => session_keys(&request.transactional_id, request.producer_id),
        AnyRequest::TxnOffsetCommit(request) => {
            let mut keys = session_keys(&request.transactional_id, request.producer_id);
            keys.push(Key::Group(shared_text(&request.group_id)));
            keys
        }
        _ => return Ok(None),
    };
    Turn::acquire(connection, keys).await.map(Some)
}

/// Builds a response within the response memory budget. A large response is not held while it is
/// queued: it is rebuilt when it is next to be sent and the budget has space.
fn stage_within_budget(
    broker: &Arc<Broker>,
    context: &RequestContext,
    build: impl Fn(&Arc<Broker>) -> AnyResponse + Send + 'static,
) -> Staged<AnyResponse> {
    match build_if_small(broker, context.version, &build) {
        Ok(response) => Staged::Now(response),
        Err(bytes) => {
            let broker = Arc::clone(broker);
            Staged::Later(Box::pin(async move {
                reserve_and_build(&broker, bytes, build).await
            }))
        }
    }
}

/// Like [`stage_within_budget`], for a response that is already next to be sent.
async fn build_within_budget(
    broker: &Arc<Broker>,
    version: i16,
    build: impl Fn(&Arc<Broker>) -> AnyResponse,
) -> AnyResponse {
    match build_if_small(broker, version, &build) {
        Ok(response) => response,
        Err(bytes) => reserve_and_build(broker, bytes, build).await,
    }
}

/// Builds the response and returns it if it is small. Otherwise returns its size as `Err`.
fn build_if_small(
    broker: &Arc<Broker>,
    version: i16,
    build: &impl Fn(&Arc<Broker>) -> AnyResponse,
) -> Result<AnyResponse, usize> {
    let response = build(broker);
    let bytes = response.body_len(version);
    if bytes < BUDGETED_RESPONSE_MIN {
        Ok(response)
    } else {
        Err(bytes)
    }
}

async fn reserve_and_build(
    broker: &Arc<Broker>,
    bytes: usize,
    build: impl Fn(&Arc<Broker>) -> AnyResponse,
) -> AnyResponse {
    let reservation = broker.response_budget().reserve(bytes).await;
    let mut response = build(broker);
    response.set_reservation(reservation.into());
    response
}

/// Copies a string for a response.
fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// Copies a string that outlives its request, so that it does not keep the frame allocated.
fn shared_text(text: &StrBytes) -> Arc<str> {
    text.as_str().into()
}
