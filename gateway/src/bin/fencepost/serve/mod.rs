//! `fencepost serve`: runs a broker, and handles its logging, banner, signals and exit code.
//!
//! Exit codes: 0 after a clean shutdown; 1 if the broker failed to start or was taken over; 2 for
//! an invalid argument or configuration.

mod banner;
mod logfmt;
pub(crate) mod logging;
mod targets;
pub(crate) mod token;

use std::io::{self, Write};
use std::process::ExitCode;

use clap::Args;
use futures_util::FutureExt as _;
use gateway::config::Config;
use gateway::{Addresses, Gateway};
use gateway_commands::output::print_diagnostic;
use gateway_commands::signals::Signals;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::sources::{Sources, environment};

#[derive(Debug, Clone, Default, Args)]
pub(super) struct Serve {
    #[command(flatten)]
    pub(super) sources: Sources,
    /// When ready, print the addresses as one line of JSON (useful with port 0)
    #[arg(long)]
    print_addresses: bool,
    /// Write a random token to the file of --admin-token-file if that file does not exist
    #[arg(long)]
    generate_admin_token: bool,
    /// Validate the configuration and exit, like check-config
    #[arg(long)]
    pub(super) check_config: bool,
}

const EXIT_FAILURE: u8 = 1;
const EXIT_USAGE: u8 = 2;

/// Runs the broker until it stops.
pub(crate) fn run(arguments: &Serve) -> ExitCode {
    let sources = &arguments.sources;
    let configured = sources.settings(environment()).and_then(|settings| {
        if arguments.generate_admin_token {
            token::generate(&settings)?;
        }
        let config = sources.config(&settings)?;
        logging::start(&config, &settings)?;
        Ok(config)
    });
    match configured {
        Ok(config) => serve(config, arguments.print_addresses),
        Err(error) => {
            print_diagnostic(&error);
            ExitCode::from(EXIT_USAGE)
        }
    }
}

/// Starts `threads` workers, or one for each core.
pub(crate) fn start_runtime(threads: Option<usize>) -> io::Result<tokio::runtime::Runtime> {
    // Tokio panics if it cannot start a worker.
    let built = std::panic::catch_unwind(|| {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        if let Some(threads) = threads {
            builder.worker_threads(threads);
        }
        builder.enable_all().build()
    });
    built.unwrap_or_else(|_| Err(io::Error::other("failed to start a thread")))
}

fn serve(config: Config, print_addresses: bool) -> ExitCode {
    for warning in &config.warnings {
        tracing::warn!("{warning}");
    }
    raise_open_file_limit();
    match start_runtime(None) {
        Ok(runtime) => {
            let code = runtime.block_on(run_gateway(config, print_addresses).boxed_local());
            // Threads that are still waiting, for example for disk space, would panic if the
            // runtime's timers were dropped. The process is about to exit anyway.
            std::mem::forget(runtime);
            code
        }
        Err(error) => {
            tracing::error!(%error, "failed to start the async runtime");
            ExitCode::from(EXIT_FAILURE)
        }
    }
}

/// Raises the soft open-file limit (often 1024) to the hard limit, as a JVM does. Each connection
/// needs a file descriptor.
pub(crate) fn raise_open_file_limit() {
    /// `OPEN_MAX` of macOS, which may reject its own hard limit of infinity.
    const FALLBACK: u64 = 10_240;
    let limit = getrlimit(Resource::Nofile);
    let raise = |current| setrlimit(Resource::Nofile, Rlimit { current, ..limit });
    let fallback = limit.current.map(|current| current.max(FALLBACK));
    if let Err(error) = raise(limit.maximum).or_else(|_| raise(fallback)) {
        tracing::debug!(%error, "failed to raise the open file limit");
    }
}

async fn run_gateway(config: Config, print_addresses: bool) -> ExitCode {
    // Install the handlers first, so that a signal during startup is not lost.
    let mut signals = match BrokerSignals::new() {
        Ok(signals) => signals,
        Err(error) => {
            tracing::error!(%error, "failed to install signal handlers");
            return ExitCode::from(EXIT_FAILURE);
        }
    };
    let started = tokio::select! {
        started = Gateway::start(config) => started,
        name = signals.wait_for_stop(None) => {
            tracing::info!(signal = name, "stopped during startup");
            return ExitCode::SUCCESS;
        }
    };
    let gateway = match started {
        Ok(gateway) => gateway,
        Err(error) => {
            tracing::error!(%error, "failed to start the broker");
            return ExitCode::from(EXIT_FAILURE);
        }
    };
    banner::show(gateway.config(), gateway.addresses());
    if print_addresses && let Err(error) = print(gateway.addresses()) {
        tracing::error!(%error, "failed to print the addresses");
        return ExitCode::from(EXIT_FAILURE);
    }
    let code = tokio::select! {
        name = signals.wait_for_stop(Some(&gateway)) => {
            tracing::info!(signal = name, "shutting down; signal again to exit immediately");
            ExitCode::SUCCESS
        }
        reason = gateway.fenced_because() => {
            tracing::error!("{reason}; shutting down");
            ExitCode::from(EXIT_FAILURE)
        }
    };
    tokio::select! {
        _complete = gateway.shutdown() => {
            tracing::info!("stopped");
            code
        }
        name = signals.wait_for_stop(None) => {
            tracing::warn!(signal = name, "exiting without completing the shutdown");
            ExitCode::from(EXIT_FAILURE)
        }
    }
}

/// The broker's signal handlers. Unhandled, SIGHUP and SIGUSR1 would kill it without a drain.
struct BrokerSignals {
    termination: Signals,
    hang_up: Signal,
    user1: Signal,
}

impl BrokerSignals {
    fn new() -> io::Result<Self> {
        Ok(Self {
            termination: Signals::new()?,
            hang_up: signal(SignalKind::hangup())?,
            user1: signal(SignalKind::user_defined1())?,
        })
    }

    /// Waits for a termination signal and returns its name. SIGHUP and SIGUSR1 only write to the
    /// log.
    async fn wait_for_stop(&mut self, gateway: Option<&Gateway>) -> &'static str {
        loop {
            tokio::select! {
                name = self.termination.next() => return name,
                _ = self.hang_up.recv() => {
                    let reason = "restart the broker to apply configuration changes";
                    tracing::warn!(signal = "SIGHUP", "reloading is not supported; {reason}");
                }
                _ = self.user1.recv() => log_status(gateway),
            }
        }
    }
}

/// Logs a one-line status summary.
fn log_status(gateway: Option<&Gateway>) {
    let Some(gateway) = gateway else {
        tracing::info!("state: the broker is starting or shutting down");
        return;
    };
    let condition = gateway.broker().storage_health();
    tracing::info!(
        connections = gateway.metrics().connections.get(),
        topics = gateway.broker().topics().len(),
        partitions = condition.partitions,
        offline = condition.offline,
        shards = condition.shards,
        closed = condition.closed.len(),
        "state"
    );
}

fn print(addresses: &Addresses) -> io::Result<()> {
    let mut line = serde_json::to_string(addresses)?;
    line.push('\n');
    let mut stdout = io::stdout().lock();
    stdout.write_all(line.as_bytes())?;
    stdout.flush()
}
