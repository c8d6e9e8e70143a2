//! EndTxn in transaction protocol versions 1 (TV1) and 2 (TV2).

use blackbox::raw::RawClient;
use kafka_protocol::messages::EndTxnRequest;

use super::{add, await_state, connect, describe, end, end_request, new_session};
use crate::kit::{Target, differs};

#[tokio::test]
async fn end_txn_without_an_open_transaction_is_rejected() {
    let target = Target::shared();
    let mut client = connect(&target, "t19").await;
    let (pid, epoch) = new_session(&mut client, "t19").await;
    assert_eq!(epoch, 0);
    for version in 0..=4 {
        for commit in [true, false] {
            let response = end(&mut client, "t19", (pid, 0), commit, version).await;
            assert_eq!(response, (48, -1, -1), "v{version}");
        }
        let unknown_id = end(&mut client, "t19-none", (pid, 0), true, version).await;
        assert_eq!(unknown_id.0, 49, "v{version}");
        let other = end(&mut client, "t19", (pid + 1, 0), true, version).await;
        assert_eq!(other.0, 49, "v{version}");
        let stale = end(&mut client, "t19", (pid, 7), true, version).await;
        assert_eq!(stale.0, if version < 2 { 47 } else { 90 }, "v{version}");
        assert_eq!(end(&mut client, "", (pid, 0), true, version).await.0, 42);
    }
    // Bypass `end`, which retries on `CONCURRENT_TRANSACTIONS (51)`.
    let early = end_request("t19", (pid, 0), true);
    for code in [differs("commit-of-nothing", 48, 51), 48] {
        assert_eq!(client.call(&early, 5).await.unwrap().error_code, code);
    }
    for (session, commit, code) in [
        ((pid, 0), true, 48),
        ((pid, 7), true, 90),
        ((pid, 7), false, 90),
        ((pid + 1, 0), true, 49),
    ] {
        let response = end(&mut client, "t19", session, commit, 5).await;
        assert_eq!(response, (code, -1, -1), "{session:?} {commit}");
    }
    assert_eq!(end(&mut client, "t19-none", (pid, 0), true, 5).await.0, 49);
}

#[tokio::test]
async fn tv1_end_txn_keeps_the_epoch() {
    let target = Target::shared();
    target.with_topic("t20", 2).await;
    let mut client = connect(&target, "t20").await;
    new_session(&mut client, "t20").await;
    let session = new_session(&mut client, "t20").await;
    assert_eq!(session.1, 1);
    for (commit, state) in [(true, "CompleteCommit"), (false, "CompleteAbort")] {
        for version in 0..=4 {
            let to_add = [("t20", &[0, 1][..])];
            assert_eq!(add(&mut client, "t20", session, &to_add, 3).await, [0, 0]);
            let start = describe(&mut client, "t20").await.transaction_start_time_ms;
            let response = end(&mut client, "t20", session, commit, version).await;
            assert_eq!(response, (0, -1, -1), "v{version}");
            let complete = await_state(&mut client, "t20", state).await;
            let shown = (complete.producer_id.0, complete.producer_epoch);
            assert_eq!(shown, session);
            assert_eq!(complete.transaction_start_time_ms, start);
            assert_eq!(complete.topics.len(), 0);
            // A retry succeeds, and the opposite decision is rejected.
            let response = end(&mut client, "t20", session, commit, version).await;
            assert_eq!(response.0, 0, "v{version}");
            let response = end(&mut client, "t20", session, !commit, version).await;
            assert_eq!(response.0, 48, "v{version}");
        }
    }
}

#[tokio::test]
async fn tv2_end_txn_bumps_the_epoch() {
    let target = Target::shared();
    target.with_topic("t23", 1).await;
    let mut client = connect(&target, "t23").await;
    new_session(&mut client, "t23").await;
    let (pid, epoch) = new_session(&mut client, "t23").await;
    assert_eq!(epoch, 1);
    let to_add = [("t23", &[0][..])];
    assert_eq!(add(&mut client, "t23", (pid, 1), &to_add, 3).await, [0]);
    assert_eq!(
        end(&mut client, "t23", (pid, 1), true, 5).await,
        (0, pid, 2)
    );
    let complete = await_state(&mut client, "t23", "CompleteCommit").await;
    assert_eq!((complete.producer_id.0, complete.producer_epoch), (pid, 2));
    // Only a retry of the commit with the previous epoch succeeds.
    for (epoch, commit, expected) in [
        (1, true, (0, pid, 2)),
        (1, false, (48, -1, -1)),
        (0, true, (90, -1, -1)),
        (2, true, (48, -1, -1)),
    ] {
        let got = end(&mut client, "t23", (pid, epoch), commit, 5).await;
        assert_eq!(got, expected, "epoch {epoch}, commit {commit}");
    }
    // An abort with no open transaction succeeds and bumps the epoch.
    assert_eq!(
        end(&mut client, "t23", (pid, 2), false, 5).await,
        (0, pid, 3)
    );
    let aborted = await_state(&mut client, "t23", "CompleteAbort").await;
    assert_eq!((aborted.producer_epoch, aborted.topics.len()), (3, 0));
    for (epoch, commit, expected) in [
        (2, false, (0, pid, 3)),
        (2, true, (48, -1, -1)),
        (3, true, (48, -1, -1)),
        (3, false, (0, pid, 4)),
    ] {
        let got = end(&mut client, "t23", (pid, epoch), commit, 5).await;
        assert_eq!(got, expected, "epoch {epoch}, commit {commit}");
    }
    // Once the next transaction has begun, the previous epoch is fenced.
    assert_eq!(add(&mut client, "t23", (pid, 4), &to_add, 3).await, [0]);
    for commit in [true, false] {
        let got = end(&mut client, "t23", (pid, 3), commit, 5).await;
        assert_eq!(got, (90, -1, -1), "commit {commit}");
    }
    assert_eq!(
        end(&mut client, "t23", (pid, 4), false, 5).await,
        (0, pid, 5)
    );
}

#[tokio::test]
async fn tv2_end_txn_after_tv1_end_txn_validates_the_epoch() {
    let target = Target::shared();
    target.with_topic("behind", 1).await;
    let mut client = connect(&target, "behind").await;
    new_session(&mut client, "behind").await;
    let (pid, epoch) = new_session(&mut client, "behind").await;
    assert_eq!(epoch, 1);
    let to_add = [("behind", &[0][..])];
    assert_eq!(add(&mut client, "behind", (pid, 1), &to_add, 3).await, [0]);
    for commit in [true, false] {
        let stale = end(&mut client, "behind", (pid, 0), commit, 5).await;
        assert_eq!(stale, (90, -1, -1), "commit {commit}");
    }
    assert_eq!(end(&mut client, "behind", (pid, 1), true, 3).await.0, 0);
    await_state(&mut client, "behind", "CompleteCommit").await;
    // Epoch 0 belonged to another session.
    let others = differs("epochs-of-others", (0, pid, 1), (90, -1, -1));
    for (epoch, commit, expected) in [
        (0, true, others),
        (0, false, (48, -1, -1)),
        (1, true, (48, -1, -1)),
        (2, true, (90, -1, -1)),
        (2, false, (90, -1, -1)),
        (1, false, (0, pid, 2)),
    ] {
        let got = end(&mut client, "behind", (pid, epoch), commit, 5).await;
        assert_eq!(got, expected, "epoch {epoch}, commit {commit}");
    }
    await_state(&mut client, "behind", "CompleteAbort").await;
    // The session has bumped its own epoch with TV2, and now aborts with TV1, which keeps it.
    assert_eq!(add(&mut client, "behind", (pid, 2), &to_add, 3).await, [0]);
    assert_eq!(end(&mut client, "behind", (pid, 2), false, 3).await.0, 0);
    await_state(&mut client, "behind", "CompleteAbort").await;
    for (epoch, commit, expected) in [
        (0, false, (90, -1, -1)),
        (1, true, (48, -1, -1)),
        (1, false, (0, pid, 2)),
        (2, true, (48, -1, -1)),
    ] {
        let got = end(&mut client, "behind", (pid, epoch), commit, 5).await;
        assert_eq!(got, expected, "epoch {epoch}, commit {commit}");
    }
}

/// Sends all requests before reading any response, and returns the error codes.
async fn pipelined(client: &mut RawClient, requests: &[EndTxnRequest], version: i16) -> Vec<i16> {
    for request in requests {
        client.send(request, version).await.unwrap();
    }
    let mut codes = Vec::new();
    for _ in requests {
        let (_, response) = client.receive::<EndTxnRequest>(version).await.unwrap();
        codes.push(response.error_code);
    }
    codes
}

/// Checks the codes of a pipelined decision, its retry and the opposite decision. The opposite
/// never succeeds. Slow marker writes yield the retriable `COORDINATOR_NOT_AVAILABLE (15)`.
fn assert_first_decision_wins(codes: &[i16]) {
    assert!([0, 15].contains(&codes[0]), "{codes:?}");
    // Kafka returns `CONCURRENT_TRANSACTIONS (51)` until the markers are written, and then 0.
    let allowed = differs("end-waits", vec![0, 51], vec![0, 15]);
    assert!(allowed.contains(&codes[1]), "{codes:?}");
    // `INVALID_TXN_STATE (48)` if the markers are written by then.
    assert!([48, 51].contains(&codes[2]), "{codes:?}");
}

#[tokio::test]
async fn pipelined_abort_retry_waits_for_the_first_abort() {
    let target = Target::shared();
    target.with_topic("t22", 4).await;
    let mut client = connect(&target, "t22").await;
    let session = new_session(&mut client, "t22").await;
    let to_add = [("t22", &[0, 1, 2, 3][..])];
    assert_eq!(add(&mut client, "t22", session, &to_add, 3).await, [0; 4]);
    let abort = end_request("t22", session, false);
    let commit = end_request("t22", session, true);
    let codes = pipelined(&mut client, &[abort.clone(), abort, commit], 3).await;
    assert_first_decision_wins(&codes);
    assert_eq!(end(&mut client, "t22", session, false, 3).await.0, 0);
    await_state(&mut client, "t22", "CompleteAbort").await;
}

#[tokio::test]
async fn pipelined_commit_retry_waits_for_the_first_commit() {
    let target = Target::shared();
    target.with_topic("t25", 4).await;
    let mut client = connect(&target, "t25").await;
    let session = new_session(&mut client, "t25").await;
    let to_add = [("t25", &[0, 1, 2, 3][..])];
    assert_eq!(add(&mut client, "t25", session, &to_add, 3).await, [0; 4]);
    let commit = end_request("t25", session, true);
    let abort = end_request("t25", session, false);
    let codes = pipelined(&mut client, &[commit.clone(), commit, abort], 5).await;
    assert_first_decision_wins(&codes);
    let next = (0, session.0, session.1 + 1);
    assert_eq!(end(&mut client, "t25", session, true, 5).await, next);
    await_state(&mut client, "t25", "CompleteCommit").await;
}
