//! Log compaction for the kv store, which has one database entry per batch. Each *step* filters
//! about 1 MiB of a log's batches, and replaces them with the result in one group commit.
//!
//! A log's entries cover its offsets without gaps, even after compaction: the entry of the next
//! surviving batch is keyed by the first removed offset, and the batch's own bytes hold its real
//! base offset. If no batch of the step survives after a removed one, the last removed batch stays
//! as an empty batch without a producer. The last batch of a log is never changed.
//!
//! A step reads concurrently with the writer, which rejects the replacement if the log was
//! compacted in between.

use bytes::Bytes;

use super::db::Db;
use super::keys::BatchMeta;
use super::reader::Reader;
use super::state::Replace;
use super::store::KvStore;
use crate::backends::embedded::queue::Command;
use crate::backends::embedded::shards::call_writer;
use crate::record::batch::BatchHeader;
use crate::record::rebuild::filler;
use crate::runtime::Pace;
use crate::store::{Bounds, LogStore, Op, Retained, Rewrite, RewriteReport, StoreError};

/// Approximate size of the batches filtered in one step.
const STEP_BYTES: u64 = 1 << 20;

/// The result of one step's filtering.
#[derive(Debug)]
struct FilterStep {
    /// The replacement to commit; `None` if nothing changed.
    replace: Option<Replace>,
    /// The offset after the last filtered batch, or the step's first offset if there was none.
    next: i64,
    bytes_before: u64,
    bytes_after: u64,
}

/// A run of consecutive removed batches.
struct RemovedRun {
    base: i64,
    /// The first batch's cumulative byte position in the log, which the replacement inherits.
    bytes_before: u64,
    last: BatchMeta,
    /// The last batch's content.
    bytes: Bytes,
    count: usize,
}

impl KvStore {
    /// Compacts a log ([`LogStore::rewrite`]). Partial progress is reported as success.
    pub(super) async fn compact(&self, rewrite: Rewrite) -> Result<RewriteReport, StoreError> {
        let log = self.log(rewrite.log)?;
        let mut report = RewriteReport {
            upto: log.bounds.borrow().start,
            ..RewriteReport::default()
        };
        match self.compact_in_steps(&rewrite, &mut report).await {
            Err(error) if report.bytes_before == 0 => Err(error),
            _ => Ok(report),
        }
    }

    async fn compact_in_steps(
        &self,
        rewrite: &Rewrite,
        report: &mut RewriteReport,
    ) -> Result<(), StoreError> {
        let (id, epoch) = (rewrite.log, rewrite.epoch);
        // A no-op trim checks the leader epoch: it is rejected if the caller is fenced.
        let trim = Op::Trim {
            log: id,
            epoch,
            start: 0,
        };
        self.submit(vec![trim]).await?;
        let _guard = self.compaction_lock.lock().await;
        let mut pace = Pace::new(&self.env.clock, rewrite.bytes_per_second);
        loop {
            let log = self.log(id)?;
            let Bounds { start, end } = *log.bounds.borrow();
            let from = report.upto.max(start);
            if from >= rewrite.upto.min(end) {
                return Ok(());
            }
            let request = rewrite.clone();
            let step = self.read_with(id, move |reader| reader.filter_from(from, &request));
            let step = match step.await {
                // The log was trimmed concurrently.
                Err(StoreError::OutOfRange { .. }) => continue,
                step => step?,
            };
            if step.next == from {
                report.upto = rewrite.upto.min(end);
                return Ok(());
            }
            // The compaction filter (`sieve`) decides whether to continue (`stands`).
            if !rewrite.sieve.stands() {
                return Ok(());
            }
            let mut io_bytes = step.bytes_before;
            if let Some(replace) = step.replace {
                io_bytes += step.bytes_after;
                let command = |reply| Command::Replace(Box::new(replace), reply);
                match call_writer(&*log.shard, command).await {
                    Err(StoreError::OutOfRange { .. }) => continue,
                    done => done?,
                }
            }
            report.bytes_before += step.bytes_before;
            report.bytes_after += step.bytes_after;
            report.upto = step.next.min(rewrite.upto);
            pace.throttle(io_bytes).await;
        }
    }
}

impl Reader {
    /// Reads and filters one step's batches, starting with the one that contains `from`.
    fn filter_from(&self, from: i64, rewrite: &Rewrite) -> Result<FilterStep, StoreError> {
        let bounds = self.log.bounds_for(from)?;
        self.retry_during_compaction(from, |db| self.filter_step(db, (from, bounds.end), rewrite))
    }

    fn filter_step(
        &self,
        db: &Db,
        (from, end): (i64, i64),
        rewrite: &Rewrite,
    ) -> Result<FilterStep, StoreError> {
        let compaction_seq = self.log.compaction_seq();
        let (mut entries, mut bytes) = (Vec::new(), 0);
        self.scan(db, from, |base, meta| {
            let is_excluded = meta.last >= rewrite.upto || meta.last.saturating_add(1) >= end;
            if is_excluded || bytes >= STEP_BYTES {
                return Ok(false);
            }
            bytes += u64::from(meta.len);
            entries.push((base, *meta));
            Ok(true)
        })?;
        let mut builder = ReplaceBuilder::default();
        for (base, meta) in &entries {
            let stored = self.batch(db, *base, meta)?;
            // `sift` returns the part of the batch to keep.
            let retained = rewrite.sieve.sift(&stored);
            builder.add(*base, meta, stored.bytes, retained);
        }
        builder.finish();
        let first_batch_last = entries.first().map_or(from, |(_, meta)| meta.last);
        let changed = !builder.removals.is_empty();
        let replace = changed.then(|| Replace {
            log: rewrite.log,
            epoch: rewrite.epoch,
            creation_seq: self.log.creation_seq,
            compaction_seq,
            first_batch_last,
            removals: builder.removals,
            inserts: builder.inserts,
        });
        Ok(FilterStep {
            replace,
            next: entries
                .last()
                .map_or(from, |(_, meta)| meta.last.saturating_add(1)),
            bytes_before: bytes,
            bytes_after: bytes
                .saturating_sub(builder.bytes_removed)
                .saturating_add(builder.bytes_inserted),
        })
    }
}

/// Collects the batches that a step removes, and their replacements.
#[derive(Default)]
struct ReplaceBuilder {
    run: Option<RemovedRun>,
    /// The key offset and size of each batch to remove.
    removals: Vec<(i64, u32)>,
    inserts: Vec<(i64, BatchMeta, Bytes)>,
    bytes_removed: u64,
    bytes_inserted: u64,
}

impl ReplaceBuilder {
    fn add(&mut self, base: i64, meta: &BatchMeta, bytes: Bytes, retained: Retained) {
        let retained = match retained {
            Retained::Nothing => {
                let (run_base, bytes_before, count) = match &self.run {
                    Some(run) => (run.base, run.bytes_before, run.count),
                    None => (base, meta.bytes_before, 0),
                };
                self.remove(base, meta);
                self.run = Some(RemovedRun {
                    base: run_base,
                    bytes_before,
                    last: *meta,
                    bytes,
                    count: count + 1,
                });
                return;
            }
            Retained::Whole if self.run.is_none() => return,
            Retained::Whole => bytes,
            Retained::Batch(retained) => retained,
        };
        self.remove(base, meta);
        let run = self.run.take();
        let (base, before) = run.map_or((base, meta.bytes_before), |run| {
            (run.base, run.bytes_before)
        });
        self.insert(base, before, meta, retained);
    }

    /// Ends the step. If it ends with removed batches, keeps the last one as an empty batch.
    fn finish(&mut self) {
        let Some(run) = self.run.take() else {
            return;
        };
        let retained =
            BatchHeader::read(&run.bytes).map_or_else(|_| run.bytes.clone(), |h| filler(&h));
        if run.count == 1 && retained == run.bytes {
            // It already is that empty batch, so leave it in place.
            self.removals.pop();
            self.bytes_removed -= u64::from(run.last.len);
            return;
        }
        self.insert(run.base, run.bytes_before, &run.last, retained);
    }

    fn remove(&mut self, base: i64, meta: &BatchMeta) {
        self.removals.push((base, meta.len));
        self.bytes_removed += u64::from(meta.len);
    }

    fn insert(&mut self, base: i64, bytes_before: u64, meta: &BatchMeta, bytes: Bytes) {
        let time = BatchHeader::read(&bytes).map(|header| header.max_timestamp);
        let meta = BatchMeta {
            max_timestamp: time.unwrap_or(meta.max_timestamp),
            len: u32::try_from(bytes.len()).unwrap_or(u32::MAX),
            bytes_before,
            crc: crc32c::crc32c(&bytes),
            ..*meta
        };
        self.bytes_inserted += u64::from(meta.len);
        self.inserts.push((base, meta, bytes));
    }
}
