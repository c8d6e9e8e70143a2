use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

use blackbox::cluster::Cluster;
use blackbox::flights::child::{ChildProcess, Streams, java, java_from, with_args};
use blackbox::flights::deadline::Deadline;
use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::migration::{Log, command, expect, expect_text, spawn};
use blackbox::oracle::class_path;
use blackbox::process::{cache_dir, repository};
use blackbox::raw::batch::BatchSpec;
use blackbox::raw::route::{self, Role};
use blackbox::raw::{RawClient, group, ops, txn};
use blackbox::wallclock::eventually;

use super::{kafka, kcat, run};

const CODECS: [&str; 5] = ["none", "gzip", "snappy", "lz4", "zstd"];

fn lines(range: std::ops::Range<u32>) -> String {
    range
        .map(|n| format!("k{}:value-{n}\n", n % 10))
        .collect::<Vec<_>>()
        .concat()
}

/// Writes one record to partition 0 of `txns` in a new transaction, which stays open.
async fn begin(client: &mut RawClient, id: &str) -> (i64, i16) {
    txn::await_coordinator(client, id).await.unwrap();
    let session = txn::init_producer_ids(client, &[id.to_owned()], 600_000)
        .await
        .unwrap()[0];
    let batch = BatchSpec {
        producer_id: session.0,
        producer_epoch: session.1,
        base_sequence: 0,
        attributes: txn::TRANSACTIONAL,
        ..blackbox::migration::spec(&format!("k={id}"))
    };
    let request = txn::produce_request(id, "txns", 0, batch.build());
    txn::produce(client, &request).await.unwrap();
    session
}

async fn end(client: &mut RawClient, id: &str, session: (i64, i16), commit: bool) {
    assert_eq!(
        client
            .call(&txn::end_request(id, session, commit), 5)
            .await
            .unwrap()
            .error_code,
        0
    );
}

/// Fills Kafka with every codec, a compacted topic, a trimmed log and bulk data.
fn fill(from: &str) {
    for codec in CODECS {
        kcat(
            from,
            &format!("-P -K: -t {codec} -z {codec} -H h=1"),
            &lines(0..2_000),
        );
    }
    let compact = "-c cleanup.policy=compact -c segment.ms=100 -c min.cleanable.dirty.ratio=0";
    expect(
        0,
        &format!("topic create compacted -p 1 {compact} -b {from}"),
    );
    let mut round = 0;
    eventually("Kafka compacts", || {
        round += 100;
        kcat(from, "-P -K: -t compacted", &lines(round..round + 100));
        round > 300 && kcat(from, "-C -t compacted -e -c 1 -f %o", "") != "0"
    });
    expect(
        0,
        &format!("topic delete-records gzip -p 0 --before 7 -b {from}"),
    );
    kcat(
        from,
        "-P -t bulk",
        &format!("{}\n", "x".repeat(999)).repeat(100_000),
    );
}

#[tokio::test]
#[ignore = "stage kafka: needs Apache Kafka and kcat"]
async fn kafka_is_mirrored_into_three_brokers_through_kills() {
    let source = kafka(&[("log.cleaner.backoff.ms", "100")]);
    let (dir, from) = (tempfile::tempdir().unwrap(), &source.address());
    fill(from);
    expect(0, &format!("topic create txns -p 1 -b {from}"));
    let client = &mut RawClient::connect(from).await.unwrap();
    for (id, commit) in [("committed", true), ("aborted", false)] {
        let session = begin(client, id).await;
        end(client, id, session, commit).await;
    }
    let open = begin(client, "open").await;
    let listed = || expect(0, &format!("topic list -b {from}")) + &kcat(from, "-L", "");
    let before = listed();
    expect_text(0, &format!("assess {from}"), &["has an open transaction"]);

    let mut cluster =
        Cluster::start(&dir.path().join("data"), |_| GatewayOptions::default()).unwrap();
    let to = &cluster.bootstrap();
    let (mirror, verify) = (
        format!("mirror --from {from} --to {to}"),
        format!("verify {from} {to} --settle 1s"),
    );
    let has_bulk = || {
        let first = command(&format!("consume bulk -o beginning -c 1 -e -b {to}"))
            .output()
            .unwrap();
        !first.stdout.is_empty()
    };
    let mut killed = spawn(&format!("{mirror} --follow"));
    eventually("the copy has begun", has_bulk);
    killed.kill().unwrap();
    kcat(
        from,
        "-P -t bulk",
        &format!("{}\n", "y".repeat(999)).repeat(100_000),
    );
    let mut second = spawn(&mirror);
    cluster.kill(1).unwrap();
    assert!(second.child().wait().unwrap().success());
    cluster.heal().unwrap();
    expect_text(
        4,
        &verify,
        &["a transaction is open on LEFT", "(inconclusive: 1, "],
    );
    assert_eq!(listed(), before, "no topic was created on the source");

    end(client, "open", open, true).await;
    group::await_coordinator(client, "g").await.unwrap();
    group::commit(client, "g", ("", -1), "txns", &[(0, 1)])
        .await
        .unwrap();
    expect(0, &format!("{mirror} --promote"));
    expect_text(
        0,
        &verify,
        &["200000 committed records", "resumes at the same record"],
    );
    for topic in CODECS.iter().chain(&["txns"]) {
        let read = |broker| {
            kcat(
                broker,
                &format!("-C -t {topic} -p 0 -e -f %o,%k,%s,%h,%T;"),
                "",
            )
        };
        assert_eq!(read(from), read(to), "{topic}");
    }
    assert_eq!(kcat(to, "-C -t txns -e -f %s,", ""), "committed,open,");
    expect_text(
        2,
        &format!("mirror --from {to} --to {from}"),
        &["is not a Fencepost broker"],
    );
    let consumer = source.tool("org.apache.kafka.tools.consumer.ConsoleConsumer");
    let group = "--group new --command-property group.protocol=consumer --from-beginning";
    run(
        consumer,
        &format!("--bootstrap-server {from} --topic none --max-messages 1 {group}"),
        "",
    );
    expect_text(
        0,
        &format!("assess {from}"),
        &["the consumer protocol is supported"],
    );
}

#[tokio::test]
#[ignore = "stage kafka: needs Apache Kafka and kcat"]
async fn mirror_loses_no_compacted_records_with_slow_tiered_storage() {
    let dir = tempfile::tempdir().unwrap();
    let plugin = dir.path().join("plugin");
    let mut javac = Command::new("javac");
    javac.arg(repository().join("tests/oracle/SlowStorage.java"));
    javac
        .args(["-cp", &class_path().unwrap(), "-d"])
        .arg(&plugin);
    run(javac, "", "");
    let source = kafka(&[
        ("remote.log.storage.system.enable", "true"),
        ("remote.log.storage.manager.class.name", "SlowStorage"),
        (
            "remote.log.storage.manager.class.path",
            plugin.to_str().unwrap(),
        ),
        ("remote.log.metadata.manager.listener.name", "PLAINTEXT"),
        ("rlmm.config.remote.log.metadata.topic.num.partitions", "1"),
        (
            "rlmm.config.remote.log.metadata.topic.replication.factor",
            "1",
        ),
        ("rlmm.config.remote.log.metadata.topic.min.isr", "1"),
        ("remote.log.manager.task.interval.ms", "200"),
        ("log.initial.task.delay.ms", "200"),
        ("log.retention.check.interval.ms", "200"),
    ]);
    let target = Gateway::start(&dir.path().join("data"), &GatewayOptions::default()).unwrap();
    let (from, to) = (&source.address(), &target.address());
    let tiered = "-c remote.storage.enable=true -c local.retention.ms=1 -c segment.bytes=1048576";
    expect(0, &format!("topic create events -p 4 {tiered} -b {from}"));
    expect(
        0,
        &format!("topic create users -p 4 -c cleanup.policy=compact -b {from}"),
    );
    let events = format!("{}\n", "x".repeat(999)).repeat(2_000);
    let users: Vec<String> = (0..1_000).map(|n| format!("user-{n}:{n}\n")).collect();
    for partition in 0..4 {
        kcat(from, &format!("-P -t events -p {partition}"), &events);
        kcat(
            from,
            &format!("-P -K: -t users -p {partition}"),
            &users.concat(),
        );
    }
    let client = &mut RawClient::connect(from).await.unwrap();
    let mut ticker = tokio::time::interval(Duration::from_millis(200));
    let offloaded = async {
        while local_starts(client).await.iter().any(|offset| *offset <= 0) {
            ticker.tick().await;
        }
    };
    let offloaded = tokio::time::timeout(Duration::from_mins(3), offloaded).await;
    assert!(offloaded.is_ok(), "{}", source.log().unwrap());

    expect(0, &format!("mirror --from {from} --to {to}"));
    assert_eq!(kcat(to, "-C -t users -e", "").lines().count(), 4_000);
    let counts = ["8000 committed records", "4000 committed records"];
    expect_text(0, &format!("verify {from} {to}"), &counts);
    expect_text(
        0,
        &format!("assess {from}"),
        &["the size to copy is unknown"],
    );
}

/// The first offset of each partition of `events` that is on the broker's disk.
async fn local_starts(client: &mut RawClient) -> Vec<i64> {
    let request = ops::list_request("events", &[0, 1, 2, 3].map(|index| (index, -4)));
    let response = client.call(&request, 8).await.unwrap();
    response.topics[0]
        .partitions
        .iter()
        .map(|it| it.offset)
        .collect()
}

#[tokio::test]
#[ignore = "stage clients: needs a JVM and kcat"]
async fn consumers_of_imported_batches_survive_failover_without_reset() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster =
        Cluster::start(&dir.path().join("data"), |_| GatewayOptions::default()).unwrap();
    let (to, log) = (
        &cluster.bootstrap(),
        Log::default().records("a=0 a=1").gap(9).records("a=2"),
    );
    log.create(to, "t", "").await;
    let java_arguments = format!(
        "--bootstrap-server {to} --topic t --partition 0 --offset 1 --max-messages 3 \
         --command-property auto.offset.reset=none"
    );
    let kcat_arguments = format!("-b {to} -C -t t -p 0 -o 1 -c 3 -u -E -X auto.offset.reset=error");
    let consumers = [
        (
            java("org.apache.kafka.tools.consumer.ConsoleConsumer").unwrap(),
            java_arguments,
        ),
        (Command::new("kcat"), kcat_arguments),
    ];
    let mut consumers = consumers.map(|(mut command, arguments)| {
        command
            .args(arguments.split_whitespace())
            .stdout(std::process::Stdio::piped());
        let mut process = blackbox::process::Process::new(command.spawn().unwrap());
        let output = std::io::BufReader::new(process.child().stdout.take().unwrap());
        (
            process,
            std::io::BufRead::lines(output)
                .map(Result::unwrap)
                .filter(|line| line.len() == 1),
        )
    });
    for (_, lines) in &mut consumers {
        assert_eq!(lines.take(2).collect::<Vec<_>>(), ["1", "2"]);
    }
    cluster
        .kill(route::find(to, Role::Partition("t", 0)).await.unwrap().0)
        .unwrap();
    cluster.await_takeover().unwrap();
    let more = log.rest().records("a=3");
    while more
        .import(&cluster.bootstrap(), "t", 0)
        .await
        .unwrap()
        .error_code
        == 6
    {}
    for (_, lines) in &mut consumers {
        assert_eq!(lines.collect::<Vec<_>>(), ["3"]);
    }
}

#[test]
#[ignore = "stage frameworks: needs Apache Kafka and kcat"]
fn kafka_streams_stops_on_kafka_and_resumes_on_fencepost() {
    move_word_counts("classic");
}

#[test]
#[ignore = "stage frameworks: needs Apache Kafka and kcat"]
fn a_streams_group_stops_on_kafka_and_resumes_on_fencepost() {
    move_word_counts("streams");
}

fn move_word_counts(protocol: &str) {
    let (source, dir) = (kafka(&[]), tempfile::tempdir().unwrap());
    let target = Gateway::start(&dir.path().join("data"), &GatewayOptions::default()).unwrap();
    let (from, to) = (&source.address(), &target.address());
    expect(0, &format!("topic create words counts -p 4 -b {from}"));
    let words = (0..2_000)
        .map(|n| format!("word-{}\n", n % 40))
        .collect::<Vec<_>>()
        .concat();
    let counts = |broker: &str| kcat(broker, "-C -t counts -e -f %k,%s\\n", "");
    let count_on = |broker: &str, total: usize| {
        let state = dir
            .path()
            .join(format!("state-{total}"))
            .display()
            .to_string();
        let program = java_from(&cache_dir().join("clients/java"), "WordCounts").unwrap();
        let program = with_args(
            program,
            [broker, "counter", &state, "words", "counts", protocol],
        );
        let mut program =
            ChildProcess::start("counter", program, Streams::StdinPiped, dir.path()).unwrap();
        run(command(""), &format!("produce words -b {broker}"), &words);
        eventually("all is counted", || counts(broker).lines().count() >= total);
        drop(program.take_stdin().unwrap());
        program
            .wait_for_success(Deadline::after(Duration::from_mins(2)))
            .unwrap();
    };
    count_on(from, 2_000);
    let set = "--topics counter-counts-changelog,counter-words-repartition,counts:";
    let supported = format!("the {protocol} protocol is supported");
    expect_text(0, &format!("assess {from}"), &[set, &supported]);
    // The group has not consumed this input. A classic member stays until its session times out.
    run(command(""), &format!("produce words -b {from}"), &words);
    let promote = format!("mirror --from {from} --to {to} --promote");
    eventually("the cut-over", || {
        command(&promote).output().unwrap().status.success()
    });
    expect(0, &format!("verify {from} {to}"));
    count_on(to, 6_000);
    let mut last: BTreeMap<String, u32> = BTreeMap::new();
    for line in counts(to).lines() {
        let (word, count) = line.split_once(',').unwrap();
        let last = last.entry(word.to_owned()).or_default();
        *last += 1;
        assert_eq!(count, last.to_string(), "{word}");
    }
    assert_eq!(last.into_values().collect::<Vec<_>>(), [150; 40]);
}
