//! The cut-over of `fencepost mirror`: promotes mirrors (read-only copies of source topics) to
//! ordinary, writable topics. It cannot be undone.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use gateway_client::configs;
use gateway_client::groups::describe;
use gateway_client::remote::{Bounds, ClusterClient, all};
use gateway_client::topics::PartitionId;
use gateway_commands::output::{Failure, MESSAGE_SEPARATOR, print_diagnostic};
use gateway_formats::import::{ABORT_TAG, ACKS, COPIED_CONFIG, PROMOTED_CONFIG, SOURCE_CONFIG};
use kafka_protocol::messages::produce_request::PartitionProduceData;

use super::topics::set_configs;
use super::{MirrorRow, Run};
use crate::cut_over::{CutOver, read_ends, was_detached};
use crate::select::Selection;

/// How long the source's end offsets must remain unchanged.
const QUIET_PERIOD: Duration = Duration::from_secs(5);
/// Maximum number of reasons to print.
const REASONS_MAX: usize = 20;

impl Run<'_> {
    /// Promotes the mirrors, which have just caught up, if no client still uses the source.
    pub(super) async fn cut_over(&mut self) -> Result<(), Failure> {
        let mirrors = self.mirrors();
        self.source.client.sleep(QUIET_PERIOD).await;
        let mut reasons = self.unfinished_partitions(&mirrors).await?;
        let mut new_topics = self
            .arguments
            .selection
            .matching_topics(&self.source.cluster);
        new_topics.retain(|name| !self.topics.contains_key(name));
        reasons.extend(
            new_topics
                .iter()
                .map(|it| format!("topic {it} was just created")),
        );
        // Each group's committed offsets. `true` is OffsetFetch's `require_stable`.
        let groups = self
            .arguments
            .selection
            .groups(&mut self.source, &mirrors, true)
            .await?;
        let selection = &self.arguments.selection;
        let share_groups = selection.share_groups(&mut self.source, &mirrors).await?;
        for name in groups.keys().chain(share_groups.keys()) {
            let described = self
                .source
                .with_retries(async |it| describe(it, name).await)
                .await?;
            if !described.members.is_empty() {
                reasons.push(format!("group {name} still has members on the source"));
            }
            let failure = groups.get(name).and_then(|it| it.as_ref().err());
            reasons.extend(failure.map(|reason| format!("group {name}: {reason}")));
        }
        let advice = "nothing was promoted; stop those clients and run the command again. \
                      If a transaction stays open, see `fencepost txn explain`";
        fail_if_any(reasons, advice)?;
        let advice = "nothing was promoted, because those groups would resume at other records; \
                      correct their offsets or configs, or leave them out with --groups";
        let mut reasons = self.commit_offsets(&groups).await?;
        reasons.extend(Box::pin(self.copy_group_configs(&groups, &share_groups)).await?);
        reasons.extend(Box::pin(self.copy_start_offsets(&share_groups)).await?);
        // An offset that was copied and then deleted on the source also blocks the cut-over.
        reasons.extend(self.target_only_offsets(&groups).await?);
        fail_if_any(reasons, advice)?;
        self.make_writable().await?;
        let advice = "the topics are promoted, but a client still used the source; its last \
                      records are not on the target";
        fail_if_any(self.unfinished_partitions(&mirrors).await?, advice)
    }

    /// How the source's partitions differ from their copies.
    async fn unfinished_partitions(&mut self, topics: &[String]) -> Result<Vec<String>, Failure> {
        self.source.refresh().await?;
        // A partition that the source no longer lists is an error.
        let copied = self.copies.keys();
        let copied =
            copied.filter(|topic_partition| topics.binary_search(&topic_partition.topic).is_ok());
        let listed = self.source.cluster.partition_ids(topics);
        let topic_partitions: BTreeSet<&PartitionId> = copied.chain(&listed).collect();
        let bounds = all(self.source.bounds(topic_partitions).await)?;
        let reasons = bounds.iter().filter_map(|(topic_partition, bounds)| {
            let copied = self
                .copies
                .get(topic_partition)
                .and_then(|copy| copy.log)
                .map(|log| log.end);
            if copied != Some(bounds.end) {
                return Some(format!("{topic_partition} is still being written to"));
            }
            open_transaction(topic_partition, bounds)
        });
        Ok(reasons.collect())
    }

    pub(super) async fn make_writable(&mut self) -> Result<(), Failure> {
        let topics: Vec<String> = self.topics.keys().cloned().collect();
        promote(&mut self.target, &topics, self.arguments.detach).await?;
        self.topics
            .values_mut()
            .for_each(|topic| topic.is_promoted = true);
        Ok(())
    }
}

fn open_transaction(tp: &PartitionId, bounds: &Bounds) -> Option<String> {
    let offset = bounds.stable;
    (offset < bounds.end).then(|| format!("{tp} has an open transaction from offset {offset}"))
}

pub(super) fn fail_if_any(mut reasons: Vec<String>, advice: &str) -> Result<(), Failure> {
    if reasons.is_empty() {
        return Ok(());
    }
    reasons.truncate(REASONS_MAX);
    reasons.push(advice.to_owned());
    Err(Failure::Rejected(reasons.join(MESSAGE_SEPARATOR)))
}

/// Promotes the target's selected mirrors as they are, without contacting the source.
pub(super) async fn force_promote(
    selection: &Selection,
    target: &mut ClusterClient,
) -> Result<Vec<MirrorRow>, Failure> {
    let names = selection.required_topics(target).await?;
    let mut mirrors = Vec::new();
    for (name, configs) in target
        .with_retries(async |it| configs::by_topic(it, &names).await)
        .await?
    {
        mirrors.extend(configs?.contains_key(SOURCE_CONFIG).then_some(name));
    }
    if mirrors.is_empty() {
        return Err(Failure::Usage(
            "none of the selected topics on the target is a mirror".to_owned(),
        ));
    }
    let earlier = promote(target, &mirrors, false).await?;
    let rows = mirrors.into_iter().map(|topic| MirrorRow {
        partitions: target.cluster.partitions_of(&topic).count(),
        state: earlier.get(&topic).unwrap_or(&"promoted"),
        topic,
        copied_bytes: 0,
    });
    Ok(rows.collect())
}

/// Marks the topics as promoted, then aborts their open copied transactions. A promoted topic
/// accepts no more copied batches, so none can open a transaction after the abort. Returns the
/// states of those that were writable already.
async fn promote(
    target: &mut ClusterClient,
    topics: &[String],
    detaches: bool,
) -> Result<BTreeMap<String, &'static str>, Failure> {
    let (ends, mut earlier) = (read_ends(target).await, BTreeMap::new());
    for (name, configs) in target
        .with_retries(async |it| configs::by_topic(it, topics).await)
        .await?
    {
        if !configs::is_mirror(&configs?) {
            let state = match was_detached(&ends, &name) {
                Some(true) => "detached",
                Some(false) => "promoted",
                None => "already-writable",
            };
            if state != "promoted" && !detaches {
                print_diagnostic(&format!(
                    "warning: topic {name} is {state}; it has received no records or group \
                     offsets from the source since then"
                ));
            }
            earlier.insert(name, state);
            continue;
        }
        let bounds = all(target.bounds(&target.cluster.partition_ids([&name])).await)?;
        let cut_over = CutOver::new(bounds.values().map(|it| it.end));
        if let Err(reason) = Box::pin(cut_over.write_ends(target, &name, detaches)).await {
            print_diagnostic(&format!(
                "warning: failed to record the end offsets of {name}, so `mirror --back` will \
                 need them unchanged on the source: {reason}"
            ));
        }
        let promoted = BTreeMap::from([
            (PROMOTED_CONFIG.to_owned(), "true".to_owned()),
            (COPIED_CONFIG.to_owned(), cut_over.sum.to_string()),
        ]);
        set_configs(target, &name, &promoted).await?;
        for open in bounds
            .iter()
            .filter_map(|(topic_partition, bounds)| open_transaction(topic_partition, bounds))
        {
            print_diagnostic(&format!(
                "warning: {open}; it is aborted here, but the source may commit it, or may \
                 have done so; see `fencepost txn explain`"
            ));
        }
    }
    // A Produce request with this tagged field makes Fencepost abort them.
    let mut abort = PartitionProduceData::default();
    abort.unknown_tagged_fields.insert(ABORT_TAG, Bytes::new());
    let aborts = target
        .cluster
        .partition_ids(topics)
        .into_iter()
        .map(|topic_partition| (topic_partition, abort.clone()));
    all(target.produce(ACKS, &aborts.collect()).await)?;
    Ok(earlier)
}
