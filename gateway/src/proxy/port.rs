//! Accepts the connections of one port. A broker's port refuses them while that broker is down,
//! because franz-go looks for a new coordinator only if it fails to connect.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use gateway_client::retry::RETRY_BACKOFF;
use socket2::{Domain, Socket, Type};
use tokio_util::sync::CancellationToken;

use super::{Proxy, connection};
use crate::client::error::ClientError;
use crate::net::server::Listener;

const PROBE_INTERVAL_MAX: Duration = Duration::from_secs(5);

/// Binds without listening, so that the system does not assign the port to another socket.
fn reserve(address: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    socket.bind(&address.into()).map(|()| socket)
}

impl Proxy {
    /// Relays the connections of a port to one broker or, for `None`, to any.
    pub(super) fn listen(self: &Arc<Self>, mut listener: Listener, broker: Option<i32>) {
        let proxy = Arc::clone(self);
        self.spawn("accept", async move {
            loop {
                let (is_down, address) = (CancellationToken::new(), listener.address);
                is_down
                    .run_until_cancelled(proxy.accept(listener, broker, &is_down))
                    .await;
                listener = proxy.reopen(address, broker).await;
            }
        });
    }

    async fn accept(
        self: &Arc<Self>,
        listener: Listener,
        broker: Option<i32>,
        is_down: &CancellationToken,
    ) {
        loop {
            let (socket, peer) = listener.accept(&*self.env.clock).await;
            let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned() else {
                self.metrics.connections_rejected.inc();
                continue;
            };
            let (proxy, is_down) = (Arc::clone(self), is_down.clone());
            self.spawn("connection", async move {
                proxy.metrics.connections_opened.inc();
                proxy.metrics.connections.inc();
                let result = connection::serve(&proxy, socket, peer, broker).await;
                // Only the attempt to connect fails with this type.
                if broker.is_some() && result.as_ref().is_err_and(anyhow::Error::is::<ClientError>)
                {
                    is_down.cancel();
                }
                proxy.report(peer, result);
                proxy.metrics.connections.dec();
                drop(permit);
            });
        }
    }

    /// Waits until the broker accepts connections, at its old address or a new one.
    async fn reopen(&self, address: SocketAddr, broker: Option<i32>) -> Listener {
        let since = self.client.monotonic();
        loop {
            let reserved = reserve(address);
            let pause = self.client.monotonic().saturating_sub(since) / 20;
            self.client
                .sleep(pause.clamp(RETRY_BACKOFF, PROBE_INTERVAL_MAX))
                .await;
            if self
                .connect_any(&self.topology.addresses(broker))
                .await
                .is_err()
            {
                self.rediscover.notify_one();
                continue;
            }
            drop(reserved);
            match Listener::bind(address) {
                Ok(listener) => return listener,
                Err(error) => tracing::warn!(%error, %address, "failed to reopen a broker's port"),
            }
        }
    }
}
