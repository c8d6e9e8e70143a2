//! Partition, group and transaction state survives a move to another broker.

use std::time::Duration;

use blackbox::flights::deadline::pause;
use blackbox::raw::route::Role;
use blackbox::raw::{group, ops, txn};

use super::ThreeBrokers;
use crate::kit::P;
use crate::txn_apis;

#[tokio::test]
async fn state_survives_a_kill_of_the_controller_and_a_rolling_restart() {
    let mut three = ThreeBrokers::start().await;
    let dead = three.cluster.controller().unwrap();
    let (name, partition) = (three.name_on(dead).await, three.led_by(dead).await);
    let mut client = three.broker(dead).await;
    let (pid, epoch) = ops::init_producer_id(&mut client).await.unwrap();
    assert_eq!(three.produce(partition, P(pid, epoch, 0, 2)).await, (0, 0));
    let joined = group::join(&mut client, &name, "", "t", 120_000)
        .await
        .unwrap();
    let assigned = [(
        joined.member_id.clone(),
        group::assignment("t", &[0]).unwrap(),
    )];
    group::sync(&mut client, &name, &joined, &assigned)
        .await
        .unwrap();
    let session = three.open_txn(&name, &[0, 1, 2]).await;

    three.cluster.kill(dead).unwrap();
    three.cluster.await_takeover().unwrap();
    assert_ne!(three.cluster.controller().unwrap(), dead);
    assert_eq!(three.produce(partition, P(pid, epoch, 0, 2)).await, (0, 0));
    three.cluster.heal().unwrap();
    three.cluster.roll().unwrap();
    three.cluster.await_balance().unwrap();

    assert_eq!(three.produce(partition, P(pid, epoch, 0, 2)).await, (0, 0));
    assert_eq!(three.produce(partition, P(pid, epoch, 2, 1)).await, (0, 3));
    let mut coordinator = three.connect(Role::Group(&name)).await;
    let heartbeat = group::heartbeat(
        &mut coordinator,
        &name,
        &joined.member_id,
        joined.generation_id,
    );
    assert_eq!(heartbeat.await.unwrap(), 0);
    let mut coordinator = three.connect(Role::Txn(&name)).await;
    assert_eq!(
        txn_apis::end(&mut coordinator, &name, session, true, 5)
            .await
            .0,
        0
    );
    assert_eq!(three.command(0, "consume t -c 6").lines().count(), 6);
    let log = three.cluster.brokers[0].log().unwrap();
    assert!(!log.contains("\"ERROR\""), "{log}");
}

/// To the brokers this is the same as a volume that does not respond.
#[tokio::test]
async fn a_stall_of_all_brokers_moves_nothing() {
    let mut three = ThreeBrokers::start().await;
    let slots =
        |three: &ThreeBrokers| three.cluster.status().unwrap()["members"][1]["txnSlots"].take();
    let before = slots(&three);
    (0..3).for_each(|id| three.cluster.pause(id).unwrap());
    pause(Duration::from_secs(3));
    three.cluster.heal().unwrap();
    for partition in 0..3 {
        assert_eq!(three.produce(partition, P(-1, -1, -1, 1)).await, (0, 0));
    }
    assert_eq!(slots(&three), before);
}

#[tokio::test]
async fn sequence_reuse_after_abort_is_rejected_across_brokers_and_takeovers() {
    let mut three = ThreeBrokers::start().await;
    let (id, partition) = (three.name_on(1).await, three.led_by(2).await);
    let session = three.open_txn(&id, &[partition]).await;
    let request = |sequence| {
        let mut batch = P(session.0, session.1, sequence, 1).spec();
        batch.attributes = txn::TRANSACTIONAL;
        txn::produce_request(&id, "t", partition, batch.build())
    };
    let (mut coordinator, mut leader) = (three.broker(1).await, three.broker(2).await);
    let ended = txn_apis::end(&mut coordinator, &id, session, false, 3).await;
    assert_eq!(ended.0, 0);
    let to_add = [("t", &[partition][..])];
    let added = txn_apis::add(&mut coordinator, &id, session, &to_add, 3).await;
    assert_eq!(added, [0]);
    let response = txn_apis::produce(&mut leader, &request(0), 9).await;
    assert_eq!(response[0].error_code, 59);

    three.cluster.kill(2).unwrap();
    three.cluster.await_takeover().unwrap();
    let mut code = 6;
    for _ in 0..10_000 {
        let mut leader = three.connect(Role::Partition("t", partition)).await;
        code = txn_apis::produce(&mut leader, &request(0), 9).await[0].error_code;
        if code != 6 {
            break;
        }
    }
    assert_eq!(code, 59);
}
