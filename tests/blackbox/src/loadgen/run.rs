//! A whole run: prepare the topic and the producers, drive the connections, report.

#![allow(
    clippy::cast_precision_loss,
    reason = "rates and quantiles are reported to few digits"
)]

use std::io::{BufRead as _, Write as _};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::MetadataResponse;

use super::config::{Args, Mode, StartAt};
use super::engine::{Limits, Peer, drive};
use super::fetch::{Fetcher, Position};
use super::follow;
use super::produce::{Producer, Schedule};
use super::report::{Report, Tally};
use super::template::{Payload, Template};
use super::transact::{Id, Plan, Transactor};
use crate::raw::batch::Record;
use crate::raw::txn::{self, Dialect};
use crate::raw::{RawClient, ops};
use crate::wallclock;

/// Timeout of the generator's transactions.
const TRANSACTION_TIMEOUT_MS: i32 = 60_000;

/// Runs the load that `args` describe. Blocks, and fails on any error from the broker.
pub fn run(args: &Args) -> Result<Report> {
    args.check()?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    match args.mode {
        Mode::Produce => {
            let (leader, identities) = runtime.block_on(prepare_produce(args))?;
            let mut peers = producers(args, &leader, &identities)?;
            measure(args, &mut peers)
        }
        Mode::Transact if args.follow => runtime.block_on(async {
            ensure_topic(args).await?;
            let cpu_before = cpu_seconds();
            let mut report = follow::transact(args, &ids(args), &records(args)).await?;
            report.client_cpu_seconds = cpu_seconds() - cpu_before;
            Ok(report)
        }),
        Mode::Transact => {
            let prepared = runtime.block_on(prepare_transact(args))?;
            let mut peers = transactors(args, prepared)?;
            measure(args, &mut peers)
        }
        Mode::Fetch => {
            let (leader, positions) = runtime.block_on(prepare_fetch(args))?;
            let mut peers = fetchers(args, &leader, &positions)?;
            measure(args, &mut peers)
        }
    }
}

fn measure<P: Peer>(args: &Args, peers: &mut [P]) -> Result<Report> {
    if args.wait {
        let mut out = std::io::stdout().lock();
        writeln!(out, "ready").and_then(|()| out.flush())?;
        std::io::stdin().lock().read_line(&mut String::new())?;
    }
    let begin = wallclock::now();
    let measure_from = begin + Duration::from_secs_f64(args.warmup_seconds);
    let limits = Limits {
        end: args
            .seconds
            .map(|seconds| measure_from + Duration::from_secs_f64(seconds)),
        bytes: args.bytes,
        stall: Duration::from_secs_f64(args.stall_seconds),
    };
    let mut tally = Tally::new(measure_from)?;
    let cpu_before = cpu_seconds();
    drive(peers, &limits, &mut tally)?;
    let mut report = tally.report();
    report.client_cpu_seconds = cpu_seconds() - cpu_before;
    if report.requests == 0 {
        bail!("no response arrived during the measurement");
    }
    Ok(report)
}

/// User and system time that this process has used.
fn cpu_seconds() -> f64 {
    let spent = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    spent.tv_sec as f64 + spent.tv_nsec as f64 / 1e9
}

/// Address of the leader, and one producer id and epoch per connection.
async fn prepare_produce(args: &Args) -> Result<(String, Vec<Option<(i64, i16)>>)> {
    let (mut client, leader) = prepare_topic(args).await?;
    let mut identities = vec![None; args.connections];
    if !args.no_idempotence {
        for identity in &mut identities {
            *identity = Some(ops::init_producer_id(&mut client).await?);
        }
    }
    Ok((leader, identities))
}

/// A connection, and the address of the topic's leader.
async fn prepare_topic(args: &Args) -> Result<(RawClient, String)> {
    let (client, metadata) = ensure_topic(args).await?;
    Ok((client, ops::sole_leader(&metadata)?))
}

async fn ensure_topic(args: &Args) -> Result<(RawClient, MetadataResponse)> {
    let mut client = RawClient::connect(&args.bootstrap).await?;
    let found = ops::metadata(&mut client, &args.topic).await?;
    let code = found.topics.first().map_or(0, |topic| topic.error_code);
    let metadata = if code == ResponseError::UnknownTopicOrPartition.code() {
        let configs = args.topic_config_pairs()?;
        ops::create_topic(&mut client, &args.topic, args.partitions, &configs).await?
    } else {
        ops::await_topic(&mut client, &args.topic, args.partitions).await?
    };
    Ok((client, metadata))
}

/// Returns the leader's address and the transactional IDs with their sessions. The leader is
/// assumed to be the coordinator of every ID.
async fn prepare_transact(args: &Args) -> Result<(String, Vec<(String, txn::Session)>)> {
    let (mut client, leader) = prepare_topic(args).await?;
    let ids = ids(args);
    txn::await_coordinator(&mut client, &args.id_prefix).await?;
    let sessions = txn::init_producer_ids(&mut client, &ids, TRANSACTION_TIMEOUT_MS).await?;
    Ok((leader, ids.into_iter().zip(sessions).collect()))
}

fn ids(args: &Args) -> Vec<String> {
    let name = |index| format!("{}-{}", args.id_prefix, index * args.id_step);
    (0..args.ids).map(name).collect()
}

/// The records of one transaction.
fn records(args: &Args) -> Vec<Record> {
    let mut random = fastrand::Rng::with_seed(0x5EED);
    let records = (0..args.transaction_records).map(|_| {
        let mut value = vec![0; args.record_bytes];
        random.fill(&mut value);
        Record::value(value)
    });
    records.collect()
}

fn transactors(
    args: &Args,
    (leader, ids): (String, Vec<(String, txn::Session)>),
) -> Result<Vec<Transactor>> {
    let plan = Arc::new(Plan {
        topic: args.topic.clone(),
        dialect: if args.transaction_version == 1 {
            Dialect::V1
        } else {
            Dialect::V2
        },
        records: records(args),
        batches: args.transaction_batches,
        partitions: args.partitions,
        rotation: if args.rotate { args.ids.try_into()? } else { 0 },
        retry: Duration::from_millis(args.retry_ms),
    });
    let count = ids.len();
    let interval = args
        .rate
        .map(|rate| Duration::from_secs_f64(count as f64 / rate));
    let begin = wallclock::now();
    let mut by_connection: Vec<Vec<Id>> = Vec::new();
    by_connection.resize_with(args.connections.min(count), Vec::new);
    let connections = by_connection.len();
    for (index, (name, session)) in ids.into_iter().enumerate() {
        let share = index as f64 / count as f64;
        let schedule = interval.map(|interval| Schedule {
            next: begin + interval.mul_f64(share),
            interval,
        });
        let partition = i32::try_from(index)? % args.partitions;
        let id = Id::new(name, session, partition, begin, schedule);
        by_connection[index % connections].push(id);
    }
    let connect = |ids| Transactor::connect(&leader, Arc::clone(&plan), ids);
    by_connection.into_iter().map(connect).collect()
}

fn producers(
    args: &Args,
    leader: &str,
    identities: &[Option<(i64, i16)>],
) -> Result<Vec<Producer>> {
    let timestamp_ms = i64::try_from(
        std::time::UNIX_EPOCH
            .elapsed()
            .context("the clock is before 1970")?
            .as_millis(),
    )?;
    let tail = Arc::new(Payload::new(
        args.batch_bytes,
        args.record_bytes,
        timestamp_ms,
        args.compression,
    )?);
    let template = Template::new(&args.topic, args.acks, args.batches_per_request, tail)?;
    let template = Arc::new(template);
    let partitions = usize::try_from(args.partitions)?;
    let interval = args.rate_mb.map(|rate| {
        let each = rate * 1e6 / args.connections as f64;
        Duration::from_secs_f64(template.batch_bytes() as f64 / each)
    });
    let begin = wallclock::now();
    let mut producers = Vec::with_capacity(identities.len());
    for (index, &identity) in identities.iter().enumerate() {
        // Connections begin at different partitions, and at different phases of the interval.
        let share = index as f64 / identities.len() as f64;
        let schedule = interval.map(|interval| Schedule {
            next: begin + interval.mul_f64(share),
            interval,
        });
        producers.push(Producer::connect(
            leader,
            Arc::clone(&template),
            identity,
            partitions,
            index * partitions / identities.len(),
            args.in_flight,
            schedule,
        )?);
    }
    Ok(producers)
}

/// Address of the leader, and where to read each partition.
async fn prepare_fetch(args: &Args) -> Result<(String, Vec<Position>)> {
    let mut client = RawClient::connect(&args.bootstrap).await?;
    let count = args.partitions;
    let found = ops::metadata(&mut client, &args.topic).await?;
    let partition_count = found
        .topics
        .first()
        .map_or(0, |topic| topic.partitions.len());
    let partition_count = i32::try_from(partition_count)?.max(count);
    let metadata = ops::await_topic(&mut client, &args.topic, partition_count).await?;
    let ends = ops::list_offsets(&mut client, &args.topic, count, ops::LATEST).await?;
    let positions: Vec<Position> = match args.start_at {
        StartAt::Latest => (0..)
            .zip(ends)
            .map(|(partition, end)| Position {
                partition,
                start: end,
                next: end,
                end: None,
                served_at: 0,
            })
            .collect(),
        StartAt::Earliest => {
            let starts = ops::list_offsets(&mut client, &args.topic, count, ops::EARLIEST).await?;
            let bounds = starts.into_iter().zip(ends);
            let position = |(partition, (start, end))| Position {
                partition,
                start,
                next: start,
                end: Some(end),
                served_at: 0,
            };
            (0..).zip(bounds).map(position).collect()
        }
    };
    Ok((ops::sole_leader(&metadata)?, positions))
}

/// Distributes the partitions over the connections. With more connections than partitions, some are
/// read more than once.
fn fetchers(args: &Args, leader: &str, positions: &[Position]) -> Result<Vec<Fetcher>> {
    let mut fetchers = Vec::with_capacity(args.connections);
    for index in (0..args.groups).flat_map(|_| 0..args.connections) {
        let mine: Vec<Position> = if args.connections <= positions.len() {
            positions
                .iter()
                .skip(index)
                .step_by(args.connections)
                .copied()
                .collect()
        } else {
            vec![positions[index % positions.len()]]
        };
        fetchers.push(Fetcher::connect(leader, args, mine)?);
    }
    Ok(fetchers)
}
