//! Races that need a particular request at a particular moment. The simulation has the others.

use std::time::Duration;

use blackbox::raw::route::Role;
use blackbox::raw::{fetch, group, ops};
use blackbox::wallclock::{eventually, retry};
use kafka_protocol::error::ResponseError;

use super::ThreeBrokers;
use crate::kit::P;
use crate::txn_apis::{self, markers};

const HOLD: &str = r#"{"kind":"hold-markers"}"#;

#[tokio::test]
async fn a_replaced_broker_returns_no_old_offset_to_waiting_reads() {
    let mut three = ThreeBrokers::start().await;
    let (group, partition) = (three.name_on(1).await, three.led_by(1).await);
    let commit = async |three: &ThreeBrokers, offset| {
        let mut coordinator = three.connect(Role::Group(&group)).await;
        group::commit(&mut coordinator, &group, ("", -1), "t", &[(0, offset)])
            .await
            .unwrap();
    };
    commit(&three, 1).await;
    let (mut first, mut second) = (three.broker(1).await, three.broker(1).await);
    let (mut third, mut idle) = (three.broker(1).await, three.broker(1).await);
    three.cluster.pause(1).unwrap();
    three.cluster.await_takeover().unwrap();
    assert_eq!(three.produce(partition, P(-1, -1, -1, 5)).await, (0, 0));
    commit(&three, 5).await;

    let from = [(partition, 5)];
    let resume = async {
        // After this wait, the requests are queued in the paused broker's sockets.
        assert!(idle.is_silent_for(Duration::from_millis(100)).await);
        three.cluster.heal().unwrap();
    };
    let (fetched, committed, produced, ()) = tokio::join!(
        fetch::fetch(&mut first, "t", &from, 0, 1 << 20),
        group::committed(&mut second, &group, "t", 1),
        ops::produce(&mut third, "t", partition, P(-1, -1, -1, 1).batch()),
        resume,
    );
    assert_eq!(fetched.unwrap()[0].error_code, 6);
    let error = committed.unwrap_err().to_string();
    assert!(error.contains("16"), "{error}");
    assert_eq!(produced.unwrap().error_code, 6);
    assert_eq!(three.produce(partition, P(-1, -1, -1, 1)).await, (0, 5));
}

#[tokio::test]
async fn a_recreated_topic_inherits_no_marker() {
    let mut three = ThreeBrokers::start().await;
    let controller = three.cluster.controller().unwrap();
    let (lagging, coordinator) = ((controller + 1) % 3, (controller + 2) % 3);
    let id = three.name_on(coordinator).await;
    let session = three.open_txn(&id, &[0, 1, 2]).await;
    three.cluster.pause(lagging).unwrap();
    let mut client = three.broker(coordinator).await;
    assert_eq!(txn_apis::end(&mut client, &id, session, true, 5).await.0, 0);
    ops::delete_topic(&mut client, "t").await.unwrap();
    three.cluster.kill(controller).unwrap();
    // It times out if it is forwarded to the dead controller, or if the election is slow.
    let create = async || ops::create_topic(&mut client, "t", 3, &[]).await;
    let timed_out = |it: &anyhow::Error| it.downcast_ref() == Some(&ResponseError::RequestTimedOut);
    let created = retry(create, |it| !it.as_ref().is_err_and(timed_out)).await;
    created.unwrap();
    three.cluster.heal().unwrap();
    three.cluster.await_takeover().unwrap();
    let state = || three.get(lagging, &format!("transactions/{id}"))["state"].take();
    eventually("the commit completes", || state() == "CompleteCommit");
    for partition in 0..3 {
        assert_eq!(three.produce(partition, P(-1, -1, -1, 1)).await, (0, 0));
    }
}

#[tokio::test]
async fn abort_is_rejected_during_pending_commit_despite_stale_coordinator() {
    let mut three = ThreeBrokers::start().await;
    let (id, partition) = (three.name_on(1).await, three.led_by(2).await);
    let session = three.open_txn(&id, &[partition]).await;
    three.cluster.pause(1).unwrap();
    three.cluster.await_takeover().unwrap();
    for broker in [0, 2] {
        assert_eq!(three.post(broker, "faults", HOLD).0, 201);
    }
    let mut coordinator = three.connect(Role::Txn(&id)).await;
    coordinator
        .send(&txn_apis::end_request(&id, session, true), 5)
        .await
        .unwrap();
    let state = |three: &ThreeBrokers| three.get(0, &format!("transactions/{id}"))["state"].take();
    eventually("the commit is decided", || state(&three) == "PrepareCommit");
    let mut leader = three.broker(2).await;
    three.cluster.heal().unwrap();
    // Broker 1 remembers the transaction as ongoing until it notices the takeover.
    for _ in 0..20 {
        let codes = markers::abort(&mut leader, session, "t", &[partition]).await;
        assert!(matches!(codes[..], [14 | 15 | 51]), "{codes:?}");
    }
    for broker in [0, 2] {
        let address = three.cluster.brokers[broker].admin_address();
        let released = blackbox::http::call(&address, "DELETE", "/api/v1/faults/1", None, &[]);
        assert_eq!(released.unwrap().status, 204);
    }
    assert_eq!(
        three.command(0, &format!("consume t -p {partition} -c 1")),
        "v0\n"
    );
}
