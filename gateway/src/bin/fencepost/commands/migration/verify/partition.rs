//! The verdict on one partition, from its bounds and its records.

use std::collections::BTreeMap;

use super::records::{Reading, Stopped};
use super::{Match, Sides, Verify};
use crate::client::remote::Bounds;
use crate::client::topics::Place;
use crate::output::Failure;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Outcome {
    /// With the number of committed records.
    Equal(u64),
    Different(String),
    /// RIGHT lacks the newest records: a difference, unless it is catching up.
    Behind(String),
    /// An open transaction hides records.
    Open(String),
    Unreadable(String),
}

/// A partition and its copy.
#[derive(Debug)]
pub(super) struct Pair {
    pub(super) left: Place,
    pub(super) right: Place,
    pub(super) is_compacted: bool,
    pub(super) ignores_time: bool,
    /// The latest bounds of LEFT and RIGHT. RIGHT's are read first, so it cannot be ahead.
    pub(super) bounds: Result<[Bounds; 2], Failure>,
    /// The first bounds read. Records appended to LEFT later need not be on RIGHT.
    initial: Option<[Bounds; 2]>,
    /// Group offsets on LEFT, each with the offset of the same record on RIGHT once it is known.
    pub(super) watched: BTreeMap<i64, Option<i64>>,
    pub(super) outcome: Outcome,
    pub(super) note: Option<String>,
}

/// Updates the bounds of `pairs`.
pub(super) async fn measure(sides: &mut Sides, pairs: &mut [&mut Pair]) {
    let right = sides
        .right
        .bounds(pairs.iter().map(|pair| &pair.right))
        .await;
    let left = sides.left.bounds(pairs.iter().map(|pair| &pair.left)).await;
    for pair in pairs {
        let both = (left[&pair.left].clone(), right[&pair.right].clone());
        pair.bounds = both.0.and_then(|left| Ok([left, both.1?]));
        pair.initial = pair.initial.or(pair.bounds.clone().ok());
    }
}

impl Pair {
    pub(super) fn new(left: Place, right: Place) -> Self {
        let unread = "it was not read".to_owned();
        Self {
            left,
            right,
            is_compacted: false,
            ignores_time: false,
            bounds: Err(Failure::Refused(unread.clone())),
            initial: None,
            watched: BTreeMap::new(),
            outcome: Outcome::Unreadable(unread),
            note: None,
        }
    }

    /// LEFT's first high watermark.
    pub(super) fn goal(&self) -> i64 {
        self.initial.map_or(0, |[left, _]| left.end)
    }

    pub(super) fn has_settled(&self) -> bool {
        self.bounds
            .iter()
            .flatten()
            .all(|bounds| bounds.stable >= self.goal())
    }

    pub(super) fn has_right_moved(&self) -> bool {
        matches!((&self.bounds, self.initial), (Ok(now), Some(first)) if now[1].end != first[1].end)
    }

    /// Whether comparing again later may give another outcome.
    pub(super) fn may_improve(&self, pairing: Match) -> bool {
        match self.outcome {
            Outcome::Behind(_) | Outcome::Open(_) => pairing == Match::Content,
            Outcome::Unreadable(_) => self.bounds.is_ok(),
            Outcome::Equal(_) | Outcome::Different(_) => false,
        }
    }

    pub(super) async fn compare(&mut self, verify: &Verify, sides: &mut Sides) {
        let outcome = match (self.bounds.clone(), verify.pairing) {
            (Err(failure), _) => Err(failure),
            (Ok(bounds), Match::Offset) => self.by_offset(verify, sides, bounds).await,
            (Ok(bounds), Match::Content) => self.by_content(verify, sides, bounds).await,
        };
        self.outcome = outcome.unwrap_or_else(|failure| Outcome::Unreadable(failure.to_string()));
    }

    async fn by_offset(
        &mut self,
        verify: &Verify,
        sides: &mut Sides,
        [left, right]: [Bounds; 2],
    ) -> Result<Outcome, Failure> {
        let starts = format!(
            "LEFT starts at offset {}, RIGHT at {}",
            left.start, right.start
        );
        // Compaction may empty the start of a log, so a compacted log is compared by key instead.
        if right.start > left.start && !self.is_compacted {
            return Ok(Outcome::Different(starts));
        }
        self.note = (right.start != left.start).then_some(starts);
        let end = self.goal().min(left.stable).min(right.stable);
        let ranges = [left.start..end, left.start.max(right.start)..end];
        let by_bounds = verdict_of_bounds(self.goal(), left, right);
        let mut reading = Reading {
            verify,
            sides,
            pair: self,
            ranges,
        };
        let compared = reading.by_offset().await?;
        let compared = match compared {
            // A comparison by key is valid only if both sides have the newest records.
            Ok((paired, true)) if by_bounds.is_none() => {
                reading.ranges[0].end = left.stable;
                reading.ranges[1].end = right.stable;
                reading.by_key(paired).await?
            }
            compared => compared.map(|(paired, _)| paired),
        };
        Ok(match (compared, by_bounds) {
            (Err(why), _) => Outcome::Different(why),
            (Ok(records), None) => Outcome::Equal(records),
            (Ok(_), Some(Outcome::Different(why))) => {
                let extra = left.end.max(right.start)..right.stable;
                Outcome::Different(why + &reading.show_first([0..0, extra]).await)
            }
            (Ok(_), Some(Outcome::Behind(why))) => {
                let missing = right.end.max(left.start)..left.stable;
                Outcome::Behind(why + &reading.show_first([missing, 0..0]).await)
            }
            (Ok(_), Some(outcome)) => outcome,
        })
    }

    async fn by_content(
        &mut self,
        verify: &Verify,
        sides: &mut Sides,
        [left, right]: [Bounds; 2],
    ) -> Result<Outcome, Failure> {
        let open = open_transaction([(left, self.goal()), (right, right.end)]);
        let is_compacted = self.is_compacted;
        let ranges = [left.start..left.stable, right.start..right.stable];
        let mut reading = Reading {
            verify,
            sides,
            pair: self,
            ranges,
        };
        let (stopped, first) = match reading.in_order().await? {
            Ok(records) => {
                // On a busy copy some transaction is always open, after all that was compared.
                let hides = left.stable < self.goal() || left.end == self.goal();
                return Ok(open.filter(|_| hides).unwrap_or(Outcome::Equal(records)));
            }
            Err(difference) => difference,
        };
        if let (Some(open), true) = (open, is_compacted || stopped != Stopped::Difference) {
            return Ok(open);
        }
        if is_compacted {
            return Ok(reading
                .by_key(0)
                .await?
                .map_or_else(Outcome::Behind, Outcome::Equal));
        }
        let why = format!("{first}; {}", reading.count_differences().await?);
        Ok(match stopped {
            Stopped::EndOfRight => Outcome::Behind(why),
            Stopped::EndOfLeft | Stopped::Difference => Outcome::Different(why),
        })
    }
}

/// The outcome that the bounds imply if all compared records are equal; `None` if they agree.
fn verdict_of_bounds(goal: i64, left: Bounds, right: Bounds) -> Option<Outcome> {
    let ends = format!("LEFT ends at offset {}, RIGHT at {}", left.end, right.end);
    if right.end > left.end {
        Some(Outcome::Different(format!(
            "RIGHT has extra offsets: {ends}"
        )))
    } else if right.end < goal {
        Some(Outcome::Behind(format!(
            "offset {} is missing on RIGHT: {ends}",
            right.end
        )))
    } else {
        open_transaction([(left, goal), (right, goal)])
    }
}

/// Finds a side whose last stable offset is below the required offset given with its bounds.
fn open_transaction(sides: [(Bounds, i64); 2]) -> Option<Outcome> {
    let mut named = sides.into_iter().zip(["LEFT", "RIGHT"]);
    let ((bounds, _), side) = named.find(|((bounds, goal), _)| bounds.stable < *goal)?;
    let offset = bounds.stable;
    Some(Outcome::Open(format!(
        "a transaction is open on {side} from offset {offset}; verify again after it ends"
    )))
}
