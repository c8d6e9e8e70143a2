//! The coordinator: transactions, groups, producer IDs and cluster membership.
//!
//! - [`machine`]: pure state machines, without async, locks, clocks, files or randomness.
//! - [`volume`]: the paths and JSON formats of the files on the shared volume.
//! - [`service`]: tasks that load state, run the state machines, persist the result and respond.

pub mod machine;
pub mod service;
pub mod slot_hash;
pub mod volume;
