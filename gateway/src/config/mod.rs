//! Broker and topic configuration, by Kafka's key names. Keys, their parsing, and the plain structs
//! that carry their values to other modules belong here. A flag overrides the environment, which
//! overrides the file.
//!
//! [`keys`] is the single table of keys. An invalid value is an error that names the key, its
//! origin and the allowed values. Ignored and unknown keys cause warnings.

pub(crate) mod admin;
mod cluster;
mod compaction;
pub(crate) mod connections;
pub mod docs;
pub(crate) mod groups;
mod ignored;
pub mod keys;
mod listeners;
pub(crate) mod mirror;
mod providers;
mod retention;
mod rules;
pub(crate) mod security;
mod services;
mod settings;
mod sources;
mod store;
pub mod topic_config;

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use coordinator::service::txns::TxnConfig;
pub use gateway_formats::properties::parse as parse_properties;
pub use gateway_formats::text::read_text;
#[doc(hidden)]
pub use gateway_formats::{jaas, keystore};
use store_adapter::ids::BrokerId;
use store_adapter::journal::FlushPolicy;
use store_adapter::volume::Reserve;

pub(crate) use self::cluster::ClusterConfig;
pub use self::listeners::{Endpoint, ListenerConfig};
pub use self::rules::{CompactionRules, RATIO_ONE, RetentionRules, TimestampType, TopicRules};
// For the `fencepost` command and the fuzz targets.
#[doc(hidden)]
pub use self::security::{principal, users};
pub use self::services::{BrokerConfig, CleanerConfig, Limits, StoreKind};
pub(crate) use self::settings::check_value;
pub use self::settings::{ConfigError, Origin, Setting, Settings, UnusedKey, UnusedReason};
pub use self::sources::{FileFormat, read_environment, read_file};
// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::{
    FileFormat as FileForm, RATIO_ONE as WHOLE, UnusedKey as Unused, UnusedReason as Unuse,
};

/// The format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    /// Pretty on a terminal, JSON otherwise.
    Auto,
    /// Human-readable text.
    Pretty,
    /// One JSON object per line.
    Json,
    /// `key=value` pairs.
    Logfmt,
}

/// A validated configuration.
#[derive(Debug, Clone)]
pub struct Config {
    /// `node.id`.
    pub broker_id: BrokerId,
    /// `listeners` with their advertised addresses; never empty.
    pub listeners: Vec<ListenerConfig>,
    /// `admin.listen`; always a loopback address if there is no token.
    pub admin: SocketAddr,
    /// The token in `admin.token.file`.
    pub admin_token: Option<admin_api::Token>,
    /// `enable.faults`.
    pub enable_faults: bool,
    /// `log.dirs`: the data directory, which the brokers of a cluster share.
    pub data_dir: PathBuf,
    /// `index.dir`.
    pub index_dir: PathBuf,
    /// `store`.
    pub store: StoreKind,
    /// `flush.policy`.
    pub flush: FlushPolicy,
    /// `journal.segment.bytes`.
    pub journal_segment_bytes: u64,
    /// `journal.reserved.bytes`.
    pub reserve: Reserve,
    /// The settings of the broker's services.
    pub broker: BrokerConfig,
    /// Connection limits.
    pub limits: Limits,
    /// `socket.request.max.bytes`.
    pub frame_max: usize,
    /// `queued.max.request.bytes`.
    pub queued_bytes: usize,
    /// `shutdown.drain.ms`.
    pub drain: Duration,
    /// `logging.format`.
    pub log_format: LogFormat,
    /// `logging.filter`.
    pub log_filter: String,
    /// Warnings to log at startup, without duplicates.
    pub warnings: Vec<String>,
}

impl Config {
    /// Validates the settings and builds the configuration.
    ///
    /// # Errors
    /// The first invalid value.
    pub fn new(settings: &Settings) -> Result<Self, ConfigError> {
        settings.check()?;
        let millis = |key| settings.number(key).map(Duration::from_millis);
        let cluster_id = settings.get("cluster.id").value;
        if cluster_id.len() > 255 || cluster_id.contains(char::is_control) {
            return Err(settings.invalid_value("cluster.id", "at most 255 printable characters"));
        }
        // These two are only validated; the modules that use them parse them again.
        ClusterConfig::new(settings)?;
        mirror::allowed_hosts(settings)?;
        let (store, data_dir) = store::parse(settings)?;
        let admin_token = admin::token(settings)?;
        let broker = broker(settings, log_dir(&store, &data_dir))?;
        let index_dir = match settings.get("index.dir").value.as_str() {
            "" => data_dir.join("index"),
            path => PathBuf::from(path),
        };
        let listeners = listeners::listeners(settings, hostname)?;
        let security = security::SecurityConfig::new(settings, &listeners)?;
        let ignored = inapplicable_keys(settings, security).into_iter();
        let ignored: Vec<_> = ignored.map(|(key, why)| format!("{key} {why}")).collect();
        Ok(Self {
            broker_id: BrokerId(settings.number("node.id")?),
            listeners,
            admin: admin::address(settings, admin_token.is_some())?,
            admin_token,
            enable_faults: settings.is_true("enable.faults"),
            data_dir,
            index_dir,
            store,
            flush: match settings.get("flush.policy").value.as_str() {
                "os" => FlushPolicy::Os,
                _ => FlushPolicy::Fsync,
            },
            journal_segment_bytes: settings.number("journal.segment.bytes")?,
            reserve: match settings.number::<i64>("journal.reserved.bytes")? {
                0 => Reserve::None,
                // -1 reserves a fraction of the file system.
                bytes => u64::try_from(bytes).map_or(Reserve::Part, Reserve::Bytes),
            },
            broker,
            limits: Limits {
                connections: settings.number("max.connections")?,
                connections_per_ip: settings.number("max.connections.per.ip")?,
                idle: timeout_or_unlimited(settings, "connections.max.idle.ms")?,
                write_stall: millis("connections.write.stall.ms")?,
                // -1 keeps the OS default.
                send_buffer: usize::try_from(settings.number::<i64>("socket.send.buffer.bytes")?)
                    .ok(),
            },
            frame_max: settings.number("socket.request.max.bytes")?,
            queued_bytes: queued_bytes(settings, "queued.max.request.bytes")?,
            drain: millis("shutdown.drain.ms")?,
            log_format: match settings.get("logging.format").value.as_str() {
                "pretty" => LogFormat::Pretty,
                "json" => LogFormat::Json,
                "logfmt" => LogFormat::Logfmt,
                _ => LogFormat::Auto,
            },
            log_filter: settings.get("logging.filter").value,
            warnings: [
                settings.warnings(),
                &ignored,
                &connections::LimitOverrides::new(settings, &BTreeMap::new()).warnings,
                &groups::warnings(settings),
                admin::warning(settings).as_slice(),
                cluster::warning(settings).as_slice(),
            ]
            .concat(),
        })
    }

    /// The supported keys that are set but have no effect; none if the listeners are invalid.
    #[doc(hidden)]
    pub fn inapplicable_keys(settings: &Settings) -> BTreeMap<String, UnusedReason> {
        listeners::listeners(settings, hostname)
            .and_then(|it| security::SecurityConfig::new(settings, &it))
            .map(|security| inapplicable_keys(settings, security))
            .unwrap_or_default()
    }

    /// All errors in the listener settings.
    pub fn listener_errors(settings: &Settings) -> Vec<ConfigError> {
        listeners::validate(settings, hostname).1
    }

    /// Where the volume is, for messages: the data directory, or a URL without secrets.
    pub fn volume_name(&self) -> String {
        let state = self.broker.settings.state().ok().flatten();
        state.map_or_else(|| self.data_dir.display().to_string(), |it| it.to_string())
    }

    /// The durability of an acknowledged write: the `flush.policy` in effect, or `memory` for an
    /// in-memory store.
    pub fn durability(&self) -> &'static str {
        match (&self.store, self.flush) {
            (store, _) if store.is_volatile() => "memory",
            (StoreKind::Remote(_), _) | (_, FlushPolicy::Fsync) => "fsync",
            (_, FlushPolicy::Os) => "os",
        }
    }
}

impl Endpoint {
    /// The addresses to bind, to be tried in this order.
    ///
    /// # Errors
    /// If the host name cannot be resolved.
    pub fn bind_addresses(&self) -> io::Result<Vec<SocketAddr>> {
        if self.host.is_empty() {
            // Try a dual-stack socket first, and fall back to IPv4.
            return Ok(vec![
                SocketAddr::from(([0_u16; 8], self.port)),
                SocketAddr::from(([0_u8; 4], self.port)),
            ]);
        }
        Ok((self.host.as_str(), self.port).to_socket_addrs()?.collect())
    }
}

fn inapplicable_keys(
    settings: &Settings,
    security: security::SecurityConfig,
) -> BTreeMap<String, UnusedReason> {
    let mut keys = security.ignored_keys;
    let [interval, ..] = groups::broker_keys("share.assignment.interval.ms");
    if settings.given(&interval).is_some_and(|it| it.value != "0") {
        keys.push((interval, "share groups are assigned without a delay"));
    }
    keys.into_iter()
        .map(|(key, reason)| (key, UnusedReason::Ignored(reason)))
        .collect()
}

fn broker(settings: &Settings, log_dir: String) -> Result<BrokerConfig, ConfigError> {
    Ok(BrokerConfig {
        log_dir,
        settings: Arc::new(retention::with_effective_ms(settings)?),
        num_partitions: settings.number("num.partitions")?,
        virtual_replicas: settings.number("virtual.replicas")?,
        auto_create_topics: settings.is_true("auto.create.topics.enable"),
        delete_topics: settings.is_true("delete.topic.enable"),
        fetch_max_bytes: settings.number("fetch.max.bytes")?,
        queued_response_bytes: queued_bytes(settings, "queued.max.response.bytes")?,
        fetch_session_slots: settings.number("max.incremental.fetch.session.cache.slots")?,
        producer_id_expiration_ms: settings.number("producer.id.expiration.ms")?,
        producer_id_check_interval: Duration::from_millis(
            settings.number("producer.id.expiration.check.interval.ms")?,
        ),
        cleaner: compaction::cleaner(settings)?,
        topic_defaults: TopicRules {
            max_message_bytes: settings.number("message.max.bytes")?,
            timestamp_type: match settings.get("log.message.timestamp.type").value.as_str() {
                "LogAppendTime" => TimestampType::LogAppendTime,
                _ => TimestampType::CreateTime,
            },
            timestamp_before_max_ms: settings.number("log.message.timestamp.before.max.ms")?,
            timestamp_after_max_ms: settings.number("log.message.timestamp.after.max.ms")?,
            compact: compaction::has_policy(settings, "compact"),
            // Whether compressed batches are decompressed for validation.
            unpack: settings.get("validate").value == "full",
            delete: compaction::has_policy(settings, "delete"),
            retention: retention::rules(settings)?,
            compaction: compaction::rules(settings)?,
        },
        retention_initial_delay: Duration::from_millis(
            settings.number("log.initial.task.delay.ms")?,
        ),
        retention_check_interval: Duration::from_millis(
            settings.number("log.retention.check.interval.ms")?,
        ),
        txns: TxnConfig {
            max_timeout_ms: settings.number("transaction.max.timeout.ms")?,
            expiration_ms: settings.number("transactional.id.expiration.ms")?,
            version: settings.number("transaction.version")?,
        },
        txn_partition_verification: settings.is_true("transaction.partition.verification.enable"),
        txn_reap_interval: interval(
            settings,
            "transaction.abort.timed.out.transaction.cleanup.interval.ms",
        )?,
        txn_expire_interval: interval(
            settings,
            "transaction.remove.expired.transaction.cleanup.interval.ms",
        )?,
        txn_reconcile_interval: interval(settings, "transaction.reconcile.interval.ms")?,
        txn_poll_interval: interval(settings, "transaction.poll.interval.ms")?,
        groups: groups::groups(settings)?,
    })
}

/// Reads a timeout in ms, where -1 means that it never expires.
fn timeout_or_unlimited(settings: &Settings, key: &str) -> Result<Duration, ConfigError> {
    let ms = settings.number::<i64>(key)?;
    Ok(u64::try_from(ms).map_or(Duration::MAX, Duration::from_millis))
}

fn interval(settings: &Settings, key: &str) -> Result<Duration, ConfigError> {
    settings.number(key).map(Duration::from_millis)
}

/// The log directory that is reported to clients.
fn log_dir(store: &StoreKind, data_dir: &Path) -> String {
    if *store == StoreKind::Memory {
        return "memory:".to_owned();
    }
    let absolute = std::path::absolute(data_dir);
    absolute
        .as_deref()
        .unwrap_or(data_dir)
        .display()
        .to_string()
}

/// Reads a memory budget in bytes; -1 and 0 select the key's default.
fn queued_bytes(settings: &Settings, key: &str) -> Result<usize, ConfigError> {
    let bytes = match settings.number::<i64>(key)? {
        -1 | 0 => keys::find(key).and_then(|key| key.default.parse().ok()),
        bytes if bytes < 1 << 20 => None,
        bytes => usize::try_from(bytes).ok(),
    };
    bytes.ok_or_else(|| settings.invalid_value(key, "-1 or at least 1048576"))
}

/// This host's name, as the kernel knows it.
pub(crate) fn hostname() -> Option<String> {
    let name = rustix::system::uname();
    let name = name.nodename().to_str().ok()?;
    (!name.is_empty() && name != "(none)").then(|| name.to_owned())
}

#[cfg(test)]
mod tests;
