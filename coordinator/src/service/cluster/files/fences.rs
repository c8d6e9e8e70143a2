//! Reads and writes `producer_fences/*.json`, through which brokers share the minimum epoch of each
//! fenced producer. Each broker writes its own file and polls the others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use store_adapter::ids::BrokerId;
use store_adapter::runtime::BoxFuture;
use store_adapter::volume::owned::{Claim, OwnedError};
use store_adapter::volume::{VolumeError, VolumePath};
use tokio::sync::watch;

use super::Files;
use crate::service::fences::{FenceFileError, FenceFiles};
use crate::service::metadata::view::ClusterView;
use crate::volume::format::{self, FencesFile, Format};
use crate::volume::layout::{self, StateFile};

/// The producer fence files of all brokers. Await its futures only in I/O tasks.
#[derive(Debug)]
pub struct VolumeFenceFiles {
    files: Files,
    /// Ownership of this broker's files. Writes fail once a newer process has taken them over.
    claim: Arc<Claim>,
    view: watch::Receiver<Arc<ClusterView>>,
    /// For each other broker: the bytes last read, and the last content that parsed.
    cache: Mutex<BTreeMap<BrokerId, (Bytes, Arc<FencesFile>)>>,
}

impl VolumeFenceFiles {
    pub(in crate::service::cluster) fn new(
        files: Files,
        claim: Arc<Claim>,
        view: watch::Receiver<Arc<ClusterView>>,
    ) -> Self {
        Self {
            files,
            claim,
            view,
            cache: Mutex::default(),
        }
    }

    fn own_path(&self) -> VolumePath {
        StateFile::ProducerFences(self.files.broker).path()
    }

    /// The other brokers that may have a file. Includes every broker in the assignment, because a
    /// directory listing may be stale while opening a file is not.
    async fn other_brokers(&self) -> BTreeSet<BrokerId> {
        let view = self.view.borrow().clone();
        let listed = view.assignment.brokers.iter().map(|broker| broker.id);
        let mut brokers: BTreeSet<BrokerId> = listed.collect();
        let dir = layout::fences_dir();
        match self.files.volume.list(&dir).await {
            Ok(names) => brokers.extend(names.iter().filter_map(|entry| {
                match StateFile::parse(&dir.join(&entry.name)) {
                    Some(StateFile::ProducerFences(broker)) => Some(broker),
                    _ => None,
                }
            })),
            Err(VolumeError::NotFound { .. }) => {}
            Err(error) => tracing::warn!(
                %error,
                "failed to list other brokers' producer fence files"
            ),
        }
        brokers.remove(&self.files.broker);
        brokers
    }

    async fn reload(&self, broker: BrokerId) {
        let path = StateFile::ProducerFences(broker).path();
        let bytes = match self.files.volume.read(&path, FencesFile::LEN_MAX).await {
            Ok(bytes) => bytes,
            Err(VolumeError::NotFound { .. }) => return,
            Err(error) => {
                tracing::warn!(%error, "failed to read another broker's producer fence file");
                return;
            }
        };
        let cached = self.cache.lock().get(&broker).cloned();
        if cached
            .as_ref()
            .is_some_and(|(old_bytes, _)| *old_bytes == bytes)
        {
            return;
        }
        let file = match format::decode::<FencesFile>(&bytes) {
            Ok(file) => Arc::new(file),
            Err(error) => {
                let reason = error.to_string();
                let reported = self
                    .files
                    .report_corrupt(&path, reason, Some(bytes.clone()))
                    .await;
                tracing::debug!(
                    error = %reported,
                    "keeping the broker's last known producer fences"
                );
                cached.map(|(_, file)| file).unwrap_or_default()
            }
        };
        self.cache.lock().insert(broker, (bytes, file));
    }
}

impl FenceFiles for VolumeFenceFiles {
    fn id_floor(&self) -> i64 {
        self.files.id_floor
    }

    fn own(&self) -> BoxFuture<'_, Result<FencesFile, FenceFileError>> {
        Box::pin(async move {
            let found = self.files.read(&self.claim, &self.own_path()).await;
            Ok(found.map_err(fence_error)?.unwrap_or_default())
        })
    }

    fn replace<'a>(&'a self, file: &'a FencesFile) -> BoxFuture<'a, Result<(), FenceFileError>> {
        Box::pin(async move {
            let path = self.own_path();
            let replaced = self.files.replace(&self.claim, &path, file).await;
            // Remember a failure for reporting, until this file is written successfully.
            self.files.record_write(&path, &replaced);
            replaced.map_err(fence_error)
        })
    }

    fn others(&self) -> BoxFuture<'_, Vec<(BrokerId, Arc<FencesFile>)>> {
        Box::pin(async move {
            let brokers = self.other_brokers().await.into_iter();
            join_all(brokers.map(|broker| self.reload(broker))).await;
            let cache = self.cache.lock();
            let known = cache.iter();
            known
                .map(|(broker, (_, file))| (*broker, file.clone()))
                .collect()
        })
    }
}

fn fence_error(error: OwnedError) -> FenceFileError {
    match error {
        OwnedError::Damaged { .. } => FenceFileError::Damaged(error.to_string()),
        error => FenceFileError::Unavailable(error.to_string()),
    }
}
