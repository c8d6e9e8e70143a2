//! Tests of the kv store: databases written by earlier versions, compaction and sweeps.

#![allow(clippy::disallowed_methods, reason = "tests have tasks of their own")]

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use bytes::Bytes;
use uuid::Uuid;

use super::db::{Changes, Db};
use super::{KvConfig, KvStore, keys, sled_dir};
use crate::conformance::batch_of;
use crate::ids::{LeaderEpoch, LogId, OwnerEpoch, ShardId};
use crate::record::batch::BatchHeader;
use crate::runtime::Env;
use crate::store::{
    Append, CompactionFilter, LogStore, Op, Retained, Rewrite, Size, StoreError, StoredBatch,
};
use crate::testing::{ManualClock, MappedClock};
use crate::volume::{DirEntry, PosixVolume, Space, Volume, VolumeFile, VolumeFuture, VolumePath};

const SHARD: ShardId = ShardId(0);
const EPOCH: LeaderEpoch = LeaderEpoch(1);
const LOG: LogId = LogId {
    topic: Uuid::from_u128(1),
    partition: 0,
};
const BATCH_BYTES: usize = 150_000;
/// The chunk size that earlier versions wrote.
const OLD_CHUNK_BYTES: usize = 64 << 10;

async fn open(dir: &Path, instance: u64) -> KvStore {
    let volume = Arc::new(PosixVolume::open(dir).unwrap());
    let store = KvStore::new(Env::real(), volume, dir, KvConfig::default());
    let owner = OwnerEpoch {
        assignment: 1,
        instance,
    };
    store.open_shard(SHARD, owner).await.unwrap();
    store
}

fn append(end: i64) -> Op {
    append_sized(end, BATCH_BYTES)
}

fn append_sized(end: i64, bytes: usize) -> Op {
    Op::Append(Append {
        log: LOG,
        epoch: EPOCH,
        expect_end: end,
        append_ms: 7,
        batch: batch_of(1, bytes, 3, 5).stamp(end, EPOCH),
    })
}

fn trim(start: i64) -> Op {
    Op::Trim {
        log: LOG,
        epoch: EPOCH,
        start,
    }
}

/// Runs `work` on the database of a closed store.
async fn with_closed_db<T: Send + 'static>(
    dir: &Path,
    work: impl FnOnce(&Db) -> T + Send + 'static,
) -> T {
    let path = dir.join(sled_dir(SHARD).as_str());
    let work = move || work(&Db::open(path, "the test's".to_owned(), 1 << 20).unwrap());
    tokio::task::spawn_blocking(work).await.unwrap()
}

/// The chunks of all batches, by key.
fn chunks(db: &Db) -> BTreeMap<Vec<u8>, Bytes> {
    let mut found = BTreeMap::new();
    db.scan(vec![b'd']..vec![b'e'], |key, piece| {
        found.insert(key.to_vec(), Bytes::copy_from_slice(piece));
        Ok(true)
    })
    .unwrap();
    found
}

#[tokio::test(flavor = "multi_thread")]
async fn batches_with_old_chunk_size_are_read_and_removed() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path(), 1).await;
    store.create(LOG, "orders", SHARD).await.unwrap();
    store.acquire(LOG, EPOCH).await.unwrap();
    for end in 0..2 {
        store.submit(vec![append(end)]).await.unwrap();
    }
    let sent = store.read(LOG, 0, usize::MAX, i64::MAX).await.unwrap();
    assert_eq!(sent.len(), 2);
    store.close().await.unwrap();
    let counts = with_closed_db(dir.path(), |db| {
        let now = chunks(db);
        let mut batches: BTreeMap<Vec<u8>, Vec<u8>> = BTreeMap::new();
        let mut changes = Changes::default();
        for (key, piece) in &now {
            let batch = batches.entry(key[..17].to_vec()).or_default();
            batch.extend_from_slice(piece);
            changes.remove(key.clone());
        }
        for (batch, bytes) in &batches {
            let birth = u64::from_be_bytes(batch[1..9].try_into().unwrap());
            let base = i64::from_be_bytes(batch[9..].try_into().unwrap());
            for (number, piece) in (0..).zip(bytes.chunks(OLD_CHUNK_BYTES)) {
                changes.put(keys::chunk_key(birth, base, number), piece.to_vec());
            }
        }
        db.apply(changes).unwrap();
        (now.len(), chunks(db).len())
    });
    assert_eq!(
        counts.await,
        (2 * BATCH_BYTES.div_ceil(keys::CHUNK_BYTES), 6)
    );
    let store = open(dir.path(), 2).await;
    let read = store.read(LOG, 0, usize::MAX, i64::MAX).await.unwrap();
    assert_eq!(read, sent);
    store.submit(vec![trim(2)]).await.unwrap();
    // The writer removes trimmed keys between group commits.
    store.submit(vec![append(2)]).await.unwrap();
    store.submit(vec![append(3)]).await.unwrap();
    store.close().await.unwrap();
    let left = with_closed_db(dir.path(), |db| chunks(db).len()).await;
    assert_eq!(left, 2 * BATCH_BYTES.div_ceil(keys::CHUNK_BYTES));
}

/// A compaction filter that keeps the batches whose base offsets are multiples of this number.
#[derive(Debug)]
struct KeepEveryNth(i64);

impl CompactionFilter for KeepEveryNth {
    fn sift(&self, batch: &StoredBatch) -> Retained {
        if batch.base_offset % self.0 == 0 {
            Retained::Whole
        } else {
            Retained::Nothing
        }
    }
}

fn keep_every(nth: i64, upto: i64) -> Rewrite {
    Rewrite {
        log: LOG,
        epoch: EPOCH,
        upto,
        seal: false,
        sieve: Arc::new(KeepEveryNth(nth)),
        bytes_per_second: None,
    }
}

/// A store with `batches` single-record batches of `bytes` bytes each.
async fn filled(dir: &Path, batches: i64, bytes: usize) -> KvStore {
    let store = open(dir, 1).await;
    store.create(LOG, "orders", SHARD).await.unwrap();
    store.acquire(LOG, EPOCH).await.unwrap();
    for end in 0..batches {
        store.submit(vec![append_sized(end, bytes)]).await.unwrap();
    }
    store
}

fn has_records(batch: &StoredBatch) -> bool {
    BatchHeader::read(&batch.bytes).unwrap().records_count > 0
}

/// Reads the whole log. Checks that its batches and pieces cover every offset, and that the store
/// reports their total size.
async fn read_and_check_all(store: &KvStore) -> Vec<StoredBatch> {
    let bounds = store.bounds(LOG).unwrap();
    let (mut found, mut next): (Vec<StoredBatch>, _) = (Vec::new(), bounds.start);
    while next < bounds.end {
        let read = store.read(LOG, next, 100_000, i64::MAX).await.unwrap();
        for batch in read {
            assert!(batch.last_offset >= next, "{next}");
            next = batch.last_offset + 1;
            found.push(batch);
        }
    }
    let sum: usize = found.iter().map(|batch| batch.bytes.len()).sum();
    let size = Size {
        bytes: sum as u64,
        from: bounds.start,
    };
    assert_eq!(store.size(LOG), Some(size));
    let pieces = store.pieces(LOG, bounds.start, u64::MAX).await.unwrap();
    let mut next = bounds.start;
    for piece in &pieces {
        assert_eq!(piece.base, next);
        next = piece.last + 1;
    }
    assert_eq!(next, bounds.end);
    let bytes: u64 = pieces.iter().map(|piece| piece.bytes).sum();
    assert_eq!(bytes, sum as u64);
    found
}

/// The batches of `found` that have records.
fn with_records(found: &[StoredBatch]) -> Vec<StoredBatch> {
    found
        .iter()
        .filter(|batch| has_records(batch))
        .cloned()
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_keeps_only_batches_that_the_filter_keeps() {
    let dir = tempfile::tempdir().unwrap();
    let store = filled(dir.path(), 40, 50_000).await;
    let sent = read_and_check_all(&store).await;
    assert_eq!(store.settled(LOG), Some(40));
    let done = store.rewrite(keep_every(4, 30)).await.unwrap();
    assert_eq!(done.upto, 30);
    assert!(done.bytes_after < done.bytes_before / 2, "{done:?}");
    let kept = |upto: i64| {
        let keep =
            move |batch: &&StoredBatch| batch.base_offset % 4 == 0 || batch.base_offset >= upto;
        sent.iter().filter(keep).cloned().collect::<Vec<_>>()
    };
    assert_eq!(with_records(&read_and_check_all(&store).await), kept(30));
    // The log's last batch is kept even if the filter removes it.
    let done = store.rewrite(keep_every(4, 40)).await.unwrap();
    assert_eq!(done.upto, 40);
    let left = read_and_check_all(&store).await;
    assert_eq!(with_records(&left), kept(39));
    let first = store.find_time(LOG, 0, 3).await.unwrap();
    assert_eq!(first.as_ref(), sent.first());
    store.close().await.unwrap();
    let store = open(dir.path(), 2).await;
    assert_eq!(read_and_check_all(&store).await, left);
    // Trim into a compaction gap, then to the first batch after it.
    for start in [9, 12, 39] {
        store.submit(vec![trim(start)]).await.unwrap();
        let now = read_and_check_all(&store).await;
        let expected = left.iter().filter(|batch| batch.last_offset >= start);
        assert_eq!(now, expected.cloned().collect::<Vec<_>>(), "{start}");
    }
    assert_eq!(
        store.acquire(LOG, LeaderEpoch(2)).await.unwrap().bounds.end,
        40
    );
    let fenced = store.rewrite(keep_every(8, 40)).await;
    assert_eq!(fenced, Err(StoreError::Fenced));
    store.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_resumes_only_after_replacement_ends() {
    /// Runs on the writer's thread, at the moment of the response.
    struct Witness(Arc<super::shard::Log>, Arc<AtomicBool>, Waker);
    impl Wake for Witness {
        fn wake(self: Arc<Self>) {
            let is_early = self.0.compaction_seq() % 2 == 1;
            self.1.fetch_or(is_early, Ordering::SeqCst);
            self.2.wake_by_ref();
        }
    }
    let dir = tempfile::tempdir().unwrap();
    let store = filled(dir.path(), 8, 500).await;
    let (log, was_early) = (store.log(LOG).unwrap(), Arc::<AtomicBool>::default());
    let mut rewrite = store.rewrite(keep_every(4, 8));
    let done = std::future::poll_fn(|context| {
        let waker = context.waker().clone();
        let witness = Arc::new(Witness(Arc::clone(&log), Arc::clone(&was_early), waker));
        let witness = Waker::from(witness);
        rewrite.as_mut().poll(&mut Context::from_waker(&witness))
    });
    assert_eq!(done.await.unwrap().upto, 8);
    assert!(!was_early.load(Ordering::SeqCst));
    store.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn random_compactions_trims_and_reopens_match_model() {
    for seed in 0..8 {
        let mut random = fastrand::Rng::with_seed(seed);
        let dir = tempfile::tempdir().unwrap();
        let mut store = filled(dir.path(), 3, 500).await;
        let mut instance = 1;
        // For each batch, whether compaction removed it.
        let mut removed = vec![false; 3];
        let mut sent = read_and_check_all(&store).await;
        for step in 0..40 {
            let context = format!("seed {seed}, step {step}");
            let bounds = store.bounds(LOG).unwrap();
            match random.u32(0..10) {
                0 | 1 => {
                    let start = random.i64(bounds.start..=bounds.end);
                    store.submit(vec![trim(start)]).await.unwrap();
                }
                2..=4 => {
                    let (nth, upto) = (random.i64(1..6), random.i64(bounds.start..=bounds.end));
                    store.rewrite(keep_every(nth, upto)).await.unwrap();
                    let compacted = bounds.start..upto.min(bounds.end - 1);
                    for at in compacted.filter(|at| at % nth != 0) {
                        removed[usize::try_from(at).unwrap()] = true;
                    }
                }
                5 => {
                    store.close().await.unwrap();
                    instance += 1;
                    store = open(dir.path(), instance).await;
                }
                _ => {
                    let bytes = random.usize(100..60_000);
                    let op = append_sized(bounds.end, bytes);
                    store.submit(vec![op]).await.unwrap();
                    let read = store.read(LOG, bounds.end, 1, i64::MAX).await;
                    sent.extend(read.unwrap());
                    removed.push(false);
                }
            }
            let start = store.bounds(LOG).unwrap().start;
            let expected = sent
                .iter()
                .zip(&removed)
                .filter(|(batch, removed)| batch.base_offset >= start && !**removed);
            let expected: Vec<StoredBatch> = expected.map(|(batch, _)| batch.clone()).collect();
            let mut found = with_records(&read_and_check_all(&store).await);
            // The first batch returned may begin before the log start offset.
            found.retain(|batch| batch.base_offset >= start);
            assert_eq!(found, expected, "{context}");
        }
        store.close().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_during_compaction_see_whole_batches_and_progress() {
    let dir = tempfile::tempdir().unwrap();
    let store = Arc::new(filled(dir.path(), 64, 20_000).await);
    let sent = read_and_check_all(&store).await;
    let done = Arc::new(AtomicBool::new(false));
    let readers = (0..2).map(|_| {
        let (store, done, sent) = (Arc::clone(&store), Arc::clone(&done), sent.clone());
        tokio::spawn(async move {
            while !done.load(Ordering::SeqCst) {
                let (mut next, mut seen) = (0, Vec::new());
                while next < 64 {
                    let found = store.read(LOG, next, 60_000, i64::MAX).await.unwrap();
                    for batch in found {
                        assert!(batch.last_offset >= next, "{next}");
                        next = batch.last_offset + 1;
                        if has_records(&batch) {
                            assert!(sent.contains(&batch), "{}", batch.base_offset);
                            seen.push(batch.base_offset);
                        }
                    }
                }
                assert!((0..64).step_by(16).all(|kept| seen.contains(&kept)));
            }
        })
    });
    let readers: Vec<_> = readers.collect();
    for nth in [2, 4, 8, 16] {
        store.rewrite(keep_every(nth, 64)).await.unwrap();
    }
    done.store(true, Ordering::SeqCst);
    for reader in readers {
        reader.await.unwrap();
    }
    store.close().await.unwrap();
}

/// A volume that counts ownership checks.
#[derive(Debug)]
struct CountingVolume {
    inner: PosixVolume,
    owner_checks: AtomicU64,
}

impl Volume for CountingVolume {
    fn create_new<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, Arc<dyn VolumeFile>> {
        self.inner.create_new(path)
    }

    fn open<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, Arc<dyn VolumeFile>> {
        self.inner.open(path)
    }

    fn open_write<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, Arc<dyn VolumeFile>> {
        self.inner.open_write(path)
    }

    fn read<'a>(&'a self, path: &'a VolumePath, max: u64) -> VolumeFuture<'a, Bytes> {
        let is_owner_check = path.file_name() == "current.json";
        self.owner_checks
            .fetch_add(u64::from(is_owner_check), Ordering::SeqCst);
        self.inner.read(path, max)
    }

    fn rename<'a>(&'a self, from: &'a VolumePath, to: &'a VolumePath) -> VolumeFuture<'a, ()> {
        self.inner.rename(from, to)
    }

    fn remove<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, ()> {
        self.inner.remove(path)
    }

    fn remove_dir<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, ()> {
        self.inner.remove_dir(path)
    }

    fn list<'a>(&'a self, dir: &'a VolumePath) -> VolumeFuture<'a, Vec<DirEntry>> {
        self.inner.list(dir)
    }

    fn create_dir_all<'a>(&'a self, dir: &'a VolumePath) -> VolumeFuture<'a, ()> {
        self.inner.create_dir_all(dir)
    }

    fn sync_dir<'a>(&'a self, dir: &'a VolumePath) -> VolumeFuture<'a, ()> {
        self.inner.sync_dir(dir)
    }

    fn space(&self) -> VolumeFuture<'_, Space> {
        self.inner.space()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn writer_checks_ownership_while_sweeping() {
    let dir = tempfile::tempdir().unwrap();
    let volume = Arc::new(CountingVolume {
        inner: PosixVolume::open(dir.path()).unwrap(),
        owner_checks: AtomicU64::new(0),
    });
    // Every reading of the clock is an hour later than the last, and sleeps never end.
    let readings = AtomicU64::new(0);
    let clock = MappedClock::new(Arc::new(ManualClock::default()))
        .map_monotonic(move |_| Duration::from_hours(readings.fetch_add(1, Ordering::SeqCst)));
    let env = Env {
        clock: Arc::new(clock),
        ..Env::real()
    };
    let shared: Arc<dyn Volume> = volume.clone();
    let store = KvStore::new(env, shared, dir.path(), KvConfig::default());
    let owner = OwnerEpoch::single(1);
    store.open_shard(SHARD, owner).await.unwrap();
    store.create(LOG, "orders", SHARD).await.unwrap();
    store.acquire(LOG, EPOCH).await.unwrap();
    // Enough keys that the sweep needs many steps.
    for group in 0..8 {
        let ops = (0..500)
            .map(|n| append_sized(group * 500 + n, 80))
            .collect();
        store.submit(ops).await.unwrap();
    }
    let owner_checks = || volume.owner_checks.load(Ordering::SeqCst);
    let before = owner_checks();
    store.acquire(LOG, LeaderEpoch(2)).await.unwrap();
    let per_commit = owner_checks() - before;
    assert!(per_commit > 0);
    let before = owner_checks();
    store.delete(LOG.topic).await.unwrap();
    let deadline = std::time::Instant::now() + Duration::from_mins(1);
    while owner_checks() <= before + per_commit {
        assert!(
            std::time::Instant::now() < deadline,
            "{} looks",
            owner_checks()
        );
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    store.close().await.unwrap();
}
