//! The task that moves older records to the store's archive, according to each topic's configs.

use std::collections::BTreeMap;
use std::time::Duration;

use coordinator::service::cluster::{ClusterNode, Configs};
use futures_util::StreamExt as _;
use futures_util::future::{join, join3};
use store_adapter::ids::LogId;
use store_adapter::store::StoreError;
use store_adapter::store::archive::{Archive, LocalRetention, Usage};
use uuid::Uuid;

use super::custody::StableOffsets;
use super::{Broker, HostedTopic, TopicError};
use crate::config::topic_config;

const LOCAL_RETENTION_MS: i64 = 600_000;
/// The value of `local.retention.*` that defers to the next default.
const UNSET: i64 = -2;
const PASS_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between probes of the bucket, between deletions, and between failing passes.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const VERIFY_INTERVAL: Duration = Duration::from_secs(15);

/// When the less frequent steps are next due. A failure resets it.
#[derive(Default)]
struct Timers {
    verify: Duration,
    delete: Duration,
    /// Why the last deletion failed. That does not hold up any move.
    delete_error: Option<StoreError>,
    stable: Option<StableOffsets>,
}

impl Broker {
    pub(crate) fn has_archive(&self) -> bool {
        self.store.archive().is_some()
    }

    pub(crate) fn archive_usage(&self) -> Option<Usage> {
        Some(self.store.archive()?.usage())
    }

    pub(crate) fn archive_problem(&self) -> Option<String> {
        let outage = self.store.archive()?.check_outage().err();
        outage
            .map(StoreError::into_reason)
            .or_else(|| self.registry.archive_problem.lock().clone())
            .or_else(|| self.registry.catalog_problem.lock().clone())
    }

    pub(crate) fn archives_by_default(&self, configs: &Configs) -> bool {
        self.has_archive()
            && !topic_config::resolve(&self.topic_defaults().rules, configs)
                .rules
                .compact
    }

    /// Fails if a topic cannot become compacted.
    pub(super) async fn check_not_archived(&self, topic: Uuid) -> Result<(), TopicError> {
        let Some(archive) = self.store.archive() else {
            return Ok(());
        };
        Err(TopicError::InvalidConfig(match archive.topics().await {
            Ok(topics) if !topics.contains(&topic) => return Ok(()),
            Ok(_) => "A topic that has archived records cannot be compacted. Set \
                      remote.storage.enable=false and delete those records, or copy the topic."
                .to_owned(),
            Err(error) => format!("Failed to check for archived records: {error}"),
        }))
    }

    /// `None` if the topic stays in the database. An invalid config may have been meant for that.
    fn local_retention(&self, topic: &HostedTopic) -> Option<LocalRetention> {
        let enable = topic.configs.get("remote.storage.enable");
        let is_disabled = enable.is_some_and(|it| it.trim().eq_ignore_ascii_case("false"));
        if is_disabled || topic.rules.compact || !topic.config_errors.is_empty() {
            return None;
        }
        let limit = |key, default| self.local_limit(Some(&topic.configs), key, default);
        Some(LocalRetention {
            ms: limit("log.local.retention.ms", LOCAL_RETENTION_MS),
            bytes: limit("log.local.retention.bytes", -1),
        })
    }

    fn local_limit(&self, topic: Option<&Configs>, key: &str, default: i64) -> Option<u64> {
        let defaults = self.topic_defaults();
        let dynamic = [
            topic.and_then(|it| it.get(&key["log.".len()..])),
            defaults.local_configs.get(key),
        ];
        let values = dynamic.into_iter().flatten().map(String::as_str);
        let mut values = values
            .chain(self.config.settings.configured(key))
            .flat_map(|it| it.trim().parse());
        u64::try_from(values.find(|it| *it != UNSET).unwrap_or(default)).ok()
    }

    /// The pace of the archive's upkeep: the default local retention, from 10 s to 10 minutes.
    pub(super) fn archive_period(&self) -> Duration {
        let ms = self.local_limit(None, "log.local.retention.ms", LOCAL_RETENTION_MS);
        Duration::from_millis(ms.unwrap_or(u64::MAX).clamp(10_000, 600_000))
    }

    /// Runs until it is dropped, unless the store has no archive.
    pub(super) async fn run_archive(&self, node: &ClusterNode) {
        let (Some(archive), clock) = (self.store.archive(), &self.env.clock) else {
            return;
        };
        let probes = async {
            loop {
                let is_up = archive.probe().await.is_ok();
                clock
                    .sleep(if is_up { CHECK_INTERVAL } else { PASS_INTERVAL })
                    .await;
            }
        };
        let passes = async {
            let mut timers = Timers::default();
            loop {
                let has_more = self.archive_once(archive, node, &mut timers).await;
                let error = has_more
                    .clone()
                    .err()
                    .or(timers.delete_error.clone())
                    .map(StoreError::into_reason);
                self.report_archive(error.or_else(|| self.uncompactable_topic()));
                match has_more {
                    Ok(true) => {}
                    Ok(false) => clock.sleep(PASS_INTERVAL).await,
                    Err(_) => {
                        timers = Timers::default();
                        clock.sleep(CHECK_INTERVAL).await;
                    }
                }
            }
        };
        let custody = async {
            if let Some(it) = archive.custody() {
                join(self.watch_damage(it), self.keep_catalog(it, node)).await;
            }
        };
        Box::pin(join3(probes, passes, custody)).await;
    }

    fn report_archive(&self, problem: Option<String>) {
        let before = std::mem::replace(&mut *self.registry.archive_problem.lock(), problem.clone());
        match problem {
            _ if problem == before => {}
            Some(reason) => tracing::warn!(reason, "the archive needs attention"),
            None => tracing::info!("the archive works"),
        }
    }

    /// A change of the default policy, or one during a topic's first move, is not rejected.
    fn uncompactable_topic(&self) -> Option<String> {
        let mut compacted = self.topics().into_iter().filter(|it| it.rules.compact);
        let topic =
            compacted.find(|it| it.partitions.iter().any(|it| it.archived_end().is_some()))?;
        Some(format!(
            "topic {} is not compacted while it has archived records",
            topic.name
        ))
    }

    async fn start_archiving(
        &self,
        archive: &dyn Archive,
        node: &ClusterNode,
    ) -> Result<(), StoreError> {
        let obstacle = if !self.config.settings.is_true("store.format.upgrade.enable") {
            "store.format.upgrade.enable is false".to_owned()
        } else if !node.refresh().await {
            "the other brokers are unknown".to_owned()
        } else if let Some(broker) = node.broker_without_archive() {
            format!("broker {} does not have the same archive", broker.0)
        } else {
            archive.start().await?;
            tracing::info!("archiving has started; every broker now needs this archive");
            return archive.verify().await.map(drop);
        };
        Err(StoreError::Unavailable(format!(
            "archiving has not started: {obstacle}"
        )))
    }

    /// Returns whether more records are due.
    async fn archive_once(
        &self,
        archive: &dyn Archive,
        node: &ClusterNode,
        timers: &mut Timers,
    ) -> Result<bool, StoreError> {
        let mut logs = Vec::new();
        for topic in self.topics() {
            let rule = self.local_retention(&topic);
            logs.extend(
                topic
                    .partitions
                    .iter()
                    .map_while(|it| Some((it.stored_log(), rule?))),
            );
        }
        // This comes first, because it also measures the backlog.
        let (due, now) = (archive.due(logs).await?, self.env.clock.monotonic());
        archive.check_outage()?;
        if now >= timers.verify {
            timers.verify = self.verify_archive(archive, node).await?;
        }
        if now >= timers.delete {
            let ms = self
                .config
                .settings
                .get("archive.delete.delay.ms")
                .value
                .trim()
                .parse();
            timers.delete_error = archive
                .delete_unused(ms.map_or(Duration::MAX, Duration::from_millis))
                .await
                .err();
            timers.delete = now + CHECK_INTERVAL;
        }
        // This is not cancelled, because a snapshot's write must end before the next begins.
        let (mut ends, prepared) = self.prepare_archiving(due).await;
        self.save_snapshots(&mut ends, &mut timers.stable).await?;
        ends.extend(self.copies_to_archive());
        // A large backlog takes long, and must stop moving if the bucket turns out to be wrong.
        let checks = async {
            loop {
                self.env
                    .clock
                    .sleep(timers.verify.saturating_sub(self.env.clock.monotonic()))
                    .await;
                timers.verify = self.verify_archive(archive, node).await?;
            }
        };
        tokio::select! {
            biased;
            error = checks => error,
            has_more = archive.move_records(ends) => prepared.and(has_more),
        }
    }

    /// Returns when that is next due.
    async fn verify_archive(
        &self,
        archive: &dyn Archive,
        node: &ClusterNode,
    ) -> Result<Duration, StoreError> {
        if !archive.verify().await? {
            self.start_archiving(archive, node).await?;
        }
        node.require_archive();
        Ok(self.env.clock.monotonic() + VERIFY_INTERVAL)
    }

    /// Returns how far each log may move. A snapshot that fails does not hold up the other logs.
    async fn prepare_archiving(
        &self,
        due: BTreeMap<LogId, i64>,
    ) -> (BTreeMap<LogId, i64>, Result<(), StoreError>) {
        let mut outcome = Ok(());
        let prepare = |(log, end): (LogId, i64)| async move {
            let topic = self.topic_by_id(log.topic)?;
            let end = topic
                .partitions
                .get(log.logical().partition as usize)
                .filter(|it| it.stored_log() == log)?
                .prepare_archiving(end, self.has_disk())
                .await;
            Some(end.map(|end| (log, end)))
        };
        let (mut prepared, mut ends) = (
            self.concurrently(due.into_iter().map(prepare)),
            BTreeMap::new(),
        );
        while let Some(end) = prepared.next().await {
            match end.transpose() {
                Ok(end) => ends.extend(end),
                Err(reason) => outcome = Err(StoreError::Unavailable(reason)),
            }
        }
        (ends, outcome)
    }
}
