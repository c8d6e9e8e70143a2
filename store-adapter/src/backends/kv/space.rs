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
    live_bytes: u64,
    /// The peak value of `live_bytes`.
    peak_bytes: u64,
}

impl SpaceEstimate {
    /// Records that a log's size changed from `before` to `after` bytes.
    pub(super) fn record_resize(&mut self, before: u64, after: u64) {
        self.live_bytes = self.live_bytes.saturating_sub(before).saturating_add(after);
        self.peak_bytes = self.peak_bytes.max(self.live_bytes);
    }

    /// Whether compaction may write `bytes`. It may use the space that appends must leave free.
    pub(super) fn can_compact(bytes: u64, space: Space) -> bool {
        space.free >= required_free(bytes)
    }

    /// Whether the file can grow by an append of `bytes`, and the configured `reserve` is free.
    pub(super) fn can_grow_file(bytes: u64, file_len: u64, space: Space, reserve: Reserve) -> bool {
        space.free >= required_free(bytes) + file_len / DELETE_GROWTH_DIVISOR
            && !reserve.is_breached(space)
    }

    /// Whether `bytes` fit into the file without growing it, once obsolete keys are removed. The
    /// live data may fill three quarters of the file's estimated capacity.
    pub(super) fn fits_in_file(&self, bytes: u64, file_len: u64, space: Space) -> bool {
        let capacity = self
            .peak_bytes
            .clamp(file_len / SPACE_AMPLIFICATION, file_len);
        self.live_bytes.saturating_add(bytes) <= capacity - capacity / 4
            && space.free >= required_free(bytes)
    }
}

fn required_free(bytes: u64) -> u64 {
    HEADROOM_BYTES + bytes * SPACE_AMPLIFICATION
}
