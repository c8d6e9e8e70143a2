//! A child process that cannot outlive its owner, with its standard error kept in a file.

use std::ffi::OsStr;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};

use anyhow::{Context as _, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};

use super::deadline::{Deadline, POLL_INTERVAL, pause};
use crate::oracle::{class_path, tool};
use crate::process::repository;

const TAIL_LINES: usize = 20;

/// A running program. Dropping it kills and reaps the process.
#[derive(Debug)]
pub struct ChildProcess {
    name: String,
    child: Child,
    log: PathBuf,
}

/// Where a child's standard streams are connected. Standard error always goes to the log.
#[derive(Debug)]
pub enum Streams {
    /// Standard input is a pipe, standard output joins the log.
    StdinPiped,
    /// No standard input, standard output is a pipe.
    StdoutPiped,
    /// No standard input, standard output goes to this file.
    StdoutToFile(PathBuf),
    /// Standard input is a pipe, standard output goes to this file.
    StdinPipedStdoutToFile(PathBuf),
}

impl ChildProcess {
    /// Starts `command`; `dir` gets the file `<name>.log`, which is appended to.
    ///
    /// # Errors
    /// If the program is not there or its files cannot be opened.
    pub fn start(
        name: &str,
        mut command: Command,
        streams: Streams,
        dir: &Path,
    ) -> anyhow::Result<Self> {
        let log = dir.join(format!("{name}.log"));
        let file = File::options().create(true).append(true).open(&log)?;
        match streams {
            Streams::StdinPiped => command.stdin(Stdio::piped()).stdout(file.try_clone()?),
            Streams::StdoutPiped => command.stdin(Stdio::null()).stdout(Stdio::piped()),
            Streams::StdoutToFile(path) => command.stdin(Stdio::null()).stdout(File::create(path)?),
            Streams::StdinPipedStdoutToFile(path) => {
                command.stdin(Stdio::piped()).stdout(File::create(path)?)
            }
        };
        let child = command.stderr(file).spawn().with_context(|| {
            let program = Path::new(command.get_program()).display();
            format!("{program} does not start: run scripts/setup-clients.sh")
        })?;
        Ok(Self {
            name: name.to_owned(),
            child,
            log,
        })
    }

    /// Takes the pipe to the program's standard input.
    pub fn take_stdin(&mut self) -> anyhow::Result<ChildStdin> {
        self.child
            .stdin
            .take()
            .context("standard input is not a pipe or was taken before")
    }

    /// The exit status, if the program has ended.
    pub fn try_wait(&mut self) -> anyhow::Result<Option<ExitStatus>> {
        Ok(self.child.try_wait()?)
    }

    /// SIGKILL, and waits until the process is gone. Harmless if it has ended.
    pub fn kill(&mut self) -> anyhow::Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }

    /// SIGTERM. Harmless if it has ended.
    pub fn terminate(&mut self) -> anyhow::Result<()> {
        if self.try_wait()?.is_none() {
            kill_process(Pid::from_child(&self.child), Signal::TERM)?;
        }
        Ok(())
    }

    /// Waits for the program to exit with any status.
    ///
    /// # Errors
    /// If the deadline passes. The message includes the tail of the log.
    pub fn wait(&mut self, deadline: Deadline) -> anyhow::Result<ExitStatus> {
        loop {
            if let Some(status) = self.try_wait()? {
                return Ok(status);
            }
            if let Err(late) = deadline.check("its end") {
                bail!("{}: {late}\n{}", self.name, self.tail());
            }
            pause(POLL_INTERVAL);
        }
    }

    /// Waits for the program to end with success.
    ///
    /// # Errors
    /// If it fails or takes longer; the message has the end of its log.
    pub fn wait_for_success(&mut self, deadline: Deadline) -> anyhow::Result<()> {
        let status = self.wait(deadline)?;
        ensure!(
            status.success(),
            "{} ended with {status}\n{}",
            self.name,
            self.tail()
        );
        Ok(())
    }

    /// The last lines of the log.
    pub fn tail(&self) -> String {
        let text = match std::fs::read(&self.log) {
            Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
            Err(error) => return format!("{}: {error}", self.log.display()),
        };
        tail(&text)
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        if let Err(error) = self.kill() {
            tracing::warn!(name = self.name, %error, "a child process could not be ended");
        }
    }
}

/// The last lines of a log.
pub fn tail(log: &str) -> String {
    let lines: Vec<&str> = log.lines().collect();
    let from = lines.len().saturating_sub(TAIL_LINES);
    lines.get(from..).unwrap_or_default().join("\n")
}

/// `class` of Apache Kafka's tools in a small JVM.
///
/// # Errors
/// If the jars are not there and can't be fetched.
pub fn java(class: &str) -> anyhow::Result<Command> {
    Ok(java_on(&class_path()?, class))
}

/// A main class of Kafka Connect, with its connectors on the class path.
pub fn java_connect(class: &str) -> anyhow::Result<Command> {
    Ok(java_on(&crate::oracle::connect_class_path()?, class))
}

/// A test program compiled into `classes`, with Apache Kafka's jars on the class path.
pub fn java_from(classes: &Path, class: &str) -> anyhow::Result<Command> {
    let class_path = format!("{}:{}", classes.display(), class_path()?);
    Ok(java_on(&class_path, class))
}

fn java_on(class_path: &str, class: &str) -> Command {
    let mut command = tool(class_path, class);
    let logging = repository().join("tests/clients/java/log4j2.properties");
    // Without it the tools log to standard output, where a reader's records belong.
    let logging = format!("-Dlog4j2.configurationFile={}", logging.display());
    command.env("JDK_JAVA_OPTIONS", logging);
    command
}

/// Fails with advice unless `path` is a file.
pub fn require_file(path: &Path, advice: &str) -> anyhow::Result<()> {
    ensure!(path.is_file(), "{} is not there: {advice}", path.display());
    Ok(())
}

/// `command` with arguments, for building commands in one expression.
pub fn with_args<S: AsRef<OsStr>>(
    mut command: Command,
    args: impl IntoIterator<Item = S>,
) -> Command {
    command.args(args);
    command
}
