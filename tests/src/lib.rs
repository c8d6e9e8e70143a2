//! Test kit that links the product crates: the simulation, the benchmark and power cuts. The kit
//! that needs only the built binary is the `blackbox` package, re-exported here.

#[cfg(target_os = "linux")]
pub mod bench;
pub mod cuts;
pub mod lone;
pub mod servers;
pub mod sim;

pub use blackbox::{
    cluster, differential, flights, gatewayproc, groups, loadgen, migration, oracle, pipes,
    print_uncaptured, process, raw, suites, txn_tools, wallclock,
};
