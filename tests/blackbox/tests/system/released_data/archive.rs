//! PostgreSQL formats 2 and 3, and the archive's format 1 with its catalog.

use std::path::Path;

use blackbox::gatewayproc::Gateway;
use blackbox::migration::command;
use blackbox::process::output;
use blackbox::raw::{RawClient, ops};
use blackbox::servers::{Product, Server, credentials};
use blackbox::wallclock::{await_eq, eventually};

use super::{
    assert_intact, minio_with, open, pack, pack_objects, postgres_with, read, start, unpack,
};

fn urls(database: &Server, bucket: &Server) -> String {
    format!(
        "{} --archive {}",
        database.url("fixture"),
        bucket.url("fixture")
    )
}

fn pack_all(fixture: &str, database: &Server, bucket: &Server, data: &Path) {
    if std::env::var_os("UPDATE_FIXTURE").is_some() {
        let dump = output(database.client("pg_dump").args(["-n", "fixture"])).unwrap();
        std::fs::write(database.path("dump/store.sql"), dump).unwrap();
        pack(&database.path("dump"), &format!("{fixture}/store.tar.gz"));
        pack(data, &format!("{fixture}/volume.tar.gz"));
        pack_objects(bucket, &format!("{fixture}/archive.tar.gz"));
    }
}

/// Whether the bucket alone has the records before the open transaction, without the aborted one.
fn has_catalog(bucket: &Server) -> bool {
    let url = bucket.url("fixture");
    let mut export = command(&format!(
        "store export orders --partition 0 --committed --archive {url}"
    ));
    let text = output(export.envs(credentials())).unwrap_or_default();
    let values =
        ["plain", "committed", "aborted"].map(|it| text.contains(&format!(r#""value":"{it}""#)));
    values == [true, true, false]
}

fn assert_orders(gateway: &Gateway) {
    assert_eq!(read(gateway, "orders -p 0"), "0:a=plain,1:b=committed,");
    assert_eq!(
        read(gateway, "orders -p 0 --isolation read_uncommitted"),
        "0:a=plain,1:b=committed,3:c=aborted,5:d=open,6:e=later,"
    );
}

#[tokio::test]
#[ignore = "stage stores: needs PostgreSQL and MinIO"]
async fn archive_format_1_gains_a_catalog_and_shares_its_objects() {
    let database = postgres_with("archive-1/store.tar.gz");
    let bucket = minio_with("archive-1/archive.tar.gz");
    let urls = urls(&database, &bucket);
    let data = bucket.path("volume");
    unpack("archive-1/volume.tar.gz", &data);
    let mut recover = command(&format!(
        "store recover --execute --original-is-gone --store {urls}"
    ));
    output(recover.arg("--data-dir").arg(&data).envs(credentials())).unwrap();
    let objects = bucket.objects("fixture%2Fshard-0").unwrap();
    let flags = urls + " --override log.local.retention.ms=10000";
    let mut first = start(&data, &flags);
    let mut second = start(&data, &format!("{flags} --broker-id 1"));
    let client = &mut RawClient::connect(&first.address()).await.unwrap();
    await_eq(
        async || ops::reassign(client, "orders", 0, &[1]).await.unwrap(),
        0,
    )
    .await;
    eventually("it has moved", || {
        first.log().unwrap().contains("a move has ended")
    });
    eventually("it has a catalog", || has_catalog(&bucket));
    assert_eq!(
        database.sql("SELECT version FROM fixture.format").unwrap(),
        "3"
    );
    assert!(
        bucket
            .objects("fixture%2Fshard-0")
            .unwrap()
            .starts_with(&objects)
    );
    assert_orders(&first);
    second.stop().unwrap();
    first.stop().unwrap();
    pack_all("archive-2", &database, &bucket, &data);
}

#[test]
#[ignore = "stage stores: needs PostgreSQL and MinIO"]
fn postgres_format_3_and_catalog_format_1() {
    let bucket = minio_with("archive-2/archive.tar.gz");
    assert!(has_catalog(&bucket));
    let database = postgres_with("archive-2/store.tar.gz");
    let urls = urls(&database, &bucket);
    let data = bucket.path("volume");
    unpack("archive-2/volume.tar.gz", &data);
    let mut recover = command(&format!(
        "store recover --execute --original-is-gone --store {urls}"
    ));
    output(recover.arg("--data-dir").arg(&data).envs(credentials())).unwrap();
    assert_orders(&start(&data, &urls));
}

#[tokio::test]
#[ignore = "stage stores: needs PostgreSQL and MinIO"]
async fn postgres_format_1_gains_an_archive() {
    let (database, bucket) = (
        postgres_with("postgres-1/store.tar.gz"),
        Server::start(Product::Minio).unwrap(),
    );
    let flags = urls(&database, &bucket) + " --override log.local.retention.bytes=0";
    let (mut gateway, dir) = open("postgres-1/volume.tar.gz", &flags);
    let local = "SELECT min(last_offset) FROM fixture.outcomes WHERE topic = 'orders'";
    eventually("all before the open transaction moves", || {
        database.sql(local).unwrap() == "5"
    });
    gateway.process().kill().unwrap();
    pack_all("archive-1", &database, &bucket, &dir.path().join("data"));
    gateway.restart().unwrap();
    assert_intact(gateway).await;
}

#[test]
#[ignore = "stage servers: needs PostgreSQL and MinIO"]
fn archive_format_1() {
    let (database, bucket) = (
        postgres_with("archive-1/store.tar.gz"),
        minio_with("archive-1/archive.tar.gz"),
    );
    let (urls, data) = (urls(&database, &bucket), bucket.path("volume"));
    unpack("archive-1/volume.tar.gz", &data);
    let run = |verb| {
        output(
            command(&format!("{verb} --store {urls} --data-dir"))
                .arg(&data)
                .envs(credentials()),
        )
    };
    for (verb, reason) in [
        // The killed broker ran on another host, so it counts as running.
        ("store check --live", "this restored database"),
        ("store recover --execute", "--original-is-gone"),
    ] {
        let error = run(verb).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
    run("store recover --execute --original-is-gone").unwrap();
    // As after an interruption.
    run("store recover --execute").unwrap();
    run("store check --deep").unwrap();
    assert_orders(&start(&data, &urls));
}
