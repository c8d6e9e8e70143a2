//! Injects faults into decoded requests, so that users can test how their clients handle errors,
//! delays and fencing. Without `enable.faults` it passes every request on.

mod rule;
mod rules;
mod subject;

use std::sync::Arc;
use std::task::{Context, Poll};

use admin_api::{Fault, FaultError, FaultRule, Faults};
use coordinator::machine::txn::{InitProducerId, Session, TxnError};
use futures_util::future::Either;
use kafka_protocol::error::ResponseError;
use store_adapter::ids::{ProducerEpoch, ProducerId};
use store_adapter::runtime::BoxFuture;
use tower::{Layer, Service};

pub(crate) use self::rule::Effect;
pub(crate) use self::rules::Rules;
pub(crate) use self::subject::RequestAttributes;
use super::rejection::reject;
use super::request::{AnyDecoded, AnyOrdered};
use crate::broker::Broker;
use crate::broker::txns::hold::Holds;
use crate::protocol::api::{AnyRequest, CloseReason, Staged};

/// The request faults of a broker.
#[derive(Debug)]
pub(crate) struct Injector {
    broker: Arc<Broker>,
    /// The faults that delay transaction markers. Used here only to allocate unique fault IDs.
    holds: Arc<Holds>,
    rules: Rules,
}

impl Faults for Injector {
    fn add(&self, rule: FaultRule) -> Result<Fault, FaultError> {
        let now_ms = self.broker.env().clock.wall_ms();
        self.rules.add(rule, now_ms, || self.holds.next_number())
    }

    fn remove(&self, id: u64) -> bool {
        self.rules.remove(id)
    }

    fn list(&self) -> Vec<Fault> {
        self.rules.list()
    }
}

impl Injector {
    pub(crate) fn new(broker: &Arc<Broker>, holds: &Arc<Holds>) -> Arc<Self> {
        Arc::new(Self {
            broker: Arc::clone(broker),
            holds: Arc::clone(holds),
            rules: Rules::default(),
        })
    }

    fn fire(&self, subject: &RequestAttributes<'_>) -> Option<Effect> {
        let txn = subject
            .transactional_id
            .and_then(|id| self.broker.txns().describe(id).ok()?);
        let now = self.broker.env().clock.monotonic();
        self.rules.fire(subject, txn.map(|it| it.state), now)
    }

    /// Bumps the producer epoch, as a new producer with this transactional ID would.
    async fn fence(&self, id: &str) -> Result<(), TxnError> {
        let txns = self.broker.txns();
        let request = InitProducerId {
            version: 4,
            id_is_empty: false,
            timeout_ms: txns.describe(id)?.map_or(0, |txn| txn.timeout_ms),
            claimed: Session {
                pid: ProducerId(-1),
                epoch: ProducerEpoch(-1),
            },
            client: None,
        };
        txns.init_producer_id(id, &request).await.map(drop)
    }

    /// Applies `effect` to a request. `id` is the request's transactional ID.
    async fn inject(
        self: Arc<Self>,
        (effect, id): (Effect, Option<String>),
        mut inner: impl Service<AnyDecoded, Response = AnyOrdered, Error = CloseReason>,
        request: AnyDecoded,
    ) -> Result<AnyOrdered, CloseReason> {
        let id = id.unwrap_or_default();
        let prepared = match effect {
            // The firing has been logged, so the connection is closed without another line.
            Effect::Disconnect => return Err(CloseReason::Over),
            Effect::Error(code) => return reject(&self.broker, &request, code),
            Effect::CoordinatorMove(_) => {
                return reject(&self.broker, &request, ResponseError::NotCoordinator);
            }
            Effect::Fence => self.fence(&id).await,
            Effect::Timeout => self.broker.txns().abort(&id, None, None).await,
            Effect::LoseResponse | Effect::Delay(_) => Ok(()),
        };
        if let Err(error) = prepared {
            tracing::warn!(%error, id, "the injected fault may not have taken effect");
        }
        let mut ordered = inner.call(request).await?;
        // `answer` is the response (`Now`), or its future (`Later`, or `Parked` for a long wait).
        // In the other cases there is no response to lose or delay.
        let response = match (effect, ordered.answer) {
            (Effect::LoseResponse | Effect::Delay(_), Staged::Now(response)) => {
                Box::pin(std::future::ready(response))
            }
            (Effect::LoseResponse | Effect::Delay(_), Staged::Later(it) | Staged::Parked(it)) => it,
            (_, answer) => return Ok(AnyOrdered { answer, ..ordered }),
        };
        let Effect::Delay(time) = effect else {
            response.await;
            return Err(CloseReason::Over);
        };
        ordered.answer = Staged::Later(Box::pin(async move {
            let response = response.await;
            tokio::select! {
                () = self.broker.stopping() => {}
                () = self.broker.env().clock.sleep(time) => {}
            }
            response
        }));
        Ok(ordered)
    }
}

/// Injects faults into requests; `None` disables it.
#[derive(Debug, Clone)]
pub(crate) struct FaultLayer(pub(crate) Option<Arc<Injector>>);

impl<S> Layer<S> for FaultLayer {
    type Service = Inject<S>;

    fn layer(&self, inner: S) -> Inject<S> {
        let injector = self.0.clone();
        Inject { inner, injector }
    }
}

/// The service of [`FaultLayer`].
#[derive(Debug, Clone)]
pub(crate) struct Inject<S> {
    inner: S,
    injector: Option<Arc<Injector>>,
}

impl<S> Service<AnyDecoded> for Inject<S>
where
    S: Service<AnyDecoded, Response = AnyOrdered, Error = CloseReason, Future: Send>,
    S: Clone + Send + 'static,
{
    type Response = AnyOrdered;
    type Error = CloseReason;
    type Future = Either<BoxFuture<'static, Result<AnyOrdered, CloseReason>>, S::Future>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), CloseReason>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: AnyDecoded) -> Self::Future {
        // ApiVersions is exempt: without it, no client would reach the fault under test.
        if let Some(injector) = &self.injector
            && !matches!(request.request, AnyRequest::ApiVersions(_))
            && let subject = RequestAttributes::new(
                &request.request,
                request.context.client_id.as_deref(),
                request.context.connection.software.get(),
                &*injector.broker,
            )
            && let Some(effect) = injector.fire(&subject)
        {
            let fired = (effect, subject.transactional_id.map(str::to_owned));
            let injected = Arc::clone(injector).inject(fired, self.inner.clone(), request);
            return Either::Left(Box::pin(injected));
        }
        Either::Right(self.inner.call(request))
    }
}
