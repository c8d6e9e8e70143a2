//! What clients and operators are told about racks.

use blackbox::cluster::{Cluster, place_in_rack};
use blackbox::raw::{fetch, ops};
use blackbox::wallclock::await_eq;
use kafka_protocol::messages::DescribeClusterRequest;
use kafka_protocol::protocol::StrBytes;

use super::{ThreeBrokers, options};
use crate::kit::{P, get};

fn name(rack: Option<&StrBytes>) -> &str {
    rack.map_or("-", StrBytes::as_str)
}

impl ThreeBrokers {
    /// The racks in Metadata, and the number of a partition's replicas.
    async fn racks(&self) -> (String, usize) {
        let found = ops::metadata(&mut self.broker(0).await, "t").await.unwrap();
        let racks = found.brokers.iter().map(|it| name(it.rack.as_ref()));
        (
            racks.collect(),
            found.topics[0].partitions[0].replica_nodes.len(),
        )
    }

    fn restart_with(&mut self, id: usize, setting: &str) {
        self.cluster.stop(id).unwrap();
        self.cluster.brokers[id]
            .options()
            .overrides
            .push(setting.to_owned());
        self.cluster.heal().unwrap();
    }
}

#[tokio::test]
async fn racks_are_reported_and_counted_while_every_broker_has_one() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(&dir.path().join("data"), |id| {
        place_in_rack(id, options(id))
    });
    let mut three = ThreeBrokers {
        cluster: cluster.unwrap(),
        dir,
    };
    let created = ops::create_topic(&mut three.broker(0).await, "t", 3, &[])
        .await
        .unwrap();
    assert_eq!(three.racks().await, ("abc".to_owned(), 1));
    let mut other = three.broker(0).await;
    let described = other
        .call(&DescribeClusterRequest::default(), 1)
        .await
        .unwrap();
    assert_eq!(name(described.brokers[2].rack.as_ref()), "c");

    let partition = three.led_by(1).await;
    let batch = P(-1, -1, -1, 1);
    assert_eq!(three.produce(partition, batch).await, (0, 0));
    let produce = ops::produce_request("t", partition, batch.batch());
    let redirected = other.call(&produce, 12).await.unwrap();
    assert_eq!(name(redirected.node_endpoints[0].rack.as_ref()), "b");
    let mut request = fetch::request("t", &[(partition, 0)], 0, 1 << 20);
    request.topics[0].topic_id = created.topics[0].topic_id;
    let redirected = other.call(&request, 16).await.unwrap();
    assert_eq!(name(redirected.node_endpoints[0].rack.as_ref()), "b");

    for rack in ["b", "b", "b", "a", "a", ""] {
        request.rack_id = StrBytes::from_static_str(rack);
        three.broker(1).await.call(&request, 16).await.unwrap();
    }
    let size = batch.batch().len();
    let metrics = get(&three.cluster.brokers[1].admin_address(), "/metrics").body;
    let fetched = three.get(0, "health")["brokers"][1]["fetchedBytes"].take();
    for (label, count) in [("same", 3), ("other", 2), ("unknown", 1)] {
        let line = format!(
            "fetched_bytes_total{{client_rack=\"{label}\"}} {}\n",
            count * size
        );
        assert!(metrics.contains(&line), "{line}");
        assert_eq!(fetched[format!("{label}Rack")], count * size);
    }
    let page =
        |three: &ThreeBrokers| get(&three.cluster.brokers[0].admin_address(), "/ui/cluster").body;
    assert!(page(&three).contains(&format!("{} B", 3 * size)));

    three.restart_with(2, "rack.locality.enable=false");
    await_eq(async || three.racks().await, ("abc".to_owned(), 3)).await;
    assert!(page(&three).contains("Rack locality is off"));
    three.restart_with(2, "broker.rack=");
    await_eq(async || three.racks().await, ("---".to_owned(), 3)).await;
    assert!(page(&three).contains("Racks are ignored"));
    let log = three.cluster.brokers[0].log().unwrap();
    assert!(log.contains("brokers [2] lack"));
    let ready = get(&three.cluster.brokers[0].admin_address(), "/readyz?verbose");
    assert!(ready.body.contains("[~]racks degraded"));
}
