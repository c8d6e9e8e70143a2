//! The table of topic configs: all that Kafka 4.4 lists, each with its effect here.

use super::setters;
use crate::config::TopicRules;
use crate::config::keys::ranges;
use crate::protocol::import::{COPIED_CONFIG, PROMOTED_CONFIG, SOURCE_CONFIG};

/// The types of configs, by their codes in DescribeConfigs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(i8)]
pub enum ConfigType {
    /// `true` or `false`.
    Boolean = 1,
    /// A string.
    String = 2,
    /// A 32-bit integer.
    Int = 3,
    /// A 16-bit integer.
    Short = 4,
    /// A 64-bit integer.
    Long = 5,
    /// A decimal number.
    Double = 6,
    /// A comma-separated list.
    List = 7,
    /// The name of a Java class.
    Class = 8,
    /// A secret.
    Password = 9,
}

impl ConfigType {
    /// The code on the wire.
    pub fn code(self) -> i8 {
        match self {
            Self::Boolean => 1,
            Self::String => 2,
            Self::Int => 3,
            Self::Short => 4,
            Self::Long => 5,
            Self::Double => 6,
            Self::List => 7,
            Self::Class => 8,
            Self::Password => 9,
        }
    }
}

/// How the broker uses a config's value.
#[derive(Clone, Copy)]
pub enum Use {
    /// It takes effect. The function validates it and sets its field of [`TopicRules`], if any.
    Rules(fn(&mut TopicRules, &str) -> Result<(), String>),
    /// It is checked, stored and described, but has no effect. The broker always behaves as with
    /// Kafka's default, and as with this value if there is one.
    Fixed(Option<&'static str>),
}

impl std::fmt::Debug for Use {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Rules(_) => f.write_str("Rules"),
            Self::Fixed(value) => f.debug_tuple("Fixed").field(value).finish(),
        }
    }
}

/// A topic config.
#[derive(Debug, Clone, Copy)]
pub struct TopicKey {
    /// Kafka's name.
    pub name: &'static str,
    /// Its type.
    pub config_type: ConfigType,
    /// Kafka's default.
    pub default: &'static str,
    /// The broker config that supplies the default.
    pub broker: Option<&'static str>,
    /// The description.
    pub doc: &'static str,
    /// How the broker uses the value.
    pub usage: Use,
}

impl TopicKey {
    /// Whether it takes effect only with an archive, where Kafka's default means something else.
    #[doc(hidden)]
    pub fn needs_archive(&self) -> bool {
        self.name.starts_with("local.retention.") || self.name == "remote.storage.enable"
    }

    pub(crate) fn is_default(&self, value: &str) -> bool {
        is_same_value(self.config_type, value.trim(), self.default)
    }
}

const NO_EFFECT: Use = Use::Fixed(None);

macro_rules! keys {
    ($($name:literal $kind:ident $default:literal $broker:expr, $usage:expr, $doc:literal;)*) => {
        /// Every topic config, sorted by name.
        pub const TOPIC_KEYS: &[TopicKey] = &[$(TopicKey {
            name: $name,
            config_type: ConfigType::$kind,
            default: $default,
            broker: $broker,
            doc: $doc,
            usage: $usage,
        },)*];
    };
}

// Columns: name, type, default, the broker config that supplies the default, usage, description.
keys! {
    "cleanup.policy" List "delete" Some("log.cleanup.policy"), Use::Rules(setters::cleanup_policy),
        "How old records are removed. delete removes old segments by age and size; compact keeps \
         the latest record for each key. Both can be listed; an empty value disables cleanup.";
    "compression.gzip.level" Int "-1" Some("compression.gzip.level"),
        Use::Rules(|_, value| setters::check_as_broker_key("compression.gzip.level", value)),
        "The compression level used to recompress with gzip.";
    "compression.lz4.level" Int "9" Some("compression.lz4.level"),
        Use::Rules(|_, value| setters::check_as_broker_key("compression.lz4.level", value)),
        "The compression level used to recompress with lz4.";
    "compression.type" String "producer" Some("compression.type"),
        Use::Rules(|_, value| setters::check_as_broker_key("compression.type", value)),
        "The compression codec of stored batches. Batches that use another codec are recompressed. \
         The value producer stores batches as they were sent.";
    "compression.zstd.level" Int "3" Some("compression.zstd.level"),
        Use::Rules(|_, value| setters::check_as_broker_key("compression.zstd.level", value)),
        "The compression level used to recompress with zstd.";
    "delete.retention.ms" Long "86400000" Some("log.cleaner.delete.retention.ms"),
        Use::Rules(setters::delete_retention_ms),
        "How long a tombstone is kept after compaction has removed the older records for its key.";
    "errors.deadletterqueue.group.enable" Boolean "false" None,
        Use::Rules(|_, value| ranges::check("", ConfigType::Boolean, value)),
        "Whether share groups may use the topic as a dead-letter topic.";
    "file.delete.delay.ms" Long "60000" Some("log.segment.delete.delay.ms"), NO_EFFECT,
        "Delay before an obsolete file is deleted.";
    "flush.messages" Long "9223372036854775807" Some("log.flush.interval.messages"), NO_EFFECT,
        "The number of records between forced flushes. Fencepost uses flush.policy instead.";
    "flush.ms" Long "9223372036854775807" None, NO_EFFECT,
        "Interval between forced flushes. Fencepost uses flush.policy instead.";
    "follower.replication.throttled.replicas" List "" None, NO_EFFECT,
        "The replicas whose replication is throttled on the follower side.";
    "index.interval.bytes" Int "4096" Some("log.index.interval.bytes"), NO_EFFECT,
        "The number of bytes of records between offset index entries.";
    "leader.replication.throttled.replicas" List "" None, NO_EFFECT,
        "The replicas whose replication is throttled on the leader side.";
    "local.retention.bytes" Long "-2" Some("log.local.retention.bytes"),
        Use::Rules(|_, value| ranges::check("local.retention.bytes", ConfigType::Long, value)),
        "With an archive, the bytes of a partition that stay in the database; -1 means no limit.";
    "local.retention.ms" Long "-2" Some("log.local.retention.ms"),
        Use::Rules(|_, value| ranges::check("local.retention.ms", ConfigType::Long, value)),
        "With an archive, how long records stay in the database; -1 means no limit. -2 takes the \
         broker's value, which is ten minutes by default.";
    "max.compaction.lag.ms" Long "9223372036854775807" Some("log.cleaner.max.compaction.lag.ms"),
        Use::Rules(setters::max_compaction_lag_ms),
        "The age at which an uncompacted record triggers compaction, regardless of \
         min.cleanable.dirty.ratio.";
    "max.decompressed.message.bytes" Int "2147483639" Some("max.decompressed.message.bytes"),
        NO_EFFECT,
        "The maximum size of a decompressed record. Fencepost limits each batch to 64 MiB instead.";
    "max.message.bytes" Int "1048588" Some("message.max.bytes"),
        Use::Rules(setters::max_message_bytes),
        "The maximum size of a record batch as the producer sends it, including the batch header.";
    "message.timestamp.after.max.ms" Long "3600000" Some("log.message.timestamp.after.max.ms"),
        Use::Rules(setters::timestamp_after),
        "How much later than the broker's time a producer's timestamp can be.";
    "message.timestamp.before.max.ms" Long "9223372036854775807"
        Some("log.message.timestamp.before.max.ms"),
        Use::Rules(setters::timestamp_before),
        "How much earlier than the broker's time a producer's timestamp can be.";
    "message.timestamp.type" String "CreateTime" Some("log.message.timestamp.type"),
        Use::Rules(setters::timestamp_type),
        "Whether record timestamps are set by the producer (CreateTime) or by the broker \
         (LogAppendTime).";
    "min.cleanable.dirty.ratio" Double "0.5" Some("log.cleaner.min.cleanable.ratio"),
        Use::Rules(setters::min_dirty_ratio),
        "The fraction of a partition that must be uncompacted before compaction starts.";
    "min.compaction.lag.ms" Long "0" Some("log.cleaner.min.compaction.lag.ms"),
        Use::Rules(setters::min_compaction_lag_ms),
        "The minimum time that a record stays uncompacted.";
    "min.insync.replicas" Int "1" Some("min.insync.replicas"), NO_EFFECT,
        "The minimum number of in-sync replicas for a write with acks=all to succeed.";
    "preallocate" Boolean "false" Some("log.preallocate"), NO_EFFECT,
        "Whether segment files are preallocated when they are created.";
    "remote.copy.lag.bytes" Long "-1" Some("log.remote.copy.lag.bytes"), NO_EFFECT,
        "The amount of newer data at which a segment is copied to tiered storage.";
    "remote.copy.lag.ms" Long "0" Some("log.remote.copy.lag.ms"), NO_EFFECT,
        "The age at which a segment is copied to tiered storage.";
    "remote.log.copy.disable" Boolean "false" None, NO_EFFECT,
        "Whether copying to tiered storage is disabled.";
    "remote.log.delete.on.disable" Boolean "false" None, NO_EFFECT,
        "Whether records in tiered storage are deleted when tiered storage is disabled.";
    "remote.storage.enable" Boolean "false" None,
        Use::Rules(|_, value| ranges::check("remote.storage.enable", ConfigType::Boolean, value)),
        "With an archive, whether the topic's older records move to it. The default is then true.";
    "retention.bytes" Long "-1" Some("log.retention.bytes"), Use::Rules(setters::retention_bytes),
        "The size of a partition above which its oldest segments are deleted; -1 means no limit.";
    "retention.ms" Long "604800000" Some("log.retention.ms"), Use::Rules(setters::retention_ms),
        "How long a segment is kept, measured from its largest timestamp; -1 means no limit.";
    "segment.bytes" Int "1073741824" Some("log.segment.bytes"), Use::Rules(setters::segment_bytes),
        "The maximum size of a segment, the range of records that retention deletes as a unit. \
         Segments are not files; journal.segment.bytes sets the file size.";
    "segment.index.bytes" Int "10485760" Some("log.index.size.max.bytes"), NO_EFFECT,
        "The maximum size of an offset index file.";
    "segment.jitter.ms" Long "0" None, NO_EFFECT,
        "The maximum random jitter subtracted from the segment roll time.";
    "segment.ms" Long "604800000" Some("log.roll.ms"), Use::Rules(setters::segment_ms),
        "The maximum time span of a segment, measured by record timestamps.";
    "unclean.leader.election.enable" Boolean "false" Some("unclean.leader.election.enable"),
        NO_EFFECT, "Whether an out-of-sync replica can be elected leader.";
}

/// Finds a topic config by name.
pub fn find(name: &str) -> Option<&'static TopicKey> {
    let mut all = TOPIC_KEYS.iter().chain(INTERNAL_KEYS);
    all.find(|key| key.name == name)
}

/// Configs that DescribeConfigs returns only for topics that set them. A *mirror* is a topic that
/// is copied from another cluster.
pub(crate) const INTERNAL_KEYS: &[TopicKey] = &[
    INTERNAL_SEGMENT_BYTES,
    TopicKey {
        name: SOURCE_CONFIG,
        config_type: ConfigType::String,
        doc: "The cluster id and topic id that this topic mirrors. Set when the topic is created.",
        usage: Use::Rules(|_, _| Ok(())),
        ..INTERNAL_SEGMENT_BYTES
    },
    TopicKey {
        name: COPIED_CONFIG,
        config_type: ConfigType::String,
        doc: "The sum of this mirror's end offsets when it was promoted.",
        usage: Use::Rules(|_, _| Ok(())),
        ..INTERNAL_SEGMENT_BYTES
    },
    TopicKey {
        name: PROMOTED_CONFIG,
        config_type: ConfigType::Boolean,
        doc: "Whether this mirror has become an ordinary, writable topic. It cannot be unset.",
        usage: Use::Rules(|_, value| (value == "true").then_some(()).ok_or("must be true".into())),
        ..INTERNAL_SEGMENT_BYTES
    },
];

const INTERNAL_SEGMENT_BYTES: TopicKey = TopicKey {
    name: "internal.segment.bytes",
    config_type: ConfigType::Int,
    default: "",
    broker: None,
    doc: "The segment size used by Kafka's internal tests.",
    usage: NO_EFFECT,
};

/// Finds the topic config whose default comes from the dynamic broker config `name`.
pub fn find_dynamic(name: &str) -> Option<&'static TopicKey> {
    TOPIC_KEYS.iter().find(|key| key.broker == Some(name))
}

/// Whether two strings are the same value of a type. A malformed number equals nothing.
pub(super) fn is_same_value(config_type: ConfigType, one: &str, other: &str) -> bool {
    match config_type {
        ConfigType::Short | ConfigType::Int | ConfigType::Long => {
            matches!((one.parse::<i64>(), other.parse::<i64>()), (Ok(a), Ok(b)) if a == b)
        }
        ConfigType::Double => {
            matches!((one.parse::<f64>(), other.parse::<f64>()),
                (Ok(a), Ok(b)) if a.total_cmp(&b).is_eq())
        }
        ConfigType::Boolean => one.eq_ignore_ascii_case(other),
        ConfigType::String | ConfigType::List | ConfigType::Class | ConfigType::Password => {
            one == other
        }
    }
}
