//! Power cuts on ext4. No acknowledged or consumed record may be lost, whenever the cut happens,
//! including after a kill and a restart.
//!
//! `POWER_CUTS` sets the number of cuts per layout (default 100), and `POWER_CUTS_SEED` the seed.

use blackbox::{env_number, tell};
use tests::cuts::{Plan, run};

/// Disks that are tested in parallel, because each mostly waits.
const LANES: u32 = 3;

fn cut(store: &str) {
    let seed = env_number("POWER_CUTS_SEED", 1).unwrap();
    let plan = Plan {
        store: store.to_owned(),
        settings: Vec::new(),
        seed,
        cuts: u32::try_from(env_number("POWER_CUTS", 100).unwrap()).unwrap(),
    };
    let seeded = format!("{store} POWER_CUTS={} POWER_CUTS_SEED={seed}", plan.cuts);
    tell(&seeded);
    let done = run(&plan, LANES).unwrap_or_else(|error| panic!("{store}: {error:?}"));
    tell(&format!("{store} {done:?}"));
    assert_eq!(done.cuts, plan.cuts);
    assert!(done.promises > u64::from(plan.cuts), "{done:?}");
    assert!(done.compacted > 0 || plan.cuts < 20, "{done:?}");
}

#[test]
#[ignore = "stage power-cuts: needs root"]
fn the_journal_keeps_what_was_promised() {
    cut("sled:");
}

#[test]
#[ignore = "stage power-cuts: needs root"]
fn layout_kv_keeps_what_was_promised() {
    cut("sled:?layout=kv");
}

/// Proves that the test can fail: it must detect acknowledged writes that were not synced.
#[test]
#[ignore = "stage power-cuts: needs root"]
fn what_is_not_synced_is_missed() {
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
