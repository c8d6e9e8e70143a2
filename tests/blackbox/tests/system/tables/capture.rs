//! Writes that must succeed, and what their records hold.

use super::{PUBLISH, UPSERT, start};

#[test]
#[ignore = "stage tables: needs PostgreSQL"]
fn writes_survive_another_owner_and_types_without_json() {
    let (it, _broker) = start();
    it.server.sql("CREATE EXTENSION postgis").unwrap();
    it.once(PUBLISH);
    it.sql(
        "ALTER TABLE orders ADD g geometry; ALTER TABLE replica ADD g geometry;
        INSERT INTO orders VALUES (1, '', 'CIRCULARSTRING(0 0, 1 1, 2 0)'), (2, '', NULL),
            (3, '', 'POINT M (0.12345678901234 1 2)');
        CREATE SCHEMA s; ALTER TABLE orders SET SCHEMA s",
    );
    it.once("publish");
    it.server
        .sql("ALTER SCHEMA s OWNER TO app; ALTER TABLE s.orders OWNER TO app")
        .unwrap();
    it.as_app()
        .sql("UPDATE s.orders SET id = id + 3; INSERT INTO s.orders VALUES (7)");
    it.once("publish");
    it.once(UPSERT);
    assert_eq!(
        it.as_app().sql("TABLE s.orders ORDER BY id"),
        it.sql("TABLE replica ORDER BY id")
    );
    assert_eq!(it.problems("orders"), "");
    it.sql(
        "CREATE TYPE odd AS ENUM ('x'); CREATE FUNCTION fail(odd) RETURNS json
        RETURN $1::text::json; CREATE CAST (odd AS json) WITH FUNCTION fail",
    );
    it.as_app()
        .sql("ALTER TABLE s.orders ADD o odd; UPDATE s.orders SET o = 'x'; TRUNCATE s.orders");
    it.spawn("status")
        .exits(1, &["converted to JSON", "was truncated"]);
}

#[test]
#[ignore = "stage tables: needs PostgreSQL"]
fn bytes_of_a_sql_ascii_database_are_sent_as_they_are() {
    let (it, _broker) = start();
    let create = "CREATE DATABASE postgres OWNER shop ENCODING SQL_ASCII TEMPLATE template0";
    blackbox::process::output(it.server.client("psql").args([
        "template1",
        "-c",
        "DROP DATABASE postgres",
        "-c",
        create,
    ]))
    .unwrap();
    it.sql(r"CREATE TABLE orders (id text PRIMARY KEY); INSERT INTO orders VALUES (E'\xe8')");
    it.once(PUBLISH);
    it.sql(r"INSERT INTO orders VALUES (E'\xe9')");
    it.once("publish");
    assert_eq!(
        it.kcat("-Ce -t orders").output().unwrap().stdout,
        b"{\"id\":\"\xe8\"}\n{\"id\":\"\xe9\"}\n"
    );
    it.spawn("check --table orders")
        .exits(0, &["equal rows: 2"]);
}

#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn only_approved_columns_reach_the_outbox() {
    let (it, _broker) = start();
    it.sql("ALTER TABLE orders ADD password text; INSERT INTO orders VALUES (1, 'a', 'secret')");
    it.rejects(
        &format!("{PUBLISH} --exclude-columns pasword"),
        &["no column pasword"],
    );
    it.rejects(&format!("{PUBLISH} --columns v"), &["primary key"]);
    let filtered = format!("{PUBLISH} --exclude-columns password");
    it.once(&filtered);
    let swap = "ALTER TABLE orders RENAME v TO w; ALTER TABLE orders RENAME password TO v";
    it.in_transaction(
        "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SELECT 1",
        || drop(it.sql(swap)),
        "INSERT INTO orders VALUES (2, 'b', 'secret'); COMMIT",
    );
    it.sql(
        "ALTER TABLE orders ADD pin text; INSERT INTO orders VALUES (3, 'c', 'secret', 'secret')",
    );
    it.spawn(&format!("{filtered} --once"))
        .exits(0, &["new column pin"]);
    it.sql(
        "CREATE TABLE next AS SELECT pin, v, id, w FROM orders; DROP TABLE orders;
        ALTER TABLE next ADD PRIMARY KEY (id); ALTER TABLE next RENAME TO orders",
    );
    it.once("publish --resync orders");
    it.once(&format!("{PUBLISH} --exclude-columns pin --resync orders"));
    it.assert_published("(SELECT id, w FROM orders)", "orders");
    assert!(!it.lines("orders").concat().contains("secret"));
    it.once(&format!("{PUBLISH} --columns id,w"));
    assert_eq!(it.problems("orders"), "");
}

#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn records_have_commit_order_and_the_time_of_their_change() {
    let (it, broker) = start();
    broker
        .command(
            "topic create strict -c message.timestamp.before.max.ms=60000",
            "",
        )
        .unwrap();
    it.sql("INSERT INTO orders VALUES (1)");
    it.once(PUBLISH);
    it.in_transaction(
        "SELECT produce('events', '1', 'cancelled')",
        || drop(it.sql("SELECT produce('events', '1', 'paid'); UPDATE orders SET v = 'paid'")),
        "UPDATE orders SET v = 'cancelled'; COMMIT",
    );
    let time = it.sql("SELECT floor(extract(epoch FROM max(created_at)) * 1000) FROM outbox");
    it.once("publish");
    assert_eq!(it.lines("events"), ["1=paid", "1=cancelled"]);
    assert_eq!(it.read("orders")[2].ts.to_string(), time);
    it.sql("SELECT produce('strict', 'k', 'v'); UPDATE outbox SET created_at = '2020-01-01'");
    it.spawn("publish --once")
        .exits(0, &["present time", "published: 1"]);
}

#[test]
#[ignore = "stage tables: needs PostgreSQL"]
fn a_quota_only_slows_the_relay() {
    let (it, _broker) = start();
    it.once(PUBLISH);
    it.set_quota(100_000);
    it.sql("INSERT INTO orders SELECT n, repeat('v', 380) FROM generate_series(1, 10000) n");
    let relay = it.spawn("publish");
    it.sql(
        "DO $$ BEGIN WHILE EXISTS (SELECT FROM outbox) LOOP PERFORM pg_sleep(1); END LOOP; END $$",
    );
    assert!(!relay.log().contains("retrying"));
    it.assert_published("orders", "orders");
}

#[test]
#[ignore = "stage tables: needs PostgreSQL"]
fn features_of_newer_servers_work() {
    let (it, _broker) = start();
    it.once(PUBLISH);
    if it.sql("SHOW server_version_num").as_str() >= "180000" {
        it.sql(
            "ALTER TABLE orders ADD r int GENERATED ALWAYS AS (6 / id) VIRTUAL;
            CREATE TABLE stays (room int4range, days daterange,
                PRIMARY KEY (room, days WITHOUT OVERLAPS));
            INSERT INTO stays VALUES ('[1,1]', '[2024-01-01,)')",
        );
        it.once("publish --table stays --topic stays");
        it.assert_published("stays", "stays");
        it.rejects("apply --topic orders --table stays --upsert", &["days"]);
        it.sql("ALTER ROLE shop SET transaction_timeout = '1s'");
        let mut apply = None;
        it.send("slow", "1={}");
        it.in_transaction(
            "SET transaction_timeout = 0; LOCK replica",
            || {
                apply = Some(
                    it.spawn("apply --topic slow --table replica --upsert --once")
                        .logs("applying"),
                );
            },
            "SELECT pg_sleep(2); ALTER ROLE shop RESET ALL; COMMIT",
        );
        apply.unwrap().exits(0, &[]);
    }
    it.sql("INSERT INTO orders VALUES (0); UPDATE orders SET id = 2");
    it.assert_published("orders", "orders");
}

#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn a_snapshot_from_before_a_new_column_loses_no_change() {
    let (it, _broker) = start();
    it.once(PUBLISH);
    it.in_transaction(
        "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE; SELECT 1",
        || drop(it.sql("ALTER TABLE orders ADD n int")),
        "INSERT INTO orders VALUES (1, 'a', 1), (2, 'b', 2); UPDATE orders SET id = -id; COMMIT",
    );
    it.assert_published("orders", "orders");
    assert_eq!(it.problems("orders"), "");
}
