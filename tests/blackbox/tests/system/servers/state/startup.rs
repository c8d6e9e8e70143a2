//! Combinations of state, store and data directory that a broker rejects.

use blackbox::gatewayproc::Gateway;

use super::{Stateless, options, read};

#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn a_rejected_startup_names_its_cause_and_writes_nothing() {
    let it = Stateless::new();
    let [ours, theirs, empty] = ["fencepost", "theirs", "empty"].map(|n| it.setup.server.url(n));
    let other = Gateway::start(&it.path("used"), &options(&format!("--store {theirs}")));
    let mut brokers = [it.start(), other.unwrap()];
    for broker in &mut brokers {
        broker.command("topic create t -p 1", "").unwrap();
        broker.command("produce t", "a\n").unwrap();
        assert!(broker.stop().unwrap().success());
    }

    let other_id = "--override cluster.id=MkU3OEVBNTcwNTJENDM2Qk";
    it.writes_nothing(|| {
        for (code, state, store, more, cause) in [
            (1, &ours, &*ours, other_id, "belongs to cluster"),
            (1, &ours, &ours, "--data-dir used", "belongs to cluster"),
            (1, &ours, &theirs, "", "belongs to cluster"),
            (1, &ours, &empty, "", "holds none"),
            (1, &empty, &ours, "", "holds no cluster"),
            (1, &theirs, &theirs, "", "holds no cluster"),
            (1, &empty, &empty, "--data-dir used", "holds no cluster"),
            (2, &empty, "sled:", "", "needs a local volume"),
            (2, &empty, "sled:?layout=kv", "", "needs a local volume"),
            (2, &empty, "memory:", "", "needs a local volume"),
        ] {
            let flags = format!("--state {state} --store {store} {more}");
            it.rejects(code, &flags, cause);
        }
        it.rejects(2, &format!("--state {empty}"), "needs a local volume");
        it.rejects(2, &format!("--state sled: --store {empty}"), "postgres://");
    });

    it.sql("UPDATE fencepost.state_format SET version = 2");
    it.writes_nothing(|| {
        it.rejects(1, &it.flags(), "upgrade Fencepost");
        it.expect(1, "store check", "upgrade Fencepost");
        it.expect(1, "volume recover --execute", "upgrade Fencepost");
    });
    it.sql("UPDATE fencepost.state_format SET version = 1");
    brokers[0].restart().unwrap();
    assert_eq!(read(&brokers[0], "t", 0), "a,");
}
