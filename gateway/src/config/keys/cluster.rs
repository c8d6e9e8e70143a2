//! The broker configs for a cluster. Its brokers share one data directory (the volume), and divide
//! among them the topic partitions (in shards) and the coordinator state (in slots).

use super::{COUNT, Key, Kind, used};

pub(super) const KEYS: &[Key] = &[
    used(
        "state",
        Kind::Text,
        "",
        "`postgres://USER@HOST/DB` keeps the cluster's state in PostgreSQL instead of the data \
         directory, so that brokers need no disk. The store must be PostgreSQL or S3.",
    ),
    used(
        "store.shards",
        Kind::Int { min: 1, max: 1024 },
        "1",
        "The minimum number of shards, the units in which partitions move between brokers. A \
         cluster has at least four per live broker, and the number never shrinks. With `state`, \
         the default is 3.",
    ),
    used(
        "store.format.upgrade.enable",
        Kind::Bool,
        "true",
        "Whether the stores may start to use a newer format, and partitions may move between \
         shards, once every broker supports that. Set it to false on all brokers for as long as \
         you may want to downgrade.",
    ),
    used(
        "peer.listen",
        Kind::Text,
        "",
        "HOST:PORT on which to listen for the other brokers. By default the broker takes a free \
         port on the first listener's host, once a second broker has joined.",
    ),
    used(
        "peer.advertised",
        Kind::Text,
        "",
        "HOST:PORT at which the other brokers reach this one. Port 0 stands for the bound port. \
         Defaults to the bound address, or to the host name if that is a wildcard.",
    ),
    used(
        "broker.heartbeat.interval.ms",
        COUNT,
        "1000",
        "Interval between heartbeats on the volume. Kafka's default is 2000.",
    ),
    used(
        "broker.session.timeout.ms",
        COUNT,
        "3500",
        "How long this broker may miss heartbeats before the others take over its work. At least \
         three heartbeat intervals are used. Kafka's default is 9000.",
    ),
    used(
        "auto.leader.rebalance.enable",
        Kind::Bool,
        "true",
        "Whether the controller moves slots and shards to even out the load, once membership has \
         been stable for 5 seconds.",
    ),
    used(
        "broker.rack",
        Kind::Text,
        "",
        "The broker's rack or zone, of at most 255 bytes. It is advertised once every live broker \
         has one.",
    ),
    used(
        "rack.locality.enable",
        Kind::Bool,
        "false",
        "Whether topics are spread over the racks, and consumers can be assigned the partitions \
         in their own. It takes effect once every live broker has it and a rack.",
    ),
    used(
        "volume.allow.unsafe.mount",
        Kind::Bool,
        "false",
        "Whether this broker may share an NFS volume that is mounted without hard or \
         lookupcache=none, or with nocto or softreval. A takeover can then lose records.",
    ),
];
