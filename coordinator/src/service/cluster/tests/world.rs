//! A deterministic runtime for brokers on an in-memory volume: one thread, virtual time and seeded
//! random numbers.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use store_adapter::ids::BrokerId;
use store_adapter::local::{FixedHost, MemoryIdentity};
use store_adapter::runtime::{BoxFuture, Env, Random};
use store_adapter::testing::{self, NodeId, Order};
use store_adapter::volume::memory::{Step, StepHook, StepOutcome};
use store_adapter::volume::{MemoryVolume, Volume, VolumePath};
use tokio::sync::watch;

use super::super::{ClusterNode, Levels, NodeConfig, StartError};
use crate::volume::format::Listener;

/// Identifies a simulated process, whose tasks are killed together.
pub(super) type ProcessId = u32;

/// The scheduler and clock that all brokers of a test share. Clones share the same state. Tasks run
/// in the same order for every seed, so a test can count the steps of one run and stop at each.
#[derive(Debug, Clone)]
pub(super) struct World {
    executor: testing::World,
    random: Arc<SplitMix64>,
}

#[derive(Debug)]
struct SplitMix64(Mutex<u64>);

impl Random for SplitMix64 {
    fn next_u64(&self) -> u64 {
        let mut state = self.0.lock();
        *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = *state;
        let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            executor: testing::World::with_order(seed, Order::Fifo),
            random: Arc::new(SplitMix64(Mutex::new(seed))),
        }
    }

    pub(super) fn env(&self, process_id: ProcessId) -> Env {
        Env {
            random: self.random.clone(),
            ..self.executor.env(NodeId(process_id))
        }
    }

    /// Drops all tasks of a process without running them further.
    pub(super) fn kill(&self, process_id: ProcessId) {
        self.executor.kill(NodeId(process_id));
    }

    /// Runs all tasks until `future` completes. Returns `None` on deadlock or after five minutes of
    /// virtual time.
    pub(super) fn run<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let node = NodeId(ProcessId::MAX);
        let end = self.now() + Duration::from_mins(5);
        let outcome = self.executor.run_while(node, || self.now() <= end, future);
        outcome.inspect_err(|_| self.executor.kill(node)).ok()
    }

    /// Names of the tasks spawned on worker threads.
    pub(super) fn on_workers(&self) -> BTreeSet<String> {
        self.executor.on_workers()
    }

    /// Runs all tasks for `time` of virtual time.
    pub(super) fn advance(&self, time: Duration) {
        let sleep = self.env(ProcessId::MAX).clock.sleep(time);
        self.run(sleep).unwrap();
    }

    pub(super) fn now(&self) -> Duration {
        self.executor.now()
    }
}

/// Stops, fails or pauses a process at one of its volume steps. Reads are not counted.
#[derive(Debug)]
pub(super) struct Interrupt {
    steps: AtomicU64,
    at: u64,
    mode: InterruptMode,
    released: watch::Sender<bool>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum InterruptMode {
    /// This step and all later ones never run and never return.
    Stop,
    /// Only this step has the given outcome.
    Once(StepOutcome),
    /// This step and all later ones wait for `release`.
    Hold,
}

impl Interrupt {
    pub(super) fn new(at: u64, mode: InterruptMode) -> Arc<Self> {
        Arc::new(Self {
            steps: AtomicU64::new(0),
            at,
            mode,
            released: watch::channel(false).0,
        })
    }

    pub(super) fn none() -> Arc<Self> {
        Self::new(u64::MAX, InterruptMode::Hold)
    }

    pub(super) fn steps(&self) -> u64 {
        self.steps.load(Ordering::Relaxed)
    }

    pub(super) fn release(&self) {
        self.released.send_replace(true);
    }
}

impl StepHook for Interrupt {
    fn before(&self, step: &Step) -> BoxFuture<'static, StepOutcome> {
        let step = if step.op.is_mutation() {
            self.steps.fetch_add(1, Ordering::Relaxed)
        } else {
            let next = self.steps();
            if next <= self.at {
                return Box::pin(std::future::ready(StepOutcome::Proceed));
            }
            next
        };
        let outcome = match self.mode {
            InterruptMode::Once(outcome) if step == self.at => outcome,
            InterruptMode::Stop if step >= self.at => StepOutcome::Stop,
            InterruptMode::Hold if step >= self.at => {
                let mut released = self.released.subscribe();
                return Box::pin(async move {
                    released.wait_for(|released| *released).await.unwrap();
                    StepOutcome::Proceed
                });
            }
            _ => StepOutcome::Proceed,
        };
        Box::pin(std::future::ready(outcome))
    }
}

/// A host with a volume and a data directory.
#[derive(Debug, Clone)]
pub(super) struct Site {
    pub(super) world: World,
    pub(super) volume: MemoryVolume,
    pub(super) host: FixedHost,
    pub(super) identity: Arc<MemoryIdentity>,
    pub(super) config: NodeConfig,
}

impl Site {
    pub(super) fn new(world: &World) -> Self {
        Self {
            world: world.clone(),
            volume: MemoryVolume::new(),
            host: host("a", 1),
            identity: Arc::default(),
            config: config(0),
        }
    }

    /// Starts a broker as the given process; `None` if it hangs.
    pub(super) fn try_start(
        &self,
        process_id: ProcessId,
        hook: Arc<dyn StepHook>,
    ) -> Option<Result<ClusterNode, StartError>> {
        self.world.run(ClusterNode::start(
            self.world.env(process_id),
            Arc::new(self.volume.mount(hook, None)),
            Arc::new(self.host.clone()),
            self.identity.clone(),
            self.config.clone(),
        ))
    }

    pub(super) fn start(&self, process_id: ProcessId) -> ClusterNode {
        self.try_start(process_id, Interrupt::none())
            .unwrap()
            .unwrap()
    }

    pub(super) fn start_error(&self, process_id: ProcessId) -> StartError {
        let outcome = self.try_start(process_id, Interrupt::none()).unwrap();
        outcome.expect_err("it should be rejected")
    }

    /// Every file with its content, except the `t-`, `~` and `own-` files of claims and probes.
    pub(super) fn files(&self) -> BTreeMap<String, Vec<u8>> {
        let files = all_files(self).into_iter().filter(|it| !is_scratch(&it.0));
        let files = files.map(|(path, bytes)| (path.to_string(), bytes.to_vec()));
        files.collect()
    }

    pub(super) fn put(&self, path: &VolumePath, bytes: &[u8]) {
        let (volume, path) = (self.volume.clone(), path.clone());
        let bytes = Bytes::copy_from_slice(bytes);
        self.world
            .run(async move {
                volume.create_dir_all(&path.parent()).await.unwrap();
                if volume.open(&path).await.is_ok() {
                    volume.remove(&path).await.unwrap();
                }
                let file = volume.create_new(&path).await.unwrap();
                file.write_at(0, &[bytes]).await.unwrap();
                file.sync_data().await.unwrap();
                volume.sync_dir(&path.parent()).await.unwrap();
            })
            .unwrap();
    }
}

fn is_scratch(path: &VolumePath) -> bool {
    let name = path.file_name();
    name.starts_with("t-") || name.starts_with('~') || name.starts_with("own-")
}

pub(super) fn host(name: &str, pid: u32) -> FixedHost {
    FixedHost {
        name: name.into(),
        boot_id: format!("boot-of-{name}"),
        pid,
        start_time: u64::from(pid) * 100,
        running: Vec::new(),
    }
}

pub(super) fn config(broker: i32) -> NodeConfig {
    NodeConfig {
        assigned: false,
        broker_id: BrokerId(broker),
        listeners: vec![Listener {
            name: "PLAINTEXT".into(),
            host: "localhost".into(),
            port: 9092,
        }],
        version: "0.1.0".into(),
        shards: 1,
        features: Levels::new(),
    }
}

/// Every file on the volume, including those of claims.
pub(super) fn all_files(site: &Site) -> Vec<(VolumePath, Bytes)> {
    let volume = site.volume.clone();
    let work = async move {
        let mut files = Vec::new();
        let mut dirs = vec![VolumePath::root()];
        while let Some(dir) = dirs.pop() {
            for entry in volume.list(&dir).await.unwrap() {
                let path = dir.join(&entry.name);
                if entry.is_dir {
                    dirs.push(path);
                } else {
                    let bytes = volume.read(&path, u64::MAX).await.unwrap();
                    files.push((path, bytes));
                }
            }
        }
        files.sort();
        files
    };
    site.world.run(work).unwrap()
}
