//! Dead-letter topics (KIP-1191).

use blackbox::cluster::Cluster;
use blackbox::gatewayproc::Gateway;
use blackbox::raw::batch::{BatchSpec, Record};
use blackbox::raw::route::{self, Role};
use blackbox::raw::{fetch, ops};
use blackbox::wallclock::{await_eq, eventually, wait_briefly};
use kafka_protocol::records::RecordBatchDecoder;

use super::releases::{group_on, old_and_new, open_fixture};
use super::{
    ACCEPT, GAP, Group, LIMIT, LOCK, REJECT, RELEASE, RESET, WINDOW, create, shared, start,
};
use crate::kit::{differs, skipped_on_kafka};

const TOPIC: &str = "errors.deadletterqueue.topic.name";
const COPY: &str = "errors.deadletterqueue.copy.record.enable";
const OPT_IN: (&str, &str) = ("errors.deadletterqueue.group.enable", "true");
const REJECTED: &str = "Offset rejected by client.";
const SPENT: &str = "Offset delivery count exceeded the threshold.";

impl Group {
    fn target(&self) -> String {
        format!("dlq.{}", self.name)
    }

    async fn create_target(&mut self, partitions: i32, configs: &[(&str, &str)]) {
        let name = self.target();
        ops::create_topic(&mut self.client, &name, partitions, configs)
            .await
            .unwrap();
    }

    async fn use_target(&mut self) {
        self.set(TOPIC, &self.target()).await;
    }

    /// The key, value and headers of each dead letter in a partition, ordered by source offset.
    async fn letters(&self, partition: i32) -> Vec<String> {
        let name = self.target();
        let Ok(mut leader) =
            route::connect(&self.bootstrap, Role::Partition(&name, partition)).await
        else {
            return Vec::new();
        };
        let mut fetched = fetch::fetch(&mut leader, &name, &[(partition, 0)], 0, 1 << 20)
            .await
            .unwrap();
        let mut bytes = fetched.remove(0).records;
        let batches = RecordBatchDecoder::decode_all(&mut bytes).unwrap();
        let text = |it: &Option<bytes::Bytes>| {
            it.as_ref()
                .map_or("null".into(), |it| String::from_utf8_lossy(it).into_owned())
        };
        let letters = batches.iter().flat_map(|it| &it.records).map(|it| {
            let headers = it
                .headers
                .iter()
                .map(|(name, value)| format!(" {name}={}", text(value)));
            format!(
                "{} {}{}",
                text(&it.key),
                text(&it.value),
                headers.collect::<String>()
            )
        });
        let mut letters: Vec<_> = letters.collect();
        letters.sort_by_key(|it| it.split_once(" __").map(|it| it.1.to_owned()));
        letters
    }

    fn letter(&self, contents: &str, offset: i64, count: i16, message: &str) -> String {
        let Self {
            name, partition, ..
        } = self;
        format!(
            "{contents} __dlq.errors.topic={name} __dlq.errors.partition={partition} \
             __dlq.errors.offset={offset} __dlq.errors.group={name} \
             __dlq.errors.delivery.count={count} __dlq.errors.message={message}"
        )
    }

    async fn await_letters(&self, partition: i32, expected: &[String]) {
        await_eq(async || self.letters(partition).await, expected).await;
    }
}

#[tokio::test]
async fn rejections_and_every_way_to_the_limit_make_dead_letters() {
    let target = shared();
    let mut group = Group::new(&target, "causes", &[7]).await;
    group.create_target(1, &[OPT_IN]).await;
    group.use_target().await;
    group.set(LIMIT, "2").await;
    let mut a = group.consumer("a").await;
    assert_eq!(a.take(7).await, [(0, 6, 1)]);
    let first = [ACCEPT, REJECT, GAP, RELEASE, RELEASE, RELEASE, RELEASE];
    assert_eq!(a.acks(&[(0, 6, &first)]).await, 0);
    assert_eq!(a.take(4).await, [(3, 6, 2)]);
    assert_eq!(a.acks(&[(3, 5, &[RELEASE, REJECT, ACCEPT])]).await, 0);
    a.close().await;
    group.await_lag(0).await;

    group.set(LOCK, "1000").await;
    group.produce(&[1]).await;
    let mut a = group.consumer("a").await;
    assert_eq!(a.take(1).await, [(7, 7, 1)]);
    assert_eq!(a.take(1).await, [(7, 7, 2)]);
    let expected = [
        (1, 1, REJECTED),
        (3, 2, SPENT),
        (4, 2, REJECTED),
        (6, 2, SPENT),
        (7, 2, SPENT),
    ];
    let expected = expected.map(|it| group.letter("null null", it.0, it.1, it.2));
    group.await_letters(0, &expected).await;
    group.await_lag(0).await;
}

#[tokio::test]
async fn a_copy_has_the_key_and_value_unless_it_is_too_large() {
    let target = shared();
    let mut group = Group::missing(&target, "copied", 4).await;
    group.partition = 3;
    group
        .create_target(2, &[OPT_IN, ("max.message.bytes", "600")])
        .await;
    ops::set_config(&mut group.client, "copied", "compression.type", "zstd")
        .await
        .unwrap();
    group.use_target().await;
    group.set(COPY, "true").await;
    group.set(RESET, "earliest").await;
    group.join("a").await;
    let mut a = group.consumer("a").await;
    let mut expected = Vec::new();
    let large = "x".repeat(700);
    // Kafka copies nothing from a batch that has a large record.
    for cases in [
        &[(Some("v"), "k v"), (None, "k null"), (Some("w"), "k w")][..],
        &[(Some(&large), "null null")],
    ] {
        let first = i64::try_from(expected.len()).unwrap();
        let mut batch = BatchSpec::default();
        batch.records.clear();
        for (offset, (value, copy)) in (first..).zip(cases) {
            batch.records.push(Record {
                key: Some("k".into()),
                value: value.map(|it| it.to_owned().into()),
            });
            expected.push(group.letter(copy, offset, 1, REJECTED));
        }
        ops::produce(&mut group.leader().await, "copied", 3, batch.build())
            .await
            .unwrap();
        let last = i64::try_from(expected.len()).unwrap() - 1;
        assert_eq!(a.take(last - first + 1).await, [(first, last, 1)]);
        assert_eq!(a.ack(first, last, REJECT).await, 0);
        group.await_letters(1, &expected).await;
    }
    assert_eq!(group.try_set(TOPIC, "__internal").await, 40);
    assert_eq!(group.try_set(COPY, "perhaps").await, 40);
}

#[tokio::test]
async fn a_held_record_that_is_deleted_can_still_be_rejected() {
    let target = shared();
    let mut group = Group::new(&target, "overtaken", &[3]).await;
    group.create_target(1, &[OPT_IN]).await;
    group.use_target().await;
    let mut a = group.consumer("a").await;
    assert_eq!(a.take(3).await, [(0, 2, 1)]);
    group.produce(&[1]).await;
    group.produce(&[1]).await;
    let trim = ops::trim_request(group.name, &[(0, 4)]);
    assert_eq!(group.code(&trim, 2).await, 0);
    assert_eq!(a.take(1).await, [(4, 4, 1)]);
    assert_eq!(a.acks(&[(0, 2, &[ACCEPT, REJECT, RELEASE])]).await, 0);
    assert_eq!(a.ack(4, 4, REJECT).await, 0);
    let offsets = differs("dead-letters-confirmed", &[4][..], &[1, 4]).iter();
    let expected = offsets.map(|it| group.letter("null null", *it, 1, REJECTED));
    group.await_letters(0, &expected.collect::<Vec<_>>()).await;
    assert_eq!(a.take(0).await, []);
    group.await_lag(0).await;
}

#[tokio::test]
async fn a_rejection_that_comes_too_late_for_a_dead_letter_fails() {
    let target = shared();
    let mut group = Group::new(&target, "belated", &[1]).await;
    group.create_target(1, &[OPT_IN]).await;
    group.use_target().await;
    group.set(LOCK, "1000").await;
    let mut a = group.consumer("a").await;
    assert_eq!(a.take(1).await, [(0, 0, 1)]);
    group.set(LOCK, "30000").await;
    let mut b = group.consumer("b").await;
    assert_eq!(b.take(1).await, [(0, 0, 2)]);
    assert_eq!(b.ack(0, 0, ACCEPT).await, 0);
    let code = differs("dead-letters-confirmed", 0, 121);
    assert_eq!(a.ack(0, 0, REJECT).await, code);
    assert_eq!(group.letters(0).await, [""; 0]);
}

#[tokio::test]
async fn a_topic_is_created_only_if_the_broker_allows_it() {
    let target = start(&[("errors.deadletterqueue.auto.create.topics.enable", "true")]);
    let mut group = Group::new(&target, "created", &[1]).await;
    group.use_target().await;
    let mut a = group.consumer("a").await;
    a.take(1).await;
    assert_eq!(a.ack(0, 0, REJECT).await, 0);
    group.await_lag(0).await;
    group
        .await_letters(0, &[group.letter("null null", 0, 1, REJECTED)])
        .await;
}

#[tokio::test]
async fn a_topic_that_has_not_opted_in_gets_nothing() {
    let target = shared();
    let mut group = Group::new(&target, "foreign", &[1]).await;
    let opted_out = ("errors.deadletterqueue.group.enable", "false");
    group.create_target(1, &[opted_out]).await;
    group.use_target().await;
    let mut a = group.consumer("a").await;
    a.take(1).await;
    assert_eq!(a.ack(0, 0, REJECT).await, 0);
    assert_eq!(a.take(0).await, []);
    group.await_lag(differs("dead-letters-wait", 0, 1)).await;
    assert_eq!(group.letters(0).await, [""; 0]);
}

#[tokio::test]
async fn a_group_pauses_with_its_cause_and_loses_nothing() {
    if skipped_on_kafka() {
        return;
    }
    let target = start(&[]);
    let mut group = Group::new(&target, "paused", &[100, 1]).await;
    group.set(WINDOW, "100").await;
    group.set(COPY, "true").await;
    let mut a = group.consumer("a").await;
    assert_eq!(a.take(100).await, [(0, 99, 1)]);
    group.set(TOPIC, "paused").await;
    assert_eq!(a.ack(0, 99, REJECT).await, 0);
    let reports = |cause: &str| {
        eventually(cause, || {
            target.admin("/readyz?verbose").body.contains(cause)
        });
    };
    reports("does not start with \"dlq.\"");
    assert_eq!(a.take(0).await, []);
    assert!(
        target
            .admin("/metrics")
            .body
            .contains("share_dead_letters_pending 100\n")
    );
    assert!(
        target
            .admin("/ui/groups/paused")
            .body
            .contains("Pending: 100.")
    );
    a.close().await;
    group.leave("a").await;
    assert_eq!(group.reset(0).await, 68);
    group.use_target().await;
    let trim = ops::trim_request("paused", &[(0, 100)]);
    assert_eq!(group.code(&trim, 2).await, 0);

    // No consumer opens the window again.
    target.kill_and_restart();
    group.client = crate::groups::connect(&target, group.name).await;
    reports("it does not exist");
    group.create_target(1, &[]).await;
    reports("does not have errors.deadletterqueue.group.enable=true");
    let name = group.target();
    ops::set_config(&mut group.client, &name, OPT_IN.0, OPT_IN.1)
        .await
        .unwrap();
    let mut expected: Vec<_> = (0..100)
        .map(|it| group.letter("null null", it, 1, REJECTED))
        .collect();
    expected.sort();
    group.await_letters(0, &expected).await;
    await_eq(async || group.reset(0).await, 0).await;
}

#[tokio::test]
async fn a_batch_that_the_topic_rejects_does_not_repeat_earlier_ones() {
    if skipped_on_kafka() {
        return;
    }
    let target = start(&[]);
    let mut group = Group::new(&target, "keyless", &[]).await;
    let configs = [
        OPT_IN,
        ("max.message.bytes", "400"),
        ("cleanup.policy", "compact"),
    ];
    group.create_target(1, &configs).await;
    group.use_target().await;
    group.set(COPY, "true").await;
    let records = [Some("k".into()), None].map(|key| Record { key, value: None });
    let batch = BatchSpec {
        records: records.into(),
        ..BatchSpec::default()
    };
    ops::produce(&mut group.leader().await, group.name, 0, batch.build())
        .await
        .unwrap();
    let mut a = group.consumer("a").await;
    a.take(2).await;
    assert_eq!(a.ack(0, 1, REJECT).await, 0);
    eventually("the cause", || {
        target
            .admin("/readyz?verbose")
            .body
            .contains("it is compacted")
    });
    group.await_lag(1).await;
    assert_eq!(
        group.letters(0).await,
        [group.letter("k null", 0, 1, REJECTED)]
    );
    ops::delete_topic(&mut group.client, group.name)
        .await
        .unwrap();
    eventually("a warning", || {
        target
            .gateway(|it, _| it.log().unwrap())
            .contains("their topic was deleted")
    });
}

#[tokio::test]
async fn clearing_the_topic_discards_what_is_pending_and_a_loop_is_cut() {
    if skipped_on_kafka() {
        return;
    }
    let target = start(&[]);
    let mut group = Group::new(&target, "dlq.self", &[2]).await;
    group.use_target().await;
    let mut a = group.consumer("a").await;
    a.take(2).await;
    assert_eq!(a.ack(0, 0, REJECT).await, 0);
    group.set(TOPIC, "").await;
    group.await_lag(1).await;
    ops::set_config(&mut group.client, group.name, OPT_IN.0, OPT_IN.1)
        .await
        .unwrap();
    group.set(TOPIC, group.name).await;
    assert_eq!(a.ack(1, 1, REJECT).await, 0);
    group.await_lag(0).await;
    assert_eq!(group.progress().await, (2, 0));
    let log = target.gateway(|it, _| it.log().unwrap());
    assert_eq!(log.matches("discarded dead letters").count(), 2);
}

#[tokio::test]
async fn dead_letters_reach_another_broker_after_a_takeover() {
    if skipped_on_kafka() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(&dir.path().join("data"), crate::brokers::options).unwrap();
    let mut group = group_on(&cluster.brokers[0]).await;
    group.topic = create(&mut group.client, group.name, 3).await;
    group.set(RESET, "earliest").await;
    group.use_target().await;
    group.join("a").await;
    let mut expected = Vec::new();
    for partition in 0..3 {
        group.partition = partition;
        group.produce(&[1]).await;
        let mut a = group.consumer("a").await;
        a.poll().await;
        assert_eq!(a.ack(0, 0, REJECT).await, 0);
        expected.push(group.letter("null null", 0, 1, REJECTED));
    }
    cluster.kill(1).unwrap();
    group.client = blackbox::raw::RawClient::connect(&group.bootstrap)
        .await
        .unwrap();
    group.create_target(1, &[OPT_IN]).await;
    group.await_letters(0, &expected).await;
}

async fn leave_pending(gateway: &Gateway) {
    let mut group = group_on(gateway).await;
    group.topic = create(&mut group.client, group.name, 1).await;
    group.set(RESET, "earliest").await;
    group.set(LIMIT, "2").await;
    group.use_target().await;
    group.join("a").await;
    group.produce(&[3]).await;
    let mut a = group.consumer("a").await;
    a.take(3).await;
    assert_eq!(a.acks(&[(0, 2, &[REJECT, ACCEPT, RELEASE])]).await, 0);
    a.take(1).await;
    assert_eq!(a.ack(2, 2, RELEASE).await, 0);
}

async fn write_pending(gateway: &Gateway) {
    let mut group = group_on(gateway).await;
    group.create_target(1, &[OPT_IN]).await;
    let expected =
        [(0, 1, REJECTED), (2, 2, SPENT)].map(|it| group.letter("null null", it.0, it.1, it.2));
    group.await_letters(0, &expected).await;
}

#[tokio::test]
async fn share_format_2_opens() {
    let (gateway, _dir) = open_fixture("share-2", leave_pending).await;
    write_pending(&gateway).await;
}

#[tokio::test]
#[ignore = "stage upgrade: needs the released binary"]
async fn an_earlier_release_loses_no_dead_letter() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let [mut old, mut new] = old_and_new(&data, "95c3fd0c", &[]);
    let mut group = group_on(&new).await;
    group.client = blackbox::raw::RawClient::connect(new.address())
        .await
        .unwrap();
    assert_eq!(group.try_set(TOPIC, "dlq.jobs").await, 40);
    old.stop().unwrap();
    wait_briefly("the upgrade", async || {
        group.try_set(TOPIC, "dlq.jobs").await == 0
    })
    .await;
    leave_pending(&new).await;
    let registration = data.join("__cluster/brokers/kaas-1.json");
    eventually("a heartbeat", || {
        std::fs::read_to_string(&registration)
            .unwrap()
            .contains("\"peerVersions\":[8")
    });
    assert!(old.restart().is_err());
    new.stop().unwrap();

    old.restart().unwrap();
    eventually("the report", || old.log().unwrap().contains("jobs.json"));
    old.stop().unwrap();
    new.restart().unwrap();
    write_pending(&new).await;
}
