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
    Added, Client, GATE_WAIT_MS, RequestedPartition, Session, TopicPartitions, TxnError, Verified,
    partitions_of,
};
use store_adapter::batch::BatchHeader;
use store_adapter::fault::{Fault, planted};

use crate::broker::link::PEER_TIMEOUT;
use crate::broker::{Broker, HostedTopic};
use crate::partition::{Guard, Partition, TxnStart};
use crate::protocol::api::RequestContext;

/// The first Produce version that adds partitions implicitly (transaction protocol version 2).
const IMPLICIT_FROM: i16 = 12;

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
pub(crate) struct Candidate {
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
    Off,
    /// The coordinator approved the batch, or it matches an aborted batch and the guard holds the
    /// result.
    Passed(Guard),
    /// The batch is rejected.
    Failed(VerifyError),
}

impl Verification {
    /// The batch's permission to open a transaction on append.
    pub(crate) fn opening(&self) -> Result<TxnStart<'_>, VerifyError> {
        match self {
            Self::NotNeeded => Ok(TxnStart::None),
            Self::Off => Ok(TxnStart::Unverified),
            Self::Passed(guard) => Ok(TxnStart::Verified(guard)),
            Self::Failed(why) => Err(*why),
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
    candidates: Vec<Candidate>,
    guards: Vec<Option<Guard>>,
    requested: Vec<RequestedPartition>,
    session: Session,
    implicit: bool,
}

/// Registers guards for one request's transactional batches, and determines which need the
/// coordinator. All batches must have the same producer ID and epoch.
pub(crate) fn precheck(broker: &Broker, version: i16, candidates: Vec<Candidate>) -> Precheck {
    let implicit = version >= IMPLICIT_FROM;
    let off = !implicit && !broker.config().txn_partition_verification;
    // A deliberate bug that only the simulation enables, to prove that its checks catch it.
    let off = off || planted(Fault::NotVerified);
    let reuses = |one: &Candidate| one.partition.reuses_aborted(&one.header);
    if off && !candidates.iter().any(reuses) {
        return Precheck::Resolved(candidates.iter().map(|_| Verification::Off).collect());
    }
    let guards: Vec<Option<Guard>> = candidates
        .iter()
        .map(|one| one.partition.guard(&one.header, implicit))
        .collect();
    let mut requested = Vec::new();
    let must_query = |guard: &Guard| needs_coordinator(guard, implicit);
    let guarded = candidates.iter().zip(&guards);
    for (one, _) in guarded.filter(|(_, guard)| guard.as_ref().is_some_and(must_query)) {
        requested.push(RequestedPartition {
            topic: one.topic.name.as_str().into(),
            topic_id: Some(one.topic.id),
            partition: one.partition_index(),
        });
    }
    let Some(first) = candidates.first().filter(|_| !requested.is_empty()) else {
        return Precheck::Resolved(guards.into_iter().map(resolve_locally).collect());
    };
    let session = Session {
        pid: first.header.producer_id,
        epoch: first.header.producer_epoch,
    };
    Precheck::NeedsCoordinator(VerifyRequest {
        candidates,
        guards,
        requested,
        session,
        implicit,
    })
}

/// From v12 on, verification adds the partition to the transaction. For a batch that matches an
/// aborted one, that could begin a transaction for a delayed duplicate.
fn needs_coordinator(guard: &Guard, implicit: bool) -> bool {
    !(implicit && guard.matches_aborted())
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
            Duration::from_millis(GATE_WAIT_MS)
        } else {
            PEER_TIMEOUT
        };
        let verified = self.query_coordinator(broker, context, transactional_id);
        let verified = with_timeout(broker, timeout, verified).await;
        let candidates = self.candidates.iter().zip(self.guards);
        let outcomes = candidates.map(|(one, guard)| {
            let mut guard = match guard {
                Some(guard) if needs_coordinator(&guard, self.implicit) => guard,
                other => return resolve_locally(other),
            };
            let why = match &verified {
                Ok(verified) if !one.is_in(&verified.missing) => {
                    guard.approved_for(verified.txn_seq);
                    return Verification::Passed(guard);
                }
                Ok(_) => VerifyError::NotInTxn,
                Err(why) => *why,
            };
            if why.is_retriable() {
                // The producer's later in-flight batches must not overtake the retry.
                one.partition.record_rejection(&one.header);
            } else if guard.matches_aborted() {
                // No later transaction includes the partition, so the batch is a duplicate.
                guard.deny();
                return Verification::Passed(guard);
            }
            Verification::Failed(why)
        });
        outcomes.collect()
    }

    /// Returns the transaction's sequence number and the partitions that are not in it.
    async fn query_coordinator(
        &self,
        broker: &Broker,
        context: &RequestContext,
        id: &str,
    ) -> Result<Verified, TxnError> {
        let (coordinators, session) = (broker.coordinators(), self.session);
        if !self.implicit {
            return coordinators
                .verify_partitions(id, session, &self.requested)
                .await;
        }
        let client = client(context);
        let added = coordinators.add_partitions(id, session, &self.requested, Some(&client));
        let (txn_seq, missing) = match added.await? {
            Added::InTxn(txn_seq) => (txn_seq, TopicPartitions::new()),
            // If one partition is missing, none is added.
            Added::Missing(_) => (0, partitions_of(self.requested.iter())),
        };
        Ok(Verified { txn_seq, missing })
    }
}

impl Candidate {
    fn partition_index(&self) -> i32 {
        i32::try_from(self.partition.id().partition).unwrap_or(i32::MAX)
    }

    fn is_in(&self, partitions: &TopicPartitions) -> bool {
        let known = partitions.get(self.topic.name.as_str());
        known.is_some_and(|numbers| numbers.contains(&self.partition_index()))
    }
}

/// Waits at most `timeout`. A timeout does not cancel the coordinator's work: a partition that is
/// added late is in the transaction without any records.
async fn with_timeout(
    broker: &Broker,
    timeout: Duration,
    query: impl Future<Output = Result<Verified, TxnError>>,
) -> Result<Verified, VerifyError> {
    let deadline = broker.env().clock.sleep(timeout);
    tokio::select! {
        biased;
        response = query => response.map_err(VerifyError::Rejected),
        () = deadline => Err(VerifyError::TimedOut),
    }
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
