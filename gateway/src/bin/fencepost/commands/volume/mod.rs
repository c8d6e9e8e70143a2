//! `fencepost volume check`: whether a file system gives the guarantees that brokers rely on.

mod mount;
mod probes;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use store_adapter::volume::PosixVolume;

use super::health::{Checked, State};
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
            return help::<Checked>();
        }
        let failed =
            |error: store_adapter::volume::VolumeError| Failure::Refused(error.to_string());
        let data_dir = data_dir_or_default(check.data_dir);
        let dirs = [&data_dir, check.other_mount.as_ref().unwrap_or(&data_dir)];
        let [own, other] = dirs.map(PosixVolume::existing);
        let mut checks =
            probes::run(&own.map_err(failed)?, &other.map_err(failed)?).map_err(failed)?;
        let mounted = [Some(&data_dir), check.other_mount.as_ref()];
        checks.extend(mounted.into_iter().flatten().map(|dir| mount::check(dir)));
        let shown = render(&checks, check.format)?;
        if checks.iter().any(|check| check.state == State::Failed) {
            let why = format!("{} is not safe as a shared volume", data_dir.display());
            return Err(Failure::Refused(why).after(shown));
        }
        Ok(shown)
    }
}
