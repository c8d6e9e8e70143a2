//! Whether there is room for appends: sled does not survive a full disk.
//!
//! Its file grows while records are removed, and what is free in it afterwards stays in it. So
//! appends leave a part of the file's size to removing, and go on where that made room inside.

use crate::volume::{Reserve, Space};

/// Bytes that sled may write, and keep, for one byte of a batch.
const FACTOR: u64 = 4;
/// What it may write besides: three of its segments.
const SEGMENTS: u64 = 48 << 20;
/// The part of its size by which the file may grow while records are removed.
const REMOVING_PART: u64 = 3;

/// What is known of the room in the database's file.
#[derive(Debug, Default)]
pub(super) struct Room {
    /// Bytes of the batches of all logs.
    live: u64,
    /// The most that there were.
    most: u64,
}

impl Room {
    /// A log that had `before` bytes has `after`.
    pub(super) fn count(&mut self, before: u64, after: u64) {
        self.live = self.live.saturating_sub(before).saturating_add(after);
        self.most = self.most.max(self.live);
    }

    /// Whether `bytes` may be written in place of more: into what appends leave.
    pub(super) fn is_to_remove(bytes: u64, space: Space) -> bool {
        space.free >= least_free(bytes)
    }

    /// Whether `bytes` may be appended though a file of `len` bytes grows by them.
    pub(super) fn is_beside(bytes: u64, len: u64, space: Space, reserve: Reserve) -> bool {
        space.free >= least_free(bytes) + len / REMOVING_PART && !reserve.is_touched(space)
    }

    /// Whether they fit into it as it is, once what is needless was removed: it has held a third
    /// more, or would.
    pub(super) fn is_inside(&self, bytes: u64, len: u64, space: Space) -> bool {
        let holds = self.most.clamp(len / FACTOR, len);
        self.live.saturating_add(bytes) <= holds - holds / 4 && space.free >= least_free(bytes)
    }
}

fn least_free(bytes: u64) -> u64 {
    SEGMENTS + bytes * FACTOR
}
