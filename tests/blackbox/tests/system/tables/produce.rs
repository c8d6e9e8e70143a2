//! The SQL function `produce`.

use std::collections::BTreeMap;

use serde_json::json;

use super::start;

#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn committed_records_arrive_with_their_types_and_headers() {
    let (it, _broker) = start();
    it.once("publish");
    it.sql(
        r#"BEGIN; SELECT produce('a', 'rolled', 'back'); ROLLBACK;
        BEGIN;
        SELECT produce('a', 'k', 'é\x41'), produce('a', NULL, NULL), produce('a', '', '');
        SAVEPOINT s; SELECT produce('a', 'rolled', 'back'); ROLLBACK TO s;
        SELECT produce('a', '[1,2]'::json, '[1,2]'::jsonb);
        SELECT produce('a', '\x4100'::bytea, 'v'::text), produce('a', 'k', '\x0042'::bytea);
        SELECT produce('b', 'k', 'v', '{"v": "1"}'), produce('b', 'k', 'v', '[
          {"key": "z", "value": "1"}, {"key": "a", "value": null},
          {"key": "z", "valueBase64": "AUE="}]');
        COMMIT"#,
    );
    assert_eq!(it.sql("SELECT records FROM status"), "8");
    it.once("publish");
    assert_eq!(it.sql("SELECT records FROM status"), "0");
    it.once("publish");
    let expected = [r"k=é\x41", "-=-", "=", "[1,2]=[1, 2]", "A\0=v", "k=\0B"];
    assert_eq!(it.lines("a"), expected);
    let headers: Vec<_> = it.read("b").into_iter().map(|it| it.headers).collect();
    assert_eq!(
        json!(headers),
        json!([["v", "1"], ["z", "1", "a", null, "z", "\u{1}A"]])
    );
}

#[test]
#[ignore = "stage tables: needs PostgreSQL"]
fn keys_are_partitioned_as_by_java() {
    let (it, broker) = start();
    broker.command("topic create sql java -p 7", "").unwrap();
    it.once("publish");
    let keys = "FROM generate_series(1, 200) n, concat(n, repeat('é', n % 5)) k";
    it.sql(&format!("SELECT produce('sql', k, 'v') {keys}"));
    it.once("publish");
    let records = it.sql(&format!("SELECT k || '=v' {keys}"));
    it.send("java -X partitioner=murmur2", &records);
    let partitions = |topic| -> BTreeMap<_, _> {
        it.read(topic)
            .into_iter()
            .map(|it| (it.key, it.partition))
            .collect()
    };
    assert_eq!(partitions("sql"), partitions("java"));
}

#[test]
#[ignore = "stage tables: needs PostgreSQL"]
fn invalid_records_and_other_roles_fail_in_the_caller() {
    let (it, _broker) = start();
    it.once("publish");
    for topic in [
        "''",
        "NULL",
        "'..'",
        "'a b'",
        "'é'",
        r"E'a\n'",
        "repeat('a', 250)",
    ] {
        it.sql_fails(&format!("SELECT produce({topic}, 'k', 'v')"), "topic");
    }
    for (record, part) in [
        ("'k', repeat('é', 500001)", "1000000"),
        ("repeat('k', 1000001), 'v'", "1000000"),
        (
            "'k', 'v', jsonb_build_object('h', repeat('h', 1000001))",
            "1000000",
        ),
        ("'k', 'v', '7'", "header"),
        (r#"'k', 'v', '[{"value": "v"}]'"#, "header"),
        (r#"'k', 'v', '[{"key": "k", "valueBase64": "!"}]'"#, "64"),
    ] {
        it.sql_fails(&format!("SELECT produce('a', {record})"), part);
    }
    let (app, produce) = (
        it.as_app(),
        "SELECT fencepost_tables.produce('a', 'k', 'v')",
    );
    app.sql_fails(produce, "permission denied");
    it.once("publish --grant app");
    app.sql(produce);
    app.sql_fails(
        "UPDATE settings SET max_record_bytes = 2000",
        "permission denied",
    );
    it.sql("UPDATE settings SET max_record_bytes = 2000");
    app.sql_fails("SELECT produce('a', 'k', repeat('v', 2001))", "2000");
    it.once("publish");
    assert_eq!(it.lines("a"), ["k=v"]);
}

#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn undeliverable_record_stops_the_relay_or_is_a_dead_letter() {
    let (it, broker) = start();
    broker
        .command("topic create small -c max.message.bytes=1000", "")
        .unwrap();
    it.once("publish");
    it.sql(
        "SELECT produce('small', 'a', '1');
         SELECT produce('small', 'b', string_agg(md5(n::text), '')) FROM generate_series(1, 200) n;
         SELECT produce('small', 'c', '3')",
    );
    it.rejects("publish", &["small", "--dead-letter"]);
    assert_eq!(it.lines("small"), [""; 0]);
    it.once("publish --dead-letter dead");
    assert_eq!(it.lines("small"), ["a=1", "c=3"]);
    let dead = it.sql("SELECT topic, key, length(value), error <> '' FROM dead");
    assert_eq!(dead, r"small|\x62|6400|t");
}

/// An EndTxn request that seemed lost could otherwise commit a part of the next batch.
#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn failed_commit_starts_a_new_producer_session() {
    let (it, broker) = start();
    it.once("publish");
    let faults = ["disconnect", "lose-response", "fence", "timeout"];
    for fault in faults {
        let admin = broker.admin_address();
        let add = format!("fault add {fault} --api EndTxn --nth 1 --admin {admin}");
        blackbox::migration::expect(0, &add);
        it.sql(&format!("SELECT produce('t', 'k', '{fault}')"));
        it.spawn("publish --once").exits(0, &["retrying"]);
    }
    assert_eq!(it.lines("t"), faults.map(|it| format!("k={it}")));
}
