//! Where the offline commands find a cluster's volume: in a data directory, or in PostgreSQL.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use gateway::config::{ConfigError, Origin, Settings};
use gateway_commands::output::Failure;
use store_adapter::local::{FixedHost, Host, ProcHost};
use store_adapter::runtime::Env;
use store_adapter::server::Server;
use store_adapter::store::StoreError;
use store_adapter::volume::{PosixVolume, ServerVolume, Volume, VolumeStatus};

use super::to_failure;

#[derive(PartialEq, Eq)]
pub(crate) enum Location {
    Dir(PathBuf),
    Server(Server),
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Dir(dir) => dir.display().fmt(f),
            Self::Server(server) => server.fmt(f),
        }
    }
}

/// Parses the URL that `flag` has given.
pub(crate) fn parse_server(flag: &'static str, url: &str) -> Result<Server, Failure> {
    let mut settings = Settings::default();
    settings.set("state", url, Origin::Flag(flag));
    let server = settings.state().map_err(|error| match error {
        // The key only lends its parser, so the error names the flag instead.
        ConfigError::Value { value, allowed, .. } => {
            let allowed = allowed.trim_end_matches(", or empty");
            Failure::Usage(format!("{flag} {value:?}: must be {allowed}"))
        }
        error => Failure::Usage(error.to_string()),
    })?;
    server.ok_or_else(|| Failure::Usage(format!("{flag} needs a URL")))
}

impl Location {
    pub(crate) fn server(flag: &'static str, url: &str) -> Result<Self, Failure> {
        parse_server(flag, url).map(Self::Server)
    }

    pub(super) fn failure(&self, error: StoreError) -> Failure {
        Failure::Rejected(format!("{self}: {}", error.into_reason()))
    }

    /// Opens an existing directory, or a volume on a server for reading.
    pub(crate) async fn read(&self, env: &Env) -> Result<(Arc<dyn Volume>, VolumeStatus), Failure> {
        match self {
            Self::Dir(dir) => {
                let volume = PosixVolume::existing(dir).map_err(|error| to_failure(&error))?;
                Ok((volume.into_volume(), VolumeStatus::Usable))
            }
            Self::Server(server) => {
                let volume = server.volume(env.clone(), false).await;
                let volume = volume.map_err(|error| self.failure(error))?;
                let status = volume.status().await.map_err(|error| self.failure(error))?;
                Ok((volume, status))
            }
        }
    }

    /// Opens or creates the volume for writing. With `recovers`, one on a server is locked, and is
    /// returned a second time for [`ServerVolume::end_recovery`].
    pub(crate) async fn write(
        &self,
        env: &Env,
        recovers: bool,
    ) -> Result<(Arc<dyn Volume>, Option<Arc<dyn ServerVolume>>), Failure> {
        let server = match self {
            Self::Dir(dir) => {
                let volume = PosixVolume::open(dir).map_err(|error| to_failure(&error))?;
                return Ok((volume.into_volume(), None));
            }
            Self::Server(server) => server,
        };
        let volume = server.volume(env.clone(), true).await;
        let volume = volume.map_err(|error| self.failure(error))?;
        let attached = if recovers {
            volume.begin_recovery().await
        } else {
            volume.attach().await
        };
        attached.map_err(|error| self.failure(error))?;
        Ok((volume.clone(), recovers.then_some(volume)))
    }
}

/// The host on which to look for the processes of registered brokers. For a database only
/// heartbeats count, because it may be a copy of the one that those processes use.
pub(crate) fn host_for(volume: &dyn Volume) -> Arc<dyn Host> {
    if volume.database().is_none() {
        return Arc::new(ProcHost);
    }
    Arc::new(FixedHost {
        name: ProcHost.name(),
        boot_id: String::new(),
        pid: ProcHost.pid(),
        start_time: ProcHost.start_time(),
        running: Vec::new(),
    })
}
