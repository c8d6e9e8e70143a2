//! Log compaction. Filters about 1 MiB of a log's batches at a time, and replaces them with the
//! result in one group commit.
//!
//! A log's entries cover its offsets without gaps, even after compaction: the entry of the next
//! surviving batch is keyed by the first removed offset, and the batch's own bytes hold its real
//! base offset. If no batch of the part survives after a removed one, the last removed batch stays
//! as an empty batch without a producer. The last batch of a log is never changed.
//!
//! A part is read concurrently with the writer, which rejects the replacement if the log was
//! compacted in between.

use bytes::Bytes;

use super::db::Db;
use super::keys::Meta;
use super::reader::Reader;
use super::state::Replace;
use super::store::KvStore;
use crate::backends::journal::queue::Command;
use crate::backends::shards::ask;
use crate::record::batch::BatchHeader;
use crate::record::rebuild::filler;
use crate::runtime::Pace;
use crate::store::{Bounds, Left, LogStore, Op, Rewrite, Rewritten, StoreError};

/// Approximate size of the batches filtered in one step.
const PART_BYTES: u64 = 1 << 20;

/// The result of filtering one part of a log.
#[derive(Debug)]
struct Part {
    /// The replacement to commit; `None` if nothing changed.
    replace: Option<Replace>,
    /// The offset after the last filtered batch, or the part's first offset if there was none.
    next: i64,
    bytes_before: u64,
    bytes_after: u64,
}

/// A run of consecutive removed batches.
struct Gone {
    base: i64,
    before: u64,
    last: Meta,
    bytes: Bytes,
    count: usize,
}

impl KvStore {
    /// See [`crate::store::LogStore::rewrite`].
    pub(super) async fn sift(&self, rewrite: Rewrite) -> Result<Rewritten, StoreError> {
        let log = self.log(rewrite.log)?;
        let mut report = Rewritten {
            upto: log.bounds.borrow().start,
            ..Rewritten::default()
        };
        match self.sift_all(&rewrite, &mut report).await {
            Err(error) if report.bytes_before == 0 => Err(error),
            _ => Ok(report),
        }
    }

    async fn sift_all(&self, rewrite: &Rewrite, report: &mut Rewritten) -> Result<(), StoreError> {
        let (id, epoch) = (rewrite.log, rewrite.epoch);
        // A no-op trim checks the leader epoch: it is rejected if the caller is fenced.
        let trim = Op::Trim {
            log: id,
            epoch,
            start: 0,
        };
        self.submit(vec![trim]).await?;
        let _turn = self.sifting.lock().await;
        let mut pace = Pace::new(&self.env.clock, rewrite.bytes_per_second);
        loop {
            let log = self.log(id)?;
            let Bounds { start, end } = *log.bounds.borrow();
            let from = report.upto.max(start);
            if from >= rewrite.upto.min(end) {
                return Ok(());
            }
            let asked = rewrite.clone();
            let part = self.read_with(id, move |reader| reader.sift(from, &asked));
            let part = match part.await {
                // The log was trimmed concurrently.
                Err(StoreError::OutOfRange { .. }) => continue,
                part => part?,
            };
            if part.next == from {
                report.upto = rewrite.upto.min(end);
                return Ok(());
            }
            if !rewrite.sieve.stands() {
                return Ok(());
            }
            let mut moved = part.bytes_before;
            if let Some(replace) = part.replace {
                moved += part.bytes_after;
                let command = |reply| Command::Replace(Box::new(replace), reply);
                match ask(&*log.shard, command).await {
                    Err(StoreError::OutOfRange { .. }) => continue,
                    done => done?,
                }
            }
            report.bytes_before += part.bytes_before;
            report.bytes_after += part.bytes_after;
            report.upto = part.next.min(rewrite.upto);
            pace.after(moved).await;
        }
    }
}

impl Reader {
    /// Reads and filters one part of the log, starting with the batch that contains `from`.
    fn sift(&self, from: i64, rewrite: &Rewrite) -> Result<Part, StoreError> {
        let bounds = self.log.bounds_for(from)?;
        self.steady(from, |db| self.sift_part(db, (from, bounds.end), rewrite))
    }

    fn sift_part(
        &self,
        db: &Db,
        (from, end): (i64, i64),
        rewrite: &Rewrite,
    ) -> Result<Part, StoreError> {
        let seen = self.log.replaced();
        let (mut found, mut bytes) = (Vec::new(), 0);
        self.each(db, from, |base, meta| {
            let stays = meta.last >= rewrite.upto || meta.last.saturating_add(1) >= end;
            if stays || bytes >= PART_BYTES {
                return Ok(false);
            }
            bytes += u64::from(meta.len);
            found.push((base, *meta));
            Ok(true)
        })?;
        let mut sifting = Sifting::default();
        for (base, meta) in &found {
            let stored = self.batch(db, *base, meta)?;
            let left = rewrite.sieve.sift(&stored);
            sifting.take(*base, meta, stored.bytes, left);
        }
        sifting.end();
        let first_last = found.first().map_or(from, |(_, meta)| meta.last);
        let changed = !sifting.gone.is_empty();
        let replace = changed.then(|| Replace {
            log: rewrite.log,
            epoch: rewrite.epoch,
            birth: self.log.birth,
            seen,
            first_last,
            gone: sifting.gone,
            put: sifting.put,
        });
        Ok(Part {
            replace,
            next: found
                .last()
                .map_or(from, |(_, meta)| meta.last.saturating_add(1)),
            bytes_before: bytes,
            bytes_after: bytes
                .saturating_sub(sifting.bytes_gone)
                .saturating_add(sifting.bytes_put),
        })
    }
}

/// Collects the batches to remove from a part, and their replacements.
#[derive(Default)]
struct Sifting {
    run: Option<Gone>,
    gone: Vec<(i64, u32)>,
    put: Vec<(i64, Meta, Bytes)>,
    bytes_gone: u64,
    bytes_put: u64,
}

impl Sifting {
    fn take(&mut self, base: i64, meta: &Meta, bytes: Bytes, left: Left) {
        let left = match left {
            Left::Nothing => {
                let (base_of_all, before, count) = match &self.run {
                    Some(run) => (run.base, run.before, run.count),
                    None => (base, meta.before, 0),
                };
                self.remove(base, meta);
                self.run = Some(Gone {
                    base: base_of_all,
                    before,
                    last: *meta,
                    bytes,
                    count: count + 1,
                });
                return;
            }
            Left::Whole if self.run.is_none() => return,
            Left::Whole => bytes,
            Left::Batch(left) => left,
        };
        self.remove(base, meta);
        let run = self.run.take();
        let (base, before) = run.map_or((base, meta.before), |run| (run.base, run.before));
        self.put(base, before, meta, left);
    }

    /// Ends the part. If it ends with removed batches, keeps the last one as an empty batch.
    fn end(&mut self) {
        let Some(run) = self.run.take() else {
            return;
        };
        let left = BatchHeader::read(&run.bytes).map_or_else(|_| run.bytes.clone(), |h| filler(&h));
        if run.count == 1 && left == run.bytes {
            // It already is that empty batch, so leave it in place.
            self.gone.pop();
            self.bytes_gone -= u64::from(run.last.len);
            return;
        }
        self.put(run.base, run.before, &run.last, left);
    }

    fn remove(&mut self, base: i64, meta: &Meta) {
        self.gone.push((base, meta.len));
        self.bytes_gone += u64::from(meta.len);
    }

    fn put(&mut self, base: i64, before: u64, meta: &Meta, bytes: Bytes) {
        let time = BatchHeader::read(&bytes).map(|header| header.max_timestamp);
        let meta = Meta {
            max_timestamp: time.unwrap_or(meta.max_timestamp),
            len: u32::try_from(bytes.len()).unwrap_or(u32::MAX),
            before,
            crc: crc32c::crc32c(&bytes),
            ..*meta
        };
        self.bytes_put += u64::from(meta.len);
        self.put.push((base, meta, bytes));
    }
}
