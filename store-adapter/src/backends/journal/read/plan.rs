//! Plans one pass over a journal file, for several reads at once.
//!
//! The index gives each log's byte ranges (extents), which are interleaved with those of other
//! logs. A pass takes them in the order of the file, and stops the reads at about one position.
//! Their next pass then starts there, so every byte is read once, however many logs share it.
//!
//! A consumer may ask for the same offset again and again, so no read waits for another.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Range;

use crate::backends::journal::format::extents::{Extent, SPAN_MAX};

/// No read is stopped early to keep it beside the others until a pass has this many bytes.
pub(super) const PASS_MIN: usize = 512 << 10;
/// Limit on the bytes that one pass reads from the file.
const READ_MAX: u64 = 32 << 20;

/// What one read may take from the file.
#[derive(Debug, Clone, Copy)]
pub(super) struct Cursor<'a> {
    /// From the one that holds its next offset.
    pub(super) extents: &'a [Extent],
    pub(super) max_bytes: usize,
    /// The end offset, exclusive.
    pub(super) upto: i64,
}

/// The limits of a pass.
#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    /// For all reads together.
    pub(super) max_bytes: usize,
    /// Extents that end before this position get at most half of `max_bytes`.
    pub(super) lead_position: u64,
    /// Whether the first cursor gets its first extent, however large that is.
    pub(super) has_exemption: bool,
    pub(super) calls: Calls,
}

/// How extents are combined into read calls.
#[derive(Debug, Clone, Copy)]
pub(super) struct Calls {
    /// A call takes no more extents once it has this many bytes.
    bytes: u64,
    /// Two extents share a call if at most this many bytes separate them.
    gap_max: u64,
}

impl Calls {
    /// A call is cheap, and a small one is verified while it is still in the CPU's cache.
    pub(super) const CACHED: Self = Self {
        bytes: 256 << 10,
        gap_max: 8 << 10,
    };
    /// Each call goes to the storage, as in a prefetch or on NFS.
    pub(super) const UNCACHED: Self = Self {
        bytes: 2 << 20,
        gap_max: 64 << 10,
    };
}

/// One read's part in a pass.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Share {
    /// The number of its extents.
    pub(super) extents: usize,
    /// An upper bound on the size of their batches.
    pub(super) bytes: usize,
    /// Whether its next extent would exceed a byte limit.
    pub(super) is_full: bool,
}

/// What a pass reads.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// In the order of the cursors.
    pub(super) shares: Vec<Share>,
    /// The ranges to read, in order. Each starts and ends at a frame boundary.
    pub(super) chunks: Vec<Range<u64>>,
    /// The position of the first extent that exceeded a byte limit.
    pub(super) stopped_at: Option<u64>,
    read_bytes: u64,
}

impl Plan {
    /// `needs_read` is called for each extent that the pass takes, with the cursor's number and its
    /// extents from that one on.
    pub(super) fn new(
        cursors: &[Cursor<'_>],
        limits: Limits,
        mut needs_read: impl FnMut(usize, &[Extent]) -> bool,
    ) -> Self {
        let mut plan = Self {
            shares: vec![Share::default(); cursors.len()],
            ..Self::default()
        };
        let entry = |number: usize, taken: usize| {
            let cursor = &cursors[number];
            let extent = cursor.extents.get(taken)?;
            (extent.base < cursor.upto).then_some(Reverse((extent.position, number)))
        };
        let mut queue: BinaryHeap<_> = (0..cursors.len()).filter_map(|it| entry(it, 0)).collect();
        let exempt = cursors.first().filter(|_| limits.has_exemption);
        let promised = exempt.and_then(|it| it.extents.first());
        let mut total = promised.map_or(0, Extent::batch_bytes);
        while let Some(Reverse((position, number))) = queue.pop() {
            let cursor = &cursors[number];
            let share = &mut plan.shares[number];
            let rest = &cursor.extents[share.extents..];
            let extent = &rest[0];
            if share.extents > 0 || number > 0 || !limits.has_exemption {
                let divisor = if extent.end() <= limits.lead_position {
                    2
                } else {
                    1
                };
                let own_room = cursor.max_bytes.saturating_sub(share.bytes);
                let room = own_room.min((limits.max_bytes / divisor).saturating_sub(total));
                if room == 0 || extent.is_batch_over(room) {
                    share.is_full = true;
                    plan.stopped_at.get_or_insert(position);
                    continue;
                }
                // It stays beside a full read that it has shared this pass with.
                let start = cursor.extents[0].position;
                let is_held_back = plan.stopped_at.is_some_and(|it| start < it)
                    && total >= PASS_MIN
                    && !is_solid(extent);
                if is_held_back || plan.read_bytes >= READ_MAX {
                    continue;
                }
                total += extent.batch_bytes();
            }
            share.extents += 1;
            share.bytes += extent.batch_bytes();
            queue.extend(entry(number, share.extents));
            if needs_read(number, rest) {
                plan.read(extent, limits.calls);
            }
        }
        plan
    }

    /// Adds an extent that starts after all earlier ones.
    fn read(&mut self, extent: &Extent, calls: Calls) {
        let mut chunk = extent.position..extent.end();
        if let Some(last) = self.chunks.last_mut()
            && let Some(added) = extent.extend_range(last, calls.gap_max)
        {
            self.read_bytes += added;
            if extent.position - last.start < calls.bytes {
                return;
            }
            // Extents overlap, but each starts with a frame.
            chunk.end = std::mem::replace(&mut last.end, extent.position);
        } else {
            self.read_bytes += u64::from(extent.span);
        }
        self.chunks.push(chunk);
    }
}

/// Whether an extent is as cheap to read alone as together with its neighbors.
fn is_solid(extent: &Extent) -> bool {
    u64::from(extent.bytes) >= SPAN_MAX / 2 && extent.bytes >= extent.span / 8 * 7
}
