//! The archive as the only copy of history: without its database, its marker, or a link.

use std::process::{Command, Stdio};
use std::time::Duration;

use blackbox::console::Console;
use blackbox::gatewayproc::binary;
use blackbox::http;
use blackbox::migration::{command, expect_text};
use blackbox::process::output;
use blackbox::raw::{RawClient, ops};
use blackbox::servers::credentials;
use blackbox::wallclock::{eventually, pause};

use super::world::{PARTITIONS, World};
use super::{Archived, await_degraded, read};

/// Each partition gets plain, committed and aborted records, and all of them are archived.
fn write_history(world: &mut World<'_>, bytes: usize) {
    for commit in [true, false, true] {
        for partition in PARTITIONS {
            world.write(partition, Some(0), bytes);
            world.write(partition, None, bytes);
        }
        world.end(0, commit);
    }
    eventually("all is committed", || world.read() == world.committed);
    world.it.await_rows("batches", 0);
}

#[test]
#[ignore = "stage stores: needs PostgreSQL and MinIO"]
fn the_bucket_alone_has_every_archived_record_also_after_a_restore() {
    let it = Archived::new();
    let mut world = World::new(&it);
    let name = &it.setup.name;
    write_history(&mut world, 0);
    world.trim((0, 3));
    // Its marker stays in the database, behind an open transaction.
    world.write(1, Some(0), 0);
    world.write(1, Some(1), 0);
    world.end(0, false);
    it.await_rows("batches", 2);
    world.await_export(&world.committed);
    world.end(1, false);
    world.broker().command("produce gone", "a").unwrap();
    it.await_rows("batches", 0);
    let dump = format!("dump --archive {}", it.bucket.url(name));
    eventually("a topic is listed", || {
        world.store(&dump).unwrap().contains("gone")
    });
    world.broker().command("topic delete gone", "").unwrap();
    eventually("it is deleted", || {
        !world.store(&dump).unwrap().contains("gone")
    });

    world.stop();
    let file = it.setup.dir.path().join("backup.sql");
    let backup = output(it.setup.server.client("pg_dump").args(["-n", name])).unwrap();
    std::fs::write(&file, backup).unwrap();
    let backed_up = world.committed.clone();
    world.cluster.heal().unwrap();
    write_history(&mut world, 0);
    world.await_export(&world.committed);
    world.stop();
    let drop_database = format!("DROP SCHEMA {name} CASCADE");
    it.sql(&drop_database).unwrap();
    assert_eq!(world.export(name).unwrap(), world.committed);

    output(it.setup.server.client("psql").arg("-f").arg(&file)).unwrap();
    let recover = format!(
        "recover --execute --original-is-gone --store {}",
        it.urls(name)
    );
    world.store(&recover).unwrap();
    assert_eq!(world.export(name).unwrap(), backed_up);
    world.committed = backed_up;
    world.cluster.heal().unwrap();
    for partition in PARTITIONS {
        world.write(partition, None, 2);
    }
    world.await_export(&world.committed);
    world.stop();
    it.sql(&drop_database).unwrap();
    std::fs::remove_dir_all(world.data()).unwrap();
    assert_eq!(world.export(name).unwrap(), world.committed);
    let check = format!("check --archive {}", it.bucket.url(name));
    assert!(
        world
            .store(&format!("{check} --deep"))
            .unwrap()
            .contains("no problems")
    );
    for object in it
        .bucket
        .objects(name)
        .unwrap()
        .iter()
        .filter(|it| it.contains("/segment/"))
    {
        it.bucket.curl(object, &["-XPUT", "-d0"]).unwrap();
    }
    let error = world.store(&check).unwrap_err().to_string();
    assert!(
        error.contains("too short; it holds t-0 offsets 3 to"),
        "{error}"
    );
    assert!(world.export(name).is_err());
}

#[test]
#[ignore = "stage stores: needs PostgreSQL and MinIO"]
fn an_opened_backup_of_the_bucket_restores_a_deleted_topic() {
    let it = Archived::new();
    let mut world = World::new(&it);
    write_history(&mut world, 0);
    // The marker of the first transaction stays in the database, behind the second.
    for (partition, commit) in PARTITIONS.into_iter().zip([true, false]) {
        world.write(partition, Some(0), 0);
        world.write(partition, Some(1), 0);
        world.end(0, commit);
    }
    it.await_rows("batches", 4);
    world.await_export(&world.committed);
    world.stop();
    it.bucket.copy_prefix(&it.setup.name, "backup").unwrap();
    world.cluster.heal().unwrap();
    world.broker().command("topic delete t", "").unwrap();
    let opened = Console::open(&binary().unwrap(), &it.bucket.url("backup")).unwrap();
    let to = world.broker().address();
    let mirror = format!("mirror --from {} --to {to} --detach", opened.kafka);
    expect_text(
        0,
        &mirror,
        &["committed the transaction", "never committed"],
    );
    assert_eq!(world.read(), world.committed);
}

#[test]
#[ignore = "stage stores: needs PostgreSQL and MinIO"]
fn a_move_shares_archived_objects_until_no_shard_needs_them() {
    let it = Archived::new();
    let mut world = World::new(&it);
    for _ in 0..4 {
        write_history(&mut world, 500_000);
    }
    let segments = || {
        let mut all = it.bucket.objects(&it.setup.name).unwrap();
        all.retain(|it| it.contains("/segment/"));
        all
    };
    let before = segments();
    let wal = it.sql("SELECT pg_current_wal_lsn()").unwrap();
    for partition in PARTITIONS {
        world.reassign(partition);
        world.await_moves();
    }
    let wal = it
        .sql(&format!("SELECT pg_current_wal_lsn() - '{wal}'"))
        .unwrap();
    println!("{wal} bytes of WAL");
    assert!(wal.parse::<u64>().unwrap() < 500_000);
    assert_eq!(it.sql("SELECT version FROM format").unwrap(), "3");
    it.await_rows("archive_objects WHERE runs = 0", 0);
    assert_eq!(segments(), before);
    let plan = world.cluster.command("rebalance").unwrap();
    assert!(
        plan.contains("a reassignment has pinned to broker"),
        "{plan}"
    );
    world.stop();
    world.cluster.heal().unwrap();
    assert!(world.read() == world.committed);
    world.await_export(&world.committed);
    world.broker().command("topic delete t", "").unwrap();
    eventually("the objects are deleted", || segments().is_empty());
}

#[test]
#[ignore = "stage stores: needs PostgreSQL and MinIO"]
fn the_catalog_follows_a_move_that_archives_records_again() {
    let it = Archived::new();
    let mut world = World::new(&it);
    write_history(&mut world, 0);
    world.await_export(&world.committed);
    let mut objects = it.bucket.objects(&it.setup.name).unwrap();
    objects.retain(|it| it.contains("/segment/"));
    // This raises the volume's format.
    world.pin(&[("other", &[0])], i32::from(world.leader(0) == Some(0)));
    it.await_rows("logs WHERE partition > 2 AND epoch > 0", 1);
    world.await_moves();
    world.stop();
    // The next move then copies everything.
    for broker in &mut world.cluster.brokers {
        let overrides = &mut broker.options().overrides;
        overrides.push("store.format.upgrade.enable=false".to_owned());
    }
    world.cluster.heal().unwrap();
    world.reassign(1);
    world.await_moves();
    it.await_rows("batches", 0);
    world.trim((0, 15));
    eventually("the source's objects are deleted", || {
        let later = it.bucket.objects(&it.setup.name).unwrap();
        !objects.iter().any(|it| later.contains(it))
    });
    world.await_export(&world.committed);
}

#[test]
#[ignore = "stage stores: needs PostgreSQL and MinIO"]
fn one_lost_marker_of_two_transactions_commits_neither() {
    let it = Archived::new();
    let mut world = World::new(&it);
    let alter = "topic alter t -s remote.storage.enable=false";
    world.broker().command(alter, "").unwrap();
    for producer in [0, 1] {
        world.write(0, Some(producer), 0);
    }
    world.write(0, None, 0);
    // The snapshot has both as open.
    world.stop();
    world.cluster.heal().unwrap();
    world.end(1, false);
    world.end(0, false);
    let before = world.committed.clone();
    world.write(0, Some(1), 0);
    world.end(1, true);
    it.await_rows("batches WHERE kind IN ('abort', 'commit')", 3);
    for id in [1, 0] {
        world.cluster.kill(id).unwrap();
    }
    it.sql("DELETE FROM batches WHERE last_offset = 6").unwrap();
    let flags = "--execute --original-is-gone --accept-missing-objects";
    let report = world.store(&format!(
        "recover {flags} --store {}",
        it.urls(&it.setup.name)
    ));
    assert_eq!(report.unwrap().matches("outcome lost").count(), 2);
    // A later time would attract every search by time.
    let times = "SELECT count(DISTINCT max_timestamp) FROM batches WHERE last_offset IN (5, 6)";
    assert_eq!(it.sql(times).unwrap(), "1");
    world.cluster.heal().unwrap();
    assert_eq!(world.read(), before);
    let all = world
        .broker()
        .command("consume t -e --isolation read_uncommitted", "");
    assert_eq!(all.unwrap().lines().count(), 8);
}

#[test]
#[ignore = "stage stores: needs PostgreSQL and MinIO"]
fn a_recovery_reads_no_archived_object() {
    let it = Archived::new();
    let mut world = World::new(&it);
    write_history(&mut world, 500_000);
    let cluster = it.sql("SELECT cluster_id FROM format").unwrap();
    world.stop();
    std::fs::remove_dir_all(world.data()).unwrap();
    let traffic = it.bucket.relay.meter();
    let urls = it.urls(&it.setup.name);
    let flags = format!("--execute --original-is-gone --cluster-id={cluster}");
    world
        .store(&format!("recover {flags} --store {urls}"))
        .unwrap();
    assert!(traffic().downloaded < 200_000, "{:?}", traffic());
    world.cluster.heal().unwrap();
    assert!(world.read() == world.committed);
}

#[test]
#[ignore = "stage stores: needs PostgreSQL and MinIO"]
fn rows_that_summarize_others_are_rebuilt() {
    let it = Archived::new();
    let mut broker = it.start();
    let mut expected = "a,b,".to_owned();
    for change in [
        "DELETE FROM parts",
        "DELETE FROM archive_logs",
        "UPDATE logs SET end_offset = 2",
        "UPDATE parts SET last_offset = 1 WHERE first_offset = 0",
    ] {
        broker.stop().unwrap();
        it.sql(change).unwrap();
        it.store(0, "check --deep", "a", "no problems");
        broker.restart().unwrap();
        assert_eq!(read(&broker, "t -o s@1"), expected, "{change}");
        broker.command("produce t", "c").unwrap();
        expected += "c,";
        it.await_rows("batches", 0);
        assert_eq!(read(&broker, "t"), expected, "{change}");
    }
}

#[test]
#[ignore = "stage stores: needs PostgreSQL and MinIO"]
fn a_terminated_recovery_does_not_panic_and_can_be_repeated() {
    let it = Archived::new();
    let mut broker = it.start();
    broker.stop().unwrap();
    let recover = "recover --execute --original-is-gone";
    for relay in [&it.setup.server.relay, &it.bucket.relay] {
        relay.set_delay(Duration::from_millis(10));
    }
    for step in 1..=12 {
        let mut command = command(&format!("store {recover} --store {}", it.urls("a")));
        command.current_dir(&it.setup.dir).envs(credentials());
        let traffic = it.setup.server.relay.meter();
        let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
        eventually("it makes progress", || {
            traffic().in_sequence >= 10 * step || child.try_wait().unwrap().is_some()
        });
        if child.try_wait().unwrap().is_none() {
            output(Command::new("kill").arg(child.id().to_string())).unwrap();
        }
        let errors = String::from_utf8(child.wait_with_output().unwrap().stderr).unwrap();
        assert!(!errors.contains("panicked"), "{errors}");
    }
    it.store(0, recover, "a", "");
    broker.restart().unwrap();
    assert_eq!(read(&broker, "t"), "a,b,");
}

#[test]
#[ignore = "stage stores: needs PostgreSQL and MinIO"]
fn another_broker_takes_over_from_one_that_has_lost_the_bucket() {
    let it = Archived::new();
    let mut world = World::new(&it);
    write_history(&mut world, 0);
    world.pin(&[("t", &[0])], 1);
    eventually("broker 1 leads", || world.leader(0) == Some(1));
    world.links[1].set_cut(true);
    let began = blackbox::wallclock::now();
    eventually("broker 0 leads", || world.leader(0) == Some(0));
    println!("the takeover took {:?}", began.elapsed());
    assert_eq!(world.read(), world.committed);
}

#[test]
#[ignore = "stage stores: needs PostgreSQL and MinIO"]
fn a_source_keeps_serving_while_its_broker_cannot_reach_the_controller() {
    let it = Archived::new();
    let mut world = World::new(&it);
    world.gather(1);
    assert_eq!(world.cluster.controller().unwrap(), 0);
    world.links[2].set_cut(true);
    world.reassign(0);
    pause(Duration::from_secs(3));
    world.write(0, None, 0);
    await_degraded(&world.cluster.brokers[1], "failed to reach the controller");
    world.write(0, None, 0);
    assert_eq!(world.leader(0), Some(1));
}

#[test]
#[ignore = "stage stores: needs PostgreSQL and MinIO"]
fn an_emptied_prefix_stops_no_broker_and_a_foreign_one_is_never_taken() {
    let it = Archived::new();
    let mut broker = it.start();
    broker.stop().unwrap();
    for object in it.bucket.objects("a").unwrap() {
        it.bucket.curl(&object, &["-X", "DELETE"]).unwrap();
    }
    broker.restart().unwrap();
    broker.command("produce t", "c").unwrap();
    await_degraded(&broker, "has no valid format.json");
    await_degraded(&broker, "t-0 offsets 0 to");
    let metrics = http::get(&broker.admin_address(), "/metrics").unwrap().body;
    assert!(metrics.contains(r#"fencepost_check_failing{check="damage"} 1"#));
    broker.stop().unwrap();
    assert_eq!(it.bucket.objects("a").unwrap(), [""; 0]);
    let accept = "recover --execute --original-is-gone --accept-missing-objects";
    let foreign = "b/shard-0/segment/00000000000000000001-1";
    it.bucket.curl(foreign, &["-XPUT", "-d0"]).unwrap();
    it.store(1, accept, "b", "no object of this database");
    it.store(1, accept, "empty", "whose archive is s3://records/a");
    assert_eq!(it.bucket.objects("b").unwrap(), [foreign]);
    it.store(
        1,
        "recover --execute --original-is-gone",
        "a",
        "--accept-missing-objects",
    );
    it.store(0, accept, "a", "format.json");
    broker.restart().unwrap();
    it.await_rows("batches", 0);
    assert_eq!(read(&broker, "t"), "c,");
}

#[tokio::test]
#[ignore = "stage stores: needs PostgreSQL and MinIO"]
async fn tiered_offsets_have_epochs_and_a_rejected_key_only_degrades() {
    use kafka_protocol::messages::list_offsets_request::{
        ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
    };
    let it = Archived::new();
    let mut broker = it.start();
    let mut client = RawClient::connect(&broker.address()).await.unwrap();
    for (timestamp, offset) in [(-4, 4), (-5, 3)] {
        let partition = ListOffsetsPartition::default().with_timestamp(timestamp);
        let topic = ListOffsetsTopic::default().with_name(ops::topic_name("t"));
        let request = ListOffsetsRequest::default()
            .with_replica_id((-1).into())
            .with_topics(vec![topic.with_partitions(vec![partition])]);
        let response = client.call(&request, 9).await.unwrap();
        let found = &response.topics[0].partitions[0];
        assert!(
            found.offset == offset && found.leader_epoch >= 0,
            "{found:?}"
        );
    }
    broker.stop().unwrap();
    let wrong = ("AWS_SECRET_ACCESS_KEY".to_owned(), "wrong".to_owned());
    broker.options().env.push(wrong);
    broker.restart().unwrap();
    broker.command("produce t", "c").unwrap();
    await_degraded(&broker, "SignatureDoesNotMatch");
}

#[test]
#[ignore = "stage stores: needs PostgreSQL and MinIO"]
fn a_missing_standby_is_named() {
    let it = Archived::new();
    let broker = it.start();
    let doctor = format!("doctor --admin {}", broker.admin_address());
    let page = || {
        http::get(&broker.admin_address(), "/ui/cluster")
            .unwrap()
            .body
    };
    eventually("the console says it", || {
        page().contains("has no synchronous standby")
    });
    assert!(
        broker
            .command(&doctor, "")
            .unwrap()
            .contains("has no synchronous standby")
    );
    it.setup
        .server
        .set("synchronous_standby_names", "*")
        .unwrap();
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| broker.command("produce t", "c"));
        eventually("/readyz names replication", || {
            let ready = http::get(&broker.admin_address(), "/readyz?verbose");
            ready.unwrap().body.contains("replication has stopped")
        });
        it.setup
            .server
            .set("synchronous_standby_names", "")
            .unwrap();
        waiting.join().unwrap().unwrap();
    });
}
