//! DeleteRecords, which advances the log start offset.

use blackbox::raw::{RawClient, ops};

use crate::kit::{P, Target, differs, on_kafka, plain, produce};

/// Sends DeleteRecords. Returns the index, error code and low watermark of every partition.
pub(crate) async fn delete_records(
    client: &mut RawClient,
    version: i16,
    topic: &str,
    offsets: &[(i32, i64)],
) -> Vec<(i32, i16, i64)> {
    let request = ops::trim_request(topic, offsets);
    let response = client.call(&request, version).await.unwrap();
    let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    let mut results: Vec<_> = partitions
        .map(|p| (p.partition_index, p.error_code, p.low_watermark))
        .collect();
    results.sort_unstable();
    results
}

async fn bounds(client: &mut RawClient, topic: &str) -> (i64, i64) {
    let start = ops::list_offsets(client, topic, 1, ops::EARLIEST)
        .await
        .unwrap()[0];
    let end = ops::list_offsets(client, topic, 1, ops::LATEST)
        .await
        .unwrap()[0];
    (start, end)
}

#[tokio::test]
async fn log_start_offset_only_moves_forward() {
    let target = Target::shared();
    let mut client = target.with_topic("trim", 1).await;
    for _ in 0..4 {
        assert_eq!(produce(&mut client, "trim", plain(5)).await.0, 0);
    }
    for (version, offset, code, low) in [
        (0, 0, 0, 0),
        (0, 5, 0, 5),
        (1, 7, 0, 7),
        // At or below the current log start offset.
        (2, 7, 0, 7),
        (2, 3, 0, 7),
        (2, 21, 1, -1),
        (2, -2, 1, -1),
        (1, -7, 1, -1),
        (2, 20, 0, 20),
        (2, -1, 0, 20),
    ] {
        let result = delete_records(&mut client, version, "trim", &[(0, offset)]).await;
        assert_eq!(result, [(0, code, low)], "to {offset}");
        if low >= 0 {
            assert_eq!(bounds(&mut client, "trim").await, (low, 20));
        }
    }
    assert_eq!(produce(&mut client, "trim", plain(1)).await, (0, 20));
    assert_eq!(bounds(&mut client, "trim").await, (20, 21));
}

#[tokio::test]
async fn minus_one_is_the_high_watermark() {
    let target = Target::shared();
    let mut client = target.with_topic("trim-all", 2).await;
    assert_eq!(produce(&mut client, "trim-all", plain(3)).await.0, 0);
    let results = delete_records(&mut client, 2, "trim-all", &[(0, -1), (1, -1), (2, -1)]).await;
    assert_eq!(results, [(0, 0, 3), (1, 0, 0), (2, 3, -1)]);
    let results = delete_records(&mut client, 2, "trim-none", &[(0, -1)]).await;
    assert_eq!(results, [(0, 3, -1)]);
}

#[tokio::test]
async fn producer_state_survives_delete_records() {
    let target = Target::shared();
    let mut client = target.with_topic("i35", 1).await;
    let (id, epoch) = ops::init_producer_id(&mut client).await.unwrap();
    let first = P(id, epoch, 0, 3).batch();
    assert_eq!(produce(&mut client, "i35", first.clone()).await, (0, 0));
    assert_eq!(
        delete_records(&mut client, 2, "i35", &[(0, -1)]).await,
        [(0, 0, 3)]
    );
    assert_eq!(
        produce(&mut client, "i35", P(id, epoch, 3, 1).batch()).await,
        (0, 3)
    );
    assert_eq!(produce(&mut client, "i35", first).await, (0, 0));
    assert_eq!(bounds(&mut client, "i35").await, (3, 4));
}

#[tokio::test]
async fn log_start_and_producer_state_survive_a_kill() {
    let target = Target::start(&[]);
    let mut client = target.with_topic("trim-kill", 1).await;
    let (id, epoch) = ops::init_producer_id(&mut client).await.unwrap();
    let batch = |sequence| P(id, epoch, sequence, 3).batch();
    for sequence in [0, 3, 6] {
        assert_eq!(
            produce(&mut client, "trim-kill", batch(sequence)).await.0,
            0
        );
    }
    assert_eq!(
        delete_records(&mut client, 2, "trim-kill", &[(0, -1)]).await,
        [(0, 0, 9)]
    );
    target.kill_and_restart();
    let mut client = target.connect().await;
    ops::await_topic(&mut client, "trim-kill", 1).await.unwrap();
    let start = differs("log-start-after-a-crash", 0, 9);
    assert_eq!(bounds(&mut client, "trim-kill").await, (start, 9));
    if !on_kafka() {
        // Kafka deletes its snapshots with the records, and so forgets the producer.
        assert_eq!(produce(&mut client, "trim-kill", batch(6)).await, (0, 6));
        assert_eq!(produce(&mut client, "trim-kill", batch(12)).await, (45, -1));
    }
    assert_eq!(produce(&mut client, "trim-kill", batch(9)).await, (0, 9));
}

#[tokio::test]
async fn timestamp_lookup_begins_at_the_log_start_offset() {
    let target = Target::shared();
    let mut client = target.with_topic("trim-time", 1).await;
    assert_eq!(produce(&mut client, "trim-time", plain(10)).await, (0, 0));
    let deleted = delete_records(&mut client, 2, "trim-time", &[(0, 5)]).await;
    assert_eq!(deleted, [(0, 0, 5)]);
    // The log start offset is in the middle of a batch.
    let found = ops::list_offsets(&mut client, "trim-time", 1, 0).await;
    assert_eq!(found.unwrap(), [5]);
    // The log start offset is past the whole first batch, so the next batch matches.
    assert_eq!(produce(&mut client, "trim-time", plain(1)).await, (0, 10));
    let deleted = delete_records(&mut client, 2, "trim-time", &[(0, 10)]).await;
    assert_eq!(deleted, [(0, 0, 10)]);
    let found = ops::list_offsets(&mut client, "trim-time", 1, 0).await;
    assert_eq!(found.unwrap(), [10]);
}

/// With `cleanup.policy=compact`, nothing may remove the newest record of a key.
#[tokio::test]
async fn compact_only_topic_rejects_delete_records() {
    let target = Target::shared();
    for (topic, policy, expected) in [
        ("trim-compact", "compact", [(0, 44, -1); 3]),
        (
            "trim-both",
            "compact,delete",
            [(0, 1, -1), (0, 0, 1), (0, 0, 2)],
        ),
        ("trim-neither", "", [(0, 1, -1), (0, 0, 1), (0, 0, 2)]),
    ] {
        let configs = [("cleanup.policy", policy)];
        let mut client = target.with_configs(topic, 1, &configs).await;
        for _ in 0..2 {
            let mut spec = P(-1, -1, -1, 1).spec();
            spec.records[0].key = Some(topic.into());
            assert_eq!(produce(&mut client, topic, spec.build()).await.0, 0);
        }
        // The policy is checked before the offset.
        for (offset, expected) in [7, 1, -1].into_iter().zip(expected) {
            let result = delete_records(&mut client, 2, topic, &[(0, offset)]).await;
            assert_eq!(result, [expected], "{policy} to {offset}");
        }
        let start = expected[2].2.max(0);
        assert_eq!(bounds(&mut client, topic).await, (start, 2), "{policy}");
        // An unknown partition is reported before the policy is checked.
        let result = delete_records(&mut client, 2, topic, &[(1, -1)]).await;
        assert_eq!(result, [(1, 3, -1)], "{policy}");
    }
}
