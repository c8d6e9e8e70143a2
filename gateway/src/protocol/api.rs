//! The request and response types that pass between the wire and the handlers.
//!
//! A call has two stages. The first, the future that [`ApiService::call`] returns, completes when
//! the request is *ordered*: for Produce, its batches are checked, have offsets and are queued for
//! a group commit. Only then is the connection's next request read. A Produce that waits for its
//! coordinator does not delay other producers. The second stage is the future in [`Staged::Later`],
//! which yields the response. Responses are sent in request order.
//!
//! Requests overlap if their first stage fixes the order of their effects ([`crate::net::order`]).
//! Their second stage makes progress without being polled, and dropping it cancels no effect
//! (`INV-W2`). Any other request runs alone on its connection, so it may do all its work in the
//! second stage.

use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kafka_protocol::messages as kp;
use kafka_protocol::protocol::StrBytes;
use store_adapter::runtime::BoxFuture;

use crate::protocol::admitted::RequestMemory;
pub(crate) use crate::protocol::api_table::all_apis;
use crate::protocol::error_name;
use crate::protocol::response_budget::ResponseReservation;
use crate::protocol::turns::Turns;
use crate::protocol::wire::codec::Reply;
use crate::protocol::wire::fetch::FetchReply;
use crate::protocol::wire::wide::Wide;

/// First broker-to-broker version of AddPartitionsToTxn, which batches several transactions.
pub(crate) const ADD_PARTITIONS_BATCHED_FROM: i16 = 4;

/// Kafka's name for any API, whether it is supported or not.
pub(crate) fn api_name(key: i16) -> String {
    match kp::ApiKey::try_from(key) {
        Ok(api) => format!("{api:?}"),
        Err(()) => (api_table().iter().find(|it| it.key == key))
            .map_or_else(|| format!("API {key}"), |it| it.name.to_owned()),
    }
}

/// The outcome of the first stage.
pub enum Staged<R> {
    /// The response is ready.
    Now(R),
    /// The response follows. The request counts against the memory budget until it is written.
    Later(BoxFuture<'static, R>),
    /// Like `Later`, for a response that may take long and keeps no bytes of the request. The
    /// request's share of the memory budget is released immediately.
    Parked(BoxFuture<'static, R>),
    /// There is no response (Produce with acks=0).
    Silent,
    /// There is no response, but the queued write may still fail, which closes the connection.
    Unsaid(BoxFuture<'static, Option<CloseReason>>),
    /// The connection is closed without a response.
    Close(CloseReason),
}

impl<R> std::fmt::Debug for Staged<R> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Now(_) => "Now",
            Self::Later(_) => "Later",
            Self::Parked(_) => "Parked",
            Self::Silent => "Silent",
            Self::Unsaid(_) => "Unsaid",
            Self::Close(_) => "Close",
        })
    }
}

impl<R: Send + 'static> Staged<R> {
    /// Applies `f` to the response once it is ready.
    pub fn map<S: Send + 'static>(self, f: impl FnOnce(R) -> S + Send + 'static) -> Staged<S> {
        match self {
            Self::Now(reply) => Staged::Now(f(reply)),
            Self::Later(reply) => Staged::Later(Box::pin(async move { f(reply.await) })),
            Self::Parked(reply) => Staged::Parked(Box::pin(async move { f(reply.await) })),
            Self::Silent => Staged::Silent,
            Self::Unsaid(outcome) => Staged::Unsaid(outcome),
            Self::Close(reason) => Staged::Close(reason),
        }
    }
}

/// Why a connection is closed without a response. The message is used in the log.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CloseReason {
    /// As in Kafka, an unsupported version closes the connection, except for ApiVersions.
    #[error("unsupported version {version} of API key {key}")]
    UnsupportedVersion {
        /// API key.
        key: i16,
        /// Requested version.
        version: i16,
    },
    /// The API key is not supported.
    #[error("unsupported API key {0}")]
    UnsupportedKey(i16),
    /// Schema validation or the decoder rejected the frame.
    #[error("malformed request: {0}")]
    Malformed(String),
    /// A partition failed in a Produce with acks=0, which has no response to report the error in.
    #[error("Produce with acks=0 failed with {} ({})", error_name::name(*.0), .0)]
    UnacknowledgedError(i16),
    /// The connection ended while the request waited for earlier ones, so it had no effect. Layers
    /// also use this to close a connection for a reason that they have already logged.
    #[error("the connection ended before the request was processed")]
    Over,
    /// A bug in the broker, such as a panic. The log has the details.
    #[error("internal error")]
    Internal,
}

/// State shared by all requests of a connection.
#[derive(Debug)]
pub struct ConnectionContext {
    /// Connection ID, unique in the process. Internal requests use 0.
    pub id: u64,
    /// The client's address; `None` in simulation.
    pub peer: Option<SocketAddr>,
    /// The broker address that the client connected to; `None` in simulation.
    pub local: Option<SocketAddr>,
    /// Index of the listener in the broker's configuration. Responses advertise its addresses.
    pub listener: usize,
    /// Name and version of the client's software, from ApiVersions v3+.
    pub software: OnceLock<(StrBytes, StrBytes)>,
    /// Ordering locks on the transactional IDs, producers and groups with a request in flight.
    pub turns: Turns,
}

/// The header fields and connection state that a handler gets with the request body.
#[derive(Debug, Clone)]
pub struct RequestContext {
    /// The connection.
    pub connection: Arc<ConnectionContext>,
    /// Request version, already checked to be supported.
    pub version: i16,
    /// Client ID from the request header.
    pub client_id: Option<StrBytes>,
    /// When the frame's last byte arrived, on the monotonic clock.
    pub received: Duration,
    /// The frame's share of the request memory budget.
    pub admitted: RequestMemory,
}

impl RequestContext {
    /// For a request that needs no authorization: the broker's own, or one that another broker
    /// forwarded for `client`.
    pub(crate) fn internal(client: Option<SocketAddr>, version: i16, now: Duration) -> Self {
        Self {
            connection: Arc::new(ConnectionContext {
                id: 0,
                peer: client,
                local: None,
                listener: 0,
                software: OnceLock::new(),
                turns: Turns::default(),
            }),
            version,
            client_id: None,
            received: now,
            admitted: RequestMemory::default(),
        }
    }
}

/// Handles the decoded requests of the APIs in [`ApiRequest`], in place of a broker.
pub trait ApiService: Clone + Send + Sync + 'static {
    /// Returns the first stage, which orders the request. That future is never dropped half-way.
    /// Its waits must be bounded, because the connection's next request is read only after it. The
    /// wait for earlier requests (`crate::protocol::turns`) may be long, so it ends, with no
    /// effect, when the connection closes.
    fn call(
        &self,
        ctx: RequestContext,
        request: ApiRequest,
    ) -> BoxFuture<'static, Staged<ApiResponse>>;
}

/// One row of the API table, for ApiVersions and the docs.
#[derive(Debug, Clone)]
pub struct ApiInfo {
    /// API key.
    pub key: i16,
    /// Kafka's name for the API.
    pub name: &'static str,
    /// Supported versions.
    pub versions: RangeInclusive<i16>,
    /// Lowest version that ApiVersions advertises. Produce advertises 0 although v0-2 are rejected,
    /// because old librdkafka versions would otherwise disable features.
    pub advertised_min: i16,
    /// Behaviour and differences from Kafka, one line for the docs table.
    pub notes: &'static str,
}

macro_rules! define_enums {
    ($(#[$attribute:meta])* $requests:ident, $responses:ident;
     $($name:ident, $key:literal, $request:ty, $response:ty;)*) => {
        /// A decoded request.
        #[derive(Debug, Clone)]
        #[allow(missing_docs, reason = "the variants are Kafka's api names")]
        $(#[$attribute])*
        pub enum $requests { $($name(Box<$request>),)* }

        /// A response before encoding.
        #[derive(Debug, Clone)]
        #[allow(missing_docs, reason = "the variants are Kafka's api names")]
        $(#[$attribute])*
        pub enum $responses { $($name(Box<$response>),)* }

        impl $requests {
            /// The API key.
            pub fn key(&self) -> i16 {
                match self { $(Self::$name(_) => $key,)* }
            }
        }

        impl $responses {
            /// The API key.
            pub fn key(&self) -> i16 {
                match self { $(Self::$name(_) => $key,)* }
            }

            /// Kafka's name for the API.
            pub fn name(&self) -> &'static str {
                match self { $(Self::$name(_) => stringify!($name),)* }
            }

            /// Takes the response's share of the response memory budget. Keep it until the write
            /// completes.
            pub fn take_reservation(&mut self) -> ResponseReservation {
                self.reservation_mut().map(std::mem::take).unwrap_or_default()
            }

            /// Only responses that can be large for a small request have a reservation.
            pub(crate) fn reservation_mut(&mut self) -> Option<&mut ResponseReservation> {
                match self { $(Self::$name(body) => <$response as Reply>::reservation_mut(body),)* }
            }
        }
    };
}

macro_rules! define_messages {
    ($($name:ident, $key:literal, $versions:expr, $min:literal, $request:ty, $response:ty,
       $notes:literal;)*) => {
        define_enums! {
            #[doc(hidden)]
            #[non_exhaustive]
            AnyRequest, AnyResponse; $($name, $key, $request, $response;)*
        }

        /// The API table as data, sorted by key.
        pub fn api_table() -> Vec<ApiInfo> {
            let mut table = vec![$(ApiInfo {
                key: $key,
                name: stringify!($name),
                versions: $versions,
                advertised_min: $min,
                notes: $notes,
            },)*];
            table.sort_by_key(|it| it.key);
            table
        }
    };
}

all_apis!(define_messages);

macro_rules! define_released_messages {
    ($($name:ident, $key:literal, $versions:expr, $min:literal, $request:ty, $response:ty,
       $notes:literal;)*) => {
        define_enums! { ApiRequest, ApiResponse; $($name, $key, $request, $response;)* }
        define_released_messages!(@convert ApiRequest, AnyRequest, $($name)*);
        define_released_messages!(@convert ApiResponse, AnyResponse, $($name)*);
    };
    (@convert $released:ident, $any:ident, $($name:ident)*) => {
        impl From<$released> for $any {
            fn from(message: $released) -> Self {
                match message { $($released::$name(it) => Self::$name(Box::new((*it).into())),)* }
            }
        }

        impl $any {
            /// `None` for a later API.
            pub(crate) fn into_released(self) -> Option<$released> {
                match self {
                    $(Self::$name(it) => Some($released::$name(Box::new((*it).into()))),)*
                    _ => None,
                }
            }
        }
    };
}

crate::api_list!(define_released_messages);

impl AnyResponse {
    /// Attaches a share of the response memory budget, if this type of response can hold one.
    pub(crate) fn set_reservation(&mut self, reservation: ResponseReservation) {
        if let Some(field) = self.reservation_mut() {
            *field = reservation;
        }
    }
}
