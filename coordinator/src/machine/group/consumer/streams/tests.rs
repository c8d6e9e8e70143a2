//! Partition counts, and what the assignor keeps in place.

use super::*;
use crate::machine::group::consumer::tests::{Cluster, at};
use crate::machine::group::consumer::{CallContext, ConsumerConfig, Heartbeat};

fn internal(names: &[&str]) -> Vec<InternalTopic> {
    let topic = |name: &&str| {
        let (name, partitions) = name.split_once(':').unwrap_or((name, "0"));
        InternalTopic {
            name: name.into(),
            partitions: partitions.parse().unwrap(),
            ..InternalTopic::default()
        }
    };
    names.iter().map(topic).collect()
}

/// The lists are of sources, repartition sources, sinks and changelogs. All inputs are joined.
fn subtopology(id: &str, [sources, repartitioned, sinks, changelogs]: [&[&str]; 4]) -> Subtopology {
    let all = |list: &[&str]| (0..).take(list.len()).collect();
    Subtopology {
        id: id.into(),
        sources: sources.iter().copied().map(Arc::from).collect(),
        repartition_sources: internal(repartitioned),
        repartition_sinks: sinks.iter().copied().map(Arc::from).collect(),
        changelogs: internal(changelogs),
        copartition_groups: vec![CopartitionGroup {
            sources: all(sources),
            repartition_sources: all(repartitioned),
        }],
    }
}

pub(super) fn counting() -> Arc<Topology> {
    let subtopologies = vec![
        subtopology("0", [&["words"], &[], &["by-word"], &[]]),
        subtopology("1", [&[], &["by-word"], &[], &["counts"]]),
    ];
    Arc::new(Topology::new(0, subtopologies).unwrap())
}

pub(super) fn join(member: &str, process: &str) -> StreamsHeartbeat {
    StreamsHeartbeat {
        member: Heartbeat {
            member_id: member.into(),
            rebalance_timeout_ms: Some(20_000),
            ..Heartbeat::default()
        },
        topology: Some(counting()),
        process_id: Some(process.into()),
        endpoint: Some(Endpoint {
            host: process.into(),
            port: 80,
        }),
        ..StreamsHeartbeat::default()
    }
}

pub(super) fn flat(tasks: &Numbers) -> Vec<String> {
    let ids = tasks.iter();
    (ids.flat_map(|(id, all)| all.iter().map(move |it| format!("{id}_{it}")))).collect()
}

#[test]
fn internal_topics_follow_their_writers_joins_and_what_exists() {
    let outcome = |joined: [&[&str]; 2], existing: &[(&str, u32)]| {
        let subtopologies = vec![
            subtopology("0", [&["a"], &[], &["r"], &[]]),
            subtopology("1", [joined[0], joined[1], &[], &["log"]]),
        ];
        let topology = Topology::new(0, subtopologies).unwrap();
        let count = |name: &str| Some(existing.iter().find(|it| it.0 == name)?.1);
        let layout = Layout::of(&topology, count);
        match layout.obstacle {
            None => format!("tasks {:?}", layout.tasks),
            Some(Status::MissingInternalTopics(all)) => {
                let all = all
                    .iter()
                    .map(|it| format!("{}:{}", it.name, it.partitions));
                all.collect::<Vec<_>>().join(" ")
            }
            Some(other) => other.to_string(),
        }
    };
    let alone = [&[][..], &["r"]];
    let fixed = [&[][..], &["r:2"]];
    assert_eq!(outcome(alone, &[]), "Source topics are missing: a");
    assert_eq!(outcome(alone, &[("a", 4)]), "r:4 log:4");
    assert_eq!(outcome(fixed, &[("a", 4)]), "r:2 log:2");
    assert_eq!(
        outcome([&["b"], &["r"]], &[("a", 4), ("b", 3)]),
        "r:3 log:3"
    );
    assert_eq!(
        outcome(alone, &[("a", 8), ("r", 4), ("log", 4)]),
        "tasks [8, 4]"
    );
    for (joined, existing, expected) in [
        (
            alone,
            [("r", 4), ("log", 3)],
            "log has 3 partitions, but must have 4",
        ),
        (
            fixed,
            [("r", 4), ("log", 4)],
            "r has 4 partitions, but must have 2",
        ),
        (
            [&["b"], &["r:2"]],
            [("b", 3), ("log", 3)],
            "b has 3, r has 2",
        ),
        ([&["b"], &["r"]], [("b", 3), ("r", 4)], "b has 3, r has 4"),
    ] {
        let found = outcome(joined, &[&existing[..], &[("a", 4)]].concat());
        assert!(found.contains(expected), "{found}");
    }
}

#[test]
fn inconsistent_topologies_are_rejected() {
    let plain = |id: &str, source: &str| subtopology(id, [&[source], &[], &[], &[]]);
    let mut out_of_range = plain("0", "a");
    out_of_range.copartition_groups[0].sources.push(-1);
    let many = (0..1001).map(|it| plain(&it.to_string(), &it.to_string()));
    let looped = [("0", "r", "s"), ("1", "s", "r")];
    let looped = looped.map(|(id, from, to)| subtopology(id, [&[], &[from], &[to], &[]]));
    for (subtopologies, error) in [
        (many.collect(), TopologyError::TooLarge),
        (vec![out_of_range], TopologyError::Index("0".into())),
        (looped.into(), TopologyError::Unresolvable("r".into())),
        (
            vec![plain("0", "a"), plain("0", "b")],
            TopologyError::DuplicateId("0".into()),
        ),
        (
            vec![plain("0", "a"), plain("1", "a")],
            TopologyError::DuplicateTopic("a".into()),
        ),
        (
            vec![subtopology("0", [&[]; 4])],
            TopologyError::NoInput("0".into()),
        ),
    ] {
        assert_eq!(Topology::new(0, subtopologies), Err(error));
    }
}

/// Applies the requests, and returns every member's target afterwards.
fn targets_after(
    group: &mut ConsumerGroup,
    requests: &[StreamsHeartbeat],
) -> Vec<[Vec<String>; 2]> {
    let mut cluster = Cluster::default();
    let mut config = ConsumerConfig::default();
    for topic in ["words", "by-word", "counts"] {
        cluster.set(topic, 6);
    }
    config.streams.numbers[2].0 = 0;
    config.streams.numbers[3].0 = 1;
    config.streams.numbers[4].0 = 0;
    for request in requests {
        let ctx = &mut CallContext::new(&config, &cluster, at(0));
        group.streams_heartbeat(request, ctx).unwrap();
    }
    let roster = &group.roster;
    let application = group.roster.application.as_ref().unwrap();
    let targets = roster.members.values().map(|it| application.target(it));
    targets
        .map(|it| [flat(&it.active), flat(&it.standby)])
        .collect()
}

#[test]
fn tasks_stay_or_go_where_their_state_is() {
    let group = &mut ConsumerGroup::with_topology(counting(), at(0));
    let two = targets_after(group, &[join("a", "a"), join("b", "b")]);
    let three = targets_after(group, &[join("c", "c")]);
    for (before, after) in two.iter().zip(&three) {
        assert!(after[0].len() == 4 && after[0].iter().all(|it| before[0].contains(it)));
    }
    let mut leave = join("c", "c");
    leave.member.epoch = -1;
    for (before, after) in three.iter().zip(targets_after(group, &[leave])) {
        let mut new = after[0]
            .iter()
            .filter(|it| it.starts_with('1') && !before[0].contains(it));
        assert!(new.all(|it| before[1].contains(it)), "{before:?} {after:?}");
    }
}

#[test]
fn a_restarted_process_gets_the_tasks_on_its_disk() {
    let group = &mut ConsumerGroup::with_topology(counting(), at(0));
    let mut cluster = Cluster::default();
    let config = ConsumerConfig::default();
    for topic in ["words", "by-word", "counts"] {
        cluster.set(topic, 2);
    }
    // Both join within the initial delay.
    for (id, partition, ms) in [("a", 1, 0), ("b", 0, 3000)] {
        let mut request = join(id, id);
        request.offsets = Some([(("1".into(), partition), 9)].into());
        let ctx = &mut CallContext::new(&config, &cluster, at(ms));
        group.streams_heartbeat(&request, ctx).unwrap();
    }
    let application = group.roster.application.as_ref().unwrap();
    let stateful = |id: &str| application.target(&group.roster.members[id]).active["1"].clone();
    assert_eq!([stateful("a"), stateful("b")], [[1], [0]]);
}

#[test]
fn a_plan_does_not_change_while_its_topics_are_created() {
    let subtopologies = vec![
        subtopology("0", [&["a"], &[], &["joined"], &[]]),
        subtopology("1", [&["b"], &["joined"], &["grouped"], &[]]),
        subtopology("2", [&[], &["grouped"], &[], &["log"]]),
    ];
    let topology = Topology::new(0, subtopologies).unwrap();
    let mut existing = BTreeMap::from([("a", 8), ("b", 4)]);
    let first = Layout::of(&topology, |it| existing.get(it).copied()).partitions;
    for topic in ["joined", "log"] {
        existing.insert(topic, first[topic]);
        let layout = Layout::of(&topology, |it| existing.get(it).copied());
        assert!(matches!(
            layout.obstacle,
            Some(Status::MissingInternalTopics(_))
        ));
        assert_eq!(layout.partitions, first);
    }
}
