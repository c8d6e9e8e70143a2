//! Compressed batches as real clients write them, and `compression.type`.

use blackbox::raw::RawClient;
use blackbox::raw::batch::{BatchSpec, Codec, HEADER_LEN, Record};
use bytes::Bytes;

use crate::idempotence::patched;
use crate::kit::{P, Target, differs, now_ms, produce};
use crate::reading::{fetch_batch, list_request};
use crate::records::{batch, compressed, gzip, record_at};
use crate::retention::{FAST_RETENTION, await_log_start};

const DAY_MS: i64 = 86_400_000;

fn base_timestamp() -> i64 {
    P(-1, -1, -1, 0).spec().timestamp_ms
}

/// One batch each in gzip, lz4 and zstd. A record is its time after [`base_timestamp`] and its
/// offset delta.
fn in_each_codec(records: &[(i64, i64)], header_time: i64) -> [Bytes; 3] {
    let count = records.len().try_into().unwrap();
    let one = |(time_delta, delta): &(i64, i64)| record_at(*time_delta, 0, *delta, -1, &[0]);
    let records: Vec<u8> = records.iter().flat_map(one).collect();
    let [lz4, zstd] =
        [Codec::Lz4, Codec::Zstd].map(|codec| codec.compress(&batch(count, &records)).unwrap());
    let all = [compressed(1, count, &gzip(&records)), lz4, zstd];
    all.map(|batch| patched(&batch, 35, &header_time.to_be_bytes()))
}

async fn offset_at(client: &mut RawClient, topic: &str, time: i64) -> i64 {
    let response = client.call(&list_request(topic, &[(0, time)]), 7).await;
    response.unwrap().topics[0].partitions[0].offset
}

/// kafka-go writes the time of the last record into the header, and sarama 1.45.0 writes -1.
#[tokio::test]
async fn retention_and_list_offsets_use_record_timestamps() {
    let target = Target::start(&FAST_RETENTION);
    let week = [("retention.ms", "604800000")];
    let old = -8 * DAY_MS;
    let mut topics = Vec::new();
    for header_time in [base_timestamp() + old, -1] {
        for (codec, batch) in in_each_codec(&[(0, 0), (5, 1), (old, 2)], header_time)
            .into_iter()
            .enumerate()
        {
            let topic = format!("mixed{header_time}-{codec}");
            let mut client = target.with_configs(&topic, 1, &week).await;
            assert_eq!(produce(&mut client, &topic, batch).await, (0, 0));
            topics.push(topic);
        }
    }
    // Once this record is deleted, retention has checked the other topics too.
    let mut client = target.with_configs("old", 1, &week).await;
    let [_, batch, _] = in_each_codec(&[(old, 0)], -1);
    assert_eq!(produce(&mut client, "old", batch).await, (0, 0));
    await_log_start(&mut client, "old", 1).await;
    for topic in topics {
        assert_eq!(offset_at(&mut client, &topic, -2).await, 0, "{topic}");
        assert_eq!(
            offset_at(&mut client, &topic, base_timestamp() + 1).await,
            1,
            "{topic}"
        );
        let stored = fetch_batch(&mut client, &topic, 0).await;
        assert_eq!(
            stored[35..43],
            (base_timestamp() + 5).to_be_bytes(),
            "{topic}"
        );
    }
}

#[tokio::test]
async fn every_compressed_record_is_checked() {
    let target = Target::shared();
    let mut client = target.with_topic("checked", 1).await;
    let ahead = now_ms() - base_timestamp() + 5 * 3_600_000;
    for batch in in_each_codec(&[(0, 0), (ahead, 1), (0, 2)], base_timestamp()) {
        assert_eq!(produce(&mut client, "checked", batch).await.0, 32);
    }
    for batch in in_each_codec(&[(0, 0), (0, 0), (0, 0)], base_timestamp()) {
        let code = produce(&mut client, "checked", batch).await.0;
        assert!(
            code == 87 || differs("offset-deltas", true, false),
            "{code}"
        );
    }
    let record = record_at(0, 0, 0, -1, &[0]);
    let mut linked = lz4::EncoderBuilder::new().build(Vec::new()).unwrap();
    std::io::Write::write_all(&mut linked, &record).unwrap();
    let mut frame = linked.finish().0;
    // liblz4 marks a frame of one block as independent.
    frame[4] &= !0x20;
    let code = produce(&mut client, "checked", compressed(3, 1, &frame))
        .await
        .0;
    assert_eq!(code, differs("compressed-records-corrupt", -1, 87));
}

fn keyed(values: impl Iterator<Item = Vec<u8>>) -> Bytes {
    let keyed = |value| Record {
        key: Some("k".into()),
        ..Record::value(value)
    };
    let spec = BatchSpec {
        timestamp_ms: now_ms(),
        records: values.map(keyed).collect(),
        ..BatchSpec::default()
    };
    spec.build()
}

fn text_batch() -> Bytes {
    let mut random = fastrand::Rng::with_seed(1);
    let mut value = || {
        (0..100)
            .flat_map(|_| format!("word-{} ", random.u16(..500)).into_bytes())
            .collect()
    };
    keyed((0..100).map(|_| value()))
}

#[tokio::test]
async fn the_window_of_zstd_level_22_is_accepted_on_a_compacted_topic() {
    let target = Target::shared();
    let mut client = target
        .with_configs("level-22", 1, &[("cleanup.policy", "compact")])
        .await;
    let mut batch = Codec::Zstd.compress(&text_batch()).unwrap().to_vec();
    // The window descriptor of the frame: 128 MiB.
    batch[HEADER_LEN + 5] = 0x88;
    let batch = patched(&batch.into(), 22, &[4]);
    assert_eq!(produce(&mut client, "level-22", batch).await, (0, 0));
}

#[tokio::test]
async fn a_batch_may_expand_to_64_mib() {
    let target = Target::shared();
    let mut client = target.with_topic("expanding", 1).await;
    for (mib, code) in [(63, 0), (65, differs("compressed-records-corrupt", 0, 87))] {
        let batch = keyed(std::iter::repeat_n(vec![0; 1 << 20], mib));
        let batch = Codec::Zstd.compress(&batch).unwrap();
        assert_eq!(
            produce(&mut client, "expanding", batch).await.0,
            code,
            "{mib}"
        );
    }
}

/// Produces the batch to a new topic with these configs and returns the stored bytes.
async fn stored(target: &Target, topic: &str, configs: &[(&str, &str)], batch: Bytes) -> Bytes {
    let mut client = target.with_configs(topic, 1, configs).await;
    assert_eq!(produce(&mut client, topic, batch).await, (0, 0), "{topic}");
    fetch_batch(&mut client, topic, 0).await
}

#[tokio::test]
async fn batches_are_recompressed() {
    let target = Target::start(&[("compression.type", "snappy")]);
    let plain = text_batch();
    // Each topic receives the batch that the previous one stored, so every codec is also decoded.
    let mut batch = stored(&target, "by-default", &[], plain.clone()).await;
    assert_eq!(batch[22] & 7, 2);
    for (name, codec) in [
        ("gzip", 1),
        ("lz4", 3),
        ("producer", 3),
        ("zstd", 4),
        ("uncompressed", 0),
    ] {
        batch = stored(&target, name, &[("compression.type", name)], batch).await;
        assert_eq!(batch[22] & 7, codec, "{name}");
    }
    assert_eq!(batch[21..], plain[21..]);
    let small = [
        ("compression.type", "uncompressed"),
        ("max.message.bytes", "50000"),
    ];
    let mut client = target.with_configs("small", 1, &small).await;
    let batch = Codec::Zstd.compress(&plain).unwrap();
    assert!(batch.len() < 50_000);
    assert_eq!(produce(&mut client, "small", batch).await.0, 10);
}

#[tokio::test]
async fn levels_take_effect() {
    let target = Target::shared();
    for (codec, key, levels) in [
        ("gzip", "compression.gzip.level", ["1", "9"]),
        ("lz4", "compression.lz4.level", ["9", "17"]),
        ("zstd", "compression.zstd.level", ["-5", "19"]),
    ] {
        let mut lens = Vec::new();
        for level in levels {
            let configs = [("compression.type", codec), (key, level)];
            lens.push(
                stored(
                    &target,
                    &format!("{codec}-at{level}"),
                    &configs,
                    text_batch(),
                )
                .await
                .len(),
            );
        }
        assert!(lens[1] < lens[0], "{codec}: {lens:?}");
    }
}
