//! The broker configs that limit individual clients.

use super::{COUNT, Key, Kind, used};

/// Release 0.2.0 starts with an empty value or any integer for these keys, so those are clamped.
pub(super) const KEYS: &[Key] = &[
    used(
        "socket.receive.buffer.bytes",
        Kind::Int {
            min: -1,
            max: i32::MAX as i64,
        },
        "-1",
        "The receive buffer size (SO_RCVBUF) of client sockets. With -1, the OS sizes it, except \
         for [throttled producers](quotas.md#request-timeouts). Kafka's default, 102400, has the \
         same effect. A small size slows producers on high-latency links.",
    ),
    used(
        "max.connections.per.ip.overrides",
        Kind::Text,
        "",
        "Comma-separated `IP:COUNT` pairs that replace `max.connections.per.ip`. Host names are \
         ignored with a warning.",
    ),
    used(
        "quota.window.num",
        COUNT,
        "11",
        "The number of samples for which bytes count against a [quota](quotas.md#throttling).",
    ),
    used(
        "quota.window.size.seconds",
        COUNT,
        "1",
        "The length of each such sample.",
    ),
    used(
        "max.request.partition.size.limit",
        COUNT,
        "2000",
        "The maximum number of partitions in a DescribeTopicPartitions response.",
    ),
];
