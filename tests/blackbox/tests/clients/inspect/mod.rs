//! `fencepost console` against Apache Kafka.

mod cluster;
mod opened;
mod outcomes;
mod secured;

use std::time::Duration;

use blackbox::console::Console;
use blackbox::gatewayproc::binary;
use blackbox::http::Response;
use blackbox::oracle::{KAFKA_VERSION, start_cluster};
use blackbox::producer::{Producer, VERIFICATION, block_on};
use blackbox::raw::txn::Dialect;
use blackbox::raw::{RawClient, ops};
use blackbox::wallclock::{eventually, poll_until};
use kafka_protocol::messages::ListGroupsRequest;
use serde_json::{Value, json};

const STUCK: &str = "stuck?min_age_ms=0";
const ALL_CLEAR: &str = "No stuck consumers.";

fn start_console(arguments: &str) -> Console {
    Console::start(&binary().unwrap(), arguments).unwrap()
}

/// Objects may have further fields, and null matches an absent one. Arrays may be in any order.
fn matches(actual: &Value, expected: &Value) -> bool {
    match (actual, expected) {
        (_, Value::Object(fields)) => fields.iter().all(|(key, it)| matches(&actual[key], it)),
        (Value::Array(items), Value::Array(wanted)) => {
            items.len() == wanted.len() && wanted.iter().all(|it| includes(actual, it))
        }
        _ => actual == expected,
    }
}

fn includes(list: &Value, expected: &Value) -> bool {
    let mut items = list.as_array().into_iter().flatten();
    items.any(|it| matches(it, expected))
}

#[track_caller]
fn assert_matches(actual: &Value, expected: &Value) {
    assert!(matches(actual, expected), "expected {expected} in {actual}");
}

/// Returns the first response of a route that satisfies `condition`.
#[track_caller]
fn await_route(console: &Console, route: &str, condition: impl Fn(&Value) -> bool) -> Value {
    let mut last = Value::Null;
    let held = poll_until(Duration::from_secs(45), Duration::from_millis(200), || {
        let response = console.get(&format!("/api/v1/{route}"));
        last = response.json();
        response.status == 200 && condition(&last)
    });
    assert!(held, "{route}: {last}");
    last
}

#[track_caller]
fn await_match(console: &Console, route: &str, expected: &Value) -> Value {
    await_route(console, route, |it| matches(it, expected))
}

/// Returns the only finding on a topic.
#[track_caller]
fn await_finding(console: &Console, topic: &str, expected: &Value) -> Value {
    let route = format!("{STUCK}&topic={topic}");
    await_match(console, &route, &json!({ "findings": [expected] }))["findings"][0].take()
}

#[track_caller]
fn await_all_clear(console: &Console) {
    let clear = json!({ "source": "poll", "findings": [], "unavailable": null });
    await_match(console, STUCK, &clear);
    assert!(console.get("/ui/stuck").body.contains(ALL_CLEAR));
}

fn abort_by_fencing(console: &Console, finding: &Value, dry_run: bool) -> Response {
    let id = finding["transactionalId"].as_str().unwrap();
    let mut body = json!({ "reason": "test" });
    for key in ["producerId", "producerEpoch", "txnSeq"] {
        body[key] = finding[key].clone();
    }
    console.post(&format!("transactions/{id}/abort?dry_run={dry_run}"), &body)
}

fn abort_by_marker(console: &Console, finding: &Value, dry_run: bool) -> Response {
    let (held, producer) = (&finding["partitions"][0], &finding["producerId"]);
    let (topic, partition) = (held["topic"].as_str().unwrap(), &held["partition"]);
    let route = format!("topics/{topic}/partitions/{partition}/producers/{producer}/abort");
    let body = json!({ "startOffset": held["firstOffset"], "reason": "test" });
    console.post(&format!("{route}?dry_run={dry_run}"), &body)
}

#[track_caller]
fn expect_status(status: u16, response: &Response) -> Value {
    assert_eq!(response.status, status, "{}", response.body);
    response.json()
}

#[test]
#[ignore = "stage console: needs Apache Kafka"]
fn console_changes_kafka_only_when_actions_are_allowed() {
    let settings = vec![(VERIFICATION.to_owned(), "false".to_owned())];
    let kafka = start_cluster(KAFKA_VERSION, &[settings]).unwrap();
    let address = &kafka[0].address();
    let arguments = format!("-b {address} --poll-interval-ms 300");
    let reader = start_console(&arguments);
    await_all_clear(&reader);
    for page in ["transactions", "topics", "groups", "cluster", "config"] {
        assert_eq!(reader.get(&format!("/ui/{page}")).status, 200, "{page}");
    }
    // Kafka creates topics in response to Metadata and FindCoordinator.
    for page in ["transactions/x", "groups/x", "topics/x", "topics/x/records"] {
        assert_eq!(reader.get(&format!("/ui/{page}")).status, 404, "{page}");
    }
    let client = &mut block_on(RawClient::connect(address)).unwrap();
    for topic in ["slow", "hanging"] {
        block_on(ops::create_topic(client, topic, 1, &[])).unwrap();
    }
    let topics = kafka[0].metadata().topics;
    assert_eq!(topics.len(), 2, "{topics:?}");

    let mut producer = Producer::slow(address, "slow-1", "slow", Dialect::V2);
    Producer::hanging(address, "late-1", "hanging");
    let writer = start_console(&format!("{arguments} --allow-actions"));
    let slow = await_finding(&writer, "slow", &json!({ "cause": "ongoing" }));
    let hanging = await_finding(&reader, "hanging", &json!({ "cause": "hanging" }));
    let page = reader.get("/ui/stuck?min_age_ms=0").body;
    assert!(page.contains("slow-1") && !page.contains("Abort transaction…"));
    for dry_run in [true, false] {
        expect_status(403, &abort_by_fencing(&reader, &slow, dry_run));
        expect_status(403, &abort_by_marker(&reader, &hanging, dry_run));
    }
    let plan = expect_status(200, &abort_by_fencing(&writer, &slow, true));
    assert_matches(
        &plan["plan"]["discards"],
        &json!({ "records": 2, "complete": true }),
    );
    let plan = expect_status(200, &abort_by_marker(&writer, &hanging, true));
    assert_matches(
        &plan["discards"],
        &json!({ "records": 1, "complete": true }),
    );
    expect_status(409, &abort_by_marker(&writer, &slow, false));
    let mut stable = |topic| block_on(ops::stable_offsets(client, topic, 1)).unwrap()[0];
    assert_eq!([stable("slow"), stable("hanging")], [2, 2]);

    // An abort of a transaction that has ended must spare its successor.
    producer.commit().unwrap();
    producer.send("k=next");
    expect_status(412, &abort_by_fencing(&writer, &slow, false));
    let next = json!({ "cause": "ongoing", "partitions": [{ "firstOffset": 5 }] });
    let next = await_finding(&writer, "slow", &next);
    expect_status(200, &abort_by_fencing(&writer, &next, false));
    expect_status(200, &abort_by_marker(&writer, &hanging, false));
    eventually("both partitions have a marker", || {
        [stable("slow"), stable("hanging")] == [7, 4]
    });
    assert!(producer.commit().is_err());
    await_all_clear(&reader);
    let groups = block_on(client.call(&ListGroupsRequest::default(), 4));
    assert_eq!(groups.unwrap().groups, []);
    hanging_offsets_block_their_topic(address, &writer);
}

fn hanging_offsets_block_their_topic(address: &str, console: &Console) {
    Producer::new(address, "stager", "slow", Dialect::V1).write_offset("billing", "slow", 1);
    let expected = json!({ "cause": "hanging", "groups": [{ "group": "billing" }] });
    let finding = await_finding(console, "slow", &expected);
    assert_eq!(console.api("stuck?topic=hanging")["findings"], json!([]));
    expect_status(200, &abort_by_marker(console, &finding, false));
    await_all_clear(console);
}
