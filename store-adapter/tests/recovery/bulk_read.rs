//! Many logs read in one pass.

use std::collections::BTreeMap;
use std::sync::Arc;

use store_adapter::ids::LogId;
use store_adapter::journal::{JournalConfig, JournalStore, MemoryIndex};
use store_adapter::runtime::Env;
use store_adapter::store::{LogStore, StoredBatch};
use store_adapter::volume::memory::MemoryVolume;

use crate::support::{add_log, config, files, log, open, read_all, submit_sized, volume_from};

const LOGS: u32 = 24;
const BATCHES: i64 = 30;

fn store(volume: &MemoryVolume) -> JournalStore {
    let config = JournalConfig {
        segment_bytes: 32 << 10,
        ..config()
    };
    let index = Arc::new(MemoryIndex::new());
    JournalStore::new(Env::real(), Arc::new(volume.clone()), index, config)
}

/// Writes logs that are interleaved across many files, and one log with a single early batch.
async fn filled(volume: &MemoryVolume) -> JournalStore {
    let store = store(volume);
    open(&store, 1).await.unwrap();
    for number in 0..=LOGS {
        add_log(&store, number).await;
    }
    submit_sized(&store, LOGS, 0, 7, 300).await.unwrap();
    for end in 0..BATCHES {
        for number in 0..LOGS {
            let fill = u8::try_from(number).unwrap();
            submit_sized(&store, number, end, fill, 600).await.unwrap();
        }
    }
    store
}

/// Collects the batches of one bulk read.
async fn bulk_read(
    store: &JournalStore,
    from: &[(LogId, i64)],
) -> BTreeMap<LogId, Vec<StoredBatch>> {
    let mut found: BTreeMap<_, Vec<_>> = BTreeMap::new();
    let mut batches = store.read_through(from).unwrap();
    while let Some(chunk) = batches.recv().await {
        for (log, batch) in chunk {
            found.entry(log).or_default().push(batch);
        }
    }
    found
}

#[tokio::test]
async fn bulk_read_matches_per_log_reads() {
    let volume = MemoryVolume::new();
    let before = filled(&volume).await;
    before.close().await.unwrap();
    let store = store(&volume);
    open(&store, 2).await.unwrap();
    // Cover files of both owners, including the active file.
    for number in 0..LOGS {
        add_log(&store, number).await;
        let fill = u8::try_from(number).unwrap();
        submit_sized(&store, number, BATCHES, fill, 600)
            .await
            .unwrap();
    }
    for first in [0, 1, 17] {
        let from: Vec<_> = (0..LOGS).map(|number| (log(number), first)).collect();
        let found = bulk_read(&store, &from).await;
        // Logs that start in a file with few requested logs are omitted. The first file has all.
        let all = found.len() == from.len();
        assert!(all || (first > 0 && found.len() >= 8), "{}", found.len());
        for (log, batches) in found {
            // Only the last file can have too few requested logs and be skipped.
            assert!(
                i64::try_from(batches.len()).unwrap() > BATCHES - 2 - first,
                "{log}"
            );
            let read = store.read(log, first, usize::MAX, i64::MAX).await.unwrap();
            assert_eq!(batches, read[..batches.len()], "{log} from {first}");
        }
    }
    // Bulk reads exclude a single log, and a log that shares almost no files with the others.
    assert!(store.read_through(&[(log(0), 0)]).is_none());
    let from: Vec<_> = (0..LOGS).map(|number| (log(number), 17)).collect();
    let with_old: Vec<_> = from.iter().copied().chain([(log(LOGS), 0)]).collect();
    assert!(!bulk_read(&store, &with_old).await.contains_key(&log(LOGS)));
    // Two logs cover too little of the files for a dense read; half of the logs cover enough.
    let few: Vec<_> = (0..LOGS / 2).map(|number| (log(number), 0)).collect();
    assert!(store.read_dense(&few[..2]).is_none());
    assert!(store.read_dense(&few).is_some());
    // Dropping the receiver leaks nothing that would block the close.
    drop(store.read_through(&from));
    store.close().await.unwrap();
}

#[tokio::test]
async fn bulk_read_stops_at_corruption() {
    let volume = MemoryVolume::new();
    let before = filled(&volume).await;
    let mut whole = BTreeMap::new();
    for number in 0..LOGS {
        whole.insert(log(number), read_all(&before, number).await.unwrap());
    }
    before.close().await.unwrap();
    let mut files = files(&volume).await;
    let journals = files
        .iter_mut()
        .filter(|(path, _)| path.to_string().ends_with(".log"));
    let (_, bytes) = journals.into_iter().nth(4).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    let store = store(&volume_from(&files).await);
    open(&store, 2).await.unwrap();
    let from: Vec<_> = (0..LOGS).map(|number| (log(number), 0)).collect();
    let found = bulk_read(&store, &from).await;
    let mut short = 0;
    for (log, all) in &whole {
        let found = found.get(log).map_or(&[][..], Vec::as_slice);
        assert_eq!(found, &all[..found.len()], "{log}");
        short += usize::from(found.len() < all.len());
    }
    assert!(short > 0);
}
