//! What all commands of `fencepost` share: `output` with the exit codes, `connect` and `signals`.
//! The commands that need only a Kafka client are here too. **Internal.**

#![allow(missing_docs, missing_debug_implementations, reason = "internal")]

pub mod acl;
pub mod checks;
pub mod connect;
pub mod consume;
pub mod faults;
pub mod group;
pub mod monitor;
pub mod output;
#[cfg(feature = "postgres")]
mod postgres;
pub mod produce;
pub mod schemas;
pub mod signals;
pub mod topic;
pub mod user;
