//! Packing: closed files of long-lived logs are rewritten with each log's batches together.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use store_adapter::journal::{JournalConfig, JournalCounters, JournalStore, MemoryIndex};
use store_adapter::runtime::Env;
use store_adapter::store::{LogStore, StoreError, StoredBatch};
use store_adapter::volume::memory::{MemoryVolume, StepHook};
use store_adapter::volume::{Reserve, Volume as _};

use crate::rewrite::StopAt;
use crate::support::{
    add_log, crash_at_every_step, files, io, log, open, read_all, submit_sized, until, volume_from,
};

const LOGS: u32 = 8;
/// They fill three closed files, of which the newest is not packed.
const BATCHES: i64 = 14;
const PACKED_FILES: u64 = 2;

struct Opened {
    store: JournalStore,
    counters: Arc<JournalCounters>,
}

impl Opened {
    async fn on(volume: &MemoryVolume, instance: u64) -> Self {
        let config = JournalConfig {
            segment_bytes: 64 << 10,
            reserve: Reserve::Bytes(128 << 10),
            ..JournalConfig::default()
        };
        let counters = Arc::clone(&config.counters);
        let index = Arc::new(MemoryIndex::new());
        let store = JournalStore::new(Env::real(), Arc::new(volume.clone()), index, config);
        assert_eq!(open(&store, instance).await.unwrap().damaged, []);
        Self { store, counters }
    }

    async fn filled(volume: &MemoryVolume) -> Self {
        let opened = Self::on(volume, 1).await;
        for partition in 0..LOGS {
            add_log(&opened.store, partition).await;
        }
        for end in 0..BATCHES {
            for partition in 0..LOGS {
                let fill = u8::try_from(partition).unwrap() + 1;
                let commit = submit_sized(&opened.store, partition, end, fill, 1700);
                commit.await.unwrap();
            }
        }
        opened
    }

    fn keep(&self, logs: u32) {
        self.store.set_long_lived((0..logs).map(log).collect());
    }

    fn rewrites(&self) -> u64 {
        self.counters.rewrites.load(Ordering::SeqCst)
    }

    async fn await_rewrites(&self, count: u64) {
        let is_done = async || self.rewrites() >= count && self.counters.files_to_pack() == 0;
        until("the files are packed", is_done).await;
    }

    async fn contents(&self) -> Vec<Vec<StoredBatch>> {
        let mut all = Vec::new();
        for partition in 0..LOGS {
            all.push(read_all(&self.store, partition).await.unwrap());
        }
        all
    }

    /// The bytes that are read from files for the first batches of one log.
    async fn cost_of_one_log(&self) -> u64 {
        let before = self.counters.read_bytes.load(Ordering::SeqCst);
        let batches = self.store.read(log(3), 0, usize::MAX, 8).await.unwrap();
        assert_eq!(batches.len(), 8);
        self.counters.read_bytes.load(Ordering::SeqCst) - before
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_packed_log_is_read_without_the_others_and_is_not_packed_again() {
    let volume = MemoryVolume::new();
    let first = Opened::filled(&volume).await;
    let expected = first.contents().await;
    assert!(first.cost_of_one_log().await > 5 * 8 * 1700);
    first.keep(LOGS);
    first.await_rewrites(PACKED_FILES).await;
    assert_eq!(first.rewrites(), PACKED_FILES);
    assert!(first.cost_of_one_log().await < 10 * 1700);
    assert_eq!(first.contents().await, expected);
    first.store.close().await.unwrap();

    // The restart closes one more file, so the third is no longer the newest.
    let second = Opened::on(&volume, 2).await;
    second.keep(LOGS);
    second.await_rewrites(1).await;
    assert_eq!(second.rewrites(), 1);
    assert_eq!(second.contents().await, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn packing_waits_for_free_space_and_skips_short_lived_logs() {
    let volume = MemoryVolume::new();
    let opened = Opened::filled(&volume).await;
    let shared = volume.clone();
    let space = io(async move { shared.space().await.unwrap() }).await;
    // Enough for a copy beside the reserve, but not by a wide margin.
    volume.set_total(space.total - space.free + (300 << 10));
    let await_waiting = async |files| {
        let is_waiting = async || opened.counters.files_to_pack() == files;
        until("the rewriter has made a pass", is_waiting).await;
        assert_eq!(opened.rewrites(), 0);
    };
    opened.keep(LOGS);
    await_waiting(2).await;
    opened.keep(2);
    await_waiting(0).await;
    volume.set_total(space.total);
    opened.keep(6);
    opened.await_rewrites(PACKED_FILES).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn corruption_in_a_packed_file_is_reported_for_its_log_alone() {
    let volume = MemoryVolume::new();
    let opened = Opened::filled(&volume).await;
    let expected = opened.contents().await;
    opened.keep(LOGS);
    opened.await_rewrites(PACKED_FILES).await;
    opened.store.close().await.unwrap();
    let intact = files(&volume).await;
    let batch = &expected[3][1].bytes;
    let position = |bytes: &[u8]| bytes.windows(batch.len()).position(|it| it == &batch[..]);
    let mut positions = intact.iter().map(|it| position(&it.1)).enumerate();
    let (file, at) = positions.find_map(|it| Some((it.0, it.1?))).unwrap();
    // The frame's length and partition, and the batch's base offset, leader epoch and records.
    for flipped in [at - 57, at - 29, at + 7, at + 15, at + 1000] {
        let mut corrupt = intact.clone();
        corrupt[file].1[flipped] ^= 1;
        let opened = Opened::on(&volume_from(&corrupt).await, 2).await;
        let before = opened.store.read(log(3), 0, usize::MAX, i64::MAX).await;
        assert_eq!(before.unwrap(), expected[3][..1]);
        let error = opened.store.read(log(3), 1, usize::MAX, i64::MAX).await;
        assert!(
            matches!(error, Err(StoreError::Corrupt { .. })),
            "{error:?}"
        );
        let after = opened.store.read(log(3), 2, usize::MAX, i64::MAX).await;
        assert_eq!(after.unwrap(), expected[3][2..]);
        assert_eq!(read_all(&opened.store, 4).await.unwrap(), expected[4]);
    }
}

/// Returns whether the crash happened before packing had finished.
async fn crash_at(steps: u64, after_step: bool, seed: u64) -> bool {
    let volume = MemoryVolume::new();
    let hook = Arc::new(StopAt::new(steps, after_step));
    let mount = volume.mount(Arc::clone(&hook) as Arc<dyn StepHook>, None);
    let opened = Opened::filled(&mount).await;
    let expected = opened.contents().await;
    hook.arm();
    opened.keep(LOGS);
    let mut pace = tokio::time::interval(std::time::Duration::from_millis(5));
    while !hook.has_stopped() && opened.rewrites() == 0 {
        pace.tick().await;
    }
    hook.stop();
    if seed > 0 {
        volume.power_cut(seed);
    }
    let found = Opened::on(&volume, 2).await.contents().await;
    assert_eq!(found, expected, "{steps}, {after_step}, seed {seed}");
    opened.rewrites() == 0
}

#[tokio::test(flavor = "multi_thread")]
async fn a_crash_at_any_step_of_packing_loses_nothing() {
    assert!(crash_at_every_step(crash_at).await > 20);
}
