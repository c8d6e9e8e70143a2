//! Reads and lookups of records that are not in memory.

use std::time::Duration;

use blackbox::raw::{RawClient, fetch, ops};
use blackbox::servers::Product;
use blackbox::wallclock::eventually;
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use kafka_protocol::messages::share_fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{
    DescribeLogDirsRequest, GroupId, OffsetForLeaderEpochRequest, ShareFetchRequest,
    ShareGroupHeartbeatRequest,
};
use kafka_protocol::protocol::StrBytes;

use super::{KB, Site, at, consume, fill};

/// Too large for two to share a run, so that each lookup finds the caches empty.
const BATCH: u64 = 530 * KB;
/// Up to a fifth of a shared GET is unwanted, depending on the order in which its reads arrive.
const DOWNLOAD: u64 = BATCH * 13 / 10;
const RUN: u64 = 1100 * KB;

async fn wide_reads(product: Product) {
    let mut site = Site::start(product, &[]);
    let client = &mut site.client().await;
    for n in [5, 50] {
        ops::create_topic(client, &format!("t{n}"), n, &[])
            .await
            .unwrap();
        fill(client, &format!("t{n}"), n, 0..4, BATCH).await;
    }
    site.restart();
    let client = &mut site.client().await;
    // PostgreSQL also confirms the leaders, and new sessions take a dozen round trips.
    let few = if product == Product::Minio { 4 } else { 40 };
    for n in [5_i32, 50] {
        let (topic, all) = (&format!("t{n}"), u64::from(n.unsigned_abs()) * DOWNLOAD);
        for (timestamp, offset, bytes) in [
            (ops::EARLIEST, 0, all),
            (ops::EARLIEST, 0, 50 * KB),
            (1, 1, all),
            (-3, 3, all),
        ] {
            let listed = ops::list_offsets(client, topic, n, timestamp);
            let listed = site
                .budget(
                    &format!("ListOffsets {timestamp} of {n}"),
                    few,
                    bytes,
                    listed,
                )
                .await;
            assert!(listed.unwrap().iter().all(|it| *it == offset));
        }
        let positions = at(n, 2);
        let fetched = fetch::fetch(client, topic, &positions, 10_000, 1 << 20);
        let fetched = site
            .budget(&format!("Fetch of {n}"), few, 8 * DOWNLOAD, fetched)
            .await
            .unwrap();
        assert!(fetched[..4].iter().all(|it| !it.records.is_empty()));
    }
    site.restart();
    let client = &mut site.client().await;
    for n in [5_i32, 50] {
        let count = u64::from(n.unsigned_abs());
        site.budget(
            &format!("a consumer of {n}"),
            2 * few + count,
            4 * count * DOWNLOAD,
            consume(client, &format!("t{n}"), n, 0..4),
        )
        .await;
    }
    site.finish();
}

async fn epoch_end(client: &mut RawClient, topic: &str, epoch: i32) -> (i32, i64) {
    let partition = OffsetForLeaderPartition::default().with_leader_epoch(epoch);
    let topic = OffsetForLeaderTopic::default()
        .with_topic(ops::topic_name(topic))
        .with_partitions(vec![partition]);
    let response = client
        .call(
            &OffsetForLeaderEpochRequest::default().with_topics(vec![topic]),
            4,
        )
        .await
        .unwrap();
    let end = &response.topics[0].partitions[0];
    (end.leader_epoch, end.end_offset)
}

/// A recovery also raises the leader epochs.
fn recover(site: &mut Site) {
    assert!(site.broker.stop().unwrap().success());
    let state = site
        .broker
        .options()
        .state
        .as_ref()
        .unwrap()
        .url(&site.setup.name);
    let (url, meter) = (&site.setup.url, site.setup.server.relay.meter());
    let command = format!("volume recover --state {state}");
    site.setup.expect(
        0,
        &format!("{command} --store {url} --execute"),
        &[],
        "Start the brokers",
    );
    // Most requests are for the fixed number of coordinator slots.
    site.check("a recovery", meter(), 5000, 5 * RUN);
    site.broker.restart().unwrap();
}

async fn long_logs(product: Product) {
    let mut site = Site::start(
        product,
        &[
            "log.retention.check.interval.ms=500",
            "log.initial.task.delay.ms=0",
        ],
    );
    let (client, logs) = (&mut site.client().await, [("short", 30), ("long", 300)]);
    for (topic, n) in logs {
        ops::create_topic(client, topic, 1, &[]).await.unwrap();
        fill(client, topic, 1, 0..n, 100 * KB).await;
    }
    let epoch = ops::metadata(client, "long").await.unwrap().topics[0].partitions[0].leader_epoch;
    recover(&mut site);
    let client = &mut site.client().await;
    for (topic, n) in logs {
        fill(client, topic, 1, n..n + 20, 100 * KB).await;
        client
            .call(&ops::trim_request(topic, &[(0, 1)]), 2)
            .await
            .unwrap();
    }
    site.restart();
    let client = &mut site.client().await;
    let few = if product == Product::Minio { 3 } else { 20 };
    for (topic, n) in logs {
        assert_eq!(
            site.budget(
                "OffsetForLeaderEpoch",
                few,
                RUN,
                epoch_end(client, topic, epoch)
            )
            .await,
            (epoch, n)
        );
        site.page(&format!("topics/{topic}/sizes"), few, RUN);
        site.page(
            &format!("topics/{topic}/partitions/0/records?offset=15&limit=2"),
            few,
            3 * RUN,
        );
    }
    let request = DescribeLogDirsRequest::default().with_topics(None);
    let dirs = site
        .budget("DescribeLogDirs", few, 50 * KB, client.call(&request, 4))
        .await
        .unwrap();
    let sizes: Vec<_> = dirs.results[0]
        .topics
        .iter()
        .map(|it| it.partitions[0].partition_size)
        .collect();
    assert_eq!(sizes, [319 * 100_072, 49 * 100_072]);
    for (topic, n) in logs {
        let (start, meter) = (
            || site.get(&format!("topics/{topic}"))["partitions"][0]["logStartOffset"].take(),
            site.meter(),
        );
        ops::set_config(client, topic, "retention.ms", "1")
            .await
            .unwrap();
        eventually("retention deletes the log", || start() == n + 20);
        site.check("retention", meter(), 4 * few, RUN);
    }
    site.finish();
}

/// Returns the number of partitions with acquired records.
async fn share_fetch(client: &mut RawClient, name: &str, partitions: i32) -> usize {
    let text = || StrBytes::from(name.to_owned());
    let heartbeat = ShareGroupHeartbeatRequest::default()
        .with_group_id(GroupId(text()))
        .with_member_id(text())
        .with_subscribed_topic_names(Some(vec![text().into()]));
    assert_eq!(client.call(&heartbeat, 1).await.unwrap().error_code, 0);
    let topic = FetchTopic::default()
        .with_topic_id(ops::metadata(client, name).await.unwrap().topics[0].topic_id)
        .with_partitions(
            (0..partitions)
                .map(|it| FetchPartition::default().with_partition_index(it))
                .collect(),
        );
    let request = ShareFetchRequest::default()
        .with_group_id(Some(GroupId(text())))
        .with_member_id(Some(text()))
        .with_max_wait_ms(10_000)
        .with_min_bytes(1)
        .with_max_records(500)
        .with_batch_size(500)
        .with_topics(vec![topic]);
    let fetched = client.call(&request, 1).await.unwrap();
    fetched.responses[0]
        .partitions
        .iter()
        .filter(|it| !it.acquired_records.is_empty())
        .count()
}

async fn sharing_and_compaction(product: Product) {
    let mut site = Site::start(product, &["log.cleaner.backoff.ms=500"]);
    site.setup.server.relay.set_delay(Duration::ZERO);
    let (client, sizes) = (&mut site.client().await, [5_i32, 50]);
    for n in sizes {
        for topic in [&format!("shared{n}"), &format!("compacted{n}")] {
            ops::create_topic(client, topic, n, &[("max.compaction.lag.ms", "1")])
                .await
                .unwrap();
            fill(client, topic, n, 0..4, 5 * KB).await;
        }
        ops::set_group_config(
            client,
            &format!("shared{n}"),
            "share.auto.offset.reset",
            "earliest",
        )
        .await
        .unwrap();
    }
    site.restart();
    let (client, mut compacted) = (&mut site.client().await, 0);
    let few = if product == Product::Minio { 4 } else { 60 };
    for n in sizes {
        let count = u64::from(n.unsigned_abs());
        assert!(
            site.budget(
                &format!("ShareFetch of {n}"),
                few,
                (30 * count + 100) * KB,
                share_fetch(client, &format!("shared{n}"), n)
            )
            .await
                > 0
        );
        let meter = site.meter();
        ops::set_config(
            client,
            &format!("compacted{n}"),
            "cleanup.policy",
            "compact",
        )
        .await
        .unwrap();
        compacted += count;
        eventually("all partitions are compacted", || {
            site.broker.counter("fencepost_compactions_total").unwrap() >= compacted
        });
        site.check(
            &format!("compaction of {n}"),
            meter(),
            // Each rewrite is a read and a commit of its own, between those of the producers.
            3 * few + count * 5 / 2,
            (100 * count + 100) * KB,
        );
    }
    site.finish();
}

#[tokio::test]
#[ignore = "stage servers: needs PostgreSQL"]
async fn sharing_and_compaction_on_postgres() {
    sharing_and_compaction(Product::Postgres).await;
}

#[tokio::test]
#[ignore = "stage servers: needs MinIO"]
async fn sharing_and_compaction_on_s3() {
    sharing_and_compaction(Product::Minio).await;
}

#[tokio::test]
#[ignore = "stage stores: needs PostgreSQL, and is slow"]
async fn wide_reads_on_postgres() {
    wide_reads(Product::Postgres).await;
}

#[tokio::test]
#[ignore = "stage stores: needs MinIO, and is slow"]
async fn wide_reads_on_s3() {
    wide_reads(Product::Minio).await;
}

#[tokio::test]
#[ignore = "stage stores: needs PostgreSQL, and is slow"]
async fn long_logs_on_postgres() {
    long_logs(Product::Postgres).await;
}

#[tokio::test]
#[ignore = "stage stores: needs MinIO, and is slow"]
async fn long_logs_on_s3() {
    long_logs(Product::Minio).await;
}
