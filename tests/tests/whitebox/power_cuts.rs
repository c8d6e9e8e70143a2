//! Power cuts on ext4. No acknowledged or consumed record may be lost, whenever the cut happens,
//! including after a kill and a restart.
//!
//! `POWER_CUTS` sets the number of cuts per layout, and `POWER_CUTS_SEED` the seed.

use blackbox::{env_number, print_uncaptured, scaled};
use tests::cuts::{Plan, run};

/// Disks that are tested in parallel, because each mostly waits.
const PARALLEL_DISKS: u32 = 3;

fn run_power_cuts(store: &str) {
    let seed = env_number("POWER_CUTS_SEED", 1).unwrap();
    let plan = Plan {
        store: store.to_owned(),
        settings: Vec::new(),
        seed,
        cuts: u32::try_from(env_number("POWER_CUTS", scaled(40, 100)).unwrap()).unwrap(),
    };
    let seeded = format!("{store} POWER_CUTS={} POWER_CUTS_SEED={seed}", plan.cuts);
    print_uncaptured(&seeded);
    let done = run(&plan, PARALLEL_DISKS).unwrap_or_else(|error| panic!("{store}: {error:?}"));
    print_uncaptured(&format!("{store} {done:?}"));
    assert_eq!(done.cuts, plan.cuts);
    assert!(done.acks > u64::from(plan.cuts), "{done:?}");
    assert!(done.compacted > 0 || plan.cuts < 20, "{done:?}");
}

#[test]
#[ignore = "stage disks: needs root"]
fn journal_keeps_acknowledged_writes() {
    run_power_cuts("sled:");
}

#[test]
#[ignore = "stage disks: needs root"]
fn layout_kv_keeps_acknowledged_writes() {
    run_power_cuts("sled:?layout=kv");
}

/// Proves that the test can fail: it must detect acknowledged writes that were not synced.
#[test]
#[ignore = "stage disks: needs root"]
fn loss_of_unsynced_writes_is_detected() {
    let plan = Plan {
        store: "sled:".to_owned(),
        settings: vec!["flush.policy=os".to_owned()],
        seed: 1,
        cuts: 20,
    };
    let missed = run(&plan, 1).expect_err("nothing was lost").to_string();
    println!("{}", missed.lines().next().unwrap_or_default());
    assert!(missed.starts_with("seed 1, "), "{missed}");
}
