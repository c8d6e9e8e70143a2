//! Row 17: how fast a topic is compacted of which a tenth stays.

#![allow(
    clippy::cast_precision_loss,
    reason = "rates are reported to few digits"
)]

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use kafka_protocol::messages::produce_request::PartitionProduceData;
use store_adapter::runtime::Env;
use tokio::runtime::Builder;

use super::results::{CPU_PER_GB, Case, MB_PER_SECOND, Results};
use super::subject::{Running, Subject};
use super::{Args, progress};
use crate::raw::batch::{BatchSpec, Record};
use crate::raw::{RawClient, ops};
use crate::wallclock::now;

/// Partitions that are written side by side, and records of a batch.
const SHAPES: [(i32, i64); 2] = [(1, 256), (50, 2)];
const VALUE: [u8; 240] = [7; 240];
/// How often each key is written.
const TIMES: i64 = 10;
const PATIENCE: Duration = Duration::from_mins(20);

/// Measures each shape, behind a small topic that warms the broker up.
pub(super) fn measure(
    args: &Args,
    subject: Subject,
    dir: &Path,
    results: &mut Results,
) -> Result<()> {
    let records: i64 = if args.quick { 64_000 } else { 2_048_000 };
    let mut broker = Running::with(subject, dir, &[("log.cleaner.backoff.ms", "20")])?;
    let runtime = Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(compact(&mut broker, (2, 16), records / 10))?;
    for (partitions, per_batch) in SHAPES {
        let what = format!("compaction, {partitions} partitions, {per_batch} records a batch");
        progress(&what);
        let (rate, cpu) =
            runtime.block_on(compact(&mut broker, (partitions, per_batch), records))?;
        let of_cpu = format!("broker CPU, {what}");
        for (what, unit, value) in [(what, MB_PER_SECOND, rate), (of_cpu, CPU_PER_GB, cpu)] {
            results.add(
                subject,
                Case {
                    row: 17,
                    what,
                    unit,
                },
                value,
            );
        }
    }
    Ok(())
}

/// Fills a topic and then has it compacted: MB of batches a second, and processor seconds per GB.
async fn compact(
    broker: &mut Running,
    (partitions, per_batch): (i32, i64),
    records: i64,
) -> Result<(f64, f64)> {
    let topic = format!("compacted-{partitions}");
    let client = &mut RawClient::connect(broker.address()).await?;
    ops::create_topic(client, &topic, partitions, &[("segment.ms", "60000")]).await?;
    let end = records / i64::from(partitions);
    let (keys, now_ms) = (end / TIMES, Env::real().clock.wall_ms());
    let mut bytes = 0;
    for number in 0..end / per_batch {
        let offsets = number * per_batch..(number + 1) * per_batch;
        let batch = batch(offsets.map(|offset| offset % keys), now_ms - 600_000);
        bytes += to_all(client, &topic, partitions, &batch).await?;
    }
    // So much later that it closes the segments.
    to_all(client, &topic, partitions, &batch(keys..=keys, now_ms)).await?;
    let (cpu, begin) = (broker.process().cpu_seconds()?, now());
    ops::set_config(client, &topic, "cleanup.policy", "compact").await?;
    let mut pace = tokio::time::interval(Duration::from_millis(50));
    loop {
        pace.tick().await;
        let firsts = ops::list_offsets(client, &topic, partitions, 1).await?;
        if firsts.iter().all(|first| *first == end - keys) {
            break;
        }
        let whole = firsts.iter().all(|first| *first <= end - keys);
        ensure!(whole, "{topic}: newest records are gone: {firsts:?}");
        ensure!(now() - begin < PATIENCE, "{topic} is not compacted");
    }
    let rate = bytes as f64 / 1e6 / (now() - begin).as_secs_f64();
    let cpu = (broker.process().cpu_seconds()? - cpu) / (bytes as f64 / 1e9);
    ops::delete_topic(client, &topic).await?;
    Ok((rate, cpu))
}

fn batch(keys: impl Iterator<Item = i64>, timestamp_ms: i64) -> Bytes {
    let record = |key: i64| Record {
        // In no order, as keys come.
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

/// Sends a batch to every partition, in one request; how many bytes that is.
async fn to_all(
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
    let answers = &response.responses[0].partition_responses;
    for answer in answers {
        ops::check(answer.error_code, "Produce")?;
    }
    Ok(answers.len() * batch.len())
}
