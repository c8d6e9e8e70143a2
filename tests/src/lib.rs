//! Test kit that links the product crates: the simulation and power cuts. The kit that needs
//! only the built binary is the `blackbox` package, re-exported here.

pub mod cuts;
pub mod lone;
pub mod servers;
pub mod sim;

pub use blackbox::{
    gatewayproc, oracle, print_uncaptured, process, raw, suites, txn_tools, wallclock,
};
