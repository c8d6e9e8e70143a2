//! Reads and sets the configs of topics, brokers and groups.

use std::collections::BTreeMap;

use gateway_formats::import::{PROMOTED_CONFIG, SOURCE_CONFIG};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, DescribeConfigsRequest, IncrementalAlterConfigsRequest,
    ListConfigResourcesRequest,
};
use serde::Serialize;

use super::Client;
use super::error::{ClientError, check, check_with_message};
use super::topics::str_bytes;

/// The resource types of topics, brokers and groups.
pub const TOPIC_RESOURCE: i8 = 2;
const BROKER_RESOURCE: i8 = 4;
pub const GROUP_RESOURCE: i8 = 32;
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
    #[serde(rename = "DYNAMIC_GROUP_CONFIG")]
    Group,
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
            8 => Self::Group,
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
            Self::Group => "DYNAMIC_GROUP_CONFIG",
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
    for (_, configs) in describe(client, None, TOPIC_RESOURCE, topics, with_docs).await? {
        rows.extend(configs?.into_values());
    }
    Ok(rows)
}

/// The configs of each topic, or why they cannot be read.
pub async fn by_topic(
    client: &mut Client,
    topics: &[String],
) -> Result<BTreeMap<String, Result<ConfigMap, ClientError>>, ClientError> {
    by_name(client, TOPIC_RESOURCE, topics).await
}

async fn by_name(
    client: &mut Client,
    kind: i8,
    names: &[String],
) -> Result<BTreeMap<String, Result<ConfigMap, ClientError>>, ClientError> {
    let omitted = |name| ClientError::Rejected(format!("the response omits the configs of {name}"));
    let mut all: BTreeMap<_, _> = names
        .iter()
        .map(|it| (it.clone(), Err(omitted(it))))
        .collect();
    all.extend(describe(client, None, kind, names, false).await?);
    Ok(all)
}

/// The configs of one of the cluster's brokers.
pub async fn for_any_broker(client: &mut Client) -> Result<ConfigMap, ClientError> {
    let no_broker = || ClientError::Rejected("the cluster describes no broker".to_owned());
    let mut outcome = Err(no_broker());
    for (id, address) in client.brokers().await? {
        outcome = describe(
            client,
            Some(&address),
            BROKER_RESOURCE,
            &[id.to_string()],
            false,
        )
        .await;
        if outcome.is_ok() {
            break;
        }
    }
    outcome?.pop().ok_or_else(no_broker)?.1
}

/// The configs of each group, or why they cannot be read. Kafka before 4.0 has none.
pub async fn by_group(
    client: &mut Client,
    groups: &[String],
) -> Result<BTreeMap<String, Result<ConfigMap, ClientError>>, ClientError> {
    if !client
        .supports::<ConsumerGroupDescribeRequest>(None, 0)
        .await?
    {
        return Ok(groups
            .iter()
            .map(|it| (it.clone(), Ok(ConfigMap::new())))
            .collect());
    }
    let mut all = by_name(client, GROUP_RESOURCE, groups).await?;
    for configs in all.values_mut() {
        // The broker does not know the resource type.
        if configs
            .as_ref()
            .is_err_and(|it| it.is(ResponseError::InvalidRequest))
        {
            *configs = Ok(ConfigMap::new());
        }
    }
    Ok(all)
}

/// The groups that have configs, even if they do not exist. It is empty for Kafka before 4.1, and
/// for a client that may not list them.
pub async fn configured_groups(client: &mut Client) -> Result<Vec<String>, ClientError> {
    if !client
        .supports::<ListConfigResourcesRequest>(None, 1)
        .await?
    {
        return Ok(Vec::new());
    }
    let request = ListConfigResourcesRequest::default().with_resource_types(vec![GROUP_RESOURCE]);
    let response = client.call(None, |_| request).await?;
    let hidden = [
        ResponseError::ClusterAuthorizationFailed,
        ResponseError::UnsupportedVersion,
    ];
    if hidden.iter().all(|it| it.code() != response.error_code) {
        check(response.error_code, || "ListConfigResources".to_owned())?;
    }
    let groups = response.config_resources.iter();
    Ok(groups.map(|it| it.resource_name.to_string()).collect())
}

/// Sets or only validates configs of a resource of type `kind`. An error starts with `context`.
pub async fn set(
    client: &mut Client,
    kind: i8,
    name: &str,
    configs: &BTreeMap<String, String>,
    validate_only: bool,
    context: &str,
) -> Result<(), ClientError> {
    let configs = configs.iter().map(|(key, value)| {
        AlterableConfig::default()
            .with_name(str_bytes(key))
            .with_value(Some(str_bytes(value)))
    });
    let resource = AlterConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(str_bytes(name))
        .with_configs(configs.collect());
    let request = IncrementalAlterConfigsRequest::default()
        .with_resources(vec![resource])
        .with_validate_only(validate_only);
    for it in client.call(None, |_| request).await?.responses {
        check_with_message(it.error_code, it.error_message.as_ref(), || {
            context.to_owned()
        })?;
    }
    Ok(())
}

/// Describes resources of type `kind`. Only a broker's configs need its address.
async fn describe(
    client: &mut Client,
    broker: Option<&str>,
    kind: i8,
    names: &[String],
    with_docs: bool,
) -> Result<Vec<(String, Result<ConfigMap, ClientError>)>, ClientError> {
    let kind_name = match kind {
        TOPIC_RESOURCE => "topic",
        GROUP_RESOURCE => "group",
        _ => "broker",
    };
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
