//! Collects the evidence for the outcome of a hanging transaction: its open batches, its
//! coordinator's state and log, and its markers on other partitions.

use std::time::Duration;

use coordinator::machine::txn::{TxnEntry, TxnState};

use super::proof::{Batches, CoordinatorLog, Doubt, is_commit};
use super::records::RecordQuery;
use crate::app::App;
use crate::model::{History, HistoryEntry, TxnOutcome, TxnResult, dedup_transitions};
use crate::params::encode_segment;
use crate::problem::Problem;
use crate::views::Record;

/// How long one request collects evidence.
pub(super) const TIME_MAX: Duration = Duration::from_secs(10);
pub(super) const TOO_SLOW: &str = "it took too long; retry";
/// Other partitions of a transaction that are searched for its marker.
const OTHERS_MAX: usize = 4;
/// By how much a leader's clock may trail the coordinator's.
pub(super) const CLOCK_SKEW_MS: i64 = 1_000;

/// What a producer has open on a partition.
pub(super) struct Case<'a> {
    pub(super) app: &'a App,
    pub(super) log_start: i64,
    pub(super) first_offset: i64,
    /// Those of its latest epoch there.
    pub(super) batches: Batches<'a>,
    /// Its transactional ID, and the coordinator's entry.
    pub(super) owner: Option<(&'a str, &'a TxnEntry)>,
}

enum Unproven {
    Doubt(Doubt),
    Unread(Problem),
}

impl From<Doubt> for Unproven {
    fn from(doubt: Doubt) -> Self {
        Self::Doubt(doubt)
    }
}

impl From<Problem> for Unproven {
    fn from(problem: Problem) -> Self {
        Self::Unread(problem)
    }
}

impl Case<'_> {
    pub(super) async fn outcome(&self) -> TxnOutcome {
        let mut evidence = Vec::new();
        let Batches { pid, epoch, .. } = self.batches;
        let entry = self.owner.map(|it| it.1).filter(|it| it.pid.0 == pid);
        let needs_fencing = entry.is_some_and(|it| it.epoch.0 == epoch);
        // A producer that begins another transaction in the same epoch has not failed.
        let mut points_to_commit = entry.is_some_and(|it| {
            it.state.prepared().or(it.state.completed()) == Some(true)
                || it.state == TxnState::Ongoing && needs_fencing
        });
        let mut outcome = match self.prove(&mut evidence, &mut points_to_commit).await {
            Ok(commits) => TxnOutcome {
                result: TxnResult::of(commits),
                evidence: Vec::new(),
                ..TxnOutcome::doubt(String::new())
            },
            Err(Unproven::Doubt(doubt)) => TxnOutcome {
                suggests_commit: points_to_commit && doubt == Doubt::Incomplete,
                ..TxnOutcome::doubt(doubt.to_string())
            },
            Err(Unproven::Unread(problem)) => TxnOutcome {
                suggests_commit: points_to_commit && problem.status() < 500,
                ..(&problem).into()
            },
        };
        outcome.evidence.splice(..0, evidence);
        outcome.needs_fencing = needs_fencing;
        outcome
    }

    /// Whether every open batch committed, or else aborted. The last decision on the partition, if
    /// the log has it, replaces `points_to_commit`.
    async fn prove(
        &self,
        evidence: &mut Vec<String>,
        points_to_commit: &mut bool,
    ) -> Result<bool, Unproven> {
        let (id, entry) = self.owner.ok_or(Doubt::UnknownProducer)?;
        evidence.push(format!(
            "The coordinator's state is {}, at epoch {}.",
            entry.state.name(),
            entry.epoch.0
        ));
        let (first_epoch, last_epoch) = (self.first_epoch().await?, self.batches.epoch);
        evidence.push(if first_epoch == last_epoch {
            format!("The open batches have epoch {last_epoch}.")
        } else {
            format!("The open batches have epochs {first_epoch} to {last_epoch}.")
        });
        let log = self.coordinator_log(id, entry).await?;
        let decision = log.last_decision(self.batches);
        let commits = decision.and_then(is_commit);
        if let Some((decision, commits)) = decision.zip(commits) {
            *points_to_commit = commits;
            evidence.push(format!(
                "The coordinator's log shows that the last transaction of epoch {last_epoch} on \
                 this partition {} at {}.",
                TxnResult::of(commits).name(),
                decision.at
            ));
            self.check_other_partitions(decision, evidence).await?;
        }
        log.prove(self.batches)?;
        for epoch in first_epoch..last_epoch {
            let earlier = log.prove(Batches {
                epoch,
                ..self.batches
            });
            let earlier =
                earlier.inspect_err(|_| evidence.push(format!("Epoch {epoch} is in doubt.")))?;
            if is_commit(earlier) != commits {
                return Err(Doubt::EpochsDiffer.into());
            }
        }
        let first = Batches {
            epoch: first_epoch,
            ..self.batches
        };
        let decision = log.prove(first)?;
        if commits == Some(true)
            && !first.is_ended_by(decision)
            && !self.lacks_marker_of(decision).await?
        {
            return Err(Doubt::LateWrite.into());
        }
        Ok(commits == Some(true))
    }

    /// Whether a decision's marker is known not to precede the open batches. Producers choose
    /// their timestamps, so those alone do not rule out a late write.
    async fn lacks_marker_of(&self, decision: &HistoryEntry) -> Result<bool, Problem> {
        let since = |time_ms| async move {
            RecordQuery::markers(self.batches.pid, time_ms, Some(self.first_offset))
                .run(self.app, self.batches.partition)
                .await
        };
        let recent = since(decision.at_ms - CLOCK_SKEW_MS).await?;
        // While an older marker remains, retention has not removed that one.
        Ok(recent.records.is_empty()
            && recent.next_offset.is_none()
            && (self.log_start == 0 || !since(0).await?.records.is_empty()))
    }

    /// Epochs never fall on a partition, so the first open record has the lowest.
    async fn first_epoch(&self) -> Result<i16, Unproven> {
        let mut query = RecordQuery::of_producer(self.batches.pid, self.first_offset, None);
        query.limit = 1;
        let list = query.run(self.app, self.batches.partition).await?;
        match list.records.first().and_then(|it| it.producer_epoch) {
            Some(epoch) => Ok(epoch),
            None if list.next_offset.is_none() => Ok(self.batches.epoch),
            None => Err(Doubt::Deleted.into()),
        }
    }

    async fn coordinator_log(&self, id: &str, entry: &TxnEntry) -> Result<CoordinatorLog, Problem> {
        let mut log = read_log(self.app, id, self.batches.pid, self.batches.epoch).await?;
        let (topic, partition) = self.batches.partition;
        let is_open_here = entry.state == TxnState::Ongoing
            && entry
                .partitions
                .get(topic)
                .is_some_and(|it| it.contains(&partition));
        log.is_current = !is_open_here
            && entry.epoch.0 == self.batches.epoch
            && log.transitions.last().is_some_and(|it| {
                it.txn_seq > entry.txn_seq
                    || it.txn_seq == entry.txn_seq
                        && (is_commit(it).is_some() || it.to == entry.state.name())
            });
        Ok(log)
    }

    async fn check_other_partitions(
        &self,
        decision: &HistoryEntry,
        evidence: &mut Vec<String>,
    ) -> Result<(), Doubt> {
        let all = decision
            .partitions
            .iter()
            .flat_map(|it| it.partitions.iter().map(|n| (&*it.topic, *n)));
        let others: Vec<_> = all
            .filter(|it| *it != self.batches.partition)
            .take(OTHERS_MAX)
            .collect();
        for (topic, n) in others {
            let record = match self.marker(decision, (topic, n)).await {
                Ok(Some(record)) => record,
                Ok(None) => {
                    evidence.push(format!("Its marker on {topic}-{n} was not found."));
                    continue;
                }
                Err(problem) => {
                    evidence.push(format!("Failed to read {topic}-{n}: {}.", problem.detail()));
                    continue;
                }
            };
            let (kind, offset) = (record.marker.unwrap_or_default(), record.offset);
            evidence.push(format!(
                "Partition {topic}-{n} has its {kind} marker at offset {offset}."
            ));
            if Some(kind == "commit") != is_commit(decision) {
                return Err(Doubt::Contradicted);
            }
        }
        Ok(())
    }

    /// A decision's marker on another partition.
    async fn marker(
        &self,
        decision: &HistoryEntry,
        partition: (&str, i32),
    ) -> Result<Option<Record>, Problem> {
        let query = RecordQuery::markers(self.batches.pid, decision.at_ms - CLOCK_SKEW_MS, None);
        let list = query.run(self.app, partition).await?;
        Ok(list.records.into_iter().find(|it| {
            it.producer_epoch == Some(decision.producer_epoch)
                && (self.batches.is_ended_by(decision) || it.timestamp_ms >= decision.at_ms)
        }))
    }
}

/// The transitions of an ID, at least up to the end of an epoch.
pub(super) async fn read_log(
    app: &App,
    id: &str,
    pid: i64,
    epoch: i16,
) -> Result<CoordinatorLog, Problem> {
    let views = &app.gateway;
    let mut transitions = Vec::new();
    if let Some(coordinator) = app.other_coordinator(id) {
        let mut token = Some(String::new());
        while let Some(page) = token {
            let path = format!(
                "transactions/{}/history?limit=1000{page}",
                encode_segment(id)
            );
            let older: History = app.get_from_peer(coordinator, &path).await?;
            transitions.splice(..0, older.transitions);
            token = older
                .next_page_token
                .map(|it| format!("&page_token={}", encode_segment(&it)));
        }
    } else {
        let mut lines = match views.external() {
            Some(cluster) => cluster.history_through(id, pid, epoch).await?,
            None => views.history(id).await.map_err(Problem::retry_later)?.lines,
        };
        dedup_transitions(&mut lines);
        transitions = HistoryEntry::all(&lines);
    }
    Ok(CoordinatorLog {
        transitions,
        is_current: false,
        is_numbered: views.external().is_none(),
    })
}
