//! Offset commits from raw clients, so that no client library's pauses are in the figures.

use std::collections::VecDeque;

use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;
use kafka_protocol::messages::OffsetCommitRequest;
use tokio::runtime::Builder;

use super::loads::{RunTime, Sample, p99_ms};
use super::subject::Running;
use super::transactions::INPUT;
use blackbox::raw::{RawClient, group, ops};
use blackbox::wallclock::now;

/// Commits in flight on each connection.
const IN_FLIGHT: usize = 5;

/// Commits as fast as the broker responds, with a connection for each group.
pub(super) fn run(broker: &mut Running, groups: usize, span: RunTime) -> Result<Sample> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let address = broker.address();
    let clients = runtime.block_on(try_join_all((0..groups).map(async |number| {
        let (mut client, name) = (
            RawClient::connect(&address).await?,
            format!("commits-{number}"),
        );
        group::await_coordinator(&mut client, &name).await?;
        anyhow::Ok((client, name))
    })))?;
    let before = broker.usage()?;
    let from = now() + span.warm_up;
    let end = from + span.time;
    let loads = clients.into_iter().map(async |(mut client, name)| {
        let (mut sent, mut in_flight, mut latencies) = (0, VecDeque::new(), Vec::new());
        loop {
            while in_flight.len() < IN_FLIGHT && (sent == 0 || now() < end) {
                sent += 1;
                in_flight.push_back(now());
                send(&mut client, &name, sent).await?;
            }
            let Some(since) = in_flight.pop_front() else {
                break;
            };
            receive(&mut client).await?;
            if (from..end).contains(&now()) {
                latencies.push(now() - since);
            }
        }
        let kept = group::committed(&mut client, &name, INPUT.0, 1).await?;
        ensure!(kept == [sent], "{name}: committed {sent}, found {kept:?}");
        Ok((sent, latencies))
    });
    let done = runtime.block_on(try_join_all(loads))?;
    let all: i64 = done.iter().map(|(sent, _)| sent).sum();
    let cost = broker.usage()?.per(&before, all as f64);
    let mut latencies: Vec<_> = done.into_iter().flat_map(|(_, times)| times).collect();
    Ok(Sample {
        rate: latencies.len() as f64 / span.time.as_secs_f64(),
        p99_ms: p99_ms(&mut latencies),
        cost,
    })
}

/// Sends a commit for partition 0 of the input topic.
pub(super) async fn send(client: &mut RawClient, name: &str, offset: i64) -> Result<()> {
    let request = group::commit_request(name, ("", -1), INPUT.0, &[(0, offset)]);
    client.send(&request, group::COMMIT_VERSION).await.map(drop)
}

pub(super) async fn receive(client: &mut RawClient) -> Result<()> {
    let version = group::COMMIT_VERSION;
    let (_, response) = client.receive::<OffsetCommitRequest>(version).await?;
    let topic = response.topics.first().context("no topic")?;
    let first = topic.partitions.first().context("no partition")?;
    ops::check(first.error_code, "OffsetCommit")
}
