//! kafka-go 0.4.49 and sarama 1.45.0, whose compressed batches have a wrong time in the header.
//! `FENCEPOST_FLIGHTS_BROKER=kafka` runs this against Apache Kafka.

use std::process::Command;

use blackbox::flights::broker::{Broker, Kind};
use blackbox::flights::child::require_file;
use blackbox::process::cache_dir;
use blackbox::raw::{RawClient, ops};
use blackbox::wallclock::{await_eq, now_ms};

const WEEK: [(&str, &str); 1] = [("retention.ms", "604800000")];
const EARLIEST: i64 = -2;

fn produce(broker: &str, library: &str, topic: &str, codec: &str, times: &[i64]) {
    let program = cache_dir().join("clients/bin/go-timestamps");
    require_file(&program, "run scripts/setup-clients.sh go").unwrap();
    let mut command = Command::new(program);
    command.args([library, broker, topic, codec]);
    let output = command.args(times.iter().map(i64::to_string)).output();
    let output = output.unwrap();
    assert!(output.status.success(), "{topic}: {output:?}");
}

async fn offset_at(client: &mut RawClient, topic: &str, time: i64) -> i64 {
    ops::list_offsets(client, topic, 1, time).await.unwrap()[0]
}

#[tokio::test]
#[ignore = "stage clients: needs Go"]
async fn kafka_go_and_sarama_record_timestamps_drive_lookup_and_retention() {
    let dir = tempfile::tempdir().unwrap();
    let fast_retention = [
        ("log.retention.check.interval.ms", "100"),
        ("log.initial.task.delay.ms", "100"),
    ];
    let broker =
        Broker::start_with(Kind::from_env().unwrap(), dir.path(), &fast_retention).unwrap();
    let address = broker.address().to_string();
    let mut client = RawClient::connect(&address).await.unwrap();
    let now = now_ms();
    let old = now - 8 * 86_400_000;
    for library in ["kafka-go", "sarama"] {
        for codec in ["gzip", "snappy", "lz4", "zstd"] {
            let [kept, expired] = ["kept", "expired"].map(|end| format!("{library}-{codec}-{end}"));
            for (topic, times) in [(&kept, [now, now + 5, old]), (&expired, [old; 3])] {
                ops::create_topic(&mut client, topic, 1, &WEEK)
                    .await
                    .unwrap();
                produce(&address, library, topic, codec, &times);
            }
            await_eq(async || offset_at(&mut client, &expired, EARLIEST).await, 3).await;
            for (time, offset) in [(EARLIEST, 0), (now, 0), (now + 1, 1), (now + 6, -1)] {
                let found = offset_at(&mut client, &kept, time).await;
                assert_eq!(found, offset, "{kept} at {time}");
            }
        }
    }
}
