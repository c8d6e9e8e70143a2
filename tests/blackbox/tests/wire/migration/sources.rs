//! Sources that respond as tiered storage, Redpanda or an older Kafka does, or that fail.

use std::collections::BTreeMap;
use std::fs::File;
use std::process::Stdio;
use std::sync::Arc;

use blackbox::migration::{Log, command, expect, expect_text};
use blackbox::process::Process;
use blackbox::raw::batch::BatchSpec;
use blackbox::raw::ops;
use blackbox::wallclock::eventually;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;
use kafka_protocol::messages::{
    DescribeConfigsRequest, DescribeLogDirsRequest, FetchRequest, FetchResponse,
    ListOffsetsRequest, OffsetFetchRequest,
};

use super::Node;
use super::proxy::Proxy;
use crate::kit;

const COMPACT: &str = "-c cleanup.policy=compact";

/// As [`super::source_and_target`], with the source behind a proxy.
pub(super) fn proxied() -> (Node, Arc<Proxy>, Node, String, String) {
    let (source, target) = (Node::start(), Node::start());
    let proxy = Proxy::start(&source.address);
    let (from, to) = (&proxy.address, &target.address);
    let (mirror, verify) = (
        format!("mirror --from {from} --to {to} --quiet-time 1"),
        format!("verify {from} {to} --settle 0"),
    );
    (source, proxy, target, mirror, verify)
}

fn remove_records(response: &mut FetchResponse) {
    let topics = response.responses.iter_mut();
    for partition in topics.flat_map(|topic| &mut topic.partitions) {
        partition.records = Some(bytes::Bytes::new());
    }
}

impl Proxy {
    /// Fetches whose first offset is in `hidden` get no records.
    fn hide(&self, hidden: std::ops::Range<i64>) {
        self.rewrite(move |request: &FetchRequest, response| {
            if hidden.contains(&request.topics[0].partitions[0].fetch_offset) {
                remove_records(response);
            }
        });
    }

    /// Reports these configs, and omits those without a value.
    fn report(&self, configs: &'static [(&str, Option<&str>)]) {
        self.rewrite(move |_: &DescribeConfigsRequest, response| {
            for result in &mut response.results {
                for (key, value) in configs {
                    result.configs.retain(|it| it.name.as_str() != *key);
                    result.configs.extend(value.map(|value| {
                        DescribeConfigsResourceResult::default()
                            .with_name((*key).into())
                            .with_value(Some(value.into()))
                            .with_config_source(5)
                    }));
                }
            }
        });
    }
}

impl Node {
    /// The configs of topic `t`.
    async fn configs(&self) -> BTreeMap<String, String> {
        let mut request = DescribeConfigsRequest::default();
        request.resources.resize_with(1, Default::default);
        let resource = &mut request.resources[0];
        (resource.resource_type, resource.resource_name) = (2, "t".into());
        resource.configuration_keys = None;
        let response = self.connect().await.call(&request, 4).await.unwrap();
        let configs = response.results[0].configs.iter();
        configs
            .filter_map(|it| Some((it.name.to_string(), it.value.as_ref()?.to_string())))
            .collect()
    }
}

#[tokio::test]
async fn slow_tiered_topic_causes_no_record_loss_in_a_compacted_topic() {
    let (source, proxy, target, mirror, verify) = proxied();
    source.run("topic create events -p 4", "");
    source.run(&format!("topic create users -p 4 {COMPACT}"), "");
    for partition in 0..4 {
        source.run(&format!("produce events -p {partition}"), "1\n");
        source.run(&format!("produce users -p {partition} -K :"), "a:1\nb:2\n");
    }
    let events = ops::metadata(&mut source.connect().await, "events").await;
    let events = events.unwrap().topics[0].topic_id;
    for flag in ["", "--skip-deleted"] {
        // The first reads of each tiered partition expire, which empties the whole response.
        let mut reads = BTreeMap::<i32, u32>::new();
        proxy.rewrite(move |request: &FetchRequest, response| {
            for topic in request.topics.iter().filter(|it| it.topic_id == events) {
                let count = reads.entry(topic.partitions[0].partition).or_default();
                *count += 1;
                if *count <= 6 {
                    remove_records(response);
                }
            }
        });
        expect(0, &format!("{mirror} {flag}"));
        expect_text(0, &verify, &["8 committed records in 4 partitions"]);
        target.run("topic delete events users", "");
    }
}

#[tokio::test]
async fn an_empty_tail_is_skipped_only_on_request_and_is_never_equal() {
    let (source, proxy, target, mirror, verify) = proxied();
    let first = Log::default().records("a=1");
    first.create(&source.address, "t", COMPACT).await;
    expect(0, &mirror);
    let rest = first.rest().records("b=2").records("c=3");
    rest.import(&source.address, "t", 0).await.unwrap();
    // The last offset has a record, so the source is only slow.
    proxy.hide(0..2);
    expect_text(
        1,
        &format!("{mirror} --skip-deleted --timeout 1500"),
        &["t-0: the source returns no records from offset 0"],
    );
    proxy.hide(0..3);
    expect_text(1, &mirror, &["last offsets, 1 to 2", "--skip-deleted"]);
    assert_eq!(kit::end_offset(&mut target.connect().await, "t").await, 1);
    expect(0, &format!("{mirror} --skip-deleted"));
    assert_eq!(kit::end_offset(&mut target.connect().await, "t").await, 3);
    assert_eq!(target.read("t", "committed"), "0:1,");
    expect_text(
        4,
        &format!("{verify} --timeout 1500"),
        &["returns no records"],
    );
}

#[tokio::test]
async fn a_log_that_returns_no_records_is_neither_equal_nor_assessed() {
    let (source, proxy, target, _, verify) = proxied();
    let (log, gap) = (Log::default().records("a=1"), Log::default().gap(1));
    log.create(&source.address, "t", COMPACT).await;
    gap.create(&target.address, "t", COMPACT).await;
    proxy.hide(0..1);
    for check in [verify, format!("assess {}", proxy.address)] {
        let check = format!("{check} --timeout 1500");
        expect_text(4, &check, &["the broker returns no records"]);
    }
}

#[test]
fn a_fetch_waits_long_enough_for_tiered_storage() {
    let (source, proxy, _target, mirror, verify) = proxied();
    source.run("produce t", "1\n");
    // Kafka 3.6 and 3.7 cancel a remote read after the request's wait.
    proxy.rewrite(|request: &FetchRequest, response| {
        if request.max_wait_ms < 5_000 {
            remove_records(response);
        }
    });
    expect(0, &mirror);
    expect_text(0, &verify, &["1 committed record"]);
}

#[tokio::test]
async fn redpandas_values_for_keeping_records_forever_are_translated() {
    let (source, proxy, target, mirror, verify) = proxied();
    let log = Log::default().records("a=1");
    log.create(&source.address, "t", COMPACT).await;
    proxy.report(&[("delete.retention.ms", Some("-1"))]);
    expect(0, &mirror);
    let rest = log.rest().gap(1).records("b=2");
    rest.import(&source.address, "t", 0).await.unwrap();
    expect(0, &mirror);
    let configs = target.configs().await;
    assert_eq!(configs["delete.retention.ms"], "9223372036854775807");
    proxy.report(&[("cleanup.policy", Some("none"))]);
    expect(0, &mirror);
    assert_eq!(target.configs().await["cleanup.policy"], "");
    expect(0, &verify);
}

#[test]
fn a_retention_config_that_cannot_be_copied_blocks_the_topic() {
    let (source, proxy, target, mirror, _) = proxied();
    source.run("produce t", "1\n");
    let cases: [(&[_], _); 3] = [
        (&[("cleanup.policy", Some("archive"))], "value archive"),
        (&[("retention.ms", Some("forever"))], "value forever"),
        (&[("retention.ms", None)], "does not report retention.ms"),
    ];
    for (configs, why) in cases {
        proxy.report(configs);
        expect_text(1, &format!("assess {}", proxy.address), &["blocks", why]);
        expect_text(1, &mirror, &[why]);
    }
    assert_eq!(target.run("topic list --format jsonl", ""), "");
}

#[tokio::test]
async fn timestamp_limits_are_derived_from_the_config_of_older_brokers() {
    const AFTER: &str = "message.timestamp.after.max.ms";
    const BEFORE: &str = "message.timestamp.before.max.ms";
    const OLD: &str = "message.timestamp.difference.max.ms";
    const UNLIMITED: &str = "9223372036854775807";
    let (source, proxy, target, mirror, _) = proxied();
    source.run("produce t", "1\n");
    let cases: [(&[_], _); 3] = [
        (
            &[(AFTER, None), (BEFORE, None), (OLD, Some("7"))],
            ["7", "7"],
        ),
        // Kafka 3.6 to 3.9 have all three.
        (&[(AFTER, Some("5")), (OLD, Some("8"))], ["5", "8"]),
        (
            &[(AFTER, None), (BEFORE, None), (OLD, Some(UNLIMITED))],
            [UNLIMITED; 2],
        ),
    ];
    for (configs, limits) in cases {
        proxy.report(configs);
        expect(0, &mirror);
        let copied = target.configs().await;
        assert_eq!([&copied[AFTER], &copied[BEFORE]], limits);
    }
    expect(0, &format!("{mirror} --detach"));
    let in_microseconds = BatchSpec {
        timestamp_ms: 1_800_000_000_000_000,
        ..blackbox::migration::spec("a=1")
    };
    let client = &mut target.connect().await;
    let produced = kit::produce(client, "t", in_microseconds.build()).await;
    assert_eq!(produced, (0, 1));
}

#[test]
fn assess_gives_no_size_or_default_that_the_source_did_not_report() {
    let source = Node::start();
    let proxy = Proxy::start(&source.address);
    source.run("produce t", "1\n");
    let assess = format!("assess {}", proxy.address);
    let text = expect(0, &assess);
    assert!(
        text.contains("bytes to copy") && !text.contains("not reported"),
        "{text}"
    );
    proxy.report(&[
        ("remote.storage.enable", Some("true")),
        ("num.partitions", None),
    ]);
    let parts = [
        "the size to copy is unknown",
        "1 partition of unknown size",
        "num.partitions is not reported",
    ];
    expect_text(0, &assess, &parts);
    proxy.report(&[]);
    proxy.rewrite(|_: &DescribeLogDirsRequest, response| response.results.clear());
    expect_text(
        4,
        &assess,
        &["DescribeLogDirs omits t-0", "of unknown size"],
    );
}

#[tokio::test]
async fn assess_reports_batches_and_metadata_that_a_target_may_reject() {
    let (source, proxy, _target, mirror, _) = proxied();
    source.run("produce t", "1\n");
    source.run("topic create allowed -c max.message.bytes=33554432", "");
    source.commit("g", "t", 1).await;
    proxy.rewrite(|_: &OffsetFetchRequest, response| {
        let partition = &mut response.groups[0].topics[0].partitions[0];
        partition.metadata = Some("x".repeat(6_000).into());
    });
    let assess = format!("assess {}", proxy.address);
    let parts = [
        "offset.metadata.max.bytes is at least 6000",
        "max.message.bytes is 33554432, so mirror may fail",
    ];
    expect_text(0, &assess, &parts);
    expect_text(1, &mirror, &["raise offset.metadata.max.bytes"]);
    // The limit of this topic no longer shows what it holds.
    let large = Log::default().records(&format!("big={}", "x".repeat(20 << 20)));
    let embedded = Node::start_on(None);
    large.create(&embedded.address, "large", "").await;
    let assess = format!("assess {}", embedded.address);
    expect_text(0, &assess, &["partition 0 has a batch of 2097"]);
}

#[test]
fn single_run_fails_if_a_source_topic_disappears() {
    let (source, proxy, _target, mirror, _) = proxied();
    source.run("produce t", "1\n");
    source.run("produce gone", "1\n");
    // Offsets are listed after the topics are created, and before their records are copied.
    let mut address = Some(source.address.clone());
    proxy.rewrite(move |_: &ListOffsetsRequest, _| {
        if let Some(address) = address.take() {
            expect(0, &format!("topic delete gone -b {address}"));
        }
    });
    expect_text(1, &mirror, &["topic gone was deleted", "may be incomplete"]);
    expect(0, &mirror);
}

#[test]
fn a_follower_outlasts_a_deleted_topic_and_an_outage() {
    let (source, proxy, target, mirror, _) = proxied();
    source.run("produce t", "1\n");
    source.run("topic create gone", "");
    let path = target.dir.path().join("follower.log");
    let mut follower = command(&format!("{mirror} --follow --timeout 2000"));
    follower.stdout(Stdio::null());
    let mut follower = Process::new(
        follower
            .stderr(File::create(&path).unwrap())
            .spawn()
            .unwrap(),
    );
    let log = || std::fs::read_to_string(&path).unwrap();
    let mut follows_until = |what: &str, condition: &dyn Fn() -> bool| {
        eventually(what, || {
            assert!(follower.is_running().unwrap(), "{what}: {}", log());
            condition()
        });
    };
    let has = |records: &str| {
        let read = target.gateway.command("consume t -o beginning -e", "");
        read.is_ok_and(|it| it == records)
    };
    follows_until("the first copy", &|| has("1\n"));

    // The topic is deleted between Metadata and DescribeConfigs.
    let mut address = Some(source.address.clone());
    proxy.rewrite(move |_: &DescribeConfigsRequest, response| {
        if let Some(address) = address.take() {
            expect(0, &format!("topic delete gone -b {address}"));
            let mut results = response.results.iter_mut();
            let gone = results.find(|it| it.resource_name.as_str() == "gone");
            gone.unwrap().error_code = 3;
        }
    });
    follows_until("the deletion", &|| log().contains("topic gone was deleted"));

    proxy.set_down(true);
    follows_until("the outage", &|| log().contains("closed the connection"));
    source.run("produce t", "2\n");
    proxy.set_down(false);
    follows_until("the next record", &|| has("1\n2\n"));
}
