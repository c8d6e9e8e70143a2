//! Keys of groups and of their offsets.

use super::{COUNT, Key, Kind, MILLIS, used};

const GROUP_MILLIS: Kind = Kind::Int {
    min: 0,
    max: i32::MAX as i64,
};

/// In the order of the docs, behind the others.
pub(super) const KEYS: &[Key] = &[
    used(
        "group.initial.rebalance.delay.ms",
        GROUP_MILLIS,
        "3000",
        "How long the first rebalance of an empty group waits for more members. New members extend \
         the wait, up to the rebalance timeout.",
    ),
    used(
        "group.min.session.timeout.ms",
        GROUP_MILLIS,
        "6000",
        "The minimum session timeout that a group member can request.",
    ),
    used(
        "group.max.session.timeout.ms",
        GROUP_MILLIS,
        "1800000",
        "The maximum session timeout that a group member can request.",
    ),
    used(
        "group.max.size",
        COUNT,
        "2147483647",
        "The maximum number of members in a group. Further members are rejected.",
    ),
    used(
        "offset.metadata.max.bytes",
        COUNT,
        "4096",
        "The maximum length of the metadata of a committed offset. As in Kafka, the length is \
         counted in UTF-16 code units, which is never more than the length in bytes.",
    ),
    used(
        "offsets.retention.minutes",
        COUNT,
        "10080",
        "How long committed offsets are kept once a group is empty or no longer subscribes to the \
         topic. For a group that never had members, the time counts from the commit.",
    ),
    used(
        "offsets.retention.check.interval.ms",
        MILLIS,
        "600000",
        "Interval between checks for expired offsets.",
    ),
];
