use blackbox::migration::{expect, expect_text};
use blackbox::raw::{RawClient, fetch, group, ops, txn};
use blackbox::wallclock::eventually;

use super::Node;
use crate::kit::{self, P};
use crate::transactions::send;
use crate::txn_apis::{self, Session};

impl Node {
    fn fault(&self, code: i32, arguments: &str) -> String {
        expect(
            code,
            &format!("fault {arguments} --admin {}", self.gateway.admin_address()),
        )
    }

    /// Opens a transaction with one record on `t`.
    async fn open_txn(&self, id: &str) -> (RawClient, Session) {
        let mut client = self.connect().await;
        let session = txn_apis::new_session(&mut client, id).await;
        let producer = P(session.0, session.1, 0, 1);
        assert_eq!(send(&mut client, id, "t", producer, 12).await.0, 0);
        (client, session)
    }
}

fn with_topic() -> Node {
    let node = Node::start();
    node.run("topic create t other", "");
    node
}

/// The error code of one commit, or `None` if the connection was closed.
async fn commit(client: &mut RawClient, id: &str, session: Session) -> Option<i16> {
    let response = client.call(&txn::end_request(id, session, true), 5).await;
    response.ok().map(|response| response.error_code)
}

#[tokio::test]
async fn injected_error_rejects_only_matching_requests_without_effect() {
    let node = with_topic();
    let client = &mut node.connect().await;
    node.fault(
        0,
        "add error --code not_enough_replicas --api Produce --topic t --nth 1",
    );
    assert_eq!(kit::produce(client, "other", kit::plain(1)).await, (0, 0));
    // The batch that was in flight after the rejected one does not overtake it.
    let mut results = Vec::new();
    for sequence in [0, 1, 0, 1] {
        results.push(kit::produce(client, "t", P(9, 0, sequence, 1).batch()).await);
    }
    assert_eq!(results, [(19, -1), (6, -1), (0, 0), (0, 1)]);
    node.fault(0, "add error --code 56 --api Fetch --every 2");
    for expected in [0, 56, 0, 56] {
        assert_eq!(
            fetch::fetch(client, "t", &[(0, 0)], 0, 999).await.unwrap()[0].error_code,
            expected
        );
    }
    node.fault(0, "add error --code GROUP_AUTHORIZATION_FAILED --group g");
    node.commit("h", "t", 1).await;
    let rejected = group::commit(client, "g", ("", -1), "t", &[(0, 1)]).await;
    assert!(rejected.unwrap_err().to_string().contains("30"));
    assert!(group::committed(client, "g", "t", 1).await.is_err());
    node.fault(0, "remove 3");
    assert_eq!(node.committed("g", "t").await, -1);
    assert_eq!(
        node.gateway
            .log()
            .unwrap()
            .matches("injected fault fired")
            .count(),
        5
    );
}

#[tokio::test]
async fn a_lost_response_is_applied_and_a_disconnect_is_not() {
    let node = with_topic();
    node.fault(
        0,
        "add disconnect --api EndTxn --transactional-id a --times 1",
    );
    node.fault(
        0,
        "add lose-response --api EndTxn --transactional-id a --times 1",
    );
    let (mut client, session) = node.open_txn("a").await;
    assert_eq!(commit(&mut client, "a", session).await, None);
    assert_eq!(node.read("t", "committed"), "");
    assert_eq!(commit(&mut node.connect().await, "a", session).await, None);
    assert_eq!(node.read("t", "committed"), "0:v0,");
    assert_eq!(
        commit(&mut node.connect().await, "a", session).await,
        Some(0)
    );
}

#[tokio::test]
async fn a_fence_and_a_timeout_really_abort() {
    let node = with_topic();
    for kind in ["fence", "timeout"] {
        node.fault(
            0,
            &format!("add {kind} --api EndTxn --transactional-id {kind}"),
        );
        let (mut client, session) = node.open_txn(kind).await;
        assert_eq!(commit(&mut client, kind, session).await, Some(90), "{kind}");
    }
    let client = &mut node.connect().await;
    assert_eq!(ops::stable_offsets(client, "t", 1).await.unwrap(), [4]);
    assert_eq!(node.read("t", "committed"), "");
}

#[tokio::test]
async fn coordinator_move_and_delay_faults_take_effect() {
    let node = with_topic();
    let (mut client, session) = node.open_txn("a").await;
    node.fault(0, "add coordinator-move --ms 60000 --api EndTxn --nth 1");
    for expected in [16, 14, 14] {
        assert_eq!(commit(&mut client, "a", session).await, Some(expected));
    }
    node.fault(0, "add coordinator-move --ms 50 --api EndTxn --nth 1");
    let (mut client, session) = node.open_txn("b").await;
    assert_eq!(txn_apis::end(&mut client, "b", session, true, 5).await.0, 0);

    node.fault(0, "add delay --ms 60000 --api Produce --topic other");
    client
        .send(&ops::produce_request("other", 0, kit::plain(1)), 12)
        .await
        .unwrap();
    eventually("it is applied", || {
        node.read("other", "committed") == "0:v0,"
    });
    assert!(
        client
            .is_silent_for(std::time::Duration::from_millis(100))
            .await
    );
}

#[test]
fn faults_of_all_kinds_share_one_list() {
    let node = Node::start();
    node.fault(0, "add hold-markers --transactional-id a");
    node.fault(
        0,
        "add delay --ms 5 --client-id c --probability 0.5 --seed 7",
    );
    let admin = format!("--admin {}", node.gateway.admin_address());
    expect_text(
        0,
        &format!("fault list {admin}"),
        &["1   hold-markers", "2   delay", "seed=7"],
    );
    expect_text(2, &format!("fault add delay {admin}"), &["ms", "60000"]);
    expect_text(
        2,
        &format!("fault add fence --api Fetch {admin}"),
        &["Produce, "],
    );
    node.fault(2, "add hold-markers --nth 2");
    node.fault(1, "remove 3");
}
