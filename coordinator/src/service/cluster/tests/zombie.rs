//! A process is paused between any two steps, is taken over by another, and then resumes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use store_adapter::ids::LogId;
use tokio::sync::oneshot;

use super::super::{ClusterNode, NodeError, NodeStatus, PartitionFile, Topic, TopicError};
use super::new_topic;
use super::world::{Interrupt, InterruptMode, Site, World, host};
use crate::volume::format::{Extra, Manifest};

type Files = BTreeMap<String, Vec<u8>>;

fn log_of(topic: &Topic) -> LogId {
    LogId {
        topic: topic.id,
        partition: 0,
    }
}

/// The paths in `a` whose content differs in `b`.
fn changed(a: &Files, b: &Files) -> Vec<String> {
    let differs = |(path, _): &(&String, &Vec<u8>)| a.get(*path) != b.get(*path);
    a.iter()
        .filter(differs)
        .map(|(path, _)| path.clone())
        .collect()
}

/// The workload during which the first process is paused.
async fn work(node: ClusterNode, kept: Arc<Topic>) -> Result<(), TopicError> {
    let log = log_of(&kept);
    let manifest = PartitionFile::Manifest(Manifest {
        epoch: 0,
        high_watermark: 99,
        log_start_offset: 0,
        topic_id: None,
        extra: Extra::new(),
    });
    let wrote = node.write_partition(log, manifest).await;
    assert!(matches!(
        wrote,
        Ok(()) | Err(NodeError::Fenced | NodeError::Unavailable(_))
    ));
    let new = node.create_topic(new_topic("new", 1)).await?;
    node.delete_topic(kept.id).await?;
    node.delete_topic(new.id).await
}

/// Pauses the first process at step `at` of its workload. Returns whether that step was reached.
fn paused_at(at: u64, steps_before: u64) -> bool {
    let world = World::new(at);
    let mut site = Site::new(&world);
    let hook = Interrupt::new(steps_before + at, InterruptMode::Hold);
    let first = site.try_start(0, hook.clone()).unwrap().unwrap();
    let (caller, new) = (first.clone(), new_topic("kept", 1));
    let kept = world.run(async move { caller.create_topic(new).await });
    let kept = kept.unwrap().unwrap();

    let (done, mut outcome) = oneshot::channel();
    let work = work(first.clone(), kept.clone());
    drop(
        world
            .env(0)
            .runtime
            .spawn("work", Box::pin(async move { drop(done.send(work.await)) })),
    );
    // Let the workload reach the paused step or finish.
    world.advance(Duration::from_millis(500));
    let reached = hook.steps() > steps_before + at;

    site.host = host("b", 1);
    site.host.boot_id = "another".into();
    if !reached {
        return false;
    }
    let second = site.start(1);
    let view = second.view();
    let (caller, new) = (second.clone(), new_topic("second", 3));
    world
        .run(async move { caller.create_topic(new).await })
        .unwrap()
        .unwrap();
    // Claim the shard, as the store does when it opens it.
    let (caller, log) = (second.clone(), log_of(&kept));
    let read = world.run(async move { caller.read_partition(log).await });
    if !view.topics.is_deleted(kept.id) {
        read.unwrap().unwrap();
    }
    // Let the second process remove the directories of deleted topics.
    world.advance(Duration::from_secs(5));
    let mut before = site.files();
    hook.release();
    world.advance(Duration::from_secs(3));
    let mut after = site.files();
    // Ignore the second process's heartbeat, and the `w-` files that the first process may still
    // create for writes that preceded the takeover.
    for files in [&mut before, &mut after] {
        files.remove("__cluster/brokers/kaas-0.json").unwrap();
        files.retain(|path, _| !path.contains("/w-"));
    }
    let changed = [changed(&before, &after), changed(&after, &before)].concat();
    assert!(changed.is_empty(), "step {at}: {changed:?}");
    assert_eq!(*first.status().borrow(), NodeStatus::Fenced, "step {at}");
    assert_eq!(*second.status().borrow(), NodeStatus::Running, "step {at}");
    // The first process may report success only for changes that the second one sees.
    let outcome = outcome.try_recv().unwrap();
    if outcome.is_ok() {
        assert!(view.topics.is_deleted(kept.id), "step {at}");
        assert!(view.topics.get("new").is_none(), "step {at}");
    }
    world.kill(0);
    world.kill(1);
    site.host.pid = 2;
    let third = site.start(2);
    assert!(
        third.corrupt_files().is_empty(),
        "step {at}: {:?}",
        third.corrupt_files()
    );
    assert!(third.view().topics.get("second").is_some(), "step {at}");
    let names = |node: &ClusterNode| -> Vec<String> {
        let view = node.view();
        view.topics.iter().map(|t| t.name.to_string()).collect()
    };
    assert_eq!(names(&third), names(&second), "step {at}");
    true
}

#[test]
fn paused_process_changes_nothing_after_takeover() {
    let steps_before = {
        let world = World::new(0);
        let site = Site::new(&world);
        let hook = Interrupt::none();
        let node = site.try_start(0, hook.clone()).unwrap().unwrap();
        world
            .run(async move { node.create_topic(new_topic("kept", 1)).await })
            .unwrap()
            .unwrap();
        hook.steps()
    };
    let mut at = 0;
    while paused_at(at, steps_before) {
        at += 1;
    }
    assert!(at > 30, "only {at} steps");
}
