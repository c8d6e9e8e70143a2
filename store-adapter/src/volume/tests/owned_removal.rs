//! Removing and rewriting a target: without faults, and with a crash, an error, a delayed operation
//! or a power cut at every step.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use parking_lot::Mutex;

use super::owned::names;
use super::owned_crash::owner;
use super::{counter, on_each_volume, path};
use crate::fault::{Fault, plant};
use crate::runtime::BoxFuture;
use crate::volume::memory::{MemoryVolume, Step, StepFault, StepHook, StepOutcome};
use crate::volume::owned::{Area, Claim, OwnedError, OwnedFiles};
use crate::volume::{Volume, VolumePath, block_on};

const AREA: Area = Area::GroupSlot(3);
/// The content of a target that is deleted but not yet unlinked.
const TOMBSTONE: &str = "gone";

#[test]
fn removed_target_reads_as_never_written() {
    on_each_volume(async |volume| {
        volume.create_dir_all(&path("g")).await.unwrap();
        let files = OwnedFiles::new(volume.clone(), counter(0));
        let claim = files.take_over(AREA, owner(1)).await.unwrap();
        for name in ["short", &"l".repeat(240)] {
            let target = path("g").join(name);
            for text in ["one", "two"] {
                claim.replace(&target, Bytes::from(text)).await.unwrap();
                claim.remove(&target).await.unwrap();
                assert_eq!(claim.read(&target, 9).await, Ok(None), "{name}");
                assert_eq!(claim.is_condemned(&target).await, Ok(false));
            }
            // Removing a missing target succeeds too.
            claim.remove(&target).await.unwrap();
            assert_eq!(names(&volume, &path("g")).await, [""; 0]);
            let left = names(&volume, &AREA.dir()).await;
            assert_eq!(left, ["current.json", "own-1.1"], "{name}");
        }
    });
}

#[test]
fn fenced_owner_cannot_remove_a_target() {
    on_each_volume(async |volume| {
        volume.create_dir_all(&path("g")).await.unwrap();
        let files = OwnedFiles::new(volume.clone(), counter(0));
        let target = path("g/x.json");
        let old = files.take_over(AREA, owner(1)).await.unwrap();
        old.replace(&target, Bytes::from(TOMBSTONE)).await.unwrap();
        let new = files.take_over(AREA, owner(2)).await.unwrap();
        new.replace(&target, Bytes::from("new")).await.unwrap();
        assert_eq!(old.remove(&target).await, Err(OwnedError::Stale));
        let later = files.take_over(AREA, owner(3)).await.unwrap();
        assert_eq!(later.is_condemned(&target).await, Ok(false));
        let read = later.read(&target, 9).await;
        assert_eq!(read, Ok(Some(Bytes::from("new"))));
    });
}

/// Gives consecutive steps these outcomes, starting at step `from`. All others proceed.
#[derive(Debug)]
struct InjectFrom {
    from: usize,
    outcomes: Vec<StepOutcome>,
    count: Mutex<usize>,
}

impl StepHook for InjectFrom {
    fn before(&self, _: &Step) -> BoxFuture<'static, StepOutcome> {
        let mut count = self.count.lock();
        let at = count.checked_sub(self.from);
        let outcome = at.and_then(|at| self.outcomes.get(at));
        *count += 1;
        let outcome = outcome.copied().unwrap_or(StepOutcome::Proceed);
        Box::pin(std::future::ready(outcome))
    }
}

/// The contents that the target may have; `None` means deleted.
type Expected = Arc<Mutex<Vec<Option<String>>>>;

/// Retries the operation after `NotApplied` or `MaybeApplied`.
macro_rules! until_done {
    ($attempt:expr) => {
        loop {
            match $attempt.await {
                Ok(done) => break done,
                Err(OwnedError::NotApplied(_) | OwnedError::MaybeApplied(_)) => {}
                Err(error) => panic!("{error:?}"),
            }
        }
    };
}

/// The first path that is not condemned.
async fn first_usable_target(claim: &Claim) -> VolumePath {
    for number in 0..50 {
        let target = path(&format!("g/{number:02}.json"));
        if !until_done!(claim.is_condemned(&target)) {
            return target;
        }
    }
    panic!("every name is condemned");
}

/// Takes over, checks what it reads, writes a tombstone, removes the target, and rewrites it.
async fn run_owner(files: OwnedFiles, instance: u64, known: Expected) {
    let claim = until_done!(files.take_over(AREA, owner(instance)));
    let target = first_usable_target(&claim).await;
    let read = until_done!(claim.read(&target, 100));
    let read = read.map(|bytes| String::from_utf8(bytes.to_vec()).unwrap());
    let read = read.filter(|text| text != TOMBSTONE);
    assert!(
        known.lock().contains(&read),
        "{read:?} in {:?}",
        known.lock()
    );
    *known.lock() = vec![read, None];
    until_done!(claim.replace(&target, Bytes::from(TOMBSTONE)));
    *known.lock() = vec![None];
    // Whatever the outcome, the next write goes to the first path that is not condemned.
    drop(claim.remove(&target).await);
    let text = format!("by {instance}");
    known.lock().push(Some(text.clone()));
    let target = first_usable_target(&claim).await;
    until_done!(claim.replace(&target, Bytes::from(text.clone())));
    *known.lock() = vec![Some(text)];
}

struct World {
    volume: MemoryVolume,
    known: Expected,
    instance: u64,
}

impl World {
    fn new() -> Self {
        let volume = MemoryVolume::new();
        block_on(volume.create_dir_all(&path("g"))).unwrap();
        Self {
            volume,
            known: Arc::new(Mutex::new(vec![None])),
            instance: 0,
        }
    }

    /// Runs the next instance. Returns whether it finished, and how many steps it took.
    fn run_instance(&mut self, from: usize, outcomes: &[StepOutcome]) -> (bool, usize) {
        self.instance += 1;
        let count = Mutex::new(0);
        let hook = Arc::new(InjectFrom {
            from,
            outcomes: outcomes.to_vec(),
            count,
        });
        let mount = Arc::new(self.volume.mount(hook.clone(), None));
        let files = OwnedFiles::new(mount, counter(self.instance << 32));
        let task = run_owner(files, self.instance, self.known.clone());
        let mut context = Context::from_waker(Waker::noop());
        let ended = matches!(pin!(task).poll(&mut context), Poll::Ready(()));
        let steps = *hook.count.lock();
        (ended, steps)
    }

    fn run_healthy_instance(&mut self) {
        let (ended, _) = self.run_instance(0, &[]);
        assert!(ended);
    }
}

/// Injects `outcomes` at each step of an instance that finds a target, and then calls `then`.
fn each_step(outcomes: &[StepOutcome], mut then: impl FnMut(&mut World, usize)) {
    let mut world = World::new();
    world.run_healthy_instance();
    let (_, steps) = world.run_instance(0, &[]);
    assert!(steps > 30, "{steps}");
    for step in 0..steps {
        let mut world = World::new();
        world.run_healthy_instance();
        world.run_instance(step, outcomes);
        then(&mut world, step);
    }
}

#[test]
fn crash_at_any_step_loses_nothing() {
    for outcome in [StepOutcome::Stop, StepOutcome::StopAfter] {
        each_step(&[outcome], |world, _| {
            world.run_healthy_instance();
            world.run_healthy_instance();
        });
    }
}

#[test]
fn repeated_crashes_lose_nothing() {
    each_step(&[StepOutcome::StopAfter], |world, _| {
        for step in (0..40).step_by(3) {
            world.run_instance(step, &[StepOutcome::StopAfter]);
        }
        world.run_healthy_instance();
    });
}

#[test]
fn an_error_at_any_step_loses_nothing() {
    let outcomes = [
        StepOutcome::Fail(StepFault::Io),
        StepOutcome::FailAfter(StepFault::Io),
    ];
    for outcome in outcomes {
        for width in [1, 2, 5] {
            each_step(&vec![outcome; width], |world, _| {
                world.run_healthy_instance();
                world.run_healthy_instance();
            });
        }
    }
}

/// The file server executes a delayed operation after a later owner has written.
fn delay_each_step() {
    let late = StepOutcome::Late(StepFault::Io);
    // The owner either continues after the error, or crashes.
    for outcomes in [&[late][..], &[late, StepOutcome::Stop]] {
        each_step(outcomes, |world, _| {
            world.run_healthy_instance();
            while !world.volume.delayed_steps().is_empty() {
                // The operation fails harmlessly if its source is gone.
                drop(world.volume.run_delayed(0));
            }
            world.run_healthy_instance();
            world.run_healthy_instance();
        });
    }
}

#[test]
fn delayed_rename_or_unlink_loses_nothing() {
    delay_each_step();
}

#[test]
fn removal_without_an_intent_is_detected() {
    plant(Some(Fault::RemovalNotAnnounced));
    let found = std::panic::catch_unwind(delay_each_step);
    plant(None);
    found.expect_err("nothing was lost");
}

#[test]
fn a_power_cut_at_any_step_loses_nothing() {
    each_step(&[StepOutcome::StopAfter], |world, step| {
        if step.is_multiple_of(2) {
            world.run_instance(step / 2, &[StepOutcome::Stop]);
        }
        for seed in 0..12 {
            world.volume.power_cut(seed);
            world.run_instance(step, &[StepOutcome::StopAfter]);
        }
        world.volume.power_cut(12);
        world.run_healthy_instance();
    });
}
