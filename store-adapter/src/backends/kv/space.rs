//! Decides whether there is enough disk space for appends, because sled cannot survive a full disk.
//!
//! sled's file grows while records are deleted, and never shrinks. Appends therefore leave a
//! fraction of the file's size free for deletions, and resume once those have freed space inside
//! the file.

use crate::volume::{Reserve, Space};

/// Bytes of disk space that sled may use per byte of a batch.
const SPACE_AMPLIFICATION: u64 = 4;
/// Fixed headroom in addition to that: three sled segments.
const HEADROOM_BYTES: u64 = 48 << 20;
/// Deleting records may grow the file by its size divided by this.
const DELETE_GROWTH_DIVISOR: u64 = 3;

/// Estimates the reusable space inside the database file.
#[derive(Debug, Default)]
pub(super) struct SpaceEstimate {
    /// Bytes of the batches of all logs.
    live: u64,
    /// The peak value of `live_bytes`.
    peak: u64,
}

impl SpaceEstimate {
    /// Records that a log's size changed from `before` to `after` bytes.
    pub(super) fn record_resize(&mut self, before: u64, after: u64) {
        self.live = self.live.saturating_sub(before).saturating_add(after);
        self.peak = self.peak.max(self.live);
    }

    /// Whether compaction may write `bytes`. It may use the space that appends must leave free.
    pub(super) fn can_compact(bytes: u64, space: Space) -> bool {
        space.free >= required_free(bytes)
    }

    /// Whether the file can grow by an append of `bytes`, and the configured `reserve` is free.
    pub(super) fn can_grow_file(bytes: u64, len: u64, space: Space, reserve: Reserve) -> bool {
        space.free >= required_free(bytes) + len / DELETE_GROWTH_DIVISOR
            && !reserve.is_breached(space)
    }

    /// Whether `bytes` fit into the file without growing it, once obsolete keys are removed. The
    /// live data may fill three quarters of the file's estimated capacity.
    pub(super) fn fits_in_file(&self, bytes: u64, len: u64, space: Space) -> bool {
        let capacity = self.peak.clamp(len / SPACE_AMPLIFICATION, len);
        self.live.saturating_add(bytes) <= capacity - capacity / 4
            && space.free >= required_free(bytes)
    }
}

fn required_free(bytes: u64) -> u64 {
    HEADROOM_BYTES + bytes * SPACE_AMPLIFICATION
}
