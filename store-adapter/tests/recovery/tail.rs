//! The newest batches, from memory.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use store_adapter::journal::{JournalConfig, JournalStore, MemoryIndex};
use store_adapter::runtime::Env;
use store_adapter::store::{FetchedBatch, LogStore as _, ReadParams, Rewrite};
use store_adapter::volume::memory::MemoryVolume;

use crate::compaction::{is_empty, keep_every};
use crate::support::{EPOCH, add_log, log, open, submit_sized};

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_reads_no_file_and_gets_what_the_file_has() {
    let (config, mut rng) = (JournalConfig::default(), fastrand::Rng::with_seed(1));
    let counters = Arc::clone(&config.counters);
    let store = JournalStore::new(
        Env::real(),
        Arc::new(MemoryVolume::new()),
        Arc::new(MemoryIndex::new()),
        config,
    );
    open(&store, 1).await.unwrap();
    add_log(&store, 0).await;
    let from = |from| ReadParams {
        from,
        max_bytes: 1,
        upto: i64::MAX,
        within: false,
    };
    let reads_file = async |it: ReadParams| {
        let stored = if it.within {
            store.read_within(log(0), it.from, it.max_bytes, it.upto)
        } else {
            store.read(log(0), it.from, it.max_bytes, it.upto)
        }
        .await
        .unwrap();
        let before = counters.read_bytes.load(Ordering::SeqCst);
        let fetched = store.pass_on(log(0), it).await.unwrap();
        assert!(
            fetched
                .into_iter()
                .filter_map(FetchedBatch::read)
                .eq(stored),
            "{it:?}"
        );
        counters.read_bytes.load(Ordering::SeqCst) > before
    };
    for end in 0..700 {
        submit_sized(&store, 0, end, 1, if end == 20 { 40_000 } else { 30_000 })
            .await
            .unwrap();
        assert_eq!(reads_file(from(end)).await, end == 0 || end == 20);
        reads_file(ReadParams {
            from: 0.max(end - rng.i64(0..4)),
            max_bytes: rng.usize(..130_000),
            upto: end + rng.i64(0..3),
            within: rng.bool(),
        })
        .await;
    }
    assert!(reads_file(from(100)).await && !reads_file(from(301)).await);
    store
        .rewrite(Rewrite {
            upto: 302,
            ..keep_every(1000, EPOCH, true)
        })
        .await
        .unwrap();
    assert!(is_empty(
        &store
            .pass_on(log(0), from(301))
            .await
            .unwrap()
            .remove(0)
            .read()
            .unwrap()
    ));
}
