//! Owned files under a crash, an I/O error or a power cut at every step.

use std::collections::BTreeMap;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use parking_lot::Mutex;

use super::{counter, path, replace};
use crate::fault::{Fault, plant};
use crate::ids::{BrokerId, OwnerEpoch};
use crate::runtime::BoxFuture;
use crate::volume::memory::{MemoryVolume, Step, StepFault, StepHook, StepOp, StepOutcome};
use crate::volume::owned::{Area, Claim, CurrentOwner, OwnedError, OwnedFiles};
use crate::volume::{Volume, VolumePath};

const AREA: Area = Area::GroupSlot(3);

fn targets() -> [VolumePath; 2] {
    [path("a/x.json"), path("b/x.json")]
}

/// Gives the steps in the range `steps` the given `outcome`, and lets all others proceed.
#[derive(Debug)]
struct InjectAt {
    steps: Range<usize>,
    outcome: StepOutcome,
    count: Mutex<usize>,
}

impl StepHook for InjectAt {
    fn before(&self, _: &Step) -> BoxFuture<'static, StepOutcome> {
        let mut count = self.count.lock();
        let outcome = if self.steps.contains(&count) {
            self.outcome
        } else {
            StepOutcome::Proceed
        };
        *count += 1;
        Box::pin(std::future::ready(outcome))
    }
}

/// The content that each target may have: the last acknowledged write, or the write that was in
/// flight at the failure.
#[derive(Debug, Default, Clone)]
struct Known {
    acknowledged: BTreeMap<VolumePath, String>,
    uncertain: Option<(VolumePath, String)>,
}

impl Known {
    fn allows(&self, target: &VolumePath, content: Option<&str>) -> bool {
        let acknowledged = self.acknowledged.get(target).map(String::as_str);
        let uncertain = self.uncertain.as_ref();
        content == acknowledged
            || uncertain.is_some_and(|(of, text)| of == target && content == Some(text.as_str()))
    }
}

pub(super) fn owner(instance: u64) -> CurrentOwner {
    CurrentOwner {
        epoch: OwnerEpoch {
            assignment: 1,
            instance,
        },
        broker: BrokerId(0),
        instance,
    }
}

async fn read(claim: &Claim, target: &VolumePath) -> Result<Option<String>, OwnedError> {
    let bytes = claim.read(target, 100).await?;
    Ok(bytes.map(|bytes| String::from_utf8(bytes.to_vec()).unwrap()))
}

/// Retries the takeover until it succeeds.
async fn take_over(files: &OwnedFiles, instance: u64) -> Claim {
    loop {
        match files.take_over(AREA, owner(instance)).await {
            Ok(claim) => return claim,
            Err(OwnedError::NotApplied(_) | OwnedError::MaybeApplied(_)) => {}
            Err(error) => panic!("{error:?}"),
        }
    }
}

async fn read_with_retry(claim: &Claim, target: &VolumePath) -> Option<String> {
    loop {
        match read(claim, target).await {
            Ok(text) => return text,
            Err(OwnedError::NotApplied(_)) => {}
            Err(error) => panic!("{error:?}"),
        }
    }
}

/// One broker instance: takes over, checks what it reads, and writes each target four times. The
/// second target reuses its files, for both shorter and longer content.
async fn run_owner(files: OwnedFiles, instance: u64, known: Arc<Mutex<Known>>) {
    let claim = take_over(&files, instance).await;
    for target in targets() {
        let text = read_with_retry(&claim, &target).await;
        let mut known = known.lock();
        assert!(
            known.allows(&target, text.as_deref()),
            "{text:?} in {known:?}"
        );
        if let Some(text) = text {
            known.acknowledged.insert(target, text);
        }
    }
    known.lock().uncertain = None;
    for (round, padding) in ["....", "..", "", "......"].into_iter().enumerate() {
        for target in targets() {
            let text = format!("{instance}-{round}{padding}");
            let reuses = target == targets()[1];
            let before = known.lock().acknowledged.get(&target).cloned();
            known.lock().uncertain = Some((target.clone(), text.clone()));
            let outcome = replace(&claim, reuses, &target, Bytes::from(text.clone())).await;
            let now = match outcome {
                Ok(()) => Some(text),
                Err(OwnedError::NotApplied(_)) => {
                    let found = read_with_retry(&claim, &target).await;
                    assert_eq!(found, before, "not applied");
                    before
                }
                Err(OwnedError::MaybeApplied(_)) => {
                    let found = read_with_retry(&claim, &target).await;
                    let either = found == before || found.as_ref() == Some(&text);
                    assert!(either, "{found:?}");
                    found
                }
                Err(error) => panic!("{error:?}"),
            };
            let mut known = known.lock();
            known.uncertain = None;
            if let Some(now) = now {
                known.acknowledged.insert(target, now);
            }
        }
    }
}

/// Polls the future once. Returns `false` if a simulated crash stopped it.
fn run(future: impl Future<Output = ()>) -> bool {
    let mut context = Context::from_waker(Waker::noop());
    matches!(pin!(future).poll(&mut context), Poll::Ready(()))
}

struct World {
    volume: MemoryVolume,
    known: Arc<Mutex<Known>>,
    instance: u64,
}

impl World {
    fn new() -> Self {
        let volume = MemoryVolume::new();
        crate::volume::block_on(async {
            for target in targets() {
                volume.create_dir_all(&target.parent()).await.unwrap();
            }
        });
        Self {
            volume,
            known: Arc::default(),
            instance: 0,
        }
    }

    /// Runs the next instance, injecting `outcome` at `steps`. Returns whether it finished, and how
    /// many steps it took.
    fn run_instance(&mut self, steps: Range<usize>, outcome: StepOutcome) -> (bool, usize) {
        self.instance += 1;
        let count = Mutex::new(0);
        let hook = Arc::new(InjectAt {
            steps,
            outcome,
            count,
        });
        let mount = Arc::new(self.volume.mount(hook.clone(), None));
        let files = OwnedFiles::new(mount, counter(self.instance << 32));
        let ended = run(run_owner(files, self.instance, self.known.clone()));
        let steps = *hook.count.lock();
        (ended, steps)
    }

    fn run_healthy_instance(&mut self) {
        let (ended, _) = self.run_instance(0..0, StepOutcome::Proceed);
        assert!(ended);
    }
}

fn each_step(outcome: StepOutcome, width: usize, mut then: impl FnMut(&mut World, usize)) {
    let (ended, steps) = World::new().run_instance(0..0, StepOutcome::Proceed);
    assert!(ended);
    assert!(steps > 40, "{steps}");
    // Inject both on an empty volume and on one with an earlier instance's files.
    for earlier_runs in 0..2 {
        for step in 0..steps {
            let mut world = World::new();
            for _ in 0..earlier_runs {
                world.run_healthy_instance();
            }
            let (ended, done) = world.run_instance(step..step + width, outcome);
            let stops = matches!(outcome, StepOutcome::Stop | StepOutcome::StopAfter);
            // The second instance takes fewer steps, so it may finish before the fault.
            assert_eq!(ended, !stops || done <= step, "step {step}");
            then(&mut world, step);
        }
    }
}

#[test]
fn kill_at_any_step_loses_no_acknowledged_write() {
    for outcome in [StepOutcome::Stop, StepOutcome::StopAfter] {
        each_step(outcome, 1, |world, _| {
            world.run_healthy_instance();
            world.run_healthy_instance();
        });
    }
}

#[test]
fn error_at_any_step_is_classified_correctly() {
    let outcomes = [
        StepOutcome::Fail(StepFault::Io),
        StepOutcome::Fail(StepFault::NoSpace),
        StepOutcome::FailAfter(StepFault::Io),
        StepOutcome::FailPartly {
            bytes: 1,
            fault: StepFault::NoSpace,
        },
    ];
    for outcome in outcomes {
        // With consecutive errors, the cleanup fails too.
        for width in [1, 2, 5] {
            each_step(outcome, width, |world, _| world.run_healthy_instance());
        }
    }
}

#[test]
fn delayed_rename_has_no_effect() {
    each_step(StepOutcome::Late(StepFault::Io), 1, |world, step| {
        if step.is_multiple_of(2) {
            world.run_healthy_instance();
        }
        for step in world.volume.delayed_steps() {
            let executed = world.volume.run_delayed(0);
            if step.op == StepOp::Rename {
                // The temp file was unlinked, so the delayed rename has no source.
                assert!(executed.unwrap_err().is_not_found());
            }
        }
        world.run_healthy_instance();
    });
}

fn power_cuts(seeds: Range<u64>) {
    each_step(StepOutcome::StopAfter, 1, |world, step| {
        // After the kill, restart from the page cache and do some work before the power cut.
        if step.is_multiple_of(2) {
            let step = step / 2 + 10;
            world.run_instance(step..step + 1, StepOutcome::Stop);
        }
        for seed in seeds.clone() {
            world.volume.power_cut(seed);
            world.run_instance(step..step + 1, StepOutcome::StopAfter);
        }
        world.volume.power_cut(seeds.end);
        world.run_healthy_instance();
    });
}

#[test]
fn power_cut_at_any_step_loses_no_acknowledged_write() {
    power_cuts(0..12);
}

#[test]
fn missing_directory_sync_is_detected() {
    plant(Some(Fault::DirectoryNotSynced));
    let found = std::panic::catch_unwind(|| power_cuts(0..12));
    plant(None);
    let panicked = found.expect_err("nothing was lost");
    let why = panicked.downcast_ref::<String>().unwrap();
    assert!(why.contains(" in Known"), "{why}");
}
