//! Groups: membership by the classic protocol or the consumer protocol (KIP-848), and offsets.

pub mod classic;
pub mod consumer;
pub mod error;
pub mod offsets;
mod subscription;

pub use subscription::{partitions as assigned_partitions, topics as subscribed_topics};
mod timers;

pub use error::GroupError;

/// What kind of group it is (KIP-848).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum GroupType {
    /// The group leader assigns partitions.
    Classic,
    /// The coordinator assigns partitions.
    Consumer,
}

impl GroupType {
    /// Kafka's name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Classic => "classic",
            Self::Consumer => "consumer",
        }
    }
}

/// The current monotonic and wall-clock time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    /// Monotonic milliseconds since an arbitrary origin, used for deadlines.
    pub mono_ms: u64,
    /// Milliseconds since the Unix epoch, used for reported and stored timestamps.
    pub wall_ms: i64,
}
