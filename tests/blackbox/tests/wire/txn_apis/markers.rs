//! WriteTxnMarkers, which administrators use to abort hanging transactions.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use blackbox::raw::{RawClient, decode_response, ops};
use blackbox::txn_tools::run_fencepost_tool;
use kafka_protocol::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic,
};
use kafka_protocol::messages::{ProducerId, WriteTxnMarkersRequest};
use tokio::net::TcpSocket;

use super::{Session, add, await_state, connect, describe, end, new_session};
use crate::kit::{P, Target, differs, on_kafka, skipped_on_kafka};
use crate::transactions::reading::latest_offset;
use crate::transactions::send;

/// Sends ABORT markers to partitions of one topic, and returns their error codes.
pub(crate) async fn abort(
    client: &mut RawClient,
    session: Session,
    topic: &str,
    partitions: &[i32],
) -> Vec<i16> {
    abort_with_epoch(client, session, topic, partitions, 0).await
}

/// Like `abort`, with the given coordinator epoch.
async fn abort_with_epoch(
    client: &mut RawClient,
    session: Session,
    topic: &str,
    partitions: &[i32],
    coordinator_epoch: i32,
) -> Vec<i16> {
    let topic = WritableTxnMarkerTopic::default()
        .with_name(ops::topic_name(topic))
        .with_partition_indexes(partitions.to_vec());
    let marker = WritableTxnMarker::default()
        .with_producer_id(ProducerId(session.0))
        .with_producer_epoch(session.1)
        .with_transaction_result(false)
        .with_coordinator_epoch(coordinator_epoch)
        .with_topics(vec![topic]);
    let request = WriteTxnMarkersRequest::default().with_markers(vec![marker]);
    let response = client.call(&request, 1).await.unwrap();
    assert_eq!(response.markers.len(), 1);
    assert_eq!(response.markers[0].producer_id.0, session.0);
    let partitions = response.markers[0].topics.iter();
    let partitions = partitions.flat_map(|topic| &topic.partitions);
    partitions.map(|partition| partition.error_code).collect()
}

#[tokio::test]
async fn markers_for_unknown_partitions_are_rejected() {
    let target = Target::shared();
    let mut client = target.with_topic("markers", 1).await;
    assert_eq!(abort(&mut client, (7, 0), "markers-none", &[0]).await, [3]);
    assert_eq!(abort(&mut client, (7, 0), "markers", &[7]).await, [3]);
    let none = WriteTxnMarkersRequest::default();
    let response = client.call(&none, 1).await.unwrap();
    assert_eq!(response.markers.len(), 0);
}

/// This machine's address on its default route. Nothing is sent. Without one, the test is skipped.
fn own_address() -> Option<IpAddr> {
    let local = UdpSocket::bind("0.0.0.0:0").and_then(|socket| {
        socket.connect("198.51.100.1:9")?;
        socket.local_addr()
    });
    let own = local.ok().map(|local| local.ip());
    let own = own.filter(|own| !own.is_loopback() && !own.is_unspecified());
    if own.is_none() {
        blackbox::skip("this machine has no route other than loopback");
    }
    own
}

#[tokio::test]
async fn markers_from_a_foreign_address_are_rejected() {
    let Some(own) = own_address() else { return };
    let target = Target::shared();
    drop(target.with_topic("markers-elsewhere", 1).await);
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(SocketAddr::new(own, 0)).unwrap();
    let broker = target.address().parse().unwrap();
    let mut client = RawClient::from_stream(socket.connect(broker).await.unwrap()).unwrap();
    let code = abort(&mut client, (7, 0), "markers-elsewhere", &[0]).await;
    assert_eq!(code, [differs("markers-from-own-host", 0, 31)]);
}

#[tokio::test]
async fn markers_from_the_brokers_non_loopback_address_are_accepted() {
    if skipped_on_kafka() {
        return;
    }
    let Some(own) = own_address() else { return };
    let listeners = format!("PLAINTEXT://{own}:0");
    let target = Target::start(&[("listeners", &listeners)]);
    let mut client = target.with_topic("markers-here", 1).await;
    assert_eq!(abort(&mut client, (7, 0), "markers-here", &[0]).await, [0]);
    // Run the command that the admin API suggests. It uses the address advertised in Metadata.
    let mut client = connect(&target, "markers-here").await;
    let (pid, epoch) = new_session(&mut client, "markers-here").await;
    let to_add = [("markers-here", &[0][..])];
    let added = add(&mut client, "markers-here", (pid, epoch), &to_add, 3).await;
    assert_eq!(added, [0]);
    let code = produce(&mut client, "markers-here", "markers-here", (pid, epoch)).await;
    assert_eq!(code, 0);
    assert_eq!(last_stable_offset(&mut client, "markers-here").await, 1);
    let address = target.address().to_owned();
    let args = "abort --topic markers-here --partition 0 --start-offset 1";
    let run = move || run_fencepost_tool(&address, args).unwrap();
    let output = tokio::task::spawn_blocking(run).await.unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(last_stable_offset(&mut client, "markers-here").await, 3);
    // The transaction was ongoing, so its producer must not commit the rest.
    let commit = blackbox::raw::txn::end_request("markers-here", (pid, epoch), true);
    assert_eq!(client.call(&commit, 3).await.unwrap().error_code, 90);
}

/// Encodes a WriteTxnMarkers v2 request with transaction version 2, in which every marker bumps the
/// epoch. It is built from raw bytes because our schemas lack v2.
fn tv2_marker_request(topic: &str, session: Session, commit: bool) -> Vec<u8> {
    let mut body = vec![0, 27, 0, 2, 0, 0, 0, 41];
    // No client id, no tags; one marker.
    body.extend([0xff, 0xff, 0, 2]);
    body.extend(session.0.to_be_bytes());
    body.extend(session.1.to_be_bytes());
    body.push(u8::from(commit));
    // One topic with partition 0.
    body.push(2);
    body.push(u8::try_from(topic.len() + 1).unwrap());
    body.extend(topic.as_bytes());
    body.extend([2, 0, 0, 0, 0, 0]);
    // Coordinator epoch 0, transaction version 2, and no tagged fields.
    body.extend([0, 0, 0, 0, 2, 0, 0]);
    body
}

#[tokio::test]
async fn tv2_marker_must_bump_the_epoch() {
    let target = Target::shared();
    target.with_topic("t41", 1).await;
    let mut client = connect(&target, "t41").await;
    new_session(&mut client, "t41").await;
    new_session(&mut client, "t41").await;
    let (pid, epoch) = new_session(&mut client, "t41").await;
    assert_eq!(epoch, 2);
    let to_add = [("t41", &[0][..])];
    assert_eq!(add(&mut client, "t41", (pid, 2), &to_add, 3).await, [0]);
    let sent = send(&mut client, "t41", "t41", P(pid, 2, 0, 1), 9).await;
    assert_eq!(sent.0, 0);
    for commit in [false, true] {
        let mut other = target.connect().await;
        let bytes = tv2_marker_request("t41", (pid, 2), commit);
        other.send_frame(&bytes).await.unwrap();
        let response = other.receive_frame().await.unwrap();
        let code = response.map(|frame| {
            let (_, response) = decode_response::<WriteTxnMarkersRequest>(frame, 1).unwrap();
            response.markers[0].topics[0].partitions[0].error_code
        });
        assert_eq!(code, differs("newer-schemas", Some(47), None));
        let open = describe(&mut client, "t41").await;
        assert_eq!(open.transaction_state.as_str(), "Ongoing");
        assert_eq!(crate::kit::end_offset(&mut client, "t41").await, 1);
    }
    assert_eq!(end(&mut client, "t41", (pid, 2), true, 3).await.0, 0);
}

#[tokio::test]
async fn marker_for_an_unknown_producer_records_its_epoch() {
    let target = Target::shared();
    let mut client = target.with_topic("t43", 1).await;
    assert_eq!(abort(&mut client, (7, 3), "t43", &[0]).await, [0]);
    assert_eq!(crate::kit::end_offset(&mut client, "t43").await, 1);
    // The marker recorded epoch 3, so epoch 2 is fenced.
    assert_eq!(abort(&mut client, (7, 2), "t43", &[0]).await, [47]);
    assert_eq!(crate::kit::end_offset(&mut client, "t43").await, 1);
}

#[tokio::test]
async fn coordinator_epoch_of_an_admin_abort_blocks_no_transaction() {
    let target = Target::shared();
    target.with_topic("made-up", 1).await;
    let mut client = connect(&target, "made-up").await;
    let session = new_session(&mut client, "made-up").await;
    assert_eq!(
        abort_with_epoch(&mut client, session, "made-up", &[0], 99).await,
        [0]
    );
    assert_eq!(
        abort_with_epoch(&mut client, session, "made-up", &[0], 98).await,
        [52]
    );
    let end_before = crate::kit::end_offset(&mut client, "made-up").await;
    assert_eq!(end_before, 1);
    if on_kafka() {
        // On Kafka, the transaction would hang until a marker with a high enough coordinator epoch
        // arrives.
        return;
    }
    let to_add = [("made-up", &[0][..])];
    assert_eq!(add(&mut client, "made-up", session, &to_add, 3).await, [0]);
    assert_eq!(produce(&mut client, "made-up", "made-up", session).await, 0);
    assert_eq!(end(&mut client, "made-up", session, true, 3).await.0, 0);
    assert_eq!(last_stable_offset(&mut client, "made-up").await, 3);
    // The next transaction can begin too.
    assert_eq!(add(&mut client, "made-up", session, &to_add, 3).await, [0]);
}

#[tokio::test]
async fn rejected_marker_leaves_a_hanging_transaction_that_can_be_aborted() {
    if skipped_on_kafka() {
        return;
    }
    let target = Target::start(&[("transaction.partition.verification.enable", "false")]);
    target.with_topic("refused-end", 2).await;
    let mut client = connect(&target, "refused-end").await;
    let (pid, epoch) = new_session(&mut client, "refused-end").await;
    assert_eq!(epoch, 0);
    let to_add = [("refused-end", &[0, 1][..])];
    let added = add(&mut client, "refused-end", (pid, 0), &to_add, 3).await;
    assert_eq!(added, [0, 0]);
    // Epoch 1 was never assigned. Without verification, its batch joins the open transaction.
    for epoch in [0, 1] {
        let code = produce(&mut client, "refused-end", "refused-end", (pid, epoch)).await;
        assert_eq!(code, 0);
    }
    let ended = end(&mut client, "refused-end", (pid, 0), true, 3).await;
    assert_eq!(ended.0, 0);
    await_state(&mut client, "refused-end", "CompleteCommit").await;
    // The coordinator continues. The transaction hangs on partition 0 until it is aborted there.
    let other = [("refused-end", &[1][..])];
    let added = add(&mut client, "refused-end", (pid, 0), &other, 3).await;
    assert_eq!(added, [0]);
    assert_eq!(last_stable_offset(&mut client, "refused-end").await, 0);
    let aborted = abort(&mut client, (pid, 1), "refused-end", &[0]).await;
    assert_eq!(aborted, [0]);
    assert_eq!(last_stable_offset(&mut client, "refused-end").await, 3);
    target.assert_log_clean(&["partition rejected a transaction marker"]);
}

/// Sends a transactional batch to partition 0 with Produce v9, and returns the error code.
async fn produce(client: &mut RawClient, id: &str, topic: &str, (pid, epoch): Session) -> i16 {
    send(client, id, topic, P(pid, epoch, 0, 1), 9).await.0
}

/// The last stable offset of partition 0.
async fn last_stable_offset(client: &mut RawClient, topic: &str) -> i64 {
    latest_offset(client, topic, 1).await
}
