//! Consumers of different client libraries in one group: they share the partitions, the remaining
//! member takes over when one leaves, and the committed offsets match where they stopped.
//!
//! Needs kcat and the jars of Apache Kafka. `FENCEPOST_WIRE_TARGET=kafka` runs the same against
//! Apache Kafka.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::Path;
use std::process::{Command, Stdio};

use blackbox::flights::child::java;
use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::oracle::{KafkaNode, OracleOptions};
use blackbox::process::Process;
use blackbox::raw::batch::{BatchSpec, Record};
use blackbox::raw::{RawClient, ops};
use blackbox::wallclock::{await_eq, retry};
use kafka_protocol::messages::describe_groups_response::DescribedGroup;
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::{DescribeGroupsRequest, GroupId, OffsetFetchRequest};
use kafka_protocol::protocol::StrBytes;

const TOPIC: &str = "shared";
const GROUP: &str = "makers";
const PARTITIONS: i32 = 4;

enum Broker {
    Fencepost(Box<Gateway>),
    Kafka(Box<KafkaNode>),
}

impl Broker {
    fn start(dir: &Path) -> Self {
        let delay = ("group.initial.rebalance.delay.ms", "0");
        if std::env::var("FENCEPOST_WIRE_TARGET").is_ok_and(|target| target == "kafka") {
            let options = OracleOptions {
                properties: vec![(delay.0.to_owned(), delay.1.to_owned())],
                ..OracleOptions::default()
            };
            return Self::Kafka(Box::new(KafkaNode::start(&options).unwrap()));
        }
        let options = GatewayOptions {
            overrides: vec![format!("{}={}", delay.0, delay.1)],
            ..GatewayOptions::default()
        };
        let gateway = Gateway::start(&dir.join("data"), &options).unwrap();
        Self::Fencepost(Box::new(gateway))
    }

    fn address(&self) -> String {
        match self {
            Self::Fencepost(gateway) => gateway.address(),
            Self::Kafka(node) => node.address(),
        }
    }
}

/// A consumer that appends each record to a file as one line.
struct Consumer {
    process: Process,
    output: std::path::PathBuf,
}

impl Consumer {
    fn start(mut command: Command, name: &str, dir: &Path) -> Self {
        let output = dir.join(format!("{name}.out"));
        let log = File::create(dir.join(format!("{name}.log"))).unwrap();
        command.stdin(Stdio::null());
        command.stdout(File::create(&output).unwrap()).stderr(log);
        let child = command.spawn().expect("run scripts/setup-clients.sh");
        Self {
            process: Process::new(child),
            output,
        }
    }

    fn kcat(broker: &str, dir: &Path) -> Self {
        let mut command = Command::new("kcat");
        command.args(["-b", broker, "-G", GROUP, "-u", "-q", "-f", "%s\n"]);
        command.args(["-X", "auto.offset.reset=earliest", "-X", "client.id=kcat"]);
        command.args(["-X", "auto.commit.interval.ms=500", TOPIC]);
        Self::start(command, "kcat", dir)
    }

    fn java(broker: &str, dir: &Path) -> Self {
        let mut command = java("org.apache.kafka.tools.consumer.ConsoleConsumer").unwrap();
        command.args(["--bootstrap-server", broker, "--topic", TOPIC]);
        command.args(["--group", GROUP, "--from-beginning"]);
        for property in ["client.id=java", "auto.commit.interval.ms=500"] {
            command.args(["--command-property", property]);
        }
        Self::start(command, "java", dir)
    }

    fn read(&self) -> Vec<String> {
        let text = std::fs::read_to_string(&self.output).unwrap();
        let whole = text.rsplit_once('\n').map_or("", |(whole, _)| whole);
        whole.lines().map(str::to_owned).collect()
    }
}

/// Parses the partitions of `TOPIC` from a member assignment (version, then topic partitions).
fn partitions(assignment: &[u8]) -> Vec<i32> {
    let int = |at: usize| i32::from_be_bytes(assignment[at..at + 4].try_into().unwrap());
    if assignment.len() < 6 || int(2) == 0 {
        return Vec::new();
    }
    assert_eq!(int(2), 1, "one topic");
    let length = u16::from_be_bytes(assignment[6..8].try_into().unwrap());
    let at = 8 + usize::from(length);
    assert_eq!(&assignment[8..at], TOPIC.as_bytes());
    let count = usize::try_from(int(at)).unwrap();
    (0..count).map(|n| int(at + 4 + 4 * n)).collect()
}

async fn describe(client: &mut RawClient) -> DescribedGroup {
    let group = GroupId(StrBytes::from_static_str(GROUP));
    let request = DescribeGroupsRequest::default().with_groups(vec![group]);
    let mut response = client.call(&request, 5).await.unwrap();
    response.groups.remove(0)
}

/// Waits until the group is stable with these client IDs, and checks that they cover the topic.
async fn await_assignment(client: &mut RawClient, clients: &[&str]) -> BTreeMap<String, Vec<i32>> {
    let read = async || {
        let group = describe(client).await;
        let shares: BTreeMap<_, _> = (group.members.iter())
            .map(|it| (it.client_id.to_string(), partitions(&it.member_assignment)))
            .collect();
        (group.group_state.as_str() == "Stable", shares)
    };
    let (_, shares) = retry(read, |(stable, it)| *stable && it.keys().eq(clients)).await;
    let mut all: Vec<i32> = shares.values().flatten().copied().collect();
    all.sort_unstable();
    assert_eq!(all, (0..PARTITIONS).collect::<Vec<_>>(), "{shares:?}");
    shares
}

/// Produces records `from..to` to the partitions in round-robin order.
async fn write(client: &mut RawClient, from: i32, to: i32) {
    for number in from..to {
        let batch = BatchSpec {
            records: vec![Record::value(format!("r{number}"))],
            ..BatchSpec::default()
        };
        let partition = number % PARTITIONS;
        let written = ops::produce(client, TOPIC, partition, batch.build()).await;
        assert_eq!(written.unwrap().error_code, 0);
    }
}

async fn await_consumed(consumers: &[&Consumer], to: i32) {
    let wanted: BTreeSet<String> = (0..to).map(|number| format!("r{number}")).collect();
    let read = async || consumers.iter().flat_map(|c| c.read()).collect();
    let read = retry(read, |read| wanted.is_subset(read)).await;
    assert_eq!(read, wanted, "nothing that was not written");
}

/// Waits until the group has committed the end offset of every partition.
async fn await_committed(client: &mut RawClient) {
    let ends = ops::list_offsets(client, TOPIC, PARTITIONS, ops::LATEST);
    let ends = ends.await.unwrap();
    let topic = OffsetFetchRequestTopic::default()
        .with_name(ops::topic_name(TOPIC))
        .with_partition_indexes((0..PARTITIONS).collect());
    let request = OffsetFetchRequest::default()
        .with_group_id(GroupId(StrBytes::from_static_str(GROUP)))
        .with_topics(Some(vec![topic]));
    let committed = async || -> Vec<_> {
        let response = client.call(&request, 5).await.unwrap();
        let partitions = &response.topics[0].partitions;
        partitions.iter().map(|p| p.committed_offset).collect()
    };
    await_eq(committed, ends).await;
}

#[tokio::test]
#[ignore = "stage clients: needs real clients"]
async fn librdkafka_and_java_share_a_group() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path());
    let address = broker.address();
    let mut client = RawClient::connect(&address).await.unwrap();
    ops::create_topic(&mut client, TOPIC, PARTITIONS, &[])
        .await
        .unwrap();
    write(&mut client, 0, 40).await;

    let mut java = Consumer::java(&address, dir.path());
    let shares = await_assignment(&mut client, &["java"]).await;
    assert_eq!(shares["java"].len(), 4);
    let mut kcat = Consumer::kcat(&address, dir.path());
    let shares = await_assignment(&mut client, &["java", "kcat"]).await;
    assert_eq!((shares["java"].len(), shares["kcat"].len()), (2, 2));
    write(&mut client, 40, 80).await;
    await_consumed(&[&java, &kcat], 80).await;

    // One member leaves, and the other is assigned all partitions.
    assert!(java.process.terminate().is_ok());
    let shares = await_assignment(&mut client, &["kcat"]).await;
    assert_eq!(shares["kcat"].len(), 4);
    write(&mut client, 80, 120).await;
    await_consumed(&[&java, &kcat], 120).await;
    await_committed(&mut client).await;

    // The last member leaves, and a new one resumes from its committed offsets.
    assert!(kcat.process.terminate().is_ok());
    let before = kcat.read();
    let state = async || describe(&mut client).await.group_state.to_string();
    await_eq(state, "Empty").await;
    write(&mut client, 120, 160).await;
    let later = tempfile::tempdir().unwrap();
    let next = Consumer::kcat(&address, later.path());
    await_assignment(&mut client, &["kcat"]).await;
    await_committed(&mut client).await;
    let read: BTreeSet<String> = next.read().into_iter().collect();
    let wanted: BTreeSet<String> = (120..160).map(|number| format!("r{number}")).collect();
    assert_eq!(read, wanted, "nothing again, nothing skipped");
    assert!(before.iter().all(|record| !wanted.contains(record)));
}
