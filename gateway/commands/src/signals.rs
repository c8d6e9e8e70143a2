//! Catches the signals that end a command, so that it can flush output or clean up before it exits.

use std::io;

use tokio::signal::unix::{Signal, SignalKind, signal};

/// SIGTERM and SIGINT.
pub struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

/// The termination signals and SIGHUP, for commands that must clean up before they exit.
pub struct SignalsWithHangUp {
    termination: Signals,
    /// `None` if SIGHUP is ignored, as under `nohup`.
    hang_up: Option<Signal>,
}

impl SignalsWithHangUp {
    pub fn new() -> io::Result<Self> {
        let is_handled = !is_hang_up_ignored();
        let hang_up = is_handled.then(|| signal(SignalKind::hangup()));
        Ok(Self {
            termination: Signals::new()?,
            hang_up: hang_up.transpose()?,
        })
    }

    pub async fn next(&mut self) -> &'static str {
        let hung_up = async {
            match &mut self.hang_up {
                Some(signal) => drop(signal.recv().await),
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            name = self.termination.next() => name,
            () = hung_up => "SIGHUP",
        }
    }
}

/// Whether this process was started with SIGHUP ignored, so that it outlives its terminal.
fn is_hang_up_ignored() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    // SIGHUP is signal 1, the lowest bit of the mask.
    ignored.is_some_and(|mask| mask & 1 != 0)
}

impl Signals {
    pub fn new() -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    /// Waits for a signal, and returns its name.
    pub async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }
}
