//! The gateway through its public surfaces: sockets, the built command, and the fuzz corpora.

mod client;
mod corpus;
#[allow(clippy::panic, reason = "a fuzz target reports by panicking")]
#[path = "../../../tests/fuzz/harness.rs"]
mod harness;
mod migration;
mod mutations;
mod process;
mod sockets;
