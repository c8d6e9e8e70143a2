//! Faults of the volume, and the points at which a process is killed or paused.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::Mutex;
use store_adapter::runtime::{BoxFuture, Env};
use store_adapter::testing::{NodeId, World};
use store_adapter::volume::memory::{Step, StepFault, StepHook, StepOp, StepOutcome, StepResult};
use tokio::sync::oneshot;

use super::history::History;

/// Fault rates of a disk. A *step* is one file operation.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct DiskRates {
    /// Syncs that take 200 ms, in percent.
    pub(crate) slow_sync: u64,
    /// Syncs that fail, per thousand.
    pub(crate) fail_sync: u64,
    /// Writes that fail, possibly after a partial write, per thousand.
    pub(crate) fail_write: u64,
    /// Other steps that fail, whether or not they took effect, per thousand.
    pub(crate) fail_other: u64,
    /// Renames and removals that return an error but take effect later, per thousand.
    pub(crate) late: u64,
    /// Maximum latency of an ordinary step, in microseconds.
    pub(crate) latency_us: u64,
}

/// How many times a claim waits `CLAIM_WAIT` for its victim, at most.
const CLAIM_WAITS: u32 = 600;
const CLAIM_WAIT: Duration = Duration::from_micros(500);

/// A kill or pause that fires at a chosen step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Trap {
    /// The process is killed before the step.
    KillBefore,
    /// The process is killed after the step.
    KillAfter,
    /// The process is paused before the step.
    Pause,
}

/// A kind of step on files whose path contains some text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StepPattern {
    op: StepOp,
    path: &'static str,
    /// How many matching steps to skip first.
    skip: u64,
}

impl StepPattern {
    /// A rename is matched by its target path.
    pub(crate) const fn at(op: StepOp, path: &'static str) -> Self {
        Self { op, path, skip: 0 }
    }

    pub(crate) fn after(self, skip: u64) -> Self {
        Self { skip, ..self }
    }

    fn matches(&self, step: &Step) -> bool {
        step.op == self.op
            && step
                .to
                .as_ref()
                .unwrap_or(&step.path)
                .as_str()
                .contains(self.path)
    }
}

struct Armed {
    /// The steps that count; `None` for all.
    pattern: Option<StepPattern>,
    left: u64,
    trap: Trap,
    fired: oneshot::Sender<()>,
}

struct State {
    rates: DiskRates,
    armed: Option<Armed>,
    /// The instance to pause when this one claims the given area.
    victim: Option<(Arc<Disk>, String)>,
    /// The number of temp files that this instance has created. `replacing` is the
    /// area of a replace that has passed its owner check but is not yet renamed.
    temps: u64,
    replacing: Option<String>,
    /// Fault injection has ended.
    faults_stopped: bool,
    /// Reads of the assignment fail.
    assignment_unreadable: bool,
}

/// One instance's view of the disk.
pub(crate) struct Disk {
    world: World,
    env: Env,
    node: NodeId,
    server: u64,
    history: Arc<History>,
    state: Mutex<State>,
}

impl Disk {
    /// The disk of one instance.
    pub(crate) fn new(
        world: &World,
        node: NodeId,
        server: u64,
        history: &Arc<History>,
        rates: DiskRates,
    ) -> Arc<Self> {
        Arc::new(Self {
            world: world.clone(),
            env: world.env(node),
            node,
            server,
            history: history.clone(),
            state: Mutex::new(State {
                rates,
                armed: None,
                victim: None,
                temps: 0,
                replacing: None,
                faults_stopped: false,
                assignment_unreadable: false,
            }),
        })
    }

    /// Sets a trap at the `steps`th step from now. The receiver completes when the trap fires.
    pub(crate) fn arm(&self, steps: u64, trap: Trap) -> oneshot::Receiver<()> {
        self.set_trap(None, steps, trap)
    }

    /// Sets a trap at a matching step.
    pub(crate) fn arm_at(&self, pattern: StepPattern, trap: Trap) -> oneshot::Receiver<()> {
        self.set_trap(Some(pattern), pattern.skip + 1, trap)
    }

    pub(crate) fn set_assignment_unreadable(&self, unreadable: bool) {
        self.state.lock().assignment_unreadable = unreadable;
    }

    fn set_trap(
        &self,
        pattern: Option<StepPattern>,
        steps: u64,
        trap: Trap,
    ) -> oneshot::Receiver<()> {
        let (fired, wait) = oneshot::channel();
        self.state.lock().armed = Some(Armed {
            pattern,
            left: steps,
            trap,
            fired,
        });
        wait
    }

    /// Pauses `victim` when this instance claims `area`. If possible, the pause lands in the middle
    /// of a replace that the victim began after this instance scanned for temp files.
    pub(crate) fn pause_at_claim(&self, victim: &Arc<Self>, area: &str) {
        self.state.lock().victim = Some((victim.clone(), area.to_owned()));
    }

    /// Delays the claim until the victim is between its owner check and its rename.
    async fn wait_for_victim(&self, target: &str) {
        let victim = self.state.lock().victim.clone();
        let Some((victim, area)) = victim.filter(|(_, area)| is_owner_file(target, area)) else {
            return;
        };
        let temps = victim.state.lock().temps;
        for _ in 0..CLAIM_WAITS {
            let in_the_middle = {
                let state = victim.state.lock();
                state.temps > temps && state.replacing.as_ref() == Some(&area)
            };
            if in_the_middle || !self.world.is_alive(victim.node) {
                return;
            }
            self.env.clock.sleep(CLAIM_WAIT).await;
        }
    }

    fn on_owner_written(&self, target: &str) {
        let victim = {
            let mut state = self.state.lock();
            state
                .victim
                .take_if(|(_, area)| is_owner_file(target, area))
        };
        if let Some((victim, _)) = victim {
            self.world.pause(victim.node);
        }
    }

    /// Tracks the progress of this instance's file replacements.
    fn track_replace(&self, step: &Step) {
        let mut state = self.state.lock();
        match step.op {
            StepOp::CreateNew if step.path.file_name().starts_with("t-") => {
                state.temps += 1;
                state.replacing = None;
            }
            StepOp::Read if step.path.file_name() == "current.json" => {
                let dir = step.path.parent();
                state.replacing = Some(dir.file_name().to_owned());
            }
            StepOp::Rename | StepOp::Remove => state.replacing = None,
            _ => {}
        }
    }

    /// Removes the trap.
    pub(crate) fn disarm(&self) {
        self.state.lock().armed = None;
    }

    /// Ends fault injection, and removes the trap.
    pub(crate) fn stop_faults(&self) {
        let mut state = self.state.lock();
        (state.faults_stopped, state.assignment_unreadable) = (true, false);
        state.armed = None;
    }

    /// True with a probability of `rate` per thousand, until fault injection ends.
    pub(crate) fn should_fail(&self, rate: u64) -> bool {
        !self.state.lock().faults_stopped && self.world.below(1000) < rate
    }

    pub(crate) fn rates(&self) -> DiskRates {
        self.state.lock().rates
    }

    /// A step outside the volume, with the same latency and traps.
    pub(crate) async fn fault_point(&self, name: &str, slow: bool) {
        let op = if slow {
            StepOp::SyncData
        } else {
            StepOp::ReadAt
        };
        self.latency(op).await;
        self.world.note(&format!("{} {name}", self.server));
        if let Some(Trap::KillBefore | Trap::KillAfter) = self.fire_trap(None).await {
            // Killed: this task is dropped with the others.
            std::future::pending::<()>().await;
        }
    }

    async fn decide(&self, step: &Step) -> StepOutcome {
        self.latency(step.op).await;
        if let Some(to) = &step.to {
            self.wait_for_victim(to.as_str()).await;
        }
        let line = match &step.to {
            Some(to) => format!("{} {:?} {} -> {to}", self.server, step.op, step.path),
            None => format!(
                "{} {:?} {} {}+{}",
                self.server, step.op, step.path, step.offset, step.len
            ),
        };
        self.world.note(&line);
        match self.fire_trap(Some(step)).await {
            Some(Trap::KillBefore) => return StepOutcome::Stop,
            Some(Trap::KillAfter) => return StepOutcome::StopAfter,
            Some(Trap::Pause) | None => {}
        }
        let outcome = self.fault(step);
        if outcome != StepOutcome::Proceed {
            self.world.note(&format!("{} {outcome:?}", self.server));
        }
        outcome
    }

    /// Counts a step, and fires the trap if it is due.
    async fn fire_trap(&self, step: Option<&Step>) -> Option<Trap> {
        let armed = {
            let mut state = self.state.lock();
            let armed = state.armed.as_mut()?;
            if armed
                .pattern
                .is_some_and(|pattern| !step.is_some_and(|step| pattern.matches(step)))
            {
                return None;
            }
            armed.left = armed.left.saturating_sub(1);
            if armed.left > 0 {
                return None;
            }
            state.armed.take()?
        };
        let trap = armed.trap;
        match trap {
            Trap::KillBefore | Trap::KillAfter => self.world.kill(self.node),
            Trap::Pause => self.world.pause(self.node),
        }
        // The receiver may have been dropped.
        armed.fired.send(()).unwrap_or_default();
        if trap == Trap::Pause {
            // Not scheduled again before it is resumed.
            YieldOnce(false).await;
        }
        Some(trap)
    }

    async fn latency(&self, op: StepOp) {
        let (rates, faults_stopped) = {
            let state = self.state.lock();
            (state.rates, state.faults_stopped)
        };
        let us = match op {
            StepOp::SyncData if !faults_stopped && self.world.chance(rates.slow_sync) => 200_000,
            StepOp::SyncData => 100 + self.world.below(10 * rates.latency_us + 1),
            _ => self.world.below(rates.latency_us + 1),
        };
        if us > 0 {
            self.env.clock.sleep(Duration::from_micros(us)).await;
        }
    }

    fn fault(&self, step: &Step) -> StepOutcome {
        if self.state.lock().assignment_unreadable && step.path.file_name() == "assignment.json" {
            return StepOutcome::Fail(StepFault::Io);
        }
        let rates = self.rates();
        let fault = if self.world.chance(50) {
            StepFault::Io
        } else {
            StepFault::NoSpace
        };
        match step.op {
            StepOp::SyncData if self.should_fail(rates.fail_sync) => {
                StepOutcome::Fail(StepFault::Io)
            }
            StepOp::Allocate if self.should_fail(rates.fail_write) => StepOutcome::Fail(fault),
            StepOp::WriteAt if self.should_fail(rates.fail_write) => {
                let bytes = self.world.below(step.len + 1);
                StepOutcome::FailPartly { bytes, fault }
            }
            StepOp::Rename | StepOp::Remove if self.should_fail(rates.late) => {
                StepOutcome::Late(StepFault::Io)
            }
            StepOp::SyncData | StepOp::Allocate | StepOp::WriteAt => StepOutcome::Proceed,
            _ if self.should_fail(rates.fail_other) => {
                if step.op.is_mutation() && self.world.chance(50) {
                    StepOutcome::FailAfter(StepFault::Io)
                } else {
                    StepOutcome::Fail(StepFault::Io)
                }
            }
            _ => StepOutcome::Proceed,
        }
    }
}

/// The hook of one mount.
#[derive(Clone)]
pub(crate) struct Hook(pub(crate) Arc<Disk>);

impl std::fmt::Debug for Hook {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Hook({})", self.0.server)
    }
}

impl StepHook for Hook {
    fn before(&self, step: &Step) -> BoxFuture<'static, StepOutcome> {
        let (disk, step) = (self.0.clone(), step.clone());
        Box::pin(async move { disk.decide(&step).await })
    }

    fn after(&self, step: &Step, result: StepResult<'_>) {
        let disk = &self.0;
        disk.track_replace(step);
        disk.history.step(disk.server, step.path.as_str());
        match (step.op, result) {
            (StepOp::Read, StepResult::Bytes(bytes)) => {
                if let Some(shard) = claimed_shard(step.path.as_str())
                    && let Some(instance) = instance_of(bytes)
                {
                    disk.history.claim_checked(disk.server, shard, instance);
                }
            }
            (StepOp::Rename, StepResult::Done) => {
                if let Some(to) = &step.to {
                    disk.on_owner_written(to.as_str());
                    let from = step.path.as_str();
                    disk.history.renamed(Some(disk.server), from, to.as_str());
                }
                let to = step.to.as_ref().and_then(|to| claimed_shard(to.as_str()));
                if let Some(shard) = to {
                    disk.history.claimed(disk.server, shard);
                }
            }
            _ => {}
        }
    }
}

/// Whether `target` is the file that records the owner of `area`.
fn is_owner_file(target: &str, area: &str) -> bool {
    target == format!("__cluster/owners/{area}/current.json")
}

/// The shard whose owner is named in this file.
fn claimed_shard(path: &str) -> Option<u32> {
    let area = path.strip_prefix("__cluster/owners/shard-")?;
    area.strip_suffix("/current.json")?.parse().ok()
}

fn instance_of(current: &[u8]) -> Option<u64> {
    let owner: serde_json::Value = serde_json::from_slice(current).ok()?;
    owner.get("instance")?.as_u64()
}

/// Pending once.
struct YieldOnce(bool);

impl Future for YieldOnce {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if self.0 {
            return Poll::Ready(());
        }
        self.0 = true;
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}
