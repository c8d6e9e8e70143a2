//! Checks that the committed seeds for fuzzing recovery match what the store writes.
//! `UPDATE_CORPUS=1 scripts/test.sh only recovery corpus::` regenerates them.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use store_adapter::journal::{JournalConfig, JournalCounters, JournalStore, MemoryIndex};
use store_adapter::runtime::Env;
use store_adapter::store::LogStore;
use store_adapter::volume::memory::MemoryVolume;

use crate::support::{add_log, config, files, log, open, submit, submit_sized, trim_op};

/// Contents of the first two files of a shard's first owner.
type Pair = [Vec<u8>; 2];

fn store(volume: &MemoryVolume, config: JournalConfig) -> JournalStore {
    let index = Arc::new(MemoryIndex::new());
    JournalStore::new(Env::real(), Arc::new(volume.clone()), index, config)
}

async fn pair(volume: &MemoryVolume) -> Pair {
    let mut found = files(volume).await;
    found.retain(|(path, _)| path.as_str().ends_with(".log"));
    [0, 1].map(|seq| {
        let name = format!("/1.1-{seq}.log");
        let file = found
            .iter()
            .find(|(path, _)| path.as_str().ends_with(&name));
        file.map(|(_, bytes)| bytes.clone()).unwrap_or_default()
    })
}

/// An active journal file, optionally ending with a trim and a topic deletion.
async fn open_file(batches: i64, trim: bool, delete: bool) -> Pair {
    let volume = MemoryVolume::new();
    let store = store(&volume, config());
    open(&store, 1).await.unwrap();
    add_log(&store, 0).await;
    add_log(&store, 1).await;
    for end in 0..batches {
        submit(&store, 0, end, 1).await.unwrap();
        submit_sized(&store, 1, end, 2, 80).await.unwrap();
    }
    if trim {
        let trim = trim_op(0, batches / 2);
        store.submit(vec![trim]).await.unwrap();
    }
    if delete {
        store.delete(log(1).topic).await.unwrap();
    }
    pair(&volume).await
}

/// A closed file and its successor. With `rewritten`, the first is rewritten after a trim.
async fn closed_file(rewritten: bool) -> Pair {
    let volume = MemoryVolume::new();
    let counters = Arc::new(JournalCounters::default());
    let config = JournalConfig {
        segment_bytes: 2048,
        counters: Arc::clone(&counters),
        ..config()
    };
    let store = store(&volume, config);
    open(&store, 1).await.unwrap();
    add_log(&store, 0).await;
    add_log(&store, 1).await;
    submit(&store, 1, 0, 2).await.unwrap();
    let end = 14;
    for end in 0..end {
        submit(&store, 0, end, 1).await.unwrap();
    }
    // The footer is written in the background.
    while !pair(&volume).await[0].ends_with(b"FPFOOT02") {
        tokio::task::yield_now().await;
    }
    if rewritten {
        let trim = trim_op(0, end);
        store.submit(vec![trim]).await.unwrap();
        while counters.rewrites.load(Ordering::SeqCst) < 1 {
            tokio::task::yield_now().await;
        }
    }
    pair(&volume).await
}

fn input(fix_checksums: bool, [first, second]: &Pair) -> Vec<u8> {
    let len = u16::try_from(first.len()).unwrap().to_be_bytes();
    [&[u8::from(fix_checksums)][..], &len, first, second].concat()
}

async fn seeds() -> BTreeMap<&'static str, Vec<u8>> {
    let small = open_file(2, false, false).await;
    let trimmed = open_file(4, true, false).await;
    let deleted = open_file(4, true, true).await;
    let rolled = closed_file(false).await;
    let rewritten = closed_file(true).await;
    let [first, second] = rolled.clone();
    let torn = [small[0][..small[0].len() - 9].to_vec(), Vec::new()];
    BTreeMap::from([
        ("empty", input(false, &open_file(0, false, false).await)),
        ("small", input(false, &small)),
        ("small-valid-crc", input(true, &small)),
        ("torn", input(false, &torn)),
        ("trimmed-valid-crc", input(true, &trimmed)),
        ("deleted", input(false, &deleted)),
        ("deleted-valid-crc", input(true, &deleted)),
        ("rolled", input(false, &rolled)),
        ("rolled-valid-crc", input(true, &rolled)),
        ("rewritten-valid-crc", input(true, &rewritten)),
        ("first-missing", input(true, &[Vec::new(), second])),
        ("second-missing", input(true, &[first, Vec::new()])),
        (
            "header-cut",
            input(true, &[small[0][..40].to_vec(), Vec::new()]),
        ),
    ])
}

#[tokio::test(flavor = "multi_thread")]
async fn corpus_matches_the_current_journal_format() {
    let root = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../tests/fuzz/corpus/journal");
    let update = std::env::var_os("UPDATE_CORPUS").is_some();
    for (name, bytes) in seeds().await {
        let path = root.join(name);
        if update {
            fs::create_dir_all(&root).unwrap();
            #[allow(clippy::disallowed_methods, reason = "a test's own files")]
            fs::write(&path, &bytes).unwrap();
        }
        let committed = fs::read(&path).unwrap_or_default();
        assert!(
            committed == bytes,
            "{name} differs; UPDATE_CORPUS=1 writes it"
        );
    }
}
