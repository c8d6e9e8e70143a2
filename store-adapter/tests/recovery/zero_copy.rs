//! Zero-copy fetches. Large batches are returned as file ranges for one minute after they were
//! written or last CRC-checked.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use store_adapter::conformance::batch_of;
use store_adapter::journal::{JournalStore, MemoryIndex};
use store_adapter::runtime::{Clock, Env};
use store_adapter::store::{FetchedBatch, LogStore, ReadParams, StoreError};
use store_adapter::testing::{ManualClock, MappedClock};
use store_adapter::volume::PosixVolume;

use crate::support::{EPOCH, add_log, config, log, open, submit_sized, trim_op};

/// A store in a directory with batches of these sizes, and the source of its monotonic time.
async fn filled(dir: &Path, sizes: &[usize]) -> (JournalStore, Arc<ManualClock>) {
    let clock = Arc::new(ManualClock::default());
    let manual = Arc::clone(&clock);
    let mut env = Env::real();
    env.clock = Arc::new(MappedClock::new(env.clock).map_monotonic(move |_| manual.monotonic()));
    let volume = Arc::new(PosixVolume::open(dir).unwrap());
    let store = JournalStore::new(env, volume, Arc::new(MemoryIndex::new()), config());
    open(&store, 1).await.unwrap();
    add_log(&store, 0).await;
    for (end, size) in (0..).zip(sizes) {
        let outcome = submit_sized(&store, 0, end, fill(end), *size).await;
        outcome.unwrap();
    }
    (store, clock)
}

fn fill(offset: i64) -> u8 {
    u8::try_from(offset + 1).unwrap()
}

/// What was sent as the batch at `offset`.
fn sent(offset: i64, size: usize) -> Bytes {
    batch_of(1, size, 3, fill(offset))
        .stamp(offset, EPOCH)
        .to_bytes()
}

async fn fetch(store: &JournalStore, params: ReadParams) -> Result<Vec<FetchedBatch>, StoreError> {
    store.pass_on(log(0), params).await
}

const ALL: ReadParams = ReadParams {
    from: 0,
    max_bytes: usize::MAX,
    upto: i64::MAX,
    within: false,
};

/// For each batch, whether it was returned as a file range.
fn zero_copy_flags(fetched: &[FetchedBatch]) -> Vec<bool> {
    let in_file = |fetched: &FetchedBatch| matches!(fetched, FetchedBatch::File { .. });
    fetched.iter().map(in_file).collect()
}

fn bytes(fetched: &FetchedBatch) -> Bytes {
    match fetched {
        FetchedBatch::Read(batch) => batch.bytes.clone(),
        FetchedBatch::File { range, .. } => range.read().unwrap(),
    }
}

fn journals(dir: &Path) -> Vec<PathBuf> {
    let journal = dir.join("__store/shard-0/journal");
    let names = fs::read_dir(journal).unwrap();
    let mut found: Vec<_> = names.map(|entry| entry.unwrap().path()).collect();
    found.retain(|path| path.extension().is_some_and(|end| end == "log"));
    found.sort();
    found
}

#[tokio::test(flavor = "multi_thread")]
async fn large_batch_is_verified_once_a_minute() {
    let dir = tempfile::tempdir().unwrap();
    let sizes = [300_000, 40_000, 300_000, 100];
    let (store, clock) = filled(dir.path(), &sizes).await;
    for minute in 0..3 {
        // Batches that were just written are not read at all.
        for (round, zero_copy) in [(0, minute == 0), (1, true), (2, true)] {
            let fetched = fetch(&store, ALL).await.unwrap();
            let expected = [zero_copy, zero_copy, zero_copy, false];
            assert_eq!(zero_copy_flags(&fetched), expected, "{minute}, {round}");
            for (offset, (fetched, size)) in (0..).zip(fetched.iter().zip(sizes)) {
                assert_eq!(fetched.last_offset(), offset);
                assert!(bytes(fetched) == sent(offset, size), "{offset}");
            }
        }
        clock.advance(Duration::from_secs(61));
    }
}

/// A fetch of recently verified batches completes on its first poll, without an I/O thread.
#[tokio::test(flavor = "multi_thread")]
async fn recently_verified_batches_are_returned_without_io() {
    let dir = tempfile::tempdir().unwrap();
    let sizes = [300_000, 40_000, 300_000, 100];
    let (store, clock) = filled(dir.path(), &sizes).await;
    let zero_copy = ReadParams { upto: 3, ..ALL };
    let poll_once = |params| fetch(&store, params).now_or_never();
    assert_eq!(
        zero_copy_flags(&poll_once(zero_copy).unwrap().unwrap()),
        [true; 3]
    );
    // The last one has to be read.
    assert_eq!(
        zero_copy_flags(&fetch(&store, ALL).await.unwrap()),
        [true, true, true, false]
    );
    clock.advance(Duration::from_secs(61));
    assert_eq!(
        zero_copy_flags(&fetch(&store, zero_copy).await.unwrap()),
        [false; 3]
    );
    assert_eq!(
        zero_copy_flags(&poll_once(zero_copy).unwrap().unwrap()),
        [true; 3]
    );
    // The same holds for a closed file once its index is cached.
    submit_sized(&store, 0, 4, fill(4), 300_000).await.unwrap();
    submit_sized(&store, 0, 5, fill(5), 100).await.unwrap();
    assert!(journals(dir.path()).len() > 1);
    fetch(&store, zero_copy).await.unwrap();
    let fetched = poll_once(zero_copy).unwrap().unwrap();
    assert_eq!(zero_copy_flags(&fetched), [true; 3]);
    for (offset, (fetched, size)) in (0..).zip(fetched.iter().zip(sizes)) {
        assert!(bytes(fetched) == sent(offset, size), "{offset}");
    }
}

/// For a short run, copying is cheaper than handing it to a sender thread.
#[tokio::test(flavor = "multi_thread")]
async fn runs_under_256_kib_are_copied() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = filled(dir.path(), &[80_000, 80_000, 80_000, 80_000]).await;
    for (from, max_bytes, zero_copy) in [
        (0, usize::MAX, true),
        (1, usize::MAX, false),
        (0, 319_999, false),
        (0, 320_000, true),
    ] {
        let params = ReadParams {
            from,
            max_bytes,
            ..ALL
        };
        let fetched = fetch(&store, params).await.unwrap();
        assert_eq!(
            zero_copy_flags(&fetched),
            vec![zero_copy; fetched.len()],
            "{params:?}"
        );
        assert!(fetched.len() >= 3);
        for (offset, fetched) in (from..).zip(&fetched) {
            assert!(bytes(fetched) == sent(offset, 80_000), "{offset}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn zero_copy_fetch_respects_read_limits() {
    let dir = tempfile::tempdir().unwrap();
    let (store, clock) = filled(dir.path(), &[300_000, 40_000, 300_000, 100]).await;
    let params = |from, max_bytes, upto, within| ReadParams {
        from,
        max_bytes,
        upto,
        within,
    };
    // File ranges first, then reads after the minute expires, then file ranges again.
    for seconds in [0, 61, 0] {
        clock.advance(Duration::from_secs(seconds));
        for (params, from, count) in [
            (params(0, 0, 4, false), 0, 1),
            (params(0, 0, 4, true), 0, 0),
            (params(0, 299_999, 4, true), 0, 0),
            (params(0, 300_000, 4, true), 0, 1),
            (params(0, 340_000, 4, true), 0, 2),
            (params(1, 339_999, 4, false), 1, 1),
            (params(1, 340_000, 4, false), 1, 2),
            (params(1, 1 << 20, 2, false), 1, 1),
            (params(1, 1 << 20, 4, false), 1, 3),
            (params(4, 1 << 20, 4, false), 4, 0),
        ] {
            let fetched = fetch(&store, params).await.unwrap();
            let offsets: Vec<i64> = fetched.iter().map(FetchedBatch::last_offset).collect();
            assert_eq!(
                offsets,
                (from..from + count).collect::<Vec<_>>(),
                "{params:?}"
            );
        }
    }
    let beyond = fetch(&store, params(5, 1, 9, false)).await;
    assert_eq!(beyond, Err(StoreError::OutOfRange { start: 0, end: 4 }));
}

#[tokio::test(flavor = "multi_thread")]
async fn zero_copy_fetch_detects_corruption_within_a_minute() {
    let dir = tempfile::tempdir().unwrap();
    let (store, clock) = filled(dir.path(), &[300_000, 300_000]).await;
    let first = ReadParams {
        max_bytes: 1,
        upto: 1,
        ..ALL
    };
    clock.advance(Duration::from_secs(61));
    for zero_copy in [false, true] {
        let fetched = fetch(&store, first).await.unwrap();
        assert_eq!(zero_copy_flags(&fetched), [zero_copy]);
    }
    let body = sent(0, 300_000);
    let place = |path: PathBuf| {
        let whole = fs::read(&path).unwrap();
        let at = whole
            .windows(1000)
            .position(|part| part == &body[1000..2000]);
        Some((path, at?))
    };
    let (path, at) = journals(dir.path()).into_iter().find_map(place).unwrap();
    let file = OpenOptions::new().write(true).open(&path).unwrap();
    let at = u64::try_from(at).unwrap();
    file.write_all_at(&[!body[1000]], at).unwrap();
    let corrupt = |outcome| matches!(outcome, Err(StoreError::Corrupt { .. }));
    assert!(corrupt(store.read(log(0), 0, 1, i64::MAX).await.map(drop)));
    // Once the earlier verification expires, a zero-copy fetch detects the corruption too.
    clock.advance(Duration::from_secs(61));
    assert!(corrupt(fetch(&store, first).await.map(drop)));
    // The other batch is intact.
    let other = ReadParams {
        from: 1,
        upto: 2,
        ..first
    };
    for zero_copy in [false, true] {
        let fetched = fetch(&store, other).await.unwrap();
        assert_eq!(zero_copy_flags(&fetched), [zero_copy]);
        assert!(bytes(&fetched[0]) == sent(1, 300_000));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn fetched_range_stays_readable_after_its_file_is_deleted() {
    let dir = tempfile::tempdir().unwrap();
    // Files are closed after 256 KiB.
    let (store, _) = filled(dir.path(), &[70_000; 12]).await;
    let fetched = fetch(&store, ALL).await.unwrap();
    assert_eq!(zero_copy_flags(&fetched), [true; 12]);
    let before = journals(dir.path());
    assert!(before.len() > 2, "{before:?}");
    let trim = trim_op(0, 11);
    store.submit(vec![trim]).await.unwrap();
    let mut pace = tokio::time::interval(Duration::from_millis(20));
    let mut rounds = 0;
    while before[0].exists() {
        rounds += 1;
        assert!(rounds < 3000, "the file is still there");
        pace.tick().await;
    }
    for (offset, fetched) in (0..).zip(&fetched) {
        assert!(bytes(fetched) == sent(offset, 70_000), "{offset}");
    }
    let gone = fetch(&store, ALL).await;
    assert_eq!(gone, Err(StoreError::OutOfRange { start: 11, end: 12 }));
}
