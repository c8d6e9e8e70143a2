//! What a new user meets: the habits of other tools, mistyped addresses, files from Windows, and
//! hosts with tight limits.

mod group;
mod habits;
mod hosts;
mod mistakes;

use std::io::{Seek as _, Write as _};
use std::process::{Command, Stdio};
use std::time::Duration;

use blackbox::gatewayproc::{Gateway, GatewayOptions, binary};
use blackbox::process::{Process, read_line};
use tempfile::TempDir;

#[derive(Debug)]
struct Outcome {
    code: Option<i32>,
    out: String,
    err: String,
}

impl Outcome {
    #[track_caller]
    fn assert(&self, code: i32, diagnostic: &str) {
        let is_expected = self.code == Some(code) && self.err.contains(diagnostic);
        assert!(is_expected, "expected {code}, {diagnostic:?}: {self:?}");
    }
}

/// `fencepost` with these arguments, which are split at blanks.
fn fencepost(arguments: &str) -> Command {
    let mut command = Command::new(binary().unwrap());
    command.args(arguments.split_whitespace());
    command
}

fn run(mut command: Command, input: &[u8]) -> Outcome {
    let mut stdin = tempfile::tempfile().unwrap();
    stdin.write_all(input).unwrap();
    stdin.rewind().unwrap();
    let output = command.stdin(stdin).output().unwrap();
    Outcome {
        code: output.status.code(),
        out: String::from_utf8_lossy(&output.stdout).into_owned(),
        err: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}

fn spawn(mut command: Command) -> Process {
    Process::new(command.stdout(Stdio::piped()).spawn().unwrap())
}

/// The Kafka address of a broker that runs with `--print-addresses`.
fn await_address(broker: &mut Process) -> String {
    let stdout = broker.child().stdout.as_mut().unwrap();
    let addresses = read_line(stdout, Duration::from_mins(2)).unwrap();
    let addresses: serde_json::Value = serde_json::from_str(&addresses).unwrap();
    addresses["kafka"].as_str().unwrap().to_owned()
}

struct Broker {
    gateway: Gateway,
    dir: TempDir,
}

impl Broker {
    fn start(overrides: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let options = GatewayOptions {
            overrides: overrides.iter().map(ToString::to_string).collect(),
            ..GatewayOptions::default()
        };
        let gateway = Gateway::start(&dir.path().join("data"), &options).unwrap();
        Self { gateway, dir }
    }

    fn command(&self, arguments: &str) -> Command {
        let address = self.gateway.address();
        fencepost(&format!("{arguments} -b {address} --timeout 60000"))
    }

    /// The output of a command that must succeed.
    #[track_caller]
    fn ok(&self, arguments: &str, input: &str) -> String {
        self.gateway.command(arguments, input).unwrap()
    }
}
