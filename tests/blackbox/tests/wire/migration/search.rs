//! Seeded searches on random clusters: `verify` names any one fault in a copy, and a move and its
//! rollback leave every group the same records. Each seed has its own topics and groups.

use std::collections::BTreeMap;
use std::ops::Range;

use blackbox::loadgen::{Router, TxnProducer};
use blackbox::migration::{Log, MIRROR, command, expect, spec};
use blackbox::proxy::report;
use blackbox::raw::ops;
use bytes::{Bytes, BytesMut};
use fastrand::Rng;
use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::records::{
    Compression, Record, RecordBatchDecoder, RecordBatchEncoder, RecordEncodeOptions, TimestampType,
};

use super::{Node, source_and_target};

/// One record, in a batch of its own.
#[derive(Debug, Clone)]
struct Item {
    value: u32,
    header: u8,
    timestamp: i64,
    /// The outcome of its transaction, if it has one.
    commits: Option<bool>,
    is_missing: bool,
}

#[derive(Debug, Clone)]
struct Topic {
    name: String,
    partitions: i32,
    retention_bytes: u64,
    items: Vec<Item>,
    /// Committed offsets, by group.
    groups: BTreeMap<String, i64>,
}

impl Item {
    fn batch(&self, producer: i64) -> BytesMut {
        let record = Record {
            transactional: self.commits.is_some(),
            control: false,
            delete_horizon: false,
            partition_leader_epoch: 0,
            producer_id: producer,
            producer_epoch: 0,
            timestamp_type: TimestampType::Creation,
            offset: 0,
            sequence: 0,
            timestamp: self.timestamp,
            key: None,
            value: Some(self.value.to_string().into()),
            headers: [("h".into(), Some(vec![self.header].into()))].into(),
        };
        let (mut bytes, options) = (
            BytesMut::new(),
            RecordEncodeOptions {
                version: 2,
                compression: Compression::None,
            },
        );
        RecordBatchEncoder::encode(&mut bytes, [&record], &options).unwrap();
        bytes
    }
}

impl Topic {
    fn random(name: String, rng: &mut Rng) -> Self {
        // The first and the last record are visible, so every fault has a place.
        let count = rng.usize(3..12);
        let item = |n| Item {
            value: rng.u32(..),
            header: rng.u8(..),
            timestamp: rng.i64(1..1 << 40),
            is_missing: false,
            commits: if n == 0 || n == count - 1 {
                Some(true)
            } else {
                rng.choice([None, Some(true), Some(false)]).unwrap()
            },
        };
        let items = (0..count).map(item).collect();
        let mut topic = Self {
            name,
            partitions: rng.i32(1..4),
            retention_bytes: rng.u64(1 << 30..1 << 40),
            items,
            groups: BTreeMap::new(),
        };
        for n in 0..rng.u8(1..4) {
            topic
                .groups
                .insert(format!("{}-g{n}", topic.name), rng.i64(0..=topic.log().end));
        }
        topic
    }

    /// Each marker follows the next record, so that transactions overlap.
    fn log(&self) -> Log {
        let (mut log, mut open) = (Log::default(), None);
        for (producer, item) in (1..).zip(self.items.iter().map(Some).chain([None])) {
            log = match item {
                Some(it) if it.is_missing => log.gap(1),
                Some(it) => log.batch(&it.batch(producer)),
                None => log,
            };
            if let Some(commits) = std::mem::replace(&mut open, item.and_then(|it| it.commits)) {
                log = log.marker(producer - 1, commits);
            }
        }
        log
    }

    async fn create(&self, node: &Node) {
        let Self {
            name,
            partitions,
            retention_bytes: bytes,
            ..
        } = self;
        let configs = format!("-c {MIRROR} -c retention.ms=-1 -c retention.bytes={bytes}");
        node.run(
            &format!("topic create {name} -p {partitions} {configs}"),
            "",
        );
        assert_eq!(
            self.log()
                .import(&node.address, name, 0)
                .await
                .unwrap()
                .error_code,
            0
        );
        for (group, offset) in &self.groups {
            node.commit(group, name, *offset).await;
        }
    }

    /// Makes fault number `kind`. Returns the subject and a part of the finding that must name it.
    fn damage(&mut self, kind: u64, rng: &mut Rng) -> (String, &'static str) {
        let (partition, topic, end) = (
            format!("partition {}-0", self.name),
            format!("topic {}", self.name),
            self.log().end,
        );
        let group = rng.choice(self.groups.keys()).unwrap().clone();
        let visible = self
            .items
            .iter_mut()
            .filter(|it| it.commits == Some(true) || it.commits.is_none() && kind != 4);
        let item = rng.choice(visible.collect::<Vec<_>>()).unwrap();
        match kind {
            0 => {
                item.value ^= 1 << rng.u8(..32);
                (partition, "the value differs")
            }
            1 => {
                item.is_missing = true;
                (partition, "missing on RIGHT")
            }
            2 => {
                item.header ^= 1 << rng.u8(..8);
                (partition, "the headers differ")
            }
            3 => {
                item.timestamp += 1;
                (partition, "the timestamp is")
            }
            4 => {
                item.commits = Some(false);
                (partition, "aborted on RIGHT")
            }
            5 => {
                let offset = self.groups.get_mut(&group).unwrap();
                *offset = if *offset == 0 { rng.i64(1..=end) } else { 0 };
                (format!("group {group}"), "the group would")
            }
            6 => {
                self.groups.remove(&group);
                (format!("group {group}"), "none on RIGHT")
            }
            7 => {
                self.retention_bytes -= 1;
                (topic, "retention.bytes")
            }
            8 => {
                self.partitions = self.partitions % 3 + 1;
                (topic, "partitions")
            }
            _ => {
                self.name += "-renamed";
                self.groups.clear();
                (topic, "has no topic")
            }
        }
    }
}

fn random_cluster(seed: u64, rng: &mut Rng) -> Vec<Topic> {
    (0..rng.u8(1..4))
        .map(|n| Topic::random(format!("s{seed}-t{n}"), rng))
        .collect()
}

async fn search_faults(seeds: Range<u64>) {
    let (left, right, _, verify) = source_and_target();
    for seed in seeds {
        let rng = &mut Rng::with_seed(seed);
        let original = random_cluster(seed, rng);
        let mut copy = original.clone();
        let (subject, part) = rng.choice(&mut copy).unwrap().damage(seed % 10, rng);
        for (original, copy) in original.iter().zip(&copy) {
            original.create(&left).await;
            copy.create(&right).await;
        }
        for (pairing, part) in [("offset", part), ("content", "")] {
            let flags = format!("--format json --match {pairing} --topics s{seed}-.*");
            let report = report(1, &mut command(&format!("{verify} {flags}")));
            let different = report["findings"]
                .as_array()
                .unwrap()
                .iter()
                .filter(|it| it["verdict"] == "different");
            let named: Vec<_> = different
                .map(|it| it["subject"] == subject && it["detail"].to_string().contains(part))
                .collect();
            assert_eq!(named, [true], "seed {seed}, {subject}: {report:#}");
        }
    }
}

/// The committed records from an offset on, read without any code of Fencepost's client.
async fn consume(node: &Node, topic: &str, from: i64) -> Vec<String> {
    let partition = FetchPartition::default()
        .with_fetch_offset(from)
        .with_partition_max_bytes(1 << 20);
    let topic = FetchTopic::default()
        .with_topic(ops::topic_name(topic))
        .with_partitions(vec![partition]);
    let response = node
        .connect()
        .await
        .call(&FetchRequest::default().with_topics(vec![topic]), 12)
        .await
        .unwrap();
    let data = &response.responses[0].partitions[0];
    let batches =
        RecordBatchDecoder::decode_all(&mut data.records.clone().unwrap_or_default()).unwrap();
    let records: Vec<_> = batches
        .into_iter()
        .flat_map(|it| it.records)
        .filter(|it| it.offset >= from)
        .collect();
    assert_eq!(
        (
            data.error_code,
            records.last().map_or(from, |it| it.offset + 1)
        ),
        (0, data.high_watermark)
    );
    let commits = |record: &Record| {
        let marker = records.iter().find(|it| {
            it.control && it.producer_id == record.producer_id && it.offset > record.offset
        });
        marker.unwrap().key == Some(Bytes::from_static(&[0, 0, 0, 1]))
    };
    let visible = records
        .iter()
        .filter(|it| !it.control && (!it.transactional || commits(it)));
    visible
        .map(|it| format!("{:?} {:?} {}", it.value, it.headers, it.timestamp))
        .collect()
}

async fn assert_same_records_left(topics: &[Topic], nodes: [&Node; 2]) {
    for Topic { name, groups, .. } in topics {
        for group in groups.keys() {
            let [first, second] =
                nodes.map(async |it| consume(it, name, it.committed(group, name).await).await);
            assert_eq!(first.await, second.await, "{group}");
        }
    }
}

async fn search_moves(seeds: Range<u64>) {
    let (old, new, mirror, _) = source_and_target();
    let rng = &mut Rng::with_seed(seeds.start);
    let topics: Vec<_> = seeds.flat_map(|seed| random_cluster(seed, rng)).collect();
    for topic in &topics {
        topic.create(&old).await;
    }
    expect(0, &format!("mirror --to {} --promote --force", old.address));
    expect(0, &format!("{mirror} --promote"));
    assert_same_records_left(&topics, [&old, &new]).await;
    let mut aborter = TxnProducer::init(Router::new(&new.address), "aborter")
        .await
        .unwrap();
    for Topic { name, groups, .. } in &topics {
        for _ in 0..rng.u8(..4) {
            if rng.bool() {
                aborter
                    .send(name, 0, &spec("k=aborted").records)
                    .await
                    .unwrap();
                aborter.end(false).await.unwrap();
            }
            let flags = rng.choice(["", "-H h=1", "--txn app"]).unwrap();
            new.run(
                &format!("produce {name} -p 0 {flags}"),
                &format!("{}\n{}", rng.u32(..), rng.u32(..)),
            );
        }
        let end = ops::stable_offsets(&mut new.connect().await, name, 1)
            .await
            .unwrap()[0];
        for (group, offset) in groups {
            new.commit(group, name, rng.i64(*offset..=end)).await;
        }
    }
    expect(
        0,
        &format!(
            "mirror --back --quiet-time 0 --from {} --to {}",
            new.address, old.address
        ),
    );
    assert_same_records_left(&topics, [&new, &old]).await;
}

#[tokio::test]
async fn verify_names_a_random_fault() {
    search_faults(0..20).await;
}

#[tokio::test]
async fn groups_keep_their_records_through_a_move_and_a_rollback() {
    search_moves(0..8).await;
}

#[tokio::test]
#[ignore = "stage rehearsal: many seeds"]
async fn many_faults_and_moves() {
    for first in (100..blackbox::scaled(200, 400)).step_by(100) {
        search_faults(first..first + 100).await;
        search_moves(first..first + 40).await;
    }
}
