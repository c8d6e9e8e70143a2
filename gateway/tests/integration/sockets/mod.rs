//! The network layer over real sockets, with a service that the test controls.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::disallowed_methods,
    reason = "a test"
)]

#[cfg(test)]
mod kit;

use std::time::Duration;

use gateway::api::{ApiRequest, ApiResponse, CloseReason, Staged};
use kafka_protocol::messages::{ApiVersionsResponse, MetadataResponse};
use kafka_protocol::protocol::{Decodable, StrBytes};
use kit::{Kit, api_versions_v3, frame, heartbeat, metadata, produce};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

#[tokio::test]
async fn api_versions_gets_a_response() {
    let kit = Kit::start();
    let mut client = kit.connect().await;
    client.write_all(&api_versions_v3(41)).await.unwrap();
    let mut raw = kit::read_response(&mut client).await.unwrap();
    assert_eq!(raw.correlation_id, 41);
    let response = ApiVersionsResponse::decode(&mut raw.body, 3).unwrap();
    assert_eq!(response.error_code, 0);
    assert!(
        response
            .api_keys
            .iter()
            .any(|api| api.api_key == 18 && api.max_version == 5)
    );
    assert_eq!(kit.software(), Some("raw 1.0".to_owned()));
}

#[tokio::test]
async fn unsupported_api_versions_gets_v0_error_and_keeps_the_connection() {
    let kit = Kit::start();
    let mut client = kit.connect().await;
    client
        .write_all(&frame(18, 99, 1, b"\x01junk"))
        .await
        .unwrap();
    let response = kit::read_response(&mut client).await.unwrap();
    // A v0 response: UNSUPPORTED_VERSION (35), and ApiVersions (key 18) with versions 0 to 5.
    assert_eq!(&response.body[..], b"\0\x23\0\0\0\x01\0\x12\0\0\0\x05");
    client.write_all(&api_versions_v3(2)).await.unwrap();
    assert_eq!(kit::next_id(&mut client).await, 2);
}

#[tokio::test]
async fn responses_are_sent_in_request_order() {
    let kit = Kit::start();
    let mut client = kit.connect().await;
    let five: Vec<u8> = (1..=5).flat_map(heartbeat).collect();
    client.write_all(&five).await.unwrap();
    // All five reach the service before any gets a response.
    let mut calls = Vec::new();
    for _ in 0..5 {
        calls.push(kit.next_call().await);
    }
    for call in calls.into_iter().rev() {
        call.respond();
    }
    for expected in 1..=5 {
        assert_eq!(kit::next_id(&mut client).await, expected);
    }
}

#[tokio::test]
async fn exclusive_request_overlaps_no_other_request() {
    let kit = Kit::start();
    let mut client = kit.connect().await;
    let five = [
        heartbeat(1),
        heartbeat(2),
        metadata(3),
        heartbeat(4),
        heartbeat(5),
    ];
    client.write_all(&five.concat()).await.unwrap();
    let (one, two) = (kit.next_call().await, kit.next_call().await);
    assert!(kit.no_call().await, "3 waits for 1 and 2");
    two.respond();
    assert!(kit.no_call().await, "3 waits for 1");
    one.respond();
    let three = kit.next_call().await;
    assert!(matches!(three.request(), ApiRequest::Metadata(_)));
    assert!(kit.no_call().await, "4 waits for 3");
    three.respond();
    let (four, five) = (kit.next_call().await, kit.next_call().await);
    five.respond();
    four.respond();
    for expected in 1..=5 {
        let response = kit::read_response(&mut client).await.unwrap();
        assert_eq!(response.correlation_id, expected);
    }
}

#[tokio::test]
async fn exclusive_request_waits_for_a_request_without_response() {
    let kit = Kit::start();
    let mut client = kit.connect().await;
    let two = [heartbeat(1), metadata(2)].concat();
    client.write_all(&two).await.unwrap();
    let (succeed, ends) = tokio::sync::oneshot::channel::<()>();
    let no_response = Staged::Unsaid(Box::pin(async {
        ends.await.unwrap();
        None
    }));
    kit.next_staged().await.send(no_response).unwrap();
    assert!(kit.no_call().await);
    succeed.send(()).unwrap();
    kit.next_call().await.respond();
    assert_eq!(kit::next_id(&mut client).await, 2);
    // If the first request fails, the second never starts.
    client.write_all(&two).await.unwrap();
    let failed = Some(CloseReason::UnacknowledgedError(47));
    let no_response = Staged::Unsaid(Box::pin(async { failed }));
    kit.next_staged().await.send(no_response).unwrap();
    assert!(kit::read_response(&mut client).await.is_none());
    assert!(kit.no_call().await);
}

#[tokio::test]
async fn requests_after_a_parked_request_use_no_budget() {
    let kit = Kit::with(|setup| setup.budget = 4 << 20);
    let mut client = kit.connect().await;
    client.write_all(&metadata(1)).await.unwrap();
    let (responder, parked) = tokio::sync::oneshot::channel();
    let parked = Staged::Parked(Box::pin(async { parked.await.unwrap() }));
    kit.next_staged().await.send(parked).unwrap();
    let (mut read, mut write) = client.into_split();
    let writer = tokio::spawn(async move {
        for id in 2..=5 {
            write.write_all(&produce(id, 640_000)).await.unwrap();
        }
        write
    });
    assert!(kit.no_call().await);
    kit.until_budget_free().await;
    for _ in 0..3 {
        let mut other = kit.connect().await;
        other.write_all(&produce(1, 640_000)).await.unwrap();
        kit.next_call().await.respond();
        assert!(kit::read_response(&mut other).await.is_some());
    }
    responder.send(kit::heartbeat_response()).unwrap();
    for expected in 1..=5 {
        let response = kit::read_response(&mut read).await.unwrap();
        assert_eq!(response.correlation_id, expected);
        if expected < 5 {
            kit.next_call().await.respond();
        }
    }
    drop(writer.await.unwrap());
}

#[tokio::test]
async fn split_and_coalesced_frames_are_read() {
    let kit = Kit::start();
    let mut client = kit.connect().await;
    for byte in api_versions_v3(1) {
        client.write_all(&[byte]).await.unwrap();
    }
    assert_eq!(kit::next_id(&mut client).await, 1);
    let two = [api_versions_v3(2), api_versions_v3(3)].concat();
    client.write_all(&two).await.unwrap();
    assert_eq!(kit::next_id(&mut client).await, 2);
    assert_eq!(kit::next_id(&mut client).await, 3);
}

#[tokio::test]
async fn the_pipeline_is_bounded() {
    let kit = Kit::start();
    let mut client = kit.connect().await;
    let many: Vec<u8> = (0..64).flat_map(heartbeat).collect();
    client.write_all(&many).await.unwrap();
    let mut calls = std::collections::VecDeque::new();
    // A full queue, one response held by the writer, and one waiting to enter the queue.
    for _ in 0..gateway::connection::PIPELINE_MAX + 2 {
        calls.push_back(kit.next_call().await);
    }
    assert!(kit.no_call().await, "the reader reads on");
    for expected in 0..64 {
        calls.pop_front().unwrap().respond();
        assert_eq!(kit::next_id(&mut client).await, expected);
        if calls.len() + expected_usize(expected) + 1 < 64 {
            calls.push_back(kit.next_call().await);
        }
    }
}

fn expected_usize(n: i32) -> usize {
    usize::try_from(n).unwrap()
}

#[tokio::test]
async fn half_closed_client_receives_its_responses() {
    let kit = Kit::start();
    let mut client = kit.connect().await;
    client
        .write_all(&[heartbeat(1), heartbeat(2)].concat())
        .await
        .unwrap();
    client.shutdown().await.unwrap();
    let (one, two) = (kit.next_call().await, kit.next_call().await);
    two.respond();
    one.respond();
    assert_eq!(kit::next_id(&mut client).await, 1);
    assert_eq!(kit::next_id(&mut client).await, 2);
    assert!(
        kit::read_response(&mut client).await.is_none(),
        "then it closes"
    );
    kit.until_connections(0).await;
}

#[tokio::test]
async fn invalid_frame_closes_the_connection_after_earlier_responses() {
    let kit = Kit::start();
    let bad: Vec<(&str, Vec<u8>)> = vec![
        ("negative length", vec![0xff, 0xff, 0xff, 0xff]),
        ("length 0", vec![0, 0, 0, 0]),
        ("length 4", vec![0, 0, 0, 4, 0, 3, 0, 1]),
        ("http", b"GET / HTTP/1.1\r\n\r\n".to_vec()),
        ("tls", vec![0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3]),
        ("over the limit of its api", {
            let mut huge = (9 * 1024 * 1024_i32).to_be_bytes().to_vec();
            huge.extend_from_slice(&[0, 3, 0, 1, 0, 0, 0, 9]);
            huge
        }),
        (
            "client id missing",
            vec![0, 0, 0, 8, 0, 3, 0, 1, 0, 0, 0, 9],
        ),
        ("client id too long", frame(3, 1, 9, b"")[..14].to_vec()),
        ("unknown key", frame(9999, 0, 9, b"")),
        ("removed key", frame(4, 0, 9, b"")),
        ("old produce", frame(0, 2, 9, b"")),
        (
            "array length beyond the body",
            frame(3, 1, 9, b"\x7f\xff\xff\xff"),
        ),
        ("truncated body", frame(3, 1, 9, b"\0\0\0\x01\0\x09x")),
    ];
    for (what, bytes) in bad {
        let mut client = kit.connect().await;
        client.write_all(&api_versions_v3(8)).await.unwrap();
        client.write_all(&bytes).await.unwrap();
        if what == "client id too long" {
            client.shutdown().await.unwrap();
        }
        let first = kit::read_response(&mut client).await;
        assert_eq!(
            first.map(|response| response.correlation_id),
            Some(8),
            "{what}"
        );
        assert!(kit::read_response(&mut client).await.is_none(), "{what}");
    }
    kit.until_connections(0).await;
}

#[tokio::test]
async fn declared_frame_length_does_not_hold_the_budget() {
    let kit = Kit::with(|setup| setup.budget = 64 * 1024 * 1024);
    let mut stalled = Vec::new();
    for _ in 0..4 {
        let mut client = kit.connect().await;
        let mut prefix = (50 * 1024 * 1024_i32).to_be_bytes().to_vec();
        prefix.extend_from_slice(&[0, 0, 0, 9, 0, 0, 0, 1]);
        client.write_all(&prefix).await.unwrap();
        stalled.push(client);
    }
    // The budget fits only one declared frame, but a real 20 MiB frame still gets through.
    let mut honest = kit.connect().await;
    let body = vec![0_u8; 20 * 1024 * 1024];
    let send = async {
        // A Produce with a garbage body is rejected once it has fully arrived.
        let closed = honest.write_all(&frame(0, 9, 1, &body)).await;
        drop(closed);
        kit::read_response(&mut honest).await
    };
    assert!(
        tokio::time::timeout(Duration::from_mins(2), send)
            .await
            .unwrap()
            .is_none()
    );
    // The four stalled connections are still open.
    kit.until_connections(4).await;
}

/// The first 12 bytes of a Produce frame that declares a length of `len`.
fn frame_prefix(len: usize) -> Vec<u8> {
    let mut prefix = i32::try_from(len).unwrap().to_be_bytes().to_vec();
    prefix.extend_from_slice(&[0, 0, 0, 9, 0, 0, 0, 1]);
    prefix
}

/// Sends an invalid Produce of about `len` bytes and expects the connection to close.
async fn assert_rejected(kit: &Kit, len: usize) {
    let mut client = kit.connect().await;
    // It may be closed before all is written.
    let written = client.write_all(&frame(0, 9, 1, &vec![0_u8; len])).await;
    drop(written);
    assert!(kit::read_response(&mut client).await.is_none());
}

async fn assert_served(kit: &Kit) {
    let mut client = kit.connect().await;
    client.write_all(&heartbeat(2)).await.unwrap();
    kit.next_call().await.respond();
    assert!(kit::read_response(&mut client).await.is_some());
}

#[tokio::test]
async fn small_incomplete_frames_do_not_starve_other_clients() {
    let kit = Kit::with(|setup| setup.budget = 1 << 20);
    let mut slow = Vec::new();
    for _ in 0..64 {
        let mut client = kit.connect().await;
        client.write_all(&frame_prefix(65_540)).await.unwrap();
        slow.push(client);
    }
    assert_served(&kit).await;
    assert_rejected(&kit, 150_000).await;
    kit.until_budget_free().await;
    // No connection was evicted.
    kit.until_connections(64).await;
}

#[tokio::test]
async fn slow_oversized_frame_blocks_no_other_client() {
    let kit = Kit::with(|setup| setup.budget = 4 << 20);
    let mut slow = kit.connect().await;
    slow.write_all(&frame_prefix(100 << 20)).await.unwrap();
    slow.write_all(&vec![0; 6 << 20]).await.unwrap();
    let (mut read, mut write) = slow.into_split();
    let trickle = tokio::spawn(async move {
        let mut pace = tokio::time::interval(Duration::from_millis(100));
        loop {
            pace.tick().await;
            write.write_all(&[0; 16 * 1024]).await.unwrap();
        }
    });
    for _ in 0..3 {
        assert_served(&kit).await;
        assert_rejected(&kit, 700 * 1024).await;
    }
    // The slow frame is accounted outside the budget, and its connection stays open.
    kit.until_budget_free().await;
    kit.until_connections(1).await;
    trickle.abort();
    assert!(trickle.await.unwrap_err().is_cancelled());
    assert!(kit::read_response(&mut read).await.is_none());
}

#[tokio::test]
async fn waiting_oversized_frame_does_not_evict_a_smaller_one() {
    let kit = Kit::with(|setup| setup.budget = 4 << 20);
    let request = produce(1, 200_000);
    let (first, rest) = request.split_at(100_000);
    let mut smaller = kit.connect().await;
    smaller.write_all(first).await.unwrap();
    kit.until_budget_used(100_000).await;
    // The smaller frame stalled first, but the huge one is evicted.
    let mut huge = kit.connect().await;
    huge.write_all(&frame_prefix(100 << 20)).await.unwrap();
    huge.write_all(&vec![0; 6 << 20]).await.unwrap();
    let others = async {
        loop {
            assert_rejected(&kit, 5 << 20).await;
        }
    };
    tokio::select! {
        closed = kit::read_response(&mut huge) => assert!(closed.is_none()),
        () = others => {}
    }
    smaller.write_all(rest).await.unwrap();
    kit.next_call().await.respond();
    assert!(kit::read_response(&mut smaller).await.is_some());
}

#[tokio::test]
async fn partial_frame_after_a_slow_request_is_not_evicted() {
    let kit = Kit::with(|setup| setup.budget = 1 << 20);
    let mut waiting = kit.connect().await;
    // The next buffer is as large as this frame.
    waiting.write_all(&produce(1, 50_000)).await.unwrap();
    kit.next_call().await.respond();
    assert!(kit::read_response(&mut waiting).await.is_some());
    let next = heartbeat(3);
    let (begins, rest) = next.split_at(10);
    let both = [&metadata(2)[..], begins].concat();
    waiting.write_all(&both).await.unwrap();
    let long = kit.next_call().await;
    // These frames exceed the budget, so the earliest are evicted.
    let mut stalled = Vec::new();
    for _ in 0..24 {
        let mut client = kit.connect().await;
        client.write_all(&frame_prefix(60_000)).await.unwrap();
        client.write_all(&[0; 8 * 1024]).await.unwrap();
        stalled.push(client);
    }
    let closed = stalled
        .iter_mut()
        .map(|client| Box::pin(kit::read_response(client)));
    let (first, _, _) = futures_util::future::select_all(closed).await;
    assert!(first.is_none());
    waiting.write_all(rest).await.unwrap();
    long.respond();
    kit.next_call().await.respond();
    for expected in [2, 3] {
        let response = kit::read_response(&mut waiting).await.unwrap();
        assert_eq!(response.correlation_id, expected);
    }
}

#[tokio::test]
async fn stalled_frames_are_evicted_for_waiting_requests() {
    const KIB: usize = 1024;
    let kit = Kit::with(|setup| setup.budget = 4 << 20);
    let mut stalled = Vec::new();
    // Four frames reserve their full length. The fifth takes the remainder and then continues
    // outside the budget.
    for taken in [700, 1400, 2100, 2800, 3000] {
        let mut client = kit.connect().await;
        client.write_all(&frame_prefix(700 * KIB)).await.unwrap();
        client.write_all(&vec![0_u8; 600 * KIB]).await.unwrap();
        stalled.push(client);
        kit.until_budget_used(taken * KIB).await;
    }
    // Small requests do not wait. Large ones wait until stalled connections are closed.
    assert_served(&kit).await;
    assert_rejected(&kit, 40 * KIB).await;
    kit.until_connections(5).await;
    futures_util::future::join_all((0..4).map(|_| assert_rejected(&kit, 700 * KIB))).await;
    let closed = stalled
        .iter_mut()
        .map(|client| Box::pin(kit::read_response(client)));
    let (first, _, _) = futures_util::future::select_all(closed).await;
    assert!(first.is_none(), "it made way");
    drop(stalled);
    kit.until_connections(0).await;
    kit.until_budget_free().await;
}

#[tokio::test]
async fn client_that_reads_no_responses_is_evicted() {
    let kit = Kit::with(|setup| {
        setup.budget = 4 << 20;
        setup.limits.write_stall = Duration::from_mins(10);
    });
    let request = produce(1, 640_000);
    let response = MetadataResponse::default().with_brokers(vec![
        kafka_protocol::messages::metadata_response::MetadataResponseBroker::default()
            .with_host(StrBytes::from_string("c".repeat(32_000)));
        300
    ]);
    let mut hoarder = kit.connect().await;
    for _ in 0..4 {
        hoarder.write_all(&request).await.unwrap();
        let response = response.clone().into();
        let response = ApiResponse::Metadata(Box::new(response));
        kit.next_call().await.respond_with(response);
    }
    kit.until_budget_used(2 << 20).await;
    // One request takes the remainder, one continues outside the budget, and the third waits.
    let mut others = Vec::new();
    let mut calls = Vec::new();
    for _ in 0..3 {
        let mut client = kit.connect().await;
        client.write_all(&request).await.unwrap();
        others.push(client);
        calls.push(kit.next_call().await);
    }
    kit.until_connections(3).await;
    for (mut client, call) in others.into_iter().zip(calls) {
        call.respond();
        assert!(kit::read_response(&mut client).await.is_some());
    }
}

#[tokio::test]
async fn large_frames_arrive_whole() {
    let kit = Kit::start();
    let mut client = kit.connect().await;
    // 100 topic names of 32,000 bytes each make about 3 MB.
    let mut body = 100_i32.to_be_bytes().to_vec();
    for _ in 0..100 {
        body.extend_from_slice(&32_000_i16.to_be_bytes());
        body.extend_from_slice(&vec![b'x'; 32_000]);
    }
    let (mut read, mut write) = client.split();
    let bytes = [frame(3, 1, 1, &body), heartbeat(2)].concat();
    write.write_all(&bytes).await.unwrap();
    let call = kit.next_call().await;
    let ApiRequest::Metadata(request) = call.request() else {
        panic!("not Metadata");
    };
    assert_eq!(request.topics.as_ref().map(Vec::len), Some(100));
    call.respond();
    kit.next_call().await.respond();
    let mut both = [0; 2];
    for id in &mut both {
        *id = kit::next_id(&mut read).await;
    }
    assert_eq!(both, [1, 2]);
}

/// About 4 MB: more than the socket buffers hold.
fn large() -> ApiResponse {
    let name = StrBytes::from_string("c".repeat(4_000_000));
    let response = MetadataResponse::default().with_cluster_id(Some(name));
    ApiResponse::Metadata(Box::new(response.into()))
}

#[tokio::test]
async fn a_slow_reader_gets_every_byte_and_a_stuck_one_is_closed() {
    let kit = Kit::with(|setup| {
        setup.limits.write_stall = Duration::from_secs(10);
    });
    let mut slow = kit.connect().await;
    slow.write_all(&produce(1, 1)).await.unwrap();
    kit.next_call().await.respond_with(large());
    let mut received = 0;
    let mut chunk = vec![0; 256 * 1024];
    while received < 4_000_000 {
        let n = slow.read(&mut chunk).await.unwrap();
        assert!(n > 0);
        received += n;
    }
    let mut stuck = kit.connect().await;
    for id in 0..8 {
        stuck.write_all(&produce(id, 1)).await.unwrap();
        kit.next_call().await.respond_with(large());
    }
    kit.until_connections(1).await;
    drop(slow);
    kit.until_connections(0).await;
}

#[tokio::test]
async fn idle_connection_is_closed_unless_a_response_is_pending() {
    let kit = Kit::with(|setup| setup.limits.idle = Duration::from_secs(5));
    let mut waiting = kit.connect().await;
    waiting.write_all(&heartbeat(1)).await.unwrap();
    let call = kit.next_call().await;
    let mut idle = kit.connect().await;
    assert!(kit::read_response(&mut idle).await.is_none());
    call.respond();
    assert_eq!(kit::next_id(&mut waiting).await, 1);
    assert!(
        kit::read_response(&mut waiting).await.is_none(),
        "now it is idle too"
    );
}

#[tokio::test]
async fn connections_over_the_limit_are_closed_immediately() {
    let kit = Kit::with(|setup| setup.limits.connections_per_ip = 2);
    let (mut one, _two) = (kit.connect().await, kit.connect().await);
    kit.until_connections(2).await;
    let mut three = kit.connect().await;
    assert!(kit::read_response(&mut three).await.is_none());
    one.write_all(&api_versions_v3(1)).await.unwrap();
    assert!(kit::read_response(&mut one).await.is_some());
    drop(one);
    kit.until_connections(1).await;
    let mut again = kit.connect().await;
    again.write_all(&api_versions_v3(1)).await.unwrap();
    assert!(kit::read_response(&mut again).await.is_some());
}

#[tokio::test]
async fn drain_finishes_started_requests_and_reads_no_more() {
    let kit = Kit::start();
    let mut client = kit.connect().await;
    client.write_all(&heartbeat(1)).await.unwrap();
    let call = kit.next_call().await;
    let drain = kit.drain(Duration::from_mins(1));
    let client = async {
        kit.until_listener_closed().await;
        client.write_all(&heartbeat(2)).await.unwrap();
        call.respond();
        let response = kit::read_response(&mut client).await.unwrap();
        assert_eq!(response.correlation_id, 1);
        assert!(kit::read_response(&mut client).await.is_none());
    };
    let (complete, ()) = tokio::join!(drain, client);
    assert!(complete, "nothing was left");
    assert!(kit.no_call().await);
}

#[tokio::test]
async fn drain_does_not_wait_for_partial_frames() {
    let kit = Kit::start();
    let mut client = kit.connect().await;
    client.write_all(&api_versions_v3(1)).await.unwrap();
    assert!(kit::read_response(&mut client).await.is_some());
    let frame = heartbeat(2);
    client.write_all(&frame[..frame.len() - 1]).await.unwrap();
    let mut other = kit.connect().await;
    other.write_all(b"G").await.unwrap();
    kit.until_connections(2).await;
    assert!(kit.drain(Duration::from_mins(2)).await);
    assert!(kit::read_response(&mut client).await.is_none());
    assert!(kit::read_response(&mut other).await.is_none());
}

#[tokio::test]
async fn drain_closes_a_stalled_reader_before_its_deadline() {
    let kit = Kit::with(|setup| setup.limits.write_stall = Duration::from_mins(10));
    let mut stuck = kit.connect().await;
    for id in 0..8 {
        stuck.write_all(&produce(id, 1)).await.unwrap();
        kit.next_call().await.respond_with(large());
    }
    assert!(kit.drain(Duration::from_secs(40)).await);
    assert_eq!(kit.connections(), 0);
}

#[tokio::test]
async fn a_drain_is_bounded() {
    let kit = Kit::start();
    let mut client = kit.connect().await;
    client.write_all(&heartbeat(1)).await.unwrap();
    let _never_answered = kit.next_call().await;
    assert!(!kit.drain(Duration::from_millis(50)).await);
    assert!(kit::read_response(&mut client).await.is_none());
    kit.until_connections(0).await;
}

#[tokio::test]
async fn service_may_skip_the_response_close_or_panic() {
    let kit = Kit::start();
    let mut client = kit.connect().await;
    client
        .write_all(&[heartbeat(1), heartbeat(2)].concat())
        .await
        .unwrap();
    kit.next_staged().await.send(Staged::Silent).unwrap();
    kit.next_call().await.respond();
    assert_eq!(kit::next_id(&mut client).await, 2, "1 has no response");
    client.write_all(&heartbeat(3)).await.unwrap();
    let reason = CloseReason::UnacknowledgedError(3);
    kit.next_staged().await.send(Staged::Close(reason)).unwrap();
    assert!(kit::read_response(&mut client).await.is_none());

    // A request without a response can succeed or fail later.
    let mut client = kit.connect().await;
    client
        .write_all(&[heartbeat(1), heartbeat(2), heartbeat(3)].concat())
        .await
        .unwrap();
    let (fail, fails) = tokio::sync::oneshot::channel();
    let fails = Staged::Unsaid(Box::pin(async { fails.await.ok() }));
    kit.next_staged().await.send(fails).unwrap();
    let succeed = Staged::Unsaid(Box::pin(async { None }));
    kit.next_staged().await.send(succeed).unwrap();
    kit.next_call().await.respond();
    let response = kit::read_response(&mut client).await.unwrap();
    assert_eq!(response.correlation_id, 3, "1 and 2 have no response");
    fail.send(CloseReason::UnacknowledgedError(47)).unwrap();
    assert!(kit::read_response(&mut client).await.is_none());

    let mut client = kit.connect().await;
    client.write_all(&heartbeat(4)).await.unwrap();
    let panics = Staged::Later(Box::pin(async {
        let lazy: fn() -> ApiResponse = || panic!("a defect in the second stage");
        lazy()
    }));
    kit.next_staged().await.send(panics).unwrap();
    assert!(kit::read_response(&mut client).await.is_none());
    let mut other = kit.connect().await;
    other.write_all(&api_versions_v3(5)).await.unwrap();
    assert!(
        kit::read_response(&mut other).await.is_some(),
        "the process goes on"
    );
}

#[tokio::test]
async fn disconnect_does_not_cancel_a_started_request() {
    let kit = Kit::start();
    let mut client = kit.connect().await;
    client.write_all(&heartbeat(1)).await.unwrap();
    let staged = kit.next_staged().await;
    drop(client);
    // The reader still awaits the first stage, so the send succeeds.
    let response = kit::heartbeat_response();
    assert!(staged.send(Staged::Now(response)).is_ok());
    kit.until_connections(0).await;
}
