//! A `fencepost` process under test: started on free ports, killed, stopped and started again on
//! the same data.

use std::fs::File;
use std::io::{Seek as _, Write as _};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{ChildStdout, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;

use crate::cluster::TOKEN;
use crate::hosts::network::Host;
use crate::http;
use crate::process::{Port, Process, free_port, read_line, repository};
use crate::servers::{Server, credentials};
use crate::wallclock::{now, poll_until};

/// How long the gateway may take to print its addresses.
const STARTUP_TIMEOUT: Duration = Duration::from_mins(2);
/// The total wait for the coordinators to load, and the wait while they make no progress.
const COORDINATORS_TIMEOUT: Duration = Duration::from_mins(2);
const COORDINATORS_STALL_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How a gateway is started.
#[derive(Debug, Clone, Default)]
pub struct GatewayOptions {
    /// `--override` values, `key=value`; they come after the ones that set the listener and turn
    /// retention by time off.
    pub overrides: Vec<String>,
    /// Further arguments of `serve`.
    pub args: Vec<String>,
    /// Environment variables.
    pub env: Vec<(String, String)>,
    /// The binary, if it is not the one under test.
    pub binary: Option<PathBuf>,
    /// Keeps the records, in a store that belongs to the data directory.
    pub server: Option<Arc<Server>>,
    /// Keeps the volume, in a schema that belongs to the data directory. The broker then does not
    /// create that directory.
    pub state: Option<Arc<Server>>,
    /// The network namespace in which it runs. Its admin port then requires [`TOKEN`].
    pub host: Option<Host>,
    /// The data directory on a mount of its own. The given directory then only names the log.
    pub mount: Option<PathBuf>,
}

impl GatewayOptions {
    fn ip(&self) -> Ipv4Addr {
        self.host.map_or(Ipv4Addr::LOCALHOST, |host| host.ip)
    }
}

/// A running gateway.
#[derive(Debug)]
pub struct Gateway {
    process: Process,
    /// Held open so that the gateway can still print.
    stdout: ChildStdout,
    data_dir: PathBuf,
    options: GatewayOptions,
    addresses: Addresses,
    /// Reserves the Kafka listener's port, also between restarts.
    _port: Port,
}

#[derive(Debug, Clone, Deserialize)]
struct Addresses {
    kafka: String,
    admin: String,
}

impl Gateway {
    /// Starts the gateway on `data_dir`, and awaits its addresses and its coordinators. Its log
    /// goes to `<data_dir>.log`, appended.
    pub fn start(data_dir: &Path, options: &GatewayOptions) -> Result<Self> {
        let port = free_port()?;
        let listen = format!("{}:{}", options.ip(), port.number());
        let (process, mut stdout) = launch(data_dir, options, &listen)?;
        let addresses = addresses(&mut stdout, data_dir)?;
        let data_dir = data_dir.to_owned();
        let started = Self {
            process,
            stdout,
            data_dir,
            options: options.clone(),
            addresses,
            _port: port,
        };
        started.await_coordinators();
        Ok(started)
    }

    /// Waits until the coordinators have loaded their slots and no longer return
    /// COORDINATOR_LOAD_IN_PROGRESS (14). Gives up when loading stalls, as it does on an unreadable
    /// file.
    fn await_coordinators(&self) {
        if (self.options.overrides.iter()).any(|it| it == "admin.tls.enable=true") {
            // The client here has no TLS.
            return;
        }
        let mut last = (String::new(), now());
        let is_ready = || {
            let Ok(ready) = self.get("/readyz?verbose") else {
                return false;
            };
            let is_coordinators_line = |line: &&str| line.starts_with("[~]coordinators ");
            let Some(waiting) = ready.lines().find(is_coordinators_line) else {
                return true;
            };
            if waiting != last.0 {
                last = (waiting.to_owned(), now());
            }
            now() - last.1 > COORDINATORS_STALL_TIMEOUT
        };
        poll_until(COORDINATORS_TIMEOUT, POLL_INTERVAL, is_ready);
    }

    /// The body of a response of the admin port.
    pub(crate) fn get(&self, path: &str) -> Result<String> {
        let bearer = format!("Bearer {TOKEN}");
        let token = self.options.host.map(|_| ("Authorization", &*bearer));
        Ok(http::call(&self.admin_address(), "GET", path, None, token.as_slice())?.body)
    }

    /// HOST:PORT for Kafka clients.
    pub fn address(&self) -> String {
        self.addresses.kafka.clone()
    }

    /// HOST:PORT of the admin API.
    pub fn admin_address(&self) -> String {
        self.addresses.admin.clone()
    }

    /// A counter of `/metrics`; `name` as it is shown, with `_total`. A name without labels gives
    /// the sum over all of them.
    pub fn counter(&self, name: &str) -> Result<u64> {
        let mut sum = None;
        for line in self.get("/metrics")?.lines() {
            let Some((labelled, value)) = line.rsplit_once(' ') else {
                continue;
            };
            if labelled == name || labelled.split('{').next() == Some(name) {
                sum = Some(sum.unwrap_or(0) + value.parse::<u64>().context(labelled.to_owned())?);
            }
        }
        sum.with_context(|| format!("no {name} in /metrics"))
    }

    /// Runs a client command of the binary under test against this gateway, outside the checkout,
    /// and returns its output. `arguments` are split at blanks.
    pub fn command(&self, arguments: &str, input: &str) -> Result<String> {
        let mut stdin = tempfile::tempfile()?;
        stdin.write_all(input.as_bytes())?;
        stdin.rewind()?;
        let data_dir = self.options.mount.as_ref().unwrap_or(&self.data_dir);
        let existing = data_dir.ancestors().find(|dir| dir.exists());
        let output = Command::new(binary()?)
            .args(arguments.split_whitespace())
            .args(["-b", &self.address(), "--timeout", "60000"])
            .current_dir(existing.unwrap_or(data_dir))
            .stdin(stdin)
            .output()?;
        ensure!(output.status.success(), "{arguments}: {output:?}");
        Ok(String::from_utf8(output.stdout)?)
    }

    /// The process.
    pub fn process(&mut self) -> &mut Process {
        &mut self.process
    }

    /// The options for the next restart.
    pub fn options(&mut self) -> &mut GatewayOptions {
        &mut self.options
    }

    /// Starts the gateway again on the same data and the same Kafka port. One that still runs is
    /// killed first.
    pub fn restart(&mut self) -> Result<()> {
        self.begin_restart()?;
        self.await_start()?;
        self.await_coordinators();
        Ok(())
    }

    /// Like [`Gateway::restart`], but does not wait for startup or for the coordinators. See
    /// [`Gateway::await_start`].
    pub fn begin_restart(&mut self) -> Result<()> {
        self.process.kill()?;
        let address = self.address();
        (self.process, self.stdout) = launch(&self.data_dir, &self.options, &address)?;
        Ok(())
    }

    /// Awaits the addresses of a gateway that was started again.
    pub fn await_start(&mut self) -> Result<()> {
        self.addresses = addresses(&mut self.stdout, &self.data_dir)?;
        Ok(())
    }

    /// Ends the gateway with SIGTERM.
    pub fn stop(&mut self) -> Result<ExitStatus> {
        self.process.terminate()
    }

    /// Everything that it has logged on this data directory.
    pub fn log(&self) -> Result<String> {
        Ok(std::fs::read_to_string(log_path(&self.data_dir))?)
    }
}

/// The binary under test: `$FENCEPOST_BIN`, else the one that cargo built with this program.
pub fn binary() -> Result<PathBuf> {
    if let Some(path) = std::env::var_os("FENCEPOST_BIN") {
        return Ok(PathBuf::from(path));
    }
    let mut path = std::env::current_exe()?;
    path.pop();
    if path.ends_with("deps") {
        path.pop();
    }
    path.push("fencepost");
    ensure!(
        path.exists(),
        "{} is not built: run `cargo test --workspace`, or set FENCEPOST_BIN",
        path.display()
    );
    Ok(path)
}

/// Builds this checkout's gateway with a cargo profile and returns the binary's path. For
/// `release`, `$FENCEPOST_RELEASE_BIN` is used instead if it is set.
pub fn build(profile: &str) -> Result<PathBuf> {
    if profile == "release"
        && let Some(path) = std::env::var_os("FENCEPOST_RELEASE_BIN")
    {
        return Ok(PathBuf::from(path));
    }
    let root = repository();
    let status = Command::new(env!("CARGO"))
        .args(["build", "--quiet", "--profile", profile, "-p", "gateway"])
        .current_dir(&root)
        .stdout(Stdio::null())
        .status()
        .context("cargo")?;
    if !status.success() {
        bail!("cargo build of the gateway: {status}");
    }
    let target = std::env::var_os("CARGO_TARGET_DIR").map(PathBuf::from);
    Ok(target
        .unwrap_or_else(|| root.join("target"))
        .join(profile)
        .join("fencepost"))
}

fn log_path(data_dir: &Path) -> PathBuf {
    let mut path = data_dir.as_os_str().to_owned();
    path.push(".log");
    PathBuf::from(path)
}

fn launch(
    data_dir: &Path,
    options: &GatewayOptions,
    listen: &str,
) -> Result<(Process, ChildStdout)> {
    let log = File::options()
        .create(true)
        .append(true)
        .open(log_path(data_dir))?;
    let program = match &options.binary {
        Some(path) => path.clone(),
        None => binary()?,
    };
    let mut command = match options.host {
        Some(host) => host.command(program),
        None => Command::new(program),
    };
    command.args(["serve", "--data-dir"]);
    command.arg(options.mount.as_deref().unwrap_or(data_dir));
    if options.host.is_some() {
        let token = data_dir.with_extension("token");
        if !token.exists() {
            std::fs::write(&token, TOKEN)?;
        }
        command.arg("--admin-token-file").arg(token);
    }
    command.args(["--override", &format!("listeners=PLAINTEXT://{listen}")]);
    let admin = format!("{}:0", options.ip());
    command.args(["--admin-listen", &admin, "--print-addresses"]);
    // Test records have arbitrary timestamps, so tests that need time-based retention enable it.
    command.args(["--override", "log.retention.ms=-1"]);
    for setting in &options.overrides {
        // As for Apache Kafka, `{listeners}` expands to the default listener.
        let setting = setting.replace("{listeners}", &format!("PLAINTEXT://{listen}"));
        command.args(["--override", &setting]);
    }
    if let Some(archive) = options.server.as_ref().and_then(|it| it.archive.get()) {
        command.args(["--archive", &archive.url(&Server::name_for(data_dir))]);
        command.args(["--default", "log.local.retention.ms=1000"]);
        command.args(["--default", "archive.delete.delay.ms=0"]);
    }
    for (flag, server) in [("--store", &options.server), ("--state", &options.state)] {
        if let Some(server) = server {
            command.args([flag, &server.url(&Server::name_for(data_dir))]);
            command.envs(credentials());
        }
    }
    command
        .args(&options.args)
        .envs(options.env.iter().cloned());
    // The gateway treats every FENCEPOST_* variable as a setting, but these belong to the tests.
    for name in ["FENCEPOST_BIN", "FENCEPOST_CACHE", "FENCEPOST_WIRE_TARGET"] {
        command.env_remove(name);
    }
    command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(log);
    let mut process = Process::new(command.spawn().context("fencepost")?);
    let stdout = process.child().stdout.take();
    Ok((process, stdout.context("no standard output")?))
}

/// The addresses that a gateway prints when it is up.
fn addresses(stdout: &mut ChildStdout, data_dir: &Path) -> Result<Addresses> {
    let line = read_line(stdout, STARTUP_TIMEOUT).with_context(|| {
        let log = std::fs::read_to_string(log_path(data_dir)).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        format!(
            "fencepost did not start:\n{}",
            lines[lines.len().saturating_sub(20)..].join("\n")
        )
    })?;
    serde_json::from_str(&line).with_context(|| format!("addresses: {line}"))
}
