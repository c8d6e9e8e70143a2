//! Crashes, races, and moves between three brokers.

use std::collections::BTreeSet;
use std::time::Duration;

use blackbox::cluster::Cluster;
use blackbox::raw::route::{self, Role};
use blackbox::wallclock::wait_briefly;
use tempfile::TempDir;

use super::consumer::{Consumer, acquired, errors, partitions};
use super::{ACCEPT, Group, LIMIT, LOCK, REJECT, RELEASE, RESET, create, shared, start};
use crate::groups::connect;
use crate::kit::skipped_on_kafka;

#[tokio::test]
async fn a_kill_keeps_members_and_acknowledgements_within_a_batch() {
    let target = start(&[]);
    let mut group = Group::new(&target, "killed", &[100]).await;
    let epoch = group.join("b").await;
    let mut a = group.consumer("a").await.limited(20);
    assert_eq!(a.take(20).await, [(0, 19, 1)]);
    assert_eq!(a.acks(&[(0, 4, &[ACCEPT]), (5, 9, &[RELEASE])]).await, 0);
    assert_eq!(a.ack(15, 19, REJECT).await, 0);

    target.kill_and_restart();
    group.client = connect(&target, group.name).await;
    assert_eq!(group.heartbeat("b", epoch).await.member_epoch, epoch);
    assert_eq!(group.config(RESET).await, "earliest");
    assert_eq!(group.progress().await.1, 90);
    a.client = group.leader().await;
    assert_eq!(a.acks(&[]).await, 122);
    let mut a = group.consumer("a").await.limited(5);
    // A release is stored with its delivery count. An acquisition is not stored.
    assert_eq!(a.take(5).await, [(5, 9, 2)]);
    for first in (10..100).step_by(5).filter(|it| *it != 15) {
        assert_eq!(a.take(5).await, [(first, first + 4, 1)]);
    }
    assert_eq!(a.take(0).await, []);
    target.assert_log_clean(&[]);
}

/// Produces 60 records, and returns a consumer that has locked them for a second.
async fn lock_briefly(group: &mut Group) -> Consumer {
    group.set(LIMIT, "10").await;
    group.set(LOCK, "1000").await;
    group.produce(&[60]).await;
    let mut a = group.consumer("a").await;
    assert_eq!(a.take(60).await, [(0, 59, 1)]);
    a
}

/// Accepts these records one by one until after their locks expire. Returns the confirmed offsets.
async fn accept_slowly(a: &mut Consumer) -> BTreeSet<i64> {
    let mut confirmed = BTreeSet::new();
    let mut pace = tokio::time::interval(Duration::from_millis(20));
    for offset in (1..60).rev() {
        pace.tick().await;
        match a.ack(offset, offset, ACCEPT).await {
            0 => confirmed.extend([offset]),
            code => assert!([3, 6, 121].contains(&code), "{code}"),
        }
    }
    confirmed
}

/// Accepts records until there is no lag, and returns the delivered offsets.
async fn finish(group: &mut Group) -> BTreeSet<i64> {
    let (mut b, mut delivered) = (group.consumer("b").await, BTreeSet::new());
    wait_briefly("no lag", async || {
        for (first, last, _) in acquired(&b.fetch(&[]).await) {
            delivered.extend(first..=last);
            b.ack(first, last, ACCEPT).await;
        }
        group.progress().await.1 == 0
    })
    .await;
    delivered
}

#[tokio::test]
async fn accepts_that_race_lock_expiry_are_either_final_or_redelivered() {
    let target = shared();
    let mut group = Group::new(&target, "race", &[]).await;
    let mut a = lock_briefly(&mut group).await;
    let confirmed = accept_slowly(&mut a).await;
    assert_eq!(
        finish(&mut group).await,
        &(0..60).collect::<BTreeSet<_>>() - &confirmed
    );
}

impl Group {
    /// Starts three brokers, and picks a partition that the coordinator does not lead.
    pub(super) async fn on_cluster() -> (TempDir, Cluster, Self) {
        let dir = tempfile::tempdir().unwrap();
        let options = |id| {
            let mut options = crate::brokers::options(id);
            let bound = "group.share.min.record.lock.duration.ms=1000";
            options.overrides.push(bound.to_owned());
            options
        };
        let cluster = Cluster::start(&dir.path().join("data"), options).unwrap();
        let (name, bootstrap) = ("g", cluster.bootstrap());
        let mut client = route::connect(&bootstrap, Role::Group(name)).await.unwrap();
        let mut group = Self {
            topic: create(&mut client, name, 3).await,
            client,
            bootstrap,
            name,
            partition: 0,
        };
        while group.leader_id().await == group.coordinator_id().await {
            group.partition += 1;
        }
        group.set(RESET, "earliest").await;
        group.join("a").await;
        (dir, cluster, group)
    }

    async fn leader_id(&self) -> usize {
        let role = Role::Partition(self.name, self.partition);
        route::find(&self.bootstrap, role).await.unwrap().0
    }

    async fn coordinator_id(&self) -> usize {
        let role = Role::Group(self.name);
        route::find(&self.bootstrap, role).await.unwrap().0
    }

    async fn await_takeover(&mut self, cluster: &Cluster) {
        cluster.await_takeover().unwrap();
        self.bootstrap = cluster.bootstrap();
        let role = Role::Group(self.name);
        self.client = route::connect(&self.bootstrap, role).await.unwrap();
    }
}

#[tokio::test]
async fn a_new_leader_delivers_exactly_the_unfinished_records() {
    if skipped_on_kafka() {
        return;
    }
    let (_dir, mut cluster, mut group) = Group::on_cluster().await;
    group.produce(&[10, 10]).await;
    let (mut a, leader) = (group.consumer("a").await, group.leader_id().await);
    let misrouted = group.call(&a.next, 1).await;
    assert_eq!(errors(&misrouted), [(6, 0)]);
    let hint = partitions(&misrouted)
        .next()
        .unwrap()
        .current_leader
        .leader_id;
    assert_eq!(usize::try_from(hint), Ok(leader));
    assert_eq!(misrouted.node_endpoints[0].node_id.0, hint);
    assert_eq!(a.take(20).await, [(0, 19, 1)]);
    assert_eq!(a.acks(&[(0, 9, &[ACCEPT]), (15, 18, &[ACCEPT])]).await, 0);
    assert_eq!(group.progress().await, (10, 6));

    cluster.kill(leader).unwrap();
    group.await_takeover(&cluster).await;
    let mut a = group.consumer("a").await;
    assert_eq!(a.drain(19).await, [10, 11, 12, 13, 14, 19]);
    assert_eq!(group.progress().await, (20, 0));
}

#[tokio::test]
async fn locks_survive_a_coordinator_move() {
    if skipped_on_kafka() {
        return;
    }
    let (_dir, mut cluster, mut group) = Group::on_cluster().await;
    group.produce(&[10]).await;
    let (mut a, epoch) = (group.consumer("a").await, group.join("a").await);
    assert_eq!(a.take(10).await, [(0, 9, 1)]);
    assert_eq!(a.ack(5, 9, ACCEPT).await, 0);
    cluster.stop(group.coordinator_id().await).unwrap();
    group.await_takeover(&cluster).await;
    assert_eq!(group.heartbeat("a", epoch).await.error_code, 0);
    assert_eq!(group.progress().await, (0, 5));
    assert_eq!(a.ack(0, 4, ACCEPT).await, 0);
    assert_eq!(group.progress().await, (10, 0));
}

#[tokio::test]
async fn failed_writes_return_no_confirmed_record_and_leak_no_lock() {
    if skipped_on_kafka() {
        return;
    }
    let (_dir, mut cluster, mut group) = Group::on_cluster().await;
    let mut a = lock_briefly(&mut group).await;
    cluster.kill(group.coordinator_id().await).unwrap();
    let confirmed = accept_slowly(&mut a).await;
    group.await_takeover(&cluster).await;
    let delivered = finish(&mut group).await;
    assert!(delivered.contains(&0), "{delivered:?}");
    assert!(delivered.is_disjoint(&confirmed), "{confirmed:?}");
}

#[tokio::test]
async fn a_reset_overrides_the_state_that_a_leader_has_loaded() {
    if skipped_on_kafka() {
        return;
    }
    let (_dir, _cluster, mut group) = Group::on_cluster().await;
    group.produce(&[10]).await;
    let (mut a, mut b) = (group.consumer("a").await, group.consumer("b").await);
    assert_eq!(a.take(10).await, [(0, 9, 1)]);
    group.leave("a").await;
    assert_eq!(group.reset(7).await, 0);
    assert_ne!(a.ack(0, 9, ACCEPT).await, 0);
    assert_eq!(group.progress().await, (7, 3));
    assert_eq!(a.drain(9).await, [7, 8, 9]);
    // This time the leader has nothing to write.
    assert_eq!(group.reset(8).await, 0);
    group.produce(&[1]).await;
    group.join("b").await;
    assert_eq!(b.drain(10).await, [8, 9, 10]);
}
