//! Frames that pass undecoded, malformed frames, and slow clients.

use blackbox::raw::{fetch, ops};
use bytes::Bytes;
use kafka_protocol::messages::{MetadataRequest, ProduceResponse};

use super::mock::{Mock, encode, metadata};
use super::{frame, is_closed, raw_frame};
use crate::kit;

/// A Produce v2 request without topics.
fn old_produce(acks: u8) -> Vec<u8> {
    raw_frame("c", 0, 2, &[0, acks, 0, 0, 0, 9, 0, 0, 0, 0])
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_apis_old_versions_and_large_frames_pass_unchanged() {
    for flags in ["", "--enable-faults"] {
        let (mut mock, proxy) = Mock::with_proxy(flags);
        let mut link = mock.link(&proxy.address).await;
        for request in [raw_frame("c", 999, 5, b"\xff\xff\xff"), old_produce(1)] {
            link.assert_relays(&request, b"\0\0\0\x07\xff\xff opaque")
                .await;
        }
        // This exceeds the budgets for frames in transit.
        let records = Bytes::from(vec![1; 70 << 20]);
        let request = frame("c", &ops::produce_request("t", 0, records.clone()), 12);
        link.assert_relays(&request, &encode(&ProduceResponse::default(), 12))
            .await;
        let request = frame("c", &request!(FetchRequest: max_bytes = 1), 17);
        let response = request!(FetchResponse: responses[partitions[records = Some(records)]]);
        link.assert_relays(&request, &encode(&response, 17)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn fetch_max_bytes_is_capped_in_every_version() {
    let (mut mock, proxy) = Mock::with_proxy("");
    let request = fetch::request("t", &[(0, 0)], 0, 999);
    let capped = request.clone().with_max_bytes(4 << 20);
    for version in 4..=18 {
        let mut link = mock.link(&proxy.address).await;
        assert_eq!(
            link.up(&frame("c", &request, version)).await,
            frame("c", &capped, version)
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn acks_0_awaits_no_response_and_is_delivered_after_the_client_closes() {
    let (mut mock, proxy) = Mock::with_proxy("");
    let mut link = mock.link(&proxy.address).await;
    let request = ops::produce_request("t", 0, kit::plain(1)).with_acks(0);
    let current = (3..=13).map(|version| frame("c", &request, version));
    let frames: Vec<_> = current.chain([old_produce(0)]).collect();
    for frame in &frames {
        assert_eq!(link.up(frame).await, frame);
        let response = metadata(1, "localhost", mock.port);
        let response = link.call(&MetadataRequest::default(), 12, &response).await;
        assert_ne!(response.brokers[0].port, mock.port);
    }
    for frame in &frames {
        link.client.send_frame(frame).await.unwrap();
    }
    drop(link.client);
    for frame in frames {
        assert_eq!(
            link.broker.receive_frame().await.unwrap(),
            Some(frame.into())
        );
    }
    assert!(is_closed(&mut link.broker).await);
}

fn sized(frame: &[u8]) -> Vec<u8> {
    [&u32::try_from(frame.len()).unwrap().to_be_bytes(), frame].concat()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_malformed_or_oversized_request_closes_only_its_connection() {
    let (mut mock, proxy) = Mock::with_proxy("--override socket.request.max.bytes=2000");
    let mut other = mock.link(&proxy.address).await;
    for bytes in [
        vec![0xff; 4],
        2001_u32.to_be_bytes().into(),
        sized(b""),
        sized(b"\0\x03\0"),
        // Metadata and Produce with 2^31 - 1 topics.
        sized(&raw_frame("c", 3, 1, b"\x7f\xff\xff\xff")),
        sized(&raw_frame(
            "c",
            0,
            3,
            b"\xff\xff\0\x01\0\0\0\0\x7f\xff\xff\xff",
        )),
    ] {
        let mut link = mock.link(&proxy.address).await;
        link.client.send_bytes(&bytes).await.unwrap();
        assert_eq!(
            link.broker.receive_frame().await.unwrap(),
            None,
            "{bytes:?}"
        );
        assert!(is_closed(&mut link.client).await, "{bytes:?}");
        other.assert_usable().await;
    }
    assert!(!proxy.log().contains("panicked"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_malformed_or_oversized_response_closes_only_its_connection() {
    let (mut mock, proxy) = Mock::with_proxy("");
    let mut other = mock.link(&proxy.address).await;
    let lookup = |version| frame("c", &MetadataRequest::default(), version);
    let valid = encode(&metadata(1, "localhost", mock.port), 1);
    // Zeros up to the first compact array, which claims 2^31 - 2 elements.
    let huge =
        |zeros| sized(&[b"\0\0\0\x07", &vec![0; zeros][..], b"\xff\xff\xff\xff\x07"].concat());
    for (request, bytes) in [
        (lookup(1), vec![0xff; 4]),
        (lookup(1), ((128_u32 << 20) + 1).to_be_bytes().into()),
        (lookup(1), sized(b"\0")),
        (lookup(1), sized(&valid[..16])),
        (lookup(1), sized(&[b"\0\0\0\x08", &valid[4..]].concat())),
        (lookup(1), sized(b"\0\0\0\x07\x7f\xff\xff\xff")),
        (lookup(12), huge(5)),
        (
            frame("c", &request!(FindCoordinatorRequest: key_type = 1), 4),
            huge(5),
        ),
        (frame("c", &request!(ProduceRequest: acks = 1), 12), huge(1)),
        (
            frame("c", &request!(FetchRequest: max_bytes = 1), 17),
            huge(11),
        ),
        (
            frame("c", &request!(ShareFetchRequest: max_bytes = 1), 1),
            huge(12),
        ),
        (raw_frame("c", 18, 3, b"\0\x02a\x021\0"), huge(2)),
    ] {
        let mut link = mock.link(&proxy.address).await;
        link.up(&request).await;
        link.broker.send_bytes(&bytes).await.unwrap();
        assert!(is_closed(&mut link.client).await, "{bytes:?}");
        other.assert_usable().await;
    }
    assert!(!proxy.log().contains("panicked"));
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_readers_and_writers_do_not_stop_other_clients() {
    let (mut mock, proxy) = Mock::with_proxy("--override connections.write.stall.ms=3600000");
    let request = raw_frame("c", 999, 0, &vec![0; 5 << 20]);
    let response = Bytes::from([b"\0\0\0\x07", &vec![0; 10 << 20][..]].concat());
    // Together they exceed both budgets. Buffering every response would take 400 MiB.
    let (mut readers, mut writers) = (Vec::new(), Vec::new());
    for _ in 0..8 {
        let (mut link, response) = (mock.link(&proxy.address).await, response.clone());
        for _ in 0..5 {
            link.client.send_frame(&request[..20]).await.unwrap();
        }
        readers.push(link.client);
        tokio::spawn(async move {
            while link.broker.receive_frame().await?.is_some() {
                link.broker.send_frame(&response).await?;
            }
            anyhow::Ok(())
        });
        let mut link = mock.link(&proxy.address).await;
        link.client
            .send_bytes(&sized(&request)[..9000])
            .await
            .unwrap();
        writers.push(link);
    }
    let mut other = mock.link(&proxy.address).await;
    other.assert_usable().await;
    other.assert_relays(&request, &response).await;
    assert!(proxy.process.rss_peak_bytes().unwrap() < 256 << 20);
}
