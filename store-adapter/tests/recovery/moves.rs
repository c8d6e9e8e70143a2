//! Compaction that moves logs out of the files that they share with others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use store_adapter::ids::LogId;
use store_adapter::journal::{
    JournalConfig, JournalCounters, JournalStore, MemoryIndex, OfflineShard,
};
use store_adapter::runtime::{BoxFuture, Env};
use store_adapter::store::{
    Append, CompactionFilter, LogStore as _, Op, Retained, Rewrite, StoreError, StoredBatch,
};
use store_adapter::testing::MappedClock;
use store_adapter::volume::memory::{MemoryVolume, Step, StepFault, StepHook, StepOp, StepOutcome};
use store_adapter::volume::{SpaceWatch, VolumePath};
use uuid::Uuid;

use crate::compaction::{is_empty, keep_every};
use crate::support::{
    EPOCH, SHARD, add_log, config, files, io, journal_bytes, log, open, read_all, submit_sized,
    trim_op, until, volume_from,
};

/// A store whose clock shortens the rewriter's pauses.
fn fast_store(volume: &MemoryVolume, config: JournalConfig) -> JournalStore {
    let clock = MappedClock::new(Env::real().clock)
        .map_wall_ms(|_| 0)
        .map_monotonic(|time| time * 500)
        .map_sleep(|duration| duration / 500);
    let env = Env {
        clock: Arc::new(clock),
        ..Env::real()
    };
    JournalStore::new(
        env,
        Arc::new(volume.clone()),
        Arc::new(MemoryIndex::new()),
        config,
    )
}

fn store_on(volume: &MemoryVolume, counters: &Arc<JournalCounters>) -> JournalStore {
    let config = JournalConfig {
        counters: Arc::clone(counters),
        segment_bytes: 16 << 10,
        join_files: 3,
        ..config()
    };
    let store = fast_store(volume, config);
    store.allow_upgrade(true);
    store
}

const END: i64 = 40;

/// Log 0 keeps every fourth batch, beside the ten times larger log 1. Returns the bytes rewritten.
async fn compact_beside_another(volume: &MemoryVolume, may_move: bool) -> u64 {
    let counters = Arc::default();
    let store = store_on(volume, &counters);
    store.allow_upgrade(may_move);
    open(&store, 1).await.unwrap();
    add_log(&store, 0).await;
    add_log(&store, 1).await;
    for end in 0..END {
        submit_sized(&store, 0, end, 1, 200).await.unwrap();
        submit_sized(&store, 1, end, 2, 2000).await.unwrap();
    }
    assert_eq!(
        store
            .rewrite(keep_every(4, EPOCH, true))
            .await
            .unwrap()
            .upto,
        END
    );
    store.close().await.unwrap();
    counters.rewritten_bytes.load(Ordering::SeqCst)
}

async fn offsets(store: &JournalStore, partition: u32) -> Result<Vec<i64>, StoreError> {
    Ok(read_all(store, partition)
        .await?
        .iter()
        .filter(|it| !is_empty(it))
        .map(|it| it.base_offset)
        .collect())
}

fn survivors() -> Vec<i64> {
    (0..END).step_by(4).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn other_logs_are_copied_only_while_a_broker_lacks_the_format() {
    for (may_move, bytes) in [(false, 80_000..200_000), (true, 2_000..20_000)] {
        let volume = MemoryVolume::new();
        let written = compact_beside_another(&volume, may_move).await;
        assert!(bytes.contains(&written), "{written}");
        assert_eq!(
            files(&volume)
                .await
                .iter()
                .any(|it| it.1.starts_with(b"FENCEPJ1\0\0\0\x03")),
            may_move
        );
        let findings = io(async {
            OfflineShard::read(Arc::new(volume), SHARD)
                .await
                .unwrap()
                .check(true)
                .await
        });
        assert_eq!(findings.await, []);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_batches_are_erased_on_time_after_a_restart() {
    let volume = MemoryVolume::new();
    compact_beside_another(&volume, true).await;
    let store = store_on(&volume, &Arc::default());
    open(&store, 2).await.unwrap();
    let body = read_all(&store, 0).await.unwrap()[0].bytes.slice(100..);
    let copies = async || {
        files(&volume)
            .await
            .iter()
            .flat_map(|it| it.1.windows(100))
            .filter(|it| **it == body)
            .count()
    };
    // The batches have timestamp 3.
    store.erase_compacted([(log(0).topic, 2)].into());
    for _ in 0..2 {
        store.rewrite(keep_every(4, EPOCH, true)).await.unwrap();
    }
    assert!(copies().await > 40);
    store.erase_compacted([(log(0).topic, 3)].into());
    until("only the survivors are left", async || {
        copies().await == survivors().len()
    })
    .await;
    assert_eq!(offsets(&store, 0).await, Ok(survivors()));
    assert_eq!(offsets(&store, 1).await, Ok((0..END).collect()));
}

#[tokio::test(flavor = "multi_thread")]
async fn moved_batches_of_a_deleted_topic_are_erased_after_a_restart() {
    let volume = MemoryVolume::new();
    let store = store_on(&volume, &Arc::default());
    open(&store, 1).await.unwrap();
    add_log(&store, 0).await;
    submit_sized(&store, 0, 0, 1, 200).await.unwrap();
    let secret = read_all(&store, 0).await.unwrap()[0].bytes.clone();
    let other = LogId {
        topic: Uuid::max(),
        partition: 0,
    };
    store.create(other, "other", SHARD).await.unwrap();
    store.acquire(other, EPOCH).await.unwrap();
    let append = Append {
        log: other,
        epoch: EPOCH,
        expect_end: 0,
        append_ms: 0,
        batch: store_adapter::conformance::batch_of(1, 10_000, 3, 2).stamp(0, EPOCH),
    };
    store.submit(vec![Op::Append(append)]).await.unwrap();
    store
        .rewrite(Rewrite {
            sieve: Arc::new(Keep(BTreeSet::new())),
            ..keep_every(1, EPOCH, true)
        })
        .await
        .unwrap();
    store.delete(log(0).topic).await.unwrap();
    let is_erased = async || {
        !files(&volume)
            .await
            .iter()
            .any(|it| it.1.windows(200).any(|it| *it == secret))
    };
    assert!(!is_erased().await);
    open(&store, 2).await.unwrap();
    until("it is erased", is_erased).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_gets_back_the_space_of_moved_batches() {
    let volume = MemoryVolume::new();
    compact_beside_another(&volume, true).await;
    let (before, space) = (
        journal_bytes(&volume).await,
        SpaceWatch::new(&Env::real(), Arc::new(volume.clone())),
    );
    space.mark_full("journal");
    let config = JournalConfig {
        space: Some(space.clone()),
        segment_bytes: 16 << 10,
        ..config()
    };
    let store = fast_store(&volume, config);
    open(&store, 2).await.unwrap();
    until("space is freed", async || {
        space.mark_full("journal");
        journal_bytes(&volume).await < before - 10_000
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_compacted_file_restores_no_removed_batch() {
    let volume = MemoryVolume::new();
    compact_beside_another(&volume, true).await;
    let intact = files(&volume).await;
    let is_compacted = |path: &VolumePath| path.file_name().starts_with("0.0-");
    let mut damaged = intact.clone();
    damaged
        .iter_mut()
        .filter(|it| is_compacted(&it.0))
        .for_each(|it| it.1[30] ^= 1);
    let store = store_on(&volume_from(&damaged).await, &Arc::default());
    open(&store, 2).await.unwrap();
    assert_eq!(offsets(&store, 0).await, Ok(survivors()));

    damaged.retain(|it| !is_compacted(&it.0));
    let volume = volume_from(&damaged).await;
    let store = store_on(&volume, &Arc::default());
    open(&store, 2).await.unwrap();
    assert!(matches!(
        offsets(&store, 0).await,
        Err(StoreError::Corrupt { .. })
    ));
    assert_eq!(offsets(&store, 1).await, Ok((0..END).collect()));
    store.close().await.unwrap();

    let mut restored = files(&volume).await;
    restored.extend(intact.into_iter().filter(|it| is_compacted(&it.0)));
    let store = store_on(&volume_from(&restored).await, &Arc::default());
    open(&store, 3).await.unwrap();
    assert_eq!(offsets(&store, 0).await, Ok(survivors()));
}

/// Fails some of the rewriter's and the deleter's steps, and finally every step, as after a kill.
#[derive(Debug)]
struct Faults {
    rng: Mutex<fastrand::Rng>,
    is_armed: AtomicBool,
    is_dead: AtomicBool,
}

impl StepHook for Faults {
    fn before(&self, step: &Step) -> BoxFuture<'static, StepOutcome> {
        let is_background = std::thread::current()
            .name()
            .is_some_and(|it| it.contains("rewrite") || it.contains("housekeeping"));
        let may_fail =
            is_background && step.op.is_mutation() && self.is_armed.load(Ordering::SeqCst);
        let outcome = match may_fail.then(|| self.rng.lock().u32(..200)) {
            _ if self.is_dead.load(Ordering::SeqCst) => StepOutcome::Fail(StepFault::Io),
            Some(0) => {
                self.is_dead.store(true, Ordering::SeqCst);
                StepOutcome::Fail(StepFault::Io)
            }
            Some(1) => StepOutcome::Fail(StepFault::Io),
            Some(2..16) if step.op == StepOp::Rename => StepOutcome::FailAfter(StepFault::Io),
            Some(16..24) if matches!(step.op, StepOp::Rename | StepOp::Remove) => {
                StepOutcome::Late(StepFault::Io)
            }
            _ => StepOutcome::Proceed,
        };
        Box::pin(std::future::ready(outcome))
    }
}

#[derive(Debug)]
struct Keep(BTreeSet<i64>);

impl CompactionFilter for Keep {
    fn sift(&self, batch: &StoredBatch) -> Retained {
        if self.0.contains(&batch.base_offset) {
            Retained::Whole
        } else {
            Retained::Nothing
        }
    }
}

/// The offsets that a log must have, and those that it may have.
#[derive(Debug, Default)]
struct Model {
    needed: BTreeSet<i64>,
    allowed: BTreeSet<i64>,
}

impl Model {
    async fn check(&mut self, store: &JournalStore, n: u32) -> Result<(), StoreError> {
        let found = offsets(store, n).await?.into_iter().collect();
        assert!(
            self.needed.is_subset(&found) && self.allowed.is_superset(&found),
            "log {n}: {found:?}, {self:?}"
        );
        self.allowed = found;
        Ok(())
    }

    async fn step(
        &mut self,
        store: &JournalStore,
        n: u32,
        rng: &mut fastrand::Rng,
    ) -> Result<(), StoreError> {
        store.create(log(n), "orders", SHARD).await?;
        let bounds = store.acquire(log(n), EPOCH).await?.bounds;
        match rng.u32(..40) {
            0 => {
                let start = rng.i64(bounds.start..=bounds.end);
                self.needed.retain(|it| *it >= start);
                store.submit(vec![trim_op(n, start)]).await?;
            }
            1 => store.erase_compacted([(log(n).topic, rng.i64(0..4))].into()),
            2..8 if n > 0 => {
                self.needed.retain(|_| rng.u8(..3) > 0);
                let rewrite = store.rewrite(Rewrite {
                    log: log(n),
                    upto: bounds.end - rng.i64(0..3),
                    sieve: Arc::new(Keep(self.needed.clone())),
                    ..keep_every(1, EPOCH, rng.bool())
                });
                let reads = async {
                    loop {
                        if let Err(error) = self.check(store, n).await {
                            return error;
                        }
                        tokio::task::yield_now().await;
                    }
                };
                let upto = tokio::select! {
                report = rewrite => report.map_or(0, |it| it.upto),
                error = reads => return Err(error),
                };
                self.allowed
                    .retain(|it| *it >= upto || self.needed.contains(it));
            }
            _ => {
                self.allowed.insert(bounds.end);
                submit_sized(store, n, bounds.end, 1, if n == 0 { 4000 } else { 300 }).await?;
                self.needed.insert(bounds.end);
            }
        }
        self.check(store, n).await
    }
}

/// No kept batch is lost, and no removed batch returns.
async fn search(seed: u64) {
    let (volume, mut rng, mut models) = (
        MemoryVolume::new(),
        fastrand::Rng::with_seed(seed),
        BTreeMap::<u32, Model>::new(),
    );
    for instance in 1..8_u32 {
        let faults = Arc::new(Faults {
            rng: Mutex::new(rng.fork()),
            is_armed: false.into(),
            is_dead: false.into(),
        });
        let store = store_on(&volume.mount(faults.clone(), None), &Arc::default());
        assert_eq!(open(&store, instance.into()).await.unwrap().damaged, []);
        store.allow_upgrade(rng.u8(..5) > 0);
        for (n, model) in models.iter_mut().filter(|it| !it.1.allowed.is_empty()) {
            model.check(&store, *n).await.unwrap();
        }
        faults.is_armed.store(true, Ordering::SeqCst);
        for _ in 0..60 {
            let n = rng.u32(..=instance.min(3));
            if let Err(error) = models.entry(n).or_default().step(&store, n, &mut rng).await {
                assert!(faults.is_dead.load(Ordering::SeqCst), "{error}");
                break;
            }
            if rng.u8(..40) == 0 && !volume.delayed_steps().is_empty() {
                volume.run_delayed(0).ok();
            }
        }
        // Otherwise it is only fenced by the next owner.
        if rng.bool() {
            faults.is_dead.store(true, Ordering::SeqCst);
            store.close().await.ok();
            volume.power_cut(rng.u64(..));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn moves_survive_faults() {
    for seed in 0..10 {
        assert!(tokio::spawn(search(seed)).await.is_ok(), "seed {seed}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stage disks: is slow"]
async fn moves_survive_many_faults() {
    for seed in 10..blackbox::scaled(50, 300) {
        assert!(tokio::spawn(search(seed)).await.is_ok(), "seed {seed}");
    }
}
