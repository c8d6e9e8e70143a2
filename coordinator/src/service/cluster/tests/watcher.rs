//! A follower's polls of a volume on a file server or in a database.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use store_adapter::runtime::BoxFuture;
use store_adapter::volume::memory::{Step, StepFault, StepHook, StepOp, StepOutcome};

use super::world::{Site, World, config, host};
use crate::service::cluster::{ClusterNode, Membership, Secret};
use crate::volume::layout::{StateFile, secret_path};

/// Counts polls, and fails every step while its flag is set.
#[derive(Debug, Default)]
struct Polls(AtomicU32, AtomicBool);

impl StepHook for Polls {
    fn before(&self, step: &Step) -> BoxFuture<'static, StepOutcome> {
        let is_poll = step.op == StepOp::Open && step.path == StateFile::Assignment.path();
        self.0.fetch_add(is_poll.into(), Ordering::Relaxed);
        Box::pin(std::future::ready(if self.1.load(Ordering::Relaxed) {
            StepOutcome::Fail(StepFault::Io)
        } else {
            StepOutcome::Proceed
        }))
    }
}

/// A controller and a follower that have been idle for a while.
fn pair(site: &Site) -> [(ClusterNode, Arc<Polls>); 2] {
    let nodes = [0_u8, 1].map(|id| {
        let mut membership = Membership::new("store", Secret::new([0; 32]));
        membership.polls_sparingly = true;
        let polls = Arc::new(Polls::default());
        let joining = ClusterNode::join(
            site.world.env(id.into()),
            Arc::new(site.volume.mount(polls.clone(), None).into_database()),
            (Arc::new(host(&id.to_string(), 1)), site.identity.clone()),
            config(id.into()),
            None,
            Some(membership),
        );
        (site.world.run(joining).unwrap().unwrap(), polls)
    });
    site.world.advance(Duration::from_secs(30));
    nodes
}

#[test]
fn an_idle_follower_polls_once_per_heartbeat_and_still_takes_over() {
    let world = World::new(1);
    let [_controller, (follower, polls)] = pair(&Site::new(&world));
    polls.0.store(0, Ordering::Relaxed);
    world.advance(Duration::from_secs(20));
    let polls = polls.0.load(Ordering::Relaxed);
    assert!((19..=21).contains(&polls), "{polls}");
    world.kill(0);
    world.advance(Duration::from_millis(2400));
    assert!(!follower.is_controller());
    world.advance(Duration::from_millis(2400));
    assert!(follower.is_controller());
}

#[test]
fn a_broker_gets_time_to_reconnect_after_an_outage_of_the_database() {
    let world = World::new(1);
    let [(_controller, late), (follower, early)] = pair(&Site::new(&world));
    late.1.store(true, Ordering::Relaxed);
    early.1.store(true, Ordering::Relaxed);
    world.advance(Duration::from_secs(12));
    early.1.store(false, Ordering::Relaxed);
    world.advance(Duration::from_secs(12));
    assert!(!follower.is_controller());
    world.advance(Duration::from_secs(6));
    assert!(follower.is_controller());
}

#[test]
fn an_assignment_is_corrupt_only_if_it_stays_empty() {
    let site = Site::new(&World::new(1));
    let [_controller, (follower, _)] = pair(&site);
    let path = StateFile::Assignment.path();
    let whole = &site.files()[path.as_str()];
    for _ in 0..2 {
        site.put(&path, b"");
        let node = follower.clone();
        assert_eq!(
            site.world.run(async move { node.refresh().await }),
            Some(false)
        );
        site.put(&path, whole);
        site.world.advance(Duration::from_secs(5));
    }
    assert!(follower.corrupt_files().is_empty());
    site.put(&path, b"");
    site.world.advance(Duration::from_secs(5));
    assert_eq!(follower.corrupt_files().len(), 1);
}

#[test]
fn brokers_follow_a_replaced_secret_but_not_a_half_written_one() {
    let site = Site::new(&World::new(1));
    let nodes = pair(&site);
    let new = format!(r#"{{"secret":"{}AQE="}}"#, "AQEB".repeat(10));
    for (content, expected) in [(&new[..20], 0), (&new[..], 1)] {
        site.put(&secret_path(), content.as_bytes());
        site.world.advance(Duration::from_secs(62));
        for (node, _) in &nodes {
            assert_eq!(node.secret().unwrap().bytes()[..], [expected; 32]);
        }
    }
}
