//! The configuration of the listeners, the broker and the store, as each of them takes it.

use std::num::NonZeroU64;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use coordinator::service::groups::GroupConfig;
use coordinator::service::txns::TxnConfig;

use super::{Settings, TopicRules};

/// What of the configuration the broker's services use.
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
    /// `log.initial.task.delay.ms`: when retention is looked for first.
    pub retention_initial_delay: Duration,
    /// `log.retention.check.interval.ms`.
    pub retention_check_interval: Duration,
    /// `log.cleaner.*`.
    pub cleaner: CleanerConfig,
    /// Rules of topics that set none of their own, until others are set while the broker runs.
    pub topic_defaults: TopicRules,
    /// Groups.
    pub groups: GroupConfig,
    /// Transactions.
    pub txns: TxnConfig,
    /// `transaction.partition.verification.enable`.
    pub txn_partition_verification: bool,
    /// `transaction.abort.timed.out.transaction.cleanup.interval.ms`.
    pub txn_reap_interval: Duration,
    /// `transaction.remove.expired.transaction.cleanup.interval.ms`.
    pub txn_expire_interval: Duration,
    /// `transaction.reconcile.interval.ms`.
    pub txn_reconcile_interval: Duration,
    /// `transaction.poll.interval.ms`.
    pub txn_poll_interval: Duration,
    /// Where records are, for people: the directory, or `memory:`.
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
    /// The journal on the volume.
    Sled,
    /// sled databases on the volume.
    Kv {
        /// The directory that the volume's root is.
        root: PathBuf,
    },
    /// Nowhere: they end with the process.
    Memory,
    /// Nowhere, and by the rules of the worst store there may be.
    Strict {
        /// The outcome of every so-manieth group stays unknown; 0: of none.
        uncertain_every: u64,
    },
    /// On a server.
    Remote(store_adapter::server::Server),
}

impl StoreKind {
    /// What metrics call it.
    pub fn label(&self) -> &'static str {
        match self {
            Self::Sled => "sled",
            Self::Kv { .. } => "sled-kv",
            Self::Memory => "memory",
            Self::Strict { .. } => "strict",
            Self::Remote(server) => server.label(),
        }
    }

    /// Whether what it keeps ends with the process.
    pub fn is_volatile(&self) -> bool {
        matches!(self, Self::Memory | Self::Strict { .. })
    }
}

/// Limits of all listeners together.
#[derive(Debug, Clone)]
pub struct Limits {
    /// Open connections.
    pub connections: usize,
    /// Open connections from one address.
    pub connections_per_ip: usize,
    /// A connection on which nothing happens is closed after this time.
    pub idle: Duration,
    /// A peer that does not take its answers is closed after this time.
    pub write_stall: Duration,
    /// What the system is asked to buffer of one connection's answers, bytes; `None` leaves it to
    /// the system.
    pub send_buffer: Option<usize>,
}
