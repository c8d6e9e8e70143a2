//! Pure planning of whether to compact a log and up to which offset, from the store's index entries
//! ([`BatchRange`]). As with Kafka's active segment, the store's active file can be compacted only
//! after it is sealed (rolled).
//!
//! An entry, or *range*, covers one or more batches, at offsets `base..=last`.

use store_adapter::store::BatchRange;

pub use crate::config::{CompactionRules, RATIO_ONE};

/// A log's state at the time of planning.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PlannerInput {
    /// First dirty offset: where the last compaction ended.
    pub clean_upto: i64,
    /// End offset of the last batch in a sealed file.
    pub settled: i64,
    /// Nothing at or after this offset may change.
    pub upto: i64,
    /// Current time, in ms since the Unix epoch.
    pub now_ms: i64,
    /// Whether the pass may seal the store's active file.
    pub may_seal: bool,
    /// `segment.bytes`: the active file is sealed once it holds more than this of the log.
    pub segment_bytes: i64,
    /// `segment.ms`: the active file is sealed once the log's first record in it is older.
    pub segment_ms: i64,
}

/// A compaction pass that is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Plan {
    /// Exclusive end offset of the pass.
    pub upto: i64,
    /// Whether the active file is sealed first.
    pub seal: bool,
}

/// Builds a [`Plan`] from a log's batch ranges, in offset order.
#[derive(Debug, Clone)]
pub struct Planner {
    rules: CompactionRules,
    input: PlannerInput,
    /// End offset of the last cleanable range.
    end: i64,
    /// Once set, further ranges are ignored.
    reached_uncleanable: bool,
    /// Cleanable bytes in sealed files; `active_bytes` counts those in the active file.
    sealed_bytes: u64,
    active_bytes: u64,
    first_timestamp: Option<i64>,
    active_timestamp: Option<i64>,
}

impl Planner {
    /// Starts planning at the first dirty offset.
    pub fn new(rules: CompactionRules, input: PlannerInput) -> Self {
        Self {
            rules,
            input,
            end: input.clean_upto,
            reached_uncleanable: false,
            sealed_bytes: 0,
            active_bytes: 0,
            first_timestamp: None,
            active_timestamp: None,
        }
    }

    /// Adds the next range, starting from [`PlannerInput::clean_upto`].
    pub fn push(&mut self, range: &BatchRange) {
        if self.reached_uncleanable || range.last < self.input.clean_upto {
            return;
        }
        let (rules, input) = (self.rules, self.input);
        let too_recent = input.now_ms.saturating_sub(range.max_timestamp) < rules.min_lag_ms;
        if range.base >= input.upto || (rules.min_lag_ms > 0 && too_recent) {
            self.reached_uncleanable = true;
            return;
        }
        self.first_timestamp.get_or_insert(range.max_timestamp);
        self.end = range.last.saturating_add(1).min(input.upto);
        if range.last < input.settled {
            self.sealed_bytes = self.sealed_bytes.saturating_add(range.bytes);
        } else {
            self.active_bytes = self.active_bytes.saturating_add(range.bytes);
            self.active_timestamp.get_or_insert(range.max_timestamp);
        }
    }

    /// Adds the next part: a run of ranges that the store lists without I/O. Counting it whole
    /// gives an upper bound on the cleanable bytes.
    pub fn push_part(&mut self, part: &BatchRange) {
        if self.reached_uncleanable
            || part.last < self.input.clean_upto
            || part.base >= self.input.upto
        {
            return;
        }
        if part.last < self.input.settled {
            self.sealed_bytes = self.sealed_bytes.saturating_add(part.bytes);
        } else {
            self.active_bytes = self.active_bytes.saturating_add(part.bytes);
            self.active_timestamp.get_or_insert(part.max_timestamp);
        }
        // Stop at a part with a record newer than `min.compaction.lag.ms`, unless that record may
        // be in the clean section.
        let too_recent =
            self.input.now_ms.saturating_sub(part.max_timestamp) < self.rules.min_lag_ms;
        self.reached_uncleanable =
            self.rules.min_lag_ms > 0 && too_recent && part.base >= self.input.clean_upto;
    }

    /// Sets the timestamp of the first dirty range.
    pub fn set_first_dirty_timestamp(&mut self, timestamp: i64) {
        self.first_timestamp = Some(timestamp);
    }

    /// Sets the timestamp of the first range in the active file.
    pub fn set_first_active_timestamp(&mut self, timestamp: i64) {
        self.active_timestamp = Some(timestamp);
    }

    /// Whether nothing is cleanable, regardless of further ranges.
    pub fn has_nothing_to_clean(&self) -> bool {
        self.reached_uncleanable && self.sealed_bytes == 0 && self.active_bytes == 0
    }

    /// Returns the plan if `min.cleanable.dirty.ratio` or `max.compaction.lag.ms` is exceeded.
    /// `clean_bytes` is the size of the clean section.
    pub fn finish(&self, clean_bytes: u64) -> Option<Plan> {
        let (rules, input) = (self.rules, self.input);
        let age = |time: Option<i64>| time.map_or(0, |time| input.now_ms.saturating_sub(time));
        let overdue = age(self.first_timestamp) > rules.max_lag_ms;
        let active_bytes = self.active_bytes;
        let large = u64::try_from(input.segment_bytes).is_ok_and(|max| active_bytes > max);
        let old = age(self.active_timestamp) > input.segment_ms;
        let seal = input.may_seal && active_bytes > 0 && (overdue || large || old);
        let dirty = self
            .sealed_bytes
            .saturating_add(if seal { active_bytes } else { 0 });
        let all = u128::from(dirty.saturating_add(clean_bytes));
        // `min_dirty_ratio` is a fixed-point number, in which `RATIO_ONE` is 1.0.
        let ratio_exceeded =
            u128::from(dirty) * u128::from(RATIO_ONE) > all * u128::from(rules.min_dirty_ratio);
        let upto = self.end;
        (dirty > 0 && (overdue || ratio_exceeded)).then_some(Plan { upto, seal })
    }
}

#[cfg(test)]
mod tests;
