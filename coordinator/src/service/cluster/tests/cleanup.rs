//! The removal of deleted topics' directories and tombstones.

use std::sync::Arc;
use std::time::Duration;

use store_adapter::ids::{BrokerId, LogId};
use store_adapter::volume::VolumePath;
use store_adapter::volume::memory::{StepFault, StepOutcome};
use store_adapter::volume::owned::Area;
use uuid::Uuid;

use super::super::cleanup::Cleanup;
use super::super::{ClusterNode, PartitionFile, Topic};
use super::world::{Interrupt, InterruptMode, Site, World, host};
use super::{create, delete, new_topic};
use crate::volume::format::{Extra, Health, Manifest, TopicIdFile, TopicTombstone, encode};
use crate::volume::layout::{self, StateFile};

const REMOVAL: Duration = Duration::from_secs(5);

/// Creates a topic, and opens and writes each partition as its leader would.
fn create_used(world: &World, node: &ClusterNode, name: &str, partitions: u32) -> Arc<Topic> {
    let (node, new) = (node.clone(), new_topic(name, partitions));
    let task = async move {
        let topic = node.create_topic(new).await.unwrap();
        for partition in 0..partitions {
            let log = LogId {
                topic: topic.id,
                partition,
            };
            let manifest = PartitionFile::Manifest(Manifest {
                epoch: 0,
                high_watermark: 1,
                log_start_offset: 0,
                topic_id: None,
                extra: Extra::new(),
            });
            assert_eq!(node.read_partition(log).await.unwrap().manifest, None);
            node.write_partition(log, manifest).await.unwrap();
        }
        topic
    };
    world.run(task).unwrap()
}

fn paths(site: &Site, part: &str) -> Vec<String> {
    site.files()
        .into_keys()
        .filter(|it| it.contains(part))
        .collect()
}

fn pass_minutes(world: &World, minutes: u32) {
    (0..minutes).for_each(|_| world.advance(Duration::from_mins(1)));
}

/// Writes a tombstone with a mark, as 0.2.0 did.
fn put_tombstone(site: &Site, id: Uuid, name: &str, days_ago: i64) {
    let tombstone = TopicTombstone {
        topic_id: id,
        name: name.into(),
        deleted_ms: site.world.env(0).clock.wall_ms() - days_ago * 86_400_000,
        extra: Extra::new(),
    };
    let path = StateFile::TopicDeleted(id).path();
    site.put(&path, &encode(&tombstone).unwrap());
    site.put(&Area::Controller.mark_path(&path), b"");
}

fn started() -> (World, Site, ClusterNode) {
    let world = World::new(1);
    let site = Site::new(&world);
    let node = site.start(0);
    (world, site, node)
}

#[test]
fn only_the_tombstone_and_files_of_other_programs_stay() {
    let (world, site, node) = started();
    let long = "orders".repeat(40);
    for (name, partitions) in [("orders", 300), ("Orders", 1), (&long, 2)] {
        delete(
            &world,
            &node,
            create_used(&world, &node, name, partitions).id,
        )
        .unwrap();
    }
    let foreign = ["orders-backup/.config.json", "orders/7/notes.txt"];
    for path in foreign {
        site.put(
            &path
                .split('/')
                .fold(VolumePath::root(), |dir, it| dir.join(it)),
            b"{}",
        );
    }
    for wait in [REMOVAL, Duration::from_mins(2)] {
        world.advance(wait);
        assert_eq!(paths(&site, "rders"), foreign);
        assert_eq!(paths(&site, "topics_deleted").len(), 3);
    }
}

#[test]
fn removal_interrupted_at_any_step_spares_a_recreated_topic() {
    let begin = |hook: Arc<Interrupt>| {
        let world = World::new(2);
        let site = Site::new(&world);
        let node = site.try_start(0, hook).unwrap().unwrap();
        delete(&world, &node, create_used(&world, &node, "orders", 2).id).unwrap();
        (world, site, node)
    };
    let counter = Interrupt::none();
    let (world, site, _node) = begin(counter.clone());
    let (first, complete) = (counter.steps(), paths(&site, "orders"));
    world.advance(REMOVAL);
    assert!(paths(&site, "orders").is_empty());
    let late = InterruptMode::Once(StepOutcome::Late(StepFault::Io));
    for mode in [InterruptMode::Stop, InterruptMode::Hold, late] {
        for at in first..counter.steps() {
            let hook = Interrupt::new(at, mode);
            let (world, mut site, old) = begin(hook.clone());
            world.advance(REMOVAL);
            if mode == InterruptMode::Stop {
                world.kill(0);
                site.volume.power_cut(at);
            }
            site.host = host("b", 1);
            let node = if mode == late {
                old.clone()
            } else {
                site.start(1)
            };
            assert!(node.view().topics.is_empty(), "{mode:?} {at}");
            create_used(&world, &node, "orders", 2);
            hook.release();
            while !site.volume.delayed_steps().is_empty() {
                drop(site.volume.run_delayed(0));
            }
            world.advance(REMOVAL);
            assert_eq!(paths(&site, "orders"), complete, "{mode:?} {at}");
            assert_eq!(node.corrupt_files(), [], "{mode:?} {at}");
        }
    }
}

#[test]
fn deleted_topics_add_no_step_to_a_takeover() {
    let steps = [1, 50].map(|count| {
        let (world, site, node) = started();
        for n in 0..count {
            delete(
                &world,
                &node,
                create_used(&world, &node, &format!("t{n}"), 2).id,
            )
            .unwrap();
        }
        world.advance(REMOVAL);
        world.kill(0);
        let counter = Interrupt::none();
        site.try_start(1, counter.clone()).unwrap().unwrap();
        counter.steps()
    });
    assert_eq!(steps[0], steps[1]);
}

#[test]
fn tombstone_expires_after_seven_days_unless_it_is_needed() {
    let (world, site, _node) = started();
    world.kill(0);
    let ids = [1, 2, 3, 4].map(Uuid::from_u128);
    let tombstones = [("old", 8), ("recent", 6), ("in-txn", 8), ("corrupt", 8)];
    for (id, (name, days_ago)) in ids.into_iter().zip(tombstones) {
        put_tombstone(&site, id, name, days_ago);
    }
    let slot = format!(r#"{{"tx":{{"topicIds":{{"in-txn":"{}""#, ids[2]);
    site.put(&StateFile::TxnSlot(3).path(), slot.as_bytes());
    site.put(&StateFile::TopicId("corrupt".into()).path(), b"{");
    let node = site.start(1);
    // After a long downtime, brokers first get time to act on the tombstones.
    for (minutes, expected) in [(15, [true; 4]), (2, [false, true, true, true])] {
        pass_minutes(&world, minutes);
        assert_eq!(ids.map(|id| node.view().topics.is_deleted(id)), expected);
        let files = ids.map(|id| paths(&site, &id.to_string()).len());
        assert_eq!(files, expected.map(usize::from));
    }
}

#[test]
fn id_file_that_outlived_its_tombstone_is_replaced_by_one() {
    let (world, site, _node) = started();
    world.kill(0);
    let id = Uuid::from_u128(1);
    let path = StateFile::TopicId("orders".into()).path();
    site.put(&path, &encode(&TopicIdFile::tombstone(id)).unwrap());
    let _node = site.start(1);
    world.advance(REMOVAL);
    assert!(paths(&site, "orders").is_empty());
    world.kill(1);
    assert!(site.start(2).view().topics.is_deleted(id));
}

#[test]
fn late_writes_of_stale_brokers_are_harmless_and_removed() {
    let (world, site, node) = started();
    let topic = create(&world, &node, "orders").unwrap();
    world.kill(0);
    for (id, name, dir) in [(1, "orders", "orders+1"), (2, "gone", "gone")] {
        put_tombstone(&site, Uuid::from_u128(id), name, 0);
        site.put(&layout::partition_dir(dir, 0).join("manifest.json"), b"{}");
        site.put(
            &Area::Controller.mark_path(&StateFile::TopicId(dir.into()).path()),
            b"",
        );
    }
    let node = site.start(1);
    pass_minutes(&world, 17);
    assert_eq!(node.view().topics.get("orders"), Some(&topic));
    assert_eq!(node.corrupt_files(), []);
    assert_eq!(
        (paths(&site, "orders").len(), paths(&site, "gone").len()),
        (4, 0)
    );
}

#[test]
fn cleanup_waits_until_older_brokers_are_upgraded_or_long_dead() {
    let (_world, _site, node) = started();
    let mut other = node.roster().borrow().members[0].clone();
    other.id = BrokerId(1);
    let mut cleanup = Cleanup::new(Duration::ZERO);
    for (minute, version, health, waits) in [
        (100, 2, None, true),
        (200, 2, Some(Health::Alive), true),
        (201, 3, Some(Health::Alive), false),
        (259, 2, Some(Health::Dead), true),
        (260, 2, Some(Health::Dead), false),
    ] {
        (other.peer_version, other.health) = (version, health);
        let now = Duration::from_mins(minute);
        assert_eq!(
            cleanup.waits_for([&other].into_iter(), now),
            waits,
            "{minute}"
        );
    }
}
