//! Two brokers on one volume. The simulation acts as the controller: it writes the assignment of
//! partitions, transaction slots and group slots, and changes it at any moment. A broker takes over
//! its areas at startup. It learns of a lost area from its heartbeat, or when it is fenced on the
//! volume.

use std::collections::BTreeMap;
use std::sync::Arc;

use coordinator::machine::group::GroupError;
use coordinator::machine::txn::TxnError;
use coordinator::service::groups::Route;

use crate::sim::groups::consumers;
use coordinator::slot_hash::fnv1a32;
use coordinator::volume::format::{self, AssignmentFile, BrokerEntry, Format, SlotEntry};
use coordinator::volume::layout::StateFile;
use store_adapter::ids::{BrokerId, ShardId};
use store_adapter::volume::Volume;
use store_adapter::volume::owned::{Area, OwnedFiles};

use super::super::clients::Target;
use super::super::disk::Trap;
use super::super::groups;
use super::super::instance::{Instance, Role};
use super::super::net::Resource;
use super::super::plan::PairAction;
use super::super::txns;
use super::{Director, STALL_TIMEOUT};

/// The ID of the simulated controller, which is neither of the two brokers.
const CONTROLLER: BrokerId = BrokerId(2);
/// Maximum polls, 100 ms apart, until all transactions are complete.
const TRIES: u32 = 1_200;

/// The two brokers; `None` for one that is down.
struct Pair {
    up: [Option<Instance>; 2],
    target: Target,
    /// The shard of each partition.
    shards: Vec<ShardId>,
}

/// An area that clients use and the assignment can move.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum MovableArea {
    /// A shard, with the partition that is in it.
    Shard(u32),
    TxnSlot(u32),
    GroupSlot(u32),
}

fn member(broker: usize) -> BrokerId {
    BrokerId(i32::try_from(broker).unwrap_or(0))
}

fn slot(file: &mut AssignmentFile, area: MovableArea) -> Option<&mut SlotEntry> {
    let (slots, number) = match area {
        MovableArea::Shard(number) => (&mut file.shards, number),
        MovableArea::TxnSlot(number) => (&mut file.txn_slots, number),
        MovableArea::GroupSlot(number) => (&mut file.group_slots, number),
    };
    slots.get_mut(usize::try_from(number).ok()?)
}

/// Adds broker 1 to the assignment. The initial standalone broker has listed broker 0.
fn list_both(file: &mut AssignmentFile) {
    let known = file.brokers.first().cloned();
    if let ([_], Some(known)) = (&file.brokers[..], known) {
        file.brokers.push(BrokerEntry {
            id: member(1),
            ..known
        });
    }
}

impl Director {
    pub(super) async fn direct_pair(&self) -> Result<(), String> {
        // A standalone broker creates the volume and the topic, and is then killed.
        let lone = self.first_start().await?;
        let transactions = self.start_transactions().await?;
        let target = transactions.clone().ok_or("no transactions")?;
        self.start_groups(std::slice::from_ref(&target));
        let view = lone.running.node.view();
        let shards = view
            .topics
            .by_id(target.id)
            .map(|topic| topic.shards.clone());
        self.sleep(self.world().below(300)).await;
        self.cluster.net.route(None, None);
        self.cluster.kill(lone.number);
        let mut pair = Pair {
            up: [None, None],
            target,
            shards: shards.unwrap_or_default(),
        };
        self.assign(&pair, |world, _| Some(world.index(2))).await?;
        self.start_member(&mut pair, 0).await?;
        self.start_member(&mut pair, 1).await?;
        for action in self.cluster.plan.pair.clone() {
            if self.cluster.history.failed() {
                return Ok(());
            }
            self.world().note(&format!("act {action:?}"));
            self.cluster.run_late();
            self.perform_pair(&mut pair, action).await?;
        }
        self.quiesce_pair(&mut pair).await?;
        if self.cluster.history.failed() {
            return Ok(());
        }
        self.stop_member(&mut pair, 0);
        self.stop_member(&mut pair, 1);
        self.cluster.net.route(None, None);
        self.verify(transactions).await
    }

    fn movable_areas(&self, target: &Target) -> Vec<MovableArea> {
        let shards = (0..target.partitions.unsigned_abs()).map(MovableArea::Shard);
        let slot = |name: String| fnv1a32(name.as_bytes()) % 50;
        let mut areas: Vec<MovableArea> = shards.collect();
        areas.extend(self.ids().map(slot).map(MovableArea::TxnSlot));
        areas.extend(self.groups().map(slot).map(MovableArea::GroupSlot));
        areas.sort_unstable();
        areas.dedup();
        areas
    }

    /// Writes the next assignment, as a controller does. `choose` maps an area's current broker to
    /// its new one, or to `None` to keep it. Returns which brokers gained an area.
    async fn assign(
        &self,
        pair: &Pair,
        choose: impl Fn(&super::World, usize) -> Option<usize>,
    ) -> Result<[bool; 2], String> {
        let volume: Arc<dyn Volume> = Arc::new(self.cluster.volume.clone());
        let path = StateFile::Assignment.path();
        let bytes = volume.read(&path, AssignmentFile::LEN_MAX).await;
        let bytes = bytes.map_err(|error| format!("the assignment: {error}"))?;
        let file: Result<AssignmentFile, _> = format::decode(&bytes);
        let mut file = file.map_err(|error| format!("the assignment: {error}"))?;
        list_both(&mut file);
        let mut got = [false, false];
        for area in self.movable_areas(&pair.target) {
            let Some(entry) = slot(&mut file, area) else {
                return Err(format!("{area:?} is not assigned"));
            };
            let has = usize::from(entry.broker == member(1));
            let gets = choose(self.world(), has).unwrap_or(has);
            if gets == has {
                continue;
            }
            entry.broker = member(gets);
            entry.epoch += 1;
            if let Some(one) = got.get_mut(gets) {
                *one = true;
            }
            self.world().note(&format!("{area:?} goes to {gets}"));
            self.move_resources(&mut file, pair, area);
        }
        let owned = OwnedFiles::new(volume, self.env.random.clone());
        let claim = owned.claim_next(Area::Controller, CONTROLLER, None).await;
        let claim = claim.map_err(|error| format!("the controller's claim: {error}"))?;
        file.controller_epoch = claim.epoch().instance;
        file.controller = CONTROLLER;
        file.assignment_version += 1;
        let bytes = format::encode(&file).map_err(|error| error.to_string())?;
        let written = claim.replace(&path, bytes).await;
        written.map_err(|error| format!("the assignment: {error}"))?;
        Ok(got)
    }

    /// Moves a shard's partitions with it, and marks the area's resources as having no owner yet.
    fn move_resources(&self, file: &mut AssignmentFile, pair: &Pair, area: MovableArea) {
        let net = &self.cluster.net;
        let owner = slot(file, area).map(|entry| entry.broker);
        match (area, owner) {
            (MovableArea::Shard(shard), Some(owner)) => {
                let numbered = (0_i32..).zip(&pair.shards);
                for (partition, _) in numbered.filter(|(_, of)| of.0 == shard) {
                    let number = partition.unsigned_abs();
                    let mut entries = file.partitions.iter_mut();
                    let entry =
                        entries.find(|p| p.topic == pair.target.name && p.partition == number);
                    if let Some(entry) = entry {
                        entry.broker = owner;
                        entry.epoch += 1;
                    }
                    net.set_owner(Resource::Partition((pair.target.id, partition)), None);
                }
            }
            (MovableArea::GroupSlot(slot), _) => {
                for group in self.groups().filter(|group| is_in_slot(group, slot)) {
                    net.set_owner(Resource::Group(group), None);
                }
            }
            (MovableArea::TxnSlot(slot), _) => {
                for id in self.ids().filter(|id| is_in_slot(id, slot)) {
                    net.set_owner(Resource::Txn(id), None);
                }
            }
            (MovableArea::Shard(_), None) => {}
        }
    }

    /// The transactional ids.
    pub(super) fn ids(&self) -> impl Iterator<Item = String> + use<> {
        (0..self.cluster.plan.txn_ids).map(txns::name)
    }

    /// The groups: one of each transactional id, and those of other clients.
    pub(super) fn groups(&self) -> impl Iterator<Item = String> + use<> {
        let committed = (0..self.cluster.plan.committers).map(groups::simple);
        let shared = (self.cluster.plan.members > 0).then(|| groups::SHARED_GROUP.to_owned());
        let consumers = (self.cluster.plan.consumers > 0).then(|| consumers::GROUP.to_owned());
        self.ids().chain(committed).chain(shared).chain(consumers)
    }

    /// Starts a broker with its assigned areas.
    async fn start_member(&self, pair: &mut Pair, broker: usize) -> Result<(), String> {
        let role = Role::Member(member(broker));
        let up = self
            .start_instance(role, self.cluster.plan.disk, None)
            .await?;
        self.record_ownership(pair, &up);
        if let Some(entry) = pair.up.get_mut(broker) {
            *entry = Some(up);
        }
        self.reroute(pair);
        Ok(())
    }

    /// Records this instance as the owner of the resources that it has loaded.
    fn record_ownership(&self, pair: &Pair, up: &Instance) {
        let (net, broker) = (&self.cluster.net, &up.running.broker);
        for partition in 0..pair.target.partitions {
            let hosted = broker.topic_by_id(pair.target.id);
            let led = hosted.and_then(|topic| topic.partition(partition));
            if let Some(Ok(_)) = led {
                net.set_owner(
                    Resource::Partition((pair.target.id, partition)),
                    Some(up.number),
                );
            }
        }
        for group in self.groups() {
            let here = matches!(broker.groups().route(&group), Route::Here { .. });
            if here && broker.groups().admit(&group) != Err(GroupError::NotCoordinator) {
                net.set_owner(Resource::Group(group), Some(up.number));
            }
        }
        for id in self.ids() {
            if broker.txns().describe(&id) != Err(TxnError::NotCoordinator) {
                net.set_owner(Resource::Txn(id), Some(up.number));
            }
        }
    }

    fn reroute(&self, pair: &Pair) {
        let members = pair.up.iter().flatten().map(Instance::server);
        self.cluster.net.route_members(members.collect());
    }

    /// Kills a broker, if it is up.
    fn stop_member(&self, pair: &mut Pair, broker: usize) {
        let up = pair.up.get_mut(broker).and_then(Option::take);
        self.reroute(pair);
        if let Some(up) = up {
            self.cluster.kill(up.number);
        }
    }

    /// Kills a broker at a step, or after a timeout.
    async fn kill_member(&self, pair: &mut Pair, broker: usize, steps: u64, trap: Trap) {
        if let Some(Some(up)) = pair.up.get(broker) {
            let trap = up.disk.arm(steps, trap);
            self.await_trap(trap, 1_500).await;
        }
        self.stop_member(pair, broker);
    }

    async fn perform_pair(&self, pair: &mut Pair, action: PairAction) -> Result<(), String> {
        match action {
            PairAction::Work(ms) => self.sleep(ms).await,
            PairAction::Move { after_ms, steps } => {
                let got = self.assign(pair, move_some).await?;
                self.sleep(after_ms).await;
                for (broker, _) in (0..).zip(got).filter(|(_, got)| *got) {
                    self.kill_member(pair, broker, steps, Trap::KillAfter).await;
                    self.start_member(pair, broker).await?;
                }
            }
            PairAction::Kill {
                broker,
                steps,
                after_step,
                moving,
            } => {
                let trap = if after_step {
                    Trap::KillAfter
                } else {
                    Trap::KillBefore
                };
                self.kill_member(pair, broker, steps, trap).await;
                if moving {
                    // The other broker takes over its new areas at its next startup.
                    self.assign(pair, move_some).await?;
                    self.sleep(self.world().below(1_500)).await;
                }
                self.start_member(pair, broker).await?;
            }
            PairAction::PowerCut { broker, steps } => {
                self.kill_member(pair, broker, steps, Trap::KillAfter).await;
                self.sleep(self.world().below(100)).await;
                self.stop_member(pair, 1 - broker);
                self.cluster.power_cut(&self.env).await;
                self.start_member(pair, 0).await?;
                self.start_member(pair, 1).await?;
            }
            PairAction::Pause {
                broker,
                steps,
                hold_ms,
                linger_ms,
            } => {
                self.pause_member(pair, broker, steps, hold_ms, linger_ms)
                    .await?;
            }
        }
        Ok(())
    }

    /// Pauses a broker at a step, moves all its areas to the other, and resumes it unaware.
    async fn pause_member(
        &self,
        pair: &mut Pair,
        broker: usize,
        steps: u64,
        hold_ms: u64,
        linger_ms: u64,
    ) -> Result<(), String> {
        let other = 1 - broker;
        let Some(Some(up)) = pair.up.get(broker) else {
            return Ok(());
        };
        let (disk, node) = (up.disk.clone(), up.node);
        self.await_trap(disk.arm(steps, Trap::Pause), 500).await;
        disk.disarm();
        self.world().pause(node);
        self.assign(pair, |_, _| Some(other)).await?;
        self.stop_member(pair, other);
        self.start_member(pair, other).await?;
        self.sleep(hold_ms).await;
        self.world().resume(node);
        self.sleep(linger_ms).await;
        Ok(())
    }

    /// Ends all faults, and waits until all clients are done and all transactions are complete.
    async fn quiesce_pair(&self, pair: &mut Pair) -> Result<(), String> {
        self.world().note("calm");
        self.cluster.net.stop_faults();
        // A directory listing of a marker queue may be a minute old.
        let timeout = if self.cluster.plan.stale { 7 } else { 2 } * STALL_TIMEOUT;
        let mut restarts = 0;
        self.restart(pair).await?;
        let mut progress = self.cluster.history.progress();
        let mut since = self.env.clock.monotonic();
        while self.working.load(std::sync::atomic::Ordering::Relaxed) > 0 {
            self.sleep(20).await;
            if self.cluster.history.failed() {
                return Ok(());
            }
            let (now, present) = (self.env.clock.monotonic(), self.cluster.history.progress());
            if present != progress {
                (progress, since) = (present, now);
            }
            if now.saturating_sub(since) > timeout {
                if restarts == 2 {
                    return Err("transactors get nowhere without any fault".to_owned());
                }
                (restarts, since) = (restarts + 1, now);
                self.world().note("an operator restarts the brokers");
                self.restart(pair).await?;
            }
        }
        self.await_txns_complete(&pair.up, &pair.target).await?;
        self.await_stable_groups().await?;
        self.world().kill(self.clients);
        Ok(())
    }

    async fn restart(&self, pair: &mut Pair) -> Result<(), String> {
        for broker in [0, 1] {
            self.stop_member(pair, broker);
            self.start_member(pair, broker).await?;
            if let Some(Some(up)) = pair.up.get(broker) {
                up.disk.stop_faults();
            }
        }
        Ok(())
    }

    /// Waits until the brokers have completed every transaction without outside help.
    pub(super) async fn await_txns_complete(
        &self,
        up: &[Option<Instance>],
        target: &Target,
    ) -> Result<(), String> {
        let mut open = BTreeMap::new();
        for _ in 0..TRIES {
            open.clear();
            for (number, up) in (0..).zip(up) {
                let Some(up) = up else { continue };
                open.insert(number, undecided(up, target));
            }
            if open.values().all(Vec::is_empty) || self.cluster.history.failed() {
                return Ok(());
            }
            self.sleep(100).await;
        }
        Err(format!("the brokers never decide {open:?}"))
    }
}

fn is_in_slot(name: &str, slot: u32) -> bool {
    fnv1a32(name.as_bytes()) % 50 == slot
}

/// Moves an area to the other broker with a probability of 40%.
fn move_some(world: &super::World, has: usize) -> Option<usize> {
    world.chance(40).then_some(1 - has)
}

/// Describes the broker's incomplete transactions, and the partitions with an open one.
fn undecided(up: &Instance, target: &Target) -> Vec<String> {
    let (broker, mut open) = (&up.running.broker, Vec::new());
    let txns = broker.txns();
    open.extend(
        txns.prepared_ids()
            .iter()
            .map(|id| format!("{id} is decided")),
    );
    open.extend(
        txns.ids_with_pending_markers()
            .iter()
            .map(|id| format!("{id} is owed")),
    );
    for partition in 0..target.partitions {
        let hosted = broker.topic_by_id(target.id);
        if let Some(Ok(led)) = hosted.and_then(|topic| topic.partition(partition)) {
            let visible = led.visible();
            if visible.last_stable < visible.high_watermark {
                open.push(format!("partition {partition}: {visible:?}"));
            }
        }
    }
    open
}
