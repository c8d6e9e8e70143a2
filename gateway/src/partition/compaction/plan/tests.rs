use super::*;
use crate::partition::testing::{SeededRng, pieces};

/// A log of four cleanable pieces of 100 bytes. The last is in the active file.
const INPUT: PlannerInput = PlannerInput {
    clean_upto: 0,
    settled: 30,
    upto: 40,
    now_ms: 1_000,
    may_seal: true,
    segment_bytes: 1_000_000,
    segment_ms: 1_000_000,
};
const FOUR_PIECES: [(u64, i64); 4] = [(100, 0), (100, 100), (100, 200), (100, 300)];

fn planned(rules: CompactionRules, input: PlannerInput) -> Option<(i64, bool)> {
    planned_with_clean(rules, input, 0)
}

fn planned_with_clean(
    rules: CompactionRules,
    input: PlannerInput,
    clean_bytes: u64,
) -> Option<(i64, bool)> {
    let mut planner = Planner::new(rules, input);
    for piece in pieces(&FOUR_PIECES) {
        planner.push(&piece);
    }
    let plan = planner.finish(clean_bytes);
    assert!(plan.is_none() || !planner.has_nothing_to_clean());
    plan.map(|plan| (plan.upto, plan.seal))
}

#[test]
fn dirty_ratio_decides_whether_a_pass_is_due() {
    let rules = CompactionRules::default();
    assert_eq!(planned(rules, INPUT), Some((40, false)));
    for (clean_bytes, expected) in [(299, Some((40, false))), (300, None), (10_000, None)] {
        let found = planned_with_clean(rules, INPUT, clean_bytes);
        assert_eq!(found, expected, "{clean_bytes}");
    }
    let eager = CompactionRules {
        min_dirty_ratio: 0,
        ..rules
    };
    let mostly_clean = planned_with_clean(eager, INPUT, 1 << 40);
    assert_eq!(mostly_clean, Some((40, false)));
    let never = CompactionRules {
        min_dirty_ratio: RATIO_ONE,
        ..rules
    };
    assert_eq!(planned(never, INPUT), None);
    // Neither the clean section nor the active file counts as dirty.
    assert_eq!(
        planned(
            eager,
            PlannerInput {
                clean_upto: 30,
                ..INPUT
            }
        ),
        None
    );
    assert_eq!(
        planned(
            eager,
            PlannerInput {
                settled: 0,
                ..INPUT
            }
        ),
        None
    );
}

#[test]
fn plan_ends_at_the_upper_bound() {
    let eager = CompactionRules {
        min_dirty_ratio: 0,
        ..CompactionRules::default()
    };
    for (upto, expected) in [(40, Some((40, false))), (25, Some((25, false))), (0, None)] {
        assert_eq!(
            planned(eager, PlannerInput { upto, ..INPUT }),
            expected,
            "{upto}"
        );
    }
}

#[test]
fn planner_is_idle_if_the_first_piece_is_within_min_lag() {
    let rules = CompactionRules {
        min_lag_ms: 1_001,
        ..CompactionRules::default()
    };
    let mut planner = Planner::new(rules, INPUT);
    assert!(!planner.has_nothing_to_clean());
    planner.push(&pieces(&FOUR_PIECES)[0]);
    assert!(planner.has_nothing_to_clean());
}

#[test]
fn records_within_min_compaction_lag_are_excluded() {
    for (min_lag_ms, expected) in [
        (700, Some((40, false))),
        (701, Some((30, false))),
        (801, Some((20, false))),
        (1001, None),
    ] {
        let rules = CompactionRules {
            min_lag_ms,
            min_dirty_ratio: 0,
            ..CompactionRules::default()
        };
        assert_eq!(planned(rules, INPUT), expected, "{min_lag_ms}");
    }
}

#[test]
fn max_compaction_lag_overrides_the_dirty_ratio() {
    let planned = |rules, input| planned_with_clean(rules, input, 1 << 40);
    for (max_lag_ms, expected) in [(999, Some((40, true))), (1_000, None)] {
        let rules = CompactionRules {
            max_lag_ms,
            ..CompactionRules::default()
        };
        assert_eq!(planned(rules, INPUT), expected, "{max_lag_ms}");
        // The pass is also due if the active file may not be sealed.
        let open = PlannerInput {
            may_seal: false,
            ..INPUT
        };
        assert_eq!(
            planned(rules, open),
            expected.map(|(upto, _)| (upto, false))
        );
        // It is not due if all records are in that file.
        let open = PlannerInput { settled: 0, ..open };
        assert_eq!(planned(rules, open), None);
    }
}

#[test]
fn segment_bytes_or_segment_ms_seals_the_active_file() {
    let rules = CompactionRules::default();
    for (segment_bytes, segment_ms, seal) in [
        (99, 1_000, true),
        (100, 1_000, false),
        (100, 699, true),
        (100, 700, false),
    ] {
        let input = PlannerInput {
            segment_bytes,
            segment_ms,
            ..INPUT
        };
        let what = format!("{segment_bytes} {segment_ms}");
        assert_eq!(planned(rules, input), Some((40, seal)), "{what}");
    }
}

#[test]
fn precheck_on_parts_never_misses_a_due_pass() {
    let (mut due, mut not_due, mut ruled_out) = (0, 0, 0);
    for case in 0..20_000 {
        let mut rng = SeededRng(case);
        let count = rng.below(7) + 1;
        let log: Vec<(u64, i64)> = (0..count)
            .map(|_| (rng.below(99).unsigned_abs() + 1, rng.below(1_000)))
            .collect();
        let log = pieces(&log);
        let settled = rng.below(count + 1);
        let clean = rng.below(settled + 1);
        let or_never = |number: i64, never: i64| if number % 2 == 0 { number } else { never };
        let input = PlannerInput {
            clean_upto: clean * 10,
            settled: settled * 10,
            upto: rng.below(count * 10 + 1),
            now_ms: 1_000 + rng.below(1_000),
            may_seal: rng.below(2) == 0,
            segment_bytes: rng.below(300) + 1,
            segment_ms: rng.below(2_000) + 1,
        };
        let rules = CompactionRules {
            min_dirty_ratio: u32::try_from(rng.below(RATIO_ONE.into())).unwrap(),
            min_lag_ms: or_never(rng.below(1_000), 0),
            max_lag_ms: or_never(rng.below(2_000), i64::MAX),
            ..CompactionRules::default()
        };
        let settled = usize::try_from(settled).unwrap();
        let clean = usize::try_from(clean).unwrap();
        let mut planner = Planner::new(rules, input);
        for piece in &log[clean..] {
            planner.push(piece);
        }
        let bytes = |pieces: &[BatchRange]| pieces.iter().map(|piece| piece.bytes).sum::<u64>();
        let is_due = planner.finish(bytes(&log[..clean])).is_some();
        // Merge pieces of sealed files into parts. In the active file, each piece is its own part.
        let mut parts: Vec<BatchRange> = Vec::new();
        for (at, piece) in log.iter().enumerate() {
            match parts.last_mut() {
                Some(last) if at < settled && rng.below(2) == 0 => {
                    last.last = piece.last;
                    last.bytes += piece.bytes;
                    last.max_timestamp = last.max_timestamp.max(piece.max_timestamp);
                }
                _ => parts.push(*piece),
            }
        }
        let mut planner = Planner::new(rules, input);
        if let Some(first) = log.get(clean) {
            planner.set_first_dirty_timestamp(first.max_timestamp);
        }
        for part in &parts {
            planner.push_part(part);
        }
        let clean = parts.iter().filter(|part| part.last < input.clean_upto);
        let may_be = planner.finish(clean.map(|part| part.bytes).sum()).is_some();
        assert!(may_be || !is_due, "case {case}");
        due += u32::from(is_due);
        not_due += u32::from(!is_due);
        ruled_out += u32::from(!may_be);
    }
    assert!(
        due > 2_000 && ruled_out > not_due / 2,
        "{due} due, {ruled_out} of {not_due}"
    );
}
