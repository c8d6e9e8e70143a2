//! Races between brokers, each provoked at its exact step. The simulation checks that nothing is
//! lost, duplicated or left open, and that no epoch has two owners. Races that need a particular
//! request are in the wire tests (`brokers::races`).

mod deleted_topics;

use gateway::partition::CompactionRules;
use store_adapter::volume::memory::StepOp::{self, List, Read, Remove, Rename, SyncData};

use super::super::disk::Trap::{KillAfter, KillBefore, Pause};
use super::super::disk::{DiskRates, StepPattern};
use super::super::net::NetRates;
use super::super::plan::Plan;
use super::super::script::Move::{
    self, Arm, AwaitTrap, Drain, FailAssignmentReads, Heal, PowerCut, Resume, Work,
};
use super::super::script::Script;
use super::super::script::Selector::{Any, Controller, Follower, Other, Same};
use super::{TRIO_SEEDS, play};

/// Long enough for a session to time out and its areas to be taken over.
const TAKEOVER: Move = Work(1_500);

/// Plays the moves under a light load and without random faults. Returns the event log.
fn run_script_with(moves: &[Move], change: impl Fn(&mut Plan, &mut Script)) -> String {
    let mut script = Script {
        moves: moves.to_vec(),
        is_exact: true,
        ..Script::default()
    };
    let mut plan = Plan {
        net: NetRates::default(),
        disk: DiskRates {
            latency_us: 100,
            ..DiskRates::default()
        },
        topics: vec![1],
        producers: 1,
        batches: 100,
        readers: 1,
        churn: 0,
        committers: 1,
        members: 0,
        consumers: 0,
        txn_clients: 1,
        txns: 25,
        txn_timeout_ms: 5_000,
        poll_ms: 100,
        stale: false,
        database: false,
        kill_starts: 0,
        compaction: None,
        ..Plan::for_seed(TRIO_SEEDS.start)
    };
    change(&mut plan, &mut script);
    plan.trio = Some(script);
    let report = play(1, plan);
    assert!(report.violations.is_empty(), "{report}");
    report.log.join("\n")
}

fn run_script(moves: &[Move]) -> String {
    run_script_with(moves, |_, _| {})
}

#[test]
#[ignore = "stage simulation: is slow"]
fn leader_paused_around_fsync_writes_no_duplicate() {
    // After the sync, a leader checks its claim.
    for pattern in [
        StepPattern::at(SyncData, "/journal/"),
        StepPattern::at(Read, "owners/shard-"),
    ] {
        let log = run_script(&[Arm(Any, pattern.after(5), Pause), AwaitTrap, TAKEOVER, Heal]);
        assert!(log.split_once("pause").unwrap().1.contains("seals.json"));
    }
}

#[test]
#[ignore = "stage simulation: is slow"]
fn a_broker_that_misses_the_middle_assignment_reloads() {
    let away = [
        Work(300),
        FailAssignmentReads(Follower, true),
        Move::Pause(Same),
        TAKEOVER,
        Resume,
    ];
    // The only broker left to take the areas is their original owner.
    let back = [Work(500), Drain(Follower), Work(500), Heal];
    let rejoin = [Work(7_000), FailAssignmentReads(Same, false)];
    let log = run_script_with(&[&away[..], &rejoin, &back].concat(), |plan, _| {
        plan.txns = 80;
    });
    assert!(log.contains("is back under a later epoch"));
}

#[test]
#[ignore = "stage simulation: is slow"]
fn one_controller_remains_if_the_winner_dies_mid_claim() {
    let naming = StepPattern::at(Rename, "owners/controller/current.json");
    for trap in [KillBefore, KillAfter] {
        let moves = [
            Move::Pause(Controller),
            Arm(Any, naming, trap),
            AwaitTrap,
            TAKEOVER,
            Heal,
        ];
        run_script_with(&moves, |_, script| script.start_together = true);
    }
}

#[test]
fn an_assignment_lost_to_a_power_cut_gives_no_epoch_two_owners() {
    let unsynced = Arm(
        Controller,
        StepPattern::at(Rename, "assignment.json"),
        KillAfter,
    );
    run_script(&[
        unsynced,
        Move::Pause(Follower),
        AwaitTrap,
        Work(300),
        PowerCut,
        Heal,
    ]);
}

#[test]
#[ignore = "stage simulation: is slow"]
fn late_verification_opens_no_transaction() {
    // Most verifications cross brokers while all three have work.
    let moves = [
        Work(6_000),
        Drain(Any),
        Work(500),
        Heal,
        Drain(Any),
        Work(500),
        Heal,
    ];
    let log = run_script_with(&moves, |plan, script| {
        (plan.txns, plan.txn_timeout_ms, script.verify_delay_ms) = (100, 200, 950);
    });
    assert!(log.matches("ms late").count() > 5);
}

#[test]
#[ignore = "stage simulation: is slow"]
fn late_confirmation_of_a_rerouted_marker_is_ignored() {
    run_script(&[
        Arm(Any, StepPattern::at(Rename, ".done").after(2), Pause),
        AwaitTrap,
        TAKEOVER,
        TAKEOVER,
        Heal,
    ]);
}

#[test]
#[ignore = "stage simulation: is slow"]
fn crash_during_end_txn_leaves_one_marker_per_partition() {
    for pattern in [
        StepPattern::at(Rename, "txn_state/slot-").after(7),
        StepPattern::at(Rename, "marker_queue/"),
        StepPattern::at(SyncData, "/journal/").after(9),
        StepPattern::at(Rename, ".done"),
        StepPattern::at(Remove, ".done"),
    ] {
        let moves = [Arm(Any, pattern, KillAfter), AwaitTrap, TAKEOVER, Heal];
        run_script_with(&moves, |plan, script| {
            (plan.txns, script.lose_hints) = (12, true);
        });
    }
}

#[test]
#[ignore = "stage simulation: is slow"]
fn offsets_are_decided_once_while_their_slot_moves() {
    // The first write of a transaction's group stages its offsets, and the second decides them.
    for skip in [0, 1] {
        let write = StepPattern::at(Rename, "__consumer_offsets/txn-").after(skip);
        run_script(&[
            Arm(Any, write, Pause),
            AwaitTrap,
            TAKEOVER,
            Heal,
            Drain(Any),
            Heal,
        ]);
    }
}

#[test]
#[ignore = "stage simulation: is slow"]
fn an_old_owners_compaction_during_recovery_loses_nothing() {
    resume_compaction_during_recovery(Rename);
}

#[test]
#[ignore = "stage disks: takes half a minute"]
fn an_old_owners_file_removal_during_recovery_loses_nothing() {
    resume_compaction_during_recovery(Remove);
}

fn resume_compaction_during_recovery(op: StepOp) {
    let old = [Arm(Any, StepPattern::at(op, "/journal/"), Pause), AwaitTrap];
    let new_owner = [
        Arm(Other, StepPattern::at(List, "/journal"), Pause),
        AwaitTrap,
        Resume,
        Work(50),
    ];
    let death = [
        Resume,
        Arm(Same, StepPattern::at(Rename, "seals.json"), KillBefore),
        AwaitTrap,
    ];
    run_script_with(
        &[&old[..], &new_owner, &death, &[TAKEOVER, Heal]].concat(),
        |plan, _| {
            (plan.segment_bytes, plan.clean_ms, plan.think_ms) = (2_048, 20, 20);
            (plan.producers, plan.batches) = (2, 300);
            plan.compaction = Some(CompactionRules {
                min_dirty_ratio: 0,
                min_lag_ms: 0,
                max_lag_ms: 50,
                delete_retention_ms: 0,
            });
        },
    );
}
