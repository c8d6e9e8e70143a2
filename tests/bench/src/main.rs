//! The benchmark's command.

#[cfg(target_os = "linux")]
mod bench;
// Shared as a file: a dependency on `tests` would compile the whole broker again.
#[cfg(target_os = "linux")]
#[path = "../../src/servers.rs"]
#[allow(unreachable_pub, reason = "public in its own package")]
mod servers;

use std::process::ExitCode;

/// The gateway's allocator, because some benchmarks run product code in this process.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[cfg(not(target_os = "linux"))]
fn main() -> ExitCode {
    eprintln!("bench: the benchmarks need Linux");
    ExitCode::FAILURE
}

#[cfg(target_os = "linux")]
fn main() -> ExitCode {
    match bench::main(clap::Parser::parse()) {
        Ok(report) => {
            println!("{report}");
            ExitCode::SUCCESS
        }
        Err(e) => {
            eprintln!("bench: {e:#}");
            ExitCode::FAILURE
        }
    }
}
