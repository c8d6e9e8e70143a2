//! Gives the `store` subcommands one way to read a shard (the logs of a set of partitions), whether
//! it is in the data directory (the volume) or on a PostgreSQL or S3 server.

use std::sync::Arc;

use coordinator::machine::producer::Image;
use coordinator::service::cluster::read_cluster_id;
use futures_util::{StreamExt as _, stream};
use gateway::config::{Config, Origin, Settings, StoreKind};
use gateway::partition::archived_image;
use gateway_commands::output::Failure;
use store_adapter::batch::BatchHeader;
use store_adapter::ids::{LogId, ShardId};
use store_adapter::offline::{Finding, Layout, OfflineFile, OfflineLog, StoredShard};
use store_adapter::remote::{LogMetadata, Logs, RemoteStore};
use store_adapter::runtime::Env;
use store_adapter::server::Server;
use store_adapter::store::{BatchRange, LogStore as _, StoreError, StoredBatch, generation};
use store_adapter::volume::Volume;

use super::{archive, log_name, to_failure};

const READ_BYTES: usize = 1 << 20;
const CONCURRENT_CHECKS: usize = 32;

pub(super) enum Shard {
    Local(Box<StoredShard>),
    Remote {
        env: Env,
        store: Arc<RemoteStore>,
        /// The kind of server, for output.
        label: &'static str,
        id: ShardId,
        logs: Vec<OfflineLog>,
    },
}

/// Summarizes a log on a server from its metadata and its stored ranges of batches.
fn to_offline_log((head, ranges): (LogMetadata, Vec<BatchRange>)) -> OfflineLog {
    let ranges = ranges
        .iter()
        .filter(|range| range.last >= head.bounds.start);
    OfflineLog {
        bytes: ranges.map(|range| range.bytes).sum(),
        id: head.id,
        name: head.name,
        bounds: head.bounds,
        epoch: head.epoch,
        last_epoch: head.last_epoch,
        damaged: None,
    }
}

pub(crate) fn parse_server(url: &str, archive: Option<&str>) -> Result<Server, Failure> {
    let mut settings = Settings::default();
    settings.set("store", url, Origin::Flag("--store"));
    settings.set(
        "archive",
        archive.unwrap_or_default(),
        Origin::Flag("--archive"),
    );
    let config = Config::new(&settings).map_err(|error| Failure::Usage(error.to_string()))?;
    match config.store {
        StoreKind::Remote(server) => Ok(server),
        _ => Err(Failure::Usage(
            "--store must be the URL of a server".to_owned(),
        )),
    }
}

/// `None` if the volume holds no cluster.
pub(super) async fn cluster_id(volume: &dyn Volume) -> Result<Option<String>, Failure> {
    (read_cluster_id(volume).await).map_err(|error| to_failure(&error))
}

/// The log of each partition, without the other copies of those that are moving.
pub(super) fn current_logs(shards: &[Shard]) -> Vec<(&Shard, &OfflineLog)> {
    let all = shards
        .iter()
        .flat_map(|shard| shard.logs().into_iter().map(move |log| (shard, log)));
    let current = generation::current(all.clone().map(|(_, log)| (log.id, log.epoch)));
    all.filter(|(_, log)| current.contains(&log.id)).collect()
}

/// A current log is sealed only if the copy that replaced it is missing.
pub(super) fn is_sealed(log: &OfflineLog) -> bool {
    log.epoch.is_some_and(|it| it != it.unsealed())
}

impl Shard {
    /// The shards of the store on `server`, which must belong to `cluster`. Given the volume of
    /// stopped brokers, also returns the shards that are older or newer than it, with the reason.
    pub(super) async fn remote(
        env: &Env,
        cluster: &str,
        server: &Server,
        volume: Option<&Arc<dyn Volume>>,
    ) -> Result<(Vec<Self>, Vec<(ShardId, String)>), Failure> {
        // `true` means that the store must already exist on the server.
        let store = Arc::new(
            server
                .store(env.clone(), true)
                .map_err(|error| to_failure(&error))?,
        );
        let shards = store
            .inspect(cluster)
            .await
            .map_err(|error| to_failure(&error))?;
        let ids: Vec<ShardId> = shards.iter().map(|it| it.0).collect();
        let mismatches = match volume {
            Some(volume) => store.disagreements(volume, &ids).await,
            None => Ok(Vec::new()),
        };
        let mismatches = mismatches.map_err(|error| to_failure(&error))?;
        Ok((Self::of(env, &store, server.label(), shards), mismatches))
    }

    /// The shards that [`RemoteStore::inspect`] has returned.
    pub(super) fn of(
        env: &Env,
        store: &Arc<RemoteStore>,
        label: &'static str,
        shards: Vec<(ShardId, Logs)>,
    ) -> Vec<Self> {
        let shards = shards.into_iter().map(|(id, logs)| {
            let mut logs: Vec<_> = logs.into_iter().map(to_offline_log).collect();
            logs.sort_by_key(|log| log.id);
            Self::Remote {
                env: env.clone(),
                store: Arc::clone(store),
                label,
                id,
                logs,
            }
        });
        shards.collect()
    }

    fn local(&self) -> Option<&StoredShard> {
        match self {
            Self::Local(shard) => Some(shard),
            Self::Remote { .. } => None,
        }
    }

    pub(super) fn id(&self) -> ShardId {
        match self {
            Self::Local(shard) => shard.id(),
            Self::Remote { id, .. } => *id,
        }
    }

    pub(super) fn layout(&self) -> &'static str {
        match self {
            Self::Local(shard) if shard.layout() == Layout::Kv => "kv",
            Self::Local(_) => "journal",
            Self::Remote { label, .. } => label,
        }
    }

    pub(super) fn logs(&self) -> Vec<&OfflineLog> {
        match self {
            Self::Local(shard) => shard.logs(),
            Self::Remote { logs, .. } => logs.iter().collect(),
        }
    }

    pub(super) fn files(&self) -> Vec<&OfflineFile> {
        self.local().map(StoredShard::files).unwrap_or_default()
    }

    /// The total size of its files or, on a server, of its logs.
    pub(super) fn bytes(&self) -> u64 {
        match self {
            Self::Local(shard) => shard.files().iter().map(|file| file.bytes).sum(),
            Self::Remote { logs, .. } => logs.iter().map(|log| log.bytes).sum(),
        }
    }

    /// The path, base offset, last offset, size and maximum timestamp of each segment of a log.
    pub(super) fn segments(&self, id: LogId) -> Vec<(String, i64, i64, u64, i64)> {
        self.local()
            .map(|shard| shard.segments(id))
            .unwrap_or_default()
    }

    pub(super) async fn batches(
        &self,
        id: LogId,
        from: i64,
    ) -> Result<Vec<StoredBatch>, StoreError> {
        match self {
            Self::Local(shard) => shard.batches(id, from).await,
            Self::Remote { store, .. } => store.read(id, from, READ_BYTES, i64::MAX).await,
        }
    }

    pub(super) fn is_archived(&self, id: LogId, offset: i64) -> bool {
        let Self::Remote { store, .. } = self else {
            return false;
        };
        store.archive().and_then(|it| it.local_start(id)) > Some(offset)
    }

    /// That of the batch at an offset, unless it can't be read.
    pub(super) async fn header(&self, id: LogId, offset: i64) -> Option<BatchHeader> {
        let batches = match self {
            Self::Local(shard) => shard.batches(id, offset).await,
            Self::Remote { store, .. } => store.read(id, offset, 1, i64::MAX).await,
        };
        BatchHeader::read(&batches.ok()?.first()?.bytes).ok()
    }

    /// The snapshot that the store has of a log with archived records.
    pub(super) async fn archived_snapshot(&self, id: LogId) -> Result<Option<Image>, Failure> {
        let Self::Remote { env, store, .. } = self else {
            return Ok(None);
        };
        let Some(bounds) = store.bounds(id).filter(|it| self.is_archived(id, it.start)) else {
            return Ok(None);
        };
        let store = Arc::clone(store);
        let read = async move {
            let custody = store.archive().and_then(|it| it.custody());
            custody.ok_or(StoreError::NotFound)?.snapshot(id).await
        };
        let image = archived_image(archive::spawn(env, read).await?, id);
        Ok(image.filter(|it| it.log_end_offset <= bounds.end))
    }

    /// The first offset whose batch has at least this timestamp, or an earlier one.
    pub(super) fn offset_by_time(&self, log: &OfflineLog, ms: i64) -> i64 {
        let Self::Remote { store, .. } = self else {
            return log.bounds.start;
        };
        let parts = store.parts(log.id, log.bounds.start).unwrap_or_default();
        let first = parts.iter().find(|it| it.max_timestamp >= ms);
        first.map_or(log.bounds.end, |it| it.base.max(log.bounds.start))
    }

    /// Where reading may resume after an unreadable batch.
    pub(super) async fn resume_offset(&self, id: LogId, offset: i64) -> Option<i64> {
        match self {
            Self::Local(shard) => shard.next_intact_offset(id, offset).await,
            // Skip the stored range that holds `offset`. `pieces` lists such ranges; if that fails,
            // `parts` lists coarser ones without I/O.
            Self::Remote { store, .. } => match store.pieces(id, offset, 1).await {
                Ok(ranges) => Some(ranges.first()?.last + 1),
                Err(_) => Some(store.parts(id, offset)?.first()?.last + 1),
            },
        }
    }

    /// Finds corruption. On a server, reads both ends of each log or, if `deep`, every batch.
    pub(super) async fn check(&self, deep: bool) -> Vec<Finding> {
        if let Some(shard) = self.local() {
            return shard.check(deep).await;
        }
        let checks = self.logs().into_iter().map(|log| self.check_log(log, deep));
        stream::iter(checks)
            .buffered(CONCURRENT_CHECKS)
            .concat()
            .await
    }

    async fn check_log(&self, log: &OfflineLog, deep: bool) -> Vec<Finding> {
        let mut findings = Vec::new();
        let (mut next, end) = (log.bounds.start, log.bounds.end);
        while next < end {
            let after = match self.batches(log.id, next).await {
                Ok(batches) => batches.last().map(|last| last.last_offset + 1),
                Err(error) => {
                    let (path, what) = (log_name(log), format!("offset {next}: {error}"));
                    findings.push(Finding { path, what });
                    self.resume_offset(log.id, next).await
                }
            };
            next = after
                .unwrap_or(end)
                .max(if deep { next + 1 } else { end - 1 });
        }
        findings
    }
}
