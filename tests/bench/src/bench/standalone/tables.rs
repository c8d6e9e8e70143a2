//! Measures `fencepost table`, compared with Debezium and with `COPY`.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context as _, Result, anyhow, ensure};
use rustix::process::Signal;
use tempfile::TempDir;

use super::report::{header, spread};
use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::process::{Process, cache_dir, output};
use blackbox::raw::{RawClient, ops};
use blackbox::servers::{PASSWORD, Product, Server, USER};
use blackbox::wallclock::{now, pause, poll_until};

const TIMEOUT: Duration = Duration::from_mins(3);
const WRITERS: u32 = 4;
/// About 200 bytes as JSON.
const COLUMNS: &str = "id bigserial PRIMARY KEY, customer int, total numeric(12, 2), \
                       status text, note text, created timestamptz";

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    part: Option<Part>,
    /// A smoke run: one round, with 2 % of the rows.
    #[arg(long, global = true)]
    quick: bool,
}

#[derive(Debug, clap::Subcommand, Clone, Copy, PartialEq)]
enum Part {
    /// From a SQL commit to a read_committed consumer, at 1,000 transactions per second.
    Latency,
    /// Changes compared with Debezium, and the first copy compared with COPY TO.
    Publish,
    /// Both modes, compared with COPY FROM.
    Apply,
    /// Writers with and without publication.
    Trigger,
    /// Peak memory with one SQL transaction of a million rows.
    Memory,
    /// Time and peak memory of `check` on ten million rows.
    Check,
}

struct Bench {
    binary: PathBuf,
    broker: Gateway,
    db: Arc<Server>,
    dir: TempDir,
    rounds: u32,
    /// Divides every number of rows.
    divisor: u32,
}

pub(super) fn measure(args: &Args, binary: &Path) -> Result<()> {
    let options = GatewayOptions {
        binary: Some(binary.to_owned()),
        ..GatewayOptions::default()
    };
    let run = |part, measure: fn(&Bench) -> Result<()>| {
        if args.part.is_some_and(|it| it != part) {
            return Ok(());
        }
        let dir = tempfile::tempdir()?;
        let bench = Bench {
            binary: binary.to_owned(),
            broker: Gateway::start(&dir.path().join("data"), &options)?,
            db: database("replica")?,
            dir,
            rounds: if args.quick { 1 } else { 3 },
            divisor: if args.quick { 50 } else { 1 },
        };
        let log = || std::fs::read_to_string(bench.path("log")).unwrap_or_default();
        measure(&bench).inspect_err(|_| eprint!("{}", log()))
    };
    run(Part::Latency, Bench::latency)?;
    run(Part::Publish, Bench::changes)?;
    run(Part::Publish, Bench::first_copy)?;
    run(Part::Apply, Bench::apply)?;
    run(Part::Trigger, Bench::trigger)?;
    run(Part::Memory, Bench::memory)?;
    run(Part::Check, Bench::check)
}

/// A server that has the empty table `orders`.
fn database(wal_level: &str) -> Result<Arc<Server>> {
    let db = Server::start(Product::Postgres)?;
    db.sql(&format!("ALTER SYSTEM SET wal_level = {wal_level}"))?;
    db.sql("ALTER SYSTEM SET max_wal_size = '4GB'")?;
    db.kill()?;
    db.restart()?;
    db.sql(&format!("CREATE TABLE orders ({COLUMNS})"))?;
    Ok(db)
}

fn insert(table: &str, rows: u32) -> String {
    format!(
        "INSERT INTO {table} (customer, total, status, note, created) SELECT random() * 1e6, \
         random() * 1e3, 'paid', repeat(md5(random()::text), 3), now() \
         FROM generate_series(1, {rows})"
    )
}

/// Inserts `rows` in transactions of `batch` rows. `more` holds further options of pgbench.
fn write(db: &Server, table: &str, rows: u32, batch: u32, more: &str) -> Result<String> {
    std::fs::write(db.path("script"), insert(table, batch))?;
    let line = format!(
        "-n -M prepared -c {WRITERS} -t {} {more} -f",
        rows / batch / WRITERS
    );
    let mut pgbench = db.client("pgbench");
    pgbench.env("PGSSLMODE", "disable");
    output(pgbench.args(line.split_whitespace()).arg(db.path("script")))
}

fn rate<T>(rows: u32, work: impl FnOnce() -> Result<T>) -> Result<f64> {
    let begin = now();
    work()?;
    Ok(f64::from(rows) / (now() - begin).as_secs_f64())
}

fn await_true(db: &Server, query: &str) -> Result<()> {
    let holds = || db.sql(query).is_ok_and(|it| it == "t");
    ensure!(
        poll_until(TIMEOUT, Duration::from_millis(250), holds),
        "timed out: {query}"
    );
    Ok(())
}

impl Bench {
    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    /// Prints the median and the range of each figure of a round, once all rounds have passed.
    fn row<const N: usize>(
        &self,
        name: &str,
        round: impl FnMut(u32) -> Result<[f64; N]>,
    ) -> Result<()> {
        let rounds = (0..self.rounds).map(round).collect::<Result<Vec<_>>>()?;
        print!("| {name} |");
        for cell in 0..N {
            print!(" {} |", spread(rounds.iter().map(|it| it[cell])));
        }
        println!();
        Ok(())
    }

    fn table(&self, line: &str) -> Command {
        let mut command = Command::new(&self.binary);
        command.arg("table").args(line.split_whitespace());
        command.args(["--db", &self.db.url("public"), "-b", &self.broker.address()]);
        command.envs([("PGPASSWORD", PASSWORD), ("PGSSLMODE", "disable")]);
        command
    }

    fn publish_once(&self, table: &str) -> Result<String> {
        let line = format!("publish --once --table {table} --topic {table} --partitions 1");
        output(&mut self.table(&line))
    }

    fn spawn(&self, mut command: Command) -> Result<Process> {
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.path("log"))?;
        command.stdout(log.try_clone()?).stderr(log);
        Ok(Process::new(command.spawn()?))
    }

    fn kcat(&self, line: &str) -> Command {
        let mut kcat = Command::new("kcat");
        kcat.args(["-qb", &self.broker.address()]);
        kcat.arg("-Xisolation.level=read_committed");
        // A full queue would pause fetching for a second.
        kcat.args([
            "-Xqueued.min.messages=2000000",
            "-Xqueued.max.messages.kbytes=1000000",
        ]);
        kcat.args(line.split(' '));
        kcat
    }

    /// Returns the time of the last change of the last stable offset, after `rows` more records.
    /// They are counted afterwards, so that a consumer takes no CPU from the measurement.
    fn await_records(&self, topic: &str, offset: &mut i64, rows: u32) -> Result<Instant> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let mut client = runtime.block_on(RawClient::connect(self.broker.address()))?;
        let (first, mut changed) = (*offset, now());
        // Markers take offsets too, so the offset must also have settled.
        while *offset < first + i64::from(rows) || now() - changed < Duration::from_millis(500) {
            let stable = runtime.block_on(ops::stable_offsets(&mut client, topic, 1))?[0];
            if stable != *offset {
                (*offset, changed) = (stable, now());
            }
            ensure!(now() - changed < TIMEOUT, "{topic} stalled at {offset}");
            pause(Duration::from_millis(10));
        }
        let line = format!("-Ce -t {topic} -o {first} -Xfetch.wait.max.ms=10 -f %o\n");
        let offsets = output(&mut self.kcat(&line))?;
        let found = u32::try_from(offsets.lines().count())?;
        ensure!(found == rows, "{topic} got {found} records, not {rows}");
        let last: i64 = offsets.lines().next_back().context("no record")?.parse()?;
        ensure!(last < *offset, "{topic} grew after the measurement");
        Ok(changed)
    }

    fn expect_rows(&self, from: &str, rows: u32) -> Result<()> {
        let found: u32 = self
            .db
            .sql(&format!("SELECT count(*) FROM {from}"))?
            .parse()?;
        ensure!(found == rows, "{from} has {found} rows, not {rows}");
        Ok(())
    }

    /// Runs psql's `\copy`, and returns the seconds that it took without connecting.
    fn copy(&self, table: &str, direction: &str, format: &str) -> Result<f64> {
        let copy = format!(
            "\\copy {table} {direction} '{}' (FORMAT {format})",
            self.path("rows")
        );
        let mut psql = self.db.client("psql");
        psql.envs([("PGSSLMODE", "disable"), ("LC_ALL", "C")]);
        let time = output(psql.args(["-Xq", "-c", "\\timing", "-c", &copy]))?;
        Ok(time.split(' ').nth(1).context("no time")?.parse::<f64>()? / 1e3)
    }

    /// The clock starts at the insert, so the figures include the commit.
    fn latency(&self) -> Result<()> {
        self.db.sql(
            "ALTER TABLE orders ADD at float8 DEFAULT extract(epoch FROM clock_timestamp())",
        )?;
        self.publish_once("orders")?;
        let _relay = self.spawn(self.table("publish"))?;
        let (warm_up, mut offset) = (1_000, 0);
        let rows = warm_up + 10_000 / self.divisor;
        header("Latency | Transactions/s | p50, ms | p99, ms | Maximum, ms");
        self.row("SQL to consumer", |_| {
            let mut kcat = self.kcat(&format!("-Cu -t orders -o {offset} -c {rows}"));
            let mut kcat = Process::new(kcat.stdout(Stdio::piped()).spawn()?);
            let lines = BufReader::new(kcat.child().stdout.take().context("no output")?).lines();
            let stamped = lines.map(|line| (line, UNIX_EPOCH.elapsed()));
            let reader = std::thread::spawn(|| stamped.collect::<Vec<_>>());
            let reached = rate(rows, || write(&self.db, "orders", rows, 1, "-R 1000"))?;
            self.await_records("orders", &mut offset, rows)?;
            let lines = reader.join().map_err(|_| anyhow!("the reader panicked"))?;
            ensure!(lines.len() == rows as usize, "kcat ended early");
            let mut ms = Vec::new();
            for (line, received) in lines.into_iter().skip(warm_up as usize) {
                let row: serde_json::Value = serde_json::from_str(&line?)?;
                ms.push((received?.as_secs_f64() - row["at"].as_f64().context("no time")?) * 1e3);
            }
            ms.sort_by(f64::total_cmp);
            let [p50, p99, max] = [50, 99, 100].map(|p| ms[(ms.len() - 1) * p / 100]);
            Ok([reached, p50, p99, max])
        })
    }

    /// Starts Kafka Connect, which streams `orders` to `debezium.public.orders`, at least once.
    fn debezium(&self, db: &Server) -> Result<Process> {
        let plugins = cache_dir().join("debezium");
        ensure!(
            plugins.join("installed").exists(),
            "run `scripts/setup-clients.sh debezium`"
        );
        let (broker, port) = (self.broker.address(), db.port());
        let create = "topic create debezium.public.orders -p 1 -c cleanup.policy=compact -b";
        output(
            Command::new(&self.binary)
                .args(create.split(' '))
                .arg(&broker),
        )?;
        let json = "org.apache.kafka.connect.json.JsonConverter";
        let worker = format!(
            "bootstrap.servers={broker}\nlisteners=HTTP://127.0.0.1:0\n\
             plugin.path={}\nplugin.discovery=service_load\noffset.storage.file.filename={}\n\
             key.converter={json}\nkey.converter.schemas.enable=false\n\
             value.converter={json}\nvalue.converter.schemas.enable=false\n\
             producer.batch.size=524288\nproducer.linger.ms=10\nproducer.compression.type=lz4\n\
             producer.enable.idempotence=true\nproducer.max.in.flight.requests.per.connection=5",
            plugins.display(),
            self.path("offsets")
        );
        let connector = format!(
            "name=orders\nconnector.class=io.debezium.connector.postgresql.PostgresConnector\n\
             database.hostname=127.0.0.1\ndatabase.port={port}\ndatabase.sslmode=disable\n\
             database.user={USER}\ndatabase.password={PASSWORD}\ndatabase.dbname=postgres\n\
             plugin.name=pgoutput\ntopic.prefix=debezium\nsnapshot.mode=no_data\n\
             max.batch.size=8192\nmax.queue.size=32768\npoll.interval.ms=10\n\
             extended.headers.enabled=false"
        );
        let mut java = Command::new("java");
        java.args(["-Xms2g", "-Xmx2g", "-XX:+UseParallelGC", "-cp"]);
        java.arg(blackbox::oracle::connect_class_path()?);
        java.arg("org.apache.kafka.connect.cli.ConnectStandalone");
        for (name, text) in [("worker", worker), ("connector", connector)] {
            let path = self.path(&format!("{name}.properties"));
            std::fs::write(&path, text)?;
            java.arg(path);
        }
        let process = self.spawn(java)?;
        await_true(db, "SELECT state = 'streaming' FROM pg_stat_replication")?;
        Ok(process)
    }

    /// Each side has its own server, so that neither pays for the other's triggers or WAL.
    fn changes(&self) -> Result<()> {
        let logical = database("logical")?;
        let connect = self.debezium(&logical)?;
        self.publish_once("orders")?;
        let mut sides = [
            (&self.db, self.spawn(self.table("publish"))?, "orders", 0),
            (&logical, connect, "debezium.public.orders", 0),
        ];
        let mut run = |round: u32, rows: u32, batch, backlog| {
            let (rows, mut rates) = (rows / self.divisor, [0.0; 2]);
            for side in [round, round + 1].map(|n| n as usize % 2) {
                let (db, process, topic, offset) = &mut sides[side];
                let mut begin = now();
                // Unlike a restart, a pause keeps the JVM warm.
                if backlog {
                    process.signal(Signal::STOP)?;
                }
                write(db, "orders", rows, batch, "")?;
                if backlog {
                    begin = now();
                    process.signal(Signal::CONT)?;
                }
                let time = self.await_records(topic, offset, rows)? - begin;
                rates[side] = f64::from(rows) / time.as_secs_f64();
            }
            anyhow::Ok([rates[0], rates[1], rates[0] / rates[1]])
        };
        // The warm-up.
        run(0, 20_000, 1, false)?;
        run(0, 500_000, 100, false)?;
        header("Inserts | Rows per transaction | `publish`, rows/s | Debezium, rows/s | Ratio");
        for (name, backlog) in [("Writer start to last record", false), ("Backlog", true)] {
            for (rows, batch) in [(100_000, 100), (15_000, 1)] {
                self.row(&format!("{name} | {batch}"), |n| {
                    run(n, rows, batch, backlog)
                })?;
            }
        }
        Ok(())
    }

    fn first_copy(&self) -> Result<()> {
        let rows = 300_000 / self.divisor;
        output(&mut self.table("publish --once"))?;
        header("First copy | `publish --once`, rows/s | `COPY TO`, rows/s | Ratio");
        self.row(&format!("{rows} rows"), |round| {
            let table = format!("orders{round}");
            self.db.sql(&format!("CREATE TABLE {table} ({COLUMNS})"))?;
            self.db.sql(&insert(&table, rows))?;
            self.db.sql(&format!("VACUUM ANALYZE {table}"))?;
            let copy = f64::from(rows) / self.copy(&table, "TO", "text")?;
            let publish = rate(rows, || self.publish_once(&table))?;
            self.await_records(&table, &mut 0, rows)?;
            Ok([publish, copy, publish / copy])
        })
    }

    fn apply(&self) -> Result<()> {
        let (db, rows) = (&self.db, 300_000 / self.divisor);
        db.sql(&insert("orders", rows))?;
        self.publish_once("orders")?;
        header(
            "Mode | `apply --once`, rows/s | `COPY FROM`, rows/s | Ratio | Binary `COPY` | Ratio",
        );
        for (mode, flag) in [("log", ""), ("upsert", "--upsert")] {
            self.row(mode, |round| {
                let table = format!("{mode}{round}");
                if mode == "upsert" {
                    db.sql(&format!("CREATE TABLE {table} ({COLUMNS})"))?;
                }
                let line = format!("apply --once --topic orders --table {table} {flag}");
                let apply = rate(rows, || output(&mut self.table(&line)))?;
                self.expect_rows(&table, rows)?;
                let copy = |format| {
                    self.copy(&table, "TO", format)?;
                    db.sql(&format!("CREATE TABLE twin (LIKE {table} INCLUDING ALL)"))?;
                    let seconds = self.copy("twin", "FROM", format)?;
                    self.expect_rows("twin", rows)?;
                    db.sql("DROP TABLE twin")?;
                    anyhow::Ok(f64::from(rows) / seconds)
                };
                let (text, binary) = (copy("text")?, copy("binary")?);
                db.sql(&format!("DROP TABLE {table}"))?;
                Ok([apply, text, apply / text, binary, apply / binary])
            })?;
        }
        Ok(())
    }

    /// The relay runs only between the rounds.
    fn trigger(&self) -> Result<()> {
        let (db, mut offset) = (&self.db, 0);
        db.sql(&format!("CREATE TABLE plain ({COLUMNS})"))?;
        self.publish_once("orders")?;
        header("Writer | Not published, rows/s | Published, rows/s | Ratio");
        for (name, rows, bulk) in [("Single rows", 15_000, false), ("Bulk", 100_000, true)] {
            let rows = rows / self.divisor;
            let run = |table| {
                if bulk {
                    db.sql(&insert(table, rows))
                } else {
                    write(db, table, rows, 1, "")
                }
            };
            self.row(name, |_| {
                let plain = rate(rows, || run("plain"))?;
                let published = rate(rows, || run("orders"))?;
                self.publish_once("orders")?;
                self.await_records("orders", &mut offset, rows)?;
                Ok([plain, published, published / plain])
            })?;
        }
        Ok(())
    }

    fn check(&self) -> Result<()> {
        let (rows, mut peak) = (10_000_000 / self.divisor, 0);
        self.db.sql(&insert("orders", rows))?;
        self.publish_once("orders")?;
        let speed = rate(rows, || {
            let mut check = self.spawn(self.table("check --table orders"))?;
            while check.is_running()? {
                peak = check.rss_peak_bytes().unwrap_or(peak);
                pause(Duration::from_millis(20));
            }
            ensure!(check.child().wait()?.success(), "the check failed");
            Ok(())
        })?;
        header("`check` | Rows/s | Peak RSS, MiB");
        println!("| {rows} rows | {speed:.0} | {} |", peak >> 20);
        Ok(())
    }

    fn memory(&self) -> Result<()> {
        let (db, rows) = (&self.db, 1_000_000 / self.divisor);
        self.publish_once("orders")?;
        let relay = self.spawn(self.table("publish"))?;
        db.sql(&insert("orders", rows))?;
        self.await_records("orders", &mut 0, rows)?;
        header(&format!("A transaction of {rows} rows | Peak RSS, MiB"));
        println!("| `publish` | {} |", relay.rss_peak_bytes()? >> 20);
        db.sql(&format!("CREATE TABLE twin ({COLUMNS})"))?;
        for (mode, table) in [("apply", "log"), ("apply --upsert", "twin")] {
            let apply =
                self.spawn(self.table(&format!("{mode} --topic orders --table {table}")))?;
            await_true(db, &format!("SELECT count(*) >= {rows} FROM {table}"))?;
            self.expect_rows(table, rows)?;
            println!("| `{mode}` | {} |", apply.rss_peak_bytes()? >> 20);
        }
        Ok(())
    }
}
