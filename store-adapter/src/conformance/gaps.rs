//! The test case for compaction: logs with offset gaps, in which only every n-th record remains.

use std::sync::Arc;

use bytes::Bytes;

use super::Harness;
use super::fixture::{EPOCH, Fixture, append, batch_of, main_log};
use crate::ids::LeaderEpoch;
use crate::record::batch::{Batch, BatchHeader, HEADER_LEN};
use crate::store::{
    BatchRange, Bounds, CompactionFilter, Durability, FetchedBatch, ReadParams, Retained, Rewrite,
    RewriteReport, StoreError, StoredBatch,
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
    fixture: Fixture<'a>,
    appended: Vec<StoredBatch>,
    /// The divisor of the last [`KeepEveryNth`] filter, applied to the batches that end below
    /// [`UPTO`].
    divisor: i64,
    start: i64,
}

impl<'a> CompactedLog<'a> {
    async fn filled(harness: &'a dyn Harness) -> Self {
        let mut filled = Self {
            fixture: Fixture::with_log(harness).await,
            appended: Vec::new(),
            divisor: 1,
            start: 0,
        };
        filled.append(BATCHES).await;
        filled
    }

    async fn append(&mut self, batches: usize) {
        let mut commits = Vec::new();
        for number in self.appended.len()..self.appended.len() + batches {
            let records = RECORDS[number % RECORDS.len()];
            let base = self.end();
            let last = base + i64::from(records) - 1;
            let time = (base..=last).map(time_of).max().unwrap();
            let len = HEADER_LEN + usize::from(records) * RECORD_BYTES;
            let batch = batch_of(records, len, time, u8::try_from(number).unwrap());
            let op = append(main_log(), EPOCH, base, &batch);
            commits.push(self.fixture.store.submit(vec![op]));
            self.appended.push(StoredBatch {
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
        self.appended.last().map_or(0, |last| last.last_offset + 1)
    }

    async fn compact(&mut self, divisor: i64) -> RewriteReport {
        let report = self.fixture.store.rewrite(keep_every(divisor, EPOCH)).await;
        self.divisor = divisor;
        report.unwrap()
    }

    /// The appended batches that should remain.
    fn expected(&self) -> Vec<StoredBatch> {
        let mut expected = Vec::new();
        let sent = self.appended.iter();
        for sent in sent.filter(|sent| sent.last_offset >= self.start) {
            let kept = if sent.last_offset < UPTO {
                KeepEveryNth(self.divisor).sift(sent)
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
        assert_eq!(self.fixture.bounds(main_log()), bounds);
        let watch = self.fixture.store.watch(main_log()).unwrap();
        assert_eq!(*watch.borrow(), bounds);
        // A store compacts in steps, and the last batch of each may remain as an empty batch.
        let found = self.fixture.read_all(main_log(), self.start).await;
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
        assert!(
            found.last() == self.appended.last(),
            "the last batch differs"
        );
        self.check_reads(&found).await;
        self.check_times(&found).await;
        self.check_ranges(&found).await;
    }

    /// A read from any offset returns the batch that contains it, or else the next remaining batch.
    async fn check_reads(&self, found: &[StoredBatch]) {
        let Bounds { start, end } = self.fixture.bounds(main_log());
        for from in start..end {
            let at = found.partition_point(|batch| batch.last_offset < from);
            for limit in [1, 3 * RECORD_BYTES + 3 * HEADER_LEN] {
                let read = self.fixture.read(main_log(), from, limit, i64::MAX).await;
                let count = count_within_limit(&found[at..], limit).max(1);
                assert_same(&read.unwrap(), &found[at..at + count]);
                let store = &self.fixture.store;
                let read = store.read_within(main_log(), from, limit, i64::MAX).await;
                let count = count_within_limit(&found[at..], limit);
                assert_same(&read.unwrap(), &found[at..at + count]);
                // `pass_on` is the read path of Fetch. Without `within`, it returns at least one
                // batch.
                let params = ReadParams {
                    from,
                    max_bytes: limit,
                    upto: i64::MAX,
                    within: false,
                };
                let fetched = store.pass_on(main_log(), params).await.unwrap();
                let last = fetched.last().map(FetchedBatch::last_offset);
                let count = count_within_limit(&found[at..], limit).max(1);
                assert_eq!(last, Some(found[at + count - 1].last_offset));
                assert_eq!(fetched.len(), count, "{limit} from {from}");
            }
            let upto = from + 7;
            let read = self.fixture.read(main_log(), from, usize::MAX, upto).await;
            let below = found.partition_point(|batch| batch.base_offset < upto);
            assert_same(&read.unwrap(), &found[at..below.max(at)]);
        }
        let at_end = self.fixture.read(main_log(), end, 1, i64::MAX).await;
        assert_eq!(at_end, Ok(Vec::new()));
        for from in [start - 1, end + 1] {
            let out = self.fixture.read(main_log(), from, 1, i64::MAX).await;
            assert_eq!(out, Err(StoreError::OutOfRange { start, end }));
        }
    }

    async fn check_times(&self, found: &[StoredBatch]) {
        let end = self.end();
        let froms = (0..=end).step_by(5);
        let times = |from| (999..1_103).step_by(8).map(move |time| (from, time));
        for (from, time) in froms.flat_map(times) {
            let at = found.partition_point(|batch| batch.last_offset < from);
            let expected = found[at..]
                .iter()
                .find(|b| header_of(b).has_timestamp_from(time));
            let store = &self.fixture.store;
            let first = store.find_time(main_log(), from, time).await.unwrap();
            assert!(first.as_ref() == expected, "{time} from {from}");
        }
    }

    /// Batch ranges are contiguous, and each ends at a batch's last offset.
    async fn check_ranges(&self, found: &[StoredBatch]) {
        let Bounds { start, end } = self.fixture.bounds(main_log());
        for from in start..=end {
            let mut next = from;
            for range in self.batch_ranges(from).await {
                assert_eq!(range.base, next, "from {from}");
                let ends = found.iter().any(|batch| batch.last_offset == range.last);
                assert!(ends && range.last >= next, "{range:?} from {from}");
                next = range.last + 1;
            }
            assert_eq!(next, end, "from {from}");
        }
        let all = self.batch_ranges(start).await;
        for range in &all {
            let offsets = range.base..=range.last;
            let batches = found
                .iter()
                .filter(|batch| offsets.contains(&batch.last_offset));
            let times = batches.map(|batch| match header_of(batch).max_timestamp {
                -1 => batch.append_ms,
                time => time,
            });
            assert_eq!(Some(range.max_timestamp), times.max(), "{range:?}");
        }
        // `size` counts only the bytes from offset `size.from` on, so add the ranges before it.
        let size = self.fixture.store.size(main_log()).unwrap();
        let before = all.iter().filter(|range| range.base < size.from);
        let size = size.bytes + before.map(|range| range.bytes).sum::<u64>();
        let bytes: u64 = all.iter().map(|range| range.bytes).sum();
        assert_eq!(bytes, size);
        let stored_bytes: usize = found.iter().map(|batch| batch.bytes.len()).sum();
        let stored_bytes = stored_bytes as u64;
        assert!(
            (stored_bytes..2 * stored_bytes).contains(&bytes),
            "{bytes} for {stored_bytes}"
        );
    }

    async fn batch_ranges(&self, from: i64) -> Vec<BatchRange> {
        let store = &self.fixture.store;
        store.pieces(main_log(), from, u64::MAX).await.unwrap()
    }
}

fn keep_every(divisor: i64, epoch: LeaderEpoch) -> Rewrite {
    Rewrite {
        log: main_log(),
        epoch,
        upto: UPTO,
        // Roll the active file first. `sieve` is the filter.
        seal: true,
        sieve: Arc::new(KeepEveryNth(divisor)),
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
    if log.fixture.store.settled(main_log()).is_none() {
        let rejected = log.fixture.store.rewrite(older).await;
        assert!(matches!(rejected, Err(StoreError::Unsupported(_))));
        return;
    }
    assert_eq!(
        log.fixture.store.rewrite(older).await,
        Err(StoreError::Fenced)
    );
    log.check().await;
    let report = log.compact(3).await;
    assert_eq!(report.upto, UPTO);
    assert!(report.bytes_after < report.bytes_before / 2, "{report:?}");
    log.check().await;
    log.fixture = log.fixture.reopened().await;
    log.check().await;
    let report = log.compact(90).await;
    assert!(report.bytes_after < report.bytes_before / 10, "{report:?}");
    log.check().await;
    // Repeating the compaction removes nothing more.
    let again = log.compact(90).await;
    assert_eq!(again.bytes_after, again.bytes_before);
    log.check().await;
    if harness.kill(&log.fixture.store) {
        // Reopen as the broker's next process.
        log.fixture = Fixture::open(harness, log.fixture.owner.instance + 1).await;
        log.check().await;
    }
    log.start = 50;
    log.fixture.trim(main_log(), log.start).await.unwrap();
    log.check().await;
    log.append(10).await;
    log.check().await;
    let durable = log.fixture.store.caps().durability == Durability::Fsync;
    if durable && harness.power_cut(1) {
        log.fixture = Fixture::open(harness, log.fixture.owner.instance + 1).await;
    } else {
        log.fixture = log.fixture.reopened().await;
    }
    log.check().await;
}
