//! Kafka broker configs that have no effect, each with the reason for its startup warning. They are
//! accepted so that an existing `server.properties` works.

use super::super::ignored::{NO_CLASSES, NO_REPLICATION, NO_THREADS, UNSUPPORTED};
use super::{Key, ignored};

pub(super) const KEYS: &[Key] = &[
    ignored(
        "default.replication.factor",
        "Fencepost leaves replication to the store; topics report one replica per live broker, up \
         to three, or `virtual.replicas` if that is more",
    ),
    ignored(
        "min.insync.replicas",
        "`flush.policy` alone determines when a write is acknowledged",
    ),
    ignored("process.roles", "every broker can be the controller"),
    ignored(
        "queued.max.requests",
        "queued requests are limited by `queued.max.request.bytes`",
    ),
    ignored(
        "add.partitions.to.txn.retry.backoff.ms",
        "a Produce request waits for the transaction coordinator instead of retrying",
    ),
    ignored(
        "add.partitions.to.txn.retry.backoff.max.ms",
        "a Produce request waits for the transaction coordinator instead of retrying",
    ),
    ignored("background.threads", NO_THREADS),
    ignored(
        "controlled.shutdown.enable",
        "on SIGTERM, a broker always hands its work over, for at most `shutdown.drain.ms`",
    ),
    ignored("cordoned.log.dirs", "only one data directory is used"),
    ignored(
        "reserved.broker.max.id",
        "broker IDs are never generated automatically",
    ),
    ignored(
        "broker.id.generation.enable",
        "broker IDs are never generated automatically",
    ),
    ignored("unclean.leader.election.enable", NO_REPLICATION),
    ignored("metric.reporters", "metrics are served on the admin port"),
    ignored(
        "request.timeout.ms",
        "requests between brokers have their own timeouts",
    ),
    ignored("create.topic.policy.class.name", NO_CLASSES),
    ignored("alter.config.policy.class.name", NO_CLASSES),
    ignored("principal.builder.class", UNSUPPORTED),
    ignored(
        "max.connection.creation.rate",
        "only the number of connections is limited, not their rate",
    ),
];
