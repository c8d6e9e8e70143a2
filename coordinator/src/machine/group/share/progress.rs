//! The durable part of a share group's state on one partition.

use std::ops::Range;

use serde::{Deserialize, Serialize};

/// In place of a delivery count: the records were acknowledged or archived.
pub(super) const FINISHED: i16 = -1;

/// Internal: why records become dead letters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// A member has rejected them.
    Rejected = 0,
    /// They have reached the delivery limit.
    DeliveryLimit = 1,
}

impl Cause {
    /// What stands in place of the delivery count until the dead letters are written. It is below
    /// `FINISHED`, so an earlier release rejects the file instead of losing them.
    pub(super) fn code(self, deliveries: i16) -> i16 {
        -2 * deliveries.clamp(1, i16::MAX / 2) - self as i16
    }
}

/// Internal: records whose dead letters have yet to be written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeadLetters {
    /// Their offsets.
    pub offsets: Range<i64>,
    /// Their delivery count.
    pub deliveries: i16,
    /// Why they are not delivered again.
    pub cause: Cause,
}

impl DeadLetters {
    /// The inverse of [`Cause::code`].
    pub(super) fn decode(offsets: Range<i64>, code: i16) -> Option<Self> {
        (code < FINISHED).then_some(Self {
            offsets,
            deliveries: code / -2,
            cause: if code % 2 == 0 {
                Cause::Rejected
            } else {
                Cause::DeliveryLimit
            },
        })
    }

    /// Their number.
    pub fn count(&self) -> i64 {
        self.offsets.end - self.offsets.start
    }
}

/// How far a share group has come on a partition. Locks are not part of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Progress {
    /// Every record below this offset is finished.
    pub start_offset: i64,
    /// Consecutive ranges from the start offset: the end (exclusive) and the completed deliveries.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) ranges: Vec<(i64, i16)>,
}

impl Progress {
    pub(super) fn at(start_offset: i64) -> Self {
        let ranges = Vec::new();
        Self {
            start_offset,
            ranges,
        }
    }

    /// The start, end and deliveries of each range.
    pub(super) fn spans(&self) -> impl Iterator<Item = (i64, i64, i16)> {
        self.ranges
            .iter()
            .scan(self.start_offset, |start, &(end, deliveries)| {
                Some((std::mem::replace(start, end), end, deliveries))
            })
    }

    pub(super) fn end(&self) -> i64 {
        self.ranges.last().map_or(self.start_offset, |it| it.0)
    }

    pub(super) fn is_valid(&self) -> bool {
        self.start_offset >= 0 && self.spans().all(|(start, end, _)| start < end)
    }

    /// Internal: the number of records whose dead letters have yet to be written.
    #[doc(hidden)]
    pub fn dead_letters(&self) -> i64 {
        let pending = self.spans().filter(|it| it.2 < FINISHED);
        pending.map(|(start, end, _)| end - start).sum()
    }

    /// The number of unfinished offsets in `log_start..log_end`.
    pub fn lag(&self, log_start: i64, log_end: i64) -> i64 {
        let unfinished = self.spans().filter(|it| it.2 != FINISHED);
        (unfinished.chain([(self.end(), log_end, 0)]))
            .map(|(start, end, _)| end.min(log_end).saturating_sub(start.max(log_start)).max(0))
            .sum()
    }

    /// Forgets the offsets from `log_end` on.
    pub(super) fn truncated(&self, log_end: i64) -> Self {
        let kept = self.spans().filter(|it| it.0 < log_end);
        Self {
            start_offset: self.start_offset.min(log_end),
            ranges: kept.map(|it| (it.1.min(log_end), it.2)).collect(),
        }
    }
}
