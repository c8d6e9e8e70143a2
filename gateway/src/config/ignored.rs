//! Why Fencepost ignores some Kafka broker configs. They are accepted so that an existing
//! `server.properties` works, and these reasons appear in startup warnings and in the docs.

pub(super) const NO_THREADS: &str = "Fencepost runs one worker thread per CPU core";
const KAFKA_FORMAT_ONLY: &str = "it applies only to Kafka's log file format";
pub(super) const NO_CLASSES: &str = "Fencepost cannot load Java classes";
pub(super) const NO_REPLICATION: &str = "Fencepost does not replicate partitions";
pub(super) const UNSUPPORTED: &str =
    "it is not supported; if it could affect who is admitted, the broker does not start";

/// Prefixes of ignored keys, each with its reason. The first match applies, unless the key has its
/// own row in `keys`.
pub(super) const FAMILIES: &[(&str, &str)] = &[
    (
        "log.roll.jitter.",
        "segments are not stored as separate files",
    ),
    (
        "log.flush.",
        "`flush.policy` controls when batches are flushed",
    ),
    (
        "log.cleaner.",
        "compaction is a single task that has no I/O buffers",
    ),
    ("log.index.", "Fencepost does not use Kafka's index files"),
    ("log.preallocate", KAFKA_FORMAT_ONLY),
    ("log.segment.delete.", KAFKA_FORMAT_ONLY),
    ("log.dir.failure.", KAFKA_FORMAT_ONLY),
    ("log.remote.", "`archive` takes the place of tiered storage"),
    (
        "max.decompressed.",
        "a batch is limited to 64 MiB after decompression",
    ),
    (
        "log.message.downconversion.",
        "only message format v2 is supported",
    ),
    ("log.message.format.", "only message format v2 is supported"),
    ("group.share.assignors", "share groups have one assignor"),
    (
        "group.streams.",
        "streams groups have one assignor, without warm-up tasks or rack awareness, and no plugins",
    ),
    ("group.", "the group coordinator needs no tuning"),
    (
        "offsets.",
        "committed offsets are stored in files, not in a topic",
    ),
    ("share.", "share groups are stored in files, not in a topic"),
    (
        "transaction.state.",
        "transaction state is stored in files, not in a topic",
    ),
    (
        "transaction.two.phase.",
        "two-phase commit (KIP-939) is not supported",
    ),
    (
        "controller.",
        "the controller keeps its state on the volume and needs no configuration",
    ),
    (
        "metadata.",
        "cluster metadata is stored in files, not in a metadata log",
    ),
    (
        "quorum.",
        "brokers coordinate through the volume, not a quorum",
    ),
    ("zookeeper.", "there is no ZooKeeper"),
    ("replica.", NO_REPLICATION),
    ("replication.quota.", NO_REPLICATION),
    ("leader.", NO_REPLICATION),
    ("follower.", NO_REPLICATION),
    ("num.network.", NO_THREADS),
    ("num.io.", NO_THREADS),
    ("num.recovery.", NO_THREADS),
    ("num.replica.", NO_REPLICATION),
    ("socket.", "Fencepost does not tune this socket option"),
    (
        "sasl.mechanism.",
        "brokers authenticate each other with the cluster's secret",
    ),
    ("sasl.", UNSUPPORTED),
    ("ssl.", UNSUPPORTED),
    ("security.", UNSUPPORTED),
    ("delegation.", "delegation tokens are not supported"),
    ("password.", "there are no dynamic password configs"),
    ("listener.name.", UNSUPPORTED),
    ("quota.", "quotas are set with AlterClientQuotas"),
    ("client.quota.", NO_CLASSES),
    ("metrics.", "metrics are served on the admin port"),
    ("remote.", "`archive` takes the place of tiered storage"),
    ("telemetry.", "client telemetry is not collected"),
    ("kafka.metrics.", "metrics are served on the admin port"),
    (
        "broker.heartbeat.",
        "broker liveness is tracked on the volume",
    ),
    (
        "broker.session.",
        "broker liveness is tracked on the volume",
    ),
    (
        "early.start.",
        "ACLs are loaded before any listener is served",
    ),
    (
        "unstable.",
        "unstable API and feature versions are not supported",
    ),
    ("eligible.", NO_REPLICATION),
    (
        "initial.broker.",
        "broker liveness is tracked on the volume",
    ),
    ("fetch.purgatory.", "Fencepost has no request purgatory"),
    ("producer.purgatory.", "Fencepost has no request purgatory"),
    (
        "delete.records.purgatory.",
        "Fencepost has no request purgatory",
    ),
    ("alter.log.", NO_REPLICATION),
];
