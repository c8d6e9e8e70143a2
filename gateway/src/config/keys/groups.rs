//! The broker configs for consumer groups and their offsets. `used` defines a key that has an
//! effect: its name, type, default and description.

use super::{COUNT, Key, Kind, MILLIS, used};

pub(super) const GROUP_MILLIS: Kind = Kind::Int {
    min: 0,
    max: i32::MAX as i64,
};

/// The group keys, in the order of the docs.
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
        "The maximum number of members in a classic group. Further members are rejected.",
    ),
    used(
        "offsets.topic.enable",
        Kind::Bool,
        "false",
        "Whether clients can read the committed offsets from `__consumer_offsets`, as some lag \
         monitors do. Give all brokers the same value.",
    ),
    used(
        "group.version",
        Kind::Choice(&["0", "1"]),
        "1",
        "With 0, this broker rejects the consumer group protocol (KIP-848). To turn it off for \
         a running cluster, set the feature of the same name to 0 with UpdateFeatures.",
    ),
    used(
        "group.coordinator.rebalance.protocols",
        Kind::Text,
        "classic,consumer,streams",
        "A list without `consumer` has the effect of `group.version=0`. Without `streams`, this \
         broker rejects streams groups (KIP-1071).",
    ),
    used(
        "group.consumer.session.timeout.ms",
        COUNT,
        "45000",
        "How long a member of a consumer group may go without a heartbeat.",
    ),
    used(
        "group.consumer.min.session.timeout.ms",
        COUNT,
        "45000",
        "The minimum of `group.consumer.session.timeout.ms` and of its group config.",
    ),
    used(
        "group.consumer.max.session.timeout.ms",
        COUNT,
        "60000",
        "The maximum of `group.consumer.session.timeout.ms` and of its group config.",
    ),
    used(
        "group.consumer.heartbeat.interval.ms",
        COUNT,
        "5000",
        "How often the members of a consumer group send heartbeats.",
    ),
    used(
        "group.consumer.min.heartbeat.interval.ms",
        COUNT,
        "5000",
        "The minimum of `group.consumer.heartbeat.interval.ms` and of its group config.",
    ),
    used(
        "group.consumer.max.heartbeat.interval.ms",
        COUNT,
        "15000",
        "The maximum of `group.consumer.heartbeat.interval.ms` and of its group config.",
    ),
    used(
        "group.consumer.assignment.interval.ms",
        GROUP_MILLIS,
        "1000",
        "The minimum time between two assignments of a consumer group.",
    ),
    used(
        "group.consumer.min.assignment.interval.ms",
        GROUP_MILLIS,
        "0",
        "The minimum of `group.consumer.assignment.interval.ms` and of its group config.",
    ),
    used(
        "group.consumer.max.assignment.interval.ms",
        GROUP_MILLIS,
        "15000",
        "The maximum of `group.consumer.assignment.interval.ms` and of its group config.",
    ),
    used(
        "group.consumer.max.size",
        COUNT,
        "2147483647",
        "The maximum number of members in a consumer group.",
    ),
    used(
        "group.consumer.assignors",
        Kind::Text,
        "uniform,range",
        "The assignors that members may request. The first is the default. Custom classes are \
         ignored.",
    ),
    used(
        "group.consumer.migration.policy",
        Kind::Text,
        "bidirectional",
        "Which way a group with members may change its protocol: `bidirectional`, `upgrade`, \
         `downgrade` or `disabled`.",
    ),
    used(
        "group.consumer.regex.refresh.interval.ms",
        MILLIS,
        "600000",
        "How often a subscribed regex is matched again while no topic changes. Changed ACLs \
         take effect then.",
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
