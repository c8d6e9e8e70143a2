//! What read_committed and read_uncommitted readers see of transactions.

use std::time::Duration;

use blackbox::raw::fetch::batches;
use blackbox::raw::{RawClient, ops};
use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_response::PartitionData;

use super::{TV1, finish, send};
use crate::kit::{P, Target, plain, produce};
use crate::reading::{fetch, fetch_request, partitions, records};
use crate::txn_apis::{Session, add, connect, new_session};

const VERSION: i16 = 12;

/// Starts a new session and adds partition 0 to its transaction. The topic is the part of `id`
/// before any `/`.
pub(super) async fn open_txn(target: &Target, id: &str) -> (RawClient, Session) {
    let mut client = connect(target, id).await;
    let session = new_session(&mut client, id).await;
    add_partition(&mut client, id, session).await;
    (client, session)
}

async fn add_partition(client: &mut RawClient, id: &str, session: Session) {
    let topic = id.split('/').next().unwrap();
    let to_add = [(topic, &[0][..])];
    assert_eq!(add(client, id, session, &to_add, 3).await, [0]);
}

pub(super) fn read_committed(topic: &str, offset: i64) -> FetchRequest {
    fetch_request(topic, &[(0, offset)]).with_isolation_level(1)
}

/// The base offsets of the fetched batches.
pub(super) fn base_offsets(partition: &PartitionData) -> Vec<i64> {
    let batches = batches(&records(partition)).unwrap();
    batches.iter().map(|batch| batch.base).collect()
}

/// The producer ID and first offset of each aborted transaction in the response.
pub(super) fn aborted(partition: &PartitionData) -> Option<Vec<(i64, i64)>> {
    let listed = partition.aborted_transactions.as_ref()?;
    let mut listed: Vec<_> = listed
        .iter()
        .map(|txn| (txn.producer_id.0, txn.first_offset))
        .collect();
    listed.sort_by_key(|(_, first)| *first);
    Some(listed)
}

pub(crate) async fn latest_offset(client: &mut RawClient, topic: &str, isolation: i8) -> i64 {
    let request = ops::list_request(topic, &[(0, ops::LATEST)]).with_isolation_level(isolation);
    let response = client.call(&request, 7).await.unwrap();
    let partition = &response.topics[0].partitions[0];
    assert_eq!(partition.error_code, 0);
    partition.offset
}

#[tokio::test]
async fn open_transaction_blocks_read_committed_consumers() {
    let target = Target::shared();
    target.with_topic("r01", 1).await;
    let (mut client, (pid, epoch)) = open_txn(&target, "r01").await;
    assert_eq!(produce(&mut client, "r01", plain(5)).await, (0, 0));
    assert_eq!(
        send(&mut client, "r01", "r01", P(pid, epoch, 0, 1), TV1).await,
        (0, 5)
    );
    assert_eq!(produce(&mut client, "r01", plain(4)).await, (0, 6));
    let seen = fetch(&mut client, &read_committed("r01", 0)).await;
    assert_eq!((seen.high_watermark, seen.last_stable_offset), (10, 5));
    assert_eq!(
        (base_offsets(&seen), aborted(&seen)),
        (vec![0], Some(vec![]))
    );
    let seen = fetch(&mut client, &fetch_request("r01", &[(0, 0)])).await;
    assert_eq!((seen.high_watermark, seen.last_stable_offset), (10, 5));
    assert_eq!((base_offsets(&seen), aborted(&seen)), (vec![0, 5, 6], None));
    // A fetch past the last stable offset returns no records and no error.
    let seen = fetch(&mut client, &read_committed("r01", 7)).await;
    assert_eq!(
        (base_offsets(&seen), aborted(&seen)),
        (vec![], Some(vec![]))
    );
    assert_eq!(latest_offset(&mut client, "r01", 1).await, 5);
    assert_eq!(latest_offset(&mut client, "r01", 0).await, 10);
    finish(&mut client, "r01", (pid, epoch), true).await;
    assert_eq!(latest_offset(&mut client, "r01", 1).await, 11);
    // The marker is returned as a batch, so consumers can advance past it.
    let seen = fetch(&mut client, &read_committed("r01", 10)).await;
    assert_eq!(base_offsets(&seen), [10]);
}

#[tokio::test]
async fn fetch_lists_the_aborted_transactions_in_its_range() {
    let target = Target::shared();
    target.with_topic("r03", 1).await;
    let (mut client, (pid, epoch)) = open_txn(&target, "r03").await;
    assert_eq!(
        send(&mut client, "r03", "r03", P(pid, epoch, 0, 4), TV1).await,
        (0, 0)
    );
    finish(&mut client, "r03", (pid, epoch), false).await;
    let from = async |client: &mut RawClient, offset| {
        aborted(&fetch(client, &read_committed("r03", offset)).await)
    };
    assert_eq!(from(&mut client, 3).await, Some(vec![(pid, 0)]));
    assert_eq!(from(&mut client, 5).await, Some(vec![]));
    add_partition(&mut client, "r03", (pid, epoch)).await;
    assert_eq!(
        send(&mut client, "r03", "r03", P(pid, epoch, 4, 2), TV1).await,
        (0, 5)
    );
    finish(&mut client, "r03", (pid, epoch), false).await;
    assert_eq!(from(&mut client, 0).await, Some(vec![(pid, 0), (pid, 5)]));
    assert_eq!(from(&mut client, 5).await, Some(vec![(pid, 5)]));
    let all = fetch(&mut client, &fetch_request("r03", &[(0, 0)])).await;
    assert_eq!(
        (base_offsets(&all), aborted(&all)),
        (vec![0, 4, 5, 7], None)
    );
}

#[tokio::test]
async fn interleaved_transactions_have_independent_outcomes() {
    let target = Target::shared();
    target.with_topic("overlap", 1).await;
    let (mut one, a) = open_txn(&target, "overlap/a").await;
    let (mut two, b) = open_txn(&target, "overlap/b").await;
    let put = async |client: &mut RawClient, id, session: Session, sequence| {
        send(
            client,
            id,
            "overlap",
            P(session.0, session.1, sequence, 1),
            TV1,
        )
        .await
    };
    assert_eq!(put(&mut one, "overlap/a", a, 0).await, (0, 0));
    assert_eq!(put(&mut two, "overlap/b", b, 0).await, (0, 1));
    assert_eq!(put(&mut one, "overlap/a", a, 1).await, (0, 2));
    finish(&mut two, "overlap/b", b, false).await;
    // An earlier open transaction holds the last stable offset below the completed one.
    let seen = fetch(&mut one, &read_committed("overlap", 0)).await;
    assert_eq!((seen.high_watermark, seen.last_stable_offset), (4, 0));
    finish(&mut one, "overlap/a", a, true).await;
    let seen = fetch(&mut one, &read_committed("overlap", 0)).await;
    assert_eq!(
        (seen.last_stable_offset, base_offsets(&seen)),
        (5, vec![0, 1, 2, 3, 4])
    );
    assert_eq!(aborted(&seen), Some(vec![(b.0, 1)]));
}

#[tokio::test]
async fn marker_wakes_a_fetch_waiting_at_the_last_stable_offset() {
    let target = Target::shared();
    target.with_topic("r12", 1).await;
    let (mut client, (pid, epoch)) = open_txn(&target, "r12").await;
    assert_eq!(
        send(&mut client, "r12", "r12", P(pid, epoch, 0, 1), TV1).await,
        (0, 0)
    );
    let mut reader = target.connect().await;
    // Far longer than the test: only the marker can end the wait.
    let request = read_committed("r12", 0).with_max_wait_ms(600_000);
    reader.send(&request, VERSION).await.unwrap();
    finish(&mut client, "r12", (pid, epoch), true).await;
    let woken = reader.receive::<FetchRequest>(VERSION);
    let woken = tokio::time::timeout(Duration::from_mins(2), woken).await;
    let (_, response) = woken.expect("it is woken").unwrap();
    let partition = &partitions(&response)[0];
    assert_eq!(partition.last_stable_offset, 2);
    assert_eq!(base_offsets(partition)[0], 0);
}

/// Records count once they become readable, whether they were written before or after the fetch
/// arrived.
#[tokio::test]
async fn records_exposed_by_a_marker_count_toward_min_bytes() {
    let target = Target::shared();
    target.with_topic("r12-least", 1).await;
    let (mut client, (pid, epoch)) = open_txn(&target, "r12-least").await;
    let mut readers = Vec::new();
    for sequence in 0..4 {
        let request = read_committed("r12-least", 0)
            .with_max_wait_ms(600_000)
            .with_min_bytes(300);
        let mut reader = target.connect().await.with_timeout(Duration::from_mins(2));
        reader.send(&request, VERSION).await.unwrap();
        assert!(reader.is_silent_for(Duration::from_millis(50)).await);
        readers.push(reader);
        let producer = P(pid, epoch, sequence, 1);
        let sent = send(&mut client, "r12-least", "r12-least", producer, TV1).await;
        assert_eq!(sent, (0, i64::from(sequence)));
    }
    finish(&mut client, "r12-least", (pid, epoch), true).await;
    for reader in &mut readers {
        let (_, response) = reader.receive::<FetchRequest>(VERSION).await.unwrap();
        let partition = &partitions(&response)[0];
        assert_eq!(partition.last_stable_offset, 5);
        assert_eq!(base_offsets(partition), [0, 1, 2, 3, 4]);
        assert!(records(partition).len() >= 300);
    }
}
