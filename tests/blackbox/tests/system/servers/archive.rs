//! A PostgreSQL store with an archive, as its operator sees it.

mod custody;
mod search;
mod world;

use std::path::PathBuf;

use blackbox::cluster::Cluster;
use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::http;
use blackbox::process::{cache_dir, output};
use blackbox::servers::{Product, Server, credentials};
use blackbox::wallclock::eventually;

use super::Setup;

const LOCAL: &str = "fencepost_archive_local_bytes";

struct Archived {
    setup: Setup,
    bucket: std::sync::Arc<Server>,
}

impl Archived {
    fn new() -> Self {
        Self {
            setup: Setup::new(Product::Postgres),
            bucket: Server::start(Product::Minio).unwrap(),
        }
    }

    /// The value of `--store`, and the further flags.
    fn urls(&self, prefix: &str) -> String {
        format!("{} --archive {}", self.setup.url, self.bucket.url(prefix))
    }

    fn options(&self, prefix: Option<&str>) -> GatewayOptions {
        let mut overrides = vec![
            format!("store={}", self.setup.url),
            "log.local.retention.ms=1".to_owned(),
        ];
        overrides.extend(prefix.map(|it| format!("archive={}", self.bucket.url(it))));
        GatewayOptions {
            overrides,
            env: credentials(),
            ..GatewayOptions::default()
        }
    }

    /// A broker whose topic `t` has the archived records `a` and `b`, each with a marker.
    fn start(&self) -> Gateway {
        self.sql("CREATE PUBLICATION everything FOR ALL TABLES")
            .unwrap();
        let broker = Gateway::start(
            &self.setup.dir.path().join("data"),
            &self.options(Some("a")),
        )
        .unwrap();
        broker.command("topic create t -p 1", "").unwrap();
        broker.command("produce t --txn x", "a").unwrap();
        broker.command("produce t --txn x", "b").unwrap();
        self.await_rows("archived_partitions WHERE local_start_offset = 4", 1);
        self.await_rows("batches", 0);
        broker
    }

    fn sql(&self, sql: &str) -> anyhow::Result<String> {
        self.setup
            .server
            .sql(&format!("SET search_path = {}; {sql}", self.setup.name))
    }

    #[track_caller]
    fn await_rows(&self, rows: &str, count: u32) {
        eventually(rows, || {
            self.sql(&format!("SELECT count(*) FROM {rows}")).unwrap() == count.to_string()
        });
    }

    #[track_caller]
    fn store(&self, code: i32, command: &str, prefix: &str, part: &str) {
        self.setup.expect(
            code,
            &format!("store {command} --store {}", self.urls(prefix)),
            &[],
            part,
        );
    }
}

fn read(broker: &Gateway, arguments: &str) -> String {
    broker
        .command(&format!("consume {arguments} -e -f %s,"), "")
        .unwrap()
}

#[track_caller]
fn await_degraded(broker: &Gateway, reason: &str) {
    eventually(reason, || {
        let ready = http::get(&broker.admin_address(), "/readyz?verbose").unwrap();
        ready.status == 200 && ready.body.contains(reason)
    });
}

#[test]
#[ignore = "stage servers: needs PostgreSQL and MinIO"]
fn topic_configs_decide_what_moves_and_sql_says_so() {
    let it = Archived::new();
    let mut broker = it.start();
    for (topic, configs) in [
        ("off", "remote.storage.enable=false"),
        ("compacted", "cleanup.policy=compact"),
        ("young", "local.retention.ms=3600000"),
        ("large", "local.retention.ms=-1 -c local.retention.bytes=0"),
    ] {
        broker
            .command(&format!("topic create {topic} -p 1 -c {configs}"), "")
            .unwrap();
        broker
            .command(&format!("produce {topic} -k k"), "v")
            .unwrap();
    }
    it.await_rows("archived_partitions WHERE topic = 'large'", 1);
    it.await_rows("batches", 3);
    let error = broker
        .command("topic alter t -s cleanup.policy=compact", "")
        .unwrap_err();
    assert!(
        error.to_string().contains("has archived records"),
        "{error}"
    );
    broker
        .command("topic alter t -s remote.storage.enable=false", "")
        .unwrap();
    broker.command("produce t", "c").unwrap();
    broker
        .process()
        .kill()
        .and_then(|()| broker.restart())
        .unwrap();
    assert_eq!(read(&broker, "t"), "a,b,c,");
    assert!(broker.counter("fencepost_archive_remote_bytes").unwrap() > 0);
    for function in ["topic_records('t'", "records('t', 0"] {
        let select = format!("SELECT convert_from(value, 'UTF8') FROM {function}");
        let error = it
            .sql(&format!("{select})"))
            .unwrap_err()
            .root_cause()
            .to_string();
        assert!(
            error.contains("t-0 before offset 4 are archived"),
            "{error}"
        );
        assert_eq!(
            it.sql(&format!(
                "{select}, 4); SET fencepost.skip_archived = on; {select})"
            ))
            .unwrap(),
            "c\nc"
        );
    }
    broker.stop().unwrap();
    it.store(0, "check --deep", "a", "no problems found");
    it.setup.rejects(
        1,
        ("data", &it.setup.url),
        &[],
        "s3://records/a; pass --archive",
    );
    it.setup
        .rejects(1, ("data", &it.urls("b")), &[], "which is s3://records/a");
    it.setup.rejects(
        2,
        ("data", "sled: --archive s3://a"),
        &[],
        "postgres:// URL",
    );
}

#[test]
#[ignore = "stage stores: needs PostgreSQL and MinIO"]
fn writes_and_restarts_go_on_while_the_bucket_is_down() {
    let it = Archived::new();
    let mut broker = it.start();
    it.bucket.kill().unwrap();
    broker
        .process()
        .kill()
        .and_then(|()| broker.restart())
        .unwrap();
    broker.command("produce t --txn x", "c").unwrap();
    assert_eq!(read(&broker, "t -o 4"), "c,");
    await_degraded(&broker, "the archive s3://records/a");
    for metric in [
        "fencepost_archive_backlog_bytes",
        "fencepost_archive_lag_seconds",
    ] {
        eventually(metric, || broker.counter(metric).unwrap() > 0);
    }
    std::thread::scope(|scope| {
        let failures = || {
            broker
                .counter("fencepost_store_refusals_total")
                .unwrap_or(0)
        };
        let (before, history) = (failures(), scope.spawn(|| read(&broker, "t")));
        eventually("the read fails", || failures() > before);
        it.bucket.restart().unwrap();
        assert_eq!(history.join().unwrap(), "a,b,c,");
    });
    eventually("the backlog moves", || broker.counter(LOCAL).unwrap() == 0);
}

#[test]
#[ignore = "stage stores: needs PostgreSQL and MinIO"]
fn a_missing_object_is_named_and_never_skipped() {
    let it = Archived::new();
    let mut broker = it.start();
    let object = it.bucket.objects("a").unwrap().pop().unwrap();
    it.bucket.curl(&object, &["-X", "DELETE"]).unwrap();
    broker.stop().unwrap();
    it.store(
        1,
        "check",
        "a",
        &format!("{object}: the object is missing; it holds t-0"),
    );
    it.store(
        1,
        "recover --execute --original-is-gone",
        "a",
        "--accept-missing-objects",
    );
    broker.restart().unwrap();
    broker.command("produce t", "c").unwrap();
    await_degraded(&broker, &object);
    let consume = format!("consume t -e --timeout 3000 -b {}", broker.address());
    it.setup.expect(1, &consume, &[], "KAFKA_STORAGE_ERROR");
    broker.stop().unwrap();
    it.store(
        0,
        "recover --execute --original-is-gone --accept-missing-objects",
        "a",
        &object,
    );
    broker.restart().unwrap();
    it.await_rows("batches", 0);
    broker
        .command("topic delete-records t --partition 0 --before 4", "")
        .unwrap();
    it.await_rows("batches", 0);
    assert_eq!(read(&broker, "t"), "c,");
}

/// A snapshot of the database's disk has the original's `archive_origin`.
#[test]
#[ignore = "stage stores: needs PostgreSQL and MinIO"]
fn a_physical_copy_of_the_database_cannot_use_the_original_prefix() {
    let mut it = Archived::new();
    let mut broker = it.start();
    broker.stop().unwrap();
    let mut copy = std::process::Command::new("cp");
    output(copy.current_dir(&it.setup.dir).args(["-r", "data", "copy"])).unwrap();
    let standby = it.setup.server.start_standby().unwrap();
    standby.sql("SELECT pg_promote()").unwrap();
    broker.restart().unwrap();
    broker.command("produce t", "c").unwrap();
    it.await_rows("batches", 0);
    it.setup.url = standby.url(&it.setup.name);
    it.setup.rejects(
        1,
        ("copy", &it.urls("a")),
        &[],
        "is newer than the database",
    );
}

/// Two of three brokers restart with an archive, and then the third is paused.
fn gains_an_archive(binary: Option<PathBuf>) {
    let it = Archived::new();
    let old = GatewayOptions {
        binary,
        ..it.options(None)
    };
    let mut cluster = Cluster::start(&it.setup.dir.path().join("data"), |_| old.clone()).unwrap();
    cluster.brokers[0]
        .command("topic create t -p 3", "")
        .unwrap();
    let produce = |broker: &Gateway, value| {
        for partition in 0..3 {
            broker
                .command(&format!("produce t -p {partition}"), value)
                .unwrap();
        }
    };
    let upgrade = |broker: &mut Gateway| {
        let options = broker.options();
        (options.binary, options.overrides) = (None, it.options(Some("a")).overrides);
    };
    produce(&cluster.brokers[0], "a");
    for id in 0..2 {
        upgrade(&mut cluster.brokers[id]);
        cluster.stop(id).and_then(|()| cluster.heal()).unwrap();
    }
    await_degraded(
        &cluster.brokers[1],
        "broker 2 does not have the same archive",
    );
    it.await_rows("archive_objects", 0);
    cluster.pause(2).unwrap();
    it.await_rows("batches", 0);
    let claim = it
        .sql("UPDATE shards SET token = gen_random_uuid()")
        .unwrap_err();
    assert!(
        claim
            .root_cause()
            .to_string()
            .contains("with that --archive"),
        "{claim}"
    );
    cluster.heal().unwrap();
    eventually("the resumed broker exits", || {
        !cluster.brokers[2].process().is_running().unwrap()
    });
    assert!(cluster.brokers[2].restart().is_err());
    produce(&cluster.brokers[0], "b");
    upgrade(&mut cluster.brokers[2]);
    cluster.brokers[2]
        .restart()
        .and_then(|()| cluster.await_balance())
        .unwrap();
    for partition in 0..3 {
        assert_eq!(
            read(&cluster.brokers[2], &format!("t -p {partition}")),
            "a,b,"
        );
    }
    for id in 0..3 {
        cluster.stop(id).unwrap();
    }
    assert!(Gateway::start(&it.setup.dir.path().join("data"), &old).is_err());
}

#[test]
#[ignore = "stage stores: needs PostgreSQL and MinIO"]
fn a_cluster_gains_an_archive_and_expels_a_paused_broker() {
    gains_an_archive(None);
}

#[test]
#[ignore = "stage upgrade: needs the released binary, PostgreSQL and MinIO"]
fn a_cluster_of_e6f2165a_gains_an_archive() {
    gains_an_archive(Some(cache_dir().join("released/fencepost-e6f2165a")));
}

#[test]
#[ignore = "stage upgrade: needs the released binary, PostgreSQL and MinIO"]
fn a_cluster_of_95c3fd0c_gains_an_archive() {
    gains_an_archive(Some(cache_dir().join("released/fencepost-95c3fd0c")));
}
