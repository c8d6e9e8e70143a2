//! Applies the ACLs to decoded requests. A handler never sees a denied topic, group or
//! transactional id: it is taken out of the request, and its error is added to the response.

#![allow(clippy::default_trait_access, reason = "the types have long paths")]

#[macro_use]
mod ruling;
mod cluster;
mod groups;
mod topics;
mod txns;

use std::future::ready;
use std::sync::Arc;
use std::task::{Context, Poll};

use coordinator::machine::acl::Operation::{Alter, AlterConfigs, Delete, Read, Write};
use coordinator::machine::acl::Resource::{Group, TransactionalId};
use futures_util::TryFutureExt as _;
use futures_util::future::Either;
use kafka_protocol::error::ResponseError;
use store_adapter::runtime::BoxFuture;
use tower::{Layer, Service};

use self::ruling::{Check, Ruling};
use super::rejection::reject;
use super::request::{AnyDecoded, AnyOrdered};
use crate::broker::Broker;
use crate::protocol::api::{AnyRequest as Api, CloseReason, Staged};

/// The rule of each API. `Err` rejects the whole request. There is no wildcard arm, so a new API
/// does not compile without a rule.
///
/// `offsets!` requires Read on each topic, and `on_cluster!` the given operation on the cluster.
#[allow(clippy::match_same_arms, reason = "they pass for different reasons")]
fn rule(c: &Check<'_>, request: &mut Api) -> Result<Ruling, ResponseError> {
    let group = |id: &str| c.need(Read, Group, id).map(|()| Ruling::Pass);
    let txn = |id: &str| c.need(Write, TransactionalId, id).map(|()| Ruling::Pass);
    Ok(match request {
        Api::ApiVersions(_) | Api::SaslHandshake(_) | Api::SaslAuthenticate(_) => Ruling::Pass,
        // Their handlers check `Access` themselves, because of fetch sessions, topic auto-creation,
        // paging, or the host check that applies without an authorizer.
        Api::Fetch(_)
        | Api::Metadata(_)
        | Api::DescribeTopicPartitions(_)
        | Api::WriteTxnMarkers(_) => Ruling::Pass,
        Api::Produce(it) => topics::produce(c, it)?,
        Api::ListOffsets(it) => topics::list_offsets(c, it),
        Api::OffsetForLeaderEpoch(it) => topics::leader_epochs(c, it),
        Api::CreateTopics(it) => topics::create(c, it),
        Api::DeleteTopics(it) => topics::delete(c, it),
        Api::DeleteRecords(it) => topics::delete_records(c, it),
        Api::CreatePartitions(it) => topics::create_partitions(c, it),
        Api::DescribeProducers(it) => topics::producers(c, it),
        Api::FindCoordinator(it) => groups::find_coordinator(c, it)?,
        Api::JoinGroup(it) => group(&it.group_id)?,
        Api::SyncGroup(it) => group(&it.group_id)?,
        Api::Heartbeat(it) => group(&it.group_id)?,
        Api::LeaveGroup(it) => group(&it.group_id)?,
        Api::ConsumerGroupHeartbeat(it) => {
            groups::heartbeat(c, &it.group_id, it.subscribed_topic_names.iter().flatten())?
        }
        Api::ShareGroupHeartbeat(it) => {
            groups::heartbeat(c, &it.group_id, it.subscribed_topic_names.iter().flatten())?
        }
        // Its handler checks the creation of internal topics.
        Api::StreamsGroupHeartbeat(it) => groups::heartbeat(c, &it.group_id, it.topics())?,
        // The other handlers of share groups check the topics, which requests need not name.
        Api::ShareFetch(_) | Api::ShareAcknowledge(_) | Api::AlterShareGroupOffsets(_) => {
            request.group().map_or(Ok(Ruling::Pass), |it| group(it))?
        }
        Api::DeleteShareGroupOffsets(it) => {
            c.need(Delete, Group, &it.group_id).map(|()| Ruling::Pass)?
        }
        // These also check each group.
        Api::ShareGroupDescribe(_)
        | Api::DescribeShareGroupOffsets(_)
        | Api::StreamsGroupDescribe(_) => Ruling::Pass,
        Api::ConsumerGroupDescribe(it) => groups::consumer_describe(c, it),
        Api::DescribeGroups(it) => groups::describe(c, it),
        Api::ListGroups(_) => groups::list(c),
        Api::DeleteGroups(it) => groups::delete(c, it),
        Api::OffsetFetch(it) => groups::fetch_offsets(c, it)?,
        Api::OffsetCommit(it) => group(&it.group_id).map(|_| offsets!(c, OffsetCommit, it))?,
        Api::OffsetDelete(it) => match c.need(Delete, Group, &it.group_id) {
            Ok(()) => offsets!(c, OffsetDelete, it),
            Err(error) => respond!(OffsetDelete, |body| body.error_code = error.code()),
        },
        Api::InitProducerId(it) => txns::init(c, it)?,
        Api::AddPartitionsToTxn(it) => txns::add_partitions(c, it)?,
        Api::AddOffsetsToTxn(it) => txn(&it.transactional_id).and_then(|_| group(&it.group_id))?,
        Api::TxnOffsetCommit(it) => {
            txn(&it.transactional_id).and_then(|_| group(&it.group_id))?;
            offsets!(c, TxnOffsetCommit, it)
        }
        Api::EndTxn(it) => txn(&it.transactional_id)?,
        Api::DescribeTransactions(it) => txns::describe(c, it),
        Api::ListTransactions(_) => txns::list(c),
        Api::DescribeConfigs(it) => cluster::describe_configs(c, it),
        Api::AlterConfigs(it) => alter_configs!(c, AlterConfigs, it),
        Api::IncrementalAlterConfigs(it) => alter_configs!(c, IncrementalAlterConfigs, it),
        Api::DescribeCluster(_) => cluster::describe(c),
        Api::ListConfigResources(_) => on_cluster!(c, DescribeConfigs, ListConfigResources),
        Api::DescribeClientQuotas(_) => on_cluster!(c, DescribeConfigs, DescribeClientQuotas),
        Api::DescribeAcls(_) => on_cluster!(c, Describe, DescribeAcls),
        Api::DescribeUserScramCredentials(_) => {
            on_cluster!(c, Describe, DescribeUserScramCredentials)
        }
        Api::DescribeQuorum(_) => on_cluster!(c, Describe, DescribeQuorum),
        Api::DescribeLogDirs(_) => cluster::log_dirs(c),
        Api::ListPartitionReassignments(_) => on_cluster!(c, Describe, ListPartitionReassignments),
        Api::AlterPartitionReassignments(_) => on_cluster!(c, Alter, AlterPartitionReassignments),
        Api::AlterReplicaLogDirs(_) => c.need_on_cluster(Alter).map(|()| Ruling::Pass)?,
        Api::ElectLeaders(it) => cluster::elect_leaders(c, it),
        Api::UpdateFeatures(_)
        | Api::CreateAcls(_)
        | Api::DeleteAcls(_)
        | Api::AlterUserScramCredentials(_) => cluster::alter(c, Alter, request),
        Api::AlterClientQuotas(_) => cluster::alter(c, AlterConfigs, request),
    })
}

/// Applies the ACLs to requests.
#[derive(Debug, Clone)]
pub(crate) struct AuthorizeLayer(pub(crate) Arc<Broker>);

impl<S> Layer<S> for AuthorizeLayer {
    type Service = Authorize<S>;

    fn layer(&self, inner: S) -> Authorize<S> {
        let broker = self.0.clone();
        Authorize { inner, broker }
    }
}

/// The service of [`AuthorizeLayer`].
#[derive(Debug, Clone)]
pub(crate) struct Authorize<S> {
    inner: S,
    broker: Arc<Broker>,
}

impl<S> Service<AnyDecoded> for Authorize<S>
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
        let check = Check {
            broker: &self.broker,
            access: self.broker.access(&request.context),
            version: request.context.version,
        };
        if !check.access.is_restricted() {
            return Either::Right(self.inner.call(request));
        }
        let outcome = match rule(&check, &mut request.request) {
            Ok(Ruling::Pass) => return Either::Right(self.inner.call(request)),
            // Run the handler on the allowed items, then let `amend` edit its response.
            Ok(Ruling::Amend(amend)) => {
                return Either::Left(Box::pin(self.inner.call(request).map_ok(|mut ordered| {
                    let denied = ResponseError::TopicAuthorizationFailed.code();
                    ordered.answer = match ordered.answer {
                        // Both mean acks=0. With no response, only a close can report the denial.
                        Staged::Silent | Staged::Unsaid(_) => {
                            Staged::Close(CloseReason::UnacknowledgedError(denied))
                        }
                        staged => staged.map(amend),
                    };
                    ordered
                })));
            }
            Ok(Ruling::Respond(response)) => {
                let staged = Staged::Now(response);
                Ok(AnyOrdered::of(
                    staged,
                    check.version,
                    request.correlation_id,
                ))
            }
            Err(error) => reject(check.broker, &request, error),
        };
        Either::Left(Box::pin(ready(outcome)))
    }
}
