//! Measures `fencepost console` on one Apache Kafka broker.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Parser;

use super::report::{header, spread};
use blackbox::console::Console;
use blackbox::loadgen::{self, Router, TxnProducer};
use blackbox::oracle::KafkaNode;
use blackbox::process::free_port;
use blackbox::raw::batch::Record;
use blackbox::raw::{RawClient, group, ops, txn};
use blackbox::wallclock::{now, pause};

const TOPIC_PARTITIONS: i32 = 100;
/// How often a viewer reloads its pages.
const REFRESH: Duration = Duration::from_secs(2);
/// The first read of the history is not part of the steady load.
const STARTUP: Duration = Duration::from_secs(4);
/// A viewer of the idle cluster has the first five open.
const PAGES: [&str; 14] = [
    "/",
    "/ui/stuck",
    "/ui/transactions/id-0",
    "/ui/topics/topic-0",
    "/ui/groups/group-0",
    "/ui/transactions",
    "/ui/topics",
    "/ui/topics/topic-0/partitions/0",
    "/ui/topics/topic-0/records",
    "/ui/groups",
    "/ui/cluster",
    "/ui/config",
    "/ui/audit",
    "/metrics",
];

/// The console's traffic since the last reset.
static POLLS: AtomicUsize = AtomicUsize::new(0);
static REQUESTS: AtomicUsize = AtomicUsize::new(0);
static BYTES: AtomicUsize = AtomicUsize::new(0);

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Partitions, in topics of 100. Every tenth topic has a group and an open transaction.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(i32).range(100..))]
    partitions: i32,
    /// Transactional ids.
    #[arg(long, default_value_t = 10_000)]
    ids: u32,
    /// The length of each measurement. The default spans two polls at the default sizes.
    #[arg(long, default_value_t = 21)]
    seconds: u32,
    /// Pairs of runs with and without the console, for each load; 0 skips them.
    #[arg(long, default_value_t = 4)]
    rounds: usize,
}

struct Bench {
    args: Args,
    binary: PathBuf,
    kafka: KafkaNode,
    /// The address at which the console's traffic is counted.
    proxy: String,
    peak_bytes: u64,
}

pub(super) fn measure(args: Args, binary: &Path) -> Result<()> {
    let (listener, port) = (TcpListener::bind("127.0.0.1:0")?, free_port()?);
    let proxy = listener.local_addr()?.to_string();
    let target = format!("127.0.0.1:{}", port.number());
    let properties = [
        ("transaction.state.log.num.partitions", "50"),
        ("offsets.topic.num.partitions", "50"),
        ("log.retention.check.interval.ms", "7000"),
    ];
    let kafka = super::kafka_behind(&proxy, &target, &properties, 3072)?;
    thread::spawn(move || serve_proxy(&listener, &target));
    tokio::runtime::Runtime::new()?.block_on(populate(&kafka.address(), &args))?;
    let mut bench = Bench {
        args,
        binary: binary.to_owned(),
        kafka,
        proxy,
        peak_bytes: 0,
    };
    bench.pages()?;
    if bench.args.rounds > 0 {
        bench.throughput("produce --batch-bytes 4096")?;
        bench.throughput("transact --ids 32")?;
    }
    bench.viewers()?;
    println!("\nPeak RSS of the console: {} MiB", bench.peak_bytes >> 20);
    Ok(())
}

fn serve_proxy(listener: &TcpListener, target: &str) -> Result<()> {
    loop {
        let (client, broker) = (listener.accept()?.0, TcpStream::connect(target)?);
        let requests = (client.try_clone()?, broker.try_clone()?, true);
        for (from, to, is_request) in [requests, (broker, client, false)] {
            to.set_nodelay(true)?;
            thread::spawn(move || {
                while forward_frame(&from, &to, is_request).is_ok() {}
                to.shutdown(Shutdown::Both)
            });
        }
    }
}

fn forward_frame(mut from: &TcpStream, mut to: &TcpStream, is_request: bool) -> Result<()> {
    let mut length = [0; 4];
    from.read_exact(&mut length)?;
    let mut frame = length.to_vec();
    frame.resize(4 + u32::from_be_bytes(length) as usize, 0);
    from.read_exact(&mut frame[4..])?;
    BYTES.fetch_add(frame.len(), Relaxed);
    if is_request {
        REQUESTS.fetch_add(1, Relaxed);
        // Each poll sends one ListGroups (16).
        POLLS.fetch_add((frame[4..6] == [0, 16]).into(), Relaxed);
    }
    Ok(to.write_all(&frame)?)
}

async fn populate(address: &str, args: &Args) -> Result<()> {
    let client = &mut RawClient::connect(address).await?;
    let ids: Vec<_> = (0..args.ids).map(|n| format!("id-{n}")).collect();
    txn::await_coordinator(client, "id-0").await?;
    txn::init_producer_ids(client, &ids, 60_000).await?;
    let records = vec![Record::value(r#"{"total":12}"#); 10];
    let offsets: Vec<_> = (0..TOPIC_PARTITIONS).map(|it| (it, 0)).collect();
    for n in 0..args.partitions / TOPIC_PARTITIONS {
        let (topic, group) = (format!("topic-{n}"), format!("group-{n}"));
        ops::create_topic(client, &topic, TOPIC_PARTITIONS, &[]).await?;
        let mut producer = TxnProducer::init(Router::new(address), &format!("id-{n}")).await?;
        for partition in 0..TOPIC_PARTITIONS {
            let batch = blackbox::migration::spec("key=value").build();
            let response = ops::produce(client, &topic, partition, batch).await?;
            ops::check(response.error_code, "Produce")?;
        }
        producer.send(&topic, 0, &records).await?;
        if n % 10 == 0 {
            group::await_coordinator(client, &group).await?;
            group::commit(client, &group, ("", -1), &topic, &offsets).await?;
        } else {
            producer.end(true).await?;
        }
    }
    Ok(())
}

/// Returns the time in ms.
fn load_page(console: &Console, page: &str) -> f64 {
    let (start, response) = (now(), console.get(page));
    assert_eq!(response.status, 200, "{page}: {}", response.body);
    start.elapsed().as_secs_f64() * 1e3
}

/// Runs `work` while each of `viewers` keeps reloading `pages`.
fn viewed<T>(console: &Console, viewers: u32, pages: &[&str], work: impl FnOnce() -> T) -> T {
    let done = &AtomicBool::new(false);
    thread::scope(|scope| {
        for viewer in 0..viewers {
            scope.spawn(move || {
                pause(REFRESH * viewer / viewers);
                while !done.load(Relaxed) {
                    for page in pages {
                        load_page(console, page);
                    }
                    pause(REFRESH);
                }
            });
        }
        let result = work();
        done.store(true, Relaxed);
        result
    })
}

impl Bench {
    /// Runs `work` with a new console, which must see the whole cluster.
    fn with_console<T>(
        &mut self,
        work: impl FnOnce(&mut Self, &Console) -> Result<T>,
    ) -> Result<T> {
        let console = Console::start(&self.binary, &format!("-b {}", self.proxy))?;
        let result = work(self, &console)?;
        let summary = console.api("summary/transactions");
        let has_all_ids = summary["total"].as_u64() >= Some(self.args.ids.into());
        ensure!(has_all_ids && summary["unavailable"].is_null(), "{summary}");
        self.peak_bytes = self.peak_bytes.max(console.process.rss_peak_bytes()?);
        Ok(result)
    }

    fn fast_console(&self) -> Result<Console> {
        Console::start(
            &self.binary,
            &format!("-b {} --poll-interval-ms 100", self.proxy),
        )
    }

    fn pages(&mut self) -> Result<()> {
        let start = now();
        self.with_console(|bench, console| {
            println!("From startup to ready: {:.1?}", start.elapsed());
            let pass = |_| {
                pause(Duration::from_secs(bench.args.seconds.into()) / 10);
                PAGES.map(|page| load_page(console, page))
            };
            let passes: Vec<_> = (0..10).map(pass).collect();
            header("Page | First load, ms | Median and range of 10, ms");
            for (n, page) in PAGES.iter().enumerate() {
                let times = spread(passes.iter().map(|it| it[n]));
                println!("| `{page}` | {:.1} | {times} |", passes[0][n]);
            }
            Ok(())
        })
    }

    /// Returns requests or transactions per second, and the broker's CPU time for each in µs.
    fn run_load(&mut self, load: &str) -> Result<[f64; 2]> {
        let (address, seconds) = (self.kafka.address(), self.args.seconds);
        let line = format!(
            "loadgen {load} --bootstrap {address} --seconds {seconds} --partitions 4 \
             --connections 4"
        );
        let before = self.kafka.process().cpu_seconds()?;
        let report = loadgen::run(&loadgen::Args::parse_from(line.split(' ')))?;
        let cpu = self.kafka.process().cpu_seconds()? - before;
        let rate = report.requests_per_second();
        Ok([rate, cpu * 1e6 / (rate * report.seconds)])
    }

    /// The order within a pair alternates, so that a drift favours neither side.
    fn throughput(&mut self, load: &str) -> Result<()> {
        // The JVM must also have compiled the code that serves a poll.
        let console = self.fast_console()?;
        self.run_load(load)?;
        self.run_load(load)?;
        drop(console);
        self.run_load(load)?;
        let (mut without, mut with) = (Vec::new(), Vec::new());
        for run in 0..2 * self.args.rounds {
            if matches!(run % 4, 0 | 3) {
                without.push(self.run_load(load)?);
            } else {
                with.push(self.with_console(|bench, console| {
                    pause(STARTUP);
                    viewed(console, 1, &PAGES[..1], || bench.run_load(load))
                })?);
            }
        }
        header(&format!(
            "`{load}` | No console | Console with a viewer | Change, %"
        ));
        for (n, name) in ["Per second", "Broker CPU for each, µs"].iter().enumerate() {
            let pairs = without.iter().zip(&with);
            let change = spread(pairs.map(|(a, b)| (b[n] / a[n] - 1.0) * 100.0));
            let [a, b] = [&without, &with].map(|it| spread(it.iter().map(|it| it[n])));
            println!("| {name} | {a} | {b} | {change} |");
        }
        Ok(())
    }

    fn viewers(&mut self) -> Result<()> {
        header(&format!(
            "Viewers of an idle cluster, {} s | Polls | Requests | KiB | Broker CPU, ms/s | \
             Console CPU, ms/s",
            self.args.seconds
        ));
        self.with_console(|bench, console| {
            pause(STARTUP);
            [0, 1, 20].into_iter().try_for_each(|count| {
                let measure = || bench.idle_row(&count.to_string(), Some(console));
                viewed(console, count, &PAGES[..5], measure)
            })
        })?;
        self.idle_row("0, polling every 100 ms", Some(&self.fast_console()?))?;
        self.idle_row("No console", None)
    }

    fn idle_row(&mut self, name: &str, console: Option<&Console>) -> Result<()> {
        let (broker, seconds) = (self.kafka.process(), self.args.seconds);
        let cpu = || {
            let console = console.map_or(Ok(0.0), |it| it.process.cpu_seconds());
            anyhow::Ok([broker.cpu_seconds()?, console?])
        };
        let take_traffic = || [&POLLS, &REQUESTS, &BYTES].map(|it| it.swap(0, Relaxed));
        let (before, _) = (cpu()?, take_traffic());
        pause(Duration::from_secs(seconds.into()));
        let (after, [polls, requests, bytes]) = (cpu()?, take_traffic());
        let [broker, console] = [0, 1].map(|n| (after[n] - before[n]) * 1e3 / f64::from(seconds));
        let kib = bytes >> 10;
        println!("| {name} | {polls} | {requests} | {kib} | {broker:.1} | {console:.1} |");
        Ok(())
    }
}
