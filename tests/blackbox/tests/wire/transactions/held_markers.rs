//! Responses while the `hold-markers` fault prolongs the otherwise brief `PrepareCommit` and
//! `PrepareAbort` states. Kafka has no such fault, so the EndTxn tests in `txn_apis` cover these
//! states there with pipelined requests.

use blackbox::raw::RawClient;
use blackbox::wallclock::{await_eq, retry};
use kafka_protocol::messages::EndTxnResponse;

use super::reading::{aborted, base_offsets, latest_offset, read_committed};
use super::{TV1, send};
use crate::kit::{P, Target, differs, skipped_on_kafka};
use crate::reading::{fetch, fetch_request};
use crate::txn_apis::{
    Session, add, add_group_once, add_once, await_state, connect, describe, end, end_request,
    init_request, new_session, partitions_of,
};

/// A Fencepost broker that holds the markers of one transactional ID until they are released.
struct HeldMarkers(Target);

impl HeldMarkers {
    async fn start(id: &str, topics: &[&str]) -> Self {
        let target = Target::start(&[("enable.faults", "true")]);
        for topic in topics {
            target.with_topic(topic, 1).await;
        }
        let fault = format!(r#"{{"kind":"hold-markers","transactionalId":"{id}"}}"#);
        let (status, response) = target.admin_call("POST", "/api/v1/faults", &fault);
        assert_eq!(status, 201, "{response}");
        Self(target)
    }

    fn release(&self) {
        let (status, response) = self.0.admin_call("DELETE", "/api/v1/faults/1", "");
        assert_eq!(status, 204, "{response}");
    }
}

/// Sends one EndTxn without retries, and returns its error code, producer ID and epoch.
async fn end_once(
    client: &mut RawClient,
    id: &str,
    session: Session,
    commit: bool,
    v: i16,
) -> (i16, i64, i16) {
    let request = end_request(id, session, commit);
    let response: EndTxnResponse = client.call(&request, v).await.unwrap();
    (
        response.error_code,
        response.producer_id.0,
        response.producer_epoch,
    )
}

#[tokio::test]
async fn abort_with_held_markers_cannot_become_a_commit() {
    if skipped_on_kafka() {
        return;
    }
    let held = HeldMarkers::start("t22", &["t22"]).await;
    let mut client = connect(&held.0, "t22").await;
    let session = new_session(&mut client, "t22").await;
    let to_add = [("t22", &[0][..])];
    assert_eq!(add(&mut client, "t22", session, &to_add, 3).await, [0]);
    let batch = P(session.0, session.1, 0, 1);
    assert_eq!(send(&mut client, "t22", "t22", batch, TV1).await, (0, 0));
    // A retry waits for the same decision and gets `COORDINATOR_NOT_AVAILABLE (15)`. The opposite
    // decision gets `CONCURRENT_TRANSACTIONS (51)`.
    for _ in 0..2 {
        let late = end_once(&mut client, "t22", session, false, 3).await;
        assert_eq!(late, (15, -1, -1));
        let other = end_once(&mut client, "t22", session, true, 3).await;
        assert_eq!(other, (51, -1, -1));
        let state = describe(&mut client, "t22").await.transaction_state;
        assert_eq!(state.as_str(), "PrepareAbort");
    }
    assert_eq!(latest_offset(&mut client, "t22", 1).await, 0);
    assert_eq!(latest_offset(&mut client, "t22", 0).await, 1);
    held.release();
    await_state(&mut client, "t22", "CompleteAbort").await;
    for (commit, code) in [(false, 0), (true, 48)] {
        let ended = end_once(&mut client, "t22", session, commit, 3).await;
        assert_eq!(ended.0, code, "{commit}");
    }
    // Exactly one marker was written, and it is an ABORT.
    let all = fetch(&mut client, &fetch_request("t22", &[(0, 0)])).await;
    assert_eq!(base_offsets(&all), [0, 1]);
    let seen = fetch(&mut client, &read_committed("t22", 0)).await;
    assert_eq!(aborted(&seen), Some(vec![(session.0, 0)]));
}

#[tokio::test]
async fn commit_with_held_markers_cannot_become_an_abort() {
    if skipped_on_kafka() {
        return;
    }
    let held = HeldMarkers::start("t25", &["t25"]).await;
    let mut client = connect(&held.0, "t25").await;
    new_session(&mut client, "t25").await;
    let session = new_session(&mut client, "t25").await;
    assert_eq!(session.1, 1);
    let to_add = [("t25", &[0][..])];
    assert_eq!(add(&mut client, "t25", session, &to_add, 3).await, [0]);
    let batch = P(session.0, session.1, 0, 1);
    assert_eq!(send(&mut client, "t25", "t25", batch, TV1).await, (0, 0));
    for _ in 0..2 {
        let late = end_once(&mut client, "t25", session, true, 5).await;
        assert_eq!(late, (15, -1, -1));
        let other = end_once(&mut client, "t25", session, false, 5).await;
        assert_eq!(other, (51, -1, -1));
    }
    let state = describe(&mut client, "t25").await;
    assert_eq!(state.transaction_state.as_str(), "PrepareCommit");
    assert_eq!((state.producer_id.0, state.producer_epoch), (session.0, 2));
    held.release();
    await_state(&mut client, "t25", "CompleteCommit").await;
    let again = end_once(&mut client, "t25", session, true, 5).await;
    assert_eq!(again, (0, session.0, 2));
    let other = end_once(&mut client, "t25", session, false, 5).await;
    assert_eq!(other, (48, -1, -1));
    let seen = fetch(&mut client, &read_committed("t25", 0)).await;
    assert_eq!(
        (base_offsets(&seen), aborted(&seen)),
        (vec![0, 1], Some(vec![]))
    );
}

#[tokio::test]
async fn next_transaction_waits_for_the_previous_markers() {
    if skipped_on_kafka() {
        return;
    }
    let held = HeldMarkers::start("t44", &["t44-a", "t44-b"]).await;
    let mut client = connect(&held.0, "t44").await;
    let session = new_session(&mut client, "t44").await;
    let both = [("t44-a", &[0][..]), ("t44-b", &[0][..])];
    assert_eq!(add(&mut client, "t44", session, &both, 3).await, [0, 0]);
    for topic in ["t44-a", "t44-b"] {
        let batch = P(session.0, session.1, 0, 1);
        let sent = send(&mut client, "t44", topic, batch, TV1).await;
        assert_eq!(sent, (0, 0));
    }
    let late = end_once(&mut client, "t44", session, true, 3).await;
    assert_eq!(late.0, 15);
    let b = [("t44-b", &[0][..])];
    for version in 0..=3 {
        let gated = add_once(&mut client, "t44", session, &b, version).await;
        assert_eq!(gated, [51], "v{version}");
    }
    let gated = add_group_once(&mut client, "t44", session, "g44", 3).await;
    assert_eq!(gated, 51);
    let request = init_request("t44", (-1, -1));
    let gated = client.call(&request, 4).await.unwrap();
    assert_eq!(gated.error_code, 51);
    held.release();
    assert_eq!(add(&mut client, "t44", session, &b, 3).await, [0]);
    let batch = P(session.0, session.1, 1, 1);
    // The batch follows the previous transaction's marker.
    assert_eq!(send(&mut client, "t44", "t44-b", batch, TV1).await, (0, 2));
    assert_eq!(latest_offset(&mut client, "t44-b", 1).await, 2);
    assert_eq!(end(&mut client, "t44", session, false, 3).await.0, 0);
    let seen = fetch(&mut client, &read_committed("t44-b", 0)).await;
    assert_eq!(base_offsets(&seen), [0, 1, 2, 3]);
    assert_eq!(aborted(&seen), Some(vec![(session.0, 2)]));
}

#[tokio::test]
async fn partition_that_blocks_a_commit_after_restart_is_reported() {
    if skipped_on_kafka() {
        return;
    }
    let held = HeldMarkers::start("one", &["one-a", "one-b"]).await;
    let mut client = connect(&held.0, "one").await;
    let session = new_session(&mut client, "one").await;
    let both = [("one-a", &[0][..]), ("one-b", &[0][..])];
    assert_eq!(add(&mut client, "one", session, &both, 3).await, [0, 0]);
    for topic in ["one-a", "one-b"] {
        let batch = P(session.0, session.1, 0, 1);
        let sent = send(&mut client, "one", topic, batch, TV1).await;
        assert_eq!(sent, (0, 0));
    }
    let late = end_once(&mut client, "one", session, true, 3).await;
    assert_eq!(late.0, 15);
    // The fault does not survive the restart.
    held.0.gateway(|gateway, data| {
        gateway.process().kill().unwrap();
        std::fs::write(data.join("one-a/.topic-id.json"), "{").unwrap();
        gateway.restart().unwrap();
    });
    let mut client = connect(&held.0, "one").await;
    let why = "Failed to complete the transaction: partition one-a-0 has no known leader.";
    await_eq(async || latest_offset(&mut client, "one-b", 1).await, 2).await;
    let read = async || held.0.admin("/api/v1/transactions/one").body;
    retry(read, |body| body.contains(why)).await;
    let pass = held.0.admin_call("POST", "/api/v1/reconcile/run", "{}").1;
    assert!(
        pass.contains("\"reason\":\"partition one-a-0 has no known leader"),
        "{pass}"
    );
    let shown = describe(&mut client, "one").await;
    assert_eq!(shown.transaction_state.as_str(), "PrepareCommit");
    let [a, b] = ["one-a", "one-b"].map(|topic| (topic.to_owned(), vec![0]));
    let both = differs("prepared-shows-all", vec![a.clone()], vec![a, b]);
    assert_eq!(partitions_of(&shown), both);
}
