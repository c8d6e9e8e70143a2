//! `fencepost open` on directories that Apache Kafka has written, beside Kafka on the originals.

use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};

use blackbox::console::Console;
use blackbox::fixture;
use blackbox::gatewayproc::{Gateway, GatewayOptions, binary};
use blackbox::migration::{command, expect, expect_text, spawn};
use blackbox::oracle::{KAFKA_VERSION, KafkaNode, class_path, start_cluster, tool};
use blackbox::pipes::Client;
use blackbox::process::{Process, cache_dir, free_port, output};
use blackbox::producer::{Producer, VERIFICATION};
use blackbox::raw::txn::Dialect;
use blackbox::secured::certificates;
use blackbox::wallclock::eventually;
use serde_json::json;

use super::await_finding;
use crate::migration::kcat;

const TOPICS: [&str; 5] = ["codecs", "compacted", "orders", "payments", "shipments"];
const LIBRDKAFKA: &str = "
import sys
from confluent_kafka import Consumer, TopicPartition, OFFSET_BEGINNING
address, topic, level = sys.argv[1:]
consumer = Consumer({'bootstrap.servers': address, 'group.id': 'reader', 'isolation.level': level,
    'enable.partition.eof': True, 'enable.auto.commit': False})
consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
while not (it := consumer.poll(60)).error():
    print(it.value().decode())
";

fn start(version: &str, brokers: usize) -> Vec<KafkaNode> {
    let settings = [
        (VERIFICATION, "false"),
        ("log.cleaner.backoff.ms", "200"),
        ("offsets.topic.num.partitions", "2"),
        ("transaction.state.log.num.partitions", "2"),
        (
            "transaction.abort.timed.out.transaction.cleanup.interval.ms",
            "3600000",
        ),
        ("metadata.log.max.record.bytes.between.snapshots", "4096"),
    ];
    let settings = settings.map(|it| (it.0.to_owned(), it.1.to_owned()));
    start_cluster(version, &vec![settings.to_vec(); brokers]).unwrap()
}

fn produce(address: &str, arguments: &str, lines: &str) {
    let mut shell = Command::new("sh");
    let script = format!("printf '{lines}' | \"$0\" produce {arguments} -b {address}");
    output(shell.args(["-c", &script]).arg(binary().unwrap())).unwrap();
}

fn read(address: &str, topic: &str, level: &str) -> String {
    expect(
        0,
        &format!("consume {topic} -e --isolation {level} --timeout 60000 -b {address}"),
    )
}

/// `payments` gets an open transaction with a staged offset, and `shipments` a hanging one.
fn fill(kafka: &[KafkaNode]) {
    let address = &kafka[0].address();
    let create = |arguments| expect(0, &format!("topic create {arguments} -p 1 -b {address}"));
    create("codecs orders payments shipments deleted --timeout 60000");
    create("compacted -c cleanup.policy=compact -c segment.ms=1 -c min.cleanable.dirty.ratio=0");
    expect(0, &format!("topic delete deleted -b {address}"));
    for codec in ["none", "gzip", "snappy", "lz4", "zstd"] {
        produce(
            address,
            &format!("codecs --compression {codec}"),
            &format!("{codec}\\n").repeat(9),
        );
    }
    expect(
        0,
        &format!("topic delete-records codecs --partition 0 --before 4 -b {address}"),
    );
    produce(address, "compacted -K =", "k=replaced");
    produce(address, "compacted -K =", "k=kept");
    let mut keys = 0..;
    eventually("every replica is compacted", || {
        produce(
            address,
            "compacted -K =",
            &format!("{}=more", keys.next().unwrap()),
        );
        let mut grep = Command::new("grep");
        grep.args(["-rq", "--include=*.log", "replaced"]);
        grep.args(kafka.iter().map(KafkaNode::data_dir));
        grep.status().unwrap().code() == Some(1)
    });
    let mut shop = Producer::new(address, "shop", "orders", Dialect::V1);
    for (records, commit) in [("1=first", true), ("2=aborted", false), ("3=second", true)] {
        shop.send(records);
        shop.end(commit).unwrap();
    }
    let mut billing = Producer::new(address, "billing-1", "payments", Dialect::V1);
    billing.send("1=paid");
    billing.stage("billing", "orders", 1);
    billing.commit().unwrap();
    billing.send("3=unfinished");
    billing.stage("billing", "orders", 5);
    produce(address, "payments", "later");
    Producer::hanging(address, "shipping-1", "shipments");
}

fn open(dirs: &[&Path]) -> Console {
    let dirs: Vec<_> = dirs.iter().map(|it| it.to_str().unwrap()).collect();
    Console::open(&binary().unwrap(), &dirs.join(" ")).unwrap()
}

fn shows_what_was_stuck(it: &Console) {
    let ongoing = json!({ "cause": "ongoing", "transactionalId": "billing-1" });
    await_finding(it, "payments", &ongoing);
    await_finding(it, "shipments", &json!({ "cause": "hanging" }));
    assert!(
        it.api("groups/billing/offsets")
            .to_string()
            .contains("billing-1")
    );
    let topics = expect(0, &format!("topic list -b {}", it.kafka));
    assert!(
        !topics.contains("deleted") && !topics.contains("metadata"),
        "{topics}"
    );
    eventually("the records are checked", || {
        it.log().contains("0 partitions are damaged")
    });
}

fn clients_agree(opened: &str, kafka: &str, topic: &str, level: &str) {
    let expected = read(kafka, topic, level);
    assert_eq!(read(opened, topic, level), expected, "{topic}");
    let mut python = Command::new(cache_dir().join("clients/venv/bin/python"));
    let printed = output(python.args(["-c", LIBRDKAFKA, opened, topic, level]));
    assert_eq!(printed.unwrap(), expected, "{topic}");
    if ["codecs", "orders"].contains(&topic) {
        let mut java = tool(
            &class_path().unwrap(),
            "org.apache.kafka.tools.consumer.ConsoleConsumer",
        );
        let arguments = format!(
            "--bootstrap-server {opened} --topic {topic} --partition 0 --offset earliest \
             --isolation-level {level} --timeout-ms 30000 --max-messages {}",
            expected.lines().count()
        );
        assert_eq!(output(java.args(arguments.split(' '))).unwrap(), expected);
    }
    if level == "read_uncommitted" {
        let mut go = Command::new(cache_dir().join("clients/bin/flights-franz-go"));
        let count = expected.lines().count().to_string();
        let printed = output(go.args(["consume", opened, topic, "1", &count])).unwrap();
        let values = printed.lines().filter_map(|it| it.rsplit('\t').next());
        assert!(values.eq(expected.lines()), "{topic}: {printed}");
    }
}

fn equals_kafka(version: &str, brokers: usize) {
    let mut kafka = start(version, brokers);
    let address = &kafka[0].address();
    fill(&kafka);
    let running = format!("open {} --port 0", kafka[0].data_dir().display());
    expect_text(1, &running, &["a running broker"]);
    // Each broker saves log starts once a minute, and any of them may lead after the restart.
    for node in &kafka {
        let starts = node.data_dir().join("log-start-offset-checkpoint");
        eventually("the start is saved", || {
            std::fs::read_to_string(&starts).unwrap().contains("codecs")
        });
    }
    let copies = tempfile::tempdir().unwrap();
    for node in &mut kafka {
        node.process().kill().unwrap();
    }
    for (index, node) in kafka.iter_mut().enumerate() {
        let copy = copies.path().join(format!("broker-{index}"));
        output(Command::new("cp").arg("-r").args([node.data_dir(), copy])).unwrap();
        node.restart().unwrap();
    }
    let it = open(&[copies.path()]);
    shows_what_was_stuck(&it);
    for topic in TOPICS {
        for level in ["read_committed", "read_uncommitted"] {
            clients_agree(&it.kafka, address, topic, level);
        }
    }
    let ended = "--topics codecs,compacted,orders --exclude-groups billing";
    expect(0, &format!("verify {address} {} {ended}", it.kafka));
    let last = open(&[&copies.path().join(format!("broker-{}", brokers - 1))]);
    shows_what_was_stuck(&last);
    if fixture::is_updating() && (version, brokers) == (KAFKA_VERSION, 1) {
        let mut find = Command::new("find");
        output(find.arg(copies.path()).args(["-name", "*index", "-delete"])).unwrap();
        fixture::pack("kafka-logs/kafka-4.4.tar.gz", copies.path(), &["broker-0"]).unwrap();
    }
}

#[test]
#[ignore = "stage kafka: needs Apache Kafka"]
fn the_directory_of_a_killed_kafka_4_reads_as_kafka_does() {
    equals_kafka(KAFKA_VERSION, 1);
}

#[test]
#[ignore = "stage kafka: needs Apache Kafka"]
fn the_directories_of_three_killed_kafka_3_brokers_read_as_they_do() {
    equals_kafka("3.3.2", 3);
}

/// Copies `in` to `out`, `batch` records per transaction, until it has at least `count` records.
fn run_pipeline(address: &str, batch: usize, count: usize) -> Process {
    let mut pipe = Client::FranzGo.program().unwrap();
    pipe.args([address, "in", "pipe", "out", "pipe-1"]);
    pipe.env("FENCEPOST_PIPES_BATCH", batch.to_string());
    let pipe = Process::new(
        pipe.stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .unwrap(),
    );
    eventually(&format!("the pipeline has moved {count} records"), || {
        read(address, "out", "read_committed").lines().count() >= count
    });
    pipe
}

#[test]
#[ignore = "stage kafka: needs Apache Kafka"]
fn a_pipeline_of_a_killed_kafka_resumes_exactly_once_on_its_import() {
    let input: Vec<_> = (0..3000).map(|it| format!("{it}\n")).collect();
    for round in 1..=3 {
        // A new Kafka each time. After a kill in PrepareCommit, a restarted Kafka 4.4 can complete
        // the commit without a marker in `__consumer_offsets`, which blocks the group for good.
        let mut kafka = start(KAFKA_VERSION, 1).remove(0);
        let address = &kafka.address();
        expect(0, &format!("topic create in out -p 1 -b {address}"));
        produce(address, "in", &input.concat());
        // In small transactions, so that the kill comes long before the end.
        let pipe = run_pipeline(address, 3, round * 100);
        kafka.process().kill().unwrap();
        drop(pipe);
        let it = open(&[&kafka.data_dir()]);
        let dir = tempfile::tempdir().unwrap();
        let target = Gateway::start(dir.path(), &GatewayOptions::default()).unwrap();
        let to = &target.address();
        expect(0, &format!("mirror --from {} --to {to} --detach", it.kafka));
        let done = read(to, "out", "read_committed").lines().count();
        assert!(done < input.len(), "the pipeline had finished");
        let _resumed = run_pipeline(to, 100, input.len());
        assert!(read(to, "out", "read_committed") == input.concat());
    }
}

#[test]
#[ignore = "stage kafka: needs keytool"]
fn a_listener_with_tls_serves_the_records() {
    let dir = tempfile::tempdir().unwrap();
    fixture::unpack("kafka-logs/kafka-4.4.tar.gz", dir.path()).unwrap();
    certificates(dir.path());
    let path = dir.path().display();
    let port = free_port().unwrap();
    let address = format!("localhost:{}", port.number());
    let _open = spawn(&format!(
        "open {path} --admin-listen 127.0.0.1:0 --override listeners=SSL://{address} --override \
         ssl.keystore.location={path}/broker.p12 --override ssl.keystore.password=secret"
    ));
    eventually("it listens", || TcpStream::connect(&address).is_ok());
    let tls = format!("-X security.protocol=SSL -X ssl.ca.location={path}/ca.pem");
    let consume = format!("{tls} -C -t orders -p 0 -e");
    assert_eq!(kcat(&address, &consume, ""), "first\nsecond\n");
}

#[test]
fn a_directory_of_kafka_shows_its_transactions_and_can_be_imported() {
    let dir = tempfile::tempdir().unwrap();
    fixture::unpack("kafka-logs/kafka-4.4.tar.gz", dir.path()).unwrap();
    let it = open(&[dir.path()]);
    shows_what_was_stuck(&it);
    let from = &it.kafka;
    assert_eq!(read(from, "orders", "read_committed"), "first\nsecond\n");
    let assessed = output(&mut command(&format!("assess {from}")));
    assert!(format!("{assessed:?}").contains("payments"), "{assessed:?}");
    let target = Gateway::start(&dir.path().join("target"), &GatewayOptions::default()).unwrap();
    let to = &target.address();
    let mirror = format!("mirror --from {from} --to {to} --detach");
    expect_text(1, &mirror, &["shipments-0 is unknown"]);
    expect_text(
        0,
        &format!("{mirror} --abort-unknown"),
        &["payments-0, which was never committed"],
    );
    assert_eq!(read(to, "payments", "read_committed"), "paid\nlater\n");
    expect(
        0,
        &format!("verify {from} {to} --topics codecs,compacted,orders"),
    );
    expect_text(
        0,
        &format!("topic describe compacted -b {to}"),
        &["segment.ms"],
    );
}
