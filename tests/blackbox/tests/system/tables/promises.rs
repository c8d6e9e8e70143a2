//! Searches for a counterexample to the promises of docs/tables.md. Writers change three tables
//! during random maintenance. No write may fail, and each topic equals its table or has a problem.

use std::collections::BTreeMap;

use blackbox::env_number;
use blackbox::gatewayproc::Gateway;
use fastrand::Rng;
use serde_json::{Map, Value};

use super::{Running, Shop, start};

const TABLES: [&str; 3] = ["plain", "parted", "users"];
const SCHEMA: &str = r#"
    CREATE TYPE mood AS ENUM ('ok'); CREATE TYPE pair AS (a int, b text); CREATE EXTENSION hstore;
    CREATE TABLE plain (id int PRIMARY KEY, v text, n int DEFAULT 1, m mood DEFAULT 'ok',
        p pair DEFAULT (1, 'é'), h hstore DEFAULT 'a=>1', j json DEFAULT '{"a": "\u0000"}',
        b bytea DEFAULT '\xe9', x numeric DEFAULT 1.50, f real[] DEFAULT '{NaN,0.1}',
        g int GENERATED ALWAYS AS (id * 2) STORED, by int, loop int, t int, rereads int);
    CREATE TABLE parted (id int PRIMARY KEY, v text, n int DEFAULT 1) PARTITION BY RANGE (id);
    CREATE TABLE low PARTITION OF parted FOR VALUES FROM (0) TO (500);
    CREATE TABLE high PARTITION OF parted FOR VALUES FROM (500) TO (1000);
    CREATE TABLE users (id int, day date DEFAULT '2024-02-03', v text, n int DEFAULT 1,
        password text DEFAULT 'secret', PRIMARY KEY (day, id));
    CREATE SEQUENCE writes;
    GRANT ALL ON plain, parted, low, high, users, writes TO app"#;

/// Each client has its own keys, so that nothing would fail on an unpublished table.
const WRITER: &str = r"
    \set k random(0, 9) * 100 + :client_id * 10
    \set kind random(0, 5)
    BEGIN; SET LOCAL bytea_output = escape;
    \if :kind < 3
        INSERT INTO $t (id, v) SELECT :k + n, random() FROM generate_series(0, :kind) n
        ON CONFLICT DO NOTHING;
    \elif :kind = 3
        UPDATE $t SET v = random() WHERE id IN (:k, :k + 1);
    \else
        DELETE FROM $t WHERE id = :k;
        UPDATE $t SET id = :k WHERE id = (:k + 501) % 1000;
    \endif
    SELECT nextval('writes');
    \if random(0, 5) = 0
        ROLLBACK;
    \else
        COMMIT;
    \endif
";

/// These must leave no problem. `$t` is a table, and `$n` a new number above 1000.
const HARMLESS: [&str; 11] = [
    "VACUUM FULL $t",
    "REINDEX TABLE $t",
    "TRUNCATE $t",
    "TRUNCATE high",
    "ALTER TABLE $t RENAME TO t$n; INSERT INTO t$n (id) VALUES (99) ON CONFLICT DO NOTHING;
    DELETE FROM t$n WHERE id % 3 = 0; ALTER TABLE t$n RENAME TO $t",
    "CREATE TABLE p$n PARTITION OF parted FOR VALUES FROM ($n) TO ($n + 1);
    INSERT INTO p$n VALUES ($n)",
    "RESET ROLE; ALTER TABLE $t OWNER TO app; UPDATE $t SET v = '$n';
    ALTER TABLE $t OWNER TO shop; GRANT ALL ON $t TO app",
    "RESET ROLE; LOCK $t; REVOKE ALL ON $t FROM shop; DELETE FROM $t WHERE id % 3 = 0;
    GRANT ALL ON $t TO shop",
    "RESET ROLE; SET session_replication_role = replica; DELETE FROM $t WHERE id = 98;
    INSERT INTO $t (id, v) VALUES (98, '$n')",
    "ALTER TABLE plain ADD c$n int; UPDATE plain SET c$n = 1 WHERE id < 300",
    "ALTER TABLE users RENAME password TO hidden; UPDATE users SET v = '$n';
    ALTER TABLE users RENAME hidden TO password",
];

const HARMFUL: [&str; 14] = [
    "ALTER TABLE $t DISABLE TRIGGER USER; DELETE FROM $t WHERE id % 2 = 0;
    ALTER TABLE $t ENABLE TRIGGER USER",
    "ALTER TABLE high DISABLE TRIGGER USER; UPDATE high SET v = '$n'",
    "ALTER TABLE low DISABLE TRIGGER fencepost_publish; UPDATE low SET v = '$n';
    ALTER TABLE low ENABLE ALWAYS TRIGGER fencepost_publish",
    "LOCK $u; CREATE TABLE t$n (LIKE $u INCLUDING ALL); GRANT ALL ON t$n TO app;
    INSERT INTO t$n (id, v) SELECT id, '$n' FROM $u WHERE id % 2 = 0;
    ALTER TABLE $u RENAME TO old$n; ALTER TABLE t$n RENAME TO $u",
    "ALTER TABLE parted DETACH PARTITION high; DELETE FROM high WHERE id % 2 = 0;
    ALTER TABLE parted ATTACH PARTITION high FOR VALUES FROM (500) TO (1000)",
    "CREATE TABLE p$n (LIKE parted); INSERT INTO p$n VALUES ($n);
    ALTER TABLE parted ATTACH PARTITION p$n FOR VALUES FROM ($n) TO ($n + 1)",
    "CREATE TABLE p$n PARTITION OF parted FOR VALUES FROM ($n) TO ($n + 1);
    INSERT INTO parted VALUES ($n); DROP TABLE p$n",
    "CREATE TABLE p$n PARTITION OF parted FOR VALUES FROM ($n) TO ($n + 1);
    INSERT INTO parted VALUES ($n); TRUNCATE p$n",
    "ALTER TABLE $t ALTER n TYPE int USING n + 1",
    "ALTER TABLE $t ALTER n TYPE numeric(9, 1)",
    "ALTER TABLE parted ADD c$n int DEFAULT 7",
    "ALTER TABLE $t ADD c text; UPDATE $t SET c = replace('$t', 'users', 'secret');
    ALTER TABLE $t DROP c",
    "ALTER TABLE $t RENAME id TO k; UPDATE $t SET v = '$n'; ALTER TABLE $t RENAME k TO id",
    "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; TRUNCATE $t",
];

struct Search {
    it: Shop,
    broker: Gateway,
    relay: Running,
    random: Rng,
    number: u32,
}

/// Sorted, and without NULLs, which a record from before a new column lacks.
fn normalized<'a>(rows: impl Iterator<Item = &'a str>) -> Vec<String> {
    let mut rows: Vec<_> = rows
        .map(|row| {
            let mut row: Map<String, Value> = serde_json::from_str(row).unwrap();
            row.retain(|name, it| !it.is_null() && name != "password");
            Value::from(row).to_string()
        })
        .collect();
    rows.sort();
    rows
}

impl Search {
    fn await_writes(&self, writers: &Running) {
        let count = || {
            self.it
                .sql("SELECT last_value FROM writes")
                .parse::<u64>()
                .unwrap()
        };
        let before = count();
        blackbox::wallclock::eventually("the writers go on", || {
            assert!(!writers.log().contains("ERROR"), "a write failed");
            count() > before + 10
        });
    }

    fn while_writing(&mut self, work: impl FnOnce(&mut Self)) {
        let mut pgbench = self.it.as_app().client("pgbench");
        pgbench.args([
            "-n",
            "-c3",
            "-R60",
            "-T600",
            &format!("--random-seed={}", self.random.u32(..)),
        ]);
        for table in TABLES {
            let script = self.it.server.path(table);
            std::fs::write(&script, WRITER.replace("$t", table)).unwrap();
            pgbench.arg("-f").arg(script);
        }
        let writers = Running::start(&mut pgbench);
        self.await_writes(&writers);
        work(self);
        self.await_writes(&writers);
        drop(writers);
        self.it.await_sql(
            "SELECT records = 0 AND NOT EXISTS (SELECT FROM pg_stat_activity WHERE usename = 'app')
            FROM status",
        );
    }

    fn change(&mut self, choices: &[&str]) {
        self.number += 1;
        let (table, unpartitioned) = (
            self.random.choice(TABLES).unwrap(),
            self.random.choice(["plain", "users"]).unwrap(),
        );
        let sql = self
            .random
            .choice(choices)
            .unwrap()
            .replace("$t", table)
            .replace("$u", unpartitioned)
            .replace("$n", &self.number.to_string());
        println!("{sql}");
        // The lock keeps a statement on a partition from a deadlock with the writers.
        let locked = if sql.starts_with("VACUUM") || sql.starts_with("REINDEX") {
            sql
        } else {
            format!("LOCK parted; {sql}")
        };
        blackbox::process::output(self.it.server.client("psql").args([
            "-Xq",
            "-c",
            "SET ROLE shop",
            "-c",
            &locked,
        ]))
        .unwrap();
    }

    fn disturb(&mut self) {
        let (it, table, kind) = (
            &self.it,
            self.random.choice(TABLES).unwrap(),
            self.random.u8(..6),
        );
        println!("disturbance {kind} of {table}");
        match kind {
            0 => self.relay = it.spawn("publish").logs("fencepost"),
            1 => {
                self.broker.process().kill().unwrap();
                self.broker.restart().unwrap();
            }
            2 => drop(
                self.broker
                    .command(&format!("topic delete {table}"), "")
                    .unwrap(),
            ),
            3 => it.set_quota(self.random.u32(30_000..300_000)),
            4 => {
                let writes =
                    "INSERT INTO low VALUES (97); DELETE FROM low WHERE id = 97;".repeat(10);
                it.in_transaction(
                    "REINDEX TABLE high",
                    || drop(it.sql(&format!("SET lock_timeout = '5s'; {writes}"))),
                    "COMMIT",
                );
            }
            _ => it.in_transaction(
                &format!("LOCK {table}"),
                || {
                    self.relay = it.spawn("publish").logs("fencepost");
                    it.sql("SELECT produce('other', 'k', 'v')");
                    it.await_sql("SELECT count(*) = 0 FROM outbox WHERE topic = 'other'");
                },
                "COMMIT",
            ),
        }
    }

    /// Returns the tables that have a problem.
    fn judge(&self) -> Vec<&'static str> {
        let (it, mut reported) = (&self.it, Vec::new());
        it.once("publish");
        for table in TABLES {
            let records = it.read(table);
            assert!(records.iter().all(|it| !it.line().contains("secret")));
            let latest: BTreeMap<_, _> = records
                .iter()
                .map(|it| (&it.key, it.payload.as_deref()))
                .collect();
            let (topic, rows) = (
                normalized(latest.into_values().flatten()),
                normalized(
                    it.sql(&format!("SELECT to_json(t.*) FROM {table} t"))
                        .lines(),
                ),
            );
            let problems = it.problems(table);
            if problems.is_empty() {
                assert_eq!(topic, rows, "{table} differs silently");
                continue;
            }
            println!("{table} {problems}");
            reported.push(table);
            if topic != rows {
                it.spawn(&format!("check --table {table}")).exits(1, &[]);
            }
        }
        reported
    }
}

fn search(seed: u64) {
    println!("seed {seed}");
    let (it, broker) = start();
    it.sql(SCHEMA);
    for (table, flags) in
        TABLES
            .into_iter()
            .zip(["", "--partitions 3", "--exclude-columns password"])
    {
        it.sql(&format!(
            "INSERT INTO {table} (id) SELECT generate_series(50, 950, 25)"
        ));
        it.once(&format!("publish --table {table} --topic {table} {flags}"));
    }
    let mut search = Search {
        relay: it.spawn("publish").logs("relaying"),
        it,
        broker,
        random: Rng::with_seed(seed),
        number: 1000,
    };
    search.while_writing(|search| {
        for _ in 0..3 {
            search.change(&HARMLESS);
            // Without a visit, a changed column and VACUUM FULL look like a rewrite.
            search.it.once("publish");
        }
        search.disturb();
    });
    assert_eq!(search.judge(), [""; 0]);
    search.while_writing(|search| {
        search.change(&HARMFUL);
        search.disturb();
        search.change(&[&HARMFUL[..], &HARMLESS].concat());
    });
    let reported = search.judge();
    search.while_writing(|Search { it, .. }| {
        for table in reported {
            it.once(&format!("publish --resync {table}"));
            it.spawn(&format!("check --table {table}")).exits(0, &[]);
        }
    });
    assert_eq!(search.judge(), [""; 0]);
    // pgbench reports no error for a deadlock.
    assert_eq!(
        search.it.sql("SELECT sum(deadlocks) FROM pg_stat_database"),
        "0"
    );
}

#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn promises_hold_for_two_seeds() {
    (1..=2).for_each(search);
}

#[test]
#[ignore = "stage tables: takes minutes"]
fn promises_hold_for_many_seeds() {
    let first = env_number("FENCEPOST_TABLE_SEED", 3).unwrap();
    let end = first + env_number("FENCEPOST_TABLE_SEEDS", blackbox::scaled(3, 50)).unwrap();
    std::thread::scope(|scope| {
        for lane in 0..3 {
            scope.spawn(move || {
                for seed in (first + lane..end).step_by(3) {
                    assert!(
                        std::panic::catch_unwind(|| search(seed)).is_ok(),
                        "seed {seed} failed"
                    );
                }
            });
        }
    });
}
