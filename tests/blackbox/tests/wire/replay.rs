//! What a replay of small batches costs the broker, in counts that do not depend on the machine.

use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::loadgen::{self, Report};
use blackbox::producer::block_on;
use blackbox::wallclock::wait_until;
use clap::Parser as _;

use crate::kit::skipped_on_kafka;

const TOPIC_BYTES: u64 = 12_000_000;

fn load(broker: &Gateway, command: &str) -> Report {
    let words = format!("loadgen {command} --bootstrap {}", broker.address());
    loadgen::run(&loadgen::Args::parse_from(words.split(' '))).unwrap()
}

/// Per MB delivered.
#[derive(Debug)]
struct Cost {
    read_bytes: u64,
    /// System calls that read or write.
    calls: u64,
}

fn replay(broker: &mut Gateway, batch_bytes: u64, partitions: u64) -> Cost {
    let topic = format!("--topic t-{batch_bytes}-{partitions} --partitions {partitions}");
    let write = format!(
        "--batch-bytes {batch_bytes} --batches-per-request 16 --in-flight 1 --bytes {TOPIC_BYTES}"
    );
    load(broker, &format!("produce {topic} {write}"));
    let counts = |broker: &mut Gateway| {
        ["rchar", "syscr", "syscw"].map(|name| broker.process().io_count(name).unwrap())
    };
    // The first lookup of a partition's earliest offset reads a batch too.
    load(broker, &format!("fetch {topic} --bytes 1"));
    let before = counts(broker);
    let delivered = load(broker, &format!("fetch {topic} --verify")).bytes;
    assert!(delivered >= TOPIC_BYTES);
    let after = counts(broker);
    let per_mb = |index: usize| (after[index] - before[index]) * 1_000_000 / delivered;
    Cost {
        read_bytes: per_mb(0),
        calls: per_mb(1) + per_mb(2),
    }
}

#[test]
fn bytes_and_system_calls_do_not_grow_with_the_partitions() {
    if skipped_on_kafka() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let mut broker = Gateway::start(&dir.path().join("data"), &GatewayOptions::default()).unwrap();
    for batch_bytes in [2_200, 16_000] {
        for partitions in [16, 160] {
            let cost = replay(&mut broker, batch_bytes, partitions);
            assert!(cost.read_bytes < 1_300_000, "{partitions}: {cost:?}");
            assert!(cost.calls < 40, "{partitions}: {cost:?}");
        }
    }
}

#[test]
fn only_topics_that_keep_their_records_are_packed() {
    if skipped_on_kafka() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let overrides = [
        "journal.segment.bytes=1048576",
        "log.initial.task.delay.ms=0",
        "log.retention.check.interval.ms=300",
    ];
    let options = GatewayOptions {
        overrides: overrides.map(str::to_owned).into(),
        ..GatewayOptions::default()
    };
    let broker = Gateway::start(&dir.path().join("data"), &options).unwrap();
    let write = "--partitions 16 --batch-bytes 2200 --batches-per-request 16 --in-flight 1";
    for topic in [
        "brief --topic-config retention.ms=600000",
        "limited --topic-config retention.bytes=1000000000",
        "kept --topic-config retention.ms=3600000",
        "newest",
    ] {
        let command = format!("produce {write} --bytes 3000000 --topic {topic}");
        load(&broker, &command);
    }
    let counter = |name: &str| {
        broker
            .counter(&format!("fencepost_journal_{name}"))
            .unwrap()
    };
    let is_packed = async || counter("rewritten_bytes_total") > 0 && counter("files_to_pack") == 0;
    block_on(wait_until("the files are packed", is_packed));
    let read_per_byte = |topic: &str| {
        let before = counter("read_bytes_total");
        let delivered = load(&broker, &format!("fetch --topic {topic} --verify")).bytes;
        (counter("read_bytes_total") - before) / delivered
    };
    let [brief, limited, kept] = ["brief", "limited", "kept"].map(read_per_byte);
    assert!(
        brief > 7 && limited > 7 && kept < 3,
        "{brief} {limited} {kept}"
    );
}
