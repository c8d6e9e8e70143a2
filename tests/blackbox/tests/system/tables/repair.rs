//! Problems, their monitoring, `check` and `--resync`.

use blackbox::wallclock::eventually;
use blackbox::{fixture, http};

use super::{PUBLISH, Running, UPSERT, start};

impl Running {
    fn get(&self, path: &str) -> String {
        eventually("the port is open", || self.log().contains('\n'));
        let log = self.log();
        http::get(
            log.lines().next().unwrap().rsplit(' ').next().unwrap(),
            path,
        )
        .unwrap()
        .body
    }

    #[track_caller]
    fn await_metric(&self, name: &str, end: &str) {
        eventually(name, || {
            self.get("/metrics")
                .lines()
                .any(|it| it.starts_with(&format!("fencepost_job_{name}{{")) && it.ends_with(end))
        });
    }
}

#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn check_names_the_keys_and_resync_repairs_them() {
    let (it, _broker) = start();
    it.sql("INSERT INTO orders SELECT generate_series(1, 5), 'a'");
    it.once(&format!("{PUBLISH} --partitions 3"));
    it.once(UPSERT);
    for table in ["orders", "replica"] {
        let check = format!("check --table {table}");
        it.spawn(&check).exits(0, &["equal rows: 5"]);
        it.sql(&format!(
            "ALTER TABLE {table} DISABLE TRIGGER USER; UPDATE {table} SET id = 6 WHERE id = 1;
            UPDATE {table} SET v = NULL WHERE id = 2"
        ));
        it.spawn(&check).exits(
            1,
            &[
                "1}  only-in-topic",
                "2}  value",
                "6}  only-in-table",
                "differ: 3",
            ],
        );
    }
    it.once("publish --resync orders");
    it.assert_published("orders", "orders");
    it.spawn("check --table replica --timeout 2000")
        .exits(4, &["behind"]);
    it.spawn("status").exits(1, &["no instance"]);
    it.once(UPSERT);
    it.spawn("status").exits(0, &["publish", "apply"]);
    it.send(
        "orders -X partitioner=murmur2",
        r#"{"id":3}={"id":"x"} {"id":4}={} 9={"v":"b"}"#,
    );
    it.once(&format!("{UPSERT} --dead-letter dead"));
    it.spawn("check --table replica")
        .exits(1, &["3}  value", "differ: 1"]);
}

#[test]
#[ignore = "stage tables: needs PostgreSQL"]
fn a_rejected_record_holds_back_only_what_must_follow_it() {
    let (it, broker) = start();
    broker
        .command("topic create orders -c max.message.bytes=1000", "")
        .unwrap();
    it.once(PUBLISH);
    for sql in [
        "INSERT INTO orders VALUES (1, repeat('v', 2000))",
        "SELECT produce('tied', 'k', '1')",
        "UPDATE orders SET v = 'a'; SELECT produce('tied', 'k', '2')",
        "SELECT produce('tied', 'k', '3')",
        "SELECT produce('free', 'k', '1')",
    ] {
        it.sql(sql);
    }
    it.rejects("publish", &["--dead-letter", "shares a SQL transaction"]);
    assert_eq!([it.lines("tied"), it.lines("free")], [["k=1"]; 2]);
    let relay = it
        .spawn("publish --admin-listen 127.0.0.1:0")
        .logs("relaying");
    relay.await_metric("problems", "\"tied\"} 1");
    relay.await_metric("lag", "\"orders\"} 2");
    it.await_sql("SELECT bool_and(NOT is_lifted) FROM holds");
    broker
        .command("topic alter orders -s max.message.bytes=9000", "")
        .unwrap();
    relay.await_metric("lag", "\"orders\"} 0");
    assert_eq!(it.lines("tied"), ["k=1", "k=2", "k=3"]);
    it.assert_published("orders", "orders");
}

#[test]
#[ignore = "stage tables: needs PostgreSQL"]
fn probes_and_metrics_show_an_outage() {
    let (it, mut broker) = start();
    let target = it.clone().use_new_broker("target");
    it.once(PUBLISH);
    it.send("orders", "1=[]");
    let listen = "--admin-listen 127.0.0.1:0 --timeout 3000";
    let [relay, apply] = ["publish", UPSERT]
        .map(|command| it.spawn(&format!("{command} --dead-letter dead {listen}")));
    let mirror = Running::start(&mut super::command(&format!(
        "mirror --follow --from {} --to {} {listen}",
        it.bootstrap,
        target.address()
    )));
    apply.await_metric("dead_letters", " 1");
    let rules = include_str!("../../../../../monitoring/job-alerts.yml");
    for name in rules
        .split([' ', '(', '[', '\n'])
        .filter(|it| it.starts_with("fencepost_"))
    {
        assert!(
            apply.get("/metrics").contains(&format!("{name}{{")),
            "{name}"
        );
    }
    let all = [relay.logs("relaying"), apply, mirror];
    for command in &all {
        command.await_metric("ready", " 1");
    }
    broker.stop().unwrap();
    it.sql("INSERT INTO orders VALUES (2)");
    all[0].await_metric("lag", " 1");
    for command in &all {
        command.await_metric("ready", " 0");
        assert_eq!(command.get("/livez"), "ok\n");
    }
    broker.restart().unwrap();
    for command in &all {
        eventually("it is ready", || command.get("/readyz") == "ok\n");
    }
}

#[test]
#[ignore = "stage tables: needs PostgreSQL"]
fn relay_starts_beside_a_locked_table_and_a_foreign_partition() {
    let (it, _broker) = start();
    it.sql("CREATE TABLE days (id int PRIMARY KEY) PARTITION BY RANGE (id)");
    let days = "publish --table days --topic days";
    it.once(days);
    it.once(PUBLISH);
    it.server
        .sql("CREATE TABLE day PARTITION OF days DEFAULT; INSERT INTO day VALUES (1)")
        .unwrap();
    it.in_transaction(
        "LOCK days",
        || {
            let _relay = it
                .spawn(&format!("{days} --reset"))
                .logs("has a partition of role")
                .logs("cannot be copied");
            it.sql("INSERT INTO orders VALUES (1)");
            it.await_sql("SELECT records = 0 FROM status");
        },
        "COMMIT",
    );
    it.assert_published("days", "days");
    it.server.sql("TRUNCATE day").unwrap();
    assert!(it.problems("days").contains("truncated"));
}

#[test]
#[ignore = "stage tables: needs PostgreSQL"]
fn keys_keep_their_partitions() {
    let (it, broker) = start();
    let _relay = it
        .spawn(&format!("{PUBLISH} --partitions 6"))
        .logs("relaying");
    it.once("publish");
    broker.command("topic delete orders", "").unwrap();
    it.sql("INSERT INTO orders SELECT generate_series(1, 60)");
    it.once("publish");
    assert!(
        broker
            .command("topic configs orders", "")
            .unwrap()
            .contains("compact")
    );
    broker
        .command("topic alter orders --partitions 9", "")
        .unwrap();
    it.sql("DELETE FROM orders WHERE id > 9");
    it.assert_published("orders", "orders");
    assert_eq!(
        it.read("orders").iter().map(|it| it.partition).max(),
        Some(5)
    );
}

#[test]
#[ignore = "stage tables: needs PostgreSQL"]
fn schema_only_restore_sends_nothing_to_the_original_topics() {
    let (it, _broker) = start();
    it.once(&format!("{PUBLISH} --columns id"));
    let schema = blackbox::process::output(it.client("pg_dump").arg("-sO")).unwrap();
    for command in ["unpublish", "unpublish --table orders"] {
        it.restore(&schema);
        it.spawn(command).exits(0, &[]);
    }
    it.restore(&schema);
    it.sql("INSERT INTO orders VALUES (1, 'secret')");
    it.spawn("publish --once")
        .exits(0, &["no longer published", "published: 0"]);
    it.once(&format!("{PUBLISH} --columns id"));
    assert_eq!(it.lines("orders"), [r#"{"id":1}={"id":1}"#]);
}

#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn tables_format_2() {
    let (it, _broker) = start();
    let archive = "tables-2/database.tar.gz";
    if fixture::is_updating() {
        let (source, _broker) = start();
        source.once(&format!("{PUBLISH} --columns id"));
        source.sql("BEGIN ISOLATION LEVEL SERIALIZABLE; TRUNCATE orders; COMMIT");
        source.sql("INSERT INTO orders VALUES (1, 'secret'); SELECT produce('orders', NULL, 'v')");
        source.rejects("publish", &["--dead-letter"]);
        std::fs::write(source.server.path("database.sql"), source.dump()).unwrap();
        fixture::pack(archive, &source.server.path(""), &["database.sql"]).unwrap();
    }
    fixture::unpack(archive, &it.server.path("")).unwrap();
    it.restore(&std::fs::read_to_string(it.server.path("database.sql")).unwrap());
    it.once("publish --reset --dead-letter dead");
    it.sql("INSERT INTO orders VALUES (2, 'secret')");
    it.assert_published("(SELECT id FROM orders)", "orders");
    assert_eq!(
        it.read("orders").iter().filter(|it| !it.is_copy()).count(),
        2
    );
    it.spawn("status --dead-letter dead --format jsonl")
        .exits(1, &["READ COMMITTED", "\"deadLetters\":1"]);
}

#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn changes_that_leave_no_trace_in_the_catalog_are_reported() {
    let (it, _broker) = start();
    it.sql(
        "CREATE TYPE mood AS ENUM ('a');
        CREATE TABLE days (id int PRIMARY KEY, m mood) PARTITION BY RANGE (id)",
    );
    it.once("publish --table days --topic days");
    it.sql(
        "CREATE TABLE day PARTITION OF days DEFAULT; INSERT INTO day VALUES (1); TRUNCATE day;
        INSERT INTO day VALUES (2); COMMIT; INSERT INTO day VALUES (4);
        ALTER TYPE mood ADD VALUE 'b'; COMMIT;
        INSERT INTO day VALUES (3, 'b'); ALTER TYPE mood RENAME VALUE 'b' TO 'c'",
    );
    it.spawn("status")
        .exits(1, &["truncated without a trigger", "column changed"]);
}

#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn adding_a_table_leaves_the_disabled_triggers_of_another_alone() {
    let (it, _broker) = start();
    it.sql("INSERT INTO orders VALUES (1)");
    it.once(PUBLISH);
    it.sql("ALTER TABLE orders DISABLE TRIGGER USER");
    it.once("publish --table replica --topic added");
    let states = "SELECT DISTINCT tgenabled FROM pg_trigger WHERE tgrelid = 'orders'::regclass";
    assert_eq!((&*it.sql(states), it.lines("orders").len()), ("D", 1));
}
