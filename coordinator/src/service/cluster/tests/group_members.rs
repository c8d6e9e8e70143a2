//! Which parts of a group's membership survive a crash, on an in-memory volume.

use std::collections::BTreeMap;
use std::future::Future as _;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use store_adapter::volume::memory::{StepFault, StepOutcome};
use tokio::sync::oneshot;

use super::groups::{GroupBroker, file, site};
use super::world::{Interrupt, InterruptMode, Site, host};
use crate::machine::group::GroupError;
use crate::machine::group::classic::{
    Caller, Join, JoinSuccess, LeavingMember, Protocol, Sync, SyncReply,
};
use crate::service::groups::{GroupConfig, Reply};

type SyncReceiver = oneshot::Receiver<SyncReply>;

pub(super) fn caller(joined: &JoinSuccess) -> Caller<'_> {
    Caller {
        member_id: joined.member_id.as_str(),
        instance_id: None,
    }
}

pub(super) fn new_member() -> Join {
    Join {
        member_id: "".into(),
        instance_id: None,
        client_id: "c".into(),
        client_host: "/127.0.0.1".into(),
        session_timeout_ms: 60_000,
        rebalance_timeout_ms: 60_000,
        protocol_type: "consumer".into(),
        protocols: vec![Protocol {
            name: "range".into(),
            metadata: Bytes::new(),
        }],
        requires_member_id: false,
        supports_skip_assignment: true,
        reason: None,
    }
}

impl GroupBroker {
    /// Joins and syncs as the only member, which makes the group stable.
    pub(super) fn join_alone(&self, group: &str) -> JoinSuccess {
        self.join_as(group, new_member())
    }

    fn join_as(&self, group: &str, join: Join) -> JoinSuccess {
        let joined = self.join(group, join);
        self.world
            .run(self.sync(group, &joined))
            .unwrap()
            .unwrap()
            .unwrap();
        joined
    }

    fn join(&self, group: &str, join: Join) -> JoinSuccess {
        match self.groups.join(group, join) {
            Reply::Now(reply) => reply.unwrap(),
            Reply::Later(reply) => self.world.run(reply).unwrap().unwrap().unwrap(),
        }
    }

    /// Sends SyncGroup. A leader assigns only to itself.
    fn sync(&self, group: &str, joined: &JoinSuccess) -> SyncReceiver {
        let leads = joined.leader == joined.member_id;
        let own = (joined.member_id.0.clone(), Bytes::from_static(b"a"));
        let sync = Sync {
            caller: caller(joined),
            generation: joined.generation,
            protocol_type: None,
            protocol_name: None,
            assignments: if leads { vec![own] } else { Vec::new() },
        };
        match self.groups.sync(group, sync) {
            Reply::Now(reply) => {
                let (sender, wait) = oneshot::channel();
                sender.send(reply).unwrap();
                wait
            }
            Reply::Later(wait) => wait,
        }
    }

    pub(super) fn leave(&self, group: &str, joined: &JoinSuccess) {
        let leaving = LeavingMember {
            member_id: joined.member_id.0.clone(),
            instance_id: None,
            reason: None,
        };
        assert_eq!(self.groups.leave(group, &[leaving]), Ok(vec![Ok(())]));
    }

    /// Commits as a member.
    pub(super) fn commit_as(
        &self,
        group: &str,
        joined: &JoinSuccess,
        offset: i64,
    ) -> Result<(), GroupError> {
        let identity = (caller(joined), joined.generation);
        let pending = self.prepare_as(group, identity, ("a", 0, offset))?;
        self.world.run(pending.durable()).unwrap()
    }

    pub(super) fn state(&self, group: &str) -> Option<&'static str> {
        let described = self.groups.describe(group).unwrap();
        described.map(|described| described.state.name())
    }
}

#[test]
fn member_survives_a_crash_until_its_session_expires() {
    let site = site(20);
    let first = GroupBroker::start(&site, 1);
    let joined = first.join_alone("g");
    site.world.advance(Duration::from_secs(1));
    let written = file(&site, "g").unwrap();
    assert_eq!(written.protocol_type.as_deref(), Some("consumer"));
    assert_eq!(written.offsets, Some(BTreeMap::new()));
    let described = first.groups.describe("g").unwrap();
    site.world.kill(1);
    site.volume.power_cut(20);
    let second = GroupBroker::start(&site, 2);
    assert_eq!(second.fetch("g"), BTreeMap::new());
    assert_eq!(second.groups.describe("g"), Ok(described));
    assert_eq!(second.commit_as("g", &joined, 5), Ok(()));
    assert_eq!(second.groups.heartbeat("g", caller(&joined), 1), Ok(()));
    site.world.advance(Duration::from_secs(61));
    assert_eq!(second.state("g"), Some("Empty"));
    site.world.kill(2);
    let second = GroupBroker::start(&site, 3);
    assert_eq!(second.fetch("g"), [(0, 5)].into());
    assert_eq!(second.join_alone("g").generation, 3);
    // A group that never existed gets a different error.
    let missing = second.commit_as("h", &joined, 5);
    assert_eq!(missing, Err(GroupError::IllegalGeneration));
}

#[test]
fn only_a_replaced_static_member_is_fenced_after_a_crash() {
    let site = site(40);
    let first = GroupBroker::start(&site, 1);
    let static_member = || Join {
        instance_id: Some("i".into()),
        ..new_member()
    };
    let replaced = first.join_as("g", static_member());
    let stored = first.join_as("g", static_member());
    let never_stored = first.join("g", static_member());
    site.world.kill(1);
    let second = GroupBroker::start(&site, 2);
    assert_eq!(second.fetch("g"), BTreeMap::new());
    let commit = |joined: &JoinSuccess| {
        let caller = Caller {
            instance_id: Some("i"),
            ..caller(joined)
        };
        let prepared = second.prepare_as("g", (caller, joined.generation), ("a", 0, 5));
        prepared.map(drop)
    };
    assert_eq!(commit(&replaced), Err(GroupError::FencedInstanceId));
    assert_eq!(commit(&never_stored), Err(GroupError::UnknownMemberId));
    assert_eq!(commit(&stored), Ok(()));
    second.join_as("g", static_member());
    assert_eq!(commit(&stored), Err(GroupError::FencedInstanceId));
}

#[test]
fn a_group_is_written_once_for_each_generation() {
    let site = site(21);
    let running = GroupBroker::start(&site, 1);
    let writes = || {
        site.world.advance(Duration::from_secs(1));
        let counters = running.offsets.counters();
        counters.writes.load(std::sync::atomic::Ordering::Relaxed)
    };
    let joined = running.join_alone("g");
    assert_eq!(writes(), 1);
    running.leave("g", &joined);
    assert_eq!(writes(), 2);
    let joined = running.join_alone("g");
    drop(running.sync("g", &joined));
    assert_eq!(writes(), 3);
    assert_eq!(running.commit_as("g", &joined, 5), Ok(()));
    assert_eq!(writes(), 4);
}

#[test]
fn empty_group_without_offsets_is_deleted() {
    let site = site(22);
    let mut config = GroupConfig::default();
    config.offsets.retention_check_interval = Duration::from_secs(10);
    let start = |process| GroupBroker::start_with(&site, process, &config);
    let running = start(1);
    let joined = running.join_alone("g");
    site.world.advance(Duration::from_secs(30));
    assert_eq!(running.state("g"), Some("Stable"));
    running.leave("g", &joined);
    assert_eq!(running.state("g"), Some("Empty"));
    site.world.advance(Duration::from_secs(11));
    assert_eq!(running.state("g"), None);
    assert!(file(&site, "g").is_none());
    // The same holds for a recreated group whose members expire after a crash.
    running.join_alone("g");
    site.world.advance(Duration::from_secs(1));
    assert!(!file(&site, "g").unwrap().deleted);
    site.world.kill(1);
    let running = start(2);
    site.world.advance(Duration::from_secs(30));
    assert_eq!(running.state("g"), Some("Stable"));
    site.world.advance(Duration::from_secs(45));
    assert_eq!(running.state("g"), None);
}

#[test]
fn empty_since_timestamp_survives_a_restart() {
    let site = site(23);
    let mut config = GroupConfig::default();
    config.offsets.retention_ms = 600_000;
    config.offsets.retention_check_interval = Duration::from_secs(10);
    let start = |process| GroupBroker::start_with(&site, process, &config);
    let running = start(1);
    let joined = running.join_alone("g");
    assert_eq!(running.commit_as("g", &joined, 5), Ok(()));
    running.leave("g", &joined);
    // Retention counts from when the group became empty, not from the commit or the restart.
    site.world.advance(Duration::from_secs(20));
    site.world.kill(1);
    let running = start(2);
    site.world.advance(Duration::from_secs(280));
    site.world.advance(Duration::from_secs(270));
    assert_eq!(running.fetch("g"), [(0, 5)].into());
    site.world.advance(Duration::from_secs(50));
    assert_eq!(running.fetch("g"), BTreeMap::new());
    assert_eq!(running.state("g"), None);
}

#[test]
fn offsets_of_unsubscribed_topics_expire_in_a_stable_group() {
    let site = site(26);
    let mut config = GroupConfig::default();
    config.offsets.retention_ms = 20_000;
    config.offsets.retention_check_interval = Duration::from_secs(5);
    let running = GroupBroker::start_with(&site, 1, &config);
    let reading = |topic: &str| {
        let metadata = [
            b"\0\0\0\0\0\x01\0\x01",
            topic.as_bytes(),
            b"\xff\xff\xff\xff",
        ]
        .concat();
        Join {
            protocols: vec![Protocol {
                name: "range".into(),
                metadata: metadata.into(),
            }],
            ..new_member()
        }
    };
    for (group, topic) in [("same", "a"), ("other", "b")] {
        let joined = running.join_as(group, reading(topic));
        assert_eq!(running.commit_as(group, &joined, 5), Ok(()));
    }
    site.world.advance(Duration::from_secs(12));
    assert_eq!(running.fetch("other"), [(0, 5)].into());
    site.world.advance(Duration::from_secs(20));
    assert_eq!(running.fetch("same"), [(0, 5)].into());
    assert_eq!(running.fetch("other"), BTreeMap::new());
    for group in ["same", "other"] {
        assert_eq!(running.state(group), Some("Stable"));
    }
}

#[test]
fn group_deletion_completes_after_the_client_disconnects() {
    let site = site(24);
    let running = GroupBroker::start(&site, 1);
    let member = running.join_alone("g");
    assert_eq!(running.commit_as("g", &member, 5), Ok(()));
    running.leave("g", &member);
    let offsets = running.offsets.clone();
    let mut deletion = Box::pin(async move { offsets.delete_group("g").await });
    let polled = running.world.run(async move {
        let polled = std::future::poll_fn(|cx| Poll::Ready(deletion.as_mut().poll(cx))).await;
        // The client disconnects.
        drop(deletion);
        polled
    });
    assert_eq!(polled, Some(Poll::Pending));
    site.world.advance(Duration::from_secs(1));
    assert!(file(&site, "g").is_none());
    assert_eq!(running.groups.describe("g"), Ok(None));
    assert!(running.groups.cell("g").is_none());
}

/// Starts a broker with a stable group `g`. The broker pauses at step `at`.
fn start_paused_at(site: &Site, at: u64) -> (GroupBroker, Arc<Interrupt>, JoinSuccess) {
    let hook = Interrupt::new(at, InterruptMode::Hold);
    let old = GroupBroker::try_start(site, 1, hook.clone()).unwrap();
    let joined = old.join_alone("g");
    assert_eq!(old.commit_as("g", &joined, 5), Ok(()));
    (old, hook, joined)
}

#[test]
fn pending_request_is_rejected_after_group_takeover() {
    let (_, counted, _) = start_paused_at(&site(25), u64::MAX);
    let mut site = site(25);
    let (old, hook, joined) = start_paused_at(&site, counted.steps());
    let Reply::Later(pending) = old.groups.join("g", new_member()) else {
        panic!("it waits for the first member");
    };
    let identity = (caller(&joined), joined.generation);
    let commit = old.prepare_as("g", identity, ("a", 0, 6)).unwrap();
    // The old broker is paused long enough to be considered dead.
    site.world.advance(Duration::from_secs(5));
    site.host = host("b", 1);
    site.host.boot_id = "another".into();
    let new = GroupBroker::start(&site, 2);
    assert_eq!(new.fetch("g"), [(0, 5)].into());
    hook.release();
    let outcome = site.world.run(commit.durable()).unwrap();
    assert_eq!(outcome, Err(GroupError::NotCoordinator));
    let outcome = site.world.run(pending).unwrap().unwrap().unwrap_err();
    assert_eq!(outcome.error, GroupError::NotCoordinator);
    assert!(old.groups.cell("g").is_none());
    assert_eq!(old.groups.list(), Ok(Vec::new()));
    let heartbeat = old.groups.heartbeat("g", caller(&joined), 1);
    assert_eq!(heartbeat, Err(GroupError::NotCoordinator));
}

/// Two members of the next generation of `g`, the leader first.
fn next_generation(running: &GroupBroker) -> [JoinSuccess; 2] {
    let pending = [(); 2].map(|()| match running.groups.join("g", new_member()) {
        Reply::Later(pending) => pending,
        Reply::Now(reply) => panic!("{reply:?}"),
    });
    let mut joined = pending.map(|pending| running.world.run(pending).unwrap().unwrap().unwrap());
    joined.sort_by_key(|joined| joined.leader != joined.member_id);
    joined
}

#[test]
fn next_generation_sees_commits_accepted_from_the_previous_one() {
    let (_, counted, _) = start_paused_at(&site(27), u64::MAX);
    let site = site(27);
    let (running, hook, joined) = start_paused_at(&site, counted.steps());
    // The commit is accepted, and is still being written when its member leaves.
    let identity = (caller(&joined), joined.generation);
    let commit = running.prepare_as("g", identity, ("a", 0, 6)).unwrap();
    running.leave("g", &joined);
    let [leader, follower] = next_generation(&running);
    let mut parked = running.sync("g", &follower);
    let mut leads = running.sync("g", &leader);
    // A retried SyncGroup waits too, although the group is stable.
    let mut again = running.sync("g", &follower);
    assert_eq!(running.state("g"), Some("Stable"));
    site.world.advance(Duration::from_secs(5));
    let empty = Some(oneshot::error::TryRecvError::Empty);
    for response in [&mut parked, &mut leads, &mut again] {
        assert_eq!(
            response.try_recv().err(),
            empty,
            "older offsets could be read"
        );
    }
    assert_eq!(running.fetch("g"), [(0, 5)].into());
    hook.release();
    for response in [parked, leads, again] {
        assert!(site.world.run(response).unwrap().unwrap().is_ok());
        assert_eq!(running.fetch("g"), [(0, 6)].into());
    }
    assert_eq!(site.world.run(commit.durable()), Some(Ok(())));
}

#[test]
fn new_group_is_durable_before_the_sync_group_response() {
    let start = |hook: &Arc<Interrupt>| {
        let site = site(28);
        let running = GroupBroker::try_start(&site, 1, hook.clone()).unwrap();
        (site, running)
    };
    let counted = Interrupt::none();
    drop(start(&counted));
    let at = counted.steps();
    // A crash during the write: no member has received an assignment.
    let (site, running) = start(&Interrupt::new(at, InterruptMode::Hold));
    let joined = running.join("g", new_member());
    let mut response = running.sync("g", &joined);
    site.world.advance(Duration::from_secs(5));
    assert!(response.try_recv().is_err());
    site.world.kill(1);
    site.volume.power_cut(28);
    assert_eq!(GroupBroker::start(&site, 2).state("g"), None);
    // A failed write: the member gets an error and retries, and the group is then durable.
    let mut rejections = 0;
    for step in at..at + 8 {
        let failed = InterruptMode::Once(StepOutcome::Fail(StepFault::NoSpace));
        let (site, running) = start(&Interrupt::new(step, failed));
        let joined = running.join("g", new_member());
        let sync = || {
            let response = running.sync("g", &joined);
            site.world.run(response).unwrap().unwrap()
        };
        while let Err(error) = sync() {
            assert_eq!(error, GroupError::CoordinatorNotAvailable);
            rejections += 1;
            assert!(rejections < 100, "step {step}");
            site.world.advance(Duration::from_secs(1));
        }
        assert_member_survives_crash(&site, &joined);
    }
    assert!(rejections > 0, "no step failed");
}

fn assert_member_survives_crash(site: &Site, joined: &JoinSuccess) {
    site.world.kill(1);
    site.volume.power_cut(29);
    let second = GroupBroker::start(site, 2);
    assert_eq!(second.fetch("g"), BTreeMap::new());
    assert_eq!(second.commit_as("g", joined, 5), Ok(()));
}
