//! Any broker's admin API responds for the whole cluster.

use blackbox::raw::group;
use blackbox::wallclock::eventually;
use serde_json::{Value, json};

use super::ThreeBrokers;

fn column(rows: &Value, field: &str) -> Vec<Value> {
    rows.as_array()
        .unwrap()
        .iter()
        .map(|row| row[field].clone())
        .collect()
}

#[tokio::test]
async fn a_stuck_transaction_is_found_and_aborted_through_any_broker() {
    let mut three = ThreeBrokers::start().await;
    let mut ids = Vec::new();
    for broker in 0..3 {
        let id = three.name_on(broker).await;
        three.open_txn(&id, &[0, 1, 2]).await;
        ids.push(id);
    }
    let (first, lso) = (
        &ids[0],
        format!("topics/t/partitions/{}/lso", three.led_by(1).await),
    );
    let offsets = [(0, 0), (1, 1), (2, 3)];
    group::commit(&mut three.broker(0).await, first, ("", -1), "t", &offsets)
        .await
        .unwrap();
    for broker in 0..3 {
        let page = three.get(broker, "transactions?sort=-age&page_size=2");
        assert_eq!(
            (&page["matched"], &page["missingSlots"]),
            (&json!(3), &json!([]))
        );
        assert_eq!(column(&page["transactions"], "coordinator"), [0, 1]);
        let token = page["nextPageToken"].as_str().unwrap();
        let rest = three.get(
            broker,
            &format!("transactions?sort=-age&page_token={token}"),
        );
        assert_eq!(column(&rest["transactions"], "coordinator"), [2]);

        let one = three.get(broker, &format!("transactions/{first}"));
        assert_eq!(
            column(&one["partitionStates"], "holdsLastStableOffset"),
            [true; 3]
        );
        let holder = three.get(broker, &lso)["holder"].take();
        assert_eq!(
            (&holder["transactionalId"], &holder["standing"]),
            (&json!(first), &json!("ongoing"))
        );
        let lag = three.get(broker, &format!("groups/{first}/offsets"));
        assert_eq!(column(&lag["offsets"], "lag"), [3, 2, 0]);
    }

    let (status, done) = three.post(
        2,
        &format!("transactions/{first}/abort"),
        r#"{"reason":"stuck"}"#,
    );
    assert_eq!((status, &done["broker"]), (200, &json!(0)), "{done}");
    assert_eq!(column(&done["plan"]["partitions"], "partition"), [0, 1, 2]);
    let audit = three.get(1, "audit")["entries"].take();
    assert_eq!(
        (&audit[0]["broker"], &audit[0]["reason"]),
        (&json!(0), &json!("stuck"))
    );
    assert!(audit[0]["who"].as_str().unwrap().starts_with("127.0.0.1:"));
    assert_eq!(three.post(1, "reaper/run", "{}").0, 200);
    assert_eq!(
        column(&three.get(2, "audit?page_size=3")["entries"], "action"),
        ["reaper-run"; 3]
    );

    // While its coordinator is down, a transaction is not reported as hanging.
    let lso = format!("topics/t/partitions/{}/lso", three.led_by(0).await);
    let holder = |three: &ThreeBrokers| three.get(0, &lso)["holder"].take();
    eventually("the abort completes", || {
        holder(&three)["transactionalId"] == ids[1]
    });
    three.cluster.kill(1).unwrap();
    assert_eq!(holder(&three)["standing"], "unknown");
    assert!(three.get(2, "transactions")["missingSlots"][0]["slot"].is_number());
    three.cluster.await_takeover().unwrap();
    assert_eq!(holder(&three)["standing"], "ongoing");
    let cluster = three.get(2, "cluster");
    assert_eq!(
        column(&cluster["members"], "state"),
        ["alive", "dead", "alive"]
    );
    assert_eq!(cluster["pendingMoves"], json!([]));
}
