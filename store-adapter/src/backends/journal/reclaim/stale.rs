//! Decides when to erase the batches that a move has left behind in a shared file.

use std::collections::{BTreeMap, BTreeSet};

use uuid::Uuid;

use crate::backends::journal::format::extents::FileIndex;

const DAY_MS: i64 = 24 * 60 * 60 * 1000;
/// With the default `retention.ms` and `segment.ms`, the rest of the file has expired by then.
const AGE_MS_MAX: i64 = 15 * DAY_MS;

/// See [`crate::store::LogStore::erase_compacted`].
pub(crate) type EraseLimits = BTreeMap<Uuid, i64>;

#[derive(Debug)]
pub(crate) struct StaleBatches {
    pub(crate) topics: BTreeSet<Uuid>,
    /// The timestamp of the file's oldest extent.
    oldest_ms: i64,
    /// For topics without a limit.
    deadline_ms: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Erasure {
    Pending,
    Overdue,
}

impl StaleBatches {
    pub(crate) fn new(index: Option<&FileIndex>) -> Self {
        let times = index
            .iter()
            .flat_map(|it| it.logs.values().flatten())
            .map(|it| it.max_timestamp);
        Self {
            topics: BTreeSet::new(),
            oldest_ms: times.clone().min().unwrap_or(0),
            deadline_ms: times.max().unwrap_or(0).saturating_add(AGE_MS_MAX),
        }
    }

    /// The limit of a topic that was deleted before a recovery is unknown.
    pub(crate) fn add_deleted(&mut self, topic: Uuid) {
        self.topics.insert(topic);
        self.deadline_ms = i64::MIN;
    }

    /// Deleting a topic must not lift its limit.
    pub(crate) fn change_limits(&mut self, old: &EraseLimits, new: &EraseLimits) {
        if self
            .topics
            .iter()
            .any(|it| old.contains_key(it) && !new.contains_key(it))
        {
            self.deadline_ms = i64::MIN;
        }
    }

    pub(crate) fn erasure(&self, limits: &EraseLimits, now_ms: i64) -> Option<Erasure> {
        let limit = self.topics.iter().map(|topic| limits.get(topic)).max()?;
        // A timestamp that is over a day ahead hides the file's age.
        let is_young = (1..=AGE_MS_MAX + DAY_MS).contains(&self.deadline_ms.saturating_sub(now_ms));
        Some(if limit >= Some(&self.oldest_ms) || !is_young {
            Erasure::Overdue
        } else {
            Erasure::Pending
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_old_age_a_future_timestamp_or_a_deletion_makes_erasure_overdue() {
        let (mut stale, none, limit) = (StaleBatches::new(None), EraseLimits::new(), |ms| {
            [(Uuid::nil(), ms)].into()
        });
        assert_eq!(stale.erasure(&limit(0), i64::MAX), None);
        stale.topics.insert(Uuid::nil());
        assert_eq!(
            stale.erasure(&limit(-1), AGE_MS_MAX - 1),
            Some(Erasure::Pending)
        );
        assert_eq!(stale.erasure(&limit(0), 0), Some(Erasure::Overdue));
        assert_eq!(stale.erasure(&none, AGE_MS_MAX), Some(Erasure::Overdue));
        assert_eq!(stale.erasure(&none, -2 * DAY_MS), Some(Erasure::Overdue));
        stale.change_limits(&limit(-1), &none);
        assert_eq!(stale.erasure(&none, 0), Some(Erasure::Overdue));
    }
}
