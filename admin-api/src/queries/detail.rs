//! Reads the details of one transaction: its coordinator's entry, its state on each partition, and
//! the offsets that it has staged with TxnOffsetCommit. Other brokers are queried only if this one
//! cannot read everything.

use std::collections::BTreeMap;

use coordinator::machine::txn::{TxnEntry, TxnView};

use super::offsets::staged_offsets;
use super::remote::Query;
use crate::app::App;
use crate::model::{MissingPartition, PartitionState, StagedGroup};
use crate::problem::Problem;
use crate::views::TxnViews;

/// Maximum partitions examined per transaction.
const PARTITIONS_SHOWN_MAX: usize = 1000;

/// Maximum staged offsets listed per group.
const STAGED_SHOWN_MAX: usize = 100;

type States = (Vec<PartitionState>, Vec<MissingPartition>);

/// Finds a transactional ID, or returns the error response.
pub(crate) fn find(app: &App, id: &str) -> Result<TxnEntry, Problem> {
    match app.gateway.transaction(id) {
        Ok(Some(entry)) => Ok(entry),
        Ok(None) => Err(Problem::resource_not_found(format!(
            "transactional id {id:?} does not exist"
        ))),
        Err(error) => {
            // The slot is the ID's partition of the coordinator's state.
            let slot = app.gateway.slot_of(id);
            let detail = match app.gateway.external() {
                Some(it) => format!(
                    "{id:?} is not listed: {}",
                    it.status().unavailable.join("; ")
                ),
                None => format!("coordinator slot {slot}: {error}; see /readyz?verbose"),
            };
            Err(Problem::transaction(
                error,
                app.gateway.kafka_code(error),
                detail,
            ))
        }
    }
}

/// A transaction's staged offsets, according to the coordinators of its groups.
pub(crate) async fn groups_of(app: &App, txn: &TxnView) -> Vec<StagedGroup> {
    let groups: Vec<String> = txn.groups.iter().map(ToString::to_string).collect();
    let mut results = local_staged_offsets(&*app.gateway, groups.clone(), txn.pid.0);
    if results.iter().any(|group| group.offsets.is_none()) {
        let (responses, _) = app
            .query_peers::<Vec<StagedGroup>>(Query::Staged(groups, txn.pid.0))
            .await;
        for response in responses {
            let known = results
                .iter_mut()
                .zip(response)
                .filter(|(_, remote)| remote.offsets.is_some());
            known.for_each(|(local, remote)| *local = remote);
        }
    }
    results
}

/// A producer's staged offsets in those of `groups` that this broker coordinates.
pub(crate) fn local_staged_offsets(
    views: &dyn TxnViews,
    groups: Vec<String>,
    pid: i64,
) -> Vec<StagedGroup> {
    let read_group = |group: String| {
        let mut pending = Vec::new();
        let offsets = views.group(&group).map(|table| {
            let mut staged = table.iter().flat_map(|table| table.staged());
            let txn = staged.find(|(other, _)| other.0 == pid);
            txn.map_or(0, |(_, txn)| {
                pending.extend(staged_offsets(txn).take(STAGED_SHOWN_MAX));
                txn.offsets.values().map(BTreeMap::len).sum()
            })
        });
        StagedGroup {
            group,
            offsets: offsets.ok(),
            reason: offsets.err().map(|error| error.to_string()),
            pending,
        }
    };
    groups.into_iter().map(read_group).collect()
}

/// The partitions of a transaction as their leaders see them.
pub(crate) async fn partitions_of(app: &App, txn: &TxnView) -> Result<States, Problem> {
    let partitions = txn.partitions.iter();
    let partitions =
        partitions.flat_map(|(topic, numbers)| numbers.iter().map(|n| (topic.to_string(), *n)));
    let (partitions, pid) = (partitions.take(PARTITIONS_SHOWN_MAX).collect(), txn.pid.0);
    let (mut states, mut missing) = app
        .run_blocking(move |app| local_states(&*app.gateway, partitions, pid))
        .await?;
    let key = |one: &MissingPartition| (one.topic.clone(), one.partition);
    let mut remote = remote_states(app, missing.iter().map(key).collect(), pid).await;
    missing.retain(|one| {
        remote
            .remove(&key(one))
            .map(|state| states.push(state))
            .is_none()
    });
    states.sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
    Ok((states, missing))
}

/// The state of those of `partitions` that other brokers lead.
pub(crate) async fn remote_states(
    app: &App,
    partitions: Vec<(String, i32)>,
    pid: i64,
) -> BTreeMap<(String, i32), PartitionState> {
    if partitions.is_empty() {
        return BTreeMap::new();
    }
    let (responses, _) = app
        .query_peers::<Vec<PartitionState>>(Query::Partitions(partitions, pid))
        .await;
    let keyed = |state: PartitionState| ((state.topic.clone(), state.partition), state);
    responses.into_iter().flatten().map(keyed).collect()
}

/// The state of each partition, with the producer's open transaction on it. Partitions that this
/// broker cannot read are returned as missing.
pub(crate) fn local_states(
    views: &dyn TxnViews,
    partitions: Vec<(String, i32)>,
    pid: i64,
) -> States {
    let (mut states, mut missing) = (Vec::new(), Vec::new());
    for (topic, partition) in partitions {
        let mut first_offset = None;
        let view = views.partition(&topic, partition, &mut |producers| {
            let open_txn = producers.open_txns().find(|(_, other)| other.0 == pid);
            first_offset = open_txn.map(|(first_offset, _)| first_offset);
        });
        match view {
            Ok(view) => {
                // The last stable offset passes the first record once that record is deleted.
                let holds_lso = first_offset.is_some_and(|first| first <= view.last_stable);
                states.push(PartitionState {
                    topic,
                    partition,
                    open: first_offset.is_some(),
                    first_offset,
                    holds_last_stable_offset: holds_lso && view.last_stable < view.high_watermark,
                    last_stable_offset: view.last_stable,
                    high_watermark: view.high_watermark,
                });
            }
            Err(reason) => missing.push(MissingPartition {
                topic,
                partition,
                reason: Problem::from(reason).detail().to_owned(),
            }),
        }
    }
    (states, missing)
}
