use gateway_commands::checks::Policy;
use twox_hash::XxHash64;

use super::*;

/// The names that the low bits of `mask` select.
fn names(prefix: &str, mask: u64) -> Names {
    let chosen = (0..6).filter(|bit| mask >> bit & 1 == 1);
    chosen.map(|it| format!("{prefix}{it}")).collect()
}

#[test]
fn random_moves_get_the_verdict_of_a_bitmask_model() {
    let mut stopped = 0;
    for seed in 0..2_000 {
        let bits = |n: u8| XxHash64::oneshot(seed, &[n]) & 63;
        let sparse = |n| bits(n) & bits(n + 100);
        let masks = [0, 1, 2].map(|n| (sparse(n), sparse(n + 10), bits(n + 20) > 15));
        let moving = bits(30);
        let unready = sparse(31);
        let rest = !moving & bits(32);
        let producers = masks.map(|(topics, groups, is_transactional)| Producer {
            name: String::new(),
            is_transactional,
            topics: names("t", topics),
            groups: names("g", groups),
        });
        let links = Links {
            producers: producers.into(),
            ..Links::default()
        };
        let unready_groups = names("g", unready).into_iter();
        let step = Move {
            topics: names("t", moving),
            rest: names("t", rest),
            unready_groups: unready_groups.map(|it| (it, String::new())).collect(),
            ..Move::default()
        };
        let splits = masks.iter().any(|(topics, groups, is_transactional)| {
            *is_transactional && topics & moving != 0 && topics & rest | groups & unready != 0
        });
        let stops = |step: &Move| {
            links
                .checks(step)
                .iter()
                .any(|it| Policy::new(true).stops(it))
        };
        assert_eq!(stops(&step), splits, "seed {seed}");
        stopped += u32::from(splits);
        for topics in links.sets(&names("t", 63)) {
            let rest = &names("t", 63) - &topics;
            let whole = Move {
                topics,
                rest,
                ..Move::default()
            };
            assert!(!stops(&whole), "seed {seed}");
        }
    }
    assert!((500..1_500).contains(&stopped), "{stopped}");
}

#[test]
fn missing_evidence_matters_only_if_something_stays_behind() {
    let gap = Gap {
        reason: String::new(),
        is_unreachable: false,
    };
    let links = Links {
        topic_gaps: [gap].into(),
        ..Links::default()
    };
    let unknown = |step| links.checks(&step).iter().filter(|it| !it.holds()).count();
    assert_eq!(unknown(Move::default()), 0);
    let partial = Move {
        rest: names("t", 1),
        ..Move::default()
    };
    assert_eq!(unknown(partial), 1);
}

#[test]
fn the_producers_of_one_group_form_one_set() {
    let producers = [1, 2].map(|topics| Producer {
        is_transactional: true,
        topics: names("t", topics),
        groups: names("g", 1),
        ..Producer::default()
    });
    let links = Links {
        producers: producers.into(),
        ..Links::default()
    };
    let sets = links.with_instances_joined().sets(&names("t", 1));
    assert_eq!(sets, [names("t", 3)]);
}
