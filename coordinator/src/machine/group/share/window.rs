//! The records that a share group has in flight on one partition, with their locks.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use super::progress::FINISHED;
use super::{Cause, DeadLetters, Progress, Rules};

// Kafka's acknowledgement types. The others are gap (0) and accept (1).
const RELEASE: i8 = 2;
const REJECT: i8 = 3;
const RENEW: i8 = 4;

/// The first and last offset of a range, with one acknowledgement type or one for each offset.
pub type Acknowledgement = (i64, i64, Vec<i8>);
/// Offsets that a member has acquired, and their delivery count.
pub type Acquired = (Range<i64>, i16);

/// Why acknowledgements are rejected. None of them is applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum AckError {
    /// They are malformed, or past the records in flight.
    Invalid,
    /// The member does not hold a record, or may not renew it.
    NotHeld,
}

/// The state of a record.
#[derive(Debug, Clone, PartialEq, Eq)]
struct State {
    /// The deliveries before the current one, `FINISHED`, or a [`Cause::code`].
    deliveries: i16,
    /// The member that holds it, and until when, in monotonic milliseconds.
    lock: Option<(Arc<str>, u64)>,
}

impl State {
    fn unlocked(deliveries: i16) -> Self {
        let lock = None;
        Self { deliveries, lock }
    }

    fn is_available(&self) -> bool {
        self.lock.is_none() && self.deliveries > FINISHED
    }

    fn is_held_by(&self, member: &str) -> bool {
        self.lock.as_ref().is_some_and(|it| *it.0 == *member)
    }

    /// Returns whether this was its last delivery, and no dead letter shows that.
    fn release(&mut self, rules: &Rules) -> bool {
        let deliveries = self.deliveries.saturating_add(1);
        if deliveries < rules.delivery_limit {
            *self = Self::unlocked(deliveries);
        } else {
            self.give_up(Cause::DeliveryLimit, rules);
        }
        self.deliveries == FINISHED
    }

    fn give_up(&mut self, cause: Cause, rules: &Rules) {
        let code = cause.code(self.deliveries.saturating_add(1));
        *self = Self::unlocked(if rules.has_dead_letters {
            code
        } else {
            FINISHED
        });
    }
}

/// What one fetch may still acquire on a partition, and what it has acquired.
#[derive(Debug, Clone)]
pub struct Claim {
    member: Arc<str>,
    records_left: i64,
    /// Whether the limits also apply within a batch.
    is_exact: bool,
    range_size: i64,
    /// Set if it has records that failed repeatedly: their deliveries.
    failures: Option<i16>,
    /// Whether the fetch has any, on this partition or another.
    has_records: bool,
    /// In order of offsets.
    pub acquired: Vec<Acquired>,
}

impl Claim {
    /// Unless `is_exact`, the last batch may exceed `max_records`. A range that has `range_size`
    /// offsets ends with its batch.
    pub fn new(member: Arc<str>, max_records: i64, is_exact: bool, range_size: i64) -> Self {
        Self {
            member,
            records_left: max_records,
            is_exact,
            range_size,
            failures: None,
            has_records: false,
            acquired: Vec::new(),
        }
    }

    /// How many more records it takes.
    pub fn records_left(&self) -> i64 {
        self.records_left
    }

    /// The claim for the fetch's next partition.
    #[must_use]
    pub fn remainder(&self) -> Self {
        Self {
            member: self.member.clone(),
            acquired: Vec::new(),
            ..*self
        }
    }

    /// Isolates a record that makes members fail. From half the delivery limit, `size` records are
    /// delivered without others, in ever smaller parts, and at last one by one.
    fn shrink_for(&mut self, deliveries: i16, size: i64, rules: &Rules) {
        let threshold = (rules.delivery_limit - rules.delivery_limit / 2).max(2);
        let failures = (deliveries >= threshold).then_some(deliveries);
        if failures == self.failures {
            return;
        }
        let allowed = match deliveries {
            _ if self.has_records => 0,
            last if last >= rules.delivery_limit - 1 => 1,
            _ => (size >> (deliveries - threshold + 1).clamp(0, 62)).max(1),
        };
        self.records_left = self.records_left.min(allowed);
        (self.failures, self.is_exact) = (failures, true);
    }

    fn add(&mut self, range: Range<i64>, count: i16) {
        self.records_left -= range.end - range.start;
        self.has_records = true;
        match self.acquired.last_mut() {
            Some((last, last_count))
                if (last.end, *last_count) == (range.start, count)
                    && last.end - last.start < self.range_size =>
            {
                last.end = range.end;
            }
            _ => self.acquired.push((range, count)),
        }
    }
}

/// The offsets from a group's first unfinished record to the last one that it has seen.
#[derive(Debug, Clone)]
pub struct Window {
    /// Each state applies from its offset to the next one's, or to `end`.
    states: BTreeMap<i64, State>,
    end: i64,
    is_unsaved: bool,
    /// Set when records are archived at the delivery limit, for the caller to report and clear.
    pub has_given_up: bool,
}

impl Window {
    /// A window without locks.
    pub fn new(progress: &Progress) -> Self {
        let states = progress.spans().map(|it| (it.0, State::unlocked(it.2)));
        Self {
            states: states.collect(),
            end: progress.end(),
            is_unsaved: false,
            has_given_up: false,
        }
    }

    /// The progress to store, if it has changed since the last call.
    pub fn take_unsaved(&mut self) -> Option<Progress> {
        std::mem::take(&mut self.is_unsaved).then(|| {
            let mut progress = Progress::at(self.start());
            for (range, state) in self.spans(self.start()..self.end) {
                progress.ranges.pop_if(|it| it.1 == state.deliveries);
                progress.ranges.push((range.end, state.deliveries));
            }
            progress.ranges.pop_if(|it| it.1 == 0);
            progress
        })
    }

    /// The first offsets from `from` on that can be acquired, whether or not the log has them.
    pub fn available(&self, from: i64, rules: &Rules) -> Option<Acquired> {
        let mut spans = self.spans(from..self.end);
        if let Some((range, state)) = spans.find(|it| it.1.is_available()) {
            return Some((range, state.deliveries));
        }
        // Pending dead letters have a limit of their own, so that a few do not hold the group up.
        let max = i64::from(rules.max_locks);
        let first = self.states.iter().find(|it| it.1.deliveries > FINISHED);
        let unseen = self.end..first.map_or(self.end, |it| *it.0).saturating_add(max);
        let is_paused = || self.dead_letters().map(|it| it.count()).sum::<i64>() >= max;
        (from <= self.end && !unseen.is_empty() && !is_paused()).then_some((unseen, 0))
    }

    /// Internal: the records whose dead letters have yet to be written.
    #[doc(hidden)]
    pub fn dead_letters(&self) -> impl Iterator<Item = DeadLetters> {
        (self.spans(0..self.end))
            .filter_map(|(offsets, it)| DeadLetters::decode(offsets, it.deliveries))
    }

    /// Internal: finishes records whose dead letters are durable.
    #[doc(hidden)]
    pub fn settle(&mut self, written: impl Iterator<Item = Range<i64>>) {
        for offsets in written {
            self.archive(offsets, |it| it.deliveries < FINISHED);
        }
        self.merge();
    }

    /// Locks available records for a claim. `batches` are the offsets of all deliverable batches in
    /// `read`, so the offsets between them are archived.
    pub fn acquire(
        &mut self,
        (read, batches): (Range<i64>, impl Iterator<Item = Range<i64>>),
        claim: &mut Claim,
        rules: &Rules,
        now_ms: u64,
    ) {
        let lock = Some((claim.member.clone(), now_ms + u64::from(rules.lock_ms)));
        let mut at = read.start;
        for batch in batches.chain(std::iter::once(read.end..read.end)) {
            if at > self.end {
                break;
            }
            self.archive(at..batch.start, State::is_available);
            if claim.records_left <= 0 {
                break;
            }
            while let Some((free, deliveries)) = self.available(at, rules) {
                at = free.start;
                if at >= batch.end {
                    break;
                }
                let size = (free.end - at).max(batch.end - batch.start);
                claim.shrink_for(deliveries, size, rules);
                let end = batch.end.min(match claim.is_exact {
                    true => free.end.min(at + claim.records_left),
                    false if at == self.end => batch.end,
                    false => free.end,
                });
                if end <= at {
                    break;
                }
                self.update(at..end, |it| it.lock.clone_from(&lock));
                claim.add(at..end, deliveries.saturating_add(1));
            }
            at = at.max(batch.end);
        }
        self.merge();
    }

    /// Whether the member still holds everything that it has claimed.
    pub fn is_held(&self, claim: &Claim) -> bool {
        (claim.acquired.iter())
            .all(|it| it.0.start >= self.start() && self.holds(&claim.member, it.0.clone()))
    }

    /// Unlocks records that were never sent, without counting a delivery.
    pub fn undo(&mut self, claim: &Claim) {
        for (range, _) in &claim.acquired {
            self.update(range.clone(), |it| {
                it.lock.take_if(|it| it.0 == claim.member);
            });
        }
        self.merge();
    }

    /// Checks the form of acknowledgements. `renews` is the request's flag that it has renewals.
    pub fn validate(acks: &[Acknowledgement], renews: bool) -> Result<(), AckError> {
        let allowed = 0..RENEW + i8::from(renews);
        let is_valid = |(first, last, types): &Acknowledgement| {
            (0..=*last).contains(first)
                && *last < i64::MAX
                && (types.len() == 1 || types.len() as u64 == last.abs_diff(*first) + 1)
                && types.iter().all(|it| allowed.contains(it))
        };
        let is_ordered = acks.is_sorted_by(|a, b| a.1 < b.0);
        (is_ordered && acks.iter().all(is_valid))
            .then_some(())
            .ok_or(AckError::Invalid)
    }

    /// Applies validated acknowledgements. Those below the start offset are ignored, unless the
    /// group has dead letters: success would then misreport which records get one.
    pub fn acknowledge(
        &mut self,
        member: &str,
        acks: &[Acknowledgement],
        rules: &Rules,
        now_ms: u64,
    ) -> Result<(), AckError> {
        for (first, last, types) in acks {
            if *last >= self.end && !self.states.is_empty() {
                return Err(AckError::Invalid);
            }
            let is_allowed = rules.may_renew || !types.contains(&RENEW);
            let is_late = rules.has_dead_letters && *first < self.start();
            if *last >= self.end || is_late || !is_allowed || !self.holds(member, *first..last + 1)
            {
                return Err(AckError::NotHeld);
            }
        }
        let (deadline, mut gave_up) = (now_ms + u64::from(rules.lock_ms), false);
        for (first, last, types) in acks {
            let mut at = *first;
            for run in types.chunk_by(i8::eq) {
                let end = match types.len() {
                    1 => last + 1,
                    _ => at.saturating_add_unsigned(run.len() as u64),
                };
                self.update(at..end, |it| match (run[0], &mut it.lock) {
                    (RENEW, Some(lock)) => lock.1 = deadline,
                    (REJECT, _) => it.give_up(Cause::Rejected, rules),
                    (RELEASE, _) => gave_up |= it.release(rules),
                    _ => *it = State::unlocked(FINISHED),
                });
                at = end;
            }
        }
        self.has_given_up |= gave_up;
        self.merge();
        Ok(())
    }

    /// Releases the locks that `ends` selects by member and deadline. Returns whether it found any.
    pub fn release(&mut self, ends: impl Fn(&str, u64) -> bool, rules: &Rules) -> bool {
        let (mut found, mut gave_up) = (false, false);
        self.update(0..self.end, |it| {
            if it.lock.as_ref().is_some_and(|it| ends(&it.0, it.1)) {
                gave_up |= it.release(rules);
                found = true;
            }
        });
        self.has_given_up |= gave_up;
        self.merge();
        found
    }

    /// When the first lock expires, in monotonic milliseconds.
    pub fn next_expiry(&self) -> Option<u64> {
        self.states
            .values()
            .filter_map(|it| Some(it.lock.as_ref()?.1))
            .min()
    }

    /// Archives the records that were deleted from the log, unless they await a dead letter.
    pub fn advance(&mut self, log_start: i64) {
        self.archive(0..log_start, |it| it.deliveries > FINISHED);
    }

    /// Internal: like [`Self::advance`], but a group with dead letters keeps its locks, because
    /// their members may yet reject the records.
    #[doc(hidden)]
    pub fn follow_log_start(&mut self, log_start: i64, rules: &Rules) {
        if rules.has_dead_letters {
            self.archive(0..log_start, State::is_available);
        } else {
            self.advance(log_start);
        }
    }

    fn start(&self) -> i64 {
        self.states.first_key_value().map_or(self.end, |it| *it.0)
    }

    fn holds(&self, member: &str, range: Range<i64>) -> bool {
        self.spans(range).all(|it| it.1.is_held_by(member))
    }

    /// The states of the offsets that are both in `range` and in the window.
    fn spans(&self, range: Range<i64>) -> impl Iterator<Item = (Range<i64>, &State)> {
        let first = self.states.range(..=range.start).next_back();
        let states = self.states.range(first.map_or(range.start, |it| *it.0)..);
        let ends = states.clone().skip(1).map(|it| *it.0).chain([self.end]);
        (states.zip(ends))
            .map(move |((start, state), end)| (range.start.max(*start)..range.end.min(end), state))
            .take_while(|it| !it.0.is_empty())
    }

    fn archive(&mut self, range: Range<i64>, applies: fn(&State) -> bool) {
        self.update(range, |it| {
            if applies(it) {
                *it = State::unlocked(FINISHED);
            }
        });
    }

    /// Changes the states of a range, which may extend the window, and advances the start offset.
    fn update(&mut self, range: Range<i64>, mut change: impl FnMut(&mut State)) {
        let range = range.start.max(self.start())..range.end;
        if range.is_empty() {
            return;
        }
        if range.end > self.end {
            self.states.insert(self.end, State::unlocked(0));
            self.end = range.end;
        }
        for edge in [range.start, range.end]
            .into_iter()
            .filter(|it| *it < self.end)
        {
            if let Some((_, state)) = self.states.range(..=edge).next_back() {
                self.states.insert(edge, state.clone());
            }
        }
        for (_, state) in self.states.range_mut(range) {
            let before = state.deliveries;
            change(state);
            self.is_unsaved |= state.deliveries != before;
        }
        while let Some(first) = self.states.first_entry()
            && first.get().deliveries == FINISHED
        {
            first.remove();
        }
    }

    fn merge(&mut self) {
        let mut previous = None;
        (self.states).retain(|_, it| previous.replace(it.clone()).as_ref() != Some(it));
    }
}
