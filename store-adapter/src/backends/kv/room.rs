//! Decides whether there is enough disk space for appends, because sled cannot survive a full disk.
//!
//! sled's file grows while records are deleted, and never shrinks. Appends therefore leave a
//! fraction of the file's size free for deletions, and resume once those have freed space inside
//! the file.

use crate::volume::{Reserve, Space};

/// Bytes of disk space that sled may use per byte of a batch.
const FACTOR: u64 = 4;
/// Fixed headroom in addition to that: three sled segments.
const SEGMENTS: u64 = 48 << 20;
/// Deleting records may grow the file by its size divided by this.
const REMOVING_PART: u64 = 3;

/// Estimates the reusable space inside the database file.
#[derive(Debug, Default)]
pub(super) struct Room {
    /// Bytes of the batches of all logs.
    live: u64,
    /// The peak value of `live`.
    most: u64,
}

impl Room {
    /// Records that a log's size changed from `before` to `after` bytes.
    pub(super) fn count(&mut self, before: u64, after: u64) {
        self.live = self.live.saturating_sub(before).saturating_add(after);
        self.most = self.most.max(self.live);
    }

    /// Whether compaction may write `bytes`. It may use the space that appends must leave free.
    pub(super) fn is_to_remove(bytes: u64, space: Space) -> bool {
        space.free >= least_free(bytes)
    }

    /// Whether the disk has space for a file of `len` bytes to grow by an append of `bytes`.
    pub(super) fn is_beside(bytes: u64, len: u64, space: Space, reserve: Reserve) -> bool {
        space.free >= least_free(bytes) + len / REMOVING_PART && !reserve.is_touched(space)
    }

    /// Whether `bytes` fit into the file without growing it, once obsolete keys are removed. The
    /// live data may fill three quarters of the file's estimated capacity.
    pub(super) fn is_inside(&self, bytes: u64, len: u64, space: Space) -> bool {
        let holds = self.most.clamp(len / FACTOR, len);
        self.live.saturating_add(bytes) <= holds - holds / 4 && space.free >= least_free(bytes)
    }
}

fn least_free(bytes: u64) -> u64 {
    SEGMENTS + bytes * FACTOR
}
