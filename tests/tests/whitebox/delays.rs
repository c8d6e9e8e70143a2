//! A slow disk. Requests with a timeout get a response in time, and requests that arrive during a
//! sync share the next one.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use blackbox::wallclock::{await_eq, retry};
use gateway::Gateway;
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    GroupId, HeartbeatRequest, OffsetCommitRequest, OffsetFetchRequest, ProduceRequest, ProducerId,
    TransactionalId, TxnOffsetCommitRequest,
};
use kafka_protocol::protocol::StrBytes;
use store_adapter::runtime::BoxFuture;
use store_adapter::volume::memory::{Step, StepHook, StepOp, StepOutcome};
use store_adapter::volume::{MemoryVolume, Volume};
use tests::raw::batch::{BatchSpec, Record};
use tests::raw::txn::{self, Dialect, Session};
use tests::raw::{RawClient, group, ops};
use tokio::sync::watch;

use crate::admin_http::kit::http_request;

/// Blocks syncs while it is closed, and counts the syncs of journal files.
#[derive(Debug)]
struct Gate {
    open: watch::Sender<bool>,
    /// Lets journal syncs proceed even while `open` is false.
    journal_open: watch::Sender<bool>,
    journal: AtomicU64,
}

impl StepHook for Gate {
    fn before(&self, step: &Step) -> BoxFuture<'static, StepOutcome> {
        let mut open = self.open.subscribe();
        let mut journal_open = self.journal_open.subscribe();
        let waits = step.op == StepOp::SyncData;
        let path = step.path.as_str();
        let of_journal = path.rsplit_once('.').is_some_and(|(_, end)| end == "log");
        if waits && of_journal {
            self.journal.fetch_add(1, Ordering::SeqCst);
        }
        Box::pin(async move {
            if waits {
                // The senders are dropped when the test ends.
                tokio::select! {
                    opened = open.wait_for(|open| *open) => drop(opened),
                    opened = journal_open.wait_for(|open| *open), if of_journal => drop(opened),
                }
            }
            StepOutcome::Proceed
        })
    }
}

/// Starts a broker on a gated volume, with the gate open.
async fn gated(dir: &tempfile::TempDir) -> (Gateway, Arc<Gate>) {
    let gate = Arc::new(Gate {
        open: watch::Sender::new(true),
        journal_open: watch::Sender::new(false),
        journal: AtomicU64::new(0),
    });
    let volume = MemoryVolume::new().mount(Arc::<Gate>::clone(&gate), None);
    let builder = Gateway::builder().free_ports().data_dir(dir.path());
    let volume: Arc<dyn Volume> = Arc::new(volume);
    (builder.volume(volume).start().await.unwrap(), gate)
}

/// A value of `/metrics`.
async fn metric(gateway: &Gateway, name: &str) -> u64 {
    let response = http_request(&gateway.addresses().admin, "GET", "/metrics", None).await;
    let response = response.body;
    let line = response.lines().find(|line| line.starts_with(name));
    let line = line.unwrap_or_else(|| panic!("no {name} in {response}"));
    line.rsplit(' ').next().unwrap().parse().unwrap()
}

/// Sends a Heartbeat on each connection and waits until all are in flight. Every earlier request
/// has then been ordered, and waits only for the disk.
async fn wait_until_ordered(gateway: &Gateway, clients: &mut [RawClient]) {
    for client in &mut *clients {
        let request = HeartbeatRequest::default();
        client.send(&request, 0).await.unwrap();
    }
    wait_for_in_flight(gateway, "Heartbeat", clients.len() as u64).await;
}

/// Waits until `count` requests of `api` are in flight.
async fn wait_for_in_flight(gateway: &Gateway, api: &str, count: u64) {
    let name = format!("fencepost_requests_inflight{{api=\"{api}\"}}");
    retry(async || metric(gateway, &name).await, |it| *it >= count).await;
}

/// Sends DeleteRecords. Returns the error codes and log start offsets of partitions 0 and 1.
async fn delete(client: &mut RawClient, timeout_ms: i32) -> Vec<(i16, i64)> {
    let request = ops::trim_request("slow", &[(0, 2), (1, 2)]).with_timeout_ms(timeout_ms);
    let response = client.call(&request, 2).await.unwrap();
    let partitions = &response.topics[0].partitions;
    let results = partitions.iter().map(|p| (p.error_code, p.low_watermark));
    results.collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn delete_records_times_out_but_still_takes_effect() {
    let dir = tempfile::tempdir().unwrap();
    let (gateway, gate) = gated(&dir).await;
    let mut client = RawClient::connect(&gateway.addresses().kafka)
        .await
        .unwrap();
    ops::create_topic(&mut client, "slow", 2, &[])
        .await
        .unwrap();
    let spec = BatchSpec {
        records: vec![Record::value("v"); 3],
        ..BatchSpec::default()
    };
    for partition in [0, 1] {
        let sent = ops::produce(&mut client, "slow", partition, spec.build()).await;
        assert_eq!(sent.unwrap().error_code, 0);
    }
    gate.open.send_replace(false);
    for timeout_ms in [1, 1500, i32::MIN] {
        assert_eq!(delete(&mut client, timeout_ms).await, [(7, -1); 2]);
    }
    gate.open.send_replace(true);
    let starts = async || {
        ops::list_offsets(&mut client, "slow", 2, ops::EARLIEST)
            .await
            .unwrap()
    };
    await_eq(starts, [2, 2]).await;
    assert_eq!(delete(&mut client, 30_000).await, [(0, 2); 2]);
    assert!(gateway.shutdown().await);
}

fn batch(producer_id: i64, base_sequence: i32) -> bytes::Bytes {
    let spec = BatchSpec {
        producer_id,
        producer_epoch: if producer_id < 0 { -1 } else { 0 },
        base_sequence,
        records: vec![Record::value("v")],
        ..BatchSpec::default()
    };
    spec.build()
}

/// Concurrent batches need at most two group commits. All batches that arrive during the first sync
/// go into the second, however many clients sent them.
#[tokio::test(flavor = "multi_thread")]
async fn batches_arriving_during_a_sync_share_the_next_sync() {
    let dir = tempfile::tempdir().unwrap();
    let (gateway, gate) = gated(&dir).await;
    let address = &gateway.addresses().kafka;
    let mut client = RawClient::connect(address).await.unwrap();
    ops::create_topic(&mut client, "shared", 1, &[])
        .await
        .unwrap();
    // One producer on one connection, then many producers with a connection each.
    for (connections, each) in [(1, 5), (64, 1)] {
        let mut clients = Vec::new();
        for _ in 0..connections {
            clients.push(RawClient::connect(address).await.unwrap());
        }
        let before = gate.journal.load(Ordering::SeqCst);
        gate.open.send_replace(false);
        for (number, client) in (0..).zip(&mut clients) {
            for sequence in 0..each {
                let producer = connections * 1_000 + number;
                let request = ops::produce_request("shared", 0, batch(producer, sequence));
                client.send(&request, 9).await.unwrap();
            }
        }
        wait_until_ordered(&gateway, &mut clients).await;
        gate.open.send_replace(true);
        for client in &mut clients {
            for _ in 0..each {
                let (_, response) = client.receive::<ProduceRequest>(9).await.unwrap();
                let partition = &response.responses[0].partition_responses[0];
                assert_eq!(partition.error_code, 0);
            }
        }
        let synced = gate.journal.load(Ordering::SeqCst) - before;
        assert!((1..=2).contains(&synced), "{synced} syncs");
    }
    assert!(gateway.shutdown().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn offset_commits_arriving_during_a_sync_share_a_write() {
    const WRITES: &str = "fencepost_offset_writes_total";
    let dir = tempfile::tempdir().unwrap();
    let (gateway, gate) = gated(&dir).await;
    let mut clients = Vec::new();
    for _ in 0..64 {
        let client = RawClient::connect(&gateway.addresses().kafka).await;
        clients.push(client.unwrap());
    }
    ops::create_topic(&mut clients[0], "shared", 1, &[])
        .await
        .unwrap();
    let awaited = group::await_coordinator(&mut clients[0], "g");
    awaited.await.unwrap();
    let first = group::commit(&mut clients[0], "g", ("", -1), "shared", &[(0, 7)]);
    first.await.unwrap();
    let before = metric(&gateway, WRITES).await;
    gate.open.send_replace(false);
    for (offset, client) in (100..).zip(&mut clients) {
        let request = group::commit_request("g", ("", -1), "shared", &[(0, offset)]);
        client.send(&request, group::COMMIT_VERSION).await.unwrap();
    }
    wait_until_ordered(&gateway, &mut clients).await;
    gate.open.send_replace(true);
    for client in &mut clients {
        let response = client.receive::<OffsetCommitRequest>(group::COMMIT_VERSION);
        let (_, response) = response.await.unwrap();
        assert_eq!(response.topics[0].partitions[0].error_code, 0);
    }
    let written = metric(&gateway, WRITES).await - before;
    assert!((1..=2).contains(&written), "{written} writes");
    assert!(gateway.shutdown().await);
}

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// A TxnOffsetCommit request for v5, which implicitly adds the group to the transaction.
fn txn_offset_commit((pid, epoch): Session, offset: i64) -> TxnOffsetCommitRequest {
    let partition = TxnOffsetCommitRequestPartition::default().with_committed_offset(offset);
    let topic = TxnOffsetCommitRequestTopic::default()
        .with_name(ops::topic_name("cut"))
        .with_partitions(vec![partition]);
    TxnOffsetCommitRequest::default()
        .with_transactional_id(TransactionalId(text("cut")))
        .with_group_id(GroupId(text("cut")))
        .with_producer_id(ProducerId(pid))
        .with_producer_epoch(epoch)
        .with_topics(vec![topic])
}

/// Sends OffsetFetch with `require_stable`. Returns the error code and offset of partition 0.
async fn fetch_stable_offset(client: &mut RawClient) -> (i16, i64) {
    let topic = OffsetFetchRequestTopic::default()
        .with_name(ops::topic_name("cut"))
        .with_partition_indexes(vec![0]);
    let request = OffsetFetchRequest::default()
        .with_group_id(GroupId(text("cut")))
        .with_topics(Some(vec![topic]))
        .with_require_stable(true);
    let response = client.call(&request, 7).await.unwrap();
    let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    let mut partitions = partitions.map(|p| (p.error_code, p.committed_offset));
    partitions.next().unwrap_or((response.error_code, -1))
}

/// A request that has been ordered completes even if its connection is lost. A transaction that is
/// ended on another connection therefore includes it.
#[tokio::test(flavor = "multi_thread")]
async fn offset_staged_by_a_lost_connection_stays_in_its_transaction() {
    let dir = tempfile::tempdir().unwrap();
    let (gateway, gate) = gated(&dir).await;
    let connect = async || {
        let client = RawClient::connect(&gateway.addresses().kafka).await;
        client.unwrap()
    };
    let mut other = connect().await;
    ops::create_topic(&mut other, "cut", 1, &[]).await.unwrap();
    group::await_coordinator(&mut other, "cut").await.unwrap();
    txn::await_coordinator(&mut other, "cut").await.unwrap();
    let ids = ["cut".to_owned()];
    let session = txn::init_producer_ids(&mut other, &ids, 900_000)
        .await
        .unwrap()[0];

    gate.open.send_replace(false);
    let mut lost = connect().await;
    let request = ops::produce_request("cut", 0, batch(-1, -1));
    lost.send(&request, 9).await.unwrap();
    lost.send(&txn_offset_commit(session, 8), 5).await.unwrap();
    wait_for_in_flight(&gateway, "TxnOffsetCommit", 1).await;
    lost.reset().unwrap();
    // The Produce response hits the closed connection while TxnOffsetCommit waits for the disk.
    gate.journal_open.send_replace(true);
    let mut ticker = tokio::time::interval(Duration::from_millis(20));
    for _ in 0..500 {
        if metric(&gateway, "fencepost_connections ").await <= 1 {
            break;
        }
        ticker.tick().await;
    }
    gate.open.send_replace(true);

    let staged = async {
        while fetch_stable_offset(&mut other).await.0 != 88 {
            ticker.tick().await;
        }
    };
    let staged = tokio::time::timeout(Duration::from_mins(1), staged).await;
    staged.expect("the offset is not staged");
    let end = txn::end_request("cut", session, true);
    loop {
        let ended = other.call(&end, Dialect::V2.end_version()).await.unwrap();
        if ![14, 15, 16, txn::CONCURRENT].contains(&ended.error_code) {
            assert_eq!(ended.error_code, 0);
            break;
        }
        ticker.tick().await;
    }
    assert_eq!(fetch_stable_offset(&mut other).await, (0, 8));
    drop(other);
    assert!(gateway.shutdown().await);
}
