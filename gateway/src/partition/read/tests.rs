//! Tests of offset lookups by timestamp.

use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::join_all;
use store_adapter::batch::{Batch, BatchHeader};
use store_adapter::memory::MemoryStore;

use super::super::testing::{ManualIoRuntime, NO_PRODUCER, header, lead_with_manual_io};
use super::*;
use crate::protocol::admitted::RequestMemory;

fn batch(attributes: i16, timestamps: (i64, i64), body: &[u8]) -> Batch {
    let header = BatchHeader {
        base_timestamp: timestamps.0,
        max_timestamp: timestamps.1,
        ..header(attributes, NO_PRODUCER)
    };
    Batch::assemble(header, body)
}

/// A partition that holds `batches`, and the runtime that collects its I/O tasks.
async fn log(batches: &[Batch]) -> (Arc<Partition>, Arc<ManualIoRuntime>) {
    let (partition, io_tasks) = lead_with_manual_io(Arc::new(MemoryStore::new())).await;
    for batch in batches {
        let appended = partition.append(batch, RequestMemory::default());
        appended.outcome().await.unwrap();
    }
    (partition, io_tasks)
}

const RECORD: &[u8] = &[12, 0, 0, 0, 1, 0, 0];

#[tokio::test]
async fn concurrent_decompression_is_limited() {
    let (partition, io_tasks) = log(&[batch(1, (100, 200), b"opaque")]).await;
    let lookups = (0..10).map(|_| partition.offset_for_timestamp(150, Isolation::ReadUncommitted));
    let mut all = Box::pin(join_all(lookups));
    let mut decompressed = 0;
    let found = loop {
        if let Some(found) = all.as_mut().now_or_never() {
            break found;
        }
        let tasks = io_tasks.take();
        assert!((1..=2).contains(&tasks.len()), "{}", tasks.len());
        decompressed += tasks.len();
        for task in tasks {
            task.now_or_never().unwrap();
        }
    };
    assert_eq!(decompressed, 10);
    assert!(found.into_iter().all(|found| found.unwrap().offset == 0));
}

#[tokio::test]
async fn overstated_max_timestamp_does_not_hide_later_batches() {
    let isolation = Isolation::ReadUncommitted;
    let claims_900 = batch(0, (100, 900), RECORD);
    let has_500 = batch(0, (500, 500), RECORD);
    let (partition, io_tasks) = log(&[claims_900, has_500, batch(0, (300, 300), RECORD)]).await;
    for (requested, offset, timestamp) in [(50, 0, 100), (400, 1, 500), (900, -1, -1)] {
        let found = partition
            .offset_for_timestamp(requested, isolation)
            .await
            .unwrap();
        assert_eq!((found.offset, found.timestamp), (offset, timestamp));
    }
    let found = partition.max_timestamp(isolation).await.unwrap();
    assert_eq!((found.offset, found.timestamp), (1, 500));
    assert!(io_tasks.take().is_empty(), "short ones need no thread");
}
