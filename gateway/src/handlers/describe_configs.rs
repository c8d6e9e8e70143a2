//! DescribeConfigs (key 32), versions 1 to 4. v1 adds synonyms; v3 adds types and documentation.
//!
//! A topic returns every config that Kafka lists. A broker returns Fencepost's keys, and Kafka's
//! keys that have no effect here. A group returns its consumer and share configs. Loggers and
//! client metrics have no configs.
//!
//! Difference from Kafka: a duplicate resource gets only one result.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coordinator::machine::group::offsets::TOMBSTONE_MS;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym,
};
use kafka_protocol::messages::{DescribeConfigsRequest, DescribeConfigsResponse};
use kafka_protocol::protocol::StrBytes;

use super::shared::config_resource::{self, Rejection, Resource};
use super::{stage_within_budget, text};
use crate::broker::Broker;
use crate::config::groups;
use crate::config::keys::kafka::{self, KAFKA_KEYS, KafkaKey};
use crate::config::keys::{self, Effect, Key, Kind, ranges};
use crate::config::mirror::is_mirror_config;
use crate::config::topic_config::TOPIC_KEYS;
use crate::config::topic_config::is_dynamic_in_effect;
use crate::config::topic_config::keys::{ConfigType, INTERNAL_KEYS, TopicKey, Use, find_dynamic};
use crate::protocol::api::{AnyResponse, RequestContext, Staged};

const NO_EFFECT: &str = "Has no effect in Fencepost.";

/// The source of a value, numbered as in Kafka's `ConfigSource`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(i8)]
enum Source {
    Topic = 1,
    Broker = 2,
    ClusterDefault = 3,
    StaticBroker = 4,
    Default = 5,
    Group = 8,
}

/// The optional fields that the client requested.
#[derive(Debug, Clone, Copy)]
struct Include {
    synonyms: bool,
    documentation: bool,
}

/// A config name. It is allocated only if it is not in a static table.
type Name = Cow<'static, str>;

/// Everything that a response can include about one config.
struct ConfigInfo {
    name: Name,
    config_type: ConfigType,
    documentation: Cow<'static, str>,
    read_only: bool,
    /// The value from each source, in order of precedence.
    values: Vec<(Name, String, Source)>,
    /// Whether the default has no broker-level key, and so is not listed as a synonym.
    omit_default_synonym: bool,
}

/// A requested resource.
#[derive(Debug)]
struct RequestedResource {
    kind: i8,
    name: StrBytes,
    /// The requested configs; `None` for all.
    keys: Option<BTreeSet<StrBytes>>,
}

pub(crate) fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: DescribeConfigsRequest,
) -> Staged<AnyResponse> {
    let include = Include {
        synonyms: request.include_synonyms,
        documentation: request.include_documentation,
    };
    let requested = deduplicate(request.resources);
    stage_within_budget(broker, context, move |broker| {
        let mut response = DescribeConfigsResponse::default();
        let results = requested
            .iter()
            .map(|requested| result(broker, requested, include));
        response.results = results.collect();
        AnyResponse::DescribeConfigs(Box::new(response.into()))
    })
}

/// Merges duplicate resources, taking the union of their keys.
fn deduplicate(resources: Vec<DescribeConfigsResource>) -> Vec<RequestedResource> {
    let mut all: Vec<RequestedResource> = Vec::new();
    let mut indexes = BTreeMap::new();
    for resource in resources {
        let (kind, name) = (resource.resource_type, resource.resource_name);
        // A null or empty list means all keys.
        let keys = resource.configuration_keys.filter(|keys| !keys.is_empty());
        let keys = keys.map(BTreeSet::from_iter);
        let index = *indexes.entry((kind, name.clone())).or_insert(all.len());
        match all.get_mut(index) {
            None => all.push(RequestedResource { kind, name, keys }),
            Some(requested) => {
                let both = requested.keys.take().zip(keys);
                requested.keys = both.map(|(mut all, more)| {
                    all.extend(more);
                    all
                });
            }
        }
    }
    all
}

fn result(
    broker: &Broker,
    requested: &RequestedResource,
    include: Include,
) -> DescribeConfigsResult {
    let mut result = DescribeConfigsResult::default();
    result.resource_type = requested.kind;
    result.resource_name = requested.name.clone();
    match describe(broker, requested) {
        Ok(configs) => {
            result.error_message = Some(StrBytes::default());
            let keys = requested.keys.as_ref();
            let is_wanted =
                |one: &ConfigInfo| keys.is_none_or(|keys| keys.contains(one.name.as_bytes()));
            let wanted = configs.into_iter().filter(is_wanted);
            result.configs = wanted.map(|one| entry(one, include)).collect();
        }
        Err(rejection) => {
            result.error_code = rejection.code.code();
            result.error_message = Some(StrBytes::from_string(rejection.message));
        }
    }
    result
}

fn describe(broker: &Broker, requested: &RequestedResource) -> Result<Vec<ConfigInfo>, Rejection> {
    if config_resource::has_no_configs(broker, requested.kind, &requested.name)? {
        return Ok(Vec::new());
    }
    match config_resource::find(broker, requested.kind, &requested.name)? {
        Resource::Topic(name) if broker.is_offsets_topic(&name) => {
            let configs = [
                ("cleanup.policy".to_owned(), "compact".to_owned()),
                ("delete.retention.ms".to_owned(), TOMBSTONE_MS.to_string()),
            ]
            .into();
            Ok(TOPIC_KEYS
                .iter()
                .map(|key| topic_config(broker, &configs, key))
                .collect())
        }
        Resource::Topic(name) => {
            if !broker.valid_topic_name(&name) {
                let message = format!("Topic name is invalid: {name:?}");
                return Err(Rejection::new(
                    ResponseError::InvalidTopicException,
                    message,
                ));
            }
            let topic = broker.topic_by_name(&requested.name).ok_or_else(|| {
                let message = "This server does not host this topic-partition.";
                Rejection::new(ResponseError::UnknownTopicOrPartition, message)
            })?;
            // Configs outside `TOPIC_KEYS` are returned only if the topic sets them.
            let is_set = |key: &&TopicKey| topic.configs.contains_key(key.name);
            let rows = TOPIC_KEYS.iter().chain(INTERNAL_KEYS.iter().filter(is_set));
            Ok(rows
                .map(|key| topic_config(broker, &topic.configs, key))
                .collect())
        }
        Resource::Group(group) => {
            let overrides = broker.group_configs(&group);
            let to_info = |name| group_config(broker, name, overrides.get(name));
            let choices = groups::choices().map(|it| group_choice(it, overrides.get(it.0)));
            let is_shown =
                |it: &&str| overrides.contains_key(*it) || !groups::INTERNAL_CONFIGS.contains(it);
            let numbers = groups::numbers().filter(is_shown).filter_map(to_info);
            Ok(numbers.chain(choices).collect())
        }
        Resource::ClusterDefault => {
            let configs = broker.broker_configs();
            // The cluster-wide defaults are stored under the empty broker name.
            let defaults = configs.get("").into_iter().flatten();
            let to_info = |(name, value): (&String, &String)| {
                dynamic_config(
                    name,
                    vec![(name.clone().into(), value.clone(), Source::ClusterDefault)],
                )
            };
            Ok(defaults.map(to_info).collect())
        }
        Resource::Broker => {
            let used = keys::all().filter(|key| key.effect == Effect::Used);
            let used = used.map(|key| broker_config(broker, key.name, key));
            let others = KAFKA_KEYS
                .iter()
                .filter_map(|key| kafka_config(broker, key));
            let configs = broker.broker_configs();
            let dynamic_configs = ["", &broker.id().0.to_string()].map(|name| configs.get(name));
            let dynamic_names = dynamic_configs
                .into_iter()
                .flatten()
                .flat_map(BTreeMap::keys);
            let unknown_keys: BTreeSet<_> = dynamic_names
                .filter(|name| kafka::find(name).is_none())
                .collect();
            let unknown_keys = unknown_keys.into_iter();
            let unknown_keys = unknown_keys
                .map(|name| dynamic_config(name, explicit_values(broker, name.clone())));
            Ok(used.chain(others).chain(unknown_keys).collect())
        }
    }
}

/// The name, effective value and [`Source`] of every config of a topic with these overrides.
pub(super) fn effective_configs(
    broker: &Broker,
    configs: &BTreeMap<String, String>,
) -> Vec<(&'static str, String, i8)> {
    let effective = TOPIC_KEYS.iter().filter_map(|key| {
        let (_, value, source) = topic_config(broker, configs, key)
            .values
            .into_iter()
            .next()?;
        Some((key.name, value, source.code()))
    });
    effective.collect()
}

fn topic_config(broker: &Broker, configs: &BTreeMap<String, String>, key: &TopicKey) -> ConfigInfo {
    let mut values = Vec::new();
    if let Some(value) = configs.get(key.name) {
        values.push((key.name.into(), value.clone(), Source::Topic));
    }
    if let Some(name) = key.broker {
        values.extend(explicit_values(broker, name));
    }
    let default = key.broker.unwrap_or(key.name);
    let is_archived = key.name == "remote.storage.enable" && broker.archives_by_default(configs);
    let value = if is_archived { "true" } else { key.default };
    values.push((default.into(), value.to_owned(), Source::Default));
    ConfigInfo {
        name: key.name.into(),
        config_type: key.config_type,
        documentation: match key.usage {
            Use::Rules(_) if key.needs_archive() && !broker.has_archive() => {
                format!("Has no effect without an archive. {}", key.doc).into()
            }
            Use::Rules(_) => key.doc.into(),
            Use::Fixed(_) => format!("{NO_EFFECT} {}", key.doc).into(),
        },
        read_only: is_mirror_config(key.name),
        values,
        omit_default_synonym: key.broker.is_none(),
    }
}

fn group_config(
    broker: &Broker,
    name: &'static str,
    group_value: Option<&String>,
) -> Option<ConfigInfo> {
    // The first of these broker keys supplies the default; the others bound the value.
    let [default, ..] = groups::broker_keys(name);
    let mut info = broker_config(broker, name, keys::find(&default)?);
    let group_value = group_value.map(|value| (name.into(), value.clone(), Source::Group));
    info.values.splice(..0, group_value);
    info.read_only = false;
    Some(info)
}

/// A group config that has no broker key.
fn group_choice(
    (name, default, allowed): (&'static str, &str, &str),
    value: Option<&String>,
) -> ConfigInfo {
    let own = value.map(|it| (name.into(), it.clone(), Source::Group));
    ConfigInfo {
        name: name.into(),
        config_type: default
            .parse::<bool>()
            .map_or(ConfigType::String, |_| ConfigType::Boolean),
        documentation: format!("It must be {allowed}.").into(),
        read_only: false,
        values: own
            .into_iter()
            .chain([(name.into(), default.to_owned(), Source::Default)])
            .collect(),
        omit_default_synonym: true,
    }
}

/// The explicitly set values of a broker config, in order of precedence.
fn explicit_values(broker: &Broker, name: impl Into<Name>) -> Vec<(Name, String, Source)> {
    let (name, configs) = (name.into(), broker.broker_configs());
    let dynamic_value = |broker: &str| Some(configs.get(broker)?.get(&*name)?.as_str());
    let values = [
        (dynamic_value(&broker.id().0.to_string()), Source::Broker),
        (dynamic_value(""), Source::ClusterDefault),
        (
            broker.config().settings.configured(&name),
            Source::StaticBroker,
        ),
    ];
    let to_entry =
        |(value, source): (Option<&str>, _)| Some((name.clone(), value?.to_owned(), source));
    values.into_iter().filter_map(to_entry).collect()
}

/// A dynamic broker config. As in Kafka, one of unknown type counts as a secret.
fn dynamic_config(name: &str, values: Vec<(Name, String, Source)>) -> ConfigInfo {
    let config_type = kafka::find(name).map(|key| key.config_type);
    let config_type = config_type.or_else(|| ranges::dynamic_type(name));
    ConfigInfo {
        name: name.to_owned().into(),
        config_type: config_type.unwrap_or(ConfigType::Password),
        documentation: keys::find(name)
            .filter(|_| is_dynamic_in_effect(name))
            .map_or(NO_EFFECT, |key| key.doc)
            .into(),
        read_only: false,
        values,
        omit_default_synonym: false,
    }
}

fn is_read_only(name: &str) -> bool {
    find_dynamic(name).is_none() && ranges::dynamic_type(name).is_none()
}

/// Describes a Kafka key that Fencepost ignores, or that is an alias of one of its own keys.
fn kafka_config(broker: &Broker, key: &'static KafkaKey) -> Option<ConfigInfo> {
    let Some(reason) = keys::ignored_because(key.name) else {
        let row = keys::find(key.name).filter(|row| row.name != key.name)?;
        return Some(broker_config(broker, key.name, row));
    };
    let mut values = explicit_values(broker, key.name);
    let default = key.default.into_iter();
    values.extend(default.map(|value| (key.name.into(), value.to_owned(), Source::Default)));
    Some(ConfigInfo {
        name: key.name.into(),
        config_type: key.config_type,
        documentation: Cow::Owned(format!("Has no effect in Fencepost: {reason}.")),
        read_only: is_read_only(key.name),
        values,
        omit_default_synonym: false,
    })
}

fn broker_config(broker: &Broker, name: &'static str, key: &'static Key) -> ConfigInfo {
    let mut values = explicit_values(broker, key.name);
    // As in Kafka, a broker without a rack reports null.
    if name != "broker.rack" {
        values.push((key.name.into(), key.default.to_owned(), Source::Default));
    }
    let own_type = || match key.kind {
        Kind::Int { max, .. } if max > i64::from(i32::MAX) => ConfigType::Long,
        Kind::Int { .. } => ConfigType::Int,
        Kind::Ratio | Kind::Rate => ConfigType::Double,
        Kind::Bool => ConfigType::Boolean,
        Kind::Text | Kind::Choice(_) | Kind::Any => ConfigType::String,
    };
    ConfigInfo {
        name: name.into(),
        config_type: kafka::find(name).map_or_else(own_type, |key| key.config_type),
        documentation: if is_read_only(name) || is_dynamic_in_effect(name) {
            key.doc.into()
        } else {
            format!("{} A dynamic value has no effect in Fencepost.", key.doc).into()
        },
        read_only: is_read_only(name),
        values,
        omit_default_synonym: false,
    }
}

fn entry(info: ConfigInfo, include: Include) -> DescribeConfigsResourceResult {
    let mut entry = DescribeConfigsResourceResult::default();
    entry.name = text(&info.name);
    entry.read_only = info.read_only;
    entry.config_type = info.config_type.code();
    entry.value = None;
    entry.is_sensitive = info.config_type == ConfigType::Password;
    let is_sensitive = entry.is_sensitive;
    let redact = |value: &str| (!is_sensitive).then(|| text(value));
    entry.config_source = Source::Default.code();
    entry.documentation = None;
    if include.documentation {
        entry.documentation = Some(StrBytes::from_string(info.documentation.into_owned()));
    }
    if let Some((_, value, source)) = info.values.first() {
        entry.value = redact(value);
        entry.config_source = source.code();
    }
    if include.synonyms {
        let omit_default = info.omit_default_synonym;
        let values = info.values.into_iter();
        let values = values.filter(|(.., source)| !(omit_default && *source == Source::Default));
        entry.synonyms = values
            .map(|(name, value, source)| {
                let mut synonym = DescribeConfigsSynonym::default();
                synonym.name = text(&name);
                synonym.value = redact(&value);
                synonym.source = source.code();
                synonym
            })
            .collect();
    }
    entry
}

impl Source {
    fn code(self) -> i8 {
        match self {
            Self::Topic => 1,
            Self::Broker => 2,
            Self::ClusterDefault => 3,
            Self::StaticBroker => 4,
            Self::Default => 5,
            Self::Group => 8,
        }
    }
}
