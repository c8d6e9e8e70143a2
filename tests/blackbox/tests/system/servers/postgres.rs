//! A broker on PostgreSQL.

mod connections;
pub(super) mod failover;
mod parameters;
mod readiness;

use blackbox::gatewayproc::Gateway;
use blackbox::migration::{Log, spec};
use blackbox::raw::batch::seal;
use blackbox::raw::{RawClient, ops};
use blackbox::servers::{PASSWORD, Product, Server, USER, credentials};
use blackbox::wallclock::eventually;

use super::Setup;

#[track_caller]
fn await_sql(server: &Server, condition: &str) {
    let sql = format!("SELECT {condition}");
    eventually(condition, || server.sql(&sql).is_ok_and(|it| it == "t"));
}

/// A broker with the record `a` in the topic `t`.
fn with_topic(it: &Setup, url: &str) -> Gateway {
    let broker = it.start(url, credentials());
    broker.command("topic create t -p 1", "").unwrap();
    broker.command("produce t", "a\n").unwrap();
    broker
}

/// Sends one Produce request to the topic `t`, and returns its error code.
#[tokio::main(flavor = "current_thread")]
async fn produce_once(address: &str, value: &str) -> i16 {
    let mut client = RawClient::connect(address).await.unwrap();
    let batch = spec(&format!("k={value}")).build();
    let response = ops::produce(&mut client, "t", 0, batch).await;
    response.unwrap().error_code
}

#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn postgres_is_checked_at_startup_and_by_store_check() {
    let it = Setup::new(Product::Postgres);
    it.serves_and_guards_its_data();
    let (url, name) = (&it.url, &it.name);
    let sql = |sql: &str| drop(it.server.sql(sql).unwrap());
    let rejects = |url: &str, part| it.rejects(1, ("data", url), &[], part);
    it.rejects(
        1,
        ("data", url),
        &[("PGPASSWORD", "hunter2")],
        "password authentication failed",
    );
    rejects(
        &url.replace('@', ":hunter2@"),
        "password authentication failed",
    );
    rejects(&url.replace("/postgres?", "/missing?"), "does not exist");
    sql(&format!("CREATE USER guest PASSWORD '{PASSWORD}'"));
    it.rejects(
        1,
        ("other", &it.server.url("new").replace(USER, "guest")),
        &[],
        "permission denied",
    );

    rejects(&url.replace(USER, "guest"), "permission denied for schema");
    it.rejects(
        1,
        ("data", url),
        &[("PGSSLMODE", "verify-full")],
        "certificate",
    );

    let roots = format!(
        "&sslrootcert={}",
        it.server.path("data/server.crt").display()
    );
    rejects(&format!("{url}&sslmode=verify-full"), "certificate");
    rejects(
        &format!("{url}&sslmode=verify-full{roots}"),
        "not valid for name",
    );
    let file = format!("&password_file={}", it.server.path("password").display());
    let verified =
        format!("{url}&sslmode=verify-full{roots}{file}").replace("127.0.0.1", "localhost");
    let mut broker = it.start(&verified, Vec::new());
    assert_eq!(
        broker.command("consume t -e", "").unwrap(),
        "a-needle\nb\nc\n"
    );
    broker.stop().unwrap();

    let check = format!("store check --deep --store {url}");
    sql(&format!(
        "UPDATE {name}.batches SET bytes = set_byte(bytes, 70, 1) WHERE last_offset = 1"
    ));
    it.expect(1, &check, &[], "the batch that ends at offset 1 is corrupt");
    sql(&format!("DELETE FROM {name}.batches WHERE last_offset = 1"));
    it.expect(1, &check, &[], "batches are missing");
    sql(&format!("UPDATE {name}.format SET version = 4"));
    rejects(url, "has format 4");
    sql("ALTER SYSTEM SET fsync = off");
    it.server.kill().unwrap();
    it.server.restart().unwrap();
    rejects(url, "fsync=off");
}

#[tokio::test]
#[ignore = "stage servers: needs PostgreSQL"]
async fn sql_reads_what_a_read_committed_consumer_does() {
    let it = Setup::new(Product::Postgres);
    let broker = it.start(&it.url, credentials());
    let log = Log::default()
        .records("a=1 b=2")
        .txn(1, "c=aborted")
        .txn(2, "d=3")
        .marker(1, false);
    let log = log
        .marker(2, true)
        .txn(1, "e=4")
        .marker(1, true)
        .txn(2, "f=open")
        .records("g=later");
    log.create(&broker.address(), "t", "").await;
    let read = |call: &str| {
        let columns = r#""offset" || ':' || convert_from(key || '=' || value, 'UTF8')"#;
        it.server
            .sql(&format!("SELECT {columns} FROM {}.{call}", it.name))
    };
    let consumed = broker.command(r"consume t -e -f %o:%k=%s\n", "").unwrap();
    assert_eq!(consumed, "0:a=1\n1:b=2\n3:d=3\n6:e=4\n");
    for call in ["records('t', 0, 1)", "topic_records('t', 1)"] {
        assert_eq!(read(call).unwrap(), "1:b=2\n3:d=3\n6:e=4");
    }
    let count = format!(
        "SELECT count(*) FROM {}.committed_batches WHERE topic = 't'",
        it.name
    );
    assert_eq!(it.server.sql(&count).unwrap(), "3");

    broker.command("topic create empty -p 1", "").unwrap();
    broker
        .command("topic create z -p 1 -c compression.type=lz4", "")
        .unwrap();
    broker.command("produce z", "x\n").unwrap();
    for call in ["records('TOPIC', 0)", "topic_records('TOPIC')"] {
        let records = |topic| read(&call.replace("TOPIC", topic));
        assert_eq!(records("t").unwrap(), consumed.trim_end());
        assert_eq!(records("empty").unwrap(), "");
        for (topic, part) in [
            ("z", "the batch at offset 0 is compressed"),
            ("z", "fencepost table apply"),
            ("missing", r#"topic \"missing\" does not exist"#),
        ] {
            let error = format!("{:#}", records(topic).unwrap_err());
            assert!(error.contains(part), "{error}");
        }
    }
}

#[tokio::test]
#[ignore = "stage servers: needs PostgreSQL"]
async fn sql_reads_headers_of_any_bytes() {
    let it = Setup::new(Product::Postgres);
    let broker = it.start(&it.url, credentials());
    // The count, then each key and value after its length, as zigzag varints.
    let headers = b"\x08\x02a\x04\xc3\xa9\x02a\x01\x02\0\x02\xff\0\0";
    let mut batch = spec("tombstone").build().to_vec();
    batch.pop();
    batch.extend(headers);
    batch[61] = u8::try_from((batch.len() - 62) * 2).unwrap();
    seal(&mut batch);
    let log = Log::default().batch(&batch).records("a=1");
    log.create(&broker.address(), "t", "").await;
    let sql = format!(
        "SELECT json_agg(headers) FROM {}.topic_records('t')",
        it.name
    );
    let read: serde_json::Value = it.server.sql(&sql).unwrap().parse().unwrap();
    let first = serde_json::json!([
        {"key": "a", "value": "é"},
        {"key": "a", "value": null},
        {"keyBase64": "AA==", "valueBase64": "/w=="},
        {"key": "", "value": ""},
    ]);
    assert_eq!(read, serde_json::json!([first, []]));
}

#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn sql_decodes_only_the_batches_that_a_reader_uses() {
    let it = Setup::new(Product::Postgres);
    let (broker, name) = (it.start(&it.url, credentials()), &it.name);
    broker.command("topic create t -p 2", "").unwrap();
    for partition in [1, 0, 1, 0] {
        broker
            .command(&format!("produce t -p {partition}"), "x\n")
            .unwrap();
    }
    for (clause, rows, batches) in [
        ("", "0|0\n0|1\n1|0\n1|1", 4),
        ("LIMIT 1", "0|0", 1),
        ("WHERE partition = 1", "1|0\n1|1", 2),
    ] {
        let read = it.server.sql(&format!(
            "BEGIN; CREATE ROLE reader; GRANT USAGE ON SCHEMA {name} TO reader;
            GRANT SELECT ON {name}.committed_batches TO reader;
            SET track_functions = pl; SET search_path = ''; SET ROLE reader;
            CREATE TEMPORARY TABLE logs ();
            SELECT partition, r.offset FROM {name}.topic_records('t') r {clause};
            SELECT calls FROM pg_stat_xact_user_functions WHERE funcname = 'batch_records';
            ROLLBACK"
        ));
        assert_eq!(read.unwrap(), format!("{rows}\n{batches}"), "{clause}");
    }
}

#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn a_broker_that_may_not_create_sql_functions_starts() {
    let it = Setup::new(Product::Postgres);
    with_topic(&it, &it.url).stop().unwrap();
    let name = &it.name;
    let prepare = format!(
        "DROP FUNCTION {name}.topic_records; CREATE USER guest PASSWORD '{PASSWORD}';
        GRANT USAGE ON SCHEMA {name} TO guest; GRANT ALL ON ALL TABLES IN SCHEMA {name} TO guest"
    );
    it.server.sql(&prepare).unwrap();
    let mut broker = it.start(&it.url.replace(USER, "guest"), credentials());
    broker.command("produce t", "b\n").unwrap();
    broker.stop().unwrap();
    let log = broker.log().unwrap();
    assert!(log.contains("failed to create the SQL function"), "{log}");
    let _owner = it.start(&it.url, credentials());
    let count = format!("SELECT count(*) FROM {name}.topic_records('t')");
    assert_eq!(it.server.sql(&count).unwrap(), "2");
}
