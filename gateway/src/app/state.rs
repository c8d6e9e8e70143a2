//! Opens a volume in PostgreSQL (`--state`). Before anything is written, it checks that the state,
//! the store, the configuration and any local data directory belong to the same cluster.

use std::error::Error;
use std::sync::Arc;

use coordinator::service::cluster::{self, read_cluster_id};
use store_adapter::runtime::Env;
use store_adapter::server::Server;
use store_adapter::store::StoreError;
use store_adapter::volume::{PosixVolume, ServerVolume, VolumeStatus};

use super::boot::{BootError, StoreKind};
use super::store::{check_store_kind, run_io};
use crate::config::Config;

type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

/// The volume on `server`, ready for writing.
pub(super) async fn open(
    env: &Env,
    config: &Config,
    server: &Server,
) -> Outcome<Arc<dyn ServerVolume>> {
    let StoreKind::Remote(store) = &config.store else {
        return Err("the store needs a local volume".into());
    };
    let volume = server.volume(env.clone(), true).await;
    let volume = volume.map_err(StoreError::into_reason)?;
    // A broker that starts meanwhile writes the state's ID, the store's ID, and then the store's
    // marker file. These are read in the opposite order.
    let has_store =
        exists(&*volume).await? && check_store_kind(env, volume.clone(), &config.store).await?;
    let store_id = store.store(env.clone(), false)?.cluster_id().await;
    let store_id =
        store_id.map_err(|error| format!("the store {store}: {}", error.into_reason()))?;
    let state_id = if exists(&*volume).await? {
        read_cluster_id(&*volume).await?
    } else {
        None
    };
    if has_store && store_id.is_none() {
        return Err(format!(
            "it has been used with a store, but {store} holds none; check --store"
        )
        .into());
    }
    let configured = config.broker.settings.configured("cluster.id");
    let configured = configured.filter(|id| !id.is_empty() && state_id.is_some());
    for (subject, id, advice) in [
        (
            format!("the data directory {}", config.data_dir.display()),
            local_cluster_id(env, config).await?,
            "move it with `fencepost volume copy`, set another --data-dir, or remove it if a \
             rejected startup without --state has created it",
        ),
        (
            format!("the store {store}"),
            store_id,
            "check both URLs, or see `fencepost volume --help` to copy or recover the state",
        ),
        (
            "this broker".to_owned(),
            configured.map(str::to_owned),
            "check cluster.id",
        ),
    ] {
        if let Some(id) = id.filter(|id| Some(id) != state_id.as_ref()) {
            let state = state_id.map_or("holds no cluster".to_owned(), |id| {
                format!("belongs to cluster {id}")
            });
            return Err(
                format!("it {state}, but {subject} belongs to cluster {id}; {advice}").into(),
            );
        }
    }
    volume.attach().await.map_err(StoreError::into_reason)?;
    Ok(volume)
}

async fn exists(volume: &dyn ServerVolume) -> Outcome<bool> {
    match volume.status().await.map_err(StoreError::into_reason)? {
        VolumeStatus::NeedsRecovery(message) => Err(message.into()),
        status => Ok(status != VolumeStatus::Missing),
    }
}

async fn local_cluster_id(env: &Env, config: &Config) -> Result<Option<String>, BootError> {
    let dir = config.data_dir.clone();
    let read = async move {
        if !dir.is_dir() {
            return Ok::<_, cluster::StartError>(None);
        }
        read_cluster_id(&PosixVolume::existing(&dir)?).await
    };
    Ok(run_io(env, async { Ok(read.await) }).await??)
}
