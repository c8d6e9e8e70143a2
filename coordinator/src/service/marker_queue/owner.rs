//! The coordinator's side of marker queues, which ensures that other brokers eventually write every
//! marker. It records acknowledgements (entries that the receiver renamed to done files), rewrites
//! missing entries and removes obsolete files.

use store_adapter::fault::{Fault, planted};
use store_adapter::ids::{BrokerId, ProducerId};
use uuid::Uuid;

use super::{MarkerQueues, QueueEntryStatus, QueueFileError, QueueName};
use crate::machine::txn::{QueueEntryName, TxnError};
use crate::service::txns::{PendingQueueFile, Txns};

/// Why a transactional ID's pending markers could not be reconciled. The attempt is retried.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReconcileError {
    /// The transactional ID's state is unavailable or could not be written.
    #[error(transparent)]
    Txn(#[from] TxnError),
    /// A file could not be read, written or removed.
    #[error(transparent)]
    File(#[from] QueueFileError),
}

impl MarkerQueues {
    /// Reconciles the markers of `id` that are pending on other brokers. Drops those for deleted
    /// topics, reroutes those whose partition or group has moved, records acknowledgements and
    /// rewrites missing entries.
    pub async fn reconcile(
        &self,
        txns: &Txns,
        id: &str,
        this_broker: BrokerId,
        is_deleted: impl Fn(Uuid) -> bool,
    ) {
        if let Err(error) = self.try_reconcile(txns, id, this_broker, is_deleted).await {
            tracing::warn!(%id, %error, "failed to reconcile markers pending on other brokers");
        }
    }

    async fn try_reconcile(
        &self,
        txns: &Txns,
        id: &str,
        this_broker: BrokerId,
        is_deleted: impl Fn(Uuid) -> bool,
    ) -> Result<(), ReconcileError> {
        txns.forget_deleted(id, is_deleted).await?;
        txns.reroute(id, this_broker).await?;
        // A failing queue must not block the other queues.
        let mut outcome = Ok(());
        for pending in txns.pending_entries(id)? {
            let reconciled = self.reconcile_entry(txns, id, pending).await;
            outcome = outcome.and(reconciled);
        }
        outcome
    }

    async fn reconcile_entry(
        &self,
        txns: &Txns,
        id: &str,
        mut pending: PendingQueueFile,
    ) -> Result<(), ReconcileError> {
        let name = QueueName {
            to: pending.broker,
            pid: ProducerId(pending.file.producer_id),
            record_epoch: pending.record_epoch,
        };
        // The transaction's number within its transactional ID.
        let txn_seq = pending.txn_seq;
        loop {
            let done = match self
                .entry_status(name, txn_seq, pending.file.clone())
                .await?
            {
                QueueEntryStatus::Queued => return Ok(()),
                // A deliberate bug that only tests enable: a lost entry counts as acknowledged.
                QueueEntryStatus::Missing if planted(Fault::OwedDropped) => {
                    Box::new(pending.file.clone())
                }
                QueueEntryStatus::Missing => {
                    return Ok(self.rewrite_entry(id, name, pending).await?);
                }
                QueueEntryStatus::Done(done) => done,
            };
            let entry_name = QueueEntryName {
                broker: name.to,
                pid: name.pid,
                record_epoch: name.record_epoch,
            };
            // Persist the acknowledgement first. Otherwise a crash in between would cause the entry
            // to be rewritten.
            txns.confirm(id, &entry_name, txn_seq, &done.pending_work())
                .await?;
            self.remove_done(name, txn_seq).await?;
            // Work assigned to the broker after it read the entry is still pending.
            let mut remaining = txns.pending_entries(id)?.into_iter();
            let is_same_entry = |remaining: &PendingQueueFile| {
                remaining.txn_seq == txn_seq
                    && remaining.broker == name.to
                    && remaining.file.producer_id == name.pid.0
            };
            match remaining.rfind(is_same_entry) {
                Some(remaining) => pending = remaining,
                None => return Ok(()),
            }
        }
    }

    async fn rewrite_entry(
        &self,
        id: &str,
        name: QueueName,
        pending: PendingQueueFile,
    ) -> Result<(), QueueFileError> {
        match self.put(name, pending.file).await {
            Ok(()) => tracing::info!(%id, to = name.to.0, "rewrote a marker queue entry"),
            Err(QueueFileError::Waits) => {
                tracing::debug!(
                    %id,
                    to = name.to.0,
                    "marker queue entry is waiting for the previous one"
                );
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Removes obsolete entries and done files, which a crash between two steps can leave.
    ///
    /// # Errors
    /// If a queue can't be read, or a file not removed.
    pub async fn remove_obsolete(&self, txns: &Txns) -> Result<(), QueueFileError> {
        for listed in self.list_all().await? {
            let to = listed.name.to;
            let Some(file) = &listed.file else { continue };
            if txns.is_obsolete(listed.name, file).await {
                let (id, txn_seq) = (&file.transactional_id, file.txn_seq);
                tracing::warn!(%id, txn_seq, to = to.0, "removing an obsolete marker queue file");
                self.remove(listed).await?;
            }
        }
        Ok(())
    }
}
