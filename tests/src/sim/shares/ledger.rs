//! The deliveries and acknowledgements that members have seen.

use std::collections::{BTreeMap, BTreeSet};

use super::DELIVERY_LIMIT;
use super::dead_letters::Letters;
use crate::sim::check::{Failure, Log};
use crate::sim::history::TopicPartition;

/// A delivery counts even if its response is lost. This many in a row are assumed at most.
const LOST_DELIVERIES_MAX: i16 = 4;

/// Kafka's acknowledgement types.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Ack {
    Gap = 0,
    Accept = 1,
    Release = 2,
    Reject = 3,
    Renew = 4,
}

/// An offset that a member has acquired, and how the member will acknowledge it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Held {
    pub(super) offset: i64,
    pub(super) count: i16,
    pub(super) ack: Ack,
}

#[derive(Debug, Default)]
struct Record {
    highest_count: i16,
    /// Accepts and rejects that were sent, and may have been applied.
    finishes: u32,
    /// Confirmed acknowledgements, each with the scheduling step at which the response arrived.
    confirmed: Vec<(u64, Held)>,
}

/// The history of each delivered offset.
#[derive(Debug, Default)]
pub(crate) struct ShareLedger {
    records: BTreeMap<(TopicPartition, i64), Record>,
    /// The number of acknowledged offsets by type and error code.
    outcomes: BTreeMap<(Ack, i16), u64>,
}

impl ShareLedger {
    /// Counts of the operations, for the report.
    pub(crate) fn summary(&self) -> String {
        format!("share acknowledgements {:?}", self.outcomes)
    }

    /// Validates a delivery to a fetch that was sent at step `began`.
    pub(super) fn delivered(
        &mut self,
        tp: TopicPartition,
        held: Held,
        began: u64,
    ) -> Result<(), Failure> {
        let Held { offset, count, .. } = held;
        let record = self.records.entry((tp, offset)).or_default();
        record.highest_count = record.highest_count.max(count);
        let mut least = 1;
        for (_, earlier) in record.confirmed.iter().filter(|it| it.0 <= began) {
            match earlier.ack {
                Ack::Renew => {}
                Ack::Release => least = least.max(earlier.count + 1),
                ack => return Err(format!("{tp:?}: {offset} was delivered after its {ack:?}")),
            }
        }
        let allowed = least..=DELIVERY_LIMIT;
        if !allowed.contains(&count) {
            return Err(format!(
                "{tp:?}: {offset} has delivery count {count}, not {allowed:?}"
            ));
        }
        Ok(())
    }

    /// Acknowledgements are about to be sent.
    pub(super) fn sent(&mut self, tp: TopicPartition, acks: &[Held]) {
        for held in acks {
            let record = self.records.entry((tp, held.offset)).or_default();
            record.finishes += u32::from(matches!(held.ack, Ack::Accept | Ack::Reject));
        }
    }

    /// Records the response to acknowledgements, which arrived at step `now`.
    pub(super) fn responded(&mut self, tp: TopicPartition, acks: &[Held], code: i16, now: u64) {
        for held in acks {
            *self.outcomes.entry((held.ack, code)).or_default() += 1;
            let record = self.records.entry((tp, held.offset)).or_default();
            match (code, held.ack) {
                (0, _) => record.confirmed.push((now, *held)),
                // NOT_LEADER_OR_FOLLOWER (6) leaves the outcome unknown.
                (_, Ack::Accept | Ack::Reject) if code != 6 => record.finishes -= 1,
                _ => {}
            }
        }
    }

    /// A record that was rejected, or released for the last time, has a dead letter (INV-G5). One
    /// that was accepted has none.
    pub(super) fn compare_letters(&self, letters: &Letters) -> Result<(), Failure> {
        for (key, record) in &self.records {
            let is_due = record
                .confirmed
                .iter()
                .find_map(|(_, held)| match held.ack {
                    Ack::Accept => Some(false),
                    Ack::Reject => Some(true),
                    Ack::Release if held.count == DELIVERY_LIMIT => Some(true),
                    _ => None,
                });
            match (is_due, letters.contains(key)) {
                (Some(true), false) => {
                    return Err(format!("{key:?} has no dead letter: {record:?}"));
                }
                (Some(false), true) => {
                    return Err(format!("{key:?} was accepted and is a dead letter"));
                }
                _ => {}
            }
        }
        Ok(())
    }

    pub(super) fn reset(&mut self) {
        self.records.clear();
    }

    /// Checks a drained partition against the records that retention and compaction have left.
    pub(super) fn compare(
        &self,
        tp: TopicPartition,
        log: &Log,
        committed: &BTreeSet<i64>,
    ) -> Result<(), Failure> {
        let is_finished = |it: &Record| {
            it.finishes > 0 || it.highest_count + LOST_DELIVERIES_MAX >= DELIVERY_LIMIT
        };
        let offsets = log.batches.iter().flat_map(|it| &it.offsets);
        for offset in offsets.filter(|it| **it >= log.start) {
            let record = self.records.get(&(tp, *offset));
            let problem = match committed.contains(offset) {
                true if !record.is_some_and(is_finished) => "was skipped",
                false if record.is_some() => "is aborted and was delivered",
                _ => continue,
            };
            return Err(format!("{tp:?}: {offset} {problem}: {record:?}"));
        }
        Ok(())
    }
}
