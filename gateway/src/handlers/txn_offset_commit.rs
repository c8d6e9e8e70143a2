//! TxnOffsetCommit (key 28), versions 0 to 5. v2 adds leader epochs, v3 group membership and v4
//! `TRANSACTION_ABORTABLE (120)`. v5 implicitly adds the group to the transaction (KIP-890).
//!
//! The transaction is checked first, then the group. The offsets are durable in the group's file
//! before the response, and invisible until the transaction commits. A stale producer epoch gets
//! `INVALID_PRODUCER_EPOCH (47)` in every version.

use std::sync::Arc;

use coordinator::machine::group::classic::Caller;
use coordinator::machine::group::offsets::{NewOffset, NewTxn};
use coordinator::machine::txn::{AddResult, Client, Session};
use coordinator::service::groups::PendingWrite;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::txn_offset_commit_request::TxnOffsetCommitRequestPartition;
use kafka_protocol::messages::txn_offset_commit_response::{
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use kafka_protocol::messages::{TxnOffsetCommitRequest, TxnOffsetCommitResponse};

use super::shared::new_offsets::{self, Outcomes, RequestedOffset};
use super::shared::txn_request;
use super::shared_text;
use crate::broker::Broker;
use crate::handlers::error_code;
use crate::protocol::api::{AnyResponse, RequestContext, Staged};

/// The request's fields, apart from the offsets.
struct Commit {
    version: i16,
    id: Arc<str>,
    /// The producer ID and epoch.
    session: Session,
    client: Client,
    group: Arc<str>,
    generation: i32,
    member_id: Arc<str>,
    instance_id: Option<Arc<str>>,
}

pub(crate) fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: &TxnOffsetCommitRequest,
) -> Staged<AnyResponse> {
    let mut offsets = Vec::new();
    let topics = request.topics.iter();
    let topics = topics.map(|topic| (&topic.name, topic.partitions.iter().map(requested_offset)));
    // Collects the valid offsets in `offsets`, and returns a result for each partition.
    let outcomes = new_offsets::validate(broker, topics, &mut offsets);
    if !outcomes.any_exists() {
        return Staged::Now(build_response(outcomes, None));
    }
    if request.group_id.is_empty() {
        return Staged::Now(build_response(
            outcomes,
            Some(ResponseError::InvalidGroupId),
        ));
    }
    let commit = Commit {
        version: context.version,
        id: txn_request::shared_id(&request.transactional_id),
        session: txn_request::session(request.producer_id, request.producer_epoch),
        client: txn_request::client(context),
        group: shared_text(&request.group_id),
        generation: request.generation_id,
        member_id: shared_text(&request.member_id),
        instance_id: request.group_instance_id.as_ref().map(shared_text),
    };
    let broker = broker.clone();
    txn_request::start(async move {
        let error = commit.run(&broker, offsets).await.err();
        build_response(outcomes, error)
    })
}

impl Commit {
    async fn run(&self, broker: &Broker, offsets: Vec<NewOffset>) -> Result<(), ResponseError> {
        let txn_seq = self.verify_or_add_group(broker).await?;
        let group_error = |error| error_code::txn_group(error, self.version);
        let write = self.stage(broker, txn_seq, offsets)?;
        write.durable().await.map_err(group_error)
    }

    /// Verifies that the group is in the transaction, or from v5 adds it. Returns the transaction's
    /// number, which counts the transactions of its transactional ID.
    async fn verify_or_add_group(&self, broker: &Broker) -> Result<u64, ResponseError> {
        let (id, session) = (&self.id, self.session);
        let coordinators = broker.coordinators();
        if id.is_empty() {
            return Err(ResponseError::InvalidRequest);
        }
        let txn_error = |error| error_code::txn_offsets(error, self.version);
        let not_in_txn = || error_code::not_in_txn(self.version);
        if self.version < 5 {
            let verified = coordinators.verify_group(id, session, &self.group).await;
            return verified.map_err(txn_error)?.ok_or_else(not_in_txn);
        }
        let client = Some(&self.client);
        let added = coordinators.add_groups(id, session, &self.group, client);
        match added.await.map_err(txn_error)? {
            AddResult::InTxn(txn_seq) => Ok(txn_seq),
            AddResult::Missing(_) => Err(not_in_txn()),
        }
    }

    /// Adds the offsets to the group as pending, and returns the write that makes them durable.
    fn stage(
        &self,
        broker: &Broker,
        txn_seq: u64,
        offsets: Vec<NewOffset>,
    ) -> Result<PendingWrite, ResponseError> {
        let caller = Caller {
            member_id: &self.member_id,
            instance_id: self.instance_id.as_deref(),
        };
        let txn = NewTxn {
            producer_id: self.session.pid,
            producer_epoch: self.session.epoch,
            transactional_id: self.id.to_string(),
            txn_seq,
        };
        let offsets = broker
            .offsets()
            .stage(&self.group, caller, self.generation, &txn, offsets);
        offsets
            .map_err(|error| error_code::txn_group(error, self.version))?
            .map_err(|error| error_code::stage(error, self.version))
    }
}

fn requested_offset(requested_offset: &TxnOffsetCommitRequestPartition) -> RequestedOffset<'_> {
    RequestedOffset {
        partition: requested_offset.partition_index,
        offset: requested_offset.committed_offset,
        leader_epoch: requested_offset.committed_leader_epoch,
        metadata: requested_offset.committed_metadata.as_ref(),
    }
}

fn build_response(outcomes: Outcomes, error: Option<ResponseError>) -> AnyResponse {
    let topics = outcomes.codes(error).map(|(name, codes)| {
        let partitions = codes.map(|(index, code)| {
            TxnOffsetCommitResponsePartition::default()
                .with_partition_index(index)
                .with_error_code(code)
        });
        TxnOffsetCommitResponseTopic::default()
            .with_name(name)
            .with_partitions(partitions.collect())
    });
    let response = TxnOffsetCommitResponse::default().with_topics(topics.collect());
    AnyResponse::TxnOffsetCommit(Box::new(response))
}
