//! The broker configs for transactions. `used` declares a key that takes effect, with its name,
//! type, default and description.

use super::{COUNT, Key, Kind, MILLIS, used};

/// The transaction keys, in the order of the docs.
pub(super) const KEYS: &[Key] = &[
    used(
        "transaction.version",
        Kind::Choice(&["0", "1", "2"]),
        "2",
        "The initial level of the `transaction.version` feature in a new cluster; use \
         UpdateFeatures to change it later. At level 2, each transaction uses a new producer epoch \
         (KIP-890). In Kafka, this level is set when storage is formatted.",
    ),
    used(
        "transaction.state.log.num.partitions",
        Kind::Int { min: 50, max: 50 },
        "50",
        "The number of slots that transactional IDs are hashed into. Slots correspond to the \
         partitions of Kafka's `__transaction_state` topic. Always 50.",
    ),
    used(
        "transaction.max.timeout.ms",
        COUNT,
        "900000",
        "The maximum transaction timeout that a producer can request.",
    ),
    used(
        "transactional.id.expiration.ms",
        COUNT,
        "604800000",
        "How long an unused transactional ID with no open transaction is kept.",
    ),
    used(
        "transaction.remove.expired.transaction.cleanup.interval.ms",
        COUNT,
        "3600000",
        "Interval between checks for expired transactional IDs.",
    ),
    used(
        "transaction.abort.timed.out.transaction.cleanup.interval.ms",
        COUNT,
        "10000",
        "Interval between checks that abort timed-out transactions.",
    ),
    used(
        "transaction.partition.verification.enable",
        Kind::Bool,
        "true",
        "Whether the broker verifies with the coordinator that a partition was added to a \
         transaction before it appends the transaction's first batch there. Applies to Produce v11 \
         and earlier; later versions always add the partition implicitly.",
    ),
    used(
        "transaction.reconcile.interval.ms",
        MILLIS,
        "10000",
        "Interval between checks that write the missing markers of transactions in PrepareCommit \
         or PrepareAbort. Specific to Fencepost.",
    ),
    used(
        "transaction.poll.interval.ms",
        MILLIS,
        "2000",
        "Interval between checks of the volume for transaction markers queued by other \
         brokers and for producer epochs that they have fenced. Specific to Fencepost.",
    ),
];
