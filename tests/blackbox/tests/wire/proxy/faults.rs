//! Faults on the proxy, in front of a broker that injects none.

use std::time::Duration;

use blackbox::migration::{expect, expect_text};
use blackbox::proxy::Proxy;
use blackbox::raw::{fetch, ops, txn};
use kafka_protocol::messages::ProduceRequest;

use crate::kit::{self, P, Target};
use crate::transactions::send;
use crate::txn_apis::{self, Session};

async fn start(faults: &[&str]) -> (Target, Proxy) {
    let target = Target::start(&[]);
    target.with_topic("t", 1).await;
    let proxy = Proxy::start(target.address(), "--enable-faults");
    for fault in faults {
        expect(0, &format!("fault add {fault} --admin {}", proxy.admin));
    }
    (target, proxy)
}

async fn open_txn(proxy: &Proxy, id: &str) -> Session {
    let client = &mut proxy.connect().await;
    let session = txn_apis::new_session(client, id).await;
    let producer = P(session.0, session.1, 0, 1);
    assert_eq!(send(client, id, "t", producer, 12).await.0, 0);
    session
}

#[tokio::test]
async fn each_fault_at_a_commit_has_its_effect_on_the_coordinator() {
    let (target, proxy) = start(&[]).await;
    let direct = &mut target.connect().await;
    // `None` is a closed connection.
    for (id, fault, codes, state) in [
        ("a", "error --code 15", &[Some(15)][..], "Ongoing"),
        ("b", "disconnect", &[None], "Ongoing"),
        ("c", "lose-response", &[None], "CompleteCommit"),
        (
            "d",
            "coordinator-move --ms 60000",
            &[Some(16), Some(14)],
            "Ongoing",
        ),
        ("e", "delay --ms 1", &[Some(0)], "CompleteCommit"),
        ("f", "fence", &[Some(90)], "Empty"),
    ] {
        let filter = format!("--api EndTxn --nth 1 --transactional-id {id}");
        expect(
            0,
            &format!("fault add {fault} {filter} --admin {}", proxy.admin),
        );
        let commit = txn::end_request(id, open_txn(&proxy, id).await, true);
        for code in codes {
            let response = proxy.connect().await.call(&commit, 5).await;
            assert_eq!(response.ok().map(|it| it.error_code), *code, "{fault}");
        }
        txn_apis::await_state(direct, id, state).await;
    }
    assert_eq!(proxy.log().matches("injected fault fired").count(), 6);
}

#[tokio::test]
async fn a_delayed_request_is_applied_while_its_response_is_held() {
    let (_target, proxy) = start(&["delay --ms 60000 --api Produce"]).await;
    let (mut writer, mut reader) = (proxy.connect().await, proxy.connect().await);
    writer
        .send(&ops::produce_request("t", 0, kit::plain(1)), 12)
        .await
        .unwrap();
    let fetched = fetch::fetch(&mut reader, "t", &[(0, 0)], 30_000, 999).await;
    assert_eq!(fetched.unwrap()[0].high_watermark, 1);
    assert!(writer.is_silent_for(Duration::from_millis(100)).await);
}

#[tokio::test]
async fn a_pipelined_batch_does_not_overtake_a_rejected_first_batch() {
    let (_target, proxy) = start(&[]).await;
    let client = &mut proxy.connect().await;
    // Version 13 identifies the topic only by its id.
    for (topic, version) in [("by-name", 12), ("by-id", 13)] {
        let id = ops::create_topic(client, topic, 1, &[])
            .await
            .unwrap()
            .topics[0]
            .topic_id;
        let fault = format!("error --code 19 --api Produce --topic {topic} --nth 1");
        expect(0, &format!("fault add {fault} --admin {}", proxy.admin));
        for expected in [[(19, -1), (19, -1)], [(0, 0), (0, 1)]] {
            for sequence in 0..2 {
                let mut request = ops::produce_request(topic, 0, P(9, 0, sequence, 1).batch());
                request.topic_data[0].topic_id = id;
                client.send(&request, version).await.unwrap();
            }
            for expected in expected {
                let (_, response) = client.receive::<ProduceRequest>(version).await.unwrap();
                let result = &response.responses[0].partition_responses[0];
                assert_eq!((result.error_code, result.base_offset), expected, "{topic}");
            }
        }
    }
}

#[tokio::test]
async fn faults_are_rejected_without_the_flag_or_if_they_need_a_coordinator() {
    let (target, proxy) = start(&[]).await;
    for kind in ["timeout", "hold-markers"] {
        let add = format!(
            "fault add {kind} --transactional-id a --admin {}",
            proxy.admin
        );
        expect_text(2, &add, &["proxy"]);
    }
    let proxy = Proxy::start(target.address(), "");
    expect_text(
        1,
        &format!("fault add disconnect --admin {}", proxy.admin),
        &["--enable-faults"],
    );
    assert_eq!(
        kit::produce(&mut proxy.connect().await, "t", kit::plain(1)).await,
        (0, 0)
    );
}
