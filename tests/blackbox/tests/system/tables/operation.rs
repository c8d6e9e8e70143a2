//! Startup checks, restores, removal and the released format.

use std::process::Command;

use blackbox::migration::command;
use blackbox::process::{output, repository};
use blackbox::servers::pgbouncer::PgBouncer;
use blackbox::servers::{PASSWORD, USER};
use blackbox::wallclock::eventually;
use rustix::process::Signal;

use super::{PUBLISH, Running, UPSERT, start};

#[test]
#[ignore = "stage tables: needs PostgreSQL"]
fn startup_names_the_obstacle() {
    let (it, mut broker) = start();
    broker.command("topic create orders", "").unwrap();
    it.sql("CREATE TABLE heap (id int); CREATE TABLE late (id int PRIMARY KEY DEFERRABLE)");
    for command in ["publish", "apply --upsert"] {
        for (table, part) in [
            ("heap", "primary key"),
            ("late", "deferrable"),
            ("absent", ""),
        ] {
            it.rejects(
                &format!("{command} --topic orders --table {table}"),
                &[table, part],
            );
        }
    }
    it.as_app().rejects("publish", &["permission denied"]);
    it.sql("GRANT CREATE ON DATABASE postgres TO app");
    it.as_app().rejects(PUBLISH, &["orders"]);
    it.as_app().rejects(UPSERT, &["replica"]);
    it.as_app().sql("DROP OWNED BY app CASCADE");
    it.once(PUBLISH);
    it.rejects("apply --topic orders --table orders --upsert", &["loop"]);
    it.sql("INSERT INTO orders VALUES (1)");
    it.once("publish");
    let second = "publish --topic orders --table replica";
    it.rejects(second, &["already published"]);
    let _apply = it.spawn(UPSERT);
    it.await_sql("SELECT count(*) = 1 FROM replica");
    it.rejects(second, &["loop"]);
    broker.stop().unwrap();
    it.spawn(PUBLISH).exits(3, &[&it.bootstrap]);
    it.spawn("publish --table orders --topic a/b")
        .exits(2, &["a/b"]);
}

#[test]
#[ignore = "stage tables: needs PostgreSQL"]
fn pooler_works_only_in_session_mode() {
    let (mut it, _broker) = start();
    it.sql("INSERT INTO orders VALUES (1, 'a')");
    for (mode, code, part) in [("session", 0, ""), ("transaction", 1, "pooler")] {
        let settings = format!("pool_mode = {mode}\nauth_user = {USER}");
        let pooler = PgBouncer::start(&it.server, &settings).unwrap();
        it.port = pooler.port();
        for command in [PUBLISH, UPSERT] {
            it.spawn(&format!("{command} --once")).exits(code, &[part]);
        }
    }
    it.assert_equal("orders", "replica");
}

#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn restored_database_and_lost_broker_need_a_reset() {
    let (mut it, _broker) = start();
    it.sql("INSERT INTO orders VALUES (1, 'a')");
    it.once(PUBLISH);
    let backup = it.dump();
    it.sql("UPDATE orders SET v = 'lost'");
    it.once("publish");
    it.restore(&backup);
    it.sql("INSERT INTO orders VALUES (2, 'b')");
    // The first attempt must not make the positions agree.
    it.rejects("publish", &["--reset"]);
    it.rejects("publish", &["--reset"]);
    it.once("publish --reset");
    it.assert_published("orders", "orders");

    let _empty = it.use_new_broker("empty");
    it.rejects("publish", &["--reset"]);
    it.once("publish --reset");
    it.assert_published("orders", "orders");
}

#[test]
#[ignore = "stage tables: needs PostgreSQL"]
fn waiting_instance_does_not_accept_a_later_loss() {
    let (it, broker) = start();
    it.sql("INSERT INTO orders VALUES (1, 'a')");
    it.once(PUBLISH);
    let relay = it.spawn("publish").logs("relaying");
    let apply = it.spawn(UPSERT).logs("applying");
    let waiting =
        ["publish", UPSERT].map(|command| it.spawn(&format!("{command} --reset")).logs("waiting"));
    it.once("publish");
    for holder in [&relay, &apply] {
        holder.process.signal(Signal::STOP).unwrap();
    }
    for topic in ["orders", &it.sql("SELECT position_topic FROM settings")] {
        for verb in ["delete", "create"] {
            broker
                .command(&format!("topic {verb} {topic}"), "")
                .unwrap();
        }
    }
    drop((relay, apply));
    for instance in waiting {
        instance.exits(1, &["without --reset", "pass --reset"]);
    }
}

#[test]
#[ignore = "stage tables: needs PostgreSQL"]
fn waiting_once_ignores_the_offsets_of_a_deleted_topic() {
    let (it, broker) = start();
    it.send("orders", "1={} 2={}");
    let holder = it.spawn(UPSERT).logs("applying");
    it.once(UPSERT);
    holder.process.signal(Signal::STOP).unwrap();
    broker.command("topic delete orders", "").unwrap();
    it.send("orders", "3={}");
    // It takes over when the paused holder's session times out.
    it.rejects(UPSERT, &["created again"]);
}

#[test]
#[ignore = "stage tables: needs PostgreSQL"]
fn running_relay_serves_a_new_table_and_refills_a_deleted_topic() {
    let (it, broker) = start();
    it.sql("INSERT INTO orders VALUES (1, 'a'); INSERT INTO replica VALUES (2, 'b')");
    it.once(PUBLISH);
    it.sql("UPDATE orders SET v = 'c'");
    let _relay = it.spawn("publish");
    it.await_sql("SELECT records = 0 FROM status");
    it.once("publish --table replica --topic second");
    assert_eq!(it.lines("second"), [r#"{"id":2}={"id":2,"v":"b"}"#]);
    broker.command("topic delete orders", "").unwrap();
    it.sql("INSERT INTO orders VALUES (3, 'd')");
    it.assert_published("orders", "orders");
}

#[test]
#[ignore = "stage tables: needs PostgreSQL"]
fn unpublish_leaves_nothing() {
    let (it, broker) = start();
    let before = it.dump();
    it.once(&format!("{PUBLISH} --grant app"));
    it.once("publish --table replica --topic second");
    it.spawn("unpublish --table replica").exits(0, &[]);
    it.sql("INSERT INTO orders VALUES (1); INSERT INTO replica VALUES (1)");
    it.sql("TRUNCATE orders, replica");
    it.spawn("unpublish").exits(1, &["--discard"]);
    assert_eq!(it.sql("SELECT records FROM status"), "2");
    it.spawn("unpublish --discard").exits(0, &[]);
    assert_eq!(it.dump(), before);
    let topics = broker.command("topic list", "").unwrap();
    assert!(
        topics.contains("orders") && !topics.contains("fencepost-tables"),
        "{topics}"
    );
}

#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn tables_format_1() {
    let archive = repository().join("tests/fixtures/tables-1/database.tar.gz");
    if std::env::var_os("UPDATE_FIXTURE").is_some() {
        let (source, _broker) = start();
        source.once(PUBLISH);
        source.sql("INSERT INTO orders VALUES (1, 'a'), (2, 'b'); DELETE FROM orders WHERE id = 1");
        source.sql(r#"SELECT produce('events', 'k', '\x0041'::bytea, '{"v": "1"}')"#);
        std::fs::write(source.server.path("database.sql"), source.dump()).unwrap();
        let mut tar = Command::new("tar");
        tar.args(["--owner=0", "--group=0", "--numeric-owner", "-czf"])
            .arg(&archive);
        output(tar.arg("database.sql").current_dir(source.server.path(""))).unwrap();
    }
    let (it, _broker) = start();
    it.restore(&output(Command::new("tar").arg("-xzOf").arg(archive)).unwrap());
    // The released triggers and functions must work both before and after the relay starts.
    for id in [3, 4] {
        it.sql(&format!(
            "INSERT INTO orders VALUES ({id}); SELECT produce('events', '{id}', '')"
        ));
        it.assert_published("orders", "orders");
    }
    assert_eq!(
        it.read("orders").iter().filter(|it| !it.is_copy()).count(),
        5
    );
    assert_eq!(it.lines("events"), ["k=\0A", "3=", "4="]);
    assert_eq!(it.read("events")[0].headers, ["v", "1"]);
}

#[test]
#[ignore = "stage tables: needs PostgreSQL"]
fn relay_survives_a_missing_password_file_and_uses_the_rotated_one() {
    let (it, broker) = start();
    broker.command("topic create orders", "").unwrap();
    let file = it.server.path("rotated");
    std::fs::write(&file, PASSWORD).unwrap();
    let relay = Running::start(&mut command(&format!(
        "table {PUBLISH} -b {} --db postgres://shop@127.0.0.1:{}/postgres?password_file={}",
        it.bootstrap,
        it.port,
        file.display()
    )));
    let sql = |sql: &str| it.server.sql(sql).unwrap();
    let relays = |value: &str| {
        sql(&format!(
            "INSERT INTO orders SELECT count(*), '{value}' FROM orders"
        ));
        eventually(value, || it.lines("orders").concat().contains(value));
    };
    relays("before");
    std::fs::remove_file(&file).unwrap();
    sql("ALTER USER shop PASSWORD 'new'");
    sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'shop'");
    let _relay = relay.logs("password authentication failed");
    std::fs::write(&file, "new").unwrap();
    relays("after");
}
