//! The broker configs for log compaction. `used` declares a key that takes effect, with its name,
//! type, default and description.

use super::{Key, Kind, MILLIS, used};

const NON_NEGATIVE: Kind = Kind::Int {
    min: 0,
    max: i64::MAX,
};

pub(super) const KEYS: &[Key] = &[
    used(
        "log.cleanup.policy",
        Kind::Choice(&["delete", "compact", "compact,delete", "delete,compact", ""]),
        "delete",
        "The default cleanup policy of topics. `delete` removes old segments by age and size. \
         `compact` keeps the latest record for each key. Both can be listed; an empty value \
         disables cleanup.",
    ),
    used(
        "log.cleaner.enable",
        Kind::Bool,
        "true",
        "Whether the broker compacts topics whose `cleanup.policy` includes `compact`.",
    ),
    used(
        "log.cleaner.backoff.ms",
        MILLIS,
        "15000",
        "Interval between checks for partitions that need compaction.",
    ),
    used(
        "log.cleaner.dedupe.buffer.size",
        Kind::Int {
            min: 1 << 20,
            max: 1 << 40,
        },
        "134217728",
        "The memory, in bytes, for the keys of partitions that are compacted together. If the keys \
         do not fit, compaction proceeds in several steps.",
    ),
    used(
        "log.cleaner.io.max.bytes.per.second",
        Kind::Rate,
        "1.7976931348623157E308",
        "The maximum average rate of compaction reads and writes. By default there is no limit.",
    ),
    used(
        "log.cleaner.min.cleanable.ratio",
        Kind::Ratio,
        "0.5",
        "The fraction of a partition that must be uncompacted before compaction starts.",
    ),
    used(
        "log.cleaner.min.compaction.lag.ms",
        NON_NEGATIVE,
        "0",
        "The minimum time that a record stays uncompacted.",
    ),
    used(
        "log.cleaner.max.compaction.lag.ms",
        MILLIS,
        "9223372036854775807",
        "The age at which an uncompacted record triggers compaction, regardless of \
         `log.cleaner.min.cleanable.ratio`.",
    ),
    used(
        "log.cleaner.delete.retention.ms",
        NON_NEGATIVE,
        "86400000",
        "How long a tombstone is kept after compaction has removed the older records for its key.",
    ),
];
