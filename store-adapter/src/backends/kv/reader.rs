//! The kv store's read path. Each batch is stored as a metadata entry and chunks of data, so a read
//! scans the entries by offset and then loads only the selected batches. sled's calls block, so
//! reads run on dedicated tasks.

use std::sync::Arc;

use bytes::BytesMut;
use tokio::sync::{mpsc, oneshot};

use super::db::Db;
use super::keys::{self, BatchMeta, CHUNK_BYTES};
use super::shard::{Log, LogRegistry};
use super::state::BatchLookup;
use crate::store::{BatchRange, Bounds, ReadParams, StoreError, StoredBatch};

/// Capacity of a reader task's job queue.
pub(super) const JOBS_MAX: usize = 1024;
/// Size up to which consecutive batches are merged into one [`BatchRange`].
const RANGE_MERGE_BYTES: u64 = 64 << 10;

/// A blocking read for a reader task to run.
pub(super) type Job = Box<dyn FnOnce() + Send>;

/// Runs jobs until every sender is dropped.
pub(super) async fn run(mut jobs: mpsc::Receiver<Job>) {
    while let Some(job) = jobs.recv().await {
        job();
    }
}

/// Runs `read` on a reader task and returns its result.
pub(super) async fn call<T: Send + 'static>(
    reader: &mpsc::Sender<Job>,
    read: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
) -> Result<T, StoreError> {
    let (reply, outcome) = oneshot::channel();
    let job: Job = Box::new(move || {
        // The caller may have been cancelled.
        drop(reply.send(read()));
    });
    let closed = || StoreError::Offline("the store is closed".to_owned());
    reader.send(job).await.map_err(|_| closed())?;
    outcome.await.map_err(|_| closed())?
}

/// Reads one log. Corruption takes its shard, meaning every log in the database, offline.
#[derive(Debug)]
pub(super) struct Reader {
    /// The log.
    pub(super) log: Arc<Log>,
    /// Used after a failed read to check whether the log was deleted concurrently.
    pub(super) registry: Arc<LogRegistry>,
}

impl Reader {
    /// Reads whole batches, from the one that contains `range.from`.
    pub(super) fn read(&self, range: ReadParams) -> Result<Vec<StoredBatch>, StoreError> {
        let bounds = self.log.bounds_for(range.from)?;
        let upto = range.upto.min(bounds.end);
        if range.from >= upto {
            return Ok(Vec::new());
        }
        self.retry_during_compaction(range.from, |db| {
            let mut entries = Vec::new();
            let mut bytes = 0_usize;
            self.scan(db, range.from, |base, meta| {
                bytes = bytes.saturating_add(meta.len as usize);
                let full = bytes > range.max_bytes && (range.within || !entries.is_empty());
                if base >= upto || full {
                    return Ok(false);
                }
                entries.push((base, *meta));
                Ok(true)
            })?;
            let mut batches = Vec::with_capacity(entries.len());
            for (base, meta) in &entries {
                let batch = self.batch(db, *base, meta)?;
                // The entry also covers the gap before the batch, so the batch may start later.
                if batch.base_offset >= upto {
                    break;
                }
                batches.push(batch);
            }
            Ok(batches)
        })
    }

    /// The first batch from offset `from` on with a timestamp of at least `timestamp_ms`.
    pub(super) fn find(
        &self,
        from: i64,
        timestamp_ms: i64,
    ) -> Result<Option<StoredBatch>, StoreError> {
        loop {
            match self.find_once(from, timestamp_ms) {
                // The log was trimmed concurrently; retry.
                Err(StoreError::OutOfRange { .. }) => {}
                found => return found,
            }
        }
    }

    fn find_once(&self, from: i64, timestamp_ms: i64) -> Result<Option<StoredBatch>, StoreError> {
        let Bounds { start, end } = *self.log.bounds.borrow();
        let from = from.max(start);
        if from >= end {
            return self.log.shard.check().map(|()| None);
        }
        self.retry_during_compaction(start, |db| {
            let mut first = None;
            self.scan(db, from, |base, meta| {
                if base < end && meta.max_timestamp >= timestamp_ms {
                    first = Some((base, *meta));
                }
                Ok(base < end && first.is_none())
            })?;
            let first = first.as_ref();
            first
                .map(|(base, meta)| self.batch(db, *base, meta))
                .transpose()
        })
    }

    /// Lists offset ranges with their sizes and timestamps, for retention, from offset `from` until
    /// they total `min_bytes`.
    pub(super) fn batch_ranges(
        &self,
        from: i64,
        min_bytes: u64,
    ) -> Result<Vec<BatchRange>, StoreError> {
        let bounds = self.log.bounds_for(from)?;
        if from >= bounds.end {
            return Ok(Vec::new());
        }
        self.retry_during_compaction(from, |db| {
            let mut ranges: Vec<BatchRange> = Vec::new();
            let mut bytes = 0;
            self.scan(db, from, |base, meta| {
                if base >= bounds.end {
                    return Ok(false);
                }
                let time = if meta.max_timestamp >= 0 {
                    meta.max_timestamp
                } else {
                    meta.append_ms
                };
                let len = u64::from(meta.len);
                match ranges
                    .last_mut()
                    .filter(|last| last.bytes < RANGE_MERGE_BYTES)
                {
                    Some(last) => {
                        last.last = meta.last;
                        last.bytes += len;
                        last.max_timestamp = last.max_timestamp.max(time);
                    }
                    None if bytes >= min_bytes => return Ok(false),
                    None => ranges.push(BatchRange {
                        base: base.max(from),
                        last: meta.last,
                        bytes: len,
                        max_timestamp: time,
                    }),
                }
                bytes += len;
                Ok(true)
            })?;
            Ok(ranges)
        })
    }

    /// Runs `work`, and retries if it reports corruption while compaction was replacing batches: it
    /// may have seen a mix of old and new keys.
    pub(super) fn retry_during_compaction<T>(
        &self,
        from: i64,
        work: impl Fn(&Db) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        loop {
            let seq_before = self.log.compaction_seq();
            let db = self.log.shard.db()?;
            let result = work(&db);
            // As in a seqlock, the counter is odd during a replacement.
            let raced = seq_before % 2 == 1 || self.log.compaction_seq() != seq_before;
            if !(raced && matches!(result, Err(StoreError::Corrupt { .. }))) {
                return self.classify_failure(from, result);
            }
            std::thread::yield_now();
        }
    }

    /// Calls `visit` on each batch entry, from the one containing `from`, until it returns `false`.
    /// The offset passed is the first that the entry covers, including any compaction gap.
    pub(super) fn scan(
        &self,
        db: &Db,
        from: i64,
        mut visit: impl FnMut(i64, &BatchMeta) -> Result<bool, StoreError>,
    ) -> Result<(), StoreError> {
        // Keys identify a log by its creation number, so a recreated log never sees old keys.
        let creation_seq = self.log.creation_seq;
        let missing = |at| db.corruption(format!("log {}: no batch at offset {at}", self.log.id));
        let floor = db.floor(creation_seq, from)?;
        let (base, meta) = floor
            .filter(|(_, meta)| meta.last >= from)
            .ok_or_else(|| missing(from))?;
        if !visit(base, &meta)? {
            return Ok(());
        }
        let mut next = meta.last.saturating_add(1);
        let range =
            keys::batch_key(creation_seq, next)..keys::batch_prefix(creation_seq.saturating_add(1));
        db.scan(range, |key, value| {
            let base = keys::parse_batch_key(key).map(|(_, base)| base);
            let meta = BatchMeta::decode(key, value);
            let (Some(base), Some(meta)) = (base, meta) else {
                return Err(db.corruption(format!("log {}: corrupt batch entry", self.log.id)));
            };
            if base != next {
                return Err(missing(next));
            }
            next = meta.last.saturating_add(1);
            visit(base, &meta)
        })
    }

    /// Loads the batch of an entry and verifies its CRC.
    pub(super) fn batch(
        &self,
        db: &Db,
        base: i64,
        meta: &BatchMeta,
    ) -> Result<StoredBatch, StoreError> {
        let corrupt = || {
            let log = self.log.id;
            db.corruption(format!(
                "log {log}: the data of the batch at offset {base} is missing or corrupt"
            ))
        };
        let len = meta.len as usize;
        let chunk_key = |chunk| keys::chunk_key(self.log.creation_seq, base, chunk);
        let bytes = if len <= CHUNK_BYTES {
            db.get(&chunk_key(0))?.ok_or_else(corrupt)?
        } else {
            let mut bytes = BytesMut::with_capacity(len);
            db.scan(chunk_key(0)..chunk_key(u32::MAX), |_, chunk| {
                bytes.extend_from_slice(chunk);
                Ok(bytes.len() < len)
            })?;
            bytes.freeze()
        };
        if bytes.len() != len || crc32c::crc32c(&bytes) != meta.crc {
            return Err(corrupt());
        }
        // After compaction, the entry may begin before the batch's real base offset.
        let first = bytes.first_chunk::<8>().ok_or_else(corrupt)?;
        Ok(StoredBatch {
            base_offset: i64::from_be_bytes(*first),
            bytes,
            last_offset: meta.last,
            append_ms: meta.append_ms,
        })
    }

    /// Classifies a failed read. A concurrent deletion or trim yields `NotFound` or `OutOfRange`;
    /// any other failure takes the shard offline.
    fn classify_failure<T>(&self, from: i64, read: Result<T, StoreError>) -> Result<T, StoreError> {
        let Err(error) = read else {
            return read;
        };
        let registered = self.registry.get(self.log.id);
        if registered.is_none_or(|log| log.creation_seq != self.log.creation_seq) {
            self.log.shard.check()?;
            return Err(StoreError::NotFound);
        }
        self.log.bounds_for(from)?;
        self.log.shard.take_offline(&error);
        Err(error)
    }
}
