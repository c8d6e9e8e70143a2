//! Flips every bit of every file, and truncates every file at every length. The store either serves
//! the original data or returns an error with a path.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use store_adapter::conformance::batch_of;
use store_adapter::journal::{
    JournalConfig, JournalCounters, JournalStore, MemoryIndex, OfflineShard,
};
use store_adapter::runtime::Env;
use store_adapter::store::{LogStore, StoreError};
use store_adapter::volume::memory::MemoryVolume;
use store_adapter::volume::{Volume, VolumePath};

use crate::support::{
    EPOCH, SHARD, add_log, config, files, io, log, open, read_all, report, store_on, submit_sized,
    trim_op, volume_from,
};

/// Batches of each log.
const ENDS: [i64; 2] = [40, 5];
/// Start offset of each log after the trim.
const STARTS: [i64; 2] = [39, 0];

/// The files of a killed store: rewritten ones, closed ones and an active one.
async fn written() -> Vec<(VolumePath, Vec<u8>)> {
    let volume = MemoryVolume::new();
    let counters = Arc::new(JournalCounters::default());
    let config = JournalConfig {
        segment_bytes: 2048,
        counters: Arc::clone(&counters),
        ..config()
    };
    let index = Arc::new(MemoryIndex::new());
    let store = JournalStore::new(Env::real(), Arc::new(volume.clone()), index, config);
    open(&store, 1).await.unwrap();
    add_log(&store, 0).await;
    add_log(&store, 1).await;
    for end in 0..ENDS[0] {
        submit_sized(&store, 0, end, 1, 100).await.unwrap();
        if end % 8 == 0 {
            submit_sized(&store, 1, end / 8, 2, 70).await.unwrap();
        }
    }
    let trim = trim_op(0, STARTS[0]);
    store.submit(vec![trim]).await.unwrap();
    while counters.rewrites.load(Ordering::SeqCst) < 3 {
        tokio::task::yield_now().await;
    }
    let mut found = files(&volume).await;
    found.retain(|(path, _)| path.as_str().starts_with("__store"));
    found
}

/// The same store after a takeover, which seals the first owner's files.
async fn taken_over() -> Vec<(VolumePath, Vec<u8>)> {
    let volume = volume_from(&written().await).await;
    let store = store_on(&volume, &Arc::new(MemoryIndex::new()));
    assert_eq!(open(&store, 2).await.unwrap().damaged, []);
    std::mem::forget(store);
    let mut found = files(&volume).await;
    found.retain(|(path, _)| path.as_str().starts_with("__store"));
    found
}

/// The same store after a takeover and a merge, which makes a sealed file longer than its seal.
async fn merged() -> Vec<(VolumePath, Vec<u8>)> {
    let volume = volume_from(&written().await).await;
    let counters = Arc::new(JournalCounters::default());
    let config = JournalConfig {
        join_files: 2,
        counters: Arc::clone(&counters),
        ..config()
    };
    let index = Arc::new(MemoryIndex::new());
    let store = JournalStore::new(Env::real(), Arc::new(volume.clone()), index, config);
    assert_eq!(open(&store, 2).await.unwrap().damaged, []);
    // Wait until the closed files are merged into one.
    while journal_files(&files(&volume).await).count() > 2 {
        tokio::task::yield_now().await;
    }
    assert!(counters.joined_files.load(Ordering::SeqCst) > 0);
    store.close().await.unwrap();
    let mut found = files(&volume).await;
    found.retain(|(path, _)| path.as_str().starts_with("__store"));
    found
}

/// Counts the outcomes of recovering corrupt stores.
#[derive(Debug, Default)]
struct Outcomes {
    intact: u32,
    truncated: u32,
    offline: u32,
    rejected: u32,
}

impl Outcomes {
    fn record_rejection(&mut self, error: &StoreError) {
        match error {
            StoreError::Corrupt { path, .. } => assert!(!path.is_empty()),
            StoreError::Offline(why) => assert!(why.contains("__store"), "{why}"),
            other => panic!("{other:?}"),
        }
        self.rejected += 1;
    }
}

async fn classify(volume: MemoryVolume, newest: bool, outcomes: &mut Outcomes) {
    let shard = match OfflineShard::read(Arc::new(volume), SHARD).await {
        Ok(shard) => shard,
        Err(error) => return outcomes.record_rejection(&error),
    };
    let mut truncated = false;
    let mut offline = false;
    for (partition, (start, end)) in (0..).zip(STARTS.into_iter().zip(ENDS)) {
        let Some(found) = shard.logs().find(|found| found.id == log(partition)) else {
            assert!(newest, "a log is gone");
            truncated = true;
            continue;
        };
        if let Some(error) = &found.damaged {
            assert!(matches!(error, StoreError::Corrupt { .. }), "{error:?}");
            offline = true;
            continue;
        }
        let bounds = found.bounds;
        assert!(bounds.start <= start && bounds.end <= end, "{bounds:?}");
        let whole = (bounds.start, bounds.end) == (start, end);
        assert!(whole || newest, "{bounds:?}");
        truncated |= !whole;
        let mut next = bounds.start;
        while next < bounds.end {
            let batches = match shard.batches(found.id, next).await {
                Ok(batches) => batches,
                Err(StoreError::Corrupt { path, .. }) => {
                    assert!(!path.is_empty());
                    offline = true;
                    break;
                }
                Err(error) => panic!("{error:?}"),
            };
            for stored in &batches {
                let (bytes, fill) = if partition == 0 { (100, 1) } else { (70, 2) };
                let sent = batch_of(1, bytes, 3, fill).stamp(next, EPOCH);
                assert_eq!(stored.bytes, sent.to_bytes());
                next += 1;
            }
            assert!(!batches.is_empty());
        }
    }
    match (offline, truncated) {
        (true, _) => outcomes.offline += 1,
        (false, true) => outcomes.truncated += 1,
        (false, false) => outcomes.intact += 1,
    }
}

/// Builds a volume from `files`, with `bytes` as the content of the file at index `at`.
async fn volume_with(files: &[(VolumePath, Vec<u8>)], at: usize, bytes: Vec<u8>) -> MemoryVolume {
    let volume = MemoryVolume::new();
    for (n, (path, content)) in files.iter().enumerate() {
        let content = if n == at { &bytes } else { content };
        volume.create_dir_all(&path.parent()).await.unwrap();
        let file = volume.create_new(path).await.unwrap();
        let content = bytes::Bytes::from(content.clone());
        file.write_at(0, &[content]).await.unwrap();
    }
    volume
}

fn journal_files(files: &[(VolumePath, Vec<u8>)]) -> impl Iterator<Item = &VolumePath> {
    let paths = files.iter().map(|(path, _)| path);
    paths.filter(|path| path.as_str().ends_with(".log"))
}

fn newest_file(files: &[(VolumePath, Vec<u8>)]) -> usize {
    let logs = files.iter().enumerate();
    let logs = logs.filter(|(_, (path, _))| path.as_str().ends_with(".log"));
    let number = |path: &VolumePath| {
        let name = path.file_name().strip_suffix(".log").unwrap();
        let (epoch, number) = name.rsplit_once('-').unwrap();
        (epoch.to_owned(), number.parse::<u64>().unwrap())
    };
    logs.max_by_key(|(_, (path, _))| number(path)).unwrap().0
}

#[tokio::test(flavor = "multi_thread")]
async fn every_seventh_flipped_bit_is_detected_or_harmless() {
    // This reaches every byte and every bit position.
    flip_bits(7).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stage disks: takes half a minute"]
async fn every_flipped_bit_is_detected_or_harmless() {
    flip_bits(1).await;
}

async fn flip_bits(stride: usize) {
    let files = Arc::new(written().await);
    let newest = newest_file(&files);
    let kinds = |end: &str| {
        files
            .iter()
            .filter(|(p, _)| p.as_str().ends_with(end))
            .count()
    };
    assert!(kinds(".log") > 3 && kinds(".json") > 0, "{files:?}");
    let mut flips = 0;
    let work = files.iter().enumerate().map(|(at, (_, content))| {
        let (files, len) = (Arc::clone(&files), content.len());
        flips += (len * 8).div_ceil(stride);
        io(async move {
            let mut outcomes = Outcomes::default();
            for bit in (0..len * 8).step_by(stride) {
                let mut bytes = files[at].1.clone();
                bytes[bit / 8] ^= 1 << (bit % 8);
                let volume = volume_with(&files, at, bytes).await;
                classify(volume, at == newest, &mut outcomes).await;
            }
            outcomes
        })
    });
    let mut truncated = 0;
    for (outcomes, (path, _)) in futures_util::future::join_all(work)
        .await
        .iter()
        .zip(&*files)
    {
        truncated += outcomes.truncated;
        assert!(
            outcomes.intact + outcomes.offline + outcomes.rejected > 0,
            "{path}: {outcomes:?}"
        );
    }
    // Only the last commit can pass for a torn tail: no later commit proves that it was durable.
    report(&format!(
        "{flips} flips in a journal, {truncated} taken for a torn tail"
    ));
    assert!(flips > 10_000 / stride, "{flips}");
}

/// The header of a closed file can be rebuilt from the neighboring files.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "stage disks: is slow"]
async fn closed_file_with_a_corrupt_header_is_served_and_reported() {
    for (files, closed) in [(taken_over().await, 4), (merged().await, 1)] {
        corrupt_headers(Arc::new(files), closed).await;
    }
}

async fn corrupt_headers(files: Arc<Vec<(VolumePath, Vec<u8>)>>, closed: usize) {
    let newest = newest_file(&files);
    let logs = files.iter().enumerate();
    let logs = logs.filter(|(at, (path, _))| *at != newest && path.as_str().ends_with(".log"));
    let work = logs.map(|(at, _)| {
        let files = Arc::clone(&files);
        io(async move {
            for bit in 0..64 * 8 {
                let mut bytes = files[at].1.clone();
                bytes[bit / 8] ^= 1 << (bit % 8);
                let volume = volume_with(&files, at, bytes.clone()).await;
                let mut outcomes = Outcomes::default();
                classify(volume.clone(), false, &mut outcomes).await;
                assert_eq!(
                    outcomes.intact, 1,
                    "{}, bit {bit}: {outcomes:?}",
                    files[at].0
                );
                let shard = OfflineShard::read(Arc::new(volume), SHARD).await.unwrap();
                let reported = shard.files().filter(|file| file.damaged);
                let reported: Vec<_> = reported.map(|file| file.path.clone()).collect();
                assert_eq!(reported, [files[at].0.as_str()]);
                // With the footer corrupt too, recovery scans the frames.
                let last = bytes.len() - 1;
                bytes[last] ^= 1;
                let mut outcomes = Outcomes::default();
                classify(volume_with(&files, at, bytes).await, false, &mut outcomes).await;
                assert_eq!(
                    outcomes.rejected, 0,
                    "{}, bit {bit}: {outcomes:?}",
                    files[at].0
                );
            }
        })
    });
    let work: Vec<_> = work.collect();
    assert!(work.len() >= closed, "{}", work.len());
    futures_util::future::join_all(work).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_seals_json_or_newest_json_is_rejected() {
    let files = Arc::new(taken_over().await);
    let jsons = files.iter().enumerate();
    let jsons = jsons.filter(|(_, (path, _))| path.as_str().ends_with(".json"));
    let work = jsons.map(|(at, (path, content))| {
        let content = std::str::from_utf8(content).unwrap().trim_end().to_owned();
        println!("{path}: {content}");
        let files = Arc::clone(&files);
        io(async move {
            let (mut outcomes, mut flips) = (Outcomes::default(), 0);
            for bit in 0..files[at].1.len() * 8 {
                let mut bytes = files[at].1.clone();
                bytes[bit / 8] ^= 1 << (bit % 8);
                classify(volume_with(&files, at, bytes).await, false, &mut outcomes).await;
                flips += u32::from(bit / 8 < content.len());
            }
            // Every flip in the content is rejected, as is one that yields a well-formed wrong
            // checksum.
            assert!(
                outcomes.rejected >= flips,
                "{outcomes:?}, {flips} in {content}"
            );
            assert_eq!((outcomes.truncated, outcomes.offline), (0, 0));
            let mut outcomes = Outcomes::default();
            for len in 0..content.len() {
                classify(
                    volume_with(&files, at, files[at].1[..len].to_vec()).await,
                    false,
                    &mut outcomes,
                )
                .await;
            }
            let cuts = u32::try_from(content.len()).unwrap();
            assert_eq!(outcomes.rejected, cuts, "{outcomes:?} of {content}");
            let mut outcomes = Outcomes::default();
            for len in content.len()..files[at].1.len() {
                classify(
                    volume_with(&files, at, files[at].1[..len].to_vec()).await,
                    false,
                    &mut outcomes,
                )
                .await;
            }
            // A truncated checksum counts as no checksum.
            assert!(
                outcomes.intact > 0 && outcomes.rejected == 0,
                "{outcomes:?} of {content}"
            );
            // Older versions wrote no checksum.
            let plain = volume_with(&files, at, content.into_bytes()).await;
            let mut outcomes = Outcomes::default();
            classify(plain, false, &mut outcomes).await;
            assert_eq!(outcomes.intact, 1);
        })
    });
    let work: Vec<_> = work.collect();
    assert_eq!(work.len(), 2, "seals.json and newest.json");
    futures_util::future::join_all(work).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn truncation_is_detected_or_loses_only_the_newest_tail() {
    let files = Arc::new(written().await);
    let newest = newest_file(&files);
    let work = files.iter().enumerate().map(|(at, (_, content))| {
        let (files, len) = (Arc::clone(&files), content.len());
        io(async move {
            let mut outcomes = Outcomes::default();
            for len in 0..len {
                let volume = volume_with(&files, at, files[at].1[..len].to_vec()).await;
                classify(volume, at == newest, &mut outcomes).await;
            }
            outcomes
        })
    });
    let mut cuts = 0;
    for (outcomes, (path, content)) in futures_util::future::join_all(work)
        .await
        .iter()
        .zip(&*files)
    {
        println!("{path}: {outcomes:?}");
        cuts += content.len();
    }
    report(&format!("{cuts} cuts of the files of a journal"));
}

#[tokio::test(flavor = "multi_thread")]
async fn broker_and_offline_reader_agree_on_corruption() {
    let files = written().await;
    let mut random = fastrand::Rng::with_seed(5);
    for round in 0..300 {
        let at = random.usize(..files.len());
        let mut corrupted = files.clone();
        let bit = random.usize(..files[at].1.len() * 8);
        corrupted[at].1[bit / 8] ^= 1 << (bit % 8);
        let volume = volume_from(&corrupted).await;
        let read = {
            let volume = volume.clone();
            io(async move { OfflineShard::read(Arc::new(volume), SHARD).await }).await
        };
        let store = store_on(&volume, &Arc::new(MemoryIndex::new()));
        let opened = open(&store, 2).await;
        match (read, opened) {
            (Err(_), Err(_)) => {}
            (Ok(read), Ok(info)) => {
                let corrupted: Vec<_> = read
                    .logs()
                    .filter_map(|log| Some((log.id, log.damaged.clone()?)))
                    .collect();
                assert_eq!(info.damaged, corrupted, "seed 5, round {round}");
                for found in read.logs().filter(|log| log.damaged.is_none()) {
                    let bounds = store.bounds(found.id);
                    assert_eq!(bounds, Some(found.bounds), "seed 5, round {round}");
                    if let Ok(all) = read_all(&store, found.id.partition).await {
                        assert_eq!(
                            i64::try_from(all.len()).unwrap(),
                            found.bounds.end - found.bounds.start
                        );
                    }
                }
            }
            (read, opened) => panic!("round {round}: {read:?} and {opened:?}"),
        }
    }
}
