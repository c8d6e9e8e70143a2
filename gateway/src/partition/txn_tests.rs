//! Transactions on one partition: markers, guards, fences.

use std::sync::Arc;
use std::time::Duration;

use coordinator::machine::txn::Fence;
use store_adapter::batch::{Batch, BatchHeader};
use store_adapter::control::EndTxnMarker;
use store_adapter::ids::{ProducerEpoch, ProducerId};
use store_adapter::runtime::{BoxFuture, Clock, Env};
use store_adapter::store::Passed;

use super::testing::{created, header, lead, lead_fenced, lead_on};
use super::*;
use crate::protocol::admitted::Admitted;

fn txn_batch(pid: i64, epoch: i16, sequence: i32) -> Batch {
    Batch::assemble(
        header(0x10, (pid, epoch, sequence)),
        &[12, 0, 0, 0, 1, 0, 0],
    )
}

fn batch(pid: i64, epoch: i16, sequence: i32) -> Batch {
    Batch::assemble(header(0, (pid, epoch, sequence)), &[12, 0, 0, 0, 1, 0, 0])
}

fn put(led: &Arc<Partition>, batch: &Batch) -> Ticket {
    led.append_opening(batch, Opening::Unverified, Admitted::default())
}

async fn base(ticket: Ticket) -> Result<i64, AppendError> {
    ticket.outcome().await.map(|appended| appended.base_offset)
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
fn ends(led: &Partition) -> (i64, i64) {
    let visible = led.visible();
    (visible.high_watermark, visible.last_stable)
}

async fn aborted(led: &Partition) -> Vec<(i64, i64)> {
    let read = led.read(0, 1 << 20, Isolation::ReadCommitted).await;
    read.unwrap().aborted.unwrap()
}

#[tokio::test]
async fn a_marker_ends_the_transaction_and_is_what_clients_read() {
    let store = created().await;
    let led = lead(&store, 1).await;
    assert_eq!(base(put(&led, &txn_batch(7, 0, 0))).await, Ok(0));
    assert_eq!(
        base(led.append(&batch(-1, -1, -1), Admitted::default())).await,
        Ok(1)
    );
    assert_eq!(ends(&led), (2, 0));
    let before_ms = led.deps.env.clock.wall_ms();
    assert_eq!(base(led.append_marker(marker(7, 0, false, 1))).await, Ok(2));
    assert_eq!(ends(&led), (3, 3));
    assert_eq!(aborted(&led).await, [(7, 0)]);
    let read = led
        .read(2, 1 << 20, Isolation::ReadCommitted)
        .await
        .unwrap();
    let [Passed::Read(stored)] = &read.batches[..] else {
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
async fn a_marker_is_written_once_and_stands_behind_the_batch_that_it_ends() {
    let store = created().await;
    let led = lead(&store, 1).await;
    // Nothing is awaited yet, so all four are queued together.
    let opened = put(&led, &txn_batch(7, 0, 0));
    let first = led.append_marker(marker(7, 0, true, 1));
    let again = led.append_marker(marker(7, 0, true, 1));
    let next = put(&led, &txn_batch(7, 0, 1));
    assert!(matches!(again, Ticket::Queued(_)), "{again:?}");
    assert_eq!(base(opened).await, Ok(0));
    assert_eq!(base(first).await, Ok(1));
    assert_eq!(base(again).await, Ok(-1));
    assert_eq!(base(next).await, Ok(2));
    assert_eq!(ends(&led), (3, 2));
    // Neither a duplicate marker nor one of an earlier transaction ends the open transaction.
    for late in [marker(7, 0, true, 1), marker(7, 0, false, 0)] {
        assert_eq!(base(led.append_marker(late)).await, Ok(-1));
    }
    assert_eq!(ends(&led), (3, 2));
    // The same holds after the state is rebuilt from the log alone.
    let replayed = lead(&store, 2).await;
    assert_eq!(ends(&replayed), (3, 2));
    assert_eq!(
        base(replayed.append_marker(marker(7, 0, true, 1))).await,
        Ok(-1)
    );
    assert_eq!(
        base(replayed.append_marker(marker(7, 0, false, 2))).await,
        Ok(3)
    );
    assert_eq!(ends(&replayed), (4, 4));
    assert_eq!(aborted(&replayed).await, [(7, 2)]);
}

#[tokio::test]
async fn markers_are_judged_by_epoch_then_by_coordinator() {
    let store = created().await;
    let led = lead(&store, 1).await;
    let admin = |epoch, coordinator_epoch| Marker {
        producer_id: ProducerId(7),
        producer_epoch: ProducerEpoch(epoch),
        commit: false,
        coordinator_epoch,
        txn_seq: None,
    };
    // A marker creates the state of an unknown producer.
    assert_eq!(base(led.append_marker(admin(3, 9))).await, Ok(0));
    assert_eq!(
        led.snapshot().image.entries[&ProducerId(7)].epoch,
        ProducerEpoch(3)
    );
    // An older coordinator epoch or producer epoch is rejected.
    let fenced = base(led.append_marker(admin(3, 8))).await;
    assert_eq!(fenced, Err(AppendError::CoordinatorFenced));
    let stale = base(led.append_marker(admin(2, 9))).await;
    assert_eq!(stale, Err(AppendError::StaleEpoch));
    // A marker without `txn_seq` is never deduplicated.
    assert_eq!(base(led.append_marker(admin(3, 9))).await, Ok(1));
    // A coordinator's marker with an old epoch is a no-op while no transaction is open.
    assert_eq!(base(led.append_marker(marker(7, 2, true, 1))).await, Ok(-1));
    put(&led, &txn_batch(7, 3, 0)).outcome().await.unwrap();
    let stale = base(led.append_marker(marker(7, 2, true, 1))).await;
    assert_eq!(stale, Err(AppendError::StaleEpoch));
    assert_eq!(ends(&led), (3, 2));
    // A marker raises the producer epoch.
    assert_eq!(base(led.append_marker(marker(7, 4, false, 1))).await, Ok(3));
    let old = base(put(&led, &txn_batch(7, 3, 1))).await;
    assert_eq!(old, Err(AppendError::StaleEpoch));
    assert_eq!(ends(&led), (4, 4));
}

#[tokio::test]
async fn what_an_administrator_put_in_for_a_coordinator_stops_no_coordinator() {
    let store = created().await;
    let led = lead(&store, 1).await;
    let admin = Marker {
        coordinator_epoch: 99,
        txn_seq: None,
        ..marker(7, 0, false, 0)
    };
    assert_eq!(base(led.append_marker(admin)).await, Ok(0));
    assert_eq!(base(put(&led, &txn_batch(7, 0, 0))).await, Ok(1));
    assert_eq!(ends(&led), (2, 1));
    assert_eq!(base(led.append_marker(marker(7, 0, true, 1))).await, Ok(2));
    assert_eq!(ends(&led), (3, 3));
}

#[tokio::test]
async fn numbers_that_are_counted_again_under_a_higher_epoch_end_what_is_open() {
    let store = created().await;
    let led = lead(&store, 1).await;
    assert_eq!(base(put(&led, &txn_batch(7, 0, 0))).await, Ok(0));
    assert_eq!(base(led.append_marker(marker(7, 0, true, 50))).await, Ok(1));
    // The slot is restored from a backup taken at `txn_seq` 3. The next session has epoch 1.
    assert_eq!(base(put(&led, &txn_batch(7, 1, 0))).await, Ok(2));
    assert_eq!(ends(&led), (3, 2));
    assert_eq!(base(led.append_marker(marker(7, 1, false, 4))).await, Ok(3));
    assert_eq!(ends(&led), (4, 4));
    // Deduplication now uses the new numbering, also after a replay of the log.
    for led in [led, lead(&store, 2).await] {
        let again = led.append_marker(marker(7, 1, false, 4));
        assert_eq!(base(again).await, Ok(-1));
    }
    let led = lead(&store, 3).await;
    assert_eq!(base(put(&led, &txn_batch(7, 1, 1))).await, Ok(4));
    for late in [marker(7, 1, false, 4), marker(7, 0, true, 50)] {
        let outcome = base(led.append_marker(late)).await;
        assert!(outcome != Ok(5), "{outcome:?}");
    }
    assert_eq!(ends(&led), (5, 4));
    assert_eq!(base(led.append_marker(marker(7, 1, true, 5))).await, Ok(5));
    assert_eq!(ends(&led), (6, 6));
}

#[tokio::test]
async fn the_word_of_a_coordinator_is_void_for_a_transaction_that_has_its_marker() {
    let store = created().await;
    let led = lead(&store, 1).await;
    assert_eq!(base(put(&led, &txn_batch(7, 0, 0))).await, Ok(0));
    led.append_marker(marker(7, 0, false, 3))
        .outcome()
        .await
        .unwrap();
    // After the marker, a replaced coordinator verifies the batch for the ended transaction.
    let next = txn_batch(7, 0, 1);
    let mut guard = led.guard(next.header(), false).unwrap();
    let with = |guard: &Guard| {
        base(led.append_opening(&next, Opening::Verified(guard), Admitted::default()))
    };
    for ended in [2, 3] {
        guard.approved_for(ended);
        assert_eq!(with(&guard).await, Err(AppendError::InvalidTxnState));
    }
    guard.approved_for(4);
    assert_eq!(with(&guard).await, Ok(2));
    drop(guard);
    // A higher epoch may restart the numbering.
    led.append_marker(marker(7, 0, true, 4))
        .outcome()
        .await
        .unwrap();
    let first = txn_batch(7, 1, 0);
    let mut guard = led.guard(first.header(), false).unwrap();
    guard.approved_for(1);
    let ticket = led.append_opening(&first, Opening::Verified(&guard), Admitted::default());
    assert_eq!(base(ticket).await, Ok(4));
}

#[tokio::test]
async fn t38_a_guard_is_void_when_a_marker_of_its_producer_came_between() {
    let store = created().await;
    let led = lead(&store, 1).await;
    let first = txn_batch(7, 0, 0);
    let try_with =
        |guard: &Guard| led.append_opening(&first, Opening::Verified(guard), Admitted::default());
    let guard = led.guard(first.header(), false).unwrap();
    // Another producer's marker does not affect the guard.
    led.append_marker(marker(8, 0, true, 1))
        .outcome()
        .await
        .unwrap();
    led.append_marker(marker(7, 0, false, 1))
        .outcome()
        .await
        .unwrap();
    assert_eq!(
        base(try_with(&guard)).await,
        Err(AppendError::InvalidTxnState)
    );
    drop(guard);
    let guard = led.guard(first.header(), false).unwrap();
    led.append_marker(marker(8, 0, true, 2))
        .outcome()
        .await
        .unwrap();
    assert_eq!(base(try_with(&guard)).await, Ok(3));
    // Neither a retry nor the transaction's next batch needs verification.
    assert!(led.guard(first.header(), false).is_none());
    assert!(led.guard(txn_batch(7, 0, 1).header(), false).is_none());
    led.append_marker(marker(7, 0, true, 2))
        .outcome()
        .await
        .unwrap();
    assert!(led.guard(first.header(), false).is_none());
    assert!(led.guard(txn_batch(7, 0, 1).header(), false).is_some());
    assert!(led.guard(batch(7, 0, 1).header(), false).is_none());
    // The guard is checked after the epoch, but before the sequence number.
    drop(guard);
    let guard = led.guard(txn_batch(7, 1, 5).header(), false).unwrap();
    led.append_marker(marker(7, 1, true, 3))
        .outcome()
        .await
        .unwrap();
    let late = txn_batch(7, 1, 5);
    let late = led.append_opening(&late, Opening::Verified(&guard), Admitted::default());
    assert_eq!(base(late).await, Err(AppendError::InvalidTxnState));
    drop(guard);
    assert!(led.state.lock().guards.is_empty());
}

#[tokio::test]
async fn where_epochs_grow_the_marker_of_the_transaction_before_voids_no_guard() {
    let store = created().await;
    let led = lead(&store, 1).await;
    let first = txn_batch(7, 2, 0);
    let guard = led.guard(first.header(), true).unwrap();
    led.append_marker(marker(7, 2, true, 1))
        .outcome()
        .await
        .unwrap();
    let ticket = led.append_opening(&first, Opening::Verified(&guard), Admitted::default());
    assert_eq!(base(ticket).await, Ok(1));
    // With an implicit add, even an unknown producer must start at sequence 0.
    let later = txn_batch(8, 0, 3);
    let guard = led.guard(later.header(), true).unwrap();
    let ticket = led.append_opening(&later, Opening::Verified(&guard), Admitted::default());
    assert_eq!(base(ticket).await, Err(AppendError::OutOfOrderSequence));
    let guard = led.guard(later.header(), false).unwrap();
    let ticket = led.append_opening(&later, Opening::Verified(&guard), Admitted::default());
    assert_eq!(base(ticket).await, Ok(2));
}

#[tokio::test]
async fn what_nobody_verified_comes_again_and_first() {
    let store = created().await;
    let led = lead(&store, 1).await;
    let unasked = |batch: &Batch| led.append(batch, Admitted::default());
    let first = base(unasked(&txn_batch(7, 0, 0))).await;
    assert_eq!(first, Err(AppendError::Unverified));
    // The next in-flight batch must not overtake the retry.
    assert_eq!(
        base(put(&led, &txn_batch(7, 0, 1))).await,
        Err(AppendError::OutOfOrderSequence)
    );
    assert_eq!(base(put(&led, &txn_batch(7, 0, 0))).await, Ok(0));
    assert_eq!(base(unasked(&txn_batch(7, 0, 1))).await, Ok(1));
}

#[tokio::test]
async fn a_fence_refuses_data_and_never_a_marker() {
    let store = created().await;
    let fences = Arc::<FenceTable>::default();
    let led = lead_fenced(&store, 1, fences.clone()).await;
    assert_eq!(base(put(&led, &txn_batch(7, 1, 0))).await, Ok(0));
    fences.raise([Fence {
        pid: ProducerId(7),
        epoch: ProducerEpoch(3),
    }]);
    for refused in [txn_batch(7, 1, 1), txn_batch(7, 1, 0), batch(7, 2, 0)] {
        assert_eq!(
            base(put(&led, &refused)).await,
            Err(AppendError::StaleEpoch)
        );
    }
    assert_eq!(base(put(&led, &txn_batch(8, 0, 0))).await, Ok(1));
    assert_eq!(
        led.snapshot().image.entries[&ProducerId(7)].epoch,
        ProducerEpoch(1)
    );
    // The open transaction's marker is accepted, although its epoch is fenced.
    assert_eq!(base(led.append_marker(marker(7, 1, false, 1))).await, Ok(2));
    assert_eq!(base(put(&led, &txn_batch(7, 3, 0))).await, Ok(3));
    assert_eq!(ends(&led), (4, 1));
}

/// A clock that signals each read of the wall time.
#[derive(Debug)]
struct Telling {
    inner: Arc<dyn Clock>,
    asked: std::sync::mpsc::SyncSender<()>,
}

impl Clock for Telling {
    fn wall_ms(&self) -> i64 {
        self.asked.try_send(()).unwrap_or_default();
        self.inner.wall_ms()
    }

    fn monotonic(&self) -> Duration {
        self.inner.monotonic()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.inner.sleep(duration)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[allow(
    clippy::disallowed_methods,
    reason = "a thread that waits for a lock is what is tested"
)]
async fn a_fence_that_is_published_before_a_batch_is_ordered_refuses_it() {
    let store = created().await;
    let (asked, is_asked) = std::sync::mpsc::sync_channel(1);
    let mut env = Env::real();
    env.clock = Arc::new(Telling {
        inner: env.clock,
        asked,
    });
    let fences = Arc::<FenceTable>::default();
    let led = lead_on(store.clone(), env, 1, fences.clone()).await;
    while is_asked.try_recv().is_ok() {}
    let held = led.state.lock();
    let appending = std::thread::spawn({
        let (led, runtime) = (led.clone(), tokio::runtime::Handle::current());
        move || {
            let _inside = runtime.enter();
            put(&led, &txn_batch(7, 0, 0))
        }
    });
    // The append reads the clock just before it locks. Yield so that it blocks on the lock.
    is_asked.recv().unwrap();
    for _ in 0..1000 {
        std::thread::yield_now();
    }
    fences.raise([Fence {
        pid: ProducerId(7),
        epoch: ProducerEpoch(1),
    }]);
    drop(held);
    let ticket = appending.join().unwrap();
    assert_eq!(base(ticket).await, Err(AppendError::StaleEpoch));
}

#[tokio::test]
async fn a_long_poll_is_woken_by_a_marker() {
    let store = created().await;
    let led = lead(&store, 1).await;
    put(&led, &txn_batch(7, 0, 0)).outcome().await.unwrap();
    let mut watch = led.watch();
    watch.mark_unchanged();
    let ticket = led.append_marker(marker(7, 0, true, 1));
    watch.changed().await.unwrap();
    assert_eq!(watch.borrow().last_stable, 2);
    ticket.outcome().await.unwrap();
}

#[tokio::test]
async fn aborted_transactions_are_listed_for_every_reader_that_can_meet_them() {
    let store = created().await;
    let led = lead(&store, 1).await;
    // Producers 1, 2 and 3 write offsets 0, 1 and 2. Producer 3 aborts at 3, producer 2 commits at
    // 4, and producer 3 writes again at 5. Producers 1 and 3 abort at 6 and 7.
    for pid in [1, 2, 3] {
        put(&led, &txn_batch(pid, 0, 0)).outcome().await.unwrap();
    }
    led.append_marker(marker(3, 0, false, 1))
        .outcome()
        .await
        .unwrap();
    led.append_marker(marker(2, 0, true, 1))
        .outcome()
        .await
        .unwrap();
    put(&led, &txn_batch(3, 0, 1)).outcome().await.unwrap();
    assert_eq!(ends(&led), (6, 0));
    led.append_marker(marker(1, 0, false, 1))
        .outcome()
        .await
        .unwrap();
    assert_eq!(ends(&led), (7, 5));
    led.append_marker(marker(3, 0, false, 2))
        .outcome()
        .await
        .unwrap();
    assert_eq!(ends(&led), (8, 8));
    for led in [led, lead(&store, 2).await] {
        let from = async |from: i64| {
            let read = led.read(from, 1 << 20, Isolation::ReadCommitted).await;
            read.unwrap().aborted.unwrap()
        };
        assert_eq!(from(0).await, [(1, 0), (3, 2), (3, 5)]);
        assert_eq!(from(4).await, [(1, 0), (3, 5)]);
        assert_eq!(from(7).await, [(3, 5)]);
        assert_eq!(from(8).await, []);
        // Transactions that begin after the returned batch are not listed.
        let read = led.read(0, 1, Isolation::ReadCommitted).await.unwrap();
        assert_eq!(read.aborted.unwrap(), [(1, 0)]);
        let read = led.read(0, 1, Isolation::ReadUncommitted).await.unwrap();
        assert_eq!(read.aborted, None);
    }
}

#[tokio::test]
async fn no_batch_is_acknowledged_while_a_reused_sequence_number_awaits_its_retry() {
    let store = created().await;
    let led = lead(&store, 1).await;
    let (reusing, next) = (txn_batch(7, 0, 0), txn_batch(7, 0, 1));
    assert_eq!(base(put(&led, &reusing)).await, Ok(0));
    assert_eq!(base(led.append_marker(marker(7, 0, false, 1))).await, Ok(1));
    let verified = |batch: &Batch| {
        let mut guard = led.guard(batch.header(), false).unwrap();
        guard.approved_for(2);
        led.produce(batch, Opening::Verified(&guard), Admitted::default())
    };
    // The coordinator did not respond in time for the first batch, but does for the second.
    led.refuse_first(reusing.header());
    let held = base(verified(&next).unwrap()).await;
    assert_eq!(held, Err(AppendError::Unverified));
    assert_eq!(verified(&reusing).unwrap_err(), append::SequenceReused);
    assert_eq!(ends(&led), (2, 2));
    assert_eq!(base(verified(&next).unwrap()).await, Ok(2));
}
