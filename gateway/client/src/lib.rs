//! A Kafka client. **Internal: it is public only for the `fencepost` binary, and any release may
//! change it.**
//!
//! It sends one request at a time, at the newest version that both sides support. Requests that
//! several callers share belong here, and so does the admin API client. Argument parsing, output
//! and exit codes belong to the binary.

#![allow(missing_docs, missing_debug_implementations, reason = "internal")]

pub mod acls;
pub mod admin;
pub mod batch_builder;
pub mod batches;
pub mod compact;
pub mod configs;
pub mod connection;
pub mod cursor;
pub mod error;
mod exchange;
pub mod fetch;
pub mod groups;
pub mod http;
pub mod internal_topics;
pub mod leaders;
pub mod list_offsets;
pub mod produce;
pub mod producer;
pub mod quotas;
pub mod remote;
pub mod retry;
pub mod sandbox;
pub mod security;
pub mod share_groups;
pub mod streams_groups;
pub mod tap;
mod topic_ids;
pub mod topics;
pub mod transactions;
pub mod visibility;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{FindCoordinatorRequest, MetadataRequest, MetadataResponse};
use kafka_protocol::protocol::{Request, StrBytes};
use store_adapter::runtime::{Clock, Env};

use self::connection::Connection;
use self::error::{ClientError, check};
pub use self::exchange::with_timeout;
use self::retry::Retry;
use self::security::Security;

pub const CLIENT_ID: &str = "fencepost";
/// The default timeout of one request.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Returned while the coordinator loads its state.
const COORDINATOR_LOAD_IN_PROGRESS: i16 = 14;
/// COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE, NOT_COORDINATOR.
const COORDINATOR_ERRORS: [i16; 3] = [COORDINATOR_LOAD_IN_PROGRESS, 15, 16];
/// Returned while the previous transaction is still completing.
const CONCURRENT_TRANSACTIONS: i16 = 51;

/// Whether Kafka defines this error code as retriable.
pub fn is_retriable(code: i16) -> bool {
    ResponseError::try_from_code(code).is_some_and(gateway_formats::retriable::is_retriable)
}

/// A coordinator key, as in FindCoordinator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CoordinatorKey<'a> {
    /// A consumer group.
    Group(&'a str),
    /// A transactional id.
    Transaction(&'a str),
}

impl CoordinatorKey<'_> {
    fn name(self) -> StrBytes {
        let (Self::Group(name) | Self::Transaction(name)) = self;
        StrBytes::from_string(name.to_owned())
    }

    fn key_type(self) -> i8 {
        match self {
            Self::Group(_) => 0,
            Self::Transaction(_) => 1,
        }
    }

    /// Whether this error code is retriable for this key type.
    fn is_retriable(self, code: i16) -> bool {
        let is_completing = matches!(self, Self::Transaction(_)) && code == CONCURRENT_TRANSACTIONS;
        is_completing || COORDINATOR_ERRORS.contains(&code)
    }
}

impl fmt::Display for CoordinatorKey<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Group(name) => write!(f, "group {name}"),
            Self::Transaction(name) => write!(f, "transactional ID {name}"),
        }
    }
}

/// Which cluster, and how long to wait for it.
#[derive(Debug, Clone)]
pub struct ConnectOptions {
    /// A comma-separated list of brokers. The default is `bootstrap.servers` of `security`, or
    /// 127.0.0.1:9092.
    pub bootstrap: Option<String>,
    pub security: Option<Security>,
    /// The timeout of one request.
    pub timeout: Option<Duration>,
}

impl ConnectOptions {
    /// Options for connecting to `address`, with a timeout in milliseconds.
    pub fn to(address: &str, security: Option<&Security>, timeout_ms: u64) -> Self {
        Self {
            bootstrap: Some(address.to_owned()),
            security: security.cloned(),
            timeout: Some(Duration::from_millis(timeout_ms)),
        }
    }
}

/// Connections to the brokers of one cluster.
///
/// A connection that the broker has closed, or whose SASL session is about to expire, is replaced
/// before a request. Dropping a request's future closes its connection.
#[derive(Debug)]
pub struct Client {
    pub bootstrap: Vec<String>,
    security: Security,
    timeout: Duration,
    clock: Arc<dyn Clock>,
    connections: BTreeMap<String, Connection>,
}

impl Client {
    /// A client that has not connected yet. Must be called on a tokio runtime.
    pub fn new(connect: &ConnectOptions) -> Self {
        let security = connect.security.clone().unwrap_or_default();
        let servers = connect.bootstrap.as_ref().or(security.bootstrap.as_ref());
        Self {
            bootstrap: split_addresses(servers.map_or("127.0.0.1:9092", String::as_str)),
            security,
            timeout: connect.timeout.unwrap_or(TIMEOUT),
            clock: Env::real().clock,
            connections: BTreeMap::new(),
        }
    }

    /// Another client of the same cluster, with its own connections.
    pub fn fork(&self) -> Self {
        Self {
            bootstrap: self.bootstrap.clone(),
            security: self.security.clone(),
            timeout: self.timeout,
            clock: Arc::clone(&self.clock),
            connections: BTreeMap::new(),
        }
    }

    /// Like [`Self::fork`], with this broker as the only one to bootstrap from.
    pub fn fork_to(&self, address: &str) -> Self {
        Self {
            bootstrap: vec![address.to_owned()],
            ..self.fork()
        }
    }

    /// Like [`Self::fork`], with another timeout.
    pub fn fork_with_timeout(&self, timeout: Duration) -> Self {
        Self {
            timeout,
            ..self.fork()
        }
    }

    /// The `bootstrap.servers` of a client config file.
    pub fn addresses(security: &Security) -> Vec<String> {
        split_addresses(security.bootstrap.as_deref().unwrap_or_default())
    }

    /// Adds brokers to the bootstrap list, so that the client outlives those it started with.
    pub fn add_bootstrap<'a>(&mut self, brokers: impl IntoIterator<Item = &'a String>) {
        for broker in brokers {
            if !self.bootstrap.contains(broker) {
                self.bootstrap.push(broker.clone());
            }
        }
    }

    /// Sends a request to the broker at `address` (or a bootstrap broker, for `None`). `build`
    /// creates the request for the negotiated version.
    pub async fn call<R: Request>(
        &mut self,
        address: Option<&str>,
        build: impl FnOnce(i16) -> R,
    ) -> Result<R::Response, ClientError> {
        self.call_with_max_version(address, i16::MAX, build).await
    }

    /// Like [`Self::call`], but limits the version to `version_max`.
    pub async fn call_with_max_version<R: Request>(
        &mut self,
        address: Option<&str>,
        version_max: i16,
        build: impl FnOnce(i16) -> R,
    ) -> Result<R::Response, ClientError> {
        let mut exchange = self.begin_exchange(address).await?;
        let version = exchange.connection.version::<R>(version_max)?;
        let frame = exchange.connection.encode(&build(version), version)?;
        let response = exchange.round_trip(frame).await?;
        let response = exchange.connection.decode::<R>(&response, version)?;
        self.end_exchange(exchange);
        Ok(response)
    }

    /// Sends a Metadata request.
    pub async fn metadata(
        &mut self,
        build: impl FnOnce(i16) -> MetadataRequest,
    ) -> Result<MetadataResponse, ClientError> {
        self.call(None, build).await
    }

    /// The client's wall-clock time, in milliseconds since the Unix epoch.
    pub fn now_ms(&self) -> i64 {
        self.clock.wall_ms()
    }

    /// The client's monotonic time.
    pub fn monotonic(&self) -> Duration {
        self.clock.monotonic()
    }

    /// The timeout of one request.
    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Retries for as long as one request may take.
    pub fn retry(&self) -> Retry {
        self.retry_for(self.timeout)
    }

    /// Retries for so long that a request that timed out gets another attempt, because its broker
    /// may have been replaced.
    pub fn retry_past_timeout(&self) -> Retry {
        self.retry_for(self.timeout * 3 / 2)
    }

    pub fn retry_for(&self, limit: Duration) -> Retry {
        Retry::new(&self.clock, limit)
    }

    /// The timeout as a request carries it, in milliseconds.
    pub fn timeout_ms(&self) -> i32 {
        i32::try_from(self.timeout.as_millis()).unwrap_or(i32::MAX)
    }

    pub async fn sleep(&self, time: Duration) {
        self.clock.sleep(time).await;
    }

    /// Connects to the broker at `address` and returns its (min, max) versions, by API key.
    pub async fn versions(
        &mut self,
        address: &str,
    ) -> Result<BTreeMap<i16, (i16, i16)>, ClientError> {
        let exchange = self.begin_exchange(Some(address)).await?;
        let versions = exchange.connection.versions.clone();
        self.end_exchange(exchange);
        Ok(versions)
    }

    /// Whether the broker at `address` (or a bootstrap broker, for `None`) supports this API in
    /// `version` or later.
    pub async fn supports<R: Request>(
        &mut self,
        address: Option<&str>,
        version: i16,
    ) -> Result<bool, ClientError> {
        let exchange = self.begin_exchange(address).await?;
        let range = exchange.connection.versions.get(&R::KEY).copied();
        self.end_exchange(exchange);
        Ok(range.is_some_and(|it| it.1 >= version))
    }

    /// The address of every broker, by node ID.
    pub async fn brokers(&mut self) -> Result<BTreeMap<i32, String>, ClientError> {
        let metadata = self
            .metadata(|_| MetadataRequest::default().with_topics(Some(Vec::new())))
            .await?;
        let addresses = metadata.brokers.iter().map(|broker| {
            let address = format!("{}:{}", broker.host.as_str(), broker.port);
            (broker.node_id.0, address)
        });
        Ok(addresses.collect())
    }

    /// The node ID and address of a coordinator. Retries while there is none, because Kafka creates
    /// the coordinator's internal topic on first use.
    pub async fn coordinator(
        &mut self,
        key: CoordinatorKey<'_>,
    ) -> Result<(i32, String), ClientError> {
        let mut retry = self.retry();
        loop {
            let (code, node, address) = self.find_coordinator(key).await?;
            if !COORDINATOR_ERRORS.contains(&code) || !retry.again().await {
                check(code, || format!("coordinator of {key}"))?;
                return Ok((node, address));
            }
        }
    }

    /// Sends one FindCoordinator request. Returns the error code, node ID and address.
    async fn find_coordinator(
        &mut self,
        key: CoordinatorKey<'_>,
    ) -> Result<(i16, i32, String), ClientError> {
        let response = self
            .call(None, |version| {
                let request = FindCoordinatorRequest::default();
                // Version 0 supports only groups and has no key type field.
                let request = match key {
                    CoordinatorKey::Group(_) => request,
                    CoordinatorKey::Transaction(_) => request.with_key_type(key.key_type()),
                };
                if version >= 4 {
                    request.with_coordinator_keys(vec![key.name()])
                } else {
                    request.with_key(key.name())
                }
            })
            .await?;
        let (code, node, host, port) = match response.coordinators.first() {
            Some(found) => (found.error_code, found.node_id, &found.host, found.port),
            None => (
                response.error_code,
                response.node_id,
                &response.host,
                response.port,
            ),
        };
        Ok((code, node.0, format!("{}:{port}", host.as_str())))
    }

    /// Sends a request to a coordinator. Retries while the error that `code` extracts means that
    /// the coordinator is moving or loading, or that a transaction is still completing.
    pub async fn call_coordinator<R: Request>(
        &mut self,
        key: CoordinatorKey<'_>,
        build: impl Fn(i16) -> R,
        code: impl Fn(&R::Response) -> i16,
    ) -> Result<R::Response, ClientError> {
        self.call_coordinator_with_max_version(key, i16::MAX, build, code)
            .await
    }

    /// Like [`Self::call_coordinator`], but limits the version to `version_max`.
    pub async fn call_coordinator_with_max_version<R: Request>(
        &mut self,
        key: CoordinatorKey<'_>,
        version_max: i16,
        build: impl Fn(i16) -> R,
        code: impl Fn(&R::Response) -> i16,
    ) -> Result<R::Response, ClientError> {
        let (clock, timeout) = (Arc::clone(&self.clock), self.timeout);
        let retry_loop = async {
            // A transaction usually completes within milliseconds.
            let mut retry = self.retry().starting_at(Duration::from_millis(2));
            loop {
                let (_, coordinator) = self.coordinator(key).await?;
                let response = self
                    .call_with_max_version(Some(&coordinator), version_max, &build)
                    .await?;
                if !key.is_retriable(code(&response)) {
                    return Ok(response);
                }
                retry.back_off().await;
            }
        };
        let target = format!("coordinator of {key}");
        with_timeout(&clock, timeout, &target, retry_loop).await
    }

    /// Sends a request to a broker, and retries while the error that `code` extracts means that a
    /// coordinator is loading or moving.
    pub async fn call_when_loaded<R: Request>(
        &mut self,
        address: &str,
        mut build: impl FnMut(i16) -> R,
        code: impl Fn(&R::Response) -> i16,
    ) -> Result<R::Response, ClientError> {
        let mut retry = self.retry();
        loop {
            let response = self.call(Some(address), &mut build).await?;
            if !COORDINATOR_ERRORS.contains(&code(&response)) || !retry.again().await {
                return Ok(response);
            }
        }
    }
}

/// Splits a broker list. Like Kafka's clients, accepts the `advertised.listeners` format too. Like
/// kcat, it takes port 9092 for a host name or an IPv4 address without one.
fn split_addresses(list: &str) -> Vec<String> {
    let addresses = list.split([',', ' ', '\t']).filter(|it| !it.is_empty());
    let bare = addresses.map(|address| address.split_once("://").map_or(address, |it| it.1));
    let with_port = bare.map(|address| {
        let address = address.trim_end_matches('/');
        if address.contains(':') || address.bytes().all(|it| it.is_ascii_digit()) {
            address.to_owned()
        } else {
            format!("{address}:9092")
        }
    });
    with_port.collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn addresses_may_be_urls_or_lack_a_port() {
        let found = super::split_addresses("a:1, SSL://b:2/,c,[::1]:3,4");
        assert_eq!(found, ["a:1", "b:2", "c:9092", "[::1]:3", "4"]);
    }
}
