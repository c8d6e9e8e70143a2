//! The flush policy, which decides when a commit is acknowledged.

use crate::store::Durability;

/// When a commit is acknowledged (`flush.policy`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum FlushPolicy {
    /// After fdatasync, so the commit survives power loss.
    #[default]
    Fsync,
    /// After the write, so the commit survives a process crash but not power loss.
    Os,
}

impl FlushPolicy {
    /// The durability that this policy gives a commit.
    pub fn durability(self) -> Durability {
        match self {
            Self::Fsync => Durability::Fsync,
            Self::Os => Durability::OsCache,
        }
    }
}
