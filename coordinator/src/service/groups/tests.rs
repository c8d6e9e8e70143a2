//! The group service: routing, deadlines, memory budgets, unloading and shutdown.

use store_adapter::ids::BrokerId;

use super::offset_state::FileOperation;
use super::*;
use crate::machine::group::classic::{
    Caller, Join, JoinReply, JoinSuccess, LeavingMember, Protocol, Sync,
};
use crate::machine::group::offsets::Membership;

/// Routes every group to this broker, except those named `elsewhere` and `nobody`.
#[derive(Debug)]
struct ByName;

impl GroupRouting for ByName {
    fn route(&self, group: &str) -> Route {
        match group {
            "elsewhere" => Route::Broker(BrokerId(7)),
            "nobody" => Route::Nobody,
            _ => Route::Here { slot: 0, epoch: 1 },
        }
    }
}

fn groups(initial_rebalance_delay_ms: u32) -> Groups {
    Groups::start(
        &Env::real(),
        config(initial_rebalance_delay_ms),
        Arc::new(ByName),
    )
}

fn config(initial_rebalance_delay_ms: u32) -> GroupConfig {
    GroupConfig {
        classic: ClassicConfig {
            initial_rebalance_delay_ms,
            min_session_timeout_ms: 1,
            ..ClassicConfig::default()
        },
        ..GroupConfig::default()
    }
}

fn member(member_id: &str) -> Join {
    Join {
        member_id: member_id.into(),
        instance_id: None,
        client_id: "c".into(),
        client_host: "/127.0.0.1".into(),
        session_timeout_ms: 60_000,
        rebalance_timeout_ms: 60_000,
        protocol_type: "consumer".into(),
        protocols: vec![Protocol {
            name: "range".into(),
            metadata: bytes::Bytes::new(),
        }],
        requires_member_id: false,
        supports_skip_assignment: true,
        reason: None,
    }
}

fn later(reply: Reply<JoinReply>) -> oneshot::Receiver<JoinReply> {
    match reply {
        Reply::Later(reply) => reply,
        Reply::Now(reply) => panic!("{reply:?}"),
    }
}

async fn joined(reply: Reply<JoinReply>) -> JoinSuccess {
    later(reply).await.unwrap().unwrap()
}

fn join_error(reply: Reply<JoinReply>) -> GroupError {
    match reply {
        Reply::Now(Err(rejection)) => rejection.error,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn one_task_ends_the_join_phases_of_many_groups() {
    let groups = groups(20);
    let names: Vec<String> = (0..1_000).map(|n| format!("g{n}")).collect();
    let replies: Vec<_> = names
        .iter()
        .map(|name| later(groups.join(name, member(""))))
        .collect();
    assert_eq!(groups.list().unwrap().len(), 1_000);
    for reply in replies {
        assert_eq!(reply.await.unwrap().unwrap().generation, 1);
    }
    assert!(groups.shared.deadlines.lock().len() <= 1_000);
}

#[tokio::test]
async fn session_timeout_completes_pending_joins() {
    let groups = groups(0);
    let silent = Join {
        session_timeout_ms: 50,
        ..member("")
    };
    let first = joined(groups.join("g", silent)).await;
    // The second join waits until the first member's session expires.
    let second = joined(groups.join("g", member(""))).await;
    assert_eq!(second.generation, 2);
    assert_eq!(second.members.len(), 1);
    let caller = Caller {
        member_id: first.member_id.as_str(),
        instance_id: None,
    };
    let result = groups.heartbeat("g", caller, 1);
    assert_eq!(result, Err(GroupError::UnknownMemberId));
}

#[tokio::test]
async fn misrouted_and_invalid_requests_are_rejected() {
    let groups = groups(0);
    for group in ["elsewhere", "nobody"] {
        let error = join_error(groups.join(group, member("")));
        assert_eq!(error, GroupError::NotCoordinator);
        assert_eq!(groups.describe(group), Err(GroupError::NotCoordinator));
        assert_eq!(groups.leave(group, &[]), Err(GroupError::NotCoordinator));
    }
    assert_eq!(groups.list().unwrap(), []);
    assert_eq!(
        join_error(groups.join("", member(""))),
        GroupError::InvalidGroupId
    );
    let zero_timeout = Join {
        session_timeout_ms: 0,
        ..member("")
    };
    assert_eq!(
        join_error(groups.join("g", zero_timeout)),
        GroupError::InvalidSessionTimeout
    );
}

#[tokio::test]
async fn stop_rejects_pending_and_new_requests() {
    let groups = groups(600_000);
    let pending = later(groups.join("g", member("")));
    groups.stop();
    let rejection = pending.await.unwrap().unwrap_err();
    assert_eq!(rejection.error, GroupError::NotCoordinator);
    let late = join_error(groups.join("g", member("")));
    assert_eq!(late, GroupError::NotCoordinator);
    let other = join_error(groups.join("h", member("")));
    assert_eq!(other, GroupError::NotCoordinator);
}

#[tokio::test]
async fn only_idle_groups_are_unloaded() {
    let groups = groups(0);
    let first = joined(groups.join("g", member(""))).await;
    assert!(!groups.unload_if_idle("g"));
    let leaving = LeavingMember {
        member_id: first.member_id.0.clone(),
        instance_id: None,
        reason: None,
    };
    assert_eq!(groups.leave("g", &[leaving]), Ok(vec![Ok(())]));
    assert!(groups.describe("g").unwrap().is_some());
    let stale = groups.cell("g").unwrap();
    assert!(groups.unload_if_idle("g"));
    assert_eq!(groups.describe("g"), Ok(None));
    // A holder of the old cell must look the group up again. A new join recreates the group.
    assert!(stale.lock().is_unloaded);
    assert_eq!(joined(groups.join("g", member(""))).await.generation, 1);
    assert!(!groups.unload_if_idle("g"));
}

#[tokio::test]
async fn group_can_be_unloaded_once_its_deletion_is_durable() {
    let groups = groups(0);
    let first = joined(groups.join("g", member(""))).await;
    let leaving = LeavingMember {
        member_id: first.member_id.0.clone(),
        instance_id: None,
        reason: None,
    };
    assert_eq!(groups.leave("g", &[leaving]), Ok(vec![Ok(())]));
    let cell = groups.cell("g").unwrap();
    let pending = {
        let mut state = cell.lock();
        let members = Membership {
            protocol_type: Some("consumer".into()),
            empty_since_ms: None,
        };
        assert!(state.offsets.book.record_existence(&members).is_some());
        let begun = state.offsets.book.image().unwrap();
        state.offsets.on_written(&begun);
        let deleted = state.offsets.book.delete_group();
        let pending = state.offsets.add_waiter(deleted).unwrap();
        assert!(state.offsets.try_mark_queued());
        let Some(FileOperation::Write(image, _)) = state.offsets.next_operation() else {
            panic!("nothing to write");
        };
        state.offsets.on_written(&image);
        pending
    };
    // The writer has not checked for more work yet.
    assert_eq!(pending.durable().await, Ok(()));
    assert!(groups.unload_if_idle("g"));
    assert!(groups.cell("g").is_none());
    assert!(cell.lock().offsets.next_operation().is_none());
}

#[tokio::test]
async fn all_groups_share_one_member_memory_budget() {
    let config = GroupConfig {
        members_bytes_max: 100_000,
        ..config(0)
    };
    let groups = Groups::start(&Env::real(), config, Arc::new(ByName));
    let large = |member_id: &str| Join {
        protocols: vec![Protocol {
            name: "range".into(),
            metadata: vec![0; 40_000].into(),
        }],
        ..member(member_id)
    };
    let first = joined(groups.join("a", large(""))).await;
    let second = joined(groups.join("b", large(""))).await;
    let unavailable = GroupError::CoordinatorNotAvailable;
    assert_eq!(join_error(groups.join("c", large(""))), unavailable);
    assert!(groups.cell("c").is_none(), "nothing is kept of it");
    let assignments_for = |joined: &JoinSuccess, length: usize| {
        let assignment = bytes::Bytes::from(vec![0; length]);
        vec![(joined.member_id.0.clone(), assignment)]
    };
    let sync = |joined: &JoinSuccess, length: usize| {
        let caller = Caller {
            member_id: joined.member_id.as_str(),
            instance_id: None,
        };
        let assignments = assignments_for(joined, length);
        let sync = Sync {
            caller,
            generation: joined.generation,
            protocol_type: None,
            protocol_name: None,
            assignments,
        };
        groups.sync("a", sync)
    };
    let Reply::Now(Err(error)) = sync(&first, 40_000) else {
        panic!("it has room");
    };
    assert_eq!(error, unavailable);
    assert!(matches!(sync(&first, 1_000), Reply::Later(_)));
    // An existing member can still rejoin and sync.
    let again = joined(groups.join("a", large(first.member_id.as_str()))).await;
    assert_eq!(again.generation, 2);
    assert!(matches!(sync(&again, 1_000), Reply::Later(_)));
    // A member that leaves releases its share of the budget.
    let leaving = LeavingMember {
        member_id: second.member_id.0.clone(),
        instance_id: None,
        reason: None,
    };
    assert_eq!(groups.leave("b", &[leaving]), Ok(vec![Ok(())]));
    drop(joined(groups.join("c", large(""))).await);
}

#[tokio::test]
async fn flood_of_initial_joins_evicts_the_oldest_pending_member() {
    let config = GroupConfig {
        members_bytes_max: 10_000,
        pending_max: 100,
        ..config(0)
    };
    let groups = Groups::start(&Env::real(), config, Arc::new(ByName));
    let first = |group: &str| {
        let join = Join {
            requires_member_id: true,
            ..member("")
        };
        match groups.join(group, join) {
            Reply::Now(Err(rejection)) => {
                assert_eq!(rejection.error, GroupError::MemberIdRequired, "{group}");
                rejection.member_id
            }
            other => panic!("{group}: {other:?}"),
        }
    };
    let evicted = first("forgotten");
    let names: Vec<String> = (0..100).map(|number| format!("g{number}")).collect();
    let given: Vec<_> = names.iter().map(|name| first(name)).collect();
    // The oldest pending member was evicted.
    assert!(groups.cell("forgotten").is_none());
    let unknown = join_error(groups.join("forgotten", member(&evicted)));
    assert_eq!(unknown, GroupError::UnknownMemberId);
    for number in [0, 99] {
        let again = groups.join(&names[number], member(&given[number]));
        assert_eq!(joined(again).await.generation, 1);
    }
}

#[tokio::test]
async fn rejected_join_creates_no_group() {
    let groups = groups(0);
    let empty = Join {
        protocols: Vec::new(),
        ..member("")
    };
    let error = join_error(groups.join("g", empty));
    assert_eq!(error, GroupError::InconsistentGroupProtocol);
    assert!(groups.cell("g").is_none());
}

#[tokio::test]
async fn deadline_task_ends_when_the_service_is_dropped() {
    let groups = groups(600_000);
    let weak = Arc::downgrade(&groups.shared);
    let pending = later(groups.join("g", member("")));
    drop(groups);
    // The sender is gone with its cell.
    assert!(pending.await.is_err());
    assert!(weak.upgrade().is_none());
}
