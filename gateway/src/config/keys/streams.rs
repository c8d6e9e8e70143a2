//! The broker configs for streams groups.

use super::groups::GROUP_MILLIS;
use super::share::keys;
use super::{COUNT, Key, used};

/// The keys, in the order of the docs.
pub(super) const KEYS: &[Key] = keys! {
    "group.streams.";
    used("group.streams.max.size", COUNT, "2147483647",
        "The maximum number of members in a streams group."),
    used("group.streams.num.standby.replicas", GROUP_MILLIS, "0",
        "How many other processes keep a copy of each task's state."),
    used("group.streams.max.standby.replicas", GROUP_MILLIS, "2",
        "The maximum of `group.streams.num.standby.replicas` and of its group config."),
    used("group.streams.initial.rebalance.delay.ms", GROUP_MILLIS, "3000",
        "How long the first assignment of an empty streams group waits for more members."),
    used("group.streams.task.offset.interval.ms", COUNT, "60000",
        "How often the members of a streams group report how far they have restored their state."),
    used("group.streams.min.task.offset.interval.ms", COUNT, "15000",
        "The minimum of `group.streams.task.offset.interval.ms` and of its group config."),
    used("group.streams.num.warmup.replicas", GROUP_MILLIS, "2",
        "It is only validated: as in Kafka 4.4, no warm-up tasks are assigned."),
    used("group.streams.max.warmup.replicas", GROUP_MILLIS, "20",
        "The maximum of `group.streams.num.warmup.replicas` and of its group config.");

    "session.timeout.ms", COUNT, 45000 <= 45000 <= 60000,
        "How long a member of a streams group may go without a heartbeat.";
    "heartbeat.interval.ms", COUNT, 5000 <= 5000 <= 15000,
        "How often the members of a streams group send heartbeats.";
    "assignment.interval.ms", GROUP_MILLIS, 0 <= 1000 <= 15000,
        "The minimum time between two assignments of a streams group.";
};
