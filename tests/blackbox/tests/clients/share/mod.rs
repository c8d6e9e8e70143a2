//! Share groups with real clients and Kafka's tools.

mod history;
mod kills;
mod tools;

use std::time::Duration;

use anyhow::{Context as _, Result};
use blackbox::flights::broker::Broker;
use blackbox::flights::deadline::{Deadline, pause};
use blackbox::raw::batch::{BatchSpec, Record};
use blackbox::raw::route::{self, Role};
use blackbox::raw::{RawClient, ops};

const TOPIC: &str = "jobs";
const GROUP: &str = "workers";
const LIMIT: Duration = Duration::from_mins(2);
/// Short timeouts, and a delivery limit that the kills do not exhaust.
const SETTINGS: &[(&str, &str)] = &[
    ("group.share.min.heartbeat.interval.ms", "500"),
    ("group.share.heartbeat.interval.ms", "500"),
    ("group.share.min.session.timeout.ms", "4000"),
    ("group.share.session.timeout.ms", "4000"),
    ("group.share.min.record.lock.duration.ms", "5000"),
    ("group.share.record.lock.duration.ms", "5000"),
    ("group.share.delivery.count.limit", "10"),
];

fn block_on<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().build()?.block_on(work)
}

/// Retries until `attempt` succeeds, and returns its last error after the time limit.
fn eventually<T>(mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let deadline = Deadline::after(LIMIT);
    loop {
        match attempt() {
            Ok(value) => return Ok(value),
            Err(error) => deadline.check("success").context(error)?,
        }
        pause(Duration::from_millis(100));
    }
}

/// Creates the topic, and configures the group to read all its committed records.
fn prepare(broker: &Broker, partitions: i32) -> Result<()> {
    block_on(async {
        let client = &mut RawClient::connect(broker.address()).await?;
        ops::set_group_config(client, GROUP, "share.auto.offset.reset", "earliest").await?;
        ops::set_group_config(client, GROUP, "share.isolation.level", "read_committed").await?;
        ops::create_topic(client, TOPIC, partitions, &[]).await?;
        Ok(())
    })
}

/// Produces one record, and returns its offset.
fn produce(broker: &Broker, partition: i32, value: &str) -> Result<i64> {
    let batch = BatchSpec {
        records: vec![Record::value(value.to_owned())],
        ..BatchSpec::default()
    };
    block_on(async {
        let role = Role::Partition(TOPIC, partition);
        let mut leader = route::connect(&broker.address().to_string(), role).await?;
        let response = ops::produce(&mut leader, TOPIC, partition, batch.build()).await?;
        ops::check(response.error_code, "Produce")?;
        Ok(response.base_offset)
    })
}
