//! Individual offset changes: commit numbers, transactions, retention and deleted topics.

use std::collections::BTreeSet;

use store_adapter::ids::{ProducerEpoch, ProducerId};

use super::*;

pub(super) fn id(n: u128) -> Uuid {
    Uuid::from_u128(n)
}

pub(super) fn new(topic: &str, partition: i32, offset: i64) -> NewOffset {
    NewOffset {
        topic: topic.into(),
        topic_id: id(1),
        partition,
        offset,
        leader_epoch: Some(3),
        metadata: "m".into(),
    }
}

fn context(now_ms: i64) -> CommitContext {
    CommitContext {
        now_ms,
        ..CommitContext::default()
    }
}

pub(super) fn txn(producer: i64, epoch: i16, txn_seq: u64) -> NewTxn {
    NewTxn {
        producer_id: ProducerId(producer),
        producer_epoch: ProducerEpoch(epoch),
        transactional_id: "tx".into(),
        txn_seq,
    }
}

pub(super) fn end(producer: i64, epoch: i16, txn_seq: u64, commit: bool) -> TxnEnd {
    TxnEnd {
        producer_id: ProducerId(producer),
        number: TxnNumber {
            epoch: ProducerEpoch(epoch),
            txn_seq,
        },
        commit,
    }
}

fn all(_: &str, _: Option<Uuid>) -> bool {
    true
}

pub(super) fn write(book: &mut OffsetBook) {
    if let Some(image) = book.image() {
        book.on_write_succeeded(&image);
    }
}

fn committed(book: &OffsetBook, topic: &str, partition: i32, stable: bool) -> Option<i64> {
    match book.fetch(topic, partition, stable, all) {
        OffsetLookup::Committed(committed) => Some(committed.offset),
        OffsetLookup::None => None,
        OffsetLookup::Unstable => Some(-88),
    }
}

const NO_MEMBERS: Membership = Membership {
    protocol_type: None,
    empty_since_ms: None,
};

#[test]
fn commit_is_visible_only_once_durable() {
    let mut book = OffsetBook::default();
    let change = book.commit(vec![new("t", 0, 5)], &context(9)).unwrap();
    assert_eq!(committed(&book, "t", 0, false), None);
    assert!(!book.is_completed(change));
    let image = book.image().unwrap();
    let later = book.commit(vec![new("t", 0, 6)], &context(9)).unwrap();
    book.on_write_succeeded(&image);
    assert!(book.is_completed(change) && !book.is_completed(later));
    assert_eq!(committed(&book, "t", 0, false), Some(5));
    write(&mut book);
    assert!(book.is_completed(later) && book.image().is_none());
    let OffsetLookup::Committed(found) = book.fetch("t", 0, true, all) else {
        panic!("nothing");
    };
    assert_eq!(
        (found.offset, found.leader_epoch, &*found.metadata),
        (6, Some(3), "m")
    );
    assert_eq!((found.commit_ms, found.seq), (Some(9), Some(1)));
}

#[test]
fn failed_write_discards_all_prepared_changes() {
    let mut book = OffsetBook::default();
    book.commit(vec![new("t", 0, 5)], &context(9)).unwrap();
    write(&mut book);
    book.commit(vec![new("t", 0, 6)], &context(9)).unwrap();
    let last = book.commit(vec![new("t", 1, 1)], &context(9)).unwrap();
    assert_eq!(book.on_write_failed(), last);
    assert_eq!(book.image().map(|image| image.change), None);
    assert_eq!(book.working(), book.durable());
    assert_eq!(committed(&book, "t", 0, false), Some(5));
}

#[test]
fn after_a_write_of_unknown_outcome_the_file_is_read_and_written_again() {
    let mut book = OffsetBook::default();
    book.commit(vec![new("t", 0, 5)], &context(9)).unwrap();
    let image = book.image().unwrap();
    book.on_write_uncertain();
    assert!(book.must_read() && book.image().is_none());
    let rejected = book.commit(vec![new("t", 0, 6)], &context(9));
    assert_eq!(rejected, Err(PrepareError::Unsettled));
    // The file shows that the write was applied.
    book.on_read(OffsetTable::clone(&image.table));
    assert!(!book.is_in_sync());
    let again = book.image().unwrap();
    book.on_write_failed();
    assert!(book.must_write() && !book.is_in_sync());
    book.on_write_succeeded(&again);
    assert!(book.is_in_sync());
    assert_eq!(committed(&book, "t", 0, false), Some(5));
}

#[test]
fn staged_offsets_are_unstable_and_win_only_over_earlier_commits() {
    let mut book = OffsetBook::default();
    book.commit(vec![new("t", 0, 5), new("t", 1, 5)], &context(9))
        .unwrap();
    let stage = |book: &mut OffsetBook, key, offset, seq| {
        book.stage(&txn(7, 0, seq), vec![new("t", key, offset)], &NO_MEMBERS)
    };
    stage(&mut book, 0, 8, 1).unwrap();
    stage(&mut book, 1, 8, 1).unwrap();
    write(&mut book);
    assert_eq!(committed(&book, "t", 0, true), Some(-88));
    assert_eq!(committed(&book, "t", 0, false), Some(5));
    // This commit is newer than the staged offset of partition 0.
    book.commit(vec![new("t", 0, 9)], &context(9)).unwrap();
    let decided = book.decide(end(7, 0, 1, true), 20).unwrap();
    write(&mut book);
    assert_eq!(committed(&book, "t", 0, true), Some(9));
    assert_eq!(committed(&book, "t", 1, true), Some(8));
    // A duplicate decision changes nothing, even after another commit.
    book.commit(vec![new("t", 1, 2)], &context(9)).unwrap();
    write(&mut book);
    let again = book.decide(end(7, 0, 1, true), 20).unwrap();
    assert!(matches!(
        (decided, again),
        (DecisionOutcome::With(_), DecisionOutcome::With(_))
    ));
    assert!(book.image().is_none());
    assert_eq!(committed(&book, "t", 1, true), Some(2));
    // A transaction that has ended cannot stage more offsets.
    assert_eq!(stage(&mut book, 1, 3, 1), Err(StageError::Decided));
    assert!(stage(&mut book, 1, 3, 2).is_ok());
    let earlier = stage(&mut book, 1, 3, 3);
    assert_eq!(earlier, Err(StageError::EarlierOpen));
    assert_eq!(
        book.decide(end(7, 0, 3, true), 20),
        Ok(DecisionOutcome::EarlierOpen)
    );
    // An abort drops the staged offsets.
    book.decide(end(7, 0, 2, false), 20).unwrap();
    write(&mut book);
    assert_eq!(committed(&book, "t", 1, true), Some(2));
}

#[test]
fn staging_with_a_stale_producer_epoch_is_rejected() {
    let mut book = OffsetBook::default();
    book.stage(&txn(7, 4, 1), vec![new("t", 0, 1)], &NO_MEMBERS)
        .unwrap();
    let old = book.stage(&txn(7, 3, 1), vec![new("t", 0, 2)], &NO_MEMBERS);
    assert_eq!(old, Err(StageError::StaleEpoch));
}

/// A transaction slot is repaired from an older file. The producer epoch rises from 5 to 9, and
/// transaction numbers may be skipped or reused.
#[test]
fn offsets_staged_before_slot_repair_are_dropped_by_a_newer_epoch() {
    let before = || {
        let mut book = OffsetBook::default();
        book.decide(end(7, 5, 10, true), 20).unwrap();
        book.stage(&txn(7, 5, 11), vec![new("t", 0, 100)], &NO_MEMBERS)
            .unwrap();
        write(&mut book);
        book
    };
    // The new transaction's number is equal to, lower than or higher than the old one's.
    for number in [11, 8, 21] {
        let mut book = before();
        book.stage(&txn(7, 9, number), vec![new("t", 1, 5)], &NO_MEMBERS)
            .unwrap();
        write(&mut book);
        assert_eq!(committed(&book, "t", 0, true), None, "{number}");
        assert_eq!(committed(&book, "t", 1, true), Some(-88), "{number}");
        book.decide(end(7, 9, number, true), 20).unwrap();
        write(&mut book);
        assert_eq!(committed(&book, "t", 0, true), None, "{number}");
        assert_eq!(committed(&book, "t", 1, true), Some(5), "{number}");
        // A late request from before the repair.
        let late = book.stage(&txn(7, 5, 11), vec![new("t", 0, 100)], &NO_MEMBERS);
        assert_eq!(late, Err(StageError::Decided), "{number}");
        let next = book.stage(&txn(7, 10, number + 1), vec![new("t", 0, 6)], &NO_MEMBERS);
        assert!(next.is_ok(), "{number}");
    }
    // The new transaction includes the group but stages no offsets.
    for number in [11, 8, 21] {
        let mut book = before();
        let decided = book.decide(end(7, 9, number, true), 20);
        assert!(matches!(decided, Ok(DecisionOutcome::With(_))), "{number}");
        write(&mut book);
        assert_eq!(committed(&book, "t", 0, true), None, "{number}");
        assert!(book.durable().topic_ids().is_empty());
    }
    let mut book = before();
    book.stage(&txn(7, 9, 8), vec![new("t", 1, 5)], &NO_MEMBERS)
        .unwrap();
    let old = book.stage(&txn(7, 5, 11), vec![new("t", 0, 100)], &NO_MEMBERS);
    assert_eq!(old, Err(StageError::StaleEpoch));
}

#[test]
fn recreated_topic_inherits_no_offsets() {
    let mut book = OffsetBook::default();
    book.commit(vec![new("t", 0, 5), new("t", 1, 5)], &context(9))
        .unwrap();
    book.stage(&txn(7, 0, 1), vec![new("t", 2, 5)], &NO_MEMBERS)
        .unwrap();
    write(&mut book);
    let alive = |of: Uuid| move |_: &str, known: Option<Uuid>| known.is_none_or(|id| id == of);
    assert!(matches!(
        book.fetch("t", 0, false, alive(id(2))),
        OffsetLookup::None
    ));
    assert!(matches!(
        book.fetch("t", 2, true, alive(id(2))),
        OffsetLookup::None
    ));
    assert!(matches!(
        book.fetch("t", 0, false, alive(id(1))),
        OffsetLookup::Committed(_)
    ));
    let again = NewOffset {
        topic_id: id(2),
        ..new("t", 1, 3)
    };
    book.commit(vec![again], &context(9)).unwrap();
    write(&mut book);
    assert_eq!(committed(&book, "t", 0, false), None);
    assert_eq!(committed(&book, "t", 1, true), Some(3));
    assert_eq!(committed(&book, "t", 2, true), None);
}

#[test]
fn delete_and_purge_also_remove_staged_offsets() {
    let mut book = OffsetBook::default();
    book.commit(vec![new("t", 0, 5), new("u", 0, 5)], &context(9))
        .unwrap();
    book.stage(
        &txn(7, 0, 1),
        vec![new("t", 0, 6), new("u", 0, 6)],
        &NO_MEMBERS,
    )
    .unwrap();
    book.delete(&[("t".into(), 0), ("x".into(), 0)]).unwrap();
    book.purge(|topic, known| topic == "u" && known == Some(id(1)))
        .unwrap();
    book.decide(end(7, 0, 1, true), 20).unwrap();
    write(&mut book);
    assert_eq!(committed(&book, "t", 0, false), None);
    assert_eq!(committed(&book, "u", 0, false), None);
    assert!(book.durable().topic_ids().is_empty());
}

#[test]
fn commit_recreates_a_deleted_group_without_old_offsets() {
    let mut book = OffsetBook::default();
    book.commit(vec![new("t", 0, 5)], &context(9)).unwrap();
    book.delete_group().unwrap();
    write(&mut book);
    assert!(book.durable().is_deleted() && book.durable().has_no_offsets());
    book.commit(vec![new("t", 1, 6)], &context(9)).unwrap();
    write(&mut book);
    assert!(!book.durable().is_deleted());
    assert_eq!(committed(&book, "t", 0, false), None);
    assert_eq!(committed(&book, "t", 1, false), Some(6));
}

#[test]
fn offset_expiry_depends_on_group_state() {
    let mut book = OffsetBook::default();
    book.commit(vec![new("t", 0, 5)], &context(1000)).unwrap();
    book.commit(vec![new("u", 0, 5)], &context(2000)).unwrap();
    let keys = |book: &OffsetBook, now, group| -> Vec<String> {
        let keys = book.expired(now, 100, group).into_iter();
        keys.map(|(topic, _)| topic.to_string()).collect()
    };
    let simple = Retention::Simple;
    assert!(keys(&book, 1099, simple).is_empty());
    assert_eq!(keys(&book, 1100, simple), ["t"]);
    assert_eq!(keys(&book, 2100, simple), ["t", "u"]);
    assert!(keys(&book, 9000, Retention::EmptySince(8901)).is_empty());
    assert_eq!(keys(&book, 9000, Retention::EmptySince(8900)), ["t", "u"]);
    let subscribed: BTreeSet<Arc<str>> = ["t".into()].into();
    assert_eq!(
        keys(&book, 9000, Retention::Stable(Some(&subscribed))),
        ["u"]
    );
    assert!(keys(&book, 9000, Retention::Stable(None)).is_empty());
    assert!(keys(&book, 9000, Retention::Changing).is_empty());
    // An offset does not expire while an open transaction has staged one for its partition.
    book.stage(&txn(7, 0, 1), vec![new("t", 0, 6)], &NO_MEMBERS)
        .unwrap();
    assert_eq!(keys(&book, 9000, simple), ["u"]);
    book.decide(end(7, 0, 1, false), 9000).unwrap();
    // A group without members is deleted along with its last offset.
    assert!(book.expire(9000, 100, simple).unwrap().is_some());
    write(&mut book);
    // Only the transaction decision remains.
    assert!(book.is_blank() && book.has_decisions());
    assert_eq!(book.expire(9000, 100, simple), Ok(None));
}

#[test]
fn client_retention_time_overrides_the_default() {
    let mut book = OffsetBook::default();
    let with_retention = CommitContext {
        retention_ms: Some(10),
        ..context(1000)
    };
    book.commit(vec![new("t", 0, 5)], &with_retention).unwrap();
    assert!(book.expired(1009, 5, Retention::Simple).is_empty());
    assert_eq!(
        book.expired(1010, 5000, Retention::EmptySince(1009)).len(),
        1
    );
}

#[test]
fn membership_summary_is_stored_with_the_offsets() {
    let members = Membership {
        protocol_type: Some("consumer".into()),
        empty_since_ms: None,
    };
    let mut book = OffsetBook::default();
    let committed = CommitContext {
        membership: members.clone(),
        ..context(9)
    };
    book.commit(vec![new("t", 0, 5)], &committed).unwrap();
    assert_eq!(book.record_membership(&members), None);
    let empty = Membership {
        empty_since_ms: Some(77),
        ..members
    };
    assert!(book.record_membership(&empty).is_some());
    assert_eq!(book.working().empty_since_ms(), Some(77));
    // A commit with unknown membership keeps the stored summary.
    book.commit(vec![new("t", 0, 6)], &context(80)).unwrap();
    assert_eq!(book.working().empty_since_ms(), Some(77));
    assert_eq!(
        book.working().protocol_type().map(|p| &**p),
        Some("consumer")
    );
}

#[test]
fn commit_over_the_file_size_limit_is_rejected() {
    // Each character takes six bytes as a JSON escape.
    let metadata: Arc<str> = "\u{1}".repeat((1 << 20) / 6).into();
    let long = |n: i32| NewOffset {
        metadata: metadata.clone(),
        ..new("t", n, 1)
    };
    let mut book = OffsetBook::default();
    for n in 0..63 {
        book.commit(vec![long(n)], &context(9)).unwrap();
    }
    let before = book.working().clone();
    assert_eq!(
        book.commit(vec![long(63)], &context(9)),
        Err(PrepareError::TooLarge)
    );
    assert_eq!(book.working(), &before);
    assert!(book.delete(&[("t".into(), 0)]).is_ok());
    assert!(book.commit(vec![long(63)], &context(9)).is_ok());
}

#[test]
fn commits_copy_the_table_once_per_write() {
    let mut book = OffsetBook::default();
    let table = |book: &OffsetBook| std::ptr::from_ref(book.working());
    book.commit(vec![new("t", 0, 5)], &context(9)).unwrap();
    let first = table(&book);
    for partition in 1..100 {
        book.commit(vec![new("t", partition, 5)], &context(9))
            .unwrap();
        assert_eq!(table(&book), first, "copied for partition {partition}");
    }
    let image = book.image().unwrap();
    book.commit(vec![new("t", 0, 6)], &context(9)).unwrap();
    let second = table(&book);
    assert_ne!(second, first, "what is being written stays as it is");
    assert_eq!(image.table.get("t", 0).unwrap().offset, 5);
    book.delete(&[("t".into(), 0)]).unwrap();
    book.purge(|_, _| true).unwrap();
    assert_eq!(table(&book), second);
    assert_eq!(book.working().bytes(), OffsetTable::default().bytes());
}

#[test]
fn group_with_members_exists_without_offsets() {
    let members = Membership {
        protocol_type: Some("consumer".into()),
        empty_since_ms: None,
    };
    let mut book = OffsetBook::default();
    assert!(book.is_blank());
    assert!(book.record_existence(&members).is_some());
    assert!(book.record_existence(&members).is_none(), "prepared once");
    write(&mut book);
    assert!(!book.is_blank());
    assert!(book.record_existence(&members).is_none(), "written once");
    // The first retention check after the last member leaves deletes the group.
    assert_eq!(book.expire(9, 1_000, Retention::Changing), Ok(None));
    assert_eq!(book.expire(9, 1_000, Retention::Stable(None)), Ok(None));
    let gone = book.expire(9, 1_000, Retention::EmptySince(9)).unwrap();
    assert!(gone.is_some());
    write(&mut book);
    assert!(book.is_blank() && book.durable().is_deleted());
    let empty = book.expire(9, 1_000, Retention::EmptySince(9));
    assert_eq!(empty, Ok(None), "deleted once");
    // A deleted group can be recreated.
    assert!(book.record_existence(&members).is_some());
    write(&mut book);
    assert!(!book.durable().is_deleted() && !book.is_blank());
}

#[test]
fn transaction_decision_always_fits_in_a_full_file() {
    let mut book = OffsetBook::default();
    let rest = NewOffset {
        // Each character takes six bytes as a JSON escape.
        metadata: "\u{1}".repeat((BYTES_MAX - 8_192) / 6).into(),
        ..new("t", 0, 1)
    };
    book.commit(vec![rest], &context(9)).unwrap();
    let (mut accepted, mut rejected) = (0, 0);
    for filling in (0..8_192).step_by(16) {
        let mut full = book.clone();
        let last = NewOffset {
            metadata: "x".repeat(filling).into(),
            ..new("a-topic-whose-name-is-a-key-in-six-maps", 0, 1)
        };
        match full.stage(&txn(7, 0, 1), vec![last], &NO_MEMBERS) {
            Ok(_) => accepted += 1,
            Err(error) => {
                assert_eq!(error, StageError::Prepare(PrepareError::TooLarge));
                rejected += 1;
            }
        }
        // The decision fits whether or not the offset was staged.
        for commit in [true, false] {
            let decided = full.clone().decide(end(7, 0, 1, commit), 9);
            assert!(decided.is_ok(), "{filling} {commit}: {decided:?}");
        }
    }
    assert!(accepted > 100 && rejected > 10, "{accepted} {rejected}");
}

#[test]
fn transaction_decision_is_recorded_for_a_missing_group() {
    let facts = context(9);
    let mut deleted = OffsetBook::default();
    deleted.commit(vec![new("t", 0, 5)], &facts).unwrap();
    deleted.delete_group().unwrap();
    // A group that was deleted while it had staged offsets.
    let mut staged = OffsetBook::default();
    staged
        .stage(&txn(7, 0, 1), vec![new("t", 0, 5)], &NO_MEMBERS)
        .unwrap();
    staged.delete_group().unwrap();
    for mut book in [OffsetBook::default(), deleted, staged] {
        write(&mut book);
        assert!(book.is_blank() && !book.has_decisions());
        book.decide(end(7, 0, 1, false), 100).unwrap();
        write(&mut book);
        // The group still appears not to exist.
        assert!(book.is_blank() && book.has_decisions());
        let late = book.stage(&txn(7, 0, 1), vec![new("t", 0, 5)], &NO_MEMBERS);
        assert_eq!(late, Err(StageError::Decided));
        // The decision also survives recreating and deleting the group.
        book.commit(vec![new("t", 0, 6)], &facts).unwrap();
        book.delete_group().unwrap();
        write(&mut book);
        assert!(book.is_blank() && book.has_decisions());
        let late = book.stage(&txn(7, 0, 1), vec![new("t", 0, 5)], &NO_MEMBERS);
        assert_eq!(late, Err(StageError::Decided));
        assert!(book.forget_decisions(100).is_none());
        assert!(book.forget_decisions(101).is_some());
        write(&mut book);
        assert!(book.durable().is_deleted() && !book.has_decisions());
    }
}
