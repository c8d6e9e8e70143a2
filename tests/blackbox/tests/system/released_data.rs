//! Data directories written by released versions open without data loss. `tests/fixtures/write.py`
//! defines their contents.

mod archive;

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::http;
use blackbox::process::{cache_dir, repository};
use blackbox::raw::{RawClient, fetch, group, ops, txn};
use blackbox::servers::{Product, Server, credentials};
use blackbox::wallclock::{await_eq, eventually, poll_until};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::{ConsumerGroupDescribeRequest, DescribeConfigsRequest, GroupId};
use tempfile::TempDir;

fn unpack(archive: &str, dir: &Path) {
    std::fs::create_dir(dir).unwrap();
    let mut tar = Command::new("tar");
    tar.arg("-xzf");
    tar.arg(repository().join("tests/fixtures").join(archive));
    assert!(tar.current_dir(dir).status().unwrap().success());
}

/// Starts the current binary on an unpacked archive.
fn open(archive: &str, store: &str) -> (Gateway, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    unpack(archive, &data);
    (start(&data, store), dir)
}

/// Further flags may follow the URL in `store`.
fn start(data: &Path, store: &str) -> Gateway {
    // The archives age, and nothing in them may expire.
    let keys = [
        "offsets.retention.minutes",
        "transaction.abort.timed.out.transaction.cleanup.interval.ms",
    ];
    let options = GatewayOptions {
        overrides: keys.map(|key| format!("{key}={}", i32::MAX)).into(),
        args: format!("--store {store}")
            .split(' ')
            .map(str::to_owned)
            .collect(),
        env: credentials(),
        ..GatewayOptions::default()
    };
    Gateway::start(data, &options).unwrap()
}

fn read(gateway: &Gateway, arguments: &str) -> String {
    let arguments = format!(r"consume {arguments} -e -f %o:%k=%s,");
    gateway.command(&arguments, "").unwrap()
}

async fn assert_opens_intact(archive: &str, store: &str) {
    let (gateway, _dir) = open(archive, store);
    assert_intact(gateway).await;
}

async fn assert_intact(mut gateway: Gateway) {
    assert_eq!(read(&gateway, "orders -p 0"), "0:a=plain,1:b=committed,");
    assert_eq!(
        read(&gateway, "orders -p 0 --isolation read_uncommitted"),
        "0:a=plain,1:b=committed,3:c=aborted,5:d=open,6:e=later,"
    );
    let lz4 = format!("0:z={},", "z".repeat(200));
    assert_eq!(read(&gateway, "orders -p 1"), lz4);
    assert_eq!(read(&gateway, "prices"), "1:milk=2,2:tea=3,3:rice=4,");
    let configs = gateway.command("topic configs prices", "").unwrap();
    let mut policy = configs.lines().filter(|row| row.contains("cleanup.policy"));
    assert!(policy.any(|row| row.contains(" compact ")), "{configs}");
    let mut client = RawClient::connect(&gateway.address()).await.unwrap();
    let offsets = group::committed(&mut client, "billing", "orders", 2).await;
    assert_eq!(offsets.unwrap(), [2, 1]);

    // The open transaction continues: a retry is deduplicated, and the commit applies its offset.
    let fetched = fetch::fetch(&mut client, "orders", &[(0, 5)], 0, 1 << 20).await;
    let batches = fetch::batches(&fetched.unwrap()[0].records).unwrap();
    let mut batch = batches[0].bytes.to_vec();
    let id = i64::from_be_bytes(batch[43..51].try_into().unwrap());
    let epoch = i16::from_be_bytes(batch[51..53].try_into().unwrap());
    batch[..8].fill(0);
    let retry = txn::produce_request("open", "orders", 0, batch.into());
    let response = client.call(&retry, 11).await.unwrap();
    let retried = &response.responses[0].partition_responses[0];
    assert_eq!((retried.error_code, retried.base_offset), (0, 5));
    let commit = txn::end_request("open", (id, epoch), true);
    assert_eq!(client.call(&commit, 3).await.unwrap().error_code, 0);
    let complete = || {
        let response = http::get(&gateway.admin_address(), "/api/v1/transactions/open");
        response.unwrap().json()["state"] == "CompleteCommit"
    };
    let (timeout, interval) = (Duration::from_mins(1), Duration::from_millis(20));
    assert!(poll_until(timeout, interval, complete));

    gateway
        .command("produce orders -p 0 -k f", "new\n")
        .unwrap();
    gateway.process().kill().unwrap();
    gateway.restart().unwrap();
    assert_eq!(
        read(&gateway, "orders -p 0"),
        "0:a=plain,1:b=committed,5:d=open,6:e=later,8:f=new,"
    );
    let mut client = RawClient::connect(&gateway.address()).await.unwrap();
    let offsets = group::committed(&mut client, "billing", "orders", 2).await;
    assert_eq!(offsets.unwrap(), [5, 1]);
    assert_eq!(gateway.counter("fencepost_damaged_files").unwrap(), 0);
}

#[tokio::test]
async fn journal_of_5ce46b4_opens_intact() {
    assert_opens_intact("5ce46b4/journal.tar.gz", "sled:").await;
}

#[tokio::test]
async fn layout_kv_of_5ce46b4_opens_intact() {
    assert_opens_intact("5ce46b4/kv.tar.gz", "sled:?layout=kv").await;
}

#[tokio::test]
async fn consumer_groups_and_mirror_topics_of_48de67d() {
    let (gateway, _dir) = open("48de67d/journal.tar.gz", "sled:");
    let mut client = RawClient::connect(&gateway.address()).await.unwrap();
    let request =
        ConsumerGroupDescribeRequest::default().with_group_ids(vec![GroupId("audit".into())]);
    let group = client.call(&request, 1).await.unwrap().groups.remove(0);
    assert_eq!((group.error_code, &*group.group_state), (0, "Stable"));
    let assigned = &group.members[0].assignment.topic_partitions[0];
    assert_eq!(assigned.partitions, [0, 1]);
    let resource = DescribeConfigsResource::default()
        .with_resource_type(32)
        .with_resource_name("audit".into())
        .with_configuration_keys(Some(vec!["consumer.session.timeout.ms".into()]));
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let configs = client.call(&request, 4).await.unwrap().results.remove(0);
    assert_eq!(configs.configs[0].value.as_deref(), Some("60000"));
    let configs = gateway.command("topic configs copy", "").unwrap();
    assert!(configs.contains("cluster/topic"), "{configs}");
    assert_intact(gateway).await;
}

#[tokio::test]
async fn a_released_volume_grows_into_a_cluster() {
    let (mut first, dir) = open("5ce46b4/journal.tar.gz", "sled:");
    let mut options = first.options().clone();
    options.args = ["--broker-id", "1"].map(str::to_owned).into();
    let second = Gateway::start(&dir.path().join("data"), &options).unwrap();
    assert!(first.stop().unwrap().success());
    assert_intact(second).await;
}

#[tokio::test]
async fn the_partitions_of_a_released_volume_move() {
    let (mut first, dir) = open("journal-3/journal.tar.gz", "sled:");
    let (mut options, data) = (first.options().clone(), dir.path().join("data"));
    options.args = ["--broker-id", "1"].map(str::to_owned).into();
    let mut second = Gateway::start(&data, &options).unwrap();
    let client = &mut RawClient::connect(&first.address()).await.unwrap();
    for topic in ["orders", "moved"] {
        // A broker that was slow to start takes no partitions for a moment.
        await_eq(
            async || ops::reassign(client, topic, 0, &[1]).await.unwrap(),
            0,
        )
        .await;
    }
    eventually("both have moved", || {
        first.log().unwrap().matches("a move has ended").count() == 2
    });
    second.stop().unwrap();
    first.process().kill().unwrap();
    if blackbox::fixture::is_updating() {
        blackbox::fixture::pack(
            "volume-3/journal.tar.gz",
            &data,
            &["--exclude=./index", "."],
        )
        .unwrap();
    }
    first.restart().unwrap();
    assert_intact(first).await;
}

#[tokio::test]
async fn volume_format_3() {
    let (gateway, _dir) = open("volume-3/journal.tar.gz", "sled:");
    // An empty batch stands for the compacted offset 0. Some consumers stall if they get only that.
    let client = &mut RawClient::connect(&gateway.address()).await.unwrap();
    let fetched = fetch::fetch(client, "moved", &[(0, 0)], 0, 1)
        .await
        .unwrap();
    assert!(fetched[0].records.len() > 61);
    assert_intact(gateway).await;
}

const MOVED: &str = "1:a=new,2:b=last,";

async fn compact_beside_another_topic(may_upgrade: bool) -> (Gateway, TempDir) {
    let (mut gateway, dir) = open("5ce46b4/journal.tar.gz", "sled:");
    gateway.stop().unwrap();
    gateway.options().overrides.extend(
        [
            "log.cleaner.backoff.ms=50",
            "journal.segment.bytes=1048576",
            &format!("store.format.upgrade.enable={may_upgrade}"),
        ]
        .map(str::to_owned),
    );
    gateway.restart().unwrap();
    let client = &mut RawClient::connect(&gateway.address()).await.unwrap();
    for topic in ["moved", "beside"] {
        ops::create_topic(
            client,
            topic,
            1,
            &[("segment.ms", "1"), ("retention.ms", "-1")],
        )
        .await
        .unwrap();
    }
    for (target, value) in [
        ("moved -k a", "old"),
        ("beside", &"x".repeat(100_000)),
        ("moved -k a", "new"),
        ("moved -k b", "last"),
    ] {
        gateway
            .command(&format!("produce {target}"), value)
            .unwrap();
    }
    ops::set_config(client, "moved", "cleanup.policy", "compact")
        .await
        .unwrap();
    eventually("it is compacted", || read(&gateway, "moved") == MOVED);
    (gateway, dir)
}

#[tokio::test]
async fn the_new_format_can_be_postponed() {
    let (_gateway, dir) = compact_beside_another_topic(false).await;
    assert!(
        !dir.path()
            .join("data/__store/shard-0/compacted.json")
            .exists()
    );
}

#[tokio::test]
#[ignore = "stage upgrade: needs the last release"]
async fn postponing_the_new_format_allows_a_downgrade() {
    let (mut gateway, _dir) = compact_beside_another_topic(false).await;
    gateway.command("topic delete beside", "").unwrap();
    gateway.process().kill().unwrap();
    gateway.options().binary = Some(cache_dir().join("released/fencepost-e6f2165a"));
    gateway.restart().unwrap();
    assert_eq!(read(&gateway, "moved"), MOVED);
    assert!(
        !gateway
            .command("topic list", "")
            .unwrap()
            .contains("beside")
    );
    assert_intact(gateway).await;
}

#[tokio::test]
async fn a_released_journal_gains_compacted_files() {
    let (mut gateway, dir) = compact_beside_another_topic(true).await;
    let data = dir.path().join("data");
    eventually("the log is moved", || {
        std::fs::read_to_string(data.join("__store/shard-0/compacted.json"))
            .is_ok_and(|it| it.contains(r#""end":3"#))
    });
    gateway.process().kill().unwrap();
    if blackbox::fixture::is_updating() {
        blackbox::fixture::pack(
            "journal-3/journal.tar.gz",
            &data,
            &["--exclude=./index", "."],
        )
        .unwrap();
    }
    gateway.restart().unwrap();
    assert_eq!(read(&gateway, "moved"), MOVED);
    assert_intact(gateway).await;
}

#[tokio::test]
async fn journal_format_3() {
    let (gateway, _dir) = open("journal-3/journal.tar.gz", "sled:");
    assert_eq!(read(&gateway, "moved"), MOVED);
    assert_eq!(
        read(&gateway, "beside"),
        format!("0:={},", "x".repeat(100_000))
    );
    assert_intact(gateway).await;
}

#[tokio::test]
async fn volume_format_2() {
    assert_opens_intact("volume-2/journal.tar.gz", "sled:").await;
}

#[tokio::test]
async fn a_trash_directory_of_a_killed_controller_is_removed() {
    let count_trash = |data: &Path| {
        let entries = std::fs::read_dir(data.join("__cluster/owners/controller")).unwrap();
        entries
            .flatten()
            .filter(|entry| entry.file_name().to_string_lossy().starts_with("r-"))
            .count()
    };
    let (mut gateway, dir) = open("trash-1/journal.tar.gz", "sled:");
    unpack("trash-1/journal.tar.gz", &dir.path().join("before"));
    assert_eq!(count_trash(&dir.path().join("before")), 1);
    assert!(gateway.stop().unwrap().success());
    assert_eq!(count_trash(&dir.path().join("data")), 0);
    gateway.restart().unwrap();
    assert!(
        !gateway
            .command("topic list", "")
            .unwrap()
            .contains("doomed")
    );
    assert_intact(gateway).await;
}

fn postgres_with(archive: &str) -> Arc<Server> {
    let server = Server::start(Product::Postgres).unwrap();
    unpack(archive, &server.path("dump"));
    let mut restore = server.client("psql");
    restore.args(["-Xq", "-v", "ON_ERROR_STOP=1", "-f"]);
    let restored = restore.arg(server.path("dump/store.sql")).output().unwrap();
    assert!(restored.status.success(), "{restored:?}");
    server
}

#[tokio::test]
#[ignore = "stage servers: needs PostgreSQL"]
async fn postgres_format_1() {
    let server = postgres_with("postgres-1/store.tar.gz");
    let reader = "CREATE ROLE reader; GRANT USAGE ON SCHEMA fixture TO reader; \
        GRANT SELECT ON fixture.committed_batches TO reader; \
        ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC";
    server.sql(reader).unwrap();
    assert_opens_intact("postgres-1/volume.tar.gz", &server.url("fixture")).await;
    let values = "SET ROLE reader; \
        SELECT convert_from(value, 'UTF8') FROM fixture.records('prices', 0)";
    assert_eq!(server.sql(values).unwrap(), "2\n3\n4");
    let values = "SELECT convert_from(value, 'UTF8') FROM fixture.topic_records('prices')";
    assert_eq!(server.sql(values).unwrap(), "2\n3\n4");
}

fn minio_with(archive: &str) -> Arc<Server> {
    let server = Server::start(Product::Minio).unwrap();
    let dump = server.path("dump");
    unpack(archive, &dump);
    let mut find = Command::new("find");
    let files = find
        .arg(&dump)
        .args(["-type", "f", "-printf", "%P\n"])
        .output()
        .unwrap();
    for name in String::from_utf8(files.stdout).unwrap().lines() {
        let upload = ["-T", &*dump.join(name).display().to_string()];
        server.curl(&format!("fixture/{name}"), &upload).unwrap();
    }
    server
}

#[tokio::test]
#[ignore = "stage servers: needs MinIO"]
async fn s3_format_1() {
    let server = minio_with("s3-1/store.tar.gz");
    assert_opens_intact("s3-1/volume.tar.gz", &server.url("fixture")).await;
    assert!(
        server
            .curl("fixture/format.json", &[])
            .unwrap()
            .contains(r#""version":1"#)
    );
}

fn pack(dir: &Path, archive: &str) {
    let mut tar = Command::new("tar");
    tar.arg("-czf")
        .arg(repository().join("tests/fixtures").join(archive));
    assert!(tar.arg(".").current_dir(dir).status().unwrap().success());
}

fn pack_objects(server: &Server, archive: &str) {
    for name in server.objects("fixture").unwrap() {
        let file = server.path(&name).display().to_string();
        server.curl(&name, &["--create-dirs", "-o", &file]).unwrap();
    }
    pack(&server.path("fixture"), archive);
}

/// Its long name makes the index large.
fn wide_topic() -> String {
    "w".repeat(200)
}

async fn assert_format_2_intact(server: &Server, gateway: Gateway) {
    assert!(
        server
            .curl("fixture/format.json", &[])
            .unwrap()
            .contains(r#""version":2"#)
    );
    assert_eq!(
        read(&gateway, &format!("{} -p 0", wide_topic())),
        "0:k=1,1:k=2,2:k=3,"
    );
    assert_intact(gateway).await;
}

#[tokio::test]
#[ignore = "stage stores: needs MinIO"]
async fn s3_format_1_is_upgraded_when_its_index_grows() {
    let server = minio_with("s3-1/store.tar.gz");
    let (mut gateway, dir) = open("s3-1/volume.tar.gz", &server.url("fixture"));
    gateway
        .command(&format!("topic create {} -p 750", wide_topic()), "")
        .unwrap();
    let newest = || {
        server
            .objects("fixture")
            .unwrap()
            .into_iter()
            .rfind(|it| it.contains("/checkpoint/"))
    };
    for round in 1..=3 {
        gateway
            .command(
                &format!("produce {} -p 0 -k k", wide_topic()),
                &format!("{round}\n"),
            )
            .unwrap();
        // The deletion makes a checkpoint due.
        gateway.command("topic create garbage -p 1", "").unwrap();
        gateway
            .command("produce garbage", &("x".repeat(900_000) + "\n").repeat(4))
            .unwrap();
        gateway.command("topic delete garbage", "").unwrap();
        eventually("the garbage is deleted", || {
            server.bytes("fixture").unwrap() < 900_000
        });
    }
    gateway.process().kill().unwrap();
    assert!(
        server
            .curl(&newest().unwrap(), &["-r", "0-11"])
            .unwrap()
            .contains("increment")
    );
    if std::env::var_os("UPDATE_FIXTURE").is_some() {
        pack_objects(&server, "s3-2/store.tar.gz");
        pack(&dir.path().join("data"), "s3-2/volume.tar.gz");
    }
    gateway.restart().unwrap();
    assert_format_2_intact(&server, gateway).await;
}

#[tokio::test]
#[ignore = "stage servers: needs MinIO"]
async fn s3_format_2() {
    let server = minio_with("s3-2/store.tar.gz");
    let (gateway, _dir) = open("s3-2/volume.tar.gz", &server.url("fixture"));
    assert_format_2_intact(&server, gateway).await;
}
