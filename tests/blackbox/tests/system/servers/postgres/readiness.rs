//! A server that responds, but rejects writes.

use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::http;
use blackbox::servers::{Product, credentials};
use blackbox::wallclock::eventually;

use super::{Setup, await_sql, produce_once, with_topic};

const FAILED: &str = "failed to commit to the store";

#[track_caller]
fn await_readiness(broker: &Gateway, status: u16, part: &str) {
    eventually(&format!("/readyz is {status} with {part:?}"), || {
        let response = http::get(&broker.admin_address(), "/readyz?verbose").unwrap();
        response.status == status && response.body.contains(part)
    });
}

/// Starts a broker with two shards: one has the topic `t`, and no client writes to the other.
fn with_idle_shard(it: &Setup) -> Gateway {
    let options = GatewayOptions {
        args: vec!["--store".to_owned(), it.url.clone()],
        overrides: vec!["store.shards=2".to_owned()],
        env: credentials(),
        ..GatewayOptions::default()
    };
    let broker = Gateway::start(&it.dir.path().join("data"), &options).unwrap();
    broker.command("topic create t -p 1", "").unwrap();
    broker.command("produce t", "a\n").unwrap();
    broker
}

#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn a_read_only_database_fails_readiness_until_it_allows_writes() {
    let it = Setup::new(Product::Postgres);
    let mut broker = with_idle_shard(&it);
    // The record is now only in the database.
    broker.stop().unwrap();
    broker.restart().unwrap();
    let read_only = |value| it.server.set("default_transaction_read_only", value);
    read_only("on").unwrap();
    assert_ne!(produce_once(&broker.address(), "rejected"), 0);
    await_readiness(&broker, 503, "in a read-only transaction");
    assert_eq!(broker.command("consume t -e", "").unwrap(), "a\n");

    read_only("off").unwrap();
    await_readiness(&broker, 200, "[+]shards");
    let log = broker.log().unwrap();
    let failures: Vec<_> = log.lines().filter(|it| it.contains(FAILED)).collect();
    assert_eq!(failures.len(), 2, "one for each shard:\n{log}");
    assert!(failures.iter().all(|it| it.contains("read-only")), "{log}");
    broker.command("produce t", "b\n").unwrap();
    assert_eq!(broker.command("consume t -e", "").unwrap(), "a\nb\n");
}

/// As on a full disk, updates of existing rows still succeed.
#[test]
#[ignore = "stage stores: needs PostgreSQL, and waits for several probes"]
fn a_full_database_fails_readiness_until_it_has_space() {
    let it = Setup::new(Product::Postgres);
    let (mut broker, name) = (with_topic(&it, &it.url), &it.name);
    let sql = |sql: &str| it.server.sql(sql).unwrap();
    sql(&format!(
        "CREATE SEQUENCE attempts; CREATE FUNCTION no_space() RETURNS trigger LANGUAGE plpgsql AS \
         $$ BEGIN PERFORM nextval('public.attempts'); RAISE disk_full; END $$; \
         CREATE TRIGGER no_space BEFORE INSERT ON {name}.batches \
         FOR EACH ROW EXECUTE FUNCTION no_space()"
    ));
    assert_eq!(produce_once(&broker.address(), "rejected"), 56);
    await_readiness(&broker, 503, "no space left");
    await_sql(&it.server, "last_value >= 3 FROM attempts");
    let log = broker.log().unwrap();
    assert!(!log.contains("accepts commits again"), "{log}");

    sql("DROP FUNCTION no_space CASCADE");
    await_readiness(&broker, 200, "[+]shards");
    assert_eq!(broker.log().unwrap().matches(FAILED).count(), 1);
    for table in ["logs", "parts", "batches"] {
        await_sql(&it.server, &format!("count(*) = 1 FROM {name}.{table}"));
    }
    broker.command("produce t", "b\n").unwrap();
    broker.stop().unwrap();
    broker.restart().unwrap();
    assert_eq!(broker.command("consume t -e", "").unwrap(), "a\nb\n");
}

#[test]
#[ignore = "stage stores: needs MinIO"]
fn a_bucket_over_its_quota_fails_readiness_until_the_quota_is_lifted() {
    let it = Setup::new(Product::Minio);
    let mut broker = with_idle_shard(&it);
    it.server.set_quota(1).unwrap();
    let address = broker.address();
    std::thread::scope(|scope| {
        scope.spawn(|| produce_once(&address, "b"));
        await_readiness(&broker, 503, "uota");
        it.server.set_quota(0).unwrap();
    });
    await_readiness(&broker, 200, "[+]shards");
    broker.stop().unwrap();
    let check = format!("store check --deep --store {}", it.url);
    it.expect(0, &check, &[], "no problems found");
}
