//! `fencepost volume copy`.

use std::os::unix::fs::PermissionsExt as _;

use blackbox::gatewayproc::Gateway;
use blackbox::loadgen::Router;

use super::secrets::{add_alice, assert_alice_has_her_access, start_secured};
use super::{Stateless, await_values, begin, fill, listing, offset, options};

impl Stateless {
    #[track_caller]
    fn copy(&self, code: i32, from: &str, to: &str, part: &str) {
        let arguments = format!("volume copy --from {from} --to {to}");
        self.setup.expect(code, &arguments, &[], part);
    }
}

#[tokio::test]
#[ignore = "stage stores: needs PostgreSQL"]
async fn a_cluster_moves_into_postgres_and_back() {
    let it = Stateless::new();
    let local = format!("--store {}", it.store);
    let (mut broker, _listener) = start_secured(&it, "first", &local);
    let mut producer = fill(&broker).await;
    add_alice(&broker);
    broker.stop().unwrap();

    let source = listing(&it.path("first"));
    it.copy(0, "first", &it.state, "");
    assert_eq!(listing(&it.path("first")), source);
    let public = it.sql("SELECT encode(content, 'escape') FROM fencepost.state_documents");
    assert!(public.contains("clusterId") && !public.contains("storedKey"));
    let (mut broker, secured) = start_secured(&it, "data", &it.flags());
    assert_alice_has_her_access(&it, &secured);
    producer.router = Router::new(&broker.address());
    producer.end(true).await.unwrap();
    assert_eq!(offset(&broker, "x", "t", true).await, 2);
    begin(&mut producer, "t", 3).await;
    broker.stop().unwrap();

    let elsewhere = tempfile::tempdir().unwrap();
    let back = elsewhere.path().join("back");
    let dir = back.to_str().unwrap();
    it.writes_nothing(|| it.copy(0, &it.state, dir, ""));
    let mode = |path: &str| back.join(path).metadata().unwrap().permissions().mode();
    assert_eq!(mode("") & 0o007, 0);
    for name in ["acls", "credentials", "decoy"] {
        let path = format!("__cluster/security/{name}.json");
        assert_eq!(mode(&path) & 0o777, 0o600, "{path}");
    }
    let check = format!("store check --deep --data-dir {dir} {local}");
    it.setup.expect(0, &check, &[], "no problems found");
    let (broker, secured) = start_secured(&it, dir, &local);
    assert_alice_has_her_access(&it, &secured);
    producer.router = Router::new(&broker.address());
    producer.end(true).await.unwrap();
    await_values(&broker, "t", "x:1,x:2,x:3,");
    assert_eq!(offset(&broker, "x", "t", true).await, 3);
}

#[test]
#[ignore = "stage stores: needs PostgreSQL"]
fn a_rejected_copy_writes_nothing() {
    let it = Stateless::new();
    let [theirs, empty] = ["theirs", "empty"].map(|name| it.setup.server.url(name));
    let start = |dir, store: &str| {
        Gateway::start(&it.path(dir), &options(&format!("--store {store}"))).unwrap()
    };
    let brokers = [
        it.start(),
        start("used", &theirs),
        start("journal", "sled:"),
    ];
    it.copy(1, "used", &empty, "running");
    it.copy(1, &it.state, "new", "running");
    assert_eq!(it.sql("SELECT to_regnamespace('empty')"), "");
    assert!(!it.path("new").exists());
    for mut broker in brokers {
        broker.command("topic create t -p 1", "").unwrap();
        broker.command("produce t", "a\n").unwrap();
        broker.stop().unwrap();
    }
    it.writes_nothing(|| {
        it.copy(1, "used", &it.state, "holds");
        it.copy(1, &it.state, "used", "holds");
        it.copy(1, &it.state, &it.state, "holds");
        it.copy(1, "journal", &empty, "needs a local volume");
        it.copy(2, "used", "user@host/database", "ambiguous");
        it.copy(1, "missing", &empty, "missing");
        it.copy(1, &empty, "new", "holds no cluster");
    });

    // A copy must not hide a rollback.
    let restored = Stateless::new();
    restored.restore(&it.dump());
    let advice = "fencepost volume recover";
    restored.writes_nothing(|| restored.copy(1, &restored.state, "new", advice));
}
