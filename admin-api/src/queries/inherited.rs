//! Finds out whether the marker of an ongoing transaction will also decide older records: those of
//! an earlier transaction of its producer, which committed and lost its marker on a partition.

use coordinator::machine::txn::{TxnEntry, TxnState, view_of};
use futures_util::future::{Either, select};
use futures_util::{StreamExt as _, stream};

use super::detail::partitions_of;
use super::outcome::{CLOCK_SKEW_MS, TIME_MAX, TOO_SLOW, read_log};
use super::proof::{Batches, CoordinatorLog, Doubt};
use super::record_search::CONCURRENCY;
use super::records::RecordQuery;
use crate::app::App;
use crate::checks::{Check, FORCE, Verdict};
use crate::model::{HistoryEntry, MissingPartition, RecordList, TxnOutcome};
use crate::problem::{NoPartition, Problem};
use crate::views::Record;

const CHECK: &str = "own-records";
const MOVED_ON: &str = "The producer has just ended a transaction.";

/// A partition on which the producer has open records.
struct Open<'a> {
    app: &'a App,
    entry: &'a TxnEntry,
    partition: (&'a str, i32),
    first_offset: i64,
}

/// Where the marker of the producer's last commit on a partition is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Marker {
    BeforeOpenRecords,
    /// An earlier marker is just before the time of the commit, or a leader's clock trails.
    Ambiguous,
    Missing,
    /// The search was cut short, or retention may have removed it.
    NotFound,
}

/// Whether the open records are the ongoing transaction's own. Producers choose their timestamps,
/// so the first record's decides only if the markers do not.
fn judge(marker: Marker, first_record_ms: i64, commit_ms: i64) -> Verdict {
    match marker {
        Marker::BeforeOpenRecords => Verdict::Holds,
        Marker::Missing => Verdict::Fails,
        _ if first_record_ms > commit_ms + CLOCK_SKEW_MS => Verdict::Holds,
        Marker::Ambiguous if first_record_ms <= commit_ms => Verdict::Fails,
        _ => Verdict::Unknown,
    }
}

impl Open<'_> {
    /// `None` if no open record can have committed.
    async fn outcome(
        &self,
        log: &Result<CoordinatorLog, Problem>,
    ) -> Result<Option<TxnOutcome>, Problem> {
        let outcome = self.examine(log).await?;
        if !outcome.as_ref().is_some_and(|it| it.suggests_commit) {
            return Ok(outcome);
        }
        // The producer state may be older than a marker that has ended those records since.
        let mut query = RecordQuery::markers(self.entry.pid.0, 0, None);
        query.offset = Some(self.first_offset);
        query.from_ms = None;
        query.limit = 1;
        let markers = query.run(self.app, self.partition).await?.records;
        Ok(if markers.is_empty() {
            outcome
        } else {
            Some(TxnOutcome::unread(MOVED_ON))
        })
    }

    async fn examine(
        &self,
        log: &Result<CoordinatorLog, Problem>,
    ) -> Result<Option<TxnOutcome>, Problem> {
        let (topic, n) = self.partition;
        let older = |reason: String| {
            Ok(Some(TxnOutcome::suspected(format!(
                "The open records on {topic}-{n} are older than this transaction, and may be \
                 committed: {reason}."
            ))))
        };
        let unknown = |reason: &str| {
            Ok(Some(TxnOutcome::doubt(format!(
                "The open records on {topic}-{n} may be older than this transaction. {reason}"
            ))))
        };
        let mut search = self.records(None).await?;
        let first = match (search.records.pop(), search.next_offset) {
            (Some(first), _) => first,
            (None, Some(_)) => return unknown(&Doubt::Deleted.to_string()),
            (None, None) => return Ok(None),
        };
        let batches = Batches {
            partition: self.partition,
            pid: self.entry.pid.0,
            epoch: first.producer_epoch.unwrap_or(0),
            last_write_ms: first.timestamp_ms,
        };
        let commit = log
            .as_ref()
            .map(|it| it.last_commit(batches, self.entry.txn_seq));
        let commit = match commit {
            Ok(Ok(None)) => return Ok(None),
            Ok(Ok(Some(commit))) => commit,
            _ if batches.epoch < self.entry.epoch.0 => {
                return older(format!("the first has epoch {}", batches.epoch));
            }
            _ if self.spans_start(&first).await? => {
                return older("their timestamps begin long before it".to_owned());
            }
            Ok(Err(_)) => return unknown(&Doubt::Incomplete.to_string()),
            Err(problem) => return Err(problem.clone()),
        };
        let marker = if batches.is_ended_by(commit) {
            Marker::Missing
        } else {
            self.find_marker(commit).await?
        };
        let missing = format!("the marker of the commit at {} was not found", commit.at);
        match judge(marker, first.timestamp_ms, commit.at_ms) {
            Verdict::Holds => Ok(None),
            Verdict::Fails => older(missing),
            Verdict::Unknown => unknown(&format!("Before them, {missing}.")),
        }
    }

    /// The first open record or, with `last`, the last one nearby.
    async fn records(&self, last: Option<i64>) -> Result<RecordList, Problem> {
        let mut query = RecordQuery::of_producer(self.entry.pid.0, self.first_offset, None);
        query.limit = 1;
        query.last = last;
        query.run(self.app, self.partition).await
    }

    /// Whether the producer stamps records with the current time, yet the first one is too old.
    async fn spans_start(&self, first: &Record) -> Result<bool, Problem> {
        let start_ms = self.entry.start_ms.unwrap_or(0) - CLOCK_SKEW_MS;
        if first.timestamp_ms >= start_ms {
            return Ok(false);
        }
        let last = self.records(Some(1)).await?.records.pop();
        Ok(last.is_some_and(|it| it.timestamp_ms >= start_ms))
    }

    /// Brokers stamp the markers, so their times can be compared with the coordinator's.
    async fn find_marker(&self, commit: &HistoryEntry) -> Result<Marker, Problem> {
        for (since_ms, marker) in [
            (commit.at_ms, Marker::BeforeOpenRecords),
            (commit.at_ms - CLOCK_SKEW_MS, Marker::Ambiguous),
            // While an older marker remains, retention has not removed the commit's.
            (0, Marker::Missing),
        ] {
            let mut query =
                RecordQuery::markers(self.entry.pid.0, since_ms, Some(self.first_offset));
            query.limit = 1;
            let list = query.run(self.app, self.partition).await?;
            if !list.records.is_empty() || since_ms == 0 && list.log_start_offset == 0 {
                return Ok(marker);
            }
            if list.next_offset.is_some() {
                break;
            }
        }
        Ok(Marker::NotFound)
    }
}

/// `None` if the topic was deleted.
fn unread_partition(app: &App, missing: &MissingPartition) -> Option<TxnOutcome> {
    let MissingPartition {
        topic, partition, ..
    } = missing;
    if app.gateway.data().topic(topic).err() == Some(NoPartition::UnknownTopic) {
        return None;
    }
    // A leader that responds has denied the request.
    let is_denied = app.gateway.external().is_some_and(|cluster| {
        let status = cluster.status();
        let responds =
            |it| status.brokers.contains_key(&it) && !status.unreachable.contains_key(&it);
        cluster.leader(topic, *partition).is_none_or(responds)
    });
    let reason = format!("{topic}-{partition}: {}", missing.reason);
    Some(TxnOutcome {
        retriable: !is_denied,
        ..TxnOutcome::unread(&reason)
    })
}

async fn examine(app: &App, id: &str, entry: &TxnEntry) -> Result<Option<TxnOutcome>, Problem> {
    let (states, missing) = partitions_of(app, &view_of(entry)).await?;
    let unread = missing.iter().filter_map(|it| unread_partition(app, it));
    let mut outcomes: Vec<_> = unread.collect();
    if states.len() + missing.len() < entry.partitions.values().flatten().count() {
        let reason = "The transaction has too many partitions to examine them all.";
        outcomes.push(TxnOutcome::doubt(reason.to_owned()));
    }
    let open = states.iter().filter_map(|it| {
        Some(Open {
            app,
            entry,
            partition: (&it.topic, it.partition),
            first_offset: it.first_offset?,
        })
    });
    let open: Vec<_> = open.collect();
    if !open.is_empty() {
        let log = read_log(app, id, entry.pid.0, entry.epoch.0).await;
        let reads: Vec<_> = open.iter().map(|it| it.outcome(&log)).collect();
        let results: Vec<_> = stream::iter(reads).buffered(CONCURRENCY).collect().await;
        let results = results.into_iter().filter_map(Result::transpose);
        outcomes.extend(results.map(|it| it.unwrap_or_else(|problem| (&problem).into())));
    }
    Ok(outcomes.into_iter().max_by_key(TxnOutcome::urgency))
}

/// The worst outcome that older records of an ongoing transaction may have; `None` if it has none
/// that could be committed.
pub(crate) async fn outcome(app: &App, id: &str, entry: &TxnEntry) -> Option<TxnOutcome> {
    let examined = Box::pin(examine(app, id, entry));
    match select(app.gateway.sleep(TIME_MAX), examined).await {
        Either::Left(_) => Some(TxnOutcome::unread(TOO_SLOW)),
        Either::Right((result, _)) => result.unwrap_or_else(|problem| Some((&problem).into())),
    }
}

/// The checks for aborting an ongoing transaction through its coordinator.
pub(crate) async fn abort_checks(app: &App, id: &str, entry: &TxnEntry) -> Vec<Check> {
    if entry.state != TxnState::Ongoing {
        return Vec::new();
    }
    // Kafka omits the partitions that the client may not describe.
    let cluster = app.gateway.external();
    let unseen = cluster.and_then(|it| it.status().unavailable.first().cloned());
    let check = match (outcome(app, id, entry).await, unseen) {
        (Some(outcome), _) => outcome.abort_check(CHECK),
        (None, Some(reason)) => {
            let detail = format!("the transaction may have further partitions: {reason}");
            Check::new(CHECK, Verdict::Unknown, detail)
        }
        (None, None) => {
            let detail = "no open record belongs to an earlier transaction that committed";
            Check::new(CHECK, Verdict::Holds, detail)
        }
    };
    vec![check.overridden_by(FORCE)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_records_timestamp_decides_only_if_the_markers_do_not() {
        use Verdict::{Fails, Holds, Unknown};
        // For a first record from before, just after and long after a commit.
        for (marker, verdicts) in [
            (Marker::BeforeOpenRecords, [Holds, Holds, Holds]),
            (Marker::Missing, [Fails, Fails, Fails]),
            (Marker::Ambiguous, [Fails, Unknown, Holds]),
            (Marker::NotFound, [Unknown, Unknown, Holds]),
        ] {
            let found = [4_990, 5_010, 7_000].map(|it| judge(marker, it, 5_000));
            assert_eq!(found, verdicts, "{marker:?}");
        }
    }
}
