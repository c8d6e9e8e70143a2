//! kill -9 with transactions open, decided and aborted.

use blackbox::raw::ops;
use blackbox::wallclock::eventually;

use super::reading::{aborted, base_offsets, latest_offset, open_txn, read_committed};
use super::{TV1, batch, finish, send};
use crate::kit::{
    P, Target, differs, end_offset, now_ms, on_kafka, produce_request, skipped_on_kafka,
};
use crate::reading::{fetch, partitions};
use crate::txn_apis::{
    add, await_state, connect, describe, end, id_of, init_request, init_with, new_session, produce,
};

/// After a crash Kafka may drop markers, depending on whether the coordinator's log or the
/// partition gets a leader first.
const MARKERS_DROPPED: &str = "markers-without-a-leader";

#[tokio::test]
async fn transaction_visibility_is_unchanged_after_kill_9() {
    let target = Target::start(&[]);
    target.with_topic("killed", 1).await;
    let (mut client, aborted_session) = open_txn(&target, "killed/a").await;
    let sent = send(
        &mut client,
        "killed/a",
        "killed",
        P(aborted_session.0, aborted_session.1, 0, 2),
        TV1,
    )
    .await;
    assert_eq!(sent, (0, 0));
    finish(&mut client, "killed/a", aborted_session, false).await;
    let (mut client, (pid, epoch)) = open_txn(&target, "killed/b").await;
    let first = P(pid, epoch, 0, 1);
    assert_eq!(
        send(&mut client, "killed/b", "killed", first, TV1).await,
        (0, 3)
    );
    // Kafka starts so slowly that the transaction would time out.
    let rounds = if on_kafka() { 1 } else { 3 };
    for round in 0..rounds {
        target.kill_and_restart();
        client = connect(&target, "killed/b").await;
        ops::await_topic(&mut client, "killed", 1).await.unwrap();
        let request = read_committed("killed", 0);
        let response = client.call(&request, 12).await.unwrap();
        let response = &partitions(&response)[0];
        assert_eq!(response.last_stable_offset, 3, "round {round}");
        assert_eq!(
            aborted(response),
            Some(vec![(aborted_session.0, 0)]),
            "round {round}"
        );
        // The transaction continues without a new AddPartitionsToTxn, and the retry is
        // deduplicated.
        assert_eq!(
            send(&mut client, "killed/b", "killed", first, TV1).await,
            (0, 3)
        );
    }
    assert_eq!(
        end(&mut client, "killed/b", (pid, epoch), true, 3).await.0,
        0
    );
    // The commit is decided, so it completes exactly once whenever the kill comes.
    target.kill_and_restart();
    client = connect(&target, "killed/b").await;
    await_state(&mut client, "killed/b", "CompleteCommit").await;
    ops::await_topic(&mut client, "killed", 1).await.unwrap();
    let response = client.call(&read_committed("killed", 3), 12).await.unwrap();
    let response = &partitions(&response)[0];
    let end = end_offset(&mut client, "killed").await;
    // Kafka may also write the marker a second time, or never.
    let once = differs(MARKERS_DROPPED, vec![(3, 4), (5, 5), (6, 6)], vec![(5, 5)]);
    let found = (response.last_stable_offset, end);
    assert!(once.contains(&found), "last stable offset, end: {found:?}");
    target.assert_log_clean(&[]);
}

/// The transitions of a transactional ID, each as `(from, to, gapBefore)`.
fn history(target: &Target, id: &str) -> Vec<(String, String, bool)> {
    let response = target.admin(&format!("/api/v1/transactions/{id}/history"));
    let body = &response.body;
    let history: serde_json::Value = serde_json::from_str(body).unwrap();
    let text = |value: &serde_json::Value| value.as_str().unwrap().to_owned();
    let transitions = history["transitions"].as_array().unwrap().iter();
    transitions
        .map(|one| {
            (
                text(&one["from"]),
                text(&one["to"]),
                one["gapBefore"] == true,
            )
        })
        .collect()
}

#[tokio::test]
async fn after_kill_9_each_step_is_in_the_history_once() {
    if skipped_on_kafka() {
        return;
    }
    let target = Target::start(&[]);
    target.with_topic("steps", 1).await;
    let (mut client, session) = open_txn(&target, "steps").await;
    let batch = P(session.0, session.1, 0, 1);
    let sent = send(&mut client, "steps", "steps", batch, TV1).await;
    assert_eq!(sent, (0, 0));
    finish(&mut client, "steps", session, true).await;
    let steps = [
        ("Empty", "Empty"),
        ("Empty", "Ongoing"),
        ("Ongoing", "PrepareCommit"),
        ("PrepareCommit", "CompleteCommit"),
    ];
    let steps = steps.map(|(from, to)| (from.to_owned(), to.to_owned(), false));
    // `CompleteCommit` is in the history file but not yet in the slot's file, so each startup
    // repeats that transition.
    for round in 0..3 {
        // The history is written asynchronously, after the transition.
        let is_written = || history(&target, "steps").len() >= steps.len();
        eventually("the history is written", is_written);
        assert_eq!(history(&target, "steps"), steps, "round {round}");
        target.kill_and_restart();
        client = connect(&target, "steps").await;
        await_state(&mut client, "steps", "CompleteCommit").await;
    }
    assert_eq!(history(&target, "steps"), steps);
    target.assert_log_clean(&[]);
}

#[tokio::test]
async fn open_transaction_survives_a_kill_and_then_times_out() {
    let reaper_interval = "transaction.abort.timed.out.transaction.cleanup.interval.ms";
    let target = Target::start(&[(reaper_interval, "100")]);
    target.with_topic("t46", 1).await;
    let mut client = connect(&target, "t46").await;
    // Kafka needs longer because it starts slowly. On Fencepost, the timeout only has to outlast
    // the Produce.
    let timeout_ms = if on_kafka() { 40_000 } else { 15_000 };
    let request = init_request("t46", (-1, -1)).with_transaction_timeout_ms(timeout_ms);
    let (code, pid, epoch) = init_with(&mut client, &request, 4).await;
    assert_eq!((code, epoch), (0, 0));
    let to_add = [("t46", &[0][..])];
    assert_eq!(add(&mut client, "t46", (pid, 0), &to_add, 3).await, [0]);
    let sent = send(&mut client, "t46", "t46", P(pid, 0, 0, 1), TV1).await;
    assert_eq!(sent, (0, 0));
    target.kill_and_restart();
    client = connect(&target, "t46").await;
    let found = describe(&mut client, "t46").await;
    if now_ms() < found.transaction_start_time_ms + i64::from(timeout_ms) {
        assert_eq!(found.transaction_state.as_str(), "Ongoing");
    }
    let timed_out = await_state(&mut client, "t46", "CompleteAbort").await;
    let session = (timed_out.producer_id.0, timed_out.producer_epoch);
    assert_eq!(session, (pid, 1));
    ops::await_topic(&mut client, "t46", 1).await.unwrap();
    let seen = fetch(&mut client, &read_committed("t46", 0)).await;
    assert_eq!(
        (base_offsets(&seen), aborted(&seen)),
        (vec![0, 1], Some(vec![(pid, 0)]))
    );
    assert_eq!(end(&mut client, "t46", (pid, 0), true, 3).await.0, 90);
}

#[tokio::test]
async fn commit_decided_before_a_kill_reaches_every_partition() {
    const PARTITIONS: i32 = 40;
    let target = Target::start(&[]);
    target.with_topic("t47", PARTITIONS).await;
    let mut client = connect(&target, "t47").await;
    let (pid, epoch) = new_session(&mut client, "t47").await;
    let numbers: Vec<i32> = (0..PARTITIONS).collect();
    let to_add = [("t47", &numbers[..])];
    let added = add(&mut client, "t47", (pid, epoch), &to_add, 3).await;
    assert!(added.iter().all(|code| *code == 0), "{added:?}");
    let data: Vec<_> = numbers
        .iter()
        .map(|number| (*number, Some(batch(P(pid, epoch, 0, 1)))))
        .collect();
    let mut request = produce_request("t47", &data);
    request.transactional_id = Some(id_of("t47"));
    let sent = produce(&mut client, &request, TV1).await;
    assert!(sent.iter().all(|one| one.error_code == 0), "{sent:?}");
    assert_eq!(end(&mut client, "t47", (pid, epoch), true, 3).await.0, 0);
    // Kafka has barely begun to write markers, and Fencepost has not persisted `CompleteCommit`, so
    // both redo the commit at startup.
    target.kill_and_restart();
    client = connect(&target, "t47").await;
    await_state(&mut client, "t47", "CompleteCommit").await;
    ops::await_topic(&mut client, "t47", PARTITIONS)
        .await
        .unwrap();
    let ends = ops::list_offsets(&mut client, "t47", PARTITIONS, ops::LATEST);
    let ends = ends.await.unwrap();
    // A duplicate marker is harmless, but Fencepost never writes one.
    let allowed = differs(MARKERS_DROPPED, vec![1, 2, 3], vec![2]);
    for (number, end) in ends.iter().enumerate() {
        assert!(allowed.contains(end), "partition {number} ends at {end}");
    }
    if ends[0] == 1 {
        // Kafka dropped the marker, so read_committed consumers are blocked forever.
        assert_eq!(latest_offset(&mut client, "t47", 1).await, 0);
        return;
    }
    assert_eq!(
        latest_offset(&mut client, "t47", 1).await,
        end_offset(&mut client, "t47").await
    );
    let seen = fetch(&mut client, &read_committed("t47", 0)).await;
    assert_eq!(
        (base_offsets(&seen)[..2].to_vec(), aborted(&seen)),
        (vec![0, 1], Some(vec![]))
    );
}
