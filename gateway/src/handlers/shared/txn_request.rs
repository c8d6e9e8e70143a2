//! Helpers shared by the transaction handlers.

use std::future::Future;
use std::net::IpAddr;
use std::sync::Arc;

use coordinator::machine::txn::{Client, Session};
use futures_util::FutureExt;
use kafka_protocol::messages::ProducerId;
use store_adapter::ids;
use store_adapter::runtime::BoxFuture;

use crate::broker::Broker;
use crate::protocol::api::{AnyResponse, RequestContext, Staged};

/// Polls the response future once, so that its state change is queued before the connection's next
/// request is read and the two can share a write. The connection's later requests for the same
/// transactional ID wait until the future completes.
pub(crate) fn start(
    response: impl Future<Output = AnyResponse> + Send + 'static,
) -> Staged<AnyResponse> {
    let mut response: BoxFuture<'static, AnyResponse> = Box::pin(response);
    match (&mut response).now_or_never() {
        Some(response) => Staged::Now(response),
        None => Staged::Later(response),
    }
}

/// The client's ID, address and software, recorded for operators who inspect the transaction.
pub(crate) fn client(context: &RequestContext) -> Client {
    let connection = &context.connection;
    let software = connection.software.get();
    Client {
        id: context.client_id.as_deref().unwrap_or_default().into(),
        address: connection
            .peer
            .map(|peer| format!("{}:{}", peer.ip().to_canonical(), peer.port()))
            .unwrap_or_default()
            .into(),
        software: software
            .map(|(name, version)| format!("{name} {version}"))
            .unwrap_or_default()
            .into(),
    }
}

/// The producer ID and epoch of a request.
pub(crate) fn session(pid: ProducerId, epoch: i16) -> Session {
    Session {
        pid: ids::ProducerId(pid.0),
        epoch: ids::ProducerEpoch(epoch),
    }
}

/// Whether the client may act as a broker or administrator. Without an authorizer, it must be on
/// the broker's host. Simulated connections have no address and always pass.
pub(crate) fn is_cluster_admin(broker: &Broker, context: &RequestContext) -> bool {
    if broker.has_authorizer() {
        return broker.access(context).authorize_admin();
    }
    let connection = &context.connection;
    let peer = connection.peer.map(|peer| peer.ip());
    let local = connection.local.map(|local| local.ip());
    peer.is_none_or(|peer| is_same_host(peer, local))
}

/// Whether a client is on the broker's host. A local client that connects to a non-loopback
/// address, such as the advertised one, has that same address as its source.
fn is_same_host(peer: IpAddr, local: Option<IpAddr>) -> bool {
    let peer = peer.to_canonical();
    peer.is_loopback() || local.is_some_and(|local| local.to_canonical() == peer)
}

/// Copies a transactional ID so that it can outlive the request.
pub(crate) fn shared_id(id: &str) -> Arc<str> {
    id.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_is_local_if_loopback_or_source_equals_destination() {
        for (peer, local, expected) in [
            ("127.0.0.1", "127.0.0.1", true),
            ("::1", "::1", true),
            ("::ffff:127.0.0.1", "::ffff:127.0.0.1", true),
            ("10.0.0.5", "10.0.0.5", true),
            ("::ffff:10.0.0.5", "10.0.0.5", true),
            ("fd00::5", "fd00::5", true),
            ("10.0.0.6", "10.0.0.5", false),
            ("10.0.0.5", "127.0.0.1", false),
            ("fd00::6", "fd00::5", false),
        ] {
            let (peer, local) = (peer.parse().unwrap(), local.parse().ok());
            assert_eq!(is_same_host(peer, local), expected, "{peer} to {local:?}");
        }
        assert!(!is_same_host("10.0.0.5".parse().unwrap(), None));
    }
}
