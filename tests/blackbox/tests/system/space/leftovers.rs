//! Each kind of resource is created and removed many times. Afterwards no file, row or metric
//! series may refer to one, apart from topic tombstones and the bounded transaction history.

use std::path::Path;
use std::time::Duration;

use blackbox::cluster::Cluster;
use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::http;
use blackbox::loadgen::churn::{self, Kind, PREFIX};
use blackbox::migration::command;
use blackbox::process::output;
use blackbox::servers::{Product, Server, credentials};
use blackbox::wallclock::poll_until;

const COUNT: usize = 10;
/// The first digits of broker 0's first producer IDs.
const PRODUCER_ID: &str = "10995116";

/// One line for each file or directory of the volume: its path and its content.
fn walk(dir: &Path, lines: &mut Vec<String>) {
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let (path, name) = (entry.path(), entry.file_name());
        // A temp file that waits to be reused holds the previous version of its file.
        if name != "__store" && name != "index" && !name.to_string_lossy().starts_with("t-") {
            let content = std::fs::read_to_string(&path).unwrap_or_default();
            lines.push(format!("{} {content}", path.display()));
            walk(&path, lines);
        }
    }
}

fn leaves_nothing(mut options: GatewayOptions) {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let name = Server::name_for(&data);
    options
        .overrides
        .extend(churn::SETTINGS.map(|(key, value)| format!("{key}={value}")));
    let mut broker = Gateway::start(&data, &options).unwrap();
    let (address, runtime) = (broker.address(), tokio::runtime::Runtime::new().unwrap());
    runtime.block_on(churn::prepare(&address)).unwrap();
    for kind in Kind::ALL {
        runtime.block_on(kind.churn(&address, 0..COUNT)).unwrap();
    }
    let mut left = Vec::new();
    poll_until(Duration::from_mins(1), Duration::from_millis(250), || {
        runtime.block_on(churn::snapshot(&address)).unwrap();
        let mut text = http::get(&broker.admin_address(), "/metrics").unwrap().body;
        if let Some(server) = &options.state {
            let rows = format!(
                "SELECT concat(dir, '/', name, ' ', \
                 translate(encode(content, 'escape'), E'\\n', ' ')) \
                 FROM {name}.state_files"
            );
            text += &server.sql(&rows).unwrap();
        }
        left = text.lines().map(str::to_owned).collect();
        walk(&data, &mut left);
        let tombstones = left
            .extract_if(.., |it| it.contains("topics_deleted/"))
            .count();
        assert_eq!(tombstones, COUNT);
        left.retain(|it| {
            [PREFIX, PRODUCER_ID, "topics_deleted%"]
                .iter()
                .any(|part| it.contains(part))
        });
        left.retain(|it| !it.contains("txn_history/"));
        left.is_empty()
    });
    assert!(left.is_empty(), "{} leftovers: {left:#?}", left.len());
    assert!(broker.stop().unwrap().success());
    let mut arguments = match options.state {
        None => format!("store dump --data-dir {}", data.display()),
        Some(_) => "store dump".to_owned(),
    };
    for (flag, server) in [("--store", &options.server), ("--state", &options.state)] {
        arguments.extend(server.iter().map(|it| format!(" {flag} {}", it.url(&name))));
    }
    let logs = output(command(&arguments).envs(credentials())).unwrap();
    assert!(logs.contains("kept") && !logs.contains(PREFIX), "{logs}");
}

#[test]
fn removed_resources_leave_nothing_with_the_journal() {
    leaves_nothing(GatewayOptions::default());
}

#[test]
#[ignore = "stage stores: needs PostgreSQL and MinIO"]
fn removed_resources_leave_nothing_with_the_other_stores() {
    let [postgres, s3] = [Product::Postgres, Product::Minio].map(|it| Server::start(it).unwrap());
    leaves_nothing(GatewayOptions {
        args: vec!["--store=sled:?layout=kv".to_owned()],
        ..GatewayOptions::default()
    });
    for (server, state) in [(postgres.clone(), Some(postgres)), (s3, None)] {
        leaves_nothing(GatewayOptions {
            server: Some(server),
            state,
            ..GatewayOptions::default()
        });
    }
}

/// A broker ID keeps its registration and its producer ID counter, for its replacement.
#[test]
#[ignore = "stage stores: starts a broker eleven times"]
fn a_replaced_broker_leaves_nothing_of_its_own() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let mut cluster = Cluster::start(&data, |_| GatewayOptions::default()).unwrap();
    let mut replace = |times| {
        for round in 0..times {
            match round % 2 {
                0 => cluster.stop(2).unwrap(),
                _ => cluster.kill(2).unwrap(),
            }
            cluster.await_takeover().unwrap();
            cluster.heal().unwrap();
            cluster.await_balance().unwrap();
        }
    };
    let files = || {
        let mut lines = Vec::new();
        walk(&data, &mut lines);
        lines
    };
    replace(2);
    let before = files().len();
    replace(8);
    let has_settled = || files().len() <= before;
    let pace = Duration::from_millis(250);
    assert!(
        poll_until(Duration::from_mins(1), pace, has_settled),
        "{before} entries became {:#?}",
        files()
    );
}
