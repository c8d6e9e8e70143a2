//! Sequence, epoch and marker checks of producer state, with literal expectations.

use store_adapter::ids::{ProducerEpoch, ProducerId, Sequence};

use super::*;

const DAY_MS: i64 = 86_400_000;
const START_MS: i64 = 1_790_000_000_000;

/// A partition: assigns offsets, commits on demand, keeps the log.
#[derive(Debug)]
pub(super) struct Partition {
    pub(super) states: ProducerStates,
    pub(super) log: Vec<BatchMeta>,
    pub(super) next_offset: i64,
    pub(super) now_ms: i64,
}

impl Partition {
    pub(super) fn at(leo: i64) -> Self {
        Self {
            states: ProducerStates::new(DAY_MS),
            log: Vec::new(),
            next_offset: leo,
            now_ms: START_MS,
        }
    }

    pub(super) fn batch(&self, pid: i64, epoch: i16, first: i32, count: i32) -> BatchMeta {
        let last = if first < 0 {
            first
        } else {
            first.wrapping_add(count - 1) & i32::MAX
        };
        BatchMeta {
            producer_id: ProducerId(pid),
            producer_epoch: ProducerEpoch(epoch),
            first_seq: Sequence(first),
            last_seq: Sequence(last),
            base_offset: self.next_offset,
            last_offset: self.next_offset + i64::from(count) - 1,
            max_timestamp: self.next_offset * 10 + 3,
            append_ms: self.now_ms,
            crc: u32::try_from(self.next_offset & 0xffff).unwrap(),
            is_transactional: false,
            is_control: false,
            implicit_add: false,
            marker: None,
        }
    }

    fn txn(&self, pid: i64, epoch: i16, first: i32, count: i32) -> BatchMeta {
        BatchMeta {
            is_transactional: true,
            ..self.batch(pid, epoch, first, count)
        }
    }

    /// Classifies the batch, and queues it if it is accepted.
    pub(super) fn submit(&mut self, batch: BatchMeta) -> Verdict {
        let verdict = self.states.classify(&batch);
        if verdict == Verdict::Accept {
            self.put(batch);
        }
        verdict
    }

    pub(super) fn put(&mut self, batch: BatchMeta) {
        self.states.queue(batch);
        self.log.push(batch);
        self.next_offset = batch.last_offset + 1;
    }

    pub(super) fn commit(&mut self) {
        self.states.commit_through(self.next_offset - 1);
        assert_eq!(self.states.tail_len(), 0);
    }

    /// Submits a non-transactional batch and makes it durable.
    fn produce(&mut self, pid: i64, epoch: i16, first: i32, count: i32) -> Verdict {
        let verdict = self.submit(self.batch(pid, epoch, first, count));
        self.commit();
        verdict
    }

    /// Submits a transactional batch and makes it durable.
    fn produce_txn(&mut self, pid: i64, epoch: i16, first: i32, count: i32) -> Verdict {
        let verdict = self.submit(self.txn(pid, epoch, first, count));
        self.commit();
        verdict
    }

    pub(super) fn marker_batch(&self, pid: i64, epoch: i16, commit: bool, seq: u64) -> BatchMeta {
        let marker = MarkerInfo {
            commit,
            coordinator_epoch: 9,
            txn_seq: Some(seq),
        };
        BatchMeta {
            first_seq: Sequence(-1),
            last_seq: Sequence(-1),
            is_control: true,
            marker: Some(marker),
            ..self.txn(pid, epoch, 0, 1)
        }
    }

    fn marker(&mut self, pid: i64, epoch: i16, commit: bool) {
        let batch = self.marker_batch(pid, epoch, commit, 1);
        self.put(batch);
        self.commit();
    }

    fn entry(&self, pid: i64) -> Option<&ProducerEntry> {
        self.states
            .producers()
            .find(|(id, _)| id.0 == pid)
            .map(|(_, entry)| entry)
    }

    fn last_seq(&self, pid: i64) -> Option<i32> {
        self.entry(pid)?.window.last_seq().map(|seq| seq.0)
    }

    fn lso(&self) -> i64 {
        self.states.last_stable_offset(self.next_offset)
    }
}

fn durable(base_offset: i64, last_offset: i64, timestamp: i64) -> Verdict {
    Verdict::DuplicateDurable(Duplicate {
        base_offset,
        last_offset,
        timestamp,
    })
}

#[test]
fn first_batch_is_accepted_and_its_retry_is_a_duplicate() {
    let mut p = Partition::at(0);
    assert_eq!(p.produce(7, 0, 0, 3), Verdict::Accept);
    assert_eq!((p.next_offset, p.last_seq(7)), (3, Some(2)));
    assert_eq!(p.produce(7, 0, 0, 3), durable(0, 2, 3));
    assert_eq!(p.next_offset, 3);
}

/// A new producer has several batches in flight, and the write of the first one fails.
#[test]
fn failed_first_batch_of_unknown_producer_blocks_later_ones() {
    let mut p = Partition::at(0);
    let first = p.batch(7, 0, 0, 3);
    assert_eq!(p.states.classify(&first), Verdict::Accept);
    p.states.queue(first);
    p.states.drop_tail();
    let second = p.batch(7, 0, 3, 3);
    p.states.record_rejection(&second);
    assert_eq!(p.states.classify(&second), Verdict::OutOfOrder);
    assert_eq!(p.states.classify(&first), Verdict::Accept);
    // Other epochs and other producers are not blocked.
    assert_eq!(p.states.classify(&p.batch(7, 1, 3, 1)), Verdict::Accept);
    assert_eq!(p.states.classify(&p.batch(8, 0, 3, 1)), Verdict::Accept);
    p.states.queue(first);
    p.states.commit_through(2);
    assert_eq!(p.states.classify(&second), Verdict::Accept);
}

#[test]
fn batch_rejected_before_queueing_blocks_later_ones() {
    let mut p = Partition::at(0);
    p.states.record_rejection(&p.batch(7, 0, 5, 1));
    p.states.record_rejection(&p.batch(7, 0, 6, 1));
    assert_eq!(p.states.classify(&p.batch(7, 0, 6, 1)), Verdict::OutOfOrder);
    assert_eq!(p.states.classify(&p.batch(7, 0, 5, 1)), Verdict::Accept);
    p.now_ms += DAY_MS;
    assert_eq!(p.states.classify(&p.batch(7, 0, 6, 1)), Verdict::Accept);
}

#[test]
fn unknown_producer_may_start_at_any_sequence() {
    let mut p = Partition::at(10);
    assert_eq!(p.produce(7, 0, 5, 1), Verdict::Accept);
    assert_eq!((p.next_offset, p.last_seq(7)), (11, Some(5)));
}

#[test]
fn only_the_last_five_batches_are_deduplicated() {
    let mut p = Partition::at(100);
    for seq in 0..5 {
        assert_eq!(p.produce(7, 0, seq, 1), Verdict::Accept);
    }
    assert_eq!(p.produce(7, 0, 0, 1), durable(100, 100, 1003));
    assert_eq!(p.produce(7, 0, 5, 1), Verdict::Accept);
    assert_eq!(p.produce(7, 0, 0, 1), Verdict::OutOfOrder);
    assert_eq!(p.produce(7, 0, 1, 1), durable(101, 101, 1013));
}

#[test]
fn overlapping_sequence_ranges_are_not_duplicates() {
    let mut p = Partition::at(0);
    p.produce(7, 0, 0, 3);
    assert_eq!(p.produce(7, 0, 0, 2), Verdict::OutOfOrder);
    p.produce(7, 0, 3, 3);
    for (first, count) in [(0, 6), (1, 2), (2, 2), (3, 4), (7, 1)] {
        assert_eq!(
            p.produce(7, 0, first, count),
            Verdict::OutOfOrder,
            "{first}+{count}"
        );
    }
    assert_eq!((p.next_offset, p.last_seq(7)), (6, Some(5)));
}

#[test]
fn higher_epoch_starts_at_zero_and_fences_the_lower_one() {
    let mut p = Partition::at(0);
    p.produce(7, 0, 0, 3);
    assert_eq!(p.produce(7, 1, 0, 1), Verdict::Accept);
    assert_eq!(p.produce(7, 0, 3, 1), Verdict::StaleEpoch);
    // A former duplicate is also rejected now.
    assert_eq!(p.produce(7, 0, 0, 3), Verdict::StaleEpoch);
    assert_eq!(p.entry(7).unwrap().epoch, ProducerEpoch(1));
    assert_eq!((p.next_offset, p.last_seq(7)), (4, Some(0)));
}

#[test]
fn higher_epoch_with_nonzero_sequence_is_rejected() {
    let mut p = Partition::at(0);
    p.produce(7, 0, 0, 3);
    assert_eq!(p.produce(7, 1, 3, 1), Verdict::OutOfOrder);
    assert_eq!(p.entry(7).unwrap().epoch, ProducerEpoch(0));
    assert_eq!(p.produce(7, 0, 3, 1), Verdict::Accept);
}

#[test]
fn sequence_wraps_to_zero() {
    let mut p = Partition::at(0);
    p.produce(7, 0, i32::MAX, 1);
    assert_eq!(p.last_seq(7), Some(2_147_483_647));
    assert_eq!(p.produce(7, 0, 0, 1), Verdict::Accept);
    assert_eq!(p.last_seq(7), Some(0));
}

#[test]
fn batch_spanning_the_sequence_wrap_is_deduplicated() {
    let mut p = Partition::at(0);
    p.produce(7, 0, 2_147_483_645, 1);
    assert_eq!(p.produce(7, 0, 2_147_483_646, 4), Verdict::Accept);
    assert_eq!(p.last_seq(7), Some(1));
    assert_eq!(p.produce(7, 0, 2_147_483_646, 4), durable(1, 4, 13));
    assert_eq!(p.produce(7, 0, 2, 1), Verdict::Accept);
    assert_eq!(p.last_seq(7), Some(2));
}

#[test]
fn inconsistent_producer_fields_are_invalid_records() {
    let mut p = Partition::at(0);
    for (pid, epoch, seq) in [(7, 0, -1), (7, -1, 0), (-2, 0, 0)] {
        assert_eq!(
            p.produce(pid, epoch, seq, 1),
            Verdict::InvalidRecord,
            "{pid} {epoch} {seq}"
        );
    }
    assert_eq!(p.produce_txn(-1, -1, -1, 1), Verdict::InvalidRecord);
    let marker = p.marker_batch(7, 0, true, 1);
    assert_eq!(p.states.classify(&marker), Verdict::InvalidRecord);
    assert_eq!((p.next_offset, p.states.producers().count()), (0, 0));
    // Without a producer id nothing is checked, and nothing is kept.
    assert_eq!(p.produce(-1, -1, -1, 2), Verdict::Accept);
    assert_eq!((p.next_offset, p.states.producers().count()), (2, 0));
}

#[test]
fn idle_producer_expires_with_or_without_a_sweep() {
    for sweep in [false, true] {
        let mut p = Partition::at(0);
        p.produce(7, 0, 0, 3);
        p.now_ms += DAY_MS - 1;
        p.states.expire(p.now_ms);
        assert!(p.entry(7).is_some());
        assert_eq!(p.produce(7, 0, 9, 1), Verdict::OutOfOrder);
        p.now_ms += 1;
        if sweep {
            p.states.expire(p.now_ms);
            assert!(p.entry(7).is_none());
        }
        assert_eq!(p.produce(7, 0, 9, 1), Verdict::Accept);
        assert_eq!(p.entry(7).unwrap().window.batches().len(), 1);
    }
}

#[test]
fn expiry_uses_append_time_not_record_time() {
    let mut p = Partition::at(0);
    let old = BatchMeta {
        max_timestamp: 0,
        ..p.batch(7, 0, 0, 1)
    };
    p.submit(old);
    p.commit();
    p.states.expire(p.now_ms + 1000);
    assert_eq!(p.produce(7, 0, 0, 1), durable(0, 0, 0));
    // A clock that steps back does not make the producer look idle.
    p.now_ms -= 2 * DAY_MS;
    assert_eq!(p.produce(7, 0, 1, 1), Verdict::Accept);
    assert_eq!(p.entry(7).unwrap().last_append_ms, START_MS);
}

#[test]
fn producer_with_open_transaction_does_not_expire() {
    let mut p = Partition::at(5);
    p.produce_txn(7, 0, 0, 1);
    p.now_ms += 3 * DAY_MS;
    p.states.expire(p.now_ms);
    assert_eq!(p.entry(7).unwrap().current_txn_first_offset, Some(5));
    assert_eq!(p.produce_txn(7, 0, 4, 1), Verdict::OutOfOrder);
    assert_eq!(p.produce_txn(7, 0, 1, 1), Verdict::Accept);
}

#[test]
fn expiry_spares_a_producer_with_queued_batches() {
    let mut p = Partition::at(0);
    p.produce(7, 0, 0, 1);
    assert_eq!(p.submit(p.batch(7, 0, 1, 1)), Verdict::Accept);
    p.states.expire(START_MS + 2 * DAY_MS);
    p.states.drop_tail();
    assert_eq!(p.last_seq(7), Some(0));
}

#[test]
fn replay_restores_the_deduplication_window() {
    let mut p = Partition::at(0);
    for seq in 0..6 {
        p.produce(7, 0, seq, 1);
    }
    let mut reopened = ProducerStates::new(DAY_MS);
    for batch in &p.log {
        reopened.replay(batch);
    }
    assert_eq!(reopened.image(), p.states.image());
    for seq in 1..6 {
        let offset = i64::from(seq);
        let verdict = reopened.classify(&p.batch(7, 0, seq, 1));
        assert_eq!(verdict, durable(offset, offset, offset * 10 + 3));
    }
    assert_eq!(reopened.classify(&p.batch(7, 0, 0, 1)), Verdict::OutOfOrder);
}

#[test]
fn deleting_records_keeps_the_window() {
    let mut p = Partition::at(0);
    p.produce(7, 0, 0, 3);
    p.states.trim(3);
    assert_eq!(p.produce(7, 0, 3, 1), Verdict::Accept);
    assert_eq!(p.produce(7, 0, 0, 3), durable(0, 2, 3));
    assert_eq!(p.next_offset, 4);
}

#[test]
fn producer_may_bump_its_own_epoch() {
    let mut p = Partition::at(0);
    p.produce(7, 0, 0, 10);
    assert_eq!(p.produce(7, 1, 0, 1), Verdict::Accept);
    assert_eq!(p.entry(7).unwrap().epoch, ProducerEpoch(1));
}

#[test]
fn duplicate_of_a_queued_batch_waits_for_it() {
    let mut p = Partition::at(0);
    p.produce(7, 0, 0, 1);
    let batch = p.batch(7, 0, 1, 2);
    assert_eq!(p.submit(batch), Verdict::Accept);
    let duplicate = Duplicate {
        base_offset: 1,
        last_offset: 2,
        timestamp: 13,
    };
    assert_eq!(
        p.states.classify(&batch),
        Verdict::DuplicateQueued(duplicate)
    );
    assert_eq!(p.states.classify(&p.batch(7, 0, 0, 1)), durable(0, 0, 3));
    p.commit();
    assert_eq!(
        p.states.classify(&batch),
        Verdict::DuplicateDurable(duplicate)
    );
}

#[test]
fn five_in_flight_batches_are_queued_in_order() {
    let mut p = Partition::at(0);
    for seq in 0..5 {
        assert_eq!(p.submit(p.batch(7, 0, seq, 1)), Verdict::Accept);
    }
    assert_eq!(p.last_seq(7), None);
    p.states.commit_through(2);
    assert_eq!((p.last_seq(7), p.states.tail_len()), (Some(2), 2));
    assert_eq!(p.states.classify(&p.batch(7, 0, 2, 1)), durable(2, 2, 23));
    let queued = Duplicate {
        base_offset: 3,
        last_offset: 3,
        timestamp: 33,
    };
    let verdict = p.states.classify(&p.batch(7, 0, 3, 1));
    assert_eq!(verdict, Verdict::DuplicateQueued(queued));
    p.commit();
    assert_eq!(p.last_seq(7), Some(4));
}

#[test]
fn durable_and_queued_batches_share_the_window() {
    let mut p = Partition::at(0);
    for seq in 0..5 {
        p.produce(7, 0, seq, 1);
    }
    p.submit(p.batch(7, 0, 5, 1));
    assert_eq!(p.states.classify(&p.batch(7, 0, 0, 1)), Verdict::OutOfOrder);
    assert_eq!(p.states.classify(&p.batch(7, 0, 1, 1)), durable(1, 1, 13));
    p.states.drop_tail();
    assert_eq!(p.states.classify(&p.batch(7, 0, 0, 1)), durable(0, 0, 3));
}

#[test]
fn a_failed_commit_leaves_exactly_the_durable_state() {
    let mut p = Partition::at(0);
    p.produce(7, 0, 0, 1);
    p.produce_txn(8, 0, 0, 1);
    let before = p.states.image();
    p.submit(p.batch(7, 1, 0, 1));
    p.submit(p.txn(9, 0, 0, 1));
    let marker = p.marker_batch(8, 0, false, 1);
    p.put(marker);
    assert_eq!(p.states.classify(&p.batch(7, 0, 1, 1)), Verdict::StaleEpoch);
    p.states.drop_tail();
    assert_eq!(p.states.image(), before);
    assert_eq!(p.states.last_stable_offset(2), 1);
    assert_eq!(p.states.classify(&p.batch(7, 0, 1, 1)), Verdict::Accept);
    // Producer 9 stays unknown, but its dropped batch must be retried first.
    assert_eq!(
        p.states.classify(&p.batch(9, 0, 44, 1)),
        Verdict::OutOfOrder
    );
    assert_eq!(p.states.classify(&p.batch(9, 0, 0, 1)), Verdict::Accept);
}

#[test]
fn replay_skips_batches_already_applied() {
    let mut p = Partition::at(0);
    p.produce(7, 0, 0, 1);
    p.produce(7, 0, 1, 1);
    let before = p.states.image();
    for batch in p.log.clone() {
        p.states.replay(&batch);
    }
    assert_eq!(p.states.image(), before);
}

#[test]
fn implicit_add_by_unknown_producer_must_start_at_zero() {
    let p = Partition::at(0);
    let late = BatchMeta {
        implicit_add: true,
        ..p.txn(7, 0, 3, 1)
    };
    assert_eq!(p.states.classify(&late), Verdict::OutOfOrder);
    let first = BatchMeta {
        implicit_add: true,
        ..p.txn(7, 0, 0, 1)
    };
    assert_eq!(p.states.classify(&first), Verdict::Accept);
    assert_eq!(p.states.classify(&p.txn(7, 0, 3, 1)), Verdict::Accept);
}

#[test]
fn open_transaction_rejects_a_non_transactional_batch() {
    let mut p = Partition::at(0);
    p.produce_txn(7, 0, 0, 1);
    assert_eq!(p.produce(7, 0, 1, 1), Verdict::InvalidTxnState);
    assert_eq!(p.produce(7, 1, 0, 1), Verdict::InvalidTxnState);
    // The checks run in this order: duplicate, sequence, transaction state.
    assert_eq!(p.produce(7, 0, 2, 1), Verdict::OutOfOrder);
    assert_eq!(p.produce(7, 0, 0, 1), durable(0, 0, 3));
    assert_eq!(p.produce(8, 0, 0, 1), Verdict::Accept);
}

#[test]
fn queued_batch_opens_a_transaction_for_validation() {
    let mut p = Partition::at(0);
    assert_eq!(p.submit(p.txn(7, 0, 0, 1)), Verdict::Accept);
    assert_eq!(
        p.states.classify(&p.batch(7, 0, 1, 1)),
        Verdict::InvalidTxnState
    );
    p.states.drop_tail();
    assert_eq!(p.states.classify(&p.batch(7, 0, 0, 1)), Verdict::Accept);
}

#[test]
fn marker_with_the_same_epoch_keeps_the_window() {
    let mut p = Partition::at(0);
    p.produce_txn(7, 0, 0, 10);
    p.marker(7, 0, true);
    assert_eq!(p.produce_txn(7, 0, 0, 1), Verdict::OutOfOrder);
    assert_eq!(p.produce_txn(7, 0, 0, 10), durable(0, 9, 3));
    assert_eq!(p.produce_txn(7, 0, 10, 1), Verdict::Accept);
}

#[test]
fn marker_with_a_higher_epoch_clears_the_window() {
    let mut p = Partition::at(0);
    p.produce_txn(7, 0, 0, 10);
    p.marker(7, 1, true);
    assert_eq!(p.produce_txn(7, 1, 10, 1), Verdict::OutOfOrder);
    assert_eq!(p.produce_txn(7, 0, 10, 1), Verdict::StaleEpoch);
    assert_eq!(p.produce_txn(7, 1, 0, 1), Verdict::Accept);
}

#[test]
fn marker_creates_state_for_an_unknown_producer() {
    let mut p = Partition::at(4);
    p.marker(7, 3, false);
    assert_eq!(p.next_offset, 5);
    let entry = p.entry(7).unwrap();
    assert_eq!(
        (entry.epoch, entry.coordinator_epoch),
        (ProducerEpoch(3), 9)
    );
    let last = LastMarker {
        epoch: ProducerEpoch(3),
        txn_seq: 1,
        commit: false,
    };
    assert_eq!(entry.last_marker, Some(last));
    assert_eq!(p.states.aborted(0, 100), []);
    // This epoch has only a marker, so its first batch must start at sequence 0.
    assert_eq!(p.produce(7, 3, 1, 1), Verdict::OutOfOrder);
    assert_eq!(p.produce(7, 2, 0, 1), Verdict::StaleEpoch);
    assert_eq!(p.produce(7, 3, 0, 1), Verdict::Accept);
}

#[test]
fn logged_batch_with_a_lower_epoch_keeps_the_window() {
    let mut p = Partition::at(0);
    p.produce_txn(7, 2, 0, 1);
    p.put(p.batch(7, 2, 8, 1));
    p.put(p.batch(7, 1, 5, 1));
    p.commit();
    assert_eq!(p.last_seq(7), Some(8));
    assert_eq!(p.entry(7).unwrap().epoch, ProducerEpoch(2));
    // A marker in the log ends the transaction for consumers, even with a lower epoch.
    p.marker(7, 1, false);
    assert_eq!(p.entry(7).unwrap().epoch, ProducerEpoch(2));
    assert_eq!(p.states.aborted(0, 9).len(), 1);
    assert_eq!(p.lso(), 4);
}

#[test]
fn control_records_of_other_types_only_take_an_offset() {
    let mut p = Partition::at(0);
    p.produce_txn(7, 0, 0, 1);
    let other = BatchMeta {
        marker: None,
        ..p.marker_batch(7, 5, true, 1)
    };
    p.put(other);
    p.commit();
    assert_eq!(p.entry(7).unwrap().epoch, ProducerEpoch(0));
    assert_eq!((p.lso(), p.states.log_end_offset()), (0, 2));
}

fn aborted_in(p: &Partition, from: i64, upto: i64) -> Vec<(i64, i64)> {
    let aborted = p.states.aborted(from, upto);
    aborted
        .iter()
        .map(|txn| (txn.producer_id.0, txn.first_offset))
        .collect()
}

#[test]
fn open_transaction_holds_back_the_last_stable_offset() {
    let mut p = Partition::at(0);
    p.produce(-1, -1, -1, 5);
    p.produce_txn(7, 0, 0, 1);
    p.produce(-1, -1, -1, 4);
    assert_eq!((p.lso(), p.next_offset), (5, 10));
    assert_eq!(aborted_in(&p, 0, 5), []);
    // The last stable offset advances when the marker is durable, not when it is queued.
    let marker = p.marker_batch(7, 0, true, 1);
    p.put(marker);
    assert_eq!(p.states.last_stable_offset(10), 5);
    p.commit();
    assert_eq!(p.lso(), 11);
}

#[test]
fn aborted_lists_transactions_overlapping_the_fetch_range() {
    let mut p = Partition::at(0);
    p.produce_txn(1, 0, 0, 4);
    p.marker(1, 0, false);
    assert_eq!(aborted_in(&p, 3, 5), [(1, 0)]);
    assert_eq!(aborted_in(&p, 4, 5), [(1, 0)]);
    assert_eq!(aborted_in(&p, 5, 5), []);
    p.produce_txn(1, 0, 4, 2);
    p.marker(1, 0, false);
    assert_eq!(aborted_in(&p, 0, 8), [(1, 0), (1, 5)]);
    assert_eq!(aborted_in(&p, 0, 5), [(1, 0)]);
}

#[test]
fn interleaved_aborted_transactions_are_all_found() {
    let mut p = Partition::at(0);
    p.produce_txn(1, 0, 0, 1); // 0
    p.produce_txn(2, 0, 0, 1); // 1
    p.produce_txn(3, 0, 0, 1); // 2
    p.marker(3, 0, false); // 3: 1 and 2 are open
    p.marker(2, 0, true); // 4
    p.produce_txn(3, 0, 1, 1); // 5
    p.marker(1, 0, false); // 6: 3 is open again, from 5
    p.marker(3, 0, false); // 7
    assert_eq!(aborted_in(&p, 0, 8), [(1, 0), (3, 2), (3, 5)]);
    assert_eq!(aborted_in(&p, 0, 1), [(1, 0)]);
    assert_eq!(aborted_in(&p, 4, 5), [(1, 0)]);
    assert_eq!(aborted_in(&p, 7, 8), [(3, 5)]);
    let stable: Vec<_> = p
        .states
        .image()
        .aborted
        .iter()
        .map(|t| t.last_stable_offset)
        .collect();
    assert_eq!(stable, [Some(0), Some(5), Some(8)]);
    // Trimming drops the aborted transaction whose marker is below the log start offset.
    p.states.trim(4);
    assert_eq!(p.states.image().aborted.len(), 2);
}

#[test]
fn last_stable_offset_is_not_below_the_log_start() {
    let mut p = Partition::at(0);
    p.produce_txn(7, 0, 0, 2);
    p.produce(-1, -1, -1, 8);
    p.states.trim(4);
    assert_eq!(p.lso(), 4);
    assert_eq!(p.states.last_stable_offset(3), 3);
}

#[test]
fn replay_of_a_trimmed_log_begins_at_its_start() {
    let mut p = Partition::at(0);
    p.states.trim(40);
    assert_eq!(p.states.log_end_offset(), 40);
    p.next_offset = 40;
    let batch = p.batch(7, 0, 9, 2);
    p.states.replay(&batch);
    assert_eq!((p.states.log_end_offset(), p.last_seq(7)), (42, Some(10)));
}

#[cfg(feature = "planted-faults")]
mod planted {
    use store_adapter::fault::{Fault, plant};

    use super::*;

    #[test]
    fn window_before_commit_remembers_a_batch_whose_commit_failed() {
        plant(Some(Fault::WindowBeforeCommit));
        let mut p = Partition::at(0);
        p.submit(p.batch(7, 0, 0, 1));
        p.states.drop_tail();
        let verdict = p.states.classify(&p.batch(7, 0, 0, 1));
        assert_eq!(p.states.log_end_offset(), 0);
        // The fault has no visible effect on a commit that succeeds.
        p.submit(p.batch(7, 0, 1, 1));
        p.commit();
        plant(None);
        assert_eq!(verdict, durable(0, 0, 3));
        assert_eq!((p.last_seq(7), p.states.log_end_offset()), (Some(1), 2));
    }

    #[test]
    fn duplicate_early_takes_a_queued_batch_for_durable() {
        let mut p = Partition::at(0);
        p.submit(p.batch(7, 0, 0, 1));
        plant(Some(Fault::DuplicateEarly));
        let verdict = p.states.classify(&p.batch(7, 0, 0, 1));
        plant(None);
        assert_eq!(verdict, durable(0, 0, 3));
    }
}
