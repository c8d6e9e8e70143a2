//! Groups: membership by the classic, consumer (KIP-848) or share protocol, and offsets.

pub mod classic;
pub mod consumer;
pub mod error;
pub mod offsets;
pub mod share;
mod subscription;

pub use subscription::{partitions as assigned_partitions, topics as subscribed_topics};
pub(crate) mod timers;

pub use error::GroupError;

/// What kind of group it is (KIP-848).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum GroupType {
    /// The group leader assigns partitions.
    Classic,
    /// The coordinator assigns partitions.
    Consumer,
    /// Members share partitions, and acknowledge single records (KIP-932).
    Share,
}

impl GroupType {
    /// Kafka's name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Classic => "classic",
            Self::Consumer => "consumer",
            Self::Share => "share",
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
