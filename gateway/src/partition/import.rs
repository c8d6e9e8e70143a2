//! Imports into a *mirror* partition, which copies a partition of another Kafka cluster. Batches
//! keep their records and offsets.

use std::sync::Arc;

use store_adapter::batch::{Batch, BatchHeader};
use store_adapter::control::EndTxnMarker;
use store_adapter::ids::ProducerId;

use super::open::stored_meta;
use super::{AppendError, AppendTicket, Partition, State, lagging_read};
use crate::protocol::admitted::RequestMemory;

/// Why batches were not imported.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ImportError {
    #[error("the batches do not continue from the log end offset {0}")]
    NotAtEnd(i64),
    #[error(transparent)]
    Append(#[from] AppendError),
}

impl Partition {
    /// Appends `batches`, which must continue the log without a gap, and waits until they are
    /// durable. After an error, the log may hold any prefix of them. `permit` keeps the queued
    /// batches charged to the request memory limit.
    pub(crate) async fn import(
        self: &Arc<Self>,
        batches: &[Batch],
        permit: &RequestMemory,
    ) -> Result<(), ImportError> {
        // The store's limit on batch size.
        let max = self.deps.store.caps().max_append;
        if batches.iter().any(|batch| batch.bytes().len() > max) {
            return Err(AppendError::TooLarge.into());
        }
        let tickets = {
            let mut state = self.state.lock();
            state.check_open()?;
            let follows = |next: i64, batch: &Batch| {
                let header = batch.header();
                let fits = header.base_offset == next && header.last_offset_delta >= 0;
                header.last_offset().checked_add(1).filter(|_| fits)
            };
            let end = state.next_offset;
            (batches.iter().try_fold(end, follows)).ok_or(ImportError::NotAtEnd(end))?;
            let queue = |batch| self.queue_imported(&mut state, batch, permit.clone());
            batches.iter().map(queue).collect()
        };
        Ok(wait_until_durable(tickets).await?)
    }

    /// Aborts the imported transactions that are open, so that the partition can accept producers.
    pub(crate) async fn abort_imported(self: &Arc<Self>) -> Result<(), AppendError> {
        self.end_imported(false, |_| true).await
    }

    /// Ends those of the producers that are `chosen`.
    pub(crate) async fn end_imported(
        self: &Arc<Self>,
        commit: bool,
        chosen: impl Fn(ProducerId) -> bool,
    ) -> Result<(), AppendError> {
        // Wait for queued imports, which may still open a transaction.
        self.drain().await?;
        let now_ms = self.deps.env.clock.wall_ms();
        let tickets = {
            let mut state = self.state.lock();
            state.check_open()?;
            let open = state.producers.imported_txns().filter(|it| chosen(it.0));
            let open: Vec<_> = open.map(|(id, entry)| (id, entry.epoch)).collect();
            let end = EndTxnMarker {
                commit,
                coordinator_epoch: 0,
                // No local coordinator has given this transaction a number.
                txn_seq: None,
            };
            let queue = |(id, epoch)| {
                let marker = end.to_batch(id, epoch, now_ms);
                let header = BatchHeader {
                    base_offset: state.next_offset,
                    ..*marker.header()
                };
                let marker = Batch::assemble(header, marker.imported().records());
                self.queue_imported(&mut state, &marker, RequestMemory::default())
            };
            open.into_iter().map(queue).collect()
        };
        wait_until_durable(tickets).await
    }

    /// When the last batch was appended, in ms since the Unix epoch; -1 for an empty log.
    pub(crate) async fn last_append_ms(&self) -> Result<i64, AppendError> {
        let visible = self.visible();
        let end = visible.high_watermark;
        if visible.log_start == end {
            return Ok(-1);
        }
        // Retries an empty result once, because the store may read from a lagging replica.
        let last = lagging_read::read(&*self.deps.store, self.log, end - 1, 1, end).await?;
        Ok(last.first().map_or(-1, |batch| batch.append_ms))
    }

    /// Submits a batch to the store. The ticket resolves when it is durable or has failed.
    fn queue_imported(
        self: &Arc<Self>,
        state: &mut State,
        batch: &Batch,
        permit: RequestMemory,
    ) -> AppendTicket {
        // `imported` keeps the offsets, and marks the batch with leader epoch -1.
        let (stamped, now_ms) = (batch.imported(), self.deps.env.clock.wall_ms());
        let meta = stored_meta(stamped.header(), batch.bytes(), now_ms);
        self.queue_at(now_ms, state, stamped, meta, permit)
    }
}

async fn wait_until_durable(tickets: Vec<AppendTicket>) -> Result<(), AppendError> {
    for ticket in tickets {
        ticket.outcome().await?;
    }
    Ok(())
}
