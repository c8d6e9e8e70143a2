//! Routes verification requests (KIP-890) to a transaction's coordinator, local or remote.
//!
//! A partition or group may be on a different broker than the coordinator. Each request goes to the
//! local coordinator first, and to a peer if that returns [`TxnError::NotCoordinator`].

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::sync::Arc;

use coordinator::machine::txn::{
    AddKind, AddResult, Client, RequestedPartition, Session, TxnError, VerifyResult,
};
use coordinator::service::txns::{PendingMarkerReport, Txns};
use store_adapter::fault::{Fault, planted};
use store_adapter::ids::ProducerId;
use store_adapter::runtime::BoxFuture;

/// Transaction coordinators on other brokers. `id` is the transactional ID, and `session` its
/// producer ID and epoch. A request that gets no response fails with
/// [`TxnError::CoordinatorNotAvailable`] within a bounded time.
pub trait Peers: Send + Sync + Debug + 'static {
    /// As [`Txns::verify_partitions`].
    fn verify_partitions(
        &self,
        id: &str,
        session: Session,
        partitions: &[RequestedPartition],
    ) -> BoxFuture<'static, Result<VerifyResult, TxnError>>;
    /// As [`Txns::add_partitions`], on behalf of Produce.
    fn add_partitions(
        &self,
        id: &str,
        session: Session,
        partitions: &[RequestedPartition],
        client: Option<&Client>,
    ) -> BoxFuture<'static, Result<AddResult, TxnError>>;
    /// As [`Txns::verify_group`].
    fn verify_group(
        &self,
        id: &str,
        session: Session,
        group: &str,
    ) -> BoxFuture<'static, Result<Option<u64>, TxnError>>;
    /// Despite its name, returns the *decided* transactions of `producers` whose markers may be
    /// unwritten, merged from all other brokers.
    fn undecided(
        &self,
        producers: &BTreeSet<ProducerId>,
    ) -> BoxFuture<'static, Result<PendingMarkerReport, TxnError>>;
    /// As [`Txns::add_groups`], on behalf of TxnOffsetCommit.
    fn add_groups(
        &self,
        id: &str,
        session: Session,
        group: &Arc<str>,
        client: Option<&Client>,
    ) -> BoxFuture<'static, Result<AddResult, TxnError>>;
}

/// The [`Peers`] of a standalone broker.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoPeers;

fn not_coordinator<T: Send + 'static>() -> BoxFuture<'static, Result<T, TxnError>> {
    Box::pin(std::future::ready(Err(TxnError::NotCoordinator)))
}

impl Peers for NoPeers {
    fn undecided(
        &self,
        _: &BTreeSet<ProducerId>,
    ) -> BoxFuture<'static, Result<PendingMarkerReport, TxnError>> {
        Box::pin(std::future::ready(Ok(PendingMarkerReport::default())))
    }

    fn verify_partitions(
        &self,
        _: &str,
        _: Session,
        _: &[RequestedPartition],
    ) -> BoxFuture<'static, Result<VerifyResult, TxnError>> {
        not_coordinator()
    }

    fn add_partitions(
        &self,
        _: &str,
        _: Session,
        _: &[RequestedPartition],
        _: Option<&Client>,
    ) -> BoxFuture<'static, Result<AddResult, TxnError>> {
        not_coordinator()
    }

    fn verify_group(
        &self,
        _: &str,
        _: Session,
        _: &str,
    ) -> BoxFuture<'static, Result<Option<u64>, TxnError>> {
        not_coordinator()
    }

    fn add_groups(
        &self,
        _: &str,
        _: Session,
        _: &Arc<str>,
        _: Option<&Client>,
    ) -> BoxFuture<'static, Result<AddResult, TxnError>> {
        not_coordinator()
    }
}

/// The coordinator of a transactional id, wherever it is.
#[derive(Debug)]
pub struct Coordinators {
    local: Txns,
    peers: Arc<dyn Peers>,
}

impl Coordinators {
    pub(super) fn new(local: Txns, peers: Arc<dyn Peers>) -> Self {
        Self { local, peers }
    }

    /// The local coordinator.
    pub(super) fn local(&self) -> &Txns {
        &self.local
    }

    /// Which of the partitions are not in the open transaction.
    ///
    /// # Errors
    /// As [`Txns::verify_partitions`].
    pub async fn verify_partitions(
        &self,
        id: &str,
        session: Session,
        partitions: &[RequestedPartition],
    ) -> Result<VerifyResult, TxnError> {
        match self.local.verify_partitions(id, session, partitions).await {
            Err(TxnError::NotCoordinator) => {
                let remote = self.peers.verify_partitions(id, session, partitions);
                remote.await
            }
            result => result,
        }
    }

    /// Adds partitions to the transaction implicitly, for Produce.
    ///
    /// # Errors
    /// As [`Txns::add_partitions`].
    pub async fn add_partitions(
        &self,
        id: &str,
        session: Session,
        partitions: &[RequestedPartition],
        client: Option<&Client>,
    ) -> Result<AddResult, TxnError> {
        let kind = AddKind::Implicit;
        let local = self
            .local
            .add_partitions(id, session, partitions, kind, client);
        match local.await {
            Err(TxnError::NotCoordinator) => {
                let remote = self.peers.add_partitions(id, session, partitions, client);
                remote.await
            }
            result => result,
        }
    }

    /// The open transaction's number within its transactional ID, if the group is in it.
    ///
    /// # Errors
    /// As [`Txns::verify_group`].
    pub async fn verify_group(
        &self,
        id: &str,
        session: Session,
        group: &str,
    ) -> Result<Option<u64>, TxnError> {
        match self.local.verify_group(id, session, group).await {
            Err(TxnError::NotCoordinator) => {
                let remote = self.peers.verify_group(id, session, group);
                remote.await
            }
            result => result,
        }
    }

    /// Queries all coordinators for these producers' decided transactions whose markers may be
    /// unwritten. Local state is not enough, because a decision may reach other brokers late.
    ///
    /// # Errors
    /// If a coordinator fails. [`TxnError::CoordinatorNotAvailable`] if no broker responds for some
    /// slot (hash bucket of transactional IDs), since that slot's decisions are unknown.
    pub async fn pending_markers(
        &self,
        producers: &BTreeSet<ProducerId>,
    ) -> Result<PendingMarkerReport, TxnError> {
        // A deliberate bug that only the simulation enables, to prove that its checks catch it.
        let remote = if planted(Fault::OthersNotAsked) {
            PendingMarkerReport {
                slots: (0..self.local.slot_count()).collect(),
                ..PendingMarkerReport::default()
            }
        } else {
            self.peers.undecided(producers).await?
        };
        // Query the local coordinator last, so that its result does not age while peers respond.
        let local = self.local.pending_markers(producers).await?;
        let report = local.and(remote);
        if (0..self.local.slot_count()).any(|slot| !report.slots.contains(&slot)) {
            return Err(TxnError::CoordinatorNotAvailable);
        }
        Ok(report)
    }

    /// Adds a group to the transaction implicitly, for TxnOffsetCommit.
    ///
    /// # Errors
    /// As [`Txns::add_groups`].
    pub async fn add_groups(
        &self,
        id: &str,
        session: Session,
        group: &Arc<str>,
        client: Option<&Client>,
    ) -> Result<AddResult, TxnError> {
        let kind = AddKind::Implicit;
        let local = self.local.add_groups(id, session, group, kind, client);
        match local.await {
            Err(TxnError::NotCoordinator) => {
                let remote = self.peers.add_groups(id, session, group, client);
                remote.await
            }
            result => result,
        }
    }
}
