//! An upstream broker whose side of each client connection is played by the test.

use std::net::TcpListener;
use std::time::Duration;

use anyhow::Result;
use blackbox::proxy::Proxy;
use blackbox::raw::{CLIENT_ID, RawClient, decode_response};
use bytes::Bytes;
use kafka_protocol::messages::{ApiVersionsResponse, MetadataResponse, ResponseHeader};
use kafka_protocol::protocol::{Encodable, HeaderVersion, Request};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::frame;
use crate::kit::text;

/// Broker 1 at `localhost`. It responds to the proxy's own requests in the background, so its tests
/// need the multi-threaded runtime.
pub(super) struct Mock {
    pub(super) port: i32,
    accepted: UnboundedReceiver<RawClient>,
}

/// Both ends of a connection through the proxy.
pub(super) struct Link {
    pub(super) client: RawClient,
    pub(super) broker: RawClient,
    client_id: String,
}

impl Mock {
    pub(super) fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let port = listener.local_addr().unwrap().port().into();
        let listener = tokio::net::TcpListener::from_std(listener).unwrap();
        let (sender, accepted) = unbounded_channel();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let peer = RawClient::from_stream(stream).unwrap();
                tokio::spawn(serve(peer, port, sender.clone()));
            }
        });
        Self { port, accepted }
    }

    pub(super) fn with_proxy(flags: &str) -> (Self, Proxy) {
        let mock = Self::start();
        let proxy = Proxy::start(&format!("localhost:{}", mock.port), flags);
        (mock, proxy)
    }

    pub(super) async fn link(&mut self, address: &str) -> Link {
        self.link_as(address, CLIENT_ID).await
    }

    /// Connects to a port of the proxy, which must lead to this mock, and exchanges ApiVersions.
    pub(super) async fn link_as(&mut self, address: &str, client_id: &str) -> Link {
        let mut client = RawClient::connect(address).await.unwrap();
        let hello = request!(ApiVersionsRequest: client_software_name = text("kit"),
            client_software_version = text("1"));
        client
            .send_frame(&frame(client_id, &hello, 3))
            .await
            .unwrap();
        client.receive_frame().await.unwrap().unwrap();
        let limit = Duration::from_secs(30);
        Link {
            client: client.with_timeout(limit),
            broker: tokio::time::timeout(limit, self.accepted.recv())
                .await
                .unwrap()
                .unwrap()
                .with_timeout(limit),
            client_id: client_id.to_owned(),
        }
    }
}

async fn serve(mut peer: RawClient, port: i32, test: UnboundedSender<RawClient>) -> Result<()> {
    while let Some(request) = peer.receive_frame().await? {
        let version = request[3].into();
        let mut response = match request[1] {
            18 => encode(&versions(&[(3, 0, 13), (18, 0, 4)]), version),
            _ => encode(&metadata(1, "localhost", port), version),
        };
        response[..4].copy_from_slice(&request[4..8]);
        peer.send_frame(&response).await?;
        if !request[8..].starts_with(b"\0\x09fencepost") {
            return Ok(test.send(peer)?);
        }
    }
    Ok(())
}

impl Link {
    /// Returns the request as the broker receives it.
    pub(super) async fn up(&mut self, frame: &[u8]) -> Bytes {
        pass(&mut self.client, &mut self.broker, frame).await
    }

    /// Returns the response as the client receives it.
    pub(super) async fn down(&mut self, frame: &[u8]) -> Bytes {
        pass(&mut self.broker, &mut self.client, frame).await
    }

    /// Checks that a request and its response pass byte for byte.
    pub(super) async fn assert_relays(&mut self, request: &[u8], response: &[u8]) {
        assert!(self.up(request).await == request, "the request changed");
        assert!(
            self.down(response).await == response,
            "the response changed"
        );
    }

    pub(super) async fn assert_usable(&mut self) {
        let request = request!(HeartbeatRequest: generation_id = 1);
        let response = request!(HeartbeatResponse: error_code = 27);
        assert_eq!(self.call(&request, 4, &response).await, response);
    }

    /// Returns `response` as the client receives it. The request must pass unchanged.
    pub(super) async fn call<R: Request>(
        &mut self,
        request: &R,
        version: i16,
        response: &R::Response,
    ) -> R::Response {
        let request = frame(&self.client_id, request, version);
        assert_eq!(self.up(&request).await, request);
        let response = self.down(&encode(response, version)).await;
        let (id, response) = decode_response::<R>(response, version).unwrap();
        assert_eq!(id, 7);
        response
    }
}

async fn pass(from: &mut RawClient, to: &mut RawClient, frame: &[u8]) -> Bytes {
    let ((), received) = tokio::try_join!(from.send_frame(frame), to.receive_frame()).unwrap();
    received.unwrap_or_else(|| panic!("closed at {:?}", &frame[..frame.len().min(80)]))
}

/// A response with correlation id 7, without its length.
pub(super) fn encode<R: Encodable + HeaderVersion>(response: &R, version: i16) -> Vec<u8> {
    let (header, mut frame) = (ResponseHeader::default().with_correlation_id(7), Vec::new());
    header
        .encode(&mut frame, R::header_version(version))
        .unwrap();
    response.encode(&mut frame, version).unwrap();
    frame
}

pub(super) fn versions(apis: &[(i16, i16, i16)]) -> ApiVersionsResponse {
    let mut response = ApiVersionsResponse::default();
    for (key, min, max) in apis {
        fill!(response; api_keys[api_key = *key, min_version = *min, max_version = *max]);
    }
    response
}

pub(super) fn metadata(id: i32, host: &str, port: i32) -> MetadataResponse {
    request!(MetadataResponse: cluster_id = Some(text("mock")),
        brokers[node_id = id.into(), host = text(host), port = port, rack = Some(text("r"))],
        topics[name = Some(text("t").into()), partitions[leader_id = id.into()]])
}
