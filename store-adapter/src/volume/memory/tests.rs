//! Tests of the memory volume's fault injection, power cuts and stale caches.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use super::{MemoryVolume, Staleness, Step, StepFault, StepHook, StepOp, StepOutcome, StepResult};
use crate::runtime::BoxFuture;
use crate::testing::ManualClock;
use crate::volume::{Volume, VolumeError, VolumePath, block_on};

/// Gives each step the next scripted outcome, then lets all proceed. Records their results.
#[derive(Debug, Default)]
struct Script {
    outcomes: Mutex<VecDeque<StepOutcome>>,
    seen: Mutex<Vec<String>>,
}

impl StepHook for Script {
    fn before(&self, _: &Step) -> BoxFuture<'static, StepOutcome> {
        let next = self.outcomes.lock().pop_front();
        Box::pin(std::future::ready(next.unwrap_or(StepOutcome::Proceed)))
    }

    fn after(&self, step: &Step, result: StepResult<'_>) {
        let line = format!("{:?} {} {result:?}", step.op, step.path);
        self.seen.lock().push(line);
    }
}

fn script(outcomes: impl IntoIterator<Item = StepOutcome>) -> Arc<Script> {
    Arc::new(Script {
        outcomes: Mutex::new(outcomes.into_iter().collect()),
        seen: Mutex::default(),
    })
}

fn name(text: &str) -> VolumePath {
    VolumePath::root().join(text)
}

fn text(text: &str) -> [Bytes; 1] {
    [Bytes::copy_from_slice(text.as_bytes())]
}

fn is_pending<T>(future: impl Future<Output = T>) -> bool {
    let mut context = Context::from_waker(Waker::noop());
    matches!(pin!(future).poll(&mut context), Poll::Pending)
}

#[test]
fn hook_chooses_the_outcome_of_each_step() {
    let volume = MemoryVolume::new();
    let partly = StepOutcome::FailPartly {
        bytes: 3,
        fault: StepFault::NoSpace,
    };
    let script = script([
        StepOutcome::Fail(StepFault::ReadOnly),
        StepOutcome::FailAfter(StepFault::Io),
        StepOutcome::Fail(StepFault::TooManyOpenFiles),
        StepOutcome::Proceed,
        partly,
        StepOutcome::Late(StepFault::Io),
        StepOutcome::Late(StepFault::Io),
        StepOutcome::Stop,
    ]);
    let mount = volume.mount(script.clone(), None);
    let (a, b) = (name("a"), name("b"));
    block_on(async {
        let path = || "a".to_owned();
        let error = mount.create_new(&a).await.unwrap_err();
        assert_eq!(error, VolumeError::ReadOnly { path: path() });
        assert!(mount.create_new(&a).await.is_err());
        let error = mount.open_write(&a).await.unwrap_err();
        assert_eq!(error, VolumeError::TooManyOpenFiles { path: path() });
        let file = mount.open_write(&a).await.unwrap();
        let error = file.write_at(0, &text("12345")).await.unwrap_err();
        assert_eq!(error, VolumeError::NoSpace { path: path() });
        assert_eq!(&volume.read(&a, 9).await.unwrap()[..], b"123");
        assert!(mount.rename(&a, &b).await.is_err());
        assert!(mount.remove(&a).await.is_err());
        assert_eq!(volume.delayed_steps().len(), 2);
        assert!(volume.open(&a).await.is_ok());
        volume.run_delayed(0).unwrap();
        assert!(volume.run_delayed(0).unwrap_err().is_not_found());
        assert!(volume.run_delayed(0).unwrap_err().is_not_found());
        assert_eq!(&volume.read(&b, 9).await.unwrap()[..], b"123");
        assert!(is_pending(mount.remove(&b)));
        assert!(volume.open(&b).await.is_ok());
        mount.read(&b, 9).await.unwrap();
    });
    let seen = script.seen.lock();
    // The stopped step never returned, so it was not recorded.
    assert_eq!(seen.len(), 8);
    assert_eq!(seen[7], r#"Read b Bytes(b"123")"#);
}

#[test]
fn names_are_durable_with_their_directory() {
    let mut lost = 0;
    for seed in 0..60 {
        let volume = MemoryVolume::new();
        block_on(async {
            let dir = name("d");
            volume.create_dir_all(&dir).await.unwrap();
            for (file, synced) in [("old", true), ("new", true), ("other", false)] {
                let file = volume.create_new(&dir.join(file)).await.unwrap();
                file.write_at(0, &text("text")).await.unwrap();
                if synced {
                    file.sync_data().await.unwrap();
                }
            }
            volume.sync_dir(&dir).await.unwrap();
            volume.create_new(&dir.join("unsynced")).await.unwrap();
            volume
                .rename(&dir.join("new"), &dir.join("old"))
                .await
                .unwrap();
            volume.power_cut(seed);
            let names = volume.list(&dir).await.unwrap();
            let names: Vec<_> = names.iter().map(|entry| entry.name.as_str()).collect();
            // The rename is atomic: it survived completely or not at all.
            let whole = names.contains(&"old") && names.contains(&"other");
            assert!(whole, "{names:?}");
            lost += usize::from(names.contains(&"new"))
                + 100 * usize::from(names.contains(&"unsynced"));
            let old = volume.read(&dir.join("old"), 9).await.unwrap();
            assert_eq!(&old[..], b"text");
        });
    }
    // Each unsynced change survived with some seeds and was lost with others.
    assert!(
        (1..60).contains(&(lost % 100)) && (1..60).contains(&(lost / 100)),
        "{lost}"
    );
}

#[test]
fn power_cut_can_lose_files_of_an_unsynced_directory() {
    let gone = (0..20).any(|seed| {
        let volume = MemoryVolume::new();
        block_on(async {
            // `create_dir_all` syncs the parent of `d`, but nothing syncs `d` itself.
            volume.create_dir_all(&name("d")).await.unwrap();
            let inner = name("d").join("a");
            let file = volume.create_new(&inner).await.unwrap();
            file.write_at(0, &text("1")).await.unwrap();
            file.sync_data().await.unwrap();
            volume.power_cut(seed);
            volume.open(&inner).await.is_err()
        })
    });
    assert!(gone);
}

#[test]
fn power_cut_invalidates_mounts_and_open_files() {
    let volume = MemoryVolume::new();
    let mount = volume.mount(script([]), None);
    block_on(async {
        let file = volume.create_new(&name("a")).await.unwrap();
        file.sync_data().await.unwrap();
        volume.sync_dir(&VolumePath::root()).await.unwrap();
        volume.power_cut(1);
        assert!(file.size().await.is_err());
        assert!(mount.open(&name("a")).await.is_err());
        assert_eq!(volume.open(&name("a")).await.unwrap().size().await, Ok(0));
        let again = volume.mount(script([]), None);
        assert!(again.open(&name("a")).await.is_ok());
    });
}

#[test]
fn stale_mount_always_sees_its_own_changes() {
    let clock = Arc::new(ManualClock::default());
    let mut stale_names = 0;
    let mut stale_lookups = 0;
    for seed in 0..20 {
        let volume = MemoryVolume::new();
        let staleness = Staleness {
            clock: clock.clone(),
            age_max: Duration::from_mins(1),
            seed,
        };
        let mount = volume.mount(script([]), Some(staleness));
        block_on(async {
            let root = VolumePath::root();
            assert_eq!(mount.list(&root).await.unwrap().len(), 0);
            assert!(mount.open(&name("a")).await.is_err());
            let file = volume.create_new(&name("a")).await.unwrap();
            clock.advance(Duration::from_secs(10));
            stale_names += usize::from(mount.list(&root).await.unwrap().is_empty());
            stale_lookups += usize::from(mount.open(&name("a")).await.is_err());
            // The mount's own change invalidates its caches of the directory.
            mount.create_new(&name("b")).await.unwrap();
            assert_eq!(mount.list(&root).await.unwrap().len(), 2);
            file.write_at(0, &text("new")).await.unwrap();
            assert_eq!(&mount.read(&name("a"), 9).await.unwrap()[..], b"new");
            volume.create_new(&name("c")).await.unwrap();
            clock.advance(Duration::from_mins(1));
            assert_eq!(mount.list(&root).await.unwrap().len(), 3);
        });
    }
    assert!((1..20).contains(&stale_names), "{stale_names}");
    assert!((1..20).contains(&stale_lookups), "{stale_lookups}");
}

#[test]
fn full_volume_accepts_writes_after_space_is_freed() {
    let volume = MemoryVolume::new();
    volume.set_total(10);
    block_on(async {
        let file = volume.create_new(&name("a")).await.unwrap();
        file.write_at(0, &text("12345678")).await.unwrap();
        assert_eq!(volume.space().await.unwrap().free, 2);
        let full = Err(VolumeError::NoSpace { path: "a".into() });
        assert_eq!(file.write_at(8, &text("901")).await, full);
        assert_eq!(file.allocate(11).await, full);
        // Overwriting needs no additional space.
        file.write_at(0, &text("abcdefgh")).await.unwrap();
        volume.remove(&name("a")).await.unwrap();
        let other = volume.create_new(&name("b")).await.unwrap();
        other.write_at(0, &text("1234567890")).await.unwrap();
        let step = Step::new(StepOp::Space, &VolumePath::root());
        assert!(!step.op.is_mutation());
        assert_eq!(volume.space().await.unwrap().free, 0);
    });
}

#[test]
fn huge_write_offsets_are_rejected() {
    let volume = MemoryVolume::new();
    block_on(async {
        let file = volume.create_new(&name("a")).await.unwrap();
        for offset in [u64::MAX, 1 << 40] {
            assert!(file.write_at(offset, &text("x")).await.is_err());
        }
        assert_eq!(file.size().await, Ok(0));
    });
}

#[test]
fn equal_trees_have_equal_fingerprints() {
    let make = |content: &str| {
        let volume = MemoryVolume::new();
        block_on(async {
            volume.create_dir_all(&name("d").join("e")).await.unwrap();
            let file = volume.create_new(&name("d").join("a")).await.unwrap();
            file.write_at(0, &text(content)).await.unwrap();
        });
        volume.fingerprint()
    };
    assert_eq!(make("1"), make("1"));
    assert_ne!(make("1"), make("2"));
}
