//! Request sequences for the transaction coordinator, with the expected Kafka error codes.

use store_adapter::ids::BrokerId;

use super::fixtures::*;
use super::*;

fn init_response(entry: Option<&TxnEntry>, request: &InitProducerId, version: i8) -> String {
    let decision = init_producer_id(entry, request, &ctx(version));
    show_decision(&decision, show_session)
}

fn end_response(entry: Option<&TxnEntry>, request: &EndTxn) -> String {
    show_decision(&end_txn(entry, request, &ctx(2)), show_end)
}

fn add_response(
    entry: Option<&TxnEntry>,
    pid: i64,
    epoch: i16,
    version: i16,
    named: &[RequestedPartition],
) -> String {
    let class = AddKind::Client(version);
    let decision = add_partitions(entry, session(pid, epoch), named, class, None, &ctx(1));
    show_decision(&decision, show_added)
}

#[test]
fn init_producer_id_validates_and_bumps_the_epoch() {
    assert_eq!(init_response(None, &init(4, NONE), 2), "0 (900, 0)");
    let e0 = empty(0);
    let decision = init_producer_id(Some(&e0), &init(4, NONE), &ctx(2));
    assert_eq!(show_decision(&decision, show_session), "0 (100, 1)");
    assert_eq!(after(&e0, &decision).last_epoch, None);
    let nameless = InitProducerId {
        id_is_empty: true,
        ..init(4, NONE)
    };
    assert_eq!(init_response(Some(&e0), &nameless, 2), "42");
    assert_eq!(init_response(Some(&e0), &init(4, (PID, -1)), 2), "42");
    assert_eq!(init_response(Some(&e0), &init(4, (-1, 0)), 2), "42");
    let e3 = empty(3);
    let once = init_producer_id(Some(&e3), &init(4, (PID, 3)), &ctx(2));
    assert_eq!(show_decision(&once, show_session), "0 (100, 4)");
    let e4 = after(&e3, &once);
    assert_eq!(
        init_response(Some(&e4), &init(4, (PID, 3)), 2),
        "0 (100, 4)"
    );
    assert_eq!(init_response(Some(&e3), &init(4, (77, 3)), 2), "90");
    assert_eq!(init_response(Some(&e3), &init(3, (77, 3)), 2), "47");
    assert_eq!(init_response(Some(&e3), &init(4, (PID, 1)), 2), "90");
    assert_eq!(init_response(None, &init(4, (99, 3)), 2), "0 (900, 0)");
    for (timeout_ms, response) in [
        (0, "50"),
        (-1, "50"),
        (900_001, "50"),
        (900_000, "0 (100, 1)"),
    ] {
        let request = InitProducerId {
            timeout_ms,
            ..init(4, NONE)
        };
        assert_eq!(init_response(Some(&e0), &request, 2), response);
    }
}

#[test]
fn producer_id_rotates_once_at_the_last_epoch() {
    let last = empty(32_766);
    let decision = init_producer_id(Some(&last), &init(4, (PID, 32_766)), &ctx(2));
    assert_eq!(show_decision(&decision, show_session), "0 (900, 0)");
    let Decision::Persist(change, _) = &decision else {
        panic!("nothing is written");
    };
    let fence = Fence {
        pid: ProducerId(PID),
        epoch: ProducerEpoch(32_767),
    };
    assert_eq!(change.fences, [fence]);
    let rotated = after(&last, &decision);
    assert_eq!(
        init_response(Some(&rotated), &init(4, (PID, 32_766)), 2),
        "0 (900, 0)"
    );
    // The first request may not have published the fence, so any later one publishes it again.
    for claim in [(PID, 32_766), NONE] {
        let again = init_producer_id(Some(&rotated), &init(4, claim), &ctx(2));
        let Decision::Persist(change, _) = &again else {
            panic!("nothing is written");
        };
        assert!(change.fences.contains(&fence), "{:?}", change.fences);
    }
    // This producer ID and epoch were never issued.
    assert_eq!(
        init_response(Some(&rotated), &init(4, (SPARE, 32_766)), 2),
        "90"
    );
    assert_eq!(init_response(Some(&last), &init(4, (PID, 5)), 2), "-1");
    let without = Ctx {
        spare: None,
        ..ctx(2)
    };
    let decision = init_producer_id(Some(&last), &init(4, NONE), &without);
    assert_eq!(decision, Decision::NeedsId);
}

#[test]
fn init_producer_id_aborts_the_open_transaction() {
    for version in [0, 1, 2] {
        let open = ongoing(1);
        let decision = init_producer_id(Some(&open), &init(4, NONE), &ctx(version));
        assert_eq!(
            show_decision(&decision, show_session),
            "as after the abort, 51 if late"
        );
        let aborting = after(&open, &decision);
        assert_eq!(
            (aborting.state, aborting.epoch.0),
            (TxnState::PrepareAbort, 2)
        );
        let dispatch = dispatch_of(&aborting).unwrap();
        assert_eq!(
            (
                dispatch.marker_epoch.0,
                dispatch.record_epoch.0,
                dispatch.commit
            ),
            (2, 1, false)
        );
        assert_eq!(dispatch.partitions, open.partitions);
        assert_eq!(dispatch.txn_seq, 5);
        let waits = init_response(Some(&aborting), &init(4, NONE), version);
        assert_eq!(waits, "waits 100 ms, then 51");
        let aborted = finish(&aborting, &ctx(version));
        assert_eq!(
            init_response(Some(&aborted), &init(4, NONE), version),
            "0 (100, 3)"
        );
        // The fenced producer may resume only with transaction version 2.
        let resumed = init_response(Some(&aborted), &init(4, (PID, 1)), version);
        assert_eq!(resumed, if version == 2 { "0 (100, 2)" } else { "90" });
    }
}

#[test]
fn fencing_at_the_last_epoch_rotates_the_producer_id() {
    for (version, next) in [(1, "0 (900, 0)"), (2, "0 (900, 1)")] {
        let open = ongoing(32_766);
        let aborting = after(
            &open,
            &init_producer_id(Some(&open), &init(4, NONE), &ctx(version)),
        );
        assert_eq!((aborting.pid.0, aborting.epoch.0), (PID, 32_767));
        let aborted = finish(&aborting, &ctx(version));
        let request = init(4, NONE);
        assert_eq!(init_response(Some(&aborted), &request, version), next);
        // Epoch 32767 is never returned to a client.
        let retried = end_response(Some(&aborted), &end(5, PID, 32_766, false));
        assert_eq!(retried, if version == 2 { "0 (900, 0)" } else { "90" });
        let other = end_response(Some(&aborted), &end(5, PID, 32_766, true));
        assert_eq!(other, "48");
    }
}

#[test]
fn add_partitions_validates_and_begins_a_transaction() {
    let a = [requested("A", 0)];
    assert_eq!(add_response(None, PID, 1, 3, &a), "49");
    assert_eq!(add_response(Some(&ongoing(1)), 77, 1, 3, &a), "49");
    assert_eq!(add_response(Some(&ongoing(1)), PID, 0, 1, &a), "47");
    assert_eq!(add_response(Some(&ongoing(1)), PID, 0, 3, &a), "90");
    let some = [requested("A", 0), requested("missing", 4)];
    assert_eq!(
        add_response(Some(&empty(0)), PID, 0, 3, &some),
        "0 55, but 3 for {\"missing\": {4}}"
    );
    let again = add_partitions(
        Some(&ongoing(1)),
        session(PID, 1),
        &a,
        AddKind::Client(0),
        None,
        &ctx(1),
    );
    assert_eq!(again, Decision::Answer(AddResult::InTxn(5)));
    let fresh = completed(1, 0, true);
    let added = add_partitions(
        Some(&fresh),
        session(PID, 1),
        &[requested("B", 1)],
        AddKind::Client(0),
        None,
        &ctx(1),
    );
    let next = after(&fresh, &added);
    assert_eq!((next.state, next.txn_seq), (TxnState::Ongoing, 6));
    assert_eq!(
        (next.start_ms, next.partitions),
        (Some(NOW), partitions("B", &[1]))
    );
    let implicit = add_partitions(
        Some(&fresh),
        session(PID, 0),
        &a,
        AddKind::Implicit,
        None,
        &ctx(2),
    );
    assert_eq!(show_decision(&implicit, show_added), "47");
}

#[test]
fn partitions_and_groups_per_transaction_are_limited() {
    let many: Vec<RequestedPartition> = (0..=10_000).map(|n| requested("A", n)).collect();
    assert_eq!(add_response(Some(&empty(0)), PID, 0, 3, &many), "42");
    assert_eq!(
        add_response(Some(&empty(0)), PID, 0, 3, &many[..10_000]),
        "0 in #1"
    );
    assert_eq!(add_response(Some(&empty(0)), PID, 0, 3, &[]), "0 in #0");
    let open = ongoing(1);
    let add = |class, count: usize| {
        let many = &many[..count];
        add_partitions(Some(&open), session(PID, 1), many, class, None, &ctx(2))
    };
    let rejected = add(AddKind::Implicit, 10_001);
    assert_eq!(show_decision(&rejected, show_added), "120");
    let mut full = open.clone();
    full.groups = (0..1_000).map(|n| Arc::from(format!("g-{n}"))).collect();
    for (class, known, new) in [
        (AddKind::Client(3), "0 in #5", "42"),
        (AddKind::Client(4), "0 in #5", "120"),
        (AddKind::Implicit, "0 in #5", "120"),
    ] {
        for (group, expected) in [("g-7", known), ("another", new)] {
            let group = Arc::from(group);
            let added = add_groups(Some(&full), session(PID, 1), &group, class, None, &ctx(2));
            assert_eq!(
                show_decision(&added, show_added),
                expected,
                "{class:?} {group}"
            );
        }
    }
}

#[test]
fn end_txn_below_v5_keeps_the_epoch() {
    for commit in [true, false] {
        assert_eq!(end_response(Some(&empty(1)), &end(3, PID, 1, commit)), "48");
        assert_eq!(end_response(None, &end(3, PID, 1, commit)), "49");
        let response = end_response(Some(&ongoing(1)), &end(3, PID, 1, commit));
        assert_eq!(response, "0 (-1, -1) when finished, 15 if late");
        let preparing = prepared(1, 3, commit);
        let dispatch = dispatch_of(&preparing).unwrap();
        assert_eq!(
            (
                dispatch.marker_epoch.0,
                dispatch.record_epoch.0,
                dispatch.commit
            ),
            (1, 1, commit)
        );
        let same = end_response(Some(&preparing), &end(3, PID, 1, commit));
        assert_eq!(same, "waits 2000 ms, then 15");
        assert_eq!(
            end_response(Some(&preparing), &end(3, PID, 1, !commit)),
            "51"
        );
        let done = completed(1, 3, commit);
        assert_eq!(
            end_response(Some(&done), &end(3, PID, 1, commit)),
            "0 (-1, -1)"
        );
        assert_eq!(end_response(Some(&done), &end(3, PID, 1, !commit)), "48");
    }
}

#[test]
fn end_txn_v5_bumps_the_epoch_and_recognizes_retries() {
    let response = end_response(Some(&ongoing(1)), &end(5, PID, 1, true));
    assert_eq!(response, "0 (100, 2) when finished, 15 if late");
    let preparing = prepared(1, 5, true);
    assert_eq!(
        dispatch_of(&preparing).unwrap().marker_epoch,
        ProducerEpoch(2)
    );
    let retried = end_response(Some(&preparing), &end(5, PID, 1, true));
    assert_eq!(retried, "waits 2000 ms, then 15");
    assert_eq!(end_response(Some(&preparing), &end(5, PID, 1, false)), "51");
    let current = end_response(Some(&preparing), &end(5, PID, 2, true));
    assert_eq!(current, "waits 100 ms, then 51");
    let done = completed(1, 5, true);
    assert_eq!(
        end_response(Some(&done), &end(5, PID, 1, true)),
        "0 (100, 2)"
    );
    assert_eq!(end_response(Some(&done), &end(5, PID, 1, false)), "48");
    assert_eq!(end_response(Some(&done), &end(5, PID, 2, true)), "48");
    let cycle = end_txn(Some(&done), &end(5, PID, 2, false), &ctx(2));
    assert_eq!(
        show_end_decision(&cycle),
        "0 (100, 3) when finished, 15 if late"
    );
    let aborting = after(&done, &cycle);
    assert!(dispatch_of(&aborting).unwrap().partitions.is_empty());
    assert_eq!((aborting.txn_seq, aborting.start_ms), (6, Some(NOW)));
    let aborted = finish(&aborting, &ctx(2));
    assert_eq!(
        end_response(Some(&aborted), &end(5, PID, 2, false)),
        "0 (100, 3)"
    );
    assert_eq!(end_response(Some(&aborted), &end(5, PID, 2, true)), "48");
    assert_eq!(end_response(Some(&empty(2)), &end(5, PID, 2, true)), "48");
    assert_eq!(end_response(Some(&empty(2)), &end(5, PID, 1, true)), "90");
    assert_eq!(end_response(Some(&empty(0)), &end(5, PID, -1, true)), "90");
}

fn show_end_decision(decision: &Decision<EndReply>) -> String {
    show_decision(decision, show_end)
}

#[test]
fn end_txn_v5_after_a_transaction_ended_with_v3() {
    for commit in [true, false] {
        let done = completed(1, 3, commit);
        // With the previous epoch, the opposite decision gets INVALID_TXN_STATE (48). The same
        // decision gets PRODUCER_FENCED (90), because the transaction and the current epoch belong
        // to another session.
        assert_eq!(end_response(Some(&done), &end(5, PID, 0, !commit)), "48");
        assert_eq!(end_response(Some(&done), &end(5, PID, 0, commit)), "90");
        assert_eq!(end_response(Some(&done), &end(5, PID, 1, true)), "48");
        let response = end_response(Some(&done), &end(5, PID, 1, false));
        assert_eq!(response, "0 (100, 2) when finished, 15 if late");
        assert_eq!(end_response(Some(&done), &end(5, PID, 2, commit)), "90");
        // A producer that bumped its own epoch (KIP-360) did hold the previous one.
        let own = TxnEntry {
            last_epoch: Some(ProducerEpoch(0)),
            ..done
        };
        assert_eq!(
            end_response(Some(&own), &end(5, PID, 0, commit)),
            "0 (100, 1)"
        );
        assert_eq!(end_response(Some(&own), &end(5, PID, 0, !commit)), "48");
    }
}

#[test]
fn end_txn_at_the_last_epoch_rotates_the_producer_id() {
    let decision = end_txn(Some(&ongoing(32_766)), &end(5, PID, 32_766, true), &ctx(2));
    assert_eq!(
        show_end_decision(&decision),
        "0 (900, 0) when finished, 15 if late"
    );
    let preparing = after(&ongoing(32_766), &decision);
    let dispatch = dispatch_of(&preparing).unwrap();
    assert_eq!((dispatch.pid.0, dispatch.marker_epoch.0), (PID, 32_767));
    let waits = end_response(Some(&preparing), &end(5, PID, 32_766, true));
    assert_eq!(waits, "waits 2000 ms, then 15");
    // A crash after the response: the client has the new producer ID, but the file has the old one.
    let response = "waits 100 ms, then 51";
    assert_eq!(
        end_response(Some(&preparing), &end(5, SPARE, 0, false)),
        response
    );
    assert_eq!(
        add_response(Some(&preparing), SPARE, 0, 3, &[requested("A", 0)]),
        response
    );
    assert_eq!(
        init_response(Some(&preparing), &init(5, (SPARE, 0)), 2),
        response
    );
    let done = finish(&preparing, &ctx(2));
    let retried = end_response(Some(&done), &end(5, PID, 32_766, true));
    assert_eq!(retried, "0 (900, 0)");
    assert_eq!(done.txn_seq, 5);
    let stranger = end_response(Some(&done), &end(5, PID, 32_765, true));
    assert_eq!(stranger, "49");
}

#[test]
fn timeout_aborts_the_transaction_and_fences_the_producer() {
    for version in [1, 2] {
        let open = ongoing(1);
        let at = |now_ms| Ctx {
            now_ms,
            ..ctx(version)
        };
        let start = open.start_ms.unwrap();
        assert_eq!(
            time_out(&open, &at(start + 60_000)),
            Decision::Answer(false)
        );
        let decision = time_out(&open, &at(start + 60_001));
        let aborting = after(&open, &decision);
        assert_eq!(
            (aborting.state, aborting.epoch.0),
            (TxnState::PrepareAbort, 2)
        );
        let Decision::Persist(change, _) = decision else {
            panic!("nothing is written");
        };
        assert_eq!(change.transition.unwrap().cause, Cause::Reaper);
        let aborted = finish(&aborting, &ctx(version));
        assert_eq!(end_response(Some(&aborted), &end(3, PID, 1, true)), "90");
        assert_eq!(end_response(Some(&aborted), &end(1, PID, 1, true)), "47");
        assert_eq!(end_response(Some(&aborted), &end(5, PID, 1, true)), "48");
        let repeat = end_response(Some(&aborted), &end(5, PID, 1, false));
        assert_eq!(repeat, if version == 2 { "0 (100, 2)" } else { "90" });
        let add = add_response(Some(&aborted), PID, 1, 3, &[requested("A", 0)]);
        assert_eq!(add, "90");
    }
}

#[test]
fn next_transaction_waits_for_pending_markers() {
    for entry in [
        prepared(1, 3, true),
        unconfirmed(1, 3, true),
        unconfirmed(1, 3, false),
    ] {
        let c = [requested("C", 0)];
        assert_eq!(
            add_response(Some(&entry), PID, 1, 3, &c),
            "waits 100 ms, then 51"
        );
        let implicit = add_partitions(
            Some(&entry),
            session(PID, 1),
            &c,
            AddKind::Implicit,
            None,
            &ctx(2),
        );
        assert_eq!(
            show_decision(&implicit, show_added),
            "waits 100 ms, then 51"
        );
        let group: Arc<str> = "g".into();
        let offsets = add_groups(
            Some(&entry),
            session(PID, 1),
            &group,
            AddKind::Client(3),
            None,
            &ctx(1),
        );
        assert_eq!(show_decision(&offsets, show_added), "waits 100 ms, then 51");
        let verify = verify_partitions(Some(&entry), session(PID, 1), &c);
        let waits = show_decision(&verify, |verified| format!("{verified:?}"));
        assert_eq!(waits, "waits 100 ms, then 51");
        let init = init_response(Some(&entry), &init(4, NONE), 1);
        assert_eq!(init, "waits 100 ms, then 51");
    }
    // A retry of the completed EndTxn succeeds even while markers are pending.
    let done = unconfirmed(1, 3, true);
    assert_eq!(
        end_response(Some(&done), &end(3, PID, 1, true)),
        "0 (-1, -1)"
    );
    let done = unconfirmed(1, 5, true);
    assert_eq!(
        end_response(Some(&done), &end(5, PID, 1, true)),
        "0 (100, 2)"
    );
    let cycle = end_response(Some(&done), &end(5, PID, 2, false));
    assert_eq!(cycle, "waits 100 ms, then 51");
}

#[test]
fn idle_transactional_ids_expire() {
    let week = 604_800_000;
    let done = completed(1, 3, true);
    let late = Ctx {
        now_ms: NOW + week,
        ..ctx(2)
    };
    assert!(!is_expired(&done, NOW + week - 1, week));
    let Decision::Persist(change, _) = expire(&done, week, &late) else {
        panic!("nothing is written");
    };
    assert_eq!(change.next, None);
    assert_eq!(add_response(None, PID, 1, 3, &[requested("A", 0)]), "49");
    assert_eq!(init_response(None, &init(4, (PID, 1)), 2), "0 (900, 0)");
    for busy in [ongoing(1), prepared(1, 3, true), unconfirmed(1, 3, true)] {
        assert_eq!(expire(&busy, week, &late), Decision::Answer(()));
    }
}

#[test]
fn verify_group_fails_for_a_group_that_was_not_added() {
    let verify = |entry: &TxnEntry, group: &str| verify_group(Some(entry), session(PID, 1), group);
    assert_eq!(verify(&ongoing(1), "g"), Decision::Answer(Some(5)));
    assert_eq!(verify(&ongoing(1), "other"), Decision::Answer(None));
    assert_eq!(verify(&completed(1, 3, true), "g"), Decision::Answer(None));
    let stale = verify_group(Some(&ongoing(2)), session(PID, 1), "g");
    assert_eq!(stale, Decision::Refuse(TxnError::InvalidProducerEpoch));
}

#[test]
fn force_termination_aborts_and_leaves_the_id_empty() {
    // Force termination is an InitProducerId whose session the administrator does not use.
    let open = ongoing(1);
    let decision = init_producer_id(Some(&open), &init(5, NONE), &ctx(2));
    let aborted = finish(&after(&open, &decision), &ctx(2));
    let again = init_producer_id(Some(&aborted), &init(5, NONE), &ctx(2));
    assert_eq!(show_decision(&again, show_session), "0 (100, 3)");
    let ended = after(&aborted, &again);
    assert_eq!((ended.state, ended.timeout_ms), (TxnState::Empty, 60_000));
}

#[test]
fn offsets_only_transaction_needs_its_group_coordinator() {
    let group: Arc<str> = "g".into();
    let begun = after(
        &empty(0),
        &add_groups(
            Some(&empty(0)),
            session(PID, 0),
            &group,
            AddKind::Client(0),
            None,
            &ctx(1),
        ),
    );
    let ended = after(
        &begun,
        &end_txn(Some(&begun), &end(1, PID, 0, true), &ctx(1)),
    );
    let dispatch = dispatch_of(&ended).unwrap();
    assert!(dispatch.partitions.is_empty() && dispatch.groups.contains("g"));
    let unrouted = plan(
        &dispatch,
        |_, _, _| Destination::Here,
        |_| Destination::Unknown,
    );
    assert_eq!(complete(&ended, &unrouted, &ctx(1)), None);
    let plan = plan(
        &dispatch,
        |_, _, _| Destination::Here,
        |_| Destination::Here,
    );
    assert!(complete(&ended, &plan, &ctx(1)).is_some());
}

#[test]
fn pending_markers_clear_only_on_confirmation_or_deletion() {
    let entry = unconfirmed(32_766, 5, true);
    assert_eq!((entry.pid.0, entry.epoch.0), (SPARE, 0));
    let one = &entry.owed[0];
    assert_eq!((one.producer_id.0, one.record_epoch.0), (PID, 32_766));
    let done = QueueEntryName {
        broker: BrokerId(1),
        pid: ProducerId(PID),
        record_epoch: ProducerEpoch(32_766),
    };
    let all = &one.entries[&BrokerId(1)];
    assert_eq!(confirm(&entry, &done, 4, all), None);
    let wrong = [
        QueueEntryName {
            broker: BrokerId(2),
            ..done
        },
        QueueEntryName {
            pid: ProducerId(PID + 1),
            ..done
        },
        QueueEntryName {
            record_epoch: ProducerEpoch(32_765),
            ..done
        },
    ];
    for wrong in wrong {
        assert_eq!(confirm(&entry, &wrong, 5, all), None, "{wrong:?}");
    }
    // Neither an earlier topic with the same name nor an empty confirmation counts.
    let mut other = all.clone();
    for id in other.topic_ids.values_mut() {
        *id = Uuid::from_u128(99);
    }
    for nothing in [other, PendingWork::default()] {
        assert_eq!(confirm(&entry, &done, 5, &nothing), None);
    }
    let confirmed = confirm(&entry, &done, 5, all).unwrap().next.unwrap();
    assert!(!confirmed.awaits_markers());
    assert_eq!(forget_deleted(&entry, |id| id != topic_id()), None);
    let dropped = forget_deleted(&entry, |id| id == topic_id()).unwrap();
    assert!(!dropped.next.unwrap().awaits_markers());
    let to_two = |_: &str, _: Option<Uuid>, _: i32| Destination::Broker(BrokerId(2));
    let (moved, obsolete) = reroute(&entry, BrokerId(0), to_two, |_| Destination::Here).unwrap();
    assert_eq!(obsolete, [done]);
    let moved = moved.next.unwrap();
    assert_eq!(
        moved.owed[0].entries.keys().collect::<Vec<_>>(),
        [&BrokerId(2)]
    );
    assert_eq!(
        reroute(&moved, BrokerId(0), to_two, |_| Destination::Here),
        None
    );
    let lost = |_: &str, _: Option<Uuid>, _: i32| Destination::Unknown;
    assert_eq!(
        reroute(&entry, BrokerId(0), lost, |_| Destination::Unknown),
        None
    );
}

#[test]
fn marker_is_skipped_for_a_deleted_topic_but_not_an_unknown_one() {
    let preparing = prepared(1, 3, true);
    let dispatch = dispatch_of(&preparing).unwrap();
    let missing = plan(
        &dispatch,
        |_, _, _| Destination::Unknown,
        |_| Destination::Here,
    );
    assert_eq!(complete(&preparing, &missing, &ctx(1)), None);
    let deleted = plan(
        &dispatch,
        |_, _, _| Destination::Deleted,
        |_| Destination::Here,
    );
    assert_eq!(deleted.void, partitions("A", &[0]));
    assert!(complete(&preparing, &deleted, &ctx(1)).is_some());
    // Entries from older volumes have no topic IDs, so deletion cannot be proved.
    let mut dispatch = dispatch;
    dispatch.topic_ids.clear();
    let deleted = plan(
        &dispatch,
        |_, _, _| Destination::Deleted,
        |_| Destination::Here,
    );
    assert_eq!(complete(&preparing, &deleted, &ctx(1)), None);
}

/// Markers are routed by topic ID, because a deleted topic's name may be reused.
#[test]
fn recreated_topic_is_not_part_of_the_transaction() {
    let entry = ongoing(1);
    let [(topic, old)] = &entry.partitions.iter().collect::<Vec<_>>()[..1] else {
        panic!("an open transaction has a partition");
    };
    let (topic, number) = (Arc::clone(topic), *old.first().unwrap());
    let new_id = Uuid::from_u128(99);
    let expected: TopicPartitions = [(topic.clone(), [number].into())].into();
    let verify = |id: Uuid| {
        let named = RequestedPartition {
            topic: topic.clone(),
            topic_id: Some(id),
            partition: number,
        };
        match verify_partitions(Some(&entry), session(PID, 1), &[named]) {
            Decision::Answer(verified) => verified.missing,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(verify(entry.topic_ids[&topic]), TopicPartitions::new());
    assert_eq!(verify(new_id), expected);
    let other = RequestedPartition {
        topic: topic.clone(),
        topic_id: Some(new_id),
        partition: 77,
    };
    let class = AddKind::Implicit;
    let added = add_partitions(
        Some(&entry),
        session(PID, 1),
        &[other],
        class,
        None,
        &ctx(2),
    );
    let next = after(&entry, &added);
    assert_eq!(next.partitions[&topic], [77].into());
    assert_eq!(next.topic_ids[&topic], new_id);
}
