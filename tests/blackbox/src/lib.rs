//! Test kit that drives the built `fencepost` binary from outside. It depends on no product crate,
//! so a change to the product never recompiles it.

use std::io::Write as _;

use anyhow::Context as _;

pub mod cluster;
pub mod console;
pub mod differential;
pub mod fixture;
pub mod flights;
pub mod gatewayproc;
pub mod groups;
pub mod hosts;
pub mod http;
pub mod loadgen;
pub mod manual;
pub mod migration;
pub mod oracle;
pub mod pipes;
pub mod process;
pub mod producer;
pub mod proxy;
pub mod raw;
pub mod secured;
pub mod servers;
pub mod suites;
pub mod txn_tools;
pub mod wallclock;

/// Prints a line even if the test passes; the test runner captures `println!`.
pub fn print_uncaptured(line: &str) {
    // One write, so that lines of concurrent tests do not mix.
    let line = format!("{line}\n");
    drop(std::io::stderr().write_all(line.as_bytes()));
}

/// Reports that the current test cannot run; the caller then returns. libtest has no way to skip at
/// run time, so `scripts/test.sh` counts these lines as skipped instead of passed.
pub fn skip(reason: &str) {
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("unnamed");
    print_uncaptured(&format!("SKIPPED {test}: {reason}"));
}

/// Reports a case that the current test runs only in the long form. `scripts/test.sh` counts it as
/// skipped.
pub fn skip_case(name: &str) {
    // The runner may have printed the test's name without ending the line.
    print_uncaptured(&format!("\nNOT RUN {name}: needs --long"));
}

/// Picks a size for a test of a long stage: `long` if `FENCEPOST_LONG=1`, which
/// `scripts/test.sh full --long` sets.
pub fn scaled<T>(short: T, long: T) -> T {
    let is_long = std::env::var("FENCEPOST_LONG").is_ok_and(|it| it == "1");
    if is_long { long } else { short }
}

/// The number in an environment variable, or `default` if it is not set.
pub fn env_number(variable: &str, default: u64) -> anyhow::Result<u64> {
    let Ok(text) = std::env::var(variable) else {
        return Ok(default);
    };
    text.parse()
        .with_context(|| format!("{variable} must be a number, not {text:?}"))
}

/// The seed that decides when brokers and clients are killed.
pub fn kill_seed() -> anyhow::Result<u64> {
    env_number("FENCEPOST_FLIGHTS_SEED", 1)
}
