//! Measures brokers that keep their state and their records in one PostgreSQL database.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use clap::Parser;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use super::report::{header, spread};
use blackbox::cluster::Cluster;
use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::loadgen::{self, Report};
use blackbox::process::{Process, read_line};
use blackbox::servers::{Product, Server};
use blackbox::wallclock::{now, pause};

/// Producers, and records per transaction.
type Shape = (u32, u32);

const SHAPES: [Shape; 2] = [(16, 10), (64, 1)];

#[derive(Debug, clap::Subcommand)]
pub(super) enum Part {
    /// Transactions per second, compared with a local volume and the same store.
    Rate(Rate),
    /// The longest transaction after kill -9 of the controller, and of another broker.
    Kill {
        #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
        rounds: u32,
        #[arg(long, default_value_t = 100)]
        partitions: u32,
    },
    /// Statements and database CPU of three idle brokers.
    Idle {
        #[arg(long, default_value_t = 60)]
        seconds: u64,
    },
    /// Table sizes under 16 x 10 on three brokers: before, during and after a long snapshot.
    Bloat(Bloat),
    /// Memory of three brokers under load, while the database is killed and while it is paused.
    Outage {
        /// The length of each outage.
        #[arg(long, default_value_t = 60)]
        seconds: u64,
    },
}

#[derive(Debug, clap::Args)]
pub(super) struct Rate {
    #[arg(long, value_delimiter = ',', default_value = "1,3", value_parser = ["1", "3"])]
    brokers: Vec<String>,
    /// Values of store.shards with the state in PostgreSQL.
    #[arg(long, value_delimiter = ',', default_value = "default")]
    shards: Vec<String>,
    /// The same with a local volume. Ratios refer to the first.
    #[arg(long, value_delimiter = ',', default_value = "default")]
    local_shards: Vec<String>,
    /// Create the topic before the cluster grows to three brokers, and thus to 12 shards.
    #[arg(long)]
    grown: bool,
    /// Rounds after the one that warms up.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// The length of each run.
    #[arg(long, default_value_t = 3)]
    seconds: u64,
}

#[derive(Debug, clap::Args)]
pub(super) struct Bloat {
    /// Samples before the snapshot.
    #[arg(long, default_value_t = 30)]
    before: u32,
    /// Samples while it is open.
    #[arg(long, default_value_t = 10)]
    during: u32,
    /// Samples after it has closed.
    #[arg(long, default_value_t = 5)]
    after: u32,
    /// The length of a sample.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Transactions per second.
    #[arg(long, default_value_t = 200)]
    rate: u32,
}

struct Bench {
    binary: PathBuf,
    server: Arc<Server>,
    dir: TempDir,
}

pub(super) fn measure(part: Part, binary: &Path) -> Result<()> {
    let bench = Bench {
        binary: binary.to_owned(),
        server: Server::start(Product::Postgres)?,
        dir: tempfile::tempdir()?,
    };
    match part {
        Part::Rate(args) => args.brokers.iter().try_for_each(|it| bench.rate(it, &args)),
        Part::Kill { rounds, partitions } => bench.kill(rounds, partitions),
        Part::Idle { seconds } => bench.idle(seconds),
        Part::Bloat(args) => bench.bloat(&args),
        Part::Outage { seconds } => bench.outage(seconds),
    }
}

/// Runs transactions of 100-byte records. `more` holds further options of the load generator.
fn load(address: &str, (ids, records): Shape, seconds: u64, more: &str) -> Result<Report> {
    let line = format!(
        "loadgen transact --bootstrap {address} --record-bytes 100 --stall-seconds 600 \
         --ids {ids} --transaction-records {records} --seconds {seconds} {more}"
    );
    loadgen::run(&loadgen::Args::try_parse_from(line.split_whitespace())?)
}

/// Runs `fault` concurrently with `load`.
fn under(
    load: impl FnOnce() -> Result<Report> + Send,
    fault: impl FnOnce() -> Result<()>,
) -> Result<Report> {
    std::thread::scope(|scope| {
        let load = scope.spawn(load);
        fault()?;
        load.join().map_err(|_| anyhow!("the load panicked"))?
    })
}

impl Bench {
    fn options(&self) -> GatewayOptions {
        GatewayOptions {
            binary: Some(self.binary.clone()),
            server: Some(self.server.clone()),
            state: Some(self.server.clone()),
            // As for the figures of the stores.
            env: vec![("PGSSLMODE".to_owned(), "disable".to_owned())],
            ..GatewayOptions::default()
        }
    }

    fn cluster(&self) -> Result<Cluster> {
        Cluster::start(&self.dir.path().join("data"), |_| self.options())
    }

    /// The server's main process, then its children.
    fn database_pids(&self) -> Result<Vec<i32>> {
        let file = std::fs::read_to_string(self.server.path("data/postmaster.pid"))?;
        let main = file.lines().next().context("postmaster.pid is empty")?;
        let children = std::fs::read_to_string(format!("/proc/{main}/task/{main}/children"))?;
        let all = std::iter::once(main).chain(children.split_whitespace());
        all.map(|pid| Ok(pid.parse()?)).collect()
    }

    /// Includes the processes that have ended, such as autovacuum workers.
    fn database_cpu_seconds(&self) -> Result<f64> {
        let mut ticks = 0;
        for pid in self.database_pids()? {
            let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
            for field in stat.split(' ').skip(13).take(4) {
                ticks += field.parse::<u64>()?;
            }
        }
        Ok(ticks as f64 / rustix::param::clock_ticks_per_second() as f64)
    }

    fn signal_database(&self, signal: Signal) -> Result<()> {
        for pid in self.database_pids()?.into_iter().filter_map(Pid::from_raw) {
            // A child may have ended.
            kill_process(pid, signal).ok();
        }
        Ok(())
    }

    fn rate(&self, count: &str, args: &Rate) -> Result<()> {
        let local = args.local_shards.iter().map(|it| ("local", it));
        let remote = args.shards.iter().map(|it| ("PostgreSQL", it));
        let mut subjects = Vec::new();
        for (state, shards) in local.chain(remote) {
            let mut options = self.options();
            options.state.take_if(|_| state == "local");
            if shards != "default" {
                options.overrides.push(format!("store.shards={shards}"));
            }
            let data = self.dir.path().join(format!("{count}-{}", subjects.len()));
            if args.grown {
                let mut first = Gateway::start(&data, &options)?;
                first.command("topic create loadgen -p 16", "")?;
                first.stop()?;
            }
            let brokers = match count {
                "1" => vec![Gateway::start(&data, &options)?],
                _ => Cluster::start(&data, |_| options.clone())?.brokers,
            };
            subjects.push((format!("{count} | {state} | {shards}"), brokers));
        }
        header("Load | Brokers | State | Shards | Transactions/s | Ratio | p99, ms");
        for shape @ (ids, records) in SHAPES {
            let routing = match count {
                "1" => &format!("--connections {ids}"),
                _ => "--follow",
            };
            let more = format!("--partitions 16 --warmup-seconds 0.5 {routing}");
            let mut runs = vec![Vec::new(); subjects.len()];
            let mut order: Vec<usize> = (0..subjects.len()).collect();
            for round in 0..=args.rounds {
                for &n in &order {
                    let report = load(&subjects[n].1[0].address(), shape, args.seconds, &more)?;
                    runs[n].extend((round > 0).then_some(report));
                }
                order.reverse();
            }
            let rates = |n: usize| runs[n].iter().map(Report::requests_per_second);
            for (n, (label, _)) in subjects.iter().enumerate() {
                println!(
                    "| {ids} x {records} | {label} | {} | {} | {} |",
                    spread(rates(n)),
                    spread(rates(n).zip(rates(0)).map(|(it, local)| it / local)),
                    spread(runs[n].iter().map(|it| it.latency_ms.p99))
                );
            }
        }
        Ok(())
    }

    fn kill(&self, rounds: u32, partitions: u32) -> Result<()> {
        let mut cluster = self.cluster()?;
        let more = format!("--follow --partitions {partitions}");
        load(&cluster.bootstrap(), SHAPES[0], 2, &more)?;
        header("Killed | Longest transaction, s");
        for (step, role) in ["controller", "follower"].into_iter().enumerate() {
            let mut pauses = Vec::new();
            for _ in 0..rounds {
                let victim = (cluster.controller()? + step) % 3;
                let survivor = cluster.brokers[(victim + 1) % 3].address();
                let kill = || {
                    // At any phase of the heartbeat.
                    pause(Duration::from_millis(fastrand::u64(2_000..3_000)));
                    cluster.kill(victim)
                };
                let report = under(|| load(&survivor, SHAPES[0], 8, &more), kill)?;
                pauses.push(report.latency_ms.max / 1e3);
                cluster.heal()?;
                cluster.await_balance()?;
            }
            println!("| {role} | {} |", spread(pauses));
        }
        Ok(())
    }

    fn idle(&self, seconds: u64) -> Result<()> {
        let server = &self.server;
        server.sql("ALTER SYSTEM SET shared_preload_libraries = pg_stat_statements")?;
        server.kill()?;
        server.restart()?;
        server.sql("CREATE EXTENSION pg_stat_statements")?;
        let cluster = self.cluster()?;
        let more = "--follow --partitions 16 --rate 50";
        load(&cluster.bootstrap(), SHAPES[0], 2, more)?;
        // Until the store has closed its spare connections.
        pause(Duration::from_secs(15));
        server.sql("SELECT pg_stat_statements_reset()")?;
        let (begin, before) = (now(), self.database_cpu_seconds()?);
        pause(Duration::from_secs(seconds));
        let used = self.database_cpu_seconds()? - before;
        let seconds = (now() - begin).as_secs_f64();
        let rows = server.sql(&format!(
            "SELECT '', coalesce(kind, 'all'), round(sum(calls) / {seconds}, 1), '' FROM \
             (SELECT coalesce(substring(query, 'state_read|state_write'), 'other') kind, calls \
             FROM pg_stat_statements WHERE query !~ 'pg_stat_statements') s \
             GROUP BY ROLLUP (kind) ORDER BY kind"
        ))?;
        header("Statements | Per second");
        let percent = used * 100.0 / seconds;
        println!("{rows}\n\nDatabase CPU: {percent:.2} % of a core");
        Ok(())
    }

    /// A session that holds a snapshot until it is dropped.
    fn open_snapshot(&self) -> Result<Process> {
        let mut psql = self.server.client("psql");
        psql.arg("-XqAt").stdin(Stdio::piped());
        let mut psql = Process::new(psql.stdout(Stdio::piped()).spawn()?);
        let input = psql.child().stdin.as_mut().context("no input")?;
        writeln!(input, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1;")?;
        let output = psql.child().stdout.as_mut().context("no output")?;
        read_line(output, Duration::from_mins(1))?;
        Ok(psql)
    }

    fn bloat(&self, args: &Bloat) -> Result<()> {
        let cluster = self.cluster()?;
        let of_tables = |cell: &str| {
            self.server.sql(&format!(
                "SELECT string_agg(({cell})::text, ' | ' ORDER BY relname) FROM pg_class \
                 WHERE relkind = 'r' AND relname ~ '^state_'"
            ))
        };
        let tables = of_tables("relname || ', KiB'")?;
        header(&format!(
            "Minute | Snapshot | Transactions/s | p99, ms | Database CPU, % | {tables}"
        ));
        let more = format!("--follow --partitions 16 --rate {}", args.rate);
        let begin = now();
        let samples = [args.before, args.during, args.after];
        for (phase, samples) in ["none", "open", "closed"].into_iter().zip(samples) {
            let snapshot = (phase == "open").then(|| self.open_snapshot());
            let _held = snapshot.transpose()?;
            for _ in 0..samples {
                let before = self.database_cpu_seconds()?;
                let report = load(&cluster.bootstrap(), SHAPES[0], args.seconds, &more)?;
                println!(
                    "| {:.1} | {phase} | {:.0} | {:.0} | {:.0} | {} |",
                    (now() - begin).as_secs_f64() / 60.0,
                    report.requests_per_second(),
                    report.latency_ms.p99,
                    (self.database_cpu_seconds()? - before) * 100.0 / report.seconds,
                    of_tables("pg_total_relation_size(oid) / 1024")?
                );
            }
        }
        Ok(())
    }

    fn outage(&self, seconds: u64) -> Result<()> {
        const LEAD: u64 = 10;
        let mut cluster = self.cluster()?;
        let address = cluster.bootstrap();
        let mut sample = |state: &str, length: u64, count: u32| {
            let step = Duration::from_secs(length) / count;
            for n in 1..=count {
                pause(step);
                print!("| {state} | {} |", (step * n).as_secs());
                for broker in &mut cluster.brokers {
                    print!(" {} |", broker.process().rss_bytes()? >> 20);
                }
                println!();
            }
            anyhow::Ok(())
        };
        let faults = || {
            sample("up", LEAD, 1)?;
            self.server.kill()?;
            sample("killed", seconds, 6).and(self.server.restart())?;
            sample("up", LEAD, 1)?;
            self.signal_database(Signal::STOP)?;
            sample("paused", seconds, 6).and(self.signal_database(Signal::CONT))?;
            sample("up", LEAD, 1)
        };
        header("Database | For, s | Broker 0, MiB | Broker 1, MiB | Broker 2, MiB");
        let (length, more) = (3 * LEAD + 2 * seconds, "--follow --partitions 16");
        let report = under(|| load(&address, (64, 100), length, more), faults)?;
        let (retries, longest) = (report.retries, report.latency_ms.max / 1e3);
        println!("\n{retries} retries, no fatal error; longest transaction {longest:.1} s");
        Ok(())
    }
}
