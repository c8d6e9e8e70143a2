//! The trait through which the API reads topics, groups, configuration and recent activity.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use coordinator::machine::producer::ProducerEntry;
use coordinator::machine::txn::Trace;
use coordinator::service::groups::Groups;
use coordinator::volume::format::HistoryLine;

use crate::model::{ConfigEntry, LedPartition, Record, Topic};
use crate::peers::Query;
use crate::views::{BoxFuture, NoPartition};
use crate::{App, Problem};

/// The data of one broker. By default it has none. `at` is a topic and a partition.
#[allow(unused_variables, reason = "the defaults ignore their arguments")]
pub trait DataViews: Send + Sync {
    /// The names of all topics of the cluster, in order.
    fn topic_names(&self) -> Vec<String> {
        Vec::new()
    }

    /// A topic of the cluster.
    fn topic(&self, name: &str) -> Result<Topic, NoPartition> {
        Err(NoPartition::UnknownTopic)
    }

    /// The partitions of a topic that this broker serves, in order.
    fn led(&self, topic: &str) -> Vec<LedPartition> {
        Vec::new()
    }

    /// The groups that this broker coordinates.
    fn groups(&self) -> Option<&Groups> {
        None
    }

    /// When a transaction wrote to a partition, if this broker saw that.
    fn trace(&self, at: (&str, i32), pid: i64, txn_seq: u64, is_active: bool) -> Option<Trace> {
        None
    }

    /// Up to `limit` records of a range of offsets, and the offset to continue from.
    fn records(
        &self,
        at: (&str, i32),
        offsets: Range<i64>,
        limit: usize,
    ) -> BoxFuture<'_, Result<(Vec<Record>, i64), Problem>> {
        Box::pin(async { Err(Problem::no_such("this broker does not show records")) })
    }

    /// Writes an abort marker, unless the producer's state on the partition is no longer `seen`.
    fn abort_hanging(
        &self,
        at: (&str, i32),
        pid: i64,
        seen: ProducerEntry,
    ) -> BoxFuture<'_, Result<(), Problem>> {
        Box::pin(async { Err(Problem::no_such("this broker does not write markers")) })
    }

    /// The configuration, without secrets.
    fn config(&self) -> Vec<ConfigEntry> {
        Vec::new()
    }

    /// The value with which the broker was started.
    fn setting(&self, key: &str) -> Option<String> {
        None
    }

    /// The buffered transitions from sequence number `from` on, and the number of the next one.
    /// `None` once the broker stops.
    fn events(&self, from: u64) -> Option<(Vec<HistoryLine>, u64)> {
        None
    }

    /// Recent seconds since the Unix epoch, each with its commits and aborts.
    fn outcomes(&self) -> Vec<(i64, [u64; 2])> {
        Vec::new()
    }

    /// The time since each poll of other brokers' files last succeeded.
    fn poll_ages(&self) -> Vec<(&'static str, Duration)> {
        Vec::new()
    }
}

impl DataViews for () {}

impl dyn DataViews + '_ {
    pub(crate) fn is_mirror(&self, topic: &str) -> bool {
        self.topic(topic).is_ok_and(|it| it.mirror)
    }
}

/// The available partitions of some topics, each in order.
#[derive(Debug, Default)]
pub(crate) struct TopicOffsets(pub(crate) BTreeMap<String, Vec<LedPartition>>);

impl TopicOffsets {
    pub(crate) fn get(&self, topic: &str, partition: i32) -> Option<&LedPartition> {
        let all = self.0.get(topic)?;
        all.get(
            all.binary_search_by_key(&partition, |it| it.partition)
                .ok()?,
        )
    }

    /// The partitions that this broker leads.
    pub(crate) fn local(app: &App, topics: impl IntoIterator<Item = String>) -> Self {
        let led = topics.into_iter().map(|topic| {
            let mut led = app.txns.data().led(&topic);
            for partition in &mut led {
                partition.leader = app.txns.broker();
            }
            (topic, led)
        });
        Self(led.collect())
    }

    /// Queries every leader.
    pub(crate) async fn fetch(app: &App, topics: BTreeSet<String>) -> Result<Self, Problem> {
        if topics.is_empty() {
            return Ok(Self::default());
        }
        let others = app.query_peers::<BTreeMap<String, Vec<_>>>(Query::Ends(topics.clone()));
        let (local, (parts, _)) =
            tokio::join!(app.run_blocking(|app| Self::local(app, topics)), others);
        let mut offsets = local?;
        for (topic, remote) in parts.into_iter().flatten() {
            let all = offsets.0.entry(topic).or_default();
            all.extend(remote);
            // Two brokers can report a partition that has just moved.
            all.sort_by_key(|it| (it.partition, -it.high_watermark));
            all.dedup_by_key(|it| it.partition);
        }
        Ok(offsets)
    }
}

impl App {
    pub(crate) fn hides_contents(&self) -> bool {
        self.is_restricted || !self.is_enabled("admin.record.contents.enable")
    }

    /// The value of a boolean config that is true by default.
    pub(crate) fn is_enabled(&self, key: &str) -> bool {
        let value = self.txns.data().setting(key);
        value.is_none_or(|value| value.eq_ignore_ascii_case("true"))
    }
}
