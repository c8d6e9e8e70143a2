//! The cut-over of `fencepost mirror`: promotes mirrors (read-only copies of source topics) to
//! ordinary, writable topics. It cannot be undone.

use std::collections::BTreeMap;

use bytes::Bytes;
use gateway_client::configs;
use gateway_client::remote::{Bounds, ClusterClient, all};
use gateway_client::topics::PartitionId;
use gateway_commands::checks::{Check, FORCE, enforce, require};
use gateway_commands::output::{Failure, MESSAGE_SEPARATOR, print_diagnostic};
use gateway_formats::import::{ABORT_TAG, ACKS, COPIED_CONFIG, PROMOTED_CONFIG, SOURCE_CONFIG};
use kafka_protocol::messages::produce_request::PartitionProduceData;

use super::topics::set_configs;
use super::{Mirror, MirrorRow, Run};
use crate::cut_over::{CutOver, read_ends, was_detached};

/// Maximum number of reasons to print.
const REASONS_MAX: usize = 20;

impl Run<'_> {
    /// Promotes the mirrors, which have just caught up, if no client still uses the source.
    pub(super) async fn cut_over(&mut self) -> Result<(), Failure> {
        let arguments = self.arguments;
        let mirrors = self.mirrors();
        let before = self.positions(&mirrors).await?;
        let mut checks = self.survey.visibility.clone();
        checks.extend(Box::pin(self.split_checks()).await?);
        checks.extend(Box::pin(self.offset_checks(&before)).await?);
        let has_offsets = |it: &str| before.has_group(it);
        let readers = arguments.reader_checks(&mut self.source, &mirrors, &has_offsets);
        checks.extend(Box::pin(readers).await?);
        Box::pin(arguments.await_quiet_time(&self.source, &mirrors)).await?;
        let mut idle = Box::pin(self.idle_checks(&mirrors, &before)).await?;
        let compacted = self.compacted(&mirrors);
        if !compacted.is_empty() && (arguments.dry_run || idle.iter().all(Check::holds)) {
            checks.extend(Box::pin(self.key_checks(&compacted)).await?);
            // That may have taken long.
            idle = Box::pin(self.idle_checks(&mirrors, &before)).await?;
        }
        checks.extend(idle);
        enforce(&checks, &arguments.policy(), "nothing was promoted")?;
        if arguments.dry_run {
            return Ok(());
        }
        self.make_writable().await?;
        let advice = "the topics are promoted, but a client still used the source; its last \
                      records or offsets are not on the target";
        let late = Box::pin(self.idle_checks(&mirrors, &before)).await;
        let late = late.map_err(|it| {
            it.with_text(format!(
                "the topics are promoted, but the last check failed: {it}"
            ))
        })?;
        require(&late, &arguments.policy(), advice)
    }

    pub(super) async fn make_writable(&mut self) -> Result<(), Failure> {
        let topics: Vec<String> = self.topics.keys().cloned().collect();
        let mut open = Vec::new();
        let is_from_files = self.source.cluster.is_opened();
        if is_from_files {
            open = Box::pin(self.open_transactions(&topics)).await?;
            Box::pin(self.require_whole_files(&topics, &open)).await?;
        }
        promote(
            &mut self.target,
            &topics,
            self.arguments.detach,
            !is_from_files,
        )
        .await?;
        if is_from_files {
            Box::pin(self.complete_commits(&topics, &open)).await?;
        }
        abort_imported(&mut self.target, &topics).await?;
        self.topics
            .values_mut()
            .for_each(|topic| topic.is_promoted = true);
        Ok(())
    }
}

pub(super) fn open_transaction(tp: &PartitionId, bounds: &Bounds) -> Option<String> {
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

impl Mirror {
    /// Promotes the target's selected mirrors as they are, without contacting the source.
    pub(super) async fn force_promote(
        &self,
        target: &mut ClusterClient,
    ) -> Result<Vec<MirrorRow>, Failure> {
        let names = self.selection.required_topics(target).await?;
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
        let check = Check::unreachable("source-idle", "the source is not contacted");
        enforce(
            &[check.overridden_by(FORCE)],
            &self.policy(),
            "nothing was promoted",
        )?;
        let (earlier, state) = if self.dry_run {
            (BTreeMap::new(), "would-promote")
        } else {
            let earlier = promote(target, &mirrors, false, true).await?;
            abort_imported(target, &mirrors).await?;
            (earlier, "promoted")
        };
        let rows = mirrors.into_iter().map(|topic| MirrorRow {
            partitions: target.cluster.partitions_of(&topic).count(),
            state: earlier.get(&topic).unwrap_or(&state),
            topic,
            copied_bytes: 0,
        });
        Ok(rows.collect())
    }
}

/// Marks the topics as promoted, and `warns` of their open copied transactions. Returns the states
/// of those that were writable already.
async fn promote(
    target: &mut ClusterClient,
    topics: &[String],
    detaches: bool,
    warns: bool,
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
            .filter(|_| warns)
            .filter_map(|(topic_partition, bounds)| open_transaction(topic_partition, bounds))
        {
            print_diagnostic(&format!(
                "warning: {open}; it is aborted here, but the source may commit it, or may \
                 have done so; see `fencepost txn explain`"
            ));
        }
    }
    Ok(earlier)
}

/// Aborts the open copied transactions. A promoted topic accepts no more copied batches, so none
/// can open a transaction afterwards.
async fn abort_imported(target: &mut ClusterClient, topics: &[String]) -> Result<(), Failure> {
    // A Produce request with this tagged field makes Fencepost abort them.
    let mut abort = PartitionProduceData::default();
    abort.unknown_tagged_fields.insert(ABORT_TAG, Bytes::new());
    let aborts = target
        .cluster
        .partition_ids(topics)
        .into_iter()
        .map(|topic_partition| (topic_partition, abort.clone()));
    all(target.produce(ACKS, &aborts.collect()).await)?;
    Ok(())
}
