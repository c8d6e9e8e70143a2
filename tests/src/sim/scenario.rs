//! Runs one seed: starts brokers and clients, performs the plan's actions, waits for the clients to
//! finish, and checks the result.

use std::fmt;
use std::future::Future;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use store_adapter::runtime::Env;
use store_adapter::testing::{NodeId, World};

use super::admin;
use super::check;
use super::clients::{Client, Target};
use super::disk::{Disk, DiskRates, Trap};
use super::groups::{self, MemberContext, consumers};
use super::instance::{Cluster, Instance, Role};
use super::plan::{Action, Plan};
use super::producer::Producer;
use super::reader::Reader;
use super::txns::{self, CommittedReader, Transactor};

#[cfg(test)]
mod interleavings;
mod moves;
mod pair;
mod shares;
mod trio;

/// The seeds that run three brokers.
pub const TRIO_SEEDS: Range<u64> = 1_000_000..2_000_000;
/// The seeds that run a share group. Every fifth has three brokers.
pub const SHARE_SEEDS: Range<u64> = 2_000_000..3_000_000;
/// The seeds that cut one, two or all three brokers off from the store.
pub const OUTAGE_SEEDS: Range<u64> = 4_000_000..5_000_000;
/// The seeds that move partitions between shards, during the faults of three brokers.
pub const MOVE_SEEDS: Range<u64> = 5_000_000..6_000_000;
/// Maximum scheduling steps per run.
const STEPS_MAX: u64 = 5_000_000;
/// Maximum consecutive failed startups.
const STARTS_MAX: u32 = 30;
/// Consecutive failed startups after which disk faults are turned off.
const FAULTY_STARTS_MAX: u32 = 5;
/// How long clients may make no progress before an operator restarts the broker.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of a run.
#[derive(Debug, Clone)]
pub struct Report {
    /// The seed.
    pub seed: u64,
    /// The plan of the seed, as text.
    pub plan: String,
    /// Violated invariants; empty if the run passed.
    pub violations: Vec<String>,
    /// Every event, in order.
    pub log: Vec<String>,
    /// Counts of the operations.
    pub summary: String,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed {}: {}", self.seed, self.summary)?;
        for violation in &self.violations {
            writeln!(f, "  {violation}")?;
        }
        if !self.violations.is_empty() {
            writeln!(f, "  plan: {}", self.plan)?;
            writeln!(f, "  repeat with: scripts/sim.sh {}", self.seed)?;
        }
        Ok(())
    }
}

/// Runs a seed.
pub fn run(seed: u64) -> Report {
    play(seed, Plan::for_seed(seed))
}

fn play(seed: u64, plan: Plan) -> Report {
    let world = World::new(seed);
    let described = format!("{plan:?}");
    let node = world.node("director");
    let cluster = Arc::new(Cluster::new(&world, plan));
    let director = Director {
        env: world.env(node),
        clients: world.node("clients"),
        cluster: cluster.clone(),
        working: Arc::default(),
    };
    let outcome = world.run(node, STEPS_MAX, async move { director.direct().await });
    match outcome {
        Ok(Ok(())) => {}
        Ok(Err(why)) => cluster.history.violation(&why),
        Err(error) => cluster.history.violation(&error.to_string()),
    }
    let summary = format!(
        "{}, {}, {}, {}, {} steps, {:?}",
        cluster.history.summary(),
        cluster.ledger.summary(),
        cluster.txns.summary(),
        cluster.shares.lock().summary(),
        world.steps(),
        world.now()
    );
    cluster.net.route(None, None);
    world.shut_down();
    Report {
        seed,
        plan: described,
        violations: cluster.history.violations(),
        log: world.log(),
        summary,
    }
}

struct Director {
    env: Env,
    clients: NodeId,
    cluster: Arc<Cluster>,
    /// Producers that are not done.
    working: Arc<AtomicU32>,
}

impl Director {
    async fn direct(&self) -> Result<(), String> {
        if !self.cluster.plan.pair.is_empty() {
            return self.direct_pair().await;
        }
        if let Some(script) = &self.cluster.plan.trio {
            return self.direct_trio(script).await;
        }
        let mut instance = self.first_start().await?;
        let targets = self.create_main_topics().await?;
        self.start_clients(&targets);
        let transactions = self.start_transactions().await?;
        self.start_share_group();
        for action in self.cluster.plan.actions.clone() {
            if self.cluster.history.failed() {
                return Ok(());
            }
            self.cluster.world.note(&format!("act {action:?}"));
            self.cluster.run_late();
            instance = self.perform(instance, action).await?;
        }
        instance = self.quiesce(instance).await?;
        if self.cluster.history.failed() {
            return Ok(());
        }
        self.cluster.net.route(None, None);
        self.cluster.kill(instance.number);
        self.verify(transactions).await
    }

    fn world(&self) -> &World {
        &self.cluster.world
    }

    async fn sleep(&self, ms: u64) {
        self.env.clock.sleep(Duration::from_millis(ms)).await;
    }

    fn client(&self, node: NodeId) -> Client {
        Client {
            world: self.world().clone(),
            env: self.world().env(node),
            net: self.cluster.net.clone(),
            history: self.cluster.history.clone(),
        }
    }

    /// Starts a standalone broker, retrying if necessary, and routes clients to it.
    async fn start(&self) -> Result<Instance, String> {
        let rates = self.cluster.plan.disk;
        let instance = self.start_instance(Role::Standalone, rates, None).await?;
        self.cluster.net.route(Some(instance.server()), None);
        Ok(instance)
    }

    /// The first start, on an empty volume. Adds IDs with nearly exhausted epochs if planned.
    async fn first_start(&self) -> Result<Instance, String> {
        let instance = self.start().await?;
        if !self.cluster.plan.late_epochs || self.cluster.plan.txn_ids == 0 {
            return Ok(instance);
        }
        self.cluster.net.route(None, None);
        self.cluster.kill(instance.number);
        let volume = &self.cluster.volume;
        txns::write_old_ids(volume, self.world(), self.cluster.plan.txn_ids).await?;
        self.start().await
    }

    /// Starts a broker, with retries. `victim` is a disk to pause when the broker claims that area.
    async fn start_instance(
        &self,
        role: Role,
        rates: DiskRates,
        victim: Option<(&Arc<Disk>, &str)>,
    ) -> Result<Instance, String> {
        let mut why = None;
        for start in 0..STARTS_MAX {
            let no_faults = start >= FAULTY_STARTS_MAX;
            let booting = self.cluster.begin_boot(role, rates);
            if no_faults {
                booting.disk.stop_faults();
            } else if self.world().chance(self.cluster.plan.kill_starts) {
                let trap = if self.world().chance(50) {
                    Trap::KillBefore
                } else {
                    Trap::KillAfter
                };
                drop(booting.disk.arm(1 + self.world().below(150), trap));
            }
            if let Some((disk, area)) = victim {
                booting.disk.pause_at_claim(disk, area);
            }
            let number = booting.number;
            match self.cluster.booted(booting).await {
                Ok(instance) => {
                    instance.disk.disarm();
                    return Ok(instance);
                }
                Err(failure) => {
                    self.world()
                        .note(&format!("{number} is not up: {failure:?}"));
                    self.cluster.kill(number);
                    self.cluster.run_late();
                    why = failure.or(why);
                }
            }
            self.sleep(10).await;
        }
        Err(format!("the broker does not come up: {why:?}"))
    }

    /// Creates the topics that are never deleted, except for the transaction topic.
    async fn create_main_topics(&self) -> Result<Vec<Target>, String> {
        if let Some(group) = self.share_group(self.clients) {
            group.configure().await?;
        }
        let mut targets = Vec::new();
        for (index, partitions) in self.cluster.plan.topics.iter().enumerate() {
            let name = format!("main-{index}-{partitions}");
            targets.push(self.create_main_topic(name, *partitions).await?);
        }
        Ok(targets)
    }

    async fn create_main_topic(&self, name: String, partitions: u32) -> Result<Target, String> {
        let client = self.client(self.clients);
        for _ in 0..200 {
            let connection = client.connect().await;
            // The Metadata response shows whether the topic was created.
            let _code = admin::create(&client, &connection, &name).await;
            let listed = client.metadata(&connection, Some(&name), false).await;
            let found = listed.and_then(|topics| topics.into_iter().find(|t| t.error_code == 0));
            if let Some(topic) = found {
                admin::record_topic(&client, &topic);
                return Ok(Target {
                    id: topic.topic_id,
                    name,
                    partitions: i32::try_from(partitions).unwrap_or(1),
                });
            }
            client.pause(5, 20).await;
        }
        Err(format!("topic {name} can't be created"))
    }

    /// Creates the transaction topic and starts its producers and consumer, if the plan has any.
    async fn start_transactions(&self) -> Result<Option<Target>, String> {
        let plan = &self.cluster.plan;
        if plan.txn_ids == 0 {
            return Ok(None);
        }
        let name = txns::topic(plan.txn_partitions);
        let target = self.create_main_topic(name, plan.txn_partitions).await?;
        let client = self.client(self.clients);
        let runtime = client.env.runtime.clone();
        let reader = CommittedReader {
            client: client.clone(),
            ledger: self.cluster.txns.clone(),
            target: target.clone(),
            ids: plan.txn_ids,
        };
        drop(runtime.spawn("reader", Box::pin(reader.run())));
        for number in 0..plan.txn_ids * plan.txn_clients {
            let transactor = Transactor {
                client: client.clone(),
                ledger: self.cluster.txns.clone(),
                id: number % plan.txn_ids,
                target: target.clone(),
                total: plan.txns,
                timeout_ms: plan.txn_timeout_ms,
                think_ms: plan.think_ms,
            };
            self.spawn_worker("transactor", transactor.run());
        }
        Ok(Some(target))
    }

    /// Spawns a client that must finish before the run ends.
    fn spawn_worker(&self, name: &str, client: impl Future<Output = ()> + Send + 'static) {
        self.working.fetch_add(1, Ordering::Relaxed);
        let working = self.working.clone();
        let task = Box::pin(async move {
            client.await;
            working.fetch_sub(1, Ordering::Relaxed);
        });
        let runtime = self.world().env(self.clients).runtime;
        drop(runtime.spawn(name, task));
    }

    fn start_clients(&self, targets: &[Target]) {
        let plan = &self.cluster.plan;
        let client = self.client(self.clients);
        let runtime = client.env.runtime.clone();
        for _ in 0..plan.producers {
            let producer = Producer {
                client: client.clone(),
                targets: targets.to_vec(),
                total: plan.batches,
                serial_retries: self.world().chance(50),
                think_ms: plan.think_ms,
            };
            self.spawn_worker("producer", producer.run());
        }
        for number in 0..plan.readers {
            let reader = Reader {
                client: client.clone(),
                targets: targets.to_vec(),
                isolation: i8::from(number % 2 == 1),
            };
            drop(runtime.spawn("reader", Box::pin(reader.run())));
        }
        for _ in 0..plan.churn {
            let churn = admin::churn(client.clone(), plan.auto_partitions);
            drop(runtime.spawn("admin", Box::pin(churn)));
        }
        self.start_groups(targets);
        for _ in 0..plan.id_clients {
            drop(runtime.spawn("ids", Box::pin(admin::request_producer_ids(client.clone()))));
        }
    }

    fn start_groups(&self, targets: &[Target]) {
        let plan = &self.cluster.plan;
        let client = self.client(self.clients);
        let runtime = client.env.runtime.clone();
        let Some(target) = targets.first() else {
            return;
        };
        for number in 0..plan.committers {
            let (client, ledger) = (client.clone(), self.cluster.ledger.clone());
            let task = groups::committer(client, ledger, groups::simple(number), target.clone());
            drop(runtime.spawn("committer", Box::pin(task)));
        }
        let context = |group: &str, number| MemberContext {
            client: client.clone(),
            ledger: self.cluster.ledger.clone(),
            group: group.to_owned(),
            target: target.clone(),
            number,
        };
        for number in 0..plan.members {
            let member = groups::member(context(groups::SHARED_GROUP, number));
            drop(runtime.spawn("member", Box::pin(member)));
        }
        for number in 0..plan.consumers {
            let member = consumers::member(context(consumers::GROUP, number), plan.uses_streams);
            drop(runtime.spawn("consumer", Box::pin(member)));
        }
    }

    /// Checks that every group member makes progress once faults have ended.
    async fn await_stable_groups(&self) -> Result<(), String> {
        let before = self.cluster.ledger.heartbeats();
        for _ in 0..400 {
            let now = self.cluster.ledger.heartbeats();
            let moved = |number: &u32| now.get(number) > before.get(number);
            let plan = &self.cluster.plan;
            let shared = plan.topics.first().filter(|_| plan.consumers > 0);
            if (0..plan.members).all(|number| moved(&number))
                && shared.is_none_or(|it| self.cluster.ledger.is_fully_assigned(*it))
            {
                return Ok(());
            }
            if self.cluster.history.failed() {
                return Ok(());
            }
            self.sleep(100).await;
        }
        Err("a member of a group gets nowhere without any fault".to_owned())
    }

    async fn perform(&self, instance: Instance, perform: Action) -> Result<Instance, String> {
        match perform {
            Action::Work(ms) => {
                self.sleep(ms).await;
                Ok(instance)
            }
            Action::Kill { steps, after_step } => {
                self.kill_at(&instance, steps, after_step).await;
                self.start().await
            }
            Action::PowerCut { steps, after_step } => {
                self.kill_at(&instance, steps, after_step).await;
                self.cluster.power_cut(&self.env).await;
                self.start().await
            }
            Action::TakeOver {
                steps,
                overlaps,
                hold_ms,
                linger_ms,
            } => {
                self.take_over(instance, steps, overlaps, hold_ms, linger_ms)
                    .await
            }
            Action::Stop { steps, cut } => {
                self.stop(&instance, steps).await;
                if cut {
                    self.cluster.power_cut(&self.env).await;
                }
                self.start().await
            }
        }
    }

    /// Waits until a trap fires, or for `ms` at most.
    async fn await_trap(&self, trap: tokio::sync::oneshot::Receiver<()>, ms: u64) {
        tokio::select! {
            biased;
            _ = trap => {}
            () = self.env.clock.sleep(Duration::from_millis(ms)) => {}
        }
    }

    async fn kill_at(&self, instance: &Instance, steps: u64, after_step: bool) {
        let trap = if after_step {
            Trap::KillAfter
        } else {
            Trap::KillBefore
        };
        let trap = instance.disk.arm(steps, trap);
        self.await_trap(trap, 1_500).await;
        self.cluster.net.route(None, None);
        self.cluster.kill(instance.number);
    }

    async fn take_over(
        &self,
        instance: Instance,
        steps: u64,
        overlaps: bool,
        hold_ms: u64,
        linger_ms: u64,
    ) -> Result<Instance, String> {
        let mut victim = None;
        if overlaps {
            let area = ["broker-0", "controller", "shard-0"];
            let area = area.get(usize::try_from(steps % 3).unwrap_or(0));
            victim = area.map(|area| (&instance.disk, *area));
        } else {
            self.await_trap(instance.disk.arm(steps, Trap::Pause), 500)
                .await;
        }
        let rates = self.cluster.plan.disk;
        let second = self.start_instance(Role::Standalone, rates, victim).await?;
        instance.disk.disarm();
        if !overlaps {
            self.world().pause(instance.node);
        }
        self.cluster
            .net
            .route(Some(second.server()), Some(instance.server()));
        self.sleep(hold_ms).await;
        self.world().resume(instance.node);
        self.sleep(linger_ms).await;
        self.cluster.net.route(Some(second.server()), None);
        self.cluster.kill(instance.number);
        Ok(second)
    }

    /// A clean shutdown: drains requests, then stops. A nonzero `steps` kills it at that step.
    async fn stop(&self, instance: &Instance, steps: u64) {
        self.cluster.net.route(None, None);
        instance.stop.cancel();
        instance.running.broker.begin_stop();
        self.sleep(400).await;
        let running = instance.running.clone();
        let stopping = instance
            .env
            .runtime
            .spawn("stop", Box::pin(async move { running.stop().await }));
        if steps > 0 {
            drop(instance.disk.arm(steps, Trap::KillBefore));
        }
        tokio::select! {
            biased;
            () = stopping => {}
            () = self.env.clock.sleep(Duration::from_secs(20)) => {
                self.world().note("the stop takes too long");
            }
        }
        self.cluster.kill(instance.number);
    }

    /// Ends all faults and waits until every producer is done.
    async fn quiesce(&self, mut instance: Instance) -> Result<Instance, String> {
        self.world().note("calm");
        self.cluster.net.stop_faults();
        instance.disk.stop_faults();
        let mut restarts = 0;
        let mut progress = self.cluster.history.progress();
        let began = self.env.clock.monotonic();
        let mut since = began;
        while self.working.load(Ordering::Relaxed) > 0 {
            self.sleep(20).await;
            if self.cluster.history.failed() {
                break;
            }
            let now = self.env.clock.monotonic();
            let present = self.cluster.history.progress();
            if present != progress {
                (progress, since) = (present, now);
            }
            let stuck = now.saturating_sub(since) > STALL_TIMEOUT;
            let long = now.saturating_sub(began) > 10 * STALL_TIMEOUT;
            if !self.cluster.history.durable() && (stuck || long) {
                // Without fsync, a power cut may lose acknowledged batches. Their producer may then
                // get OUT_OF_ORDER_SEQUENCE_NUMBER (45) for ever, which is allowed.
                break;
            }
            if stuck {
                if restarts == 2 {
                    return Err("producers get nowhere without any fault".to_owned());
                }
                restarts += 1;
                since = now;
                self.world().note("an operator restarts the broker");
                self.cluster.net.route(None, None);
                self.cluster.kill(instance.number);
                instance = self.start().await?;
                instance.disk.stop_faults();
            }
        }
        self.await_stable_groups().await?;
        self.world().kill(self.clients);
        Ok(instance)
    }

    /// Starts once more, and compares the log with the history.
    async fn verify(&self, transactions: Option<Target>) -> Result<(), String> {
        self.world().note("verify");
        if self.cluster.plan.last_cut {
            self.cluster.power_cut(&self.env).await;
        }
        let booting = self
            .cluster
            .begin_boot(Role::Standalone, DiskRates::default());
        booting.disk.stop_faults();
        let instance = self.cluster.booted(booting).await;
        let instance = instance.map_err(|why| format!("the last start failed: {why:?}"))?;
        if self.cluster.plan.trio.is_some() {
            // The other brokers' sessions time out, and this one takes everything over.
            self.sleep(5_000).await;
        }
        self.cluster.net.route(Some(instance.server()), None);
        let node = self.world().node("verifier");
        check::check(&self.client(node)).await?;
        if let Some(target) = transactions {
            let (client, ledger) = (self.client(node), &self.cluster.txns);
            txns::check(&client, ledger, &target, self.cluster.plan.txn_ids).await?;
        }
        if let Some(group) = self.share_group(node) {
            Box::pin(group.check()).await?;
        }
        groups::check(&self.client(node), &self.cluster.ledger).await
    }
}
