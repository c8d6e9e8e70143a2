//! Clients learn only the proxy's addresses, and only versions that it can rewrite.

use std::ops::RangeInclusive;

use blackbox::process::{free_port, free_ports};
use blackbox::proxy::Proxy;
use blackbox::raw::route::{self, Role};
use blackbox::raw::{RawClient, decode_response, fetch, ops};
use kafka_protocol::messages::{
    ApiVersionsRequest, DescribeClusterRequest, FindCoordinatorRequest, MetadataRequest,
    ShareAcknowledgeRequest,
};
use kafka_protocol::protocol::Request;

use super::mock::{Link, Mock, encode, metadata, versions};
use super::{frame, raw_frame};
use crate::kit::{self, Target, text};
use crate::share::codec::{self, Flags};
use crate::zero_copy::wait_until;

/// Checks that the address in a response changes, and no other byte.
async fn assert_rewrites<R: Request>(
    versions: RangeInclusive<i16>,
    request: R,
    response: impl Fn(&str, i32) -> R::Response,
) {
    let ports = free_ports(3).unwrap();
    let [bootstrap, first] = [0, 2].map(|n| i32::from(ports[n].number()));
    let flags = format!("--listen 127.0.0.1:{bootstrap} --advertise proxy.localhost");
    let (mut mock, _proxy) = Mock::with_proxy(&flags);
    let mut link = mock.link(&format!("127.0.0.1:{bootstrap}")).await;
    for version in versions {
        let request = codec::encode(&request, version, Flags::default());
        let encoded = |host, port| {
            let mut frame = encode(&response(host, port), codec::known(R::KEY, version));
            if (R::KEY, version) == (79, 2) {
                // AcquisitionLockTimeoutMs follows the null error message.
                frame.splice(12..12, 30_000_i32.to_be_bytes());
            }
            frame
        };
        assert_eq!(link.up(&request).await, request);
        let received = link.down(&encoded("localhost", mock.port)).await;
        let expected = encoded("proxy.localhost", first);
        assert_eq!(received, expected, "API {} v{version}", R::KEY);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn brokers_and_coordinators_are_rewritten_in_every_version() {
    assert_rewrites(0..=13, MetadataRequest::default(), |host, port| {
        metadata(1, host, port).with_unknown_tagged_field(99, "kept".into())
    })
    .await;
    assert_rewrites(0..=3, FindCoordinatorRequest::default(), |host, port| {
        request!(FindCoordinatorResponse: node_id = 1.into(), host = text(host), port = port)
    }).await;
    assert_rewrites(
        0..=3,
        FindCoordinatorRequest::default(),
        |_, _| request!(FindCoordinatorResponse: error_code = 15, node_id = (-1).into(), port = -1),
    )
    .await;
    assert_rewrites(4..=6, FindCoordinatorRequest::default(), |host, port| {
        request!(FindCoordinatorResponse:
            coordinators[key = text("a"), error_code = 15, node_id = (-1).into(), port = -1],
            coordinators[key = text("b"), node_id = 1.into(), host = text(host), port = port])
    })
    .await;
    assert_rewrites(0..=2, DescribeClusterRequest::default(), |host, port| {
        request!(DescribeClusterResponse: cluster_id = text("mock"),
            brokers[broker_id = 1.into(), host = text(host), port = port])
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_endpoints_are_rewritten_in_every_version() {
    assert_rewrites(
        10..=13,
        ops::produce_request("t", 0, kit::plain(1)),
        |host, port| {
            request!(ProduceResponse:
            responses[partition_responses[error_code = 6, record_errors[batch_index = 1]]],
            node_endpoints[node_id = 1.into(), host = text(host), port = port])
        },
    )
    .await;
    let request = fetch::request("t", &[(0, 0)], 0, 999).with_max_bytes(999);
    assert_rewrites(16..=18, request, |host, port| {
        let mut response = request!(FetchResponse: responses[partitions[error_code = 6],
            partitions[records = Some(kit::plain(500)), aborted_transactions?[first_offset = 1]]],
            node_endpoints[node_id = 1.into(), host = text(host), port = port]);
        response.responses[0].partitions[0].current_leader.leader_id = 1.into();
        response.with_unknown_tagged_field(99, "kept".into())
    })
    .await;
    assert_rewrites(
        1..=2,
        request!(ShareFetchRequest: max_bytes = 999),
        |host, port| {
            request!(ShareFetchResponse:
            responses[partitions[records = Some(kit::plain(3)), acquired_records[last_offset = 2]]],
            node_endpoints[node_id = 1.into(), host = text(host), port = port])
        },
    )
    .await;
    assert_rewrites(1..=2, ShareAcknowledgeRequest::default(), |host, port| {
        request!(ShareAcknowledgeResponse: responses[partitions[error_code = 6]],
            node_endpoints[node_id = 1.into(), host = text(host), port = port])
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn api_versions_are_capped_and_a_client_can_step_down() {
    let (mut mock, proxy) = Mock::with_proxy("");
    let mut link = mock.link(&proxy.address).await;
    // The request is too new for the proxy.
    link.client
        .send_frame(&raw_frame("c", 18, 99, b"\0"))
        .await
        .unwrap();
    let response = link.client.receive_frame().await.unwrap().unwrap();
    let (_, response) = decode_response::<ApiVersionsRequest>(response, 0).unwrap();
    let own = response
        .api_keys
        .iter()
        .find(|it| it.api_key == 18)
        .unwrap();
    assert_eq!((response.error_code, own.max_version), (35, 5));
    // The request is too new for the broker.
    let request = ApiVersionsRequest::default();
    let rejection = versions(&[(18, 0, 2)]).with_error_code(35);
    link.assert_relays(&frame("c", &request, 4), &encode(&rejection, 0))
        .await;

    // The broker checks the identity that the client expects, here cluster `c` and node 7.
    let identified = raw_frame("c", 18, 5, b"\0\x02a\x021\x02c\0\0\0\x07\0");
    let rebootstrap = versions(&[]).with_error_code(129);
    link.assert_relays(&identified, &encode(&rebootstrap, 4))
        .await;
    let accepted = versions(&[(18, 0, 5)]);
    link.assert_relays(&identified, &encode(&accepted, 4)).await;

    let caps = [
        (0, 13),
        (1, 18),
        (3, 13),
        (10, 6),
        (18, 5),
        (60, 2),
        (78, 2),
        (79, 2),
        (999, 99),
    ];
    for (version, newest) in [(0, 99), (1, 99), (2, 99), (3, 99), (4, 99), (4, 5)] {
        let offered = versions(&caps.map(|(key, _)| (key, 1, newest)));
        let expected = versions(&caps.map(|(key, cap)| (key, 1, cap.min(newest))));
        assert_eq!(link.call(&request, version, &offered).await, expected);
    }
}

/// Reports a broker in Metadata, and returns the address that the client gets for it.
async fn announce(link: &mut Link, id: i32, port: i32) -> String {
    let response = metadata(id, "localhost", port);
    let response = link.call(&MetadataRequest::default(), 12, &response).await;
    assert_ne!(response.brokers[0].port, port);
    ops::sole_leader(&response).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_that_joins_gets_a_port_and_keeps_it_when_it_moves() {
    let (mut mock, proxy) = Mock::with_proxy("");
    let link = &mut mock.link(&proxy.address).await;
    let (mut joined, mut moved, down) = (Mock::start(), Mock::start(), free_port().unwrap());
    let first = announce(link, 1, mock.port).await;
    let second = announce(link, 2, joined.port).await;
    joined.link(&second).await.assert_usable().await;

    assert_eq!(announce(link, 2, down.number().into()).await, second);
    let mut client = RawClient::connect(&second).await.unwrap();
    client.send(&MetadataRequest::default(), 12).await.unwrap();
    assert!(super::is_closed(&mut client).await);
    let is_open = || std::net::TcpStream::connect(&second).is_ok();
    wait_until("the port closes", || !is_open()).await;
    mock.link(&first).await.assert_usable().await;

    assert_eq!(announce(link, 2, moved.port).await, second);
    wait_until("the port opens", is_open).await;
    moved.link(&second).await.assert_usable().await;
}

#[tokio::test]
async fn the_proxy_starts_before_its_cluster_and_outlives_a_restart() {
    let (target, down) = (Target::start(&[]), free_port().unwrap());
    target.with_topic("t", 1).await;
    target.process(|it| it.kill().unwrap());
    let proxy = Proxy::start(
        &format!("127.0.0.1:{},{}", down.number(), target.address()),
        "",
    );
    assert!(
        ops::metadata(&mut proxy.connect().await, "t")
            .await
            .is_err()
    );
    target.gateway(|it, _| it.restart().unwrap());
    let (_, leader) = route::find(&proxy.address, Role::Partition("t", 0))
        .await
        .unwrap();
    assert_ne!(leader, target.address());
    let client = &mut RawClient::connect(&leader).await.unwrap();
    assert_eq!(kit::produce(client, "t", kit::plain(1)).await, (0, 0));
    target.kill_and_restart();
    assert!(super::is_closed(client).await);
    let client = &mut RawClient::connect(&leader).await.unwrap();
    assert_eq!(kit::produce(client, "t", kit::plain(1)).await, (0, 1));
}
