//! The periodic task that deletes records according to each topic's retention configs.

use std::sync::Arc;

use futures_util::StreamExt as _;
use store_adapter::runtime::BoxFuture;

use super::Broker;
use crate::partition::{Partition, TrimError};

/// Records that are kept for this long are worth a second write, into a faster layout.
const LONG_LIFE_MS: i64 = 3_600_000;

impl Broker {
    /// Applies retention after `log.initial.task.delay.ms`, and then every
    /// `log.retention.check.interval.ms`, with each topic's current configs.
    pub(super) fn start_retention(self: &Arc<Self>) {
        let broker = Arc::downgrade(self);
        let clock = self.env.clock.clone();
        let interval = self.config.retention_check_interval;
        let mut wait = self.config.retention_initial_delay;
        let stopping = self.stopping.clone();
        let task: BoxFuture<'static, ()> = Box::pin(async move {
            loop {
                tokio::select! {
                    biased;
                    () = stopping.cancelled() => return,
                    () = clock.sleep(wait) => {}
                }
                wait = interval;
                let Some(broker) = broker.upgrade() else {
                    return;
                };
                // Reload the assignment first: another broker may have acknowledged a config change
                // that retains more records.
                if !broker.refresh_assignment().await {
                    continue;
                }
                // Retry failed deletions while their tombstones last.
                broker.remove_deleted_logs(&[]).await;
                let partitions = broker.registry.partitions().into_iter();
                broker
                    .concurrently(partitions.map(|it| broker.apply_retention(it)))
                    .collect::<()>()
                    .await;
                if broker.config.settings.is_true("journal.pack.enable") {
                    let partitions = broker.registry.partitions().into_iter();
                    let kept = partitions.filter(|it| broker.is_long_lived(it));
                    let logs = kept.map(|it| it.stored_log()).collect();
                    broker.store.set_long_lived(logs);
                }
            }
        });
        drop(self.env.runtime.spawn("retention", task));
    }

    /// Whether a partition's new records will probably stay unchanged for [`LONG_LIFE_MS`].
    fn is_long_lived(&self, partition: &Partition) -> bool {
        let Some(topic) = self.topic_by_id(partition.id().topic) else {
            return false;
        };
        let rules = topic.rules.retention;
        // How long a size limit keeps records shows only in the age of the oldest.
        let has_old_records = || {
            let parts = self.store.parts(partition.stored_log(), 0);
            let oldest = parts.and_then(|all| Some(all.first()?.max_timestamp));
            oldest.is_some_and(|it| it < self.env.clock.wall_ms() - LONG_LIFE_MS)
        };
        let is_kept = || {
            !(0..LONG_LIFE_MS).contains(&rules.retention_ms)
                && (rules.retention_bytes < 0 || has_old_records())
        };
        !topic.rules.compact && (!topic.rules.delete || is_kept())
    }

    async fn apply_retention(&self, partition: Arc<Partition>) {
        if self.stopping.is_cancelled() || partition.not_leader_error().is_some() {
            return;
        }
        // `cleanup.policy` must include `delete`. Mirror topics are exempt, and an invalid config
        // pauses retention, because it may have been meant to keep the records.
        let current_rules = || {
            let topic = self.topic_by_id(partition.id().topic)?;
            (topic.rules.delete && topic.may_delete_records()).then_some(topic.rules.retention)
        };
        let Some(rules) = current_rules() else { return };
        let now_ms = self.env.clock.wall_ms();
        let log = partition.id();
        match partition
            .apply_retention_if(rules, now_ms, || current_rules() == Some(rules))
            .await
        {
            Ok(Some(start)) => {
                tracing::debug!(
                    topic = %partition.topic(), %log, start,
                    "retention deleted records"
                );
            }
            // Storage errors and lost leadership are logged elsewhere.
            Ok(None) | Err(TrimError::NotLeader | TrimError::Storage(_)) => {}
            Err(error) => {
                tracing::warn!(
                    %log, %error,
                    "failed to apply retention; retrying at the next check"
                );
            }
        }
    }
}
