//! Concurrent replaces in one directory share syncs. None is acknowledged before the end of a sync
//! that began after its rename.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use parking_lot::Mutex;

use super::{counter, path};
use crate::fault::{Fault, plant};
use crate::ids::{BrokerId, OwnerEpoch};
use crate::runtime::BoxFuture;
use crate::volume::memory::{Step, StepFault, StepHook, StepOp, StepOutcome};
use crate::volume::owned::{Area, Claim, CurrentOwner, OwnedError, OwnedFiles};
use crate::volume::{MemoryVolume, Volume, VolumePath, block_on};

const AREA: Area = Area::GroupSlot(3);

fn dir() -> VolumePath {
    path("groups")
}

/// Blocks every sync of the directory until the test releases it.
#[derive(Debug, Clone, Default)]
struct SyncGate(Arc<Mutex<GateState>>);

#[derive(Debug, Default)]
struct GateState {
    begun: usize,
    /// The outcomes of the released syncs, in order.
    outcomes: Vec<StepOutcome>,
}

impl SyncGate {
    fn begun(&self) -> usize {
        self.0.lock().begun
    }

    fn end(&self, outcome: StepOutcome) {
        self.0.lock().outcomes.push(outcome);
    }
}

impl StepHook for SyncGate {
    fn before(&self, step: &Step) -> BoxFuture<'static, StepOutcome> {
        if step.op != StepOp::SyncDir || step.path != dir() {
            return Box::pin(std::future::ready(StepOutcome::Proceed));
        }
        let number = {
            let mut state = self.0.lock();
            state.begun += 1;
            state.begun - 1
        };
        let state = self.0.clone();
        Box::pin(std::future::poll_fn(move |_| {
            match state.lock().outcomes.get(number) {
                Some(outcome) => Poll::Ready(*outcome),
                None => Poll::Pending,
            }
        }))
    }
}

type Replace = Pin<Box<dyn Future<Output = Result<(), OwnedError>>>>;

/// A replace's future while it is in flight, and then its result.
type InFlight = (Option<Replace>, Option<Result<(), OwnedError>>);

/// An owner with concurrent replaces.
struct World {
    volume: MemoryVolume,
    gate: SyncGate,
    claim: Arc<Claim>,
    replaces: Vec<InFlight>,
}

impl World {
    fn new() -> Self {
        let volume = MemoryVolume::new();
        block_on(volume.create_dir_all(&dir())).unwrap();
        let gate = SyncGate::default();
        let mount = Arc::new(volume.mount(Arc::new(gate.clone()), None));
        let files = OwnedFiles::new(mount, counter(0));
        let owner = CurrentOwner {
            epoch: OwnerEpoch {
                assignment: 1,
                instance: 1,
            },
            broker: BrokerId(0),
            instance: 1,
        };
        let claim = Arc::new(block_on(files.take_over(AREA, owner)).unwrap());
        Self {
            volume,
            gate,
            claim,
            replaces: Vec::new(),
        }
    }

    fn target(number: usize) -> VolumePath {
        dir().join(&format!("{number}.json"))
    }

    /// Starts `count` more replaces, each of its own file, and runs them until they block.
    fn begin(&mut self, count: usize) {
        for _ in 0..count {
            let target = Self::target(self.replaces.len());
            let claim = self.claim.clone();
            let replace: Replace =
                Box::pin(async move { claim.put(&target, Bytes::from_static(b"{}")).await });
            self.replaces.push((Some(replace), None));
            self.poll_all();
        }
    }

    /// Polls all replaces until none makes progress.
    fn poll_all(&mut self) {
        let mut context = Context::from_waker(Waker::noop());
        // The leader role may pass to an earlier replace, so one pass is not enough.
        for _ in 0..=self.replaces.len() {
            for (replace, result) in &mut self.replaces {
                if let Some(future) = replace
                    && let Poll::Ready(outcome) = future.as_mut().poll(&mut context)
                {
                    *replace = None;
                    *result = Some(outcome);
                }
            }
        }
    }

    fn end_sync(&mut self, outcome: StepOutcome) {
        self.gate.end(outcome);
        self.poll_all();
    }

    fn completed(&self) -> Vec<usize> {
        let results = self.replaces.iter().enumerate();
        let results = results.filter(|(_, (_, result))| result.is_some());
        results.map(|(number, _)| number).collect()
    }

    /// Whether every acknowledged replace survives a power cut.
    fn nothing_is_lost(&self) -> bool {
        let results = self.replaces.iter().enumerate();
        let succeeded: Vec<usize> = results
            .filter(|(_, (_, result))| *result == Some(Ok(())))
            .map(|(number, _)| number)
            .collect();
        // A seed with which the power cut loses all unsynced changes.
        let seed = (0..100).find(|seed| fastrand::Rng::with_seed(*seed).u8(0..4) == 0);
        self.volume.power_cut(seed.unwrap());
        succeeded
            .into_iter()
            .all(|number| block_on(self.volume.open(&Self::target(number))).is_ok())
    }
}

#[test]
fn concurrent_replaces_share_directory_syncs() {
    let mut world = World::new();
    world.begin(5);
    // The other four arrived during the first sync.
    assert_eq!((world.gate.begun(), world.completed().len()), (1, 0));
    world.end_sync(StepOutcome::Proceed);
    assert_eq!((world.gate.begun(), world.completed()), (2, vec![0]));
    // This one arrives after the second sync began, so it needs a third.
    world.begin(1);
    world.end_sync(StepOutcome::Proceed);
    assert_eq!(
        (world.gate.begun(), world.completed()),
        (3, vec![0, 1, 2, 3, 4])
    );
    world.end_sync(StepOutcome::Proceed);
    assert_eq!((world.gate.begun(), world.completed().len()), (3, 6));
    // No sync is in flight, so the next caller starts one.
    world.begin(1);
    world.end_sync(StepOutcome::Proceed);
    assert_eq!((world.gate.begun(), world.completed().len()), (4, 7));
    assert!(world.nothing_is_lost());
}

#[test]
fn power_cut_never_loses_an_acknowledged_replace() {
    for ended in 0..4 {
        let mut world = World::new();
        world.begin(3);
        for _ in 0..ended {
            world.end_sync(StepOutcome::Proceed);
            world.begin(2);
        }
        assert!(world.nothing_is_lost(), "after {ended} syncs");
    }
}

#[test]
fn not_awaiting_the_shared_sync_is_detected() {
    plant(Some(Fault::SyncNotAwaited));
    let mut world = World::new();
    world.begin(3);
    plant(None);
    assert!(!world.nothing_is_lost());
}

#[test]
fn failed_sync_fails_all_of_its_waiters() {
    let mut world = World::new();
    world.begin(3);
    world.end_sync(StepOutcome::Proceed);
    world.begin(1);
    world.end_sync(StepOutcome::Fail(StepFault::Io));
    let is_uncertain = |number: usize| {
        let result = &world.replaces[number].1;
        matches!(result, Some(Err(OwnedError::MaybeApplied(_))))
    };
    assert_eq!(world.completed(), [0, 1, 2]);
    assert!(is_uncertain(1) && is_uncertain(2));
    world.end_sync(StepOutcome::Proceed);
    assert_eq!(world.replaces[3].1, Some(Ok(())));
}

#[test]
fn canceled_caller_passes_the_sync_to_the_next_waiter() {
    for canceled in [&[0][..], &[1], &[0, 1], &[1, 2]] {
        let mut world = World::new();
        world.begin(4);
        for number in canceled {
            world.replaces[*number].0 = None;
        }
        world.poll_all();
        for _ in 0..4 {
            world.end_sync(StepOutcome::Proceed);
        }
        let left: Vec<usize> = (0..4).filter(|number| !canceled.contains(number)).collect();
        assert_eq!(world.completed(), left, "without {canceled:?}");
    }
}
