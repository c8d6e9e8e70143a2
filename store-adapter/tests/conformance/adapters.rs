//! The stores under test, each with the storage below it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use store_adapter::conformance::Harness;
use store_adapter::conformance::gate::GateVolume;
use store_adapter::journal::{FlushPolicy, IndexStore, JournalConfig, JournalStore, MemoryIndex};
use store_adapter::kv::{KvConfig, KvStore};
use store_adapter::memory::MemoryStore;
use store_adapter::runtime::Env;
use store_adapter::store::LogStore;
use store_adapter::strict::{StrictConfig, StrictStore};
use store_adapter::volume::memory::MemoryVolume;
use store_adapter::volume::{PosixVolume, Volume};

use crate::counts;
use crate::stores::Layout;

pub(crate) const MAX_APPEND: usize = 2 << 20;

#[derive(Debug)]
struct Memory(MemoryStore);

impl Memory {
    fn new() -> Self {
        Self(MemoryStore::with_max_append(MAX_APPEND))
    }
}

impl Harness for Memory {
    fn env(&self) -> Env {
        Env::real()
    }
    fn broker(&self) -> Arc<dyn LogStore> {
        Arc::new(self.0.another_handle())
    }
    fn kill(&self, _store: &Arc<dyn LogStore>) -> bool {
        true
    }
    fn power_cut(&self, _seed: u64) -> bool {
        false
    }
    fn syncs(&self) -> Option<u64> {
        // There is nothing to sync.
        Some(0)
    }
}

/// Handles on one strict store.
#[derive(Debug)]
struct Strict(Arc<StrictStore>, Mutex<Vec<Arc<StrictStore>>>);

impl Strict {
    fn new() -> Self {
        let store = StrictStore::new(Env::real(), StrictConfig::default());
        Self(Arc::new(store), Mutex::default())
    }
}

impl Harness for Strict {
    fn env(&self) -> Env {
        Env::real()
    }
    fn broker(&self) -> Arc<dyn LogStore> {
        let handle = Arc::new(self.0.another_handle());
        self.1.lock().push(Arc::clone(&handle));
        handle
    }
    fn kill(&self, _store: &Arc<dyn LogStore>) -> bool {
        true
    }
    fn power_cut(&self, _seed: u64) -> bool {
        false
    }
    fn syncs(&self) -> Option<u64> {
        Some(self.1.lock().iter().map(|store| store.commits()).sum())
    }
}

/// The volume under a journal.
#[derive(Debug)]
enum Base {
    Memory(MemoryVolume),
    Posix(
        Arc<PosixVolume>,
        #[allow(dead_code, reason = "removes the directory")] tempfile::TempDir,
    ),
}

#[derive(Debug)]
struct Journal {
    env: Env,
    base: Base,
    config: JournalConfig,
    index: Arc<dyn IndexStore>,
    syncs: Arc<AtomicU64>,
    brokers: Mutex<Vec<(Arc<dyn LogStore>, GateVolume)>>,
}

impl Journal {
    fn new(base: Base) -> Self {
        let config = JournalConfig {
            max_append: MAX_APPEND,
            // Small, so that the tests span several files.
            segment_bytes: 512 << 10,
            ..JournalConfig::default()
        };
        Self {
            env: Env::real(),
            base,
            config,
            index: Arc::new(MemoryIndex::new()),
            syncs: Arc::default(),
            brokers: Mutex::default(),
        }
    }

    fn memory() -> Self {
        Self::new(Base::Memory(MemoryVolume::new()))
    }

    fn posix() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let volume = Arc::new(PosixVolume::open(dir.path()).unwrap());
        Self::new(Base::Posix(volume, dir))
    }

    fn unsynced() -> Self {
        let mut journal = Self::posix();
        journal.config.flush = FlushPolicy::Os;
        journal
    }
}

impl Harness for Journal {
    fn env(&self) -> Env {
        self.env.clone()
    }
    fn broker(&self) -> Arc<dyn LogStore> {
        let volume: Arc<dyn Volume> = match &self.base {
            Base::Memory(volume) => Arc::new(volume.clone()),
            Base::Posix(volume, _) => Arc::clone(volume) as Arc<dyn Volume>,
        };
        let gate = GateVolume::new(volume, Arc::clone(&self.syncs));
        let store: Arc<dyn LogStore> = Arc::new(JournalStore::new(
            self.env.clone(),
            Arc::new(gate.clone()),
            Arc::clone(&self.index),
            self.config.clone(),
        ));
        self.brokers.lock().push((Arc::clone(&store), gate));
        store
    }
    fn kill(&self, store: &Arc<dyn LogStore>) -> bool {
        let brokers = self.brokers.lock();
        let broker = brokers.iter().find(|(held, _)| Arc::ptr_eq(held, store));
        broker.unwrap().1.kill();
        counts::STOPS.add(1);
        true
    }
    fn power_cut(&self, seed: u64) -> bool {
        let Base::Memory(volume) = &self.base else {
            return false;
        };
        for (_, gate) in self.brokers.lock().iter() {
            gate.kill();
        }
        volume.power_cut(seed);
        counts::CUTS.add(1);
        true
    }
    fn syncs(&self) -> Option<u64> {
        Some(self.syncs.load(Ordering::SeqCst))
    }
    fn delay_syncs(&self) {
        for (_, gate) in self.brokers.lock().iter() {
            delay_syncs(gate, self.env.clone());
        }
    }
}

fn delay_syncs(gate: &GateVolume, env: Env) {
    let next = gate.clone();
    gate.after_sync(Box::pin(async move {
        env.clock.sleep(Duration::from_millis(5)).await;
        delay_syncs(&next, env);
    }));
}

/// The kv layout in a directory. A broker cannot be killed in process, because sled's threads keep
/// running.
#[derive(Debug)]
struct Kv {
    env: Env,
    volume: Arc<PosixVolume>,
    dir: tempfile::TempDir,
    syncs: Arc<AtomicU64>,
}

impl Kv {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        Self {
            env: Env::real(),
            volume: Arc::new(PosixVolume::open(dir.path()).unwrap()),
            dir,
            syncs: Arc::default(),
        }
    }
}

impl Harness for Kv {
    fn env(&self) -> Env {
        self.env.clone()
    }
    fn broker(&self) -> Arc<dyn LogStore> {
        let volume = Arc::clone(&self.volume) as Arc<dyn Volume>;
        let gate = GateVolume::new(volume, Arc::clone(&self.syncs));
        let config = KvConfig {
            max_append: MAX_APPEND,
            ..KvConfig::default()
        };
        let store = KvStore::new(self.env.clone(), Arc::new(gate), self.dir.path(), config);
        Arc::new(store)
    }
    fn kill(&self, _store: &Arc<dyn LogStore>) -> bool {
        false
    }
    fn power_cut(&self, _seed: u64) -> bool {
        false
    }
    fn syncs(&self) -> Option<u64> {
        Some(self.syncs.load(Ordering::SeqCst))
    }
}

/// A store under test.
pub(crate) struct Adapter {
    /// Column heading in the result table.
    pub(crate) name: &'static str,
    /// Creates a fresh harness.
    pub(crate) harness: fn() -> Box<dyn Harness>,
    /// Guarantees that do not apply to this store, or are tested elsewhere.
    pub(crate) skipped_points: &'static [u8],
    /// Tests that its harness cannot run.
    pub(crate) skipped_tests: &'static [&'static str],
}

/// The column of a layout.
pub(crate) fn column_of(layout: Layout) -> usize {
    let name = match layout {
        Layout::Journal => "sled:",
        Layout::Kv => "sled:?layout=kv",
    };
    let found = ADAPTERS.iter().position(|adapter| adapter.name == name);
    found.unwrap()
}

/// All stores under test, in column order.
pub(crate) const ADAPTERS: &[Adapter] = &[
    Adapter {
        name: "memory:",
        harness: || Box::new(Memory::new()),
        skipped_points: &[12, 13, 14, 15, 16, 17, 19, 25, 26, 27, 28, 32],
        skipped_tests: &[],
    },
    Adapter {
        name: "strict:",
        harness: || Box::new(Strict::new()),
        skipped_points: &[12, 13, 14, 15, 16, 17, 19, 25, 26, 27, 28, 32],
        skipped_tests: &[],
    },
    Adapter {
        name: "sled: in memory",
        harness: || Box::new(Journal::memory()),
        skipped_points: &[],
        skipped_tests: &[],
    },
    Adapter {
        name: "sled:",
        harness: || Box::new(Journal::posix()),
        skipped_points: &[13, 32],
        skipped_tests: &[],
    },
    Adapter {
        name: "sled: unsynced",
        harness: || Box::new(Journal::unsynced()),
        skipped_points: &[13, 32],
        skipped_tests: &[],
    },
    Adapter {
        name: "sled:?layout=kv",
        harness: || Box::new(Kv::new()),
        skipped_points: &[13, 32],
        skipped_tests: &["acked_survives_kill", "trim_survives_kill"],
    },
];
