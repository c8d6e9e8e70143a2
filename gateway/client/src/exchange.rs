//! Lends a connection to one request, under a timeout. The futures are boxed, so that they are
//! compiled once and not for each caller.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::select_ok;
use store_adapter::runtime::{BoxFuture, Clock};

use crate::Client;
use crate::connection::Connection;
use crate::error::ClientError;

pub(crate) struct Exchange {
    pub(crate) connection: Connection,
    timer: Timer,
}

impl Exchange {
    pub(crate) fn round_trip(&mut self, frame: Bytes) -> BoxFuture<'_, Result<Bytes, ClientError>> {
        Box::pin(self.timer.limit(self.connection.round_trip(frame)))
    }
}

impl Client {
    /// Takes or opens a connection to the broker at `address`, or to a bootstrap broker.
    pub(crate) fn begin_exchange<'a>(
        &'a mut self,
        address: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Exchange, ClientError>> {
        Box::pin(async move {
            let address = match address {
                Some(address) => address,
                None => &self.bootstrap().await?,
            };
            let mut timer = Timer::start(&self.clock, self.timeout, address);
            let connection = match self
                .connections
                .remove(address)
                .filter(Connection::is_usable)
            {
                Some(connection) => connection,
                None => timer.limit(Connection::open(address, self)).await?,
            };
            Ok(Exchange { connection, timer })
        })
    }

    /// Call it only after a complete exchange. Otherwise a late response would be mistaken for the
    /// response to the next request.
    pub(crate) fn end_exchange(&mut self, Exchange { connection, .. }: Exchange) {
        self.connections
            .insert(connection.address.clone(), connection);
    }

    /// A bootstrap broker: one that is connected, else the first to respond. They are tried
    /// concurrently, because one that is down may not reject the connection.
    pub(crate) async fn bootstrap(&mut self) -> Result<String, ClientError> {
        self.connections.retain(|_, it| it.is_usable());
        let addresses = &self.bootstrap;
        if let Some(address) = addresses
            .iter()
            .find(|one| self.connections.contains_key(*one))
        {
            return Ok(address.clone());
        }
        if addresses.is_empty() {
            return Err(ClientError::Usage(
                "--bootstrap-server must list at least one HOST:PORT".to_owned(),
            ));
        }
        let attempts = select_ok(addresses.iter().map(|it| Connection::open(it, self)));
        let first = async { Ok(attempts.await?.0) };
        let connection =
            with_timeout(&self.clock, self.timeout, &addresses.join(","), first).await?;
        let address = connection.address.clone();
        self.connections.insert(address.clone(), connection);
        Ok(address)
    }
}

struct Timer {
    expiry: BoxFuture<'static, ()>,
    timeout: Duration,
    target: String,
}

impl Timer {
    fn start(clock: &Arc<dyn Clock>, timeout: Duration, target: &str) -> Self {
        Self {
            expiry: clock.sleep(timeout),
            timeout,
            target: target.to_owned(),
        }
    }

    fn limit<T>(
        &mut self,
        work: impl Future<Output = Result<T, ClientError>>,
    ) -> impl Future<Output = Result<T, ClientError>> {
        let mut work = Box::pin(work);
        poll_fn(move |context| match work.as_mut().poll(context) {
            Poll::Pending => self.poll_expiry(context).map(Err),
            ready @ Poll::Ready(_) => ready,
        })
    }

    fn poll_expiry(&mut self, context: &mut Context<'_>) -> Poll<ClientError> {
        let Self {
            expiry,
            timeout,
            target,
        } = self;
        ready!(expiry.as_mut().poll(context));
        Poll::Ready(ClientError::TimedOut(format!(
            "{target}: no response within {timeout:?}"
        )))
    }
}

pub async fn with_timeout<T>(
    clock: &Arc<dyn Clock>,
    timeout: Duration,
    target: &str,
    response: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, ClientError> {
    Timer::start(clock, timeout, target).limit(response).await
}
