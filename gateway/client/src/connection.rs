//! One connection to a broker: set-up, framing and version negotiation.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::mem::MaybeUninit;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, BufMut, Bytes, BytesMut};
use gateway_formats::guard;
use kafka_protocol::messages::{ApiKey, ApiVersionsRequest, RequestHeader};
use kafka_protocol::protocol::{Encodable, Request, StrBytes};
use socket2::SockRef;
use store_adapter::runtime::{BoxFuture, Clock};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

use super::error::{ClientError, check};
use super::security::Security;
use super::{CLIENT_ID, Client};

/// Longest response, in bytes.
pub const RESPONSE_LEN_MAX: usize = 128 << 20;
/// Maximum bytes allocated before a response arrives, because its length prefix may be garbage.
const PREALLOCATE_MAX: usize = 16 << 20;
/// Load balancers drop connections that are idle for a few minutes, without closing them.
const IDLE_MAX: Duration = Duration::from_mins(3);

pub type Stream = Either<TcpStream, Box<TlsStream<TcpStream>>>;

pub fn socket_of(stream: &Stream) -> &TcpStream {
    match stream {
        Either::Left(socket) => socket,
        Either::Right(tls) => tls.get_ref().0,
    }
}

/// Describes why a TCP connection could not be opened.
pub(super) fn connect_error(error: &io::Error) -> String {
    if error.kind() == ErrorKind::InvalidInput && error.raw_os_error().is_none() {
        return "the address must be HOST:PORT".to_owned();
    }
    error.to_string()
}

impl Client {
    /// Connects with TLS, if it is configured, and sends no request.
    pub fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Result<Stream, ClientError>> {
        Box::pin(async move {
            self.connect_with(address, &self.security.current().await)
                .await
        })
    }

    async fn connect_with(
        &self,
        address: &str,
        security: &Security,
    ) -> Result<Stream, ClientError> {
        let failed = |error| {
            let reason = connect_error(&error);
            ClientError::Unreachable(format!("cannot connect to {address}: {reason}"))
        };
        let stream = TcpStream::connect(address).await.map_err(failed)?;
        stream.set_nodelay(true).map_err(failed)?;
        let Some(tls) = &security.tls else {
            return Ok(Either::Left(stream));
        };
        let stream = tls.connect(address, stream).await;
        let stream = stream.map_err(|error| self.security.handshake_error(&error))?;
        Ok(Either::Right(Box::new(stream)))
    }

    /// Like [`Self::connect`], but also authenticates with SASL.
    pub async fn connect_and_log_in(&self, address: &str) -> Result<Stream, ClientError> {
        Ok(Connection::open(address, self).await?.stream)
    }
}

#[derive(Debug)]
pub(super) struct Connection {
    pub(super) address: String,
    stream: Stream,
    next_correlation_id: i32,
    /// The version range that the broker supports, by API key.
    pub(super) versions: BTreeMap<i16, (i16, i16)>,
    clock: Arc<dyn Clock>,
    /// When the last request was sent, in monotonic time.
    used_at: Duration,
    /// When the SASL session is about to expire, in monotonic time.
    replace_at: Duration,
}

impl Connection {
    pub(super) fn open<'a>(
        address: &'a str,
        client: &'a Client,
    ) -> BoxFuture<'a, Result<Self, ClientError>> {
        Box::pin(async move {
            let security = client.security.current().await;
            let mut connection = Self {
                address: address.to_owned(),
                stream: client.connect_with(address, &security).await?,
                next_correlation_id: 0,
                versions: BTreeMap::new(),
                clock: Arc::clone(&client.clock),
                used_at: Duration::ZERO,
                replace_at: Duration::MAX,
            };
            // Every broker supports version 0, and its response lists every API key.
            let response = connection.call(&ApiVersionsRequest::default(), 0).await?;
            check(response.error_code, || format!("ApiVersions to {address}"))?;
            connection.versions = response
                .api_keys
                .iter()
                .map(|api| (api.api_key, (api.min_version, api.max_version)))
                .collect();
            if let Some(sasl) = &security.sasl {
                let authenticated = Box::pin(sasl.authenticate(&mut connection, client)).await;
                authenticated.map_err(|reason| {
                    let reason = format!("failed to authenticate to {address}: {reason:#}");
                    client.security.handshake_error(&reason)
                })?;
            }
            Ok(connection)
        })
    }

    /// Applies the session lifetime of a SaslAuthenticate response (KIP-368). Zero is unlimited.
    pub(super) fn limit_session(&mut self, lifetime_ms: i64) {
        if let Ok(lifetime_ms @ 1..) = u64::try_from(lifetime_ms) {
            self.replace_at = self.used_at + Duration::from_millis(lifetime_ms) * 4 / 5;
        }
    }

    /// Whether this idle connection can carry another request.
    pub(super) fn is_usable(&self) -> bool {
        let socket = socket_of(&self.stream);
        // A broker sends nothing between responses, except to close. This queries the kernel,
        // because tokio may not have seen the event yet.
        let peeked = SockRef::from(socket).peek(&mut [MaybeUninit::uninit()]);
        peeked.is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
            && self.clock.monotonic() < self.replace_at.min(self.used_at + IDLE_MAX)
    }

    /// The newest version of an API that both sides support, up to `limit`.
    pub(super) fn version<R: Request>(&self, limit: i16) -> Result<i16, ClientError> {
        self.negotiate(R::KEY, R::VERSIONS.min..=R::VERSIONS.max.min(limit))
    }

    fn negotiate(&self, key: i16, ours: RangeInclusive<i16>) -> Result<i16, ClientError> {
        let address = &self.address;
        let unsupported = || {
            let name = ApiKey::try_from(key).map_or("API".to_owned(), |api| format!("{api:?}"));
            let has = |api: ApiKey| self.versions.contains_key(&(api as i16));
            let is_opened = has(ApiKey::OffsetFetch) && !has(ApiKey::OffsetCommit);
            let hint = if is_opened { "; it is read-only" } else { "" };
            ClientError::NotFound(format!(
                "{address} supports no compatible version of {name} (key {key}){hint}"
            ))
        };
        let (min, max) = self.versions.get(&key).ok_or_else(unsupported)?;
        let version = *ours.end().min(max);
        if version < *ours.start().max(min) {
            return Err(unsupported());
        }
        Ok(version)
    }

    pub(super) async fn call<R: Request>(
        &mut self,
        request: &R,
        version: i16,
    ) -> Result<R::Response, ClientError> {
        let frame = self.encode(request, version)?;
        let response = self.round_trip(frame).await?;
        self.decode::<R>(&response, version)
    }

    pub(super) fn encode<R: Request>(
        &self,
        request: &R,
        version: i16,
    ) -> Result<Bytes, ClientError> {
        let header = RequestHeader::default()
            .with_request_api_key(R::KEY)
            .with_request_api_version(version)
            .with_correlation_id(self.next_correlation_id);
        frame(header, R::header_version(version), &|out| {
            request.encode(out, version)
        })
    }

    pub(super) fn decode<R: Request>(
        &self,
        response: &Bytes,
        version: i16,
    ) -> Result<R::Response, ClientError> {
        match guard::decode_response(R::KEY, version, response) {
            Ok((response, _)) => Ok(response),
            Err(reason) => Err(self.invalid_response(&reason)),
        }
    }

    fn invalid_response(&self, reason: &dyn Display) -> ClientError {
        ClientError::Unreachable(format!("invalid response from {}: {reason}", self.address))
    }

    /// Sends a frame, and returns what follows the correlation ID of its response.
    pub(super) async fn round_trip(&mut self, frame: Bytes) -> Result<Bytes, ClientError> {
        self.used_at = self.clock.monotonic();
        let id = self.next_correlation_id;
        self.next_correlation_id = id.wrapping_add(1);
        let address = self.address.as_str();
        let broken = |error: io::Error| connection_lost(address, id, &error);
        self.stream.write_all(&frame).await.map_err(broken)?;
        self.stream.flush().await.map_err(broken)?;
        let length = self.stream.read_u32().await.map_err(broken)?;
        if length.to_be_bytes() == *b"HTTP" {
            return Err(ClientError::Unreachable(format!(
                "{address} is an HTTP port, such as the admin port; use the port of a Kafka \
                 listener, by default 9092"
            )));
        }
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        if length > RESPONSE_LEN_MAX {
            return Err(ClientError::Unreachable(format!(
                "{address} announced a response of {length} bytes; check that it is a Kafka \
                 listener, and set security.protocol in a client config file if it uses TLS"
            )));
        }
        let mut body = Vec::with_capacity(length.min(PREALLOCATE_MAX));
        let mut rest = (&mut self.stream).take(u64::try_from(length).unwrap_or(0));
        rest.read_to_end(&mut body).await.map_err(broken)?;
        if body.len() < length {
            let message = format!("{address} closed the connection in the middle of a response");
            return Err(ClientError::Unreachable(message));
        }
        let mut body = Bytes::from(body);
        let found = body
            .try_get_i32()
            .map_err(|it| self.invalid_response(&it))?;
        if found != id {
            return Err(
                self.invalid_response(&format!("expected correlation ID {id}, got {found}"))
            );
        }
        Ok(body)
    }
}

/// Describes an I/O error during the request with correlation ID `id`.
fn connection_lost(address: &str, id: i32, error: &io::Error) -> ClientError {
    let closed = matches!(
        error.kind(),
        ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe
    );
    ClientError::Unreachable(match (closed, id) {
        // A SASL listener responds to ApiVersions and closes the connection on the next request.
        (true, 1) => format!(
            "{address} closed the connection. It may require SASL or TLS; pass a client config file"
        ),
        (true, 0) => format!(
            "{address} closed the connection. It may require SASL or TLS; pass a client config \
             file. Or the broker has reached max.connections.per.ip or max.connections"
        ),
        (true, _) => format!("{address} closed the connection"),
        (false, _) => format!("connection to {address} failed: {error}"),
    })
}

fn frame(
    header: RequestHeader,
    header_version: i16,
    body: &dyn Fn(&mut BytesMut) -> anyhow::Result<()>,
) -> Result<Bytes, ClientError> {
    let header = header.with_client_id(Some(StrBytes::from_static_str(CLIENT_ID)));
    let mut frame = BytesMut::new();
    frame.put_u32(0);
    header
        .encode(&mut frame, header_version)
        .and_then(|()| body(&mut frame))
        .map_err(|error| ClientError::Usage(format!("failed to encode the request: {error}")))?;
    let length = u32::try_from(frame.len() - 4)
        .map_err(|_| ClientError::Usage("the request is too large".to_owned()))?;
    frame[..4].copy_from_slice(&length.to_be_bytes());
    Ok(frame.freeze())
}
