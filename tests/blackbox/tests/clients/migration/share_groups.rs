//! Moves a share group of Apache Kafka, with Kafka's console consumer on both sides.

use blackbox::flights::child::java;
use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::migration::{expect, expect_text, set_group_config};
use blackbox::raw::{RawClient, group};
use blackbox::wallclock::eventually;

use super::{kafka, kcat, run};

fn consume(broker: &str, count: usize) -> Vec<String> {
    let consumer = java("org.apache.kafka.tools.consumer.ConsoleShareConsumer").unwrap();
    let limits = format!("--max-messages {count} --timeout-ms 120000");
    let arguments = format!("--bootstrap-server {broker} --group s --topic t {limits}");
    let output = run(consumer, &arguments, "");
    let records = output.lines().filter_map(|it| it.strip_prefix("job-"));
    records.map(str::to_owned).collect()
}

#[tokio::test]
#[ignore = "stage share: needs Apache Kafka and kcat"]
async fn share_group_of_kafka_resumes_on_fencepost() {
    let (source, dir) = (kafka(&[]), tempfile::tempdir().unwrap());
    let target = Gateway::start(&dir.path().join("data"), &GatewayOptions::default()).unwrap();
    let (from, to) = (&source.address(), &target.address());
    let client = &mut RawClient::connect(from).await.unwrap();
    group::await_coordinator(client, "s").await.unwrap();
    expect(0, &format!("topic create t -p 1 -b {from}"));
    for config in [
        "share.auto.offset.reset=earliest",
        "share.isolation.level=read_committed",
        "streams.acceptable.recovery.lag=1",
    ] {
        set_group_config(from, "s", config).await;
    }
    kcat(from, "-P -t t", "job-a\njob-b\n");
    assert_eq!(consume(from, 2), ["a", "b"]);
    eventually("the consumer has left", || {
        expect(0, &format!("group describe s --state -b {from}")).contains("Empty")
    });
    kcat(from, "-P -t t", "job-c\njob-d\njob-e\n");
    let describe = format!("group describe s --format jsonl -b {from}");
    let row: serde_json::Value = serde_json::from_str(&expect(0, &describe)).unwrap();
    assert_eq!(row["lag"], 3);
    // Kafka's start offset may trail the acknowledgements.
    let start = usize::try_from(row["currentOffset"].as_u64().unwrap()).unwrap();
    assert!(start <= 2, "{row}");

    expect_text(0, &format!("assess {from}"), &["delivered again"]);
    let promote = format!("mirror --from {from} --to {to} --promote");
    expect_text(
        0,
        &promote,
        &["streams.acceptable.recovery.lag=1 is not copied"],
    );
    expect_text(
        0,
        &format!("verify {from} {to}"),
        &["resumes at the same record"],
    );
    assert_eq!(consume(to, 5 - start), ["a", "b", "c", "d", "e"][start..]);
}
