//! Crashes a broker at every volume step of a workload, with and without a power cut.

use std::collections::{BTreeMap, BTreeSet};

use store_adapter::ids::LogId;
use uuid::Uuid;

use super::super::{ClusterNode, Levels, PartitionFile, TopicError};
use super::new_topic;
use super::world::{Interrupt, InterruptMode, ProcessId, Site, World};
use crate::volume::format::{Extra, Manifest};

/// The results that the broker acknowledged before the crash.
#[derive(Debug, Clone, Default)]
struct Acknowledged {
    cluster_id: Option<String>,
    instance: u64,
    controller_epoch: u64,
    version: u64,
    /// Topics that must exist.
    created: BTreeMap<String, Uuid>,
    /// Topic IDs that must be deleted.
    deleted: BTreeSet<Uuid>,
    /// Topics with a change whose outcome is unknown.
    in_doubt: BTreeSet<String>,
    ids: BTreeSet<Uuid>,
    manifest: Option<(LogId, i64)>,
    /// The last acknowledged feature epoch, which equals the feature level.
    features: i64,
}

impl Acknowledged {
    fn record_view(&mut self, node: &ClusterNode) {
        let view = node.view();
        self.cluster_id = Some(view.cluster_id.to_string());
        self.instance = node.instance();
        self.controller_epoch = view.assignment.controller_epoch;
        self.version = view.assignment.version;
    }
}

/// Creates, deletes and recreates topics, finalizes features, writes a manifest and stops. Returns
/// `None` if the broker hangs.
fn run_workload(world: &World, node: &ClusterNode, acked: &mut Acknowledged) -> Option<()> {
    for name in ["a", "b", "a"] {
        if let Some(id) = acked.created.remove(name) {
            acked.in_doubt.insert(name.to_owned());
            let node = node.clone();
            let deleted = world.run(async move { node.delete_topic(id).await })?;
            deleted.unwrap();
            acked.in_doubt.remove(name);
            acked.deleted.insert(id);
        }
        acked.in_doubt.insert(name.to_owned());
        let (caller, new) = (node.clone(), new_topic(name, 2));
        let topic = world.run(async move { caller.create_topic(new).await })?;
        let topic = topic.unwrap();
        acked.in_doubt.remove(name);
        assert!(acked.ids.insert(topic.id));
        acked.created.insert(name.to_owned(), topic.id);
        acked.record_view(node);
    }
    for level in [1, 2] {
        let (caller, levels) = (node.clone(), Levels::from([("f".to_owned(), level)]));
        let finalized = world.run(async move { caller.finalize_features(levels).await })?;
        finalized.unwrap();
        acked.features = level.into();
    }
    let log = LogId {
        topic: acked.created["b"],
        partition: 1,
    };
    for high_watermark in [5, 7] {
        let manifest = PartitionFile::Manifest(Manifest {
            epoch: 0,
            high_watermark,
            log_start_offset: 0,
            topic_id: None,
            extra: Extra::new(),
        });
        let caller = node.clone();
        let wrote = world.run(async move { caller.write_partition(log, manifest).await })?;
        wrote.unwrap();
        acked.manifest = Some((log, high_watermark));
    }
    let caller = node.clone();
    world.run(async move { caller.stop().await })?.unwrap();
    Some(())
}

/// Restarts the broker and checks that nothing acknowledged was lost.
fn check(site: &Site, acked: &Acknowledged, process: ProcessId, context: &str) -> ClusterNode {
    let node = site.start(process);
    let view = node.view();
    assert!(
        node.corrupt_files().is_empty(),
        "{context}: {:?}",
        node.corrupt_files()
    );
    if let Some(cluster_id) = &acked.cluster_id {
        assert_eq!(&*view.cluster_id, cluster_id, "{context}");
    }
    assert!(node.instance() > acked.instance, "{context}");
    let (features, level) = (&view.features, view.features.levels.get("f"));
    assert_eq!(level.map_or(0, |level| i64::from(*level)), features.epoch);
    assert!(features.epoch >= acked.features, "{context}");
    let assignment = &view.assignment;
    assert!(
        assignment.controller_epoch > acked.controller_epoch,
        "{context}"
    );
    assert!(assignment.version > acked.version, "{context}");
    for (name, id) in &acked.created {
        let topic = view.topics.get(name).expect(context);
        assert_eq!(topic.id, *id, "{context}");
    }
    for id in &acked.deleted {
        assert!(view.topics.by_id(*id).is_none(), "{context}");
        assert!(view.topics.is_deleted(*id), "{context}");
    }
    for topic in view.topics.iter() {
        let known =
            acked.created.contains_key(&*topic.name) || acked.in_doubt.contains(&*topic.name);
        assert!(known, "{context}: {} came from nowhere", topic.name);
        assert_eq!(topic.partitions(), 2, "{context}");
        assert_eq!(topic.configs["retention.ms"], "1000", "{context}");
        for partition in 0..2 {
            let leader = assignment.leader(&topic.name, partition).expect(context);
            assert_eq!(leader.broker, node.broker(), "{context}");
        }
    }
    if let Some((log, high_watermark)) = acked.manifest {
        let caller = node.clone();
        let content = site
            .world
            .run(async move { caller.read_partition(log).await });
        let manifest = content.unwrap().unwrap().manifest.expect(context);
        assert!(manifest.high_watermark >= high_watermark, "{context}");
    }
    node
}

/// After the restart, every topic exists or can be created, and no topic ID is reused.
fn check_can_create_topics(world: &World, node: &ClusterNode, acked: &Acknowledged, context: &str) {
    for name in ["a", "b", "c"] {
        let (caller, new) = (node.clone(), new_topic(name, 2));
        let outcome = world.run(async move { caller.create_topic(new).await });
        match outcome.unwrap() {
            Ok(topic) => assert!(!acked.ids.contains(&topic.id), "{context}"),
            Err(TopicError::AlreadyExists { .. }) => {
                assert!(node.view().topics.get(name).is_some(), "{context}");
            }
            Err(error) => panic!("{context}: {error}"),
        }
    }
}

/// Runs the workload with a crash at step `at`. Returns whether that step was reached.
fn crash_at(at: u64, cut: Option<u64>) -> bool {
    let context = format!("step {at}, power cut {cut:?}");
    let world = World::new(at);
    let mut site = Site::new(&world);
    let mut acked = Acknowledged::default();
    let hook = Interrupt::new(at, InterruptMode::Stop);
    let ended = match site.try_start(0, hook.clone()) {
        None => None,
        Some(node) => {
            let node = node.unwrap();
            acked.record_view(&node);
            run_workload(&world, &node, &mut acked)
        }
    };
    world.kill(0);
    if let Some(seed) = cut {
        site.volume.power_cut(seed);
    }
    site.host.pid = 2;
    let node = check(&site, &acked, 1, &context);
    acked.record_view(&node);
    // A second crash right after startup must lose nothing either.
    world.kill(1);
    if let Some(seed) = cut {
        site.volume.power_cut(seed ^ 0xff);
    }
    site.host.pid = 3;
    let node = check(&site, &acked, 2, &context);
    check_can_create_topics(&world, &node, &acked, &context);
    ended.is_none()
}

#[test]
fn a_kill_at_any_step_loses_nothing() {
    let mut at = 0;
    while crash_at(at, None) {
        at += 1;
    }
    assert!(at > 100, "only {at} steps");
}

#[test]
fn a_power_cut_at_any_step_loses_nothing() {
    for seed in 0..2 {
        let mut at = 0;
        while crash_at(at, Some(seed * 1000 + at)) {
            at += 1;
        }
        assert!(at > 100, "only {at} steps");
    }
}
