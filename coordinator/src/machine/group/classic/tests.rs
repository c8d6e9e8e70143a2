//! Sequences that a single row of the matrix cannot show.

use super::fixture::{Fixture, caller, leaving, member, protocols, static_member};
use super::*;

fn joined(effects: &Effects, token: Token) -> &JoinReply {
    let found = effects.answers.iter().find_map(|response| match response {
        DelayedResponse::Join(at, reply) if *at == token => Some(reply),
        _ => None,
    });
    found.unwrap_or_else(|| panic!("{token:?} got no response: {effects:?}"))
}

fn synced(effects: &Effects, token: Token) -> &SyncReply {
    let found = effects.answers.iter().find_map(|response| match response {
        DelayedResponse::Sync(at, reply) if *at == token => Some(reply),
        _ => None,
    });
    found.unwrap_or_else(|| panic!("{token:?} got no response: {effects:?}"))
}

/// A stable group with the leader `c-1` and the follower `c-2`.
fn stable() -> Fixture {
    let mut fixture = Fixture::new();
    drop(fixture.join_v2(member("")));
    drop(fixture.join_v2(member("")));
    drop(fixture.advance(6_000));
    drop(fixture.sync("c-2", 1, &[]));
    drop(fixture.sync("c-1", 1, &[("c-1", "a"), ("c-2", "b")]));
    assert_eq!(fixture.group.state(), ClassicState::Stable);
    fixture
}

#[test]
fn new_member_gets_an_id_then_joins_a_generation() {
    let mut fixture = Fixture::new();
    let (outcome, _) = fixture.join(member(""));
    let Outcome::Now(Err(rejection)) = outcome else {
        panic!("{outcome:?}");
    };
    assert_eq!(rejection.error, GroupError::MemberIdRequired);
    assert_eq!(&*rejection.member_id, "c-1");
    let (outcome, _) = fixture.join(member("c-1"));
    let Outcome::Parked(token) = outcome else {
        panic!("{outcome:?}");
    };
    assert_eq!(fixture.advance(2_999), Effects::default());
    let effects = fixture.advance(1);
    let reply = joined(&effects, token).clone().unwrap();
    assert_eq!((reply.generation, reply.leader.as_str()), (1, "c-1"));
    assert_eq!(reply.members.len(), 1);
}

#[test]
fn initial_delay_is_extended_up_to_the_rebalance_timeout() {
    let mut fixture = Fixture::new();
    let (first, _) = fixture.join_v2(Join {
        rebalance_timeout_ms: 7_000,
        ..member("")
    });
    let mut last = first;
    // A member joins every 2 s. The delays are 3 s, 3 s, and the rebalance timeout's last 1 s.
    for _ in 0..3 {
        assert!(fixture.advance(2_000).answers.is_empty());
        last = fixture
            .join_v2(Join {
                rebalance_timeout_ms: 7_000,
                ..member("")
            })
            .0;
    }
    assert!(fixture.advance(999).answers.is_empty());
    let effects = fixture.advance(1);
    assert_eq!(joined(&effects, first).as_ref().unwrap().generation, 1);
    assert_eq!(joined(&effects, last).as_ref().unwrap().generation, 1);
    assert_eq!(effects.answers.len(), 4);
}

#[test]
fn pending_member_delays_rebalance_until_its_session_expires() {
    let mut fixture = stable();
    drop(fixture.join(member("")));
    let (outcome, _) = fixture.join(member("c-1"));
    let Outcome::Parked(leader) = outcome else {
        panic!("{outcome:?}");
    };
    let (outcome, effects) = fixture.join(member("c-2"));
    assert!(matches!(outcome, Outcome::Parked(_)));
    assert!(effects.answers.is_empty(), "the pending member is awaited");
    let effects = fixture.advance(10_000);
    assert_eq!(joined(&effects, leader).as_ref().unwrap().generation, 2);
}

#[test]
fn rebalance_timeout_removes_only_dynamic_members() {
    let mut fixture = Fixture::new();
    drop(fixture.join_v2(Join {
        session_timeout_ms: 600_000,
        ..member("")
    }));
    drop(fixture.join_v2(Join {
        session_timeout_ms: 600_000,
        ..static_member("", "i")
    }));
    drop(fixture.advance(6_000));
    drop(fixture.sync("i-2", 1, &[]));
    drop(fixture.sync("c-1", 1, &[]));
    // A third member joins, and the other two do not rejoin.
    let (third, _) = fixture.join_v2(member(""));
    assert!(fixture.advance(59_999).answers.is_empty());
    let effects = fixture.advance(1);
    let reply = joined(&effects, third).clone().unwrap();
    let ids: Vec<&str> = reply.members.iter().map(|m| m.member_id.as_str()).collect();
    assert_eq!(ids, ["c-3", "i-2"]);
    assert_eq!(
        reply.leader.as_str(),
        "c-3",
        "the leader is one that is there"
    );
}

#[test]
fn member_that_never_syncs_is_removed() {
    let mut fixture = Fixture::new();
    drop(fixture.join_v2(member("")));
    drop(fixture.join_v2(member("")));
    drop(fixture.advance(6_000));
    let (outcome, _) = fixture.sync("c-1", 1, &[("c-1", "a"), ("c-2", "b")]);
    assert!(matches!(outcome, Outcome::Parked(_)));
    for _ in 0..11 {
        drop(fixture.advance(5_000));
        assert_eq!(fixture.heartbeat("c-1", 1), Ok(()));
        assert_eq!(fixture.heartbeat("c-2", 1), Ok(()));
    }
    drop(fixture.advance(5_000));
    assert_eq!(fixture.group.state(), ClassicState::PreparingRebalance);
    assert_eq!(
        fixture.heartbeat("c-1", 1),
        Err(GroupError::RebalanceInProgress)
    );
    assert_eq!(
        fixture.heartbeat("c-2", 1),
        Err(GroupError::UnknownMemberId)
    );
}

#[test]
fn session_expires_without_heartbeats_or_commits() {
    let mut fixture = stable();
    for _ in 0..5 {
        drop(fixture.advance(9_000));
        assert_eq!(fixture.heartbeat("c-1", 1), Ok(()));
        fixture.group.touch("c-2", fixture.now);
    }
    assert_eq!(fixture.group.state(), ClassicState::Stable);
    drop(fixture.advance(9_000));
    assert_eq!(fixture.heartbeat("c-1", 1), Ok(()));
    let effects = fixture.advance(1_000);
    assert!(effects.facts.iter().any(|event| matches!(
        event,
        GroupEvent::Removed { member, .. } if member.as_str() == "c-2"
    )));
    assert_eq!(fixture.group.state(), ClassicState::PreparingRebalance);
}

#[test]
fn static_member_rejoins_without_a_rebalance() {
    let mut fixture = Fixture::new();
    drop(fixture.join_v2(static_member("", "i")));
    drop(fixture.join_v2(member("")));
    drop(fixture.advance(6_000));
    drop(fixture.sync("c-2", 1, &[]));
    drop(fixture.sync("i-1", 1, &[("i-1", "a"), ("c-2", "b")]));
    let (outcome, effects) = fixture.join(static_member("", "i"));
    let Outcome::Now(Ok(reply)) = outcome else {
        panic!("{outcome:?}");
    };
    assert_eq!((reply.member_id.as_str(), reply.generation), ("i-3", 1));
    assert_eq!(reply.leader.as_str(), "i-3");
    assert!(reply.skip_assignment);
    assert_eq!(reply.members.len(), 2);
    assert!(effects.answers.is_empty());
    let old = caller("i-1", Some("i"));
    let result = fixture.group.heartbeat(old, 1, fixture.now);
    assert_eq!(result, Err(GroupError::FencedInstanceId));
    let (outcome, _) = fixture.sync("i-3", 1, &[]);
    let Outcome::Now(Ok(reply)) = outcome else {
        panic!("{outcome:?}");
    };
    assert_eq!(&reply.assignment[..], b"a", "it goes on with what it had");
}

/// Kafka would still know the member. Here, `FENCED_INSTANCE_ID (82)` would be fatal to a client
/// that retries a commit from before the restart.
#[test]
fn static_member_id_from_before_restart_is_unknown_not_fenced() {
    let mut fixture = Fixture::new();
    fixture.group.note_former_members();
    drop(fixture.join_v2(static_member("", "i")));
    drop(fixture.advance(6_000));
    drop(fixture.sync("i-1", 1, &[]));
    let old = |fixture: &mut Fixture, id| {
        let old = caller(id, Some("i"));
        let (group, now) = (&mut fixture.group, fixture.now);
        [
            group.check_commit(old, 1),
            group.check_txn_commit(old, 1),
            group.heartbeat(old, 1, now),
        ]
    };
    assert_eq!(
        old(&mut fixture, "i-0"),
        [Err(GroupError::UnknownMemberId); 3]
    );
    assert_eq!(old(&mut fixture, "i-1"), [Ok(()); 3]);
    // Once this process has replaced the member, all its older IDs are fenced.
    drop(fixture.join(static_member("", "i")));
    for id in ["i-0", "i-1"] {
        assert_eq!(
            old(&mut fixture, id),
            [Err(GroupError::FencedInstanceId); 3]
        );
    }
}

#[test]
fn pending_join_of_a_fenced_member_is_rejected() {
    let mut fixture = Fixture::new();
    let (pending, _) = fixture.join_v2(static_member("", "i"));
    let (outcome, effects) = fixture.join(static_member("", "i"));
    let rejection = joined(&effects, pending).clone().unwrap_err();
    assert_eq!(rejection.error, GroupError::FencedInstanceId);
    let Outcome::Parked(new) = outcome else {
        panic!("{outcome:?}");
    };
    let effects = fixture.advance(6_000);
    assert_eq!(
        joined(&effects, new).as_ref().unwrap().member_id.as_str(),
        "i-2"
    );
    let (outcome, _) = fixture.sync("i-2", 1, &[]);
    assert!(matches!(outcome, Outcome::Parked(_)), "{outcome:?}");
}

#[test]
fn rebalance_rejects_pending_syncs() {
    let mut fixture = Fixture::new();
    drop(fixture.join_v2(member("")));
    drop(fixture.join_v2(member("")));
    drop(fixture.advance(6_000));
    let (outcome, _) = fixture.sync("c-2", 1, &[]);
    let Outcome::Parked(follower) = outcome else {
        panic!("{outcome:?}");
    };
    let (outcomes, effects) = fixture.leave(&[leaving("c-1", None)]);
    assert_eq!(outcomes, [Ok(())]);
    assert_eq!(
        synced(&effects, follower),
        &Err(GroupError::RebalanceInProgress)
    );
}

#[test]
fn superseded_request_gets_rebalance_in_progress() {
    let mut fixture = stable();
    let changed = || Join {
        protocols: protocols(&["range"]),
        ..member("c-2")
    };
    let (first, _) = fixture.join_v2(changed());
    let (second, effects) = fixture.join_v2(changed());
    let rejection = joined(&effects, first).clone().unwrap_err();
    assert_eq!(rejection.error, GroupError::RebalanceInProgress);
    let (outcome, effects) = fixture.join(member("c-1"));
    assert!(matches!(outcome, Outcome::Parked(_)));
    assert_eq!(joined(&effects, second).as_ref().unwrap().generation, 2);
    let (outcome, _) = fixture.sync("c-2", 2, &[]);
    let Outcome::Parked(first) = outcome else {
        panic!("{outcome:?}");
    };
    let (outcome, effects) = fixture.sync("c-2", 2, &[]);
    assert!(matches!(outcome, Outcome::Parked(_)));
    assert_eq!(
        synced(&effects, first),
        &Err(GroupError::RebalanceInProgress)
    );
}

#[test]
fn most_voted_common_protocol_is_selected() {
    let mut fixture = Fixture::new();
    for names in [
        &["a", "b", "c"][..],
        &["c", "b"][..],
        &["b", "c"][..],
        &["c", "b", "a"][..],
    ] {
        drop(fixture.join_v2(Join {
            protocols: protocols(names),
            ..member("")
        }));
    }
    let effects = fixture.advance(60_000);
    for response in &effects.answers {
        if let DelayedResponse::Join(_, Ok(joined)) = response {
            // Not all support `a`. `b` and `c` have two votes each, and the leader prefers `b`.
            assert_eq!(joined.protocol_name.as_deref(), Some("b"));
        }
    }
    assert!(effects.answers.len() >= 4);
}

#[test]
fn oversized_group_rejects_the_last_member_to_rejoin() {
    let mut fixture = stable();
    fixture.config.max_size = 1;
    let (outcome, _) = fixture.join(member("c-1"));
    let Outcome::Parked(leader) = outcome else {
        panic!("{outcome:?}");
    };
    let (outcome, effects) = fixture.join(member("c-2"));
    let Outcome::Now(Err(rejection)) = outcome else {
        panic!("{outcome:?}");
    };
    assert_eq!(rejection.error, GroupError::GroupMaxSizeReached);
    assert_eq!(&*rejection.member_id, "");
    assert_eq!(joined(&effects, leader).as_ref().unwrap().members.len(), 1);
}

#[test]
fn subscriptions_follow_the_current_generation() {
    let mut fixture = Fixture::new();
    assert!(!fixture.group.is_subscribed_to("t"));
    drop(fixture.join_v2(member("")));
    assert!(
        fixture.group.is_subscribed_to("u"),
        "not known yet: it may be"
    );
    drop(fixture.advance(3_000));
    assert!(fixture.group.is_subscribed_to("t"));
    assert!(!fixture.group.is_subscribed_to("u"));
    drop(fixture.leave(&[leaving("c-1", None)]));
    assert_eq!(fixture.group.empty_since(), Some(fixture.now.wall_ms));
    assert!(!fixture.group.is_subscribed_to("t"));
    assert!(fixture.group.knows_subscriptions());

    let mut malformed = Fixture::new();
    drop(malformed.join_v2(Join {
        protocols: vec![Protocol {
            name: "range".into(),
            metadata: bytes::Bytes::from_static(b"\0\0\x7f\xff\xff\xff"),
        }],
        ..member("")
    }));
    drop(malformed.advance(3_000));
    assert!(
        malformed.group.is_subscribed_to("anything"),
        "not readable: it may be"
    );
}

#[test]
fn new_member_join_times_out_after_five_minutes() {
    let mut fixture = Fixture::new();
    fixture.config.initial_rebalance_delay_ms = 1_000_000;
    let (pending, _) = fixture.join_v2(Join {
        rebalance_timeout_ms: 2_000_000,
        ..member("")
    });
    assert!(fixture.advance(299_999).answers.is_empty());
    let effects = fixture.advance(1);
    let rejection = joined(&effects, pending).clone().unwrap_err();
    assert_eq!(rejection.error, GroupError::UnknownMemberId);
    assert_eq!(fixture.group.state(), ClassicState::Empty);
    assert_eq!(fixture.group.next_deadline(), None);
}

#[test]
fn dead_group_rejects_pending_and_new_requests() {
    let mut fixture = stable();
    let (pending, _) = fixture.join_v2(Join {
        protocols: protocols(&["range"]),
        ..member("c-2")
    });
    let effects = fixture
        .group
        .mark_dead(GroupError::NotCoordinator, fixture.now);
    let rejection = joined(&effects, pending).clone().unwrap_err();
    assert_eq!(rejection.error, GroupError::NotCoordinator);
    assert_eq!(&*rejection.member_id, "c-2");
    assert_eq!(fixture.group.next_deadline(), None);
    assert_eq!(
        fixture.heartbeat("c-1", 1),
        Err(GroupError::CoordinatorNotAvailable)
    );
}

fn with_metadata(member_id: &str, length: usize) -> Join {
    Join {
        protocols: vec![Protocol {
            name: "range".into(),
            metadata: vec![0; length].into(),
        }],
        ..member(member_id)
    }
}

#[test]
fn join_over_the_group_memory_limit_is_rejected() {
    let mut fixture = Fixture::new();
    fixture.config.bytes_max = 100_000;
    let (first, _) = fixture.join_v2(with_metadata("", 40_000));
    drop(fixture.join_v2(with_metadata("", 40_000)));
    let full = |fixture: &mut Fixture, join: Join| match fixture.join(join).0 {
        Outcome::Now(Err(rejection)) => {
            assert_eq!(rejection.error, GroupError::GroupMaxSizeReached);
        }
        other => panic!("{other:?}"),
    };
    full(&mut fixture, with_metadata("", 40_000));
    let effects = fixture.advance(6_000);
    let reply = joined(&effects, first).clone().unwrap();
    assert_eq!(
        reply.members.len(),
        2,
        "the leader receives the members that fit"
    );
    // An existing member cannot grow past the limit either, and keeps its old metadata.
    let before = fixture.group.bytes();
    full(&mut fixture, with_metadata("c-2", 90_000));
    assert_eq!(fixture.group.bytes(), before);
    let (outcome, _) = fixture.join(with_metadata("c-2", 40_000));
    assert!(matches!(outcome, Outcome::Now(Ok(_))), "{outcome:?}");
    drop(fixture.advance(600_000));
    assert_eq!(fixture.group.bytes(), 0, "no member is left");
}

#[test]
fn oldest_pending_members_are_evicted_at_the_limit() {
    let mut fixture = Fixture::new();
    let long = |member_id: &str| Join {
        client_id: "c".repeat(32_000).into(),
        session_timeout_ms: 1_800_000,
        ..member(member_id)
    };
    let mut ids = Vec::new();
    for _ in 0..1_000 {
        match fixture.join(long("")).0 {
            Outcome::Now(Err(rejection)) => {
                assert_eq!(rejection.error, GroupError::MemberIdRequired);
                ids.push(rejection.member_id);
            }
            other => panic!("{other:?}"),
        }
        assert!(fixture.group.bytes() <= PENDING_BYTES_MAX);
    }
    let evicted = fixture.join(long(&ids[0])).0;
    let Outcome::Now(Err(rejection)) = evicted else {
        panic!("{evicted:?}");
    };
    assert_eq!(rejection.error, GroupError::UnknownMemberId);
    let newest = fixture.join(long(&ids[999])).0;
    assert!(matches!(newest, Outcome::Parked(_)), "{newest:?}");
}
