//! Finds the transactions that block consumers. Each broker reports those that are open on its
//! partitions, and those that it coordinates with offsets staged by TxnOffsetCommit. The responses
//! are merged into one [`Finding`] per transaction, and then the groups that read its partitions
//! are added.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use serde::{Deserialize, Serialize};

use super::blocked_groups::{
    add_blocked_groups, add_groups_of_offsets_topic, narrow, readers, stagers, staging_group,
};
use super::explain::{CoordinatorState, OpenTxnState, PartitionSnapshot};
use super::outcome::{TIME_MAX, TOO_SLOW};
use super::record_search::CONCURRENCY;
use super::remedy::{Target, describe_producer, describe_status, pluralize, remedies};
use super::remote::Query;
use super::search::{LISTED_MAX, Search};
use crate::app::App;
use crate::model::{
    Age, Finding, Findings, HeldPartition, LsoView, SlotGapView, Source, Standing, Transaction,
    TxnOutcome, age, is_active, reported_state,
};
use crate::params::encode_segment;
use crate::problem::Problem;
use crate::views::OFFSETS_TOPIC;

/// Maximum producers that one broker examines.
const PRODUCERS_MAX: usize = 1000;
/// Ongoing transactions of a list that are searched for older records. On a polled cluster, each
/// takes a read of the transaction log. An abort always makes its own search.
const INHERITED_MAX: usize = 4;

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
        outcome: None,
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
            if coordinators.lacks_marker(snapshot, open) {
                finding.outcome = Some(TxnOutcome::unread("omit_outcomes is set"));
                finding.remedies.clear();
            }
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
        outcome: None,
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
        outcome: None,
        held_back: 0,
        partition_count: 0,
        partitions: Vec::new(),
        groups: groups.map(staging_group).collect(),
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
                if finding.outcome.is_some() {
                    (existing.outcome, existing.remedies) = (finding.outcome, finding.remedies);
                }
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
        let mut partitions = app.gateway.with_open_transactions();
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

fn summary(finding: &Finding) -> String {
    let description = describe_status(finding.cause);
    let producer = describe_producer(finding.transactional_id.as_deref(), finding.producer_id);
    let effect = match i64::try_from(finding.partition_count).unwrap_or(i64::MAX) {
        0 => "Consumer offsets are pending in".to_owned(),
        _ if finding.held_back == 0 => "The next records will be held back by".to_owned(),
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

/// Merges the findings of all brokers. Also returns how many partitions none of them searched.
async fn search_brokers(
    app: &App,
    search: &Search,
    missing_brokers: &mut Vec<i32>,
) -> Result<(BrokerFindings, usize), Problem> {
    // Count first, so that a topic that is created meanwhile does not seem to be offline.
    let scope = search.clone();
    let expected_count = app
        .run_blocking(move |app| scope.partitions(app).values().flatten().count())
        .await?;
    let peer_query = app.query_peers::<BrokerFindings>(Query::Stuck(search.clone()));
    let (total, (responses, missing)) = tokio::join!(local(app, search.clone()), peer_query);
    missing_brokers.extend(missing);
    let mut total = total?;
    for response in responses {
        total.findings.extend(response.findings);
        total.truncated |= response.truncated;
        total.searched = total.searched.zip(response.searched).map(|(a, b)| a + b);
        SlotGapView::merge(&mut total.missing_slots, &response.missing_slots);
    }
    total.truncated |= merge(&mut total.findings);
    let unsearched = total
        .searched
        .map_or(0, |it| expected_count.saturating_sub(it));
    Ok((total, unsearched))
}

/// The findings of the whole cluster.
pub(crate) async fn find(app: &App, mut search: Search) -> Result<Findings, Problem> {
    let mut missing_brokers = Vec::new();
    if search.topic.is_some() || search.partition.is_some() {
        // A producer that staged an offset for a partition blocks its consumers even without
        // writing a record there.
        search.stagers = Some(stagers(app, search.clone(), &mut missing_brokers).await?);
    }
    let (mut total, mut missing_partitions) =
        search_brokers(app, &search, &mut missing_brokers).await?;
    let is_cut = |it: &Finding| it.partition_count > it.partitions.len();
    if search.group.is_some() && (total.truncated || total.findings.iter().any(is_cut)) {
        narrow(app, &mut search, &mut missing_brokers).await?;
        (total, missing_partitions) = search_brokers(app, &search, &mut missing_brokers).await?;
    }
    let mut partitions: BTreeMap<String, BTreeSet<i32>> = BTreeMap::new();
    for partition in total.findings.iter().flat_map(|it| &it.partitions) {
        (partitions.entry(partition.topic.clone()).or_default()).insert(partition.partition);
    }
    let consumers = readers(app, partitions, &mut missing_brokers).await?;
    missing_brokers.sort_unstable();
    missing_brokers.dedup();
    app.run_blocking(move |app| {
        for finding in &mut total.findings {
            add_blocked_groups(finding, &consumers, search.group.as_deref());
            finding.summary = summary(finding);
        }
        if let Some(id) = search.group {
            total
                .findings
                .retain(|it| it.groups.iter().any(|it| it.group == id));
        }
        Findings {
            source: Source::owner(&*app.gateway),
            min_age_ms: search.min_age_ms,
            findings: total.findings,
            truncated: total.truncated,
            missing_slots: total.missing_slots,
            missing_brokers,
            missing_partitions,
        }
    })
    .await
}

/// Omits the partitions that take too long. Those of this broker share one search of the IDs.
async fn lso_views(
    app: &App,
    partitions: BTreeSet<(String, i32)>,
) -> Result<BTreeMap<(String, i32), Result<LsoView, Problem>>, Problem> {
    let wanted = partitions.clone();
    let mut own: Vec<_> = app
        .run_blocking(move |app| {
            wanted
                .iter()
                .filter_map(|(topic, n)| PartitionSnapshot::read(&*app.gateway, topic, *n).ok())
                .collect()
        })
        .await?;
    let coordinators = &CoordinatorState::fetch_consistent(app, &mut own).await?;
    let own = &own;
    let reads = stream::iter(partitions).map(|(topic, n): (String, i32)| async move {
        let path = format!("topics/{}/partitions/{n}/lso", encode_segment(&topic));
        let snapshot = own.iter().find(|it| it.topic == topic && it.partition == n);
        let view = match (snapshot, app.other_leader((&topic, n))) {
            (Some(snapshot), _) => Ok(coordinators.lso_view(app, snapshot).await),
            (None, Some(leader)) => app.get_from_peer(leader, &path).await,
            (None, None) => Err(Problem::retry_later("the partition is offline")),
        };
        ((topic, n), view)
    });
    Ok(reads
        .buffer_unordered(CONCURRENCY)
        .take_until(app.gateway.sleep(TIME_MAX))
        .collect()
        .await)
}

/// Adds to each transaction that lacks a marker its outcome, and the remedies for that outcome.
pub(crate) async fn add_outcomes(app: &App, findings: &mut [Finding]) -> Result<(), Problem> {
    let lacks_marker = |it: &Finding| it.cause == Standing::Hanging || it.outcome.is_some();
    let partitions: BTreeSet<_> = findings
        .iter()
        .filter(|it| lacks_marker(it))
        .flat_map(|it| &it.partitions)
        .map(|it| (it.topic.clone(), it.partition))
        .collect();
    let views = lso_views(app, partitions).await?;
    for finding in findings.iter_mut().filter(|it| lacks_marker(it)) {
        let outcomes = finding.partitions.iter().filter_map(|held| {
            match views.get(&(held.topic.clone(), held.partition)) {
                Some(Ok(view)) => view
                    .open_txn(finding.producer_id, held.first_offset)
                    .and_then(|it| it.outcome.clone()),
                Some(Err(problem)) => Some(TxnOutcome::unread(problem.detail())),
                None => Some(TxnOutcome::unread(TOO_SLOW)),
            }
        });
        finding.outcome = outcomes.max_by_key(TxnOutcome::urgency);
    }
    let ongoing = findings.iter_mut();
    let ongoing = ongoing.filter(|it| it.cause == Standing::Ongoing);
    let oldest: Vec<_> = ongoing.take(INHERITED_MAX).collect();
    let pids = oldest.iter().map(|it| it.producer_id).collect();
    let owners = CoordinatorState::of_producers(app, pids).await?;
    let oldest = oldest.into_iter();
    join_all(oldest.map(|it| owners.add_inherited(app, it.producer_id, &mut it.outcome))).await;
    for finding in findings
        .iter_mut()
        .filter(|it| lacks_marker(it) || it.remedies.is_empty())
    {
        let target = Target {
            id: finding.transactional_id.as_deref(),
            producer_id: finding.producer_id,
            txn_seq: finding.txn_seq,
            first_record: finding
                .partitions
                .first()
                .map(|it| (&*it.topic, it.partition, it.first_offset)),
            outcome: finding.outcome.as_ref(),
        };
        finding.remedies = remedies(finding.cause, &target, None, &*app.gateway);
    }
    Ok(())
}
