//! An incident on a secured cluster, from the first finding to the all-clear.
//!
//! | Topic | Open transaction | Blocked groups |
//! |---|---|---|
//! | `orders` | `checkout-1` is slow | `shipping`, and `billing` through a staged offset |
//! | `payments` | `payer-1` hangs | `ledger` |
//! | `refunds` | a producer without a transactional id hangs | |

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use blackbox::cluster::TOKEN;
use blackbox::console::Console;
use blackbox::http::encoded;
use blackbox::loadgen::Router;
use blackbox::process::{Process, output};
use blackbox::producer::Producer;
use blackbox::raw::route::{self, Role};
use blackbox::raw::txn::Dialect;
use blackbox::raw::{RawClient, group, ops};
use blackbox::txn_tools::{TRANSACTIONS, parse_kafka_table};
use blackbox::wallclock::{eventually, now_ms, pause};
use serde_json::{Value, json};

use super::cluster::{Cluster, RETENTION_MS};
use super::{
    ALL_CLEAR, STUCK, abort_by_fencing, abort_by_marker, assert_matches, await_all_clear,
    await_finding, await_match, await_route, block_on, expect_status, includes,
};
use crate::console::browse;

#[test]
#[ignore = "stage rehearsal: needs Apache Kafka and Chromium"]
fn console_resolves_an_incident_on_kafka_3_3() {
    resolve_incident("3.3.2");
}

#[test]
#[ignore = "stage rehearsal: needs Apache Kafka and Chromium"]
fn console_resolves_an_incident_on_kafka_4_4() {
    resolve_incident("4.4.0");
}

/// The checks share a cluster because it is slow to start. A failed one does not stop the others.
fn resolve_incident(version: &'static str) {
    let mut kafka = Cluster::start(version);
    let _consumers = cause_incident(&kafka);
    let console = kafka.console("console", 1000);
    let checks = [
        findings_name_the_blocked_groups,
        findings_agree_with_find_hanging,
        groups_show_members_and_staged_offsets,
        metrics_show_the_incident,
        hidden_transactional_id_is_not_hanging,
        unreadable_topic_is_reported,
        history_comes_from_the_log_or_from_polls,
        txn_commands_read_the_cluster,
        records_are_searched_across_partitions,
        topic_has_size_and_retention,
        offsets_are_reset_after_a_dry_run,
        aborts_in_the_browser_unblock_the_consumers,
        busy_producers_are_not_stuck,
    ];
    let results = checks.map(|check| catch_unwind(AssertUnwindSafe(|| check(&kafka, &console))));
    stopped_brokers_are_reported(&mut kafka, &console);
    assert!(results.iter().all(Result::is_ok), "see the panics above");
}

fn cause_incident(kafka: &Cluster) -> [Process; 2] {
    let address = &kafka.address;
    for n in 0..3 {
        let lines = format!("user-{n}={{\"page\":\"home\"}}\nguest={{\"page\":\"cart-{n}\"}}\n");
        kafka.produce(&format!("-t events -p {n} -H region=r{n}"), &lines);
    }
    let mut router = Router::new(address);
    for name in ["archive", "billing"] {
        let request = group::commit_request(name, ("", -1), "events", &[(0, 1), (1, 1), (2, 1)]);
        let call = router.call(Role::Group(name), (&request, 8), |it| {
            it.topics[0].partitions[0].error_code
        });
        assert_eq!(block_on(call).unwrap().0, 0);
    }
    Producer::slow(address, "checkout-1", "orders", kafka.dialect()).stage("billing", "events", 2);
    Producer::hanging(address, "payer-1", "payments");
    let mut orphan = Producer::new(address, "refunder-1", "refunds", Dialect::V1);
    let mut client = block_on(RawClient::connect(address)).unwrap();
    orphan.inner.session = block_on(ops::init_producer_id(&mut client)).unwrap();
    orphan.write("k=orphaned");
    kafka.produce("-t orders -p 0", "k=after\n");
    kafka.produce("-t payments -p 0", "k=after\n");
    let consumers = [
        kafka.consumer("shipping", "orders", false),
        kafka.consumer("ledger", "payments", kafka.is_kafka_4()),
    ];
    await_consumed(kafka, "before\n");
    consumers
}

#[track_caller]
fn await_consumed(kafka: &Cluster, values: &str) {
    for group in ["shipping", "ledger"] {
        eventually(group, || kafka.printed(group).len() >= values.len());
        assert_eq!(kafka.printed(group), values, "{group}");
    }
}

#[track_caller]
fn assert_prints(mut command: Command, code: i32, parts: &[&str]) {
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    assert!(parts.iter().all(|it| text.contains(it)), "{text}");
}

/// The value of the first series that contains all of `labels`.
fn metric(console: &Console, name: &str, labels: &[&str]) -> Option<f64> {
    let text = console.get("/metrics").body;
    let mut series = (text.lines()).filter(|it| it.split(['{', ' ']).next() == Some(name));
    let line = series.find(|line| labels.iter().all(|it| line.contains(it)))?;
    line.rsplit(' ').next()?.parse().ok()
}

/// No transaction is an hour old, so only what is unavailable can prevent the all-clear.
#[track_caller]
fn assert_no_all_clear(kafka: &Cluster, console: &Console, user: &str, missing: &str) {
    await_route(console, STUCK, |it| {
        it["unavailable"].to_string().contains(missing)
    });
    let page = console.get("/ui/stuck?min_age_ms=3600000").body;
    assert!(
        page.contains(missing) && !page.contains(ALL_CLEAR),
        "{page}"
    );
    assert_eq!(
        metric(console, "fencepost_console_complete", &[]),
        Some(0.0)
    );
    assert_ne!(
        metric(console, "fencepost_transactions_hanging", &[]),
        Some(0.0)
    );
    let explained = kafka
        .txn(user, "explain --min-age-ms 3600000")
        .output()
        .unwrap();
    assert!(!explained.status.success(), "{explained:?}");
    assert!(format!("{explained:?}").contains(missing), "{explained:?}");
}

fn findings_name_the_blocked_groups(_: &Cluster, console: &Console) {
    let slow = json!({
        "cause": "ongoing", "transactionalId": "checkout-1", "timeoutMs": 900_000,
        "groups": [
            { "group": "shipping", "memberCount": 1 },
            { "group": "billing", "staged": true },
        ],
    });
    let hanging = json!({
        "cause": "hanging", "groups": [{ "group": "ledger", "memberCount": 1 }],
        "partitions": [{ "topic": "payments", "firstOffset": 2, "highWatermark": 4 }],
    });
    let orphan = json!({ "cause": "hanging", "transactionalId": null, "groups": [] });
    let all = json!({ "findings": [slow, hanging, orphan], "unavailable": null });
    await_match(console, "stuck", &all);
    assert_matches(
        &console.api("stuck?group=ledger")["findings"],
        &json!([hanging]),
    );
    let report = console.api("stuck?group=billing");
    assert_matches(&report["findings"], &json!([slow]));
    assert_eq!(report["findings"][0]["groups"][0]["group"], "billing");
    assert_eq!(console.api("stuck?group=archive")["findings"], json!([]));
    // The commits of other groups in `__consumer_offsets` are not held back.
    let held = json!([{ "topic": "orders", "firstOffset": 2, "highWatermark": 5 }]);
    let report = console.api("stuck?transactional_id=checkout-1");
    assert_matches(&report["findings"][0]["partitions"], &held);
}

fn findings_agree_with_find_hanging(kafka: &Cluster, console: &Console) {
    // Broker 1 has a replica of every partition with a transaction.
    let mut tool = kafka.brokers[0].tool(TRANSACTIONS);
    tool.args(["--bootstrap-server", &kafka.address, "find-hanging"]);
    tool.args(["--broker-id", "1", "--max-transaction-timeout", "0"]);
    let rows = parse_kafka_table(&output(&mut tool).unwrap());
    let findings = rows.iter().map(|row| {
        let number = |column: &str| row[column].parse::<i64>().unwrap();
        json!({
            "producerId": number("ProducerId"), "producerEpoch": number("ProducerEpoch"),
            "partitions": [{
                "topic": row["Topic"], "partition": number("Partition"),
                "firstOffset": number("StartOffset"),
            }],
        })
    });
    let findings: Vec<_> = findings.collect();
    assert_eq!(findings.len(), 2, "{findings:?}");
    assert_matches(
        &console.api("hanging?max_timeout_ms=0")["findings"],
        &findings.into(),
    );
}

fn groups_show_members_and_staged_offsets(kafka: &Cluster, console: &Console) {
    let ledger = json!({
        "type": if kafka.is_kafka_4() { "consumer" } else { "classic" },
        "members": [{ "assignment": [{ "topic": "payments", "partitions": [0, 1, 2] }] }],
    });
    await_match(console, "groups/ledger", &ledger);
    // librdkafka commits only the partitions from which it has consumed.
    let shipping = json!({ "uncommitted": [{ "topic": "orders", "partitions": [1, 2] }] });
    await_match(console, "groups/shipping", &shipping);
    let offsets = json!([{ "topic": "events", "partition": 0, "offset": 2 }]);
    let pending = json!({ "pending": [{ "transactionalId": "checkout-1", "offsets": offsets }] });
    assert_matches(&console.api("groups/billing/offsets"), &pending);
    let staged = json!({ "staged": [{ "group": "billing", "pending": offsets }] });
    assert_matches(&console.api("transactions/checkout-1"), &staged);
}

fn metrics_show_the_incident(_: &Cluster, console: &Console) {
    for (name, labels, value) in [
        ("fencepost_console_complete", &[][..], 1.0),
        ("fencepost_transactions", &["Ongoing"], 1.0),
        ("fencepost_transactions_hanging", &[], 2.0),
        (
            "fencepost_partition_lso_lag",
            &["orders", "partition=\"0\""],
            3.0,
        ),
        ("kafka_consumergroup_lag_sum", &["archive"], 3.0),
    ] {
        assert_eq!(metric(console, name, labels), Some(value), "{name}");
    }
}

/// Both principals may write markers, so only the console protects the live transaction.
fn hidden_transactional_id_is_not_hanging(kafka: &Cluster, _: &Console) {
    for user in ["no-ids", "denied"] {
        let console = &kafka.console(user, 1000);
        let report = console.api(&format!("{STUCK}&topic=orders"));
        assert_matches(&report, &json!({ "findings": [{ "cause": "unknown" }] }));
        let response = abort_by_marker(console, &report["findings"][0], false);
        assert!([409, 503].contains(&response.status), "{response:?}");
        assert_no_all_clear(kafka, console, user, "transactional id");
        let problem = console.get("/api/v1/transactions/checkout-1").body;
        assert!(problem.contains("may be hidden"), "{problem}");
        for command in [
            "abort --topic orders --partition 0 --start-offset 2",
            "find-hanging --topic orders --max-transaction-timeout 0",
        ] {
            let output = kafka.txn(user, command).output().unwrap();
            assert_eq!(output.status.code(), Some(1), "{output:?}");
            assert!(format!("{output:?}").contains("may be live"), "{output:?}");
        }
    }
}

fn unreadable_topic_is_reported(kafka: &Cluster, full: &Console) {
    let console = &kafka.console("no-read", 1000);
    assert_no_all_clear(kafka, console, "no-read", "TOPIC_AUTHORIZATION_FAILED");
    let search = console.api("topics/events/records");
    let missing = [0, 1, 2].map(|it| json!({ "partition": it }));
    assert_matches(&search, &json!({ "records": [], "missing": missing }));
    assert_eq!(
        console.api("topics/events")["retention"]["retention.ms"],
        Value::Null
    );
    let slow = await_finding(full, "orders", &json!({ "cause": "ongoing" }));
    let response = abort_by_fencing(console, &slow, false);
    let is_named = response
        .body
        .contains("TRANSACTIONAL_ID_AUTHORIZATION_FAILED");
    assert!(response.status >= 400 && is_named, "{response:?}");
}

fn history_comes_from_the_log_or_from_polls(kafka: &Cluster, console: &Console) {
    // This transaction ended before the console started.
    let states = ["Empty", "Ongoing", "PrepareCommit", "CompleteCommit"];
    let logged = json!({ "transitions": states.map(|it| json!({ "to": it })) });
    await_match(console, "transactions/payer-1/history", &logged);

    let polling = &kafka.console("no-read", 500);
    let await_state = |state| {
        await_route(polling, "transactions/polled/history", |it| {
            includes(
                &it["transitions"],
                &json!({ "to": state, "cause": "observed" }),
            )
        })
    };
    let mut producer = Producer::new(&kafka.address, "polled", "busy", kafka.dialect());
    producer.send("k=v");
    await_state("Ongoing");
    producer.commit().unwrap();
    await_state("CompleteCommit");
    await_match(console, "transactions/polled/history", &logged);

    let seq = &polling.api("transactions/polled")["txnSeq"];
    producer.send("k=v");
    producer.commit().unwrap();
    await_route(polling, "transactions/polled", |it| it["txnSeq"] != *seq);
    let earlier = polling.api(&format!("transactions/polled/timeline?txn_seq={seq}"));
    assert_matches(&earlier, &json!({ "commit": true, "laneCount": 1 }));
}

fn txn_commands_read_the_cluster(kafka: &Cluster, _: &Console) {
    let txn = |arguments| kafka.txn("console", arguments);
    assert_prints(
        txn("explain"),
        1,
        &["checkout-1", "shipping", "payments", "ledger"],
    );
    assert_prints(
        txn("history --transactional-id payer-1"),
        0,
        &["PrepareCommit"],
    );
    let mut watch = kafka.spawn("watch", &mut txn("watch --state CompleteCommit -c 1"));
    let mut producer = Producer::new(&kafka.address, "watched", "busy", kafka.dialect());
    eventually("watch sees a commit", || {
        producer.send("k=v");
        producer.commit().unwrap();
        !watch.is_running().unwrap()
    });
    let printed = kafka.printed("watch");
    assert!(printed.contains("watched"), "{printed}");
}

fn records_are_searched_across_partitions(kafka: &Cluster, console: &Console) {
    let search = |query: &str, expected: &[(i32, i64)]| {
        let records = expected
            .iter()
            .map(|it| json!({ "partition": it.0, "offset": it.1 }));
        let expected = json!({ "records": records.collect::<Value>(), "complete": true });
        await_match(
            console,
            &format!("topics/events/records?{query}"),
            &expected,
        )
    };
    let cursor = |page: &Value| format!("cursor={}", encoded(page["cursor"].as_str().unwrap()));
    search("value=cart-1", &[(1, 1)]);
    search("header=region%3Dr2", &[(2, 0), (2, 1)]);
    let end = search("key=guest", &[(0, 1), (1, 1), (2, 1)]);
    let time = now_ms();
    kafka.produce("-t events -p 1", "guest=new\n");
    search(&format!("key=guest&{}", cursor(&end)), &[(1, 2)]);
    search(&format!("from_ms={time}"), &[(1, 2)]);
    let first = console.api("topics/events/records?value=new&max_bytes=1");
    assert_matches(&first, &json!({ "records": [], "complete": false }));
    search(&format!("value=new&{}", cursor(&first)), &[(1, 2)]);

    let open = |at| json!({ "offset": at, "status": "open", "transactionalId": "checkout-1" });
    let records = console.api("transactions/checkout-1/records");
    assert_matches(&records, &json!({ "records": [open(2), open(3)] }));
    let producers = console.api("topics/orders/partitions/0/producers");
    assert_matches(
        &producers,
        &json!({ "producers": [{ "transactionalId": "checkout-1" }] }),
    );
}

fn topic_has_size_and_retention(_: &Cluster, console: &Console) {
    let size = blackbox::migration::spec("k=orphaned").build().len();
    let retention = json!({
        "cleanup.policy": "delete", "retention.ms": RETENTION_MS, "retention.bytes": "1000000000",
    });
    let expected = json!({ "sizeBytes": size, "retention": retention });
    assert_matches(&console.api("topics/refunds"), &expected);
}

fn offsets_are_reset_after_a_dry_run(kafka: &Cluster, console: &Console) {
    let reset = |group, dry_run| {
        let body = json!({ "to": "earliest", "reason": "replay" });
        console.post(
            &format!("groups/{group}/offsets/reset?dry_run={dry_run}"),
            &body,
        )
    };
    let client = &mut block_on(route::connect(&kafka.address, Role::Group("archive"))).unwrap();
    let offsets = [0, 1, 2].map(|it| json!({ "partition": it, "before": 1, "after": 0 }));
    for (dry_run, outcome, offset) in [(true, "would-reset", 1), (false, "reset", 0)] {
        let response = expect_status(200, &reset("archive", dry_run));
        assert_matches(
            &response,
            &json!({ "outcome": outcome, "offsets": offsets }),
        );
        let committed = block_on(group::committed(client, "archive", "events", 3));
        assert_eq!(committed.unwrap(), [offset; 3]);
    }
    expect_status(409, &reset("shipping", false));
    expect_status(409, &reset("billing", false));
}

/// `SCREENSHOTS=DIR` saves every page in a folder for each Kafka version.
fn aborts_in_the_browser_unblock_the_consumers(kafka: &Cluster, console: &Console) {
    let orphan = await_finding(console, "refunds", &json!({ "cause": "hanging" }));
    expect_status(200, &abort_by_marker(console, &orphan, false));
    await_consumed(kafka, "before\n");
    let screenshots = std::env::var("SCREENSHOTS").map(|it| format!("{it}/{}", kafka.version));
    let arguments = [TOKEN].into_iter().chain(screenshots.as_deref());
    browse("inspect", &console.address, arguments);
    await_consumed(kafka, "before\nafter\n");
    await_all_clear(console);
    assert_prints(kafka.txn("console", "explain"), 0, &[]);
    let aborted = json!({ "records": [{ "offset": 2, "status": "aborted" }] });
    await_match(console, "topics/payments/records?value=late", &aborted);
}

/// Transactions end between the requests of a poll. Their records have old timestamps, so one that
/// is mistaken for hanging also appears to be old.
fn busy_producers_are_not_stuck(kafka: &Cluster, _: &Console) {
    let (console, done) = (kafka.console("console", 100), &AtomicBool::new(false));
    let sample = |_| {
        pause(Duration::from_millis(100));
        console.api(&format!("{STUCK}&topic=busy"))
    };
    let reports = std::thread::scope(|scope| {
        for (n, dialect) in [Dialect::V1, kafka.dialect()]
            .repeat(2)
            .into_iter()
            .enumerate()
        {
            let mut producer = Producer::new(&kafka.address, &format!("busy-{n}"), "busy", dialect);
            producer.timestamp_ms = Some(now_ms() - 7_200_000);
            scope.spawn(move || {
                while !done.load(Ordering::Relaxed) {
                    producer.send("k=v");
                    // Some transactions outlast a poll, and most do not.
                    pause(Duration::from_millis([0, 0, 30, 300][n]));
                    producer.commit().unwrap();
                }
            });
        }
        let reports = catch_unwind(AssertUnwindSafe(|| {
            (0..100).map(sample).collect::<Vec<_>>()
        }));
        done.store(true, Ordering::Relaxed);
        reports.unwrap()
    });
    assert!(reports.iter().any(|it| it["findings"] != json!([])));
    for report in reports {
        assert_eq!(report["unavailable"], Value::Null);
        for finding in report["findings"].as_array().unwrap() {
            let is_known = finding["cause"] == "ongoing" || finding["cause"] == "deciding";
            assert!(
                is_known && finding["ageMs"].as_u64() < Some(3_600_000),
                "{finding}"
            );
        }
    }
}

fn stopped_brokers_are_reported(kafka: &mut Cluster, console: &Console) {
    kafka.brokers[2].process().kill().unwrap();
    await_route(console, STUCK, |it| it["unavailable"].is_array());
    // Kafka then drops the broker from its metadata, and only a leaderless partition remains.
    eventually("broker 3 is fenced", || {
        kafka.brokers[0].metadata().brokers.len() == 2
    });
    assert_no_all_clear(kafka, console, "console", "unreplicated");
    kafka.brokers.clear();
    for path in ["/readyz", "/api/v1/stuck", "/ui/stuck"] {
        eventually(path, || console.get(path).status == 503);
    }
}
