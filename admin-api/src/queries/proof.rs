//! Decides from a transactional ID's history what became of the open batches of one producer
//! epoch on a partition. No I/O.
//!
//! A batch names its epoch, but not its transaction. A proof therefore needs every transaction of
//! the epoch, of which protocol version 2 has one, and version 1 any number.

use coordinator::machine::txn::TxnState;

use crate::model::HistoryEntry;

#[derive(Debug, Clone, Copy)]
pub(super) struct Batches<'a> {
    pub(super) partition: (&'a str, i32),
    pub(super) pid: i64,
    pub(super) epoch: i16,
    pub(super) last_write_ms: i64,
}

pub(super) struct CoordinatorLog {
    pub(super) transitions: Vec<HistoryEntry>,
    /// Whether no transaction on the partition is newer than the last transition, or still open.
    pub(super) is_current: bool,
    /// Whether `txn_seq` counts transactions. Kafka's is a time.
    pub(super) is_numbered: bool,
}

/// Why the outcome is not proven.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum Doubt {
    #[error("No coordinator knows this producer any more.")]
    UnknownProducer,
    #[error("Its first records were deleted, and the next were not found.")]
    Deleted,
    #[error("The coordinator's log does not have all transactions of that epoch.")]
    Incomplete,
    #[error("No transaction of that epoch included this partition.")]
    NeverAdded,
    #[error(
        "That epoch both committed and aborted here, and a batch does not name its transaction."
    )]
    Mixed,
    #[error("The last batch may be a late write, from after that decision.")]
    LateWrite,
    #[error(
        "The open batches span epochs with different outcomes, but one marker decides them all."
    )]
    EpochsDiffer,
    #[error("That marker contradicts the coordinator.")]
    Contradicted,
}

/// Whether a transition commits, if it follows a decision.
pub(super) fn is_commit(transition: &HistoryEntry) -> Option<bool> {
    let state = TxnState::from_name(&transition.to)?;
    state.prepared().or(state.completed())
}

impl Batches<'_> {
    fn has_epoch(&self, transition: &HistoryEntry) -> bool {
        (transition.producer_id, transition.producer_epoch) == (self.pid, self.epoch)
    }

    fn is_in(&self, decision: &HistoryEntry) -> bool {
        let (topic, partition) = self.partition;
        decision
            .partitions
            .iter()
            .any(|it| it.topic == topic && it.partitions.contains(&partition))
    }

    /// Whether a decision also raised the epoch, so that no later batch can have the old one.
    pub(super) fn is_ended_by(&self, decision: &HistoryEntry) -> bool {
        !self.has_epoch(decision)
    }
}

impl CoordinatorLog {
    /// The decisions of the epoch's transactions.
    fn decisions(&self, batches: Batches<'_>) -> impl Iterator<Item = &HistoryEntry> {
        let pairs = self.transitions.iter().zip(self.transitions.iter().skip(1));
        let decided = pairs.filter(move |(open, next)| {
            batches.has_epoch(open)
                && open.to == TxnState::Ongoing.name()
                && open.txn_seq == next.txn_seq
                && is_commit(next).is_some()
        });
        decided.map(|it| it.1)
    }

    /// The decision of the epoch's last transaction on the partition.
    pub(super) fn last_decision(&self, batches: Batches<'_>) -> Option<&HistoryEntry> {
        self.decisions(batches)
            .filter(|it| batches.is_in(it))
            .last()
    }

    /// Whether no transition is missing between two.
    fn is_unbroken(&self, pair: &[HistoryEntry]) -> bool {
        let begins = pair[1].to == TxnState::Ongoing.name() && pair[0].to != pair[1].to;
        !pair[1].gap_before
            && (!self.is_numbered || pair[1].txn_seq == pair[0].txn_seq + u64::from(begins))
    }

    /// The last decision to commit on the partition, from the epoch of `batches` up to the ongoing
    /// transaction `txn_seq`.
    pub(super) fn last_commit(
        &self,
        batches: Batches<'_>,
        txn_seq: u64,
    ) -> Result<Option<&HistoryEntry>, Doubt> {
        let is_open = |it: &HistoryEntry| it.to == TxnState::Ongoing.name();
        let mut all = self.transitions.iter();
        let end = all.rposition(|it| is_open(it) && it.txn_seq == txn_seq);
        let pairs = self.transitions[..=end.ok_or(Doubt::Incomplete)?].windows(2);
        for pair in pairs.rev().take_while(|it| self.is_unbroken(it)) {
            let before = &pair[0];
            let after = &pair[1];
            if before.producer_id != batches.pid || before.producer_epoch < batches.epoch {
                return Ok(None);
            }
            if is_open(before) && is_commit(after) == Some(true) && batches.is_in(after) {
                return Ok(Some(after));
            }
            if before.to == TxnState::Empty.name() && batches.has_epoch(before) {
                return Ok(None);
            }
        }
        Err(Doubt::Incomplete)
    }

    fn has_whole_epoch(&self, batches: Batches<'_>) -> bool {
        let (all, is_inside) = (&self.transitions, |it: &HistoryEntry| batches.has_epoch(it));
        let (Some(first), Some(last)) = (
            all.iter().position(is_inside),
            all.iter().rposition(is_inside),
        ) else {
            return false;
        };
        // Only InitProducerId shows by itself that an epoch begins.
        let Some(start) = first.checked_sub(usize::from(all[first].to != TxnState::Empty.name()))
        else {
            return false;
        };
        let follows = |pair| self.is_unbroken(pair);
        all[first..=last].iter().all(is_inside)
            && all[start..all.len().min(last + 2)].windows(2).all(follows)
            && (last + 1 < all.len() || self.is_current)
    }

    /// A decision whose outcome every batch of the epoch has.
    pub(super) fn prove(&self, batches: Batches<'_>) -> Result<&HistoryEntry, Doubt> {
        if !self.has_whole_epoch(batches) {
            return Err(Doubt::Incomplete);
        }
        let last = self.last_decision(batches).ok_or(Doubt::NeverAdded)?;
        if self
            .decisions(batches)
            .any(|it| batches.is_in(it) && is_commit(it) != is_commit(last))
        {
            return Err(Doubt::Mixed);
        }
        // If nothing committed, then neither did a late write.
        let has_commit = self
            .decisions(batches)
            .any(|it| is_commit(it) == Some(true));
        if has_commit && !batches.is_ended_by(last) && batches.last_write_ms > last.at_ms {
            return Err(Doubt::LateWrite);
        }
        Ok(last)
    }
}

#[cfg(test)]
mod tests {
    use coordinator::volume::format::{Extra, HistoryLine, TopicPartitionsEntry};
    use proptest::prelude::*;
    use proptest::test_runner::TestRunner;

    use super::*;

    /// A producer, its coordinator's history, and the batches that it wrote to `t-0`.
    #[derive(Default)]
    struct Model {
        lines: Vec<HistoryLine>,
        epoch: i16,
        txn_seq: u64,
        /// Each with whether its transaction committed it.
        written: Vec<(Batches<'static>, bool)>,
    }

    impl Model {
        fn now(&self) -> i64 {
            self.lines.last().map_or(0, |it| it.ts + 1)
        }

        fn log(&mut self, to: TxnState, topic: &str) {
            self.lines.push(HistoryLine {
                ts: self.now() + 1,
                transactional_id: String::new(),
                pid: 7,
                epoch: self.epoch,
                txn_seq: self.txn_seq,
                from: self.lines.last().map_or(TxnState::Empty, |it| it.to),
                to,
                cause: String::new(),
                client: None,
                partitions: vec![TopicPartitionsEntry {
                    topic: topic.to_owned(),
                    partitions: vec![0],
                }],
                groups: Vec::new(),
                extra: Extra::new(),
            });
        }

        fn write(&mut self, is_committed: bool) {
            let batches = Batches {
                partition: ("t", 0),
                pid: 7,
                epoch: self.epoch,
                last_write_ms: self.now(),
            };
            self.written.push((batches, is_committed));
        }

        fn transact(&mut self, [restarts, is_here, commits, is_version_2]: [bool; 4]) {
            if restarts {
                self.epoch += 1;
                self.log(TxnState::Empty, "");
            }
            let topic = if is_here { "t" } else { "other" };
            self.txn_seq += 1;
            self.log(TxnState::Ongoing, topic);
            if is_here {
                self.write(commits);
            }
            self.epoch += i16::from(is_version_2);
            let states = if commits {
                [TxnState::PrepareCommit, TxnState::CompleteCommit]
            } else {
                [TxnState::PrepareAbort, TxnState::CompleteAbort]
            };
            for state in states {
                self.log(state, topic);
            }
        }
    }

    #[test]
    fn a_proof_holds_for_every_batch_of_its_epoch_whatever_the_history_lacks() {
        let proofs = std::cell::RefCell::new([0, 0]);
        let cases = (
            prop::collection::vec(any::<[bool; 4]>(), 1..7),
            any::<bool>(),
            0..30_usize,
            0..8_usize,
        );
        let config = ProptestConfig {
            failure_persistence: None,
            ..ProptestConfig::with_cases(5_000)
        };
        let mut runner = TestRunner::new_with_rng(config, TestRunner::deterministic().new_rng());
        let result = runner.run(&cases, |(transactions, writes_late, gap, gap_len)| {
            let mut model = Model::default();
            model.log(TxnState::Empty, "");
            for choices in transactions {
                model.transact(choices);
            }
            if writes_late {
                model.write(false);
            }
            let (len, lines) = (model.lines.len(), &mut model.lines);
            lines.drain(gap.min(len)..len.min(gap + gap_len));
            let log = CoordinatorLog {
                transitions: HistoryEntry::all(lines),
                is_current: gap >= len || gap + gap_len < len,
                is_numbered: true,
            };
            for epoch in model.written.chunk_by(|a, b| a.0.epoch == b.0.epoch) {
                if let Some(commits) = log.prove(epoch[epoch.len() - 1].0).ok().and_then(is_commit)
                {
                    prop_assert!(epoch.iter().all(|it| it.1 == commits));
                    proofs.borrow_mut()[usize::from(commits)] += 1;
                }
            }
            Ok(())
        });
        result.unwrap();
        assert!(proofs.borrow().iter().all(|it| *it > 1_000), "{proofs:?}");
    }
}
