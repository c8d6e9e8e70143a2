//! Decides which topic configs of a source cluster can be copied to Fencepost, and translates their
//! values. `assess`, `mirror` and `verify` share it, so that they agree.

use std::collections::BTreeMap;

use gateway_client::configs::{self, ConfigMap, Source};
use gateway_formats::import::CONFIGS;

use crate::broker::Broker;

pub(super) type Configs = BTreeMap<String, String>;

/// `i64::MAX`.
const UNLIMITED: &str = "9223372036854775807";
const ADVICE: &str = "The target's default could delete records, so set it on the source";
const POLICY_HINT: &str = "; `fencepost open` takes the default of server.properties, such as \
                           --override log.cleanup.policy=delete";
/// Every source must report these.
const REQUIRED: [&str; 2] = ["cleanup.policy", "retention.ms"];
/// If one of these fell back to its default, the target could delete records that the source keeps.
pub(super) const RETENTION: [&str; 5] = [
    "cleanup.policy",
    "retention.ms",
    "retention.bytes",
    "delete.retention.ms",
    "min.compaction.lag.ms",
];
const TIMESTAMP_LIMITS: [&str; 2] = [
    "message.timestamp.after.max.ms",
    "message.timestamp.before.max.ms",
];
/// Kafka before 4.0 applies it where one of [`TIMESTAMP_LIMITS`] is unlimited or does not exist
/// yet.
const LEGACY_TIMESTAMP_LIMIT: &str = "message.timestamp.difference.max.ms";

/// The configs that the copy of a topic gets.
#[derive(Debug, Default)]
pub(super) struct PortableConfigs {
    pub(super) configs: Configs,
    /// Why others are skipped.
    pub(super) skipped: Vec<String>,
    /// Why the topic must not be mirrored.
    pub(super) blockers: Vec<String>,
}

/// The value of a config, as Fencepost expresses it.
pub(super) fn value<'a>(source: &'a ConfigMap, key: &str) -> Option<&'a str> {
    match (key, configs::value(source, key)) {
        // Redpanda's values for "keep forever".
        ("cleanup.policy", Some("none")) => Some(""),
        ("delete.retention.ms", Some(ms)) if ms.starts_with('-') => Some(UNLIMITED),
        (_, None | Some(UNLIMITED)) if TIMESTAMP_LIMITS.contains(&key) => {
            configs::value(source, LEGACY_TIMESTAMP_LIMIT).or(Some(UNLIMITED))
        }
        (_, value) => value,
    }
}

/// Selects the configs to copy. Values that have an effect are copied even where the source has its
/// default, because the target's default might delete data.
pub(super) fn portable(fencepost: &dyn Broker, source: &ConfigMap) -> PortableConfigs {
    let mut result = PortableConfigs::default();
    let should_copy = |key: &&str| {
        let has_effect = fencepost.applies_topic_config(key);
        let is_set = source[*key].source == Source::Topic;
        let is_derived = *key == LEGACY_TIMESTAMP_LIMIT || TIMESTAMP_LIMITS.contains(key);
        // `CONFIGS` hold a topic's own mirroring state.
        (has_effect || is_set) && !is_derived && !CONFIGS.contains(key)
    };
    let copied_keys = source.keys().map(String::as_str).filter(should_copy);
    for key in copied_keys.chain(TIMESTAMP_LIMITS) {
        let Some(value) = value(source, key) else {
            continue;
        };
        match fencepost.check_topic_config(key, value) {
            Ok(()) => drop(result.configs.insert(key.to_owned(), value.to_owned())),
            Err(reason) if RETENTION.contains(&key) => {
                result.blockers.push(format!("{reason}. {ADVICE}"));
            }
            Err(reason) => result.skipped.push(reason),
        }
    }
    for key in REQUIRED
        .into_iter()
        .filter(|key| value(source, key).is_none())
    {
        let hint = if key == REQUIRED[0] { POLICY_HINT } else { "" };
        result
            .blockers
            .push(format!("the source does not report {key}. {ADVICE}{hint}"));
    }
    result
}
