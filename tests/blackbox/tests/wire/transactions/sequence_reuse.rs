//! A producer aborts without having seen a response, and reuses that batch's sequence numbers.

use blackbox::raw::{RawClient, ops};

use super::reading::open_txn;
use super::{TV1, TV2, batch, finish, send};
use crate::kit::{P, Target, differs, end_offset, produce_request, skipped_on_kafka, txn_version};
use crate::trimming::delete_records;
use crate::txn_apis::{self, Session, add, await_state, connect, describe, end, id_of};

const REUSED: &str = "sequence-reused-after-abort";

/// A transactional producer whose id is also its topic.
struct Producer {
    client: RawClient,
    id: &'static str,
    session: Session,
}

impl Producer {
    /// Commits sequence number 0 at offset 0, then aborts 1-2 at offset 2 and 3 at offset 4.
    async fn after_abort(target: &Target, id: &'static str) -> Self {
        target.with_topic(id, 2).await;
        let (client, session) = open_txn(target, id).await;
        let mut producer = Self {
            client,
            id,
            session,
        };
        assert_eq!(producer.send(0, 1).await, (0, 0));
        finish(&mut producer.client, id, session, true).await;
        producer.add(0).await;
        assert_eq!(producer.send(1, 2).await, (0, 2));
        assert_eq!(producer.send(3, 1).await, (0, 4));
        finish(&mut producer.client, id, session, false).await;
        producer
    }

    async fn add(&mut self, partition: i32) {
        let to_add = [(self.id, &[partition][..])];
        let added = add(&mut self.client, self.id, self.session, &to_add, 3).await;
        assert_eq!(added, [0]);
    }

    async fn send(&mut self, sequence: i32, count: usize) -> (i16, i64) {
        let batch = P(self.session.0, self.session.1, sequence, count);
        send(&mut self.client, self.id, self.id, batch, TV1).await
    }

    async fn reconnect(&mut self, target: &Target) {
        self.client = connect(target, self.id).await;
        let topic = ops::await_topic(&mut self.client, self.id, 2);
        topic.await.unwrap();
    }
}

#[tokio::test]
async fn aborted_batch_is_a_duplicate_until_its_partition_is_added_again() {
    let target = Target::for_failed_verification();
    let mut producer = Producer::after_abort(&target, "reused").await;
    let duplicate = differs(REUSED, (48, -1), (0, 2));
    assert_eq!(producer.send(1, 2).await, duplicate);
    producer.add(1).await;
    assert_eq!(producer.send(1, 2).await, duplicate);

    producer.add(0).await;
    for (sequence, count, kafka) in [
        (1, 2, (0, 2)),
        (3, 1, (0, 4)),
        // Batched differently than before.
        (1, 1, (45, -1)),
        (2, 5, (45, -1)),
    ] {
        let expected = differs(REUSED, kafka, (59, -1));
        assert_eq!(producer.send(sequence, count).await, expected);
    }
    assert_eq!(producer.send(0, 1).await, (0, 0), "a committed batch");
    assert_eq!(end_offset(&mut producer.client, "reused").await, 6);
}

#[tokio::test]
async fn aborted_batch_is_no_duplicate_if_the_coordinator_rejects_its_producer() {
    if skipped_on_kafka() {
        return;
    }
    let (target, topic) = (Target::shared(), "reused-by-another");
    let producer = Producer::after_abort(&target, topic).await;
    let id = "reused-by-another-id";
    let mut client = connect(&target, id).await;
    txn_apis::new_session(&mut client, id).await;
    let reusing = P(producer.session.0, producer.session.1, 1, 2);
    assert_eq!(send(&mut client, id, topic, reusing, TV1).await, (49, -1));
}

#[tokio::test]
async fn a_late_copy_of_an_aborted_batch_does_not_disturb_the_next_transaction() {
    if skipped_on_kafka() {
        return;
    }
    let target = Target::shared();
    let mut producer = Producer::after_abort(&target, "late-copy").await;
    let rejected = (59, -1);
    producer.add(0).await;
    assert_eq!(producer.send(3, 1).await, rejected);
    assert_eq!(producer.send(4, 1).await, (0, 6));
    assert_eq!(producer.send(3, 1).await, rejected);
    assert_eq!(producer.send(4, 1).await, (0, 6), "a retry");
    finish(&mut producer.client, "late-copy", producer.session, true).await;
    assert_eq!(end_offset(&mut producer.client, "late-copy").await, 8);
}

#[tokio::test]
async fn an_abort_that_raises_the_epoch_leaves_no_sequence_number_to_reuse() {
    if txn_version() == 1 {
        return blackbox::skip("needs transaction.version 2");
    }
    let (target, id) = (Target::shared(), "raised-by-abort");
    target.with_topic(id, 1).await;
    let mut client = connect(&target, id).await;
    let (pid, epoch) = txn_apis::new_session(&mut client, id).await;
    let (old, new) = (P(pid, epoch, 0, 1), P(pid, epoch + 1, 0, 1));
    assert_eq!(send(&mut client, id, id, old, TV2).await, (0, 0));
    let ended = end(&mut client, id, (pid, epoch), false, 5).await;
    assert_eq!(ended, (0, pid, epoch + 1));
    await_state(&mut client, id, "CompleteAbort").await;
    assert_eq!(send(&mut client, id, id, new, TV2).await, (0, 2));
    assert_eq!(send(&mut client, id, id, new, TV2).await, (0, 2));
    assert_eq!(send(&mut client, id, id, old, TV2).await, (47, -1));
}

#[tokio::test]
async fn a_reused_sequence_number_begins_no_transaction_by_itself() {
    if skipped_on_kafka() {
        return;
    }
    let (target, id) = (Target::shared(), "reused-implicitly");
    let mut producer = Producer::after_abort(&target, id).await;
    let reusing = P(producer.session.0, producer.session.1, 1, 2);
    let sent = send(&mut producer.client, id, id, reusing, TV2).await;
    assert_eq!(sent, (59, -1));
    let described = describe(&mut producer.client, id).await;
    assert_eq!(described.transaction_state.as_str(), "CompleteAbort");
}

#[tokio::test]
async fn reuse_is_recognized_after_restarts_and_deletion_even_without_verification() {
    if skipped_on_kafka() {
        return;
    }
    let target = Target::start(&[("transaction.partition.verification.enable", "false")]);
    let id = "reused-later";
    let mut producer = Producer::after_abort(&target, id).await;
    target.kill_and_restart();
    producer.reconnect(&target).await;
    assert_eq!(producer.send(1, 2).await, (0, 2));
    producer.add(0).await;
    assert_eq!(producer.send(1, 2).await, (59, -1), "from the log");

    target.gateway(|gateway, _| {
        assert!(gateway.stop().unwrap().success());
        gateway.restart().unwrap();
    });
    producer.reconnect(&target).await;
    assert_eq!(producer.send(0, 1).await, (0, 0));
    assert_eq!(producer.send(1, 2).await, (59, -1), "from the snapshot");

    let deleted = delete_records(&mut producer.client, 2, id, &[(0, -1)]).await;
    assert_eq!(deleted, [(0, 0, 6)]);
    target.kill_and_restart();
    producer.reconnect(&target).await;
    let reusing = batch(P(producer.session.0, producer.session.1, 1, 2));
    let mut request = produce_request(id, &[(0, Some(reusing))]);
    request.transactional_id = Some(id_of(id));
    let response = &txn_apis::produce(&mut producer.client, &request, TV1).await[0];
    // With the real log start offset, Java and franz-go would continue without an abort.
    assert_eq!((response.error_code, response.log_start_offset), (59, 0));
    assert_eq!(end_offset(&mut producer.client, id).await, 6);
    target.assert_log_clean(&[]);
}
