//! The configuration of a topic, as its partitions apply it.

/// Who sets timestamps (`message.timestamp.type`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimestampType {
    /// The producer.
    CreateTime,
    /// The log, at append.
    LogAppendTime,
}

/// The topic configs that control batch validation, retention and compaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicRules {
    /// `max.message.bytes`: largest batch in bytes, as sent, header included.
    pub max_message_bytes: i64,
    /// `message.timestamp.type`.
    pub timestamp_type: TimestampType,
    /// `message.timestamp.before.max.ms`: how far in the past a timestamp may be.
    pub timestamp_before_max_ms: i64,
    /// `message.timestamp.after.max.ms`: how far in the future a timestamp may be.
    pub timestamp_after_max_ms: i64,
    /// `cleanup.policy` contains compact: every record needs a key.
    pub compact: bool,
    /// `validate` is full: compressed batches are decompressed and their records checked. Those of
    /// a compacted topic always are.
    pub unpack: bool,
    /// `cleanup.policy` contains delete: retention applies.
    pub delete: bool,
    /// The retention limits.
    pub retention: RetentionRules,
    /// The compaction settings, which apply if `compact` is set.
    pub compaction: CompactionRules,
}

impl TopicRules {
    /// Whether compressed batches must be decompressed to validate their records.
    pub fn must_decompress(&self) -> bool {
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

/// The retention configs of a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetentionRules {
    /// `retention.ms`: a segment is deleted once its largest timestamp is older. -1: no limit.
    pub retention_ms: i64,
    /// `retention.bytes`: the oldest segment is deleted while the rest total at least this size.
    /// There is no limit if it is -1.
    pub retention_bytes: i64,
    /// `segment.bytes`: the size at which a segment rolls.
    pub segment_bytes: i64,
    /// `segment.ms`: a segment rolls when its timestamps reach this far past its first one.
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

/// A [`CompactionRules::min_dirty_ratio`] of 1.0, in millionths.
pub const RATIO_ONE: u32 = 1_000_000;

/// The compaction configs of a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CompactionRules {
    /// `min.cleanable.dirty.ratio`, in millionths.
    pub min_dirty_ratio: u32,
    /// `min.compaction.lag.ms`: younger records are not compacted.
    pub min_lag_ms: i64,
    /// `max.compaction.lag.ms`: older records are compacted regardless of the dirty ratio.
    pub max_lag_ms: i64,
    /// `delete.retention.ms`: how long a tombstone is retained.
    pub delete_retention_ms: i64,
}

impl Default for CompactionRules {
    /// Kafka's defaults.
    fn default() -> Self {
        Self {
            min_dirty_ratio: RATIO_ONE / 2,
            min_lag_ms: 0,
            max_lag_ms: i64::MAX,
            delete_retention_ms: 86_400_000,
        }
    }
}

impl CompactionRules {
    /// Whether these rules allow removing every record that `other` allows removing.
    pub fn allow_removals_of(&self, other: &Self) -> bool {
        self.min_lag_ms <= other.min_lag_ms && self.delete_retention_ms <= other.delete_retention_ms
    }
}
