//! The configuration structs of the listeners, the broker and the store.

use std::num::NonZeroU64;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use coordinator::service::groups::GroupConfig;
use coordinator::service::txns::TxnConfig;

use super::{Settings, TopicRules};

/// The settings of the broker's services.
#[derive(Debug, Clone)]
pub struct BrokerConfig {
    /// `num.partitions`.
    pub num_partitions: u32,
    /// `virtual.replicas`, at least 1.
    pub virtual_replicas: u16,
    /// `auto.create.topics.enable`.
    pub auto_create_topics: bool,
    /// `delete.topic.enable`.
    pub delete_topics: bool,
    /// `fetch.max.bytes`.
    pub fetch_max_bytes: usize,
    /// `queued.max.response.bytes`.
    pub queued_response_bytes: usize,
    /// `max.incremental.fetch.session.cache.slots`.
    pub fetch_session_slots: usize,
    /// `producer.id.expiration.ms`.
    pub producer_id_expiration_ms: i64,
    /// `producer.id.expiration.check.interval.ms`.
    pub producer_id_check_interval: Duration,
    /// `log.initial.task.delay.ms`: the delay before the first retention check.
    pub retention_initial_delay: Duration,
    /// `log.retention.check.interval.ms`.
    pub retention_check_interval: Duration,
    /// `log.cleaner.*`.
    pub cleaner: CleanerConfig,
    /// The topic defaults at startup. Dynamic broker configs override them.
    pub topic_defaults: TopicRules,
    /// The group coordinator's settings.
    pub groups: GroupConfig,
    /// The transaction coordinator's settings.
    pub txns: TxnConfig,
    /// `transaction.partition.verification.enable`.
    pub txn_partition_verification: bool,
    /// `transaction.abort.timed.out.transaction.cleanup.interval.ms`.
    pub txn_reap_interval: Duration,
    /// `transaction.remove.expired.transaction.cleanup.interval.ms`.
    pub txn_expire_interval: Duration,
    /// `transaction.reconcile.interval.ms`: how often missing markers are written.
    pub txn_reconcile_interval: Duration,
    /// `transaction.poll.interval.ms`: how often the volume is checked for markers that other
    /// brokers queued, and producers that they fenced.
    pub txn_poll_interval: Duration,
    /// The log directory that is reported to clients: a path, or `memory:`.
    pub log_dir: String,
    /// Every key as it was given, for DescribeConfigs.
    pub settings: Arc<Settings>,
}

/// `log.cleaner.*`.
#[derive(Debug, Clone, Copy)]
pub struct CleanerConfig {
    /// `log.cleaner.enable`.
    pub enable: bool,
    /// `log.cleaner.backoff.ms`.
    pub backoff: Duration,
    /// `log.cleaner.dedupe.buffer.size`.
    pub dedupe_bytes: usize,
    /// `log.cleaner.io.max.bytes.per.second`; `None` is no limit.
    pub bytes_per_second: Option<NonZeroU64>,
}

/// Where records are kept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoreKind {
    /// In append-only journal files in the data directory, indexed with sled.
    Sled,
    /// In sled databases in the data directory.
    Kv {
        /// The data directory.
        root: PathBuf,
    },
    /// In memory; records are lost when the process exits.
    Memory,
    /// In memory, with the weakest behavior that the `LogStore` contract allows.
    Strict {
        /// Every nth group commit has an uncertain outcome; 0 disables this.
        uncertain_every: u64,
    },
    /// In PostgreSQL or S3.
    Remote(store_adapter::server::Server),
}

impl StoreKind {
    /// The store's name in metric labels.
    pub fn label(&self) -> &'static str {
        match self {
            Self::Sled => "sled",
            Self::Kv { .. } => "sled-kv",
            Self::Memory => "memory",
            Self::Strict { .. } => "strict",
            Self::Remote(server) => server.label(),
        }
    }

    /// Whether records are lost when the process exits.
    pub fn is_volatile(&self) -> bool {
        matches!(self, Self::Memory | Self::Strict { .. })
    }
}

/// Connection limits, shared by all listeners.
#[derive(Debug, Clone)]
pub struct Limits {
    /// Maximum open connections.
    pub connections: usize,
    /// Maximum open connections from one IP address.
    pub connections_per_ip: usize,
    /// An idle connection is closed after this time.
    pub idle: Duration,
    /// A connection whose client does not read its responses is closed after this time.
    pub write_stall: Duration,
    /// The socket's send buffer size in bytes; `None` keeps the OS default.
    pub send_buffer: Option<usize>,
}
