//! Verifies a transaction's first batch on a partition with the coordinator, holding no lock
//! (KIP-890, `INV-T3`). Before Produce v12, the coordinator checks that the partition is in the
//! transaction. From v12 on, it adds the partition.
//!
//! A [`Guard`] is registered first, to detect a transaction that ends during verification.
//!
//! A batch with the sequence numbers of an aborted one is verified too: it is a duplicate only if
//! no later transaction includes the partition.

use std::sync::Arc;
use std::time::Duration;

use coordinator::machine::txn::{
    AddResult, Client, PREVIOUS_TXN_WAIT_MS, RequestedPartition, Session, TopicPartitions,
    TxnError, VerifyResult, partitions_of,
};
use store_adapter::batch::BatchHeader;
use store_adapter::fault::{Fault, planted};

use crate::broker::link::PEER_TIMEOUT;
use crate::broker::{Broker, HostedTopic};
use crate::partition::{Guard, Partition, TxnStart};
use crate::protocol::api::RequestContext;

/// The first Produce version that adds partitions implicitly (transaction protocol version 2).
const IMPLICIT_ADD_VERSION_MIN: i16 = 12;

/// Why verification failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum VerifyError {
    /// Its partition is not in the open transaction.
    NotInTxn,
    /// The coordinator returned an error.
    Rejected(TxnError),
    /// The coordinator did not respond in time.
    TimedOut,
}

impl VerifyError {
    /// Whether the error is retriable.
    fn is_retriable(self) -> bool {
        match self {
            Self::TimedOut => true,
            Self::NotInTxn => false,
            Self::Rejected(error) => matches!(
                error,
                TxnError::ConcurrentTransactions
                    | TxnError::CoordinatorLoading
                    | TxnError::CoordinatorNotAvailable
                    | TxnError::NotCoordinator
            ),
        }
    }
}

/// A transactional batch that was sent to a partition.
pub(crate) struct TxnBatch {
    pub(crate) topic: Arc<HostedTopic>,
    pub(crate) partition: Arc<Partition>,
    pub(crate) header: BatchHeader,
}

/// The result of verifying one batch.
#[derive(Debug)]
pub(crate) enum Verification {
    /// The batch continues an open transaction, or opens none.
    NotNeeded,
    /// Verification is disabled.
    Disabled,
    /// The coordinator approved the batch, or it matches an aborted batch and the guard holds the
    /// result.
    Passed(Guard),
    /// The batch is rejected.
    Failed(VerifyError),
}

impl Verification {
    /// The batch's permission to open a transaction on append.
    pub(crate) fn txn_start(&self) -> Result<TxnStart<'_>, VerifyError> {
        match self {
            Self::NotNeeded => Ok(TxnStart::None),
            Self::Disabled => Ok(TxnStart::Unverified),
            Self::Passed(guard) => Ok(TxnStart::Verified(guard)),
            Self::Failed(reason) => Err(*reason),
        }
    }
}

/// The result of the local check of one request's transactional batches.
pub(crate) enum Precheck {
    /// No coordinator request is needed. Holds one result per batch, in order.
    Resolved(Vec<Verification>),
    /// The coordinator must be queried.
    NeedsCoordinator(VerifyRequest),
}

/// A pending verification request. Its guards are already registered.
pub(crate) struct VerifyRequest {
    batches: Vec<TxnBatch>,
    guards: Vec<Option<Guard>>,
    requested: Vec<RequestedPartition>,
    /// The batches' producer ID and epoch.
    session: Session,
    implicit_add: bool,
}

/// Registers guards for one request's transactional batches, and determines which need the
/// coordinator. All batches must have the same producer ID and epoch.
pub(crate) fn precheck(broker: &Broker, version: i16, batches: Vec<TxnBatch>) -> Precheck {
    let implicit_add = version >= IMPLICIT_ADD_VERSION_MIN;
    let disabled = !implicit_add && !broker.verifies_partitions();
    // A deliberate bug that only the simulation enables, to prove that its checks catch it.
    let disabled = disabled || planted(Fault::NotVerified);
    let reuses = |batch: &TxnBatch| batch.partition.reuses_aborted(&batch.header);
    if disabled && !batches.iter().any(reuses) {
        return Precheck::Resolved(batches.iter().map(|_| Verification::Disabled).collect());
    }
    let guards: Vec<Option<Guard>> = batches
        .iter()
        .map(|batch| batch.partition.guard(&batch.header, implicit_add))
        .collect();
    let mut requested = Vec::new();
    let must_query = |guard: &Guard| needs_coordinator(guard, implicit_add);
    let guarded = batches.iter().zip(&guards);
    for (batch, _) in guarded.filter(|(_, guard)| guard.as_ref().is_some_and(must_query)) {
        requested.push(RequestedPartition {
            topic: batch.topic.name.as_str().into(),
            topic_id: Some(batch.topic.id),
            partition: batch.partition_index(),
        });
    }
    let Some(first) = batches.first().filter(|_| !requested.is_empty()) else {
        return Precheck::Resolved(guards.into_iter().map(resolve_locally).collect());
    };
    let session = Session {
        pid: first.header.producer_id,
        epoch: first.header.producer_epoch,
    };
    Precheck::NeedsCoordinator(VerifyRequest {
        batches,
        guards,
        requested,
        session,
        implicit_add,
    })
}

/// From v12 on, verification adds the partition to the transaction. For a batch that matches an
/// aborted one, that could begin a transaction for a delayed duplicate.
fn needs_coordinator(guard: &Guard, implicit_add: bool) -> bool {
    !(implicit_add && guard.matches_aborted())
}

fn resolve_locally(guard: Option<Guard>) -> Verification {
    guard.map_or(Verification::NotNeeded, Verification::Passed)
}

impl VerifyRequest {
    /// Queries the coordinator. A local one gets as long as a request may wait for the previous
    /// transaction to finish; a remote one gets [`PEER_TIMEOUT`].
    pub(crate) async fn send(
        self,
        broker: &Broker,
        context: &RequestContext,
        transactional_id: &str,
    ) -> Vec<Verification> {
        let timeout = if broker.txns().coordinates(transactional_id) {
            Duration::from_millis(PREVIOUS_TXN_WAIT_MS)
        } else {
            PEER_TIMEOUT
        };
        let verified = self.query_coordinator(broker, context, transactional_id);
        let verified = with_timeout(broker, timeout, verified).await;
        let batches = self.batches.iter().zip(self.guards);
        let outcomes = batches.map(|(batch, guard)| {
            let mut guard = match guard {
                Some(guard) if needs_coordinator(&guard, self.implicit_add) => guard,
                other => return resolve_locally(other),
            };
            let reason = match &verified {
                Ok(verified) if !batch.is_in(&verified.missing) => {
                    // The append rejects the batch if this transaction has ended by then.
                    guard.approve(verified.txn_seq);
                    return Verification::Passed(guard);
                }
                Ok(_) => VerifyError::NotInTxn,
                Err(reason) => *reason,
            };
            if reason.is_retriable() {
                // The producer's later in-flight batches must not overtake the retry.
                batch.partition.record_rejection(&batch.header);
            } else if reason == VerifyError::NotInTxn && guard.matches_aborted() {
                // No later transaction includes the partition, so the batch is a duplicate.
                guard.mark_duplicate();
                return Verification::Passed(guard);
            }
            Verification::Failed(reason)
        });
        outcomes.collect()
    }

    /// Returns the transaction's number (counted per transactional ID), and the requested
    /// partitions that are not in it.
    async fn query_coordinator(
        &self,
        broker: &Broker,
        context: &RequestContext,
        id: &str,
    ) -> Result<VerifyResult, TxnError> {
        let (coordinators, session) = (broker.coordinators(), self.session);
        if !self.implicit_add {
            return coordinators
                .verify_partitions(id, session, &self.requested)
                .await;
        }
        let client = client(context);
        let added = coordinators.add_partitions(id, session, &self.requested, Some(&client));
        let (txn_seq, missing) = match added.await? {
            AddResult::InTxn(txn_seq) => (txn_seq, TopicPartitions::new()),
            // If one partition is missing, none is added.
            AddResult::Missing(_) => (0, partitions_of(self.requested.iter())),
        };
        Ok(VerifyResult { txn_seq, missing })
    }
}

impl TxnBatch {
    fn partition_index(&self) -> i32 {
        i32::try_from(self.partition.id().partition).unwrap_or(i32::MAX)
    }

    fn is_in(&self, partitions: &TopicPartitions) -> bool {
        let indexes = partitions.get(self.topic.name.as_str());
        indexes.is_some_and(|numbers| numbers.contains(&self.partition_index()))
    }
}

/// Waits at most `timeout`. A timeout does not cancel the coordinator's work: a partition that is
/// added late is in the transaction without any records.
async fn with_timeout(
    broker: &Broker,
    timeout: Duration,
    query: impl Future<Output = Result<VerifyResult, TxnError>>,
) -> Result<VerifyResult, VerifyError> {
    let response = broker.env().within(timeout, query).await;
    (response.ok_or(VerifyError::TimedOut)?).map_err(VerifyError::Rejected)
}

/// The client's identity, as the admin API shows it.
fn client(context: &RequestContext) -> Client {
    let id = context.client_id.as_ref().map_or("", |id| id.as_str());
    let address = context.connection.peer.map(|peer| peer.to_string());
    let software = context.connection.software.get();
    let software = software.map(|(name, version)| format!("{} {}", &**name, &**version));
    Client {
        id: id.into(),
        address: address.unwrap_or_default().into(),
        software: software.unwrap_or_default().into(),
    }
}
