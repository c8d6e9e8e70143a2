//! Applies fault rules to proxied requests.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use admin_api::{Fault, FaultError, FaultRule, Faults};
use coordinator::machine::txn::TxnState;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::ProduceRequest;
use store_adapter::batch::BatchHeader;
use uuid::Uuid;

use super::request::{Action, Request};
use super::stack::Session;
use super::{Mode, Proxy};
use crate::client::transactions::fence;
use crate::layers::faults::{Effect, RequestAttributes};
use crate::protocol::api::AnyRequest;
use crate::protocol::retriable::is_retriable;

/// How long batches may still be in flight after their predecessor was rejected.
const IN_FLIGHT_TIME: Duration = Duration::from_secs(5);
const REJECTED_MAX: usize = 1_000;

impl Faults for Proxy {
    fn add(&self, rule: FaultRule) -> Result<Fault, FaultError> {
        if let kind @ ("timeout" | "hold-markers") = rule.kind.as_str() {
            let reason = format!("{kind} needs a Fencepost broker; a proxy cannot cause it");
            return Err(FaultError::Invalid("kind", reason));
        }
        let next_id = || self.last_fault_id.fetch_add(1, Ordering::Relaxed) + 1;
        self.rules.add(rule, self.env.clock.wall_ms(), next_id)
    }

    fn remove(&self, id: u64) -> bool {
        self.rules.remove(id)
    }

    fn list(&self) -> Vec<Fault> {
        self.rules.list()
    }
}

/// A producer ID, and a partition's topic name, topic ID and index.
type Sequence = (i64, String, Uuid, i32);

/// Kafka accepts any sequence number from a producer that it has not seen. After a fault rejects a
/// first batch, the next ones get the same error until the retry, or they would overtake it.
#[derive(Default)]
pub(super) struct RejectedFirstBatches(BTreeMap<Sequence, (ResponseError, Duration)>);

impl RejectedFirstBatches {
    /// Returns the effect on `request`, given that of the rules.
    fn keep_order(
        &mut self,
        request: &ProduceRequest,
        fired: Option<Effect>,
        now: Duration,
    ) -> Option<Effect> {
        self.0.retain(|_, (_, until)| *until > now);
        if self.0.is_empty() && fired.is_none() {
            return None;
        }
        let batches = request.topic_data.iter().flat_map(|topic| {
            topic.partition_data.iter().filter_map(|it| {
                let batch = BatchHeader::read(it.records.as_deref()?).ok()?;
                let sequence = (
                    batch.producer_id.0,
                    topic.name.to_string(),
                    topic.topic_id,
                    it.index,
                );
                Some((sequence, batch.base_sequence.0))
            })
        });
        let (first, later): (Vec<_>, Vec<_>) = batches.partition(|it| it.1 == 0);
        let overtaken = later.iter().find_map(|it| self.0.get(&it.0));
        let effect = overtaken.map(|it| Effect::Error(it.0)).or(fired);
        for (sequence, _) in first {
            match effect {
                Some(Effect::Error(error))
                    if is_retriable(error) && self.0.len() < REJECTED_MAX =>
                {
                    self.0.insert(sequence, (error, now + IN_FLIGHT_TIME))
                }
                _ => self.0.remove(&sequence),
            };
        }
        effect
    }
}

impl Session {
    pub(super) async fn inject_faults(&self, request: Request) -> anyhow::Result<Request> {
        match self.fire(&request) {
            None | Some(Effect::Timeout) => Ok(request),
            Some(Effect::Error(error)) => request.reject(error),
            Some(Effect::CoordinatorMove(_)) => request.reject(ResponseError::NotCoordinator),
            Some(Effect::Disconnect) => Ok(request.with(Action::Close)),
            Some(Effect::LoseResponse) => Ok(request.with(Action::LoseResponse)),
            Some(Effect::Delay(time)) => Ok(request.with(Action::Delay(time))),
            Some(Effect::Fence) => {
                if let Some(id) = request.body.as_ref().and_then(AnyRequest::transactional_id) {
                    Box::pin(self.fence(id)).await;
                }
                Ok(request)
            }
        }
    }

    fn fire(&self, request: &Request) -> Option<Effect> {
        let proxy = &*self.proxy;
        let body = request
            .body
            .as_ref()
            .filter(|_| proxy.faults_enabled && request.action == Action::Relay)?;
        let subject = RequestAttributes::new(
            body,
            request.client_id.as_deref(),
            self.software.get(),
            &proxy.topology,
        );
        // Fencing uses the proxy's credentials, which a stranger must not direct.
        let is_trusted =
            !proxy.has_sasl || proxy.shares_credentials() || self.login.lock().is_accepted();
        let txn = (is_trusted && body.transactional_id().is_some()).then_some(TxnState::Ongoing);
        let now = proxy.env.clock.monotonic();
        let fired = proxy.rules.fire(&subject, txn, now);
        match body {
            AnyRequest::Produce(it) => self.rejected.lock().keep_order(it, fired, now),
            _ => fired,
        }
    }

    async fn fence(&self, id: &str) {
        // Every broker allows this timeout, and the next producer sets its own.
        if let Err(error) = fence(&mut self.proxy.own_client(), id, 1_000).await {
            tracing::warn!(%error, id, "the injected fault may not have taken effect");
            if let Mode::Sandboxed(sandbox) = &self.proxy.mode {
                sandbox.report(error);
            }
        }
    }
}
