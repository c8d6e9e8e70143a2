//! A `fencepost console` or `fencepost open` process, which requires [`TOKEN`].

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tempfile::TempDir;

use crate::cluster::TOKEN;
use crate::http::{self, Response};
use crate::process::{Process, read_line};
use crate::wallclock::poll_until;

const STARTUP_TIMEOUT: Duration = Duration::from_mins(2);

/// It is killed when dropped.
#[derive(Debug)]
pub struct Console {
    /// HOST:PORT of its pages and routes.
    pub address: String,
    /// HOST:PORT for the Kafka clients of `open`.
    pub kafka: String,
    /// The process.
    pub process: Process,
    dir: TempDir,
}

impl Console {
    /// Starts it on a free port, and awaits its first poll. `arguments` are split at blanks.
    pub fn start(binary: &Path, arguments: &str) -> Result<Self> {
        Self::run(binary, &["console"], arguments)
    }

    /// The same for `fencepost open`.
    pub fn open(binary: &Path, arguments: &str) -> Result<Self> {
        Self::run(binary, &["open", "--port=0"], arguments)
    }

    /// What it has logged.
    pub fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }

    fn run(binary: &Path, subcommand: &[&str], arguments: &str) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let (token, log) = (dir.path().join("token"), dir.path().join("log"));
        fs::write(&token, TOKEN)?;
        let mut command = Command::new(binary);
        command.args(subcommand);
        command.args(["--admin-listen=127.0.0.1:0", "--print-addresses"]);
        command.arg("--admin-token-file").arg(token);
        command.args(arguments.split_whitespace()).env_clear();
        command.envs(crate::servers::credentials());
        command.stdout(Stdio::piped()).stderr(File::create(&log)?);
        let log = || fs::read_to_string(&log).unwrap_or_default();
        let mut process = Process::new(command.spawn()?);
        let line = read_line(process.child().stdout.as_mut().unwrap(), STARTUP_TIMEOUT);
        let addresses: Value = serde_json::from_str(&line.with_context(log)?)?;
        let console = Self {
            address: addresses["admin"].as_str().context("no address")?.into(),
            kafka: addresses["kafka"].as_str().unwrap_or_default().into(),
            process,
            dir,
        };
        let ready = poll_until(STARTUP_TIMEOUT, Duration::from_millis(100), || {
            console.get("/readyz").status == 200
        });
        ensure!(ready, "the console did not become ready:\n{}", log());
        Ok(console)
    }

    /// Requests any path.
    pub fn get(&self, path: &str) -> Response {
        self.call("GET", path, None)
    }

    /// Requests a route under `/api/v1`, which must succeed.
    #[track_caller]
    pub fn api(&self, route: &str) -> Value {
        let response = self.get(&format!("/api/v1/{route}"));
        assert_eq!(response.status, 200, "{route}: {}", response.body);
        response.json()
    }

    /// Posts to a route under `/api/v1`.
    pub fn post(&self, route: &str, body: &Value) -> Response {
        self.call("POST", &format!("/api/v1/{route}"), Some(&body.to_string()))
    }

    fn call(&self, method: &str, path: &str, body: Option<&str>) -> Response {
        let headers = [("Authorization", &*format!("Bearer {TOKEN}"))];
        http::call(&self.address, method, path, body, &headers).unwrap()
    }
}
