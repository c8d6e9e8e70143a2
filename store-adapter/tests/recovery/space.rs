//! Reclaiming space, and shards with many logs.

use std::sync::Arc;

use store_adapter::journal::MemoryIndex;
use store_adapter::store::LogStore;
use store_adapter::volume::memory::MemoryVolume;

use crate::support::{
    EPOCH, SHARD, add_log, journal_bytes, log, open, read_all, store_on, submit_sized, trim_op,
};

#[tokio::test(flavor = "multi_thread")]
async fn files_of_trimmed_and_deleted_logs_are_reclaimed() {
    let volume = MemoryVolume::new();
    let store = store_on(&volume, &Arc::new(MemoryIndex::new()));
    open(&store, 1).await.unwrap();
    add_log(&store, 0).await;
    let (live, bytes) = (20, 20_000);
    for end in 0..8 * live {
        submit_sized(&store, 0, end, 1, bytes).await.unwrap();
        let trim = trim_op(0, (end - live).max(0));
        store.submit(vec![trim]).await.unwrap();
    }
    // Twice the live data plus two 256 KiB files. Files are removed in the background.
    let bound = 2 * usize::try_from(live).unwrap() * bytes + 2 * (256 << 10);
    while journal_bytes(&volume).await > bound {
        tokio::task::yield_now().await;
    }
    assert_eq!(read_all(&store, 0).await.unwrap().len(), 21);
    store.delete(log(0).topic).await.unwrap();
    while journal_bytes(&volume).await > 2 * (256 << 10) {
        tokio::task::yield_now().await;
    }
    // The catalogue outlives the files that it was written to.
    add_log(&store, 1).await;
    let new_owner = store_on(&volume, &Arc::new(MemoryIndex::new()));
    assert_eq!(open(&new_owner, 2).await.unwrap().damaged, []);
    let list = new_owner.list().await.unwrap();
    assert_eq!(
        list.iter().map(|info| info.id).collect::<Vec<_>>(),
        [log(1)]
    );
}

/// Without further appends (a full disk, or no producers), the active file never rolls by size.
#[tokio::test(flavor = "multi_thread")]
async fn space_in_the_active_file_is_reclaimed() {
    for delete in [true, false] {
        let volume = MemoryVolume::new();
        let store = store_on(&volume, &Arc::new(MemoryIndex::new()));
        open(&store, 1).await.unwrap();
        for n in [0, 1] {
            add_log(&store, n).await;
        }
        submit_sized(&store, 1, 0, 1, 100).await.unwrap();
        let bytes = 20_000;
        for end in 0..6 {
            submit_sized(&store, 0, end, 1, bytes).await.unwrap();
        }
        let before = journal_bytes(&volume).await;
        assert!(before > 6 * bytes, "{before}");
        if delete {
            store.delete(log(0).topic).await.unwrap();
        } else {
            let trim = trim_op(0, 6);
            store.submit(vec![trim]).await.unwrap();
        }
        while journal_bytes(&volume).await > bytes {
            tokio::task::yield_now().await;
        }
        // Both are logs of the topic.
        let left = read_all(&store, 1).await.map(|batches| batches.len());
        assert_eq!(left.ok(), (!delete).then_some(1));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_thousand_logs_are_recovered() {
    let volume = MemoryVolume::new();
    let store = store_on(&volume, &Arc::new(MemoryIndex::new()));
    open(&store, 1).await.unwrap();
    let create = |partition| store.create(log(partition), "orders", SHARD);
    let created = futures_util::future::join_all((0..1000).map(create)).await;
    assert!(created.iter().all(Result::is_ok));
    let acquire = |partition| store.acquire(log(partition), EPOCH);
    let acquired = futures_util::future::join_all((0..1000).map(acquire)).await;
    assert!(acquired.iter().all(Result::is_ok));
    for end in 0..3 {
        let commits = (0..1000).map(|partition| submit_sized(&store, partition, end, 1, 200));
        let outcomes = futures_util::future::join_all(commits).await;
        assert!(outcomes.iter().all(Result::is_ok));
    }
    for (instance, close) in [(2, false), (3, true)] {
        if close {
            store.close().await.unwrap();
        }
        let new_owner = store_on(&volume, &Arc::new(MemoryIndex::new()));
        assert_eq!(open(&new_owner, instance).await.unwrap().damaged, []);
        let list = new_owner.list().await.unwrap();
        assert_eq!(list.len(), 1000);
        assert!(list.iter().all(|info| info.bounds.end == 3));
        for partition in [0, 17, 999] {
            assert_eq!(read_all(&new_owner, partition).await.unwrap().len(), 3);
        }
    }
}
