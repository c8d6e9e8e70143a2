//! Offset requests and member epochs.

use blackbox::raw::{RawClient, group as classic, ops, txn};
use blackbox::wallclock::wait_until;
use kafka_protocol::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, OffsetDeleteRequest, OffsetFetchRequest, TxnOffsetCommitRequest,
};

use super::{Group, member, shared};
use crate::groups::group_id;
use crate::kit::{differs, text};

/// Sends TxnOffsetCommit in a new transaction, and returns its error code. `id` names the
/// group, the topic and the transaction.
pub(crate) async fn txn_commit(
    client: &mut RawClient,
    id: &str,
    (member, epoch): (&str, i32),
    partition: i32,
) -> i16 {
    txn::await_coordinator(client, id).await.unwrap();
    let mut session = kafka_protocol::messages::InitProducerIdResponse::default();
    wait_until("a session", async || {
        session = client
            .call(&txn::init_request(id, 60_000), 4)
            .await
            .unwrap();
        session.error_code == 0
    })
    .await;
    let add = AddOffsetsToTxnRequest::default()
        .with_transactional_id(text(id).into())
        .with_producer_id(session.producer_id)
        .with_producer_epoch(session.producer_epoch)
        .with_group_id(group_id(id));
    assert_eq!(client.call(&add, 3).await.unwrap().error_code, 0);
    let offset = TxnOffsetCommitRequestPartition::default().with_partition_index(partition);
    let topic = TxnOffsetCommitRequestTopic::default().with_name(ops::topic_name(id));
    let request = TxnOffsetCommitRequest::default()
        .with_transactional_id(add.transactional_id)
        .with_producer_id(add.producer_id)
        .with_producer_epoch(add.producer_epoch)
        .with_group_id(add.group_id)
        .with_member_id(text(member))
        .with_generation_id(epoch)
        .with_topics(vec![topic.with_partitions(vec![offset])]);
    client.call(&request, 3).await.unwrap().topics[0].partitions[0].error_code
}

impl Group {
    pub(super) async fn commit(
        &mut self,
        by: (&str, i32),
        partitions: &[i32],
        version: i16,
    ) -> i16 {
        let offsets: Vec<_> = partitions.iter().map(|it| (*it, 7)).collect();
        let request = classic::commit_request(self.name, by, self.name, &offsets);
        self.client.call(&request, version).await.unwrap().topics[0].partitions[0].error_code
    }

    async fn txn_commit(&mut self, by: (&str, i32), partition: i32) -> i16 {
        txn_commit(&mut self.client, self.name, by, partition).await
    }

    async fn fetch(&mut self, member: Option<&str>, epoch: i32) -> i16 {
        let request_group = OffsetFetchRequestGroup::default().with_group_id(group_id(self.name));
        let request_group = request_group
            .with_member_id(member.map(text))
            .with_member_epoch(epoch);
        let request =
            OffsetFetchRequest::default().with_groups(vec![request_group.with_topics(None)]);
        self.client.call(&request, 9).await.unwrap().groups[0].error_code
    }
}

#[tokio::test]
async fn old_epoch_commits_only_partitions_owned_since_that_epoch() {
    let target = shared();
    let mut group = Group::new(&target, "epochs").await;
    let (mut a, mut b) = (member("a"), member("b"));
    group.settle(&mut [&mut a]).await;
    let old = ("a", a.epoch);
    group.heartbeat(&mut b).await;
    group.heartbeat(&mut a).await;
    let (kept, moved) = (a.owned[0], (0..4).find(|it| !a.owned.contains(it)).unwrap());
    assert_eq!(group.commit(old, &[moved], 9).await, 0, "while it revokes");
    group.settle(&mut [&mut a, &mut b]).await;
    assert_eq!(group.commit(old, &[moved], 9).await, 113);

    group.leave(&b, -1).await;
    group.settle(&mut [&mut a]).await;
    for (by, partition, plain, transactional) in [
        (old, kept, 0, 0),
        (old, moved, 113, 22),
        (("a", a.epoch), moved, 0, 0),
        (("a", a.epoch + 1), kept, 113, 22),
        (("b", b.epoch), moved, 25, 25),
        (("", -1), kept, 25, 0),
    ] {
        assert_eq!(group.commit(by, &[partition], 9).await, plain, "{by:?}");
        assert_eq!(
            group.txn_commit(by, partition).await,
            transactional,
            "{by:?}"
        );
    }
    assert_eq!(group.commit(old, &[kept, moved], 9).await, 113);
    assert_eq!(group.commit(("a", a.epoch), &[kept], 8).await, 35);
    for (by, epoch, code) in [
        (None, -1, 0),
        (Some("a"), a.epoch, 0),
        (Some("a"), old.1, 113),
        (Some("b"), b.epoch, 25),
    ] {
        assert_eq!(group.fetch(by, epoch).await, code, "{by:?} {epoch}");
    }
}

#[tokio::test]
async fn unstable_offset_is_distinguishable_from_a_missing_one() {
    let target = shared();
    let mut group = Group::new(&target, "unstable").await;
    assert_eq!(group.commit(("", -1), &[0], 9).await, 0);
    assert_eq!(group.txn_commit(("", -1), 0).await, 0);
    let request_group = OffsetFetchRequestGroup::default().with_group_id(group_id("unstable"));
    let request = OffsetFetchRequest::default().with_groups(vec![request_group.with_topics(None)]);
    let response = group
        .client
        .call(&request.with_require_stable(true), 9)
        .await
        .unwrap();
    let found = &response.groups[0].topics[0].partitions[0];
    let offset = differs("unstable-offset", -1, -1000);
    assert_eq!((found.error_code, found.committed_offset), (88, offset));
}

#[tokio::test]
async fn tools_change_offsets_once_the_group_is_empty() {
    let target = shared();
    let mut group = Group::new(&target, "emptied").await;
    let mut a = member("a");
    group.settle(&mut [&mut a]).await;
    assert_eq!(group.commit(("a", a.epoch), &[0, 1], 9).await, 0);
    let topic = OffsetDeleteRequestTopic::default().with_name(ops::topic_name("emptied"));
    let topic = topic.with_partitions(vec![OffsetDeleteRequestPartition::default()]);
    let delete = OffsetDeleteRequest::default().with_group_id(group_id("emptied"));
    let delete = delete.with_topics(vec![topic]);
    assert_eq!(
        group.client.call(&delete, 0).await.unwrap().topics[0].partitions[0].error_code,
        86
    );
    group.leave(&a, -1).await;
    assert_eq!(
        group.client.call(&delete, 0).await.unwrap().topics[0].partitions[0].error_code,
        0
    );
    assert_eq!(group.commit(("", -1), &[3], 8).await, 0);
    let committed = classic::committed(&mut group.client, "emptied", "emptied", 4).await;
    assert_eq!(committed.unwrap(), [-1, 7, -1, 7]);
}
