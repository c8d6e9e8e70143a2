//! Three brokers on one volume, as in production: they elect their controller, watch each other's
//! heartbeats, and take areas over without a restart. A [`Script`] lists the failures.

mod outages;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use coordinator::service::cluster::Assignment;
use futures_util::future::{join_all, select_all};
use parking_lot::Mutex;
use store_adapter::ids::BrokerId;
use tokio::sync::oneshot;

use super::super::clients::Target;
use super::super::disk::Trap;
use super::super::instance::{Instance, Role};
use super::super::net::Resource;
use super::super::script::{Move, Script, Selector};
use super::{Director, STALL_TIMEOUT};

/// The broker that was seen as the owner of an area under an epoch.
type Owners = Arc<Mutex<BTreeMap<(String, u64), BrokerId>>>;

#[derive(Default)]
struct Trio {
    up: [Option<Instance>; 3],
    paused: VecDeque<usize>,
    /// The broker that the last move was about.
    last: usize,
    traps: Vec<(usize, Trap, oneshot::Receiver<()>)>,
    owners: Owners,
    areas: BTreeMap<Resource, String>,
}

impl Trio {
    fn running(&self) -> impl Iterator<Item = (usize, &Instance)> {
        let up = self.up.iter().enumerate();
        up.filter_map(|(n, up)| Some((n, up.as_ref().filter(|_| !self.paused.contains(&n))?)))
    }

    fn matching(&self, selector: Selector) -> Vec<(usize, &Instance)> {
        let matches = |(n, up): &(usize, &Instance)| match selector {
            Selector::Any => true,
            Selector::Controller => up.running.node.is_controller(),
            Selector::Follower => !up.running.node.is_controller(),
            Selector::Same => *n == self.last,
            Selector::Other => *n != self.last,
        };
        self.running().filter(matches).collect()
    }
}

/// Every area of an assignment, with its epoch and owner.
fn owners(assignment: &Assignment) -> Vec<(String, u64, BrokerId)> {
    let mut all = vec![(
        "controller".into(),
        assignment.controller_epoch,
        assignment.controller,
    )];
    for (kind, areas) in [
        ("shard", &assignment.shards),
        ("txn-slot", &assignment.txn_slots),
        ("group-slot", &assignment.group_slots),
    ] {
        let areas = areas.iter().enumerate();
        all.extend(areas.map(|(n, it)| (format!("{kind}-{n}"), it.epoch.into(), it.broker)));
    }
    all
}

impl Director {
    pub(super) async fn direct_trio(&self, script: &Script) -> Result<(), String> {
        let mut trio = Trio::default();
        if !script.start_together {
            self.start_peers(&mut trio, 1).await?;
        }
        self.start_peers(&mut trio, 3).await?;
        // Wait until the controller has balanced the areas.
        self.sleep(6_500).await;
        let targets = self.create_main_topics().await?;
        self.start_clients(&targets);
        let target = self.start_transactions().await?.ok_or("no transactions")?;
        self.start_share_group();
        trio.areas = self.areas(&trio, &target).ok_or("the topic is unknown")?;
        self.route_peers(&trio);
        if script.reassigns {
            self.start_reassignments();
        }
        for step in &script.moves {
            if self.cluster.history.failed() {
                return Ok(());
            }
            self.world().note(&format!("move {step:?}"));
            self.cluster.run_late();
            if !self.perform_move(&mut trio, *step).await? && script.is_exact {
                return Err(format!("{step:?} did not happen"));
            }
            self.remove_dead(&mut trio);
        }
        self.quiesce_trio(&mut trio, &target).await?;
        if self.cluster.history.failed() {
            return Ok(());
        }
        self.cluster.net.route(None, None);
        trio.running()
            .for_each(|(_, up)| self.cluster.kill(up.number));
        self.verify(Some(target)).await
    }

    /// The area of each resource, from a broker that knows the topic.
    fn areas(&self, trio: &Trio, target: &Target) -> Option<BTreeMap<Resource, String>> {
        let mut views = trio.running().map(|(_, up)| up.running.node.view());
        let view = views.find(|view| view.topics.by_id(target.id).is_some())?;
        let mut areas = BTreeMap::new();
        for (partition, shard) in (0..).zip(&view.topics.by_id(target.id)?.shards) {
            areas.insert(
                Resource::Partition((target.id, partition)),
                format!("shard-{}", shard.0),
            );
        }
        for id in self.ids() {
            let (slot, _) = view.assignment.txn_slot(&id)?;
            areas.insert(Resource::Txn(id), format!("txn-slot-{slot}"));
        }
        for group in self.groups() {
            let (slot, _) = view.assignment.group_slot(&group)?;
            areas.insert(Resource::Group(group), format!("group-slot-{slot}"));
        }
        Some(areas)
    }

    /// Concurrently starts those of the first `count` brokers that are down.
    async fn start_peers(&self, trio: &mut Trio, count: usize) -> Result<(), String> {
        // A controller must load all its files without an error, which a faulty disk may never
        // allow.
        let disks: Vec<_> = trio.running().map(|(_, up)| up.disk.clone()).collect();
        let stop_faults = async {
            self.sleep(10_000).await;
            for disk in &disks {
                disk.stop_faults();
            }
            std::future::pending().await
        };
        let entries = (0..).zip(&mut trio.up).take(count);
        let start = async |(id, entry): (i32, &mut Option<Instance>)| {
            if entry.is_none() {
                let role = Role::Peer(BrokerId(id));
                let up = self
                    .start_instance(role, self.cluster.plan.disk, None)
                    .await?;
                self.watch_owners(&up, trio.owners.clone());
                *entry = Some(up);
            }
            Ok(())
        };
        let started = tokio::select! {
            biased;
            started = join_all(entries.map(start)) => started.into_iter().collect(),
            never = stop_faults => never,
        };
        self.route_peers(trio);
        started
    }

    /// Checks that all brokers see the same owner for each epoch of an area.
    fn watch_owners(&self, up: &Instance, seen: Owners) {
        let (mut view, cluster) = (up.running.node.watch_view(), self.cluster.clone());
        let (own, mut held) = (up.running.node.broker(), BTreeMap::new());
        let task = async move {
            loop {
                let assignment = view.borrow_and_update().assignment.clone();
                for (area, epoch, owner) in owners(&assignment) {
                    let before = held.insert(area.clone(), (owner, epoch));
                    if owner == own && before.is_some_and(|it| it.0 == own && it.1 < epoch) {
                        cluster
                            .world
                            .note(&format!("{area} is back under a later epoch"));
                    }
                    if *seen.lock().entry((area.clone(), epoch)).or_insert(owner) != owner {
                        let what = format!("epoch {epoch} of {area} has two owners");
                        cluster.history.violation(&what);
                    }
                }
                cluster.net.follow_moves(&view.borrow().topics);
                if view.changed().await.is_err() {
                    return;
                }
            }
        };
        drop(up.env.runtime.spawn("owners", Box::pin(task)));
    }

    fn route_peers(&self, trio: &Trio) {
        let members = trio.up.iter().flatten().map(Instance::server);
        self.cluster.net.route_members(members.collect());
        self.cluster.net.follow_claims(trio.areas.clone());
    }

    /// Forgets the processes that have ended.
    fn remove_dead(&self, trio: &mut Trio) {
        for entry in &mut trio.up {
            if let Some(up) = entry.take_if(|up| !self.world().is_alive(up.node)) {
                self.cluster.kill(up.number);
            }
        }
        trio.paused.retain(|n| trio.up[*n].is_some());
        self.route_peers(trio);
    }

    /// Returns whether there was a broker to make the move on.
    async fn perform_move(&self, trio: &mut Trio, step: Move) -> Result<bool, String> {
        match step {
            Move::Work(ms) => self.sleep(ms).await,
            Move::Arm(selector, pattern, trap) => {
                let armed = trio.matching(selector).into_iter();
                trio.traps = armed
                    .map(|(n, up)| (n, trap, up.disk.arm_at(pattern, trap)))
                    .collect();
            }
            Move::AwaitTrap => return Ok(self.await_first_trap(trio).await),
            Move::Pause(selector)
            | Move::Drain(selector)
            | Move::FailAssignmentReads(selector, _) => {
                let matching = trio.matching(selector);
                let Some(&(n, up)) = matching.get(self.world().index(matching.len())) else {
                    return Ok(false);
                };
                match step {
                    Move::FailAssignmentReads(_, unreadable) => {
                        up.disk.set_assignment_unreadable(unreadable);
                    }
                    Move::Drain(_) => self.drain(up).await,
                    _ => {
                        self.world().pause(up.node);
                        trio.paused.push_back(n);
                    }
                }
                trio.last = n;
            }
            Move::Resume => {
                let first = trio.paused.pop_front().and_then(|n| trio.up[n].as_ref());
                return Ok(first.map(|up| self.world().resume(up.node)).is_some());
            }
            Move::Heal => {
                trio.paused.clear();
                for (_, up) in trio.running() {
                    up.disk.set_assignment_unreadable(false);
                    self.world().resume(up.node);
                }
                self.start_peers(trio, 3).await?;
            }
            Move::CutStore(count, cut) => self.cut_store(trio, count, cut).await?,
            Move::PowerCut => self.cluster.power_cut(&self.env).await,
        }
        Ok(true)
    }

    async fn await_first_trap(&self, trio: &mut Trio) -> bool {
        let mut traps = std::mem::take(&mut trio.traps);
        if traps.is_empty() {
            return false;
        }
        let first = tokio::select! {
            biased;
            (_, first, _) = select_all(traps.iter_mut().map(|trap| &mut trap.2)) => Some(first),
            () = self.env.clock.sleep(Duration::from_secs(8)) => None,
        };
        for (index, (n, trap, mut fired)) in traps.into_iter().enumerate() {
            if first == Some(index) {
                trio.last = n;
            }
            if trap == Trap::Pause && (first == Some(index) || fired.try_recv().is_ok()) {
                trio.paused.push_back(n);
            }
            trio.up[n].iter().for_each(|up| up.disk.disarm());
        }
        first.is_some()
    }

    async fn drain(&self, up: &Instance) {
        let (running, stop) = (up.running.clone(), up.stop.clone());
        let task = async move {
            running.hand_over(Duration::from_secs(5)).await;
            stop.cancel();
            running.broker.begin_stop();
            running.stop().await;
        };
        tokio::select! {
            biased;
            () = up.env.runtime.spawn("stop", Box::pin(task)) => {}
            () = self.env.clock.sleep(Duration::from_secs(20)) => {}
        }
        self.cluster.kill(up.number);
    }

    /// Ends all faults. Everything must then finish without an operator.
    async fn quiesce_trio(&self, trio: &mut Trio, target: &Target) -> Result<(), String> {
        self.world().note("calm");
        self.cluster.net.stop_faults();
        self.perform_move(trio, Move::Heal).await?;
        trio.running().for_each(|(_, up)| up.disk.stop_faults());
        // A listing of a queue may be a minute old.
        let timeout = if self.cluster.plan.stale { 7 } else { 2 } * STALL_TIMEOUT;
        let (mut progress, mut since) = (0, self.env.clock.monotonic());
        while self.working.load(Ordering::Relaxed) > 0 && !self.cluster.history.failed() {
            self.sleep(20).await;
            let (now, present) = (self.env.clock.monotonic(), self.cluster.history.progress());
            if present != progress {
                (progress, since) = (present, now);
            }
            if now.saturating_sub(since) > timeout {
                return Err("clients get nowhere without any fault".to_owned());
            }
        }
        self.await_txns_complete(&trio.up, target).await?;
        self.await_stable_groups().await?;
        self.world().kill(self.clients);
        self.sleep(3_000).await;
        self.await_moves(&trio.up).await?;
        let has_racks = self
            .cluster
            .plan
            .trio
            .as_ref()
            .is_some_and(|it| it.has_racks);
        for (n, up) in trio.running() {
            let racks = &up.running.node.view().assignment.racks;
            if (0..3).any(|id| racks.locality_of(BrokerId(id)).is_some() != has_racks) {
                return Err(format!("broker {n} has the racks {racks:?}"));
            }
        }
        match trio.matching(Selector::Controller).len() {
            1 => Ok(()),
            count => Err(format!("{count} controllers remain")),
        }
    }
}
