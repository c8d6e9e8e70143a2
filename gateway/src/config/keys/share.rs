//! The broker configs for share groups.

use super::ranges::{DEAD_LETTER_CREATE, DEAD_LETTER_PREFIX};
use super::{COUNT, Key, Kind, used};

const fn between(min: i64, max: i64) -> Kind {
    Kind::Int { min, max }
}

/// Lists the keys. Each row after the second `;` is the default of a group config, with its bounds.
macro_rules! keys {
    ($prefix:literal; $($plain:expr),+; $($name:literal, $kind:expr, $min:literal <=
     $default:literal <= $max:literal, $doc:literal;)+) => {
        &[$($plain,)+ $(
            used(concat!($prefix, $name), $kind, stringify!($default), $doc),
            used(concat!($prefix, "min.", $name), $kind, stringify!($min),
                concat!("The minimum of `", $prefix, $name, "` and of its group config.")),
            used(concat!($prefix, "max.", $name), $kind, stringify!($max),
                concat!("The maximum of `", $prefix, $name, "` and of its group config.")),
        )+]
    };
}
pub(super) use keys;

/// The keys, in the order of the docs.
pub(super) const KEYS: &[Key] = keys! {
    "group.share.";
    used("share.version", Kind::Choice(&["0", "1", "2"]), "2",
        "With 0, this broker rejects the requests of share groups (KIP-932), and with 1 no further \
         group can get a dead-letter topic (KIP-1191). For a running cluster, set the feature of \
         the same name with UpdateFeatures."),
    used(DEAD_LETTER_PREFIX, Kind::Text, "dlq.",
        "The prefix that the name of a share group's dead-letter topic must have."),
    used(DEAD_LETTER_CREATE, Kind::Bool, "false",
        "Whether a missing dead-letter topic is created when it is needed."),
    used("group.share.max.size", COUNT, "200", "The maximum number of members in a share group."),
    used("group.share.max.share.sessions", COUNT, "2000",
        "The maximum number of share group members that fetch from this broker.");

    "session.timeout.ms", COUNT, 45000 <= 45000 <= 60000,
        "How long a member of a share group may go without a heartbeat.";
    "heartbeat.interval.ms", COUNT, 5000 <= 5000 <= 15000,
        "How often the members of a share group send heartbeats.";
    "assignment.interval.ms", between(0, i32::MAX as i64), 0 <= 1000 <= 15000,
        "It is only validated: share groups are assigned without a delay.";
    "record.lock.duration.ms", between(1000, 3_600_000), 15000 <= 30000 <= 60000,
        "How long a member holds a record before it is delivered again.";
    "delivery.count.limit", between(2, 25), 2 <= 5 <= 10,
        "A record is archived after this many failed deliveries.";
    "partition.max.record.locks", between(100, 10_000), 100 <= 2000 <= 4000,
        "How many offsets a share group may read past its first unfinished record.";
};
