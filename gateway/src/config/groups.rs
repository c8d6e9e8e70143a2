//! Parses the group coordinator's broker configs, and validates per-group overrides against them.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use coordinator::machine::group::classic::ClassicConfig;
use coordinator::machine::group::consumer::streams::StreamsConfig;
use coordinator::machine::group::consumer::{Assignor, ConsumerConfig, Timing};
use coordinator::machine::group::share::ShareConfig;
use coordinator::service::groups::{GroupConfig, OffsetConfig};

use super::topic_config::entries;
use super::{ConfigError, Settings, keys};

const PROTOCOLS: &str = "group.coordinator.rebalance.protocols";
const ASSIGNORS: &str = "group.consumer.assignors";
/// The group configs that are accepted but have no effect.
pub(crate) const IGNORED_CONFIGS: [&str; 3] = [
    "share.assignment.interval.ms",
    "streams.num.warmup.replicas",
    "streams.rack.aware.assignment.tags",
];

pub(super) fn groups(settings: &Settings) -> Result<GroupConfig, ConfigError> {
    // Called only to validate the `group.consumer.*` keys at startup.
    consumer(settings)?;
    let min_session_timeout_ms = settings.number("group.min.session.timeout.ms")?;
    let max_session_timeout_ms = settings.number("group.max.session.timeout.ms")?;
    if min_session_timeout_ms > max_session_timeout_ms {
        let allowed = "at least group.min.session.timeout.ms";
        return Err(settings.invalid_value("group.max.session.timeout.ms", allowed));
    }
    Ok(GroupConfig {
        classic: ClassicConfig {
            initial_rebalance_delay_ms: settings.number("group.initial.rebalance.delay.ms")?,
            min_session_timeout_ms,
            max_session_timeout_ms,
            max_size: settings.number("group.max.size")?,
            ..ClassicConfig::default()
        },
        offsets: OffsetConfig {
            metadata_max_bytes: settings.number("offset.metadata.max.bytes")?,
            retention_ms: settings.number::<i64>("offsets.retention.minutes")? * 60_000,
            retention_check_interval: Duration::from_millis(
                settings.number("offsets.retention.check.interval.ms")?,
            ),
            producer_id_expiration_ms: settings.number("producer.id.expiration.ms")?,
        },
        ..GroupConfig::default()
    })
}

/// The highest level of `group.version` that the settings allow.
pub(crate) fn version_max(settings: &Settings) -> i16 {
    i16::from(allows_protocol(settings, "consumer") && settings.get("group.version").value != "0")
}

pub(crate) fn allows_protocol(settings: &Settings, name: &str) -> bool {
    entries(&settings.get(PROTOCOLS).value).any(|it| it.eq_ignore_ascii_case(name))
}

/// The `group.consumer.*`, `group.share.*` and `group.streams.*` keys.
pub(crate) fn consumer(settings: &Settings) -> Result<ConsumerConfig, ConfigError> {
    let known = ["classic", "consumer", "share", "streams"];
    if entries(&settings.get(PROTOCOLS).value).any(|it| !known.contains(&&*it.to_lowercase())) {
        return Err(
            settings.invalid_value(PROTOCOLS, "a list of classic, consumer, share and streams")
        );
    }
    let mut config = ConsumerConfig::default();
    config.share = share(settings)?;
    config.streams = streams(settings)?;
    config.has_offsets_topic = settings.is_true("offsets.topic.enable");
    let mut values = config.timing.values();
    // The session timeout, heartbeat interval and assignment interval, which a group may override.
    for (index, name) in Timing::CONFIGS.into_iter().enumerate() {
        (values[index], config.bounds[index]) = bounded(settings, name)?;
    }
    config.timing = values.into();
    if config.timing.heartbeat_interval_ms >= config.timing.session_timeout_ms {
        let allowed = "less than group.consumer.session.timeout.ms";
        return Err(settings.invalid_value("group.consumer.heartbeat.interval.ms", allowed));
    }
    config.max_size = settings.number("group.consumer.max.size")?;
    config.regex_refresh_ms = settings.number("group.consumer.regex.refresh.interval.ms")?;
    let policy = "group.consumer.migration.policy";
    (config.may_upgrade, config.may_downgrade) = match &*settings.get(policy).value.to_lowercase() {
        "bidirectional" => (true, true),
        "upgrade" => (true, false),
        "downgrade" => (false, true),
        "disabled" => (false, false),
        _ => {
            return Err(
                settings.invalid_value(policy, "bidirectional, upgrade, downgrade or disabled")
            );
        }
    };
    let names = settings.get(ASSIGNORS).value;
    // A name with a dot is a custom Java class, which only causes a warning.
    if entries(&names).any(|it| assignor(it).is_none() && !it.contains('.')) {
        return Err(settings.invalid_value(ASSIGNORS, "a list of uniform and range"));
    }
    let assignors: Vec<_> = entries(&names).filter_map(assignor).collect();
    if !assignors.is_empty() {
        config.assignors = assignors;
    }
    Ok(config)
}

fn share(settings: &Settings) -> Result<ShareConfig, ConfigError> {
    let mut config = ShareConfig::default();
    for (number, name) in config.numbers.iter_mut().zip(ShareConfig::NUMBERS) {
        *number = bounded(settings, name)?;
    }
    if !config.rules(None).keeps_sessions_alive() {
        let allowed = "less than group.share.session.timeout.ms";
        return Err(settings.invalid_value("group.share.heartbeat.interval.ms", allowed));
    }
    config.max_size = settings.number("group.share.max.size")?;
    config.max_sessions = settings.number("group.share.max.share.sessions")?;
    config.version_max = settings.number("share.version")?;
    Ok(config)
}

fn streams(settings: &Settings) -> Result<StreamsConfig, ConfigError> {
    let mut config = StreamsConfig::default();
    for (number, name) in config.numbers.iter_mut().zip(StreamsConfig::NUMBERS) {
        *number = bounded(settings, name)?;
    }
    let timing = config.rules(None).timing;
    if timing.heartbeat_interval_ms >= timing.session_timeout_ms {
        let allowed = "less than group.streams.session.timeout.ms";
        return Err(settings.invalid_value("group.streams.heartbeat.interval.ms", allowed));
    }
    config.max_size = settings.number("group.streams.max.size")?;
    Ok(config)
}

/// The broker's default for a group config, and its bounds.
fn bounded(settings: &Settings, name: &str) -> Result<(u32, RangeInclusive<u32>), ConfigError> {
    let [key, min, max] = broker_keys(name);
    let bound = |key: &str, or| keys::find(key).map_or(Ok(or), |_| settings.number(key));
    let value = settings.number(&key)?;
    let bounds = bound(&min, 0)?..=bound(&max, i32::MAX.cast_unsigned())?;
    check_bounds(name, &bounds, value).map_err(|it| settings.invalid_value(&key, it))?;
    Ok((value, bounds))
}

/// One warning for each custom assignor.
pub(super) fn warnings(settings: &Settings) -> Vec<String> {
    let names = settings.get(ASSIGNORS).value;
    let custom = entries(&names).filter(|it| assignor(it).is_none());
    let warning =
        |it| format!("{ASSIGNORS}: {it} is ignored because Java classes cannot be loaded");
    custom.map(warning).collect()
}

/// Checks the configs of one group.
pub(crate) fn check_group(
    config: &ConsumerConfig,
    configs: &BTreeMap<String, String>,
) -> Result<(), String> {
    let names = ShareConfig::NUMBERS.iter().chain(&StreamsConfig::NUMBERS);
    let numbers = config.share.numbers.iter().chain(&config.streams.numbers);
    let others = names.zip(numbers.map(|it| &it.1));
    let bounds = Timing::CONFIGS.iter().zip(&config.bounds).chain(others);
    for (name, value) in configs {
        if let Some((_, bounds)) = bounds.clone().find(|it| it.0 == name) {
            let number = value.trim().parse().unwrap_or(u32::MAX);
            check_bounds(name, bounds, number).map_err(|it| format!("{name} must be {it}"))?;
            continue;
        }
        let choice = choices().find(|it| it.0 == name);
        let (.., allowed) =
            choice.ok_or_else(|| format!("Unknown group config name: {name:.300}"))?;
        let allows = if name.starts_with("streams.") {
            StreamsConfig::allows
        } else {
            ShareConfig::allows
        };
        if !allows(name, value.trim()) {
            return Err(format!("{name} must be {allowed}"));
        }
    }
    if !config.share.rules(Some(configs)).keeps_sessions_alive() {
        let [session, heartbeat, ..] = ShareConfig::NUMBERS;
        return Err(format!("{session} must be greater than {heartbeat}"));
    }
    let streams = config.streams.rules(Some(configs)).timing;
    for (kind, timing) in [
        ("consumer", config.timing_of(configs)),
        ("streams", streams),
    ] {
        if timing.session_timeout_ms <= timing.heartbeat_interval_ms {
            return Err(format!(
                "{kind}.session.timeout.ms must be greater than {kind}.heartbeat.interval.ms"
            ));
        }
    }
    Ok(())
}

/// As in Kafka, these group configs are described only if they are set.
pub(crate) const INTERNAL_CONFIGS: [&str; 2] = [
    "streams.num.warmup.replicas",
    "streams.task.offset.interval.ms",
];

/// The group configs that have a default among the broker's settings.
pub(crate) fn numbers() -> impl Iterator<Item = &'static str> {
    let numbers = Timing::CONFIGS.into_iter().chain(ShareConfig::NUMBERS);
    numbers.chain(StreamsConfig::NUMBERS)
}

/// The other group configs: name, default and allowed values.
pub(crate) fn choices() -> impl Iterator<Item = (&'static str, &'static str, &'static str)> {
    ShareConfig::choices().chain(StreamsConfig::CHOICES)
}

/// The broker's keys for the default of a group config, its minimum and its maximum. The last two
/// need not exist.
pub(crate) fn broker_keys(name: &str) -> [String; 3] {
    let (kind, rest) = name.split_once('.').unwrap_or_default();
    let bound = |which| format!("group.{kind}.{which}.{}", rest.trim_start_matches("num."));
    [format!("group.{name}"), bound("min"), bound("max")]
}

/// Checks a value of a group config. The error text completes "must be".
fn check_bounds(name: &str, bounds: &RangeInclusive<u32>, value: u32) -> Result<(), String> {
    let [_, min, max] = broker_keys(name);
    let (from, to) = (bounds.start(), bounds.end());
    let allowed = || match [&min, &max].map(|it| keys::find(it).is_some()) {
        [true, true] => format!("in the range {from} to {to} inclusive. See {min} and {max}"),
        [true, false] => format!("greater than or equal to {from}. See {min}"),
        [false, true] => format!("less than or equal to {to}, and not negative. See {max}"),
        [false, false] => format!("an integer from {from} to {to}"),
    };
    bounds.contains(&value).then_some(()).ok_or_else(allowed)
}

/// Finds an assignor by its name or by Kafka's class name.
fn assignor(name: &str) -> Option<Assignor> {
    let class = name.strip_prefix("org.apache.kafka.coordinator.group.assignor.");
    let short = class.and_then(|it| it.strip_suffix("Assignor"));
    Assignor::named(&short.unwrap_or(name).to_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Origin;

    fn settings_with(key: &str, value: &str) -> Settings {
        let mut settings = Settings::default();
        settings.set(key, value, Origin::Library);
        settings
    }

    #[test]
    fn invalid_value_error_names_its_key() {
        for (key, value) in [
            (PROTOCOLS, "classic,consumr"),
            (ASSIGNORS, "uniform,sticky"),
            ("group.consumer.migration.policy", "sideways"),
            ("group.consumer.session.timeout.ms", "10000"),
            ("group.consumer.assignment.interval.ms", "15001"),
        ] {
            let error = groups(&settings_with(key, value)).unwrap_err().to_string();
            assert!(error.contains(key), "{error}");
        }
    }

    #[test]
    fn assignors_may_be_named_by_class() {
        let classes = "com.example.Own, org.apache.kafka.coordinator.group.assignor.RangeAssignor";
        let settings = settings_with(ASSIGNORS, classes);
        assert_eq!(consumer(&settings).unwrap().assignors, [Assignor::Range]);
        assert_eq!(warnings(&settings).len(), 1);
    }
}
