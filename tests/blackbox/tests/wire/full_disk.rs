//! On a full disk, clients get retriable errors and no acknowledged record is lost. The broker
//! recovers by itself once space is freed. Needs permission to mount a tmpfs.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::migration::{expect, expect_text};
use blackbox::raw::batch::Record;
use blackbox::raw::{RawClient, ops};
use blackbox::wallclock::eventually;

use crate::compaction::{NO_PRODUCER, keyed, set_config};
use crate::configs::batch_of_size;
use crate::kit::{P, end_offset, get, skipped_on_kafka};
use crate::reading::fetch_batch;
use crate::trimming;
use crate::txn_apis::{self, Session, await_state};

/// A file system of a fixed size, unmounted when dropped.
struct SmallDisk(PathBuf);

impl SmallDisk {
    fn mount(at: &Path, mib: u32) -> Self {
        fs::create_dir_all(at).unwrap();
        let output = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &format!("size={mib}m"), "tmpfs"])
            .arg(at)
            .output()
            .unwrap();
        assert!(
            output.status.success(),
            "this test needs the right to mount a tmpfs: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        Self(at.to_owned())
    }

    /// Fills the file system to the last available byte.
    fn fill(&self) {
        let mut ballast = File::create(self.0.join("ballast")).unwrap();
        let mut block = vec![7; 1 << 16];
        while !block.is_empty() {
            if ballast.write_all(&block).is_err() {
                block.truncate(block.len() / 2);
            }
        }
    }

    fn free(&self) {
        fs::remove_file(self.0.join("ballast")).unwrap();
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Lazy unmount: an exiting process may still hold files open.
        Command::new("umount").arg("-l").arg(&self.0).status().ok();
    }
}

/// Starts a broker with small journal files, so that it reclaims space quickly.
fn start(data_dir: &Path) -> Gateway {
    let options = GatewayOptions {
        overrides: vec!["journal.segment.bytes=1048576".to_owned()],
        ..GatewayOptions::default()
    };
    Gateway::start(data_dir, &options).unwrap()
}

fn batch(sequence: i32) -> bytes::Bytes {
    let mut spec = P(7, 0, sequence, 0).spec();
    spec.records = vec![Record::value(vec![b'x'; 40_000])];
    spec.build()
}

/// Retries for up to a minute until the error code is in `wanted`. Any other must be retriable.
async fn produce_until(
    client: &mut RawClient,
    topic: &str,
    sequence: i32,
    wanted: &[i16],
) -> (i16, i64) {
    let mut pace = tokio::time::interval(Duration::from_millis(50));
    for _ in 0..1200 {
        pace.tick().await;
        let got = ops::produce(client, topic, 0, batch(sequence))
            .await
            .unwrap();
        if wanted.contains(&got.error_code) {
            return (got.error_code, got.base_offset);
        }
        assert!([7, 56].contains(&got.error_code), "{got:?}");
    }
    panic!("never returned {wanted:?}");
}

#[tokio::test]
#[ignore = "stage disks: needs root"]
async fn produce_is_retriable_on_a_full_disk_and_recovers() {
    if skipped_on_kafka() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(&dir.path().join("disk"), 48);
    let mut gateway = start(&disk.0.join("data"));
    // The broker's own log is on the same disk. Failing to write it loses lines but is not fatal.
    let mut client = RawClient::connect(gateway.address()).await.unwrap();
    ops::create_topic(&mut client, "filled", 1, &[])
        .await
        .unwrap();
    let mut next = 0;
    for _ in 0..10 {
        let got = produce_until(&mut client, "filled", next, &[0]).await;
        assert_eq!(got, (0, i64::from(next)));
        next += 1;
    }
    for round in 0..3 {
        disk.fill();
        // The first few batches fit into space that was already allocated.
        loop {
            let (code, base) = produce_until(&mut client, "filled", next, &[0, 7, 56]).await;
            if code != 0 {
                break;
            }
            assert_eq!(base, i64::from(next));
            next += 1;
            assert!(next < 2000, "the disk never gets full");
        }
        // Reads still work.
        let stored = fetch_batch(&mut client, "filled", i64::from(next) - 1).await;
        assert_eq!(stored[..8], (i64::from(next) - 1).to_be_bytes());
        assert!(gateway.process().is_running().unwrap());
        disk.free();
        let (_, base) = produce_until(&mut client, "filled", next, &[0]).await;
        assert_eq!(base, i64::from(next), "round {round}: once, and in order");
        next += 1;
    }
    gateway.process().kill().unwrap();
    gateway.restart().unwrap();
    let mut client = RawClient::connect(gateway.address()).await.unwrap();
    let end = ops::list_offsets(&mut client, "filled", 1, ops::LATEST).await;
    assert_eq!(end.unwrap(), [i64::from(next)]);
    for offset in 0..next {
        let stored = fetch_batch(&mut client, "filled", i64::from(offset)).await;
        assert_eq!(stored[..8], i64::from(offset).to_be_bytes());
        assert_eq!(stored[53..57], offset.to_be_bytes(), "its sequence");
    }
}

#[tokio::test]
#[ignore = "stage disks: needs root"]
async fn create_topics_on_a_full_disk_gets_a_retriable_error() {
    if skipped_on_kafka() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(&dir.path().join("disk"), 32);
    let gateway = start(&disk.0.join("data"));
    let mut client = RawClient::connect(gateway.address()).await.unwrap();
    disk.fill();
    let rejected = ops::create_topic(&mut client, "no-room", 1, &[]).await;
    let rejected = rejected.unwrap_err().to_string();
    assert!(
        rejected.contains("CreateTopics no-room: 7 ") || rejected.contains("56"),
        "{rejected}"
    );
    disk.free();
    // Files that hit the full disk in the background may still have to be reopened.
    let mut pace = tokio::time::interval(Duration::from_millis(50));
    for _ in 0..1200 {
        pace.tick().await;
        let Err(rejected) = ops::create_topic(&mut client, "no-room", 1, &[]).await else {
            break;
        };
        let rejected = rejected.to_string();
        assert!(
            rejected.contains(": 7 ") || rejected.contains(": 56 "),
            "{rejected}"
        );
    }
    assert_eq!(produce_until(&mut client, "no-room", 0, &[0]).await, (0, 0));
    ops::init_producer_id(&mut client).await.unwrap();
}

#[tokio::test]
#[ignore = "stage disks: needs root"]
async fn full_disk_is_reported_and_logged_once() {
    if skipped_on_kafka() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    // The broker's own log is outside the small disk.
    let disk = SmallDisk::mount(&dir.path().join("data"), 48);
    let gateway = start(&disk.0);
    let admin = |path: &str| get(&gateway.admin_address(), path);
    let reports_full = |full: bool| {
        let metric = format!("fencepost_disk_full {}\n", u8::from(full));
        let degraded = admin("/readyz").body.contains("\ndisk: the disk is full");
        admin("/metrics").body.contains(&metric) && degraded == full
    };
    let mut client = RawClient::connect(gateway.address()).await.unwrap();
    ops::create_topic(&mut client, "filled", 1, &[])
        .await
        .unwrap();
    assert!(reports_full(false));
    for round in 1..=2 {
        disk.fill();
        let mut rejected = 0;
        while rejected < 20 {
            let sent = ops::produce(&mut client, "filled", 0, batch_of_size(40_000)).await;
            rejected += i32::from(sent.unwrap().error_code != 0);
        }
        assert!(reports_full(true));
        assert_eq!(admin("/readyz").status, 200);
        assert!(
            admin("/metrics")
                .body
                .contains("fencepost_store_refusals_total{cause=\"full\"} ")
        );
        disk.free();
        eventually("the disk is not full", || reports_full(false));
        let log = gateway.log().unwrap();
        let logged = |what: &str| log.lines().filter(|line| line.contains(what)).count();
        assert_eq!(logged("the disk is full"), round, "{log}");
        assert_eq!(logged("disk space is available again"), round, "{log}");
        // The twenty rejections are not logged individually.
        let is_warning = |line: &&str| line.contains("ERROR") || line.contains("WARN");
        assert!(log.lines().filter(is_warning).count() < 10 * round, "{log}");
    }
}

/// Creates topic `kept`, fills the disk, and produces until a batch is rejected. Returns the number
/// of acknowledged batches.
async fn start_and_fill(disk: &SmallDisk) -> (Gateway, i32) {
    let gateway = start(&disk.0);
    let mut client = RawClient::connect(gateway.address()).await.unwrap();
    ops::create_topic(&mut client, "kept", 1, &[])
        .await
        .unwrap();
    disk.fill();
    let mut acknowledged = 0;
    loop {
        let sent = ops::produce(&mut client, "kept", 0, batch(acknowledged)).await;
        let sent = sent.unwrap();
        if sent.error_code != 0 {
            assert!([7, 56].contains(&sent.error_code), "{sent:?}");
            return (gateway, acknowledged);
        }
        assert_eq!(sent.base_offset, i64::from(acknowledged));
        acknowledged += 1;
    }
}

/// Asserts that every acknowledged batch is stored, and that the rejected one can follow them.
async fn assert_nothing_lost(gateway: &Gateway, acknowledged: i32) {
    let mut client = RawClient::connect(gateway.address()).await.unwrap();
    for offset in 0..acknowledged {
        let stored = fetch_batch(&mut client, "kept", i64::from(offset)).await;
        assert_eq!(stored[..8], i64::from(offset).to_be_bytes());
        assert_eq!(stored[53..57], offset.to_be_bytes(), "its sequence");
    }
    let sent = produce_until(&mut client, "kept", acknowledged, &[0]).await;
    assert_eq!(sent, (0, i64::from(acknowledged)));
}

/// Waits until startup has logged `times` times that it needs space. Returns the admin address.
async fn await_blocked_startup(gateway: &mut Gateway, times: usize) -> String {
    let mut pace = tokio::time::interval(Duration::from_millis(50));
    loop {
        pace.tick().await;
        let log = gateway.log().unwrap();
        let mut logged = log.lines().filter(|line| line.contains(WAITING_MESSAGE));
        if let Some(line) = logged.nth(times - 1) {
            let (_, admin) = line.split_once("\"admin\":\"").unwrap();
            return admin.split('"').next().unwrap().to_owned();
        }
        assert!(gateway.process().is_running().unwrap(), "{log}");
    }
}

const WAITING_MESSAGE: &str = "startup is waiting for free space";

#[tokio::test]
#[ignore = "stage disks: needs root"]
async fn broker_killed_on_a_full_disk_starts_once_space_is_freed() {
    if skipped_on_kafka() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    // The broker's own log is outside the small disk.
    let disk = SmallDisk::mount(&dir.path().join("data"), 48);
    let (mut gateway, acknowledged) = start_and_fill(&disk).await;
    for round in 1..=2 {
        gateway.process().kill().unwrap();
        gateway.begin_restart().unwrap();
        let admin = await_blocked_startup(&mut gateway, round).await;
        let ready = get(&admin, "/readyz");
        assert_eq!(ready.status, 503, "{ready:?}");
        assert!(
            ready.body.contains("no space left for __cluster/"),
            "{ready:?}"
        );
        assert_eq!(get(&admin, "/livez").status, 200);
        let others = get(&admin, "/api/v1/transactions");
        assert_eq!(others.status, 503, "{others:?}");
        // Clients are disconnected instead of left waiting.
        let mut client = RawClient::connect(gateway.address()).await.unwrap();
        let rejected = ops::api_versions(&mut client).await.unwrap_err();
        let rejected = format!("{rejected:#}");
        assert!(!rejected.contains("in time"), "{rejected}");
    }
    disk.free();
    gateway.await_start().unwrap();
    assert_nothing_lost(&gateway, acknowledged).await;
    let ready = get(&gateway.admin_address(), "/readyz");
    assert_eq!(ready.status, 200, "{ready:?}");
    let log = gateway.log().unwrap();
    let errors = log.lines().filter(|line| line.contains("ERROR"));
    // One "disk is full" from each of three processes, and one "waiting" from the last two.
    assert_eq!(errors.count(), 5, "{log}");
    assert!(gateway.stop().unwrap().success());
}

#[tokio::test]
#[ignore = "stage disks: needs root"]
async fn broker_starts_on_a_disk_that_it_filled_itself() {
    if skipped_on_kafka() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(&dir.path().join("data"), 128);
    let mut gateway = start(&disk.0);
    let mut client = RawClient::connect(gateway.address()).await.unwrap();
    ops::create_topic(&mut client, "kept", 1, &[])
        .await
        .unwrap();
    let ballast = File::create(disk.0.join("ballast")).unwrap();
    ballast.write_all_at(&vec![7; 100 << 20], 0).unwrap();
    drop(ballast);
    let mut acknowledged = 0;
    while produce_until(&mut client, "kept", acknowledged, &[0, 7, 56])
        .await
        .0
        == 0
    {
        acknowledged += 1;
    }
    gateway.process().kill().unwrap();
    gateway.restart().unwrap();
    let mut client = RawClient::connect(gateway.address()).await.unwrap();
    for offset in 0..acknowledged {
        let stored = fetch_batch(&mut client, "kept", i64::from(offset)).await;
        assert_eq!(stored[..8], i64::from(offset).to_be_bytes());
    }
    // Startup may have released reserved space.
    while produce_until(&mut client, "kept", acknowledged, &[0, 7, 56])
        .await
        .0
        == 0
    {
        acknowledged += 1;
    }
    disk.free();
    let again = produce_until(&mut client, "kept", acknowledged, &[0]).await;
    assert_eq!(again, (0, i64::from(acknowledged)));
}

/// Sends a frame that makes the broker close the connection and log one line.
async fn send_invalid_frame(gateway: &Gateway) {
    let mut client = RawClient::connect(gateway.address()).await.unwrap();
    client.send_frame(&[0x7f; 40]).await.unwrap();
    assert_eq!(client.receive_frame().await.unwrap(), None);
}

/// Counts the files in `dir` whose name has this prefix and suffix.
fn count_files(dir: &Path, begin: &str, end: &str) -> usize {
    let names = fs::read_dir(dir).unwrap();
    let names = names.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let found = names.filter(|name| name.starts_with(begin) && name.ends_with(end));
    found.count()
}

#[tokio::test]
#[ignore = "stage disks: needs root"]
async fn deletion_works_on_a_disk_filled_by_another_process() {
    if skipped_on_kafka() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(&dir.path().join("data"), 64);
    let options = GatewayOptions {
        overrides: vec![
            "journal.segment.bytes=1048576".to_owned(),
            "journal.reserved.bytes=8388608".to_owned(),
        ],
        ..GatewayOptions::default()
    };
    let gateway = Gateway::start(&disk.0, &options).unwrap();
    let mut client = RawClient::connect(gateway.address()).await.unwrap();
    for topic in ["trimmed", "deleted"] {
        ops::create_topic(&mut client, topic, 1, &[]).await.unwrap();
        for _ in 0..60 {
            let sent = ops::produce(&mut client, topic, 0, batch_of_size(40_000)).await;
            assert_eq!(sent.unwrap().error_code, 0);
        }
    }
    let has_reserve = || count_files(&disk.0.join("__cluster"), "room-", "") == 1;
    let journal = disk.0.join("__store/shard-0/journal");
    assert!(has_reserve() && count_files(&journal, "", ".log") >= 4);
    disk.fill();
    let mut pace = tokio::time::interval(Duration::from_millis(50));
    let mut rejected = 0;
    let lowered = ops::set_config(&mut client, "deleted", "retention.bytes", "100000000");
    lowered.await.unwrap();
    while trimming::delete_records(&mut client, 2, "trimmed", &[(0, -1)]).await != [(0, 0, 60)] {
        pace.tick().await;
        rejected += 1;
        assert!(rejected < 1200, "the records stay");
    }
    while let Err(error) = ops::delete_topic(&mut client, "deleted").await {
        pace.tick().await;
        rejected += 1;
        assert!(rejected < 1200, "the topic stays: {error}");
    }
    assert!(!has_reserve());
    while count_files(&journal, "", ".log") > 2 {
        pace.tick().await;
    }
    disk.free();
    while !has_reserve() {
        pace.tick().await;
    }
    assert_eq!(
        produce_until(&mut client, "trimmed", 0, &[0]).await,
        (0, 60)
    );
}

#[tokio::test]
#[ignore = "stage disks: needs root"]
async fn full_log_disk_loses_only_log_lines() {
    if skipped_on_kafka() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    // Only the broker's own log is on the small disk.
    let disk = SmallDisk::mount(&dir.path().join("disk"), 8);
    let real = dir.path().join("real");
    fs::create_dir(&real).unwrap();
    std::os::unix::fs::symlink(&real, disk.0.join("data")).unwrap();
    let options = GatewayOptions {
        overrides: vec!["logging.filter=debug".to_owned()],
        ..GatewayOptions::default()
    };
    let mut gateway = Gateway::start(&disk.0.join("data"), &options).unwrap();
    let lines = |gateway: &Gateway| gateway.log().unwrap().matches("connection closed").count();
    send_invalid_frame(&gateway).await;
    eventually("a line is logged", || lines(&gateway) > 0);
    disk.fill();
    let mut client = RawClient::connect(gateway.address()).await.unwrap();
    ops::create_topic(&mut client, "kept", 1, &[])
        .await
        .unwrap();
    for sequence in 0..100 {
        // Each logs one line. Together they overflow the log file's last page.
        send_invalid_frame(&gateway).await;
        let sent = ops::produce(&mut client, "kept", 0, batch(sequence)).await;
        assert_eq!(sent.unwrap().error_code, 0);
    }
    let lines = lines(&gateway);
    assert!(
        (1..100).contains(&lines),
        "{lines} lines: the log is not full"
    );
    assert_eq!(gateway.stop().unwrap().code(), Some(0));
}

#[tokio::test]
#[ignore = "stage disks: needs root"]
async fn sigterm_on_a_full_disk_shuts_down_cleanly() {
    if skipped_on_kafka() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(&dir.path().join("data"), 48);
    let (mut gateway, acknowledged) = start_and_fill(&disk).await;
    assert_eq!(gateway.stop().unwrap().code(), Some(0));
    // A broker that is waiting for space also shuts down cleanly.
    gateway.begin_restart().unwrap();
    await_blocked_startup(&mut gateway, 1).await;
    assert_eq!(gateway.stop().unwrap().code(), Some(0));
    disk.free();
    gateway.restart().unwrap();
    assert_nothing_lost(&gateway, acknowledged).await;
    let log = gateway.log().unwrap();
    assert!(!log.contains("panicked"), "{log}");
}

/// Opens a transaction of `tx` with one record in `kept`.
async fn open_transaction(client: &mut RawClient) -> Session {
    let session = txn_apis::new_session(client, "tx").await;
    let partitions = [("kept", &[0][..])];
    let added = txn_apis::add(client, "tx", session, &partitions, 3).await;
    assert_eq!(added, [0]);
    let producer = P(session.0, session.1, 0, 1);
    let sent = crate::transactions::send(client, "tx", "kept", producer, 9).await;
    assert_eq!(sent.0, 0);
    session
}

#[tokio::test]
#[ignore = "stage disks: needs root"]
async fn commit_blocked_by_a_full_disk_completes_exactly_once() {
    if skipped_on_kafka() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    // The broker's own log is outside the small disk.
    let disk = SmallDisk::mount(&dir.path().join("data"), 48);
    let mut gateway = start(&disk.0);
    let mut client = RawClient::connect(gateway.address()).await.unwrap();
    ops::create_topic(&mut client, "kept", 1, &[])
        .await
        .unwrap();
    let mut ended = 0;
    let session = loop {
        let session = open_transaction(&mut client).await;
        disk.fill();
        let commit = txn_apis::end_request("tx", session, true);
        let code = client.call(&commit, 3).await.unwrap().error_code;
        if code != 0 {
            assert!([14, 15].contains(&code), "{code}");
            break session;
        }
        // The broker deleted an obsolete file meanwhile, which freed enough space.
        ended += 1;
        assert!(ended < 100, "the disk never gets full");
        disk.free();
    };
    assert!(gateway.process().is_running().unwrap());
    disk.free();
    let response = txn_apis::end(&mut client, "tx", session, true, 3).await;
    assert_eq!(response.0, 0);
    await_state(&mut client, "tx", "CompleteCommit").await;
    // One record and one marker per transaction.
    let end = 2 * (ended + 1);
    let lso = format!("\"lastStableOffset\":{end},");
    for restart in [false, true] {
        if restart {
            gateway.process().kill().unwrap();
            gateway.restart().unwrap();
            client = RawClient::connect(gateway.address()).await.unwrap();
            await_state(&mut client, "tx", "CompleteCommit").await;
        }
        assert_eq!(end_offset(&mut client, "kept").await, end, "one marker");
        let response = get(
            &gateway.admin_address(),
            "/api/v1/topics/kept/partitions/0/lso",
        );
        assert!(response.body.contains(&lso), "{response:?}");
    }
}

#[tokio::test]
#[ignore = "stage disks: needs root"]
async fn deleting_or_compacting_an_interleaved_topic_frees_space() {
    if skipped_on_kafka() {
        return;
    }
    // `stay` of every five batches go to the topic that is kept.
    let (journal, kv) = (("sled:", 100), ("sled:?layout=kv", 300));
    for ((store, mib), stay, compact) in [
        (journal, 1, false),
        (journal, 3, false),
        (journal, 1, true),
        (kv, 1, false),
        (kv, 1, true),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let disk = SmallDisk::mount(&dir.path().join("data"), mib);
        let options = GatewayOptions {
            overrides: vec![
                format!("store={store}"),
                "log.cleaner.backoff.ms=100".to_owned(),
            ],
            ..GatewayOptions::default()
        };
        let gateway = Gateway::start(&disk.0, &options).unwrap();
        let mut client = RawClient::connect(gateway.address()).await.unwrap();
        for topic in ["kept", "deleted"] {
            ops::create_topic(&mut client, topic, 1, &[]).await.unwrap();
        }
        let batch = keyed(NO_PRODUCER, 0, &[("k", Some(&"v".repeat(100_000)))]);
        let send = async |client: &mut RawClient, topic| {
            let sent = ops::produce(client, topic, 0, batch.clone()).await;
            let code = sent.unwrap().error_code;
            assert!([0, 7, 56].contains(&code), "{code}");
            code == 0
        };
        let mut sent = 0;
        while send(
            &mut client,
            if sent % 5 < stay { "kept" } else { "deleted" },
        )
        .await
        {
            sent += 1;
        }
        if compact {
            set_config(&mut client, "deleted", "cleanup.policy", "compact").await;
        } else {
            ops::delete_topic(&mut client, "deleted").await.unwrap();
        }
        let (mut pace, mut rejected) = (tokio::time::interval(Duration::from_millis(50)), 0);
        for _ in 0..sent / 4 {
            while !send(&mut client, "kept").await {
                pace.tick().await;
                rejected += 1;
                assert!(
                    rejected < 2400,
                    "{store} stays full: {stay} of 5, {compact}"
                );
            }
        }
    }
}

#[test]
#[ignore = "stage disks: needs root"]
fn a_mirror_stops_on_a_full_disk_and_resumes() {
    let dir = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(&dir.path().join("disk"), 96);
    let (source, target) = (
        start(&dir.path().join("source")),
        start(&disk.0.join("data")),
    );
    let (from, to) = (source.address(), target.address());
    let mirror = format!("mirror --from {from} --to {to}");
    source.command("produce t", "first\n").unwrap();
    expect(0, &mirror);
    let input = format!("{}\n", "x".repeat(999)).repeat(20_000);
    source.command("produce t --txn a", &input).unwrap();
    disk.fill();
    expect_text(
        1,
        &format!("{mirror} --timeout 2000"),
        &["t-0", "no space left"],
    );
    disk.free();
    expect(0, &mirror);
    expect_text(
        0,
        &format!("verify {from} {to}"),
        &["20001 committed records"],
    );
}

#[tokio::test]
#[ignore = "stage disks: mounts a tmpfs"]
async fn a_move_that_does_not_fit_leaves_the_space_to_producers() {
    let dir = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(&dir.path().join("disk"), 96);
    let (mut cluster, data) = (blackbox::cluster::Cluster::default(), disk.0.join("data"));
    let options = |_| GatewayOptions::default();
    cluster.resize(1, &data, options).unwrap();
    let megabyte = ("x".repeat(99_999) + "\n").repeat(10);
    cluster.brokers[0]
        .command("topic create t -p 2", "")
        .unwrap();
    cluster.brokers[0]
        .command("produce t -p 0", &megabyte.repeat(50))
        .unwrap();
    cluster.resize(2, &data, options).unwrap();
    let broker = &cluster.brokers[0];
    let client = &mut RawClient::connect(broker.address()).await.unwrap();
    assert_eq!(ops::reassign(client, "t", 0, &[1]).await.unwrap(), 0);
    eventually("the move is reported", || {
        get(&broker.admin_address(), "/readyz?verbose")
            .body
            .contains("failed to move t-0: the disk lacks space")
    });
    broker
        .command("produce t -p 0", &megabyte.repeat(5))
        .unwrap();
    assert!(
        cluster
            .command("rebalance")
            .unwrap()
            .contains("lacks space")
    );
    cluster.command("rebalance --cancel").unwrap();
}
