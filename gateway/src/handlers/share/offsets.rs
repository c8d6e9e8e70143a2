//! DescribeShareGroupOffsets (90), AlterShareGroupOffsets (91) and DeleteShareGroupOffsets (92).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coordinator::machine::acl::Operation::{Describe, Read};
use coordinator::machine::acl::Resource;
use coordinator::machine::group::consumer::ConsumerError;
use coordinator::machine::group::share::ShareGroup;
use coordinator::service::groups::PendingWrite;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages as kp;
use kafka_protocol::messages::describe_share_group_offsets_request as describing;
use kafka_protocol::protocol::StrBytes;

use super::{Key, authorize_topic, check_enabled, code_of, find_group, find_log, require};
use crate::broker::link::message::{Request, Response};
use crate::broker::{Broker, HostedTopic};
use crate::handlers::{build_within_budget, error_code};
use crate::protocol::api::{AnyResponse, RequestContext, Staged};
use crate::protocol::wire::share::OffsetsResponse;
use crate::security::Access;

/// The log start offset and the high watermark.
type LogRange = (i64, i64);

pub(crate) fn describe(
    broker: &Arc<Broker>,
    context: &RequestContext,
    mut request: kp::DescribeShareGroupOffsetsRequest,
) -> Staged<AnyResponse> {
    let (broker, access, version) = (broker.clone(), broker.access(context), context.version);
    let mut seen = BTreeSet::new();
    request.groups.retain(|it| seen.insert(it.group_id.clone()));
    Staged::Later(Box::pin(async move {
        let mut groups = Vec::new();
        for id in request.groups.iter().map(|it| &it.group_id) {
            let find = async {
                let group = find_group(&broker, &access, id)?;
                broker
                    .confirm_coordinator(id)
                    .await
                    .map_err(error_code::group)?;
                Ok::<_, ResponseError>(group.unwrap_or_default())
            };
            groups.push(find.await);
        }
        let started = groups
            .iter()
            .flatten()
            .flat_map(|it| it.started())
            .filter(|_| version > 0);
        let keys = Vec::from_iter(started.map(|it| it.0).collect::<BTreeSet<_>>());
        let ranges = ranges(&broker, keys).await;
        build_within_budget(&broker, version, |broker| {
            let mut response = OffsetsResponse::default();
            for group in request.groups.iter().zip(&groups) {
                add_group(&mut response, (broker, &access), group, &ranges);
            }
            AnyResponse::DescribeShareGroupOffsets(Box::new(response.into()))
        })
        .await
    }))
}

fn add_group(
    response: &mut OffsetsResponse,
    (broker, access): (&Broker, &Access),
    (requested, share): (
        &describing::DescribeShareGroupOffsetsRequestGroup,
        &Result<Arc<ShareGroup>, ResponseError>,
    ),
    ranges: &BTreeMap<Key, LogRange>,
) {
    let group = response.v0.groups.push_mut(Default::default());
    (group.group_id, group.error_code) = (requested.group_id.clone(), code_of(share));
    let Ok(share) = share else { return };
    let topics: Vec<(StrBytes, Vec<i32>)> = match &requested.topics {
        Some(named) => named
            .iter()
            .map(|it| (it.topic_name.0.clone(), it.partitions.clone()))
            .collect(),
        None => (share.topic_ids().filter_map(|id| broker.topic_by_id(id)))
            .filter(|it| access.allows(Describe, Resource::Topic, &it.name))
            .map(|it| (it.name.clone(), (0..).take(it.partitions.len()).collect()))
            .collect(),
    };
    let routing = broker.routing();
    for (name, numbers) in topics {
        let allowed = authorize_topic(access, Describe, &name);
        let hosted = allowed.ok().and_then(|()| broker.topic_by_name(&name));
        let topic = group.topics.push_mut(Default::default());
        topic.topic_name = name.into();
        topic.topic_id = hosted.as_ref().map(|it| it.id).unwrap_or_default();
        for number in numbers {
            let key = (topic.topic_id, number);
            let (progress, range) = (share.progress(key), ranges.get(&key));
            let log = hosted.as_ref().and_then(|it| it.any_partition(number));
            let it = topic.partitions.push_mut(Default::default());
            (it.partition_index, it.error_code) = (number, code_of(&allowed));
            it.start_offset = progress.map_or(-1, |it| it.start_offset);
            it.leader_epoch = log.map_or(0, |it| routing.leader(it).1);
            response.lags.push(
                progress
                    .zip(range)
                    .map_or(-1, |(it, log)| it.lag(log.0, log.1)),
            );
        }
    }
}

/// The ranges of the partitions whose leader responds.
async fn ranges(broker: &Broker, keys: Vec<Key>) -> BTreeMap<Key, LogRange> {
    let mut ranges = BTreeMap::from_iter(local_ranges(broker, &keys));
    if let Some(link) = broker.cluster_link().filter(|_| ranges.len() < keys.len()) {
        for (_, response) in link.call_all(&Request::LogRanges(keys)).await {
            if let Ok(Response::LogRanges(remote)) = response {
                ranges.extend(remote);
            }
        }
    }
    ranges
}

pub(crate) fn local_ranges(broker: &Broker, keys: &[Key]) -> Vec<(Key, LogRange)> {
    let range = |key: &Key| {
        let visible = find_log(broker, &Access::default(), *key).ok()?.1.visible();
        Some((*key, (visible.log_start, visible.high_watermark)))
    };
    keys.iter().filter_map(range).collect()
}

pub(crate) fn alter(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: kp::AlterShareGroupOffsetsRequest,
) -> Staged<AnyResponse> {
    let (broker, access) = (broker.clone(), broker.access(context));
    let (mut response, mut offsets) = (kp::AlterShareGroupOffsetsResponse::default(), Vec::new());
    for requested in request.topics {
        let hosted = find_topic(&broker, &access, &requested.topic_name);
        let topic = response.responses.push_mut(Default::default());
        topic.topic_name = requested.topic_name;
        topic.topic_id = hosted.as_ref().map(|it| it.id).unwrap_or_default();
        for partition in requested.partitions {
            let (number, unknown) = (
                partition.partition_index,
                ResponseError::UnknownTopicOrPartition,
            );
            let found = hosted
                .clone()
                .and_then(|it| require(it.any_partition(number).is_some(), unknown));
            let it = topic.partitions.push_mut(Default::default());
            (it.partition_index, it.error_code) = (number, code_of(&found));
            offsets.extend(found.map(|()| ((topic.topic_id, number), partition.start_offset)));
        }
    }
    Staged::Later(Box::pin(async move {
        let id = &request.group_id;
        if let Err(error) = change(&broker, id, || broker.groups().reset_share(id, &offsets)).await
        {
            (response.error_code, response.responses) = (error.code(), Vec::new());
        }
        AnyResponse::AlterShareGroupOffsets(Box::new(response))
    }))
}

pub(crate) fn delete(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: kp::DeleteShareGroupOffsetsRequest,
) -> Staged<AnyResponse> {
    let (broker, access) = (broker.clone(), broker.access(context));
    Staged::Later(Box::pin(async move {
        let (id, names) = (
            &request.group_id,
            request.topics.iter().map(|it| &it.topic_name),
        );
        let found: Vec<_> = names
            .map(|it| find_topic(&broker, &access, it).map(|it| it.id))
            .collect();
        let ids = found.iter().flatten().copied().collect();
        let deleted = change(&broker, id, || broker.groups().forget_share(id, &ids)).await;
        let mut response =
            kp::DeleteShareGroupOffsetsResponse::default().with_error_code(code_of(&deleted));
        for (requested, found) in request.topics.into_iter().zip(found) {
            let Ok(deleted) = &deleted else { break };
            let unknown = ResponseError::UnknownTopicOrPartition;
            let it = response.responses.push_mut(Default::default());
            (it.topic_name, it.topic_id) = (requested.topic_name, found.unwrap_or_default());
            it.error_code =
                code_of(&found.and_then(|id| deleted.binary_search(&id).or(Err(unknown))));
        }
        AnyResponse::DeleteShareGroupOffsets(Box::new(response))
    }))
}

fn find_topic(
    broker: &Broker,
    access: &Access,
    name: &StrBytes,
) -> Result<Arc<HostedTopic>, ResponseError> {
    authorize_topic(access, Read, name)?;
    broker.find_topic(name).map_err(error_code::no_topic)
}

/// Makes a change to a group, and waits until it is durable.
async fn change<R>(
    broker: &Broker,
    group: &str,
    prepare: impl FnOnce() -> Result<(R, PendingWrite), ConsumerError>,
) -> Result<R, ResponseError> {
    check_enabled(broker)?;
    require(!group.is_empty(), ResponseError::InvalidGroupId)?;
    let (result, write) = prepare().map_err(|it| error_code::consumer(&it))?;
    write.durable().await.map_err(error_code::group)?;
    Ok(result)
}
