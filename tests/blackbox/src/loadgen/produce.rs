//! One producing connection: an idempotent producer with a bounded number of requests in flight.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use super::engine::{Limits, Peer};
use super::report::Tally;
use super::response;
use super::template::{Stamp, Template};
use super::wire::Wire;

/// When a fixed rate makes the next request due.
#[derive(Debug, Clone, Copy)]
pub(super) struct Schedule {
    pub(super) next: Instant,
    pub(super) interval: Duration,
}

/// A producing connection.
#[derive(Debug)]
pub(super) struct Producer {
    wire: Wire,
    template: Arc<Template>,
    /// Producer ID and epoch; `None` disables idempotence.
    identity: Option<(i64, i16)>,
    /// Next sequence of each partition.
    sequences: Vec<i32>,
    /// Partition of the next batch.
    cursor: usize,
    in_flight_max: usize,
    /// The latency start time of each in-flight request, oldest first.
    in_flight: VecDeque<Instant>,
    /// Correlation ID of the oldest in-flight request.
    oldest: i32,
    schedule: Option<Schedule>,
    stamps: Vec<Stamp>,
}

impl Producer {
    /// A connection to `address` whose first batch goes to partition `cursor`.
    pub(super) fn connect(
        address: &str,
        template: Arc<Template>,
        identity: Option<(i64, i16)>,
        partitions: usize,
        cursor: usize,
        in_flight_max: usize,
        schedule: Option<Schedule>,
    ) -> Result<Self> {
        Ok(Self {
            wire: Wire::connect(address)?,
            template,
            identity,
            sequences: vec![0; partitions],
            cursor: cursor % partitions,
            in_flight_max,
            in_flight: VecDeque::with_capacity(in_flight_max),
            oldest: 0,
            schedule,
            stamps: Vec::new(),
        })
    }

    /// The latency start time for a request sent now; `None` if none is due.
    fn take_due(&mut self, now: Instant, limits: &Limits, issued: u64) -> Option<Instant> {
        let Some(schedule) = &mut self.schedule else {
            return (!limits.is_over(now, issued)).then_some(now);
        };
        // A request that was due before the end is sent even if late: skipping it would hide a
        // stall.
        let due = schedule.next;
        if due > now || limits.is_over(due, issued) {
            return None;
        }
        schedule.next += schedule.interval;
        Some(due)
    }

    fn queue(&mut self, counted_from: Instant) -> Result<()> {
        self.stamps.clear();
        for _ in 0..self.template.batches() {
            let sequence = &mut self.sequences[self.cursor];
            let (producer_id, producer_epoch) = self.identity.unwrap_or((-1, -1));
            let base_sequence = if self.identity.is_some() {
                *sequence
            } else {
                -1
            };
            *sequence = next_sequence(*sequence, self.template.payload.records);
            let partition = i32::try_from(self.cursor)?;
            self.stamps.push(Stamp {
                partition,
                producer_id,
                producer_epoch,
                base_sequence,
            });
            self.cursor = (self.cursor + 1) % self.sequences.len();
        }
        let correlation_id = self
            .oldest
            .wrapping_add(i32::try_from(self.in_flight.len())?);
        let mut glue = self.wire.buffer();
        self.template.patch(&mut glue, correlation_id, &self.stamps);
        self.wire.queue(glue);
        self.in_flight.push_back(counted_from);
        Ok(())
    }
}

/// The sequence after `records` more. It wraps to 0 after 2^31 - 1.
pub(super) fn next_sequence(sequence: i32, records: i32) -> i32 {
    sequence.wrapping_add(records) & i32::MAX
}

impl Peer for Producer {
    fn wire(&mut self) -> &mut Wire {
        &mut self.wire
    }

    fn send(&mut self, now: Instant, limits: &Limits, tally: &mut Tally) -> Result<()> {
        while self.in_flight.len() < self.in_flight_max {
            let Some(counted_from) = self.take_due(now, limits, tally.issued_bytes) else {
                break;
            };
            tally.issued_bytes += self.template.batch_bytes() as u64;
            self.queue(counted_from)?;
        }
        let template = Arc::clone(&self.template);
        self.wire.flush(template.cuts(), &template.payload.bytes)
    }

    fn on_response(&mut self, frame: Range<usize>, now: Instant, tally: &mut Tally) -> Result<()> {
        let frame = self.wire.frame(frame);
        let since = self
            .in_flight
            .pop_front()
            .context("a response with no request in flight")?;
        let received_id = response::correlation_id(frame)?;
        if received_id != self.oldest {
            bail!(
                "expected the response to {}, got that to {received_id}",
                self.oldest
            );
        }
        self.oldest = self.oldest.wrapping_add(1);
        let batches = self.template.batches();
        response::check_produce(frame, batches)?;
        let records = batches as u64 * u64::from(self.template.payload.records.unsigned_abs());
        tally.count(now, since, self.template.batch_bytes() as u64, records);
        Ok(())
    }

    fn due(&self) -> Option<Instant> {
        let has_capacity = self.in_flight.len() < self.in_flight_max;
        self.schedule
            .filter(|_| has_capacity)
            .map(|schedule| schedule.next)
    }

    fn is_done(&self, now: Instant, limits: &Limits, tally: &Tally) -> bool {
        let next = self.schedule.map_or(now, |schedule| schedule.next);
        self.in_flight.is_empty() && limits.is_over(next, tally.issued_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::next_sequence;

    #[test]
    fn sequences_wrap_to_zero() {
        assert_eq!(next_sequence(0, 64), 64);
        assert_eq!(next_sequence(i32::MAX, 1), 0);
        assert_eq!(next_sequence(i32::MAX - 1, 5), 3);
    }
}
