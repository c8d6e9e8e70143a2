//! Read-only access to a kv shard (one sled database of partition logs), for inspecting a data
//! volume while no broker runs.
//!
//! sled writes to any database that it opens, so it is given a copy in a scratch directory. The
//! copy needs as much disk space as the database.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use super::commit_counter::{check_no_commit_lost, read_acknowledged, reject_newer_format};
use super::db::{Db, OpenError};
use super::reader::Reader;
use super::recovery::{copy, exists, load_metadata, open_panicked, reject_journal_layout};
use super::shard::{Log, LogRegistry, Shard};
use super::state::LogEntry;
use super::{kv_dir, sled_dir};
use crate::backends::embedded::errors::volume_error;
use crate::backends::embedded::offline::{Finding, OfflineFile, OfflineLog, finding};
use crate::ids::{LogId, ShardId};
use crate::store::{StoreError, StoredBatch};
use crate::volume::{PosixVolume, Volume, VolumeError};

/// Approximate size of each read when scanning a log.
const READ_BYTES: usize = 1 << 20;
/// The size of sled's cache.
const CACHE_BYTES: u64 = 16 << 20;

/// A kv shard opened for offline inspection.
#[derive(Debug)]
pub struct OfflineKv {
    shard: ShardId,
    /// `None` if the shard has no database yet.
    db: Option<Db>,
    logs: BTreeMap<LogId, (Reader, OfflineLog)>,
    files: Vec<OfflineFile>,
}

impl OfflineKv {
    /// Whether the shard uses the kv layout, based only on its file names.
    ///
    /// # Errors
    /// When the directory can't be read.
    pub async fn exists_in(volume: &Arc<dyn Volume>, shard: ShardId) -> Result<bool, StoreError> {
        // `rounds` is the file that counts acknowledged commits, and `db` is sled's data file.
        for (dir, name) in [(kv_dir(shard), "rounds"), (sled_dir(shard), "db")] {
            match exists(volume, &dir, name).await {
                Ok(true) => return Ok(true),
                Err(error) if !error.is_not_found() => return Err(volume_error(&error)),
                _ => {}
            }
        }
        Ok(false)
    }

    /// Copies the shard's database to `scratch`, a private local directory, and opens the copy.
    /// Blocks the thread.
    ///
    /// # Errors
    /// If recovery would reject the shard, or the copy fails, for example for lack of space.
    pub async fn read(
        volume: &Arc<dyn Volume>,
        shard: ShardId,
        scratch: &Path,
    ) -> Result<Self, StoreError> {
        let io = |error: VolumeError| volume_error(&error);
        reject_newer_format(volume, shard).await?;
        reject_journal_layout(volume, shard).await?;
        let dir = sled_dir(shard);
        let is_new = match exists(volume, &dir, "db").await {
            Err(error) if error.is_not_found() => true,
            listed => !listed.map_err(io)?,
        };
        let acknowledged = read_acknowledged(volume, shard, is_new).await?;
        if is_new {
            // A missing database is valid only if no commit was ever acknowledged.
            check_no_commit_lost(shard, 0, acknowledged)?;
            return Ok(Self {
                shard,
                db: None,
                logs: BTreeMap::new(),
                files: Vec::new(),
            });
        }
        let mut bytes = 0;
        let copy_error = |error: VolumeError| {
            let scratch = scratch.display();
            StoreError::Offline(format!(
                "{dir}: failed to copy the database to {scratch}: {error}"
            ))
        };
        let scratch_volume = PosixVolume::existing(scratch).map_err(copy_error)?;
        scratch_volume
            .create_dir_all(&dir)
            .await
            .map_err(copy_error)?;
        for entry in volume.list(&dir).await.map_err(io)? {
            if entry.is_dir {
                continue;
            }
            let path = dir.join(&entry.name);
            let from = volume.open(&path).await.map_err(io)?;
            bytes += from.size().await.map_err(io)?;
            let to = scratch_volume.create_new(&path).await.map_err(copy_error)?;
            copy(&*from, &*to).await.map_err(copy_error)?;
        }
        let db = Db::open(scratch.join(dir.as_str()), dir.to_string(), CACHE_BYTES);
        let db = db.map_err(|error| match error {
            OpenError::Failed(error) => error,
            OpenError::Busy => open_panicked(shard),
        })?;
        let recovered = load_metadata(&db)?;
        check_no_commit_lost(shard, recovered.last_commit, acknowledged)?;
        // A `Log` must refer to a shard, although this one has no writer.
        let stub_shard = Arc::new(Shard::new(shard, 0));
        let logs = recovered.table.iter();
        let logs: BTreeMap<_, _> = logs
            .map(|(id, entry)| (*id, offline_log(*id, entry, &stub_shard)))
            .collect();
        let live_bytes = logs.values().map(|(_, report)| report.bytes).sum();
        let file = OfflineFile {
            path: dir.to_string(),
            bytes,
            footer: false,
            needed: live_bytes,
            logs: logs.len(),
            torn_bytes: 0,
            damaged: false,
        };
        Ok(Self {
            shard,
            db: Some(db),
            logs,
            files: vec![file],
        })
    }

    /// The shard.
    pub fn id(&self) -> ShardId {
        self.shard
    }

    /// Its logs, in order of their ids.
    pub fn logs(&self) -> impl Iterator<Item = &OfflineLog> {
        self.logs.values().map(|(_, report)| report)
    }

    /// Its database, reported as a single file; empty if there is no database yet.
    pub fn files(&self) -> &[OfflineFile] {
        &self.files
    }

    /// Reads about 1 MiB of batches, from the one containing `from`. Empty at the log end offset.
    ///
    /// # Errors
    /// The same as [`crate::store::LogStore::read`].
    pub fn batches(&self, id: LogId, from: i64) -> Result<Vec<StoredBatch>, StoreError> {
        let known = self.logs.get(&id).zip(self.db.as_ref());
        let ((reader, log), db) = known.ok_or(StoreError::NotFound)?;
        if from >= log.bounds.end {
            return Ok(Vec::new());
        }
        let (mut entries, mut bytes) = (Vec::new(), 0_usize);
        reader.scan(db, from, |base, meta| {
            bytes = bytes.saturating_add(meta.len as usize);
            let full = bytes > READ_BYTES && !entries.is_empty();
            if full || base >= log.bounds.end {
                return Ok(false);
            }
            entries.push((base, *meta));
            Ok(true)
        })?;
        let entries = entries.iter();
        let batches = entries.map(|(base, meta)| reader.batch(db, *base, meta));
        batches.collect()
    }

    /// With `deep`, verifies every batch and returns the first problem of each log. Otherwise
    /// returns nothing, because opening the shard already checked its metadata.
    pub fn check(&self, deep: bool) -> Vec<Finding> {
        let mut findings = Vec::new();
        for log in self.logs().filter(|_| deep) {
            let mut next = log.bounds.start;
            while next < log.bounds.end {
                match self.batches(log.id, next) {
                    Ok(batches) => match batches.last() {
                        Some(last) => next = last.last_offset.saturating_add(1),
                        None => break,
                    },
                    Err(error) => {
                        findings.push(finding(&log.name, log.id, &error));
                        break;
                    }
                }
            }
        }
        findings
    }
}

fn offline_log(id: LogId, entry: &LogEntry, shard: &Arc<Shard>) -> (Reader, OfflineLog) {
    let log = Log::new(id, entry, shard);
    let report = OfflineLog {
        id,
        name: entry.name.to_string(),
        bounds: entry.bounds,
        epoch: entry.epoch,
        last_epoch: entry.last_epoch,
        bytes: log.size().bytes,
        damaged: None,
    };
    let registry = Arc::new(LogRegistry::default());
    (Reader { log, registry }, report)
}
