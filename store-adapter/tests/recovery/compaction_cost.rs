//! The cost of compaction: bytes read, and throttling.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::future::{join_all, try_join_all};
use store_adapter::journal::{JournalConfig, JournalStore, MemoryIndex};
use store_adapter::runtime::{BoxFuture, Clock, Env};
use store_adapter::store::{LogStore, Rewrite};
use store_adapter::testing::{ManualClock, Sleeps};
use store_adapter::volume::memory::{MemoryVolume, Step, StepHook, StepOp, StepOutcome};

use crate::compaction::{fill, is_empty, keep_every};
use crate::support::{EPOCH, add_log, config, log, open, read_all, store_on, submit_sized};

/// Counts the bytes that are read.
#[derive(Debug, Default)]
struct Reads(AtomicU64);

impl StepHook for Reads {
    fn before(&self, step: &Step) -> BoxFuture<'static, StepOutcome> {
        if step.op == StepOp::ReadAt {
            self.0.fetch_add(step.len, Ordering::SeqCst);
        }
        Box::pin(std::future::ready(StepOutcome::Proceed))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn shared_file_is_not_reread_for_each_compacted_log() {
    const LOGS: u32 = 20;
    const END: i64 = 500;
    let (volume, reads) = (MemoryVolume::new(), Arc::new(Reads::default()));
    let mount = Arc::new(volume.mount(Arc::clone(&reads) as Arc<dyn StepHook>, None));
    let index = Arc::new(MemoryIndex::new());
    let store = JournalStore::new(Env::real(), mount, index, JournalConfig::default());
    open(&store, 1).await.unwrap();
    join_all((0..LOGS).map(|n| add_log(&store, n))).await;
    // About 11 MB, which is more than one read covers.
    for end in 0..END {
        let round = (0..LOGS).map(|n| submit_sized(&store, n, end, 1, 1_000));
        try_join_all(round).await.unwrap();
    }
    let mut expected = try_join_all((0..LOGS).map(|n| read_all(&store, n)))
        .await
        .unwrap();
    reads.0.store(0, Ordering::SeqCst);
    let compact = |n| {
        store.rewrite(Rewrite {
            log: log(n),
            upto: END,
            ..keep_every(7, EPOCH, true)
        })
    };
    try_join_all((0..LOGS / 2).map(compact)).await.unwrap();
    let read = reads.0.load(Ordering::SeqCst);
    assert!((10_000_000..22_000_000).contains(&read), "{read}");
    let new_owner = store_on(&volume, &Arc::new(MemoryIndex::new()));
    assert_eq!(open(&new_owner, 2).await.unwrap().damaged, []);
    for (n, expected) in (0..).zip(&mut expected) {
        expected.retain(|batch| n >= LOGS / 2 || batch.base_offset % 7 == 0);
        let mut found = read_all(&new_owner, n).await.unwrap();
        found.retain(|batch| !is_empty(batch));
        assert!(found == *expected, "log {n}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_respects_its_rate_limit() {
    // Some 900 KB are read twice, and a quarter of them is written.
    for (limit, seconds) in [(0, 0..100), (1_000, 1_900..2_300)] {
        let clock = Arc::new(ManualClock::new(Sleeps::Advance));
        let env = Env {
            clock: Arc::<ManualClock>::clone(&clock),
            ..Env::real()
        };
        let (volume, index) = (Arc::new(MemoryVolume::new()), Arc::new(MemoryIndex::new()));
        let store = JournalStore::new(env, volume, index, config());
        fill(&store).await;
        let rewrite = Rewrite {
            bytes_per_second: NonZeroU64::new(limit),
            ..keep_every(4, EPOCH, true)
        };
        store.rewrite(rewrite).await.unwrap();
        let slept = clock.monotonic().as_secs();
        assert!(seconds.contains(&slept), "{limit}: {slept}");
    }
}
