//! Opens the configured volume: in memory, in the data directory or in PostgreSQL.

use std::sync::Arc;

use store_adapter::journal::MemoryIndex;
use store_adapter::local::{MemoryIdentity, ProcHost};
use store_adapter::runtime::Env;
use store_adapter::volume::posix::Mount;
use store_adapter::volume::{MemoryVolume, PosixVolume, ServerVolume, Volume, VolumeError};

use super::boot::BootDeps;
use super::gateway::StartError;
use super::state;
use crate::broker::NoPeers;
use crate::config::Config;

/// Also returns a data directory's mount, which decides whether it is safe to share, or a volume on
/// a server, which reports rollbacks.
pub(super) async fn open(
    env: &Env,
    config: &Config,
    custom: Option<Arc<dyn Volume>>,
) -> Result<(BootDeps, Option<Mount>, Option<Arc<dyn ServerVolume>>), StartError> {
    let diskless = |volume: Arc<dyn Volume>| BootDeps {
        volume,
        host: Arc::new(ProcHost),
        identity: Arc::new(MemoryIdentity::default()),
        index: Arc::new(MemoryIndex::new()),
        peers: Arc::new(NoPeers),
    };
    let with_index = |volume| BootDeps::real(env, volume, &config.index_dir);
    if config.store.is_volatile() {
        // Keep metadata in memory too, or after a restart topics would appear to have lost data.
        return Ok((diskless(Arc::new(MemoryVolume::new())), None, None));
    } else if let Some(volume) = custom {
        return Ok((with_index(volume), None, None));
    } else if let Some(server) = config.broker.settings.state()? {
        let volume = state::open(env, config, &server)
            .await
            .map_err(|error| VolumeError::Io {
                path: server.to_string(),
                what: "open",
                cause: error.to_string(),
            })?;
        return Ok((diskless(volume.clone()), None, Some(volume)));
    }
    let posix = PosixVolume::open(config.data_dir.clone())?;
    if !posix.reserve_mount() {
        tracing::warn!(
            "another broker uses this NFS mount, so a failure of this host can lose a coordinator \
             file; give each broker a mount of its own, with nosharecache"
        );
    }
    let mount = posix.mount();
    Ok((with_index(posix.into_volume()), mount, None))
}
