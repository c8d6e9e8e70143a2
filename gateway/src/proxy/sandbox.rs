//! Rejects the requests that would change something outside the [`Sandbox`] of a drill.

use std::cell::RefCell;

use kafka_protocol::error::ResponseError;

use super::Proxy;
use super::request::{Action, Request};
use crate::client::error::ClientError;
use crate::client::sandbox::{Kind, Resource, Sandbox};
use crate::handlers::shared::config_resource::TOPIC;
use crate::protocol::api::{ADD_PARTITIONS_BATCHED_FROM, AnyRequest as Api, api_name};
use crate::protocol::facts::TopicNames;

/// What a request changes; `None` if it changes the cluster itself. A new API is rejected until it
/// is listed here.
fn changes(request: &Api, version: i16, names: &dyn TopicNames) -> Option<Vec<Resource>> {
    let topic = |name: &str| (Kind::Topic, name.to_owned());
    let group = |name: &str| (Kind::Group, name.to_owned());
    let configs = |kind, name: &str| (kind == TOPIC).then(|| topic(name));
    let ids = request
        .transactional_id()
        .map(|it| (Kind::TransactionalId, it.to_string()));
    let ids = ids.into_iter().chain(request.group().map(|it| group(it)));
    Some(match request {
        Api::AddPartitionsToTxn(_) if version >= ADD_PARTITIONS_BATCHED_FROM => return None,
        Api::Produce(_) | Api::AddPartitionsToTxn(_) => {
            let all = RefCell::new(ids.collect::<Vec<_>>());
            request.any_topic_name(names, &|name| {
                all.borrow_mut().push(topic(name));
                false
            });
            all.into_inner()
        }
        Api::InitProducerId(_)
        | Api::AddOffsetsToTxn(_)
        | Api::TxnOffsetCommit(_)
        | Api::EndTxn(_)
        | Api::JoinGroup(_)
        | Api::SyncGroup(_)
        | Api::Heartbeat(_)
        | Api::LeaveGroup(_)
        | Api::ConsumerGroupHeartbeat(_)
        | Api::ShareGroupHeartbeat(_)
        | Api::StreamsGroupHeartbeat(_)
        | Api::ShareFetch(_)
        | Api::ShareAcknowledge(_)
        | Api::OffsetCommit(_) => ids.collect(),
        Api::OffsetDelete(it) => vec![group(&it.group_id)],
        Api::DeleteGroups(it) => it.groups_names.iter().map(|it| group(it)).collect(),
        Api::DeleteRecords(it) => it.topics.iter().map(|it| topic(&it.name)).collect(),
        Api::CreatePartitions(it) => it.topics.iter().map(|it| topic(&it.name)).collect(),
        Api::DeleteTopics(it) => {
            let entries = it.topics.iter().map(|it| match &it.name {
                Some(name) if it.topic_id.is_nil() => topic(name),
                _ => topic(&names.topic_name(it.topic_id).unwrap_or_default()),
            });
            entries
                .chain(it.topic_names.iter().map(|it| topic(it)))
                .collect()
        }
        Api::AlterConfigs(it) => {
            return it
                .resources
                .iter()
                .map(|it| configs(it.resource_type, &it.resource_name))
                .collect();
        }
        Api::IncrementalAlterConfigs(it) => {
            return it
                .resources
                .iter()
                .map(|it| configs(it.resource_type, &it.resource_name))
                .collect();
        }
        Api::ApiVersions(_)
        | Api::Metadata(_)
        | Api::CreateTopics(_)
        | Api::Fetch(_)
        | Api::FindCoordinator(_)
        | Api::OffsetFetch(_)
        | Api::OffsetForLeaderEpoch(_) => Vec::new(),
        _ => {
            let name = api_name(request.key());
            (name.starts_with("List") || name.contains("Describe")).then(Vec::new)?
        }
    })
}

pub(super) async fn confine(
    sandbox: &Sandbox,
    proxy: &Proxy,
    request: Request,
) -> anyhow::Result<Request> {
    if request.action != Action::Relay {
        return Ok(request);
    }
    match admit(sandbox, proxy, &request).await {
        Ok(()) => Ok(request),
        Err(error) => {
            sandbox.report(error);
            request.reject(ResponseError::PolicyViolation)
        }
    }
}

async fn admit(sandbox: &Sandbox, proxy: &Proxy, request: &Request) -> Result<(), ClientError> {
    let (key, version) = (request.head.key, request.head.version);
    let changed = request
        .body
        .as_ref()
        .and_then(|it| changes(it, version, &proxy.topology));
    let forbidden = || {
        ClientError::Usage(format!(
            "the application sent {} v{version}, which could change what existed before",
            api_name(key)
        ))
    };
    let client = &mut proxy.own_client();
    for resource in changed.ok_or_else(forbidden)? {
        sandbox.admit(client, resource).await?;
    }
    // None of these requests changes a topic that exists.
    match &request.body {
        Some(Api::CreateTopics(it)) if !it.validate_only => {
            for topic in &it.topics {
                sandbox.claim_topic(client, topic.clone(), true).await?;
            }
        }
        Some(Api::Metadata(it)) if it.allow_auto_topic_creation => {
            for topic in it.topics.as_deref().unwrap_or_default() {
                let name = topic.name.clone().unwrap_or_default();
                sandbox
                    .claim_topic(client, sandbox.default_topic().with_name(name), false)
                    .await?;
            }
        }
        // The coordinator creates these.
        Some(Api::StreamsGroupHeartbeat(it)) => {
            for name in it.internal_topics() {
                let topic = sandbox.default_topic().with_name(name.clone());
                sandbox.claim_topic(client, topic, true).await?;
            }
        }
        _ => {}
    }
    Ok(())
}
