//! Services that drive the state machines. Each checks ownership, loads state, decides, persists
//! the decision, runs its effects and responds.

pub mod cluster;
pub mod fences;
pub mod groups;
pub mod marker_queue;
pub mod producer_ids;
pub mod txns;
