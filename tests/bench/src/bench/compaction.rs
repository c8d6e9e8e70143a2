//! How fast a topic is compacted in which each key appears ten times, and how much that delays
//! Produce requests to another topic.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bytes::Bytes;
use futures_util::future::try_join;
use kafka_protocol::messages::produce_request::PartitionProduceData;
use store_adapter::runtime::Env;
use tokio::runtime::Builder;

use super::loads::{Sample, p99_ms};
use super::subject::Running;
use super::transactions::INPUT;
use blackbox::raw::batch::{BatchSpec, Record};
use blackbox::raw::{RawClient, ops};
use blackbox::wallclock::now;

const VALUE: [u8; 240] = [7; 240];
/// How often each key is written.
const WRITES_PER_KEY: i64 = 10;
const TIMEOUT: Duration = Duration::from_mins(20);
const PROBE_INTERVAL: Duration = Duration::from_millis(10);

/// Runs the probe without a compaction.
pub(super) fn baseline(broker: &mut Running, time: Duration) -> Result<Sample> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let before = broker.usage()?;
    let mut latencies = runtime.block_on(probe(broker.address(), &Cell::new(now() + time)))?;
    let count = latencies.len() as f64;
    Ok(Sample {
        rate: count / time.as_secs_f64(),
        p99_ms: p99_ms(&mut latencies),
        cost: broker.usage()?.per(&before, count),
    })
}

/// Produces single records at a fixed rate, and returns their latencies.
async fn probe(address: String, until: &Cell<Instant>) -> Result<Vec<Duration>> {
    let client = &mut RawClient::connect(address).await?;
    let record = batch(0..1, Env::real().clock.wall_ms());
    let (mut due, mut latencies) = (now(), Vec::new());
    while due < until.get() {
        // A stall counts for every request that was due during it.
        let overdue = now().saturating_duration_since(due);
        tokio::time::sleep_until(due.into()).await;
        let sent = now();
        produce_to_all(client, INPUT.0, 1, &record).await?;
        latencies.push(overdue + (now() - sent));
        due += PROBE_INTERVAL;
    }
    Ok(latencies)
}

/// Fills a topic, waits for its compaction, and deletes it. Also returns the compaction's seconds,
/// and adds the probe's latencies during them to `latencies`.
pub(super) fn run(
    broker: &mut Running,
    topic: &str,
    shape: (i32, i64),
    records: i64,
    latencies: &mut Vec<Duration>,
) -> Result<(Sample, f64)> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(compact(broker, topic, shape, records, latencies))
}

async fn compact(
    broker: &mut Running,
    topic: &str,
    (partitions, per_batch): (i32, i64),
    records: i64,
    latencies: &mut Vec<Duration>,
) -> Result<(Sample, f64)> {
    let client = &mut RawClient::connect(broker.address()).await?;
    ops::create_topic(client, topic, partitions, &[("segment.ms", "60000")]).await?;
    let end = records / i64::from(partitions);
    let (keys, now_ms) = (end / WRITES_PER_KEY, Env::real().clock.wall_ms());
    let mut bytes = 0;
    for number in 0..end / per_batch {
        let offsets = number * per_batch..(number + 1) * per_batch;
        let batch = batch(offsets.map(|offset| offset % keys), now_ms - 600_000);
        bytes += produce_to_all(client, topic, partitions, &batch).await?;
    }
    // A much later timestamp rolls the segments.
    produce_to_all(client, topic, partitions, &batch(keys..=keys, now_ms)).await?;
    let (before, begin) = (broker.usage()?, now());
    ops::set_config(client, topic, "cleanup.policy", "compact").await?;
    let mut pace = tokio::time::interval(Duration::from_millis(50));
    let until = Cell::new(begin + TIMEOUT);
    let compacted = async {
        loop {
            pace.tick().await;
            let firsts = ops::list_offsets(client, topic, partitions, 1).await?;
            if firsts.iter().all(|first| *first == end - keys) {
                until.set(now());
                return anyhow::Ok((now() - begin).as_secs_f64());
            }
            let is_intact = firsts.iter().all(|first| *first <= end - keys);
            ensure!(is_intact, "{topic}: newest records are gone: {firsts:?}");
            ensure!(now() - begin < TIMEOUT, "{topic} is not compacted");
        }
    };
    let (seconds, probed) = try_join(compacted, probe(broker.address(), &until)).await?;
    latencies.extend(probed);
    let cost = broker.usage()?.per(&before, bytes as f64 / 1e6);
    ops::delete_topic(client, topic).await?;
    let sample = Sample {
        rate: bytes as f64 / 1e6 / seconds,
        p99_ms: None,
        cost,
    };
    Ok((sample, seconds))
}

fn batch(keys: impl Iterator<Item = i64>, timestamp_ms: i64) -> Bytes {
    let record = |key: i64| Record {
        // Scrambled, because real keys are not sorted.
        key: Some(format!("{:016x}", key.wrapping_mul(0x2545_f491_4f6c_dd1d)).into()),
        value: Some(Bytes::from_static(&VALUE)),
    };
    BatchSpec {
        timestamp_ms,
        records: keys.map(record).collect(),
        ..BatchSpec::default()
    }
    .build()
}

/// Sends a batch to every partition in one request. Returns the bytes sent.
async fn produce_to_all(
    client: &mut RawClient,
    topic: &str,
    partitions: i32,
    batch: &Bytes,
) -> Result<usize> {
    let mut request = ops::produce_request(topic, 0, batch.clone());
    let one = PartitionProduceData::default().with_records(Some(batch.clone()));
    let others = (1..partitions).map(|index| one.clone().with_index(index));
    request.topic_data[0].partition_data.extend(others);
    let response = client.call(&request, 9).await?;
    let results = &response.responses[0].partition_responses;
    for result in results {
        ops::check(result.error_code, "Produce")?;
    }
    Ok(results.len() * batch.len())
}
