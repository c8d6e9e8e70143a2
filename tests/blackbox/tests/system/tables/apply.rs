//! A topic as a table.

use blackbox::fixture;
use blackbox::migration::{Log, expect};
use blackbox::raw::{RawClient, group};
use blackbox::wallclock::eventually;
use rustix::process::Signal;

use super::{APPEND, Shop, UPSERT, start};

#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn records_of_every_codec_are_appended_once() {
    let (it, broker) = start();
    broker.command("topic create orders -p 2", "").unwrap();
    for codec in ["none", "gzip", "snappy", "lz4", "zstd"] {
        let record = format!("{codec}={}", "v".repeat(500));
        it.send(&format!("orders -p 0 -z {codec}"), &record);
    }
    it.once(APPEND);
    it.send("orders -p 1 -H z=1 -H a -H z=2", "gone=");
    it.once(APPEND);
    let rows = it.sql(
        r#"SELECT partition, "offset", encode(key, 'escape'), value = repeat('v', 500)::bytea
           FROM log WHERE timestamp BETWEEN pg_postmaster_start_time() AND now() ORDER BY 1, 2"#,
    );
    assert_eq!(
        rows,
        "0|0|none|t\n0|1|gzip|t\n0|2|snappy|t\n0|3|lz4|t\n0|4|zstd|t\n1|0|gone|"
    );
    assert_eq!(
        it.sql("SELECT headers FROM log WHERE partition = 1"),
        r#"[{"key": "z", "value": "1"}, {"key": "a", "value": null}, {"key": "z", "value": "2"}]"#
    );
}

#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn apply_format_1_resumes() {
    let archive = "apply-1/database-and-broker.tar.gz";
    if fixture::is_updating() {
        let (it, mut broker) = start();
        broker.command("topic create orders -p 2", "").unwrap();
        it.send("orders -p 0", r#"1={"v":"a"} 2={"v":"b"}"#);
        it.once(APPEND);
        it.send("orders -p 1", r#"3={"v":"c"}"#);
        it.once(UPSERT);
        it.send("orders -p 0", r#"2= 4={"v":"d"}"#);
        broker.stop().unwrap();
        std::fs::write(it.server.path("database.sql"), it.dump()).unwrap();
        fixture::pack(archive, &it.server.path(""), &["database.sql", "broker"]).unwrap();
    }
    let mut it = Shop::new();
    fixture::unpack(archive, &it.server.path("")).unwrap();
    it.restore(&std::fs::read_to_string(it.server.path("database.sql")).unwrap());
    let _broker = it.use_new_broker("broker");
    // A record that is applied again would undo these changes.
    it.sql("UPDATE replica SET v = upper(v); DELETE FROM log");
    it.once(UPSERT);
    it.once(APPEND);
    assert_eq!(it.sql("TABLE replica ORDER BY id"), "1|A\n3|C\n4|d");
    let appended = it.sql(r#"SELECT partition, "offset" FROM log ORDER BY 1, 2"#);
    assert_eq!(appended, "0|2\n0|3\n1|0");
}

/// Restores a format's fixture, in which `record` was applied with `flags`, and sends `next`.
fn continue_fixture(format: u8, record: &str, flags: &str, next: &str, check: impl Fn(&Shop)) {
    let archive = &format!("apply-{format}/database-and-broker.tar.gz");
    if fixture::is_updating() {
        let (it, mut broker) = start();
        broker
            .command("topic create orders --config retention.ms=-1", "")
            .unwrap();
        it.send("orders", record);
        it.once(&format!("{UPSERT} {flags}"));
        broker.stop().unwrap();
        std::fs::write(it.server.path("database.sql"), it.dump()).unwrap();
        fixture::pack(archive, &it.server.path(""), &["database.sql", "broker"]).unwrap();
    }
    let mut it = Shop::new();
    fixture::unpack(archive, &it.server.path("")).unwrap();
    it.restore(&std::fs::read_to_string(it.server.path("database.sql")).unwrap());
    let _broker = it.use_new_broker("broker");
    it.send("orders", next);
    check(&it);
}

#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn apply_format_3_remembers_a_key_that_was_no_primary_key() {
    continue_fixture(3, r#"5={"id":2}"#, "", "2=", |it| {
        it.rejects(UPSERT, &["key of offset 0", "--trust-tombstones"]);
        assert_eq!(it.sql("SELECT id FROM replica"), "2");
    });
}

#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn apply_format_4_remembers_the_forms() {
    let flags = "--debezium --source-form id=text";
    continue_fixture(4, r#"1={"id":1}"#, flags, r#"2={"id":2}"#, |it| {
        it.rejects(UPSERT, &[flags, "--forget-forms"]);
        it.once(&format!("{UPSERT} {flags}"));
        assert_eq!(it.sql("SELECT count(*) FROM replica"), "2");
    });
}

/// Sends `filler` until compaction has removed every record with the key.
fn compact(it: &Shop, filler: &str, key: &str) {
    let run = |line: &str| expect(0, &format!("{line} -b {}", it.bootstrap));
    run(
        "topic alter orders --set cleanup.policy=compact --set segment.ms=1 \
         --set min.cleanable.dirty.ratio=0 --set delete.retention.ms=1",
    );
    eventually("the compaction", || {
        it.send("orders", filler);
        !run("consume orders -o beginning -e -f <%k>").contains(&format!("<{key}>"))
    });
}

#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn apply_format_5_stops_where_compaction_may_have_removed_a_tombstone() {
    continue_fixture(5, r#"1={"id":1}"#, "", r#"1= 2={"id":2}"#, |it| {
        compact(it, r#"2={"id":2}"#, "1");
        it.rejects(UPSERT, &["orders-0", "may keep deleted rows", "--reset"]);
        assert_eq!(it.sql("SELECT id FROM replica"), "1");
        let alter = "topic alter orders --set cleanup.policy=delete";
        expect(0, &format!("{alter} -b {}", it.bootstrap));
        it.rejects(UPSERT, &["may keep deleted rows"]);

        it.spawn(&format!("{UPSERT} --once --reset"))
            .exits(0, &["warning", "table check"]);
        it.spawn("check --table replica")
            .exits(1, &["1}  only-in-table"]);
        it.send("orders", r#"3={"id":3}"#);
        it.once(UPSERT);
    });
}

/// As `compact`, but the topic then has the default `delete.retention.ms` again.
fn compact_unseen(it: &Shop, filler: &str, key: &str) {
    compact(it, filler, key);
    let alter = "topic alter orders --set delete.retention.ms=86400000";
    expect(0, &format!("{alter} -b {}", it.bootstrap));
}

#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn apply_format_6_compares_the_keys_after_a_gap_from_an_outage() {
    continue_fixture(6, r#"1={"id":1} 4={"id":4}"#, "", "1=", |it| {
        it.sql(
            "UPDATE fencepost_apply.positions SET complete_ms = 1000 * extract(epoch FROM now())",
        );
        compact_unseen(it, r#"2={"id":2}"#, "1");
        for _ in 0..2 {
            it.rejects(UPSERT, &["the keys of 1 row", "--reset"]);
        }
        it.sql("DELETE FROM replica WHERE id = 1");
        it.spawn(&format!("{UPSERT} --once"))
            .exits(0, &["comparing"]);
        it.spawn("check --table replica")
            .exits(0, &["equal rows: 2"]);
    });
}

#[test]
#[ignore = "stage tables: needs PostgreSQL"]
fn a_running_apply_compares_the_keys_after_a_gap() {
    let (it, broker) = start();
    broker.command("topic create orders -p 1", "").unwrap();
    it.send("orders", "1={}");
    let running = it.spawn(UPSERT);
    eventually("the row", || it.sql("SELECT id FROM replica") == "1");
    running.process.signal(Signal::STOP).unwrap();
    // The first record ends the Fetch that is waiting.
    for record in ["2={}", "1="] {
        it.send("orders", record);
    }
    compact_unseen(&it, "2={}", "1");
    running.process.signal(Signal::CONT).unwrap();
    running.exits(1, &["the keys of 1 row"]);
}

#[test]
#[ignore = "stage tables: needs PostgreSQL"]
fn rows_without_a_record_only_warn_after_a_reset_or_retention() {
    let (it, broker) = start();
    broker.command("topic create orders -p 1", "").unwrap();
    it.send("orders", "1={} 2={} 3={}");
    it.once(UPSERT);
    it.send("orders", "2=");
    compact_unseen(&it, "4={}", "2");
    it.rejects(UPSERT, &["may keep deleted rows"]);
    it.spawn(&format!("{UPSERT} --once --reset"))
        .exits(0, &["warning", "table check"]);
    it.once(UPSERT);

    it.send("orders", "3=");
    compact_unseen(&it, "4={}", "3");
    let policy = "topic alter orders --set cleanup.policy=delete";
    for command in [policy, "topic delete-records orders -p 0 --before 1"] {
        broker.command(command, "").unwrap();
    }
    it.spawn(&format!("{UPSERT} --once"))
        .exits(0, &["warning", "the keys of 3 rows"]);
}

#[test]
#[ignore = "stage tables: needs PostgreSQL"]
fn a_conflict_with_a_deleted_row_is_no_dead_letter() {
    let (it, broker) = start();
    broker.command("topic create orders -p 1", "").unwrap();
    it.sql("ALTER TABLE replica ADD place int UNIQUE");
    it.send("orders", r#"1={"place":1}"#);
    it.once(UPSERT);
    // The gap must lie beyond the fetch that has the conflict.
    let large = (3..20).map(|id| format!(r#"{id}={{"v":"{}"}}"#, "v".repeat(500_000)));
    let large = large.collect::<Vec<_>>().join(" ");
    it.send("orders", &format!(r#"2={{"place":1}} {large} 1="#));
    compact(&it, "20={}", "1");
    it.rejects(
        &format!("{UPSERT} --dead-letter dead"),
        &["may keep deleted rows"],
    );
    assert_eq!(it.sql("SELECT count(*) FROM dead"), "0");
}

#[test]
#[ignore = "stage tables: needs PostgreSQL"]
fn a_gap_stops_a_table_that_another_sink_filled_but_not_an_empty_one() {
    let (it, broker) = start();
    broker.command("topic create orders -p 1", "").unwrap();
    it.send("orders", r#"1={"id":1}"#);
    let reset = "group reset-offsets sink --topic orders --to-latest --execute";
    broker.command(reset, "").unwrap();
    it.send("orders", "1=");
    compact_unseen(&it, r#"2={"id":2}"#, "1");
    it.sql("INSERT INTO replica (id) VALUES (1)");
    for flags in ["--from-group sink", ""] {
        it.rejects(&format!("{UPSERT} {flags}"), &["may keep deleted rows"]);
    }

    it.sql("DELETE FROM replica");
    compact(&it, r#"2={"id":2}"#, "1");
    it.once(UPSERT);
    assert_eq!(it.sql("SELECT id FROM replica"), "2");
}

#[test]
#[ignore = "stage tables: needs PostgreSQL"]
fn an_idle_topic_does_not_count_as_a_backlog() {
    let (it, broker) = start();
    broker.command("topic create orders -p 1", "").unwrap();
    it.send("orders", r#"1={"id":1}"#);
    it.once(UPSERT);
    let complete_ms = || it.sql("SELECT complete_ms FROM fencepost_apply.positions");
    let first = complete_ms();
    it.once(UPSERT);
    let second = complete_ms();
    assert!(second > first, "{second} after {first}");

    let _running = it.spawn(UPSERT);
    eventually("the start", || complete_ms() > second);
    let at_start = complete_ms();
    eventually("a later snapshot", || complete_ms() > at_start);
}

#[tokio::test]
#[ignore = "stage servers: needs PostgreSQL"]
async fn aborted_records_are_skipped_and_leave_no_lag() {
    let (it, _broker) = start();
    let log = Log::default()
        .txn(1, "a=1")
        .txn(2, "b=2")
        .marker(1, false)
        .marker(2, true);
    let log = log
        .txn(1, "c=3")
        .marker(1, true)
        .txn(2, "d=4")
        .marker(2, false);
    log.create(&it.bootstrap, "orders", "").await;
    it.once(&format!("{APPEND} --key-type text --value-type jsonb"));
    let rows = it.sql("SELECT key, value, pg_typeof(value) FROM log ORDER BY 1");
    assert_eq!(rows, "b|2|jsonb\nc|3|jsonb");
    it.once("apply --topic orders --table other --group named");
    let mut client = RawClient::connect(&it.bootstrap).await.unwrap();
    for name in ["fencepost-apply-postgres.public.log", "named"] {
        assert_eq!(
            group::committed(&mut client, name, "orders", 1)
                .await
                .unwrap(),
            [8]
        );
    }
}

#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn upsert_maps_fields_to_columns() {
    let (it, _broker) = start();
    it.sql(
        "ALTER TABLE replica ALTER id ADD GENERATED ALWAYS AS IDENTITY, ADD n int DEFAULT 5,
         ADD twice int GENERATED ALWAYS AS (n * 2) STORED",
    );
    for records in [
        r#"01={"id":1,"v":"a","twice":0} ={"id":1,"n":6} {"id":2}={"v":"b"} 2={"n":null}"#,
        r#"3={"v":"c","n":1} 3= 3={} 4={"v":"d"} {"id":4}= 8= 5={"v":"x"} ={"id":"05","v":"e"}"#,
    ] {
        it.send("orders", records);
    }
    it.once(UPSERT);
    assert_eq!(
        it.sql("TABLE replica ORDER BY id"),
        "1|a|6|12\n2|b||\n3||5|10\n5|e|5|10"
    );
    it.send("orders", r#"1={"colour":"red"}"#);
    it.rejects(UPSERT, &["colour", "offset 12"]);
    it.sql("ALTER TABLE replica ADD colour text");
    it.once(UPSERT);
    it.send("orders", r#"1={"size":1,"n":7}"#);
    it.once(&format!("{UPSERT} --ignore-unknown-fields"));
    assert_eq!(it.sql("SELECT * FROM replica WHERE id = 1"), "1|a|7|14|red");
}

#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn rejected_record_stops_apply_or_is_a_dead_letter() {
    let (it, _broker) = start();
    it.sql("ALTER TABLE replica ADD CONSTRAINT short CHECK (length(v) < 3)");
    it.send(
        "orders",
        r#"1={"v":"a"} 1={"v":"long"} 2={ 3=[] x={} ={} 4={"v":"\u0000"} x= 5={"v":"b"}"#,
    );
    let offsets = r#"SELECT array_agg("offset" ORDER BY "offset") FROM"#;
    let append = format!("{APPEND} --value-type jsonb");
    for (command, parts, table, dead) in [
        (UPSERT, ["offset 1", "short"], "dead", "{1,2,3,4,5,6,7}"),
        (&append, ["offset 2", "json"], "dead_log", "{2,6}"),
    ] {
        it.rejects(command, &parts);
        it.once(&format!("{command} --dead-letter {table}"));
        it.once(command);
        assert_eq!(
            it.sql(&format!("{offsets} {table} WHERE error <> ''")),
            dead
        );
    }
    assert_eq!(it.sql("TABLE replica ORDER BY id"), "1|a\n5|b");
    assert_eq!(it.sql(&format!("{offsets} log")), "{0,1,3,4,5,7,8}");
}

#[test]
#[ignore = "stage tables: needs PostgreSQL"]
fn removed_records_and_a_new_topic_need_a_reset() {
    let (it, broker) = start();
    let reset = || {
        it.rejects(UPSERT, &["--reset"]);
        it.once(&format!("{UPSERT} --reset"));
        it.sql("SELECT array_agg(id ORDER BY id) FROM replica")
    };
    it.send("orders", "1={}");
    it.once(UPSERT);
    it.send("orders", "2={} 3={}");
    broker
        .command("topic delete-records orders -p 0 --before 2", "")
        .unwrap();
    assert_eq!(reset(), "{1,3}");
    broker.command("topic delete orders", "").unwrap();
    it.send("orders", "4={} 5={} 6={} 7={}");
    assert_eq!(reset(), "{1,3,4,5,6,7}");
}

#[test]
#[ignore = "stage tables: needs PostgreSQL"]
fn cascades_and_caseless_keys_lose_no_row() {
    let (it, broker) = start();
    for table in ["orders", "replica"] {
        it.sql(&format!(
            "ALTER TABLE {table} ADD p int REFERENCES {table} ON DELETE CASCADE"
        ));
    }
    for changes in [
        "INSERT INTO orders (id, p) VALUES (1, NULL), (2, 1), (3, 2)",
        "UPDATE orders SET p = NULL WHERE id = 2; DELETE FROM orders WHERE id = 1",
    ] {
        it.sql(changes);
        it.once(&format!("{} --partitions 1", super::PUBLISH));
        it.once(UPSERT);
    }
    it.assert_equal("orders", "replica");
    broker.command("topic create wide -p 2", "").unwrap();
    it.rejects(
        "apply --topic wide --table replica --upsert",
        &["replica_p_fkey"],
    );
    it.sql("CREATE EXTENSION citext; CREATE TABLE names (k citext PRIMARY KEY)");
    it.rejects(
        "apply --topic wide --table names --upsert",
        &["ignores case"],
    );
}

#[test]
#[ignore = "stage tables: needs PostgreSQL"]
fn check_takes_two_spellings_of_a_citext_key_for_one_row() {
    let (it, broker) = start();
    it.sql("CREATE EXTENSION citext; CREATE TABLE names (k citext PRIMARY KEY, v integer)");
    broker.command("topic create names -p 1", "").unwrap();
    it.send("names", r#"Ann={"v":1} aNN={"v":2} Bob={"v":3}"#);
    it.send("names", "BOB=");
    it.once("apply --topic names --table names --upsert");
    it.spawn("check --table names").exits(0, &["equal rows: 1"]);
    it.sql("UPDATE names SET v = 1");
    it.spawn("check --table names").exits(1, &["differ: 1"]);
}

#[test]
#[ignore = "stage tables: needs PostgreSQL"]
fn hstore_and_json_null_round_trip_and_no_date_is_guessed() {
    let (it, _broker) = start();
    it.sql("CREATE EXTENSION hstore");
    for table in ["orders", "replica"] {
        it.sql(&format!(
            "ALTER TABLE {table} ADD h hstore, ADD j jsonb NOT NULL, ADD d date"
        ));
    }
    it.sql(
        "INSERT INTO orders (id, h, j)
         VALUES (1, 'a=>1,b=>NULL', 'null'), (2, '', '1'), (3, NULL, '[]')",
    );
    it.once(super::PUBLISH);
    it.once(UPSERT);
    it.assert_equal("orders", "replica");
    it.send("orders", r#"4={"j":1,"d":"01/02/2024"}"#);
    it.rejects(UPSERT, &["01/02/2024"]);
}

#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn a_value_that_is_not_a_row_is_never_applied_as_nulls() {
    let (it, _broker) = start();
    let debezium = r#"{"before":null,"after":{"id":1,"v":"a"},"source":{},"op":"t"}"#;
    let forms = [
        (debezium, "Debezium"),
        (r#"{"id":1,"data":{"v":"a"}}"#, "an envelope with the row"),
        (r#"{"id":1,"v":null,"__deleted":"true"}"#, "a deletion"),
        (r#"{"schema":{},"payload":{"id":1,"v":"a"}}"#, "Connect"),
        (r#"{"ID":1,"V":"a"}"#, "differs in case"),
        (r#"{"id":1,"V":"a"}"#, "differs in case"),
        (r#"{"data":{"id":1,"v":"a"}}"#, "none of the value's fields"),
    ];
    let lenient = format!("{UPSERT} --ignore-unknown-fields");
    // These columns have the names of fields in the envelopes.
    it.sql("ALTER TABLE replica ADD source text, ADD payload jsonb");
    for (value, form) in forms {
        it.send("orders", &format!("1={value}"));
        it.rejects(&lenient, &[form]);
        it.rejects(UPSERT, &[form]);
        it.once(&format!("{lenient} --dead-letter dead"));
    }
    assert_eq!(it.sql("SELECT count(*) FROM dead"), "7");
    let rows = r#"2={} 3={"v":"c","V":0} ={"id":4,"v":"d","schema":0,"payload":0}"#;
    it.send("orders", rows);
    it.rejects(UPSERT, &["--ignore-unknown-fields"]);
    it.once(&lenient);
    assert_eq!(
        it.sql("SELECT id, v FROM replica ORDER BY id"),
        "2|\n3|c\n4|d"
    );
}

#[test]
#[ignore = "stage tables: needs PostgreSQL"]
fn unique_values_may_shift_and_swap() {
    let (it, _broker) = start();
    it.sql(
        "ALTER TABLE orders ADD place int UNIQUE INITIALLY DEFERRED;
        CREATE TABLE twin (LIKE orders INCLUDING ALL); ALTER TABLE replica ADD place int UNIQUE",
    );
    for change in [
        "INSERT INTO orders SELECT n, 'v', n FROM generate_series(1, 25000) n",
        "UPDATE orders SET place = place + 1",
    ] {
        it.sql(change);
        it.once(super::PUBLISH);
        for table in ["twin", "replica"] {
            it.once(&UPSERT.replace("replica", table));
            it.assert_equal("orders", table);
        }
    }
    it.send("orders", r#"1={"place":3} 2={"place":2}"#);
    it.once(UPSERT);
    it.send("orders", r#"1={"place":9}"#);
    it.rejects(UPSERT, &["duplicate key"]);
    assert_eq!(
        it.sql("SELECT * FROM replica WHERE id < 3 ORDER BY id"),
        "1|v|3\n2|v|2"
    );
}

#[test]
#[ignore = "stage tables: needs PostgreSQL"]
fn unusual_columns_are_applied_or_named() {
    let (it, broker) = start();
    it.sql(
        "DROP TABLE orders, replica; CREATE EXTENSION hstore;
        CREATE TABLE orders (n numeric, h hstore[], j json,
            id numeric GENERATED ALWAYS AS (n * 2) STORED PRIMARY KEY);
        CREATE TABLE replica (LIKE orders INCLUDING ALL);
        INSERT INTO orders VALUES (1, '{a=>1,NULL}'), (2, '{}'), (3, NULL)",
    );
    broker.command("topic create orders -p 4", "").unwrap();
    it.once(super::PUBLISH);
    it.once(UPSERT);
    it.assert_equal("orders", "replica");
    it.spawn("check --table replica")
        .exits(0, &["equal rows: 3"]);
    for (record, part) in [
        (r#"8={"n":4,"h":"{a}"}"#, "column \"h\""),
        (r#"2.0={"n":1.0}"#, "spelled"),
    ] {
        it.send("orders", record);
        it.rejects(UPSERT, &[part]);
        it.once(&format!("{UPSERT} --dead-letter dead"));
    }
}
