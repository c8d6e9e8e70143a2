//! Responds to the requests that read, as a cluster of one broker. Each runs on its own thread.

#![allow(clippy::default_trait_access, reason = "the types have long paths")]

mod groups;
mod records;
mod topics;
mod transactions;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{ApiKey, BrokerId, DescribeAclsResponse};
use parking_lot::Mutex;
use store_adapter::runtime::Env;
use tokio::sync::oneshot;

use super::Opened;
use crate::broker::AdvertisedAddress;
use crate::handlers::{api_versions, security};
use crate::protocol::api::{AnyRequest, AnyResponse, CloseReason, RequestContext, Staged};
use crate::protocol::features::Features;
use crate::protocol::response_budget::ResponseBudget;

const BROKER: BrokerId = BrokerId(0);
/// librdkafka derives the formats that it can read from the versions of Produce.
const APIS: [ApiKey; 17] = [
    ApiKey::Produce,
    ApiKey::Fetch,
    ApiKey::ListOffsets,
    ApiKey::Metadata,
    ApiKey::OffsetFetch,
    ApiKey::FindCoordinator,
    ApiKey::DescribeGroups,
    ApiKey::ListGroups,
    ApiKey::SaslHandshake,
    ApiKey::ApiVersions,
    ApiKey::DescribeAcls,
    ApiKey::DescribeConfigs,
    ApiKey::DescribeLogDirs,
    ApiKey::SaslAuthenticate,
    ApiKey::DescribeProducers,
    ApiKey::DescribeTransactions,
    ApiKey::ListTransactions,
];

#[derive(Debug)]
pub(crate) struct Service {
    pub(crate) env: Env,
    pub(crate) opened: Opened,
    /// By listener.
    pub(crate) addresses: Vec<AdvertisedAddress>,
    pub(crate) budget: ResponseBudget,
    /// The causes of failed reads that are in the log.
    pub(crate) reported: Mutex<BTreeSet<String>>,
}

fn code<T>(outcome: &Result<T, ResponseError>) -> i16 {
    outcome.as_ref().err().map_or(0, ResponseError::code)
}

impl Service {
    pub(crate) async fn call(
        self: Arc<Self>,
        context: RequestContext,
        request: AnyRequest,
    ) -> Staged<AnyResponse> {
        let (wait_ms, reservation) = match &request {
            AnyRequest::Fetch(it) => {
                let reservation = self.budget.reserve(records::fetch_bytes(it)).await;
                (
                    it.max_wait_ms * i32::from(it.min_bytes > 0),
                    Some(reservation),
                )
            }
            _ => (0, None),
        };
        let version = context.version;
        let (reply, outcome) = oneshot::channel();
        let this = Arc::clone(&self);
        let job = async move { drop(reply.send(this.respond(&context, request))) };
        self.env.runtime.spawn_job("open", Box::pin(job));
        let mut response = match outcome.await {
            Ok(Staged::Now(response)) => response,
            Ok(other) => return other,
            Err(_) => return Staged::Close(CloseReason::Internal),
        };
        if matches!(&response, AnyResponse::Fetch(it) if records::is_idle(it)) {
            // No record will ever arrive, but the client would ask again at once.
            let wait = self
                .env
                .clock
                .sleep(Duration::from_millis(wait_ms.try_into().unwrap_or(0)));
            return Staged::Parked(Box::pin(async move {
                wait.await;
                response
            }));
        }
        let reservation = match reservation {
            Some(reservation) => reservation,
            None => self.budget.reserve(response.body_len(version)).await,
        };
        response.set_reservation(reservation.into());
        Staged::Now(response)
    }

    fn respond(&self, context: &RequestContext, request: AnyRequest) -> Staged<AnyResponse> {
        use {AnyRequest as Q, AnyResponse as R};
        let Self { opened, .. } = self;
        let version = context.version;
        let address = &self.addresses[context.connection.listener];
        Staged::Now(match request {
            Q::ApiVersions(it) => {
                let features = Features::default();
                let mut all =
                    api_versions::respond_as(&opened.cluster_id, BROKER.0, context, *it, &features);
                (all.api_keys).retain(|it| APIS.iter().any(|api| *api as i16 == it.api_key));
                R::ApiVersions(Box::new(all.into()))
            }
            Q::SaslHandshake(_) => return security::handshake(),
            Q::SaslAuthenticate(_) => return security::authenticate(),
            Q::DescribeAcls(_) => {
                let code = ResponseError::SecurityDisabled.code();
                let response = DescribeAclsResponse::default().with_error_code(code);
                R::DescribeAcls(response.into())
            }
            Q::Metadata(it) => R::Metadata(Box::new(opened.metadata(&it, version, address).into())),
            Q::DescribeConfigs(it) => R::DescribeConfigs(Box::new(opened.configs(&it).into())),
            Q::DescribeLogDirs(it) => R::DescribeLogDirs(Box::new(opened.sizes(&it).into())),
            Q::Fetch(it) => R::Fetch(self.fetch(&it).into()),
            Q::ListOffsets(it) => R::ListOffsets(self.list_offsets(&it).into()),
            Q::FindCoordinator(it) => {
                R::FindCoordinator(groups::find(&it, version, address).into())
            }
            Q::ListGroups(it) => R::ListGroups(Box::new(opened.list_groups(&it).into())),
            Q::DescribeGroups(it) => {
                R::DescribeGroups(Box::new(opened.describe_groups(&it, version).into()))
            }
            Q::OffsetFetch(it) => R::OffsetFetch(Box::new(opened.offsets(*it, version).into())),
            Q::DescribeProducers(it) => {
                R::DescribeProducers(Box::new(opened.producers(&it).into()))
            }
            Q::DescribeTransactions(it) => {
                R::DescribeTransactions(opened.describe_txns(&it).into())
            }
            Q::ListTransactions(it) => {
                let listed = opened.list_txns(&it, self.env.clock.wall_ms());
                R::ListTransactions(listed.into())
            }
            Q::Produce(it) if it.acks == 0 => {
                let code = ResponseError::PolicyViolation.code();
                return Staged::Close(CloseReason::UnacknowledgedError(code));
            }
            other => match other.rejection(version, ResponseError::PolicyViolation) {
                Some(response) => response,
                None => return Staged::Close(CloseReason::UnsupportedKey(other.key())),
            },
        })
    }
}
