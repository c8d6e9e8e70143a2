//! Child processes, with their resource usage and shutdown, and ports for brokers.

#![allow(
    clippy::cast_precision_loss,
    reason = "seconds and ratios are reported to few digits"
)]

use std::io::Read as _;
use std::net::{Ipv4Addr, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, ExitStatus};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, Signal, kill_process};
use tokio::net::TcpSocket;

use crate::wallclock::{now, poll_until};

/// How long a broker may take to end after SIGTERM.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_mins(1);
/// Longest line that is read of a child, in bytes.
const LINE_LEN_MAX: usize = 64 * 1024;
/// Below the ephemeral range. While a broker is down, the kernel therefore assigns its port to no
/// other socket, and a reconnecting client cannot connect to itself.
const PORTS: std::ops::Range<u16> = 20_000..30_000;

/// Where downloads and builds of the kit are kept: `$FENCEPOST_CACHE`, else `.cache` in the
/// repository.
pub fn cache_dir() -> PathBuf {
    std::env::var_os("FENCEPOST_CACHE").map_or_else(|| repository().join(".cache"), PathBuf::from)
}

/// The root of the checkout that this was built from.
pub fn repository() -> PathBuf {
    let mut root = PathBuf::from(env!("CARGO_MANIFEST_DIR"));
    root.pop();
    root.pop();
    root
}

/// An unused TCP port of 127.0.0.1. Until this is dropped, [`free_port`] does not return it again
/// in any process.
#[derive(Debug)]
pub struct Port {
    number: u16,
    /// The UDP port of the same number, which serves as a lock between processes.
    _held: UdpSocket,
}

impl Port {
    /// Its number.
    pub fn number(&self) -> u16 {
        self.number
    }
}

/// Reserves a port for a broker, or for a test that needs one without a listener.
///
/// # Errors
/// If none is found.
pub fn free_port() -> Result<Port> {
    Ok(free_ports(1)?.remove(0))
}

/// As [`free_port`], for ports with consecutive numbers.
pub fn free_ports(count: u16) -> Result<Vec<Port>> {
    let take = |number| {
        let held = UdpSocket::bind((Ipv4Addr::LOCALHOST, number)).ok()?;
        // The probe must not listen. A child that another thread is spawning keeps a copy of it
        // until its exec, and a listening copy would fail the broker's bind.
        let probe = TcpSocket::new_v4().ok()?;
        probe.set_reuseaddr(true).ok()?;
        probe.bind((Ipv4Addr::LOCALHOST, number).into()).ok()?;
        Some(Port {
            number,
            _held: held,
        })
    };
    let firsts = (0..1_000).map(|_| fastrand::u16(PORTS.start..PORTS.end - count));
    let mut runs = firsts.filter_map(|first| (first..first + count).map(take).collect());
    runs.next()
        .with_context(|| format!("no free port from {} to {}", PORTS.start, PORTS.end))
}

/// A child process that is killed when dropped.
#[derive(Debug)]
pub struct Process {
    child: Child,
}

impl Process {
    /// Takes charge of a child.
    pub fn new(child: Child) -> Self {
        Self { child }
    }

    /// The child, for its pipes.
    pub fn child(&mut self) -> &mut Child {
        &mut self.child
    }

    /// Process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Whether it has not ended.
    pub fn is_running(&mut self) -> Result<bool> {
        Ok(self.child.try_wait()?.is_none())
    }

    /// A counter of `/proc/PID/io`, such as `write_bytes`.
    pub fn io_count(&self, name: &str) -> Result<u64> {
        let io = std::fs::read_to_string(format!("/proc/{}/io", self.pid()))?;
        let mut values = io
            .lines()
            .filter_map(|it| it.strip_prefix(name)?.strip_prefix(": "));
        Ok(values.next().context("no I/O accounting")?.parse()?)
    }

    /// User and system time of all its threads so far, in seconds.
    pub fn cpu_seconds(&self) -> Result<f64> {
        let path = format!("/proc/{}/stat", self.pid());
        let stat = std::fs::read_to_string(&path).context(path)?;
        // The name in parentheses may contain anything, so fields are counted after it.
        let (_, fields) = stat.rsplit_once(')').context("no name in /proc stat")?;
        let mut fields = fields.split_whitespace().skip(11);
        let mut ticks = 0_u64;
        for name in ["utime", "stime"] {
            ticks += fields.next().context(name)?.parse::<u64>().context(name)?;
        }
        Ok(ticks as f64 / rustix::param::clock_ticks_per_second() as f64)
    }

    /// Resident memory now, in bytes.
    pub fn rss_bytes(&self) -> Result<u64> {
        self.status_bytes("VmRSS:")
    }

    /// Highest resident memory so far, in bytes.
    pub fn rss_peak_bytes(&self) -> Result<u64> {
        self.status_bytes("VmHWM:")
    }

    fn status_bytes(&self, name: &str) -> Result<u64> {
        if cfg!(not(target_os = "linux")) {
            // Only the current size is known there.
            let kib =
                output(Command::new("ps").args(["-o", "rss=", "-p", &self.pid().to_string()]))?;
            return Ok(kib.trim().parse::<u64>()? * 1024);
        }
        let path = format!("/proc/{}/status", self.pid());
        let status = std::fs::read_to_string(&path).context(path)?;
        let line = status.lines().find_map(|line| line.strip_prefix(name));
        let kib = line.and_then(|line| line.split_whitespace().next());
        let kib: u64 = kib
            .with_context(|| format!("no {name} in /proc status"))?
            .parse()?;
        Ok(kib * 1024)
    }

    /// Kills it with -9 and reaps it.
    pub fn kill(&mut self) -> Result<()> {
        self.child.kill().context("kill")?;
        self.child.wait().context("wait")?;
        Ok(())
    }

    /// Sends SIGTERM and awaits the end, which must come within a minute.
    pub fn terminate(&mut self) -> Result<ExitStatus> {
        self.signal(Signal::TERM)?;
        let mut status = None;
        let ended = poll_until(SHUTDOWN_TIMEOUT, Duration::from_millis(5), || {
            status = self.child.try_wait().transpose();
            status.is_some()
        });
        match status {
            Some(status) if ended => status.context("wait"),
            _ => bail!(
                "process {} did not end within {SHUTDOWN_TIMEOUT:?} of SIGTERM",
                self.pid()
            ),
        }
    }

    /// Sends a signal, such as STOP and CONT.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        let pid = Pid::from_child(&self.child);
        kill_process(pid, signal).with_context(|| format!("signal {signal:?}"))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have exited already, and `drop` cannot report errors.
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

/// The standard output of a command, which must succeed.
pub fn output(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("{command:?}"))?;
    ensure!(output.status.success(), "{command:?}: {output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

/// Writes a script that can be executed at once.
pub fn write_script(path: &Path, text: &str) -> Result<()> {
    // A shell writes it. If this process did, a child that another thread is spawning could inherit
    // the open file, and executing the script would fail with ETXTBSY.
    let write = r#"printf %s "$1" >"$2" && chmod 755 "$2""#;
    output(Command::new("sh").args(["-c", write, "sh", text]).arg(path)).map(drop)
}

/// Reads the child's next line, without the newline and without reading past it. Fails on a
/// timeout, or if the child closes its output.
pub fn read_line(stdout: &mut ChildStdout, timeout: Duration) -> Result<String> {
    let end = now() + timeout;
    let mut line = Vec::new();
    while line.len() < LINE_LEN_MAX {
        let left = end.saturating_duration_since(now());
        let wait = Timespec {
            tv_sec: i64::try_from(left.as_secs())?,
            tv_nsec: 1,
        };
        let mut ready = [PollFd::new(stdout, PollFlags::IN)];
        if poll(&mut ready, Some(&wait))? == 0 {
            bail!("no line within {timeout:?}");
        }
        let mut byte = [0];
        if stdout.read(&mut byte)? == 0 {
            bail!("it ended before it printed a line");
        }
        if byte == *b"\n" {
            return String::from_utf8(line).context("a line that is not UTF-8");
        }
        line.extend_from_slice(&byte);
    }
    bail!("more than {LINE_LEN_MAX} bytes in a line")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_runs_while_other_threads_spawn_children() {
        let write_and_run = || {
            let dir = tempfile::tempdir().unwrap();
            for number in 0..25 {
                let script = dir.path().join(number.to_string());
                write_script(&script, "#!/bin/sh\necho '%s' \"$1\"\n").unwrap();
                assert_eq!(output(Command::new(script).arg("a")).unwrap(), "%s a\n");
            }
        };
        std::thread::scope(|scope| {
            for _ in 0..8 {
                scope.spawn(write_and_run);
            }
        });
    }
}
