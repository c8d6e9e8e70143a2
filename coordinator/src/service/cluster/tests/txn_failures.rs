//! The transaction coordinator under failures: fence publication, writes of unknown outcome and
//! corruption.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use store_adapter::ids::BrokerId;
use store_adapter::volume::memory::{StepFault, StepOutcome};
use uuid::Uuid;

use super::txns::{FakePorts, TxnBroker, ids, path, session, site, slot_of};
use super::world::{Interrupt, InterruptMode, Site};
use crate::machine::txn::{AddKind, AddResult, RequestedPartition, Session, TxnError, TxnState};
use crate::service::txns::{SlotState, Txns};
use crate::volume::layout::StateFile;

#[test]
fn abort_completes_after_fence_publication_is_retried() {
    let site = site(20);
    let fakes = Arc::new(FakePorts::default());
    let [id, ..] = ids();
    let running = TxnBroker::start(&site, &fakes, 1);
    let begun = running.init(&id).unwrap().unwrap();
    running.add(&id, begun).unwrap().unwrap();
    fakes.fence_failures.store(3, Ordering::Relaxed);
    let outcome = running.init(&id).unwrap();
    assert_eq!(outcome, Err(TxnError::CoordinatorNotAvailable));
    // No reconcile pass runs.
    site.world.advance(Duration::from_secs(2));
    assert_eq!(running.state(&id).0, TxnState::CompleteAbort);
    assert_eq!(fakes.fences.lock()[&1_000], 1);
}

#[test]
fn init_does_not_bump_the_epoch_while_fencing_is_unavailable() {
    let site = site(21);
    let fakes = Arc::new(FakePorts::default());
    let [id, other, _] = ids();
    let running = TxnBroker::start(&site, &fakes, 1);
    running.init(&id).unwrap().unwrap();
    fakes.fencing_unavailable.store(true, Ordering::Relaxed);
    for _ in 0..3 {
        let outcome = running.init(&id).unwrap();
        assert_eq!(outcome, Err(TxnError::CoordinatorNotAvailable));
    }
    assert_eq!(running.state(&id).1, session(1_000, 0));
    // A new transactional ID has no producer to fence.
    assert_eq!(running.init(&other).unwrap(), Ok(session(1_001, 0)));
    fakes.fencing_unavailable.store(false, Ordering::Relaxed);
    assert_eq!(running.init(&id).unwrap(), Ok(session(1_000, 1)));
}

#[test]
fn nothing_is_aborted_while_fencing_is_unavailable() {
    let site = site(29);
    let fakes = Arc::new(FakePorts::default());
    let [id, ..] = ids();
    let running = TxnBroker::start(&site, &fakes, 1);
    let begun = running.init(&id).unwrap().unwrap();
    running.add(&id, begun).unwrap().unwrap();
    site.world.advance(Duration::from_secs(61));
    fakes.fencing_unavailable.store(true, Ordering::Relaxed);
    let (txns, txn_id) = (running.txns.clone(), id.clone());
    let tried = async move {
        (
            txns.abort_if_timed_out(&txn_id).await,
            txns.abort(&txn_id, None, None).await,
        )
    };
    let rejected = TxnError::CoordinatorNotAvailable;
    let outcome = site.world.run(tried).unwrap();
    assert_eq!(outcome, (Err(rejected), Err(rejected)));
    assert_eq!(running.state(&id).0, TxnState::Ongoing);
    // The producer can still commit.
    let ended = running.end(&id, begun, true).unwrap();
    assert_eq!(ended, Ok(Some(session(1_000, 1))));
    assert_eq!(running.state(&id).0, TxnState::CompleteCommit);
}

#[test]
fn stuck_reason_is_reported_until_the_transaction_completes() {
    let site = site(30);
    let fakes = Arc::new(FakePorts::default());
    let [id, ..] = ids();
    let running = TxnBroker::start(&site, &fakes, 1);
    let begun = running.init(&id).unwrap().unwrap();
    running.add(&id, begun).unwrap().unwrap();
    assert_eq!(running.txns.finish_error(&id), None);
    fakes.markers_fail.store(true, Ordering::Relaxed);
    running.end(&id, begun, true).unwrap().unwrap_err();
    let why = || running.txns.finish_error(&id);
    assert_eq!(why().as_deref(), Some("no marker can be written"));
    // The reason follows the latest failure.
    fakes.remote.store(true, Ordering::Relaxed);
    *fakes.failing_queue.lock() = Some(BrokerId(1));
    site.world.advance(Duration::from_secs(2));
    assert_eq!(why().as_deref(), Some("its queue takes nothing"));
    *fakes.failing_queue.lock() = None;
    site.world.advance(Duration::from_secs(2));
    assert_eq!(running.state(&id).0, TxnState::CompleteCommit);
    assert_eq!(why(), None);
}

/// Starts a broker and commits a transaction. The slot's file does not have `CompleteCommit` yet.
fn committed(site: &Site, fakes: &Arc<FakePorts>, hook: &Arc<Interrupt>) -> (TxnBroker, Session) {
    let [id, ..] = ids();
    let running = TxnBroker::try_start(site, fakes, 1, hook.clone()).unwrap();
    let begun = running.init(&id).unwrap().unwrap();
    assert_eq!(running.add(&id, begun), Some(Ok(AddResult::InTxn(1))));
    let ended = running.end(&id, begun, true).unwrap();
    (running, ended.unwrap().unwrap())
}

#[test]
fn reconcile_finishes_transactions_of_a_reloaded_slot() {
    let [id, _, same_slot_id] = ids();
    let counted = Interrupt::none();
    committed(&site(22), &Arc::default(), &counted);
    // The last step of the next write: create, write, sync and rename come before it.
    let fails = InterruptMode::Once(StepOutcome::Fail(StepFault::Io));
    let hook = Interrupt::new(counted.steps() + 4, fails);
    let site = site(22);
    let fakes = Arc::new(FakePorts::default());
    let (running, next) = committed(&site, &fakes, &hook);
    let outcome = running.init(&same_slot_id).unwrap();
    assert_eq!(outcome, Err(TxnError::CoordinatorNotAvailable));
    let txns = running.txns.clone();
    assert_eq!(
        site.world.run(async move { txns.wait_for_reload().await }),
        Some(())
    );
    // Whichever state the file has, a reconcile pass completes the transaction.
    let txns = running.txns.clone();
    let passed = async move {
        for id in txns.prepared_ids() {
            assert_eq!(txns.reconcile(&id).await, Ok(true));
        }
    };
    assert_eq!(site.world.run(passed), Some(()));
    assert_eq!(running.add(&id, next), Some(Ok(AddResult::InTxn(2))));
}

#[test]
fn corrupt_slot_keeps_its_backup_and_is_retried_with_backoff() {
    let site = site(23);
    let fakes = Arc::new(FakePorts::default());
    let [bad, ..] = ids();
    let first = TxnBroker::start(&site, &fakes, 1);
    first.init(&bad).unwrap().unwrap();
    site.world.kill(1);
    let second = TxnBroker::start(&site, &fakes, 2);
    let previous = StateFile::TxnSlotPrevious(slot_of(&bad)).path().to_string();
    let kept = site.files()[&previous].clone();
    assert!(String::from_utf8_lossy(&kept).contains("tx-commit"));
    drop(second);
    site.world.kill(2);
    site.put(&path(&bad), br#"{"tx-abort":{"pid":7,"epoch":4}}"#);
    let hook = Interrupt::none();
    let third = TxnBroker::try_start(&site, &fakes, 3, hook.clone()).unwrap();
    let rejected = third.init(&bad).unwrap();
    assert_eq!(rejected, Err(TxnError::CoordinatorNotAvailable));
    let steps_in = |wait: Duration| {
        let before = hook.steps();
        site.world.advance(wait);
        hook.steps() - before
    };
    let early = steps_in(Duration::from_secs(8));
    steps_in(Duration::from_mins(1));
    let late = steps_in(Duration::from_secs(8));
    assert!(late > 0 && 2 * late < early, "{late} steps after {early}");
    assert_eq!(site.files()[&previous], kept);
    let gaps = third.txns.visit(&mut |_, _| {});
    let corrupt = gaps.iter().find(|gap| gap.state == SlotState::Damaged);
    assert_eq!(corrupt.map(|gap| gap.slot), Some(slot_of(&bad)));
    // A best-effort listing skips the corrupt slot. A listing that must be complete fails.
    let list = |whole: bool| {
        let txns = third.txns.clone();
        let listed = async move { txns.list(whole, |id, _| Some(id.to_string())).await };
        site.world.run(listed).unwrap()
    };
    assert_eq!(list(false), Ok(Vec::new()));
    assert_eq!(list(true), Err(TxnError::CoordinatorNotAvailable));
}

#[test]
fn failed_marker_destination_blocks_no_other_destination() {
    let site = site(24);
    let fakes = Arc::new(FakePorts::default());
    let [id, ..] = ids();
    let running = TxnBroker::start(&site, &fakes, 1);
    let begun = running.init(&id).unwrap().unwrap();
    running.add_all(&id, begun, &[0, 1, 2]).unwrap().unwrap();
    let (first, second) = (BrokerId(1), BrokerId(2));
    *fakes.leaders.lock() = [(0, first), (1, second)].into();
    // Partition 2 is local.
    fakes.markers_fail.store(true, Ordering::Relaxed);
    *fakes.failing_queue.lock() = Some(first);
    let outcome = running.end(&id, begun, true).unwrap();
    assert_eq!(outcome, Err(TxnError::CoordinatorNotAvailable));
    let queued = || -> Vec<BrokerId> {
        let mut to: Vec<_> = fakes.queued.lock().iter().map(|(to, _)| *to).collect();
        // Every retry enqueues the entry again. The real queue writes it only once.
        to.dedup();
        to
    };
    assert_eq!(queued(), [second]);
    assert_eq!(running.state(&id).0, TxnState::PrepareCommit);
    // The transaction completes only when every destination has succeeded.
    fakes.markers_fail.store(false, Ordering::Relaxed);
    site.world.advance(Duration::from_secs(2));
    assert_eq!(running.state(&id).0, TxnState::PrepareCommit);
    *fakes.failing_queue.lock() = None;
    site.world.advance(Duration::from_secs(2));
    assert_eq!(running.state(&id).0, TxnState::CompleteCommit);
}

fn named(topic: u128, partition: i32) -> RequestedPartition {
    RequestedPartition {
        topic: "a".into(),
        topic_id: Some(Uuid::from_u128(topic)),
        partition,
    }
}

#[test]
fn partitions_of_a_deleted_topic_do_not_replace_the_new_ones() {
    let site = site(25);
    let fakes = Arc::new(FakePorts::default());
    let [id, ..] = ids();
    let running = TxnBroker::start(&site, &fakes, 1);
    let begun = running.init(&id).unwrap().unwrap();
    let add = |named: RequestedPartition| {
        let (txns, id) = (running.txns.clone(), id.clone());
        let added = async move {
            let class = AddKind::Implicit;
            txns.add_partitions(&id, begun, &[named], class, None).await
        };
        site.world.run(added).unwrap()
    };
    assert_eq!(add(named(7, 0)), Ok(AddResult::InTxn(1)));
    *fakes.deleted_topic.lock() = Some(Uuid::from_u128(7));
    assert_eq!(add(named(8, 0)), Ok(AddResult::InTxn(1)));
    // This request was sent before the topic was deleted.
    let missing = [("a".into(), [1].into())].into();
    assert_eq!(add(named(7, 1)), Ok(AddResult::Missing(missing)));
    let entry = running.txns.describe(&id).unwrap().unwrap();
    assert_eq!(entry.topic_ids["a"], Uuid::from_u128(8));
    assert_eq!(entry.partitions["a"], [0].into());
}

/// Opens a transaction with partition 0 and group `g`. The next write of its slot blocks until the
/// hook is released.
fn open_txn_with_paused_write(seed: u64) -> (Site, TxnBroker, Session, Arc<Interrupt>) {
    let open = |hook: Arc<Interrupt>| {
        let site = site(seed);
        let [id, ..] = ids();
        let running = TxnBroker::try_start(&site, &Arc::default(), 1, hook).unwrap();
        let begun = running.init(&id).unwrap().unwrap();
        running.add(&id, begun).unwrap().unwrap();
        (site, running, begun)
    };
    let counted = Interrupt::none();
    open(counted.clone());
    let hook = Interrupt::new(counted.steps(), InterruptMode::Hold);
    let (site, running, begun) = open(hook.clone());
    (site, running, begun, hook)
}

/// Whether a partition is in the open transaction.
fn verified(site: &Site, txns: &Txns, begun: Session, partition: i32) -> Result<bool, TxnError> {
    let ([id, ..], txns) = (ids(), txns.clone());
    let requested = [named(7, partition)];
    let verified = async move { txns.verify_partitions(&id, begun, &requested).await };
    let verified = site.world.run(verified).unwrap();
    verified.map(|verified| verified.missing.is_empty())
}

#[test]
fn added_partition_is_verified_during_a_slot_write() {
    let (site, running, begun, hook) = open_txn_with_paused_write(26);
    let [id, ..] = ids();
    // The request blocks in the slot write.
    assert_eq!(running.add_all(&id, begun, &[1]), None);
    let verify = |partition| verified(&site, &running.txns, begun, partition);
    assert_eq!(verify(0), Ok(true));
    let (txns, txn_id) = (running.txns.clone(), id.clone());
    let group = async move { txns.verify_group(&txn_id, begun, "g").await };
    assert_eq!(site.world.run(group).unwrap(), Ok(Some(1)));
    // A partition that is still being added gets a retriable error.
    assert_eq!(verify(1), Err(TxnError::ConcurrentTransactions));
    hook.release();
    assert_eq!(verify(1), Ok(true));
}

/// Verification is safe here because the partition decides: a marker that arrives before the batch
/// cancels the guard, and a marker after the batch covers it.
#[test]
fn txn_verifies_but_rejects_adds_while_its_end_is_written() {
    let (site, running, begun, hook) = open_txn_with_paused_write(28);
    let [id, ..] = ids();
    assert_eq!(running.end(&id, begun, true), None);
    let verify = |partition| verified(&site, &running.txns, begun, partition);
    assert_eq!(verify(0), Ok(true));
    assert_eq!(verify(1), Err(TxnError::ConcurrentTransactions));
    let add = |class| {
        let (txns, id, named) = (running.txns.clone(), id.clone(), [named(7, 1)]);
        let added = async move { txns.add_partitions(&id, begun, &named, class, None).await };
        site.world.run(added).unwrap()
    };
    for class in [AddKind::Implicit, AddKind::Client(3)] {
        assert_eq!(add(class), Err(TxnError::ConcurrentTransactions));
    }
    hook.release();
    site.world.advance(Duration::from_secs(2));
    assert_eq!(
        running.state(&id),
        (TxnState::CompleteCommit, session(1_000, 1), 1)
    );
    // The session has the next epoch now.
    assert_eq!(verify(0), Err(TxnError::InvalidProducerEpoch));
    assert_eq!(add(AddKind::Implicit), Err(TxnError::InvalidProducerEpoch));
    assert_eq!(add(AddKind::Client(3)), Err(TxnError::ProducerFenced));
}

#[test]
fn complete_state_is_flushed_at_shutdown() {
    let site = site(27);
    let fakes = Arc::new(FakePorts::default());
    let (first, _) = committed(&site, &fakes, &Interrupt::none());
    let [id, ..] = ids();
    let txns = first.txns.clone();
    let flushed = async move { txns.flush_and_wait(Duration::from_secs(30)).await };
    site.world.run(flushed).unwrap();
    site.world.kill(1);
    let second = TxnBroker::start(&site, &fakes, 2);
    assert_eq!(second.state(&id).0, TxnState::CompleteCommit);
}
