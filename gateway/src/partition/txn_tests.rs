//! Transactions on one partition: markers, guards, fences.

use std::sync::Arc;

use coordinator::machine::txn::Fence;
use store_adapter::batch::{Batch, BatchHeader};
use store_adapter::control::EndTxnMarker;
use store_adapter::ids::{ProducerEpoch, ProducerId};
use store_adapter::runtime::Env;
use store_adapter::store::FetchedBatch;
use store_adapter::testing::MappedClock;

use super::testing::{header, lead, lead_fenced, lead_on, store_with_log};
use super::*;
use crate::protocol::admitted::RequestMemory;

fn txn_batch(pid: i64, epoch: i16, sequence: i32) -> Batch {
    Batch::assemble(
        header(0x10, (pid, epoch, sequence)),
        &[12, 0, 0, 0, 1, 0, 0],
    )
}

fn batch(pid: i64, epoch: i16, sequence: i32) -> Batch {
    Batch::assemble(header(0, (pid, epoch, sequence)), &[12, 0, 0, 0, 1, 0, 0])
}

fn put(partition: &Arc<Partition>, batch: &Batch) -> AppendTicket {
    partition.append_in_txn(batch, TxnStart::Unverified, RequestMemory::default())
}

async fn base_offset(ticket: AppendTicket) -> Result<i64, AppendError> {
    ticket.outcome().await.map(|appended| appended.base_offset)
}

async fn mark(partition: &Arc<Partition>, marker: Marker) -> Result<i64, AppendError> {
    base_offset(partition.append_marker(marker)).await
}

fn marker(pid: i64, epoch: i16, commit: bool, txn_seq: u64) -> Marker {
    Marker {
        producer_id: ProducerId(pid),
        producer_epoch: ProducerEpoch(epoch),
        commit,
        coordinator_epoch: 9,
        txn_seq: Some(txn_seq),
    }
}

/// High watermark and last stable offset.
fn watermarks(partition: &Partition) -> (i64, i64) {
    let visible = partition.visible();
    (visible.high_watermark, visible.last_stable)
}

async fn aborted(partition: &Partition) -> Vec<(i64, i64)> {
    let read = partition.read(0, 1 << 20, Isolation::ReadCommitted).await;
    read.unwrap().aborted.unwrap()
}

#[tokio::test]
async fn marker_ends_the_transaction_and_is_readable_as_a_control_batch() {
    let store = store_with_log().await;
    let partition = lead(&store, 1).await;
    assert_eq!(
        base_offset(put(&partition, &txn_batch(7, 0, 0))).await,
        Ok(0)
    );
    assert_eq!(
        base_offset(partition.append(&batch(-1, -1, -1), RequestMemory::default())).await,
        Ok(1)
    );
    assert_eq!(watermarks(&partition), (2, 0));
    let before_ms = partition.deps.env.clock.wall_ms();
    assert_eq!(mark(&partition, marker(7, 0, false, 1)).await, Ok(2));
    assert_eq!(watermarks(&partition), (3, 3));
    assert_eq!(aborted(&partition).await, [(7, 0)]);
    let read = partition
        .read(2, 1 << 20, Isolation::ReadCommitted)
        .await
        .unwrap();
    let [FetchedBatch::Read(stored)] = &read.batches[..] else {
        panic!("{read:?}");
    };
    let control = EndTxnMarker::read(&stored.bytes).unwrap();
    let expected = EndTxnMarker {
        commit: false,
        coordinator_epoch: 9,
        txn_seq: Some(1),
    };
    assert_eq!(control, expected);
    let header = BatchHeader::read(&stored.bytes).unwrap();
    assert!(header.base_timestamp >= before_ms && header.leader_epoch == 1);
    assert_eq!((header.attributes, header.base_sequence.0), (0x30, -1));
}

#[tokio::test]
async fn marker_is_written_once_after_the_batch_that_it_ends() {
    let store = store_with_log().await;
    let partition = lead(&store, 1).await;
    // Nothing is awaited yet, so all four are queued together.
    let opened = put(&partition, &txn_batch(7, 0, 0));
    let first = partition.append_marker(marker(7, 0, true, 1));
    let again = partition.append_marker(marker(7, 0, true, 1));
    let next = put(&partition, &txn_batch(7, 0, 1));
    assert!(matches!(again, AppendTicket::Queued(_)), "{again:?}");
    assert_eq!(base_offset(opened).await, Ok(0));
    assert_eq!(base_offset(first).await, Ok(1));
    assert_eq!(base_offset(again).await, Ok(-1));
    assert_eq!(base_offset(next).await, Ok(2));
    assert_eq!(watermarks(&partition), (3, 2));
    // Neither a duplicate marker nor one of an earlier transaction ends the open transaction.
    for late in [marker(7, 0, true, 1), marker(7, 0, false, 0)] {
        assert_eq!(base_offset(partition.append_marker(late)).await, Ok(-1));
    }
    assert_eq!(watermarks(&partition), (3, 2));
    // The same holds after the state is rebuilt from the log alone.
    let replayed = lead(&store, 2).await;
    assert_eq!(watermarks(&replayed), (3, 2));
    assert_eq!(mark(&replayed, marker(7, 0, true, 1)).await, Ok(-1));
    assert_eq!(mark(&replayed, marker(7, 0, false, 2)).await, Ok(3));
    assert_eq!(watermarks(&replayed), (4, 4));
    assert_eq!(aborted(&replayed).await, [(7, 2)]);
}

#[tokio::test]
async fn marker_is_checked_by_producer_epoch_then_coordinator_epoch() {
    let store = store_with_log().await;
    let partition = lead(&store, 1).await;
    let admin = |epoch, coordinator_epoch| Marker {
        producer_id: ProducerId(7),
        producer_epoch: ProducerEpoch(epoch),
        commit: false,
        coordinator_epoch,
        txn_seq: None,
    };
    // A marker creates the state of an unknown producer.
    assert_eq!(
        base_offset(partition.append_marker(admin(3, 9))).await,
        Ok(0)
    );
    assert_eq!(
        partition.snapshot().image.entries[&ProducerId(7)].epoch,
        ProducerEpoch(3)
    );
    // An older coordinator epoch or producer epoch is rejected.
    let fenced = base_offset(partition.append_marker(admin(3, 8))).await;
    assert_eq!(fenced, Err(AppendError::CoordinatorFenced));
    let stale = base_offset(partition.append_marker(admin(2, 9))).await;
    assert_eq!(stale, Err(AppendError::StaleEpoch));
    // A marker without `txn_seq` is never deduplicated.
    assert_eq!(
        base_offset(partition.append_marker(admin(3, 9))).await,
        Ok(1)
    );
    // A coordinator's marker with an old epoch is a no-op while no transaction is open.
    assert_eq!(mark(&partition, marker(7, 2, true, 1)).await, Ok(-1));
    put(&partition, &txn_batch(7, 3, 0))
        .outcome()
        .await
        .unwrap();
    let stale = mark(&partition, marker(7, 2, true, 1)).await;
    assert_eq!(stale, Err(AppendError::StaleEpoch));
    assert_eq!(watermarks(&partition), (3, 2));
    // A marker raises the producer epoch.
    assert_eq!(mark(&partition, marker(7, 4, false, 1)).await, Ok(3));
    let old = base_offset(put(&partition, &txn_batch(7, 3, 1))).await;
    assert_eq!(old, Err(AppendError::StaleEpoch));
    assert_eq!(watermarks(&partition), (4, 4));
}

#[tokio::test]
async fn coordinator_epoch_of_an_admin_marker_fences_no_coordinator() {
    let store = store_with_log().await;
    let partition = lead(&store, 1).await;
    let admin = Marker {
        coordinator_epoch: 99,
        txn_seq: None,
        ..marker(7, 0, false, 0)
    };
    assert_eq!(base_offset(partition.append_marker(admin)).await, Ok(0));
    assert_eq!(
        base_offset(put(&partition, &txn_batch(7, 0, 0))).await,
        Ok(1)
    );
    assert_eq!(watermarks(&partition), (2, 1));
    assert_eq!(mark(&partition, marker(7, 0, true, 1)).await, Ok(2));
    assert_eq!(watermarks(&partition), (3, 3));
}

#[tokio::test]
async fn lower_txn_seq_at_a_higher_epoch_ends_the_open_transaction() {
    let store = store_with_log().await;
    let partition = lead(&store, 1).await;
    assert_eq!(
        base_offset(put(&partition, &txn_batch(7, 0, 0))).await,
        Ok(0)
    );
    assert_eq!(mark(&partition, marker(7, 0, true, 50)).await, Ok(1));
    // The slot is restored from a backup taken at `txn_seq` 3. The next session has epoch 1.
    assert_eq!(
        base_offset(put(&partition, &txn_batch(7, 1, 0))).await,
        Ok(2)
    );
    assert_eq!(watermarks(&partition), (3, 2));
    assert_eq!(mark(&partition, marker(7, 1, false, 4)).await, Ok(3));
    assert_eq!(watermarks(&partition), (4, 4));
    // Deduplication now uses the new numbering, also after a replay of the log.
    for partition in [partition, lead(&store, 2).await] {
        let again = partition.append_marker(marker(7, 1, false, 4));
        assert_eq!(base_offset(again).await, Ok(-1));
    }
    let partition = lead(&store, 3).await;
    assert_eq!(
        base_offset(put(&partition, &txn_batch(7, 1, 1))).await,
        Ok(4)
    );
    for late in [marker(7, 1, false, 4), marker(7, 0, true, 50)] {
        let outcome = base_offset(partition.append_marker(late)).await;
        assert!(outcome != Ok(5), "{outcome:?}");
    }
    assert_eq!(watermarks(&partition), (5, 4));
    assert_eq!(mark(&partition, marker(7, 1, true, 5)).await, Ok(5));
    assert_eq!(watermarks(&partition), (6, 6));
}

#[tokio::test]
async fn batch_verified_for_an_ended_transaction_is_rejected() {
    let store = store_with_log().await;
    let partition = lead(&store, 1).await;
    assert_eq!(
        base_offset(put(&partition, &txn_batch(7, 0, 0))).await,
        Ok(0)
    );
    mark(&partition, marker(7, 0, false, 3)).await.unwrap();
    // After the marker, a replaced coordinator verifies the batch for the ended transaction.
    let next = txn_batch(7, 0, 1);
    let mut guard = partition.guard(next.header(), false).unwrap();
    let with = |guard: &Guard| {
        base_offset(partition.append_in_txn(
            &next,
            TxnStart::Verified(guard),
            RequestMemory::default(),
        ))
    };
    for ended in [2, 3] {
        guard.approve(ended);
        assert_eq!(with(&guard).await, Err(AppendError::InvalidTxnState));
    }
    guard.approve(4);
    assert_eq!(with(&guard).await, Ok(2));
    drop(guard);
    // A higher epoch may restart the numbering.
    mark(&partition, marker(7, 0, true, 4)).await.unwrap();
    let first = txn_batch(7, 1, 0);
    let mut guard = partition.guard(first.header(), false).unwrap();
    guard.approve(1);
    let ticket =
        partition.append_in_txn(&first, TxnStart::Verified(&guard), RequestMemory::default());
    assert_eq!(base_offset(ticket).await, Ok(4));
}

#[tokio::test]
async fn marker_of_the_same_producer_cancels_the_guard() {
    let store = store_with_log().await;
    let partition = lead(&store, 1).await;
    let first = txn_batch(7, 0, 0);
    let try_with = |guard: &Guard| {
        partition.append_in_txn(&first, TxnStart::Verified(guard), RequestMemory::default())
    };
    let guard = partition.guard(first.header(), false).unwrap();
    // Another producer's marker does not affect the guard.
    mark(&partition, marker(8, 0, true, 1)).await.unwrap();
    mark(&partition, marker(7, 0, false, 1)).await.unwrap();
    assert_eq!(
        base_offset(try_with(&guard)).await,
        Err(AppendError::InvalidTxnState)
    );
    drop(guard);
    let guard = partition.guard(first.header(), false).unwrap();
    mark(&partition, marker(8, 0, true, 2)).await.unwrap();
    assert_eq!(base_offset(try_with(&guard)).await, Ok(3));
    // Neither a retry nor the transaction's next batch needs verification.
    assert!(partition.guard(first.header(), false).is_none());
    assert!(
        partition
            .guard(txn_batch(7, 0, 1).header(), false)
            .is_none()
    );
    mark(&partition, marker(7, 0, true, 2)).await.unwrap();
    assert!(partition.guard(first.header(), false).is_none());
    assert!(
        partition
            .guard(txn_batch(7, 0, 1).header(), false)
            .is_some()
    );
    assert!(partition.guard(batch(7, 0, 1).header(), false).is_none());
    // The guard is checked after the epoch, but before the sequence number.
    drop(guard);
    let guard = partition.guard(txn_batch(7, 1, 5).header(), false).unwrap();
    mark(&partition, marker(7, 1, true, 3)).await.unwrap();
    let late = txn_batch(7, 1, 5);
    let late = partition.append_in_txn(&late, TxnStart::Verified(&guard), RequestMemory::default());
    assert_eq!(base_offset(late).await, Err(AppendError::InvalidTxnState));
    drop(guard);
    assert!(partition.state.lock().guards.is_empty());
}

#[tokio::test]
async fn v2_marker_of_the_previous_transaction_keeps_the_guard() {
    let store = store_with_log().await;
    let partition = lead(&store, 1).await;
    let first = txn_batch(7, 2, 0);
    let guard = partition.guard(first.header(), true).unwrap();
    mark(&partition, marker(7, 2, true, 1)).await.unwrap();
    let ticket =
        partition.append_in_txn(&first, TxnStart::Verified(&guard), RequestMemory::default());
    assert_eq!(base_offset(ticket).await, Ok(1));
    // With an implicit add, even an unknown producer must start at sequence 0.
    let later = txn_batch(8, 0, 3);
    let guard = partition.guard(later.header(), true).unwrap();
    let ticket =
        partition.append_in_txn(&later, TxnStart::Verified(&guard), RequestMemory::default());
    assert_eq!(
        base_offset(ticket).await,
        Err(AppendError::OutOfOrderSequence)
    );
    let guard = partition.guard(later.header(), false).unwrap();
    let ticket =
        partition.append_in_txn(&later, TxnStart::Verified(&guard), RequestMemory::default());
    assert_eq!(base_offset(ticket).await, Ok(2));
}

#[tokio::test]
async fn unverified_batch_must_be_retried_before_later_batches() {
    let store = store_with_log().await;
    let partition = lead(&store, 1).await;
    let put_unverified = |batch: &Batch| partition.append(batch, RequestMemory::default());
    let first = base_offset(put_unverified(&txn_batch(7, 0, 0))).await;
    assert_eq!(first, Err(AppendError::Unverified));
    // The next in-flight batch must not overtake the retry.
    assert_eq!(
        base_offset(put(&partition, &txn_batch(7, 0, 1))).await,
        Err(AppendError::OutOfOrderSequence)
    );
    assert_eq!(
        base_offset(put(&partition, &txn_batch(7, 0, 0))).await,
        Ok(0)
    );
    assert_eq!(
        base_offset(put_unverified(&txn_batch(7, 0, 1))).await,
        Ok(1)
    );
}

#[tokio::test]
async fn fence_rejects_data_batches_but_not_markers() {
    let store = store_with_log().await;
    let fences = Arc::<FenceTable>::default();
    let partition = lead_fenced(&store, 1, fences.clone()).await;
    assert_eq!(
        base_offset(put(&partition, &txn_batch(7, 1, 0))).await,
        Ok(0)
    );
    fences.raise([Fence {
        pid: ProducerId(7),
        epoch: ProducerEpoch(3),
    }]);
    for rejected in [txn_batch(7, 1, 1), txn_batch(7, 1, 0), batch(7, 2, 0)] {
        assert_eq!(
            base_offset(put(&partition, &rejected)).await,
            Err(AppendError::StaleEpoch)
        );
    }
    assert_eq!(
        base_offset(put(&partition, &txn_batch(8, 0, 0))).await,
        Ok(1)
    );
    assert_eq!(
        partition.snapshot().image.entries[&ProducerId(7)].epoch,
        ProducerEpoch(1)
    );
    // The open transaction's marker is accepted, although its epoch is fenced.
    assert_eq!(mark(&partition, marker(7, 1, false, 1)).await, Ok(2));
    assert_eq!(
        base_offset(put(&partition, &txn_batch(7, 3, 0))).await,
        Ok(3)
    );
    assert_eq!(watermarks(&partition), (4, 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[allow(
    clippy::disallowed_methods,
    reason = "a thread that waits for a lock is what is tested"
)]
async fn fence_rejects_a_batch_that_is_waiting_for_the_partition_lock() {
    let store = store_with_log().await;
    let (on_read, clock_reads) = std::sync::mpsc::sync_channel(1);
    let mut env = Env::real();
    env.clock = Arc::new(MappedClock::new(env.clock).map_wall_ms(move |ms| {
        on_read.try_send(()).unwrap_or_default();
        ms
    }));
    let fences = Arc::<FenceTable>::default();
    let partition = lead_on(store.clone(), env, 1, fences.clone()).await;
    while clock_reads.try_recv().is_ok() {}
    let held = partition.state.lock();
    let appending = std::thread::spawn({
        let (partition, runtime) = (partition.clone(), tokio::runtime::Handle::current());
        move || {
            let _inside = runtime.enter();
            put(&partition, &txn_batch(7, 0, 0))
        }
    });
    // The append reads the clock just before it locks. Yield so that it blocks on the lock.
    clock_reads.recv().unwrap();
    for _ in 0..1000 {
        std::thread::yield_now();
    }
    fences.raise([Fence {
        pid: ProducerId(7),
        epoch: ProducerEpoch(1),
    }]);
    drop(held);
    let ticket = appending.join().unwrap();
    assert_eq!(base_offset(ticket).await, Err(AppendError::StaleEpoch));
}

#[tokio::test]
async fn a_long_poll_is_woken_by_a_marker() {
    let store = store_with_log().await;
    let partition = lead(&store, 1).await;
    put(&partition, &txn_batch(7, 0, 0))
        .outcome()
        .await
        .unwrap();
    let mut watch = partition.watch();
    watch.mark_unchanged();
    let ticket = partition.append_marker(marker(7, 0, true, 1));
    watch.changed().await.unwrap();
    assert_eq!(watch.borrow().last_stable, 2);
    ticket.outcome().await.unwrap();
}

#[tokio::test]
async fn read_lists_the_aborted_transactions_that_overlap_it() {
    let store = store_with_log().await;
    let partition = lead(&store, 1).await;
    // Producers 1, 2 and 3 write offsets 0, 1 and 2. Producer 3 aborts at 3, producer 2 commits at
    // 4, and producer 3 writes again at 5. Producers 1 and 3 abort at 6 and 7.
    for pid in [1, 2, 3] {
        put(&partition, &txn_batch(pid, 0, 0))
            .outcome()
            .await
            .unwrap();
    }
    mark(&partition, marker(3, 0, false, 1)).await.unwrap();
    mark(&partition, marker(2, 0, true, 1)).await.unwrap();
    put(&partition, &txn_batch(3, 0, 1))
        .outcome()
        .await
        .unwrap();
    assert_eq!(watermarks(&partition), (6, 0));
    mark(&partition, marker(1, 0, false, 1)).await.unwrap();
    assert_eq!(watermarks(&partition), (7, 5));
    mark(&partition, marker(3, 0, false, 2)).await.unwrap();
    assert_eq!(watermarks(&partition), (8, 8));
    for partition in [partition, lead(&store, 2).await] {
        let from = async |from: i64| {
            let read = partition
                .read(from, 1 << 20, Isolation::ReadCommitted)
                .await;
            read.unwrap().aborted.unwrap()
        };
        assert_eq!(from(0).await, [(1, 0), (3, 2), (3, 5)]);
        assert_eq!(from(4).await, [(1, 0), (3, 5)]);
        assert_eq!(from(7).await, [(3, 5)]);
        assert_eq!(from(8).await, []);
        // Transactions that begin after the returned batch are not listed.
        let read = partition
            .read(0, 1, Isolation::ReadCommitted)
            .await
            .unwrap();
        assert_eq!(read.aborted.unwrap(), [(1, 0)]);
        let read = partition
            .read(0, 1, Isolation::ReadUncommitted)
            .await
            .unwrap();
        assert_eq!(read.aborted, None);
    }
}

#[tokio::test]
async fn no_batch_is_acknowledged_while_a_reused_sequence_number_awaits_its_retry() {
    let store = store_with_log().await;
    let partition = lead(&store, 1).await;
    let (reusing, next) = (txn_batch(7, 0, 0), txn_batch(7, 0, 1));
    assert_eq!(base_offset(put(&partition, &reusing)).await, Ok(0));
    assert_eq!(mark(&partition, marker(7, 0, false, 1)).await, Ok(1));
    let verified = |batch: &Batch| {
        let mut guard = partition.guard(batch.header(), false).unwrap();
        guard.approve(2);
        partition.produce(batch, TxnStart::Verified(&guard), RequestMemory::default())
    };
    // The coordinator did not respond in time for the first batch, but does for the second.
    partition.record_rejection(reusing.header());
    let held = base_offset(verified(&next).unwrap()).await;
    assert_eq!(held, Err(AppendError::Unverified));
    assert_eq!(verified(&reusing).unwrap_err(), append::SequenceReused);
    assert_eq!(watermarks(&partition), (2, 2));
    assert_eq!(base_offset(verified(&next).unwrap()).await, Ok(2));
}
