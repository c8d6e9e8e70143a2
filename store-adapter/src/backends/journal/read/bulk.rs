//! Reads many partition logs in one sequential scan of the journal files that they share, for
//! producer state replay and compaction. Reading log by log would cost one read per batch, and load
//! each file's index once per log.
//!
//! Errors are not returned. The caller reads any missing batches log by log, which reports them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::sync::mpsc;

use super::reader::bounds_for;
use crate::backends::journal::files::JournalFiles;
use crate::backends::journal::format::extents::{Extent, from_offset};
use crate::backends::journal::format::file_header::FileId;
use crate::backends::journal::format::frame::Kind;
use crate::backends::journal::recovery::scanner::{ScannedFrame, Scanner, Step};
use crate::backends::journal::shard::Log;
use crate::ids::LogId;
use crate::runtime::Env;
use crate::store::{LogBatches, StoredBatch};
use crate::volume::VolumeError;

/// Number of chunks that may be buffered for the receiver.
const BUFFERED_CHUNKS: usize = 4;
/// [`FileDemand::has_many_logs`] selects a file if at least this many logs need it.
const LOGS_MIN: usize = 16;
/// [`FileDemand::is_dense`] selects a file if a scan reads at most this many bytes per needed byte,
/// or one for each log, which might otherwise read the whole file by itself.
const READ_AMPLIFICATION_MAX: u64 = 4;
/// Batches are sent once this much of the file has been scanned.
const CHUNK_BYTES: u64 = 256 << 10;

/// How much of one file the requested logs need in total.
#[derive(Debug, Default)]
pub(crate) struct FileDemand {
    logs: usize,
    bytes: u64,
    /// The file's length. For the active file, the end of the needed data.
    len: u64,
}

impl FileDemand {
    pub(crate) fn has_many_logs(&self) -> bool {
        self.logs >= LOGS_MIN
    }

    pub(crate) fn is_dense(&self) -> bool {
        self.logs > 1
            && self
                .bytes
                .saturating_mul(READ_AMPLIFICATION_MAX.max(self.logs as u64))
                >= self.len
    }
}

/// A file, one log's byte count in it, and the end position of those bytes (0 in a closed file).
type FileUsage = (FileId, u64, u64);

/// The offset range still to be read from one log.
#[derive(Debug)]
struct OffsetRange {
    /// The offset that the next batch must contain.
    next: i64,
    /// The end offset, exclusive.
    upto: i64,
    /// Other files may still hold batches that compaction has moved or removed.
    files: Vec<FileId>,
}

/// The offset ranges to read, and the files to scan for them.
#[derive(Debug)]
struct Plan {
    logs: BTreeMap<LogId, OffsetRange>,
    files: BTreeSet<FileId>,
}

impl Plan {
    /// Plans to read the durable batches of each log, from its given offset up to its first file
    /// that is not worth reading whole.
    fn new(
        files: &JournalFiles,
        logs: impl Iterator<Item = (Arc<Log>, i64)>,
        should_scan: fn(&FileDemand) -> bool,
    ) -> Self {
        let logs: Vec<_> = logs.map(|(log, next)| locate_range(&log, next)).collect();
        let mut demands: BTreeMap<FileId, FileDemand> = BTreeMap::new();
        for (file, bytes, end) in logs.iter().flat_map(|(_, _, usages)| usages) {
            let demand = demands.entry(*file).or_default();
            demand.logs += 1;
            demand.bytes = demand.bytes.saturating_add(*bytes);
            demand.len = demand.len.max(*end);
        }
        demands.retain(|file, demand| {
            demand.len = demand.len.max(files.closed_len(*file));
            should_scan(demand)
        });
        let mut plan = Self {
            logs: BTreeMap::new(),
            files: BTreeSet::new(),
        };
        for (log, range, files) in logs {
            let files = files.into_iter().map(|(file, ..)| file);
            let files: Vec<_> = files
                .take_while(|file| demands.contains_key(file))
                .collect();
            if !files.is_empty() {
                plan.files.extend(&files);
                plan.logs.insert(log, OffsetRange { files, ..range });
            }
        }
        plan
    }

    /// Returns the frame's batch if it is the next one needed for its log.
    fn take(&mut self, file: FileId, scanned: &ScannedFrame) -> Option<(LogId, StoredBatch)> {
        let frame = scanned.frame;
        let range = self.logs.get_mut(&frame.log)?;
        let is_next = (frame.base..=frame.last()).contains(&range.next)
            && range.files.binary_search(&file).is_ok();
        if frame.kind != Kind::Append || !is_next || frame.last() >= range.upto {
            return None;
        }
        range.next = frame.last().saturating_add(1);
        Some((frame.log, batch(scanned)?))
    }
}

/// Returns a log's offset range to read, and the files that hold it.
fn locate_range(log: &Log, next: i64) -> (LogId, OffsetRange, Vec<FileUsage>) {
    let upto = log.bounds.borrow().end;
    let index = log.index.read();
    let closed = index.segments.at_offset(next);
    let closed = closed.map(|segment| (segment.file, segment.bytes_from(next), 0));
    // The log's byte ranges in the file that is still being written.
    let extents = from_offset(&index.active, next);
    let bytes = extents.iter().map(|extent| u64::from(extent.bytes)).sum();
    let end = extents.last().map_or(0, Extent::end);
    let active = index.active_file.map(|file| (file, bytes, end));
    let files = closed.chain(active).collect();
    (
        log.id,
        OffsetRange {
            next,
            upto,
            files: Vec::new(),
        },
        files,
    )
}

/// The batch in an append frame. The frame may also cover earlier offsets that compaction removed,
/// so the base offset comes from the batch.
fn batch(scanned: &ScannedFrame) -> Option<StoredBatch> {
    let bytes = scanned.payload.clone();
    if bytes.len() != scanned.frame.payload_len as usize {
        return None;
    }
    Some(StoredBatch {
        base_offset: i64::from_be_bytes(*bytes.first_chunk::<8>()?),
        last_offset: scanned.frame.last(),
        append_ms: scanned.frame.append_ms,
        bytes,
    })
}

/// Starts a task that reads the durable batches of each log from its given offset. Returns `None`
/// if `should_scan` selects no file, so that reading log by log is just as cheap.
pub(crate) fn start(
    env: &Env,
    files: &Arc<JournalFiles>,
    logs: impl Iterator<Item = (Arc<Log>, i64)>,
    should_scan: fn(&FileDemand) -> bool,
) -> Option<mpsc::Receiver<LogBatches>> {
    let logs = logs.filter(|(log, from)| bounds_for(log, *from).is_ok());
    let plan = Plan::new(files, logs, should_scan);
    if plan.files.is_empty() {
        return None;
    }
    let (batches, receiver) = mpsc::channel(BUFFERED_CHUNKS);
    let task = run(Arc::clone(files), plan, batches);
    // The task ends when the plan is done or the receiver is dropped.
    drop(env.runtime.spawn_io("journal-bulk-read", Box::pin(task)));
    Some(receiver)
}

/// Sends the planned batches, in offset order per log, until done or the receiver is dropped.
async fn run(files: Arc<JournalFiles>, mut plan: Plan, batches: mpsc::Sender<LogBatches>) {
    for file in plan.files.clone() {
        match read(&files, file, &mut plan, &batches).await {
            Ok(true) => {}
            Ok(false) => return,
            Err(error) => tracing::debug!(
                %error,
                "bulk read failed; falling back to per-log reads"
            ),
        }
    }
}

/// Scans one file. Returns false if the receiver was dropped.
async fn read(
    files: &JournalFiles,
    id: FileId,
    plan: &mut Plan,
    batches: &mpsc::Sender<LogBatches>,
) -> Result<bool, VolumeError> {
    let closed = files.closed_file(id);
    let file = files.handle(id).await?;
    // Only a closed file's data length is exact; the active file may end in a partial write.
    let (limit, exact) = match closed {
        Some(closed) => (closed.len, true),
        None => (file.size().await?, false),
    };
    // Yields one group commit at a time, as checksummed entries (frames). The checksums are seeded
    // with the file's identity.
    let mut scanner = Scanner::new(&*file, id.seed(), limit, exact).keeping_batches();
    let (mut chunk, mut sent_at) = (LogBatches::new(), 0);
    while let Step::Commit(commit) = scanner.next().await? {
        if commit.corrupt_at.is_some() {
            break;
        }
        let scanned = commit.frames.iter();
        chunk.extend(scanned.filter_map(|scanned| plan.take(id, scanned)));
        if !chunk.is_empty() && commit.start >= sent_at + CHUNK_BYTES {
            sent_at = commit.start;
            if batches.send(std::mem::take(&mut chunk)).await.is_err() {
                return Ok(false);
            }
        }
    }
    Ok(chunk.is_empty() || batches.send(chunk).await.is_ok())
}
