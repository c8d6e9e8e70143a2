//! `__consumer_offsets` as a view of the groups' offsets. These tests run on Fencepost only.

use blackbox::fixture;
use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::raw::route::{self, Role};
use blackbox::raw::{RawClient, fetch, group, ops};
use blackbox::wallclock::{eventually, retry};
use bytes::Buf as _;
use kafka_protocol::records::RecordBatchDecoder;

use crate::groups::connect;
use crate::kit::{Target, plain, skipped_on_kafka};
use crate::security::{codes, n};
use crate::txn_apis;

const TOPIC: &str = "__consumer_offsets";
/// The slot of the group `g`.
const SLOT: i32 = 32;

async fn start() -> (Target, RawClient) {
    let target = Target::start(&[("offsets.topic.enable", "true")]);
    target.with_topic("t", 2).await;
    let client = connect(&target, "g").await;
    (target, client)
}

async fn commit(client: &mut RawClient, offsets: &[(i32, i64)]) {
    group::commit(client, "g", ("", -1), "t", offsets)
        .await
        .unwrap();
}

async fn fetch_from(address: &str, position: i64, wait_ms: i32) -> fetch::Fetched {
    let fetch = async || {
        let leader = &mut route::connect(address, Role::Partition(TOPIC, SLOT))
            .await
            .unwrap();
        fetch::fetch(leader, TOPIC, &[(SLOT, position)], wait_ms, 1 << 20)
            .await
            .unwrap()
            .remove(0)
    };
    retry(fetch, |it| it.error_code != 6).await
}

/// The new records as `PARTITION=OFFSET`, `PARTITION` for a tombstone, and the name for a group's.
async fn read(address: &str, position: &mut i64) -> Vec<String> {
    let fetched = fetch_from(address, *position, 0).await;
    assert_eq!((fetched.error_code, fetched.log_start_offset), (0, 0));
    let batches = RecordBatchDecoder::decode_all(&mut fetched.records.clone()).unwrap();
    let records = batches.into_iter().flat_map(|it| it.records).map(|it| {
        assert!(it.offset >= *position);
        *position = it.offset + 1;
        let key = it.key.unwrap();
        let Some(mut partition) = key.strip_prefix(b"\0\x01\0\x01g\0\x01t") else {
            assert_eq!((&key[..2], it.value), (&b"\0\x02"[..], None));
            return String::from_utf8_lossy(&key[4..]).into_owned();
        };
        let offset = it
            .value
            .map(|value| format!("={}", (&value[2..]).get_i64()));
        format!("{}{}", partition.get_i32(), offset.unwrap_or_default())
    });
    let records = records.collect();
    assert_eq!(fetched.high_watermark, *position);
    records
}

#[tokio::test]
async fn a_reader_sees_commits_and_deletions_through_a_restart() {
    if skipped_on_kafka() {
        return;
    }
    let (target, mut client) = start().await;
    let position = &mut 0;
    assert_eq!(read(target.address(), position).await, [""; 0]);
    commit(&mut client, &[(0, 1), (1, 1)]).await;
    commit(&mut client, &[(0, 2)]).await;
    assert_eq!(read(target.address(), position).await, ["0=2", "1=1"]);
    let waiting = fetch_from(target.address(), *position, 60_000);
    let (woken, ()) = tokio::join!(waiting, commit(&mut client, &[(1, 1)]));
    assert_eq!(woken.high_watermark, *position + 1);
    assert_eq!(read(target.address(), position).await, ["1=1"]);

    for (offset, commits, expected) in [(7, false, &[][..]), (8, true, &["0=8"])] {
        let coordinator = &mut route::connect(target.address(), Role::Txn("txn"))
            .await
            .unwrap();
        let session = txn_apis::new_session(coordinator, "txn").await;
        let stage = request!(TxnOffsetCommitRequest: transactional_id = n("txn"), group_id = n("g"),
            producer_id = session.0.into(), producer_epoch = session.1, generation_id = -1,
            topics[name = n("t"), partitions[committed_offset = offset]]);
        assert_eq!(codes(&client.call(&stage, 5).await.unwrap()), [0_i16; 0]);
        assert_eq!(read(target.address(), position).await, [""; 0]);
        assert_eq!(
            txn_apis::end(coordinator, "txn", session, commits, 5)
                .await
                .0,
            0
        );
        if commits {
            fetch_from(target.address(), *position, 60_000).await;
        }
        assert_eq!(read(target.address(), position).await, expected);
    }

    target.kill_and_restart();
    let mut client = connect(&target, "g").await;
    assert_eq!(read(target.address(), position).await, ["0=8", "1=1"]);
    let delete = request!(DeleteGroupsRequest: groups_names = vec![n("g")]);
    assert_eq!(codes(&client.call(&delete, 2).await.unwrap()), [0_i16; 0]);
    commit(&mut client, &[(1, 3)]).await;
    assert_eq!(read(target.address(), position).await, ["0", "g", "1=3"]);
    ops::delete_topic(&mut client, "t").await.unwrap();
    fetch_from(target.address(), *position, 60_000).await;
    assert_eq!(read(target.address(), position).await, ["1"]);
    target.kill_and_restart();
    assert_eq!(read(target.address(), position).await, ["1", "0", "g"]);
    assert_eq!(
        fetch_from(target.address(), *position + 5, 0)
            .await
            .error_code,
        0
    );
    assert_eq!(
        fetch_from(target.address(), i64::MAX, 0).await.error_code,
        1
    );
}

#[tokio::test]
async fn a_deletion_that_was_not_read_before_a_crash_is_read_after_it() {
    if skipped_on_kafka() {
        return;
    }
    let (target, mut client) = start().await;
    let position = &mut 0;
    let joined = group::join(&mut client, "g", "", "t", 60_000)
        .await
        .unwrap();
    group::sync(&mut client, "g", &joined, &[]).await.unwrap();
    group::leave(&mut client, "g", &joined.member_id)
        .await
        .unwrap();
    commit(&mut client, &[(0, 1), (1, 1)]).await;
    assert_eq!(read(target.address(), position).await, ["0=1", "1=1"]);

    let delete = request!(OffsetDeleteRequest: group_id = n("g"),
        topics[name = n("t"), partitions[partition_index = 1]]);
    assert_eq!(codes(&client.call(&delete, 0).await.unwrap()), [0_i16; 0]);
    target.kill_and_restart();
    let mut client = connect(&target, "g").await;
    assert_eq!(read(target.address(), position).await, ["1", "0=1"]);

    let delete = request!(DeleteGroupsRequest: groups_names = vec![n("g")]);
    assert_eq!(codes(&client.call(&delete, 2).await.unwrap()), [0_i16; 0]);
    assert_eq!(codes(&client.call(&delete, 2).await.unwrap()), [69]);
    target.kill_and_restart();
    let mut client = connect(&target, "g").await;
    assert_eq!(read(target.address(), position).await, ["1", "0", "g"]);
    assert_eq!(codes(&client.call(&delete, 2).await.unwrap()), [69]);
}

#[tokio::test]
async fn tombstones_format_1_opens_and_expires() {
    let archive = "tombstones-1/journal.tar.gz";
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let start = |check_interval_ms: u32| {
        let interval = format!("offsets.retention.check.interval.ms={check_interval_ms}");
        let options = GatewayOptions {
            overrides: vec!["offsets.topic.enable=true".to_owned(), interval],
            ..GatewayOptions::default()
        };
        Gateway::start(&data, &options).unwrap()
    };
    if fixture::is_updating() {
        let mut gateway = start(600_000);
        let reset = "group reset-offsets g --topic t --to-latest --execute";
        for command in ["topic create t -p 1", reset, "group delete g"] {
            gateway.command(command, "").unwrap();
        }
        gateway.stop().unwrap();
        fixture::pack(archive, dir.path(), &["data"]).unwrap();
    }
    fixture::unpack(archive, dir.path()).unwrap();
    let position = &mut 0;
    let mut gateway = start(600_000);
    assert_eq!(read(&gateway.address(), position).await, ["0", "g"]);
    gateway.stop().unwrap();

    let file = data.join("__cluster/__consumer_offsets/g.json");
    assert!(file.exists());
    let old = r#"{"group":"g","deleted":true,"tombstones":{"group":1,"t/0":1}}"#;
    std::fs::write(&file, old).unwrap();
    let gateway = start(10);
    eventually("the file's removal", || !file.exists());
    let records = read(&gateway.address(), position).await;
    assert_eq!(records, ["__fencepost_placeholder"]);
}

#[tokio::test]
async fn it_is_listed_but_cannot_be_changed() {
    if skipped_on_kafka() {
        return;
    }
    let (target, mut client) = start().await;
    let listed = ops::metadata(&mut client, TOPIC)
        .await
        .unwrap()
        .topics
        .remove(0);
    assert!(listed.is_internal && listed.partitions.len() == 50);
    let absent = ops::metadata(&mut client, "__transaction_state")
        .await
        .unwrap();
    assert_ne!(absent.topics[0].error_code, 0);
    macro_rules! assert_rejected {
        ($version:literal, $request:expr) => {
            assert_eq!(
                codes(&client.call(&$request, $version).await.unwrap()),
                [17]
            );
        };
    }
    assert_rejected!(9, ops::produce_request(TOPIC, 0, plain(1)));
    assert_rejected!(2, ops::trim_request(TOPIC, &[(0, 0)]));
    assert_rejected!(
        5,
        request!(DeleteTopicsRequest: topic_names = vec![n(TOPIC)])
    );
    assert_rejected!(
        6,
        request!(DeleteTopicsRequest: topics[topic_id = listed.topic_id])
    );
    assert_rejected!(
        3,
        request!(CreatePartitionsRequest: topics[name = n(TOPIC), count = 60])
    );
    assert_rejected!(
        1,
        request!(IncrementalAlterConfigsRequest: resources[resource_type = 2,
        resource_name = n(TOPIC), configs[name = n("retention.ms"), value = n("1")]])
    );

    commit(&mut client, &[(0, 0)]).await;
    let command = |arguments| target.gateway(|it, _| it.command(arguments, "").unwrap());
    assert!(command("topic describe __consumer_offsets").contains("compact"));
    assert_eq!(
        command("consume __consumer_offsets -e --json")
            .lines()
            .count(),
        1
    );
    command("txn find-hanging --topic __consumer_offsets");
}

#[tokio::test]
async fn a_fetch_may_also_name_other_topics() {
    if skipped_on_kafka() {
        return;
    }
    let (target, mut client) = start().await;
    let mut request = fetch::request(TOPIC, &[(SLOT, 0)], 60_000, 1 << 20);
    request
        .topics
        .extend(fetch::request("t", &[(0, 0)], 0, 1 << 20).topics);
    let mut reader = target.connect().await;
    let mut with_records = async |request: &kafka_protocol::messages::FetchRequest| {
        let topics = reader
            .call(request, 12)
            .await
            .unwrap()
            .responses
            .into_iter();
        let topics = topics.filter(|it| {
            it.partitions[0]
                .records
                .as_ref()
                .is_some_and(|it| !it.is_empty())
        });
        topics.map(|it| it.topic.to_string()).collect::<Vec<_>>()
    };
    let (found, _) = tokio::join!(
        with_records(&request),
        ops::produce(&mut client, "t", 0, plain(1))
    );
    assert_eq!(found, ["t"]);
    request.topics[1].partitions[0].fetch_offset = 1;
    let (found, ()) = tokio::join!(with_records(&request), commit(&mut client, &[(0, 1)]));
    assert_eq!(found, [TOPIC]);
}

#[tokio::test]
async fn a_broker_without_the_setting_fails_a_fetch_and_names_it() {
    if skipped_on_kafka() {
        return;
    }
    let target = Target::start(&[]);
    let client = &mut target.connect().await;
    let fetched = fetch::fetch(client, TOPIC, &[(SLOT, 0)], 0, 1 << 20).await;
    assert_eq!(fetched.unwrap()[0].error_code, 3);
    eventually("the warning", || {
        let log = target.gateway(|it, _| it.log()).unwrap();
        log.contains("offsets.topic.enable=true on every broker")
    });
}
