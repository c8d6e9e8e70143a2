//! The console's API responds for the whole cluster through any broker.

use blackbox::raw::group;
use blackbox::raw::route::Role;
use serde_json::json;

use super::ThreeBrokers;
use crate::console::events::Stream;
use crate::console::pluck;
use crate::kit::get;

#[tokio::test]
async fn findings_lag_and_events_span_the_brokers() {
    let three = ThreeBrokers::start().await;
    let admin = |id: usize| three.cluster.brokers[id].admin_address();
    let (id, readers) = (three.name_on(0).await, three.name_on(1).await);
    let mut stream = Stream::open(&admin(2), "", "");
    assert_eq!(stream.take(1), ["ready"]);
    three.open_txn(&id, &[0, 1, 2]).await;
    let coordinator = &mut three.connect(Role::Group(&readers)).await;
    group::commit(coordinator, &readers, ("", -1), "t", &[(0, 0), (2, 0)])
        .await
        .unwrap();
    assert_eq!(
        three
            .post(1, "faults", r#"{"kind":"delay","ms":1,"group":"none"}"#)
            .0,
        201
    );
    for broker in 0..3 {
        let found = three.get(broker, "stuck?min_age_ms=0")["findings"].take();
        assert_eq!(pluck(&found, "heldBack"), json!([3]));
        assert_eq!(pluck(&found[0]["groups"], "heldBack"), json!([2]));
        assert_eq!(three.get(broker, "topics")["topics"][0]["heldBack"], 3);
        assert_eq!(
            pluck(&three.get(broker, "groups")["groups"], "lag"),
            json!([2])
        );
        assert_eq!(
            three.get(broker, "summary/transactions")["byState"]["Ongoing"],
            1
        );
        let lanes = three.get(broker, &format!("transactions/{id}/timeline"))["lanes"].take();
        assert_eq!(pluck(&lanes, "firstOffset"), json!([0, 0, 0]));
        let records = three.get(broker, "topics/t/partitions/1/records")["records"].take();
        assert_eq!(pluck(&records, "status"), json!(["open"]));
        let page = get(&admin(broker), "/ui/cluster").body;
        assert!(page.contains("Fault injection is active.") && page.contains("Broker 1, fault 1"));
    }
    let metrics = [0, 1, 2]
        .map(|id| get(&admin(id), "/metrics").body)
        .concat();
    let series = |name: &str| metrics.matches(&format!("\n{name}{{")).count();
    assert_eq!(series("kafka_topic_partition_current_offset"), 3);
    assert_eq!(
        (
            series("kafka_topic_partitions"),
            series("kafka_consumergroup_lag")
        ),
        (1, 2)
    );
    assert_eq!(
        three
            .post(1, &format!("transactions/{id}/abort"), r#"{"reason":"a"}"#)
            .0,
        200
    );
    assert_eq!(
        stream.take(4),
        ["Empty", "Ongoing", "PrepareAbort", "CompleteAbort"]
    );
}
