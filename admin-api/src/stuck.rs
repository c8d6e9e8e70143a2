//! Finds the transactions that block consumers. Each broker reports those that are open on its
//! partitions and those that it coordinates with staged offsets; the parts are merged by
//! transaction, and then the groups that read their partitions are added.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::explain::{Known, Looked, Open};
use crate::model::{
    Age, Finding, Findings, HeldGroup, HeldPartition, SlotGapView, Source, Transaction, age,
    is_active, shown_state,
};
use crate::peers::Query;
use crate::remedy::{Target, counted, kind, remedies, who};
use crate::routes::groups::{self, Group, Reader};
use crate::{App, Problem};

/// Producers that one broker examines.
const PRODUCERS_MAX: usize = 1000;
/// Findings that are listed, and partitions and groups of each.
const LISTED_MAX: usize = 100;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Search {
    pub(crate) min_age_ms: i64,
    pub(crate) only_hanging: bool,
    pub(crate) transactional_id: Option<String>,
    pub(crate) topic: Option<String>,
    pub(crate) partition: Option<i32>,
    /// If the search names a topic or partition, the producers that have staged an offset for it.
    pub(crate) stagers: Option<BTreeSet<i64>>,
}

impl Search {
    /// The number of wanted partitions in the cluster, and of those that this broker serves.
    fn count(&self, app: &App) -> (usize, usize) {
        let (data, mut all, mut served) = (app.txns.data(), 0, 0);
        for name in data.topic_names() {
            let count = data.topic(&name).map_or(0, |it| it.partition_count);
            all += (0..count).filter(|n| self.wants_place(&name, *n)).count();
            let led = data.led(&name).into_iter();
            served += led
                .filter(|it| self.wants_place(&name, it.partition))
                .count();
        }
        (all, served)
    }

    fn wants_place(&self, topic: &str, partition: i32) -> bool {
        self.topic.as_ref().is_none_or(|it| it == topic)
            && self.partition.is_none_or(|it| it == partition)
    }

    fn wants_id(&self, id: Option<&str>) -> bool {
        self.transactional_id.is_none() || self.transactional_id.as_deref() == id
    }

    fn wants(&self, finding: &Finding) -> bool {
        finding.age_ms >= self.min_age_ms
            && (!self.only_hanging || finding.cause == "hanging")
            && self.wants_id(finding.transactional_id.as_deref())
    }
}

/// One broker's findings.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Part {
    findings: Vec<Finding>,
    truncated: bool,
    missing_slots: Vec<SlotGapView>,
    /// Partitions with a hanging transaction, including those that are not listed.
    pub(crate) hanging: usize,
    /// The wanted partitions that the broker serves. Older brokers do not send it.
    #[serde(default)]
    searched: Option<usize>,
}

/// Keeps the producers at a last stable offset first, then those that have been silent longest.
/// Returns whether any transaction is left out.
fn limit(looks: &mut [Looked]) -> bool {
    let mut ranks: BTreeMap<i64, (bool, i64)> = BTreeMap::new();
    for (place, open) in looks.iter().flat_map(|look| look.open.iter().enumerate()) {
        let rank = (place > 0, open.last_append_ms);
        let best = ranks.entry(open.pid).or_insert(rank);
        *best = rank.min(*best);
    }
    let mut ranked: Vec<_> = ranks.into_iter().map(|(pid, rank)| (rank, pid)).collect();
    ranked.sort_unstable();
    let dropped: BTreeSet<_> = ranked.iter().skip(PRODUCERS_MAX).map(|it| it.1).collect();
    for look in &mut *looks {
        look.open.retain(|open| !dropped.contains(&open.pid));
    }
    looks.iter().any(|look| look.open.len() < look.count)
}

fn finding(app: &App, known: &Known, look: &Looked, open: &Open) -> Finding {
    let now_ms = app.txns.now_ms();
    let txn = known.open_txn(look, open, now_ms);
    Finding {
        remedies: known.remedies(&*app.txns, look, &txn),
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

fn on_partitions(app: &App, known: &Known, looks: &[Looked]) -> Vec<Finding> {
    let mut found = BTreeMap::new();
    for (index, look) in looks.iter().enumerate() {
        for open in &look.open {
            let place = (known.standing(look, open) == "hanging").then_some(index);
            let entry = found.entry((open.pid, place));
            let one = entry.or_insert_with(|| finding(app, known, look, open));
            let held = HeldPartition {
                topic: look.topic.clone(),
                partition: look.partition,
                first_offset: open.first_offset,
                last_stable_offset: look.view.last_stable,
                high_watermark: look.view.high_watermark,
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
fn on_groups(app: &App, txn: Transaction) -> Finding {
    let cause = match &*txn.next.action {
        "abort-by-timeout" => "ongoing",
        "await-brokers" => "queued",
        _ => "deciding",
    };
    let (id, address) = (Some(&*txn.transactional_id), app.txns.kafka_address());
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

/// Merges the findings of each transaction and keeps the oldest. Returns whether any are left out.
fn merge(findings: &mut Vec<Finding>) -> bool {
    let mut merged: BTreeMap<_, Finding> = BTreeMap::new();
    for one in findings.drain(..) {
        let place = one.partitions.first().filter(|_| one.cause == "hanging");
        let place = place.map(|it| (it.topic.clone(), it.partition));
        match merged.entry((one.producer_id, one.txn_seq, place)) {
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

pub(crate) async fn own(app: &App, search: Search) -> Result<Part, Problem> {
    let scope = search.clone();
    let look = move |app: &App| {
        let (mut places, _) = app.txns.held_back(usize::MAX);
        places.retain(|(topic, n)| scope.wants_place(topic, *n));
        // A topic may have been deleted since.
        let look = |(topic, n): &(String, i32)| Looked::at(&*app.txns, topic, *n).ok();
        let mut looks: Vec<_> = places.iter().filter_map(look).collect();
        (limit(&mut looks), looks)
    };
    let (truncated, mut looks) = app.beside(look).await?;
    let known = Known::settled(app, &mut looks).await?;
    app.beside(move |app| {
        let mut findings = on_partitions(app, &known, &looks);
        let hanging = findings.iter().filter(|it| it.cause == "hanging").count();
        let (source, mut staging) = (Source::owner(&*app.txns), BTreeMap::new());
        let gaps = app.txns.visit_active(&mut |id, entry| {
            let mut owed = entry.owed.iter().flat_map(|owed| owed.entries.values());
            let has_groups = !entry.groups.is_empty() || owed.any(|it| !it.groups.is_empty());
            let stagers = search.stagers.as_ref();
            let is_wanted =
                stagers.is_none_or(|it| it.contains(&entry.pid.0)) && search.wants_id(Some(id));
            if has_groups && is_wanted && is_active(shown_state(entry)) {
                staging.insert((entry.start_ms, id.clone()), entry.clone());
                if staging.len() > LISTED_MAX + 1 {
                    staging.pop_last();
                }
            }
        });
        findings.extend(staging.iter().map(|((_, id), entry)| {
            on_groups(app, Transaction::of(&*app.txns, &source, id, entry))
        }));
        findings.retain(|it| search.wants(it));
        Part {
            truncated: merge(&mut findings) || truncated,
            findings,
            missing_slots: gaps.into_iter().map(Into::into).collect(),
            hanging,
            searched: Some(search.count(app).1),
        }
    })
    .await
}

/// The producers with a staged offset for a wanted partition, in the groups of this broker.
pub(crate) fn stagers(app: &App, search: &Search) -> Result<BTreeSet<i64>, Problem> {
    let groups = Group::all(app, |_| true)?;
    let staged = groups.iter().flat_map(Group::staged);
    let wanted = staged.filter(|(_, topic, n)| search.wants_place(topic, *n));
    Ok(wanted.map(|(pid, ..)| pid).collect())
}

/// Sends a query about groups to every broker. Groups that are still loading must not hide the
/// findings, so a broker that cannot respond is only added to `missing`.
async fn ask_groups<T: DeserializeOwned + Send + 'static>(
    app: &App,
    query: Query,
    own: impl FnOnce(&App) -> Result<T, Problem> + Send + 'static,
    missing: &mut Vec<i32>,
) -> Result<Vec<T>, Problem> {
    let (own, (mut parts, silent)) = tokio::join!(app.beside(own), app.ask_others::<T>(query));
    missing.extend(silent);
    match own? {
        Ok(own) => parts.push(own),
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
    let what = kind(&it.cause);
    let who = who(it.transactional_id.as_deref(), it.producer_id);
    let effect = match i64::try_from(it.partition_count).unwrap_or(i64::MAX) {
        0 => "Consumer offsets are pending in".to_owned(),
        partitions => format!(
            "{} on {} {} held back by",
            counted(it.held_back, "offset", "offsets"),
            counted(partitions, "partition", "partitions"),
            if it.held_back == 1 { "is" } else { "are" }
        ),
    };
    let did = if it.txn_seq.is_some() {
        "started"
    } else {
        "last wrote"
    };
    let (age, next) = (Age(it.age_ms), &it.next.text);
    format!("{effect} {what} of {who}. It {did} {age} ago. {next}")
}

/// The findings of the whole cluster.
pub(crate) async fn find(app: &App, mut search: Search) -> Result<Findings, Problem> {
    let (min_age_ms, mut missing_brokers) = (search.min_age_ms, Vec::new());
    if search.topic.is_some() || search.partition.is_some() {
        let (query, scope) = (Query::Stagers(search.clone()), search.clone());
        let own = move |app: &App| stagers(app, &scope);
        let parts = ask_groups(app, query, own, &mut missing_brokers).await?;
        search.stagers = Some(parts.into_iter().flatten().collect());
    }
    // Counted first, so that a topic that is created meanwhile does not seem to be offline.
    let scope = search.clone();
    let (wanted, _) = app.beside(move |app| scope.count(app)).await?;
    let others = app.ask_others::<Part>(Query::Stuck(search.clone()));
    let (all, (parts, missing)) = tokio::join!(own(app, search), others);
    missing_brokers.extend(missing);
    let mut all = all?;
    for part in parts {
        all.findings.extend(part.findings);
        all.truncated |= part.truncated;
        all.searched = all.searched.zip(part.searched).map(|(a, b)| a + b);
        SlotGapView::merge(&mut all.missing_slots, &part.missing_slots);
    }
    all.truncated |= merge(&mut all.findings);
    let mut places: BTreeMap<String, BTreeSet<i32>> = BTreeMap::new();
    for held in all.findings.iter().flat_map(|it| &it.partitions) {
        (places.entry(held.topic.clone()).or_default()).insert(held.partition);
    }
    let mut readers = Vec::new();
    if !places.is_empty() {
        let query = Query::Readers(places.clone());
        let own = move |app: &App| groups::readers(app, &places);
        let parts = ask_groups(app, query, own, &mut missing_brokers).await?;
        readers.extend(parts.into_iter().flatten());
    }
    missing_brokers.sort_unstable();
    missing_brokers.dedup();
    app.beside(move |app| {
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
