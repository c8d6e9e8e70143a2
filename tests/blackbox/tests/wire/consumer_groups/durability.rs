//! What the group's file holds, and when it is written.

use super::{Group, SETTINGS, member};
use crate::groups::connect;
use crate::kit::{Target, skipped_on_kafka};

impl Group {
    async fn restart(&mut self, target: &Target) {
        target.kill_and_restart();
        self.client = connect(target, self.name).await;
    }
}

#[tokio::test]
async fn a_restart_during_a_revocation_keeps_epochs_and_owners() {
    let target = Target::start(&SETTINGS);
    let mut group = Group::new(&target, "restarted").await;
    let (mut a, mut b) = (member("a"), member("b"));
    assert_eq!(
        group
            .configure("consumer.session.timeout.ms", "60000")
            .await,
        0
    );
    group.settle(&mut [&mut a]).await;
    group.heartbeat(&mut b).await;
    group.heartbeat(&mut a).await;
    let before = group.describe().await;
    group.restart(&target).await;
    group.heartbeat(&mut b).await;
    assert!(b.owned.is_empty());
    assert_eq!(group.describe().await, before);
    group.settle(&mut [&mut a, &mut b]).await;
    assert_eq!((a.epoch, b.epoch), (before.group_epoch, before.group_epoch));
    assert_eq!(group.config("consumer.session.timeout.ms").await.0, "60000");
}

/// The partitions of the member that left must find an owner.
#[tokio::test]
async fn a_restart_during_a_downgrade_still_rebalances() {
    if skipped_on_kafka() {
        return;
    }
    let target = Target::start(&SETTINGS);
    let mut group = Group::new(&target, "downgraded").await;
    let mut new = member("new");
    group.heartbeat(&mut new).await;
    let joined = group.join("").await;
    assert!(group.sync(&joined).await.is_empty());
    group.restart(&target).await;
    assert_eq!(group.classic_heartbeat(&joined).await, 0);
    group.leave(&new, -1).await;
    group.restart(&target).await;
    assert_eq!(group.classic_heartbeat(&joined).await, 27);
    let joined = group.join(&joined.member_id).await;
    assert_eq!(group.sync(&joined).await.len(), 4);
    group.restart(&target).await;
    assert_eq!(group.classic_heartbeat(&joined).await, 0);
}

#[tokio::test]
async fn a_heartbeat_that_changes_nothing_writes_nothing() {
    if skipped_on_kafka() {
        return;
    }
    let target = super::shared();
    let mut group = Group::new(&target, "quiet").await;
    let (mut a, mut b) = (member("a"), member("b"));
    group.settle(&mut [&mut a]).await;
    let file = target.gateway(|_, dir| dir.join("__cluster/__consumer_offsets/quiet.json"));
    let written = || std::fs::metadata(&file).unwrap().modified().unwrap();
    let before = written();
    for _ in 0..50 {
        group.heartbeat(&mut a).await;
        assert_eq!(group.send(group.minimal_request(&a)).await.error_code, 0);
    }
    assert_eq!(written(), before);
    group.heartbeat(&mut b).await;
    assert!(
        std::fs::read_to_string(&file)
            .unwrap()
            .contains(r#""memberId":"b""#)
    );
}
