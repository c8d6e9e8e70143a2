//! Model checking of owned files, over every interleaving of the steps that other owners can
//! observe. The real code is searched on a memory volume with two owners, and a pure model with
//! three. Both run the same schedules, and every step of the code must match the model's.
//!
//! Each owner takes over the same area and adds its writes to the content that it read. The target
//! must always contain every acknowledged write. Pausing an owner before its rename also covers a
//! file server that executes the rename late. A separate choice returns an error to the owner while
//! its rename is still queued on the server. A crash needs no choice: the schedule just never
//! resumes that owner.

mod model;
#[cfg(feature = "postgres")]
mod postgres;

use std::collections::{BTreeSet, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use parking_lot::Mutex;

use super::{counter, path, replace};
use crate::fault::{Fault, plant};
use crate::ids::{BrokerId, OwnerEpoch};
use crate::runtime::BoxFuture;
use crate::volume::memory::{
    MemoryVolume, Step, StepFault, StepHook, StepOp, StepOutcome, StepResult,
};
use crate::volume::owned::{Area, Claim, CurrentOwner, OwnedError, OwnedFiles};
use crate::volume::{Volume, VolumePath, block_on};

use model::{Bounds, Choice, Model};

const AREA: Area = Area::TxnSlot(0);

fn target() -> VolumePath {
    path("state/slot-0.json")
}

/// Blocks an owner before each observable step, until the schedule releases it.
#[derive(Debug, Clone, Default)]
struct Gate(Arc<Mutex<GateState>>);

#[derive(Debug, Default)]
struct GateState {
    waiting: Option<Step>,
    go: Option<StepOutcome>,
    /// A hash of all results that the owner has received. It learns of other owners only through
    /// these, so they determine its state.
    seen: u64,
}

/// Whether another owner can observe this step. Syncs matter only in a power cut. A temp file's
/// content is visible only after its rename, and does not change afterwards. The target's mark and
/// all directories exist from the start.
fn is_seen_by_others(step: &Step) -> bool {
    match step.op {
        StepOp::CreateNew => !step.path.file_name().starts_with("w-"),
        StepOp::Rename | StepOp::Remove | StepOp::List | StepOp::Read | StepOp::Open => true,
        _ => false,
    }
}

impl StepHook for Gate {
    fn before(&self, step: &Step) -> BoxFuture<'static, StepOutcome> {
        if !is_seen_by_others(step) {
            return Box::pin(std::future::ready(StepOutcome::Proceed));
        }
        self.0.lock().waiting = Some(step.clone());
        let gate = self.0.clone();
        Box::pin(std::future::poll_fn(move |_| {
            let mut gate = gate.lock();
            match gate.go.take() {
                Some(outcome) => {
                    gate.waiting = None;
                    Poll::Ready(outcome)
                }
                None => Poll::Pending,
            }
        }))
    }

    fn after(&self, step: &Step, result: StepResult<'_>) {
        let mut gate = self.0.lock();
        let mut hasher = DefaultHasher::new();
        gate.seen.hash(&mut hasher);
        step.op.hash(&mut hasher);
        match result {
            StepResult::Done => 0.hash(&mut hasher),
            StepResult::Number(n) => n.hash(&mut hasher),
            StepResult::Bytes(bytes) => bytes.hash(&mut hasher),
            StepResult::Names(names) => {
                for entry in names {
                    entry.name.hash(&mut hasher);
                }
            }
            StepResult::Failed(error) => error.to_string().hash(&mut hasher),
        }
        gate.seen = hasher.finish();
    }
}

/// The writes in a target, one byte each.
type Writes = BTreeSet<u8>;

fn encode(writes: &Writes) -> Bytes {
    // Never empty, because an empty target does not count as written.
    let mut bytes = vec![b'!'];
    bytes.extend(writes);
    Bytes::from(bytes)
}

fn decode(bytes: &[u8]) -> Writes {
    bytes[1..].iter().copied().collect()
}

async fn read(claim: &Claim) -> Result<Writes, OwnedError> {
    let bytes = claim.read(&target(), 1000).await?;
    Ok(decode(&bytes.unwrap()))
}

/// One owner: takes over, then adds its writes one by one.
async fn owner(
    files: OwnedFiles,
    number: u8,
    bounds: Bounds,
    acknowledged: Arc<Mutex<Writes>>,
) -> Result<(), OwnedError> {
    let instance = u64::from(number) + 1;
    let current = CurrentOwner {
        epoch: OwnerEpoch {
            assignment: 1,
            instance,
        },
        broker: BrokerId(i32::from(number)),
        instance,
    };
    let claim = loop {
        match files.take_over(AREA, current).await {
            Err(OwnedError::NotApplied(_) | OwnedError::MaybeApplied(_)) => {}
            outcome => break outcome?,
        }
    };
    let mut known = read(&claim).await?;
    for write in 0..bounds.writes {
        let id = number * 2 + write;
        known.insert(id);
        match replace(&claim, bounds.reuses, &target(), encode(&known)).await {
            Ok(()) => {
                acknowledged.lock().insert(id);
            }
            Err(OwnedError::Stale) => return Err(OwnedError::Stale),
            Err(_) => known = read(&claim).await?,
        }
    }
    Ok(())
}

type Task = Pin<Box<dyn Future<Output = Result<(), OwnedError>>>>;

struct Owner {
    gate: Gate,
    task: Option<Task>,
}

/// The real code and the model, run in lockstep.
struct World {
    bounds: Bounds,
    volume: Arc<dyn Volume>,
    /// The same volume, unless that is on a server.
    memory: MemoryVolume,
    owners: Vec<Owner>,
    acknowledged: Arc<Mutex<Writes>>,
    model: Model,
}

impl World {
    fn new(bounds: Bounds) -> Self {
        let memory = MemoryVolume::new();
        let world = Self::on(bounds, Arc::new(memory.clone()), |gate, _| {
            let mount = memory.mount(Arc::new(gate), None);
            Arc::new(if bounds.guarded {
                mount.into_database()
            } else {
                mount
            })
        });
        Self { memory, ..world }
    }

    fn on(
        bounds: Bounds,
        volume: Arc<dyn Volume>,
        mount: impl Fn(Gate, usize) -> Arc<dyn Volume>,
    ) -> Self {
        block_on(prepare(&*volume)).unwrap();
        let acknowledged = Arc::new(Mutex::new(Writes::new()));
        let owners = (0..bounds.owners).map(|index| {
            let number = u8::try_from(index).unwrap();
            let gate = Gate::default();
            let mount = mount(gate.clone(), index);
            let files = OwnedFiles::new(mount, counter(u64::from(number) << 32));
            let task = owner(files, number, bounds, acknowledged.clone());
            let task: Option<Task> = Some(Box::pin(task));
            Owner { gate, task }
        });
        let mut world = Self {
            owners: owners.collect(),
            volume,
            memory: MemoryVolume::new(),
            acknowledged,
            model: Model::new(&bounds),
            bounds,
        };
        for index in 0..world.owners.len() {
            world.poll(index);
        }
        world
    }

    fn poll(&mut self, index: usize) {
        let owner = &mut self.owners[index];
        let Some(task) = &mut owner.task else { return };
        let until_gate = std::future::poll_fn(|context| match task.as_mut().poll(context) {
            Poll::Pending if owner.gate.0.lock().waiting.is_some() => Poll::Ready(None),
            polled => polled.map(Some),
        });
        if let Some(outcome) = block_on(until_gate) {
            assert!(
                matches!(outcome, Ok(()) | Err(OwnedError::Stale)),
                "{outcome:?}"
            );
            owner.task = None;
        }
    }

    /// Applies `choice` to the code and the model, and compares every owner's next step.
    fn apply(&mut self, choice: Choice) {
        self.model.apply(&self.bounds, choice);
        let go = match choice {
            Choice::Execute => {
                // The rename fails if its temp file was removed. That is the fencing under test.
                drop(self.memory.run_delayed(0));
                None
            }
            Choice::Go(index) => Some((index, StepOutcome::Proceed)),
            Choice::Late(index) => Some((index, StepOutcome::Late(StepFault::Io))),
        };
        if let Some((index, outcome)) = go {
            self.owners[index].gate.0.lock().go = Some(outcome);
            self.poll(index);
        }
        for (index, owner) in self.owners.iter().enumerate() {
            let waiting = owner.gate.0.lock().waiting.clone();
            let waiting = waiting.map(|step| (step.op, step.path.file_name().to_owned()));
            assert_eq!(
                waiting,
                self.model.next(index),
                "owner {index} after {choice:?}"
            );
        }
        let mask = |writes: &Writes| writes.iter().fold(0, |mask, write| mask | (1 << write));
        assert_eq!(mask(&self.acknowledged.lock()), self.model.acknowledged);
        assert_eq!(mask(&self.target()), self.model.target);
    }

    /// Runs one schedule, and returns how many writes it acknowledged.
    fn run_random(mut self, seed: u64) -> usize {
        let mut rng = fastrand::Rng::with_seed(seed);
        // Favor one owner for a while. Otherwise most are fenced before their first write.
        let mut favourite = rng.usize(0..3);
        while let Some(any) = rng.choice(self.model.choices()) {
            let same = |choice: &Choice| *choice == Choice::Go(favourite);
            let keep = rng.u8(0..4) > 0;
            let preferred = self.model.choices().into_iter().find(same).filter(|_| keep);
            if preferred.is_none() {
                favourite = rng.usize(0..3);
            }
            self.apply(preferred.unwrap_or(any));
            assert!(self.nothing_is_lost(), "seed {seed}");
        }
        self.acknowledged.lock().len()
    }

    fn target(&self) -> Writes {
        decode(&block_on(self.volume.read(&target(), 1000)).unwrap())
    }

    /// Every acknowledged write is in the target.
    fn nothing_is_lost(&self) -> bool {
        self.acknowledged.lock().is_subset(&self.target())
    }

    fn key(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.memory.fingerprint().hash(&mut hasher);
        self.acknowledged.lock().hash(&mut hasher);
        for owner in &self.owners {
            owner.gate.0.lock().seen.hash(&mut hasher);
        }
        hasher.finish()
    }
}

async fn prepare(volume: &dyn Volume) -> Result<(), crate::volume::VolumeError> {
    volume.create_dir_all(&AREA.dir()).await?;
    volume.create_dir_all(&target().parent()).await?;
    let file = volume.create_new(&target()).await?;
    file.write_at(0, &[encode(&Writes::new())]).await?;
    let mark = AREA.dir().join("w-state%2Fslot-0.json");
    volume.create_new(&mark).await?;
    Ok(())
}

/// Replays every schedule on the real code. Returns the most writes that any schedule acknowledged,
/// or the first schedule that loses an acknowledged write.
fn search_code(bounds: Bounds) -> Result<usize, Vec<Choice>> {
    let mut visited = HashSet::new();
    let mut most_acknowledged = 0;
    let mut prefixes: Vec<Vec<Choice>> = vec![Vec::new()];
    while let Some(mut schedule) = prefixes.pop() {
        let mut world = World::new(bounds);
        for choice in &schedule {
            world.apply(*choice);
        }
        loop {
            if !world.nothing_is_lost() {
                return Err(schedule);
            }
            if !visited.insert(world.key()) {
                break;
            }
            let choices = world.model.choices();
            let Some((first, others)) = choices.split_first() else {
                most_acknowledged = most_acknowledged.max(world.acknowledged.lock().len());
                break;
            };
            for other in others {
                let mut schedule = schedule.clone();
                schedule.push(*other);
                prefixes.push(schedule);
            }
            schedule.push(*first);
            world.apply(*first);
        }
    }
    Ok(most_acknowledged)
}

fn bounds(owners: usize, writes: u8, late: u8) -> Bounds {
    Bounds {
        owners,
        writes,
        late,
        second_sweep: true,
        reuses: false,
        guarded: false,
    }
}

/// With new temp files, with reused ones, and in a database.
fn variants(bounds: Bounds) -> [Bounds; 3] {
    [(false, false), (true, false), (false, true)].map(|(reuses, guarded)| Bounds {
        reuses,
        guarded,
        ..bounds
    })
}

#[test]
fn code_loses_no_write_with_two_owners() {
    let most = search_code(bounds(2, 1, 0)).unwrap_or_else(|lost| panic!("lost by {lost:?}"));
    // Both writes are acknowledged when the owners run in sequence.
    assert_eq!(most, 2);
}

#[test]
fn code_loses_no_write_with_reused_temps_or_in_a_database() {
    let [_, reusing, guarded] = variants(bounds(2, 2, 0));
    assert_eq!(search_code(reusing), Ok(4));
    assert_eq!(search_code(guarded), Ok(4));
}

#[test]
fn the_code_without_the_second_sweep_loses_a_write() {
    plant(Some(Fault::NoSecondSweep));
    let bounds = Bounds {
        second_sweep: false,
        ..bounds(2, 1, 0)
    };
    let found = search_code(bounds);
    plant(None);
    assert!(found.is_err(), "the search is blind");
}

#[test]
fn code_takes_the_same_steps_as_the_model() {
    let mut acknowledged = BTreeSet::new();
    for (seed, bounds) in (0..750).zip(variants(bounds(3, 2, 2)).into_iter().cycle()) {
        acknowledged.insert(World::new(bounds).run_random(seed));
    }
    // The schedules must differ widely in how many writes they acknowledge.
    assert!(acknowledged.len() >= 5, "{acknowledged:?}");
}

fn model_loses_nothing(bounds: Bounds) {
    for bounds in variants(bounds) {
        let searched = model::search(&bounds).unwrap_or_else(|lost| panic!("lost: {lost:?}"));
        println!("{bounds:?}: {searched:?}");
        let all = u32::from(bounds.writes) * u32::try_from(bounds.owners).unwrap();
        assert_eq!(searched.most_acknowledged, all);
    }
}

#[test]
fn three_owners_with_two_writes_lose_nothing() {
    model_loses_nothing(bounds(3, 2, 0));
}

#[test]
fn delayed_renames_lose_no_write() {
    model_loses_nothing(bounds(2, 2, 2));
    model_loses_nothing(bounds(3, 1, 1));
}

#[test]
fn the_model_without_the_second_sweep_loses_a_write() {
    let bounds = Bounds {
        second_sweep: false,
        ..bounds(2, 1, 0)
    };
    for bounds in &variants(bounds)[..2] {
        assert!(model::search(bounds).is_err(), "the search is blind");
    }
}
