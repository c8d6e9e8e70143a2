//! Config resources, shared by DescribeConfigs, AlterConfigs and IncrementalAlterConfigs.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::BrokerId;
use kafka_protocol::protocol::StrBytes;

use crate::broker::{Broker, TopicError};
use crate::config::topic_config::keys::{self, TopicKey};
use crate::config::topic_config::{self, ConfigOp};
use crate::handlers::error_code;
use crate::handlers::shared::offsets_topic;

/// The resource type of a topic.
pub(crate) const TOPIC: i8 = 2;
/// The resource type of a broker.
pub(crate) const BROKER: i8 = 4;
/// The resource type of a broker's loggers.
pub(crate) const BROKER_LOGGER: i8 = 8;
/// The resource type of a client metrics subscription.
pub(crate) const CLIENT_METRICS: i8 = 16;
/// The resource type of a group.
pub(crate) const GROUP: i8 = 32;

/// A resource whose configs are served here.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Resource {
    /// A topic, by name.
    Topic(String),
    /// This broker.
    Broker,
    /// The cluster-wide defaults, which a broker's own configs override.
    ClusterDefault,
    /// A group, which need not exist.
    Group(String),
}

/// The error code and message for a rejected resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Rejection {
    pub(crate) code: ResponseError,
    pub(crate) message: String,
}

impl Rejection {
    pub(crate) fn new(code: ResponseError, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
        }
    }
}

/// Parses a resource type and name.
pub(crate) fn find(broker: &Broker, kind: i8, name: &str) -> Result<Resource, Rejection> {
    let invalid = |message: String| Rejection::new(ResponseError::InvalidRequest, message);
    match kind {
        TOPIC => Ok(Resource::Topic(name.to_owned())),
        GROUP if name.is_empty() => Err(invalid("The group id must not be empty".to_owned())),
        GROUP => Ok(Resource::Group(name.to_owned())),
        BROKER if name.is_empty() => Ok(Resource::ClusterDefault),
        BROKER => match name.parse::<i32>() {
            Ok(id) if id == broker.id().0 => Ok(Resource::Broker),
            Ok(id) => Err(invalid(format!(
                "Unexpected broker id, expected {} or empty string, but received {id}",
                broker.id().0
            ))),
            Err(_) => Err(invalid(format!(
                "Broker id must be an integer, but it is: {name}"
            ))),
        },
        other => Err(invalid(format!(
            "Configs of resource type {other} are not supported"
        ))),
    }
}

/// Whether this is a valid resource of a type that has no configs here.
pub(crate) fn has_no_configs(broker: &Broker, kind: i8, name: &str) -> Result<bool, Rejection> {
    match kind {
        BROKER_LOGGER | CLIENT_METRICS if name.is_empty() => Err(Rejection::new(
            ResponseError::InvalidRequest,
            "The resource name must not be empty",
        )),
        BROKER_LOGGER => find(broker, BROKER, name).map(|_| true),
        _ => Ok(kind == CLIENT_METRICS),
    }
}

/// A requested change to a resource's configs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Change {
    /// Replaces all configs (AlterConfigs).
    Replace(BTreeMap<String, String>),
    /// Applies the operations in order (IncrementalAlterConfigs).
    Operations(Vec<(String, ConfigOp)>),
}

impl Change {
    /// Returns the new configs. `find` looks up the definition of a key for this resource type.
    fn apply(
        self,
        current: &BTreeMap<String, String>,
        find: fn(&str) -> Option<&'static TopicKey>,
    ) -> Result<BTreeMap<String, String>, TopicError> {
        match self {
            Self::Replace(configs) => Ok(configs),
            Self::Operations(operations) => topic_config::change(current, &operations, find),
        }
    }
}

/// Changes the configs of a resource, or with `validate_only` checks whether that could be done.
pub(crate) async fn alter(
    broker: &Broker,
    kind: i8,
    name: &str,
    change: Change,
    validate_only: bool,
) -> Result<(), Rejection> {
    // A rejected resource never awaits, so a request with many would otherwise block the thread.
    tokio::task::yield_now().await;
    // The controller also alters the configs of other brokers.
    let id = name
        .parse()
        .ok()
        .filter(|_| kind == BROKER && broker.cluster_link().is_some());
    if id.is_some_and(|id| broker.routing().is_known_broker(BrokerId(id))) {
        return alter_broker(broker, id, change, validate_only).await;
    }
    match find(broker, kind, name)? {
        Resource::Topic(name) => alter_topic(broker, &name, change, validate_only).await,
        Resource::Broker => alter_broker(broker, Some(broker.id().0), change, validate_only).await,
        Resource::ClusterDefault => alter_broker(broker, None, change, validate_only).await,
        Resource::Group(group) => {
            let change = move |current: &_| change.apply(current, |_| None);
            let altered = broker.alter_group_configs(&group, change, validate_only);
            altered.await.map_err(|error| reject(&error))
        }
    }
}

async fn alter_broker(
    broker: &Broker,
    id: Option<i32>,
    change: Change,
    validate_only: bool,
) -> Result<(), Rejection> {
    let change = move |current: &_| change.apply(current, keys::find_dynamic);
    let altered = broker.alter_broker_configs(id, change, validate_only);
    altered.await.map_err(|error| reject(&error))
}

fn reject(error: &TopicError) -> Rejection {
    Rejection::new(error_code::topic(error), error.to_string())
}

/// Checks in Kafka's order: the name, the configs, then whether the topic exists.
async fn alter_topic(
    broker: &Broker,
    name: &str,
    change: Change,
    validate_only: bool,
) -> Result<(), Rejection> {
    if name.is_empty() {
        return Err(Rejection::new(
            ResponseError::InvalidRequest,
            "The topic name must not be empty. To change topic defaults, alter the broker's \
             configs.",
        ));
    }
    if broker.is_offsets_topic(name) {
        return Err(Rejection::new(
            ResponseError::InvalidTopicException,
            offsets_topic::READ_ONLY,
        ));
    }
    if !broker.valid_topic_name(name) {
        let message = format!("Topic name is invalid: {name:?}");
        return Err(Rejection::new(
            ResponseError::InvalidTopicException,
            message,
        ));
    }
    let Some(topic) = broker.topic_by_name(&StrBytes::from_string(name.to_owned())) else {
        let configs = change
            .apply(&BTreeMap::new(), keys::find)
            .map_err(|error| reject(&error))?;
        broker
            .check_topic_configs(&configs)
            .map_err(|error| reject(&error))?;
        return Err(Rejection::new(
            ResponseError::UnknownTopicOrPartition,
            format!("The topic {name} does not exist."),
        ));
    };
    let altered = broker.alter_topic_configs(
        topic.id,
        move |current| change.apply(current, keys::find),
        validate_only,
    );
    altered.await.map_err(|error| reject(&error))
}

/// Handles an AlterConfigs or IncrementalAlterConfigs request: calls `$alter` for each resource
/// that is not a duplicate. The two APIs have the same fields in different types.
macro_rules! alter_each {
    ($api:ident, $broker:ident, $context:ident, $request:ident, $alter:ident) => {{
        let (broker, context) = ($broker.clone(), $context.clone());
        Staged::Later(Box::pin(async move {
            let named = $request.resources.iter();
            let named = named.map(|one| (one.resource_type, &one.resource_name));
            let duplicates = config_resource::duplicates(named);
            let mut response = AnyResponse::$api(Box::default());
            if let AnyResponse::$api(body) = &mut response {
                for resource in $request.resources {
                    let key = (resource.resource_type, resource.resource_name.clone());
                    let outcome = if duplicates.contains(&key) {
                        Err(config_resource::duplicate_error())
                    } else {
                        $alter(&broker, &context, &resource, $request.validate_only).await
                    };
                    let result = body.responses.push_mut(Default::default());
                    (result.resource_type, result.resource_name) = key;
                    (result.error_code, result.error_message) = match outcome {
                        Ok(()) => (0, None),
                        Err(error) => (error.code.code(), Some(error.message.into())),
                    };
                }
            }
            response
        }))
    }};
}
pub(crate) use alter_each;

/// Resources that a request names more than once.
pub(crate) fn duplicates<'a>(
    resources: impl Iterator<Item = (i8, &'a StrBytes)>,
) -> BTreeSet<(i8, StrBytes)> {
    let mut seen = BTreeSet::new();
    let mut duplicates = BTreeSet::new();
    for (kind, name) in resources {
        if !seen.insert((kind, name)) {
            duplicates.insert((kind, name.clone()));
        }
    }
    duplicates
}

/// The error for a duplicate resource.
pub(crate) fn duplicate_error() -> Rejection {
    Rejection::new(
        ResponseError::InvalidRequest,
        "The request contains duplicate resources.",
    )
}

/// Rejects a resource with duplicate config keys, or with a null where a value is required.
pub(crate) fn check_entries<'a>(
    entries: impl Iterator<Item = (&'a StrBytes, bool)>,
) -> Result<(), Rejection> {
    let mut seen = BTreeSet::new();
    let mut without_value = Vec::new();
    let mut has_duplicate = false;
    for (name, has_value) in entries {
        has_duplicate |= !seen.insert(name);
        if !has_value {
            without_value.push(name.as_str());
        }
    }
    let reason = if has_duplicate {
        "The resource contains duplicate config keys.".to_owned()
    } else if without_value.is_empty() {
        return Ok(());
    } else {
        format!("Null value not supported for: {}", without_value.join(", "))
    };
    Err(Rejection::new(ResponseError::InvalidRequest, reason))
}
