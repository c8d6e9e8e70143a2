//! Tests the admin port with Chromium, axe-core, schemathesis and Prometheus.

use std::fs;
use std::io::{BufRead, BufReader, Lines};
use std::path::Path;
use std::process::{ChildStdout, Command, Stdio};

use blackbox::cluster::{Cluster, TOKEN};
use blackbox::gatewayproc::{Gateway, GatewayOptions, binary};
use blackbox::http;
use blackbox::process::{Process, cache_dir, free_port, repository};
use blackbox::raw::batch::BatchSpec;
use blackbox::raw::route::{self, Role};
use blackbox::raw::{RawClient, group, txn};
use blackbox::wallclock::eventually;
use serde_json::Value;

#[track_caller]
fn succeed(command: &mut Command) {
    let output = command.output().unwrap();
    let printed = [output.stdout, output.stderr].concat();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&printed)
    );
}

#[track_caller]
pub(crate) fn browse<'a>(mode: &str, admin: &str, arguments: impl IntoIterator<Item = &'a str>) {
    let mut node = Command::new("node");
    node.env(
        "NODE_PATH",
        cache_dir().join("clients/browser/node_modules"),
    );
    node.arg(repository().join("tests/clients/browser/console.js"));
    succeed(
        node.args([mode, &format!("http://{admin}/")])
            .args(arguments),
    );
}

fn options(dir: &Path) -> GatewayOptions {
    let file = dir.join("token");
    fs::write(&file, TOKEN).unwrap();
    let settings = [
        format!("admin.token.file={}", file.display()),
        "group.initial.rebalance.delay.ms=0".to_owned(),
    ];
    GatewayOptions {
        overrides: settings.into(),
        ..GatewayOptions::default()
    }
}

/// Opens a transaction on all partitions of `t`, each followed by two plain records.
async fn open_blocking_transaction(broker: &Gateway) {
    let (address, id) = (broker.address(), "crashed/<i>");
    broker.command("topic create t -p 3", "").unwrap();
    let mut coordinator = route::connect(&address, Role::Txn(id)).await.unwrap();
    let sessions = txn::init_producer_ids(&mut coordinator, &[id.to_owned()], 900_000).await;
    let (producer_id, producer_epoch) = sessions.unwrap()[0];
    let batch = BatchSpec {
        producer_id,
        producer_epoch,
        base_sequence: 0,
        attributes: txn::TRANSACTIONAL,
        ..blackbox::migration::spec("key=aborted")
    };
    for partition in 0..3 {
        let produce = format!("produce t -p {partition}");
        broker.command(&produce, "before\n").unwrap();
        let mut leader = route::connect(&address, Role::Partition("t", partition))
            .await
            .unwrap();
        let request = txn::produce_request(id, "t", partition, batch.build());
        txn::produce(&mut leader, &request).await.unwrap();
        broker.command(&produce, "after\nafter\n").unwrap();
    }
}

async fn check_console_abort_unblocks_consumer(broker: &Gateway, dir: &Path) {
    open_blocking_transaction(broker).await;
    let output = dir.join("consumed");
    let mut kcat = Command::new("kcat");
    kcat.args([
        "-b",
        &broker.address(),
        "-q",
        "-u",
        "-X",
        "auto.offset.reset=earliest",
    ]);
    kcat.args(["-X", "auto.commit.interval.ms=200", "-G", "readers", "t"]);
    let _consumer = Process::new(
        kcat.stdout(fs::File::create(&output).unwrap())
            .spawn()
            .unwrap(),
    );
    let consumed = || fs::read_to_string(&output).unwrap();
    eventually("the consumer reads to the transaction", || {
        consumed() == "before\n".repeat(3)
    });
    browse("abort", &broker.admin_address(), Some(TOKEN));
    let all = "before\n".repeat(3) + &"after\n".repeat(6);
    eventually("the consumer continues", || consumed() == all);
}

#[tokio::test]
#[ignore = "stage console: needs Chromium"]
async fn console_abort_unblocks_consumer_on_one_broker() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Gateway::start(&dir.path().join("data"), &options(dir.path())).unwrap();
    check_console_abort_unblocks_consumer(&broker, dir.path()).await;
}

#[tokio::test]
#[ignore = "stage cluster: needs Chromium"]
async fn console_abort_unblocks_consumer_on_three_brokers() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(&dir.path().join("data"), |_| options(dir.path())).unwrap();
    check_console_abort_unblocks_consumer(&cluster.brokers[2], dir.path()).await;
}

struct Demo {
    admin: String,
    output: Lines<BufReader<ChildStdout>>,
    process: Process,
}

fn demo() -> Demo {
    let mut command = Command::new(binary().unwrap());
    let mut child = command.arg("demo").stdout(Stdio::piped()).spawn().unwrap();
    let mut output = BufReader::new(child.stdout.take().unwrap()).lines();
    let process = Process::new(child);
    let line = output.next().unwrap().unwrap();
    let admin = line.strip_prefix("Console: http://").unwrap();
    Demo {
        admin: admin.trim_end_matches('/').to_owned(),
        output,
        process,
    }
}

/// `SCREENSHOTS=DIR` also saves every page in both themes and at two widths.
#[tokio::test]
#[ignore = "stage console: needs Chromium"]
async fn every_page_of_the_demo_is_accessible() {
    let mut demo = demo();
    // The tour resets the offsets of this group, which has no members.
    let line = demo.output.next().unwrap().unwrap();
    let kafka = line.strip_prefix("Kafka:").unwrap().trim();
    let client = &mut RawClient::connect(kafka).await.unwrap();
    group::await_coordinator(client, "archive").await.unwrap();
    let commit = group::commit(client, "archive", ("", -1), "orders", &[(0, 1)]);
    commit.await.unwrap();
    browse(
        "tour",
        &demo.admin,
        std::env::var("SCREENSHOTS").ok().as_deref(),
    );
    let mut lines = demo.output.map(Result::unwrap);
    assert!(lines.any(|line| line.contains("\"ledger\" continues")));
    assert!(demo.process.terminate().unwrap().success());
}

#[test]
#[ignore = "stage console: needs schemathesis"]
fn schemathesis_finds_nothing() {
    let (demo, dir) = (demo(), tempfile::tempdir().unwrap());
    let mut run = Command::new(cache_dir().join("clients/schemathesis/bin/schemathesis"));
    run.current_dir(dir.path()).arg("--config-file");
    run.arg(repository().join("tests/fixtures/schemathesis.toml"));
    succeed(run.args(["run", &format!("http://{}/openapi.json", demo.admin)]));
}

#[test]
#[ignore = "stage console: needs Prometheus"]
fn alerts_and_dashboard_work_in_prometheus() {
    let (demo, dir, port) = (demo(), tempfile::tempdir().unwrap(), free_port().unwrap());
    let tool = |name| Command::new(cache_dir().join("prometheus/usr/bin").join(name));
    let rules = repository().join("monitoring/alerts.yml");
    succeed(
        tool("promtool")
            .args(["check", "rules"])
            .arg(&rules)
            .arg(rules.with_file_name("job-alerts.yml")),
    );
    let cases = repository().join("tests/fixtures/alerts-test.yml");
    succeed(tool("promtool").args(["test", "rules"]).arg(cases));

    let config = serde_json::json!({
        "global": { "scrape_interval": "1s" },
        "scrape_configs": [{ "job_name": "a", "static_configs": [{ "targets": [demo.admin] }] }],
    });
    fs::write(dir.path().join("config.yml"), config.to_string()).unwrap();
    let address = format!("127.0.0.1:{}", port.number());
    let mut server = tool("prometheus");
    server.current_dir(dir.path()).stderr(Stdio::null());
    server.args(["--config.file=config.yml", "--storage.tsdb.path=data"]);
    let _server = Process::new(
        server
            .args(["--web.listen-address", &address])
            .spawn()
            .unwrap(),
    );
    let has_data = |query: &str| {
        let query = http::encoded(query);
        let response = http::get(&address, &format!("/api/v1/query?query={query}"));
        let response = response
            .ok()
            .filter(|it| it.status == 200)
            .map(|it| it.json());
        let value = response.map(|it| it["data"]["result"][0]["value"][1].clone());
        value.is_some_and(|it| it.is_string() && it != "NaN")
    };

    let dashboard = fs::read_to_string(repository().join("monitoring/dashboard.json")).unwrap();
    let dashboard: Value = serde_json::from_str(&dashboard).unwrap();
    let panels = dashboard["panels"].as_array().unwrap().iter();
    let targets: Vec<_> = panels
        .flat_map(|it| it["targets"].as_array().unwrap())
        .collect();
    assert!(targets.len() >= 20);
    for target in targets {
        let query = target["expr"].as_str().unwrap().replace("$instance", ".+");
        eventually(&query, || {
            has_data(&query.replace("$__rate_interval", "1m"))
        });
    }
    // An alert on a metric that does not exist would never fire.
    let rules = fs::read_to_string(rules).unwrap();
    let words = rules.split(|c: char| !c.is_alphanumeric() && c != '_');
    for name in words.filter(|it| it.starts_with("fencepost_") || it.starts_with("kafka_")) {
        assert!(has_data(name), "{name}");
    }
}
