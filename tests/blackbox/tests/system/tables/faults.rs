//! Sixteen writers change a table, which is copied through a topic while every process fails.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use blackbox::oracle::{KafkaNode, OracleOptions};
use blackbox::raw::batch::PRODUCER_ID_AT;
use blackbox::raw::{RawClient, fetch, ops};
use blackbox::wallclock::{now, pause};
use rustix::process::Signal;

use super::{PUBLISH, Running, Shop, UPSERT, start};

const TOPICS: [(&str, i32); 2] = [("audit", 1), ("orders", 4)];

/// Writers note each expected record in the ledger while they hold the row's lock.
const SCHEMA: &str = r#"
INSERT INTO orders SELECT generate_series(1, 900), 0;
CREATE SEQUENCE versions;
CREATE TABLE ledger (txn xid8, topic text, key text, value text, n bigserial);
CREATE FUNCTION note(id int, v text) RETURNS void LANGUAGE sql AS $$
  INSERT INTO ledger VALUES (pg_current_xact_id(), 'orders', '{"id":' || id || '}',
                             coalesce('{"id":' || id || ',"v":"' || v || '"}', '-')) $$;
CREATE FUNCTION audit(step text) RETURNS void LANGUAGE plpgsql AS $$ BEGIN
  PERFORM produce('audit', pg_current_xact_id()::text, step);
  INSERT INTO ledger VALUES (pg_current_xact_id(), 'audit', pg_current_xact_id(), step);
END $$;
CREATE FUNCTION change(k int, kind int) RETURNS void LANGUAGE plpgsql AS $$
DECLARE version text := nextval('versions');
BEGIN
  IF kind = 0 THEN
    DELETE FROM orders WHERE id = k;
    IF FOUND THEN PERFORM note(k, NULL); END IF;
  ELSIF kind = 1 THEN
    UPDATE orders SET id = k + 1, v = version WHERE id = k;
    IF FOUND THEN PERFORM note(k, NULL), note(k + 1, version); END IF;
  ELSE
    INSERT INTO orders VALUES (k, version) ON CONFLICT (id) DO UPDATE SET v = version;
    PERFORM note(k, version);
  END IF;
EXCEPTION WHEN unique_violation OR deadlock_detected THEN NULL;
END $$"#;

/// Random delays make transactions commit in another order than they write.
const WRITER: &str = r"
\set a random(1, 299)
\set b random(301, 599)
\set c random(601, 640)
\set kinds random(0, 255)
\set early random(0, 80)
\set late random_exponential(0, 400, 10)
BEGIN;
SELECT audit('first'), change(:a, :kinds % 4), change(:a, :kinds / 4 % 4);
\sleep :early ms
SELECT change(:b, :kinds / 16 % 4), change(:c, :kinds / 64), audit('last');
\sleep :late ms
\if random(0, 4) = 0
ROLLBACK;
\else
COMMIT;
\endif
";

#[derive(Debug, Clone, Copy)]
enum Fault {
    KillRelay,
    KillApply,
    KillBroker,
    KillPostgres,
    PauseBoth,
}

fn start_writers(it: &Shop, seed: u32) -> Running {
    let script = it.server.path("writer.sql");
    std::fs::write(&script, WRITER).unwrap();
    let flags = format!("-n -c16 -T3600 --random-seed={seed} -f");
    Running::start(it.client("pgbench").args(flags.split(' ')).arg(script))
}

/// Waits until a change that is yet to be made has reached the second table.
#[track_caller]
fn await_progress(it: &Shop) {
    let version = it.sql("SELECT nextval('versions')");
    it.await_sql(&format!("SELECT max(v::int) > {version} FROM replica"));
}

/// Injects every fault, and repeats that until `time` has passed.
fn write_under_faults(it: &Shop, time: Duration, mut kill_broker: impl FnMut()) {
    let mut random = fastrand::Rng::with_seed(blackbox::kill_seed().unwrap());
    let mut writers = start_writers(it, random.u32(..));
    let mut commands = [PUBLISH, UPSERT].map(|command| it.spawn(command));
    let mut faults = [Fault::KillRelay, Fault::KillApply].repeat(3);
    faults.extend([Fault::KillBroker, Fault::KillPostgres, Fault::PauseBoth]);
    random.shuffle(&mut faults);
    let end = now() + time;
    await_progress(it);
    for fault in faults
        .iter()
        .chain(faults.iter().cycle().take_while(|_| now() < end))
    {
        pause(Duration::from_millis(random.u64(..500)));
        println!("{fault:?}");
        match fault {
            Fault::KillRelay => commands[0] = it.spawn(PUBLISH),
            Fault::KillApply => commands[1] = it.spawn(UPSERT),
            Fault::KillBroker => kill_broker(),
            Fault::KillPostgres => {
                it.server.kill().unwrap();
                it.server.restart().unwrap();
                writers = start_writers(it, random.u32(..));
            }
            Fault::PauseBoth => {
                let _successors = [PUBLISH, UPSERT].map(|command| it.spawn(command));
                for signal in [Signal::STOP, Signal::CONT] {
                    for command in &commands {
                        command.process.signal(signal).unwrap();
                    }
                    await_progress(it);
                }
            }
        }
        await_progress(it);
    }
    let sessions = "FROM pg_stat_activity WHERE application_name = 'pgbench'";
    assert_eq!(it.sql(&format!("SELECT count(*) {sessions}")), "16");
    drop(writers);
    it.await_sql(&format!("SELECT count(*) = 0 {sessions}"));
    for mut command in commands {
        assert!(command.process.terminate().unwrap().success());
    }
}

/// The producer ID and epoch of each marker, by topic, partition and offset.
type Markers = HashMap<(&'static str, i32), BTreeMap<i64, Vec<u8>>>;

async fn markers(it: &Shop) -> Markers {
    let mut client = RawClient::connect(&it.bootstrap).await.unwrap();
    let mut markers = Markers::new();
    for (topic, partitions) in TOPICS {
        let ends = ops::list_offsets(&mut client, topic, partitions, ops::LATEST).await;
        for (partition, end) in (0..).zip(ends.unwrap()) {
            let (found, mut next) = (markers.entry((topic, partition)).or_default(), 0);
            while next < end {
                let from = [(partition, next)];
                let fetched = fetch::fetch(&mut client, topic, &from, 0, 50 << 20).await;
                let batches = fetch::batches(&fetched.unwrap()[0].records).unwrap();
                next = batches.last().unwrap().last + 1;
                for batch in batches.iter().filter(|batch| batch.control) {
                    found.insert(batch.base, batch.bytes[PRODUCER_ID_AT..][..10].to_vec());
                }
            }
        }
    }
    markers
}

/// Every SQL transaction writes to the one partition of `audit`, so the next marker there
/// identifies its Kafka transaction. The markers of each other partition must match those one to
/// one, and be of the same producer.
fn check_against_ledger(it: &Shop, markers: &Markers) {
    let (mut commits, mut to_audit, mut from_audit) =
        (HashMap::new(), HashMap::new(), HashMap::new());
    for (topic, _) in TOPICS {
        let ledger = it.sql(&format!(
            "SELECT txn, key, value FROM ledger WHERE topic = '{topic}' ORDER BY n DESC"
        ));
        let mut pending = HashMap::<_, Vec<_>>::new();
        for row in ledger.lines() {
            let row: Vec<_> = row.split('|').collect();
            pending
                .entry(row[1])
                .or_default()
                .push((row[0].to_owned(), row[2]));
        }
        for record in it.read(topic).iter().filter(|it| !it.is_copy()) {
            let next = pending
                .get_mut(record.key.as_deref().unwrap())
                .and_then(Vec::pop);
            let (txn, value) = next.unwrap_or_else(|| panic!("not in the ledger: {record:?}"));
            assert_eq!(
                record.payload.as_deref().unwrap_or("-"),
                value,
                "{record:?}"
            );
            let partition = (topic, record.partition);
            let marker = markers[&partition].range(record.offset..).next().unwrap();
            let commit = *commits.entry(txn).or_insert(marker);
            let is_whole = marker.1 == commit.1
                && *to_audit.entry((partition, marker)).or_insert(commit) == commit
                && *from_audit.entry((partition, commit)).or_insert(marker) == marker;
            assert!(
                is_whole,
                "a SQL transaction is split in {topic}: {record:?}"
            );
        }
        pending.retain(|_, changes| !changes.is_empty());
        assert!(pending.is_empty(), "missing from {topic}: {pending:?}");
    }
    println!(
        "{} SQL transactions, {} markers",
        commits.len(),
        to_audit.len()
    );
}

async fn run(it: &Shop, time: Duration, kill_broker: impl FnMut()) {
    let mut client = RawClient::connect(&it.bootstrap).await.unwrap();
    // The relay would create a compacted topic, which could hide duplicates.
    for (topic, partitions) in TOPICS {
        ops::create_topic(&mut client, topic, partitions, &[])
            .await
            .unwrap();
    }
    it.sql(SCHEMA);
    it.once(PUBLISH);
    write_under_faults(it, time, kill_broker);
    it.assert_published("orders", "orders");
    it.once(UPSERT);
    it.assert_equal("orders", "replica");
    check_against_ledger(it, &markers(it).await);
}

async fn run_on_fencepost(time: Duration) {
    let (it, mut broker) = start();
    let kill = || {
        broker.process().kill().unwrap();
        broker.restart().unwrap();
    };
    run(&it, time, kill).await;
}

#[tokio::test]
#[ignore = "stage servers: needs PostgreSQL"]
async fn exactly_once_through_each_fault() {
    run_on_fencepost(Duration::ZERO).await;
}

#[tokio::test]
#[ignore = "stage tables: needs PostgreSQL"]
async fn exactly_once_through_repeated_faults() {
    run_on_fencepost(Duration::from_secs(blackbox::scaled(45, 180))).await;
}

#[tokio::test]
#[ignore = "stage tables: needs PostgreSQL and Apache Kafka"]
async fn exactly_once_on_apache_kafka() {
    let mut kafka = KafkaNode::start(&OracleOptions::default()).unwrap();
    let mut it = Shop::new();
    it.bootstrap = kafka.address();
    let kill = || {
        kafka.process().kill().unwrap();
        kafka.restart().unwrap();
    };
    run(&it, Duration::ZERO, kill).await;
}
