//! The offsets that consumers can see, and an upper bound on the bytes that became readable. The
//! bound lets a waiting fetch skip reads that could not satisfy its minimum size.

use super::Isolation;

/// The readable range of a partition. Every record in it is durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct VisibleOffsets {
    /// The log start offset.
    pub log_start: i64,
    /// The offset after the last durable record.
    pub high_watermark: i64,
    /// First offset of the earliest open transaction, or the high watermark.
    pub last_stable: i64,
    /// A wrapping count of the bytes below the high watermark, with an arbitrary origin. The
    /// difference between two values is an upper bound on the bytes appended between them.
    pub bytes: u64,
}

impl VisibleOffsets {
    /// An upper bound on the bytes that became readable at `isolation` since `earlier`.
    pub fn bytes_since(&self, earlier: &Self, isolation: Isolation) -> u64 {
        match isolation {
            Isolation::ReadCommitted if self.last_stable == earlier.last_stable => 0,
            // Bytes past the old last stable offset were already counted, so the size is unknown.
            Isolation::ReadCommitted if earlier.last_stable < earlier.high_watermark => u64::MAX,
            Isolation::ReadCommitted | Isolation::ReadUncommitted => {
                self.bytes.wrapping_sub(earlier.bytes)
            }
        }
    }
}

/// Added to [`VisibleOffsets::bytes`] when recovery exposes batches of unknown size. It exceeds any
/// fetch's minimum size.
pub(super) const UNKNOWN_SIZE_BYTES: u64 = 1 << 40;

#[cfg(test)]
mod tests {
    use super::*;

    fn at(high_watermark: i64, last_stable: i64, bytes: u64) -> VisibleOffsets {
        VisibleOffsets {
            log_start: 0,
            high_watermark,
            last_stable,
            bytes,
        }
    }

    #[test]
    fn bytes_since_never_underestimates() {
        let both = |now: VisibleOffsets, then: VisibleOffsets| {
            let levels = [Isolation::ReadUncommitted, Isolation::ReadCommitted];
            levels.map(|level| now.bytes_since(&then, level))
        };
        let start = at(5, 5, u64::MAX - 9);
        assert_eq!(both(start, start), [0, 0]);
        // It wraps.
        assert_eq!(both(at(7, 7, 90), start), [100, 100]);
        // A transaction opens, grows, and ends.
        let open = at(9, 5, 190);
        assert_eq!(both(open, start), [200, 0]);
        assert_eq!(both(at(10, 10, 270), start), [280, 280]);
        // A `read_committed` consumer has read none of it while it was open.
        assert_eq!(both(at(10, 10, 270), open), [80, u64::MAX]);
        assert_eq!(both(at(10, 7, 270), open), [80, u64::MAX]);
        assert_eq!(both(at(11, 5, 300), open), [110, 0]);
        assert_eq!(
            both(at(6, 6, UNKNOWN_SIZE_BYTES), at(5, 5, 0)),
            [UNKNOWN_SIZE_BYTES; 2]
        );
    }
}
