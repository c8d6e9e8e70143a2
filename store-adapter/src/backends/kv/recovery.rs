//! Recovers a shard: one sled database, shared by many partition logs. Claims ownership with an
//! epoch that fences earlier owners, syncs sled's files, opens the database, and checks that it
//! contains every acknowledged commit.
//!
//! The order matters. The files are synced before sled reads them, because sled durably records
//! where it found data, and a power cut could invalidate those positions. The recovered commits are
//! recorded as acknowledged before readers can see them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;

use super::commit_counter::{CommitCounter, corruption, counter_path, reject_newer_format};
use super::db::{Db, OpenError};
use super::keys::{self, BatchMeta};
use super::state::{LogEntry, LogTable};
use super::{KvConfig, kv_dir, sled_dir};
use crate::backends::embedded::dirs::journal_dir;
use crate::backends::embedded::errors::{owned_error, volume_error};
use crate::backends::embedded::flush::FlushPolicy;
use crate::ids::{LogId, OwnerEpoch, ShardId};
use crate::runtime::Env;
use crate::store::StoreError;
use crate::volume::owned::{Area, Claim, CurrentOwner, OwnedFiles};
use crate::volume::{Volume, VolumeError, VolumeFile, VolumePath};

/// How long to wait for the lock of a process that is exiting or has just lost the shard. That
/// process first finishes its group commit, and sled syncs as it closes.
const LOCK_WAIT: Duration = Duration::from_secs(15);
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Bytes copied per read.
const COPY_BYTES: usize = 8 << 20;

/// The shard to open, and its new owner.
#[derive(Debug)]
pub(super) struct OpenRequest<'a> {
    pub(super) env: &'a Env,
    pub(super) owned_files: &'a OwnedFiles,
    /// The data volume's root directory, because sled opens its files directly.
    pub(super) root: &'a Path,
    pub(super) config: &'a KvConfig,
    pub(super) shard: ShardId,
    pub(super) owner: OwnerEpoch,
    /// Whether this process has failed to sync the database, in this attempt or earlier. The page
    /// cache may then differ from the disk.
    pub(super) sync_failed: &'a AtomicBool,
}

/// An open shard.
#[derive(Debug)]
pub(super) struct OpenedShard {
    pub(super) claim: Claim,
    pub(super) db: Arc<Db>,
    /// sled's data file, opened so that the writer can sync it.
    pub(super) file: Arc<dyn VolumeFile>,
    /// Counts group commits outside the database (`INV-S6`).
    pub(super) commit_counter: CommitCounter,
    pub(super) recovered: RecoveredState,
}

/// The state recovered from a database.
#[derive(Debug, Default)]
pub(super) struct RecoveredState {
    /// The logs.
    pub(super) table: LogTable,
    /// The number of the last group commit.
    pub(super) last_commit: u64,
    /// The next log's creation sequence number, which will prefix its batches' keys.
    pub(super) next_creation_seq: u64,
    /// Creation sequence numbers of deleted logs that still have keys.
    pub(super) deleted_logs: BTreeSet<u64>,
    /// Logs that still have batches below the log start offset.
    pub(super) trimmed_logs: BTreeSet<LogId>,
}

/// Claims and opens a shard.
pub(super) async fn open(request: &OpenRequest<'_>) -> Result<OpenedShard, StoreError> {
    let (shard, config) = (request.shard, request.config);
    let volume = request.owned_files.volume();
    reject_newer_format(volume, shard).await?;
    reject_journal_layout(volume, shard).await?;
    let owner = CurrentOwner {
        epoch: request.owner,
        broker: config.broker,
        instance: request.owner.instance,
    };
    let claim = request
        .owned_files
        .take_over(Area::Shard(shard), owner)
        .await;
    let claim = claim.map_err(|error| owned_error(&error))?;
    let io = |error: VolumeError| volume_error(&error);
    volume.create_dir_all(&sled_dir(shard)).await.map_err(io)?;
    let is_new = !exists(volume, &sled_dir(shard), "db").await.map_err(io)?;
    let mut counter = CommitCounter::open(volume, shard, is_new).await?;
    if is_new {
        // A missing database is valid only if no commit was ever acknowledged.
        counter.check(shard, 0)?;
    } else {
        if request.sync_failed.load(Ordering::SeqCst) {
            rewrite(volume, shard).await.map_err(io)?;
        }
        sync_and_record_failure(request).await?;
    }
    let db = lock_and_open(request).await?;
    // Opening the database also writes to it.
    sync_and_record_failure(request).await?;
    let recovered = load_metadata(&db)?;
    counter.check(shard, recovered.last_commit)?;
    if config.flush == FlushPolicy::Fsync {
        counter.rewrite(recovered.last_commit).await.map_err(io)?;
    }
    let file = volume.open(&sled_dir(shard).join("db")).await.map_err(io)?;
    claim.check().await.map_err(|error| owned_error(&error))?;
    Ok(OpenedShard {
        claim,
        db: Arc::new(db),
        file,
        commit_counter: counter,
        recovered,
    })
}

/// Rejects a shard that uses the journal layout, which would appear empty to this store.
pub(super) async fn reject_journal_layout(
    volume: &Arc<dyn Volume>,
    shard: ShardId,
) -> Result<(), StoreError> {
    let dir = journal_dir(shard);
    match volume.list(&dir).await {
        Ok(files)
            if files
                .iter()
                .any(|file| file.name.strip_suffix(".log").is_some()) =>
        {
            Err(StoreError::Offline(format!(
                "{dir}: the shard uses the journal layout; remove layout=kv from the store URL"
            )))
        }
        Err(error) if !error.is_not_found() => Err(volume_error(&error)),
        _ => Ok(()),
    }
}

/// Rejects a shard that uses the kv layout, for the journal store.
pub(crate) async fn reject_kv_layout(
    volume: &Arc<dyn Volume>,
    shard: ShardId,
) -> Result<(), StoreError> {
    let path = counter_path(shard);
    match volume.open(&path).await {
        Ok(_) => Err(StoreError::Offline(format!(
            "{}: the shard uses the kv layout; start the broker with --store 'sled:?layout=kv'",
            kv_dir(shard)
        ))),
        Err(error) if error.is_not_found() => Ok(()),
        Err(error) => Err(volume_error(&error)),
    }
}

pub(super) async fn exists(
    volume: &Arc<dyn Volume>,
    dir: &VolumePath,
    name: &str,
) -> Result<bool, VolumeError> {
    let names = volume.list(dir).await?;
    Ok(names.iter().any(|entry| entry.name == name))
}

/// Calls [`sync`] and records a failure in `request.sync_failed`.
async fn sync_and_record_failure(request: &OpenRequest<'_>) -> Result<(), StoreError> {
    let synced = sync(request.owned_files.volume(), request.shard).await;
    request
        .sync_failed
        .fetch_or(synced.is_err(), Ordering::SeqCst);
    synced.map_err(|error| volume_error(&error))
}

/// Syncs the database's files, its directory and the two directories above it.
async fn sync(volume: &Arc<dyn Volume>, shard: ShardId) -> Result<(), VolumeError> {
    let dir = sled_dir(shard);
    for entry in volume.list(&dir).await? {
        if !entry.is_dir {
            match volume.open(&dir.join(&entry.name)).await {
                Ok(file) => file.sync_data().await?,
                // sled replaces its own files.
                Err(error) if error.is_not_found() => {}
                Err(error) => return Err(error),
            }
        }
    }
    volume.sync_dir(&dir).await?;
    volume.sync_dir(&dir.parent()).await?;
    volume.sync_dir(&dir.parent().parent()).await
}

/// Replaces the database file with a synced copy. After a failed sync, the page cache may hold data
/// that is not on disk and that the kernel will not write again.
async fn rewrite(volume: &Arc<dyn Volume>, shard: ShardId) -> Result<(), VolumeError> {
    let (path, temp) = (sled_dir(shard).join("db"), kv_dir(shard).join("db-draft"));
    match volume.remove(&temp).await {
        Err(error) if !error.is_not_found() => return Err(error),
        _ => {}
    }
    let from = volume.open(&path).await?;
    let to = volume.create_new(&temp).await?;
    copy(&*from, &*to).await?;
    to.sync_data().await?;
    drop((from, to));
    volume.rename(&temp, &path).await?;
    volume.sync_dir(&path.parent()).await
}

/// Copies a file's content.
pub(super) async fn copy(from: &dyn VolumeFile, to: &dyn VolumeFile) -> Result<(), VolumeError> {
    let mut position = 0;
    loop {
        let bytes: Bytes = from.read_at(position, COPY_BYTES).await?;
        if bytes.is_empty() {
            return Ok(());
        }
        let len = bytes.len() as u64;
        to.write_at(position, &[bytes]).await?;
        position += len;
    }
}

async fn lock_and_open(request: &OpenRequest<'_>) -> Result<Db, StoreError> {
    let dir = sled_dir(request.shard);
    let path = request.root.join(dir.as_str());
    let clock = &request.env.clock;
    let deadline = clock.monotonic() + LOCK_WAIT;
    loop {
        match Db::open(path.clone(), dir.to_string(), request.config.cache_bytes) {
            Ok(db) => return Ok(db),
            Err(OpenError::Failed(error)) => return Err(error),
            Err(OpenError::Busy) if clock.monotonic() >= deadline => {
                return Err(StoreError::Offline(format!(
                    "{dir}: in use by another process"
                )));
            }
            Err(OpenError::Busy) => clock.sleep(LOCK_RETRY_INTERVAL).await,
        }
    }
}

/// Reads all metadata, but no batch bytes, and checks that it is consistent.
pub(super) fn load_metadata(db: &Db) -> Result<RecoveredState, StoreError> {
    let mut state = RecoveredState::default();
    if let Some(value) = db.get(keys::LAST_COMMIT_KEY)? {
        let number = keys::decode_commit_number(&value);
        state.last_commit =
            number.ok_or_else(|| db.corruption("corrupt group commit number".to_owned()))?;
    }
    db.scan(
        vec![keys::DELETED]..vec![keys::DELETED + 1],
        |key, value| {
            let creation_seq =
                keys::parse_deleted_key(key).filter(|_| keys::strip_checksum(key, value).is_some());
            let creation_seq = creation_seq
                .ok_or_else(|| db.corruption("corrupt deleted-log entry".to_owned()))?;
            state.next_creation_seq = state.next_creation_seq.max(creation_seq + 1);
            state.deleted_logs.insert(creation_seq);
            Ok(true)
        },
    )?;
    db.scan(vec![keys::LOGS]..vec![keys::LOGS + 1], |key, value| {
        let log = keys::parse_log_key(key).zip(keys::decode_log(key, value));
        let (log, entry) = log.ok_or_else(|| db.corruption("corrupt log entry".to_owned()))?;
        state.next_creation_seq = state.next_creation_seq.max(entry.creation_seq + 1);
        state.table.insert(log, entry);
        Ok(true)
    })?;
    if state.last_commit == 0 && !(state.table.is_empty() && state.deleted_logs.is_empty()) {
        return Err(db.corruption("the group commit number is missing".to_owned()));
    }
    check_batches(db, &mut state)?;
    Ok(state)
}

/// The progress of the scan through one log's batch entries.
struct LogScan<'a> {
    log: LogId,
    entry: &'a LogEntry,
    /// The next expected offset and cumulative byte count; `None` before the first batch.
    next: Option<(i64, u64)>,
    /// The current size of the batches from the log start offset on.
    bytes: u64,
}

/// Checks that each log's batch entries are contiguous from its start offset to its end offset.
fn check_batches(db: &Db, state: &mut RecoveredState) -> Result<(), StoreError> {
    let mut scans: BTreeMap<u64, LogScan<'_>> = BTreeMap::new();
    for (log, entry) in &state.table {
        let scan = LogScan {
            log: *log,
            entry,
            next: None,
            bytes: 0,
        };
        scans.insert(entry.creation_seq, scan);
    }
    let mut trimmed = BTreeSet::new();
    db.scan(
        vec![keys::BATCHES]..vec![keys::BATCHES + 1],
        |key, value| {
            let batch = keys::parse_batch_key(key).zip(BatchMeta::decode(key, value));
            let ((creation_seq, base), meta) =
                batch.ok_or_else(|| db.corruption("corrupt batch entry".to_owned()))?;
            match scans.get_mut(&creation_seq) {
                Some(scan) => {
                    if meta.last < scan.entry.bounds.start {
                        trimmed.insert(scan.log);
                    }
                    scan.step(db, base, &meta)?;
                }
                None if state.deleted_logs.contains(&creation_seq) => {}
                None => return Err(db.corruption("a batch belongs to an unknown log".to_owned())),
            }
            Ok(true)
        },
    )?;
    let compacted_bytes = scans.values().map(|scan| Ok((scan.log, scan.finish(db)?)));
    for (log, compacted_bytes) in compacted_bytes.collect::<Result<Vec<_>, StoreError>>()? {
        if let Some(entry) = state.table.get_mut(&log) {
            entry.bytes_compacted = compacted_bytes;
        }
    }
    state.trimmed_logs = trimmed;
    Ok(())
}

impl LogScan<'_> {
    fn step(&mut self, db: &Db, base: i64, meta: &BatchMeta) -> Result<(), StoreError> {
        if let Some((next, _)) = self.next
            && next != base
        {
            return Err(self.corruption(db, next));
        }
        let bounds = self.entry.bounds;
        let covers = base <= bounds.start && bounds.start <= meta.last;
        let miscounted = covers && meta.bytes_before != self.entry.bytes_before_start;
        let starts_late = self.next.is_none() && base > bounds.start;
        if miscounted || starts_late {
            return Err(self.corruption(db, bounds.start));
        }
        if meta.last >= bounds.start {
            self.bytes = self.bytes.saturating_add(u64::from(meta.len));
        }
        let bytes_after = meta.bytes_before.saturating_add(u64::from(meta.len));
        self.next = Some((meta.last.saturating_add(1), bytes_after));
        Ok(())
    }

    /// Checks that the scan reached the log's end, and returns the bytes that compaction removed.
    fn finish(&self, db: &Db) -> Result<i64, StoreError> {
        let bounds = self.entry.bounds;
        let is_complete = match self.next {
            Some((next, bytes)) => next == bounds.end && bytes == self.entry.bytes_appended,
            // Every batch was trimmed and its key was deleted.
            None => {
                bounds.start == bounds.end
                    && self.entry.bytes_before_start == self.entry.bytes_appended
            }
        };
        if is_complete {
            let appended = self
                .entry
                .bytes_appended
                .saturating_sub(self.entry.bytes_before_start);
            return Ok(appended
                .cast_signed()
                .saturating_sub(self.bytes.cast_signed()));
        }
        Err(self.corruption(db, self.next.map_or(bounds.start, |(next, _)| next)))
    }

    fn corruption(&self, db: &Db, offset: i64) -> StoreError {
        db.corruption(format!(
            "log {}: missing or invalid batch at offset {offset}",
            self.log
        ))
    }
}

/// The error for a shard whose task ended without reporting the result of recovery.
pub(super) fn open_panicked(shard: ShardId) -> StoreError {
    corruption(&kv_dir(shard), "sled panicked while opening the database")
}
