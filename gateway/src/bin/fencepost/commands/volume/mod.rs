//! `fencepost volume`: tests, copies and recovers the volume, which holds the state that brokers
//! share.

mod copy;
mod mount;
mod probes;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use gateway_commands::output::{Failure, Format, help, render};
use store_adapter::volume::PosixVolume;

use self::copy::CopyState;
use super::health::{CheckResult, State};
use super::store::location::Location;
use super::store::recover::Recover;
use super::store::run_blocking;
use crate::sources::data_dir_or_default;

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
    /// Copy a stopped cluster's state from a directory into PostgreSQL or back, and check the copy.
    /// Its records must be in PostgreSQL or S3
    Copy(CopyState),
    /// Make a state in PostgreSQL usable after a restore or a failover that lost writes: abort open
    /// transactions, fence all producers and raise all epochs. Stop all brokers first. Reads every
    /// record that is not archived
    Recover {
        /// URL of the state: postgres://...
        #[arg(long, value_name = "URL")]
        state: String,
        /// URL of the store: postgres://... or s3://...
        #[arg(long, value_name = "URL")]
        store: String,
        /// URL of the archive, if the store has one: s3://...
        #[arg(long, value_name = "URL")]
        archive: Option<String>,
        #[command(flatten)]
        recover: Recover,
    },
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
    pub(crate) async fn run(self) -> Result<String, Failure> {
        match self.verb {
            Verb::Check(check) => run_blocking(async |_| Self::check(check)).await,
            Verb::Copy(copy) => run_blocking(async move |env| copy.run(env).await).await,
            Verb::Recover {
                state,
                store,
                archive,
                recover,
            } => {
                if let Some(help) = recover.help() {
                    return help;
                }
                let state = Location::server("--state", &state)?;
                run_blocking(async move |env| {
                    recover.run(env, &state, &store, archive.as_deref()).await
                })
                .await
            }
        }
    }

    fn check(check: Check) -> Result<String, Failure> {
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
