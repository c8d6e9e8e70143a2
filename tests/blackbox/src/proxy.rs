//! A `fencepost proxy` process.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result};
use serde_json::Value;

use crate::process::{Process, read_line};
use crate::raw::RawClient;
use crate::{gatewayproc, http};

/// It is killed when dropped, and its log is printed if the test fails.
#[derive(Debug)]
pub struct Proxy {
    /// HOST:PORT for bootstrapping.
    pub address: String,
    /// HOST:PORT of the admin API.
    pub admin: String,
    /// The process.
    pub process: Process,
    log: tempfile::NamedTempFile,
}

impl Proxy {
    /// Starts the binary under test on free ports. `flags` are split at blanks.
    pub fn start(to: &str, flags: &str) -> Self {
        Self::start_binary(&gatewayproc::binary().unwrap(), to, flags).unwrap()
    }

    /// The same with any binary.
    pub fn start_binary(binary: &Path, to: &str, flags: &str) -> Result<Self> {
        let log = tempfile::NamedTempFile::new()?;
        let mut command = Command::new(binary);
        command.args(["proxy", "--admin-listen=127.0.0.1:0", "--print-addresses"]);
        command.args(["--to", to]).args(flags.split_whitespace());
        if !flags.contains("--listen") {
            command.arg("--listen=127.0.0.1:0");
        }
        command.stdout(Stdio::piped()).stderr(log.reopen()?);
        let mut process = Process::new(command.env_clear().spawn()?);
        let stdout = process.child().stdout.as_mut().unwrap();
        let line = read_line(stdout, Duration::from_mins(2));
        let line = line.with_context(|| std::fs::read_to_string(&log).unwrap_or_default())?;
        let addresses: Value = serde_json::from_str(&line)?;
        Ok(Self {
            address: addresses["kafka"].as_str().context("no address")?.into(),
            admin: addresses["admin"].as_str().context("no address")?.into(),
            process,
            log,
        })
    }

    /// Connects to the bootstrap port.
    pub async fn connect(&self) -> RawClient {
        let client = RawClient::connect(&self.address).await.unwrap();
        client.with_timeout(Duration::from_mins(1))
    }

    /// Everything that it has logged.
    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", crate::flights::child::tail(&self.log()));
        }
    }
}

/// The client inventory at the admin port of a proxy or a broker.
pub fn inventory(admin: &str) -> Value {
    let response = http::get(admin, "/api/v1/clients").unwrap();
    assert_eq!(response.status, 200, "{}", response.body);
    response.json()
}

/// The first client in the inventory whose `field` is `value`, or is a list that contains it.
#[track_caller]
pub fn client_with(admin: &str, field: &str, value: &str) -> Value {
    let all = inventory(admin);
    let found = all["clients"]
        .as_array()
        .unwrap()
        .iter()
        .find(|client| match &client[field] {
            Value::Array(list) => list.contains(&value.into()),
            one => one == value,
        });
    assert!(found.is_some(), "no client has {field} {value}: {all}");
    found.unwrap().clone()
}

/// The findings of a JSON report whose subject starts with `prefix`. There must be one.
#[track_caller]
pub fn findings<'a>(report: &'a Value, prefix: &str) -> Vec<&'a Value> {
    let all = report["findings"].as_array().unwrap().iter();
    let found: Vec<_> = all
        .filter(|it| it["subject"].as_str().unwrap().starts_with(prefix))
        .collect();
    assert!(!found.is_empty(), "no {prefix}: {report:#}");
    found
}

/// Checks that a report of `assess` gives a client this verdict, with `reason` in the detail.
#[track_caller]
pub fn assert_verdict(report: &Value, client: &str, verdict: &str, reason: &str) {
    let found = findings(report, &format!("client {client}"));
    let matches =
        |it: &&Value| it["verdict"] == verdict && it["detail"].to_string().contains(reason);
    assert!(
        found.iter().any(matches),
        "no {verdict} for {reason}: {found:#?}"
    );
}

/// Runs a command, checks its exit code, and returns its JSON report.
#[track_caller]
pub fn report(code: i32, command: &mut Command) -> Value {
    let output = command.output().unwrap();
    assert_eq!(output.status.code(), Some(code), "{command:?}: {output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

/// The report of `assess --clients`, which must exit with `code`.
#[track_caller]
pub fn assess(code: i32, clients: &str) -> Value {
    report(
        code,
        crate::migration::command("assess --format json --clients").arg(clients),
    )
}
