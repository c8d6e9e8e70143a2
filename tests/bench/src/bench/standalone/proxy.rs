//! Compares `fencepost proxy` with a plain TCP relay, in front of one Apache Kafka broker.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use futures_util::future::try_join_all;
use kafka_protocol::messages::{FetchRequest, ProduceRequest};
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};

use super::report::spread;
use blackbox::flights::child::tail;
use blackbox::process::{Process, free_ports};
use blackbox::proxy::Proxy;
use blackbox::raw::batch::{BatchSpec, Record};
use blackbox::raw::route::{self, Role};
use blackbox::raw::{RawClient, encode_request, fetch, ops, txn};
use blackbox::wallclock::now;

const PRODUCE_VERSION: i16 = 13;
const FETCH_VERSION: i16 = 18;
/// The rates are measured with one connection for each partition.
const PARTITIONS: i32 = 4;
/// The relay's buffer for each direction of a connection.
const RELAY_BUFFER: usize = 256 << 10;

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The length of each run.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Pairs of runs for each load, after two pairs that warm up.
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u8).range(1..))]
    rounds: u8,
    /// Connections in the memory measurement. Half of them produce, and half fetch.
    #[arg(long, default_value_t = 5_000)]
    connections: usize,
    /// Give each of those connections the full load instead of one batch at a time. At the default
    /// count, that can exceed the kernel's memory for TCP.
    #[arg(long)]
    overload: bool,
    /// Run as the relay, from the first address to the second.
    #[arg(long, hide = true, num_args = 2)]
    relay: Vec<String>,
}

/// A request that a connection sends repeatedly.
#[derive(Clone)]
enum Load {
    /// One batch of 64 records of 1 KiB, with `window` requests in flight.
    Produce {
        frame: Bytes,
        batch_len: usize,
        window: u8,
    },
    /// The start of a partition.
    Fetch { frame: Bytes },
}

pub(super) fn measure(args: &Args, binary: &Path) -> Result<()> {
    if let [from, to] = &args.relay[..] {
        return Runtime::new()?.block_on(relay(from, to));
    }
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files)?;
    let ports = free_ports(2)?;
    let [relay, target] = [0, 1].map(|n| format!("127.0.0.1:{}", ports[n].number()));
    let mut command = Command::new(std::env::current_exe()?);
    command
        .args(std::env::args_os().skip(1))
        .env("FENCEPOST_BIN", binary);
    let _relay = Process::new(command.args(["--relay", &relay, &target]).spawn()?);
    let retention = [
        ("log.retention.check.interval.ms", "500"),
        ("log.initial.task.delay.ms", "0"),
    ];
    let kafka = super::kafka_behind(&relay, &target, &retention, 2048)?;
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let loads = runtime.block_on(prepare(&kafka.address()))?;
    let proxy = Proxy::start_binary(binary, &kafka.address(), "")?;
    let (paths, time) = ([&*relay, &proxy.address], Duration::from_secs(args.seconds));

    println!("| Median (range) | Relay | Proxy | Ratio | Difference |\n|---|---|---|---|---|");
    for (name, loads) in ["Produce, MB/s", "Fetch, MB/s"].into_iter().zip(&loads) {
        compare(name, args.rounds, paths, |path| {
            runtime.block_on(rate(path, loads, loads.len(), time))
        })?;
    }
    compare("Transaction p50, µs", args.rounds, paths, |path| {
        runtime.block_on(transaction_micros(path, time))
    })?;
    let mixed = if args.overload {
        loads[..2].concat()
    } else {
        loads[2].clone()
    };
    let rate = runtime.block_on(rate(&proxy.address, &mixed, args.connections, time * 4));
    let rate = rate.with_context(|| tail(&proxy.log()))?;
    println!(
        "\nPeak RSS with {} active connections: {} MiB, at {rate:.0} MB/s",
        args.connections,
        proxy.process.rss_peak_bytes()? >> 20
    );
    Ok(())
}

async fn relay(from: &str, to: &str) -> Result<()> {
    let listener = TcpListener::bind(from).await?;
    loop {
        let (mut client, _) = listener.accept().await?;
        let mut broker = TcpStream::connect(to).await?;
        client.set_nodelay(true)?;
        broker.set_nodelay(true)?;
        tokio::spawn(async move {
            let size = RELAY_BUFFER;
            tokio::io::copy_bidirectional_with_sizes(&mut client, &mut broker, size, size).await
        });
    }
}

/// Creates the topics, and returns the loads: Produce, Fetch, and both with one batch at a time.
async fn prepare(broker: &str) -> Result<[Vec<Load>; 3]> {
    let client = &mut RawClient::connect(broker).await?;
    let written = ops::create_topic(client, "written", PARTITIONS, &[]).await?;
    let read = ops::create_topic(client, "read", PARTITIONS, &[]).await?;
    let spec = BatchSpec {
        records: vec![Record::value(vec![7; 1024]); 64],
        ..BatchSpec::default()
    };
    let (batch, mut loads) = (spec.build(), [Vec::new(), Vec::new(), Vec::new()]);
    for partition in 0..PARTITIONS {
        let mut request = ops::produce_request("", partition, batch.clone());
        request.topic_data[0].topic_id = written.topics[0].topic_id;
        let frame = encode_request(&request, PRODUCE_VERSION, 0)?;
        for (kind, window) in [(0, 5), (2, 1)] {
            loads[kind].push(Load::Produce {
                frame: frame.clone(),
                batch_len: batch.len(),
                window,
            });
        }
        for _ in 0..16 {
            let response = ops::produce(client, "read", partition, batch.clone()).await?;
            ops::check(response.error_code, "Produce")?;
        }
        for (kind, max_bytes) in [(1, 1 << 20), (2, 1)] {
            let mut request = fetch::request("", &[(partition, 0)], 500, max_bytes);
            request.topics[0].topic_id = read.topics[0].topic_id;
            let frame = encode_request(&request, FETCH_VERSION, 0)?;
            loads[kind].push(Load::Fetch { frame });
        }
    }
    Ok(loads)
}

/// Measures both paths in alternating order, and prints a row.
fn compare(
    name: &str,
    rounds: u8,
    paths: [&str; 2],
    measure: impl Fn(&str) -> Result<f64>,
) -> Result<()> {
    let mut results = [Vec::new(), Vec::new()];
    for round in 0..usize::from(rounds) + 2 {
        for side in [round % 2, 1 - round % 2] {
            results[side].push(measure(paths[side])?);
        }
    }
    let [relay, proxy] = results.map(|runs| spread(runs.into_iter().skip(2)));
    let (ratio, difference) = (proxy.median / relay.median, proxy.median - relay.median);
    println!("| {name} | {relay} | {proxy} | {ratio:.2} | {difference:+.0} |");
    Ok(())
}

/// The median time of a Produce request with one record and its commit, one transaction at a time.
/// The ids take turns, so that none waits for the markers of its previous transaction.
async fn transaction_micros(bootstrap: &str, time: Duration) -> Result<f64> {
    let client = &mut route::connect(bootstrap, Role::Partition("written", 0)).await?;
    let topic_id = ops::metadata(client, "written").await?.topics[0].topic_id;
    let ids: Vec<_> = (0..200).map(|n| format!("id-{n}")).collect();
    txn::await_coordinator(client, &ids[0]).await?;
    let mut sessions = txn::init_producer_ids(client, &ids, 60_000).await?;
    let (end, mut times) = (now() + time, Vec::new());
    while now() < end {
        let turn = times.len() % ids.len();
        let (id, session) = (&ids[turn], sessions[turn]);
        let batch = BatchSpec {
            producer_id: session.0,
            producer_epoch: session.1,
            base_sequence: 0,
            attributes: txn::TRANSACTIONAL,
            records: vec![Record::value(vec![7; 1024])],
            ..BatchSpec::default()
        };
        let mut request = txn::produce_request(id, "", 0, batch.build());
        request.topic_data[0].topic_id = topic_id;
        let start = now();
        let topic = client
            .call(&request, PRODUCE_VERSION)
            .await?
            .responses
            .remove(0);
        ops::check(topic.partition_responses[0].error_code, "Produce")?;
        let ended = client.call(&txn::end_request(id, session, true), 5).await?;
        ops::check(ended.error_code, "EndTxn")?;
        times.push(now() - start);
        sessions[turn] = (ended.producer_id.0, ended.producer_epoch);
    }
    times.sort_unstable();
    Ok(times[times.len() / 2].as_secs_f64() * 1e6)
}

/// The MB/s of record batches over all connections. Any error or closed connection fails the run.
async fn rate(bootstrap: &str, loads: &[Load], connections: usize, time: Duration) -> Result<f64> {
    let (_, leader) = route::find(bootstrap, Role::Partition("read", 0)).await?;
    let mut runs = Vec::new();
    for load in loads.iter().cycle().take(connections) {
        let mut client = RawClient::connect(&leader).await?;
        ops::api_versions(&mut client).await?;
        runs.push(load.clone().run(client, time));
    }
    let start = now();
    let bytes = try_join_all(runs.into_iter().map(tokio::spawn)).await?;
    let bytes = bytes.into_iter().sum::<Result<usize>>()?;
    Ok(bytes as f64 / 1e6 / (now() - start).as_secs_f64())
}

impl Load {
    async fn run(self, mut client: RawClient, time: Duration) -> Result<usize> {
        let (frame, window) = match &self {
            Self::Produce { frame, window, .. } => (frame, *window),
            Self::Fetch { frame } => (frame, 1),
        };
        let (end, mut in_flight, mut bytes) = (now() + time, 0, 0);
        loop {
            if in_flight < window && now() < end {
                client.send_bytes(frame).await?;
                in_flight += 1;
            } else if in_flight > 0 {
                bytes += self.receive(&mut client).await?;
                in_flight -= 1;
            } else {
                return Ok(bytes);
            }
        }
    }

    async fn receive(&self, client: &mut RawClient) -> Result<usize> {
        if let Self::Produce { batch_len, .. } = self {
            let (_, response) = client.receive::<ProduceRequest>(PRODUCE_VERSION).await?;
            ops::check(
                response.responses[0].partition_responses[0].error_code,
                "Produce",
            )?;
            return Ok(*batch_len);
        }
        let (_, response) = client.receive::<FetchRequest>(FETCH_VERSION).await?;
        let partition = &response.responses[0].partitions[0];
        let len = partition.records.as_ref().map_or(0, Bytes::len);
        ensure!(len > 0, "Fetch returned no records: {partition:?}");
        Ok(len)
    }
}
