//! Helpers of the store conformance suite: sample batches, log IDs and shorthands for store calls.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use uuid::Uuid;

use super::Harness;
use crate::ids::{LeaderEpoch, LogId, OwnerEpoch, ShardId};
use crate::record::batch::{Batch, HEADER_LEN};
use crate::store::{Append, Bounds, Commit, LogStore, Op, StoreError, StoredBatch};

/// A batch with a record count of `records` and a total size of `bytes`. `fill` seeds its body.
///
/// # Panics
/// If `bytes` is less than the 61 bytes of a batch header.
pub fn batch_of(records: u16, bytes: usize, timestamp_ms: i64, fill: u8) -> Batch {
    let body = bytes.checked_sub(HEADER_LEN).expect("a whole header");
    let mut out = BytesMut::with_capacity(bytes);
    // The v2 header: base offset, length, leader epoch, magic, CRC, attributes, last offset delta,
    // base and max timestamp, producer ID, producer epoch, base sequence and record count.
    out.put_i64(0);
    out.put_i32(i32::try_from(bytes - 12).unwrap());
    out.put_i32(-1);
    out.put_i8(2);
    out.put_u32(0);
    out.put_i16(0);
    out.put_i32(i32::from(records) - 1);
    out.put_i64(timestamp_ms);
    out.put_i64(timestamp_ms);
    out.put_i64(-1);
    out.put_i16(-1);
    out.put_i32(-1);
    out.put_i32(i32::from(records));
    // Pseudo-random content, so that a swapped or shifted byte is detected.
    let mut state = u32::from(fill).wrapping_mul(0x9e37_79b9) | 1;
    out.put_bytes(0, body);
    for byte in &mut out[HEADER_LEN..] {
        state ^= state << 13;
        state ^= state >> 17;
        state ^= state << 5;
        *byte = (state >> 16 & 0xff) as u8;
    }
    let crc = crc32c::crc32c(&out[21..]);
    out[17..21].copy_from_slice(&crc.to_be_bytes());
    Batch::parse(out.freeze()).unwrap()
}

/// A 100-byte batch of one record. `fill` is its timestamp and seeds its body.
pub fn batch(fill: u8) -> Batch {
    batch_of(1, 100, i64::from(fill), fill)
}

/// One broker that owns shard 0, a set of logs, and shorthands for calls to its store.
#[derive(Debug)]
pub struct Fixture<'a> {
    /// The harness.
    pub harness: &'a dyn Harness,
    /// The broker's store.
    pub store: Arc<dyn LogStore>,
    /// The owner epoch with which shard 0 was opened.
    pub owner: OwnerEpoch,
}

/// The shard that most cases use.
pub(super) const SHARD: ShardId = ShardId(0);

/// The ID of a partition's log, with `topic` as the topic's UUID.
pub(super) fn log(topic: u128, partition: u32) -> LogId {
    LogId {
        topic: Uuid::from_u128(topic),
        partition,
    }
}

/// The log that most cases use.
pub(super) fn main_log() -> LogId {
    log(1, 0)
}

/// The initial leader epoch in most cases.
pub(super) const EPOCH: LeaderEpoch = LeaderEpoch(1);

impl<'a> Fixture<'a> {
    /// A new broker that has opened shard 0, and so fenced those with a lower `instance`.
    pub async fn open(harness: &'a dyn Harness, instance: u64) -> Self {
        let store = harness.broker();
        let owner = OwnerEpoch {
            assignment: 1,
            instance,
        };
        let info = store.open_shard(SHARD, owner).await.unwrap();
        assert_eq!(info.damaged, []);
        Self {
            harness,
            store,
            owner,
        }
    }

    /// A new broker with one log, created and acquired.
    pub async fn with_log(harness: &'a dyn Harness) -> Self {
        let fixture = Self::open(harness, 1).await;
        fixture.add(main_log()).await;
        fixture
    }

    /// Creates and acquires a log.
    pub async fn add(&self, id: LogId) {
        self.store.create(id, "orders", SHARD).await.unwrap();
        self.store.acquire(id, EPOCH).await.unwrap();
    }

    /// Kills this broker and opens the shard as the next instance. `None` if it cannot be killed.
    pub async fn killed(self) -> Option<Self> {
        if !self.harness.kill(&self.store) {
            return None;
        }
        Some(Self::open(self.harness, self.owner.instance + 1).await)
    }

    /// Closes this broker and opens the shard as the next instance.
    pub async fn reopened(self) -> Self {
        self.store.close().await.unwrap();
        Self::open(self.harness, self.owner.instance + 1).await
    }

    /// Queues one append under [`EPOCH`].
    pub fn submit(&self, id: LogId, end: i64, batch: &Batch) -> Commit {
        self.store.submit(vec![append(id, EPOCH, end, batch)])
    }

    /// Appends one batch; returns the new log end offset.
    pub async fn append(&self, id: LogId, batch: &Batch) -> i64 {
        let end = self.end(id);
        self.submit(id, end, batch).await.unwrap();
        self.end(id)
    }

    /// Appends one batch of one record for each byte of `fills`.
    pub async fn fill(&self, id: LogId, fills: std::ops::Range<u8>) {
        let base = self.end(id);
        let commits: Vec<Commit> = (base..)
            .zip(fills)
            .map(|(end, fill)| self.submit(id, end, &batch(fill)))
            .collect();
        for commit in commits {
            commit.await.unwrap();
        }
    }

    /// Advances the log start offset.
    pub async fn trim(&self, id: LogId, start: i64) -> Result<(), StoreError> {
        let epoch = EPOCH;
        let op = Op::Trim {
            log: id,
            epoch,
            start,
        };
        self.store.submit(vec![op]).await
    }

    /// The bounds of an open log.
    pub fn bounds(&self, id: LogId) -> Bounds {
        self.store.bounds(id).unwrap()
    }

    /// The end offset of an open log.
    pub fn end(&self, id: LogId) -> i64 {
        self.bounds(id).end
    }

    /// Reads batches. If the store's reads may lag, reads twice so that the result is current.
    pub async fn read(
        &self,
        id: LogId,
        from: i64,
        max_bytes: usize,
        upto: i64,
    ) -> Result<Vec<StoredBatch>, StoreError> {
        if self.store.caps().reads_lag {
            // Ignore this result: the second read is the one that is checked.
            drop(self.store.read(id, from, max_bytes, upto).await);
        }
        self.store.read(id, from, max_bytes, upto).await
    }

    /// Everything from `from` on, in as many reads as it takes.
    pub async fn read_all(&self, id: LogId, from: i64) -> Vec<StoredBatch> {
        let mut all = Vec::new();
        let mut next = from;
        loop {
            let batches = self.read(id, next, 1 << 20, i64::MAX).await.unwrap();
            let Some(last) = batches.last() else {
                return all;
            };
            next = last.last_offset + 1;
            all.extend(batches);
        }
    }

    /// Asserts that the log holds exactly the batches of `fills`, one record each, from `base`.
    pub async fn assert_fills(&self, id: LogId, base: i64, fills: std::ops::Range<u8>) {
        let found = self.read_all(id, base).await;
        assert_eq!(found.len(), fills.len());
        for ((offset, fill), stored) in (base..).zip(fills).zip(&found) {
            assert_eq!(stored.base_offset, offset);
            assert_eq!(stored.bytes, batch(fill).stamp(offset, EPOCH).to_bytes());
        }
    }
}

/// The operation that appends `batch` at `end`.
pub(super) fn append(id: LogId, epoch: LeaderEpoch, end: i64, batch: &Batch) -> Op {
    Op::Append(Append {
        log: id,
        epoch,
        expect_end: end,
        append_ms: 1_000_000 + end,
        batch: batch.stamp(end, epoch),
    })
}

/// The bytes of each batch.
pub(super) fn bytes_of(batches: &[StoredBatch]) -> Vec<Bytes> {
    batches.iter().map(|batch| batch.bytes.clone()).collect()
}
