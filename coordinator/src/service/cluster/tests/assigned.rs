//! A broker that gets its assignment from another controller. It claims the assigned areas, never
//! writes the assignment, and never applies an older one.

use std::sync::Arc;
use std::time::Duration;

use store_adapter::ids::{BrokerId, OwnerEpoch, ShardId};
use store_adapter::local::MemoryIdentity;

use super::super::{ClusterNode, TopicError};
use super::world::{Site, World, config, host};
use super::{groups, new_topic};
use crate::machine::group::GroupError;
use crate::service::groups::{GroupConfig, Route};
use crate::slot_hash::fnv1a32;
use crate::volume::format::{AssignmentFile, decode, encode};
use crate::volume::layout::StateFile;

fn assignment(site: &Site) -> AssignmentFile {
    let files = site.files();
    decode(&files[&StateFile::Assignment.path().to_string()]).unwrap()
}

fn write(site: &Site, file: &AssignmentFile) {
    site.put(&StateFile::Assignment.path(), &encode(file).unwrap());
}

/// A volume created by a standalone broker. The shard, the partition and one transaction slot were
/// then reassigned to broker 1.
fn site() -> Site {
    let world = World::new(3);
    let mut site = Site::new(&world);
    let lone = site.start(0);
    let (node, new) = (lone.clone(), new_topic("a", 1));
    let created = world.run(async move { node.create_topic(new).await });
    created.unwrap().unwrap();
    world.kill(0);
    let mut file = assignment(&site);
    file.controller_epoch += 1;
    file.shards[0].broker = BrokerId(1);
    file.shards[0].epoch = 7;
    file.partitions[0].broker = BrokerId(1);
    file.partitions[0].epoch = 5;
    file.txn_slots[9].broker = BrokerId(1);
    file.txn_slots[9].epoch = 3;
    write(&site, &file);
    site.host = host("a", 1);
    site.identity = Arc::<MemoryIdentity>::default();
    site.config = config(1);
    site.config.assigned = true;
    site
}

fn wait_for_heartbeat(site: &Site) {
    let sleep = site.world.env(9).clock.sleep(Duration::from_secs(2));
    site.world.run(sleep).unwrap();
}

fn owner(node: &ClusterNode, assignment: u32) -> OwnerEpoch {
    OwnerEpoch {
        assignment,
        instance: node.instance(),
    }
}

#[test]
fn follower_owns_its_areas_and_never_writes_the_assignment() {
    let site = site();
    let before = assignment(&site);
    let node = site.start(1);
    assert_eq!(assignment(&site), before);
    assert_eq!(node.shards(), [(ShardId(0), owner(&node, 7))]);
    assert_eq!(node.txn_slots(), [(9, owner(&node, 3))]);
    assert_eq!(node.group_slots(), []);
    let (caller, new) = (node.clone(), new_topic("b", 1));
    let rejected = site
        .world
        .run(async move { caller.create_topic(new).await });
    assert!(matches!(rejected, Some(Err(TopicError::Unavailable(_)))));
    let id = node.view().topics.get("a").unwrap().id;
    let caller = node.clone();
    let rejected = site.world.run(async move { caller.delete_topic(id).await });
    assert!(matches!(rejected, Some(Err(TopicError::Unavailable(_)))));
    wait_for_heartbeat(&site);
    assert_eq!(assignment(&site), before);
}

#[test]
fn only_a_newer_assignment_is_applied() {
    let site = site();
    let node = site.start(1);
    let first = assignment(&site);
    let mut moved = first.clone();
    moved.assignment_version += 1;
    moved.shards[0].broker = BrokerId(0);
    moved.group_slots[4].broker = BrokerId(1);
    moved.group_slots[4].epoch = 2;
    write(&site, &moved);
    wait_for_heartbeat(&site);
    assert_eq!(node.shards(), []);
    assert_eq!(node.group_slots(), [(4, owner(&node, 2))]);
    // An older or unparsable assignment is ignored.
    write(&site, &first);
    wait_for_heartbeat(&site);
    assert_eq!(node.shards(), []);
    site.put(&StateFile::Assignment.path(), b"{");
    wait_for_heartbeat(&site);
    assert_eq!(node.group_slots(), [(4, owner(&node, 2))]);
    assert!(!node.corrupt_files().is_empty());
}

#[test]
fn newly_assigned_group_slot_is_not_served_before_takeover() {
    let site = site();
    let node = site.start(1);
    let running = groups::serve_with(&site.world, node, 1, GroupConfig::default());
    assert_eq!(running.groups.route("g"), Route::Broker(BrokerId(0)));
    let mut file = assignment(&site);
    file.assignment_version += 1;
    let slot = usize::try_from(fnv1a32(b"g") % 50).unwrap();
    file.group_slots[slot].broker = BrokerId(1);
    file.group_slots[slot].epoch += 1;
    write(&site, &file);
    wait_for_heartbeat(&site);
    assert!(matches!(running.groups.route("g"), Route::Here { .. }));
    let admitted = running.groups.admit("g");
    assert_eq!(admitted, Err(GroupError::NotCoordinator));
}
