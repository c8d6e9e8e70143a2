//! Read-ahead into the page cache. The kernel's own reads too little at a time, and only for
//! sequential access, so each of a log's scattered byte ranges would wait for the disk in turn.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use super::plan::{Calls, Cursor, Limits, Plan};
use super::source::{Place, Source};
use crate::backends::journal::files::JournalFiles;
use crate::backends::journal::shard::Log;
use crate::volume::VolumeFile;

/// Number of further reads of the same size to prefetch.
const READS_AHEAD: usize = 3;
/// Limit on the size of the prefetched batches.
const BYTES_MAX: usize = 32 << 20;
/// Limit on the files of one prefetch.
const FILES_MAX: usize = 16;
/// Number of reads after a cache miss that are followed by a prefetch.
const READS_AFTER_MISS: u32 = 8;

/// Tracks whether reads have lately needed the disk. Otherwise a prefetch is not worth planning.
#[derive(Debug, Default)]
pub(crate) struct CacheMisses(AtomicU32);

impl CacheMisses {
    /// Starts to load all `chunks` at once, unless the last is in the page cache.
    pub(super) fn load(&self, file: &dyn VolumeFile, chunks: &[Range<u64>]) {
        let range = |it: &Range<u64>| file.range(it.start, (it.end - it.start).try_into().ok()?);
        if chunks.last().and_then(range).is_some_and(|it| it.is_cold()) {
            self.0.store(READS_AFTER_MISS, Ordering::Relaxed);
            for range in chunks.iter().filter_map(range) {
                range.read_ahead();
            }
        }
    }

    /// Counts a read. Returns whether a prefetch should follow it.
    pub(super) fn count_read(&self) -> bool {
        let count = |left: u32| left.checked_sub(1);
        let counted = (self.0).fetch_update(Ordering::Relaxed, Ordering::Relaxed, count);
        counted.is_ok()
    }
}

/// A read that has ended before its end offset.
#[derive(Debug)]
pub(super) struct Continuation {
    pub(super) log: Arc<Log>,
    pub(super) offsets: Range<i64>,
}

/// Loads what the same reader will probably ask for next.
#[derive(Debug)]
pub(super) struct Prefetch {
    pub(super) reads: Vec<Continuation>,
    /// What the reader got last.
    pub(super) read_bytes: usize,
}

impl Prefetch {
    pub(super) async fn run(mut self, files: &JournalFiles) -> Option<()> {
        let mut max_bytes = self.read_bytes.saturating_mul(READS_AHEAD).min(BYTES_MAX);
        for _ in 0..FILES_MAX {
            self.reads.retain(|it| !it.offsets.is_empty());
            let place_of = |it: &Continuation| Place::of(&it.log, it.offsets.start);
            let place = self.reads.iter().filter_map(place_of).min()?;
            let source = Source::open(files, place).await?;
            let count = self.reads.len();
            let reads = self.reads.iter();
            let extents: Vec<_> = reads
                .map(|it| source.extents(&it.log, it.offsets.start, count))
                .collect();
            let cursors = extents
                .iter()
                .zip(&self.reads)
                .map(|(extents, read)| Cursor {
                    extents,
                    max_bytes,
                    upto: read.offsets.end,
                });
            let limits = Limits {
                max_bytes,
                lead_position: 0,
                has_exemption: false,
                calls: Calls::UNCACHED,
            };
            let plan = Plan::new(&cursors.collect::<Vec<_>>(), limits, |_, _| true);
            files.cache_misses.load(&*source.handle.file, &plan.chunks);
            if plan.stopped_at.is_some() {
                break;
            }
            for ((read, extents), share) in self.reads.iter_mut().zip(extents).zip(plan.shares) {
                if let Some(last) = extents[..share.extents].last() {
                    read.offsets.start = last.last.saturating_add(1);
                }
                max_bytes = max_bytes.saturating_sub(share.bytes);
            }
        }
        Some(())
    }
}
