//! Emulated hosts for the brokers of a cluster, and the faults that need several hosts.

pub mod network;
pub mod nfs;
pub mod stateless;

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};

use crate::cluster::Cluster;
use crate::gatewayproc::GatewayOptions;
use crate::process::{Process, repository};
use crate::{print_uncaptured, skip};

/// Set for the copy of a test that runs among the hosts.
const INSIDE: &str = "BLACKBOX_INSIDE_HOSTS";

/// Where three brokers run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hosts {
    /// Each on its own NFS client, with these mount options.
    Nfs(&'static str),
    /// Each in its own network namespace.
    Network,
    /// The same with `--state` and no shared directory, under these faults.
    Stateless(&'static [stateless::Fault]),
}

impl Hosts {
    /// Creates the hosts and runs the current test again among them. That copy calls `test` with
    /// a directory, which is kept if the test fails.
    pub fn enter(self, test: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
        if is_inside() {
            return test(&std::env::current_dir()?);
        }
        let probe = Command::new("unshare").args(["-nm", "true"]).output();
        if !probe.is_ok_and(|probe| probe.status.success()) {
            skip("needs root to create namespaces");
            return Ok(());
        }
        let (script, setting) = match self {
            Self::Nfs(_) if !cfg!(target_arch = "x86_64") => {
                skip("User-Mode Linux needs x86-64");
                return Ok(());
            }
            Self::Nfs(options) => ("with-nfs.sh", Some(("NFS_OPTIONS", options))),
            Self::Network | Self::Stateless(_) => ("with-network.sh", None),
        };
        let thread = std::thread::current();
        let name = thread.name().context("not the thread of a test")?;
        let dir = tempfile::Builder::new().prefix("hosts-").tempdir()?;
        let child = Command::new(repository().join("scripts/test/hosts").join(script))
            .arg(std::env::current_exe()?)
            .args(["--ignored", "--nocapture", "--quiet", "--exact", name])
            .arg("--test-threads=1")
            .env(INSIDE, "1")
            .envs(setting)
            .current_dir(dir.path())
            .stdout(Stdio::piped())
            .spawn()?;
        let mut copy = Process::new(child);
        let mut has_passed = false;
        for line in BufReader::new(copy.child().stdout.take().context("no output")?).lines() {
            let line = line?;
            // `scripts/test.sh` must not count the copy's result too.
            if let Some(result) = line.strip_prefix("test result: ") {
                has_passed = result.starts_with("ok. 1 passed");
            } else if !["", ".", "running 1 test"].contains(&line.as_str()) {
                print_uncaptured(&format!("{name}: {line}"));
            }
        }
        let status = copy.child().wait()?;
        ensure!(
            status.success() && has_passed,
            "failed under {script} ({status}); files in {}",
            dir.keep().display()
        );
        Ok(())
    }

    /// Changes the options of a broker so that it runs on host `id`.
    pub fn place(self, id: usize, options: &mut GatewayOptions) {
        assert!(is_inside(), "the hosts exist only within Hosts::enter");
        match self {
            Self::Nfs(_) => nfs::place(id, options),
            Self::Network => options.host = Some(network::Host::of_broker(id)),
            Self::Stateless(_) => stateless::place(id, options),
        }
    }

    /// The number of faults.
    pub fn faults(self) -> usize {
        match self {
            Self::Nfs(_) => nfs::FAULTS.len(),
            Self::Network => network::PARTITIONS.len(),
            Self::Stateless(faults) => faults.len(),
        }
    }

    /// Injects a fault, waits for its effect, and repairs it. The controller and a follower are
    /// affected in turn.
    pub(crate) fn inject(self, number: usize, cluster: &mut Cluster) -> Result<()> {
        let id = (cluster.controller()? + number % 2) % 3;
        match self {
            Self::Nfs(_) => nfs::FAULTS[number].inject(id, cluster),
            Self::Network => {
                let store = cluster.brokers[id].options().server.clone();
                let store = store.context("the store has no server")?;
                network::PARTITIONS[number].inject(id, &store, cluster)
            }
            Self::Stateless(faults) => faults[number].inject(id, cluster),
        }
    }
}

fn is_inside() -> bool {
    std::env::var_os(INSIDE).is_some()
}
