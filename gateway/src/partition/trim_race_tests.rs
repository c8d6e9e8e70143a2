//! Reads that race with a trim: the log start offset moves before the store's result is used.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex as SyncMutex;
use store_adapter::batch::{Batch, BatchHeader};
use store_adapter::ids::{OwnerEpoch, ProducerEpoch, ProducerId};
use store_adapter::memory::MemoryStore;
use store_adapter::runtime::Env;
use store_adapter::store::{BatchRange, StoreFuture, StoredBatch};
use store_adapter::testing::{HookedStore, StoreHooks};
use tokio::sync::oneshot;

use super::testing::{LOG, NO_PRODUCER, SHARD, header, lead_on};
use super::*;
use crate::protocol::admitted::RequestMemory;

/// Pauses a store call: it signals `reached`, then waits for `resume`.
#[derive(Debug)]
struct Gate {
    reached: oneshot::Sender<()>,
    resume: oneshot::Receiver<()>,
}

/// A store that can pause its next read, usually after the result has been computed.
pub(super) type PausingStore = HookedStore<Pauses>;

#[derive(Debug, Default)]
pub(super) struct Pauses {
    gate: SyncMutex<Option<Gate>>,
    /// `find_time` pauses only if it finds a batch for this timestamp or a later one.
    from_ms: SyncMutex<i64>,
    /// The number of pieces returned.
    pub(super) pieces_read: AtomicUsize,
}

impl Pauses {
    async fn wait_at_gate(&self) {
        let gate = self.gate.lock().take();
        if let Some(Gate { reached, resume }) = gate {
            reached.send(()).unwrap();
            resume.await.unwrap();
        }
    }

    /// Runs `query`, and runs `meanwhile` while the store's next read is paused.
    async fn run_paused<T>(
        &self,
        query: impl Future<Output = T>,
        meanwhile: impl Future<Output = ()>,
    ) -> T {
        let (reached, is_reached) = oneshot::channel();
        let (release, resume) = oneshot::channel();
        *self.gate.lock() = Some(Gate { reached, resume });
        let other = async move {
            is_reached.await.unwrap();
            meanwhile.await;
            release.send(()).unwrap();
        };
        tokio::join!(query, other).0
    }
}

impl StoreHooks for Pauses {
    fn read<'a>(
        &'a self,
        max_bytes: usize,
        read: impl FnOnce() -> StoreFuture<'a, Vec<StoredBatch>> + Send + 'a,
    ) -> StoreFuture<'a, Vec<StoredBatch>> {
        Box::pin(async move {
            // A one-byte read probes one batch. Pause before it, so that the trim makes it fail.
            if max_bytes == 1 {
                self.wait_at_gate().await;
                return read().await;
            }
            let result = read().await;
            self.wait_at_gate().await;
            result
        })
    }

    fn find_time<'a>(
        &'a self,
        inner: &'a dyn LogStore,
        id: LogId,
        from: i64,
        timestamp_ms: i64,
    ) -> StoreFuture<'a, Option<StoredBatch>> {
        Box::pin(async move {
            let found = inner.find_time(id, from, timestamp_ms).await?;
            let pauses = found.is_some() && timestamp_ms >= *self.from_ms.lock();
            if pauses {
                self.wait_at_gate().await;
            }
            Ok(found)
        })
    }

    fn pieces<'a>(
        &'a self,
        inner: &'a dyn LogStore,
        id: LogId,
        from: i64,
        min_bytes: u64,
    ) -> StoreFuture<'a, Vec<BatchRange>> {
        Box::pin(async move {
            let pieces = inner.pieces(id, from, min_bytes).await?;
            self.pieces_read.fetch_add(pieces.len(), Ordering::Relaxed);
            Ok(pieces)
        })
    }
}

pub(super) async fn store() -> Arc<PausingStore> {
    let inner = MemoryStore::new();
    let owner = OwnerEpoch {
        assignment: 1,
        instance: 1,
    };
    inner.open_shard(SHARD, owner).await.unwrap();
    inner.create(LOG, "t", SHARD).await.unwrap();
    Arc::new(PausingStore {
        inner: Arc::new(inner),
        hooks: Pauses::default(),
    })
}

pub(super) async fn lead(store: &Arc<PausingStore>, epoch: u32) -> Arc<Partition> {
    lead_on(store.clone(), Env::real(), epoch, Arc::default()).await
}

/// Appends one record. With a sequence number, it belongs to a transaction of producer 7.
pub(super) async fn append(partition: &Arc<Partition>, transactional: Option<i32>, timestamp: i64) {
    let header = BatchHeader {
        base_timestamp: timestamp,
        max_timestamp: timestamp,
        ..match transactional {
            Some(sequence) => header(0x10, (7, 0, sequence)),
            None => header(0, NO_PRODUCER),
        }
    };
    let batch = Batch::assemble(header, &[12, 0, 0, 0, 1, 0, 0]);
    let ticket = partition.append_in_txn(&batch, TxnStart::Unverified, RequestMemory::default());
    ticket.outcome().await.unwrap();
}

async fn abort(partition: &Arc<Partition>, txn_seq: u64) {
    let marker = Marker {
        producer_id: ProducerId(7),
        producer_epoch: ProducerEpoch(0),
        commit: false,
        coordinator_epoch: 1,
        txn_seq: Some(txn_seq),
    };
    partition.append_marker(marker).outcome().await.unwrap();
}

#[tokio::test]
async fn read_committed_racing_a_trim_exposes_no_aborted_record() {
    let store = store().await;
    let partition = lead(&store, 1).await;
    append(&partition, Some(0), 1).await;
    append(&partition, Some(1), 1).await;
    abort(&partition, 1).await;
    append(&partition, None, 1).await;
    let trimmed = |upto: i64| {
        let partition = partition.clone();
        async move { partition.delete_records(upto).await.map(|_| ()).unwrap() }
    };
    // A trim past the marker drops the aborted transaction from the index.
    let read = partition.read(0, 1 << 20, Isolation::ReadCommitted);
    let read = store.hooks.run_paused(read, trimmed(3)).await;
    assert_eq!(read.unwrap_err(), ReadError::OffsetOutOfRange);
    let read = partition
        .read_within(3, 1 << 20, Isolation::ReadCommitted)
        .await;
    assert_eq!(read.unwrap().aborted.unwrap(), []);
    // A trim up to the fetch offset keeps the aborted transaction, so the read succeeds.
    append(&partition, Some(2), 1).await;
    abort(&partition, 2).await;
    let read = partition.read(4, 1 << 20, Isolation::ReadCommitted);
    let read = store.hooks.run_paused(read, trimmed(4)).await.unwrap();
    assert_eq!(read.aborted.unwrap(), [(7, 4)]);
    // `read_uncommitted` needs no list of aborted transactions, so any trim is harmless.
    let read = partition.read(4, 1 << 20, Isolation::ReadUncommitted);
    let read = store.hooks.run_paused(read, trimmed(6)).await.unwrap();
    assert_eq!((read.batches.len(), read.aborted), (2, None));
}

#[tokio::test]
async fn timestamp_lookup_is_retried_if_its_record_is_trimmed() {
    let store = store().await;
    let partition = lead(&store, 1).await;
    for timestamp in [50, 90, 70, 60] {
        append(&partition, None, timestamp).await;
    }
    let trim = |upto: i64| {
        let partition = partition.clone();
        async move { partition.delete_records(upto).await.map(|_| ()).unwrap() }
    };
    let isolation = Isolation::ReadUncommitted;
    let found = store
        .hooks
        .run_paused(partition.offset_for_timestamp(45, isolation), trim(1))
        .await;
    assert_eq!(found.unwrap().offset, 1);
    // Trim during the binary search, after it has found a timestamp of at least 71.
    *store.hooks.from_ms.lock() = 71;
    let found = store
        .hooks
        .run_paused(partition.max_timestamp(isolation), trim(2))
        .await;
    *store.hooks.from_ms.lock() = 0;
    let found = found.unwrap();
    assert_eq!((found.offset, found.timestamp), (2, 70));
    // A match that survives the trim is returned. If no match survives, the result is `NONE`.
    let found = store
        .hooks
        .run_paused(partition.offset_for_timestamp(65, isolation), trim(2))
        .await;
    assert_eq!(found.unwrap().offset, 2);
    let found = store
        .hooks
        .run_paused(partition.offset_for_timestamp(65, isolation), trim(3))
        .await;
    assert_eq!(found.unwrap(), ListedOffset::NONE);
}

#[tokio::test]
async fn epoch_end_is_found_during_a_concurrent_trim() {
    let store = store().await;
    for epoch in [1, 3, 5] {
        let partition = lead(&store, epoch).await;
        for _ in 0..4 {
            append(&partition, None, 1).await;
        }
    }
    let partition = lead(&store, 6).await;
    // The binary search first probes the middle of the twelve records, which the trim deletes.
    let trim = async { partition.delete_records(8).await.map(|_| ()).unwrap() };
    let end = store
        .hooks
        .run_paused(partition.end_of_epoch(3), trim)
        .await
        .unwrap();
    assert_eq!((end.epoch, end.end_offset), (3, 8));
}
