//! Starts broker instances on one volume as production does, kills them, and cuts the power.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use coordinator::service::cluster::{Membership, Secret};
use gateway::boot::{BootConfig, BootDeps, ClusterParams, RunningBroker};
use parking_lot::Mutex;
use store_adapter::ids::BrokerId;
use store_adapter::journal::{
    FlushPolicy, IndexChange, IndexStore, JournalConfig, JournalStore, MemoryIndex,
};
use store_adapter::local::{FixedHost, MemoryIdentity};
use store_adapter::memory::MemoryStore;
use store_adapter::remote::RemoteStore;
use store_adapter::runtime::Env;
use store_adapter::store::LogStore;
use store_adapter::volume::memory::Staleness;
use store_adapter::volume::{MemoryVolume, NfsVolume, Volume};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::disk::{Disk, DiskRates, Hook};
use super::groups::{Ledger, consumers, streams};
use super::history::History;
use super::http;
use super::net::{Network, Server};
use super::peers::OtherBroker;
use super::plan::{Mode, Plan};
use super::server::{Route, StoreServer};
use super::shares::{self, ShareLedger};
use super::store::slow_store;
use super::transport::Transport;
use super::txns::TxnLedger;
use crate::lone;
use gateway::config::Origin;
use store_adapter::testing::{NodeId, World};

/// Everything that outlives a process.
pub(crate) struct Cluster {
    pub(crate) world: World,
    pub(crate) plan: Plan,
    pub(crate) history: Arc<History>,
    pub(crate) net: Arc<Network>,
    /// Responses to group requests.
    pub(crate) ledger: Arc<Ledger>,
    /// Outcomes of transactions.
    pub(crate) txns: Arc<TxnLedger>,
    /// Deliveries to the share group.
    pub(crate) shares: Arc<Mutex<ShareLedger>>,
    pub(crate) volume: MemoryVolume,
    records: MemoryStore,
    pub(crate) server: Arc<StoreServer>,
    identity: Arc<MemoryIdentity>,
    /// The local index of the newest instance, and an older copy of it.
    index: Mutex<(Arc<MemoryIndex>, Arc<MemoryIndex>)>,
    /// Nodes of instances that may be alive.
    nodes: Mutex<BTreeMap<u64, NodeId>>,
    next: Mutex<u64>,
}

/// A broker process.
pub(crate) struct Instance {
    pub(crate) number: u64,
    pub(crate) node: NodeId,
    pub(crate) disk: Arc<Disk>,
    pub(crate) running: Arc<RunningBroker>,
    admin: Router,
    pub(crate) env: Env,
    pub(crate) stop: CancellationToken,
}

/// The role in which a broker starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// The one broker, which owns everything.
    Standalone,
    /// One of two, which owns what the assignment gives it.
    Member(BrokerId),
    /// One of three, which elect their controller.
    Peer(BrokerId),
}

impl Role {
    fn broker(self) -> BrokerId {
        match self {
            Self::Standalone => BrokerId(0),
            Self::Member(broker) | Self::Peer(broker) => broker,
        }
    }
}

/// A process that is starting.
pub(crate) struct Booting {
    pub(crate) number: u64,
    pub(crate) node: NodeId,
    pub(crate) disk: Arc<Disk>,
    env: Env,
    outcome: oneshot::Receiver<Result<RunningBroker, String>>,
}

impl Instance {
    /// The endpoint that clients connect to.
    pub(crate) fn server(&self) -> Server {
        Server {
            number: self.number,
            env: self.env.clone(),
            broker: self.running.broker.clone(),
            admin: self.admin.clone(),
            stop: self.stop.clone(),
        }
    }
}

impl Cluster {
    /// A cluster that was never started.
    pub(crate) fn new(world: &World, plan: Plan) -> Self {
        let history = Arc::new(History::new(world.clone(), &plan));
        Self {
            world: world.clone(),
            net: Network::new(world, &history, plan.net),
            history,
            ledger: Arc::new(Ledger::new(plan.has_peers())),
            txns: Arc::new(TxnLedger::new(&plan)),
            shares: Arc::default(),
            volume: MemoryVolume::new(),
            records: MemoryStore::new(),
            server: Arc::default(),
            identity: Arc::default(),
            index: Mutex::default(),
            nodes: Mutex::default(),
            next: Mutex::new(0),
            plan,
        }
    }

    /// Starts a process without waiting for it.
    pub(crate) fn begin_boot(&self, role: Role, rates: DiskRates) -> Booting {
        let number = {
            let mut next = self.next.lock();
            *next += 1;
            *next
        };
        let node = self.world.node(&format!("broker-{number}"));
        self.nodes.lock().insert(number, node);
        let disk = Disk::new(&self.world, node, number, &self.history, rates);
        let env = self.world.env(node);
        let staleness = self.plan.stale.then(|| Staleness {
            clock: env.clock.clone(),
            age_max: Duration::from_mins(1),
            seed: self.world.below(u64::MAX),
        });
        let hook = Arc::new(Hook(disk.clone()));
        let volume: Arc<dyn Volume> = match self.volume.mount(hook, staleness) {
            mount if self.plan.stale => Arc::new(NfsVolume::new(Arc::new(mount))),
            mount if self.plan.database => Arc::new(mount.into_database()),
            mount => Arc::new(mount),
        };
        let outside = BootDeps {
            volume: volume.clone(),
            host: Arc::new(host(number, role)),
            identity: self.identity.clone(),
            // Unused, because the store is built below with its own index.
            index: Arc::new(MemoryIndex::new()),
            peers: Arc::new(OtherBroker {
                own: role.broker(),
                env: env.clone(),
                net: self.net.clone(),
            }),
        };
        let store = self.store(&env, volume, &disk, role);
        let mut config = config(&self.plan, role);
        if let Some(rules) = self.plan.retention.filter(|_| !self.net.faults_stopped()) {
            config.broker.topic_defaults.retention = rules;
            let interval = Duration::from_millis(self.plan.retain_ms);
            config.broker.retention_initial_delay = interval;
            config.broker.retention_check_interval = interval;
        } else if self.plan.retention.is_none() && !self.net.faults_stopped() {
            // After the first check, the journal packs the files of topics that keep everything.
            config.broker.topic_defaults.retention.retention_ms = -1;
            config.broker.retention_initial_delay = Duration::from_millis(300);
        }
        if let Some(rules) = self.plan.compaction {
            let topics = &mut config.broker.topic_defaults;
            (topics.compact, topics.compaction) = (true, rules);
            topics.delete = self.plan.retention.is_some();
            config.broker.cleaner.enable = !self.net.faults_stopped();
            config.broker.cleaner.backoff = Duration::from_millis(self.plan.clean_ms);
        }
        let boot = RunningBroker::join(
            env.clone(),
            outside,
            config,
            self.sharing(role),
            Some(store),
        );
        let (done, outcome) = oneshot::channel();
        let task = Box::pin(async move {
            let outcome = boot.await.map_err(|error| error.to_string());
            // The caller may have stopped waiting.
            drop(done.send(outcome));
        });
        drop(env.runtime.spawn("boot", task));
        Booting {
            number,
            node,
            disk,
            env,
            outcome,
        }
    }

    fn sharing(&self, role: Role) -> Option<ClusterParams> {
        let (heartbeat_ms, timeout_ms) = match role {
            Role::Standalone => (1_000, 2_000),
            Role::Member(_) => return None,
            Role::Peer(_) if self.plan.mode == Mode::Server => (1_000, 3_500),
            // Shorter than the clients' request timeout, so they get responses from a resumed
            // broker.
            Role::Peer(_) => (200, 700),
        };
        let mut membership = Membership::new("simulated", Secret::new([7; 32]));
        membership.heartbeat_interval = Duration::from_millis(heartbeat_ms);
        membership.session_timeout = Duration::from_millis(timeout_ms);
        membership.polls_sparingly = self.plan.stale || self.plan.database;
        if self.plan.trio.as_ref().is_some_and(|it| it.has_racks) {
            membership.rack.name = Some(if role.broker().0 < 2 { "a" } else { "b" }.to_owned());
            membership.rack.locality = true;
        }
        let transport = Transport {
            net: self.net.clone(),
            script: self.plan.trio.clone().unwrap_or_default(),
        };
        Some(ClusterParams::new(membership, Arc::new(transport)))
    }

    fn store(
        &self,
        env: &Env,
        volume: Arc<dyn Volume>,
        disk: &Arc<Disk>,
        role: Role,
    ) -> Arc<dyn LogStore> {
        match self.plan.mode {
            Mode::Memory => {
                let handle = self.records.another_handle();
                Arc::new(slow_store(env, handle, disk.clone()))
            }
            Mode::Server => {
                let route = Route {
                    env: env.clone(),
                    broker: role.broker(),
                    server: self.server.clone(),
                };
                Arc::new(RemoteStore::new(env.clone(), route).with_commit_counts(volume))
            }
            Mode::Journal => {
                let config = JournalConfig {
                    broker: role.broker(),
                    flush: if self.plan.os_flush {
                        FlushPolicy::Os
                    } else {
                        FlushPolicy::Fsync
                    },
                    segment_bytes: self.plan.segment_bytes,
                    join_files: 3,
                    ..JournalConfig::default()
                };
                let index = match role {
                    Role::Standalone => self.local_index(),
                    // A shard that moves away and back finds no local index.
                    Role::Member(_) | Role::Peer(_) => Arc::default(),
                };
                Arc::new(JournalStore::new(env.clone(), volume, index, config))
            }
        }
    }

    /// The index that a new process finds: the previous one, an older copy, a corrupt copy, or an
    /// empty one. It is always empty while another instance is alive, because that holds the lock.
    fn local_index(&self) -> Arc<MemoryIndex> {
        let mut index = self.index.lock();
        let (last, older) = (index.0.clone(), index.1.clone());
        let alone = self.nodes.lock().len() < 2;
        let found = match self.world.below(10) {
            _ if !alone => Arc::default(),
            0 => Arc::default(),
            1 => copy_index(&older, |_| {}),
            2 => {
                let at = self.world.below(64);
                copy_index(&last, |bytes| corrupt(bytes, at))
            }
            _ => last.clone(),
        };
        *index = (found.clone(), copy_index(&last, |_| {}));
        found
    }

    /// Waits until a process has started. The error is `None` if it was killed.
    pub(crate) async fn booted(&self, booting: Booting) -> Result<Instance, Option<String>> {
        let running = match booting.outcome.await {
            Ok(Ok(running)) => running,
            Ok(Err(why)) => return Err(Some(why)),
            Err(_) => return Err(None),
        };
        let view = running.node.view();
        let mut logs = Vec::new();
        for topic in running.broker.topics() {
            for (index, partition) in (0_u32..).zip(&topic.partitions) {
                let shard = view.topics.by_id(topic.id).and_then(|t| t.shard(index));
                let closed = partition
                    .storage_error()
                    .or_else(|| partition.not_leader_error());
                if let (None, Some(shard)) = (closed, shard) {
                    let tp = (topic.id, i32::try_from(index).unwrap_or(i32::MAX));
                    logs.push((tp, shard.0, partition.visible().high_watermark));
                }
            }
        }
        if booting.number.is_multiple_of(2) {
            snapshot_shards_often(&booting.env, &running);
        }
        let instance = running.node.instance();
        // The claim-order check only works for shards that are owned from startup.
        if self.plan.trio.is_none() {
            self.history.up(booting.number, instance, logs);
        }
        self.world
            .note(&format!("{} is up as instance {instance}", booting.number));
        Ok(Instance {
            number: booting.number,
            node: booting.node,
            disk: booting.disk,
            admin: http::router(&booting.env, &running),
            running: Arc::new(running),
            env: booting.env,
            stop: CancellationToken::new(),
        })
    }

    /// Kills a process.
    pub(crate) fn kill(&self, number: u64) {
        if let Some(node) = self.nodes.lock().remove(&number)
            && self.world.is_alive(node)
        {
            self.world.kill(node);
        }
    }

    /// Kills every process and cuts the power.
    pub(crate) async fn power_cut(&self, env: &Env) {
        let numbers: Vec<u64> = self.nodes.lock().keys().copied().collect();
        self.net.route(None, None);
        for number in numbers {
            self.kill(number);
        }
        // Let clients process the responses that were already sent.
        env.clock.sleep(Duration::from_millis(50)).await;
        self.world.note("power cut");
        self.volume.power_cut(self.world.below(u64::MAX));
        if self.plan.os_flush {
            self.history.forget_acks();
        }
    }

    /// Lets the file server execute some of its delayed operations.
    pub(crate) fn run_late(&self) {
        while !self.volume.delayed_steps().is_empty() && self.world.chance(60) {
            let late = self.volume.delayed_steps();
            let index = self.world.index(late.len());
            let outcome = self.volume.run_delayed(index);
            if let (Ok(()), Some(step)) = (&outcome, late.get(index))
                && let Some(to) = &step.to
            {
                self.history.renamed(None, step.path.as_str(), to.as_str());
            }
            self.world.note(&format!("late: {outcome:?}"));
        }
    }
}

/// No simulation appends enough bytes for a shard snapshot to become due.
fn snapshot_shards_often(env: &Env, running: &RunningBroker) {
    let (clock, broker) = (env.clock.clone(), Arc::downgrade(&running.broker));
    let task = Box::pin(async move {
        loop {
            clock.sleep(Duration::from_millis(400)).await;
            let Some(broker) = broker.upgrade() else {
                return;
            };
            broker.write_shard_snapshots().await;
        }
    });
    drop(env.runtime.spawn("shard-snapshots", task));
}

fn copy_index(from: &MemoryIndex, change: impl Fn(&mut Vec<u8>)) -> Arc<MemoryIndex> {
    let copy = MemoryIndex::new();
    // An in-memory index cannot fail.
    let entries = from.scan(b"").unwrap_or_default();
    let put = entries.into_iter().map(|(key, value)| {
        let mut value = value.to_vec();
        change(&mut value);
        IndexChange::Put(key.to_vec(), value)
    });
    copy.apply(&put.collect::<Vec<_>>()).unwrap_or_default();
    Arc::new(copy)
}

fn corrupt(bytes: &mut [u8], at: u64) {
    let at = usize::try_from(at).unwrap_or(0);
    if let Some(byte) = bytes.get_mut(at) {
        *byte ^= 0x10;
    }
}

fn host(number: u64, role: Role) -> FixedHost {
    FixedHost {
        name: match role {
            Role::Peer(broker) => broker.name(),
            Role::Standalone | Role::Member(_) => "simulated".to_owned(),
        },
        boot_id: "simulated-boot".to_owned(),
        pid: u32::try_from(number).unwrap_or(u32::MAX),
        start_time: number,
        running: Vec::new(),
    }
}

fn config(plan: &Plan, role: Role) -> BootConfig {
    let mut config = lone::config();
    config.broker_id = role.broker();
    if role != Role::Standalone {
        config.assigned = matches!(role, Role::Member(_));
        let reap_ms = if config.assigned { 1_000 } else { 100 };
        config.broker.txn_reap_interval = Duration::from_millis(reap_ms);
        config.broker.txn_reconcile_interval = Duration::from_secs(1);
        config.broker.txn_poll_interval = Duration::from_millis(plan.poll_ms);
    } else if plan.share_members > 0 {
        // An abandoned transaction must not look like a stalled group.
        config.broker.txn_reap_interval = Duration::from_millis(500);
    }
    "simulated".clone_into(&mut config.version);
    config.shards = plan.shards;
    config.journal_segment_bytes = plan.segment_bytes;
    let broker = &mut config.broker;
    broker.num_partitions = plan.auto_partitions;
    broker.auto_create_topics = true;
    broker.groups.classic.initial_rebalance_delay_ms = 50;
    broker.groups.classic.min_session_timeout_ms = 10;
    for (key, value) in [
        &consumers::SETTINGS[..],
        &streams::SETTINGS,
        &shares::SETTINGS,
    ]
    .concat()
    {
        Arc::make_mut(&mut broker.settings).set(key, value, Origin::Library);
    }
    config
}
