//! A program of a suite, and the gateway that it runs against.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use parking_lot::Mutex;

use super::Outcome;
use crate::cluster::Cluster;
use crate::flights::child::{ChildProcess, Streams};
use crate::flights::deadline::Deadline;
use crate::gatewayproc::{Gateway, GatewayOptions};
use crate::process::cache_dir;

/// Lines of output that a failure shows.
const TAIL_LINES: usize = 60;

/// A program's output and exit status.
#[derive(Debug)]
pub(super) struct ProgramOutput {
    /// `None` if it took too long and was killed.
    pub(super) status: Option<ExitStatus>,
    /// Standard output.
    pub(super) out: String,
    /// Standard error.
    pub(super) err: String,
}

impl ProgramOutput {
    /// Whether it ended by itself and with success.
    pub(super) fn is_success(&self) -> bool {
        self.status.is_some_and(|status| status.success())
    }

    /// The exit status and the last lines of output. Each line is prefixed with `|`, so that the
    /// program's test results are not mistaken for this crate's.
    pub(super) fn tail(&self) -> String {
        let how = match self.status {
            Some(status) => status.to_string(),
            None => "killed, because it took too long".to_owned(),
        };
        let mut tail = how;
        for text in [&self.err, &self.out] {
            let all: Vec<&str> = text.lines().collect();
            for line in &all[all.len().saturating_sub(TAIL_LINES)..] {
                tail.push_str("\n| ");
                tail.push_str(line);
            }
        }
        tail
    }
}

/// A gateway of its own, in a directory that is kept when something fails.
#[derive(Debug)]
pub(super) struct Harness {
    pub(super) gateway: Gateway,
    /// The other brokers of its cluster.
    peers: Vec<Gateway>,
    dir: tempfile::TempDir,
}

impl Harness {
    /// Starts a gateway on empty data.
    pub(super) fn start(name: &str, settings: &[&str]) -> anyhow::Result<Self> {
        Self::start_as(name, settings, false)
    }

    /// Starts a gateway, or a cluster of three.
    pub(super) fn start_as(
        name: &str,
        settings: &[&str],
        is_cluster: bool,
    ) -> anyhow::Result<Self> {
        let prefix = format!("suite-{}-", name.replace(' ', "-"));
        let dir = tempfile::Builder::new().prefix(&prefix).tempdir()?;
        let options = GatewayOptions {
            overrides: settings.iter().map(|one| (*one).to_owned()).collect(),
            ..GatewayOptions::default()
        };
        let data = dir.path().join("data");
        let mut peers = if is_cluster {
            Cluster::start(&data, |_| options.clone())?.brokers
        } else {
            vec![Gateway::start(&data, &options)?]
        };
        Ok(Self {
            gateway: peers.remove(0),
            peers,
            dir,
        })
    }

    /// Where the suite may write.
    pub(super) fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Runs a program to its end, or kills it after `limit`.
    pub(super) fn execute(
        &self,
        name: &str,
        command: Command,
        limit: Duration,
    ) -> anyhow::Result<ProgramOutput> {
        execute(self.dir(), name, command, limit)
    }

    /// Why the clients did not use the consumer protocol alone, if they did not.
    pub(super) fn fallback(&self) -> anyhow::Result<Option<String>> {
        let address = self.gateway.admin_address();
        let metrics = crate::http::call(&address, "GET", "/metrics", None, &[])?.body;
        let was_sent = |api| {
            let series = format!("fencepost_requests_total{{api=\"{api}\"}} ");
            metrics
                .lines()
                .any(|it| it.strip_prefix(&series).is_some_and(|count| count != "0"))
        };
        let sent = ["ConsumerGroupHeartbeat", "JoinGroup"].map(was_sent);
        Ok((sent != [true, false]).then(|| format!("ConsumerGroupHeartbeat, JoinGroup: {sent:?}")))
    }

    /// Stops the gateway. After a failure, the directory is kept, and its path and the tail of the
    /// gateway's log are added to every failure message.
    pub(super) fn end(self, mut outcome: Outcome) -> anyhow::Result<Outcome> {
        if outcome.failed.is_empty() {
            return Ok(outcome);
        }
        let log = self.gateway.log()?;
        let lines: Vec<&str> = log.lines().collect();
        let log = lines[lines.len().saturating_sub(10)..].join("\n");
        drop((self.gateway, self.peers));
        let dir = self.dir.keep();
        for output in outcome.failed.values_mut() {
            let files = dir.display();
            *output = format!("{output}\ngateway:\n{log}\nfiles in {files}");
        }
        Ok(outcome)
    }
}

/// Runs a program to its end, or kills it after `limit`. Its output is also kept in `dir`.
pub(super) fn execute(
    dir: &Path,
    name: &str,
    command: Command,
    limit: Duration,
) -> anyhow::Result<ProgramOutput> {
    let out = dir.join(format!("{name}.out"));
    let streams = Streams::StdoutToFile(out.clone());
    let mut running = ChildProcess::start(name, command, streams, dir)?;
    let deadline = Deadline::after(limit);
    let status = running.wait(deadline).ok();
    running.kill()?;
    let read = |path: &Path| -> anyhow::Result<String> {
        let bytes = std::fs::read(path).with_context(|| path.display().to_string())?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    };
    Ok(ProgramOutput {
        status,
        out: read(&out)?,
        err: read(&dir.join(format!("{name}.log")))?,
    })
}

/// A file of an installed suite.
pub(super) fn installed(path: &str, step: &str) -> anyhow::Result<PathBuf> {
    let file = cache_dir().join(path);
    let exists = file.is_file();
    ensure!(
        exists,
        "{} is not there: run scripts/setup-clients.sh {step}",
        file.display()
    );
    Ok(file)
}

/// Runs the parts of a suite, `parallelism` at a time, in order.
pub(super) fn in_parallel<T: Sync>(
    parallelism: usize,
    parts: &[T],
    one: impl Fn(&T) -> anyhow::Result<Outcome> + Sync,
) -> anyhow::Result<Outcome> {
    let next = AtomicUsize::new(0);
    let outcomes = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..parallelism {
            scope.spawn(|| {
                while let Some(part) = parts.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let outcome = one(part);
                    outcomes.lock().push(outcome);
                }
            });
        }
    });
    let mut all = Outcome::default();
    for outcome in outcomes.into_inner() {
        all.add(outcome?);
    }
    Ok(all)
}
