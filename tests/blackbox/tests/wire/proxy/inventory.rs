//! The client inventory of proxies and brokers, and its assessment.

use blackbox::cluster::Cluster;
use blackbox::gatewayproc::GatewayOptions;
use blackbox::migration::{expect_text, spec};
use blackbox::proxy::{Proxy, assert_verdict, assess, client_with, inventory};
use blackbox::raw::route::{self, Role};
use blackbox::raw::{CLIENT_ID, RawClient, fetch, group, ops, txn};
use kafka_protocol::messages::MetadataRequest;
use serde_json::json;

use super::mock::Mock;
use super::{frame, raw_frame};
use crate::kit::{self, Target, get, text};

/// Sends one request on a new connection, and awaits the response.
async fn visit(proxy: &Proxy, frame: &[u8]) {
    let mut client = proxy.connect().await;
    client.send_frame(frame).await.unwrap();
    client.receive_frame().await.unwrap().unwrap();
}

/// A broker, a proxy to it, and both admin addresses.
fn start() -> (Target, Proxy, [String; 2]) {
    let target = Target::start(&[]);
    let proxy = Proxy::start(target.address(), "");
    let admins = [
        proxy.admin.clone(),
        target.gateway(|it, _| it.admin_address()),
    ];
    (target, proxy, admins)
}

#[tokio::test]
async fn proxy_and_broker_list_the_same_usage_without_record_contents() {
    let (target, proxy, admins) = start();
    target.gateway(|it, _| it.command("topic create in out", "").unwrap());
    for version in [9, 13] {
        let client = &mut proxy.connect().await;
        ops::api_versions(client).await.unwrap();
        let mut write = ops::produce_request("out", 0, spec("s3cret=s3cret").build());
        write.topic_data[0].topic_id =
            ops::metadata(client, "out").await.unwrap().topics[0].topic_id;
        assert_eq!(
            kit::codes(&client.call(&write, version).await.unwrap()),
            [0]
        );
        let mut read = fetch::request("", &[(0, 0)], 0, 999).with_isolation_level(1);
        read.topics[0].topic_id = ops::metadata(client, "in").await.unwrap().topics[0].topic_id;
        client.call(&read, 17).await.unwrap();
        group::commit(client, "g", ("", -1), "in", &[(0, 0)])
            .await
            .unwrap();
        client
            .call(&txn::init_request("id", 5000), 4)
            .await
            .unwrap();
    }
    visit(
        &proxy,
        &frame("<xmp>client", &txn::init_request("<xmp>id", 5000), 4),
    )
    .await;
    let expected = json!({
        "software": "fencepost-tests", "softwareVersion": "1", "addresses": ["127.0.0.1"],
        "topics": ["in", "out"], "producedTopics": ["out"], "consumedTopics": ["in"],
        "groups": ["g"], "transactionalIds": ["id"], "transactionTimeoutMs": 5000,
        "isolationLevels": ["read_committed"], "acks": [-1], "requests": 12, "truncated": false,
    });
    let produce = json!({"key": 0, "name": "Produce", "minVersion": 9, "maxVersion": 13});
    for admin in &admins {
        let client = client_with(admin, "clientId", CLIENT_ID);
        for (field, value) in expected.as_object().unwrap() {
            assert_eq!(&client[field], value, "{field}: {client}");
        }
        assert_eq!(client["apis"][0], produce);
        assert!(!inventory(admin).to_string().contains("s3cret"));
        let page = get(admin, "/ui/clients").body;
        assert!(
            page.contains("&lt;xmp&gt;client") && !page.contains("<xmp"),
            "{page}"
        );
        assert_verdict(
            &assess(0, &format!("http://{admin}")),
            CLIENT_ID,
            "works",
            "",
        );
    }
}

#[tokio::test]
#[ignore = "stage resources: is slow"]
async fn names_and_clients_are_limited() {
    let (_target, proxy, admins) = start();
    let small = MetadataRequest::default().with_allow_auto_topic_creation(false);
    let mut large = small.clone();
    for n in 0..200 {
        fill!(large; topics?[name = Some(text(&format!("{n:0200}")).into())]);
    }
    visit(&proxy, &frame(&"é".repeat(200), &large, 12)).await;
    for admin in &admins {
        let client = client_with(admin, "clientId", &"é".repeat(127));
        assert_eq!(client["truncated"], true);
        assert!((1..=16_384 / 200).contains(&client["topics"].as_array().unwrap().len()));
    }
    for n in 0..4_010 {
        visit(&proxy, &frame(&format!("c{n}"), &small, 12)).await;
    }
    for admin in &admins {
        let all = inventory(admin);
        let (kept, evicted) = (
            all["clients"].as_array().unwrap().len(),
            all["evicted"].as_u64().unwrap(),
        );
        assert!(
            kept <= 4_000 && kept as u64 + evicted > 4_010,
            "{kept} and {evicted}"
        );
        let all = all.to_string();
        assert!(all.contains("c4009") && !all.contains('é'));
    }
    expect_text(
        4,
        &format!("assess --clients http://{}", proxy.admin),
        &["evicted"],
    );
}

#[tokio::test]
async fn every_broker_lists_the_clients_of_its_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let options = |_| GatewayOptions {
        // A killed broker stays a member for the rest of the test.
        overrides: [
            "broker.heartbeat.interval.ms=400",
            "broker.session.timeout.ms=60000",
        ]
        .map(str::to_owned)
        .into(),
        ..GatewayOptions::default()
    };
    let mut cluster = Cluster::start(&dir.path().join("data"), options).unwrap();
    let proxy = Proxy::start(&cluster.bootstrap(), "");
    ops::create_topic(
        &mut RawClient::connect(cluster.bootstrap()).await.unwrap(),
        "t",
        3,
        &[],
    )
    .await
    .unwrap();
    for (partition, topic) in (0..).zip(["a", "b", "c"]) {
        let leader = &mut route::connect(&proxy.address, Role::Partition("t", partition))
            .await
            .unwrap();
        ops::api_versions(leader).await.unwrap();
        ops::metadata(leader, topic).await.unwrap();
        assert_eq!(
            ops::produce(leader, "t", partition, kit::plain(1))
                .await
                .unwrap()
                .error_code,
            0
        );
    }
    let mut admins = vec![proxy.admin.clone()];
    admins.extend(
        cluster
            .running()
            .map(blackbox::gatewayproc::Gateway::admin_address),
    );
    for admin in &admins {
        let client = client_with(admin, "producedTopics", "t");
        assert_eq!(client["topics"], json!(["a", "b", "c", "t"]));
        assert_eq!(client["requests"], 6);
    }
    cluster.stop(1).unwrap();
    assert_eq!(
        inventory(&admins[1])["missingBrokers"]
            .as_array()
            .unwrap()
            .len(),
        1
    );
    cluster.brokers[2].process().kill().unwrap();
    expect_text(
        4,
        &format!("assess --clients http://{}", admins[1]),
        &["unknown", "broker"],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn assess_gives_each_client_a_verdict_with_its_reason() {
    let (mut mock, proxy) = Mock::with_proxy("");
    let url = format!("http://{}", proxy.admin);
    assert_eq!(assess(4, &url)["findings"][0]["verdict"], "unknown");
    let assignor =
        |name| request!(ConsumerGroupHeartbeatRequest: server_assignor = Some(text(name)));
    let offsets_reader = request!(FetchRequest: topics[topic = text("__consumer_offsets").into()]);
    let cases = [
        ("a", frame("a", &assignor("uniform"), 1), "works", ""),
        (
            "b",
            frame("b", &assignor("homemade"), 1),
            "blocks",
            "homemade",
        ),
        (
            "c",
            raw_frame("c", 0, 2, &[0xff, 0xff, 0, 0, 0, 9, 0, 0, 0, 0]),
            "blocks",
            "Produce",
        ),
        ("d", raw_frame("d", 999, 0, b""), "blocks", "999"),
        (
            "e",
            frame("e", &request!(ShareFetchRequest: max_bytes = 1), 1),
            "works",
            "",
        ),
        (
            "f",
            frame("f", &request!(ProduceRequest: acks = 1), 12),
            "changes",
            "acks=1",
        ),
        (
            "g",
            frame("g", &txn::init_request("id", 3_600_000), 4),
            "changes",
            "timeout",
        ),
        (
            "h",
            frame("h", &request!(PushTelemetryRequest: terminating = true), 0),
            "changes",
            "metrics",
        ),
        (
            "i",
            frame("i", &offsets_reader, 12),
            "changes",
            "offsets.topic.enable=true",
        ),
    ];
    for (id, request, ..) in &cases {
        mock.link_as(&proxy.address, id).await.up(request).await;
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().to_str().unwrap();
    std::fs::write(path, inventory(&proxy.admin).to_string()).unwrap();
    for report in [assess(1, &url), assess(1, path)] {
        for (id, _, verdict, reason) in &cases {
            assert_verdict(&report, &format!("{id} (kit 1)"), verdict, reason);
        }
    }
    for content in ["text", "{}"] {
        std::fs::write(path, content).unwrap();
        expect_text(2, &format!("assess --clients {path}"), &[path]);
    }
}
