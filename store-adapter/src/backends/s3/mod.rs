//! The S3 store: an [`Engine`] that writes each [`GroupCommit`] as one object, fenced by
//! conditional PUT. Each shard, a set of logs that one broker claims as their owner, has a
//! directory.
//!
//! `format` defines the objects, and `state` is their in-memory index. `claim` loads that index,
//! `shard` commits and reads, and `sweep` deletes the objects that `garbage` selects. `objects`
//! makes the requests, and `Sender` adds timeouts and retries.

#[cfg(feature = "postgres")]
pub(super) mod archive;
mod chain;
mod claim;
mod config;
mod credentials;
mod dir;
mod download;
mod format;
mod garbage;
mod objects;
mod retry;
mod shard;
mod state;
mod sweep;
#[cfg(test)]
mod tests;
mod throttle;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::time::Duration;

use futures_util::TryFutureExt as _;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

pub use self::config::S3Config;
use self::dir::ShardDir;
use self::download::Downloads;
use self::format::{FIRST_FORMAT, FORMAT, Identity};
use self::objects::{Bucket, Objects};
use self::retry::Sender;
use self::shard::Shard;
use self::state::State;
use crate::ids::ShardId;
use crate::remote::{
    Claim, Engine, Extent, GroupCommit, Logs, Row, RowSpan, check_identity, not_found,
};
use crate::runtime::Env;
use crate::store::distance::{Ceiling, EpochBoundary};
use crate::store::{BatchRange, Probe, Requests, StoreError, StoreFuture};

const IDENTITY: &str = "format.json";
/// An empty object. Creating it again changes nothing, but needs the right to write.
const WRITE_PROBE: &str = "probe/write";
/// How often a broker checks that the server responds.
const PROBE_INTERVAL: Duration = Duration::from_secs(30);
/// Maximum number of concurrent garbage collections. Each may hold two copies of a merged object in
/// memory.
const SWEEPS_MAX: usize = 2;
/// A store keeps format 1, which release 0.2 can read, until a checkpoint has this size.
const UPGRADE_BYTES: u64 = 256 << 10;

/// Keeps logs under a prefix of a bucket.
#[derive(Debug)]
#[non_exhaustive]
pub struct S3 {
    env: Env,
    config: S3Config,
    must_exist: bool,
    objects: Arc<dyn Objects>,
    requests: Arc<Requests>,
    downloads: Arc<Downloads>,
    /// The highest version that was read from `format.json`.
    format: AtomicI32,
    may_upgrade: AtomicBool,
    shards: Mutex<BTreeMap<ShardId, Arc<Shard>>>,
    sweeps: Semaphore,
    next_probe: Mutex<Duration>,
}

impl S3 {
    /// Creates the store without connecting. With `must_exist`, `attach` fails if the prefix holds
    /// no store yet, instead of creating one.
    pub fn new(env: Env, config: &S3Config, must_exist: bool) -> Result<Self, StoreError> {
        let (requests, downloads) = (Arc::default(), Downloads::new(&env, Some(download::LINGER)));
        let sender = Sender {
            env: env.clone(),
            requests: Arc::clone(&requests),
            downloads: Arc::clone(&downloads),
        };
        let bucket = Bucket::new(config, sender)?;
        Ok(Self {
            must_exist,
            requests,
            downloads,
            ..Self::with_objects(env, config, Arc::new(bucket))
        })
    }

    fn with_objects(env: Env, config: &S3Config, objects: Arc<dyn Objects>) -> Self {
        Self {
            downloads: Downloads::new(&env, None),
            env,
            config: config.clone(),
            must_exist: false,
            objects,
            requests: Arc::default(),
            format: FIRST_FORMAT.into(),
            may_upgrade: false.into(),
            shards: Mutex::default(),
            sweeps: Semaphore::new(SWEEPS_MAX),
            next_probe: Mutex::default(),
        }
    }

    fn shard(&self, id: ShardId) -> Result<Arc<Shard>, StoreError> {
        self.shards
            .lock()
            .get(&id)
            .cloned()
            .ok_or(StoreError::Fenced)
    }

    fn dir(&self, shard: ShardId) -> ShardDir {
        ShardDir {
            objects: Arc::clone(&self.objects),
            downloads: Arc::clone(&self.downloads),
            runtime: Arc::clone(&self.env.runtime),
            shard,
            index_len_max: u32::MAX,
        }
    }

    async fn stored_shards(&self) -> Result<Vec<ShardId>, StoreError> {
        let dirs = self.objects.dirs().await?;
        let ids = dirs
            .iter()
            .filter_map(|it| it.strip_prefix("shard-")?.parse().ok());
        Ok(ids.map(ShardId).collect())
    }

    /// Loads a shard, read-only if there is no `claim`. Returns its last commit number (stored as
    /// `round`) and its logs.
    async fn load(&self, shard: ShardId, claim: Option<Claim>) -> Result<(i64, Logs), StoreError> {
        let dir = self.dir(shard);
        let state = dir.load(claim).await?;
        let loaded = (state.position.round, state.logs());
        self.shards
            .lock()
            .insert(shard, Arc::new(Shard::new(dir, state)));
        Ok(loaded)
    }

    async fn identity(&self) -> Result<Option<Identity>, StoreError> {
        let bytes = self
            .objects
            .get(IDENTITY.to_owned(), (0..4096).into())
            .await?;
        let parse = |bytes: bytes::Bytes| serde_json::from_slice(&bytes);
        let foreign = |_| format!("{} has a {IDENTITY} that is not Fencepost's", self.config);
        bytes
            .map(parse)
            .transpose()
            .map_err(foreign)
            .map_err(StoreError::Offline)
    }

    fn check(&self, found: Option<Identity>, cluster_id: &str) -> Result<(), StoreError> {
        let found = found.ok_or_else(|| not_found(&self.config))?;
        check_identity(
            &self.config,
            (found.version, FORMAT),
            (&found.cluster_id, cluster_id),
        )
    }

    async fn upgrade_if_needed(&self, shard: &Shard) -> Result<(), StoreError> {
        let is_needed =
            |state: &State| state.is_checkpoint_due() && state.checkpoint_len() >= UPGRADE_BYTES;
        if self.format.load(Ordering::Relaxed) >= FORMAT
            || !self.may_upgrade.load(Ordering::Relaxed)
            || !is_needed(&shard.state.lock())
        {
            return Ok(());
        }
        let found = self
            .identity()
            .await?
            .ok_or_else(|| not_found(&self.config))?;
        if found.version < FORMAT {
            let identity = serde_json::to_vec(&Identity {
                version: FORMAT,
                ..found
            })
            .unwrap_or_default();
            self.objects
                .put(IDENTITY.to_owned(), identity.into())
                .await?;
            tracing::info!(format = FORMAT, "upgraded the store's format");
        }
        self.format.fetch_max(FORMAT, Ordering::Relaxed);
        Ok(())
    }

    /// Tries every kind of request that the store needs.
    async fn check_server(&self) -> Result<(), StoreError> {
        let id = self.env.uuid().to_string();
        let name = format!("probe/{id}");
        self.objects.store(name.clone(), "probe".into()).await?;
        let is_overwritten = self.objects.create(name.clone(), "probe".into()).await?;
        let is_listed = self
            .objects
            .list_all("probe", "")
            .await?
            .names
            .contains(&id);
        self.objects.delete(vec![name]).await?;
        let defect = if is_overwritten {
            "ignores conditional PUT (If-None-Match), which fencing needs"
        } else if !is_listed {
            "does not list an object that it has just stored; recovery needs consistent listings"
        } else {
            return Ok(());
        };
        Err(StoreError::Offline(format!("{} {defect}", self.config)))
    }
}

/// Once a shard is open, even a request that the server rejects is retried later.
fn retriable(error: StoreError) -> StoreError {
    match error {
        StoreError::Offline(reason) => StoreError::Unavailable(reason),
        error => error,
    }
}

impl Engine for S3 {
    fn attach<'a>(&'a self, cluster_id: &'a str) -> StoreFuture<'a, ()> {
        Box::pin(async move {
            let found = self.identity().await?;
            if found.is_some() || self.must_exist {
                self.check(found, cluster_id)?;
                return self.check_server().await;
            }
            self.check_server().await?;
            let identity = Identity {
                version: FIRST_FORMAT,
                cluster_id: cluster_id.to_owned(),
            };
            let identity = serde_json::to_vec(&identity).unwrap_or_default();
            self.objects
                .create_unless_stored(IDENTITY.to_owned(), identity.into())
                .await?;
            self.check(self.identity().await?, cluster_id)
        })
    }

    fn inspect<'a>(&'a self, cluster_id: &'a str) -> StoreFuture<'a, Vec<(ShardId, Logs)>> {
        Box::pin(async move {
            self.check(self.identity().await?, cluster_id)?;
            let mut shards = BTreeMap::new();
            for id in self.stored_shards().await? {
                shards.insert(id, self.load(id, None).await?.1);
            }
            Ok(shards.into_iter().collect())
        })
    }

    fn cluster_id(&self) -> StoreFuture<'_, Option<String>> {
        Box::pin(async move {
            let Some(found) = self.identity().await? else {
                return Ok(None);
            };
            let id = found.cluster_id.clone();
            self.check(Some(found), &id).map(|()| Some(id))
        })
    }

    fn last_commit(&self, shard: ShardId) -> StoreFuture<'_, i64> {
        Box::pin(async move { Ok(self.shard(shard)?.state.lock().position.round) })
    }

    fn claim(&self, claim: Claim) -> StoreFuture<'_, (i64, Logs)> {
        Box::pin(self.load(claim.shard, Some(claim)))
    }

    fn probe(&self, probe: Probe) -> StoreFuture<'_, ()> {
        Box::pin(async move {
            let found = self.identity().await?;
            let found = found.ok_or_else(|| not_found(&self.config))?;
            self.format.fetch_max(found.version, Ordering::Relaxed);
            *self.next_probe.lock() = self.env.clock.monotonic() + PROBE_INTERVAL;
            if probe == Probe::Write {
                self.objects
                    .create(WRITE_PROBE.to_owned(), "".into())
                    .await?;
            }
            Ok(())
        })
    }

    fn release(&self, claim: Claim) {
        self.shards.lock().remove(&claim.shard);
    }

    fn commit<'a>(&'a self, group_commit: &'a GroupCommit) -> StoreFuture<'a, ()> {
        Box::pin(async move {
            self.shard(group_commit.claim.shard)?
                .commit(group_commit)
                .await
        })
    }

    /// Reads a range of one log's batches. Each `Row` is one batch.
    fn fetch(&self, span: RowSpan) -> StoreFuture<'_, Vec<Row>> {
        Box::pin(async move { self.shard(span.shard)?.fetch(span).await }.map_err(retriable))
    }

    fn summarize(&self, span: RowSpan) -> StoreFuture<'_, Vec<BatchRange>> {
        Box::pin(async move { self.shard(span.shard)?.summarize(span).await }.map_err(retriable))
    }

    fn extent(&self, span: &RowSpan) -> Option<Extent> {
        self.shard(span.shard).ok()?.state.lock().extent(span)
    }

    fn find_epoch(&self, span: RowSpan, epoch: i32) -> StoreFuture<'_, Option<EpochBoundary>> {
        Box::pin(
            async move {
                self.shard(span.shard)?
                    .find_epoch(span, epoch)
                    .await
                    .map(Some)
            }
            .map_err(retriable),
        )
    }

    fn combines_reads(&self) -> bool {
        true
    }

    fn allow_upgrade(&self, is_allowed: bool) {
        self.may_upgrade.store(is_allowed, Ordering::Relaxed);
    }

    fn ceilings(&self) -> StoreFuture<'_, Vec<Ceiling>> {
        let largest = self
            .shards
            .lock()
            .values()
            .map(|it| it.state.lock().index_bytes())
            .max();
        let largest = u32::try_from(largest.unwrap_or(0)).unwrap_or(u32::MAX);
        let ceiling = Ceiling {
            name: "index_size",
            used: f64::from(largest) / f64::from(u32::MAX),
            remedy: "shorten retention, and raise store.shards for new topics",
        };
        Box::pin(std::future::ready(Ok(vec![ceiling])))
    }

    fn sweep(&self, shard: ShardId) -> StoreFuture<'_, bool> {
        let sweep = async move {
            let (shard, now) = (self.shard(shard)?, self.env.clock.monotonic());
            // Sweeps run periodically and their errors affect readiness, so they double as a health
            // check.
            shard.failure.lock().clone().map_or(Ok(()), Err)?;
            let is_due = now >= *self.next_probe.lock();
            if is_due {
                self.probe(Probe::Read).await?;
            }
            let _permit = self.sweeps.acquire().await;
            if let Err(error) = self.upgrade_if_needed(&shard).await {
                // Full checkpoints still work.
                tracing::warn!(%error, "failed to upgrade the store's format");
            }
            shard.sweep(self.format.load(Ordering::Relaxed)).await
        };
        Box::pin(sweep.map_err(retriable))
    }

    /// Each request has its own timeout, so only reads need an overall one.
    fn limits_requests(&self) -> bool {
        true
    }

    fn is_transient(&self, error: &StoreError) -> bool {
        matches!(error, StoreError::Unavailable(_))
    }

    fn interval(&self) -> Duration {
        self.config.interval
    }

    fn requests(&self) -> Option<&Requests> {
        Some(&self.requests)
    }
}
