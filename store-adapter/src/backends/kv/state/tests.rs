use super::*;
use crate::conformance::batch_of;
use tokio::sync::oneshot;

struct NoBatches;
impl BatchLookup for NoBatches {
    fn floor(&self, _: u64, _: i64) -> Result<Option<(i64, BatchMeta)>, StoreError> {
        Ok(None)
    }
    fn bytes(&self, _: u64, _: i64, _: i64) -> Result<u64, StoreError> {
        Ok(0)
    }
}

const EPOCH: LeaderEpoch = LeaderEpoch(1);

fn log() -> LogId {
    LogId {
        topic: Uuid::from_u128(1),
        partition: 0,
    }
}

fn append(end: i64) -> Op {
    Op::Append(Append {
        log: log(),
        epoch: EPOCH,
        expect_end: end,
        append_ms: 0,
        batch: batch_of(2, 100, 0, 1).stamp(end, EPOCH),
    })
}

fn trim(start: i64) -> Op {
    Op::Trim {
        log: log(),
        epoch: EPOCH,
        start,
    }
}

#[test]
fn atomic_write_is_planned_entirely_or_not_at_all() {
    let table = LogTable::new();
    let mut plan = CommitPlan::new(&table, 1 << 20, 7);
    plan.create(log(), "orders");
    plan.acquire(log(), EPOCH).unwrap();
    let wrong = plan.atomic_write(&[append(0), append(3)], &NoBatches);
    assert_eq!(wrong, Err(StoreError::EndMismatch { end: 2 }));
    assert_eq!(plan.get(log()).unwrap().bounds, Bounds::default());
    plan.atomic_write(&[append(0), append(2), trim(3), append(4)], &NoBatches)
        .unwrap();
    let entry = plan.get(log()).unwrap();
    assert_eq!(entry.bounds, Bounds { start: 3, end: 6 });
    assert_eq!(
        (
            entry.bytes_before_start,
            entry.bytes_appended,
            entry.creation_seq
        ),
        (100, 300, 7)
    );
    plan.atomic_write(&[trim(6)], &NoBatches).unwrap();
    assert_eq!(plan.get(log()).unwrap().bytes_before_start, 300);
    let commit = plan.finish(1);
    assert_eq!(commit.next_creation_seq, 8);
    // An entry and a chunk for each of three batches, the log's entry, and the commit number.
    assert_eq!(commit.changes.len(), 8);
}

#[test]
fn recreated_log_gets_new_creation_number() {
    let table = LogTable::new();
    let mut plan = CommitPlan::new(&table, 1 << 20, 1);
    plan.create(log(), "orders");
    plan.delete(log().topic);
    assert_eq!(plan.get(log()), None);
    plan.create(log(), "orders");
    assert_eq!(plan.get(log()).unwrap().creation_seq, 2);
    let (reply, _outcome) = oneshot::channel();
    PendingReply::Done(reply).fail(StoreError::NotFound);
}
