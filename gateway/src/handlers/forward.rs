//! Forwards changes to topics, configs, features, ACLs, users and quotas to the controller. Any
//! broker accepts such a request and forwards it whole, so that concurrent changes are serialized.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages as kp;
use kafka_protocol::protocol::{Decodable, Encodable, StrBytes};

use super::shared::failed::failed;
use super::{quotas, text};
use crate::broker::link::message::{ForwardedRequest, Request, Response};
use crate::broker::link::{PEER_TIMEOUT, PeerLink};
use crate::broker::{Broker, PeerError};
use crate::protocol::api::{AnyRequest, AnyResponse, RequestContext, Staged};

/// How long a request waits for a controller, which is longer than an election takes, and then for
/// its response.
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(15);
const OUTCOME_UNKNOWN: &str = "The controller did not respond; the change may have been applied.";
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// Defines the conversions for the APIs that only the controller serves.
macro_rules! forwarded {
    ($($name:ident),*) => {
        fn is_forwarded(request: &AnyRequest) -> bool {
            matches!(request, $(AnyRequest::$name(_))|*)
        }

        fn encode_request(request: &AnyRequest, version: i16) -> Option<String> {
            match request {
                $(AnyRequest::$name(body) => encode(&**body, version),)*
                _ => None,
            }
        }

        fn encode_response(response: &AnyResponse, version: i16) -> Option<String> {
            match response {
                $(AnyResponse::$name(body) => encode(&**body, version),)*
                _ => None,
            }
        }

        fn decode_response(to: &AnyRequest, version: i16, body: &str) -> Option<AnyResponse> {
            let mut body = Bytes::from(STANDARD.decode(body).ok()?);
            Some(match to {
                $(AnyRequest::$name(_) => {
                    AnyResponse::$name(Box::new(Decodable::decode(&mut body, version).ok()?))
                })*
                _ => return None,
            })
        }

        #[test]
        fn every_forwarded_api_has_a_failure_response() {
            for request in [$(AnyRequest::$name(Box::default())),*] {
                let response = failed(&request, ResponseError::RequestTimedOut, "");
                assert_eq!(response.key(), request.key());
            }
        }
    };
}

forwarded!(
    CreateTopics,
    DeleteTopics,
    CreatePartitions,
    AlterConfigs,
    IncrementalAlterConfigs,
    UpdateFeatures,
    CreateAcls,
    DeleteAcls,
    AlterClientQuotas,
    AlterUserScramCredentials
);

fn encode(body: &impl Encodable, version: i16) -> Option<String> {
    let mut bytes = BytesMut::new();
    body.encode(&mut bytes, version).ok()?;
    Some(STANDARD.encode(bytes))
}

/// Whether this broker is part of a cluster, and the request is for its controller.
pub(super) fn applies(broker: &Broker, request: &AnyRequest) -> bool {
    is_forwarded(request) && broker.cluster_link().is_some()
}

pub(super) fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: AnyRequest,
) -> Staged<AnyResponse> {
    if let Some(rejection) = quotas::reject_during_upgrade(broker, &request) {
        return Staged::Now(rejection);
    }
    let (broker, context) = (broker.clone(), context.clone());
    Staged::Later(Box::pin(async move {
        let response = match broker.cluster_link() {
            Some(link) => call_controller(&broker, link, &context, &request).await,
            None => None,
        };
        response
            .unwrap_or_else(|| failed(&request, ResponseError::RequestTimedOut, OUTCOME_UNKNOWN))
    }))
}

/// Auto-creates topics through the controller.
pub(super) async fn auto_create(
    broker: &Arc<Broker>,
    context: &RequestContext,
    names: Vec<StrBytes>,
) {
    let partitions = i32::try_from(broker.config().num_partitions).unwrap_or(1);
    let topics = names.into_iter().map(|name| {
        kp::create_topics_request::CreatableTopic::default()
            .with_name(name.into())
            .with_num_partitions(partitions)
            .with_replication_factor(-1)
    });
    let request = kp::CreateTopicsRequest::default().with_topics(topics.collect());
    let request = AnyRequest::CreateTopics(Box::new(request));
    // The first version in which -1 selects the default replication factor. The caller reports
    // which topics exist afterwards.
    super::call_admin(broker, context, request, 4).await;
}

/// `None` if the outcome is unknown, or no controller was found in time.
async fn call_controller(
    broker: &Arc<Broker>,
    link: &PeerLink,
    context: &RequestContext,
    request: &AnyRequest,
) -> Option<AnyResponse> {
    let (clock, version) = (&broker.env().clock, context.version);
    let deadline = clock.monotonic() + CONTROLLER_TIMEOUT;
    while clock.monotonic() < deadline {
        if link.node().is_controller() {
            return as_controller(broker, link, context, request.clone()).await;
        }
        let forwarded = Request::Forward(ForwardedRequest {
            key: request.key(),
            version,
            client_id: context.client_id.as_ref().map(ToString::to_string),
            client: context.connection.peer,
            body: encode_request(request, version)?,
        });
        let controller = link.node().view().assignment.controller;
        match link.call(controller, &forwarded, CONTROLLER_TIMEOUT).await {
            Ok(Response::Forwarded(body)) => {
                catch_up(broker).await;
                return decode_response(request, version, &body);
            }
            Ok(Response::NotController) | Err(PeerError::NotSent(_)) => {}
            _ => return None,
        }
        tokio::select! {
            biased;
            () = broker.stopping() => return None,
            () = clock.sleep(RETRY_BACKOFF) => {}
        }
    }
    None
}

/// Waits, for a bounded time, until this broker has loaded the controller's latest changes from
/// shared storage, so that its client sees them.
pub(super) async fn catch_up(broker: &Arc<Broker>) {
    let (broker, env) = (broker.clone(), broker.env());
    // A separate task, so that the timeout cannot interrupt a takeover of partitions.
    let task = async move {
        broker.refresh_assignment().await;
    };
    tokio::select! {
        biased;
        () = env.runtime.spawn("catch-up", Box::pin(task)) => {}
        () = env.clock.sleep(PEER_TIMEOUT) => {}
    }
}

/// Applies the change, and responds once every reachable broker has loaded it.
async fn as_controller(
    broker: &Arc<Broker>,
    link: &PeerLink,
    context: &RequestContext,
    request: AnyRequest,
) -> Option<AnyResponse> {
    // A new controller may not have loaded its predecessor's last changes yet.
    broker.refresh_assignment().await;
    let before = (broker.assignment_version(), link.node().security());
    let response = match super::handle(broker, context, request).await {
        Staged::Now(response) => response,
        Staged::Later(response) => response.await,
        // The other variants produce no response, or are for long waits such as Fetch.
        _ => return None,
    };
    if broker.assignment_version() != before.0 || link.node().security().differs(&before.1) {
        link.call_all(&Request::CatchUp).await;
    }
    Some(response)
}

/// Serves a request that another broker forwarded; `None` if it is malformed.
pub(super) async fn serve(broker: &Arc<Broker>, forwarded: ForwardedRequest) -> Option<Response> {
    let Some(link) = broker
        .cluster_link()
        .filter(|link| link.node().is_controller())
    else {
        return Some(Response::NotController);
    };
    let (body, version) = (STANDARD.decode(forwarded.body).ok()?, forwarded.version);
    let request = AnyRequest::decode(forwarded.key, version, body.into()).ok();
    let request = request.filter(is_forwarded)?;
    let now = broker.env().clock.monotonic();
    let mut context = RequestContext::internal(forwarded.client, version, now);
    context.client_id = forwarded.client_id.as_deref().map(text);
    let response = as_controller(broker, link, &context, request).await?;
    encode_response(&response, version).map(Response::Forwarded)
}
