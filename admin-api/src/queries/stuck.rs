//! Finds the transactions that block consumers. Each broker reports those that are open on its
//! partitions, and those that it coordinates with offsets staged by TxnOffsetCommit. The responses
//! are merged into one [`Finding`] per transaction, and then the groups that read its partitions
//! are added.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::explain::{CoordinatorState, OpenTxnState, PartitionSnapshot};
use super::groups::{self, Group, Reader};
use super::remedy::{Target, counted, describe_producer, describe_standing, remedies};
use super::remote::Query;
use super::search::Search;
use crate::app::App;
use crate::model::{
    Age, Finding, Findings, HeldGroup, HeldPartition, SlotGapView, Source, Transaction, age,
    is_active, reported_state,
};
use crate::problem::Problem;

/// Maximum producers that one broker examines.
const PRODUCERS_MAX: usize = 1000;
/// Maximum findings listed, and maximum partitions and groups of each.
const LISTED_MAX: usize = 100;

/// One broker's findings.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct BrokerFindings {
    findings: Vec<Finding>,
    truncated: bool,
    /// The slots (partitions of coordinator state) that the broker could not read.
    missing_slots: Vec<SlotGapView>,
    /// Partitions with a hanging transaction, including those that are not listed.
    pub(crate) hanging: usize,
    /// The number of matching partitions that the broker leads. Older brokers do not send it.
    #[serde(default)]
    searched: Option<usize>,
}

/// Keeps at most [`PRODUCERS_MAX`] producers: first those at a last stable offset, then those that
/// have been idle longest. Returns whether any transaction is omitted.
fn limit_producers(snapshots: &mut [PartitionSnapshot]) -> bool {
    let mut ranks: BTreeMap<i64, (bool, i64)> = BTreeMap::new();
    for (position, open) in snapshots
        .iter()
        .flat_map(|snapshot| snapshot.open.iter().enumerate())
    {
        let rank = (position > 0, open.last_append_ms);
        let best = ranks.entry(open.pid).or_insert(rank);
        *best = rank.min(*best);
    }
    let mut ranked: Vec<_> = ranks.into_iter().map(|(pid, rank)| (rank, pid)).collect();
    ranked.sort_unstable();
    let dropped: BTreeSet<_> = ranked.iter().skip(PRODUCERS_MAX).map(|it| it.1).collect();
    for snapshot in &mut *snapshots {
        snapshot.open.retain(|open| !dropped.contains(&open.pid));
    }
    snapshots
        .iter()
        .any(|snapshot| snapshot.open.len() < snapshot.open_count)
}

fn finding(
    app: &App,
    coordinators: &CoordinatorState,
    snapshot: &PartitionSnapshot,
    open: &OpenTxnState,
) -> Finding {
    let now_ms = app.txns.now_ms();
    let txn = coordinators.open_txn(snapshot, open, now_ms);
    Finding {
        remedies: coordinators.remedies(&*app.txns, snapshot, &txn),
        cause: txn.standing,
        summary: String::new(),
        transactional_id: txn.transactional_id,
        producer_id: txn.producer_id,
        producer_epoch: txn.producer_epoch,
        txn_seq: txn.txn_seq,
        age_ms: txn.age_ms.unwrap_or(age(open.last_append_ms, now_ms)),
        timeout_ms: txn.timeout_ms,
        client: txn.client,
        next: txn.next,
        held_back: 0,
        partition_count: 0,
        partitions: Vec::new(),
        groups: Vec::new(),
    }
}

fn partition_findings(
    app: &App,
    coordinators: &CoordinatorState,
    snapshots: &[PartitionSnapshot],
) -> Vec<Finding> {
    let mut found = BTreeMap::new();
    for (index, snapshot) in snapshots.iter().enumerate() {
        for open in &snapshot.open {
            // A hanging transaction is aborted per partition, so each gets its own finding.
            let hanging_partition =
                (coordinators.standing(snapshot, open) == "hanging").then_some(index);
            let entry = found.entry((open.pid, hanging_partition));
            let one = entry.or_insert_with(|| finding(app, coordinators, snapshot, open));
            let held = HeldPartition {
                topic: snapshot.topic.clone(),
                partition: snapshot.partition,
                first_offset: open.first_offset,
                last_stable_offset: snapshot.view.last_stable,
                high_watermark: snapshot.view.high_watermark,
            };
            one.held_back += held.held_back();
            one.partition_count += 1;
            if one.partitions.len() < LISTED_MAX {
                one.partitions.push(held);
            }
        }
    }
    found.into_values().collect()
}

/// A transaction that commits offsets blocks its groups even if it has written no record.
fn group_finding(app: &App, txn: Transaction) -> Finding {
    let cause = match &*txn.next.action {
        "abort-by-timeout" => "ongoing",
        "await-brokers" => "queued",
        _ => "deciding",
    };
    let (id, address) = (Some(&*txn.transactional_id), app.txns.kafka_address());
    // A hold is an injected fault that delays markers.
    let hold = app.txns.holds().into_iter().find(|hold| hold.holds(id));
    let target = Target {
        id,
        txn_seq: Some(txn.txn_seq),
        producer_id: txn.producer_id,
        at: None,
    };
    let remedies = remedies(cause, &target, hold.map(|hold| hold.number), &address);
    let groups = txn.groups.into_iter().take(LISTED_MAX);
    let groups = groups.map(|group| HeldGroup {
        group,
        member_count: None,
        held_back: 0,
        staged: true,
    });
    Finding {
        remedies,
        cause: cause.to_owned(),
        summary: String::new(),
        transactional_id: Some(txn.transactional_id),
        producer_id: txn.producer_id,
        producer_epoch: txn.producer_epoch,
        txn_seq: Some(txn.txn_seq),
        age_ms: txn.age_ms.unwrap_or_default(),
        timeout_ms: Some(txn.timeout_ms),
        client: txn.client,
        next: txn.next,
        held_back: 0,
        partition_count: 0,
        partitions: Vec::new(),
        groups: groups.collect(),
    }
}

/// Merges the findings of each transaction and keeps the oldest. Returns whether any are omitted.
fn merge(findings: &mut Vec<Finding>) -> bool {
    let mut merged: BTreeMap<_, Finding> = BTreeMap::new();
    for one in findings.drain(..) {
        let hanging_partition = one.partitions.first().filter(|_| one.cause == "hanging");
        let hanging_partition = hanging_partition.map(|it| (it.topic.clone(), it.partition));
        match merged.entry((one.producer_id, one.txn_seq, hanging_partition)) {
            Entry::Vacant(entry) => drop(entry.insert(one)),
            Entry::Occupied(entry) => {
                let all = entry.into_mut();
                all.held_back += one.held_back;
                all.partition_count += one.partition_count;
                all.groups.extend(one.groups);
                all.partitions.extend(one.partitions);
                all.partitions
                    .sort_by_key(|it| (it.topic.clone(), it.partition));
                all.partitions.truncate(LISTED_MAX);
            }
        }
    }
    findings.extend(merged.into_values());
    findings.sort_by_key(|it| -it.age_ms);
    findings.drain(findings.len().min(LISTED_MAX)..).len() > 0
}

pub(crate) async fn local(app: &App, search: Search) -> Result<BrokerFindings, Problem> {
    let scope = search.clone();
    let take_snapshots = move |app: &App| {
        let (mut partitions, _) = app.txns.held_back(usize::MAX);
        partitions.retain(|(topic, n)| scope.matches_partition(topic, *n));
        // A topic may have been deleted since.
        let read_snapshot =
            |(topic, n): &(String, i32)| PartitionSnapshot::read(&*app.txns, topic, *n).ok();
        let mut snapshots: Vec<_> = partitions.iter().filter_map(read_snapshot).collect();
        (limit_producers(&mut snapshots), snapshots)
    };
    let (truncated, mut snapshots) = app.run_blocking(take_snapshots).await?;
    let coordinators = CoordinatorState::fetch_consistent(app, &mut snapshots).await?;
    app.run_blocking(move |app| {
        let mut findings = partition_findings(app, &coordinators, &snapshots);
        let hanging = findings.iter().filter(|it| it.cause == "hanging").count();
        let (source, mut staging) = (Source::owner(&*app.txns), BTreeMap::new());
        let gaps = app.txns.visit_active(&mut |id, entry| {
            // `owed` lists the markers and offset commits that other brokers have yet to confirm.
            let mut pending = entry
                .owed
                .iter()
                .flat_map(|pending| pending.entries.values());
            let has_groups = !entry.groups.is_empty() || pending.any(|it| !it.groups.is_empty());
            let stagers = search.stagers.as_ref();
            let is_wanted =
                stagers.is_none_or(|it| it.contains(&entry.pid.0)) && search.matches_id(Some(id));
            if has_groups && is_wanted && is_active(reported_state(entry)) {
                staging.insert((entry.start_ms, id.clone()), entry.clone());
                // One extra entry lets `merge` detect truncation.
                if staging.len() > LISTED_MAX + 1 {
                    staging.pop_last();
                }
            }
        });
        findings.extend(staging.iter().map(|((_, id), entry)| {
            group_finding(app, Transaction::of(&*app.txns, &source, id, entry))
        }));
        findings.retain(|it| search.matches(it));
        BrokerFindings {
            truncated: merge(&mut findings) || truncated,
            findings,
            missing_slots: gaps.into_iter().map(Into::into).collect(),
            hanging,
            searched: Some(search.count(app).1),
        }
    })
    .await
}

/// The producers with a staged offset for a matching partition, in the groups of this broker.
pub(crate) fn staging_producers(app: &App, search: &Search) -> Result<BTreeSet<i64>, Problem> {
    let groups = Group::all(app, |_| true)?;
    let staged = groups.iter().flat_map(Group::staged);
    let wanted = staged.filter(|(_, topic, n)| search.matches_partition(topic, *n));
    Ok(wanted.map(|(pid, ..)| pid).collect())
}

/// Sends a query about groups to every broker. Groups that are still loading must not hide the
/// findings, so a broker that cannot respond is only added to `missing`.
async fn query_groups<T: DeserializeOwned + Send + 'static>(
    app: &App,
    query: Query,
    local: impl FnOnce(&App) -> Result<T, Problem> + Send + 'static,
    missing: &mut Vec<i32>,
) -> Result<Vec<T>, Problem> {
    let (local, (mut parts, unresponsive)) =
        tokio::join!(app.run_blocking(local), app.query_peers::<T>(query));
    missing.extend(unresponsive);
    match local? {
        Ok(local) => parts.push(local),
        Err(_) => missing.push(app.txns.broker()),
    }
    Ok(parts)
}

fn add_readers(finding: &mut Finding, readers: &[Reader]) {
    for reader in readers {
        let waits_for = |it: &&HeldPartition| {
            let offset = reader
                .offsets
                .get(&it.topic)
                .and_then(|of| of.get(&it.partition));
            offset.is_some_and(|offset| *offset <= it.last_stable_offset)
        };
        let blocked = finding.partitions.iter().filter(waits_for);
        let held_back = blocked.map(HeldPartition::held_back).sum();
        let member_count = Some(reader.members);
        match finding
            .groups
            .iter_mut()
            .find(|it| it.group == reader.group)
        {
            Some(group) => (group.held_back, group.member_count) = (held_back, member_count),
            None if held_back > 0 => finding.groups.push(HeldGroup {
                group: reader.group.clone(),
                member_count,
                held_back,
                staged: false,
            }),
            None => {}
        }
    }
    (finding.groups).sort_by_key(|it| (it.member_count == Some(0), -it.held_back));
    finding.groups.truncate(LISTED_MAX);
}

fn summary(it: &Finding) -> String {
    let description = describe_standing(&it.cause);
    let producer = describe_producer(it.transactional_id.as_deref(), it.producer_id);
    let effect = match i64::try_from(it.partition_count).unwrap_or(i64::MAX) {
        0 => "Consumer offsets are pending in".to_owned(),
        partitions => format!(
            "{} on {} {} held back by",
            counted(it.held_back, "offset", "offsets"),
            counted(partitions, "partition", "partitions"),
            if it.held_back == 1 { "is" } else { "are" }
        ),
    };
    let verb = if it.txn_seq.is_some() {
        "started"
    } else {
        "last wrote"
    };
    let (age, next) = (Age(it.age_ms), &it.next.text);
    format!("{effect} {description} of {producer}. It {verb} {age} ago. {next}")
}

/// The findings of the whole cluster.
pub(crate) async fn find(app: &App, mut search: Search) -> Result<Findings, Problem> {
    let (min_age_ms, mut missing_brokers) = (search.min_age_ms, Vec::new());
    if search.topic.is_some() || search.partition.is_some() {
        let (query, scope) = (Query::Stagers(search.clone()), search.clone());
        let own = move |app: &App| staging_producers(app, &scope);
        let parts = query_groups(app, query, own, &mut missing_brokers).await?;
        search.stagers = Some(parts.into_iter().flatten().collect());
    }
    // Counted first, so that a topic that is created meanwhile does not seem to be offline.
    let scope = search.clone();
    let (wanted, _) = app.run_blocking(move |app| scope.count(app)).await?;
    let others = app.query_peers::<BrokerFindings>(Query::Stuck(search.clone()));
    let (all, (parts, missing)) = tokio::join!(local(app, search), others);
    missing_brokers.extend(missing);
    let mut all = all?;
    for part in parts {
        all.findings.extend(part.findings);
        all.truncated |= part.truncated;
        all.searched = all.searched.zip(part.searched).map(|(a, b)| a + b);
        SlotGapView::merge(&mut all.missing_slots, &part.missing_slots);
    }
    all.truncated |= merge(&mut all.findings);
    let mut partitions: BTreeMap<String, BTreeSet<i32>> = BTreeMap::new();
    for held in all.findings.iter().flat_map(|it| &it.partitions) {
        (partitions.entry(held.topic.clone()).or_default()).insert(held.partition);
    }
    let mut readers = Vec::new();
    if !partitions.is_empty() {
        let query = Query::Readers(partitions.clone());
        let local = move |app: &App| groups::readers(app, &partitions);
        let parts = query_groups(app, query, local, &mut missing_brokers).await?;
        readers.extend(parts.into_iter().flatten());
    }
    missing_brokers.sort_unstable();
    missing_brokers.dedup();
    app.run_blocking(move |app| {
        for finding in &mut all.findings {
            add_readers(finding, &readers);
            finding.summary = summary(finding);
        }
        Findings {
            source: Source::owner(&*app.txns),
            min_age_ms,
            findings: all.findings,
            truncated: all.truncated,
            missing_slots: all.missing_slots,
            missing_brokers,
            missing_partitions: all.searched.map_or(0, |it| wanted.saturating_sub(it)),
        }
    })
    .await
}
