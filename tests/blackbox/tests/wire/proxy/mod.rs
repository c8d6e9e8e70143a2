//! `fencepost proxy` in front of a broker or a mock, and the client inventory.

mod addresses;
mod credentials;
mod faults;
mod inventory;
mod mock;
mod relaying;

use blackbox::raw::{CLIENT_ID, RawClient, encode_request};
use kafka_protocol::protocol::Request;

/// A request from `client_id` with correlation id 7, without its length.
fn frame<R: Request>(client_id: &str, request: &R, version: i16) -> Vec<u8> {
    let encoded = encode_request(request, version, 7).unwrap();
    raw_frame(client_id, R::KEY, version, &encoded[14 + CLIENT_ID.len()..])
}

/// The same with any bytes after the client id.
fn raw_frame(client_id: &str, key: i16, version: i16, rest: &[u8]) -> Vec<u8> {
    let header = [key, version, 0, 7, client_id.len().try_into().unwrap()];
    [
        header.map(i16::to_be_bytes).as_flattened(),
        client_id.as_bytes(),
        rest,
    ]
    .concat()
}

async fn is_closed(peer: &mut RawClient) -> bool {
    peer.receive_frame().await.unwrap().is_none()
}
