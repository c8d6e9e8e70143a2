//! The configuration of a topic, as its partitions apply it.

/// Who sets timestamps (`message.timestamp.type`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimestampType {
    /// The producer.
    CreateTime,
    /// The log, at append.
    LogAppendTime,
}

/// The configs of a topic that decide about a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicRules {
    /// `max.message.bytes`: largest batch in bytes, as sent, header included.
    pub max_message_bytes: i64,
    /// `message.timestamp.type`.
    pub timestamp_type: TimestampType,
    /// `message.timestamp.before.max.ms`: how far a timestamp may lie in the past.
    pub timestamp_before_max_ms: i64,
    /// `message.timestamp.after.max.ms`: how far a timestamp may lie in the future.
    pub timestamp_after_max_ms: i64,
    /// `cleanup.policy` contains compact: every record needs a key.
    pub compact: bool,
    /// `validate` is full: compressed batches are decompressed and their records checked. Those of
    /// a compacted topic always are.
    pub unpack: bool,
    /// `cleanup.policy` contains delete: old records go.
    pub delete: bool,
    /// When records go.
    pub retention: RetentionRules,
    /// When records that are not the newest of their key go, if `compact`.
    pub compaction: CompactionRules,
}

impl TopicRules {
    /// Whether the records of compressed batches have to be looked at.
    pub fn look_inside(&self) -> bool {
        self.unpack || self.compact
    }
}

impl Default for TopicRules {
    /// Kafka's defaults.
    fn default() -> Self {
        Self {
            max_message_bytes: 1_048_588,
            timestamp_type: TimestampType::CreateTime,
            timestamp_before_max_ms: i64::MAX,
            timestamp_after_max_ms: 3_600_000,
            compact: false,
            unpack: true,
            delete: true,
            retention: RetentionRules::default(),
            compaction: CompactionRules::default(),
        }
    }
}

/// What of a topic's configs deletes its records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetentionRules {
    /// `retention.ms`: a segment whose largest timestamp is further back goes. -1: never.
    pub retention_ms: i64,
    /// `retention.bytes`: the oldest segments go while the others have as many. -1: never.
    pub retention_bytes: i64,
    /// `segment.bytes`: how large a segment gets.
    pub segment_bytes: i64,
    /// `segment.ms`: how far the timestamps of a segment reach from its first one.
    pub segment_ms: i64,
}

impl Default for RetentionRules {
    /// Kafka's defaults.
    fn default() -> Self {
        Self {
            retention_ms: 604_800_000,
            retention_bytes: -1,
            segment_bytes: 1_073_741_824,
            segment_ms: 604_800_000,
        }
    }
}

/// Parts of [`CompactionRules::min_dirty_ratio`] that make a whole.
pub const WHOLE: u32 = 1_000_000;

/// What of a topic's configs compacts its records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CompactionRules {
    /// `min.cleanable.dirty.ratio`, in millionths.
    pub min_dirty_ratio: u32,
    /// `min.compaction.lag.ms`: a record is left alone for so long.
    pub min_lag_ms: i64,
    /// `max.compaction.lag.ms`: after so long a record is compacted, however few there are.
    pub max_lag_ms: i64,
    /// `delete.retention.ms`: how long a tombstone stays.
    pub delete_retention_ms: i64,
}

impl Default for CompactionRules {
    /// Kafka's defaults.
    fn default() -> Self {
        Self {
            min_dirty_ratio: WHOLE / 2,
            min_lag_ms: 0,
            max_lag_ms: i64::MAX,
            delete_retention_ms: 86_400_000,
        }
    }
}

impl CompactionRules {
    /// Whether all that goes by `other` may go by these, too.
    pub fn allow(&self, other: &Self) -> bool {
        self.min_lag_ms <= other.min_lag_ms && self.delete_retention_ms <= other.delete_retention_ms
    }
}
