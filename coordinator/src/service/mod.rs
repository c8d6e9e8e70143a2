//! The tasks that drive the pure state machines in `machine`, and store their state on the volume,
//! a directory tree that brokers share. For each request, a service checks that this broker owns
//! the state, loads it, decides, persists the decision, runs its effects and responds.
//!
//! Each module imports only from those below it in this table.
//!
//! | module | holds |
//! |---|---|
//! | `cluster` | membership, the controller, and the other services' files on the volume |
//! | `marker_queue` | delivery of transaction decisions to other brokers |
//! | `fences` | producer fences |
//! | `txns` | the transaction coordinator |
//! | `groups` | the group coordinator |
//! | `producer_ids` | producer ID allocation |
//! | `metadata` | snapshots of the topics, the assignment and cluster-wide settings |

pub mod cluster;
pub mod fences;
pub mod groups;
pub mod marker_queue;
mod metadata;
pub mod producer_ids;
pub mod txns;
