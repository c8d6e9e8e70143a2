//! A running cluster turns on TLS and SASL, one broker at a time.

use blackbox::cluster::Cluster;
use blackbox::gatewayproc::GatewayOptions;
use blackbox::secured::{Secured, certificates};
use kafka_protocol::messages::MetadataRequest;

#[tokio::test]
#[ignore = "stage security: needs openssl and keytool"]
async fn a_rolling_restart_adds_listeners() {
    let dir = tempfile::tempdir().unwrap();
    certificates(dir.path());
    let users = dir.path().join("users");
    std::fs::write(&users, "SCRAM-SHA-256=[name=admin,password=pencil]\n").unwrap();
    let data = dir.path().join("data");
    let mut cluster = Cluster::start(&data, |_| GatewayOptions::default()).unwrap();
    cluster.brokers[0]
        .command("topic create t -p 6", "")
        .unwrap();
    let secured = [(); 3].map(|()| {
        Secured::new(&["SASL_PLAINTEXT", "SSL"], &["client"])
            .with_keys(dir.path())
            .with("add.scram.file", &users.to_string_lossy())
            .with("allow.everyone.if.no.acl.found", "true")
    });
    // In the order of a StatefulSet, so the controller comes last.
    for id in [2, 1, 0] {
        cluster.stop(id).unwrap();
        cluster.brokers[id].options().overrides = secured[id].overrides();
        cluster.heal().unwrap();
        // This also requires that all brokers reach each other.
        cluster.await_takeover().unwrap();
        for (n, broker) in cluster.running().enumerate() {
            broker
                .command(&format!("topic create t{id}{n}"), "")
                .unwrap();
            broker
                .command(&format!("produce t -K : --txn x{n}"), "a:1\nb:2\nc:3\n")
                .unwrap();
        }
        let mut client = secured[id].connect("client").await;
        // LEADER_NOT_AVAILABLE (5), or LISTENER_NOT_FOUND (72) for clients that know it.
        for (version, code) in [(5, 5), (12, 72)] {
            let request = MetadataRequest::default().with_topics(None);
            let metadata = client.call(&request, version).await.unwrap();
            let brokers: Vec<_> = metadata.brokers.iter().map(|it| it.node_id).collect();
            assert_eq!(brokers.len(), 3 - id);
            assert!(brokers.contains(&metadata.controller_id));
            let partitions = metadata.topics.iter().flat_map(|it| &it.partitions);
            let unlisted = partitions.filter(|it| !brokers.contains(&it.leader_id));
            let unlisted: Vec<_> = unlisted.map(|it| (it.leader_id.0, it.error_code)).collect();
            assert_eq!(unlisted.is_empty(), id == 0);
            assert!(unlisted.iter().all(|it| *it == (-1, code)), "{unlisted:?}");
        }
    }
    let broker = &cluster.brokers[0];
    assert_eq!(
        broker
            .command("consume t -c 27", "")
            .unwrap()
            .lines()
            .count(),
        27
    );
    assert!(broker.command("user list", "").unwrap().contains("admin"));
}
