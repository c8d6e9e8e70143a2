//! What a database's administrator does: dumps, timeouts, upgrades, and watching its limits.

use std::io::Write as _;
use std::process::Stdio;
use std::time::Duration;

use blackbox::gatewayproc::Gateway;
use blackbox::process::{Process, output, read_line};
use blackbox::raw::{RawClient, ops};
use blackbox::servers::{PASSWORD, USER};
use blackbox::wallclock::eventually;

use super::Stateless;
use crate::servers::budgets::fill;

async fn filled(it: &Stateless, batches: i64, bytes: u64) -> (Gateway, RawClient) {
    let broker = it.start();
    let mut client = RawClient::connect(&broker.address()).await.unwrap();
    ops::create_topic(&mut client, "t", 1, &[]).await.unwrap();
    for from in (0..batches).step_by(1000) {
        fill(&mut client, "t", 1, from..batches.min(from + 1000), bytes).await;
    }
    (broker, client)
}

async fn delete_all(it: &Stateless, client: &mut RawClient) {
    client
        .call(&ops::trim_request("t", &[(0, -1)]), 2)
        .await
        .unwrap();
    eventually("the batches are deleted", || {
        it.sql("SELECT swept_offset = end_offset FROM fencepost.logs") == "t"
    });
}

#[tokio::test]
#[ignore = "stage stores: needs PostgreSQL"]
async fn deletion_during_a_dump_reads_no_dead_rows() {
    let it = Stateless::new();
    let (mut broker, mut client) = filled(&it, 40_000, 1).await;
    let mut psql = it.setup.server.client("psql");
    let mut dump = Process::new(
        psql.arg("-XqAt")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap(),
    );
    writeln!(
        dump.child().stdin.as_mut().unwrap(),
        "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1;"
    )
    .unwrap();
    read_line(
        dump.child().stdout.as_mut().unwrap(),
        Duration::from_mins(1),
    )
    .unwrap();
    delete_all(&it, &mut client).await;
    broker.stop().unwrap();
    eventually("the statistics arrive", || {
        it.sql("SELECT n_tup_del FROM pg_stat_user_tables WHERE relname = 'batches'") == "40000"
    });
    let reads =
        it.sql("SELECT idx_tup_read FROM pg_stat_user_indexes WHERE indexrelname = 'batches_pkey'");
    assert!(reads.parse::<u32>().unwrap() <= 120_000, "{reads}");
}

#[tokio::test]
#[ignore = "stage stores: needs PostgreSQL"]
async fn large_batches_are_deleted_despite_a_statement_timeout() {
    let it = Stateless::new();
    let (_broker, mut client) = filled(&it, 12, 950_000).await;
    it.sql(
        "CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS
            'BEGIN PERFORM pg_sleep(0.3); RETURN OLD; END';
        CREATE TRIGGER slow BEFORE DELETE ON fencepost.batches
            FOR EACH ROW EXECUTE FUNCTION slow()",
    );
    it.setup.server.set("statement_timeout", "1s").unwrap();
    delete_all(&it, &mut client).await;
    assert_eq!(it.setup.server.bytes("fencepost").unwrap(), 0);
}

#[tokio::test]
#[ignore = "stage stores: needs PostgreSQL"]
async fn the_broker_warns_before_the_table_is_full() {
    let it = Stateless::new();
    let (mut broker, _) = filled(&it, 1, 1).await;
    assert!(!broker.log().unwrap().contains("close to a limit"));
    it.sql(
        "UPDATE pg_class SET reltuples = 3.5e9, relpages = -9e8 WHERE oid IN (
        SELECT unnest(ARRAY[oid, reltoastrelid]) FROM pg_class WHERE relname = 'batches')",
    );
    broker.restart().unwrap();
    for limit in [
        r#""large_batches","percent":81"#,
        r#""table_size","percent":79"#,
    ] {
        eventually(limit, || broker.log().unwrap().contains(limit));
    }
}

#[tokio::test]
#[ignore = "stage stores: needs PostgreSQL"]
async fn a_logical_replica_is_usable_after_the_named_remedy() {
    let (old, new) = (Stateless::new(), Stateless::new());
    let source = &old.setup.server;
    old.sql("ALTER SYSTEM SET wal_level = logical");
    source.kill().and_then(|()| source.restart()).unwrap();
    let (mut broker, mut client) = filled(&old, 2, 1).await;
    new.restore(&output(source.client("pg_dump").arg("--schema-only")).unwrap());
    old.sql("CREATE PUBLICATION upgrade FOR ALL TABLES");
    let connection = format!(
        "host=127.0.0.1 port={} dbname=postgres user={USER} password={PASSWORD}",
        source.port()
    );
    new.sql(&format!(
        "CREATE SUBSCRIPTION upgrade CONNECTION '{connection}' PUBLICATION upgrade"
    ));
    fill(&mut client, "t", 1, 2..3, 1).await;
    assert!(broker.stop().unwrap().success());
    let commits = "SELECT sum(last_commit) FROM fencepost.state_sessions";
    eventually("the replica catches up", || {
        new.sql("SELECT bool_and(srsubstate = 'r') FROM pg_subscription_rel") == "t"
            && old.sql(commits) == new.sql(commits)
    });
    new.sql("DROP SUBSCRIPTION upgrade");
    let remedy = "REFRESH MATERIALIZED VIEW";
    new.rejects(1, &new.flags(), remedy);
    new.expect(1, "volume recover", remedy);
    new.sql(&format!("{remedy} fencepost.state_origin"));
    // A recovery also removes shard snapshots.
    new.sql(
        "INSERT INTO fencepost.state_files (dir, name, id, content) VALUES
        ('__cluster', 'shard_snapshots', 0, NULL),
        ('__cluster/shard_snapshots', 'shard-0.json', 1, '{}')",
    );
    new.expect(0, "volume recover --execute", "Start the brokers");
    assert_eq!(
        new.sql("SELECT name FROM fencepost.state_files WHERE dir ~ 'shard_snapshots'"),
        ""
    );
    assert_eq!(
        new.start()
            .command("consume t -o beginning -e", "")
            .unwrap(),
        "x\nx\nx\n"
    );
}
