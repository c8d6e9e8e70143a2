//! Validates and alters topic configs, and resolves them into the [`TopicRules`] that partitions
//! apply. Every valid Kafka config is accepted, even if it has no effect in Fencepost.

pub mod keys;
mod setters;

use std::collections::{BTreeMap, BTreeSet};

use store_adapter::compression::Compression;

use self::keys::{ConfigType, TopicKey, Use};
use crate::config::keys::{kafka, ranges};
use crate::config::{self, CompactionRules, TopicRules};
use crate::protocol::topic_error::TopicError;

pub use self::keys::TOPIC_KEYS;
pub use self::setters::millionths;
pub(super) use self::setters::policies;

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::{
    ResolvedRules as Applied, resolve as applied, resolve_defaults as applied_to_broker,
};

/// An IncrementalAlterConfigs operation on one config.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConfigOp {
    /// Sets the value.
    Set(String),
    /// Reverts to the default.
    Delete,
    /// Adds these entries to a list.
    Append(String),
    /// Removes these entries from a list.
    Subtract(String),
}

/// The result of applying stored configs.
#[derive(Debug)]
pub struct ResolvedRules {
    /// The defaults, overridden by the valid configs.
    pub rules: TopicRules,
    /// Why each other config was rejected: its key or value is unknown (written by another version
    /// or by hand), or it conflicts with the broker's defaults.
    pub refused: Vec<String>,
}

/// The rules of a topic: the broker's defaults with the topic's configs over them.
///
/// # Errors
/// [`TopicError::InvalidConfig`] for the first config that is unknown or invalid.
pub fn rules(
    defaults: &TopicRules,
    configs: &BTreeMap<String, String>,
) -> Result<TopicRules, TopicError> {
    let ResolvedRules {
        rules,
        refused: rejections,
    } = resolve(defaults, configs);
    match rejections.into_iter().next() {
        None => Ok(rules),
        Some(reason) => Err(TopicError::InvalidConfig(reason)),
    }
}

/// Like [`rules`], for stored configs: invalid ones are skipped and reported.
pub fn resolve(defaults: &TopicRules, configs: &BTreeMap<String, String>) -> ResolvedRules {
    let find = |name: &str, _: &str| {
        let key = keys::find(name).map(Some);
        key.ok_or_else(|| format!("Unknown topic config name: {name}"))
    };
    let lags = ["min.compaction.lag.ms", "max.compaction.lag.ms"];
    apply_all(defaults, configs, find, lags)
}

/// The topic defaults after applying dynamic broker configs over the startup values.
pub fn resolve_defaults(
    startup_defaults: &TopicRules,
    configs: &BTreeMap<String, String>,
) -> ResolvedRules {
    let find = |name: &str, value: &str| {
        let Some(key) = keys::find_dynamic(name) else {
            return check_other_broker_config(name, value.trim()).map(|()| None);
        };
        if value.len() > DYNAMIC_LEN_MAX {
            let reason =
                format!("The value of {name} must be at most {DYNAMIC_LEN_MAX} bytes long");
            return Err(reason);
        }
        // A retention time of 0 is valid for a topic, but not for a broker.
        let is_zero_retention =
            name == "log.retention.ms" && keys::is_same_value(key.config_type, value, "0");
        match config::check_value(name, value.trim()) {
            Ok(()) if is_zero_retention => {
                Err(invalid(name, value, "must be -1 (no limit) or at least 1"))
            }
            Ok(()) => Ok(Some(key)),
            Err(allowed) => Err(invalid(name, value, &format!("must be {allowed}"))),
        }
    };
    let lags = [
        "log.cleaner.min.compaction.lag.ms",
        "log.cleaner.max.compaction.lag.ms",
    ];
    apply_all(startup_defaults, configs, find, lags)
}

/// Validates a dynamic broker config that is not a topic default. As in Kafka, an unknown one is
/// accepted.
fn check_other_broker_config(name: &str, value: &str) -> Result<(), String> {
    if let Some(config_type) = ranges::dynamic_type(name) {
        return ranges::check(name, config_type, value)
            .map_err(|reason| invalid(name, value, &reason));
    }
    let is_known = kafka::find(name).is_some() || config::keys::find(name).is_some();
    if is_known || name.starts_with("listener.name.") {
        return Err(format!("Cannot update these configs dynamically: [{name}]"));
    }
    Ok(())
}

/// Empties the values of unknown broker configs, which may be secrets. They have no effect and no
/// API returns them, so they need not be stored.
pub(crate) fn hide_unknown(configs: &mut BTreeMap<String, String>) {
    for (name, value) in configs {
        let is_known = keys::find_dynamic(name).is_some() || ranges::dynamic_type(name).is_some();
        if !is_known && kafka::find(name).is_none() {
            value.clear();
        }
    }
}

/// Whether an ignored topic config is set to a value other than its default.
pub(crate) fn has_no_effect(key: &TopicKey, value: &str) -> bool {
    matches!(key.usage, Use::Fixed(_)) && !key.is_default(value)
}

/// Whether a dynamic value of a broker config takes effect.
pub(crate) fn is_dynamic_in_effect(name: &str) -> bool {
    let is_topic_rule =
        keys::find_dynamic(name).is_some_and(|it| matches!(it.usage, Use::Rules(_)));
    is_topic_rule || ranges::DYNAMIC_IN_EFFECT.contains(&name)
}

/// How a topic stores batches; `None` keeps the producer's codec. `value_of` returns the value in
/// effect for a key.
pub(crate) fn compression<'a>(value_of: impl Fn(&str) -> Option<&'a str>) -> Option<Compression> {
    let name = value_of("compression.type")?.trim();
    let mut codecs = (0..).zip(["uncompressed", "gzip", "snappy", "lz4", "zstd"]);
    let compression = Compression::new(codecs.find(|(_, known)| *known == name)?.0);
    let level = value_of(&format!("compression.{name}.level"));
    let level = level.and_then(|level| level.trim().parse().ok());
    Some(level.map_or(compression, |level| compression.with_level(level)))
}

/// The maximum length in bytes of a topic default that is set as a dynamic broker config.
const DYNAMIC_LEN_MAX: usize = 100;

/// Applies `configs` over `defaults`. `find` returns a config's definition, or `None` to skip it.
/// `min` and `max` name the compaction lag configs in errors.
fn apply_all(
    defaults: &TopicRules,
    configs: &BTreeMap<String, String>,
    find: impl Fn(&str, &str) -> Result<Option<&'static TopicKey>, String>,
    [min, max]: [&str; 2],
) -> ResolvedRules {
    let mut rules = defaults.clone();
    let configs = configs.iter();
    let mut rejections: Vec<String> = configs
        .filter_map(|(name, value)| match find(name, value) {
            Ok(key) => apply(&mut rules, key?, (name, value)).err(),
            Err(reason) => Some(reason),
        })
        .collect();
    let CompactionRules {
        min_lag_ms,
        max_lag_ms,
        ..
    } = rules.compaction;
    if min_lag_ms > max_lag_ms {
        rejections.push(format!(
            "conflict topic config setting {min} ({min_lag_ms}) > {max} ({max_lag_ms})"
        ));
        // Revert both, so that a conflict in the broker's defaults is not reported for every topic.
        rules.compaction.min_lag_ms = defaults.compaction.min_lag_ms;
        rules.compaction.max_lag_ms = defaults.compaction.max_lag_ms;
    }
    ResolvedRules {
        rules,
        refused: rejections,
    }
}

fn apply(
    rules: &mut TopicRules,
    key: &TopicKey,
    (name, value): (&str, &str),
) -> Result<(), String> {
    let result = match key.usage {
        // The config takes effect: `set` validates it and updates `rules`.
        Use::Rules(set) => set(rules, value.trim()),
        // The config has no effect, so it is only validated.
        Use::Fixed(_) => ranges::check(key.name, key.config_type, value.trim()),
    };
    result.map_err(|reason| invalid(name, value, &reason))
}

fn invalid(name: &str, value: &str, reason: &str) -> String {
    format!("Invalid value {value} for configuration {name}: {reason}")
}

/// Checks that a change adds no invalid config. Configs that were already invalid may remain, so
/// that they can be fixed one at a time.
///
/// # Errors
/// The first rejection in `after` that is not in `before`.
pub fn check_change(before: &ResolvedRules, after: &ResolvedRules) -> Result<(), String> {
    let mut rejections = after.refused.iter();
    let reason = rejections.find(|reason| !before.refused.contains(reason));
    reason.cloned().map_or(Ok(()), Err)
}

/// Applies `ops` to `current` and keeps the other configs. `find` looks up a key's definition.
///
/// # Errors
/// [`TopicError::InvalidConfig`] for a list operation on a config that is not a list.
pub fn change(
    current: &BTreeMap<String, String>,
    ops: &[(String, ConfigOp)],
    find: fn(&str) -> Option<&'static TopicKey>,
) -> Result<BTreeMap<String, String>, TopicError> {
    let mut configs = current.clone();
    for (name, op) in ops {
        let value = match op {
            ConfigOp::Delete => {
                configs.remove(name);
                continue;
            }
            ConfigOp::Set(value) => value.clone(),
            ConfigOp::Append(value) => list(&configs, name, ("APPEND", find(name)))?.append(value),
            ConfigOp::Subtract(value) => {
                list(&configs, name, ("SUBTRACT", find(name)))?.subtract(value)
            }
        };
        configs.insert(name.clone(), value);
    }
    Ok(configs)
}

struct List(Vec<String>);

fn list(
    configs: &BTreeMap<String, String>,
    name: &str,
    (op, row): (&str, Option<&'static TopicKey>),
) -> Result<List, TopicError> {
    let row = row.filter(|key| key.config_type == ConfigType::List);
    let row = row.ok_or_else(|| {
        TopicError::InvalidConfig(format!(
            "Can't {op} to key {name} because its type is not LIST."
        ))
    })?;
    let text = configs.get(name).map_or(row.default, String::as_str);
    Ok(List(entries(text).map(str::to_owned).collect()))
}

/// The entries of a comma-separated list.
pub(super) fn entries(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|it| !it.is_empty())
}

impl List {
    fn append(mut self, additions: &str) -> String {
        let mut present: BTreeSet<String> = self.0.iter().cloned().collect();
        let new = |entry: &String| present.insert(entry.clone());
        self.0
            .extend(entries(additions).map(str::to_owned).filter(new));
        self.0.join(",")
    }

    fn subtract(mut self, removals: &str) -> String {
        let removals: BTreeSet<&str> = entries(removals).collect();
        self.0.retain(|entry| !removals.contains(entry.as_str()));
        self.0.join(",")
    }
}

#[cfg(test)]
mod tests;
