//! Finds the transactions that block consumers. Each broker reports those that are open on its
//! partitions, and those that it coordinates with offsets staged by TxnOffsetCommit. The responses
//! are merged into one [`Finding`] per transaction, and then the groups that read its partitions
//! are added.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::explain::{CoordinatorState, OpenTxnState, PartitionSnapshot};
use super::groups::{self, ConsumingGroup, Group};
use super::remedy::{Target, describe_producer, describe_status, pluralize, remedies};
use super::remote::Query;
use super::search::Search;
use crate::app::App;
use crate::model::{
    Age, Finding, Findings, HeldGroup, HeldPartition, SlotGapView, Source, Standing, Transaction,
    age, is_active, reported_state,
};
use crate::problem::Problem;
use crate::views::OFFSETS_TOPIC;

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
        .flat_map(|snapshot| snapshot.open_txns.iter().enumerate())
    {
        let rank = (position > 0, open.last_append_ms);
        let best = ranks.entry(open.pid).or_insert(rank);
        *best = rank.min(*best);
    }
    let mut ranked: Vec<_> = ranks.into_iter().map(|(pid, rank)| (rank, pid)).collect();
    ranked.sort_unstable();
    let dropped: BTreeSet<_> = ranked.iter().skip(PRODUCERS_MAX).map(|it| it.1).collect();
    for snapshot in &mut *snapshots {
        snapshot
            .open_txns
            .retain(|open| !dropped.contains(&open.pid));
    }
    snapshots
        .iter()
        .any(|snapshot| snapshot.open_txns.len() < snapshot.open_count)
}

fn new_finding(
    app: &App,
    coordinators: &CoordinatorState,
    snapshot: &PartitionSnapshot,
    open: &OpenTxnState,
) -> Finding {
    let now_ms = app.gateway.as_of_ms();
    let txn = coordinators.open_txn(snapshot, open, now_ms);
    Finding {
        remedies: coordinators.remedies(&*app.gateway, snapshot, &txn),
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
    let mut findings = BTreeMap::new();
    for (index, snapshot) in snapshots.iter().enumerate() {
        for open in &snapshot.open_txns {
            // Its groups stand for this partition.
            if coordinators.is_staging(snapshot, open) {
                continue;
            }
            // A hanging transaction is aborted per partition, so each gets its own finding.
            let hanging_partition =
                (coordinators.status(snapshot, open) == Standing::Hanging).then_some(index);
            let entry = findings.entry((open.pid, hanging_partition));
            let finding = entry.or_insert_with(|| new_finding(app, coordinators, snapshot, open));
            let partition = HeldPartition {
                topic: snapshot.topic.clone(),
                partition: snapshot.partition,
                first_offset: open.first_offset,
                last_stable_offset: snapshot.view.last_stable,
                high_watermark: snapshot.view.high_watermark,
            };
            finding.held_back += partition.held_back();
            finding.partition_count += 1;
            if finding.partitions.len() < LISTED_MAX {
                finding.partitions.push(partition);
            }
        }
    }
    findings.into_values().collect()
}

/// A transaction that commits offsets blocks its groups even if it has written no record.
fn group_finding(app: &App, txn: Transaction) -> Finding {
    let cause = match &*txn.next.action {
        "abort-by-timeout" => Standing::Ongoing,
        "await-brokers" => Standing::Queued,
        _ => Standing::Deciding,
    };
    let id = Some(&*txn.transactional_id);
    // A hold is an injected fault that delays markers.
    let hold = app
        .gateway
        .holds()
        .into_iter()
        .find(|hold| hold.applies_to(id));
    let target = Target {
        id,
        txn_seq: Some(txn.txn_seq),
        producer_id: txn.producer_id,
        first_record: None,
    };
    let remedies = remedies(cause, &target, hold.map(|hold| hold.number), &*app.gateway);
    let groups = txn.groups.into_iter().take(LISTED_MAX);
    Finding {
        remedies,
        cause,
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
        groups: groups.map(staging_group).collect(),
    }
}

/// On Kafka, a transaction without a coordinator can also be open on the topic of committed
/// offsets. It then blocks the groups whose offsets it has staged.
fn add_groups_of_offsets_topic(app: &App, findings: &mut [Finding]) {
    let is_on_topic = |it: &Finding| it.partitions.iter().any(|it| it.topic == OFFSETS_TOPIC);
    let groups = std::cell::LazyCell::new(|| Group::all(app, |_| true).unwrap_or_default());
    for finding in findings
        .iter_mut()
        .filter(|it| it.txn_seq.is_none() && is_on_topic(it))
    {
        let pid = finding.producer_id;
        let blocked = groups
            .iter()
            .filter(|it| it.staged_offsets().any(|it| it.0 == pid));
        finding
            .groups
            .extend(blocked.map(|it| staging_group(it.id.clone())));
    }
}

fn staging_group(group: String) -> HeldGroup {
    HeldGroup {
        group,
        member_count: None,
        held_back: 0,
        staged: true,
    }
}

/// Merges the findings of each transaction and keeps the oldest. Returns whether any are omitted.
fn merge(findings: &mut Vec<Finding>) -> bool {
    let mut merged: BTreeMap<_, Finding> = BTreeMap::new();
    for finding in findings.drain(..) {
        let hanging_partition = finding
            .partitions
            .first()
            .filter(|_| finding.cause == Standing::Hanging);
        let hanging_partition = hanging_partition.map(|it| (it.topic.clone(), it.partition));
        match merged.entry((finding.producer_id, finding.txn_seq, hanging_partition)) {
            Entry::Vacant(entry) => drop(entry.insert(finding)),
            Entry::Occupied(entry) => {
                let existing = entry.into_mut();
                existing.held_back += finding.held_back;
                existing.partition_count += finding.partition_count;
                existing.groups.extend(finding.groups);
                existing.partitions.extend(finding.partitions);
                existing
                    .partitions
                    .sort_by_key(|it| (it.topic.clone(), it.partition));
                existing.partitions.truncate(LISTED_MAX);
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
        // The partitions whose last stable offset an open transaction holds back.
        let (mut partitions, _) = app.gateway.held_back(usize::MAX);
        // On Kafka, staged offsets can hang on the offsets topic.
        let stagers = scope.stagers.clone().unwrap_or_default();
        partitions.retain(|(topic, n)| {
            scope.matches_partition(topic, *n) || topic == OFFSETS_TOPIC && !stagers.is_empty()
        });
        // A topic may have been deleted since.
        let read_snapshot =
            |(topic, n): &(String, i32)| PartitionSnapshot::read(&*app.gateway, topic, *n).ok();
        let mut snapshots: Vec<_> = partitions.iter().filter_map(read_snapshot).collect();
        for it in &mut snapshots {
            if !scope.matches_partition(&it.topic, it.partition) {
                it.open_count -= it
                    .open_txns
                    .extract_if(.., |it| !stagers.contains(&it.pid))
                    .count();
            }
        }
        (limit_producers(&mut snapshots), snapshots)
    };
    let (truncated, mut snapshots) = app.run_blocking(take_snapshots).await?;
    let coordinators = CoordinatorState::fetch_consistent(app, &mut snapshots).await?;
    app.run_blocking(move |app| {
        let mut findings = partition_findings(app, &coordinators, &snapshots);
        let hanging = findings
            .iter()
            .filter(|it| it.cause == Standing::Hanging)
            .count();
        let (source, mut offset_txns) = (Source::owner(&*app.gateway), BTreeMap::new());
        let gaps = app.gateway.visit_active(&mut |id, entry| {
            // `owed` lists the markers and offset commits that other brokers have yet to confirm.
            let mut pending = entry
                .owed
                .iter()
                .flat_map(|pending| pending.entries.values());
            let has_groups = !entry.groups.is_empty() || pending.any(|it| !it.groups.is_empty());
            let staging_pids = search.stagers.as_ref();
            let is_wanted = staging_pids.is_none_or(|it| it.contains(&entry.pid.0))
                && search.matches_id(Some(id));
            if has_groups && is_wanted && is_active(reported_state(entry)) {
                offset_txns.insert((entry.start_ms, id.clone()), entry.clone());
                // One extra entry lets `merge` detect truncation.
                if offset_txns.len() > LISTED_MAX + 1 {
                    offset_txns.pop_last();
                }
            }
        });
        findings.extend(offset_txns.iter().map(|((_, id), entry)| {
            group_finding(app, Transaction::of(&*app.gateway, &source, id, entry))
        }));
        let is_external = app.gateway.external().is_some();
        if is_external {
            add_groups_of_offsets_topic(app, &mut findings);
        }
        findings.retain(|it| search.matches(it, is_external));
        BrokerFindings {
            truncated: merge(&mut findings) || truncated,
            findings,
            missing_slots: gaps.into_iter().map(Into::into).collect(),
            hanging,
            searched: Some(search.count_led_partitions(app)),
        }
    })
    .await
}

/// The producers with a staged offset for a matching partition, in the groups of this broker.
pub(crate) fn staging_producers(app: &App, search: &Search) -> Result<BTreeSet<i64>, Problem> {
    let groups = Group::all(app, |_| true)?;
    let staged = groups.iter().flat_map(Group::staged_offsets);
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
    let (local, (mut responses, unresponsive)) =
        tokio::join!(app.run_blocking(local), app.query_peers::<T>(query));
    missing.extend(unresponsive);
    match local? {
        Ok(local) => responses.push(local),
        Err(_) => missing.push(app.gateway.broker()),
    }
    Ok(responses)
}

/// The group `first` is listed before the others.
fn add_blocked_groups(finding: &mut Finding, consumers: &[ConsumingGroup], first: Option<&str>) {
    for consumer in consumers {
        let waits_for = |partition: &&HeldPartition| {
            let offset = consumer
                .offsets
                .get(&partition.topic)
                .and_then(|of| of.get(&partition.partition));
            offset.is_some_and(|offset| *offset <= partition.last_stable_offset)
        };
        let blocked = finding.partitions.iter().filter(waits_for);
        let held_back = blocked.map(HeldPartition::held_back).sum();
        let member_count = consumer.members;
        match finding
            .groups
            .iter_mut()
            .find(|it| it.group == consumer.group)
        {
            Some(group) => (group.held_back, group.member_count) = (held_back, member_count),
            None if held_back > 0 => finding.groups.push(HeldGroup {
                group: consumer.group.clone(),
                member_count,
                held_back,
                staged: false,
            }),
            None => {}
        }
    }
    (finding.groups).sort_by_key(|it| {
        (
            Some(&*it.group) != first,
            it.member_count == Some(0),
            -it.held_back,
        )
    });
    finding.groups.truncate(LISTED_MAX);
}

fn summary(finding: &Finding) -> String {
    let description = describe_status(finding.cause);
    let producer = describe_producer(finding.transactional_id.as_deref(), finding.producer_id);
    let effect = match i64::try_from(finding.partition_count).unwrap_or(i64::MAX) {
        0 => "Consumer offsets are pending in".to_owned(),
        partitions => format!(
            "{} on {} {} held back by",
            pluralize(finding.held_back, "offset", "offsets"),
            pluralize(partitions, "partition", "partitions"),
            if finding.held_back == 1 { "is" } else { "are" }
        ),
    };
    let verb = if finding.txn_seq.is_some() {
        "started"
    } else {
        "last wrote"
    };
    let (age, next) = (Age(finding.age_ms), &finding.next.text);
    format!("{effect} {description} of {producer}. It {verb} {age} ago. {next}")
}

/// The findings of the whole cluster.
pub(crate) async fn find(app: &App, mut search: Search) -> Result<Findings, Problem> {
    let (min_age_ms, mut missing_brokers) = (search.min_age_ms, Vec::new());
    let group = search.group.take();
    if search.topic.is_some() || search.partition.is_some() {
        // A producer that staged an offset for a partition blocks its consumers even without
        // writing a record there, so find those producers (`stagers`) first.
        let (query, scope) = (Query::Stagers(search.clone()), search.clone());
        let local_query = move |app: &App| staging_producers(app, &scope);
        let responses = query_groups(app, query, local_query, &mut missing_brokers).await?;
        search.stagers = Some(responses.into_iter().flatten().collect());
    }
    // Count the cluster's matching partitions, to report how many no broker searched. Do it first,
    // so that a topic that is created meanwhile does not seem to be offline.
    let scope = search.clone();
    let expected_count = app
        .run_blocking(move |app| scope.count_partitions(app))
        .await?;
    let peer_query = app.query_peers::<BrokerFindings>(Query::Stuck(search.clone()));
    let (total, (responses, missing)) = tokio::join!(local(app, search), peer_query);
    missing_brokers.extend(missing);
    let mut total = total?;
    for response in responses {
        total.findings.extend(response.findings);
        total.truncated |= response.truncated;
        total.searched = total.searched.zip(response.searched).map(|(a, b)| a + b);
        SlotGapView::merge(&mut total.missing_slots, &response.missing_slots);
    }
    total.truncated |= merge(&mut total.findings);
    let mut partitions: BTreeMap<String, BTreeSet<i32>> = BTreeMap::new();
    for partition in total.findings.iter().flat_map(|it| &it.partitions) {
        (partitions.entry(partition.topic.clone()).or_default()).insert(partition.partition);
    }
    let mut consumers = Vec::new();
    if !partitions.is_empty() {
        let query = Query::Readers(partitions.clone());
        let local = move |app: &App| groups::consuming_groups(app, &partitions);
        let responses = query_groups(app, query, local, &mut missing_brokers).await?;
        consumers.extend(responses.into_iter().flatten());
    }
    missing_brokers.sort_unstable();
    missing_brokers.dedup();
    app.run_blocking(move |app| {
        for finding in &mut total.findings {
            add_blocked_groups(finding, &consumers, group.as_deref());
            finding.summary = summary(finding);
        }
        if let Some(id) = group {
            total
                .findings
                .retain(|it| it.groups.iter().any(|it| it.group == id));
        }
        Findings {
            source: Source::owner(&*app.gateway),
            min_age_ms,
            findings: total.findings,
            truncated: total.truncated,
            missing_slots: total.missing_slots,
            missing_brokers,
            missing_partitions: total
                .searched
                .map_or(0, |it| expected_count.saturating_sub(it)),
        }
    })
    .await
}
