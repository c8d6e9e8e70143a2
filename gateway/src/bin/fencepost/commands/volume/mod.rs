//! `fencepost volume check`: tests whether a file system gives the guarantees that brokers need
//! from the data directory that they share (the volume).

mod mount;
mod probes;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use store_adapter::volume::PosixVolume;

use super::health::{CheckResult, State};
use crate::arguments::data_dir_or_default;
use crate::output::{Failure, Format, help, render};

/// Arguments of `fencepost volume`.
#[derive(Debug, Clone, Args)]
pub(crate) struct VolumeCommand {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Clone, Subcommand)]
enum Verb {
    /// Test syncs, exclusive creation, renames and mount options in a temporary subdirectory. Safe
    /// while brokers run. Exits with code 1 if a guarantee is missing
    Check(Check),
}

#[derive(Debug, Clone, Args)]
struct Check {
    /// An existing directory on the file system [default: log.dirs from the environment, or data]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// The same directory through a second mount. Tests that changes are visible there at once
    #[arg(long, value_name = "DIR")]
    other_mount: Option<PathBuf>,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    format: Format,
}

impl VolumeCommand {
    /// Runs the command.
    pub(crate) fn run(self) -> Result<String, Failure> {
        let Verb::Check(check) = self.verb;
        if check.format == Format::Help {
            return help::<CheckResult>();
        }
        let failed =
            |error: store_adapter::volume::VolumeError| Failure::Rejected(error.to_string());
        let data_dir = data_dir_or_default(check.data_dir);
        let mut mounts = Vec::new();
        let mut open = |dir: &PathBuf| {
            let volume = PosixVolume::existing(dir).map_err(failed)?;
            mounts.push(mount::check(dir, volume.mount().as_ref()));
            Ok::<_, Failure>(volume.into_volume())
        };
        let own = open(&data_dir)?;
        let other = check.other_mount.as_ref().map_or(Ok(own.clone()), open)?;
        let mut checks = probes::run(&*own, &*other).map_err(failed)?;
        checks.extend(mounts);
        let output = render(&checks, check.format)?;
        if checks.iter().any(|check| check.state == State::Failed) {
            let reason = format!("{} is not safe as a shared volume", data_dir.display());
            return Err(Failure::Rejected(reason).with_output(output));
        }
        Ok(output)
    }
}
