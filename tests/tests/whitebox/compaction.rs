//! Compaction against a naive model: seeded histories of keys, tombstones, transactions, trims and
//! crashes in the middle of compaction, over the real journal on a volume in memory, and over
//! `layout=kv` in directories.
//!
//! A journal history runs on one thread in virtual time, so its seed reproduces it:
//! `FENCEPOST_COMPACTION_SEED=17 scripts/test.sh only whitebox compaction::`. sled has its own
//! threads, so with `layout=kv` the seed reproduces only the operations and the crash step.
//! `FENCEPOST_COMPACTION_KV=500` sets the number of `layout=kv` histories.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::future::ready;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use coordinator::machine::producer::ProducerEntry;
use coordinator::volume::format::RestoredState;
use gateway::admitted::RequestMemory;
use gateway::partition::{
    AppendError, CompactionPass, CompactionRules, CompletionQueue, DECOMPRESSION_PERMITS_MIN,
    Isolation, Marker, Partition, PartitionDeps, PartitionSnapshot, RetentionRules, SnapshotFiles,
    TxnStart, compact_together,
};
use parking_lot::Mutex;
use store_adapter::batch::{Batch, BatchHeader};
use store_adapter::conformance::gate::GateVolume;
use store_adapter::control::EndTxnMarker;
use store_adapter::ids::{
    LeaderEpoch, LogId, OwnerEpoch, ProducerEpoch, ProducerId, Sequence, ShardId,
};
use store_adapter::journal::{
    FlushPolicy, JournalConfig, JournalCounters, JournalStore, MemoryIndex,
};
use store_adapter::kv::{KvConfig, KvStore};
use store_adapter::rebuild::for_each_record;
use store_adapter::runtime::{BoxFuture, Clock, Env};
use store_adapter::store::{Append, FetchedBatch, LogStore, Op};
use store_adapter::testing::{ManualClock, MappedClock, SeededRandom, Sleeps, WorkerRuntime};
use store_adapter::volume::memory::{MemoryVolume, Step, StepHook, StepOutcome};
use store_adapter::volume::{PosixVolume, Volume, VolumePath};
use tempfile::TempDir;
use tests::print_uncaptured;
use tests::raw::batch::{BatchSpec, Record};
use tokio::sync::{Notify, Semaphore};
use uuid::Uuid;

/// Histories with `layout=kv`, which take real time.
const KV_HISTORIES: u64 = 40;
const SHARD: ShardId = ShardId(0);
const LOG: LogId = LogId {
    topic: Uuid::from_u128(1),
    partition: 0,
};
const KEYS: u64 = 8;
/// IDs of the transactional producers, and of those that are only idempotent.
const TXN_PRODUCERS: [i64; 3] = [1, 2, 3];
const IDEMPOTENT_PRODUCERS: [i64; 2] = [11, 12];

/// A clock that only the history advances.
fn history_clock() -> Arc<ManualClock> {
    let clock = ManualClock::new(Sleeps::Yield);
    clock.advance(Duration::from_secs(1_000));
    Arc::new(clock)
}

/// Keeps the newest snapshot. Every write counts as durable.
#[derive(Debug, Default)]
struct MemorySnapshots(Mutex<Option<PartitionSnapshot>>);

impl SnapshotFiles for MemorySnapshots {
    fn read(&self, _log: LogId) -> BoxFuture<'_, Option<RestoredState>> {
        let restored = self.0.lock().clone().map(|snapshot| RestoredState {
            proofs: snapshot.image.last_batch.into_iter().collect(),
            image: snapshot.image,
        });
        Box::pin(ready(restored))
    }
    fn write(&self, snapshot: PartitionSnapshot) -> BoxFuture<'_, Result<(), String>> {
        *self.0.lock() = Some(snapshot);
        Box::pin(ready(Ok(())))
    }
}

/// Stops the process at one step.
#[derive(Debug, Default)]
struct StopAt {
    armed: AtomicBool,
    after_step: bool,
    left: AtomicU64,
    stopped: AtomicBool,
    stops: Arc<Notify>,
}

impl StepHook for StopAt {
    fn before(&self, step: &Step) -> BoxFuture<'static, StepOutcome> {
        let counts = self.armed.load(Ordering::SeqCst) && step.op.is_mutation();
        let mut outcome = StepOutcome::Proceed;
        if self.stopped.load(Ordering::SeqCst) {
            outcome = StepOutcome::Stop;
        } else if counts && self.left.fetch_sub(1, Ordering::SeqCst) == 0 {
            self.stopped.store(true, Ordering::SeqCst);
            self.stops.notify_one();
            outcome = if self.after_step {
                StepOutcome::StopAfter
            } else {
                StepOutcome::Stop
            };
        }
        Box::pin(ready(outcome))
    }
}

/// The storage of a history.
#[derive(Debug)]
enum Disk {
    Memory(MemoryVolume, Arc<MemoryIndex>),
    Directory(TempDir),
}

/// Crashes the process at a chosen step.
enum Stop {
    /// At a step of the in-memory volume.
    Memory(Arc<StopAt>),
    /// At a step of the real volume. sled's own I/O is not counted.
    Directory(GateVolume),
}

impl Stop {
    /// Schedules the crash `steps` steps from now, or a third of that with `layout=kv`.
    fn arm(&self, steps: u64) {
        match self {
            Self::Memory(hook) => {
                hook.left.store(steps, Ordering::SeqCst);
                hook.armed.store(true, Ordering::SeqCst);
            }
            // A compaction pass takes fewer steps with `layout=kv`.
            Self::Directory(gate) => gate.stop_at(steps / 3),
        }
    }

    /// Cancels the crash. Returns whether one was scheduled.
    fn disarm(&self) -> bool {
        match self {
            Self::Memory(hook) => hook.armed.swap(false, Ordering::SeqCst),
            Self::Directory(gate) => {
                let armed = !gate.has_triggered();
                gate.cancel_fault();
                armed
            }
        }
    }

    async fn stopped(&self) {
        match self {
            Self::Memory(hook) => hook.stops.notified().await,
            Self::Directory(gate) => gate.stopped().await,
        }
    }

    /// Whether the crash has happened, possibly while no task was waiting for it.
    fn has_stopped(&self) -> bool {
        match self {
            Self::Memory(hook) => hook.stopped.load(Ordering::SeqCst),
            Self::Directory(gate) => gate.has_stopped(),
        }
    }
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().flatten() {
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &target);
        } else if let Err(error) = fs::copy(entry.path(), target) {
            // sled replaces its own files.
            assert_eq!(error.kind(), std::io::ErrorKind::NotFound, "{error}");
        }
    }
}

/// The outcome of a record's transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// The record is committed or not transactional.
    Committed,
    Aborted,
    Open,
}

/// A record as it was sent.
#[derive(Debug, Clone)]
struct Sent {
    offset: i64,
    key: Bytes,
    value: Option<Bytes>,
    producer: i64,
    outcome: Outcome,
    /// When the first compaction pass after its append began.
    first_pass_ms: Option<i64>,
}

type Consumed = (i64, Bytes, Option<Bytes>);

#[derive(Debug, Clone, Default)]
struct Producer {
    next_sequence: i32,
    in_txn: bool,
    /// Whether the last transaction that it ended was aborted.
    has_aborted: bool,
    txn_seq: u64,
    /// Its last batch and that batch's base offset.
    last: Option<(BatchSpec, i64)>,
}

/// Counts the cases that the histories exercised.
#[derive(Debug, Default)]
struct Coverage {
    passes: u64,
    crashes: u64,
    records_removed: u64,
    tombstones_removed: u64,
    aborted_removed: u64,
    markers_removed: u64,
    duplicates: u64,
    /// Producers whose state was rebuilt from the log without a snapshot.
    rebuilt_producers: u64,
}

#[derive(Debug)]
struct History {
    rng: fastrand::Rng,
    disk: Disk,
    clock: Arc<ManualClock>,
    snapshots: Arc<MemorySnapshots>,
    instance: u64,
    segment_bytes: u64,
    flush: FlushPolicy,
    delete_retention_ms: i64,
    sent: Vec<Sent>,
    markers: BTreeSet<i64>,
    producers: BTreeMap<i64, Producer>,
    log_start: i64,
    /// Whether the snapshot is lost, so that producer state must be rebuilt from the log.
    snapshot_lost: bool,
    /// The partition's last producer state, high watermark and last stable offset.
    expected_state: (BTreeMap<ProducerId, ProducerEntry>, i64, i64),
    coverage: Coverage,
}

enum End {
    Crashed,
    Done,
}

/// Prints the history's seed if the test panics.
struct PrintSeedOnPanic(u64);

impl std::ops::AddAssign for Coverage {
    fn add_assign(&mut self, one: Self) {
        self.passes += one.passes;
        self.crashes += one.crashes;
        self.records_removed += one.records_removed;
        self.tombstones_removed += one.tombstones_removed;
        self.aborted_removed += one.aborted_removed;
        self.markers_removed += one.markers_removed;
        self.duplicates += one.duplicates;
        self.rebuilt_producers += one.rebuilt_producers;
    }
}

impl Drop for PrintSeedOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("FENCEPOST_COMPACTION_SEED={}", self.0);
        }
    }
}

/// Runs `count` histories, each on its own disk, and returns their totals. Returns `None` if the
/// environment selects a single seed.
fn run_histories(count: u64, disk: impl Fn() -> Disk) -> Option<Coverage> {
    let only = std::env::var("FENCEPOST_COMPACTION_SEED").ok();
    let only = only.map(|seed| seed.parse::<u64>().unwrap());
    let seeds = only.map_or(0..count, |seed| seed..seed + 1);
    let mut all = Coverage::default();
    for seed in seeds {
        let seed_guard = PrintSeedOnPanic(seed);
        all += run(seed, disk());
        drop(seed_guard);
    }
    print_uncaptured(&format!("compaction: {all:?}"));
    only.is_none().then_some(all)
}

#[test]
fn compacted_log_matches_the_model() {
    check_histories(100);
}

#[test]
#[ignore = "stage simulation: is slow"]
fn compacted_log_matches_the_model_in_many_histories() {
    check_histories(blackbox::scaled(100, 500));
}

fn check_histories(count: u64) {
    let disk = || Disk::Memory(MemoryVolume::new(), Arc::default());
    let Some(all) = run_histories(count, disk) else {
        return;
    };
    // Check that the histories exercised every case.
    assert!(all.passes > count && all.crashes > count / 2, "{all:?}");
    assert!(all.records_removed > 10 * count, "{all:?}");
    let rare = [
        all.tombstones_removed,
        all.aborted_removed,
        all.markers_removed,
        all.duplicates,
        all.rebuilt_producers,
    ];
    assert!(rare.into_iter().all(|count| count > count / 10), "{all:?}");
}

#[test]
fn compacted_log_matches_the_model_with_layout_kv() {
    let count = std::env::var("FENCEPOST_COMPACTION_KV").ok();
    let count = count.map_or(KV_HISTORIES, |count| count.parse().unwrap());
    let disk = || Disk::Directory(tempfile::tempdir().unwrap());
    let Some(all) = run_histories(count, disk) else {
        return;
    };
    assert!(all.passes > count && all.crashes > count / 4, "{all:?}");
    assert!(all.records_removed > 10 * count, "{all:?}");
}

/// Files are rewritten once for all partitions that are due, however many share them.
#[test]
fn partitions_that_share_files_are_compacted_together() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    runtime.block_on(compact_shared_files(runtime.handle(), 1 << 20));
}

/// The shared pass ends after a few keys, and each log is then read separately from there.
#[test]
fn partitions_are_compacted_when_the_shared_pass_runs_out_of_memory() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    runtime.block_on(compact_shared_files(runtime.handle(), 1_200));
}

async fn compact_shared_files(handle: &tokio::runtime::Handle, budget: usize) {
    let env = Env {
        clock: history_clock(),
        runtime: Arc::new(WorkerRuntime(handle.clone())),
        random: Arc::new(SeededRandom::new(1)),
    };
    let volume = MemoryVolume::new();
    let counters = Arc::new(JournalCounters::default());
    let config = JournalConfig {
        segment_bytes: 8_000,
        counters: Arc::clone(&counters),
        ..JournalConfig::default()
    };
    let (on, index) = (Arc::new(volume.clone()), Arc::<MemoryIndex>::default());
    let store = Arc::new(JournalStore::new(env.clone(), on, index, config));
    let owner = OwnerEpoch {
        assignment: 1,
        instance: 1,
    };
    store.open_shard(SHARD, owner).await.unwrap();
    let mut leaders = Vec::new();
    for partition in 0..4 {
        let log = LogId { partition, ..LOG };
        store.create(log, "t", SHARD).await.unwrap();
        let deps = deps(
            &env,
            Arc::clone(&store) as Arc<dyn LogStore>,
            Arc::default(),
        );
        let leader = Partition::open(log, "t".into(), LeaderEpoch(1), i64::MAX, deps).await;
        leaders.push(leader.unwrap());
    }
    for number in 0..20 {
        let record = Record {
            key: Some(Bytes::from(format!("k{}", number % 2))),
            value: Some(Bytes::from(vec![b'v'; 300])),
        };
        let spec = BatchSpec {
            producer_id: -1,
            producer_epoch: -1,
            base_sequence: -1,
            attributes: 0,
            timestamp_ms: 1_000,
            records: vec![record],
        };
        for leader in &leaders {
            send(leader, &spec.build()).await.unwrap();
        }
    }
    let pass = CompactionPass {
        rules: CompactionRules {
            min_dirty_ratio: 0,
            ..CompactionRules::default()
        },
        retention: RetentionRules {
            segment_bytes: 0,
            ..RetentionRules::default()
        },
        budget,
        may_seal: true,
        bytes_per_second: None,
    };
    let mut results = Vec::new();
    let each = leaders.iter().map(Arc::clone);
    compact_together(each, Arc::new(move |_| Some(pass)), &mut |leader, done| {
        results.push((leader.id().partition, done.unwrap().unwrap().rewritten.upto));
    })
    .await;
    assert_eq!(results, [(0, 19), (1, 19), (2, 19), (3, 19)]);
    // Only reads of single logs are counted. Four of them would read each file four times.
    let bytes = counters.read_bytes.load(Ordering::SeqCst);
    assert_eq!(bytes < 4 * 20 * 300, budget == 1 << 20, "{bytes}");
    let journal = VolumePath::root()
        .join("__store")
        .join("shard-0")
        .join("journal");
    let files = volume.list(&journal).await.unwrap().len();
    assert!(files > 3, "{files}");
    // No file is rewritten twice, and the new active file is not rewritten.
    let written = counters.rewrites.load(Ordering::SeqCst);
    assert!(written > 0, "nothing was rewritten");
    assert!(
        written < u64::try_from(files).unwrap(),
        "{written} of {files}"
    );
    for leader in &leaders {
        let (seen, _) = read(leader, Isolation::ReadUncommitted).await;
        let left: Vec<i64> = seen.iter().map(|seen| seen.0).collect();
        // The last batch is not compacted, so the record that only it supersedes is kept too.
        assert_eq!(left, [17, 18, 19]);
    }
}

fn deps(env: &Env, store: Arc<dyn LogStore>, snapshots: Arc<MemorySnapshots>) -> PartitionDeps {
    PartitionDeps {
        snapshot_pace: Arc::default(),
        lane: CompletionQueue::start(env, "completions").0,
        env: env.clone(),
        store,
        snapshots,
        fences: Arc::default(),
        classified: Arc::default(),
        refusals: Arc::default(),
        repair: Arc::default(),
        space: None,
        unpacking: Arc::new(Semaphore::new(DECOMPRESSION_PERMITS_MIN)),
    }
}

fn run(seed: u64, disk: Disk) -> Coverage {
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut history = History {
        disk,
        clock: history_clock(),
        snapshots: Arc::default(),
        instance: 1,
        segment_bytes: rng.u64(2_000..12_000),
        flush: if rng.u8(..8) == 0 {
            FlushPolicy::Os
        } else {
            FlushPolicy::Fsync
        },
        delete_retention_ms: [0, 0, 2_000, 50_000][rng.usize(..4)],
        sent: Vec::new(),
        markers: BTreeSet::new(),
        producers: BTreeMap::new(),
        log_start: 0,
        snapshot_lost: false,
        expected_state: (BTreeMap::new(), 0, 0),
        coverage: Coverage::default(),
        rng,
    };
    loop {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()
            .unwrap();
        let end = runtime.block_on(history.session(runtime.handle()));
        // Dropping the runtime ends all tasks of the process.
        drop(runtime);
        match end {
            End::Done => return history.coverage,
            End::Crashed => history.crashed(),
        }
    }
}

impl History {
    fn crashed(&mut self) {
        self.coverage.crashes += 1;
        self.instance += 1;
        if self.rng.u8(..4) == 0 {
            *self.snapshots.0.lock() = None;
            self.snapshot_lost = true;
        }
        let Disk::Memory(volume, index) = &mut self.disk else {
            return;
        };
        // With flush.policy=os, acknowledged writes need not survive a power cut.
        if self.flush == FlushPolicy::Fsync && self.rng.bool() {
            volume.power_cut(self.rng.u64(..));
        }
        if self.rng.bool() {
            *index = Arc::default();
        }
    }

    /// Creates the environment, store and crash trigger of a new process.
    fn process(&mut self, handle: &tokio::runtime::Handle) -> (Env, Arc<dyn LogStore>, Stop) {
        let mut env = Env {
            clock: Arc::clone(&self.clock) as Arc<dyn Clock>,
            runtime: Arc::new(WorkerRuntime(handle.clone())),
            random: Arc::new(SeededRandom::new(self.rng.fork().get_seed())),
        };
        let after_step = self.rng.bool();
        match &self.disk {
            Disk::Memory(volume, index) => {
                let hook = Arc::new(StopAt {
                    after_step,
                    ..StopAt::default()
                });
                let mount = volume.mount(Arc::clone(&hook) as Arc<dyn StepHook>, None);
                let config = JournalConfig {
                    segment_bytes: self.segment_bytes,
                    flush: self.flush,
                    ..JournalConfig::default()
                };
                let (on, index) = (Arc::new(mount), Arc::clone(index));
                let store = JournalStore::new(env.clone(), on, index, config);
                (env, Arc::new(store), Stop::Memory(hook))
            }
            Disk::Directory(dir) => {
                let real = Env::real();
                let history = Arc::clone(&self.clock);
                let clock = MappedClock::new(real.clock).map_wall_ms(move |_| history.wall_ms());
                env.clock = Arc::new(clock);
                env.runtime = real.runtime;
                let volume = Arc::new(PosixVolume::open(dir.path()).unwrap());
                let gate = GateVolume::new(volume, Arc::default());
                let config = KvConfig {
                    flush: self.flush,
                    ..KvConfig::default()
                };
                let on = Arc::new(gate.clone());
                let store = KvStore::new(env.clone(), on, dir.path(), config);
                (env, Arc::new(store), Stop::Directory(gate))
            }
        }
    }

    async fn session(&mut self, handle: &tokio::runtime::Handle) -> End {
        let (env, store, stop) = self.process(handle);
        let end = self.run_workload(&env, Arc::clone(&store), &stop).await;
        let Stop::Directory(gate) = &stop else {
            return end;
        };
        let Disk::Directory(dir) = &mut self.disk else {
            return end;
        };
        // Copy the files as a kill would leave them. Only then may the store's threads finish.
        let left = tempfile::tempdir().unwrap();
        if matches!(end, End::Crashed) {
            copy(dir.path(), left.path());
            gate.fail_stopped();
        }
        let closed = store.close().await;
        match end {
            End::Crashed => *dir = left,
            End::Done => closed.unwrap(),
        }
        end
    }

    /// Runs random operations on the partition until the process crashes or the history ends.
    async fn run_workload(&mut self, env: &Env, store: Arc<dyn LogStore>, stop: &Stop) -> End {
        let leader = self.open_partition(env, Arc::clone(&store)).await;
        self.check(&leader, None).await;
        let mut left = self.rng.u32(10..60);
        // At most four processes crash, so every history ends.
        let mut crashes = self.instance < 5 && self.rng.u8(..4) > 0;
        while left > 0 || crashes {
            left = left.saturating_sub(1);
            match self.rng.u8(..20) {
                0..=11 => self.append(&leader).await,
                12..=14 => self.end_txn(&leader).await,
                15 => self.trim(&leader).await,
                16 => self.retry_last_batches(&leader).await,
                17 => {
                    let ms = self.rng.i64(1..20_000);
                    self.clock.advance(Duration::from_millis(ms.unsigned_abs()));
                }
                _ => {
                    let is_shared =
                        matches!(stop, Stop::Memory(_)) && self.segment_bytes.is_multiple_of(2);
                    if is_shared {
                        write_neighbor(&*store).await;
                    }
                    if crashes && self.rng.bool() {
                        stop.arm(self.rng.u64(..if is_shared { 70 } else { 30 }));
                    }
                    tokio::select! {
                        biased;
                        () = stop.stopped() => return End::Crashed,
                        () = self.pass(&leader) => {}
                    }
                    if stop.disarm() {
                        crashes &= left > 0;
                    }
                }
            }
            if stop.has_stopped() {
                // The crash happened in the background, after the pass.
                return End::Crashed;
            }
        }
        self.pass(&leader).await;
        End::Done
    }

    async fn open_partition(&mut self, env: &Env, store: Arc<dyn LogStore>) -> Arc<Partition> {
        let owner = OwnerEpoch {
            assignment: 1,
            instance: self.instance,
        };
        let info = store.open_shard(SHARD, owner).await.unwrap();
        assert_eq!(info.damaged, []);
        store.create(LOG, "t", SHARD).await.unwrap();
        let deps = deps(env, store, Arc::clone(&self.snapshots));
        let epoch = LeaderEpoch(u32::try_from(self.instance).unwrap());
        let leader = Partition::open(LOG, "t".into(), epoch, i64::MAX, deps).await;
        let leader = leader.unwrap();
        if std::mem::take(&mut self.snapshot_lost) {
            self.check_state_rebuilt_from_log(&leader).await;
        } else {
            // Compaction must not change the recovered producer state.
            assert_eq!(producer_state(&leader), self.expected_state);
        }
        leader
    }

    /// Checks the state rebuilt from a compacted log without a snapshot: the high watermark, the
    /// last stable offset, and the sequence and transaction state of each producer whose last batch
    /// was not trimmed.
    async fn check_state_rebuilt_from_log(&mut self, leader: &Arc<Partition>) {
        let (entries, high_watermark, last_stable) = producer_state(leader);
        assert_eq!(
            (high_watermark, last_stable),
            (self.expected_state.1, self.expected_state.2)
        );
        for (id, producer) in &mut self.producers {
            let Some((spec, base)) = &producer.last else {
                continue;
            };
            let count = i32::try_from(spec.records.len()).unwrap();
            if base + i64::from(count) <= self.log_start {
                // The producer's batches were trimmed, so its sequence restarts at 0.
                producer.last = None;
                producer.next_sequence = 0;
                continue;
            }
            let entry = &entries[&ProducerId(*id)];
            let before = &self.expected_state.0[&ProducerId(*id)];
            assert_eq!(entry.epoch, ProducerEpoch(0));
            let last = Sequence(producer.next_sequence - 1);
            assert_eq!(entry.window.last_seq(), Some(last), "producer {id}");
            let first = |entry: &ProducerEntry| entry.current_txn_first_offset;
            assert_eq!(first(entry), first(before), "producer {id}");
            if !producer.in_txn {
                assert_eq!(entry.last_marker, before.last_marker, "producer {id}");
            }
            // Retry the last batch, then send one after a sequence gap. Only a coordinator can
            // determine whether a copy of an aborted batch is a duplicate.
            if producer.in_txn || !producer.has_aborted {
                assert_eq!(send(leader, &spec.build()).await, Ok((*base, true)));
            }
            let gap = BatchSpec {
                base_sequence: producer.next_sequence + 1,
                ..spec.clone()
            };
            let rejected = send(leader, &gap.build()).await;
            assert_eq!(rejected, Err(AppendError::OutOfOrderSequence));
            if producer.txn_seq > 0 && !producer.in_txn {
                // A repeated marker is not appended.
                let again = marker(*id, producer.txn_seq, true);
                let at = leader.append_marker(again).outcome().await.unwrap();
                assert_eq!(at.base_offset, -1, "producer {id}");
            }
            self.coverage.rebuilt_producers += 1;
        }
        assert_eq!(
            producer_state(leader),
            (entries, high_watermark, last_stable)
        );
        self.expected_state = producer_state(leader);
    }

    async fn append(&mut self, leader: &Arc<Partition>) {
        let id = match self.rng.u8(..4) {
            0 => -1,
            1 => IDEMPOTENT_PRODUCERS[self.rng.usize(..IDEMPOTENT_PRODUCERS.len())],
            _ => TXN_PRODUCERS[self.rng.usize(..TXN_PRODUCERS.len())],
        };
        let in_txn = TXN_PRODUCERS.contains(&id);
        let producer = self.producers.entry(id).or_default();
        let records: Vec<Record> = (0..self.rng.usize(1..5))
            .map(|_| {
                let key = Bytes::from(format!("k{}", self.rng.u64(..KEYS)));
                let tombstone = self.rng.u8(..5) == 0;
                let len = self.rng.usize(..300);
                let number = self.rng.u64(..);
                let value = Bytes::from(format!("{number:>len$}"));
                Record {
                    key: Some(key),
                    value: (!tombstone).then_some(value),
                }
            })
            .collect();
        let time = self.clock.wall_ms();
        let idempotent = id >= 0;
        let spec = BatchSpec {
            producer_id: id,
            producer_epoch: if idempotent { 0 } else { -1 },
            base_sequence: if idempotent {
                producer.next_sequence
            } else {
                -1
            },
            attributes: if in_txn { 0x10 } else { 0 },
            timestamp_ms: time,
            records: records.clone(),
        };
        producer.next_sequence += i32::try_from(records.len()).unwrap();
        producer.in_txn = in_txn;
        let base = send(leader, &spec.build()).await.unwrap().0;
        producer.last = idempotent.then_some((spec, base));
        for (offset, record) in (base..).zip(records) {
            self.sent.push(Sent {
                offset,
                key: record.key.unwrap(),
                value: record.value,
                producer: id,
                outcome: if in_txn {
                    Outcome::Open
                } else {
                    Outcome::Committed
                },
                first_pass_ms: None,
            });
        }
        self.expected_state = producer_state(leader);
    }

    async fn end_txn(&mut self, leader: &Arc<Partition>) {
        let open = self
            .producers
            .iter_mut()
            .find(|(_, producer)| producer.in_txn);
        let Some((id, producer)) = open else {
            return;
        };
        producer.in_txn = false;
        producer.txn_seq += 1;
        let commit = self.rng.u8(..3) > 0;
        producer.has_aborted = !commit;
        let marker = marker(*id, producer.txn_seq, commit);
        let at = leader.append_marker(marker).outcome().await.unwrap();
        self.markers.insert(at.base_offset);
        for sent in &mut self.sent {
            if sent.producer == *id && sent.outcome == Outcome::Open {
                sent.outcome = if commit {
                    Outcome::Committed
                } else {
                    Outcome::Aborted
                };
            }
        }
        self.expected_state = producer_state(leader);
    }

    async fn trim(&mut self, leader: &Arc<Partition>) {
        let visible = leader.visible();
        if self.rng.u8(..3) > 0 || visible.last_stable <= visible.log_start {
            return;
        }
        let reach = visible.log_start..=visible.last_stable.min(visible.log_start + 20);
        let start = leader.delete_records(self.rng.i64(reach)).await.unwrap();
        self.log_start = self.log_start.max(start);
        self.sent.retain(|sent| sent.offset >= start);
        self.markers = self.markers.split_off(&start);
        self.expected_state = producer_state(leader);
        self.check(leader, None).await;
    }

    /// Retries acknowledged batches. They must be duplicates even if compaction has removed them.
    async fn retry_last_batches(&mut self, leader: &Arc<Partition>) {
        let idempotent = IDEMPOTENT_PRODUCERS
            .iter()
            .filter_map(|id| self.producers.get(id));
        for (spec, base) in idempotent.filter_map(|producer| producer.last.as_ref()) {
            assert_eq!(send(leader, &spec.build()).await, Ok((*base, true)));
            self.coverage.duplicates += 1;
        }
        assert_eq!(producer_state(leader), self.expected_state);
    }

    async fn pass(&mut self, leader: &Arc<Partition>) {
        let whole = self.rng.u8(..4) > 0;
        let pass = CompactionPass {
            rules: CompactionRules {
                min_dirty_ratio: 0,
                min_lag_ms: if self.rng.u8(..4) == 0 { 3_000 } else { 0 },
                max_lag_ms: i64::MAX,
                delete_retention_ms: self.delete_retention_ms,
            },
            retention: RetentionRules {
                segment_bytes: 0,
                ..RetentionRules::default()
            },
            budget: if whole {
                1 << 20
            } else {
                self.rng.usize(1..600)
            },
            may_seal: self.rng.bool(),
            bytes_per_second: None,
        };
        let now = self.clock.wall_ms();
        for sent in &mut self.sent {
            sent.first_pass_ms.get_or_insert(now);
        }
        let done = leader.compact(pass).await.unwrap();
        self.coverage.passes += u64::from(done.is_some());
        assert_eq!(producer_state(leader), self.expected_state);
        let cleaned_upto = done.filter(|_| whole).map(|done| done.rewritten.upto);
        self.check(leader, cleaned_upto).await;
    }

    /// Compares what is read with what was sent. Below `cleaned_upto` every key has one record.
    async fn check(&mut self, leader: &Arc<Partition>, cleaned_upto: Option<i64>) {
        let visible = leader.visible();
        assert_eq!(visible.log_start, self.log_start);
        let open = self.sent.iter().find(|sent| sent.outcome == Outcome::Open);
        assert_eq!(
            visible.last_stable,
            open.map_or(visible.high_watermark, |sent| sent.offset)
        );
        let (all, markers) = read(leader, Isolation::ReadUncommitted).await;
        let (committed, _) = read(leader, Isolation::ReadCommitted).await;
        let sent: BTreeMap<i64, &Sent> = self.sent.iter().map(|sent| (sent.offset, sent)).collect();
        for (offset, key, value) in all.iter().chain(&committed) {
            let sent = sent
                .get(offset)
                .unwrap_or_else(|| panic!("no client sent {offset}"));
            assert_eq!((key, value), (&sent.key, &sent.value), "offset {offset}");
        }
        for (offset, ..) in &committed {
            assert_eq!(
                sent[offset].outcome,
                Outcome::Committed,
                "offset {offset} is not committed"
            );
        }
        assert!(markers.is_subset(&self.markers));
        let present: BTreeSet<i64> = all.iter().map(|seen| seen.0).collect();
        let shown: BTreeSet<i64> = committed.iter().map(|seen| seen.0).collect();
        for (offset, _) in sent.range(visible.last_stable..) {
            assert!(present.contains(offset), "undecided {offset} is gone");
        }
        let stable = || {
            self.sent
                .iter()
                .filter(|sent| sent.offset < visible.last_stable)
        };
        let committed_records = || stable().filter(|sent| sent.outcome == Outcome::Committed);
        let mut newest: BTreeMap<&Bytes, &Sent> = BTreeMap::new();
        for sent in committed_records() {
            newest.insert(&sent.key, sent);
        }
        let now = self.clock.wall_ms();
        for (key, sent) in &newest {
            if shown.contains(&sent.offset) {
                continue;
            }
            let offset = sent.offset;
            assert!(
                sent.value.is_none(),
                "the newest of {key:?}, {offset}, is gone"
            );
            // delete.retention.ms counts from the first compaction pass, not from the append.
            let horizon = sent.first_pass_ms.map(|at| at + self.delete_retention_ms);
            assert!(
                horizon.is_some_and(|horizon| now >= horizon),
                "the tombstone {offset} went too soon"
            );
            let older = committed_records()
                .find(|older| older.key == *key && shown.contains(&older.offset));
            assert!(
                older.is_none(),
                "{older:?} came back after tombstone {offset}"
            );
        }
        if let Some(cleaned_upto) = cleaned_upto {
            let mut keys = BTreeSet::new();
            for (offset, key, _) in all.iter().take_while(|seen| seen.0 < cleaned_upto) {
                assert!(
                    keys.insert(key),
                    "{key:?} twice below {cleaned_upto}, at {offset}"
                );
                assert_ne!(sent[offset].outcome, Outcome::Aborted, "offset {offset}");
            }
        }
        let gone = |sent: &&Sent| !present.contains(&sent.offset);
        let count = |one: &dyn Fn(&&Sent) -> bool| {
            u64::try_from(stable().filter(gone).filter(|sent| one(sent)).count()).unwrap()
        };
        let tombstones = newest.values().filter(|sent| gone(sent)).count();
        let coverage = &mut self.coverage;
        coverage.records_removed = coverage.records_removed.max(count(&|_| true));
        coverage.aborted_removed = coverage
            .aborted_removed
            .max(count(&|sent| sent.outcome == Outcome::Aborted));
        coverage.tombstones_removed = coverage
            .tombstones_removed
            .max(u64::try_from(tombstones).unwrap());
        let markers = self.markers.len() - markers.len();
        coverage.markers_removed = coverage
            .markers_removed
            .max(u64::try_from(markers).unwrap());
    }
}

fn marker(id: i64, txn_seq: u64, commit: bool) -> Marker {
    Marker {
        producer_id: ProducerId(id),
        producer_epoch: ProducerEpoch(0),
        commit,
        coordinator_epoch: 1,
        txn_seq: Some(txn_seq),
    }
}

fn producer_state(leader: &Partition) -> (BTreeMap<ProducerId, ProducerEntry>, i64, i64) {
    let (visible, entries) = leader.with_producers(|producers| {
        let entries = producers.producers().map(|(id, entry)| (id, entry.clone()));
        entries.collect()
    });
    (entries, visible.high_watermark, visible.last_stable)
}

/// Appends a batch. Returns its base offset and whether it was a duplicate.
async fn send(leader: &Arc<Partition>, bytes: &Bytes) -> Result<(i64, bool), AppendError> {
    let batch = Batch::parse(bytes.clone()).unwrap();
    let ticket = leader.append_in_txn(&batch, TxnStart::Unverified, RequestMemory::default());
    let appended = ticket.outcome().await?;
    Ok((appended.base_offset, appended.duplicate_of.is_some()))
}

/// Reads the whole log as a consumer does, a few batches at a time. Returns the records and the
/// offsets of the markers.
async fn read(leader: &Partition, isolation: Isolation) -> (Vec<Consumed>, BTreeSet<i64>) {
    let (mut seen, mut markers) = (Vec::new(), BTreeSet::new());
    let mut next = leader.visible().log_start;
    while next < leader.readable_end(isolation) {
        let outcome = leader.read(next, 700, isolation).await.unwrap();
        let aborted = outcome.aborted.unwrap_or_default();
        let mut aborted: BTreeSet<(i64, i64)> = aborted.iter().map(|(id, at)| (*at, *id)).collect();
        let mut hidden = BTreeSet::new();
        assert!(!outcome.batches.is_empty(), "nothing from {next} on");
        for batch in outcome.batches.into_iter().filter_map(FetchedBatch::read) {
            let header = BatchHeader::read(&batch.bytes).unwrap();
            assert_eq!(
                (header.base_offset, header.last_offset()),
                (batch.base_offset, batch.last_offset)
            );
            assert!(
                batch.last_offset >= next,
                "{} behind {next}",
                batch.last_offset
            );
            while let Some((at, id)) = aborted.first().copied()
                && at <= batch.last_offset
            {
                aborted.pop_first();
                hidden.insert(id);
            }
            if header.is_control() {
                markers.insert(batch.base_offset);
                if EndTxnMarker::read(&batch.bytes).is_some_and(|marker| !marker.commit) {
                    hidden.remove(&header.producer_id.0);
                }
            } else if !(header.is_transactional() && hidden.contains(&header.producer_id.0)) {
                for_each_record(&batch.bytes, |record| {
                    let offset = header.base_offset + i64::from(record.offset_delta);
                    if offset >= next {
                        let key = Bytes::copy_from_slice(record.key.unwrap());
                        seen.push((offset, key, record.value.map(Bytes::copy_from_slice)));
                    }
                })
                .unwrap();
            }
            next = batch.last_offset + 1;
        }
    }
    assert!(seen.is_sorted_by(|a, b| a.0 < b.0));
    (seen, markers)
}

/// Makes compaction move the log out of the active file.
async fn write_neighbor(store: &dyn LogStore) {
    let (log, epoch) = (
        LogId {
            partition: 99,
            ..LOG
        },
        LeaderEpoch(1),
    );
    store.allow_upgrade(true);
    store.create(log, "t", SHARD).await.unwrap();
    let expect_end = store.acquire(log, epoch).await.unwrap().bounds.end;
    let batch = store_adapter::conformance::batch_of(1, 3_000, 1_000, 1).stamp(expect_end, epoch);
    store
        .submit(vec![Op::Append(Append {
            log,
            epoch,
            expect_end,
            append_ms: 0,
            batch,
        })])
        .await
        .unwrap();
}
