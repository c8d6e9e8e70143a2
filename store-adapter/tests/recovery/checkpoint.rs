//! Corruption of the checkpoint, the catalog of logs that starts each journal file in two copies.

use std::ops::Range;
use std::sync::Arc;

use store_adapter::journal::{
    JournalConfig, JournalCounters, JournalStore, MemoryIndex, OfflineShard,
};
use store_adapter::runtime::Env;
use store_adapter::store::LogStore;
use store_adapter::volume::VolumePath;
use store_adapter::volume::memory::MemoryVolume;

use crate::compaction::{BATCHES, fill, keep_every};
use crate::support::{
    EPOCH, SHARD, add_log, config, files, io, log, open, read_all, store_on, submit_sized,
    volume_from,
};

/// Where the header of a file ends.
const HEADER: usize = 64;
/// Logs whose names fill more than one part of a checkpoint.
const LOGS: u32 = 300;

/// The newest file of a shard with one owner, and its number.
pub(crate) fn newest(files: &[(VolumePath, Vec<u8>)]) -> (usize, u64) {
    let numbers = files.iter().enumerate().filter_map(|(at, (path, _))| {
        let name = path.file_name().strip_suffix(".log")?;
        let (_, seq) = name.rsplit_once('-')?;
        Some((at, seq.parse().ok()?))
    });
    numbers.max_by_key(|(_, seq)| *seq).unwrap()
}

/// Returns the frame positions and the end position of the commit that starts at `at`.
fn commit_frames(file: &[u8], mut at: usize) -> (Vec<usize>, usize) {
    let mut frames = Vec::new();
    loop {
        frames.push(at);
        let len = file[at + 4..at + 8].try_into().unwrap();
        let kind = file[at + 8];
        at += usize::try_from(u32::from_be_bytes(len)).unwrap();
        if kind == 7 {
            return (frames, at);
        }
    }
}

/// Byte ranges of a file's two checkpoints.
pub(crate) fn checkpoints(file: &[u8]) -> [Range<usize>; 2] {
    let (_, first) = commit_frames(file, HEADER);
    let (_, second) = commit_frames(file, first);
    [HEADER..first, first..second]
}

/// Rewritten files have no checkpoint, so the newest file holds two copies.
#[tokio::test(flavor = "multi_thread")]
async fn flipped_bit_in_a_checkpoint_loses_nothing() {
    let volume = MemoryVolume::new();
    let store = store_on(&volume, &Arc::new(MemoryIndex::new()));
    fill(&store).await;
    store.rewrite(keep_every(4, EPOCH, true)).await.unwrap();
    for end in BATCHES..BATCHES + 3 {
        submit_sized(&store, 0, end, 1, 300).await.unwrap();
    }
    let expected = [
        read_all(&store, 0).await.unwrap(),
        read_all(&store, 1).await.unwrap(),
    ];
    let found = files(&volume).await;
    let (newest, _) = newest(&found);
    let [first, second] = checkpoints(&found[newest].1);
    assert!(first.len() > 200, "{first:?}");
    for at in first.chain(second) {
        let mut corrupted = found.clone();
        corrupted[newest].1[at] ^= 1 << (at % 8);
        let path = corrupted[newest].0.to_string();
        let volume = volume_from(&corrupted).await;
        let counters = Arc::new(JournalCounters::default());
        let config = JournalConfig {
            counters: Arc::clone(&counters),
            ..config()
        };
        let (on, index) = (Arc::new(volume.clone()), Arc::new(MemoryIndex::new()));
        let read = io(async move { OfflineShard::read(on, SHARD).await });
        let read = read.await.unwrap();
        let reported: Vec<_> = read.files().filter(|file| file.damaged).collect();
        assert_eq!(reported.len(), 1, "byte {at}");
        assert_eq!(reported[0].path, path, "byte {at}");
        let opened = JournalStore::new(Env::real(), Arc::new(volume.clone()), index, config);
        assert_eq!(open(&opened, 2).await.unwrap().damaged, [], "byte {at}");
        for (partition, expected) in (0..).zip(&expected) {
            let all = read_all(&opened, partition).await.unwrap();
            assert_eq!(&all, expected, "byte {at}");
        }
        assert_eq!(counters.corrupt_files(), [path.as_str()], "byte {at}");
    }
}

/// A checkpoint that lacks one of its parts must be ignored. Otherwise the logs in that part would
/// appear deleted.
#[tokio::test(flavor = "multi_thread")]
async fn incomplete_checkpoint_falls_back_to_earlier_files() {
    let volume = MemoryVolume::new();
    let large = || {
        let config = JournalConfig {
            segment_bytes: 16 << 20,
            ..config()
        };
        let on = Arc::new(volume.clone());
        JournalStore::new(Env::real(), on, Arc::new(MemoryIndex::new()), config)
    };
    let store = large();
    open(&store, 1).await.unwrap();
    add_log(&store, 0).await;
    // This live batch keeps the first file, which records the log creations, from being deleted.
    submit_sized(&store, 0, 0, 1, 300).await.unwrap();
    for partition in 1..LOGS {
        let name = format!("{partition:04000}");
        store.create(log(partition), &name, SHARD).await.unwrap();
    }
    std::mem::forget(store);
    // Copy the first file now: the second owner rewrites it in the background.
    let mut found = files(&volume).await;
    let store = large();
    open(&store, 2).await.unwrap();
    store.acquire(log(0), EPOCH).await.unwrap();
    submit_sized(&store, 0, 1, 1, 300).await.unwrap();
    std::mem::forget(store);
    let second_owner = |(path, _): &(VolumePath, _)| path.as_str().ends_with("/1.2-0.log");
    let at = found.len();
    found.extend(files(&volume).await.into_iter().find(second_owner));
    let file = &found[at].1;
    let (first, first_end) = commit_frames(file, HEADER);
    let (second, _) = commit_frames(file, first_end);
    // Two parts and the commit frame.
    assert_eq!((first.len(), second.len()), (3, 3));
    let all = usize::try_from(LOGS).unwrap();
    for frame in 0..3 {
        let mut corrupted = found.clone();
        for copy in [&first, &second] {
            corrupted[at].1[copy[frame] + 20] ^= 1;
        }
        let opened = store_on(
            &volume_from(&corrupted).await,
            &Arc::new(MemoryIndex::new()),
        );
        let info = open(&opened, 3).await.unwrap();
        assert_eq!(opened.list().await.unwrap().len(), all, "frame {frame}");
        // Without the commit frames, recovery cannot know what else was lost.
        assert!(info.damaged.is_empty() || frame == 2, "{:?}", info.damaged);
        let batches = read_all(&opened, 0).await.unwrap();
        assert_eq!(batches.len(), 2, "frame {frame}");
    }
}
