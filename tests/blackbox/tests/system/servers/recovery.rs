//! Recovery after the data directory or the remote store was lost or rolled back.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use blackbox::cluster::Cluster;
use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::http;
use blackbox::raw::batch::BatchSpec;
use blackbox::raw::{RawClient, group, ops, txn};
use blackbox::servers::{Product, credentials};
use blackbox::wallclock::poll_until;
use kafka_protocol::messages::OffsetForLeaderEpochRequest;
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};

use super::Setup;

const CLUSTER: &str = "MkU3OEVBNTcwNTJENDM2Qk";

fn copy(from: &Path, to: &Path) {
    std::fs::remove_dir_all(to).ok();
    let copied = Command::new("cp").arg("-a").args([from, to]).status();
    assert!(copied.unwrap().success());
}

fn read(broker: &Gateway, topic: &str) -> String {
    let arguments = format!("consume {topic} -e -f %o:%s,");
    broker.command(&arguments, "").unwrap()
}

#[track_caller]
fn assert_offline(broker: &Gateway, cause: &str) {
    let ready = http::get(&broker.admin_address(), "/readyz?verbose").unwrap();
    assert_eq!(ready.status, 503, "{}", ready.body);
    let is_logged = || {
        let log = broker.log().unwrap();
        log.contains(cause) && log.contains("store recover")
    };
    let interval = Duration::from_millis(20);
    assert!(poll_until(Duration::from_mins(1), interval, is_logged));
    assert!(ready.body.contains(cause), "{}", ready.body);
}

/// Leaves a transaction with the record `open` in partition 0 of `t`. Returns its producer id.
async fn leave_open(broker: &Gateway) -> i64 {
    let mut client = RawClient::connect(&broker.address()).await.unwrap();
    let ids = ["left-open".to_owned()];
    let (id, epoch) = txn::init_producer_ids(&mut client, &ids, 600_000)
        .await
        .unwrap()[0];
    let batch = BatchSpec {
        producer_id: id,
        producer_epoch: epoch,
        base_sequence: 0,
        attributes: 0x10,
        ..blackbox::migration::spec("k=open")
    };
    let request = txn::produce_request(&ids[0], "t", 0, batch.build());
    txn::produce(&mut client, &request).await.unwrap();
    id
}

impl Setup {
    fn broker(&self) -> Gateway {
        let id = ("CLUSTER_ID".to_owned(), CLUSTER.to_owned());
        self.start(&self.url, [credentials(), vec![id]].concat())
    }

    #[track_caller]
    fn recover(&self, code: i32, flags: &str, part: &str) {
        let command = format!("store recover --data-dir data --store {} {flags}", self.url);
        self.expect(code, &command, &[], part);
    }

    /// Copies the files of the stopped server.
    fn copy_store(&self, from: &str, to: &str) {
        self.server.kill().unwrap();
        copy(&self.server.path(from), &self.server.path(to));
        self.server.restart().unwrap();
    }
}

async fn a_lost_data_directory_is_rebuilt(product: Product) {
    let it = Setup::new(product);
    let (data, mut broker) = (it.dir.path().join("data"), it.broker());
    broker.command("topic create t -p 2", "").unwrap();
    broker.command("produce t -p 0 --txn x", "a\n").unwrap();
    let used = leave_open(&broker).await;
    it.recover(1, "--execute", "running");
    // A restart raises the store's owner epoch above that of a new data directory.
    broker.stop().unwrap();
    broker.restart().unwrap();
    broker.process().kill().unwrap();
    std::fs::remove_dir_all(&data).unwrap();

    for _ in 0..3 {
        let id = [("CLUSTER_ID", CLUSTER)];
        it.rejects(1, ("data", &it.url), &id, "fencepost store recover");
    }
    std::fs::remove_dir_all(&data).unwrap();
    it.recover(2, "--execute", "--cluster-id");
    it.recover(1, "--execute --cluster-id other", CLUSTER);
    let unknown = format!("outcome unknown: producer {used}, start offset 2");
    it.recover(0, &format!("--cluster-id {CLUSTER}"), &unknown);
    assert!(!data.exists());
    it.recover(0, &format!("--cluster-id {CLUSTER} --execute"), &unknown);

    let broker = it.broker();
    let configs = broker.command("topic configs t", "").unwrap();
    let is_off = |row: &str| row.contains(" retention.ms ") && row.contains(" -1 ");
    assert!(configs.lines().any(is_off), "{configs}");
    let mut client = RawClient::connect(&broker.address()).await.unwrap();
    assert!(ops::init_producer_id(&mut client).await.unwrap().0 > used);
    broker.command("produce t -p 0 --txn x", "b\n").unwrap();
    broker.command("produce t -p 1", "c\n").unwrap();
    assert_eq!(read(&broker, "t -p 0"), "0:a,");
    let abort = "txn abort --topic t --partition 0 --start-offset 2";
    broker.command(abort, "").unwrap();
    assert_eq!(read(&broker, "t -p 0"), "0:a,3:b,");
}

async fn rolled_back_store_is_offline_until_the_loss_is_accepted(product: Product) {
    let it = Setup::new(product);
    let mut broker = it.broker();
    broker.command("topic create t -p 1", "").unwrap();
    broker.command("produce t", "a\nb\n").unwrap();
    it.copy_store("data", "standby");
    broker.command("produce t", "lost\n").unwrap();
    // A snapshot reveals the first lost record. Only the commit count reveals the second.
    broker.stop().unwrap();
    broker.restart().unwrap();
    broker.command("produce t", "lost\n").unwrap();
    let mut client = RawClient::connect(&broker.address()).await.unwrap();
    let commit = group::commit(&mut client, "g", ("", -1), "t", &[(0, 4)]);
    commit.await.unwrap();
    broker.process().kill().unwrap();
    it.copy_store("standby", "data");

    for _ in 0..2 {
        broker.restart().unwrap();
        assert_offline(&broker, "lost acknowledged writes");
        let mut client = RawClient::connect(&broker.address()).await.unwrap();
        let batch = blackbox::migration::spec("k=early").build();
        let response = ops::produce(&mut client, "t", 0, batch).await.unwrap();
        assert_eq!(response.error_code, 56);
        broker.stop().unwrap();
    }
    it.recover(0, "", "ends at offset 2, but had reached at least 3");
    it.recover(0, "", "the store has lost acknowledged writes");
    let check = format!("store check --store {}", it.url);
    it.expect(1, &check, &[], "the store has lost acknowledged writes");
    // As after a crash in another container.
    let registration = it.dir.path().join("data/__cluster/brokers/kaas-0.json");
    let mut found: serde_json::Value =
        serde_json::from_slice(&std::fs::read(&registration).unwrap()).unwrap();
    (found["host"], found["stopped"]) = ("elsewhere".into(), false.into());
    std::fs::write(&registration, found.to_string()).unwrap();
    it.recover(0, "--execute", "moved from offset 4 to 2 in t-0");
    broker.restart().unwrap();
    let ready = http::get(&broker.admin_address(), "/readyz?verbose").unwrap();
    assert!(
        ready.status == 200 && !ready.body.contains("[~]"),
        "{ready:?}"
    );
    broker.command("produce t", "c\nd\ne\n").unwrap();
    assert_eq!(read(&broker, "t"), "0:a,1:b,2:c,3:d,4:e,");
    let mut client = RawClient::connect(&broker.address()).await.unwrap();
    assert_eq!(
        group::committed(&mut client, "g", "t", 1).await.unwrap(),
        [2]
    );
    // A consumer that kept running learns where its leader epoch now ends.
    let partition = OffsetForLeaderPartition::default().with_leader_epoch(0);
    let topic = OffsetForLeaderTopic::default().with_topic(ops::topic_name("t"));
    let request = OffsetForLeaderEpochRequest::default()
        .with_replica_id((-1).into())
        .with_topics(vec![topic.with_partitions(vec![partition])]);
    let response = client.call(&request, 4).await.unwrap();
    let ended = &response.topics[0].partitions[0];
    assert_eq!((ended.error_code, ended.end_offset), (0, 2));
}

#[tokio::test]
#[ignore = "stage servers: needs PostgreSQL"]
async fn a_lost_data_directory_is_rebuilt_from_postgres() {
    a_lost_data_directory_is_rebuilt(Product::Postgres).await;
}

#[tokio::test]
#[ignore = "stage stores: needs MinIO"]
async fn a_lost_data_directory_is_rebuilt_from_s3() {
    a_lost_data_directory_is_rebuilt(Product::Minio).await;
}

#[tokio::test]
#[ignore = "stage servers: needs PostgreSQL"]
async fn rolled_back_database_is_offline_until_the_loss_is_accepted() {
    rolled_back_store_is_offline_until_the_loss_is_accepted(Product::Postgres).await;
}

#[tokio::test]
#[ignore = "stage stores: needs MinIO"]
async fn rolled_back_bucket_is_offline_until_the_loss_is_accepted() {
    rolled_back_store_is_offline_until_the_loss_is_accepted(Product::Minio).await;
}

#[tokio::test]
#[ignore = "stage stores: needs PostgreSQL"]
async fn an_old_backup_of_the_data_directory_is_offline_until_it_is_recovered() {
    let it = Setup::new(Product::Postgres);
    let [data, backup] = ["data", "backup"].map(|name| it.dir.path().join(name));
    let mut broker = it.broker();
    broker.command("topic create t -p 1", "").unwrap();
    broker.command("produce t --txn x", "a\n").unwrap();
    broker.stop().unwrap();
    copy(&data, &backup);
    broker.restart().unwrap();
    for _ in 0..3 {
        broker.command("produce t --txn x", "b\n").unwrap();
    }
    broker.command("topic create later -p 1", "").unwrap();
    broker.command("produce later", "z\n").unwrap();
    broker.stop().unwrap();
    copy(&backup, &data);

    broker.restart().unwrap();
    assert_offline(&broker, "older than the store");
    broker.stop().unwrap();
    // Without commit counts, as after an upgrade, the unknown topic reveals the rollback.
    std::fs::remove_dir_all(data.join("__store/commits")).unwrap();
    it.rejects(1, ("data", &it.url), &[], "lacks, such as later-0");
    it.recover(0, "--execute", "the store has newer transactions");
    broker.restart().unwrap();
    broker.command("produce t --txn x", "c\n").unwrap();
    assert_eq!(read(&broker, "t"), "0:a,2:b,4:b,6:b,8:c,");
    assert_eq!(read(&broker, "later"), "0:z,");
}

#[tokio::test]
#[ignore = "stage stores: needs PostgreSQL"]
async fn a_cluster_is_rebuilt_from_all_its_shards() {
    let it = Setup::new(Product::Postgres);
    let options = |_| GatewayOptions {
        server: Some(it.server.clone()),
        overrides: vec![format!("cluster.id={CLUSTER}")],
        ..GatewayOptions::default()
    };
    let data = it.dir.path().join("data");
    let mut cluster = Cluster::start(&data, options).unwrap();
    let first = &cluster.brokers[0];
    first.command("topic create t -p 12", "").unwrap();
    for partition in 0..12 {
        let produce = format!("produce t -p {partition}");
        first.command(&produce, "a\n").unwrap();
    }
    cluster.roll().unwrap();
    drop(cluster);
    std::fs::remove_dir_all(&data).unwrap();
    it.recover(
        0,
        &format!("--cluster-id {CLUSTER} --execute"),
        "partitions: 12",
    );
    let cluster = Cluster::start(&data, options).unwrap();
    for partition in 0..12 {
        let (broker, which) = (&cluster.brokers[2], format!("t -p {partition}"));
        broker.command(&format!("produce {which}"), "b\n").unwrap();
        assert_eq!(read(broker, &which), "0:a,1:b,");
    }
}

#[test]
#[ignore = "stage stores: needs PostgreSQL"]
fn an_old_backup_of_a_clusters_directory_stays_offline_through_restarts() {
    let it = Setup::new(Product::Postgres);
    let options = |_| GatewayOptions {
        server: Some(it.server.clone()),
        ..GatewayOptions::default()
    };
    let [data, backup] = ["data", "backup"].map(|name| it.dir.path().join(name));
    let mut cluster = Cluster::start(&data, options).unwrap();
    let create = "topic create t -p 12";
    cluster.brokers[0].command(create, "").unwrap();
    let stop_all = |cluster: &mut Cluster| (0..3).for_each(|id| cluster.stop(id).unwrap());
    stop_all(&mut cluster);
    copy(&data, &backup);
    cluster.heal().unwrap();
    cluster.roll().unwrap();
    stop_all(&mut cluster);
    copy(&backup, &data);

    // A broker that starts alone takes over every shard, raising the epochs past the store's.
    for id in (0..3).cycle().take(15) {
        let broker = &mut cluster.brokers[id];
        broker.restart().unwrap();
        assert_offline(broker, "older than the store");
        broker.stop().unwrap();
    }
}

#[tokio::test]
#[ignore = "stage stores: needs PostgreSQL"]
async fn a_later_commit_does_not_end_a_transaction_whose_abort_was_lost() {
    let it = Setup::new(Product::Postgres);
    let mut broker = it.broker();
    broker.command("topic create t -p 1", "").unwrap();
    leave_open(&broker).await;
    it.copy_store("data", "standby");
    let abort = "txn abort --topic t --partition 0 --start-offset 0";
    broker.command(abort, "").unwrap();
    broker.command("produce t", "lost\n").unwrap();
    assert_eq!(read(&broker, "t"), "2:lost,");
    broker.process().kill().unwrap();
    it.copy_store("standby", "data");

    it.recover(0, "--execute", "outcome unknown");
    broker.restart().unwrap();
    broker.command("produce t --txn left-open", "a\n").unwrap();
    assert_eq!(read(&broker, "t"), "");
    broker.command(abort, "").unwrap();
    assert_eq!(read(&broker, "t"), "1:a,");
}
