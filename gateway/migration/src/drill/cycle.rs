//! Learns an application's cycle of writing requests. A cycle ends when its offsets are committed.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use gateway_client::tap::Write;
use gateway_client::topics::PartitionId;
use kafka_protocol::messages::ApiKey;

use super::preset::Preset;

/// Later transactions of a cycle share this number, because there may be one for each record.
const TRANSACTIONS_MAX: u8 = 4;
const KILLS_MAX: u64 = 8;
/// The clients' default `auto.commit.interval.ms`.
const AUTO_COMMIT_INTERVAL: Duration = Duration::from_secs(5);
/// Applications often give up on a flush or a commit after this long, or sooner.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) api: ApiKey,
    /// The topic or group, if any.
    pub(super) target: String,
    /// Which transaction of the cycle it belongs to, from 1.
    pub(super) transaction: Option<u8>,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.api)?;
        if !self.target.is_empty() {
            write!(f, ":{}", self.target)?;
        }
        match self.transaction {
            Some(number @ 2..) => write!(f, "@{number}"),
            _ => Ok(()),
        }
    }
}

/// Which part of the input has arrived.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Phase {
    #[default]
    Start,
    Backlog,
    Rest,
}

#[derive(Debug, Clone)]
pub(super) struct Event {
    pub(super) step: Step,
    pub(super) phase: Phase,
    pub(super) time: Duration,
}

/// Where an application is in its cycle.
#[derive(Debug, Default)]
pub(super) struct Position {
    ended_transactions: u8,
    /// The transactional IDs whose open transactions have offsets.
    with_offsets: BTreeSet<Option<String>>,
    /// By group.
    committed: BTreeMap<String, BTreeMap<PartitionId, i64>>,
}

impl Position {
    /// The step for each target of a request. An idle consumer's repeated commit is none.
    pub(super) fn advance(&mut self, write: &Write) -> Vec<Step> {
        let (api, id) = (write.api, &write.transactional_id);
        let number = TRANSACTIONS_MAX.min(self.ended_transactions + 1);
        match api {
            ApiKey::OffsetCommit => {
                let known = self.committed.entry(write.targets.concat()).or_default();
                if write
                    .offsets
                    .iter()
                    .all(|(tp, offset)| known.get(tp) == Some(offset))
                {
                    return Vec::new();
                }
                known.extend(write.offsets.iter().cloned());
                self.ended_transactions = 0;
            }
            ApiKey::TxnOffsetCommit => drop(self.with_offsets.insert(id.clone())),
            ApiKey::EndTxn if self.with_offsets.remove(id) => self.ended_transactions = 0,
            ApiKey::EndTxn => self.ended_transactions = number,
            _ => {}
        }
        let transaction = id.as_ref().map(|_| number);
        let targets = write
            .targets
            .iter()
            .cloned()
            .chain(write.targets.is_empty().then(String::new));
        targets
            .map(|target| Step {
                api,
                target,
                transaction,
            })
            .collect()
    }
}

/// What the runs without faults have shown.
#[derive(Debug, Default)]
pub(super) struct Cycle {
    /// In the order of their first requests.
    pub(super) steps: Vec<Step>,
    backlog: Vec<Step>,
    /// The longest time between two offset commits.
    commit_interval: Duration,
}

impl Cycle {
    pub(super) fn learn(&mut self, events: &[Event]) {
        let (start, later) = events.split_at(events.partition_point(|it| it.phase == Phase::Start));
        // Startup is not part of the cycle, but a rare record may have been among the first.
        let rare = start.iter().filter(|it| {
            let Step { api, target, .. } = &it.step;
            *api == ApiKey::Produce
                && !later
                    .iter()
                    .any(|it| it.step.api == *api && it.step.target == *target)
        });
        for Event { step, phase, .. } in later.iter().chain(rare) {
            if !self.steps.contains(step) {
                self.steps.push(step.clone());
            }
            if *phase == Phase::Backlog {
                self.backlog.push(step.clone());
            }
        }
        let commits = events
            .iter()
            .filter(|it| matches!(it.step.api, ApiKey::OffsetCommit | ApiKey::TxnOffsetCommit));
        let intervals = commits
            .clone()
            .zip(commits.skip(1))
            .map(|(a, b)| b.time.saturating_sub(a.time));
        self.commit_interval = intervals.fold(self.commit_interval, Duration::max);
    }

    fn backlog_count(&self, step: &Step) -> u64 {
        self.backlog.iter().filter(|it| *it == step).count() as u64
    }

    /// How often to kill at a step in one run. With many small requests, as from concurrent
    /// workers, only some moments may be unsafe.
    pub(super) fn kills(&self, step: &Step) -> u64 {
        (self.backlog_count(step) / 20).clamp(1, KILLS_MAX)
    }

    /// How many requests of a step to let pass before each of `faults`, so that they all fire
    /// within the backlog, although the number of requests varies with timing.
    pub(super) fn requests_to_skip(&self, step: &Step, faults: u64, seed: u64) -> u64 {
        let least = self.backlog_count(step) / (2 * faults + 1);
        least + seed % (least / 2 + 1)
    }

    /// How long to hold a request, so that the application commits if it does not wait for it.
    pub(super) fn hold_time(&self, step: &Step, preset: Preset) -> Duration {
        let least = if step.api == ApiKey::Produce || preset == Preset::SlowResponse {
            FLUSH_TIMEOUT
        } else {
            AUTO_COMMIT_INTERVAL
        };
        least.max(self.commit_interval) + Duration::from_secs(1)
    }
}

/// The last few requests, with repeated ones counted.
pub(super) fn summarize(events: &[Event]) -> String {
    let runs = events.chunk_by(|a, b| a.step == b.step).rev().take(7);
    let mut names: Vec<_> = runs
        .map(|run| match run.len() {
            1 => run[0].step.to_string(),
            count => format!("{} ({count} times)", run[0].step),
        })
        .collect();
    names.reverse();
    names.join(", ")
}

#[cfg(test)]
mod tests {
    use ApiKey::{EndTxn, OffsetCommit, Produce, TxnOffsetCommit};

    use super::*;

    /// The steps of ten cycles of these requests, each with its target.
    fn learned(requests: &[(ApiKey, &str)], offset: fn(i64) -> i64) -> String {
        let (mut position, mut events, mut cycle) =
            (Position::default(), Vec::new(), Cycle::default());
        for turn in 0..10 {
            for (api, target) in requests {
                let write = Write {
                    api: *api,
                    transactional_id: (*api != OffsetCommit).then(|| "id".to_owned()),
                    targets: target.split_whitespace().map(Into::into).collect(),
                    offsets: vec![(PartitionId::new("input", 0), offset(turn))],
                };
                let phase = if turn == 0 {
                    Phase::Start
                } else {
                    Phase::Backlog
                };
                let steps = position.advance(&write).into_iter();
                events.extend(steps.map(|step| Event {
                    step,
                    phase,
                    time: Duration::ZERO,
                }));
            }
        }
        cycle.learn(&events);
        cycle
            .steps
            .iter()
            .map(Step::to_string)
            .collect::<Vec<_>>()
            .join(" ")
    }

    #[test]
    fn each_topic_and_transaction_of_a_cycle_has_its_own_steps() {
        let requests = [
            (Produce, "a b"),
            (Produce, "a"),
            (EndTxn, ""),
            (Produce, "a"),
            (TxnOffsetCommit, "g"),
            (EndTxn, ""),
        ];
        let steps = "Produce:a Produce:b EndTxn Produce:a@2 TxnOffsetCommit:g@2 EndTxn@2";
        assert_eq!(learned(&requests, |it| it), steps);
    }

    #[test]
    fn only_a_commit_of_new_offsets_ends_a_cycle() {
        let requests = [(EndTxn, ""), (OffsetCommit, "g")];
        assert_eq!(learned(&requests, |it| it), "EndTxn OffsetCommit:g");
        assert_eq!(
            learned(&requests, |_| 7),
            "EndTxn EndTxn@2 EndTxn@3 EndTxn@4"
        );
    }
}
