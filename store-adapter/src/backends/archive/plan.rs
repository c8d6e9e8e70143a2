//! Decides when rows move, and which share an object. No I/O.
//!
//! A busy log moves whenever it can fill an object. The others move together, once per *period*,
//! which is half of their local retention time.

use std::collections::BTreeMap;

use crate::remote::archiving::{LocalLog, Revision, slice};
use crate::store::BatchRange;
use crate::store::archive::LocalRetention;

/// An object takes no further part once it has this size.
pub(super) const OBJECT_BYTES: u64 = 8 << 20;
/// The least that is worth an object before the period ends.
const OBJECT_BYTES_MIN: u64 = OBJECT_BYTES / 2;
/// The most that moves from one log before the others get their turn.
const TURN_BYTES: u64 = 8 * OBJECT_BYTES;
const PERIOD_MS_MAX: u64 = 3_600_000;
/// The period of a log that has no time limit.
const PERIOD_MS_DEFAULT: u64 = 300_000;

pub(super) fn bytes(parts: impl IntoIterator<Item = BatchRange>) -> u64 {
    parts.into_iter().map(|it| it.bytes).sum()
}

fn below(parts: &[BatchRange], end: i64) -> impl Iterator<Item = BatchRange> {
    parts
        .iter()
        .take_while(move |it| it.base < end)
        .map(move |it| slice(*it, 0, end - 1))
}

/// What is remembered about a log. `parts` are always those in the database.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Schedule {
    /// When the age of its batches was last searched.
    searched_ms: u64,
    /// When it was last decided what is due.
    decided_ms: u64,
    /// The batches below this offset should move.
    pub(super) due_end: i64,
    /// When it last had no backlog.
    pub(super) caught_up_ms: u64,
}

impl Schedule {
    /// Whether even a few bytes should move.
    fn is_urgent(self, parts: &[BatchRange], rule: LocalRetention, now_ms: u64) -> bool {
        let period = rule
            .ms
            .map_or(PERIOD_MS_DEFAULT, |ms| (ms / 2).clamp(1, PERIOD_MS_MAX));
        now_ms / period != self.decided_ms / period || self.has_backlog(parts)
    }

    fn has_backlog(self, parts: &[BatchRange]) -> bool {
        below(parts, self.due_end).next().is_some()
    }

    /// The append time to search for, if at its average rate the log has an object's worth due.
    pub(super) fn search(
        self,
        parts: &[BatchRange],
        rule: LocalRetention,
        now_ms: u64,
    ) -> Option<u64> {
        let ms_to_fill =
            rule.ms?.saturating_mul(OBJECT_BYTES) / bytes(parts.iter().copied()).max(1);
        let is_due =
            now_ms.abs_diff(self.searched_ms) >= ms_to_fill || self.is_urgent(parts, rule, now_ms);
        is_due.then_some(now_ms.saturating_sub(rule.ms?))
    }

    /// `found` is the result of the search, if there was one.
    pub(super) fn decide(
        self,
        parts: &[BatchRange],
        rule: LocalRetention,
        now_ms: u64,
        found: Option<i64>,
    ) -> Self {
        let (mut later, limit) = (0, rule.bytes.unwrap_or(u64::MAX));
        let excess = parts.iter().rfind(|it| {
            later += it.bytes;
            later - it.bytes >= limit
        });
        let end = excess.map(|it| it.last + 1).max(found).unwrap_or(0);
        let is_worthwhile = bytes(below(parts, end)) >= OBJECT_BYTES_MIN;
        Self {
            searched_ms: found.map_or(self.searched_ms, |_| now_ms),
            decided_ms: now_ms,
            caught_up_ms: if self.has_backlog(parts) {
                self.caught_up_ms
            } else {
                now_ms
            },
            due_end: if is_worthwhile || self.is_urgent(parts, rule, now_ms) {
                end
            } else {
                0
            },
        }
    }
}

/// The contents of an object: parts of one shard's logs.
pub(super) type Object = Vec<(Revision, BatchRange)>;

/// The objects for one turn of each log, up to its offset, and whether any log has more.
///
/// An object is deleted only as a whole, so its rows should expire together. It therefore holds one
/// busy log, or quiet logs of one topic.
pub(super) fn pack(logs: impl Iterator<Item = (LocalLog, i64)>) -> (Vec<Object>, bool) {
    let (mut groups, mut has_more) = (BTreeMap::<_, Vec<Object>>::new(), false);
    for (LocalLog { revision, parts }, end) in logs {
        let (total, mut taken) = (bytes(below(&parts, end)), 0);
        let own = (total >= OBJECT_BYTES_MIN).then_some(revision.id.partition);
        let objects = groups
            .entry((revision.claim.token, revision.id.topic, own))
            .or_default();
        for part in below(&parts, end) {
            // A short rest of a log joins its last object.
            let is_rest = taken > 0 && total - taken < OBJECT_BYTES_MIN;
            match objects.last_mut() {
                Some(last) if is_rest || bytes(last.iter().map(|it| it.1)) < OBJECT_BYTES => {
                    last.push((revision, part));
                }
                _ if taken >= TURN_BYTES => break,
                _ => objects.push(vec![(revision, part)]),
            }
            taken += part.bytes;
        }
        has_more |= taken < total;
    }
    (groups.into_values().flatten().collect(), has_more)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each second appends one part, whose offset is that second.
    #[test]
    fn at_any_rate_records_move_in_time_and_in_few_objects() {
        let rule = LocalRetention {
            ms: Some(600_000),
            bytes: None,
        };
        for rate in (2..9).map(|it| 10_u64.pow(it)) {
            let (mut schedule, mut parts, mut moves) = (Schedule::default(), Vec::new(), 0);
            for second in 0..3600_i64 {
                parts.push(BatchRange {
                    base: second,
                    last: second,
                    bytes: rate,
                    max_timestamp: 0,
                });
                let now_ms = 1000 * second.unsigned_abs();
                let found = schedule
                    .search(&parts, rule, now_ms)
                    .map(|it| it.cast_signed() / 1000);
                schedule = schedule.decide(&parts, rule, now_ms, found);
                moves += u64::from(parts[0].base < schedule.due_end);
                parts.retain(|it| it.base >= schedule.due_end);
                assert!(
                    second < 600 || (600..=900).contains(&parts.len()),
                    "{rate} B/s"
                );
            }
            assert!(
                moves <= 10 + 3000 * rate / OBJECT_BYTES,
                "{rate} B/s: {moves}"
            );
        }
    }
}
