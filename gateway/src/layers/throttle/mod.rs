//! Enforces the byte rate quotas. A request over its quota is served immediately, its response
//! reports the delay, and its connection is *muted*: not read for that time (KIP-219). This layer
//! never waits, so a throttled client holds no memory that others need.
//!
//! Records that have been read are always sent, so a fetch session never records a response that
//! its client did not get.

mod usage;

use std::future::ready;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use coordinator::machine::quota::ByteRate;
use futures_util::TryFutureExt as _;
use futures_util::future::Either;
use kafka_protocol::messages::FetchRequest;
use parking_lot::Mutex;
use store_adapter::runtime::{BoxFuture, Runtime};
use tower::{Layer, Service};

use self::usage::{Account, Usage, Window};
use super::request::{AnyDecoded, AnyOrdered};
use crate::broker::Broker;
use crate::config::connections::receive_buffer;
use crate::protocol::api::{AnyRequest, AnyResponse, CloseReason, ConnectionContext, Staged};
use crate::protocol::wire::fetch::FetchReply;
use crate::protocol::wire::segment::Segment;
use crate::security::Security;

const SHARE_DELAY_MAX: Duration = Duration::from_secs(1);
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The state that all connections share.
#[derive(Debug)]
struct Shared {
    security: Arc<Security>,
    /// Keyed at random, so that a client cannot choose a name that shares another's bucket.
    hasher: RandomState,
    usage: Mutex<Usage>,
    runtime: Arc<dyn Runtime>,
    /// False if `socket.receive.buffer.bytes` fixes the size.
    resizes_buffers: bool,
}

impl Shared {
    /// `None` if no quota of this kind applies to the request's client.
    fn account(&self, kind: ByteRate, request: &AnyDecoded) -> Option<Account> {
        let (view, context) = (self.security.view(), &request.context);
        if !view.quotas.has(kind) {
            return None;
        }
        let principal = self.security.principal(&context.connection)?;
        let user = principal.strip_prefix("User:").unwrap_or(&principal);
        let client_id = context.client_id.as_deref().unwrap_or_default();
        let limit = view.quotas.limit(kind, user, client_id)?;
        Some(Account {
            key: self.hasher.hash_one((kind, limit.shared_by)),
            overflow_key: self.hasher.hash_one((kind, limit.entity)),
            bytes_per_second: limit.bytes_per_second,
        })
    }

    /// Counts bytes, and returns how long the client is over its quota.
    fn charge(self: &Arc<Self>, account: Account, bytes: usize) -> Duration {
        let mut usage = self.usage.lock();
        let was_empty = usage.is_empty();
        let delay = usage.charge(account, bytes, self.security.clock.monotonic());
        drop(usage);
        if was_empty {
            self.sweep_until_empty();
        }
        delay
    }

    fn sweep_until_empty(self: &Arc<Self>) {
        let (shared, clock) = (Arc::downgrade(self), Arc::clone(&self.security.clock));
        let task = async move {
            loop {
                clock.sleep(SWEEP_INTERVAL).await;
                let sweep = |it: Arc<Self>| it.usage.lock().sweep(clock.monotonic());
                if shared.upgrade().map_or(0, sweep) == 0 {
                    return;
                }
            }
        };
        drop(self.runtime.spawn("quota-sweep", Box::pin(task)));
    }
}

/// Charges one request to its quota.
struct Meter {
    shared: Arc<Shared>,
    connection: Arc<ConnectionContext>,
    kind: ByteRate,
    account: Account,
    throttle_time_ms: i32,
}

impl Meter {
    /// `None` if no quota applies to the request.
    fn of(shared: &Arc<Shared>, request: &AnyDecoded) -> Option<Self> {
        let kind = match request.request {
            // Clients begin with the latter two, so their buffers are limited before they grow.
            AnyRequest::Produce(_) | AnyRequest::ApiVersions(_) | AnyRequest::Metadata(_) => {
                ByteRate::Producer
            }
            AnyRequest::Fetch(_) | AnyRequest::ShareFetch(_) => ByteRate::Consumer,
            _ => return None,
        };
        let (account, connection) = (shared.account(kind, request), &request.context.connection);
        if kind == ByteRate::Producer && shared.resizes_buffers {
            let quota = account.map(|it| it.bytes_per_second);
            connection.turns.receive_limit.follow_quota(quota);
        }
        Some(Self {
            account: account?,
            shared: Arc::clone(shared),
            connection: Arc::clone(connection),
            kind,
            throttle_time_ms: 0,
        })
    }

    /// Charges or limits a request. Returns its response if it must not reach the handler.
    fn on_request(&mut self, request: &mut AnyRequest) -> Option<AnyResponse> {
        match request {
            AnyRequest::Produce(it) => {
                let partitions = it.topic_data.iter().flat_map(|it| &it.partition_data);
                self.charge_produce(partitions.flat_map(|it| &it.records).map(Bytes::len).sum());
            }
            AnyRequest::Fetch(it) => {
                // Otherwise a client could skip its delay by reconnecting. Clients read an empty,
                // throttled response to a full fetch as "no session", and repeat the request.
                if self.is_full_fetch_without_wait(it) && self.charge(0) > 0 {
                    let mut reply = FetchReply::default();
                    reply.room.throttle_time_ms = self.throttle_time_ms;
                    return Some(AnyResponse::Fetch(Box::new(reply)));
                }
                self.limit_fetch(&mut it.min_bytes, &mut it.max_bytes);
            }
            // A member must acknowledge before its locks expire. So it is muted only briefly, and
            // gets no records until its quota has covered the earlier ones.
            AnyRequest::ShareFetch(it) if it.max_records > 0 => {
                if self.mute(self.add(0).min(SHARE_DELAY_MAX)) > 0 {
                    it.max_records = 0;
                }
                self.limit_fetch(&mut it.body.min_bytes, &mut it.body.max_bytes);
            }
            _ => {}
        }
        None
    }

    /// Charges the records of a response, and reports the delay in it.
    fn on_response(mut self, mut response: AnyResponse) -> AnyResponse {
        match &mut response {
            AnyResponse::Produce(it) => it.throttle_time_ms = self.throttle_time_ms,
            AnyResponse::Fetch(it) => {
                let partitions = it.topics.iter().flat_map(|it| &it.partitions);
                let sizes = partitions.flat_map(|it| &it.records).map(Segment::len);
                it.room.throttle_time_ms = self.charge(sizes.sum());
            }
            AnyResponse::ShareFetch(it) => {
                let partitions = it.responses.iter().flat_map(|it| &it.partitions);
                self.add(partitions.flat_map(|it| &it.records).map(Bytes::len).sum());
                it.throttle_time_ms = self.throttle_time_ms;
            }
            _ => {}
        }
        response
    }

    /// Whether it is a full fetch on a connection that has never been muted. A fetch without topics
    /// only closes its session.
    fn is_full_fetch_without_wait(&self, fetch: &FetchRequest) -> bool {
        let is_full = matches!(fetch.session_epoch, -1 | 0) && !fetch.topics.is_empty();
        is_full && self.connection.turns.muted_until().is_none()
    }

    /// Limits a fetch to one second of the quota, which keeps delays below clients' timeouts.
    fn limit_fetch(&self, min_bytes: &mut i32, max_bytes: &mut i32) {
        #[allow(clippy::cast_possible_truncation, reason = "the cast saturates")]
        let limit = self.account.bytes_per_second as i32;
        *max_bytes = limit.min(*max_bytes);
        // Whole batches rarely fill the limit exactly.
        *min_bytes = (limit / 2 + 1).min(*min_bytes);
    }

    fn charge_produce(&mut self, bytes: usize) {
        let limit = &self.connection.turns.receive_limit;
        let bytes = limit.deduct_backlog(bytes);
        if bytes == 0 {
            return;
        }
        let delay = self.add(bytes);
        if self.shared.resizes_buffers {
            limit.follow_delay(self.account.bytes_per_second, bytes, delay);
        }
        self.mute(delay);
    }

    /// Mutes the connection if these bytes exceed the quota. Returns the delay in milliseconds.
    fn charge(&mut self, bytes: usize) -> i32 {
        self.mute(self.add(bytes))
    }

    fn add(&self, bytes: usize) -> Duration {
        self.shared.charge(self.account, bytes)
    }

    fn mute(&mut self, delay: Duration) -> i32 {
        let security = &self.shared.security;
        let now = security.clock.monotonic();
        self.throttle_time_ms = i32::try_from(delay.as_millis()).unwrap_or(i32::MAX);
        if self.throttle_time_ms > 0 {
            self.connection.turns.mute_until(now + delay);
            security.metrics.count_throttle(self.kind, delay);
        }
        self.throttle_time_ms
    }
}

/// Enforces the quotas of a broker.
#[derive(Debug, Clone)]
pub(crate) struct ThrottleLayer(Option<Arc<Shared>>);

impl ThrottleLayer {
    pub(crate) fn new(broker: &Broker) -> Self {
        Self(broker.security().map(|security| {
            let settings = &broker.config().settings;
            let number = |key| settings.number::<u32>(key).unwrap_or(1);
            let window = Window {
                samples: number("quota.window.num"),
                sample: Duration::from_secs(number("quota.window.size.seconds").into()),
            };
            Arc::new(Shared {
                security: Arc::clone(security),
                hasher: RandomState::new(),
                usage: Mutex::new(Usage::new(window)),
                runtime: Arc::clone(&broker.env().runtime),
                resizes_buffers: receive_buffer(settings).is_none(),
            })
        }))
    }
}

impl<S> Layer<S> for ThrottleLayer {
    type Service = Throttle<S>;

    fn layer(&self, inner: S) -> Throttle<S> {
        let shared = self.0.clone();
        Throttle { inner, shared }
    }
}

/// The service of [`ThrottleLayer`].
#[derive(Debug, Clone)]
pub(crate) struct Throttle<S> {
    inner: S,
    shared: Option<Arc<Shared>>,
}

impl<S> Service<AnyDecoded> for Throttle<S>
where
    S: Service<AnyDecoded, Response = AnyOrdered, Error = CloseReason, Future: Send + 'static>,
{
    type Response = AnyOrdered;
    type Error = CloseReason;
    type Future = Either<BoxFuture<'static, Result<AnyOrdered, CloseReason>>, S::Future>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), CloseReason>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: AnyDecoded) -> Self::Future {
        let Some(mut meter) = self.shared.as_ref().and_then(|it| Meter::of(it, &request)) else {
            return Either::Right(self.inner.call(request));
        };
        if let Some(response) = meter.on_request(&mut request.request) {
            let (staged, version) = (Staged::Now(response), request.context.version);
            let ordered = AnyOrdered::of(staged, version, request.correlation_id);
            return Either::Left(Box::pin(ready(Ok(ordered))));
        }
        Either::Left(Box::pin(self.inner.call(request).map_ok(|mut ordered| {
            ordered.answer = ordered.answer.map(|it| meter.on_response(it));
            ordered
        })))
    }
}
