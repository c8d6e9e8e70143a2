use store_adapter::ids::{BrokerId, LogId, OwnerEpoch, ShardId};
use store_adapter::volume::memory::{StepFault, StepOutcome};
use store_adapter::volume::owned::{Area, CurrentOwner, OwnedFiles};

use super::super::{ClusterNode, NodeError, PartitionContent, PartitionFile, StartError};
use super::world::{Interrupt, InterruptMode, Site, World};
use super::{create, delete};
use crate::service::producer_ids::BlockFile;
use crate::volume::format::{
    AssignmentFile, Extra, Manifest, ProducerSnapshot, SNAPSHOT_VERSION, TxnIndexSnapshot, decode,
};
use crate::volume::layout::StateFile;

fn manifest(epoch: u32, high_watermark: i64) -> PartitionFile {
    PartitionFile::Manifest(Manifest {
        epoch,
        high_watermark,
        log_start_offset: 0,
        topic_id: None,
        extra: Extra::new(),
    })
}

fn snapshot(log_end_offset: i64) -> ProducerSnapshot {
    ProducerSnapshot {
        version: SNAPSHOT_VERSION,
        entries: Vec::new(),
        log_end_offset: Some(log_end_offset),
        leader_epoch: Some(0),
        last_batch: None,
        topic_id: None,
    }
}

fn index(log_end_offset: i64) -> TxnIndexSnapshot {
    TxnIndexSnapshot {
        version: SNAPSHOT_VERSION,
        open: Vec::new(),
        aborted: Vec::new(),
        log_end_offset: Some(log_end_offset),
        leader_epoch: Some(0),
        last_batch: None,
        topic_id: None,
    }
}

fn write(
    world: &World,
    node: &ClusterNode,
    log: LogId,
    file: PartitionFile,
) -> Result<(), NodeError> {
    let node = node.clone();
    world
        .run(async move { node.write_partition(log, file).await })
        .unwrap()
}

fn read(world: &World, node: &ClusterNode, log: LogId) -> PartitionContent {
    let node = node.clone();
    world
        .run(async move { node.read_partition(log).await })
        .unwrap()
        .unwrap()
}

#[test]
fn partition_files_survive_a_restart() {
    let world = World::new(1);
    let site = Site::new(&world);
    let node = site.start(0);
    let topic = create(&world, &node, "t").unwrap();
    let log = LogId {
        topic: topic.id,
        partition: 1,
    };
    assert_eq!(read(&world, &node, log), PartitionContent::default());
    write(&world, &node, log, manifest(3, 10)).unwrap();
    write(
        &world,
        &node,
        log,
        PartitionFile::ProducerState(snapshot(10)),
    )
    .unwrap();
    write(&world, &node, log, PartitionFile::TxnIndex(index(10))).unwrap();
    world.kill(0);
    let node = site.start(1);
    let content = read(&world, &node, log);
    let found = content.manifest.unwrap();
    assert_eq!((found.epoch, found.high_watermark), (3, 10));
    assert_eq!(found.topic_id, Some(topic.id));
    assert_eq!(content.producer_state.unwrap().log_end_offset, Some(10));
    assert_eq!(content.txn_index.unwrap().log_end_offset, Some(10));
    // The epoch is never lowered.
    write(&world, &node, log, manifest(1, 12)).unwrap();
    let found = read(&world, &node, log).manifest.unwrap();
    assert_eq!((found.epoch, found.high_watermark), (3, 12));
}

#[test]
fn a_recreated_topic_does_not_see_the_files_of_the_old_one() {
    let world = World::new(2);
    let node = Site::new(&world).start(0);
    let topic = create(&world, &node, "t").unwrap();
    let log = LogId {
        topic: topic.id,
        partition: 0,
    };
    write(&world, &node, log, manifest(3, 10)).unwrap();
    write(
        &world,
        &node,
        log,
        PartitionFile::ProducerState(snapshot(10)),
    )
    .unwrap();
    delete(&world, &node, topic.id).unwrap();
    assert_eq!(
        write(&world, &node, log, manifest(3, 11)),
        Err(NodeError::NotLeader)
    );
    let again = create(&world, &node, "t").unwrap();
    let log = LogId {
        topic: again.id,
        ..log
    };
    assert_eq!(read(&world, &node, log), PartitionContent::default());
    write(&world, &node, log, manifest(0, 1)).unwrap();
    assert_eq!(read(&world, &node, log).manifest.unwrap().epoch, 0);
}

#[test]
fn corrupt_snapshot_is_ignored_and_quarantined() {
    let world = World::new(3);
    let site = Site::new(&world);
    let node = site.start(0);
    let topic = create(&world, &node, "t").unwrap();
    let log = LogId {
        topic: topic.id,
        partition: 0,
    };
    write(
        &world,
        &node,
        log,
        PartitionFile::ProducerState(snapshot(10)),
    )
    .unwrap();
    write(&world, &node, log, PartitionFile::TxnIndex(index(10))).unwrap();
    site.put(&StateFile::ProducerState("t".into(), 0).path(), b"not json");
    // Other writers use an empty file for "no snapshot", so it is not corrupt.
    site.put(&StateFile::TxnIndex("t".into(), 0).path(), b"");
    assert_eq!(read(&world, &node, log), PartitionContent::default());
    let corruption = node.corrupt_files();
    assert_eq!(corruption.len(), 1, "{corruption:?}");
    let copy = corruption[0].copy.as_deref().unwrap();
    assert_eq!(site.files()[copy], b"not json");
    // The snapshot can be rebuilt from the log, so it is safe to overwrite.
    write(
        &world,
        &node,
        log,
        PartitionFile::ProducerState(snapshot(11)),
    )
    .unwrap();
    let content = read(&world, &node, log);
    assert_eq!(content.producer_state.unwrap().log_end_offset, Some(11));
}

/// Writes a snapshot twice and fails step `at` of the second write. Returns whether that step was
/// reached.
fn fail_at(at: u64, outcome: StepOutcome) -> bool {
    let steps = Interrupt::none();
    let setup = |hook| {
        let site = Site::new(&World::new(8));
        let node = site.try_start(0, hook).unwrap().unwrap();
        let topic = create(&site.world, &node, "t").unwrap();
        let log = LogId {
            topic: topic.id,
            partition: 0,
        };
        let first = PartitionFile::ProducerState(snapshot(10));
        write(&site.world, &node, log, first).unwrap();
        (site, node, log)
    };
    setup(steps.clone());
    let hook = Interrupt::new(steps.steps() + at, InterruptMode::Once(outcome));
    let (site, node, log) = setup(hook.clone());
    let second = PartitionFile::ProducerState(snapshot(11));
    let wrote = write(&site.world, &node, log, second);
    let reached = hook.steps() > steps.steps() + at;
    // A transient failure must not affect the next write.
    let third = PartitionFile::TxnIndex(index(12));
    let again = write(&site.world, &node, log, third);
    assert!(
        again.is_ok() || wrote.is_ok(),
        "{at} {outcome:?}: {again:?}"
    );
    site.world.kill(0);
    site.volume.power_cut(at);
    let node = site.start(1);
    let content = read(&site.world, &node, log);
    let end = content.producer_state.unwrap().log_end_offset;
    let allowed = if wrote.is_ok() { 11..=11 } else { 10..=11 };
    assert!(
        allowed.contains(&end.unwrap()),
        "{at} {outcome:?}: {wrote:?}, {end:?}"
    );
    assert_eq!(node.corrupt_files(), [], "{at} {outcome:?}");
    reached
}

#[test]
fn failed_snapshot_write_leaves_the_old_or_the_new_snapshot() {
    let faults = [
        StepFault::Io,
        StepFault::NoSpace,
        StepFault::ReadOnly,
        StepFault::TooManyOpenFiles,
    ];
    let mut failures = 0;
    for fault in faults {
        for outcome in [StepOutcome::Fail(fault), StepOutcome::FailAfter(fault)] {
            failures += (0..10_000).take_while(|at| fail_at(*at, outcome)).count();
        }
    }
    println!("{failures} steps failed");
    assert!(failures >= 40, "{failures}");
}

#[test]
fn partition_files_share_the_shard_claim_of_the_store() {
    let world = World::new(4);
    let site = Site::new(&world);
    let node = site.start(0);
    let topic = create(&world, &node, "t").unwrap();
    let log = LogId {
        topic: topic.id,
        partition: 0,
    };
    let epoch = node.shard_owner(ShardId(0)).unwrap();
    let volume = std::sync::Arc::new(site.volume.clone());
    let owned = OwnedFiles::new(volume, world.env(0).random);
    let area = Area::Shard(ShardId(0));
    let owner = |epoch: OwnerEpoch| CurrentOwner {
        epoch,
        broker: BrokerId(0),
        instance: epoch.instance,
    };
    let claim = {
        let owned = owned.clone();
        world.run(async move { owned.take_over(area, owner(epoch)).await })
    };
    let claim = claim.unwrap().unwrap();
    write(&world, &node, log, manifest(0, 1)).unwrap();
    let checked = world.run(async move { claim.check().await });
    assert_eq!(checked, Some(Ok(())));
    // A later owner of the shard fences them.
    let later = OwnerEpoch {
        instance: epoch.instance + 1,
        ..epoch
    };
    world
        .run(async move { owned.take_over(area, owner(later)).await.map(|_| ()) })
        .unwrap()
        .unwrap();
    assert_eq!(
        write(&world, &node, log, manifest(0, 2)),
        Err(NodeError::Fenced)
    );
}

#[test]
fn producer_id_blocks_are_durable_and_only_grow() {
    let world = World::new(5);
    let site = Site::new(&world);
    let node = site.start(0);
    let file = node.block_file();
    let read = |file: &super::super::VolumeBlockFile| {
        let file = file.clone();
        world.run(async move { file.read().await }).unwrap()
    };
    let reserve = |file: &super::super::VolumeBlockFile, next| {
        let file = file.clone();
        world.run(async move { file.reserve(next).await }).unwrap()
    };
    assert_eq!(read(&file), Ok(0));
    reserve(&file, 1000).unwrap();
    reserve(&file, 2000).unwrap();
    assert!(reserve(&file, 1000).is_err());
    world.kill(0);
    site.volume.power_cut(7);
    let node = site.start(1);
    assert_eq!(read(&node.block_file()), Ok(2000));
    // The previous process is fenced.
    assert!(reserve(&file, 3000).is_err());
    site.put(&StateFile::ProducerIds(BrokerId(0)).path(), b"");
    let file = node.block_file();
    assert!(read(&file).is_err() && reserve(&file, 3000).is_err());
    assert_eq!(node.corrupt_files().len(), 1);
}

#[test]
fn unknown_fields_survive_a_rewrite() {
    let world = World::new(6);
    let site = Site::new(&world);
    let node = site.start(0);
    world
        .run(async move { node.stop().await })
        .unwrap()
        .unwrap();
    let path = StateFile::Assignment.path();
    let text = String::from_utf8(site.files()[path.as_str()].clone()).unwrap();
    // Drop the trailing checksum, which covers the old content.
    let text = text.trim_end();
    let text = format!("{},\"later\":[1]}}", text.strip_suffix('}').unwrap());
    site.put(&path, text.into_bytes().leak());
    let node = site.start(1);
    create(&world, &node, "t").unwrap();
    let file: AssignmentFile = decode(&site.files()[path.as_str()]).unwrap();
    assert_eq!(file.extra["later"], serde_json::json!([1]));
}

#[test]
fn oversized_file_is_rejected_without_being_read() {
    let site = Site::new(&World::new(7));
    site.put(&StateFile::Cluster.path(), vec![b' '; (1 << 20) + 1].leak());
    let rejection = site.start_error(0);
    assert!(matches!(rejection, StartError::Volume(_)), "{rejection}");
}
