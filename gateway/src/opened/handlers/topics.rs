//! Metadata, DescribeConfigs and DescribeLogDirs.

use std::collections::{BTreeMap, BTreeSet};

use gateway_client::topics::str_bytes;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{
    DescribeConfigsRequest, DescribeConfigsResponse, DescribeLogDirsRequest,
    DescribeLogDirsResponse, MetadataRequest, MetadataResponse,
};

use super::BROKER;
use crate::broker::AdvertisedAddress;
use crate::handlers::shared::config_resource::TOPIC;
use crate::opened::Opened;
use crate::opened::topics::{POLICY, Topic, is_internal};

const TOPIC_SOURCE: i8 = 1;
const DEFAULT_SOURCE: i8 = 5;

fn describe(name: &str, topic: &Topic) -> MetadataResponseTopic {
    let mut result = MetadataResponseTopic::default()
        .with_name(Some(str_bytes(name).into()))
        .with_topic_id(topic.id)
        .with_is_internal(is_internal(name));
    for (index, partition) in (0..).zip(&topic.partitions) {
        let it = result.partitions.push_mut(Default::default());
        it.partition_index = index;
        it.replica_nodes = vec![BROKER];
        if partition.is_missing() {
            it.error_code = ResponseError::LeaderNotAvailable.code();
            it.leader_id = (-1).into();
        } else {
            it.leader_id = BROKER;
            it.isr_nodes.extend((!partition.is_stale).then_some(BROKER));
        }
    }
    result
}

impl Topic {
    /// Values and their sources. Unless the topic says otherwise it keeps everything, or an import
    /// could delete what it has rescued.
    fn all_configs(&self, name: &str) -> BTreeMap<&str, (&str, i8)> {
        let policy = ["delete", "compact"][usize::from(is_internal(name))];
        let assumed = [
            (POLICY, policy),
            ("retention.ms", "-1"),
            ("retention.bytes", "-1"),
        ];
        let assumed = assumed.map(|it| (it.0, (it.1, DEFAULT_SOURCE)));
        let own = self
            .configs
            .iter()
            .map(|it| (&**it.0, (&**it.1, TOPIC_SOURCE)));
        let mut all: BTreeMap<_, _> = assumed.into_iter().chain(own).collect();
        if self.lacks_policy() {
            all.remove(POLICY);
        }
        all
    }
}

impl Opened {
    pub(super) fn metadata(
        &self,
        request: &MetadataRequest,
        version: i16,
        address: &AdvertisedAddress,
    ) -> MetadataResponse {
        let mut response = MetadataResponse::default()
            .with_cluster_id(Some(str_bytes(&self.cluster_id)))
            .with_controller_id(BROKER);
        let broker = response.brokers.push_mut(Default::default());
        broker.node_id = BROKER;
        broker.host = str_bytes(&address.host);
        broker.port = address.port.into();
        let Some(wanted) = (request.topics.as_ref()).filter(|it| version > 0 || !it.is_empty())
        else {
            response
                .topics
                .extend(self.topics.iter().map(|it| describe(it.0, it.1)));
            return response;
        };
        let mut seen = BTreeSet::new();
        for it in wanted {
            let name = it.name.as_ref().map(|it| it.as_str());
            let name = self.names.get(&it.topic_id).map(String::as_str).or(name);
            let (error, found) = match name {
                Some(name) => (
                    ResponseError::UnknownTopicOrPartition,
                    self.topics.get_key_value(name),
                ),
                None => (ResponseError::UnknownTopicId, None),
            };
            match found {
                Some((name, topic)) => response
                    .topics
                    .extend(seen.insert(name).then(|| describe(name, topic))),
                None => response.topics.push(
                    MetadataResponseTopic::default()
                        .with_name(it.name.clone().or((version < 12).then(Default::default)))
                        .with_topic_id(it.topic_id)
                        .with_error_code(error.code()),
                ),
            }
        }
        response
    }

    /// Only topics have configs.
    pub(super) fn configs(&self, request: &DescribeConfigsRequest) -> DescribeConfigsResponse {
        let mut response = DescribeConfigsResponse::default();
        let mut seen = BTreeSet::new();
        let wanted = request.resources.iter();
        for wanted in wanted.filter(|it| seen.insert((it.resource_type, &it.resource_name))) {
            let result = response.results.push_mut(Default::default());
            result.resource_type = wanted.resource_type;
            result.resource_name = wanted.resource_name.clone();
            result.error_message = None;
            if wanted.resource_type != TOPIC {
                continue;
            }
            let Some(topic) = self.topics.get(wanted.resource_name.as_str()) else {
                result.error_code = ResponseError::UnknownTopicOrPartition.code();
                continue;
            };
            let keys = wanted.configuration_keys.as_deref().unwrap_or_default();
            for (key, (value, source)) in topic.all_configs(&wanted.resource_name) {
                if keys.is_empty() || keys.iter().any(|it| it.as_str() == key) {
                    let config = result.configs.push_mut(Default::default());
                    config.name = str_bytes(key);
                    config.value = Some(str_bytes(value));
                    config.config_source = source;
                    config.read_only = true;
                }
            }
        }
        response
    }

    pub(super) fn sizes(&self, request: &DescribeLogDirsRequest) -> DescribeLogDirsResponse {
        let wanted: Option<BTreeSet<_>> = request.topics.as_ref().map(|topics| {
            let all = topics
                .iter()
                .flat_map(|it| it.partitions.iter().map(|n| (it.topic.as_str(), *n)));
            all.collect()
        });
        let mut response = DescribeLogDirsResponse::default();
        let dir = response.results.push_mut(Default::default());
        dir.log_dir = "/".into();
        for (name, topic) in &self.topics {
            let result = dir.topics.push_mut(Default::default());
            result.name = str_bytes(name).into();
            for (index, partition) in (0..).zip(&topic.partitions) {
                if wanted.as_ref().is_none_or(|it| it.contains(&(name, index)))
                    && let Some(size) = partition.bytes()
                {
                    let it = result.partitions.push_mut(Default::default());
                    it.partition_index = index;
                    it.partition_size = size.cast_signed();
                }
            }
        }
        dir.topics.retain(|it| !it.partitions.is_empty());
        response
    }
}
