//! Partitions that move between shards, as an operator sees them on each store.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use blackbox::cluster::Cluster;
use blackbox::flights::child::java;
use blackbox::gatewayproc::GatewayOptions;
use blackbox::http;
use blackbox::migration::command;
use blackbox::process::{cache_dir, output};
use blackbox::raw::route::{self, Role};
use blackbox::raw::{RawClient, ops};
use blackbox::servers::{Product, Server, credentials};
use blackbox::wallclock::{eventually, pause};
use serde_json::{Value, json};
use tempfile::TempDir;

/// Three brokers, of which the first has written the topic `t` alone.
struct Grown {
    cluster: Cluster,
    dir: TempDir,
}

impl Grown {
    fn new(server: Option<Arc<Server>>, third: Option<&PathBuf>) -> Self {
        // Archived records would move without a copy.
        let overrides = ["journal.reserved.bytes=0", "log.local.retention.ms=3600000"];
        let overrides = overrides[..=usize::from(server.is_some())].iter();
        let overrides = overrides.map(|it| (*it).to_owned()).collect();
        let options = GatewayOptions {
            overrides,
            server,
            ..GatewayOptions::default()
        };
        let options = |id| GatewayOptions {
            binary: third.filter(|_| id == 2).cloned(),
            ..options.clone()
        };
        let (mut cluster, dir) = (Cluster::default(), tempfile::tempdir().unwrap());
        cluster
            .resize(1, &dir.path().join("data"), options)
            .unwrap();
        let mut it = Self { cluster, dir };
        it.run("topic create t -p 3", "");
        for (partition, value) in (0..3).flat_map(|it| [(it, "a\nb"), (it, "c")]) {
            it.run(&format!("produce t -p {partition} --txn x"), value);
        }
        it.cluster.resize(3, &it.data(), options).unwrap();
        it
    }

    fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    fn run(&self, arguments: &str, input: &str) -> String {
        self.cluster
            .running()
            .next()
            .unwrap()
            .command(arguments, input)
            .unwrap()
    }

    fn read(&self) -> [String; 3] {
        [0, 1, 2].map(|it| self.run(&format!("consume t -p {it} -e -f %o:%s,"), ""))
    }

    fn moves(&self) -> Value {
        let admin = self.cluster.running().next().unwrap().admin_address();
        http::get(&admin, "/api/v1/cluster/moves").unwrap().json()["moves"].take()
    }

    /// Starts moves that stop after their first batch.
    fn start_slowly(&self) {
        let (admin, body) = (
            self.cluster.brokers[1].admin_address(),
            Some(r#"{"throttle": 1.0}"#),
        );
        let plan = http::call(&admin, "POST", "/api/v1/cluster/rebalance", body, &[]).unwrap();
        assert_eq!(plan.status, 200, "{}", plan.body);
        eventually("a copy begins", || {
            self.moves()[0]["copiedBytes"].as_u64() > Some(0)
        });
    }

    #[tokio::main(flavor = "current_thread")]
    async fn leader(&self, partition: i32) -> usize {
        route::find(&self.cluster.bootstrap(), Role::Partition("t", partition))
            .await
            .unwrap()
            .0
    }

    /// Reassigns partition 0, and returns the error code.
    fn reassign(&self, replicas: &[i32]) -> i16 {
        self.reassign_partition(0, replicas)
    }

    #[tokio::main(flavor = "current_thread")]
    async fn reassign_partition(&self, partition: i32, replicas: &[i32]) -> i16 {
        let client = &mut RawClient::connect(&self.cluster.bootstrap()).await.unwrap();
        ops::reassign(client, "t", partition, replicas)
            .await
            .unwrap()
    }

    fn assert_spread(&self) {
        let mut leaders = [0, 1, 2].map(|it| self.leader(it));
        leaders.sort_unstable();
        assert_eq!(leaders, [0, 1, 2]);
    }
}

const ALL: &str = "0:a,1:b,3:c,";

fn moves_survive_a_kill_and_a_deletion(server: Option<&Arc<Server>>, has_sql: bool) {
    let mut it = Grown::new(server.cloned(), None);
    let name = Server::name_for(&it.data());
    let assert_rows = |count: &str| {
        let sql = format!("SELECT count(*), max(partition) FROM {name}.topic_records('t')");
        if let Some(server) = server.filter(|_| has_sql) {
            assert_eq!(server.sql(&sql).unwrap(), format!("{count}|2"));
        }
    };
    let plan = it.cluster.command("rebalance").unwrap();
    assert!(
        plan.contains("to move: 2.") && plan.contains("0.2.0"),
        "{plan}"
    );
    assert_eq!(it.moves(), json!([]));
    it.start_slowly();
    assert_rows("9");
    let page = http::get(&it.cluster.brokers[2].admin_address(), "/ui/cluster")
        .unwrap()
        .body;
    assert!(page.contains("Moves in progress: 2"), "{page}");
    it.cluster
        .kill(0)
        .and_then(|()| it.cluster.await_takeover())
        .unwrap();
    it.cluster.command("rebalance --cancel").unwrap();
    assert_eq!(it.read(), [ALL; 3]);
    it.cluster
        .heal()
        .and_then(|()| it.cluster.await_balance())
        .unwrap();
    it.start_slowly();
    if let Some(archive) = server.and_then(|it| it.archive.get()) {
        let before = archive.objects(&name).unwrap().len();
        it.run("topic alter t -s local.retention.ms=1", "");
        eventually("the rest is archived", || {
            archive.objects(&name).unwrap().len() > before
        });
    }
    for (partition, before) in [(0, 5), (1, 1), (2, 1)] {
        it.run(
            &format!("topic delete-records t --partition {partition} --before {before}"),
            "",
        );
    }
    it.cluster
        .command("rebalance --execute --throttle 1000000")
        .unwrap();
    it.assert_spread();
    it.run("produce t -p 0", "d");
    let expected = ["5:d,", "1:b,3:c,", "1:b,3:c,"];
    assert_eq!(it.read(), expected);
    assert_rows("5");
    assert!(
        it.cluster
            .command("forget 2")
            .unwrap_err()
            .to_string()
            .contains("is running")
    );
    it.cluster
        .resize(1, &it.data(), |_| unreachable!())
        .unwrap();
    let id = it.cluster.status().unwrap()["clusterId"].take();
    it.cluster.stop(0).unwrap();

    let store = |arguments: &str| {
        let mut store = command(&format!("store {arguments}"));
        store.args(server.map(|it| format!("--store={}", it.url(&name))));
        store.args(
            server
                .and_then(|it| it.archive.get())
                .map(|it| format!("--archive={}", it.url(&name))),
        );
        output(store.current_dir(&it.dir).envs(credentials())).unwrap()
    };
    assert!(store("check --deep").contains("3 logs"));
    assert_eq!(store("export t --partition 0").lines().count(), 1);
    if server.is_some() {
        std::fs::remove_dir_all(it.data()).unwrap();
        store(&format!(
            "recover --execute --original-is-gone --cluster-id={}",
            id.as_str().unwrap()
        ));
    }
    it.cluster.heal().unwrap();
    assert_eq!(it.read(), expected);
}

#[test]
#[ignore = "stage cluster: waits for takeovers"]
fn on_the_journal() {
    moves_survive_a_kill_and_a_deletion(None, false);
}

#[test]
#[ignore = "stage cluster: waits for takeovers"]
fn a_new_target_replaces_a_move() {
    let it = Grown::new(None, None);
    it.start_slowly();
    let old = it.moves()[0].take();
    let partition = i32::try_from(old["partition"].as_i64().unwrap()).unwrap();
    let target = if old["to"] == 1 { 2 } else { 1 };
    assert_eq!(it.reassign_partition(partition, &[target]), 0);
    it.cluster
        .command("rebalance --execute --throttle 1000000")
        .unwrap();
    eventually("it arrives", || {
        it.leader(partition) == usize::try_from(target).unwrap()
    });
    assert_eq!(it.read(), [ALL; 3]);
}

#[test]
#[ignore = "stage cluster: waits for takeovers"]
fn a_move_waits_while_writes_are_not_synced() {
    let mut it = Grown::new(None, None);
    it.start_slowly();
    (0..3).for_each(|id| it.cluster.stop(id).unwrap());
    let alone = &mut it.cluster.brokers[0];
    alone.options().overrides.push("flush.policy=os".to_owned());
    alone.restart().unwrap();
    eventually("it says why", || {
        http::get(&alone.admin_address(), "/api/v1/cluster/moves")
            .unwrap()
            .body
            .contains("flush.policy")
    });
}

#[test]
#[ignore = "stage cluster: waits for a cluster to grow"]
fn a_throttle_below_the_write_rate_is_reported() {
    let it = Grown::new(None, None);
    let admin = it.cluster.brokers[0].admin_address();
    let write = |line: &str| {
        (0..3).for_each(|n| drop(it.run(&format!("produce t -p {n}"), &line.repeat(20))));
    };
    (0..5).for_each(|_| write("x\n"));
    let body = Some(r#"{"throttle": 200}"#);
    http::call(&admin, "POST", "/api/v1/cluster/rebalance", body, &[]).unwrap();
    eventually("it says why", || {
        write("x\n");
        let metrics = http::get(&admin, "/metrics").unwrap().body;
        it.moves().to_string().contains("a higher throttle")
            && metrics.contains("fencepost_partition_moves 2\n")
            && !metrics.contains("fencepost_partition_moves_blocked 0\n")
    });
}

#[test]
#[ignore = "stage cluster: needs PostgreSQL"]
fn on_postgres() {
    moves_survive_a_kill_and_a_deletion(Some(&Server::start(Product::Postgres).unwrap()), true);
}

#[test]
#[ignore = "stage cluster: needs MinIO"]
fn on_s3() {
    moves_survive_a_kill_and_a_deletion(Some(&Server::start(Product::Minio).unwrap()), false);
}

#[test]
#[ignore = "stage cluster: needs PostgreSQL and MinIO"]
fn on_the_archive() {
    let server = Server::start(Product::Postgres).unwrap();
    server.add_archive();
    moves_survive_a_kill_and_a_deletion(Some(&server), false);
}

#[test]
#[ignore = "stage upgrade: needs the released binary"]
fn a_broker_of_e6f2165a_prevents_moves_until_it_is_paused_and_then_exits() {
    let mut it = Grown::new(None, Some(&cache_dir().join("released/fencepost-e6f2165a")));
    let error = it
        .cluster
        .command("rebalance --execute")
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("broker 2 is of an earlier release"),
        "{error}"
    );
    assert_eq!((it.reassign(&[0, 1, 2]), it.reassign(&[1, 0, 2])), (0, 39));
    it.cluster
        .pause(2)
        .and_then(|()| it.cluster.await_takeover())
        .unwrap();
    assert!(
        it.cluster
            .retry("rebalance --execute")
            .unwrap()
            .contains("to move: 1.")
    );
    it.cluster.heal().unwrap();
    eventually("it exits", || {
        !it.cluster.brokers[2].process().is_running().unwrap()
    });
    assert_eq!(it.read(), [ALL; 3]);
    (0..2).for_each(|id| it.cluster.stop(id).unwrap());
    assert!(it.cluster.brokers[2].restart().is_err());
}

#[test]
#[ignore = "stage cluster: needs Kafka's tools"]
fn kafka_reassign_partitions_executes_lists_cancels_and_verifies() {
    let mut it = Grown::new(None, None);
    let (file, address) = (it.dir.path().join("plan.json"), it.cluster.bootstrap());
    let partition = json!({"topic": "t", "partition": 1, "replicas": [2, 1, 0]});
    let plan = json!({"version": 1, "partitions": [partition]});
    serde_json::to_writer(std::fs::File::create(&file).unwrap(), &plan).unwrap();
    let expect = |arguments: &str, part: &str| {
        let mut tool = java("org.apache.kafka.tools.reassign.ReassignPartitionsCommand").unwrap();
        tool.args(["--bootstrap-server", &address])
            .args(arguments.split(' '));
        tool.args(
            (arguments != "--list").then(|| format!("--reassignment-json-file={}", file.display())),
        );
        let text = output(&mut tool).unwrap();
        assert!(text.contains(part), "{text}");
        text
    };
    expect("--execute --throttle 1", "Successfully started");
    expect("--list", "t-1: replicas: 2,1,0. adding: 2.");
    expect("--verify", "still in progress");
    expect("--cancel", "Successfully cancelled");
    assert_eq!((it.moves(), it.leader(1)), (json!([]), 0));
    let printed = expect("--execute", "Successfully started");
    eventually("it moves", || it.leader(1) == 2);
    expect("--verify", "t-1 is completed");
    it.cluster.roll().unwrap();
    eventually("it returns to its broker", || it.leader(1) == 2);
    // It names the directory of the first leader.
    let rollback = printed.lines().find(|it| it.starts_with('{')).unwrap();
    std::fs::write(&file, rollback).unwrap();
    expect("--execute", "started moving log directory");
    eventually("it moves back", || it.leader(1) == 0);
    expect("--verify", "replica t-1-0 completed successfully");
    assert_eq!(it.read(), [ALL; 3]);
}

#[test]
fn a_plan_waits_for_a_slow_broker() {
    let mut it = Grown::new(None, None);
    let admin = it.cluster.brokers[0].admin_address();
    it.cluster.pause(2).unwrap();
    let path = "/api/v1/cluster/rebalance?dry_run=true";
    let plan = std::thread::spawn(move || http::call(&admin, "POST", path, Some("{}"), &[]));
    // Longer than other requests between brokers may take, and shorter than a session.
    pause(Duration::from_secs(2));
    it.cluster.heal().unwrap();
    let plan = plan.join().unwrap().unwrap();
    assert_eq!(plan.status, 200, "{}", plan.body);
}
