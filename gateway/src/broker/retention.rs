//! The periodic task that deletes records according to each topic's retention configs.

use std::sync::Arc;

use store_adapter::runtime::BoxFuture;

use super::{Broker, HostedTopic};
use crate::partition::TrimError;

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
                for topic in broker.topics() {
                    broker.apply_topic_retention(&topic).await;
                }
            }
        });
        drop(self.env.runtime.spawn("retention", task));
    }

    async fn apply_topic_retention(&self, topic: &HostedTopic) {
        for partition in topic
            .partitions
            .iter()
            .filter(|p| p.not_leader_error().is_none())
        {
            if self.stopping.is_cancelled() {
                return;
            }
            // Reread the configs for each partition: a pass can be slow, and must respect a change
            // that was acknowledged in the meantime.
            let topic = self.topic_by_id(topic.id);
            // `cleanup.policy` must include `delete`. Mirror topics are exempt, and an invalid
            // config pauses retention, because it may have been meant to keep the records.
            let eligible = topic.filter(|topic| topic.rules.delete && topic.may_delete_records());
            let Some(topic) = eligible else {
                return;
            };
            let now_ms = self.env.clock.wall_ms();
            let log = partition.id();
            match partition
                .apply_retention(topic.rules.retention, now_ms)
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
}
