//! Races between brokers, each provoked at its exact step. The simulation checks that nothing is
//! lost, duplicated or left open, and that no epoch has two owners. Races that need a particular
//! request are in the wire tests (`brokers::races`).

use gateway::partition::CompactionRules;
use store_adapter::volume::memory::StepOp::{List, Read, Remove, Rename, SyncData};

use super::super::disk::Trap::{KillBefore, KillBehind, Pause};
use super::super::disk::{DiskRates, Spot};
use super::super::net::NetRates;
use super::super::plan::Plan;
use super::super::script::Move::{self, Arm, Deafen, Drain, Heal, PowerCut, Resume, Sprung, Work};
use super::super::script::Script;
use super::super::script::Who::{Any, Controller, Follower, Other, Same};
use super::{TRIO_SEEDS, play};

/// Long enough for a session to time out and its areas to be taken over.
const TAKEOVER: Move = Work(1_500);

/// Plays the moves under a light load and without random faults. Returns the event log.
fn hold_with(moves: &[Move], change: impl Fn(&mut Plan, &mut Script)) -> String {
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
        kill_starts: 0,
        compaction: None,
        ..Plan::of(TRIO_SEEDS.start)
    };
    change(&mut plan, &mut script);
    plan.trio = Some(script);
    let report = play(1, plan);
    assert!(report.violations.is_empty(), "{report}");
    report.log.join("\n")
}

fn hold(moves: &[Move]) -> String {
    hold_with(moves, |_, _| {})
}

#[test]
fn a_leader_that_pauses_around_its_sync_leaves_one_copy() {
    // After the sync, a leader checks its claim.
    for spot in [
        Spot::at(SyncData, "/journal/"),
        Spot::at(Read, "owners/shard-"),
    ] {
        let log = hold(&[Arm(Any, spot.after(5), Pause), Sprung, TAKEOVER, Heal]);
        assert!(log.split_once("pause").unwrap().1.contains("seals.json"));
    }
}

#[test]
fn a_broker_that_misses_the_middle_assignment_reloads() {
    let away = [
        Work(300),
        Deafen(Follower, true),
        Move::Pause(Same),
        TAKEOVER,
        Resume,
    ];
    // The only broker left to take the areas is their original owner.
    let back = [Work(500), Drain(Follower), Work(500), Heal];
    let rejoin = [Work(7_000), Deafen(Same, false)];
    let log = hold_with(&[&away[..], &rejoin, &back].concat(), |plan, _| {
        plan.txns = 80;
    });
    assert!(log.contains("is back under a later epoch"));
}

#[test]
fn one_controller_remains_after_a_winner_dies_halfway() {
    let naming = Spot::at(Rename, "owners/controller/current.json");
    for trap in [KillBefore, KillBehind] {
        let moves = [
            Move::Pause(Controller),
            Arm(Any, naming, trap),
            Sprung,
            TAKEOVER,
            Heal,
        ];
        hold_with(&moves, |_, script| script.start_together = true);
    }
}

#[test]
fn an_assignment_lost_to_a_power_cut_gives_no_epoch_two_owners() {
    let unsynced = Arm(Controller, Spot::at(Rename, "assignment.json"), KillBehind);
    hold(&[
        unsynced,
        Move::Pause(Follower),
        Sprung,
        Work(300),
        PowerCut,
        Heal,
    ]);
}

#[test]
fn a_late_approval_opens_no_transaction() {
    let moves = [
        Work(500),
        Drain(Any),
        Work(500),
        Heal,
        Drain(Any),
        Work(500),
        Heal,
    ];
    let log = hold_with(&moves, |plan, script| {
        (plan.txns, plan.txn_timeout_ms, script.approval_delay_ms) = (40, 200, 950);
    });
    assert!(log.matches("ms late").count() > 5);
}

#[test]
fn a_late_confirmation_of_a_rerouted_marker_confirms_nothing() {
    hold(&[
        Arm(Any, Spot::at(Rename, ".done").after(2), Pause),
        Sprung,
        TAKEOVER,
        TAKEOVER,
        Heal,
    ]);
}

#[test]
fn every_partition_gets_one_marker_whoever_dies_during_end_txn() {
    for spot in [
        Spot::at(Rename, "txn_state/slot-").after(7),
        Spot::at(Rename, "marker_queue/"),
        Spot::at(SyncData, "/journal/").after(9),
        Spot::at(Rename, ".done"),
        Spot::at(Remove, ".done"),
    ] {
        let moves = [Arm(Any, spot, KillBehind), Sprung, TAKEOVER, Heal];
        hold_with(&moves, |plan, script| {
            (plan.txns, script.lose_hints) = (12, true);
        });
    }
}

#[test]
fn offsets_are_decided_once_while_their_slot_moves() {
    // The first write of a transaction's group stages its offsets, and the second decides them.
    for skip in [0, 1] {
        let write = Spot::at(Rename, "__consumer_offsets/txn-").after(skip);
        hold(&[
            Arm(Any, write, Pause),
            Sprung,
            TAKEOVER,
            Heal,
            Drain(Any),
            Heal,
        ]);
    }
}

#[test]
fn an_old_owners_compaction_during_recovery_loses_nothing() {
    for op in [Rename, Remove] {
        let old = [Arm(Any, Spot::at(op, "/journal/"), Pause), Sprung];
        let taker = [
            Arm(Other, Spot::at(List, "/journal"), Pause),
            Sprung,
            Resume,
            Work(50),
        ];
        let death = [
            Resume,
            Arm(Same, Spot::at(Rename, "seals.json"), KillBefore),
            Sprung,
        ];
        hold_with(
            &[&old[..], &taker, &death, &[TAKEOVER, Heal]].concat(),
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
}
