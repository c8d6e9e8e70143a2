//! Two topics that keep compaction and retention busy, in the journals that the pipelines use.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use super::scenario::committed;
use crate::flights::broker::Broker;
use crate::flights::deadline::{Deadline, pause};
use crate::process::output;
use crate::raw::{RawClient, ops};

const COMPACTED: &str = "compacted";
const EXPIRING: &str = "expiring";
const PARTITIONS: i32 = 6;
pub(super) const TOPICS: [&str; 2] = [COMPACTED, EXPIRING];
/// The number of distinct keys in each topic.
pub(super) const KEYS: usize = 50;
/// The settings of the brokers.
pub(super) const SETTINGS: [(&str, &str); 4] = [
    ("log.initial.task.delay.ms", "0"),
    ("log.retention.check.interval.ms", "2000"),
    ("log.cleaner.backoff.ms", "2000"),
    ("journal.segment.bytes", "1048576"),
];

pub(super) async fn create_topics(client: &mut RawClient) -> Result<()> {
    let compact = [
        ("cleanup.policy", "compact"),
        ("max.compaction.lag.ms", "4000"),
    ];
    ops::create_topic(client, COMPACTED, PARTITIONS, &compact).await?;
    let expire = [("retention.ms", "4000"), ("segment.ms", "2000")];
    ops::create_topic(client, EXPIRING, PARTITIONS, &expire).await?;
    Ok(())
}

/// The number of records that have been removed from each topic.
#[derive(Debug, Default)]
pub(super) struct Cleanup([usize; 2]);

impl Cleanup {
    /// Waits until both compaction and retention have removed records since the last call.
    pub(super) fn await_progress(&mut self, broker: &Broker) -> Result<()> {
        let deadline = Deadline::after(Duration::from_mins(3));
        for (topic, before) in TOPICS.into_iter().zip(&mut self.0) {
            *before = loop {
                match removed(broker, topic) {
                    Ok(removed) if removed > *before => break removed,
                    last => deadline.check(&format!("more cleanup of {topic} ({last:?})"))?,
                }
                pause(Duration::from_secs(1));
            };
        }
        Ok(())
    }

    /// Checks that `values` were appended once, and that each key has kept its latest value.
    pub(super) fn verify(&self, broker: &Broker, values: &[&[u8]]) -> Result<()> {
        for topic in TOPICS {
            let (sent, appended) = (values.len(), appended(broker, topic)?);
            ensure!(
                sent == appended,
                "{topic}: {sent} records sent, {appended} appended"
            );
        }
        let kept = String::from_utf8(committed(broker, COMPACTED, "%k\t%s\n")?)?;
        let mut latest = BTreeMap::new();
        latest.extend(kept.lines().filter_map(|line| line.split_once('\t')));
        for (number, value) in values.iter().enumerate().rev().take(KEYS) {
            let (key, value) = ((number % KEYS).to_string(), str::from_utf8(value)?);
            let found = latest.get(key.as_str());
            ensure!(
                found == Some(&value),
                "{COMPACTED}: key {key} has {found:?}, not {value}"
            );
        }
        let [compacted, expired] = self.0;
        println!("compaction removed {compacted} records, and retention {expired}");
        Ok(())
    }
}

/// A lower bound, because records may arrive between the two queries.
fn removed(broker: &Broker, topic: &str) -> Result<usize> {
    Ok(appended(broker, topic)?.saturating_sub(committed(broker, topic, ".")?.len()))
}

/// The sum of the end offsets.
fn appended(broker: &Broker, topic: &str) -> Result<usize> {
    let mut query = Command::new("kcat");
    query.args(["-Q", "-m", "30", "-b", &broker.address().to_string()]);
    query.args((0..PARTITIONS).map(|partition| format!("-t{topic}:{partition}:-1")));
    let offset = |line: &str| {
        let number = line.rsplit(' ').next().unwrap_or_default();
        number.parse::<usize>().context(line.to_owned())
    };
    output(&mut query)?.lines().map(offset).sum()
}
