//! Pure planning of whether to compact a log and up to which offset, from the store's index entries
//! ([`Piece`]).

use store_adapter::store::Piece;

pub use crate::config::{CompactionRules, WHOLE};

/// A log's state at the time of planning.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Look {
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

/// Builds a [`Plan`] from a log's pieces, in offset order.
#[derive(Debug, Clone)]
pub struct Planner {
    rules: CompactionRules,
    look: Look,
    /// End offset of the last cleanable piece.
    end: i64,
    /// Whether the first uncleanable piece has been reached.
    ended: bool,
    /// Cleanable bytes in sealed files; `open_bytes` counts those in the active file.
    closed_bytes: u64,
    open_bytes: u64,
    first_time: Option<i64>,
    open_time: Option<i64>,
}

impl Planner {
    /// Starts planning at the first dirty offset.
    pub fn new(rules: CompactionRules, look: Look) -> Self {
        Self {
            rules,
            look,
            end: look.clean_upto,
            ended: false,
            closed_bytes: 0,
            open_bytes: 0,
            first_time: None,
            open_time: None,
        }
    }

    /// Adds the next piece, starting from [`Look::clean_upto`].
    pub fn push(&mut self, piece: &Piece) {
        if self.ended || piece.last < self.look.clean_upto {
            return;
        }
        let (rules, look) = (self.rules, self.look);
        let young = look.now_ms.saturating_sub(piece.max_timestamp) < rules.min_lag_ms;
        if piece.base >= look.upto || (rules.min_lag_ms > 0 && young) {
            self.ended = true;
            return;
        }
        self.first_time.get_or_insert(piece.max_timestamp);
        self.end = piece.last.saturating_add(1).min(look.upto);
        if piece.last < look.settled {
            self.closed_bytes = self.closed_bytes.saturating_add(piece.bytes);
        } else {
            self.open_bytes = self.open_bytes.saturating_add(piece.bytes);
            self.open_time.get_or_insert(piece.max_timestamp);
        }
    }

    /// Adds the next part (a run of pieces). Counting it whole gives an upper bound on the
    /// cleanable bytes.
    pub fn push_part(&mut self, part: &Piece) {
        if self.ended || part.last < self.look.clean_upto || part.base >= self.look.upto {
            return;
        }
        if part.last < self.look.settled {
            self.closed_bytes = self.closed_bytes.saturating_add(part.bytes);
        } else {
            self.open_bytes = self.open_bytes.saturating_add(part.bytes);
            self.open_time.get_or_insert(part.max_timestamp);
        }
        // Stop at a part with a piece within `min.compaction.lag.ms`, unless that may be clean.
        let young = self.look.now_ms.saturating_sub(part.max_timestamp) < self.rules.min_lag_ms;
        self.ended = self.rules.min_lag_ms > 0 && young && part.base >= self.look.clean_upto;
    }

    /// Sets the timestamp of the first dirty piece.
    pub fn begins(&mut self, first_time: i64) {
        self.first_time = Some(first_time);
    }

    /// Sets the timestamp of the first piece in the active file.
    pub fn opens(&mut self, open_time: i64) {
        self.open_time = Some(open_time);
    }

    /// Whether nothing is cleanable, regardless of further pieces.
    pub fn is_idle(&self) -> bool {
        self.ended && self.closed_bytes == 0 && self.open_bytes == 0
    }

    /// Returns the plan if `min.cleanable.dirty.ratio` or `max.compaction.lag.ms` is exceeded.
    /// `clean_bytes` is the size of the clean section.
    pub fn finish(&self, clean_bytes: u64) -> Option<Plan> {
        let (rules, look) = (self.rules, self.look);
        let age = |time: Option<i64>| time.map_or(0, |time| look.now_ms.saturating_sub(time));
        let overdue = age(self.first_time) > rules.max_lag_ms;
        let open = self.open_bytes;
        let large = u64::try_from(look.segment_bytes).is_ok_and(|max| open > max);
        let old = age(self.open_time) > look.segment_ms;
        let seal = look.may_seal && open > 0 && (overdue || large || old);
        let dirty = self
            .closed_bytes
            .saturating_add(if seal { open } else { 0 });
        let all = u128::from(dirty.saturating_add(clean_bytes));
        let filthy =
            u128::from(dirty) * u128::from(WHOLE) > all * u128::from(rules.min_dirty_ratio);
        let upto = self.end;
        (dirty > 0 && (overdue || filthy)).then_some(Plan { upto, seal })
    }
}

#[cfg(test)]
mod tests;
