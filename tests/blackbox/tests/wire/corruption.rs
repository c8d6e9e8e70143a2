//! Corrupt files are reported with their path, cause a retriable error, and are never overwritten.
//! Healthy topics stay available.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use blackbox::raw::batch::Record;
use blackbox::raw::{RawClient, group, ops};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::{
    DescribeTopicPartitionsRequest, GroupId, InitProducerIdRequest, OffsetFetchRequest,
};

use crate::compaction::{
    EAGER_COMPACTION, FAST_CLEANER, NO_PRODUCER, await_compacted, keyed, set_config,
};
use crate::fsyncs::counter;
use crate::kit::{P, Target, differs, end_offset, now_ms, plain, produce, skipped_on_kafka, text};
use crate::reading::{fetch_batch, fetch_request, partitions};
use crate::zero_copy::wait_until;

/// Kills the gateway, runs the closure on its data directory, and restarts it.
fn restart_after(target: &Target, tamper: impl FnOnce(&Path)) {
    target.gateway(|gateway, data_dir| {
        gateway.process().kill().unwrap();
        tamper(&data_dir);
        gateway.restart().unwrap();
    });
}

fn overwrite(path: &Path, content: &[u8]) {
    let file = File::create(path).unwrap();
    file.write_all_at(content, 0).unwrap();
}

async fn assert_healthy(client: &mut RawClient, topic: &str) {
    ops::await_topic(client, topic, 1).await.unwrap();
    let end = end_offset(client, topic).await;
    let sent = produce(client, topic, plain(1)).await;
    assert_eq!(sent, (0, end));
    let stored = fetch_batch(client, topic, end).await;
    assert_eq!(stored[..8], end.to_be_bytes());
}

async fn produce_code(client: &mut RawClient, topic: &str) -> i16 {
    ops::produce(client, topic, 0, plain(1))
        .await
        .unwrap()
        .error_code
}

#[tokio::test]
async fn corrupt_topic_file_takes_one_topic_offline() {
    if skipped_on_kafka() {
        return;
    }
    let target = Target::start(&[]);
    let mut client = target.with_topic("healthy", 1).await;
    ops::create_topic(&mut client, "hurt", 1, &[])
        .await
        .unwrap();
    assert_eq!(produce(&mut client, "hurt", plain(1)).await, (0, 0));
    let garbage = b"{\"topicId\": no json";
    restart_after(&target, |data_dir| {
        overwrite(&data_dir.join("hurt/.topic-id.json"), garbage);
    });
    let mut client = target.connect().await;
    assert_healthy(&mut client, "healthy").await;
    assert_eq!(produce_code(&mut client, "hurt").await, 56);
    let fetch = fetch_request("hurt", &[(0, 0)]);
    let fetched = client.call(&fetch, 12).await.unwrap();
    assert_eq!(partitions(&fetched)[0].error_code, 56);
    let listed = ops::list_offsets(&mut client, "hurt", 1, ops::LATEST).await;
    let listed = listed.unwrap_err().to_string();
    assert!(listed.contains("ListOffsets hurt-0: 56 "), "{listed}");
    // Metadata must not auto-create an empty topic in its place.
    let metadata = ops::metadata(&mut client, "hurt").await.unwrap();
    assert_eq!(metadata.topics[0].error_code, 5);
    let created = ops::create_topic(&mut client, "hurt", 1, &[]).await;
    let created = created.unwrap_err().to_string();
    assert!(created.contains("CreateTopics hurt: 56 "), "{created}");
    let deleted = ops::delete_topic(&mut client, "hurt").await.unwrap_err();
    assert!(deleted.to_string().contains(" 56 "), "{deleted}");
    let ready = target.admin("/readyz?verbose");
    assert_eq!(ready.status, 200, "{ready:?}");
    let expected = "[~]files degraded: 1 corrupt, including hurt/.topic-id.json";
    assert!(ready.body.contains(expected), "{ready:?}");
    assert_eq!(counter(&target, "fencepost_damaged_files "), 1);
    target.gateway(|gateway, data_dir| {
        let path = data_dir.join("hurt/.topic-id.json");
        assert_eq!(fs::read(&path).unwrap(), garbage, "kept as it was");
        let log = gateway.log().unwrap();
        assert!(log.contains("hurt/.topic-id.json"), "{log}");
        assert!(!log.contains("panicked"), "{log}");
    });
}

/// Paths of the journal files, oldest first.
fn journals(data_dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for shard in fs::read_dir(data_dir.join("__store")).unwrap() {
        let journal = shard.unwrap().path().join("journal");
        for file in fs::read_dir(journal).unwrap() {
            found.push(file.unwrap().path());
        }
    }
    found.retain(|path| path.extension().is_some_and(|e| e == "log"));
    found.sort();
    found
}

/// Flips one bit in the first occurrence of `needle` in the journals. Returns that file.
fn flip_bit(data_dir: &Path, needle: &[u8]) -> PathBuf {
    for path in journals(data_dir) {
        let content = fs::read(&path).unwrap();
        let at = content
            .windows(needle.len())
            .position(|window| window == needle);
        if let Some(at) = at {
            let file = OpenOptions::new().write(true).open(&path).unwrap();
            let at = at + needle.len() / 2;
            let byte = content[at] ^ 0x20;
            file.write_all_at(&[byte], u64::try_from(at).unwrap())
                .unwrap();
            return path;
        }
    }
    panic!("the journals don't hold what was sent");
}

#[tokio::test]
async fn a_flipped_bit_in_the_journal_is_never_served() {
    if skipped_on_kafka() {
        return;
    }
    let target = Target::start(&[("journal.segment.bytes", "1048576")]);
    let mut client = target.with_topic("whole", 1).await;
    ops::create_topic(&mut client, "flipped", 1, &[])
        .await
        .unwrap();
    let mut spec = P(-1, -1, -1, 0).spec();
    spec.records = vec![Record::value(&b"the value that will be damaged"[..])];
    assert_eq!(produce(&mut client, "flipped", spec.build()).await, (0, 0));
    // Roll the journal, so that the record ends up in an old, sealed file.
    let mut filler = P(-1, -1, -1, 0).spec();
    filler.records = vec![Record::value(vec![b'f'; 200_000])];
    for offset in 0..20 {
        assert_eq!(
            produce(&mut client, "whole", filler.build()).await,
            (0, offset)
        );
    }
    let mut file = PathBuf::new();
    restart_after(&target, |data_dir| {
        assert!(journals(data_dir).len() > 2);
        file = flip_bit(data_dir, b"the value that will be damaged");
    });
    let mut client = target.connect().await;
    assert_healthy(&mut client, "whole").await;
    let response = client
        .call(&fetch_request("flipped", &[(0, 0)]), 12)
        .await
        .unwrap();
    let partition = &partitions(&response)[0];
    assert!(
        [2, 6, 56].contains(&partition.error_code),
        "served or unknown: {partition:?}"
    );
    let code = produce_code(&mut client, "flipped").await;
    assert!([6, 56].contains(&code), "offline, not {code}");
    let name = file.file_name().unwrap().to_string_lossy().into_owned();
    let ready = target.admin("/readyz");
    assert_eq!(ready.status, 200, "{ready:?}");
    assert!(ready.body.contains(&name), "{ready:?}");
    assert_eq!(counter(&target, "fencepost_damaged_files "), 1);
    assert_eq!(counter(&target, "fencepost_partitions_offline "), 1);
    target.gateway(|gateway, _| {
        let log = gateway.log().unwrap();
        assert!(log.contains(&name), "{name} is not named in:\n{log}");
        assert!(!log.contains("panicked"), "{log}");
    });
}

#[tokio::test]
async fn missing_or_corrupt_index_is_rebuilt() {
    if skipped_on_kafka() {
        return;
    }
    let target = Target::start(&[]);
    let mut client = target.with_topic("indexed", 1).await;
    for sequence in 0..20 {
        let got = produce(&mut client, "indexed", P(7, 0, sequence, 1).batch()).await;
        assert_eq!(got, (0, i64::from(sequence)));
    }
    let before = fetch_batch(&mut client, "indexed", 0).await;
    for garbage in [false, true] {
        restart_after(&target, |data_dir| {
            let index = data_dir.join("index");
            assert!(index.is_dir());
            if garbage {
                overwrite_with_garbage(&sled_dir(&index));
            } else {
                fs::remove_dir_all(sled_dir(&index)).unwrap();
            }
        });
        let mut client = target.connect().await;
        ops::await_topic(&mut client, "indexed", 1).await.unwrap();
        assert_eq!(fetch_batch(&mut client, "indexed", 0).await, before);
        let got = produce(&mut client, "indexed", P(7, 0, 19, 1).batch()).await;
        assert_eq!(got, (0, 19), "garbage: {garbage}");
    }
}

/// Overwrites every file below `dir` with noise.
fn overwrite_with_garbage(dir: &Path) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            overwrite_with_garbage(&path);
        } else {
            overwrite(&path, &[0xa5; 5000]);
        }
    }
}

/// The sled directory inside `index`, which also holds the cluster ID.
fn sled_dir(index: &Path) -> PathBuf {
    let found = fs::read_dir(index).unwrap().map(|entry| entry.unwrap());
    let mut directories = found.map(|entry| entry.path()).filter(|path| path.is_dir());
    directories.next().unwrap()
}

#[tokio::test]
async fn volume_of_another_cluster_is_rejected() {
    if skipped_on_kafka() {
        return;
    }
    let target = Target::start(&[]);
    let mut client = target.with_topic("remembered", 1).await;
    assert_eq!(produce(&mut client, "remembered", plain(1)).await, (0, 0));
    let rejected = target.gateway(|gateway, data_dir| {
        gateway.process().kill().unwrap();
        let cluster = data_dir.join("__cluster/cluster.json");
        let kept = fs::read(&cluster).unwrap();
        fs::remove_file(&cluster).unwrap();
        let rejected = gateway.restart().unwrap_err();
        overwrite(&cluster, &kept);
        gateway.restart().unwrap();
        format!("{rejected:#}")
    });
    assert!(rejected.contains("cluster.json"), "{rejected}");
    assert_eq!(
        end_offset(&mut target.connect().await, "remembered").await,
        1
    );
}

/// Asserts that clients and operators see the only shard as offline, with `path` as the cause.
async fn assert_shard_offline(target: &Target, topic: &str, path: &str) {
    let mut client = target.connect().await;
    assert_eq!(produce_code(&mut client, topic).await, 56);
    let fetched = client.call(&fetch_request(topic, &[(0, 0)]), 12).await;
    assert_eq!(partitions(&fetched.unwrap())[0].error_code, 56);
    let metadata = ops::metadata(&mut client, topic).await.unwrap();
    let listed = &metadata.topics[0].partitions[0];
    assert_eq!((listed.error_code, listed.leader_id.0), (5, -1));
    let request = DescribeTopicPartitionsRequest::default().with_response_partition_limit(100);
    let described = client.call(&request, 0).await.unwrap();
    let listed = &described.topics[0].partitions[0];
    assert_eq!((listed.error_code, listed.leader_id.0), (5, -1));
    let ready = target.admin("/readyz");
    assert_eq!(ready.status, 503, "{ready:?}");
    assert!(
        ready.body.contains(path),
        "{path} is not named in: {ready:?}"
    );
    assert_eq!(counter(target, "fencepost_shards_offline "), 1);
    target.gateway(|gateway, _| {
        let log = gateway.log().unwrap();
        assert!(log.contains(path), "{path} is not named in:\n{log}");
        assert!(!log.contains("panicked"), "{log}");
    });
}

#[tokio::test]
async fn missing_journal_file_after_a_kill_takes_its_shard_offline() {
    if skipped_on_kafka() {
        return;
    }
    let target = Target::start(&[]);
    let mut client = target.with_topic("acknowledged", 1).await;
    assert_eq!(produce(&mut client, "acknowledged", plain(1)).await, (0, 0));
    let (mut file, mut kept) = (PathBuf::new(), PathBuf::new());
    restart_after(&target, |data_dir| {
        file = journals(data_dir).pop().unwrap();
        kept = file.with_extension("kept");
        fs::rename(&file, &kept).unwrap();
    });
    let name = file.file_name().unwrap().to_str().unwrap();
    assert_shard_offline(&target, "acknowledged", name).await;
    restart_after(&target, |_| fs::rename(&kept, &file).unwrap());
    assert_eq!(
        end_offset(&mut target.connect().await, "acknowledged").await,
        1
    );
}

/// Contents of the quarantined files whose name contains `part`.
fn quarantined_copies(data_dir: &Path, part: &str) -> Vec<Vec<u8>> {
    let Ok(dir) = fs::read_dir(data_dir.join("__cluster/quarantine")) else {
        return Vec::new();
    };
    let files = dir.map(|entry| entry.unwrap());
    let matching = files.filter(|entry| entry.file_name().to_string_lossy().contains(part));
    matching
        .map(|entry| fs::read(entry.path()).unwrap())
        .collect()
}

/// Ways to corrupt a file: overwrite it with garbage, empty it, or cut it in half.
const CORRUPTIONS: [&str; 3] = ["garbage", "empty", "half"];

/// Corrupts a file and returns its new content.
fn corrupt(path: &Path, how: &str) -> Vec<u8> {
    let whole = fs::read(path).unwrap();
    let corrupted = match how {
        "garbage" => b"{\"later\": no json".to_vec(),
        "empty" => Vec::new(),
        _ => {
            // Halve the content, without the whitespace checksum that follows it.
            let content = whole.trim_ascii_end();
            content[..content.len() / 2].to_vec()
        }
    };
    overwrite(path, &corrupted);
    corrupted
}

#[tokio::test]
async fn corrupt_shard_file_is_kept_and_takes_the_shard_offline() {
    if skipped_on_kafka() {
        return;
    }
    for name in ["seals.json", "newest.json"] {
        for how in CORRUPTIONS {
            let target = Target::start(&[]);
            let mut client = target.with_topic("sealed", 1).await;
            assert_eq!(produce(&mut client, "sealed", plain(1)).await, (0, 0));
            // A restart seals the previous process's journal files.
            target.kill_and_restart();
            let path = format!("__store/shard-0/{name}");
            let (mut whole, mut corrupt_bytes) = (Vec::new(), Vec::new());
            restart_after(&target, |data_dir| {
                whole = fs::read(data_dir.join(&path)).unwrap();
                corrupt_bytes = corrupt(&data_dir.join(&path), how);
            });
            assert_shard_offline(&target, "sealed", &path).await;
            assert_eq!(counter(&target, "fencepost_damaged_files "), 1);
            target.gateway(|_, data_dir| {
                let kept = fs::read(data_dir.join(&path)).unwrap();
                assert_eq!(kept, corrupt_bytes, "{name}, {how}");
                let copy = (how != "empty").then(|| corrupt_bytes.clone());
                assert_eq!(quarantined_copies(&data_dir, name), Vec::from_iter(copy));
            });
            restart_after(&target, |data_dir| overwrite(&data_dir.join(&path), &whole));
            assert_healthy(&mut target.connect().await, "sealed").await;
        }
    }
}

#[tokio::test]
async fn corrupt_producer_id_file_blocks_only_init_producer_id() {
    if skipped_on_kafka() {
        return;
    }
    for how in CORRUPTIONS {
        let target = Target::start(&[]);
        let mut client = target.with_topic("numbered", 1).await;
        let (id, epoch) = ops::init_producer_id(&mut client).await.unwrap();
        let sent = produce(&mut client, "numbered", P(id, epoch, 0, 1).batch()).await;
        assert_eq!(sent, (0, 0));
        let (mut path, mut corrupt_bytes) = (PathBuf::new(), Vec::new());
        restart_after(&target, |data_dir| {
            let dir = data_dir.join("__cluster/producer_ids");
            let files = fs::read_dir(dir)
                .unwrap()
                .map(|entry| entry.unwrap().path());
            path = files.last().unwrap();
            corrupt_bytes = corrupt(&path, how);
        });
        let mut client = target.connect().await;
        let request = InitProducerIdRequest::default().with_transactional_id(None);
        let rejected = client.call(&request, 4).await.unwrap();
        assert_eq!(
            (rejected.error_code, rejected.producer_id.0),
            (14, -1),
            "{how}"
        );
        // Producers that have an ID, and those that need none, are unaffected.
        let sent = produce(&mut client, "numbered", P(id, epoch, 1, 1).batch()).await;
        assert_eq!(sent, (0, 1));
        assert_healthy(&mut client, "numbered").await;
        let name = path.file_name().unwrap().to_str().unwrap();
        assert!(target.admin("/readyz").body.contains(name));
        assert_eq!(counter(&target, "fencepost_damaged_files "), 1);
        target.gateway(|gateway, data_dir| {
            assert_eq!(fs::read(&path).unwrap(), corrupt_bytes, "{how}: kept");
            let copy = (how != "empty").then(|| corrupt_bytes.clone());
            assert_eq!(
                quarantined_copies(&data_dir, name),
                Vec::from_iter(copy),
                "{how}"
            );
            let log = gateway.log().unwrap();
            assert!(log.contains(name), "{how}: {log}");
            assert!(!log.contains("panicked"), "{how}: {log}");
        });
    }
}

/// These files are derived from the log, so corrupt ones are ignored and rewritten.
#[tokio::test]
async fn corrupt_snapshots_and_manifests_are_rebuilt_from_the_log() {
    if skipped_on_kafka() {
        return;
    }
    let files = [
        "manifest.json",
        "producer-state.snapshot",
        "txn-index.snapshot",
    ];
    for how in CORRUPTIONS {
        let target = Target::start(&[]);
        let mut client = target.with_topic("snapped", 1).await;
        ops::create_topic(&mut client, "other", 1, &[])
            .await
            .unwrap();
        for sequence in 0..4 {
            let sent = produce(&mut client, "snapped", P(7, 0, sequence, 1).batch()).await;
            assert_eq!(sent, (0, i64::from(sequence)));
        }
        let mut left = Vec::new();
        target.gateway(|gateway, data_dir| {
            // A clean shutdown writes all three files.
            assert!(gateway.stop().unwrap().success());
            for file in files {
                let path = data_dir.join("snapped/0").join(file);
                left.push((file, corrupt(&path, how)));
            }
            gateway.restart().unwrap();
        });
        let mut client = target.connect().await;
        assert_healthy(&mut client, "other").await;
        for (sequence, offset) in [(0, 0), (3, 3), (4, 4)] {
            let sent = produce(&mut client, "snapped", P(7, 0, sequence, 1).batch()).await;
            assert_eq!(sent, (0, offset), "{how}: sequence {sequence}");
        }
        let skipped = produce(&mut client, "snapped", P(7, 0, 9, 1).batch()).await;
        assert_eq!(skipped.0, 45, "{how}");
        // Other implementations write an empty file to mean "no snapshot".
        let corrupt_files = if how == "empty" { 0 } else { 3 };
        assert_eq!(counter(&target, "fencepost_damaged_files "), corrupt_files);
        target.gateway(|gateway, data_dir| {
            assert!(gateway.stop().unwrap().success());
            let log = gateway.log().unwrap();
            for (file, corrupt_bytes) in &left {
                let path = data_dir.join("snapped/0").join(file);
                assert_ne!(&fs::read(path).unwrap(), corrupt_bytes, "{how}: {file}");
                let logged = log.contains(&format!("snapped/0/{file}"));
                assert_eq!(logged, corrupt_files > 0, "{how}: {file}: {log}");
                let copy = (corrupt_files > 0).then(|| corrupt_bytes.clone());
                assert_eq!(
                    quarantined_copies(&data_dir, file),
                    Vec::from_iter(copy),
                    "{how}"
                );
            }
            gateway.restart().unwrap();
        });
        assert_eq!(counter(&target, "fencepost_damaged_files "), 0, "{how}");
        let mut client = target.connect().await;
        let sent = produce(&mut client, "snapped", P(7, 0, 4, 1).batch()).await;
        assert_eq!(sent, (0, 4), "{how}");
    }
}

/// A truncated journal looks like one that simply ends there. Only the snapshot shows that more
/// records were durable.
#[tokio::test]
async fn truncated_log_is_reported() {
    if skipped_on_kafka() {
        return;
    }
    let target = Target::start(&[]);
    let mut client = target.with_topic("cut", 1).await;
    for sequence in 0..40 {
        let sent = produce(&mut client, "cut", P(7, 0, sequence, 1).batch()).await;
        assert_eq!(sent, (0, i64::from(sequence)));
    }
    target.gateway(|gateway, data_dir| {
        assert!(gateway.stop().unwrap().success());
        let journal = longest_journal(&data_dir);
        let file = OpenOptions::new().write(true).open(&journal).unwrap();
        let len = file.metadata().unwrap().len();
        file.set_len(len - len / 4).unwrap();
        gateway.restart().unwrap();
    });
    let mut client = target.connect().await;
    ops::await_topic(&mut client, "cut", 1).await.unwrap();
    let end = end_offset(&mut client, "cut").await;
    assert!((1..40).contains(&end), "{end}");
    let missing = 40 - end;
    let ready = target.admin("/readyz").body;
    let expected = format!("for example, cut-0 lost {missing} offsets");
    assert!(ready.contains(&expected), "{ready}");
    target.gateway(|gateway, _| {
        let log = gateway.log().unwrap();
        assert!(log.contains("acknowledged records are missing"), "{log}");
    });
}

fn longest_journal(data_dir: &Path) -> PathBuf {
    let shards = fs::read_dir(data_dir.join("__store")).unwrap();
    let journals = shards.flat_map(|shard| {
        let dir = shard.unwrap().path().join("journal");
        fs::read_dir(dir).into_iter().flatten()
    });
    journals
        .map(|entry| entry.unwrap().path())
        .max_by_key(|path| fs::metadata(path).unwrap().len())
        .unwrap()
}

/// Some clients check only the per-partition errors, and restart from the beginning if a partition
/// has no offset.
#[tokio::test]
async fn corrupt_group_file_fails_each_offset_fetch_partition() {
    if skipped_on_kafka() {
        return;
    }
    let target = Target::start(&[]);
    let mut client = target.with_topic("read", 2).await;
    group::await_coordinator(&mut client, "hurt").await.unwrap();
    let commit = group::commit_request("hurt", ("", -1), "read", &[(0, 7)]);
    let committed = client.call(&commit, 7).await.unwrap();
    assert_eq!(committed.topics[0].partitions[0].error_code, 0);
    restart_after(&target, |data_dir| {
        let file = data_dir.join("__cluster/__consumer_offsets/hurt.json");
        overwrite(&file, b"{\"group\": no json");
    });
    let mut client = target.connect().await;
    let topic = OffsetFetchRequestTopic::default()
        .with_name(ops::topic_name("read"))
        .with_partition_indexes(vec![0, 1]);
    let request = OffsetFetchRequest::default()
        .with_group_id(GroupId(text("hurt")))
        .with_topics(Some(vec![topic]));
    for version in 1..=7 {
        let response = client.call(&request, version).await.unwrap();
        let kafka = (14, Vec::new());
        let ours = (14, vec![(-1, 14), (-1, 14)]);
        let expected = differs("offset-fetch-group-error", kafka, ours);
        let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        let partitions = partitions.map(|p| (p.committed_offset, p.error_code));
        assert_eq!(partitions.collect::<Vec<_>>(), expected.1, "v{version}");
        let whole = if version >= 2 { expected.0 } else { 0 };
        assert_eq!(response.error_code, whole, "v{version}");
    }
}

#[tokio::test]
async fn compaction_continues_past_a_corrupt_file_and_keeps_tombstones() {
    if skipped_on_kafka() {
        return;
    }
    let target = Target::start(&FAST_CLEANER);
    target.with_topic("hurt", 1).await;
    let mut client = target.with_configs("table", 1, &EAGER_COMPACTION).await;
    let send = async |client: &mut RawClient, topic, key, value| {
        let batch = keyed(NO_PRODUCER, now_ms(), &[(key, value)]);
        let (code, offset) = produce(client, topic, batch).await;
        assert_eq!(code, 0);
        (offset, key.to_owned(), value.map(str::to_owned))
    };
    send(&mut client, "hurt", "k", Some("a bit of this")).await;
    let old = send(&mut client, "table", "deleted", Some("old")).await;
    restart_after(&target, |data_dir| {
        let path = &journals(data_dir)[0];
        let mut bytes = fs::read(path).unwrap();
        let at = bytes.windows(13).position(|at| at == b"a bit of this");
        bytes[at.unwrap()] ^= 1;
        overwrite(path, &bytes);
    });
    let mut client = target.connect().await;
    ops::await_topic(&mut client, "table", 1).await.unwrap();
    let tombstone = send(&mut client, "table", "deleted", None).await;
    set_config(&mut client, "table", "delete.retention.ms", "0").await;
    set_config(&mut client, "table", "cleanup.policy", "compact").await;
    // The second pass would normally remove the tombstone and resurrect the key. The passes after
    // the restart have no state from the earlier ones.
    for pass in 0..6 {
        if pass == 3 {
            target.kill_and_restart();
            client = target.connect().await;
            ops::await_topic(&mut client, "table", 1).await.unwrap();
        }
        send(&mut client, "table", "hot", Some("goes")).await;
        let hot = send(&mut client, "table", "hot", Some("stays")).await;
        await_compacted(&mut client, "table", &[old.clone(), tombstone.clone(), hot]).await;
    }
    let gauge = "fencepost_compaction_uncleanable_partitions ";
    wait_until("it is shown", || counter(&target, gauge) == 1).await;
}
