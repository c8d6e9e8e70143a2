//! The child processes of `fencepost drill`: a temporary broker and the application under test.
//! Each has its own process group, which is killed when the [`Process`] is dropped.

use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};

use super::Drill;
use crate::broker::{Addresses, Broker};

pub(super) const BROKER_LOG: &str = "broker.log";
pub(super) const BROKER_DATA: &str = "broker";

pub(super) struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        self.group().signal(Signal::KILL);
        drop(self.0.wait());
    }
}

fn open_log(path: &Path) -> io::Result<File> {
    File::options().create(true).append(true).open(path)
}

/// The directory for the state of an instance of the application.
fn instance_dir(dir: &Path, instance: usize) -> PathBuf {
    match instance {
        0 => dir.join("application"),
        _ => dir.join(format!("application-{instance}")),
    }
}

/// Creates the directory that both instances and the sink's commands share.
fn shared_dir(dir: &Path) -> io::Result<PathBuf> {
    let shared = dir.join("shared");
    std::fs::create_dir_all(&shared).map(|()| shared)
}

pub(super) fn instance_log(dir: &Path, instance: usize) -> PathBuf {
    instance_dir(dir, instance).with_extension("log")
}

#[derive(Debug, Clone, Copy)]
pub(super) struct ProcessGroup(Pid);

impl ProcessGroup {
    fn signal(self, signal: Signal) {
        // The group may have ended already.
        kill_process_group(self.0, signal).unwrap_or_default();
    }

    pub(super) fn terminate(self) {
        self.signal(Signal::TERM);
    }

    /// A wrapper, such as a shell, may exit before the application.
    pub(super) fn has_members(self) -> bool {
        test_kill_process_group(self.0).is_ok()
    }

    pub(super) fn pause(self) {
        self.signal(Signal::STOP);
    }

    pub(super) fn resume(self) {
        self.signal(Signal::CONT);
    }
}

impl Process {
    pub(super) fn group(&self) -> ProcessGroup {
        ProcessGroup(Pid::from_child(&self.0))
    }

    pub(super) fn pause(&self) {
        self.group().pause();
    }

    pub(super) fn resume(&self) {
        self.group().resume();
    }

    pub(super) fn exit_status(&mut self) -> Option<ExitStatus> {
        self.0.try_wait().ok()?
    }

    /// Starts a broker with fault injection enabled, and waits until it is ready.
    pub(super) fn broker(
        fencepost: &dyn Broker,
        drill: &Drill,
        dir: &Path,
        address: &str,
    ) -> io::Result<(Self, Addresses)> {
        let mut command = fencepost.serve_command()?;
        // The environment may configure a real broker, with its data directory.
        command
            .env_clear()
            .args(["--enable-faults", "--print-addresses"]);
        command
            .args(["--admin-listen", "127.0.0.1:0", "--data-dir"])
            .arg(dir.join(BROKER_DATA));
        for setting in [
            &format!("listeners=PLAINTEXT://{address}"),
            &format!("num.partitions={}", drill.partitions),
            "group.initial.rebalance.delay.ms=0",
            "group.streams.initial.rebalance.delay.ms=0",
            "group.min.session.timeout.ms=1000",
            "journal.reserved.bytes=0",
            // Recorded input can be of any age.
            "log.retention.ms=-1",
            "logging.format=json",
            "message.max.bytes=33554432",
        ] {
            command.args(["--override", setting]);
        }
        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(open_log(&dir.join(BROKER_LOG))?);
        let mut broker = Self(command.process_group(0).spawn()?);
        let mut line = String::new();
        if let Some(stdout) = &mut broker.0.stdout {
            BufReader::new(stdout).read_line(&mut line)?;
        }
        let addresses = serde_json::from_str(&line);
        let failed = |_| io::Error::other(last_line(&dir.join(BROKER_LOG)));
        Ok((broker, addresses.map_err(failed)?))
    }

    pub(super) fn shell(
        script: &str,
        dir: &Path,
        stdout: &Path,
        stderr: &Path,
    ) -> io::Result<Self> {
        Command::new("sh")
            .args(["-c", script])
            .env("DRILL_RUN_DIR", shared_dir(dir)?)
            .stdin(Stdio::null())
            .stdout(File::create(stdout)?)
            .stderr(File::create(stderr)?)
            .process_group(0)
            .spawn()
            .map(Self)
    }

    pub(super) fn application(
        drill: &Drill,
        dir: &Path,
        bootstrap: &str,
        instance: usize,
    ) -> io::Result<Self> {
        let state_dir = instance_dir(dir, instance);
        std::fs::create_dir_all(&state_dir)?;
        let expand = |word: &String| {
            word.replace("{bootstrap}", bootstrap)
                .replace("{instance}", &instance.to_string())
                .replace("{dir}", &state_dir.to_string_lossy())
        };
        let mut words = drill.command.iter().map(expand);
        let mut command = Command::new(words.next().unwrap_or_default());
        let log = open_log(&instance_log(dir, instance))?;
        command
            .args(words)
            .env("DRILL_RUN_DIR", shared_dir(dir)?)
            .env("DRILL_INSTANCE", instance.to_string())
            .env("KAFKA_BOOTSTRAP_SERVERS", bootstrap);
        // Keep stdin open, because some applications exit at end of input.
        command
            .stdin(Stdio::piped())
            .stdout(log.try_clone()?)
            .stderr(log);
        command.process_group(0).spawn().map(Self)
    }
}

/// The last line of a log that is not blank, shortened for an error message.
pub(super) fn last_line(path: &Path) -> String {
    let lines = File::open(path)
        .into_iter()
        .flat_map(|file| BufReader::new(file).split(b'\n'));
    let last = lines
        .map_while(Result::ok)
        .filter(|line| !line.trim_ascii().is_empty())
        .last();
    String::from_utf8_lossy(&last.unwrap_or_default())
        .chars()
        .take(300)
        .collect()
}
