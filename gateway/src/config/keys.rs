//! The table of broker config keys, which drives validation, warnings and `docs/configuration.md`.
//!
//! Kafka's keys keep Kafka's names, and its defaults unless the description states otherwise.

mod clients;
mod cluster;
mod compaction;
mod compression;
mod groups;
pub mod kafka;
mod lookup;
pub(crate) mod ranges;
mod retention;
mod security;
mod share;
mod streams;
mod txns;
mod unused;

pub use lookup::{closest, find, ignored_because};

/// The type and range of a key's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// An integer.
    Int {
        /// The minimum, inclusive.
        min: i64,
        /// The maximum, inclusive.
        max: i64,
    },
    /// A number from 0 to 1.
    Ratio,
    /// A decimal number of at least 1.
    Rate,
    /// `true` or `false`.
    Bool,
    /// Any text.
    Text,
    /// One of these.
    Choice(&'static [&'static str]),
    /// Any value; it is not validated.
    Any,
}

impl Kind {
    /// The valid values, for messages and the docs. The text completes "must be".
    pub fn allowed(self) -> String {
        match self {
            Self::Int { min, max } if min == max => min.to_string(),
            Self::Int { min, max } => format!("an integer from {min} to {max}"),
            Self::Ratio => "a number from 0 to 1".to_owned(),
            Self::Rate => "a number of at least 1".to_owned(),
            Self::Bool => "true or false".to_owned(),
            Self::Text => "a string".to_owned(),
            Self::Choice([first, second]) => format!("{first} or {second}"),
            Self::Choice(choices) => format!("one of \"{}\"", choices.join("\", \"")),
            Self::Any => "any value".to_owned(),
        }
    }
}

/// Whether a key has an effect in Fencepost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// It takes effect.
    Used,
    /// It is accepted but has no effect. The reason completes "ignored because".
    Ignored(&'static str),
}

/// The definition of a broker config key: one row of the table.
#[derive(Debug, Clone, Copy)]
pub struct Key {
    /// The name.
    pub name: &'static str,
    /// Other accepted names.
    pub aliases: &'static [&'static str],
    /// The type and range of the value.
    pub kind: Kind,
    /// The default, as it would be written in a configuration file.
    pub default: &'static str,
    /// Whether the key has an effect.
    pub effect: Effect,
    /// One line for the docs.
    pub doc: &'static str,
}

const MILLIS: Kind = Kind::Int {
    min: 1,
    max: i64::MAX,
};
const COUNT: Kind = Kind::Int {
    min: 1,
    max: i32::MAX as i64,
};

const fn used(name: &'static str, kind: Kind, default: &'static str, doc: &'static str) -> Key {
    Key {
        name,
        aliases: &[],
        kind,
        default,
        effect: Effect::Used,
        doc,
    }
}

const fn ignored(name: &'static str, reason: &'static str) -> Key {
    Key {
        name,
        aliases: &[],
        kind: Kind::Any,
        default: "",
        effect: Effect::Ignored(reason),
        doc: "",
    }
}

/// Every key with a row of its own, in the order of the docs.
pub fn all() -> impl Iterator<Item = &'static Key> {
    let tables = [
        KEYS,
        clients::KEYS,
        compression::KEYS,
        retention::KEYS,
        compaction::KEYS,
        groups::KEYS,
        share::KEYS,
        streams::KEYS,
        txns::KEYS,
        cluster::KEYS,
        security::KEYS,
        unused::KEYS,
    ];
    tables.into_iter().flatten()
}

const KEYS: &[Key] = &[
    Key {
        aliases: &["broker.id"],
        ..used(
            "node.id",
            Kind::Int { min: 0, max: 8190 },
            "0",
            "The broker ID. It is limited to 8190 because it forms the high bits of producer IDs.",
        )
    },
    used(
        "cluster.id",
        Kind::Text,
        "",
        "The ID of a new cluster; random if not set. An existing cluster keeps its ID. The \
         `CLUSTER_ID` environment variable also sets this key.",
    ),
    used(
        "listeners",
        Kind::Text,
        "PLAINTEXT://127.0.0.1:9092",
        "Comma-separated addresses to listen on, each as `NAME://HOST:PORT`. An empty host binds \
         all interfaces, which is Kafka's default. Port 0 picks a free port.",
    ),
    used(
        "advertised.listeners",
        Kind::Text,
        "",
        "The address that clients use for each listener. Defaults to the address in `listeners`. \
         An empty host is replaced by this machine's hostname.",
    ),
    used(
        "listener.security.protocol.map",
        Kind::Text,
        "PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT,SASL_SSL:SASL_SSL",
        "Maps each listener name to PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL.",
    ),
    used(
        "controller.listener.names",
        Kind::Text,
        "",
        "Listeners named here are not opened, because the controller needs no listener.",
    ),
    used(
        "config.providers",
        Kind::Text,
        "",
        "Comma-separated names of config providers. Each needs a `config.providers.NAME.class`.",
    ),
    used(
        "admin.listen",
        Kind::Text,
        "127.0.0.1:9644",
        "The address of the HTTP admin port (health checks, metrics, transactions). A non-loopback \
         address requires `admin.token.file`.",
    ),
    used(
        "admin.token.file",
        Kind::Text,
        "",
        "A file that contains the bearer token for the admin port, 16 to 1024 bytes long. It is \
         reloaded when it changes.",
    ),
    used(
        "admin.record.contents.enable",
        Kind::Bool,
        "true",
        "Whether the console and the admin API show the keys, values and headers of records.",
    ),
    used(
        "admin.schema.registry.url",
        Kind::Text,
        "",
        "The schema registry with which the console and the admin API decode records.",
    ),
    used(
        "admin.schema.registry.config.file",
        Kind::Text,
        "",
        "A client properties file with the credentials and TLS settings of that registry, and \
         optionally its URL.",
    ),
    used(
        "admin.partition.metrics.enable",
        Kind::Bool,
        "true",
        "Whether `/metrics` has series for each topic, partition and consumer group.",
    ),
    used(
        "enable.faults",
        Kind::Bool,
        "false",
        "Enables fault injection through the admin port. For testing only.",
    ),
    used(
        "mirror.allowed.hosts",
        Kind::Text,
        "",
        "IP addresses and CIDR ranges from which `fencepost mirror` may create, fill and promote \
         mirror topics, in addition to the broker's own host. Comma-separated. With an authorizer, \
         ACLs decide instead.",
    ),
    Key {
        aliases: &["log.dir", "data.dir"],
        ..used(
            "log.dirs",
            Kind::Text,
            "data",
            "The data directory, also called the volume. It holds records and coordinator state, \
             unless `store` or `state` names a server. If several directories are listed, only the \
             first is used. Kafka's default is /tmp/kafka-logs.",
        )
    },
    used(
        "index.dir",
        Kind::Text,
        "",
        "A directory on a local disk for the index, a sled database that can be rebuilt from the \
         journal. Defaults to `index` in the data directory.",
    ),
    used(
        "store",
        Kind::Text,
        "sled:",
        "The storage backend. `sled:` appends records to journal files in the data directory and \
         indexes them in sled. `sled:?layout=kv` stores records in sled itself, for small \
         installations. `memory:` loses all data when the process exits. `strict:` is an in-memory \
         store for tests that gives only the minimum guarantees required of a store. \
         `postgres://USER@HOST/DB` keeps records in PostgreSQL, and `s3://BUCKET/PREFIX` in S3. \
         The store of an existing data directory cannot be changed.",
    ),
    used(
        "flush.policy",
        Kind::Choice(&["fsync", "os"]),
        "fsync",
        "When a batch is acknowledged. `fsync` waits for fdatasync. `os` waits only for the write, \
         so a power failure can lose acknowledged records.",
    ),
    used(
        "journal.segment.bytes",
        Kind::Int {
            min: 1 << 20,
            max: 1 << 40,
        },
        "134217728",
        "The size at which the journal rolls to a new file. If `journal.reserved.bytes` is -1, the \
         size is capped at 1/16 of the file system. On a shared volume, the default is 32 MiB.",
    ),
    used(
        "num.partitions",
        Kind::Int {
            min: 1,
            max: 10_000,
        },
        "1",
        "The default number of partitions for a new topic.",
    ),
    used(
        "virtual.replicas",
        Kind::Int { min: 1, max: 100 },
        "1",
        "The number of replicas that each partition reports, for clients and test suites that \
         require several. The extra replicas use the next broker IDs and do not exist. Records are \
         still stored once, so durability does not change. Specific to Fencepost.",
    ),
    used(
        "auto.create.topics.enable",
        Kind::Bool,
        "true",
        "Whether a topic is created automatically when a client first requests its metadata.",
    ),
    used(
        "delete.topic.enable",
        Kind::Bool,
        "true",
        "Whether clients can delete topics. If false, DeleteTopics fails with \
         TOPIC_DELETION_DISABLED (73).",
    ),
    used(
        "message.max.bytes",
        Kind::Int {
            min: 0,
            max: i32::MAX as i64,
        },
        "1048588",
        "The maximum size of a record batch as the producer sends it, including the batch header.",
    ),
    Key {
        aliases: &["message.timestamp.type"],
        ..used(
            "log.message.timestamp.type",
            Kind::Choice(&["CreateTime", "LogAppendTime"]),
            "CreateTime",
            "Whether record timestamps are set by the producer (`CreateTime`) or by the broker \
             (`LogAppendTime`).",
        )
    },
    Key {
        aliases: &["message.timestamp.before.max.ms"],
        ..used(
            "log.message.timestamp.before.max.ms",
            Kind::Int {
                min: 0,
                max: i64::MAX,
            },
            "9223372036854775807",
            "How much earlier than the broker's time a producer's timestamp can be.",
        )
    },
    Key {
        aliases: &["message.timestamp.after.max.ms"],
        ..used(
            "log.message.timestamp.after.max.ms",
            Kind::Int {
                min: 0,
                max: i64::MAX,
            },
            "3600000",
            "How much later than the broker's time a producer's timestamp can be.",
        )
    },
    used(
        "producer.id.expiration.ms",
        MILLIS,
        "86400000",
        "How long a partition keeps a producer's state after the producer's last write.",
    ),
    used(
        "producer.id.expiration.check.interval.ms",
        MILLIS,
        "600000",
        "Interval between checks for expired producer state.",
    ),
    used(
        "fetch.max.bytes",
        Kind::Int {
            min: 1024,
            max: i32::MAX as i64,
        },
        "57671680",
        "The maximum size of a Fetch response. The first batch is returned even if it is larger.",
    ),
    used(
        "max.incremental.fetch.session.cache.slots",
        Kind::Int {
            min: 0,
            max: 1_000_000,
        },
        "1000",
        "The maximum number of cached incremental fetch sessions.",
    ),
    used(
        "socket.request.max.bytes",
        Kind::Int {
            min: 1024,
            max: 104_857_600,
        },
        "104857600",
        "The maximum size of a request. Requests other than Produce are also limited to 8 MiB. \
         Kafka allows values above the default; Fencepost lowers them to the default.",
    ),
    used(
        "socket.send.buffer.bytes",
        Kind::Int {
            min: -1,
            max: i32::MAX as i64,
        },
        "102400",
        "The send buffer size (SO_SNDBUF) of client sockets; -1 uses the OS default. The OS may \
         double or cap the value. A larger buffer helps on high-latency links. With only a few \
         KiB, a response needs many round trips.",
    ),
    used(
        "queued.max.request.bytes",
        Kind::Int {
            min: -1,
            max: 1 << 40,
        },
        "50331648",
        "The memory budget for requests across all connections: at least 1048576, or -1 for the \
         default. Unlike in Kafka, there is always a limit. A quarter is reserved for requests of \
         up to 64 KiB. When the budget is used up, the broker stops reading, except for one \
         request at a time and one request of up to 4 KiB per connection. While other connections \
         wait for memory, a connection is closed if it sends less than 64 KiB of its request in 5 \
         s, or does not finish it in 30 s plus 1 s per MiB.",
    ),
    used(
        "queued.max.response.bytes",
        Kind::Int {
            min: -1,
            max: 1 << 40,
        },
        "134217728",
        "The memory budget across all connections for Fetch responses and for describe responses \
         of 64 KiB or more: at least 1048576, or -1 for the default. It counts bytes on the wire; \
         memory use can be twice that. Fetch responses shrink as the budget runs low. When it is \
         used up, a Fetch waits for the client's `fetch.max.wait.ms` and returns no records, other \
         requests wait, and a connection that reads less than 64 KiB in 5 s is closed. One \
         response at a time can exceed the budget. Specific to Fencepost.",
    ),
    used(
        "max.connections",
        COUNT,
        "2147483647",
        "The maximum number of open connections. Further connections are closed immediately.",
    ),
    used(
        "max.connections.per.ip",
        Kind::Int {
            min: 0,
            max: i32::MAX as i64,
        },
        "2147483647",
        "The maximum number of open connections from one IP address. Further connections are \
         closed immediately.",
    ),
    used(
        "connections.max.idle.ms",
        Kind::Int {
            min: -1,
            max: i64::MAX,
        },
        "600000",
        "How long a connection with no pending response can be idle before it is closed; -1 \
         disables the timeout.",
    ),
    used(
        "connections.write.stall.ms",
        MILLIS,
        "30000",
        "A connection is closed if its client reads no response data for this long.",
    ),
    used(
        "shutdown.drain.ms",
        Kind::Int {
            min: 0,
            max: 600_000,
        },
        "5000",
        "How long shutdown waits for in-flight requests after SIGTERM. A client that reads no \
         response data for a quarter of this time is disconnected early. Leave time for the rest \
         of the shutdown before your supervisor kills the broker; `docker stop` waits 10 s.",
    ),
    used(
        "logging.format",
        Kind::Choice(&["auto", "pretty", "json", "logfmt"]),
        "auto",
        "The log format. `auto` selects `pretty` on a terminal and `json` otherwise.",
    ),
    used(
        "logging.filter",
        Kind::Text,
        "info",
        "The log level, as `LEVEL` or `TARGET=LEVEL,...`. `RUST_LOG` also sets this key.",
    ),
];
