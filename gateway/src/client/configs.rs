//! Reads the configs of topics, brokers and groups with DescribeConfigs.

use std::collections::BTreeMap;

use kafka_protocol::messages::DescribeConfigsRequest;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;
use serde::Serialize;

use super::Client;
use super::error::{ClientError, check_with_message};
use super::topics::str_bytes;
use crate::protocol::import::{PROMOTED_CONFIG, SOURCE_CONFIG};

/// The resource types of topics, brokers and groups.
pub const TOPIC_RESOURCE: i8 = 2;
const BROKER_RESOURCE: i8 = 4;
const GROUP_RESOURCE: i8 = 32;
/// The source of a config that was set on a group.
const DYNAMIC_GROUP_CONFIG: i8 = 8;
/// Maximum number of resources per request.
const RESOURCES_PER_REQUEST: usize = 500;

/// The configs of one resource, by key.
pub type ConfigMap = BTreeMap<String, Config>;

/// Kafka's config source: where a value comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub enum Source {
    #[serde(rename = "DYNAMIC_TOPIC_CONFIG")]
    Topic,
    #[serde(rename = "DYNAMIC_BROKER_CONFIG")]
    Broker,
    #[serde(rename = "DYNAMIC_DEFAULT_BROKER_CONFIG")]
    EveryBroker,
    #[serde(rename = "STATIC_BROKER_CONFIG")]
    File,
    #[serde(rename = "DEFAULT_CONFIG")]
    Default,
    #[default]
    #[serde(rename = "UNKNOWN")]
    Unknown,
}

impl Source {
    fn new(code: i8) -> Self {
        match code {
            1 => Self::Topic,
            2 => Self::Broker,
            3 => Self::EveryBroker,
            4 => Self::File,
            5 => Self::Default,
            _ => Self::Unknown,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Topic => "DYNAMIC_TOPIC_CONFIG",
            Self::Broker => "DYNAMIC_BROKER_CONFIG",
            Self::EveryBroker => "DYNAMIC_DEFAULT_BROKER_CONFIG",
            Self::File => "STATIC_BROKER_CONFIG",
            Self::Default => "DEFAULT_CONFIG",
            Self::Unknown => "UNKNOWN",
        }
    }
}

/// A config of a topic.
#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Config {
    pub topic: String,
    pub key: String,
    /// `None` for a sensitive config.
    pub value: Option<String>,
    pub source: Source,
    pub read_only: bool,
    pub documentation: Option<String>,
}

/// The value of one config.
pub fn value<'a>(configs: &'a ConfigMap, key: &str) -> Option<&'a str> {
    configs.get(key)?.value.as_deref()
}

/// Whether the topic is a read-only mirror of another cluster's, not yet promoted to be writable.
pub fn is_mirror(configs: &ConfigMap) -> bool {
    configs.contains_key(SOURCE_CONFIG) && !configs.contains_key(PROMOTED_CONFIG)
}

/// Whether these are the configs of a compacted topic.
pub fn is_compacted(configs: &ConfigMap) -> bool {
    value(configs, "cleanup.policy").is_some_and(|policy| policy.contains("compact"))
}

/// Every config of `topics`, in order of topics as given and of keys.
pub async fn list_for_topics(
    client: &mut Client,
    topics: &[String],
    with_docs: bool,
) -> Result<Vec<Config>, ClientError> {
    let mut rows = Vec::new();
    for (_, configs) in describe(client, None, topics, with_docs).await? {
        rows.extend(configs?.into_values());
    }
    Ok(rows)
}

/// The configs of each topic, or why they cannot be read.
pub async fn by_topic(
    client: &mut Client,
    topics: &[String],
) -> Result<BTreeMap<String, Result<ConfigMap, ClientError>>, ClientError> {
    let omitted =
        |topic| ClientError::Rejected(format!("the response omits the configs of {topic}"));
    let mut all: BTreeMap<_, _> = topics
        .iter()
        .map(|it| (it.clone(), Err(omitted(it))))
        .collect();
    all.extend(describe(client, None, topics, false).await?);
    Ok(all)
}

/// The configs of one of the cluster's brokers.
pub async fn for_any_broker(client: &mut Client) -> Result<ConfigMap, ClientError> {
    let no_broker = || ClientError::Rejected("the cluster describes no broker".to_owned());
    let mut outcome = Err(no_broker());
    for (id, address) in client.brokers().await? {
        outcome = describe(client, Some(&address), &[id.to_string()], false).await;
        if outcome.is_ok() {
            break;
        }
    }
    outcome?.pop().ok_or_else(no_broker)?.1
}

/// The configs that were set on a group, as `KEY=VALUE`.
pub async fn group_overrides(client: &mut Client, group: &str) -> Result<Vec<String>, ClientError> {
    let resource = DescribeConfigsResource::default().with_resource_type(GROUP_RESOURCE);
    let resource = resource
        .with_resource_name(str_bytes(group))
        .with_configuration_keys(None);
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let mut overrides = Vec::new();
    for result in client.call(None, |_| request).await?.results {
        let context = || format!("configs of group {group}");
        check_with_message(result.error_code, result.error_message.as_ref(), context)?;
        let group_configs = result
            .configs
            .iter()
            .filter(|it| it.config_source == DYNAMIC_GROUP_CONFIG);
        overrides.extend(
            group_configs.map(|it| format!("{}={}", it.name, it.value.as_deref().unwrap_or(""))),
        );
    }
    Ok(overrides)
}

/// Describes topics or, given its address, a broker.
async fn describe(
    client: &mut Client,
    broker: Option<&str>,
    names: &[String],
    with_docs: bool,
) -> Result<Vec<(String, Result<ConfigMap, ClientError>)>, ClientError> {
    let (kind, kind_name) =
        broker.map_or((TOPIC_RESOURCE, "topic"), |_| (BROKER_RESOURCE, "broker"));
    let mut all = Vec::new();
    for names in names.chunks(RESOURCES_PER_REQUEST) {
        let resources = names.iter().map(|name| {
            DescribeConfigsResource::default()
                .with_resource_type(kind)
                .with_resource_name(str_bytes(name))
                .with_configuration_keys(None)
        });
        let request = DescribeConfigsRequest::default().with_resources(resources.collect());
        let build = |version| request.with_include_documentation(with_docs && version >= 3);
        for result in client.call(broker, build).await?.results {
            let name = result.resource_name.as_str();
            let context = || format!("configs of {kind_name} {name}");
            let configs = result
                .configs
                .iter()
                .map(|it| (it.name.to_string(), to_config(name, it)));
            let checked =
                check_with_message(result.error_code, result.error_message.as_ref(), context);
            all.push((name.to_owned(), checked.map(|()| configs.collect())));
        }
    }
    Ok(all)
}

fn to_config(topic: &str, config: &DescribeConfigsResourceResult) -> Config {
    let shown = config.value.as_ref().filter(|_| !config.is_sensitive);
    Config {
        topic: topic.to_owned(),
        key: config.name.to_string(),
        value: shown.map(ToString::to_string),
        source: Source::new(config.config_source),
        read_only: config.read_only,
        documentation: config.documentation.as_ref().map(ToString::to_string),
    }
}
