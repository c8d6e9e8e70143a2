//! The checks before `mirror --detach` makes a copy of opened files writable.

use std::collections::{BTreeMap, BTreeSet};

use admin_api::views::OFFSETS_TOPIC;
use gateway_client::configs;
use gateway_client::list_offsets::offsets_at;
use gateway_client::remote::all;
use gateway_client::topics::PartitionId;
use gateway_commands::checks::{Check, Verdict, require};
use gateway_commands::output::Failure;
use gateway_formats::import::Outcome;
use kafka_protocol::error::ResponseError;

use super::decided::Open;
use super::{Run, SKIP_DELETED};
use crate::listed;

pub(super) const ABORT_UNKNOWN: &str = "abort-unknown";
pub(super) const ALLOW_STALE: &str = "allow-stale";
pub(super) const LOSS_ADVICE: &str = "the log of `fencepost open` names the cause; open another \
    replica too, or leave the topic out with --exclude-topics";

/// Whether a partition is damaged or missing.
pub(super) fn is_loss(failure: &Failure) -> bool {
    failure.is(ResponseError::CorruptMessage) || failure.is(ResponseError::LeaderNotAvailable)
}

impl Run<'_> {
    /// Those of these topics, and those that have the groups' offsets.
    pub(super) fn imported_partitions(&self, topics: &[String]) -> Vec<PartitionId> {
        let cluster = &self.source.cluster;
        let mut partitions = cluster.partition_ids(topics);
        if !self.arguments.selection.skips_groups(cluster) {
            partitions.extend(cluster.partitions_of(OFFSETS_TOPIC).map(|it| it.0.clone()));
        }
        partitions.retain(|it| cluster.leader(it).is_ok());
        partitions
    }

    pub(super) async fn require_whole_files(
        &mut self,
        topics: &[String],
        open: &[Open],
    ) -> Result<(), Failure> {
        let unknown = open.iter().filter(|it| it.outcome() == Outcome::Unknown);
        let unknown = unknown.map(|it| {
            let detail = format!("the outcome of {it} is unknown; see `fencepost txn explain`");
            Check::new("outcomes-known", Verdict::Fails, detail).overridden_by(ABORT_UNKNOWN)
        });
        let mut checks: Vec<_> = unknown.chain(self.sync_check(topics)).collect();
        checks.extend(self.retention_checks(topics).await?);
        require(&checks, &self.arguments.policy(), "nothing was detached")
    }

    fn sync_check(&self, topics: &[String]) -> Option<Check> {
        let partitions = self.imported_partitions(topics);
        let is_stale = |it: &&PartitionId| self.source.cluster.partitions[*it].in_sync.is_empty();
        let stale: Vec<_> = partitions
            .iter()
            .filter(is_stale)
            .map(ToString::to_string)
            .collect();
        let detail = format!(
            "no opened replica of {} was in sync, so records may be missing; open the other \
             brokers' directories too",
            listed(&stale)
        );
        (!stale.is_empty()).then(|| {
            Check::new("replicas-in-sync", Verdict::Fails, detail).overridden_by(ALLOW_STALE)
        })
    }

    /// Retention applies to a copy once it is writable, and the files may be old.
    async fn retention_checks(&mut self, topics: &[String]) -> Result<Vec<Check>, Failure> {
        let source = &mut self.source;
        let mut by_retention = BTreeMap::<i64, Vec<PartitionId>>::new();
        let described = source.with_retries(async |it| configs::by_topic(it, topics).await);
        for (name, configs) in described.await? {
            let configs = configs?;
            let value = |key| configs::value(&configs, key).unwrap_or_default();
            if let Ok(ms @ 0..) = value("retention.ms").parse()
                && value("cleanup.policy").contains("delete")
            {
                (by_retention.entry(ms).or_default()).extend(source.cluster.partition_ids([&name]));
            }
        }
        let bounds = all(source.bounds(by_retention.values().flatten()).await)?;
        let leaders = source.cluster.leaders();
        let mut losing = BTreeSet::new();
        let mut keeping = BTreeSet::new();
        for (ms, partitions) in &by_retention {
            let since = source.client.now_ms().saturating_sub(*ms).max(0);
            for (id, kept) in offsets_at(&mut source.client, &leaders, partitions, since).await? {
                keeping.extend(kept.map(|_| id.topic.clone()));
                if kept.unwrap_or(bounds[&id].end) > bounds[&id].start {
                    losing.insert(id.topic);
                }
            }
        }
        let (some, every): (Vec<_>, Vec<_>) =
            losing.into_iter().partition(|it| keeping.contains(it));
        let checks = [
            (Verdict::Unknown, "may delete the oldest records", some),
            (Verdict::Fails, "would delete all records", every),
        ];
        let checks = checks.into_iter().filter(|it| !it.2.is_empty());
        let checks = checks.map(|(verdict, effect, names)| {
            let detail = format!(
                "retention.ms {effect} of {} at once; to keep them, pass --ignore-retention to \
                 `fencepost open`",
                listed(&names)
            );
            Check::new("records-retained", verdict, detail).overridden_by(SKIP_DELETED)
        });
        Ok(checks.collect())
    }
}
