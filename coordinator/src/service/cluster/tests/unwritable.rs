//! A volume that temporarily rejects writes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use store_adapter::runtime::BoxFuture;
use store_adapter::volume::memory::{Step, StepFault, StepHook, StepOutcome};

use super::txns::{TxnBroker, ids};
use super::world::{Site, World};
use crate::service::fences::FenceFiles;
use crate::service::groups::GroupFiles;
use crate::service::producer_ids::BlockFile;
use crate::slot_hash::fnv1a32;
use crate::volume::format::{FencesFile, GroupOffsetsFile};

/// Fails every write while the flag is set.
#[derive(Debug)]
struct RejectWrites(AtomicBool, StepFault);

impl StepHook for RejectWrites {
    fn before(&self, step: &Step) -> BoxFuture<'static, StepOutcome> {
        let rejects = step.op.is_mutation() && self.0.load(Ordering::Relaxed);
        let outcome = if rejects {
            StepOutcome::Fail(self.1)
        } else {
            StepOutcome::Proceed
        };
        Box::pin(std::future::ready(outcome))
    }
}

#[test]
fn write_failure_is_reported_until_a_write_succeeds() {
    let reported_for = |fault| {
        let site = Site::new(&World::new(7));
        let hook = Arc::new(RejectWrites(AtomicBool::new(false), fault));
        let node = site.try_start(0, Arc::clone(&hook) as Arc<dyn StepHook>);
        let node = node.unwrap().unwrap();
        site.world.advance(Duration::from_secs(3));
        assert_eq!(node.write_failure(), None);
        hook.0.store(true, Ordering::Relaxed);
        site.world.advance(Duration::from_secs(3));
        let reported = node.write_failure();
        hook.0.store(false, Ordering::Relaxed);
        site.world.advance(Duration::from_secs(3));
        assert_eq!(node.write_failure(), None);
        reported
    };
    let reported = reported_for(StepFault::ReadOnly).unwrap();
    let named = reported.contains("__cluster/brokers/kaas-0.json: not writable");
    assert!(named, "{reported}");
    assert!(reported_for(StepFault::Io).is_some());
    // A full disk is reported by the free space monitor instead.
    assert_eq!(reported_for(StepFault::NoSpace), None);
}

/// Fails every write in one directory while the flag is set.
#[derive(Debug)]
struct ReadOnlyDirectory(AtomicBool, &'static str);

impl StepHook for ReadOnlyDirectory {
    fn before(&self, step: &Step) -> BoxFuture<'static, StepOutcome> {
        let path = step.to.as_ref().unwrap_or(&step.path).to_string();
        let rejects =
            step.op.is_mutation() && path.contains(self.1) && self.0.load(Ordering::Relaxed);
        Box::pin(std::future::ready(if rejects {
            StepOutcome::Fail(StepFault::ReadOnly)
        } else {
            StepOutcome::Proceed
        }))
    }
}

fn error<T>(outcome: Result<T, impl std::fmt::Debug>) -> Option<String> {
    outcome.err().map(|error| format!("{error:?}"))
}

#[test]
fn unwritable_state_directory_is_reported_despite_good_heartbeats() {
    for directory in [
        "txn_state/",
        "__consumer_offsets/",
        "producer_ids/",
        "producer_fences/",
    ] {
        let site = Site::new(&World::new(7));
        let hook = Arc::new(ReadOnlyDirectory(AtomicBool::new(false), directory));
        let node = site.try_start(0, Arc::clone(&hook) as Arc<dyn StepHook>);
        let running = TxnBroker::serve(&site, &Arc::default(), node.unwrap().unwrap(), 0);
        assert!(running.ready());
        let node = running.node.clone();
        let (slot, epoch) = node.group_slots()[fnv1a32(b"g") as usize % 50];
        let groups = node.group_files();
        let claimed = site
            .world
            .run(async move { groups.claim(slot, epoch).await });
        claimed.unwrap().unwrap();
        // The broker reads its fences before it writes them.
        let fences = node.fence_files();
        let read = site.world.run(async move { fences.own().await });
        read.unwrap().unwrap();
        let reported_after_writes = |rejects| {
            hook.0.store(rejects, Ordering::Relaxed);
            let (block, fences) = (node.block_file(), node.fence_files());
            let groups = node.group_files();
            let others = async move {
                let group = GroupOffsetsFile {
                    deleted: true,
                    ..GroupOffsetsFile::default()
                };
                [
                    error(block.reserve(1_000).await),
                    error(fences.replace(&FencesFile::default()).await),
                    error(groups.replace(slot, "g", group).await),
                ]
            };
            let others = site.world.run(others).unwrap();
            let txn = error(running.init(&ids()[0]).unwrap());
            let errors: Vec<_> = others.into_iter().chain([txn]).flatten().collect();
            assert_eq!(
                errors.len(),
                usize::from(rejects),
                "{directory}: {errors:?}"
            );
            node.write_failure()
        };
        assert_eq!(reported_after_writes(false), None);
        let reported = reported_after_writes(true).expect(directory);
        let is_named = reported.contains(directory) && reported.contains("not writable");
        assert!(is_named, "{reported}");
        hook.0.store(false, Ordering::Relaxed);
        site.world.advance(Duration::from_secs(3));
        assert_eq!(reported_after_writes(false), None);
        assert!(reported_after_writes(true).is_some());
        hook.0.store(false, Ordering::Relaxed);
        site.world.advance(Duration::from_secs(31));
        assert_eq!(node.write_failure(), None);
    }
}
