//! The volume on a real PostgreSQL server: the common tests, and statements that race or are late.

use std::process::Command;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use blackbox::servers::proxy::{Fault, Proxy};
use blackbox::servers::{PASSWORD, Product, Server};
use blackbox::wallclock::poll_until;
use bytes::Bytes;
use futures_util::future::join_all;
use tokio::runtime::Runtime;

use super::owned::owner;
use super::{counter, path};
use crate::postgres::{PostgresConfig, PostgresVolume};
use crate::runtime::Env;
use crate::volume::owned::{Area, Claim, OwnedError, OwnedFiles};
use crate::volume::{ServerVolume, Volume, VolumeStatus, block_on};

/// The URL of a server on which the common tests also run.
const URL_VARIABLE: &str = "FENCEPOST_TEST_STATE";

static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().unwrap());

fn connect(url: &str) -> Arc<PostgresVolume> {
    let url = format!("{url}&sslmode=disable");
    let config = PostgresConfig::parse(&url, Some(PASSWORD), |_| unreachable!()).unwrap();
    let _context = RUNTIME.enter();
    Arc::new(block_on(PostgresVolume::connect(Env::real(), config, true)).unwrap())
}

pub(super) fn attach(url: &str) -> Arc<PostgresVolume> {
    let volume = connect(url);
    block_on(volume.attach()).unwrap();
    volume
}

/// An empty volume, in the process that `the_common_tests_pass` starts.
pub(super) fn from_env() -> Option<Arc<dyn Volume>> {
    let url = std::env::var(URL_VARIABLE).ok()?;
    Some(attach(&format!("{url}{}", fastrand::u64(..))))
}

async fn claim(url: &str, instance: u64) -> Claim {
    let files = OwnedFiles::new(attach(url), counter(instance << 32));
    files
        .take_over(Area::TxnSlot(0), owner(1, instance))
        .await
        .unwrap()
}

async fn put(claim: &Claim, text: &'static str) -> Result<(), OwnedError> {
    claim.put(&path("target"), text.into()).await
}

async fn get(claim: &Claim) -> Bytes {
    claim.volume().read(&path("target"), 100).await.unwrap()
}

fn wait_for(server: &Server, condition: &str) {
    let holds = || server.sql(&format!("SELECT {condition}")).unwrap() == "t";
    let interval = Duration::from_millis(20);
    assert!(
        poll_until(Duration::from_mins(1), interval, holds),
        "{condition}"
    );
}

/// Runs `test` with an owner that has written "first" through a proxy.
fn behind_proxy(test: impl AsyncFnOnce(&Server, &Proxy, Claim)) {
    let server = Server::start(Product::Postgres).unwrap();
    let proxy = RUNTIME.block_on(Proxy::start(server.port())).unwrap();
    block_on(async {
        let claim = claim(&server.url_at(proxy.port, "s"), 1).await;
        put(&claim, "first").await.unwrap();
        test(&server, &proxy, claim).await;
    });
}

#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn the_common_tests_pass() {
    let server = Server::start(Product::Postgres).unwrap();
    let modules = ["conformance", "owned", "owned_removal", "owned_spares"];
    let mut tests = Command::new(std::env::current_exe().unwrap());
    tests.args(modules.map(|name| format!("volume::tests::{name}::")));
    let output = tests.env(URL_VARIABLE, server.url("s")).output().unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stdout)
    );
    let count = "SELECT count(*) >= 21 FROM pg_tables WHERE tablename = 'state_files'";
    assert_eq!(server.sql(count).unwrap(), "t");
}

#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn a_late_statement_changes_nothing() {
    behind_proxy(async |server, proxy, old| {
        // First after its own process has read the file again, and then after a takeover.
        for is_fenced in [false, true] {
            proxy.arm("delayed", Fault::Delay);
            let outcome = put(&old, "delayed").await;
            assert!(matches!(outcome, Err(OwnedError::MaybeApplied(_))));
            if is_fenced {
                claim(&server.url("s"), 2).await;
            } else {
                assert_eq!(get(&old).await, "first");
            }
            proxy.release().await;
            assert_eq!(get(&old).await, "first");
        }
    });
}

#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn a_takeover_ends_a_replacement_that_has_not_committed() {
    behind_proxy(async |server, proxy, old| {
        proxy.arm("stalled", Fault::Stall);
        let take_over = async {
            proxy.triggered().await;
            wait_for(
                server,
                "count(backend_xid) = 1 FROM pg_stat_activity WHERE wait_event = 'ClientRead'",
            );
            let new = claim(&server.url("s"), 2).await;
            assert_eq!(get(&new).await, "first");
            proxy.release().await;
            new
        };
        let (stalled, new) = tokio::join!(put(&old, "stalled"), take_over);
        assert!(stalled.is_err());
        assert_eq!(put(&old, "again").await, Err(OwnedError::Stale));
        assert_eq!(get(&new).await, "first");
    });
}

#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn concurrent_replacements_and_repeated_writes_share_commits() {
    behind_proxy(async |server, proxy, claim| {
        let number = |sql: &str| server.sql(sql).unwrap().parse::<u32>().unwrap();
        let targets: Vec<_> = (0..200).map(|n| path(&format!("n{n}"))).collect();
        let outcomes = join_all(targets.iter().map(|it| claim.put(it, "x".into()))).await;
        assert!(outcomes.iter().all(Result::is_ok));
        let commits = "SELECT count(DISTINCT xmin::text) FROM s.state_files WHERE name LIKE 'n%'";
        assert!(number(commits) < 100);
        let file = claim.volume().create_new(&path("log")).await.unwrap();
        proxy.arm("lineline", Fault::LoseResponse);
        for line in 0..200 {
            file.write_at(4 * line, &["line".into()]).await.unwrap();
        }
        // Without a sync, they are sent by a timer. The retry must not append them again.
        proxy.triggered().await;
        file.write_at(800, &["end".into()]).await.unwrap();
        file.sync_data().await.unwrap();
        file.write_at(803, &["!".into()]).await.unwrap();
        assert_eq!(
            file.read_at(0, 900).await.unwrap(),
            "line".repeat(200) + "end!"
        );
        assert!((1..10).contains(&number("SELECT count(*) FROM s.state_appends")));
        claim.volume().remove(&path("log")).await.unwrap();
        assert_eq!(number("SELECT count(*) FROM s.state_appends"), 0);
    });
}

#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn a_lost_commit_stops_every_process_until_a_recovery() {
    behind_proxy(async |server, _, claim| {
        let url = server.url("s");
        server
            .sql("UPDATE s.state_sessions SET last_commit = last_commit - 1")
            .unwrap();
        let (other, paused, tool) = (attach(&url), attach(&url), connect(&url));
        assert!(claim.check().await.is_err());
        assert!(put(&claim, "second").await.is_err());
        assert!(other.create_new(&path("a")).await.is_err());
        assert!(
            other
                .rolled_back()
                .await
                .contains("has lost acknowledged writes")
        );
        tool.begin_recovery().await.unwrap();
        assert!(connect(&url).attach().await.is_err());
        tool.end_recovery().await.unwrap();
        // A process that has missed the recovery neither writes nor demands another one.
        assert!(paused.create_new(&path("a")).await.is_err());
        assert_eq!(tool.status().await, Ok(VolumeStatus::Usable));
        assert_eq!(
            attach(&url).read(&path("target"), 9).await.unwrap(),
            "first"
        );
    });
}
