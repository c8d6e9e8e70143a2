//! Finds the groups that a transaction blocks: those that read its partitions, and those whose
//! offsets it has staged.

use std::collections::{BTreeMap, BTreeSet};

use serde::de::DeserializeOwned;

use super::groups::{self, ConsumingGroup, Group};
use super::offsets::lag;
use super::remote::Query;
use super::search::{LISTED_MAX, Search};
use crate::app::App;
use crate::model::{Finding, HeldGroup};
use crate::problem::Problem;
use crate::views::OFFSETS_TOPIC;

/// On Kafka, a transaction without a coordinator can also be open on the topic of committed
/// offsets. It then blocks the groups whose offsets it has staged.
pub(super) fn add_groups_of_offsets_topic(app: &App, findings: &mut [Finding]) {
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

pub(super) fn staging_group(group: String) -> HeldGroup {
    HeldGroup {
        group,
        member_count: None,
        held_back: 0,
        staged: true,
        past_last_stable: false,
    }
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

/// The producers with a staged offset for a matching partition, in the groups of this broker.
pub(crate) fn staging_producers(app: &App, search: &Search) -> Result<BTreeSet<i64>, Problem> {
    let groups = Group::all(app, |id| search.group.as_ref().is_none_or(|it| it == id))?;
    let staged = groups.iter().flat_map(Group::staged_offsets);
    let wanted = staged.filter(|(_, topic, n)| search.matches_partition(topic, *n));
    Ok(wanted.map(|(pid, ..)| pid).collect())
}

/// The same on every broker.
pub(super) async fn stagers(
    app: &App,
    search: Search,
    missing: &mut Vec<i32>,
) -> Result<BTreeSet<i64>, Problem> {
    let query = Query::Stagers(search.clone());
    let responses = query_groups(
        app,
        query,
        move |app| staging_producers(app, &search),
        missing,
    )
    .await?;
    Ok(responses.into_iter().flatten().collect())
}

/// The groups of the cluster that read any of these partitions.
pub(super) async fn readers(
    app: &App,
    partitions: BTreeMap<String, BTreeSet<i32>>,
    missing: &mut Vec<i32>,
) -> Result<Vec<ConsumingGroup>, Problem> {
    if partitions.is_empty() {
        return Ok(Vec::new());
    }
    let query = Query::Readers(partitions.clone());
    let responses = query_groups(
        app,
        query,
        move |app| groups::consuming_groups(app, &partitions),
        missing,
    )
    .await?;
    Ok(responses.into_iter().flatten().collect())
}

/// Limits a search to what its group reads or has staged.
pub(super) async fn narrow(
    app: &App,
    search: &mut Search,
    missing: &mut Vec<i32>,
) -> Result<(), Problem> {
    search.stagers = Some(stagers(app, search.clone(), missing).await?);
    let scope = search.clone();
    let all = app.run_blocking(move |app| scope.partitions(app)).await?;
    let groups = readers(app, all, missing).await?.into_iter();
    let topics = groups
        .filter(|it| Some(&it.group) == search.group.as_ref())
        .flat_map(|it| it.offsets);
    search.read_by_group = Some(
        topics
            .map(|(topic, it)| (topic, it.into_keys().collect()))
            .collect(),
    );
    Ok(())
}

/// The group `first` is listed before the others.
pub(super) fn add_blocked_groups(
    finding: &mut Finding,
    consumers: &[ConsumingGroup],
    first: Option<&str>,
) {
    let topics: Vec<_> = finding
        .partitions
        .chunk_by(|a, b| a.topic == b.topic)
        .collect();
    for consumer in consumers {
        let mut read = topics
            .iter()
            .filter_map(|held| Some((held, consumer.offsets.get(&held[0].topic)?)))
            .flat_map(|(held, offsets)| {
                held.iter()
                    .filter_map(|it| Some((it, *offsets.get(&it.partition)?)))
            })
            .peekable();
        let held_back = read
            .clone()
            .map(|(it, offset)| it.held_back().min(lag(offset, it.high_watermark)))
            .sum();
        let member_count = consumer.members;
        match finding
            .groups
            .iter_mut()
            .find(|it| it.group == consumer.group)
        {
            Some(group) => (group.held_back, group.member_count) = (held_back, member_count),
            None if read.peek().is_some() => finding.groups.push(HeldGroup {
                group: consumer.group.clone(),
                member_count,
                held_back,
                staged: false,
                past_last_stable: read.all(|(it, offset)| offset > it.last_stable_offset),
            }),
            None => {}
        }
    }
    finding.groups.sort_by_key(|it| {
        (
            Some(&*it.group) != first,
            it.past_last_stable,
            it.member_count == Some(0),
            -it.held_back,
        )
    });
    finding.groups.truncate(LISTED_MAX);
}
