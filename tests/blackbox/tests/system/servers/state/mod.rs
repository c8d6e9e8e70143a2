//! Brokers that keep their state in PostgreSQL.

mod copy;
mod fixture;
mod maintenance;
mod outage;
mod rollback;
mod secrets;
mod startup;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use blackbox::cluster::Cluster;
use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::loadgen::{Router, TxnProducer};
use blackbox::process::output;
use blackbox::raw::batch::Record;
use blackbox::raw::route::Role;
use blackbox::raw::{RawClient, ops};
use blackbox::servers::{Product, Server, credentials};
use blackbox::wallclock::eventually;
use kafka_protocol::messages::metadata_response::MetadataResponsePartition;
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::{GroupId, OffsetFetchRequest};
use serde_json::Value;

use super::Setup;

/// A database, and the URLs that brokers and commands get.
struct Stateless {
    setup: Setup,
    state: String,
    store: String,
    archive: Option<String>,
}

impl Stateless {
    /// With state and records in one schema.
    fn new() -> Self {
        let setup = Setup::new(Product::Postgres);
        let url = setup.server.url("fencepost");
        Self {
            setup,
            state: url.clone(),
            store: url,
            archive: None,
        }
    }

    fn use_url(&mut self, url: String) {
        (self.state, self.store) = (url.clone(), url);
    }

    fn path(&self, name: &str) -> PathBuf {
        self.setup.dir.path().join(name)
    }

    fn flags(&self) -> String {
        let archive = self.archive.as_ref().map(|it| format!(" --archive {it}"));
        format!("--state {} --store {}", self.state, self.store) + &archive.unwrap_or_default()
    }

    fn start(&self) -> Gateway {
        Gateway::start(&self.path("data"), &options(&self.flags())).unwrap()
    }

    fn cluster(&self) -> Cluster {
        Cluster::start(&self.path("data"), |_| options(&self.flags())).unwrap()
    }

    #[track_caller]
    fn expect(&self, code: i32, command: &str, part: &str) {
        let arguments = format!("{command} {}", self.flags());
        self.setup.expect(code, &arguments, &[], part);
    }

    /// Checks that a broker with these flags does not start.
    #[track_caller]
    fn rejects(&self, code: i32, flags: &str, part: &str) {
        let ports = "--admin-listen 127.0.0.1:0 --override listeners=PLAINTEXT://127.0.0.1:0";
        let arguments = format!("serve {ports} {flags}");
        self.setup.expect(code, &arguments, &[], part);
    }

    #[track_caller]
    fn sql(&self, sql: &str) -> String {
        self.setup.server.sql(sql).unwrap()
    }

    #[track_caller]
    fn document(&self, path: &str) -> Value {
        let json = self.sql(&format!(
            "SELECT convert_from(content, 'UTF8')::jsonb FROM fencepost.state_documents \
             WHERE path = '{path}'"
        ));
        serde_json::from_str(&json).expect(path)
    }

    /// The whole database as SQL.
    fn dump(&self) -> String {
        output(&mut self.setup.server.client("pg_dump")).unwrap()
    }

    fn restore(&self, dump: &str) {
        let file = self.setup.server.path("dump.sql");
        std::fs::write(&file, dump).unwrap();
        let mut psql = self.setup.server.client("psql");
        output(psql.args(["-Xq1", "-v", "ON_ERROR_STOP=1", "-f"]).arg(file)).unwrap();
    }

    /// Checks that `action` changes no table, row or local file.
    #[track_caller]
    fn writes_nothing(&self, action: impl FnOnce()) {
        let contents = || -> BTreeSet<String> {
            let text = self.dump() + &listing(self.setup.dir.path());
            // pg_dump's `\restrict` has a random key.
            let lines = text.lines().filter(|line| !line.contains("restrict "));
            lines.map(str::to_owned).collect()
        };
        let before = contents();
        action();
        let changed = &before ^ &contents();
        assert!(changed.is_empty(), "{changed:#?}");
    }
}

fn options(flags: &str) -> GatewayOptions {
    GatewayOptions {
        args: flags.split(' ').map(str::to_owned).collect(),
        env: credentials(),
        ..GatewayOptions::default()
    }
}

/// The name, mode, size and modification time of everything below a directory.
fn listing(dir: &Path) -> String {
    let mut find = std::process::Command::new("find");
    let arguments = ["-mindepth", "1", "-printf", "%P %m %s %T@\n"];
    output(find.arg(dir).args(arguments)).unwrap()
}

/// The committed values of a partition, each followed by a comma.
fn read(broker: &Gateway, topic: &str, partition: i32) -> String {
    let arguments = format!("consume {topic} -p {partition} -e -f %s,");
    broker.command(&arguments, "").unwrap()
}

/// Waits until partitions 0 to 2 all have these values. Markers may still be queued.
#[track_caller]
fn await_values(broker: &Gateway, topic: &str, values: &str) {
    let last = values.rsplit(',').nth(1).unwrap();
    for partition in 0..3 {
        let mut found = String::new();
        eventually(&format!("{last} is visible in {topic}-{partition}"), || {
            found = read(broker, topic, partition);
            found.contains(last)
        });
        assert_eq!(found, values, "{topic}-{partition}");
    }
}

async fn producer(broker: &Gateway, id: &str) -> TxnProducer {
    let router = Router::new(&broker.address());
    TxnProducer::init(router, id).await.unwrap()
}

/// Opens a transaction with the value `ID:n` in partitions 0 to 2, and the offset `n`.
async fn begin(producer: &mut TxnProducer, topic: &str, n: i64) {
    let records = [Record::value(format!("{}:{n}", producer.id))];
    for partition in 0..3 {
        producer.send(topic, partition, &records).await.unwrap();
    }
    producer.send_offset(topic, n).await.unwrap();
}

async fn commit(producer: &mut TxnProducer, topic: &str, n: i64) {
    begin(producer, topic, n).await;
    producer.end(true).await.unwrap();
}

/// Creates the topic `t`, where the producer `x` commits transaction 1 and leaves 2 open.
async fn fill(broker: &Gateway) -> TxnProducer {
    broker.command("topic create t -p 3", "").unwrap();
    let mut producer = producer(broker, "x").await;
    commit(&mut producer, "t", 1).await;
    begin(&mut producer, "t", 2).await;
    producer
}

/// A group's offset for partition 0. If `stable`, waits until no transaction has one pending.
async fn offset(broker: &Gateway, group: &str, topic: &str, stable: bool) -> i64 {
    let topic = OffsetFetchRequestTopic::default()
        .with_name(ops::topic_name(topic))
        .with_partition_indexes(vec![0]);
    let request = OffsetFetchRequest::default()
        .with_group_id(GroupId(group.to_owned().into()))
        .with_topics(Some(vec![topic]))
        .with_require_stable(stable);
    let mut router = Router::new(&broker.address());
    let call = router.call(Role::Group(group), (&request, 7), |it| {
        match it.error_code {
            0 => it.topics[0].partitions[0].error_code,
            code => code,
        }
    });
    let (code, response) = call.await.unwrap();
    assert_eq!(code, 0);
    response.topics[0].partitions[0].committed_offset
}

/// The partitions of `t`.
async fn partitions(broker: &Gateway) -> Vec<MetadataResponsePartition> {
    let mut client = RawClient::connect(broker.address()).await.unwrap();
    let mut metadata = ops::metadata(&mut client, "t").await.unwrap();
    metadata.topics.remove(0).partitions
}

async fn survives_a_kill_without_a_disk(it: &Stateless) {
    let disk = it.path("disk");
    std::fs::create_dir(&disk).unwrap();
    let mut options = options(&it.flags());
    options.mount = Some(disk.join("data"));
    let homes = ["HOME", "TMPDIR"].map(|name| (name.to_owned(), disk.display().to_string()));
    options.env.extend(homes);
    let mut broker = Gateway::start(&it.path("data"), &options).unwrap();
    let mut producer = fill(&broker).await;
    let alter = "topic alter t --set retention.bytes=123456789";
    broker.command(alter, "").unwrap();
    broker.process().kill().unwrap();
    assert_eq!(listing(&disk), "");

    broker.restart().unwrap();
    let configs = broker.command("topic configs t", "").unwrap();
    assert!(configs.contains("123456789"), "{configs}");
    await_values(&broker, "t", "x:1,");
    assert_eq!(offset(&broker, "x", "t", false).await, 1);
    // Retried batches are deduplicated.
    begin(&mut producer, "t", 2).await;
    producer.end(true).await.unwrap();
    await_values(&broker, "t", "x:1,x:2,");
    assert_eq!(offset(&broker, "x", "t", true).await, 2);
    assert!(broker.stop().unwrap().success());
    assert_eq!(listing(&disk), "");

    it.writes_nothing(|| {
        it.expect(0, "store check --deep", "no problems found");
        it.expect(0, "store dump t --records", "x:2");
        it.expect(0, "store export t --committed", "x:2");
    });
}

#[tokio::test]
#[ignore = "stage servers: needs PostgreSQL"]
async fn a_broker_needs_no_disk_and_sql_reads_its_documents() {
    let it = Stateless::new();
    survives_a_kill_without_a_disk(&it).await;
    assert!(it.document("__cluster/cluster.json")["clusterId"].is_string());
    for (path, part) in [
        ("t/.config.json", "123456789"),
        ("__cluster/__consumer_offsets/x.json", "t/0"),
        ("__cluster/txn_state/slot-45.json", r#""x""#),
    ] {
        let document = it.document(path).to_string();
        assert!(document.contains(part), "{path}: {document}");
    }
    // The checksum is stored too.
    it.sql(
        "UPDATE fencepost.state_files SET content = \
         overlay(content PLACING '9' FROM position('123456789' IN content)) \
         WHERE name = '.config.json'",
    );
    it.expect(1, "store check", "checksum mismatch");
}

#[tokio::test]
#[ignore = "stage stores: needs PostgreSQL and MinIO"]
async fn a_broker_needs_no_disk_with_records_in_s3() {
    let (mut it, minio) = (Stateless::new(), Server::start(Product::Minio).unwrap());
    it.store = minio.url("records");
    survives_a_kill_without_a_disk(&it).await;
}

#[tokio::test]
#[ignore = "stage stores: needs PostgreSQL"]
async fn partitions_spread_when_one_broker_grows_to_three() {
    let it = Stateless::new();
    let first = it.start();
    first.command("topic create t -p 12", "").unwrap();
    let mut producer = producer(&first, "x").await;
    begin(&mut producer, "t", 1).await;
    let others = ["1", "2"].map(|id| {
        let flags = format!("{} --broker-id {id}", it.flags());
        Gateway::start(&it.path(id), &options(&flags)).unwrap()
    });
    eventually("each broker leads at least 3 of 12 partitions", || {
        let assignment = it.document("__cluster/assignment.json");
        let all = assignment["partitions"].as_array().unwrap();
        let has_share = |name: &str| all.iter().filter(|it| it["broker"] == name).count() >= 3;
        ["kaas-0", "kaas-1", "kaas-2"].into_iter().all(has_share)
    });
    producer.end(true).await.unwrap();
    commit(&mut producer, "t", 2).await;
    await_values(&others[1], "t", "x:1,x:2,");
}
