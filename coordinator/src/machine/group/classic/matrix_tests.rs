//! Runs every request against every group state, and compares the results with
//! `coordinator/golden/classic_group_matrix.txt`. `UPDATE_GOLDEN=1` rewrites that file. Any change
//! to it is a change of behaviour.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use super::fixture::{Fixture, caller, leaving, member, protocols, static_member};
use super::*;

/// The Kafka error code.
fn code(error: GroupError) -> i16 {
    match error {
        GroupError::CoordinatorLoading => 14,
        GroupError::CoordinatorNotAvailable => 15,
        GroupError::NotCoordinator => 16,
        GroupError::IllegalGeneration => 22,
        GroupError::InconsistentGroupProtocol => 23,
        GroupError::OffsetsTooLarge => 28,
        GroupError::InvalidGroupId => 24,
        GroupError::UnknownMemberId => 25,
        GroupError::InvalidSessionTimeout => 26,
        GroupError::RebalanceInProgress => 27,
        GroupError::NonEmptyGroup => 68,
        GroupError::GroupIdNotFound => 69,
        GroupError::MemberIdRequired => 79,
        GroupError::GroupMaxSizeReached => 81,
        GroupError::FencedInstanceId => 82,
        GroupError::SubscribedToTopic => 86,
    }
}

/// The starting states. `c-1` is the leader, `c-2` a follower and `i-3` a static member.
fn states() -> Vec<(&'static str, Fixture)> {
    let empty = Fixture::new();

    let mut pending = empty.clone();
    drop(pending.join(member("")));

    let mut initial = empty.clone();
    drop(initial.join_v2(member("")));
    let mut late = initial.clone();
    drop(late.join_v2(member("")));
    drop(late.join_v2(static_member("", "i")));

    let mut completing = late.clone();
    drop(completing.advance(6_000));
    let mut waiting = completing.clone();
    drop(waiting.sync("c-2", 1, &[]));
    let mut stable = waiting.clone();
    drop(stable.sync("i-3", 1, &[]));
    drop(stable.sync("c-1", 1, &[("c-1", "a"), ("c-2", "b"), ("i-3", "c")]));

    let mut preparing = stable.clone();
    drop(preparing.join_v2(Join {
        protocols: protocols(&["range"]),
        ..member("c-2")
    }));

    let mut emptied = stable.clone();
    let all = [
        leaving("c-1", None),
        leaving("c-2", None),
        leaving("", Some("i")),
    ];
    drop(emptied.leave(&all));

    let mut full = stable.clone();
    full.config.max_size = 3;

    let mut dead = stable.clone();
    drop(dead.group.mark_dead(GroupError::NotCoordinator, dead.now));

    vec![
        ("Empty, new", empty),
        ("Empty, c-1 pending", pending),
        ("Empty, everyone left", emptied),
        ("PreparingRebalance, first delay, c-1 waits", initial),
        ("PreparingRebalance, c-2 waits", preparing),
        ("CompletingRebalance, nobody synced", completing),
        ("CompletingRebalance, c-2 waits", waiting),
        ("Stable", stable),
        ("Stable, group.max.size reached", full),
        ("Dead", dead),
    ]
}

type Action = Box<dyn Fn(&mut Fixture) -> (String, Effects)>;

/// One row of the matrix: a request, the rule that it exercises, and the code that sends it.
struct Request {
    name: &'static str,
    rule: &'static str,
    act: Action,
}

fn join_case(name: &'static str, rule: &'static str, join: Join) -> Request {
    let act = move |fixture: &mut Fixture| {
        let (result, effects) = fixture.join(join.clone());
        (join_outcome_text(&result), effects)
    };
    request(name, rule, act)
}

fn sync_case(
    name: &'static str,
    rule: &'static str,
    sync: impl Fn(i32) -> Sync<'static> + 'static,
) -> Request {
    let act = move |fixture: &mut Fixture| {
        let sync = sync(fixture.group.generation());
        let (result, effects) = fixture.group.sync(&fixture.config, sync, fixture.now);
        let reply = match &result {
            Outcome::Parked(token) => format!("waits #{}", token.0),
            Outcome::Now(reply) => sync_reply(reply),
        };
        (reply, effects)
    };
    request(name, rule, act)
}

fn check_case(
    name: &'static str,
    rule: &'static str,
    check: impl Fn(&mut Fixture) -> Result<(), GroupError> + 'static,
) -> Request {
    let act = move |fixture: &mut Fixture| (outcome(check(fixture)), Effects::default());
    request(name, rule, act)
}

fn leave_case(name: &'static str, rule: &'static str, leaving: LeavingMember) -> Request {
    let act = move |fixture: &mut Fixture| {
        let leaving = std::slice::from_ref(&leaving);
        let (reply, effects) = fixture.group.leave(&fixture.config, leaving, fixture.now);
        let reply = match reply {
            Err(error) => outcome(Err(error)),
            Ok(outcomes) => {
                let outcomes: Vec<String> = outcomes.into_iter().map(outcome).collect();
                format!("[{}]", outcomes.join(", "))
            }
        };
        (reply, effects)
    };
    request(name, rule, act)
}

fn timer_case(name: &'static str, rule: &'static str, ms: u64) -> Request {
    request(name, rule, move |fixture: &mut Fixture| {
        ("-".to_owned(), fixture.advance(ms))
    })
}

fn request(
    name: &'static str,
    rule: &'static str,
    act: impl Fn(&mut Fixture) -> (String, Effects) + 'static,
) -> Request {
    Request {
        name,
        rule,
        act: Box::new(act),
    }
}

fn join_requests() -> Vec<Request> {
    let v2 = |join: Join| Join {
        requires_member_id: false,
        supports_skip_assignment: false,
        ..join
    };
    let with = |join: Join, names: &[&str]| Join {
        protocols: protocols(names),
        ..join
    };
    let connect = Join {
        protocol_type: "connect".into(),
        ..member("")
    };
    vec![
        join_case("Join v9 \"\"", "Join v4+ dynamic", member("")),
        join_case("Join v2 \"\"", "Join v0-3 dynamic", v2(member(""))),
        join_case("Join unknown id", "Join id unknown", member("x")),
        join_case(
            "Join only sticky",
            "Join no common protocol",
            with(member(""), &["sticky"]),
        ),
        join_case(
            "Join no protocols",
            "Join empty protocols",
            with(member(""), &[]),
        ),
        join_case("Join type connect", "Join protocol type", connect),
        join_case("Join c-1, same", "Join leader rejoins", member("c-1")),
        join_case("Join c-2, same", "Join unchanged follower", member("c-2")),
        join_case(
            "Join c-2, changed",
            "Join metadata changed",
            with(member("c-2"), &["range"]),
        ),
        join_case(
            "Join static new",
            "Join static with \"\"",
            static_member("", "j"),
        ),
        join_case(
            "Join v9 static i \"\"",
            "Join static known",
            static_member("", "i"),
        ),
        join_case(
            "Join v8 static i \"\"",
            "Join static known, v<9",
            v2(static_member("", "i")),
        ),
        join_case(
            "Join static i \"\", only roundrobin",
            "Join static known, other protocol",
            with(static_member("", "i"), &["roundrobin"]),
        ),
        join_case(
            "Join c-2 as static i",
            "Join static 82",
            static_member("c-2", "i"),
        ),
        join_case(
            "Join i-3 as static i",
            "Join static",
            static_member("i-3", "i"),
        ),
    ]
}

fn sync_requests() -> Vec<Request> {
    let sync = |member, instance, older: i32, protocol| {
        move |generation| Sync {
            caller: caller(member, instance),
            generation: generation - older,
            protocol_type: Some("consumer"),
            protocol_name: Some(protocol),
            assignments: vec![("c-1".into(), bytes::Bytes::from_static(b"x"))],
        }
    };
    vec![
        sync_case(
            "Sync leader c-1",
            "Sync leader",
            sync("c-1", None, 0, "range"),
        ),
        sync_case(
            "Sync follower c-2",
            "Sync follower",
            sync("c-2", None, 0, "range"),
        ),
        sync_case("Sync unknown id", "Sync 25", sync("x", None, 0, "range")),
        sync_case(
            "Sync c-2 as static i",
            "Sync 82",
            sync("c-2", Some("i"), 0, "range"),
        ),
        sync_case(
            "Sync older generation",
            "Sync 22",
            sync("c-2", None, 1, "range"),
        ),
        sync_case(
            "Sync other protocol",
            "Sync 23",
            sync("c-2", None, 0, "sticky"),
        ),
    ]
}

fn member_requests() -> Vec<Request> {
    let heartbeat = |member: &'static str, instance: Option<&'static str>, older: i32| {
        move |fixture: &mut Fixture| {
            let generation = fixture.group.generation() - older;
            let caller = caller(member, instance);
            fixture.group.heartbeat(caller, generation, fixture.now)
        }
    };
    vec![
        check_case("Heartbeat c-2", "Heartbeat", heartbeat("c-2", None, 0)),
        check_case(
            "Heartbeat unknown id",
            "Heartbeat 25",
            heartbeat("x", None, 0),
        ),
        check_case(
            "Heartbeat c-2 as static i",
            "Heartbeat 82",
            heartbeat("c-2", Some("i"), 0),
        ),
        check_case(
            "Heartbeat older generation",
            "Heartbeat 22",
            heartbeat("c-2", None, 1),
        ),
        leave_case("Leave c-1", "Leave", leaving("c-1", None)),
        leave_case("Leave c-2", "Leave", leaving("c-2", None)),
        leave_case(
            "Leave instance i",
            "Leave by instance id",
            leaving("", Some("i")),
        ),
        leave_case("Leave unknown id", "Leave 25", leaving("x", None)),
        leave_case(
            "Leave c-2 as static i",
            "Leave 82",
            leaving("c-2", Some("i")),
        ),
    ]
}

fn other_requests() -> Vec<Request> {
    let commit = |member: &'static str, instance: Option<&'static str>, generation: Option<i32>| {
        move |fixture: &mut Fixture| {
            let generation = generation.unwrap_or(fixture.group.generation());
            fixture
                .group
                .check_commit(caller(member, instance), generation)
        }
    };
    let txn = |member: &'static str, generation: Option<i32>| {
        move |fixture: &mut Fixture| {
            let generation = generation.unwrap_or(fixture.group.generation());
            fixture
                .group
                .check_txn_commit(caller(member, None), generation)
        }
    };
    vec![
        check_case("Commit c-2", "OffsetCommit 27", commit("c-2", None, None)),
        check_case(
            "Commit c-2, generation 9",
            "OffsetCommit 22",
            commit("c-2", None, Some(9)),
        ),
        check_case(
            "Commit unknown id",
            "OffsetCommit 25",
            commit("x", None, None),
        ),
        check_case(
            "Commit c-2 as static i",
            "OffsetCommit 82",
            commit("c-2", Some("i"), None),
        ),
        check_case(
            "Commit generation -1",
            "OffsetCommit gen<0",
            commit("", None, Some(-1)),
        ),
        check_case("TxnCommit c-2", "TxnOffsetCommit", txn("c-2", None)),
        check_case(
            "TxnCommit c-2, generation 9",
            "TxnOffsetCommit 22",
            txn("c-2", Some(9)),
        ),
        check_case("TxnCommit unknown id", "TxnOffsetCommit 25", txn("x", None)),
        check_case(
            "TxnCommit generation -1",
            "TxnOffsetCommit",
            txn("", Some(-1)),
        ),
        check_case("Delete", "DeleteGroups", |fixture| {
            fixture.group.can_delete()
        }),
        check_case("DeleteOffsets", "OffsetDelete", |fixture| {
            fixture.group.can_delete_offsets()
        }),
        timer_case("3 s pass", "Join initial delay", 3_000),
        timer_case("10 s pass", "timers: session", 10_000),
        timer_case("60 s pass", "timers: rebalance, sync", 60_000),
        timer_case("300 s pass", "timers: new member", 300_000),
    ]
}

fn outcome(outcome: Result<(), GroupError>) -> String {
    match outcome {
        Ok(()) => "0".to_owned(),
        Err(error) => code(error).to_string(),
    }
}

fn join_outcome_text(result: &Outcome<JoinReply>) -> String {
    match result {
        Outcome::Parked(token) => format!("waits #{}", token.0),
        Outcome::Now(reply) => join_reply(reply),
    }
}

fn join_reply(reply: &JoinReply) -> String {
    match reply {
        Err(rejection) => format!("{} {:?}", code(rejection.error), rejection.member_id),
        Ok(joined) => {
            let ids: Vec<&str> = joined
                .members
                .iter()
                .map(|m| m.member_id.as_str())
                .collect();
            let skip = if joined.skip_assignment { " skip" } else { "" };
            format!(
                "0 {} gen {} {} leader {} [{}]{skip}",
                joined.member_id,
                joined.generation,
                joined.protocol_name.as_deref().unwrap_or("-"),
                joined.leader,
                ids.join(" "),
            )
        }
    }
}

fn sync_reply(reply: &SyncReply) -> String {
    match reply {
        Err(error) => code(*error).to_string(),
        Ok(synced) => format!("0 {:?}", String::from_utf8_lossy(&synced.assignment)),
    }
}

fn effects_text(effects: &Effects) -> String {
    let mut parts = Vec::new();
    for response in &effects.answers {
        parts.push(match response {
            DelayedResponse::Join(token, reply) => {
                format!("#{} join {}", token.0, join_reply(reply))
            }
            DelayedResponse::Sync(token, reply) => {
                format!("#{} sync {}", token.0, sync_reply(reply))
            }
        });
    }
    for event in &effects.facts {
        parts.push(match event {
            GroupEvent::Rebalancing { reason, .. } => format!("rebalance ({reason})"),
            GroupEvent::Generation {
                generation,
                members,
            } => format!("generation {generation} of {members}"),
            GroupEvent::Stable { generation } => format!("stable {generation}"),
            GroupEvent::Empty { generation } => format!("empty {generation}"),
            GroupEvent::Removed { member, reason } => format!("removed {member} ({reason})"),
            GroupEvent::Replaced { old, new, .. } => format!("replaced {old} by {new}"),
            GroupEvent::Unassigned { members, .. } => format!("{members} unassigned"),
        });
    }
    if parts.is_empty() {
        parts.push("-".to_owned());
    }
    parts.join("; ")
}

fn next_state(fixture: &Fixture) -> String {
    let group = &fixture.group;
    let ids: Vec<String> = group
        .members
        .ids()
        .iter()
        .map(ToString::to_string)
        .collect();
    format!(
        "{} gen {} [{}] pending {}",
        group.state().name(),
        group.generation(),
        ids.join(" "),
        group.pending.len()
    )
}

#[test]
fn state_request_matrix_matches_golden_file() {
    let mut text = String::from(
        "Classic groups: state x request -> reply, next state, effects.\n\
         The rule that a request exercises is given in parentheses. Numbers are\n\
         Kafka's codes; #n is a request that waits. Written by a test: UPDATE_GOLDEN=1.\n",
    );
    for (name, fixture) in states() {
        writeln!(text, "\n== {name}\n   {}", next_state(&fixture)).unwrap();
        let requests = join_requests().into_iter().chain(sync_requests());
        let requests = requests.chain(member_requests());
        for request in requests.chain(other_requests()) {
            let mut fixture = fixture.clone();
            let (reply, effects) = (request.act)(&mut fixture);
            writeln!(
                text,
                "{:<36}-> {reply}\n    {}\n    {}\n    ({})",
                request.name,
                next_state(&fixture),
                effects_text(&effects),
                request.rule
            )
            .unwrap();
        }
    }
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("golden/classic_group_matrix.txt");
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        #[allow(
            clippy::disallowed_methods,
            reason = "a golden file is not on the volume"
        )]
        fs::write(&file, &text).unwrap();
    }
    let found = fs::read_to_string(&file).unwrap_or_default();
    for (number, (expected, actual)) in found.lines().zip(text.lines()).enumerate() {
        assert_eq!(expected, actual, "line {} of the matrix", number + 1);
    }
    assert_eq!(found.len(), text.len(), "the matrix has other rows");
}
