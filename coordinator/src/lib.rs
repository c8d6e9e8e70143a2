//! The coordinator: transactions, groups, producer IDs and cluster membership.
//!
//! This crate has no supported API. Its public items serve Fencepost's own crates and are hidden
//! from this documentation. Those of release 0.3.0 keep compiling.
//!
//! - `machine`: pure state machines, without async, locks, clocks, files or randomness.
//! - `slot_hash`: the hash that splits transactional IDs and group IDs into slots, each coordinated
//!   by one broker.
//! - `volume`: the paths and JSON formats of the files in the directory tree that brokers share.
//! - `service`: tasks that load state, run the state machines, persist the result and respond.

#[doc(hidden)]
pub mod machine;
mod released;
#[doc(hidden)]
pub mod service;
#[doc(hidden)]
pub mod slot_hash;
#[doc(hidden)]
pub mod volume;
