//! The protocol with which `fencepost mirror` imports batches into a *mirror topic*: a copy of
//! another cluster's topic, which clients cannot write to until it is *promoted*.
//!
//! An import is a Produce request of version [`VERSION`] with `acks` set to [`ACKS`]. The records
//! of a partition are any number of batches that continue its log without a gap. The response has
//! the log end offset in `base_offset`. For a partition without batches, it also has the time of
//! the last append in `log_append_time_ms`.

/// The Produce version of imports, which names topics by id.
pub const VERSION: i16 = 13;
/// Marks a Produce request as an import. Brokers without import support reject this value.
pub const ACKS: i16 = -32_000;
/// A tagged field of a partition: the source's log start offset, as a big-endian `i64`.
pub const LOG_START_TAG: i32 = 32_000;
/// An empty tagged field of a partition: abort the imported transactions that are open.
pub const ABORT_TAG: i32 = 32_001;
/// A tagged field of a partition: commit the open imported transactions of these producers, each a
/// big-endian `i64`. An earlier release rejects it for a promoted topic.
pub const COMMIT_TAG: i32 = 32_003;

/// The topic config that makes a topic a mirror, with the value `CLUSTER_ID/TOPIC_ID`.
pub const SOURCE_CONFIG: &str = "fencepost.mirror.source";
/// The topic config that makes a mirror writable.
pub const PROMOTED_CONFIG: &str = "fencepost.mirror.promoted";
/// The topic config with the sum of a mirror's end offsets when it was promoted.
pub const COPIED_CONFIG: &str = "fencepost.mirror.copied.offsets";
/// The topic configs that describe a mirror. They are permanent.
pub const CONFIGS: [&str; 3] = [SOURCE_CONFIG, PROMOTED_CONFIG, COPIED_CONFIG];
/// The broker config that lists the hosts that may import.
pub const HOSTS_CONFIG: &str = "mirror.allowed.hosts";

/// Ends the cluster ID that `fencepost open` reports.
pub const OPENED_SUFFIX: &str = ".opened";
/// A tagged field of a DescribeProducers request to `fencepost open`. In the response, each
/// producer with an open transaction then has it too, with the byte of an [`Outcome`].
pub const OUTCOME_TAG: i32 = 32_002;

/// How an open transaction would end if Kafka started again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The files do not say.
    Unknown = 0,
    /// Its coordinator had decided to commit it.
    Commit = 1,
    /// Its coordinator had decided to abort it, or had decided nothing.
    Abort = 2,
}
