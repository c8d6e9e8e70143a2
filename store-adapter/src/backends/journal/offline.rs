//! Read-only inspection of a shard (one journal and the partition logs in it), for tools that run
//! while no broker does.
//!
//! It uses the recovery code, but does not take ownership of the shard, or write or sync any file.
//! If a broker writes to the shard meanwhile, the result is not a consistent snapshot, and a file
//! may be deleted before it is read.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;

use super::JournalCounters;
use super::catalogue::{Catalogue, Replay};
use super::files::{JournalFiles, path};
use super::format::extents::{LogIndex, Segment};
use super::format::file_header::FileId;
use super::format::newest_file;
use super::read::reader;
use super::reclaim::compaction_queue::CompactionQueue;
use super::recovery::base_file;
use super::recovery::file_scan::FileScan;
use super::recovery::index_logs::index_logs;
use super::recovery::local_index::MemoryIndex;
use super::recovery::open_shard::{SEALS_MAX, decode_seals, list, seals_path};
use super::recovery::scanner::{Scanner, Step};
use super::recovery::source_files::{open_sources, read_source};
use super::shard::{Log, Shard};
use crate::backends::embedded::dirs::shard_dir;
use crate::backends::embedded::errors::volume_error;
use crate::backends::embedded::offline::{Finding, OfflineFile, OfflineLog, finding};
use crate::backends::embedded::queue::Queue;
use crate::backends::journal::format::compacted::Compacted;
use crate::ids::{LogId, ShardId};
use crate::store::{FetchedBatch, ReadParams, StoreError, StoredBatch};
use crate::volume::{Volume, VolumePath};

/// Maximum bytes per read when iterating over a log.
const READ_BYTES: usize = 1 << 20;

/// A read-only view of a shard.
#[derive(Debug)]
pub struct OfflineShard {
    shard: ShardId,
    volume: Arc<dyn Volume>,
    files: Box<JournalFiles>,
    logs: BTreeMap<LogId, (Arc<Log>, OfflineLog)>,
    file_reports: Vec<(FileId, OfflineFile)>,
}

/// The shards in the data directory `volume`, in order.
///
/// # Errors
/// When the directory can't be read.
pub async fn shards(volume: &Arc<dyn Volume>) -> Result<Vec<ShardId>, StoreError> {
    let names = match volume.list(&VolumePath::root().join("__store")).await {
        Err(error) if error.is_not_found() => return Ok(Vec::new()),
        names => names.map_err(|error| volume_error(&error))?,
    };
    let numbers = names
        .iter()
        .filter(|entry| entry.is_dir)
        .filter_map(|entry| {
            let number: u32 = entry.name.strip_prefix("shard-")?.parse().ok()?;
            (shard_dir(ShardId(number)).file_name() == entry.name).then_some(ShardId(number))
        });
    let mut shards: Vec<ShardId> = numbers.collect();
    shards.sort_unstable();
    Ok(shards)
}

impl OfflineShard {
    /// Loads a shard's logs and files.
    ///
    /// # Errors
    /// If recovery would reject the shard.
    pub async fn read(volume: Arc<dyn Volume>, shard: ShardId) -> Result<Self, StoreError> {
        #[cfg(feature = "sled")]
        crate::backends::kv::reject_kv_layout(&volume, shard).await?;
        let index: Arc<MemoryIndex> = Arc::default();
        let counters = Arc::new(JournalCounters::default());
        let files = JournalFiles::new(Arc::clone(&volume), index, counters);
        let compacted = Compacted::read_offline(&*volume, shard).await?;
        let ids = list(&volume, shard).await?;
        // Each file's valid length, as recorded by the last recovery.
        let seals = read_seals(&volume, shard).await?;
        let sources = open_sources(&volume, &ids, &seals, &BTreeMap::new()).await?;
        // Replay starts at the newest file with an intact checkpoint of the shard's logs.
        let base = base_file::find(&sources, None).await?;
        // Fail if the file that `newest.json` names as the journal's last is lost.
        let newest_file =
            newest_file::reject_missing_offline(&volume, shard, &sources, base.file).await?;
        // A rewritten file no longer records trims and deletions, so it cannot be replayed.
        base_file::reject_rewritten(&sources, &base, newest_file)?;
        let mut replay = Replay::new();
        let mut scans = Vec::new();
        let mut indexes = BTreeMap::new();
        for source in &sources {
            // An earlier owner's file counts only if a later owner kept it (`is_inherited`).
            let older_owner = base.supersedes(source);
            if source.is_unused() || (older_owner && !source.is_inherited()) {
                if !older_owner {
                    source.reject_corrupt_header().await?;
                }
                continue;
            }
            let replay = base.replays(source).then_some(&mut replay);
            let mut scan = read_source(source, replay, None, files.local_index()).await?;
            scan.register(&files, &mut indexes);
            scans.push(scan);
        }
        let catalogue = replay.finish();
        Ok(Self::from_scans(
            volume, shard, files, &compacted, catalogue, scans, indexes,
        ))
    }

    /// Builds the readers' per-log state from the files that were read.
    fn from_scans(
        volume: Arc<dyn Volume>,
        shard: ShardId,
        files: JournalFiles,
        compacted: &Compacted,
        mut catalogue: Catalogue,
        scans: Vec<FileScan>,
        mut indexes: BTreeMap<LogId, LogIndex>,
    ) -> Self {
        let refs = index_logs(
            &files,
            shard,
            compacted,
            &mut catalogue,
            &scans,
            &mut indexes,
        );
        // A `Log` must refer to a shard, although this one has no writer.
        let stub_shard = Arc::new(Shard {
            id: shard,
            queue: Queue::new(0),
            compactions: CompactionQueue::default(),
        });
        let mut logs = BTreeMap::new();
        let mut live_bytes: BTreeMap<FileId, u64> = BTreeMap::new();
        for (id, entry) in catalogue {
            let index = indexes.remove(&id).unwrap_or_default();
            let start = entry.bounds.start;
            for segment in index.segments.iter() {
                *live_bytes.entry(segment.file).or_default() += segment.bytes_from(start);
            }
            let report = OfflineLog {
                id,
                name: entry.name.to_string(),
                bounds: entry.bounds,
                epoch: entry.epoch,
                last_epoch: entry.last_epoch,
                bytes: index.bytes_from(start),
                damaged: entry.corruption.clone(),
            };
            let log = Log {
                index: RwLock::new(index),
                // Allow reading the rest of a corrupt log, since each batch has its own checksum.
                corruption: None,
                ..Log::new(id, &entry, &stub_shard)
            };
            logs.insert(id, (Arc::new(log), report));
        }
        let mut file_reports = Vec::new();
        for scan in scans {
            let file = OfflineFile {
                path: path(scan.id).to_string(),
                bytes: scan.closed.len,
                footer: scan.closed.has_footer,
                needed: live_bytes.get(&scan.id).copied().unwrap_or(0),
                logs: refs.get(&scan.id).copied().unwrap_or(0),
                torn_bytes: scan.torn_bytes,
                damaged: scan.corrupt,
            };
            file_reports.push((scan.id, file));
        }
        Self {
            shard,
            volume,
            files: Box::new(files),
            logs,
            file_reports,
        }
    }

    /// The shard.
    pub fn id(&self) -> ShardId {
        self.shard
    }

    /// Its logs, in order of their ids.
    pub fn logs(&self) -> impl Iterator<Item = &OfflineLog> {
        self.logs.values().map(|(_, report)| report)
    }

    /// Its files, in order.
    pub fn files(&self) -> impl Iterator<Item = &OfflineFile> {
        self.file_reports.iter().map(|(_, file)| file)
    }

    /// A log's part of each file: path, first and last offset, bytes, largest timestamp (ms).
    pub fn segments(&self, id: LogId) -> Vec<(String, i64, i64, u64, i64)> {
        let Some((log, _)) = self.logs.get(&id) else {
            return Vec::new();
        };
        let index = log.index.read();
        let summarize = |s: Segment| {
            let path = path(s.file).to_string();
            (path, s.base, s.last, s.bytes, s.max_timestamp)
        };
        index.segments.iter().map(summarize).collect()
    }

    /// Reads about 1 MiB of batches, starting with the one that contains `from`. Returns none at
    /// the log end offset.
    ///
    /// # Errors
    /// The same as [`crate::store::LogStore::read`].
    pub async fn batches(&self, id: LogId, from: i64) -> Result<Vec<StoredBatch>, StoreError> {
        let (log, _) = self.logs.get(&id).ok_or(StoreError::NotFound)?;
        let range = ReadParams::new(from, READ_BYTES, i64::MAX);
        let read = reader::read(&self.files, log, range).await?;
        Ok(read.into_iter().filter_map(FetchedBatch::read).collect())
    }

    /// Where to resume after an unreadable batch at `offset`: the base offset of the next intact
    /// batch, if there is one.
    pub async fn next_intact_offset(&self, id: LogId, offset: i64) -> Option<i64> {
        let (log, _) = self.logs.get(&id)?;
        reader::next_intact_offset(&self.files, log, offset).await
    }

    #[doc(hidden)] // Old name, kept for compatibility.
    pub async fn behind(&self, id: LogId, offset: i64) -> Option<i64> {
        self.next_intact_offset(id, offset).await
    }

    /// Reports corrupt logs and files. With `deep`, also verifies every byte of every file and
    /// every batch of every log.
    pub async fn check(&self, deep: bool) -> Vec<Finding> {
        let mut findings = Vec::new();
        for (_, log) in self.logs.values() {
            if let Some(error) = &log.damaged {
                findings.push(finding(&log.name, log.id, error));
            }
        }
        for (_, file) in self.file_reports.iter().filter(|(_, file)| file.damaged) {
            findings.push(Finding {
                path: file.path.clone(),
                what: "the file contains corrupt data".to_owned(),
            });
        }
        if deep {
            for (id, file) in &self.file_reports {
                self.check_file(*id, file, &mut findings).await;
            }
            for (_, log) in self.logs.values().filter(|(_, log)| log.damaged.is_none()) {
                self.check_log(log, &mut findings).await;
            }
        }
        findings
    }

    /// Reads a whole file, frame by frame.
    async fn check_file(&self, id: FileId, file: &OfflineFile, findings: &mut Vec<Finding>) {
        let read = async {
            let handle = self.volume.open(&path(id)).await?;
            // `true`: the data must end exactly at `file.bytes`.
            let mut scanner = Scanner::new(&*handle, id.seed(), file.bytes, true);
            let mut corrupt_at = Vec::new();
            while let Step::Commit(commit) = scanner.next().await? {
                corrupt_at.extend(commit.corrupt_at);
            }
            Ok::<_, crate::volume::VolumeError>(corrupt_at)
        };
        match read.await {
            Ok(corrupt_at) => findings.extend(corrupt_at.into_iter().map(|at| Finding {
                path: file.path.clone(),
                what: format!("corrupt data at byte {at}"),
            })),
            Err(error) => findings.push(Finding {
                path: file.path.clone(),
                what: error.to_string(),
            }),
        }
    }

    async fn check_log(&self, log: &OfflineLog, findings: &mut Vec<Finding>) {
        let mut next = log.bounds.start;
        while next < log.bounds.end {
            match self.batches(log.id, next).await {
                Ok(batches) => match batches.last() {
                    Some(last) => next = last.last_offset.saturating_add(1),
                    None => return,
                },
                Err(error) => {
                    findings.push(finding(&log.name, log.id, &error));
                    return;
                }
            }
        }
    }
}

async fn read_seals(
    volume: &Arc<dyn Volume>,
    shard: ShardId,
) -> Result<BTreeMap<String, u64>, StoreError> {
    let bytes = match volume.read(&seals_path(shard), SEALS_MAX).await {
        Err(error) if error.is_not_found() => return Ok(BTreeMap::new()),
        bytes => bytes.map_err(|error| volume_error(&error))?,
    };
    decode_seals(shard, &bytes)
}
