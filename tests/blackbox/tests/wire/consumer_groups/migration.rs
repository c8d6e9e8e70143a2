//! A group changes its protocol.

use blackbox::raw::group as classic;
use bytes::Bytes;
use kafka_protocol::messages::{ConsumerProtocolAssignment, JoinGroupResponse};
use kafka_protocol::protocol::Decodable as _;

use super::{Group, SETTINGS, member, shared};
use crate::kit::{Target, differs, text};

impl Group {
    /// An eager classic member joins, and so owns nothing.
    pub(super) async fn join(&mut self, id: &str) -> JoinGroupResponse {
        classic::join(&mut self.client, self.name, id, self.name, 60_000)
            .await
            .unwrap()
    }

    /// Sends SyncGroup and returns the assigned partitions. A leader assigns itself `assignment`.
    async fn sync_with(&mut self, joined: &JoinGroupResponse, assignment: Bytes) -> Vec<i32> {
        let given = [(joined.member_id.clone(), assignment)];
        let synced = classic::sync(&mut self.client, self.name, joined, &given)
            .await
            .unwrap();
        assert_eq!(synced.error_code, 0);
        let assignment = ConsumerProtocolAssignment::decode(&mut synced.assignment.slice(2..), 0);
        let topics = assignment.unwrap().assigned_partitions.into_iter();
        topics.flat_map(|it| it.partitions).collect()
    }

    pub(super) async fn sync(&mut self, joined: &JoinGroupResponse) -> Vec<i32> {
        self.sync_with(
            joined,
            classic::assignment(self.name, &[0, 1, 2, 3]).unwrap(),
        )
        .await
    }

    pub(super) async fn classic_heartbeat(&mut self, joined: &JoinGroupResponse) -> i16 {
        let (id, generation) = (&joined.member_id, joined.generation_id);
        classic::heartbeat(&mut self.client, self.name, id, generation)
            .await
            .unwrap()
    }
}

#[tokio::test]
async fn a_running_group_moves_to_the_consumer_protocol_and_back() {
    let target = shared();
    let mut group = Group::new(&target, "rolling").await;
    let first = group.join("").await;
    let id = first.member_id.as_str();
    assert_eq!(group.sync(&first).await.len(), 4);

    let mut new = member("new");
    group.heartbeat(&mut new).await;
    assert_eq!((new.epoch, new.owned.len()), (first.generation_id + 1, 0));
    let members = group.describe().await.members.into_iter();
    let mut types: Vec<_> = members.map(|it| it.member_type).collect();
    types.sort_unstable();
    assert_eq!(types, [0, 1]);
    assert_eq!(group.classic_heartbeat(&first).await, 27);
    assert_eq!(
        group
            .commit((id, first.generation_id), &[0, 1, 2, 3], 8)
            .await,
        0
    );

    let second = group.join(id).await;
    assert_eq!(
        (second.generation_id, second.leader.as_str()),
        (new.epoch, "")
    );
    let kept = group.sync(&second).await;
    group.heartbeat(&mut new).await;
    assert!(kept.len() == 2 && new.owned.len() == 2 && !kept.contains(&new.owned[0]));
    assert_eq!(
        (
            group.classic_heartbeat(&second).await,
            group.classic_heartbeat(&first).await
        ),
        (0, 22)
    );
    assert_eq!(
        group.commit((id, first.generation_id), &new.owned, 8).await,
        22
    );

    group.leave(&new, -1).await;
    assert_eq!(group.describe().await.error_code, 69);
    assert_eq!(group.classic_heartbeat(&second).await, 27);
    let third = group.join(id).await;
    assert_eq!(
        (third.generation_id, third.leader.as_str()),
        (new.epoch + 1, id)
    );
    assert_eq!(group.sync(&third).await.len(), 4);
}

#[tokio::test]
async fn an_assignment_with_user_data_prevents_the_upgrade() {
    let target = shared();
    let sticky = differs("sticky-user-data", 69, 0);
    for (assignor, code) in [("custom", 69), ("cooperative-sticky", sticky)] {
        let mut group = Group::new(&target, assignor).await;
        let mut join = classic::join_request(assignor, "", assignor, 60_000).unwrap();
        join.protocols[0].name = text(assignor);
        let joined = group.client.call(&join, 3).await.unwrap();
        group
            .sync_with(&joined, Bytes::from_static(b"\0\0\0\0\0\0\0\0\0\x01x"))
            .await;
        assert_eq!(group.heartbeat_code(&member("new")).await, code);
        assert_eq!(
            group.classic_heartbeat(&joined).await,
            if code == 0 { 27 } else { 0 }
        );
    }
}

#[tokio::test]
async fn without_migration_only_an_empty_group_changes_and_keeps_its_offsets() {
    let policy = [("group.consumer.migration.policy", "disabled")];
    let target = Target::start(&[&SETTINGS[..], &policy].concat());
    let mut group = Group::new(&target, "fixed").await;
    let joined = group.join("").await;
    group.sync(&joined).await;
    assert_eq!(
        group
            .commit((&joined.member_id, joined.generation_id), &[0], 8)
            .await,
        0
    );
    let mut new = member("new");
    assert_eq!(group.heartbeat_code(&new).await, 69);
    classic::leave(&mut group.client, "fixed", &joined.member_id)
        .await
        .unwrap();

    group.settle(&mut [&mut new]).await;
    assert_eq!(group.join("").await.error_code, 23);
    group.leave(&new, -1).await;
    let joined = group.join("").await;
    assert_eq!(group.sync(&joined).await.len(), 4);
    let committed = classic::committed(&mut group.client, "fixed", "fixed", 1).await;
    assert_eq!(committed.unwrap(), [7]);
}
