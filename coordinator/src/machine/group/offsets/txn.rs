//! Offsets that are committed with a transaction.
//!
//! TxnOffsetCommit *stages* offsets, which stay invisible until the transaction is *decided*
//! (committed or aborted). A decision is one atomic change. A staged offset replaces a committed
//! one only if its commit number (`seq`) is higher. The transaction's number is recorded, so a
//! duplicate decision changes nothing.
//!
//! An [`OffsetBook`] holds a group's offsets twice: as stored, and in a *working* copy that also
//! has the unwritten changes. To *prepare* a change is to apply it to that copy. The returned
//! `Change` identifies the write that the response must wait for.

use std::collections::BTreeMap;

use store_adapter::ids::{ProducerEpoch, ProducerId};

use super::table::{
    CommittedOffset, LastDecision, NewOffset, OffsetTable, StagedOffset, StagedTxn,
};
use super::{Change, Membership, OffsetBook, PrepareError, size};

/// The transaction that offsets are staged for.
#[derive(Debug, Clone)]
pub struct NewTxn {
    /// Its producer.
    pub producer_id: ProducerId,
    /// The epoch that the request carries.
    pub producer_epoch: ProducerEpoch,
    /// Its transactional id.
    pub transactional_id: String,
    /// Its number within the transactional id.
    pub txn_seq: u64,
}

impl NewTxn {
    fn number(&self) -> TxnNumber {
        TxnNumber {
            epoch: self.producer_epoch,
            txn_seq: self.txn_seq,
        }
    }
}

/// Identifies and orders a producer's transactions. The epoch is compared first: numbers grow
/// within an epoch, but a coordinator whose state file was *repaired* (restored from an older copy)
/// reuses some under higher epochs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TxnNumber {
    /// The epoch of its records.
    pub epoch: ProducerEpoch,
    /// Its number within the transactional id.
    pub txn_seq: u64,
}

impl TxnNumber {
    /// Whether it comes before another of the same epoch, and so must be decided first.
    fn precedes(self, other: Self) -> bool {
        self.epoch == other.epoch && self < other
    }
}

/// The decision on a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TxnEnd {
    /// Its producer.
    pub producer_id: ProducerId,
    /// The transaction.
    pub number: TxnNumber,
    /// True to commit, false to abort.
    pub commit: bool,
}

/// Why offsets were not staged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum StageError {
    /// The change could not be prepared.
    #[error(transparent)]
    Prepare(#[from] PrepareError),
    /// The transaction has already ended in this group.
    #[error("the transaction has already ended")]
    Decided,
    /// A newer epoch of the producer has staged offsets.
    #[error("a newer epoch of the producer has pending offsets in the group")]
    StaleEpoch,
    /// The producer's previous transaction is not decided in this group yet; retriable.
    #[error("the producer's previous transaction is still pending in the group")]
    EarlierOpen,
    /// A topic was deleted while the request waited: nothing is staged.
    #[error("a topic was deleted while the request was waiting")]
    TopicGone,
}

/// The result of applying a transaction's decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DecisionOutcome {
    /// It takes effect with this change, which may be an earlier one.
    With(Change),
    /// An earlier transaction of the producer is not decided yet: nothing was done.
    EarlierOpen,
}

impl OffsetBook {
    /// An upper bound on the bytes that staging these offsets adds. They are stored in addition to
    /// committed offsets, and replace those that the same transaction has already staged.
    pub fn staged_growth(&self, txn: &NewTxn, offsets: &[NewOffset]) -> usize {
        let open = self.working.staged.get(&txn.producer_id);
        let open = open.filter(|open| open.number() == txn.number());
        let header = open.map_or_else(|| size::of_txn_header(&txn.transactional_id), |_| 0);
        let growth = size::growth(offsets, |new| {
            let existing = open?.offsets.get(&new.topic)?.get(&new.partition)?;
            Some(&existing.metadata)
        });
        header + growth
    }

    /// Stages offsets for an open transaction, dropping any staged under a lower epoch. A
    /// transaction begins only after the previous one's decision is durable (INV-T2), so such
    /// offsets belong to a transaction that the coordinator lost when its file was repaired.
    pub fn stage(
        &mut self,
        txn: &NewTxn,
        offsets: Vec<NewOffset>,
        membership: &Membership,
    ) -> Result<Change, StageError> {
        let (id, number) = (txn.producer_id, txn.number());
        if self.is_decided(id, number) {
            return Err(StageError::Decided);
        }
        match self.working.staged.get(&id).map(StagedTxn::number) {
            Some(open) if open > number && open.txn_seq > number.txn_seq => {
                return Err(StageError::Decided);
            }
            Some(open) if open > number => return Err(StageError::StaleEpoch),
            Some(open) if open.precedes(number) => return Err(StageError::EarlierOpen),
            _ => {}
        }
        if offsets.is_empty() {
            return Ok(self.last_change()?);
        }
        let change = self.prepare(|table| {
            table.deleted = false;
            // Also store the group's protocol type, and since when it has been empty.
            membership.record_in(table);
            stage_in(table, txn, offsets);
            Ok(())
        });
        Ok(change?)
    }

    /// Prepares the end of a transaction: commits or drops its staged offsets, and drops any of a
    /// lower epoch. A duplicate changes nothing. The decision is recorded even if nothing is staged
    /// or the group does not exist, so that a late TxnOffsetCommit is rejected.
    pub fn decide(&mut self, end: TxnEnd, now_ms: i64) -> Result<DecisionOutcome, PrepareError> {
        let (id, number) = (end.producer_id, end.number);
        if self.is_decided(id, number) {
            return self.last_change().map(DecisionOutcome::With);
        }
        let open = self.working.staged.get(&id).map(StagedTxn::number);
        if open.is_some_and(|open| open.precedes(number)) {
            return Ok(DecisionOutcome::EarlierOpen);
        }
        let change = self.prepare_with_limit(size::DECISION_BYTES_MAX, |table| {
            table.deleted = false;
            let ended = open.filter(|open| *open <= number);
            if let Some(open) = ended.and_then(|_| table.take_staged(id)) {
                let commit = end.commit && open.number() == number;
                finish(table, open, commit, now_ms);
            }
            let decision = LastDecision {
                epoch: Some(number.epoch),
                txn_seq: number.txn_seq,
                touched_ms: now_ms,
            };
            table.set_last_decision(id, decision);
            Ok(())
        });
        change.map(DecisionOutcome::With)
    }

    fn is_decided(&self, id: ProducerId, number: TxnNumber) -> bool {
        let last = self.working.last_decisions.get(&id);
        last.is_some_and(|last| last.covers(number))
    }

    /// Prepares the removal of decisions from before `before_ms`, the cutoff for producer ID
    /// expiration. Returns `None` if no change was prepared.
    pub fn forget_decisions(&mut self, before_ms: i64) -> Option<Change> {
        let old = |(id, last): (&ProducerId, &LastDecision)| {
            let open = self.working.staged.contains_key(id);
            (last.touched_ms < before_ms && !open).then_some(*id)
        };
        let old: Vec<ProducerId> = self.working.last_decisions.iter().filter_map(old).collect();
        if old.is_empty() {
            return None;
        }
        let change = self.prepare(|table| {
            for id in old {
                table.remove_last_decision(id);
            }
            if table.last_decisions.is_empty() && table.is_group_absent() {
                *table = OffsetTable {
                    deleted: true,
                    ..OffsetTable::default()
                };
            }
            Ok(())
        });
        change.ok()
    }
}

fn stage_in(table: &mut OffsetTable, txn: &NewTxn, offsets: Vec<NewOffset>) {
    let seq = table.take_seq();
    // Record topic IDs first: for a recreated topic, this drops offsets staged for the old one.
    for new in &offsets {
        table.bind(&new.topic, new.topic_id);
    }
    let before = table.take_staged(txn.producer_id);
    let (before, orphan) = match before {
        Some(open) if open.number() == txn.number() => (open.offsets, BTreeMap::new()),
        before => (
            BTreeMap::new(),
            before.map(|open| open.offsets).unwrap_or_default(),
        ),
    };
    let mut staged: BTreeMap<_, BTreeMap<i32, StagedOffset>> = before;
    for new in offsets {
        let offset = StagedOffset {
            offset: new.offset,
            leader_epoch: new.leader_epoch,
            metadata: new.metadata,
            seq,
        };
        staged
            .entry(new.topic)
            .or_default()
            .insert(new.partition, offset);
    }
    let open = StagedTxn {
        producer_epoch: txn.producer_epoch,
        transactional_id: txn.transactional_id.clone(),
        txn_seq: txn.txn_seq,
        offsets: staged,
    };
    table.put_staged(txn.producer_id, open);
    for topic in orphan.keys() {
        table.drop_unused_topic_id(topic);
    }
}

fn finish(table: &mut OffsetTable, open: StagedTxn, commit: bool, now_ms: i64) {
    for (topic, partitions) in open.offsets {
        for (partition, staged) in partitions {
            let committed_seq = table
                .get(&topic, partition)
                .and_then(|existing| existing.seq);
            if !commit || committed_seq.is_some_and(|seq| seq >= staged.seq) {
                continue;
            }
            let offset = CommittedOffset {
                offset: staged.offset,
                leader_epoch: staged.leader_epoch,
                metadata: staged.metadata,
                commit_ms: Some(now_ms),
                expire_ms: None,
                seq: Some(staged.seq),
            };
            table.put(&topic, partition, offset);
        }
        table.drop_unused_topic_id(&topic);
    }
}
