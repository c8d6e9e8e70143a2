//! Finds where each partition of a rollback starts, and creates the topics and partitions that the
//! original cluster lacks.

use std::collections::BTreeMap;

use gateway_client::configs::{self, ConfigMap, Source};
use gateway_client::remote::{ClusterClient, all};
use gateway_client::topics::PartitionId;
use gateway_commands::output::{Failure, check, print_diagnostic};
use gateway_formats::import::SOURCE_CONFIG;
use kafka_protocol::error::ResponseError;

use super::Rollback;
use super::partition::{Checkpoint, Partition, RECOPY_ADVICE};
use crate::cut_over::{CHECKPOINT_TOPIC, CutOver, Ends};
use crate::listed;
use crate::mirror::promote::fail_if_any;
use crate::mirror::topics::{add_partitions, create};
use crate::portable::{self, Configs, RETENTION, portable};
use crate::select::Selection;

pub(super) const TIMESTAMP_TYPE: &str = "message.timestamp.type";

pub(super) async fn read_configs(
    remote: &mut ClusterClient,
    names: &[String],
) -> Result<BTreeMap<String, ConfigMap>, Failure> {
    let read = remote.with_retries(async |it| configs::by_topic(it, names).await);
    let read = read.await?.into_iter();
    read.map(|(name, configs)| Ok((name, configs?))).collect()
}

/// Fails if a topic is still a mirror, or came from another cluster.
pub(super) fn check_origins(
    topics: &BTreeMap<String, ConfigMap>,
    cluster_id: &str,
) -> Result<(), Failure> {
    let reasons = topics.iter().filter_map(|(name, configs)| {
        let (origin, _) = configs::value(configs, SOURCE_CONFIG)?.rsplit_once('/')?;
        if origin == cluster_id {
            configs::is_mirror(configs).then(|| format!("topic {name} has not been promoted"))
        } else {
            Some(format!(
                "topic {name} came from cluster {origin}, but --to is {cluster_id}"
            ))
        }
    });
    fail_if_any(reasons.collect(), "leave those topics out with --topics")
}

impl Rollback<'_> {
    /// The key of a checkpoint. A topic that is recreated on either side has none.
    pub(super) fn key(&self, PartitionId { topic, partition }: &PartitionId) -> String {
        let [source, target] = [&self.source, &self.target].map(|it| it.cluster.topic_id(topic));
        format!("{topic}/{partition}/{source}/{target}")
    }

    pub(super) async fn read_partitions(
        &mut self,
        ends: &Ends,
        checkpoints: &mut BTreeMap<String, Checkpoint>,
    ) -> Result<Vec<Partition>, Failure> {
        let mut partitions = Vec::new();
        for (name, configs) in &self.topics {
            let [sources, targets] = [&mut self.source, &mut self.target].map(async |remote| {
                let code = remote.cluster.topics.get(name).map_or(0, |it| it.code);
                check(code, || format!("topic {name}"))?;
                let ids = remote.cluster.partition_ids([name]);
                all(remote.bounds(&ids).await).map_err(Failure::from)
            });
            let (sources, targets) = (sources.await?, targets.await?);
            let fail =
                |reason| Failure::Rejected(format!("topic {name} {reason}; {RECOPY_ADVICE}"));
            let has_begun = checkpoints.contains_key(&self.key(&PartitionId::new(name, 0)));
            if targets.len() > sources.len() && !has_begun {
                return Err(fail("has more partitions on the original"));
            }
            let mut cut_over = CutOver::read(configs, &self.target.cluster, name, ends);
            if let Some(sum_only) = cut_over.as_mut().filter(|it| it.end(0).is_none())
                && !has_begun
            {
                // End offsets only rise, so an unchanged sum means unchanged ends.
                let now = CutOver::new(targets.values().map(|it| it.end));
                if now.sum != sum_only.sum {
                    return Err(fail(
                        "has other end offsets on the original than at its promotion",
                    ));
                }
                *sum_only = now;
            }
            for (id, source) in sources {
                let end = cut_over
                    .as_ref()
                    .and_then(|it| it.end(id.partition))
                    .unwrap_or(0);
                let checkpoint = checkpoints.remove(&self.key(&id));
                partitions.push(Partition {
                    target: targets.get(&id).copied().unwrap_or_default(),
                    is_compacted: configs::is_compacted(configs),
                    was_mirrored: cut_over.is_some(),
                    has_begun: checkpoint.is_some(),
                    checkpoint: checkpoint.unwrap_or(Checkpoint {
                        cut_over: end,
                        source_end: end,
                        target_end: end,
                        ..Checkpoint::default()
                    }),
                    id,
                    source,
                    ..Partition::default()
                });
            }
        }
        Ok(partitions)
    }

    /// The unselected topics with records that only Fencepost has. A group that moves back would
    /// not produce its output in such a topic again.
    pub(super) async fn changed_topics(
        &mut self,
        ends: &Ends,
        checkpoints: &BTreeMap<String, Checkpoint>,
    ) -> Vec<String> {
        let mut names = Selection::default().matching_topics(&self.source.cluster);
        names.retain(|it| {
            let is_new = !self.target.cluster.topics.contains_key(it);
            !self.topics.contains_key(it) && (is_new || ends.contains_key(it))
        });
        let (ids, mut changed) = (self.source.cluster.partition_ids(&names), Vec::new());
        for (id, bounds) in self.source.bounds(&ids).await {
            let cut_over = || {
                ends.get(&id.topic)?
                    .get(usize::try_from(id.partition).ok()?)
                    .copied()
            };
            let copied = checkpoints
                .get(&self.key(&id))
                .map(|it| it.source_end)
                .or_else(cut_over);
            changed.extend(
                bounds
                    .map_or(true, |it| it.end > copied.unwrap_or(0))
                    .then_some(id.topic),
            );
        }
        changed.dedup();
        if !changed.is_empty() {
            print_diagnostic(&format!(
                "warning: --topics omits {}, with records that only Fencepost has; roll back an \
                 application's output too before you start it",
                changed.join(", ")
            ));
        }
        changed
    }

    pub(super) async fn create_topics(&mut self) -> Result<(), Failure> {
        let compact = Configs::from([("cleanup.policy".to_owned(), "compact".to_owned())]);
        // The configs of any topic show which keys the target's version knows.
        let known = ensure_topic(&mut self.target, CHECKPOINT_TOPIC, 1, &compact).await?;
        for (name, source) in &self.topics {
            let mut wanted = portable(self.fencepost, source).configs;
            wanted.retain(|key, _| {
                let is_set = source.get(key).is_some_and(|it| it.source == Source::Topic);
                let is_needed = RETENTION.contains(&key.as_str())
                    || [TIMESTAMP_TYPE, "max.message.bytes"].contains(&key.as_str());
                known.contains_key(key) && (is_set || is_needed)
            });
            let count = self.source.cluster.partitions_of(name).count();
            let target = ensure_topic(&mut self.target, name, count, &wanted).await?;
            let warn = |text: &str| print_diagnostic(&format!("warning: topic {name}: {text}"));
            for key in RETENTION {
                if let [Some(ours), Some(theirs)] =
                    [source, &target].map(|it| portable::value(it, key))
                    && ours != theirs
                {
                    warn(&format!(
                        "{key} is {ours} on Fencepost and {theirs} on the original"
                    ));
                }
            }
            if configs::value(&target, TIMESTAMP_TYPE) == Some("LogAppendTime") {
                warn("the original has LogAppendTime, so the copied records get new timestamps");
            }
        }
        Ok(())
    }
}

/// A cluster without tiered storage rejects a topic that enables it.
async fn create_untiered_if_needed(
    target: &mut ClusterClient,
    name: &str,
    partitions: i32,
    configs: &Configs,
) -> Result<(), Failure> {
    let is_tiering =
        |key: &&String| key.starts_with("remote.") || key.starts_with("local.retention.");
    let mut local = configs.clone();
    local.retain(|key, _| !is_tiering(&key));
    match create(target, name, partitions, configs).await {
        Err(reason) if reason.is(ResponseError::InvalidConfig) && local != *configs => {
            create(target, name, partitions, &local).await?;
            let keys = listed(configs.keys().filter(is_tiering));
            print_diagnostic(&format!("warning: created without {keys}: {reason}"));
            Ok(())
        }
        outcome => outcome,
    }
}

/// Creates a topic or adds partitions if necessary, and returns its configs.
async fn ensure_topic(
    target: &mut ClusterClient,
    name: &str,
    count: usize,
    configs: &Configs,
) -> Result<ConfigMap, Failure> {
    let total = i32::try_from(count).unwrap_or(i32::MAX);
    let retry = target.retry();
    match target.cluster.partitions_of(name).count() {
        0 => create_untiered_if_needed(target, name, total, configs).await?,
        found if found < count => add_partitions(target, name, total).await?,
        _ => {}
    }
    if !target.await_partitions(name, count, retry).await? {
        let reason = format!("the original does not list {count} partitions of topic {name}");
        return Err(Failure::TimedOut(reason));
    }
    let mut configs = read_configs(target, &[name.to_owned()]).await?;
    Ok(configs.remove(name).unwrap_or_default())
}
