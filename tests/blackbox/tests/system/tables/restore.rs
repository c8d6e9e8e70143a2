//! `apply` after the broker was restored from a backup.

use std::process::Command;

use blackbox::fixture;
use blackbox::process::output;

use super::{Shop, UPSERT, start};

const IDS: &str = "SELECT array_agg(id ORDER BY id) FROM replica";

/// Applies the rows 1 to 3. The directory `broker` has all of them, and `backup` only the first.
fn back_up_and_apply() -> Shop {
    let (it, mut broker) = start();
    broker
        .command("topic create orders -p 2 --config retention.ms=-1", "")
        .unwrap();
    it.send("orders -p 1", "1={}");
    broker.stop().unwrap();
    let dirs = ["broker", "backup"].map(|name| it.server.path(name));
    output(Command::new("cp").arg("-a").args(dirs)).unwrap();
    broker.restart().unwrap();
    it.send("orders -p 1", "2={} 3={}");
    it.once(UPSERT);
    broker.stop().unwrap();
    it
}

#[test]
#[ignore = "stage tables: needs PostgreSQL"]
fn offsets_that_were_used_again_need_a_reset() {
    // The offset of row 3 gets a record, or a marker.
    for (flags, records, ids) in [
        ("", "{\"id\":4}\n{\"id\":5}\n", "{1,2,3,4,5}"),
        ("--txn t", "{\"id\":4}\n", "{1,2,3,4}"),
    ] {
        let mut it = back_up_and_apply();
        let broker = it.use_new_broker("backup");
        broker
            .command(&format!("produce orders -p 1 {flags}"), records)
            .unwrap();
        broker
            .command("consume orders -p 1 -o beginning -c 2", "")
            .unwrap();
        it.rejects(UPSERT, &["orders-1", "were replaced", "--reset"]);
        it.spawn("status").exits(1, &["were replaced"]);
        it.once(&format!("{UPSERT} --reset"));
        it.once(UPSERT);
        assert_eq!(it.sql(IDS), ids);
    }
}

#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn apply_format_2_tells_its_log_from_another() {
    let archive = "apply-2/database-and-brokers.tar.gz";
    if fixture::is_updating() {
        let it = back_up_and_apply();
        std::fs::write(it.server.path("database.sql"), it.dump()).unwrap();
        let entries = ["database.sql", "broker", "backup"];
        fixture::pack(archive, &it.server.path(""), &entries).unwrap();
    }
    let mut it = Shop::new();
    fixture::unpack(archive, &it.server.path("")).unwrap();
    it.restore(&std::fs::read_to_string(it.server.path("database.sql")).unwrap());
    let _restored = it.use_new_broker("backup");
    it.send("orders -p 1", "4={} 5={} 6={}");
    it.rejects(UPSERT, &["were replaced"]);
    let _original = it.use_new_broker("broker");
    it.send("orders -p 1", "7={}");
    it.once(UPSERT);
    assert_eq!(it.sql(IDS), "{1,2,3,7}");
}

#[test]
#[ignore = "stage tables: needs PostgreSQL"]
fn a_role_that_cannot_upgrade_the_positions_continues_with_a_warning() {
    let (it, _broker) = start();
    it.send("orders", "1={}");
    it.once(UPSERT);
    it.sql(
        "ALTER TABLE fencepost_apply.positions DROP last_offset, DROP last_checksum,
             DROP stray_offset, DROP forms, DROP complete_ms, DROP retention_ms,
             DROP has_unchecked_gap;
         GRANT USAGE ON SCHEMA fencepost_apply TO app;
         GRANT ALL ON fencepost_apply.positions, replica TO app",
    );
    it.send("orders", "2={}");
    it.as_app()
        .spawn(&format!("{UPSERT} --once"))
        .exits(0, &["cannot detect a restore"]);
    it.send("orders", r#"5={"id":3}"#);
    it.as_app().rejects(UPSERT, &["cannot note", "owner"]);
    assert_eq!(it.sql(IDS), "{1,2}");
}
