//! `fencepost store` on a healthy store, a corrupt store, and a store that is in use.

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use blackbox::raw::group::commit_request;
use blackbox::wallclock::retry;
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use kafka_protocol::messages::{
    EndTxnRequest, GroupId, InitProducerIdRequest, OffsetFetchRequest, TransactionalId,
};
use kafka_protocol::protocol::StrBytes;
use serde_json::Value;
use tests::gatewayproc::{Gateway, GatewayOptions, binary};
use tests::raw::batch::{BatchSpec, Record};
use tests::raw::{RawClient, ops};

fn store(data_dir: &Path, arguments: &[&str]) -> Output {
    let mut command = Command::new(binary().unwrap());
    command.arg("store").arg("--data-dir").arg(data_dir);
    command.args(arguments).output().unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

/// Asserts that the command succeeded, and parses its output as JSON lines.
fn lines(output: &Output) -> Vec<Value> {
    assert!(output.status.success(), "{}", text(&output.stderr));
    let lines = text(&output.stdout);
    lines
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

async fn produce(client: &mut RawClient, topic: &str, records: &[&[u8]]) {
    let spec = BatchSpec {
        records: records
            .iter()
            .map(|value| Record::value(value.to_vec()))
            .collect(),
        ..BatchSpec::default()
    };
    let sent = ops::produce(client, topic, 0, spec.build()).await.unwrap();
    assert_eq!(sent.error_code, 0);
}

/// Starts a broker, and writes three batches to one topic and one batch to another.
async fn filled(dir: &Path) -> (Gateway, PathBuf) {
    filled_on(dir, false).await
}

async fn filled_on(dir: &Path, kv: bool) -> (Gateway, PathBuf) {
    let data_dir = dir.join("data");
    let store = if kv { "sled:?layout=kv" } else { "sled:" };
    let options = GatewayOptions {
        args: ["--store", store].map(str::to_owned).to_vec(),
        ..GatewayOptions::default()
    };
    let gateway = Gateway::start(&data_dir, &options).unwrap();
    let mut client = RawClient::connect(gateway.address()).await.unwrap();
    for topic in ["orders", "other"] {
        ops::create_topic(&mut client, topic, 1, &[]).await.unwrap();
    }
    produce(&mut client, "orders", &[b"one", b"two"]).await;
    produce(&mut client, "orders", &[b"three", &[0xff, 0]]).await;
    produce(&mut client, "other", &[b"a"]).await;
    produce(&mut client, "orders", &[b"five"]).await;
    (gateway, data_dir)
}

#[tokio::test]
async fn stopped_store_is_checked_dumped_and_exported_read_only() {
    let dir = tempfile::tempdir().unwrap();
    let (mut gateway, data_dir) = filled(dir.path()).await;
    for verb in [&["check"][..], &["dump"], &["export", "orders"]] {
        let rejected = store(&data_dir, verb);
        assert_eq!(rejected.status.code(), Some(1));
        let stderr = text(&rejected.stderr);
        assert!(
            stderr.contains("broker 0") && stderr.contains("--live"),
            "{stderr}"
        );
        assert!(
            store(&data_dir, &[verb, &["--live"]].concat())
                .status
                .success()
        );
    }
    let live = store(&data_dir, &["check", "--live"]);
    assert!(text(&live.stdout).contains("checks no other files"));
    gateway.stop().unwrap();
    let mut unnamed = Command::new(binary().unwrap());
    unnamed.args(["store", "check"]).current_dir(&data_dir);
    let found = unnamed.env("FENCEPOST_LOG_DIRS", &data_dir).output();
    assert!(text(&found.unwrap().stdout).contains("2 logs"));
    let no_topic = store(&data_dir, &["dump", "--partition", "9"]);
    assert_eq!(no_topic.status.code(), Some(2));
    let other_store = store(&data_dir, &["check", "--store", "memory:"]);
    assert!(text(&other_store.stderr).contains("omit --store"));
    let before = tree(&data_dir);
    let checked = store(&data_dir, &["check", "--deep"]);
    assert!(checked.status.success(), "{}", text(&checked.stderr));
    assert!(text(&checked.stdout).contains("2 logs"));
    let exported = lines(&store(&data_dir, &["export", "orders"]));
    let values: Vec<_> = exported.iter().map(|one| one["value"].as_str()).collect();
    let expected = [Some("one"), Some("two"), Some("three"), None, Some("five")];
    assert_eq!(values, expected);
    assert_eq!(exported[3]["valueHex"], "ff00");
    let offsets: Vec<_> = exported.iter().map(|one| one["offset"].as_i64()).collect();
    assert_eq!(offsets, [0, 1, 2, 3, 4].map(Some));
    let part = [
        "export",
        "orders",
        "--partition",
        "0",
        "--from",
        "1",
        "--upto",
        "3",
    ];
    assert_eq!(lines(&store(&data_dir, &part)), exported[1..3]);
    let dumped = lines(&store(&data_dir, &["dump", "orders", "--records"]));
    assert_eq!(dumped.len(), 4);
    assert_eq!(dumped[0]["endOffset"], 5);
    assert_eq!(dumped[0]["segments"][0]["lastOffset"], 4);
    assert_eq!(dumped[2]["content"][0]["value"], "three");
    let all = lines(&store(&data_dir, &["dump"]));
    assert_eq!(all.len(), 3);
    assert!(all[0]["files"][0]["bytes"].as_u64() > Some(0));
    let unknown = store(&data_dir, &["export", "no-such"]);
    assert_eq!(unknown.status.code(), Some(1));
    assert_eq!(tree(&data_dir), before);
}

/// Writes one transactional record to `orders`. Then commits or aborts if `end` is set.
async fn transaction(client: &mut RawClient, id: &'static str, end: Option<bool>) {
    let transactional_id = TransactionalId(StrBytes::from_static_str(id));
    let request = InitProducerIdRequest::default()
        .with_transactional_id(Some(transactional_id.clone()))
        .with_transaction_timeout_ms(60_000);
    let session = client.call(&request, 4).await.unwrap();
    assert_eq!(session.error_code, 0);
    let spec = BatchSpec {
        producer_id: session.producer_id.0,
        producer_epoch: session.producer_epoch,
        base_sequence: 0,
        attributes: 0x10,
        records: vec![Record::value(id.as_bytes().to_vec())],
        ..BatchSpec::default()
    };
    // From v12 on the batch adds the partition to its transaction.
    let request = ops::produce_request("orders", 0, spec.build())
        .with_transactional_id(Some(transactional_id.clone()));
    let sent = client.call(&request, 12).await.unwrap();
    assert_eq!(sent.responses[0].partition_responses[0].error_code, 0);
    let Some(commit) = end else { return };
    let request = EndTxnRequest::default()
        .with_transactional_id(transactional_id)
        .with_producer_id(session.producer_id)
        .with_producer_epoch(session.producer_epoch)
        .with_committed(commit);
    assert_eq!(client.call(&request, 5).await.unwrap().error_code, 0);
}

#[tokio::test]
async fn export_reports_transaction_outcomes() {
    let dir = tempfile::tempdir().unwrap();
    let (mut gateway, data_dir) = filled(dir.path()).await;
    let mut client = RawClient::connect(gateway.address()).await.unwrap();
    transaction(&mut client, "waits", None).await;
    transaction(&mut client, "counts", Some(true)).await;
    transaction(&mut client, "aborted", Some(false)).await;
    transaction(&mut client, "counts", Some(true)).await;
    gateway.process().kill().unwrap();
    let exported = lines(&store(&data_dir, &["export", "orders", "--from", "5"]));
    let outcomes: Vec<_> = exported
        .iter()
        .map(|one| (one["value"].as_str(), one["transaction"].as_str()))
        .collect();
    let expected = [
        ("waits", "open"),
        ("counts", "committed"),
        ("aborted", "aborted"),
        ("counts", "committed"),
    ];
    assert_eq!(
        outcomes,
        expected.map(|(value, outcome)| (Some(value), Some(outcome)))
    );
    assert!(exported[0]["producerId"].is_i64());
    let values = |output: &Output| {
        let lines = text(&output.stdout);
        let lines = lines.lines().map(|line| {
            let line: Value = serde_json::from_str(line).unwrap();
            line["value"].as_str().map(str::to_owned)
        });
        lines.flatten().collect::<Vec<_>>()
    };
    let arguments = ["export", "orders", "--committed"];
    let committed = store(&data_dir, &arguments);
    assert!(committed.status.success());
    assert_eq!(
        values(&committed),
        ["one", "two", "three", "five", "counts", "counts"]
    );
    // The corrupt range may contain a marker.
    let journal = data_dir.join("__store/shard-0/journal");
    for entry in std::fs::read_dir(&journal).unwrap() {
        let path = entry.unwrap().path();
        let mut bytes = std::fs::read(&path).unwrap();
        if let Some(at) = bytes.windows(7).position(|part| part == b"aborted") {
            bytes[at] ^= 1;
            std::fs::write(&path, bytes).unwrap();
        }
    }
    let unsure = store(&data_dir, &arguments);
    assert_eq!(unsure.status.code(), Some(1));
    assert_eq!(values(&unsure).len(), 6);
    let stderr = text(&unsure.stderr);
    assert!(
        stderr.contains("outcome of the transaction is unreadable"),
        "{stderr}"
    );
}

/// Flips a bit in the batch with offsets 2 and 3 of `orders`. Returns the file's path.
fn corrupt_batch(data_dir: &Path) -> PathBuf {
    let journal = data_dir.join("__store/shard-0/journal");
    let files = std::fs::read_dir(&journal).unwrap();
    let file = files.map(|entry| entry.unwrap().path()).find(|path| {
        let bytes = std::fs::read(path).unwrap();
        bytes.windows(5).any(|window| window == b"three")
    });
    let file = file.unwrap();
    let mut bytes = std::fs::read(&file).unwrap();
    let at = bytes.windows(5).position(|window| window == b"three");
    bytes[at.unwrap()] ^= 1;
    std::fs::write(&file, &bytes).unwrap();
    file
}

#[tokio::test]
async fn corruption_is_reported_by_path_and_the_rest_is_exported() {
    let dir = tempfile::tempdir().unwrap();
    let (mut gateway, data_dir) = filled(dir.path()).await;
    gateway.stop().unwrap();
    let file = corrupt_batch(&data_dir);
    let found = store(&data_dir, &["check", "--deep"]);
    assert_eq!(found.status.code(), Some(1));
    let stderr = text(&found.stderr);
    let name = file.file_name().unwrap().to_str().unwrap();
    assert!(stderr.contains(name), "{stderr}");
    assert_eq!(lines(&store(&data_dir, &["export", "other"])).len(), 1);
    assert_hole(&data_dir, "orders-0");
    let part = ["export", "orders", "--upto", "2"];
    assert_eq!(lines(&store(&data_dir, &part)).len(), 2);
    // The command still fails, because a corrupt log may have lost its end.
    let shown = store(&data_dir, &["export", "orders", "--from", "4"]);
    assert_eq!(shown.status.code(), Some(1));
    assert_eq!(text(&shown.stdout).lines().count(), 1);
}

/// Asserts that offsets 2 and 3 of `orders` are reported as unreadable, and the rest is printed.
fn assert_hole(data_dir: &Path, name: &str) {
    for (arguments, field, expected) in [
        (&["export", "orders"][..], "offset", &[0_i64, 1, 4][..]),
        (&["dump", "orders"], "baseOffset", &[0, 4]),
    ] {
        let shown = store(data_dir, arguments);
        assert_eq!(shown.status.code(), Some(1));
        let stderr = text(&shown.stderr);
        assert!(stderr.contains(name), "{stderr}");
        assert!(stderr.contains("offsets 2 to 3"), "{stderr}");
        let printed = text(&shown.stdout);
        let lines = printed.lines();
        let lines = lines.map(|line| serde_json::from_str::<Value>(line).unwrap());
        let offsets: Vec<_> = lines.filter_map(|line| line[field].as_i64()).collect();
        assert_eq!(offsets, expected);
    }
}

#[tokio::test]
async fn readable_part_of_an_offline_log_is_exported() {
    let dir = tempfile::tempdir().unwrap();
    let (mut gateway, data_dir) = filled(dir.path()).await;
    gateway.process().kill().unwrap();
    corrupt_batch(&data_dir);
    assert_hole(&data_dir, "orders-0");
    let part = ["export", "orders", "--upto", "2"];
    assert_eq!(lines(&store(&data_dir, &part)).len(), 2);
    assert_eq!(lines(&store(&data_dir, &["export", "other"])).len(), 1);
}

/// Whether this process ignores SIGHUP, as it does under `nohup`.
fn ignores_sighup() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    u64::from_str_radix(mask.unwrap().trim(), 16).unwrap() & 1 != 0
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
async fn layout_kv_databases_are_readable() {
    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().join("data");
    let options = GatewayOptions {
        args: ["--store", "sled:?layout=kv"].map(str::to_owned).to_vec(),
        ..GatewayOptions::default()
    };
    let mut gateway = Gateway::start(&data_dir, &options).unwrap();
    let mut client = RawClient::connect(gateway.address()).await.unwrap();
    ops::create_topic(&mut client, "small", 1, &[])
        .await
        .unwrap();
    produce(&mut client, "small", &[b"one", b"two"]).await;
    // These batches are stored in chunks, and exceed the size of one read.
    let large = vec![b'x'; 700_000];
    for _ in 0..2 {
        produce(&mut client, "small", &[&large]).await;
    }
    for arguments in [&["check"][..], &["check", "--live"]] {
        let rejected = store(&data_dir, arguments);
        assert_eq!(rejected.status.code(), Some(1));
        let stderr = text(&rejected.stderr);
        assert!(
            stderr.contains("--live is not supported with layout=kv"),
            "{stderr}"
        );
    }
    gateway.stop().unwrap();
    let before = tree(&data_dir);
    let scratch = dir.path().join("scratch");
    std::fs::create_dir(&scratch).unwrap();
    let kv = |arguments: &[&str]| {
        let mut command = Command::new(binary().unwrap());
        command.env("TMPDIR", &scratch);
        command.arg("store").arg("--data-dir").arg(&data_dir);
        command.args(arguments).output().unwrap()
    };
    let checked = kv(&["check", "--deep"]);
    assert!(checked.status.success(), "{}", text(&checked.stderr));
    let stderr = text(&checked.stdout);
    assert!(stderr.contains("1 logs, every batch read\n"), "{stderr}");
    let exported = lines(&kv(&["export", "small"]));
    assert_eq!(exported.len(), 4);
    assert_eq!(
        (&exported[1]["offset"], &exported[1]["value"]),
        (&1.into(), &"two".into())
    );
    let dumped = lines(&kv(&["dump", "small"]));
    assert_eq!((dumped.len(), &dumped[0]["endOffset"]), (4, &4.into()));
    assert_eq!(lines(&kv(&["dump"]))[0]["layout"], "kv");
    let unknown = text(&kv(&["export", "no-such"]).stderr);
    assert!(unknown.contains("was not found in this store"), "{unknown}");
    assert_eq!(tree(&data_dir), before);
    for signal in ["TERM", "INT", "HUP", "KILL"] {
        if signal == "HUP" && ignores_sighup() {
            // The child would inherit that, and keep running.
            continue;
        }
        let mut command = Command::new(binary().unwrap());
        command.env("TMPDIR", &scratch);
        command.arg("store").arg("--data-dir").arg(&data_dir);
        command.args(["export", "small"]).stdout(Stdio::piped());
        let mut running = command.spawn().unwrap();
        // The output exceeds the pipe buffer, so the command blocks while its database copy exists.
        running
            .stdout
            .as_mut()
            .unwrap()
            .read_exact(&mut [0])
            .unwrap();
        assert_eq!(std::fs::read_dir(&scratch).unwrap().count(), 1);
        // A concurrent command must not remove that copy.
        assert!(kv(&["check"]).status.success());
        assert_eq!(std::fs::read_dir(&scratch).unwrap().count(), 1);
        let kill = format!("kill -s {signal} {}", running.id());
        let killed = Command::new("sh").args(["-c", &kill]).status();
        assert!(killed.unwrap().success());
        let ended = running.wait().unwrap();
        if signal == "KILL" {
            // The next command removes the leftover copy.
            assert_eq!(std::fs::read_dir(&scratch).unwrap().count(), 1);
            assert!(kv(&["check"]).status.success());
        } else {
            assert_eq!(ended.code(), Some(1));
        }
        assert_eq!(std::fs::read_dir(&scratch).unwrap().count(), 0);
    }
    // If the database is unreadable, the command must not claim that a topic is missing.
    std::fs::remove_file(data_dir.join("__store/shard-0/kv/rounds")).unwrap();
    let checked = kv(&["check"]);
    assert_eq!(checked.status.code(), Some(1));
    let stderr = text(&checked.stderr);
    assert!(
        stderr.contains("shard-0/kv/rounds: the file is missing"),
        "{stderr}"
    );
    for verb in ["export", "dump"] {
        let rejected = kv(&[verb, "small"]);
        assert_eq!(rejected.status.code(), Some(1));
        let stderr = text(&rejected.stderr);
        assert!(stderr.contains("failed to read these shards"), "{stderr}");
        assert!(
            stderr.contains("__store/shard-0") && !stderr.contains("was not found"),
            "{stderr}"
        );
    }
    assert_eq!(tree(&scratch), []);
    assert!(std::fs::read_dir(&scratch).unwrap().next().is_none());
}

#[tokio::test]
async fn check_detects_a_truncated_log() {
    let dir = tempfile::tempdir().unwrap();
    let (mut gateway, data_dir) = filled(dir.path()).await;
    gateway.stop().unwrap();
    let files = std::fs::read_dir(data_dir.join("__store/shard-0/journal")).unwrap();
    let (journal, at) = files
        .map(|entry| entry.unwrap().path())
        .find_map(|path| {
            let bytes = std::fs::read(&path).unwrap();
            let at = bytes.windows(4).position(|window| window == b"five");
            at.map(|at| (path, at as u64))
        })
        .unwrap();
    let journal = std::fs::File::options().write(true).open(journal);
    journal.unwrap().set_len(at).unwrap();
    let checked = store(&data_dir, &["check"]);
    assert_eq!(checked.status.code(), Some(1));
    let stderr = text(&checked.stderr);
    assert!(
        stderr.contains("orders/0/producer-state.snapshot: "),
        "{stderr}"
    );
    assert!(
        stderr.contains("records at the end of the log are lost"),
        "{stderr}"
    );
}

/// Replaces `from` with `to` in a file. Updates the checksum only if `with_checksum` is set.
fn rewrite(path: &Path, from: &str, to: &str, with_sum: bool) {
    let file = std::fs::read(path).unwrap();
    let content = text(file.trim_ascii_end());
    let changed = content.replace(from, to);
    assert_ne!(changed, content);
    let mut bytes = changed.clone().into_bytes();
    if with_sum {
        bytes = store_adapter::volume::sum::with_checksum(&bytes).to_vec();
    } else {
        bytes.extend(&file[content.len()..]);
    }
    std::fs::write(path, bytes).unwrap();
}

#[tokio::test]
async fn check_detects_a_corrupt_shard_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let (mut gateway, data_dir) = filled(dir.path()).await;
    gateway.stop().unwrap();
    let name = "__cluster/shard_snapshots/shard-0.json";
    let path = data_dir.join(name);
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    let valid = include_bytes!("../../fixtures/shard-snapshot-1/shard-0.json");
    std::fs::write(&path, valid).unwrap();
    assert!(store(&data_dir, &["check"]).status.success());

    rewrite(&path, "\"producer_id\":7", "\"producer_id\":8", false);
    let checked = store(&data_dir, &["check"]);
    assert_eq!(checked.status.code(), Some(1));
    let stderr = text(&checked.stderr);
    for expected in ["problems found: 1", name, "checksum", "delete this file"] {
        assert!(stderr.contains(expected), "{stderr}");
    }
    std::fs::remove_file(&path).unwrap();
    assert!(store(&data_dir, &["check"]).status.success());

    // A read error says nothing about the content.
    std::os::unix::fs::symlink(&path, &path).unwrap();
    let stderr = text(&store(&data_dir, &["check"]).stderr);
    assert!(stderr.contains(name), "{stderr}");
    assert!(!stderr.contains("delete this file"), "{stderr}");
}

#[tokio::test]
async fn check_detects_a_corrupt_or_inconsistent_manifest() {
    for kv in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let (mut gateway, data_dir) = filled_on(dir.path(), kv).await;
        gateway.stop().unwrap();
        assert!(store(&data_dir, &["check"]).status.success());
        let manifest = data_dir.join("orders/0/manifest.json");
        let whole = std::fs::read(&manifest).unwrap();
        let epoch = text(&whole);
        let epoch = epoch.split([':', ',']).nth(1).unwrap();
        for (from, to, with_sum, expected) in [
            (
                "\"highWatermark\":5",
                "\"highWatermark\":4",
                false,
                "checksum",
            ),
            ("{", "", true, "expected"),
            (
                "\"highWatermark\":5",
                "\"highWatermark\":6",
                true,
                "records at the end of the log are lost",
            ),
            (
                "\"logStartOffset\":0",
                "\"logStartOffset\":5",
                true,
                "shows log start offset 5",
            ),
            (
                format!("\"epoch\":{epoch}").as_str(),
                "\"epoch\":4000000000",
                true,
                "epoch 4000000000",
            ),
        ] {
            rewrite(&manifest, from, to, with_sum);
            let checked = store(&data_dir, &["check"]);
            assert_eq!(checked.status.code(), Some(1), "{from} {to}");
            let stderr = text(&checked.stderr);
            assert!(stderr.contains("\norders/0/manifest.json: "), "{stderr}");
            assert!(stderr.contains(expected), "{stderr}");
            assert!(stderr.contains("problems found: 1"), "{stderr}");
            std::fs::write(&manifest, &whole).unwrap();
        }
        // A manifest whose log is missing.
        let lost = data_dir.join("orders/7");
        std::fs::create_dir(&lost).unwrap();
        std::fs::write(lost.join("manifest.json"), &whole).unwrap();
        let stderr = text(&store(&data_dir, &["check"]).stderr);
        assert!(stderr.contains("\norders/7/manifest.json: the log of orders-7"));
        assert!(stderr.contains("problems found: 1"), "{stderr}");
        std::fs::remove_dir_all(&lost).unwrap();
        // A manifest of an earlier topic with the same name.
        let id = text(&whole);
        let id = id.split('"').rev().nth(1).unwrap().to_owned();
        rewrite(&manifest, &id, "12345678-9abc-4def-8123-456789abcdef", true);
        assert!(store(&data_dir, &["check"]).status.success());
        for name in ["producer-state.snapshot", "txn-index.snapshot"] {
            let path = data_dir.join("orders/0").join(name);
            rewrite(&path, "\"version\":1", "\"version\":2", false);
            let checked = store(&data_dir, &["check"]);
            let stderr = text(&checked.stderr);
            assert!(stderr.contains(&format!("orders/0/{name}: ")), "{stderr}");
        }
    }
}

/// Commits an offset for a group, and initializes a transactional ID twice.
async fn create_coordinator_state(client: &mut RawClient) {
    // Coordinators load after the broker is ready. This also starts the first session.
    retry(async || offset_fetch(client).await, |code| *code != 14).await;
    let init = async || init_producer_id(client, Some("payments")).await;
    retry(init, |code| *code != 14).await;
    let request = commit_request("readers", ("", -1), "orders", &[(0, 1)]);
    let committed = client.call(&request, 8).await.unwrap();
    assert_eq!(committed.topics[0].partitions[0].error_code, 0);
    assert_eq!(init_producer_id(client, Some("payments")).await, 0);
}

/// Sends InitProducerId and returns the error code.
async fn init_producer_id(client: &mut RawClient, id: Option<&'static str>) -> i16 {
    let id = id.map(|id| TransactionalId(StrBytes::from_static_str(id)));
    let request = InitProducerIdRequest::default()
        .with_transactional_id(id)
        .with_transaction_timeout_ms(60_000);
    client.call(&request, 4).await.unwrap().error_code
}

/// Sends OffsetFetch and returns the group's error code.
async fn offset_fetch(client: &mut RawClient) -> i16 {
    let group = OffsetFetchRequestGroup::default()
        .with_group_id(GroupId(StrBytes::from_static_str("readers")));
    let request = OffsetFetchRequest::default().with_groups(vec![group]);
    client.call(&request, 8).await.unwrap().groups[0].error_code
}

/// Whether a broker on a copy of the data directory reports corruption or fails to start.
async fn broker_reports_corruption(data_dir: &Path, options: &GatewayOptions) -> bool {
    let dir = tempfile::tempdir().unwrap();
    let copy = dir.path().join("data");
    for (path, content) in tree(data_dir) {
        let to = copy.join(path.strip_prefix(data_dir).unwrap());
        std::fs::create_dir_all(to.parent().unwrap()).unwrap();
        std::fs::write(to, content).unwrap();
    }
    let Ok(mut gateway) = Gateway::start(&copy, options) else {
        return true;
    };
    // Some files are loaded after startup. Wait until requests succeed or corruption is reported.
    let mut client = RawClient::connect(gateway.address()).await.unwrap();
    let mut ticker = tokio::time::interval(Duration::from_millis(20));
    let is_corrupt = |gateway: &Gateway| gateway.counter("fencepost_damaged_files").unwrap() > 0;
    let (mut loading, mut reported) = (true, false);
    for _ in 0..3000 {
        let codes = [
            init_producer_id(&mut client, Some("payments")).await,
            init_producer_id(&mut client, None).await,
            offset_fetch(&mut client).await,
        ];
        loading = codes.iter().any(|code| [14, 15, 51].contains(code));
        reported = is_corrupt(&gateway);
        if reported || !loading {
            break;
        }
        ticker.tick().await;
    }
    assert!(reported || !loading, "still loading after a minute");
    gateway.stop().unwrap();
    reported
}

#[tokio::test]
#[ignore = "stage disks: is slow"]
async fn check_and_the_broker_agree_on_corruption() {
    let (corruptions, found) = corrupt_files(&[false]).await;
    assert!(corruptions >= 20 && found >= 10);
}

#[tokio::test]
#[ignore = "stage disks: takes minutes"]
async fn check_and_the_broker_agree_on_corruption_in_both_layouts() {
    let (corruptions, found) = corrupt_files(&[false, true]).await;
    assert!(corruptions >= 40 && found >= 20);
}

/// Returns the number of corruptions, and how many of them `store check` found.
async fn corrupt_files(is_kv: &[bool]) -> (u32, u32) {
    let seed: u64 = std::env::var("MUTATIONS_SEED").map_or(1, |seed| seed.parse().unwrap());
    println!("MUTATIONS_SEED={seed}");
    let mut random = fastrand::Rng::with_seed(seed);
    let (mut corruptions, mut found) = (0, 0);
    for &kv in is_kv {
        let dir = tempfile::tempdir().unwrap();
        let (mut gateway, data_dir) = filled_on(dir.path(), kv).await;
        let mut client = RawClient::connect(gateway.address()).await.unwrap();
        create_coordinator_state(&mut client).await;
        // A second process takes over what the first one wrote.
        gateway.stop().unwrap();
        gateway.restart().unwrap();
        let mut client = RawClient::connect(gateway.address()).await.unwrap();
        create_coordinator_state(&mut client).await;
        gateway.stop().unwrap();
        let options = GatewayOptions {
            overrides: gateway.options().overrides.clone(),
            args: gateway.options().args.clone(),
            ..GatewayOptions::default()
        };
        let whole = store(&data_dir, &["check"]);
        assert!(whole.status.success(), "{}", text(&whole.stderr));
        assert!(!broker_reports_corruption(&data_dir, &options).await);
        for (path, content) in tree(&data_dir) {
            let name = path.strip_prefix(&data_dir).unwrap().display().to_string();
            // Skip the index, which is rebuilt, and empty files. Sample the 100 similar owner
            // files.
            let alike = name.contains("-slot-") && name.ends_with("current.json");
            if name.starts_with("index/")
                || content.is_empty()
                || (alike && random.u8(..) > 3)
                || (kv && random.u8(..) > 80)
            {
                continue;
            }
            let mut flipped = content.clone();
            let bit = random.usize(..content.len() * 8);
            flipped[bit / 8] ^= 1 << (bit % 8);
            let half = content[..content.len() / 2].to_vec();
            let other = [Some(Vec::new()), Some(half), Some(flipped)];
            for replacement in [None, other[random.usize(..3)].clone()] {
                match &replacement {
                    None => std::fs::remove_file(&path).unwrap(),
                    Some(bytes) => std::fs::write(&path, bytes).unwrap(),
                }
                let what = replacement.map(|bytes| bytes.len());
                let checked = store(&data_dir, &["check"]);
                let check_detected = checked.status.code() == Some(1);
                let broker_detected = broker_reports_corruption(&data_dir, &options).await;
                let stderr = text(&checked.stderr);
                // In journals and databases, `check` may read more than startup does.
                let more = check_detected && name.starts_with("__store/");
                assert!(
                    check_detected == broker_detected || more,
                    "{name} of {} bytes with {what:?}, kv: {kv}: the broker reports \
                     {broker_detected}, check {check_detected}: {stderr}",
                    content.len()
                );
                corruptions += 1;
                found += u32::from(check_detected);
                std::fs::write(&path, &content).unwrap();
            }
        }
    }
    println!("{corruptions} harms, {found} found");
    (corruptions, found)
}

#[test]
fn check_creates_nothing_without_a_store() {
    let dir = tempfile::tempdir().unwrap();
    let missing = dir.path().join("missing");
    for data_dir in [dir.path(), &missing] {
        let rejected = store(data_dir, &["check"]);
        assert_eq!(rejected.status.code(), Some(1));
    }
    assert!(!missing.exists());
    assert_eq!(tree(dir.path()), []);
}

/// Every file below `dir` with its content.
fn tree(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(tree(&path));
        } else {
            let bytes = std::fs::read(&path).unwrap();
            found.push((path, bytes));
        }
    }
    found.sort();
    found
}
