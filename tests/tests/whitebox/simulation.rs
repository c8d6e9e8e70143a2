//! The deterministic simulation: many seeds without a violation, the same seed twice with the same
//! events, and every planted fault found.

use blackbox::scaled;
use tests::sim::scenario;

/// Seeds of the long run. They must detect the planted faults in transactions and groups.
const SEEDS: u64 = 300;
/// Seeds that must detect the planted faults in the log, ownership and idempotence.
const LOG_SEEDS: u64 = 200;
/// Seeds with three brokers in the long run.
const TRIO_SEEDS: usize = 30;
/// Seeds with a share group in the long run.
const SHARE_SEEDS: usize = 40;
/// Seeds with an outage of the store in the long run.
const OUTAGE_SEEDS: usize = 24;
/// Seeds that move partitions in the long run.
const MOVE_SEEDS: usize = 30;
/// The seeds are split among this many tests, so that they run in parallel.
const PARTS: u64 = 4;

/// The one seed to run, if the environment names one.
fn one_seed() -> Option<Result<u64, std::num::ParseIntError>> {
    let seed = std::env::var("FENCEPOST_SIM_SEED").ok()?;
    Some(seed.parse())
}

fn run_part(part: u64) {
    let mut failed = String::new();
    let seeds: Vec<u64> = match one_seed() {
        Some(Ok(seed)) if seed % PARTS == part => vec![seed],
        Some(Ok(_)) => Vec::new(),
        Some(Err(error)) => {
            failed = format!("FENCEPOST_SIM_SEED: {error}");
            Vec::new()
        }
        None => {
            let seeds =
                (0..scaled(24, SEEDS)).chain(scenario::TRIO_SEEDS.take(scaled(3, TRIO_SEEDS)));
            let seeds = seeds.chain(scenario::SHARE_SEEDS.take(scaled(5, SHARE_SEEDS)));
            let seeds = seeds.chain(scenario::OUTAGE_SEEDS.take(scaled(3, OUTAGE_SEEDS)));
            let seeds = seeds.chain(scenario::MOVE_SEEDS.take(scaled(4, MOVE_SEEDS)));
            seeds.filter(|seed| seed % PARTS == part).collect()
        }
    };
    for seed in seeds {
        let report = scenario::run(seed);
        if !report.violations.is_empty() {
            failed.push_str(&report.to_string());
        }
    }
    assert!(failed.is_empty(), "{failed}");
}

#[test]
#[ignore = "stage simulation: takes minutes"]
fn seeds_hold_part_0() {
    run_part(0);
}

#[test]
#[ignore = "stage simulation: takes minutes"]
fn seeds_hold_part_1() {
    run_part(1);
}

#[test]
#[ignore = "stage simulation: takes minutes"]
fn seeds_hold_part_2() {
    run_part(2);
}

#[test]
#[ignore = "stage simulation: takes minutes"]
fn seeds_hold_part_3() {
    run_part(3);
}

/// The slice of the simulation that CI runs.
#[test]
#[ignore = "stage seeds: takes much CPU time"]
fn first_seeds_pass_and_two_are_deterministic() {
    run_first_seeds(&[0, 2], |seed| [7, 10].contains(&seed));
}

#[test]
#[ignore = "stage simulation: takes minutes"]
fn first_seeds_pass_and_are_deterministic() {
    run_first_seeds(&[0, 1, 2, 3, 4], |_| true);
}

#[test]
#[ignore = "stage seeds: takes much CPU time"]
fn work_moves_only_if_another_broker_reaches_the_store() {
    // One broker is cut off, and then all three.
    for seed in [0, 2].map(|number| scenario::OUTAGE_SEEDS.start + number) {
        let report = scenario::run(seed);
        assert!(report.violations.is_empty(), "{report}");
    }
}

#[test]
fn partitions_move_during_faults() {
    let report = scenario::run(scenario::MOVE_SEEDS.start + 3);
    assert!(report.violations.is_empty(), "{report}");
    assert!(
        report
            .log
            .iter()
            .any(|it| it.contains("has moved to shard"))
    );
}

fn run_first_seeds(share_kinds: &[u64], runs_twice: fn(u64) -> bool) {
    // Every kind of plan, see `plan.rs`.
    let seeds = (0..12).chain(scenario::TRIO_SEEDS.take(1));
    let first_share = scenario::SHARE_SEEDS.start;
    for seed in seeds.chain(share_kinds.iter().map(|kind| first_share + kind)) {
        let one = scenario::run(seed);
        assert!(one.violations.is_empty(), "{one}");
        assert!(
            one.log.len() > 1000,
            "seed {seed}: {} events",
            one.log.len()
        );
        if !runs_twice(seed) {
            continue;
        }
        let two = scenario::run(seed);
        let differs = one.log.iter().zip(&two.log).position(|(a, b)| a != b);
        if let Some(at) = differs {
            panic!("seed {seed}: {:?} and {:?}", one.log[at], two.log[at]);
        }
        assert_eq!(one.log.len(), two.log.len(), "seed {seed}");
    }
}

/// Every planted fault is found by a seed: proof that the checkers can fail, one by one.
mod planted {
    use store_adapter::fault::{Fault, Flaw, plant, plant_flaw};

    use super::{LOG_SEEDS, SEEDS, SHARE_SEEDS, scenario};

    /// The number of seeds within which `fault` must be detected.
    fn seed_limit(fault: Fault) -> u64 {
        match fault {
            Fault::WindowBeforeCommit
            | Fault::DuplicateEarly
            | Fault::NoClaimCheck
            | Fault::NoSecondSweep
            | Fault::SnapshotUnchecked
            | Fault::DirectoryNotSynced
            | Fault::TailNotSynced
            | Fault::BlockBeforeDurable => LOG_SEEDS,
            _ => SEEDS,
        }
    }

    /// Plants `fault` on this thread, which runs one simulation at a time, and searches for a seed
    /// that detects it.
    fn assert_detected(fault: Fault) {
        assert!(Fault::ALL.contains(&fault));
        plant(Some(fault));
        let seeds = seed_limit(fault);
        let found = (0..seeds).find(|seed| !scenario::run(*seed).violations.is_empty());
        plant(None);
        assert!(found.is_some(), "no seed below {seeds} finds {fault:?}");
        let report = scenario::run(found.unwrap_or_default());
        assert!(
            report.violations.is_empty(),
            "{fault:?} is not what {report}"
        );
    }

    /// Searches for a seed in which `flaw` causes a violation that contains `text`.
    fn assert_causes(flaw: Flaw, text: &str, mut seeds: impl Iterator<Item = u64>) {
        plant_flaw(Some(flaw));
        let found = seeds.find(|seed| {
            let violations = scenario::run(*seed).violations;
            violations.iter().any(|found| found.contains(text))
        });
        plant_flaw(None);
        let report = scenario::run(found.expect("no seed detects the flaw"));
        assert!(report.violations.is_empty(), "{report}");
    }

    /// The violation must be the acknowledged record that the log lacks, not an error code.
    #[test]
    #[ignore = "stage seeds: takes much CPU time"]
    fn reuse_acknowledged() {
        assert_causes(Flaw::ReuseAcknowledged, " and now ", 0..SEEDS);
    }

    #[test]
    #[ignore = "stage simulation: takes minutes"]
    fn share_ack_before_durable() {
        let seeds = scenario::SHARE_SEEDS.take(SHARE_SEEDS);
        assert_causes(Flaw::ShareAckBeforeDurable, "delivered after its", seeds);
    }

    #[test]
    #[ignore = "stage simulation: takes minutes"]
    fn task_not_revoked() {
        let seeds = (0..SEEDS).filter(|seed| seed % 6 == 4);
        assert_causes(Flaw::TaskNotRevoked, "two members own partitions", seeds);
    }

    #[test]
    #[ignore = "stage simulation: takes minutes"]
    fn dead_letter_forgotten() {
        let seeds = scenario::SHARE_SEEDS.take(SHARE_SEEDS);
        assert_causes(Flaw::DeadLetterForgotten, "has no dead letter", seeds);
    }

    #[test]
    #[ignore = "stage simulation: takes minutes"]
    fn share_leader_unconfirmed() {
        // The old leader delivers a finished record, or repeats a delivery count.
        let takeovers = scenario::SHARE_SEEDS.filter(|seed| seed % 5 == 1);
        let seeds = takeovers.take(2 * SHARE_SEEDS);
        assert_causes(Flaw::ShareLeaderUnconfirmed, "deliver", seeds);
    }

    #[test]
    #[ignore = "stage simulation: takes minutes"]
    fn source_not_sealed() {
        let seeds = scenario::MOVE_SEEDS.take(super::MOVE_SEEDS);
        assert_causes(Flaw::SourceNotSealed, "their leftovers remain", seeds);
    }

    #[test]
    #[ignore = "stage simulation: takes minutes"]
    fn covers_before_recovery() {
        let seeds = scenario::OUTAGE_SEEDS.take(super::OUTAGE_SEEDS);
        assert_causes(Flaw::CoversBeforeRecovery, "moved needlessly", seeds);
    }

    #[test]
    #[ignore = "stage simulation: takes minutes"]
    fn offset_before_durable() {
        assert_detected(Fault::OffsetBeforeDurable);
    }

    #[test]
    #[ignore = "stage simulation: takes minutes"]
    fn offsets_not_read() {
        assert_detected(Fault::OffsetsNotRead);
    }

    #[test]
    #[ignore = "stage simulation: takes minutes"]
    fn window_before_commit() {
        assert_detected(Fault::WindowBeforeCommit);
    }

    #[test]
    #[ignore = "stage simulation: takes minutes"]
    fn duplicate_early() {
        assert_detected(Fault::DuplicateEarly);
    }

    #[test]
    #[ignore = "stage simulation: takes minutes"]
    fn no_claim_check() {
        assert_detected(Fault::NoClaimCheck);
    }

    #[test]
    #[ignore = "stage simulation: takes minutes"]
    fn no_second_sweep() {
        assert_detected(Fault::NoSecondSweep);
    }

    #[test]
    #[ignore = "stage simulation: takes minutes"]
    fn snapshot_unchecked() {
        assert_detected(Fault::SnapshotUnchecked);
    }

    #[test]
    #[ignore = "stage simulation: takes minutes"]
    fn directory_not_synced() {
        assert_detected(Fault::DirectoryNotSynced);
    }

    #[test]
    #[ignore = "stage simulation: takes minutes"]
    fn tail_not_synced() {
        assert_detected(Fault::TailNotSynced);
    }

    #[test]
    #[ignore = "stage simulation: takes minutes"]
    fn draft_not_synced() {
        assert_detected(Fault::DraftNotSynced);
    }

    #[test]
    #[ignore = "stage simulation: takes minutes"]
    fn compacted_file_dropped() {
        assert_causes(
            Flaw::CompactedFileDropped,
            "",
            0..seed_limit(Fault::JoinedNotWhole),
        );
    }

    #[test]
    #[ignore = "stage simulation: takes minutes"]
    fn joined_not_whole() {
        assert_detected(Fault::JoinedNotWhole);
    }

    #[test]
    #[ignore = "stage simulation: takes minutes"]
    fn block_before_durable() {
        assert_detected(Fault::BlockBeforeDurable);
    }

    #[test]
    #[ignore = "stage simulation: takes minutes"]
    fn window_not_replayed() {
        assert_detected(Fault::WindowNotReplayed);
    }

    #[test]
    #[ignore = "stage simulation: takes minutes"]
    fn rejoin_without_abort() {
        assert_detected(Fault::RejoinWithoutAbort);
    }

    #[test]
    #[ignore = "stage simulation: takes minutes"]
    fn not_verified() {
        assert_detected(Fault::NotVerified);
    }

    #[test]
    #[ignore = "stage simulation: takes minutes"]
    fn prepare_before_durable() {
        assert_detected(Fault::PrepareBeforeDurable);
    }

    #[test]
    #[ignore = "stage simulation: takes minutes"]
    fn marker_repeated() {
        assert_detected(Fault::MarkerRepeated);
    }

    #[test]
    #[ignore = "stage simulation: takes minutes"]
    fn staged_in_memory() {
        assert_detected(Fault::StagedInMemory);
    }

    #[test]
    #[ignore = "stage simulation: takes minutes"]
    fn fence_judges_markers() {
        assert_detected(Fault::FenceJudgesMarkers);
    }

    #[test]
    #[ignore = "stage simulation: takes minutes"]
    fn owed_dropped() {
        assert_detected(Fault::OwedDropped);
    }

    #[test]
    #[ignore = "stage simulation: takes minutes"]
    fn newest_not_kept() {
        assert_detected(Fault::NewestNotKept);
    }

    #[test]
    #[ignore = "stage simulation: takes minutes"]
    fn gate_left_out() {
        assert_detected(Fault::GateLeftOut);
    }

    #[test]
    #[ignore = "stage simulation: takes minutes"]
    fn unread_shown() {
        assert_detected(Fault::UnreadShown);
    }

    #[test]
    #[ignore = "stage simulation: takes minutes"]
    fn owed_not_shown() {
        assert_detected(Fault::OwedNotShown);
    }

    #[test]
    #[ignore = "stage simulation: takes minutes"]
    fn sync_before_durable() {
        assert_detected(Fault::SyncBeforeDurable);
    }

    #[test]
    #[ignore = "stage simulation: takes minutes"]
    fn others_not_asked() {
        assert_detected(Fault::OthersNotAsked);
    }
}
