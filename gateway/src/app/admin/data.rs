//! Implements the admin API's [`DataViews`] on a running broker: topics, records, groups,
//! configuration and recent transaction activity.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use admin_api::Problem;
use admin_api::views::{
    ArchiveUsage, BoxFuture, ConfigEntry, DataViews, LedPartition, NoPartition, Scan, Topic,
};
use coordinator::machine::producer::ProducerEntry;
use coordinator::machine::txn::Trace;
use coordinator::service::groups::Groups;
use coordinator::volume::format::HistoryLine;
use gateway_inspector::shared::RETENTION_KEYS;
use gateway_inspector::shared::resets::{check_altered, check_commit};
use kafka_protocol::protocol::StrBytes;
use store_adapter::ids::ProducerId;

use super::{config, records};
use crate::app::boot::RunningBroker;
use crate::broker::txns::activity::Activity;
use crate::broker::{Broker, HostedTopic, TopicLookupError};
use crate::client::groups::{COMMIT_VERSION_MAX, commit_request};
use crate::client::share_groups::alter_request;
use crate::client::topics::PartitionId;
use crate::partition::{Isolation, Partition};
use crate::protocol::api::{AnyRequest, AnyResponse, RequestContext, Staged};

#[derive(Debug)]
pub(super) struct BrokerData {
    broker: Arc<Broker>,
    activity: Arc<Activity>,
}

impl BrokerData {
    pub(super) fn of(running: &RunningBroker) -> Self {
        Self {
            broker: Arc::clone(&running.broker),
            activity: Arc::clone(&running.history.activity),
        }
    }

    fn end_hanging(
        &self,
        topic_partition: (&str, i32),
        pid: i64,
        expected: ProducerEntry,
        commit: bool,
    ) -> BoxFuture<'_, Result<(), Problem>> {
        let partition = leader_partition(&self.broker, topic_partition.0, topic_partition.1);
        Box::pin(async move {
            let ticket = partition?.end_if_unchanged(ProducerId(pid), &expected, commit);
            let ticket = ticket.ok_or_else(|| {
                Problem::precondition_failed(
                    "the producer has written in the meantime; no marker was written",
                )
            })?;
            let written = ticket.outcome().await.map(drop);
            written.map_err(|error| {
                Problem::retry_later(format!("failed to write the marker: {error}"))
            })
        })
    }
}

fn hosted_topic(broker: &Broker, topic: &str) -> Result<Arc<HostedTopic>, NoPartition> {
    if !broker.valid_topic_name(topic) {
        return Err(NoPartition::UnknownTopic);
    }
    let hosted = broker.find_topic(&StrBytes::from_string(topic.to_owned()));
    hosted.map_err(|reason| match reason {
        TopicLookupError::Unknown => NoPartition::UnknownTopic,
        TopicLookupError::Damaged => NoPartition::Damaged,
    })
}

/// A partition that this broker leads.
pub(super) fn leader_partition(
    broker: &Broker,
    topic: &str,
    partition: i32,
) -> Result<Arc<Partition>, NoPartition> {
    let partition = hosted_topic(broker, topic)?.partition(partition);
    let partition = partition.ok_or(NoPartition::UnknownPartition)?;
    partition.map_err(|error| NoPartition::Unavailable(error.to_string()))
}

fn topic_view(hosted: &HostedTopic) -> Topic {
    let mut topic = Topic::default();
    topic.name = hosted.name.to_string();
    topic.id = hosted.id.to_string();
    topic.partition_count = i32::try_from(hosted.partitions.len()).unwrap_or(i32::MAX);
    topic.mirror = hosted.is_mirror;
    topic.configs.clone_from(&hosted.configs);
    let (rules, limits) = (&hosted.rules, hosted.rules.retention);
    let policies = [
        rules.compact.then_some("compact"),
        rules.delete.then_some("delete"),
    ];
    let policy = policies.into_iter().flatten().collect::<Vec<_>>().join(",");
    let values = [
        policy,
        limits.retention_ms.to_string(),
        limits.retention_bytes.to_string(),
    ];
    topic.retention = RETENTION_KEYS
        .map(str::to_owned)
        .into_iter()
        .zip(values)
        .collect();
    topic
}

impl DataViews for BrokerData {
    fn topic_names(&self) -> Vec<String> {
        let topics = self.broker.topics();
        topics.iter().map(|it| it.name.to_string()).collect()
    }

    fn topic(&self, name: &str) -> Result<Topic, NoPartition> {
        hosted_topic(&self.broker, name).map(|it| topic_view(&it))
    }

    /// The offsets of the topic's partitions that this broker leads.
    fn led(&self, topic: &str) -> Vec<LedPartition> {
        let Ok(topic) = hosted_topic(&self.broker, topic) else {
            return Vec::new();
        };
        let numbers = (0..).map_while(|number| Some((number, topic.partition(number)?)));
        let led = numbers.filter_map(|(number, partition)| {
            let (visible, since) = partition.ok()?.oldest_open_txn_start();
            let mut led = LedPartition::default();
            led.partition = number;
            led.log_start_offset = visible.log_start;
            led.last_stable_offset = visible.last_stable;
            led.high_watermark = visible.high_watermark;
            led.held_since_ms = since;
            Some(led)
        });
        led.collect()
    }

    fn groups(&self) -> Option<&Groups> {
        Some(self.broker.groups())
    }

    /// When a producer's transaction number `txn_seq` first and last wrote to a partition.
    fn trace(
        &self,
        topic_partition: (&str, i32),
        pid: i64,
        txn_seq: u64,
        is_active: bool,
    ) -> Option<Trace> {
        let partition =
            leader_partition(&self.broker, topic_partition.0, topic_partition.1).ok()?;
        partition.trace(ProducerId(pid), txn_seq, is_active)
    }

    fn scan<'a>(
        &'a self,
        (topic, n): (&'a str, i32),
        scan: Scan,
    ) -> BoxFuture<'a, Result<Scan, Problem>> {
        Box::pin(
            async move { records::read(&*leader_partition(&self.broker, topic, n)?, scan).await },
        )
    }

    fn offset_at<'a>(
        &'a self,
        (topic, n): (&'a str, i32),
        timestamp_ms: i64,
    ) -> BoxFuture<'a, Result<Option<i64>, Problem>> {
        Box::pin(async move {
            let partition = leader_partition(&self.broker, topic, n)?;
            let found = partition.offset_for_timestamp(timestamp_ms, Isolation::ReadUncommitted);
            let offset = found.await.map_err(records::read_problem)?.offset;
            Ok((offset >= 0).then_some(offset))
        })
    }

    fn sizes<'a>(&'a self, topic: &'a str) -> BoxFuture<'a, Result<BTreeMap<i32, u64>, Problem>> {
        Box::pin(async move {
            let mut sizes = BTreeMap::new();
            let partitions = &hosted_topic(&self.broker, topic)?.partitions;
            let uncounted = self.broker.uncounted_bytes(partitions.clone()).await;
            for (n, partition) in (0..).zip(partitions) {
                let parts = self
                    .broker
                    .size_of(partition)
                    .zip(uncounted.get(&partition.id()));
                sizes.extend(parts.map(|(size, uncounted)| (n, size.bytes + uncounted)));
            }
            Ok(sizes)
        })
    }

    fn commit_offsets<'a>(
        &'a self,
        group: &'a str,
        offsets: &'a BTreeMap<(String, i32), i64>,
    ) -> BoxFuture<'a, Result<(), Problem>> {
        let offsets = offsets.iter();
        let offsets = offsets.map(|((topic, n), offset)| (PartitionId::new(topic, *n), *offset));
        let offsets: BTreeMap<_, _> = offsets.collect();
        Box::pin(async move {
            let (request, version) = if let Ok(Some(_)) = self.broker.groups().share_group(group) {
                let request = Box::new(alter_request(group, &offsets));
                (AnyRequest::AlterShareGroupOffsets(request), 0)
            } else {
                let commits = offsets.iter().map(|(tp, offset)| (tp, *offset, ""));
                let request = Box::new(commit_request(group, commits));
                (AnyRequest::OffsetCommit(request), COMMIT_VERSION_MAX)
            };
            let now = self.broker.env().clock.monotonic();
            let context = RequestContext::internal(None, version, now);
            let response = match self.broker.call_any(&context, request).await {
                Staged::Now(response) => Some(response),
                Staged::Later(response) => Some(response.await),
                _ => None,
            };
            match response {
                Some(AnyResponse::OffsetCommit(response)) => check_commit(&response, offsets.len()),
                Some(AnyResponse::AlterShareGroupOffsets(it)) => check_altered(&it, offsets.len()),
                _ => Err(Problem::internal("the reset had no response".to_owned())),
            }
        })
    }

    fn abort_hanging(
        &self,
        partition: (&str, i32),
        pid: i64,
        expected: ProducerEntry,
    ) -> BoxFuture<'_, Result<(), Problem>> {
        self.end_hanging(partition, pid, expected, false)
    }

    fn commit_hanging(
        &self,
        partition: (&str, i32),
        pid: i64,
        expected: ProducerEntry,
    ) -> BoxFuture<'_, Result<(), Problem>> {
        self.end_hanging(partition, pid, expected, true)
    }

    fn config(&self) -> Vec<ConfigEntry> {
        let (settings, dynamic) = (
            &self.broker.config().settings,
            self.broker.dynamic_configs(),
        );
        config::entries(settings, &dynamic)
    }

    fn archive_usage(&self) -> Option<ArchiveUsage> {
        self.broker.archive_usage().map(|it| ArchiveUsage {
            local_bytes: it.local_bytes,
            remote_bytes: it.archived_bytes,
            backlog_bytes: it.backlog_bytes,
            lag_ms: it.lag_ms,
        })
    }

    fn durability(&self) -> Option<String> {
        self.broker.durability().map(str::to_owned)
    }

    fn setting(&self, key: &str) -> Option<String> {
        Some(self.broker.config().settings.get(key).value)
    }

    /// Transaction transitions from sequence number `from` on, and the next sequence number. `None`
    /// during shutdown.
    fn events(&self, from: u64) -> Option<(Vec<HistoryLine>, u64)> {
        let (events, next) = self.activity.events(from);
        let lines = events
            .iter()
            .map(|it| HistoryLine::of(&it.id, &it.transition));
        (!self.broker.is_stopping()).then(|| (lines.collect(), next))
    }

    /// `(Unix second, [commits, aborts])` for recent seconds.
    fn outcomes(&self) -> Vec<(i64, [u64; 2])> {
        self.activity.outcomes()
    }

    /// The time since each kind of poll of other brokers' files last succeeded.
    fn poll_ages(&self) -> Vec<(&'static str, Duration)> {
        let now = self.broker.env().clock.monotonic();
        let last_polls = self.broker.wakeups().last_polls.lock();
        let age = |(kind, at): (&&'static str, &Duration)| (*kind, now.saturating_sub(*at));
        last_polls.iter().map(age).collect()
    }
}
