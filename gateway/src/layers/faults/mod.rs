//! Injects faults into decoded requests, so that users can test how their clients handle errors,
//! delays and fencing. Without `enable.faults` it passes every request on.

mod rule;
mod subject;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use admin_api::{Fault, FaultError, FaultRule, Faults};
use coordinator::machine::txn::{InitProducerId, Session, TxnError, TxnState};
use futures_util::future::Either;
use kafka_protocol::error::ResponseError;
use parking_lot::Mutex;
use store_adapter::ids::{ProducerEpoch, ProducerId};
use store_adapter::runtime::BoxFuture;
use tower::{Layer, Service};

use self::rule::{Effect, Rule};
use self::subject::{CoordinatorKey, RequestAttributes};
use super::rejection::reject;
use super::request::{DecodedRequest, Ordered};
use crate::broker::Broker;
use crate::broker::txns::hold::Holds;
use crate::protocol::api::{ApiRequest, CloseReason, Staged};

const RULES_MAX: usize = 1000;

/// The request faults of a broker.
#[derive(Debug)]
pub(crate) struct Injector {
    broker: Arc<Broker>,
    /// The faults that delay transaction markers. Used here only to allocate unique fault IDs.
    holds: Arc<Holds>,
    rules: Mutex<Vec<Rule>>,
    /// When each simulated coordinator move ends, on the monotonic clock.
    move_deadlines: Mutex<BTreeMap<CoordinatorKey, Duration>>,
}

impl Faults for Injector {
    fn add(&self, rule: FaultRule) -> Result<Fault, FaultError> {
        let mut rule = Rule::new(Fault::new(0, rule, self.broker.env().clock.wall_ms()))?;
        let mut rules = self.rules.lock();
        if rules.len() >= RULES_MAX {
            return Err(FaultError::TooMany);
        }
        rule.fault.id = self.holds.next_number();
        Ok(rules.push_mut(rule).fault.clone())
    }

    fn remove(&self, id: u64) -> bool {
        let mut rules = self.rules.lock();
        rules.extract_if(.., |rule| rule.fault.id == id).count() > 0
    }

    fn list(&self) -> Vec<Fault> {
        self.rules
            .lock()
            .iter()
            .map(|rule| rule.fault.clone())
            .collect()
    }
}

impl Injector {
    pub(crate) fn new(broker: &Arc<Broker>, holds: &Arc<Holds>) -> Arc<Self> {
        Arc::new(Self {
            broker: Arc::clone(broker),
            holds: Arc::clone(holds),
            rules: Mutex::default(),
            move_deadlines: Mutex::default(),
        })
    }

    /// The effect of the oldest rule that fires. Later rules do not see the request.
    fn fire(&self, subject: &RequestAttributes<'_>) -> Option<Effect> {
        let now = self.broker.env().clock.monotonic();
        let mut move_deadlines = self.move_deadlines.lock();
        move_deadlines.retain(|_, end| *end > now);
        let coordinator_key = subject.coordinator_key();
        if coordinator_key
            .as_ref()
            .is_some_and(|key| move_deadlines.contains_key(key))
        {
            return Some(Effect::Error(ResponseError::CoordinatorLoadInProgress));
        }
        let txn = subject
            .transactional_id
            .and_then(|id| self.broker.txns().describe(id).ok()?);
        let applies = |effect| match effect {
            Effect::Fence => txn.is_some(),
            Effect::Timeout => txn
                .as_ref()
                .is_some_and(|txn| txn.state == TxnState::Ongoing),
            Effect::CoordinatorMove(_) => coordinator_key.is_some(),
            _ => true,
        };
        let mut rules = self.rules.lock();
        let mut matching = rules
            .iter_mut()
            .filter(|it| applies(it.effect) && it.matches(subject));
        let rule = matching.find_map(|rule| rule.count_match().then_some(rule))?;
        tracing::warn!(
            fault = rule.fault.id,
            kind = rule.fault.rule.kind,
            api = subject.api(),
            client_id = subject.client_id,
            client_software = subject.software(),
            transactional_id = subject.transactional_id,
            group = subject.group,
            matched = rule.match_count,
            seed = rule.fault.rule.seed,
            "injected fault fired"
        );
        if let (Effect::CoordinatorMove(time), Some(key)) = (rule.effect, coordinator_key) {
            move_deadlines.insert(key, now + time);
        }
        Some(rule.effect)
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
        mut inner: impl Service<DecodedRequest, Response = Ordered, Error = CloseReason>,
        request: DecodedRequest,
    ) -> Result<Ordered, CloseReason> {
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
            (_, answer) => return Ok(Ordered { answer, ..ordered }),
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

impl<S> Service<DecodedRequest> for Inject<S>
where
    S: Service<DecodedRequest, Response = Ordered, Error = CloseReason, Future: Send>,
    S: Clone + Send + 'static,
{
    type Response = Ordered;
    type Error = CloseReason;
    type Future = Either<BoxFuture<'static, Result<Ordered, CloseReason>>, S::Future>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), CloseReason>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: DecodedRequest) -> Self::Future {
        // ApiVersions is exempt: without it, no client would reach the fault under test.
        if let Some(injector) = &self.injector
            && !matches!(request.request, ApiRequest::ApiVersions(_))
            && let subject = RequestAttributes::of(&injector.broker, &request)
            && let Some(effect) = injector.fire(&subject)
        {
            let fired = (effect, subject.transactional_id.map(str::to_owned));
            let injected = Arc::clone(injector).inject(fired, self.inner.clone(), request);
            return Either::Left(Box::pin(injected));
        }
        Either::Right(self.inner.call(request))
    }
}
