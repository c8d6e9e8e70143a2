//! The config values that Apache Kafka 4.4.0 accepts. They are used to validate ignored keys as
//! Kafka would, and to clamp a value that is valid in Kafka but outside Fencepost's range.

use super::{Key, Kind, clients, kafka};
use crate::config::connections;
use crate::config::topic_config::keys::ConfigType;

/// Keys that Kafka lets clients change at run time, other than the defaults of topics and the
/// settings of listeners.
const DYNAMIC: &[(&str, ConfigType)] = &[
    ("background.threads", ConfigType::Int),
    ("config.providers", ConfigType::List),
    ("cordoned.log.dirs", ConfigType::List),
    (DEAD_LETTER_CREATE, ConfigType::Boolean),
    (DEAD_LETTER_PREFIX, ConfigType::String),
    (
        "follower.fetch.last.tiered.offset.enable",
        ConfigType::Boolean,
    ),
    ("follower.replication.throttled.rate", ConfigType::Long),
    ("group.consumer.assignment.interval.ms", ConfigType::Int),
    ("group.coordinator.cached.buffer.max.bytes", ConfigType::Int),
    ("group.share.assignment.interval.ms", ConfigType::Int),
    ("group.streams.assignment.interval.ms", ConfigType::Int),
    ("leader.replication.throttled.rate", ConfigType::Long),
    ("log.cleaner.backoff.ms", ConfigType::Long),
    ("log.cleaner.dedupe.buffer.size", ConfigType::Long),
    ("log.cleaner.io.buffer.load.factor", ConfigType::Double),
    ("log.cleaner.io.buffer.size", ConfigType::Int),
    ("log.cleaner.io.max.bytes.per.second", ConfigType::Double),
    ("log.cleaner.threads", ConfigType::Int),
    ("log.flush.interval.ms", ConfigType::Long),
    ("log.roll.jitter.ms", ConfigType::Long),
    ("max.connection.creation.rate", ConfigType::Int),
    ("max.connections", ConfigType::Int),
    ("max.connections.per.ip", ConfigType::Int),
    ("max.connections.per.ip.overrides", ConfigType::String),
    ("metric.reporters", ConfigType::List),
    ("num.io.threads", ConfigType::Int),
    ("num.network.threads", ConfigType::Int),
    ("num.recovery.threads.per.data.dir", ConfigType::Int),
    ("num.replica.fetchers", ConfigType::Int),
    ("producer.id.expiration.ms", ConfigType::Int),
    ("remote.fetch.max.wait.ms", ConfigType::Int),
    ("remote.list.offsets.request.timeout.ms", ConfigType::Long),
    (
        "remote.log.index.file.cache.total.size.bytes",
        ConfigType::Long,
    ),
    (
        "remote.log.manager.copier.thread.pool.size",
        ConfigType::Int,
    ),
    (
        "remote.log.manager.copy.max.bytes.per.second",
        ConfigType::Long,
    ),
    (
        "remote.log.manager.expiration.thread.pool.size",
        ConfigType::Int,
    ),
    (
        "remote.log.manager.fetch.max.bytes.per.second",
        ConfigType::Long,
    ),
    (
        "remote.log.manager.follower.thread.pool.size",
        ConfigType::Int,
    ),
    ("remote.log.reader.threads", ConfigType::Int),
    (
        "replica.alter.log.dirs.io.max.bytes.per.second",
        ConfigType::Long,
    ),
    ("share.coordinator.cached.buffer.max.bytes", ConfigType::Int),
    (
        "transaction.partition.verification.enable",
        ConfigType::Boolean,
    ),
];

pub(crate) const PARTITION_VERIFICATION: &str = "transaction.partition.verification.enable";

/// The keys of [`DYNAMIC`] whose dynamic value takes effect.
pub(crate) const DYNAMIC_IN_EFFECT: [&str; 7] = [
    DEAD_LETTER_CREATE,
    DEAD_LETTER_PREFIX,
    MOVE_THROTTLE,
    connections::TOTAL,
    connections::PER_IP,
    connections::OVERRIDES,
    PARTITION_VERIFICATION,
];

pub(crate) const DEAD_LETTER_CREATE: &str = "errors.deadletterqueue.auto.create.topics.enable";
pub(crate) const DEAD_LETTER_PREFIX: &str = "errors.deadletterqueue.topic.name.prefix";

/// Limits the bytes per second that a broker copies for moves.
pub(crate) const MOVE_THROTTLE: &str = "leader.replication.throttled.rate";

/// The type of a dynamic broker key.
pub(crate) fn dynamic_type(name: &str) -> Option<ConfigType> {
    let found = DYNAMIC.iter().find(|(known, _)| *known == name);
    found.map(|(_, config_type)| *config_type)
}

/// Kafka's lower bound of a number, by the name of a topic config or a dynamic broker key.
fn minimum(name: &str) -> i64 {
    match name {
        "log.cleaner.dedupe.buffer.size" | "log.flush.interval.ms" | "log.roll.jitter.ms" => {
            i64::MIN
        }
        "local.retention.bytes" | "local.retention.ms" => -2,
        "remote.copy.lag.bytes" | "remote.copy.lag.ms" => -1,
        "flush.messages"
        | "max.decompressed.message.bytes"
        | "min.insync.replicas"
        | "background.threads"
        | "producer.id.expiration.ms" => 1,
        "segment.index.bytes" => 4,
        _ if name.ends_with(".cached.buffer.max.bytes") => 512 << 10,
        _ => i64::from(name.starts_with("num.") || name.starts_with("remote.")),
    }
}

/// Checks the value of a key without effect as Kafka does.
///
/// # Errors
/// What the value must be.
pub(crate) fn check(name: &str, config_type: ConfigType, value: &str) -> Result<(), String> {
    let checked = check_with_min(minimum(name), name, config_type, value);
    checked.map_err(|allowed| format!("must be {allowed}"))
}

/// Like [`check`], for an ignored broker key at startup. Keys that are not dynamic are checked only
/// for their type, except `min.insync.replicas`.
///
/// # Errors
/// A description of the allowed values.
pub(in crate::config) fn check_ignored(name: &str, value: &str) -> Result<(), String> {
    let Some(key) = kafka::find(name).filter(|_| !value.is_empty()) else {
        return Ok(());
    };
    let min = if dynamic_type(name).is_some() || name == "min.insync.replicas" {
        minimum(name)
    } else {
        -maximum(key.config_type) - 1
    };
    check_with_min(min, name, key.config_type, value)
}

fn check_with_min(
    min: i64,
    name: &str,
    config_type: ConfigType,
    value: &str,
) -> Result<(), String> {
    let (valid, allowed) = match config_type {
        ConfigType::Short | ConfigType::Int | ConfigType::Long => {
            let max = match name {
                "max.decompressed.message.bytes" => 2_147_483_639,
                _ => maximum(config_type),
            };
            let valid = value
                .parse()
                .is_ok_and(|number| (min..=max).contains(&number));
            (valid, Kind::Int { min, max }.allowed())
        }
        ConfigType::Double => (value.parse::<f64>().is_ok(), "a number".to_owned()),
        ConfigType::Boolean => {
            let valid = ["true", "false"]
                .iter()
                .any(|word| word.eq_ignore_ascii_case(value));
            (valid, Kind::Bool.allowed())
        }
        ConfigType::List if name.ends_with(".throttled.replicas") => {
            let is_number = |n: &str| !n.is_empty() && n.bytes().all(|byte| byte.is_ascii_digit());
            let is_replica = |one: &str| {
                let pair = one.split_once(':');
                one.is_empty() || pair.is_some_and(|(a, b)| is_number(a) && is_number(b))
            };
            let valid = value == "*" || value.split(',').map(str::trim).all(is_replica);
            (valid, "* or a list of PARTITION:BROKER pairs".to_owned())
        }
        _ => return Ok(()),
    };
    if valid { Ok(()) } else { Err(allowed) }
}

fn maximum(config_type: ConfigType) -> i64 {
    match config_type {
        ConfigType::Short => i16::MAX.into(),
        ConfigType::Int => i32::MAX.into(),
        _ => i64::MAX,
    }
}

/// The supported value that applies in place of one that only Kafka supports.
pub(in crate::config) fn nearest_supported(key: &Key, value: &str) -> Option<String> {
    if key.name == "log.dirs" {
        return value
            .split_once(',')
            .map(|(first, _)| first.trim().to_owned());
    }
    let is_client_limit = clients::KEYS.iter().any(|it| it.name == key.name);
    if is_client_limit && value.is_empty() && !key.default.is_empty() {
        return Some(key.default.to_owned());
    }
    let kafka_min = match key.name {
        _ if is_client_limit => i64::MIN,
        "connections.max.idle.ms"
        | "group.initial.rebalance.delay.ms"
        | "group.min.session.timeout.ms"
        | "log.cleaner.dedupe.buffer.size"
        | "log.retention.hours"
        | "log.retention.minutes"
        | "log.retention.ms"
        | "offset.metadata.max.bytes"
        | "queued.max.request.bytes" => i64::MIN,
        "log.cleaner.backoff.ms"
        | "max.connections"
        | "max.incremental.fetch.session.cache.slots" => 0,
        "socket.request.max.bytes" | "transaction.state.log.num.partitions" => 1,
        _ => return None,
    };
    let Kind::Int { min, max } = key.kind else {
        return None;
    };
    let number: i64 = value.parse().ok()?;
    let kafka_range = kafka_min..=maximum(kafka::find(key.name)?.config_type);
    let nearest = number.clamp(min, max);
    (nearest != number && kafka_range.contains(&number)).then(|| nearest.to_string())
}
