//! The initial offset, transactions, compaction and retention.

use blackbox::raw::ops;
use blackbox::wallclock::wait_briefly;

use super::{ACCEPT, Group, RELEASE, RESET, assigned, create, n, shared};
use crate::compaction::{EAGER_COMPACTION, NO_PRODUCER, await_compacted, keyed, set_config};
use crate::kit::{P, Target, differs, end_offset, now_ms, produce};
use crate::transactions::send;
use crate::txn_apis::{self, Session};

impl Group {
    async fn produce_key(&mut self, key: &str, hours_ago: i64) {
        let time = now_ms() - hours_ago * 3_600_000;
        let batch = keyed(NO_PRODUCER, time, &[(key, Some("v"))]);
        assert_eq!(produce(&mut self.client, self.name, batch).await.0, 0);
    }

    /// Opens a transaction with two records.
    pub(super) async fn begin(&self, target: &Target, id: &str) -> Session {
        let client = &mut txn_apis::connect(target, id).await;
        let session = txn_apis::new_session(client, id).await;
        let producer = P(session.0, session.1, 0, 2);
        assert_eq!(send(client, id, self.name, producer, 12).await.0, 0);
        session
    }

    async fn end(&mut self, id: &str, session: Session, commit: bool) {
        let client = &mut self.client;
        assert_eq!(txn_apis::end(client, id, session, commit, 5).await.0, 0);
        let state = if commit {
            "CompleteCommit"
        } else {
            "CompleteAbort"
        };
        txn_apis::await_state(client, id, state).await;
    }
}

#[tokio::test]
async fn the_first_fetch_applies_auto_offset_reset() {
    let target = shared();
    for (name, reset, first) in [
        ("earliest", "earliest", 0),
        ("recent", "by_duration:PT2H", 1),
    ] {
        let mut group = Group::new(&target, name, &[]).await;
        group.set(RESET, reset).await;
        group.produce_key("k", 3).await;
        group.produce_key("k", 1).await;
        assert_eq!(
            group.consumer("a").await.take(2 - first).await,
            [(first, 1, 1)]
        );
    }
    let mut group = Group::missing(&target, "latest", 1).await;
    group.join("a").await;
    group.produce(&[3]).await;
    let mut a = group.consumer("a").await;
    // Kafka may resolve the offset after the first fetch has returned.
    wait_briefly("a new record", async || {
        let taken = a.take(0).await;
        assert!(taken.iter().all(|it| it.0 >= 3), "{taken:?}");
        group.produce(&[1]).await;
        !taken.is_empty()
    })
    .await;
}

#[tokio::test]
async fn read_uncommitted_delivers_open_and_aborted_transactions() {
    let target = shared();
    let mut group = Group::new(&target, "uncommitted", &[]).await;
    let aborted = group.begin(&target, "u-aborted").await;
    group.end("u-aborted", aborted, false).await;
    group.begin(&target, "u-open").await;
    let expected = differs("share-markers", vec![(0, 4, 1)], vec![(0, 1, 1), (3, 4, 1)]);
    assert_eq!(group.consumer("a").await.take(4).await, expected);
}

#[tokio::test]
async fn read_committed_waits_for_open_transactions_and_skips_aborted_ones() {
    let target = shared();
    let mut group = Group::new(&target, "committed", &[1]).await;
    group.set("share.isolation.level", "read_committed").await;
    let aborted = group.begin(&target, "c-aborted").await;
    let committed = group.begin(&target, "c-committed").await;
    group.end("c-committed", committed, true).await;
    let mut a = group.consumer("a").await;
    assert_eq!(a.take(1).await, [(0, 0, 1)]);
    assert_eq!(a.ack(0, 0, ACCEPT).await, 0);
    assert_eq!(a.take(0).await, []);
    assert_eq!(group.progress().await.1, 5);
    group.end("c-aborted", aborted, false).await;
    // The same producer commits after its abort.
    let again = group.begin(&target, "c-aborted").await;
    group.end("c-aborted", again, true).await;
    group.produce(&[1]).await;
    assert_eq!(a.drain(10).await, [3, 4, 7, 8, 10]);
    group.await_lag(0).await;
}

#[tokio::test]
async fn compacted_offsets_do_not_hold_back_the_start_offset() {
    let target = shared();
    let mut group = Group::new(&target, "compacted", &[]).await;
    // Archived records would prevent the change of the policy.
    let archives = "remote.storage.enable";
    set_config(&mut group.client, group.name, archives, "false").await;
    for key in ["x", "y", "x", "x", "x"] {
        group.produce_key(key, 0).await;
    }
    let mut a = group.consumer("a").await.limited(3);
    assert_eq!(a.take(3).await, [(0, 2, 1)]);
    a.close().await;
    for (key, value) in EAGER_COMPACTION
        .into_iter()
        .chain([("cleanup.policy", "compact")])
    {
        set_config(&mut group.client, group.name, key, value).await;
    }
    let kept = [(1, "y"), (4, "x")].map(|(at, key)| (at, key.into(), Some("v".into())));
    await_compacted(&mut group.client, group.name, &kept).await;
    assert_eq!(a.drain(4).await, [1, 4]);
    let end = end_offset(&mut group.client, group.name).await;
    group.produce_key("z", 0).await;
    a.drain(end).await;
    assert!(group.progress().await.0 >= 5);
}

#[tokio::test]
async fn retention_raises_the_start_offset() {
    let target = shared();
    let mut group = Group::new(&target, "retained", &[]).await;
    for _ in 0..3 {
        group.produce_key("k", 3).await;
    }
    let mut a = group.consumer("a").await.limited(1);
    assert_eq!(a.take(1).await, [(0, 0, 1)]);
    assert_eq!(a.ack(0, 0, RELEASE).await, 0);
    set_config(&mut group.client, group.name, "retention.ms", "3600000").await;
    wait_briefly("retention", async || {
        let start = ops::list_offsets(&mut group.client, group.name, 1, ops::EARLIEST);
        start.await.unwrap() == [3]
    })
    .await;
    group.produce_key("k", 0).await;
    assert_eq!(a.drain(3).await, [3]);
    assert_eq!(
        group.progress().await,
        (differs("share-start-offset", 3, 4), 0)
    );
}

#[tokio::test]
async fn acknowledging_deleted_records_does_not_lower_the_start_offset() {
    let target = shared();
    let mut group = Group::new(&target, "trimmed", &[5; 3]).await;
    let mut a = group.consumer("a").await.limited(5);
    assert_eq!(a.take(5).await, [(0, 4, 1)]);
    let trim = request!(DeleteRecordsRequest: timeout_ms = 30_000,
        topics[name = n("trimmed"), partitions[offset = 12]]);
    assert_eq!(group.code(&trim, 2).await, 0);
    let first = differs("share-deleted-records", 10, 12);
    assert_eq!(a.take(3).await, [(first, 14, 1)]);
    assert_eq!(a.acks(&[(0, 2, &[ACCEPT]), (3, 4, &[RELEASE])]).await, 0);
    assert_eq!(a.ack(12, 14, RELEASE).await, 0);
    assert_eq!(group.progress().await, (12, 3));
    assert_eq!(a.take(3).await, [(12, 14, 2)]);
}

#[tokio::test]
async fn an_added_partition_starts_at_its_first_record_despite_latest() {
    let target = shared();
    let mut group = Group::missing(&target, "grown", 1).await;
    group.join("a").await;
    assert_eq!(group.consumer("a").await.take(0).await, []);
    let grow = request!(CreatePartitionsRequest: timeout_ms = 30_000,
        topics[name = n("grown"), count = 2, assignments = None]);
    assert_eq!(group.code(&grow, 3).await, 0);
    ops::await_topic(&mut group.client, "grown", 2)
        .await
        .unwrap();
    group.partition = 1;
    group.produce(&[3]).await;
    wait_briefly("the new partition", async || {
        assigned(&group.heartbeat("a", 0).await).len() == 2
    })
    .await;
    assert_eq!(group.consumer("b").await.take(3).await, [(0, 2, 1)]);
}

#[tokio::test]
async fn a_recreated_topic_inherits_no_progress() {
    let target = shared();
    let mut group = Group::new(&target, "recreated", &[2]).await;
    assert_eq!(group.consumer("a").await.drain(1).await, [0, 1]);
    ops::delete_topic(&mut group.client, group.name)
        .await
        .unwrap();
    wait_briefly("no assignment", async || {
        assigned(&group.heartbeat("a", 0).await).is_empty()
    })
    .await;
    group.topic = create(&mut group.client, group.name, 1).await;
    group.produce(&[3]).await;
    group.join("b").await;
    assert_eq!(group.consumer("b").await.take(3).await, [(0, 2, 1)]);
}
