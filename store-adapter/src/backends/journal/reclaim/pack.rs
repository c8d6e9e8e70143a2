//! Packs closed files: rewrites them with each log's batches together, so that reading one log
//! does not read the others. It packs only files that will be kept, and only in spare disk time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::backoff::SkippedFiles;
use super::copy_frames::{LiveExtents, total_bytes};
use super::read_windows::STRIPE_BYTES;
use super::rewriter::{RewriteError, Rewriter};
use crate::backends::journal::format::file_header::FileId;
use crate::ids::LogId;

/// Packing returns to the shard's other work after this time.
const TURN: Duration = Duration::from_secs(1);
/// A separate read costs as much as this many bytes more, in a file of the default size.
const SEEK_BYTES: u64 = 64 << 10;
/// In smaller files, it costs their size divided by this.
const SEEK_DIVISOR: u64 = 2048;
/// Number of rewrites that may hold a stripe in memory at a time.
const STRIPES_MAX: usize = 2;

/// What the shards of a store share.
#[derive(Debug)]
pub(crate) struct Packing {
    long_lived: Mutex<Arc<BTreeSet<LogId>>>,
    pub(super) stripes: Semaphore,
}

impl Default for Packing {
    fn default() -> Self {
        Self {
            long_lived: Mutex::default(),
            stripes: Semaphore::new(STRIPES_MAX),
        }
    }
}

impl Packing {
    pub(crate) fn set_long_lived(&self, logs: BTreeSet<LogId>) {
        *self.long_lived.lock() = Arc::new(logs);
    }
}

impl Rewriter {
    /// Packs files for one turn. `packed` has those that need no more packing. Returns whether a
    /// retry is needed. Fails only if the shard was closed or has a new owner.
    pub(super) async fn pack(
        &self,
        skipped: &mut SkippedFiles,
        packed: &mut BTreeSet<FileId>,
    ) -> Result<bool, RewriteError> {
        packed.retain(|id| self.files.has(*id));
        let mut files = self.files_to_pack(skipped);
        files.retain(|id| !packed.contains(id));
        let began = self.env.clock.monotonic();
        let mut retry = false;
        // Newer files are more likely to be read, and will be kept for longer.
        for (left, id) in files.into_iter().enumerate().rev() {
            self.config
                .counters
                .set_files_to_pack(self.shard.id, left + 1);
            let now = self.env.clock.monotonic();
            // Without time or space, the next roll or list of long-lived logs brings another turn.
            if !self.files.commit_delay.has_spare_time(now) {
                return Ok(retry);
            }
            if now > began + TURN {
                self.reclaim.wake.notify_one();
                return Ok(retry);
            }
            match self.pack_file(id).await {
                Ok(()) => drop(packed.insert(id)),
                Err(RewriteError::Closed) => return Err(RewriteError::Closed),
                Err(RewriteError::NoSpace) => return Ok(retry),
                // The file became unreferenced and was deleted meanwhile.
                Err(RewriteError::Io(_)) if !self.files.has(id) => {}
                Err(failure) => retry |= self.record_failure(id, failure, skipped),
            }
        }
        self.config.counters.set_files_to_pack(self.shard.id, 0);
        Ok(retry)
    }

    /// The files that mostly hold long-lived logs. Retention will have the others rewritten.
    fn files_to_pack(&self, skipped: &SkippedFiles) -> Vec<FileId> {
        let logs = Arc::clone(&self.files.packing.long_lived.lock());
        if logs.is_empty() {
            return Vec::new();
        }
        let mut files = self.candidates(skipped);
        // If both checkpoints of the active file are corrupt, recovery needs this one's.
        files.pop();
        let kept: BTreeMap<_, _> = self.live_bytes(|log| logs.contains(&log.id));
        let files = files
            .into_iter()
            .filter_map(|(id, _, live)| (kept.get(&id)?.saturating_mul(2) >= live?).then_some(id));
        files.collect()
    }

    async fn pack_file(&self, id: FileId) -> Result<(), RewriteError> {
        let live = self.referenced_extents(id).await?;
        let seek_bytes = SEEK_BYTES.min(self.config.segment_bytes / SEEK_DIVISOR);
        let len = self.files.closed_len(id);
        // After a rewrite with an unknown outcome, only another one releases the old file.
        if !is_worth_packing(&live, len, seek_bytes) && !self.files.is_in_doubt(id) {
            return Ok(());
        }
        let space = self.files.volume().space().await?;
        let reserve = self.config.reserve;
        if self.is_volume_full() || !reserve.allows_optional_copy(total_bytes(&live), space) {
            return Err(RewriteError::NoSpace);
        }
        let live = self.live_extents(id).await?;
        self.replace_unfiltered(id, &live).await
    }
}

/// Whether packing a file of `len` bytes at least halves the cost of reading it log by log. That
/// never holds again for a file that packing has left at its size, also after a restart.
fn is_worth_packing(live: &[LiveExtents], len: u64, seek_bytes: u64) -> bool {
    let stripes = len / STRIPE_BYTES + 1;
    let mut cost = 0;
    let mut packed_cost = total_bytes(live);
    for log in live {
        let mut end = None;
        for extent in &log.extents {
            let gap = end.map_or(u64::MAX, |end| extent.position.saturating_sub(end));
            cost += gap.min(seek_bytes) + u64::from(extent.span);
            end = Some(extent.end());
        }
        packed_cost += seek_bytes * stripes.min(log.extents.len() as u64);
    }
    cost > 2 * packed_cost
}
