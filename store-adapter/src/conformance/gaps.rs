//! The test case for compaction: logs with offset gaps, in which only every n-th record remains.

use std::sync::Arc;

use bytes::Bytes;

use super::Harness;
use super::fixture::{EPOCH, World, append, batch_of, first};
use crate::ids::LeaderEpoch;
use crate::record::batch::{Batch, BatchHeader, HEADER_LEN};
use crate::store::{
    Bounds, CompactionFilter, Durability, FetchedBatch, Piece, ReadParams, Retained, Rewrite,
    Rewritten, StoreError, StoredBatch,
};

/// The size of a record, in bytes.
const RECORD_BYTES: usize = 10_000;
/// The record counts of successive batches, repeated in a cycle.
const RECORDS: [u16; 8] = [1, 1, 2, 1, 5, 1, 3, 1];
/// The initial number of batches.
const BATCHES: usize = 80;
/// The compaction limit. It is inside a batch, and far enough to span several journal files.
const UPTO: i64 = 116;

/// A record's timestamp, deliberately not monotonic in its offset.
fn time_of(offset: i64) -> i64 {
    1_000 + offset * 37 % 101
}

/// A compaction filter that keeps the records whose offsets are multiples of this number.
#[derive(Debug, Clone, Copy)]
struct KeepEveryNth(i64);

impl CompactionFilter for KeepEveryNth {
    /// Returns how much of `batch` to keep.
    fn sift(&self, batch: &StoredBatch) -> Retained {
        let header = BatchHeader::read(&batch.bytes).unwrap();
        let offsets = header.base_offset..=header.last_offset();
        let kept = offsets.filter(|offset| offset % self.0 == 0);
        let count = kept.clone().count();
        let Some(max_timestamp) = kept.map(time_of).max() else {
            return Retained::Nothing;
        };
        let records_count = i32::try_from(count).unwrap();
        if records_count == header.records_count {
            return Retained::Whole;
        }
        let header = BatchHeader {
            max_timestamp,
            records_count,
            ..header
        };
        let records = &batch.bytes[HEADER_LEN..HEADER_LEN + count * RECORD_BYTES];
        Retained::Batch(Batch::assemble(header, records).bytes().clone())
    }
}

fn header_of(batch: &StoredBatch) -> BatchHeader {
    BatchHeader::read(&batch.bytes).unwrap()
}

/// The log under test, with a model of the appends, compactions and trims applied to it.
struct CompactedLog<'a> {
    world: World<'a>,
    sent: Vec<StoredBatch>,
    /// The divisor of the last [`KeepEveryNth`] filter, applied to the batches that end below
    /// [`UPTO`].
    every: i64,
    start: i64,
}

impl<'a> CompactedLog<'a> {
    async fn filled(harness: &'a dyn Harness) -> Self {
        let mut filled = Self {
            world: World::with_log(harness).await,
            sent: Vec::new(),
            every: 1,
            start: 0,
        };
        filled.append(BATCHES).await;
        filled
    }

    async fn append(&mut self, batches: usize) {
        let mut commits = Vec::new();
        for number in self.sent.len()..self.sent.len() + batches {
            let records = RECORDS[number % RECORDS.len()];
            let base = self.end();
            let last = base + i64::from(records) - 1;
            let time = (base..=last).map(time_of).max().unwrap();
            let len = HEADER_LEN + usize::from(records) * RECORD_BYTES;
            let batch = batch_of(records, len, time, u8::try_from(number).unwrap());
            let op = append(first(), EPOCH, base, &batch);
            commits.push(self.world.store.submit(vec![op]));
            self.sent.push(StoredBatch {
                bytes: batch.stamp(base, EPOCH).to_bytes(),
                base_offset: base,
                last_offset: last,
                append_ms: 1_000_000 + base,
            });
        }
        for commit in commits {
            commit.await.unwrap();
        }
    }

    fn end(&self) -> i64 {
        self.sent.last().map_or(0, |last| last.last_offset + 1)
    }

    async fn compact(&mut self, every: i64) -> Rewritten {
        let done = self.world.store.rewrite(keep_every(every, EPOCH)).await;
        self.every = every;
        done.unwrap()
    }

    /// The appended batches that should remain.
    fn expected(&self) -> Vec<StoredBatch> {
        let mut expected = Vec::new();
        let sent = self.sent.iter();
        for sent in sent.filter(|sent| sent.last_offset >= self.start) {
            let kept = if sent.last_offset < UPTO {
                KeepEveryNth(self.every).sift(sent)
            } else {
                Retained::Whole
            };
            let bytes: Bytes = match kept {
                Retained::Whole => sent.bytes.clone(),
                Retained::Batch(bytes) => bytes,
                Retained::Nothing => continue,
            };
            let sent = sent.clone();
            expected.push(StoredBatch { bytes, ..sent });
        }
        expected
    }

    async fn check(&self) {
        let bounds = Bounds {
            start: self.start,
            end: self.end(),
        };
        assert_eq!(self.world.bounds(first()), bounds);
        let watch = self.world.store.watch(first()).unwrap();
        assert_eq!(*watch.borrow(), bounds);
        // A store compacts in steps, and the last batch of each may remain as an empty batch.
        let found = self.world.read_all(first(), self.start).await;
        let with_records = found
            .iter()
            .filter(|found| header_of(found).records_count > 0);
        let with_records: Vec<StoredBatch> = with_records.cloned().collect();
        assert_same(&with_records, &self.expected());
        for batch in &found {
            let header = Batch::parse(batch.bytes.clone()).unwrap();
            let range = (header.header().base_offset, header.header().last_offset());
            assert_eq!(range, (batch.base_offset, batch.last_offset));
        }
        assert!(found.is_sorted_by(|a, b| a.last_offset < b.base_offset));
        assert!(found.last() == self.sent.last(), "the last batch differs");
        self.check_reads(&found).await;
        self.check_times(&found).await;
        self.check_pieces(&found).await;
    }

    /// A read from any offset returns the batch that contains it, or else the next remaining batch.
    async fn check_reads(&self, found: &[StoredBatch]) {
        let Bounds { start, end } = self.world.bounds(first());
        for from in start..end {
            let at = found.partition_point(|batch| batch.last_offset < from);
            for limit in [1, 3 * RECORD_BYTES + 3 * HEADER_LEN] {
                let read = self.world.read(first(), from, limit, i64::MAX).await;
                let count = count_within_limit(&found[at..], limit).max(1);
                assert_same(&read.unwrap(), &found[at..at + count]);
                let store = &self.world.store;
                let read = store.read_within(first(), from, limit, i64::MAX).await;
                let count = count_within_limit(&found[at..], limit);
                assert_same(&read.unwrap(), &found[at..at + count]);
                // `pass_on` is the read path of Fetch. Without `within`, it returns at least one
                // batch.
                let wanted = ReadParams {
                    from,
                    max_bytes: limit,
                    upto: i64::MAX,
                    within: false,
                };
                let passed = store.pass_on(first(), wanted).await.unwrap();
                let last = passed.last().map(FetchedBatch::last_offset);
                let count = count_within_limit(&found[at..], limit).max(1);
                assert_eq!(last, Some(found[at + count - 1].last_offset));
                assert_eq!(passed.len(), count, "{limit} from {from}");
            }
            let upto = from + 7;
            let read = self.world.read(first(), from, usize::MAX, upto).await;
            let below = found.partition_point(|batch| batch.base_offset < upto);
            assert_same(&read.unwrap(), &found[at..below.max(at)]);
        }
        let at_end = self.world.read(first(), end, 1, i64::MAX).await;
        assert_eq!(at_end, Ok(Vec::new()));
        for from in [start - 1, end + 1] {
            let out = self.world.read(first(), from, 1, i64::MAX).await;
            assert_eq!(out, Err(StoreError::OutOfRange { start, end }));
        }
    }

    async fn check_times(&self, found: &[StoredBatch]) {
        let end = self.end();
        let froms = (0..=end).step_by(5);
        let times = |from| (999..1_103).step_by(8).map(move |time| (from, time));
        for (from, time) in froms.flat_map(times) {
            let at = found.partition_point(|batch| batch.last_offset < from);
            let expected = found[at..].iter().find(|b| header_of(b).reaches(time));
            let store = &self.world.store;
            let first = store.find_time(first(), from, time).await.unwrap();
            assert!(first.as_ref() == expected, "{time} from {from}");
        }
    }

    /// Batch ranges are contiguous, and each ends at a batch's last offset.
    async fn check_pieces(&self, found: &[StoredBatch]) {
        let Bounds { start, end } = self.world.bounds(first());
        for from in start..=end {
            let mut next = from;
            for piece in self.pieces(from).await {
                assert_eq!(piece.base, next, "from {from}");
                let ends = found.iter().any(|batch| batch.last_offset == piece.last);
                assert!(ends && piece.last >= next, "{piece:?} from {from}");
                next = piece.last + 1;
            }
            assert_eq!(next, end, "from {from}");
        }
        let all = self.pieces(start).await;
        for piece in &all {
            let within = piece.base..=piece.last;
            let batches = found
                .iter()
                .filter(|batch| within.contains(&batch.last_offset));
            let times = batches.map(|batch| match header_of(batch).max_timestamp {
                -1 => batch.append_ms,
                time => time,
            });
            assert_eq!(Some(piece.max_timestamp), times.max(), "{piece:?}");
        }
        let size = self.world.store.size(first()).unwrap();
        let before = all.iter().filter(|piece| piece.base < size.from);
        let size = size.bytes + before.map(|piece| piece.bytes).sum::<u64>();
        let bytes: u64 = all.iter().map(|piece| piece.bytes).sum();
        assert_eq!(bytes, size);
        let stored_bytes: usize = found.iter().map(|batch| batch.bytes.len()).sum();
        let stored_bytes = stored_bytes as u64;
        assert!(
            (stored_bytes..2 * stored_bytes).contains(&bytes),
            "{bytes} for {stored_bytes}"
        );
    }

    async fn pieces(&self, from: i64) -> Vec<Piece> {
        let store = &self.world.store;
        store.pieces(first(), from, u64::MAX).await.unwrap()
    }
}

fn keep_every(every: i64, epoch: LeaderEpoch) -> Rewrite {
    Rewrite {
        log: first(),
        epoch,
        upto: UPTO,
        // Roll the active file first. `sieve` is the filter.
        seal: true,
        sieve: Arc::new(KeepEveryNth(every)),
        bytes_per_second: None,
    }
}

/// Like `assert_eq`, but prints only offsets instead of all the bytes.
fn assert_same(found: &[StoredBatch], expected: &[StoredBatch]) {
    let short = |batches: &[StoredBatch]| -> Vec<(i64, i64)> {
        let ranges = batches.iter().map(|b| (b.base_offset, b.last_offset));
        ranges.collect()
    };
    assert_eq!(short(found), short(expected));
    assert!(found == expected, "unexpected batches: {:?}", short(found));
}

/// How many leading batches fit into `limit` bytes.
fn count_within_limit(batches: &[StoredBatch], limit: usize) -> usize {
    let mut bytes = 0;
    let fits = batches.iter().take_while(|batch| {
        bytes += batch.bytes.len();
        bytes <= limit
    });
    fits.count()
}

/// Compacts a log to every third record, then to every ninetieth. A read from any offset returns
/// that record or the next remaining one, and timestamps, batch ranges and bounds match the
/// remaining batches. The result survives reopening, a kill and a power cut. The log can then be
/// trimmed into a gap and appended to.
pub async fn gaps(harness: &dyn Harness) {
    let mut log = CompactedLog::filled(harness).await;
    let older = keep_every(3, LeaderEpoch(EPOCH.0 - 1));
    // `settled`, the compactable offset, is `None` if the store does not support compaction.
    if log.world.store.settled(first()).is_none() {
        let rejected = log.world.store.rewrite(older).await;
        assert!(matches!(rejected, Err(StoreError::Unsupported(_))));
        return;
    }
    assert_eq!(
        log.world.store.rewrite(older).await,
        Err(StoreError::Fenced)
    );
    log.check().await;
    let done = log.compact(3).await;
    assert_eq!(done.upto, UPTO);
    assert!(done.bytes_after < done.bytes_before / 2, "{done:?}");
    log.check().await;
    log.world = log.world.reopened().await;
    log.check().await;
    let done = log.compact(90).await;
    assert!(done.bytes_after < done.bytes_before / 10, "{done:?}");
    log.check().await;
    // Repeating the compaction removes nothing more.
    let again = log.compact(90).await;
    assert_eq!(again.bytes_after, again.bytes_before);
    log.check().await;
    if harness.kill(&log.world.store) {
        log.world = World::open(harness, log.world.owner.instance + 1).await;
        log.check().await;
    }
    log.start = 50;
    log.world.trim(first(), log.start).await.unwrap();
    log.check().await;
    log.append(10).await;
    log.check().await;
    let durable = log.world.store.caps().durability == Durability::Fsync;
    if durable && harness.power_cut(1) {
        log.world = World::open(harness, log.world.owner.instance + 1).await;
    } else {
        log.world = log.world.reopened().await;
    }
    log.check().await;
}
