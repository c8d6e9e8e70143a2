//! Responses while group files are loading, and which groups a slow or unreadable file blocks.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use store_adapter::runtime::BoxFuture;
use store_adapter::volume::VolumePath;
use store_adapter::volume::memory::{Step, StepFault, StepHook, StepOp, StepOutcome};
use tokio::sync::watch;

use super::group_members::{caller, new_member};
use super::groups::{GroupBroker, path, site};
use crate::machine::group::GroupError;
use crate::service::groups::{Reply, TopicPartitions};

/// Makes files impossible to open until `heal` is called.
#[derive(Debug)]
struct Unreadable {
    paths: Vec<VolumePath>,
    /// Whether opening fails. Otherwise it blocks until `heal` is called.
    fails: bool,
    healed: watch::Sender<bool>,
    open_attempts: AtomicU64,
}

impl Unreadable {
    fn new(groups: &[&str], fails: bool) -> Arc<Self> {
        Arc::new(Self {
            paths: groups.iter().map(|group| path(group)).collect(),
            fails,
            healed: watch::channel(false).0,
            open_attempts: AtomicU64::new(0),
        })
    }

    fn heal(&self) {
        self.healed.send_replace(true);
    }
}

impl StepHook for Unreadable {
    fn before(&self, step: &Step) -> BoxFuture<'static, StepOutcome> {
        let mut healed = self.healed.subscribe();
        let is_target = step.op == StepOp::Open && self.paths.contains(&step.path);
        self.open_attempts
            .fetch_add(u64::from(is_target), Ordering::Relaxed);
        let fails = is_target && self.fails && !*healed.borrow();
        Box::pin(async move {
            if fails {
                return StepOutcome::Fail(StepFault::Io);
            }
            if is_target {
                healed.wait_for(|healed| *healed).await.unwrap();
            }
            StepOutcome::Proceed
        })
    }
}

impl GroupBroker {
    fn listed(&self) -> Result<Vec<String>, GroupError> {
        let listed = self.groups.list()?;
        Ok(listed.into_iter().map(|g| g.group.to_string()).collect())
    }
}

#[test]
fn unreadable_file_with_a_hashed_name_blocks_no_other_group() {
    let site = site(40);
    let (bad, lost) = ("bad-".repeat(100), "lost".repeat(100));
    let first = GroupBroker::start(&site, 1);
    for group in [&*bad, &*lost, "good"] {
        assert_eq!(first.commit(group, 0, 5), Some(Ok(())));
    }
    site.world.kill(1);
    let hook = Unreadable::new(&[&bad, &lost], true);
    let second = GroupBroker::try_start(&site, 2, hook.clone()).unwrap();
    assert_eq!(second.fetch("good"), [(0, 5)].into());
    assert_eq!(second.commit("good", 0, 6), Some(Ok(())));
    let loading = Some(Err(GroupError::CoordinatorLoading));
    assert_eq!(second.commit(&bad, 0, 1), loading);
    site.world.advance(Duration::from_secs(2));
    assert_eq!(second.commit(&bad, 0, 1), loading);
    assert!(second.listed().unwrap().contains(&"good".to_owned()));
    hook.heal();
    // Both groups load, although no request has named `lost`.
    site.world.advance(Duration::from_mins(1));
    let mut all = vec![bad.clone(), "good".to_owned(), lost.clone()];
    all.sort();
    assert_eq!(second.listed(), Ok(all));
    for group in [&bad, &lost] {
        assert_eq!(second.fetch(group), [(0, 5)].into());
    }
}

#[test]
fn loading_group_is_not_reported_as_empty() {
    let site = site(41);
    let first = GroupBroker::start(&site, 1);
    for group in ["slow", "good"] {
        assert_eq!(first.commit(group, 0, 5), Some(Ok(())));
    }
    site.world.kill(1);
    let loading = Err(GroupError::CoordinatorLoading);
    // While a read is slow, listing fails, because the list would omit the group.
    let hook = Unreadable::new(&["slow"], false);
    let second = GroupBroker::try_start(&site, 2, hook.clone()).unwrap();
    site.world.advance(Duration::from_secs(2));
    assert_eq!(second.groups.describe("slow"), loading.clone());
    assert_eq!(second.listed(), Err(GroupError::CoordinatorLoading));
    let Reply::Now(Err(rejected)) = second.groups.join("slow", new_member()) else {
        panic!("it is not known who may join");
    };
    assert_eq!(rejected.error, GroupError::CoordinatorLoading);
    assert_eq!(second.state("good"), Some("Empty"));
    assert_eq!(second.offsets.slots_loading(), 0);
    assert!(second.offsets.is_loading());
    hook.heal();
    site.world.advance(Duration::from_secs(1));
    assert!(!second.offsets.is_loading());
    assert_eq!(second.state("slow"), Some("Empty"));
    assert_eq!(
        second.listed(),
        Ok(vec!["good".to_owned(), "slow".to_owned()])
    );
    // When the read fails, the other groups are listed without it.
    site.world.kill(2);
    let hook = Unreadable::new(&["slow"], true);
    let third = GroupBroker::try_start(&site, 3, hook.clone()).unwrap();
    site.world.advance(Duration::from_secs(2));
    assert_eq!(third.groups.describe("slow"), loading);
    assert_eq!(third.listed(), Ok(vec!["good".to_owned()]));
    assert!(!third.offsets.is_loading());
    hook.heal();
    site.world.advance(Duration::from_mins(1));
    assert_eq!(third.state("slow"), Some("Empty"));
}

#[test]
fn group_with_unstored_members_is_not_empty_after_restart() {
    let site = site(42);
    let first = GroupBroker::start(&site, 1);
    // The only member of this group never sends a heartbeat.
    let died = first.join_alone("died");
    assert_eq!(first.commit_as("died", &died, 5), Ok(()));
    site.world.advance(Duration::from_secs(61));
    for group in ["g", "back"] {
        let joined = first.join_alone(group);
        assert_eq!(first.commit_as(group, &joined, 5), Ok(()));
    }
    let left = first.join_alone("left");
    assert_eq!(first.commit_as("left", &left, 5), Ok(()));
    first.leave("left", &left);
    site.world.advance(Duration::from_secs(1));
    site.world.kill(1);
    site.volume.power_cut(42);
    // Older versions did not store the generation and its members.
    for group in ["g", "back"] {
        let bytes = &site.files()[&path(group).to_string()];
        let mut file: serde_json::Value = serde_json::from_slice(bytes).unwrap();
        file.as_object_mut().unwrap().remove("generation").unwrap();
        site.put(&path(group), file.to_string().as_bytes());
    }
    let second = GroupBroker::start(&site, 2);
    let topics = [TopicPartitions {
        topic: "a".into(),
        partitions: vec![0],
    }];
    for group in ["g", "back"] {
        assert_eq!(second.fetch(group), [(0, 5)].into());
        assert_eq!(second.state(group), Some("PreparingRebalance"));
        // The errors are those of a group that has members.
        let unknown = Some(Err(GroupError::UnknownMemberId));
        assert_eq!(second.commit(group, 0, 1), unknown);
        let (outcomes, _) = second.offsets.delete(group, &topics).unwrap();
        assert_eq!(outcomes, [Err(GroupError::SubscribedToTopic)]);
    }
    assert_eq!(second.delete_group("g"), Err(GroupError::NonEmptyGroup));
    assert_eq!(second.fetch("g"), [(0, 5)].into());
    // Groups whose members had left or expired are still empty.
    for group in ["left", "died"] {
        assert_eq!(second.state(group), Some("Empty"));
        assert_eq!(second.delete_group(group), Ok(()));
    }
    // Once a member rejoins, the group behaves normally.
    let joined = second.join_alone("back");
    let heartbeat = second.groups.heartbeat("back", caller(&joined), 1);
    assert_eq!(heartbeat, Ok(()));
    second.leave("back", &joined);
    assert_eq!(second.state("back"), Some("Empty"));
    assert_eq!(second.commit("back", 0, 1), Some(Ok(())));
    assert_eq!(second.delete_group("back"), Ok(()));
    // If no member rejoins, the group becomes empty.
    site.world.advance(Duration::from_mins(1));
    assert_eq!(second.state("g"), Some("Empty"));
    assert_eq!(second.commit("g", 0, 1), Some(Ok(())));
    assert_eq!(second.delete_group("g"), Ok(()));
    assert_eq!(second.state("g"), None);
}

#[test]
fn retention_scan_does_not_run_on_a_worker() {
    let site = site(43);
    let running = GroupBroker::start(&site, 1);
    assert_eq!(running.commit("g", 0, 5), Some(Ok(())));
    let on_workers = site.world.on_workers();
    assert!(on_workers.contains("group-deadlines"), "{on_workers:?}");
    assert!(!on_workers.contains("group-retention"), "{on_workers:?}");
}

#[test]
fn unreadable_files_are_retried_with_backoff() {
    let site = site(44);
    let first = GroupBroker::start(&site, 1);
    assert_eq!(first.commit("bad", 0, 5), Some(Ok(())));
    site.world.kill(1);
    let hook = Unreadable::new(&["bad"], true);
    let second = GroupBroker::try_start(&site, 2, hook.clone()).unwrap();
    let tries_in = |time: Duration| {
        let before = hook.open_attempts.load(Ordering::Relaxed);
        site.world.advance(time);
        hook.open_attempts.load(Ordering::Relaxed) - before
    };
    let first_minute = tries_in(Duration::from_mins(1));
    let second_minute = tries_in(Duration::from_mins(1));
    assert!(first_minute > second_minute, "{first_minute}");
    assert!((7..=8).contains(&second_minute), "{second_minute}");
    hook.heal();
    site.world.advance(Duration::from_secs(8));
    assert_eq!(second.fetch("bad"), [(0, 5)].into());
}
