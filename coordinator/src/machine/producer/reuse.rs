//! Sequence numbers that a producer reuses after an abort.
//!
//! A client that aborts with a batch unacknowledged may give that batch's sequence numbers to its
//! next records, in the same epoch. If the first batch was stored, the new one looks like a retry.
//! `INV-T5` keeps such records from being acknowledged as duplicates and lost.

use store_adapter::fault::{Flaw, has_flaw};
use store_adapter::ids::Sequence;

use super::states::RETRY_WINDOW_MS;
use super::{BatchMeta, BatchMetadata, ProducerEntry, ProducerStates};

impl ProducerStates {
    /// Whether a transactional batch starts at a sequence number that belongs to an aborted batch
    /// of its epoch. It is then either a late copy of that batch, or holds new records.
    pub fn reuses_aborted(&self, batch: &BatchMeta) -> bool {
        self.is_aborted(batch, batch.first_seq)
    }

    /// Whether an earlier batch of the producer reused a sequence number and just got a retriable
    /// error. librdkafka would take the success of this batch as that batch's acknowledgement.
    pub fn follows_reuse(&self, batch: &BatchMeta) -> bool {
        let earlier = self
            .expected_retries
            .blocking_sequence(batch, RETRY_WINDOW_MS);
        earlier.is_some_and(|sequence| self.is_aborted(batch, sequence))
    }

    /// Notes that a batch that reuses a sequence number got its final response.
    pub fn resolve_reuse(&mut self, batch: &BatchMeta) {
        self.expected_retries.remove(batch.producer_id);
    }

    /// Whether `sequence` belongs to an aborted batch in the deduplication window of `batch`'s
    /// producer and epoch. `has_flaw` is false except in simulations that inject a bug.
    fn is_aborted(&self, batch: &BatchMeta, sequence: Sequence) -> bool {
        if !batch.is_transactional || has_flaw(Flaw::ReuseAcknowledged) {
            return false;
        }
        // The producer's state, including the batches that are queued but not yet durable.
        let entry = self.projected(batch.producer_id, batch.append_ms);
        let Some(entry) = entry.filter(|entry| entry.epoch == batch.producer_epoch) else {
            return false;
        };
        let mut stored = entry.window.batches().iter().rev();
        let Some(stored) = stored.find(|stored| contains(stored, sequence)) else {
            return false;
        };
        let offset = stored.base_offset;
        // The index drops transactions below the log start offset, but the producer outlives them.
        self.txns.is_aborted(batch.producer_id, offset)
            || (offset < self.log_start_offset && last_ended_by_abort(entry, offset))
    }
}

/// Sequence numbers wrap from `i32::MAX` to 0.
fn contains(batch: &BatchMetadata, sequence: Sequence) -> bool {
    let from_first = |other: Sequence| other.0.wrapping_sub(batch.first_seq.0) & i32::MAX;
    from_first(sequence) <= from_first(batch.last_seq)
}

/// Whether the transaction at `offset` has ended, and the producer's last marker is an abort.
fn last_ended_by_abort(entry: &ProducerEntry, offset: i64) -> bool {
    let (open, last) = (entry.current_txn_first_offset, entry.last_marker);
    open.is_none_or(|first| first > offset)
        && last.is_some_and(|last| !last.commit && last.epoch == entry.epoch)
}

#[cfg(test)]
mod tests {
    use store_adapter::ids::{ProducerEpoch, ProducerId};

    use super::super::MarkerInfo;
    use super::*;

    /// A transactional batch of producer 7.
    fn data(first: i32, last: i32, offset: i64) -> BatchMeta {
        BatchMeta {
            producer_id: ProducerId(7),
            producer_epoch: ProducerEpoch(0),
            first_seq: Sequence(first),
            last_seq: Sequence(last),
            base_offset: offset,
            last_offset: offset + i64::from(last.wrapping_sub(first) & i32::MAX),
            max_timestamp: 0,
            append_ms: 0,
            crc: 0,
            is_transactional: true,
            is_control: false,
            implicit_add: false,
            marker: None,
        }
    }

    fn marker(commit: bool, offset: i64) -> BatchMeta {
        BatchMeta {
            is_control: true,
            marker: Some(MarkerInfo {
                commit,
                coordinator_epoch: 0,
                txn_seq: Some(offset.unsigned_abs()),
            }),
            ..data(-1, -1, offset)
        }
    }

    fn other_producer(batch: BatchMeta) -> BatchMeta {
        BatchMeta {
            producer_id: ProducerId(8),
            ..batch
        }
    }

    fn replayed(log: &[BatchMeta]) -> ProducerStates {
        let mut states = ProducerStates::new(i64::MAX);
        for batch in log {
            states.replay(batch);
        }
        states
    }

    /// The sequence numbers below 8 that count as reused.
    fn reused(states: &ProducerStates) -> Vec<i32> {
        let is_reused = |first: &i32| states.reuses_aborted(&data(*first, *first, 0));
        (0..8).filter(is_reused).collect()
    }

    #[test]
    fn only_the_sequence_numbers_of_aborted_batches_are_reused() {
        let states = replayed(&[
            other_producer(data(0, 0, 0)),
            data(0, 0, 1),
            marker(true, 2),
            data(1, 2, 3),
            other_producer(marker(false, 5)),
            data(3, 3, 6),
            marker(false, 7),
            data(4, 4, 8),
            marker(true, 9),
            data(5, 5, 10),
        ]);
        assert_eq!(reused(&states), [1, 2, 3]);
        let restored = ProducerStates::restore(states.image(), i64::MAX);
        assert_eq!(reused(&restored), [1, 2, 3]);
        let next_epoch = BatchMeta {
            producer_epoch: ProducerEpoch(1),
            ..data(1, 2, 0)
        };
        assert!(!states.reuses_aborted(&next_epoch));
    }

    #[test]
    fn an_abort_counts_once_it_is_durable() {
        let mut states = replayed(&[]);
        states.queue(data(0, 0, 0));
        states.queue(marker(false, 1));
        states.commit_through(0);
        assert_eq!(reused(&states), [0; 0]);
        states.commit_through(1);
        assert_eq!(reused(&states), [0]);
    }

    #[test]
    fn an_abort_is_remembered_after_its_records_are_deleted() {
        for (commit, expected) in [(false, &[0, 1][..]), (true, &[])] {
            let mut states = replayed(&[data(0, 1, 0), marker(commit, 2), data(2, 2, 3)]);
            states.trim(4);
            assert_eq!(states.all_aborted(), []);
            assert_eq!(reused(&states), expected);
        }
    }

    #[test]
    fn an_aborted_batch_may_span_the_largest_sequence_number() {
        let states = replayed(&[data(i32::MAX, 1, 0), marker(false, 3)]);
        assert_eq!(reused(&states), [0, 1]);
    }

    #[test]
    fn later_batches_wait_for_a_rejected_reuse_but_not_forever() {
        let mut states = replayed(&[data(0, 0, 0), marker(false, 1)]);
        let (reusing, next) = (data(0, 0, 0), data(1, 1, 0));
        assert!(!states.follows_reuse(&next));
        states.record_rejection(&reusing);
        assert!(states.follows_reuse(&next));
        assert!(!states.follows_reuse(&reusing));
        let append_ms = 10_000;
        assert!(!states.follows_reuse(&BatchMeta { append_ms, ..next }));
        states.resolve_reuse(&reusing);
        assert!(!states.follows_reuse(&next));
    }
}
