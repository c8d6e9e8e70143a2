//! The fetch loop: reads each partition up to its stop offset and prints the records.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::ops::ControlFlow;
use std::time::Duration;

use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::{BrokerId, FetchRequest, TopicName};

use super::format::{At, Printer};
use super::places::{Range, outside};
use super::written;
use crate::client::batches::{self, Look, Seen};
use crate::client::ends::{EARLIEST, Isolation, LATEST, at};
use crate::client::topics::{Cluster, Place, text};
use crate::client::{Client, RETRY_PAUSE, passes};
use crate::output::{Failure, check, complain};

/// The last Fetch version that identifies topics by name instead of ID.
const BY_NAME: i16 = 12;
/// Total fetch wait per pass, divided among the requests.
const WAIT: Duration = Duration::from_millis(500);
/// Maximum bytes per Fetch response, unless a single batch is larger.
const ANSWER_LEN: i32 = 8 << 20;
/// Maximum bytes per partition in a response.
const PARTITION_LEN: i32 = 1 << 20;
/// OFFSET_OUT_OF_RANGE.
const OUT_OF_RANGE: i16 = 1;

/// Why reading ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ended {
    /// All requested records were printed.
    Done,
    /// The output pipe was closed.
    OutputClosed,
}

/// The fetch state of one partition.
#[derive(Debug, Clone, Copy)]
struct Reading {
    next: i64,
    stop: i64,
    /// Whether the position has reached the last stable offset.
    is_stable_read: bool,
}

/// Reads the selected partitions of one topic.
#[derive(Debug)]
pub(super) struct Reader {
    topic: String,
    partitions: BTreeMap<i32, Reading>,
    isolation: Isolation,
    shows_all: bool,
    /// Records that may still be printed.
    left: Option<u64>,
    /// Rotates the partition order in requests, so that no partition starves.
    turn: usize,
}

/// The outcome of fetching a partition.
enum Step {
    Read,
    /// Refresh the metadata and retry.
    Again(Failure),
    /// The fetch offset of this partition is out of range.
    OutOfRange(i32),
    Ended(Ended),
}

impl Reader {
    pub(super) fn new(
        topic: &str,
        ranges: &BTreeMap<Place, Range>,
        isolation: Isolation,
        shows_all: bool,
        count: Option<u64>,
    ) -> Self {
        let partitions = ranges.iter().map(|((_, partition), range)| {
            let reading = Reading {
                next: range.from,
                stop: range.stop,
                is_stable_read: false,
            };
            (*partition, reading)
        });
        Self {
            topic: topic.to_owned(),
            partitions: partitions.collect(),
            isolation,
            shows_all,
            left: count,
            turn: 0,
        }
    }

    /// Reads until all requested records are printed.
    ///
    /// # Errors
    /// If a retriable error persists, unless `never_gives_up` is set and the topic still exists.
    pub(super) async fn run(
        &mut self,
        client: &mut Client,
        printer: &Printer,
        out: &mut impl Write,
        never_gives_up: bool,
    ) -> Result<Ended, Failure> {
        let (mut good, mut has_warned) = (client.monotonic(), false);
        let topic = [self.topic.clone()];
        let mut cluster = Cluster::ask(client, Some(&topic)).await?;
        let topic_id = cluster.topic_id(&self.topic);
        client.remember(cluster.brokers.values());
        loop {
            if self.left == Some(0) || self.partitions.values().all(|p| p.next >= p.stop) {
                return Ok(Ended::Done);
            }
            let step = match self.round(client, &cluster, printer, out).await {
                Ok(step) => step,
                Err(failure @ (Failure::Unreachable(_) | Failure::TimedOut(_))) => {
                    Step::Again(failure)
                }
                Err(failure) => return Err(failure),
            };
            // Flush now, because the next step may block or fail.
            match out.flush() {
                Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                    return Ok(Ended::OutputClosed);
                }
                flushed => written(flushed)?,
            }
            match step {
                Step::Read => (good, has_warned) = (client.monotonic(), false),
                Step::Ended(ended) => return Ok(ended),
                Step::OutOfRange(index) => {
                    let place = (self.topic.clone(), index);
                    let next = self.partitions.get(&index).map_or(0, |p| p.next);
                    // Query the valid range for the error message; the Fetch error lacks it.
                    let (start, end) = bounds(client, &cluster, &place).await?;
                    return Err(Failure::Refused(outside(&place, next, start, end)));
                }
                Step::Again(failure) => {
                    if client.monotonic().saturating_sub(good) >= client.retry_time() {
                        if !never_gives_up || cluster.partitions.is_empty() {
                            return Err(failure);
                        }
                        if !std::mem::replace(&mut has_warned, true) {
                            complain(&format!("warning: {failure}; retrying"));
                        }
                    }
                    client.pause(RETRY_PAUSE).await;
                    // If the metadata refresh fails, the next pass reports the problem.
                    if let Ok(found) = Cluster::look(client, Some(&topic), false).await {
                        client.remember(found.brokers.values());
                        cluster = found;
                    }
                    let id = cluster.topic_id(&self.topic);
                    if !id.is_nil() && !topic_id.is_nil() && id != topic_id {
                        let why = format!("topic {} was deleted and created again", self.topic);
                        return Err(Failure::Refused(why));
                    }
                }
            }
        }
    }

    /// Sends one Fetch per leader, or two if its partitions need different isolation levels.
    async fn round(
        &mut self,
        client: &mut Client,
        cluster: &Cluster,
        printer: &Printer,
        out: &mut impl Write,
    ) -> Result<Step, Failure> {
        let mut asked: BTreeMap<(i32, i8), Vec<i32>> = BTreeMap::new();
        for (partition, reading) in &self.partitions {
            if reading.next >= reading.stop {
                continue;
            }
            let place = (self.topic.clone(), *partition);
            let leader = cluster.partitions.get(&place).map(|held| held.leader);
            if let Err(failure) = cluster.leader(&place) {
                return Ok(Step::Again(failure));
            }
            // Only `read_committed` responses list aborted transactions.
            let level = if self.shows_all && !reading.is_stable_read {
                Isolation::ReadCommitted
            } else {
                self.isolation
            };
            let key = (leader.unwrap_or(-1), level.level());
            asked.entry(key).or_default().push(*partition);
        }
        self.turn = self.turn.wrapping_add(1);
        let share = u32::try_from(asked.len()).unwrap_or(1).max(1);
        let wait = (WAIT / share).min(client.patience() / 2);
        for ((leader, level), mut partitions) in asked {
            let count = partitions.len().max(1);
            partitions.rotate_left(self.turn % count);
            let address = cluster.broker(leader)?;
            let request = self.request(&partitions, level, wait);
            let answer = client
                .call_upto(Some(address), BY_NAME, |_| request)
                .await?;
            check(answer.error_code, || format!("Fetch from {address}"))?;
            for data in answer.responses.iter().flat_map(|topic| &topic.partitions) {
                let step = self.partition(data, level, leader, printer, out)?;
                if !matches!(step, Step::Read) {
                    return Ok(step);
                }
            }
        }
        Ok(Step::Read)
    }

    fn request(&self, partitions: &[i32], level: i8, wait: Duration) -> FetchRequest {
        let partitions = partitions.iter().filter_map(|index| {
            let reading = self.partitions.get(index)?;
            let asked = FetchPartition::default()
                .with_partition(*index)
                .with_current_leader_epoch(-1)
                .with_fetch_offset(reading.next)
                .with_log_start_offset(-1)
                .with_partition_max_bytes(PARTITION_LEN);
            Some(asked)
        });
        let topic = FetchTopic::default()
            .with_topic(TopicName(text(&self.topic)))
            .with_partitions(partitions.collect());
        FetchRequest::default()
            .with_replica_id(BrokerId(-1))
            .with_max_wait_ms(i32::try_from(wait.as_millis()).unwrap_or(i32::MAX))
            .with_min_bytes(1)
            .with_max_bytes(ANSWER_LEN)
            .with_isolation_level(level)
            .with_session_epoch(-1)
            .with_topics(vec![topic])
    }

    /// Prints one partition's records from a Fetch response.
    fn partition(
        &mut self,
        data: &PartitionData,
        level: i8,
        leader: i32,
        printer: &Printer,
        out: &mut impl Write,
    ) -> Result<Step, Failure> {
        let index = data.partition_index;
        let Some(reading) = self.partitions.get(&index).copied() else {
            return Ok(Step::Read);
        };
        if data.error_code == OUT_OF_RANGE {
            return Ok(Step::OutOfRange(index));
        }
        if let Err(failure) = check(data.error_code, || format!("{}-{index}", self.topic)) {
            return if passes(data.error_code) {
                Ok(Step::Again(failure))
            } else {
                Err(failure)
            };
        }
        let stable = data.last_stable_offset;
        let beyond = reading.next >= stable;
        let is_committed = level == Isolation::ReadCommitted.level();
        if self.shows_all && !is_committed && !beyond {
            // The last stable offset advanced. Refetch with `read_committed` to get the aborted
            // transactions.
            self.set(index, reading.next, false);
            return Ok(Step::Read);
        }
        let look = self.look(data, &reading);
        let at = At {
            topic: &self.topic,
            partition: index,
            leader,
        };
        let mut left = self.left;
        let mut printed = Ok(());
        let show = |seen: &Seen<'_>| {
            if left == Some(0) {
                return ControlFlow::Break(());
            }
            printed = printer.print(out, at, seen);
            left = left.map(|left| left - 1);
            if printed.is_err() || left == Some(0) {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        };
        let records = data.records.clone().unwrap_or_default();
        let next = batches::read(records, &look, show);
        let next =
            next.map_err(|why| Failure::Refused(format!("{}-{index}, {why}", self.topic)))?;
        self.left = left;
        match printed {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                return Ok(Step::Ended(Ended::OutputClosed));
            }
            printed => written(printed)?,
        }
        let to_end = self.isolation == Isolation::ReadUncommitted;
        self.set(index, next, to_end && next >= stable);
        if self.left == Some(0) {
            return Ok(Step::Ended(Ended::Done));
        }
        Ok(Step::Read)
    }

    fn look(&self, data: &PartitionData, reading: &Reading) -> Look {
        Look {
            position: reading.next,
            stop: reading.stop,
            stable: data.last_stable_offset,
            aborted: batches::aborted(data),
            shows_all: self.shows_all,
        }
    }

    fn set(&mut self, index: i32, next: i64, is_stable_read: bool) {
        if let Some(reading) = self.partitions.get_mut(&index) {
            reading.next = next;
            reading.is_stable_read = is_stable_read;
        }
    }
}

/// Returns the start and end offsets of a partition.
async fn bounds(
    client: &mut Client,
    cluster: &Cluster,
    place: &Place,
) -> Result<(i64, i64), Failure> {
    let leaders = cluster.leaders();
    let mut bounds = [0; 2];
    for (bound, time) in bounds.iter_mut().zip([EARLIEST, LATEST]) {
        let found = at(client, &leaders, [place], time).await?;
        *bound = found.get(place).copied().flatten().unwrap_or(0);
    }
    let [start, end] = bounds;
    Ok((start, end))
}
