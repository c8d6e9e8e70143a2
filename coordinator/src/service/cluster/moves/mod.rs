//! Orders to the controller that place partitions on brokers. **Internal.** See
//! `docs/decisions/0046-a-seal-decides-a-move.md`.
//!
//! `reassign` and `rebalance` decide without I/O, by changing a `draft` of the topics, which the
//! controller then stores in `apply`. The brokers do the copying.

mod apply;
mod draft;
mod reassign;
mod rebalance;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};
pub use store_adapter::ids::{BrokerId, LogId};

pub use self::rebalance::{plan, plan_in_racks};
pub use super::membership::MOVES_PEER_VERSION;
pub use super::weights::{Load, Loads};

/// A request to the controller.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Order {
    /// Pins each partition to its first replica. No replicas cancel its move.
    Reassign(Vec<(LogId, Vec<BrokerId>)>),
    /// Spreads the load. While partitions move, it only changes their throttle.
    Rebalance(Rebalance),
    /// Cancels every move.
    Cancel,
    /// Removes a dead broker from the assignment, and the pins to it.
    Forget(BrokerId),
    /// The owner of the shards reports moves that have ended.
    End(Vec<Ending>),
}

impl Order {
    /// Whether it only requests a plan.
    pub fn is_dry_run(&self) -> bool {
        matches!(self, Self::Rebalance(it) if !it.execute)
    }
}

/// The options of a rebalance.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct Rebalance {
    /// Without it, nothing changes.
    pub execute: bool,
    /// Removes all pins first.
    pub unpin: bool,
    /// In bytes per second for each broker.
    pub throttle: Option<NonZeroU64>,
}

/// How a move has ended.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Ending {
    /// The log of the copy, with its generation.
    pub copy: LogId,
    /// If not, the move was cancelled, and the source will never be sealed for it.
    pub is_sealed: bool,
}

/// What the controller's broker adds to an order.
#[derive(Debug, Default)]
pub struct Facts {
    /// The bytes of each partition.
    pub sizes: BTreeMap<LogId, u64>,
    /// Whether each shard in use costs requests to a server.
    pub is_remote: bool,
    /// `store.format.upgrade.enable`.
    pub may_upgrade: bool,
}

/// What an order has started, or would start.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Plan {
    /// The partitions that change their broker or shard.
    pub steps: Vec<Step>,
    /// The parts of a reassignment that were rejected.
    pub errors: Vec<(LogId, MoveError)>,
    /// Whether it raises the volume's format, which locks out earlier releases.
    pub raises_format: bool,
}

/// One partition of a [`Plan`].
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Step {
    /// The partition.
    pub log: LogId,
    /// Its broker afterwards.
    pub to: BrokerId,
    /// The bytes to copy; `None` if its whole shard changes the owner.
    pub bytes: Option<u64>,
}

/// The controller's last measurement, which it shares with every broker.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Overview {
    /// By broker.
    pub loads: BTreeMap<BrokerId, Load>,
    /// The number of partitions that a rebalance would copy.
    pub misplaced: usize,
}

/// How far a copy has come.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Progress {
    /// In bytes.
    pub copied: u64,
    /// In bytes.
    pub total: u64,
    /// Why it does not advance.
    pub problem: Option<String>,
}

/// Why an order failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[allow(missing_docs, reason = "the messages describe them")]
pub enum MoveError {
    #[error("the topic or partition does not exist")]
    UnknownPartition,
    #[error("broker {0} is not in the cluster")]
    UnknownBroker(i32),
    #[error("no partition reassignment is in progress")]
    NotMoving,
    #[error("the earlier move of the partition has not ended yet; try again")]
    Moving,
    #[error("broker {0} is of an earlier release; upgrade it first")]
    OlderBroker(i32),
    #[error("{0}")]
    Rejected(String),
    #[error("this broker is not the controller")]
    NotController,
    /// The order may have been applied.
    #[error("{0}")]
    Unavailable(String),
}
