//! The fetch loop: reads each partition up to its stop offset and prints the records.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::ops::ControlFlow;
use std::time::Duration;

use gateway::client::batches::{self, FetchedRecord, ReadOptions};
use gateway::client::list_offsets::{EARLIEST, Isolation, LATEST, offsets_at};
use gateway::client::topics::{Cluster, PartitionId, str_bytes};
use gateway::client::{Client, RETRY_BACKOFF, is_retriable};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::{BrokerId, FetchRequest, TopicName};

use super::check_write;
use super::format::{Printer, RecordSource};
use super::ranges::{Range, out_of_range_message};
use crate::output::{Failure, check, print_diagnostic};

/// The last Fetch version that identifies topics by name instead of ID.
const FETCH_VERSION_MAX: i16 = 12;
/// Total fetch wait per pass, divided among the requests.
const WAIT: Duration = Duration::from_millis(500);
/// Maximum bytes per Fetch response, unless a single batch is larger.
const FETCH_MAX_BYTES: i32 = 8 << 20;
/// Maximum bytes per partition in a response.
const PARTITION_MAX_BYTES: i32 = 1 << 20;
/// OFFSET_OUT_OF_RANGE.
const OUT_OF_RANGE: i16 = 1;

/// Why reading ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StopReason {
    /// All requested records were printed.
    Done,
    /// The output pipe was closed.
    OutputClosed,
}

/// The fetch state of one partition.
#[derive(Debug, Clone, Copy)]
struct FetchState {
    next: i64,
    stop: i64,
    /// Whether the position has reached the last stable offset.
    reached_lso: bool,
}

/// Reads the selected partitions of one topic.
#[derive(Debug)]
pub(super) struct Reader {
    topic: String,
    partitions: BTreeMap<i32, FetchState>,
    isolation: Isolation,
    shows_all: bool,
    /// Records that may still be printed.
    remaining: Option<u64>,
    /// Rotates the partition order in requests, so that no partition starves.
    rotation: usize,
}

/// The outcome of fetching a partition.
enum Step {
    Read,
    /// Refresh the metadata and retry.
    Retry(Failure),
    /// The fetch offset of this partition is out of range.
    OutOfRange(i32),
    Ended(StopReason),
}

impl Reader {
    pub(super) fn new(
        topic: &str,
        ranges: &BTreeMap<PartitionId, Range>,
        isolation: Isolation,
        shows_all: bool,
        count: Option<u64>,
    ) -> Self {
        let partitions = ranges.iter().map(|((_, partition), range)| {
            let state = FetchState {
                next: range.from,
                stop: range.stop,
                reached_lso: false,
            };
            (*partition, state)
        });
        Self {
            topic: topic.to_owned(),
            partitions: partitions.collect(),
            isolation,
            shows_all,
            remaining: count,
            rotation: 0,
        }
    }

    /// Reads until all requested records are printed.
    ///
    /// # Errors
    /// If a retriable error persists, unless `retry_forever` is set and the topic still exists.
    pub(super) async fn run(
        &mut self,
        client: &mut Client,
        printer: &Printer,
        out: &mut impl Write,
        retry_forever: bool,
    ) -> Result<StopReason, Failure> {
        let (mut last_success, mut has_warned) = (client.monotonic(), false);
        let topic = [self.topic.clone()];
        let mut cluster = Cluster::load_checked(client, Some(&topic)).await?;
        let topic_id = cluster.topic_id(&self.topic);
        client.add_bootstrap(cluster.brokers.values());
        loop {
            if self.remaining == Some(0) || self.partitions.values().all(|p| p.next >= p.stop) {
                return Ok(StopReason::Done);
            }
            let step = match self.fetch_once(client, &cluster, printer, out).await {
                Ok(step) => step,
                Err(failure @ (Failure::Unreachable(_) | Failure::TimedOut(_))) => {
                    Step::Retry(failure)
                }
                Err(failure) => return Err(failure),
            };
            // Flush now, because the next step may block or fail.
            match out.flush() {
                Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                    return Ok(StopReason::OutputClosed);
                }
                flushed => check_write(flushed)?,
            }
            match step {
                Step::Read => (last_success, has_warned) = (client.monotonic(), false),
                Step::Ended(ended) => return Ok(ended),
                Step::OutOfRange(index) => {
                    let tp = (self.topic.clone(), index);
                    let next = self.partitions.get(&index).map_or(0, |p| p.next);
                    // Query the valid range for the error message; the Fetch error lacks it.
                    let (start, end) = bounds(client, &cluster, &tp).await?;
                    return Err(Failure::Rejected(out_of_range_message(
                        &tp, next, start, end,
                    )));
                }
                Step::Retry(failure) => {
                    if client.monotonic().saturating_sub(last_success) >= client.retry_timeout() {
                        if !retry_forever || cluster.partitions.is_empty() {
                            return Err(failure);
                        }
                        if !std::mem::replace(&mut has_warned, true) {
                            print_diagnostic(&format!("warning: {failure}; retrying"));
                        }
                    }
                    client.sleep(RETRY_BACKOFF).await;
                    // If the metadata refresh fails, the next pass reports the problem.
                    if let Ok(found) = Cluster::load(client, Some(&topic), false).await {
                        client.add_bootstrap(found.brokers.values());
                        cluster = found;
                    }
                    let id = cluster.topic_id(&self.topic);
                    if !id.is_nil() && !topic_id.is_nil() && id != topic_id {
                        let why = format!("topic {} was deleted and created again", self.topic);
                        return Err(Failure::Rejected(why));
                    }
                }
            }
        }
    }

    /// Sends one Fetch per leader, or two if its partitions need different isolation levels.
    async fn fetch_once(
        &mut self,
        client: &mut Client,
        cluster: &Cluster,
        printer: &Printer,
        out: &mut impl Write,
    ) -> Result<Step, Failure> {
        let mut by_leader: BTreeMap<(i32, i8), Vec<i32>> = BTreeMap::new();
        for (partition, state) in &self.partitions {
            if state.next >= state.stop {
                continue;
            }
            let tp = (self.topic.clone(), *partition);
            let leader = cluster.partitions.get(&tp).map(|info| info.leader);
            if let Err(error) = cluster.leader(&tp) {
                return Ok(Step::Retry(error.into()));
            }
            // Only `read_committed` responses list aborted transactions.
            let level = if self.shows_all && !state.reached_lso {
                Isolation::ReadCommitted
            } else {
                self.isolation
            };
            let key = (leader.unwrap_or(-1), level.level());
            by_leader.entry(key).or_default().push(*partition);
        }
        self.rotation = self.rotation.wrapping_add(1);
        let request_count = u32::try_from(by_leader.len()).unwrap_or(1).max(1);
        let wait = (WAIT / request_count).min(client.timeout() / 2);
        for ((leader, level), mut partitions) in by_leader {
            let count = partitions.len().max(1);
            partitions.rotate_left(self.rotation % count);
            let address = cluster.broker(leader)?;
            let request = self.request(&partitions, level, wait);
            let response = client
                .call_upto(Some(address), FETCH_VERSION_MAX, |_| request)
                .await?;
            check(response.error_code, || format!("Fetch from {address}"))?;
            for data in response
                .responses
                .iter()
                .flat_map(|topic| &topic.partitions)
            {
                let step = self.print_partition(data, level, leader, printer, out)?;
                if !matches!(step, Step::Read) {
                    return Ok(step);
                }
            }
        }
        Ok(Step::Read)
    }

    fn request(&self, partitions: &[i32], level: i8, wait: Duration) -> FetchRequest {
        let partitions = partitions.iter().filter_map(|index| {
            let state = self.partitions.get(index)?;
            let partition = FetchPartition::default()
                .with_partition(*index)
                .with_current_leader_epoch(-1)
                .with_fetch_offset(state.next)
                .with_log_start_offset(-1)
                .with_partition_max_bytes(PARTITION_MAX_BYTES);
            Some(partition)
        });
        let topic = FetchTopic::default()
            .with_topic(TopicName(str_bytes(&self.topic)))
            .with_partitions(partitions.collect());
        FetchRequest::default()
            .with_replica_id(BrokerId(-1))
            .with_max_wait_ms(i32::try_from(wait.as_millis()).unwrap_or(i32::MAX))
            .with_min_bytes(1)
            .with_max_bytes(FETCH_MAX_BYTES)
            .with_isolation_level(level)
            .with_session_epoch(-1)
            .with_topics(vec![topic])
    }

    /// Prints one partition's records from a Fetch response.
    fn print_partition(
        &mut self,
        data: &PartitionData,
        level: i8,
        leader: i32,
        printer: &Printer,
        out: &mut impl Write,
    ) -> Result<Step, Failure> {
        let index = data.partition_index;
        let Some(state) = self.partitions.get(&index).copied() else {
            return Ok(Step::Read);
        };
        if data.error_code == OUT_OF_RANGE {
            return Ok(Step::OutOfRange(index));
        }
        if let Err(failure) = check(data.error_code, || format!("{}-{index}", self.topic)) {
            return if is_retriable(data.error_code) {
                Ok(Step::Retry(failure))
            } else {
                Err(failure)
            };
        }
        let stable = data.last_stable_offset;
        let beyond = state.next >= stable;
        let is_committed = level == Isolation::ReadCommitted.level();
        if self.shows_all && !is_committed && !beyond {
            // The last stable offset advanced. Refetch with `read_committed` to get the aborted
            // transactions.
            self.set_position(index, state.next, false);
            return Ok(Step::Read);
        }
        let options = self.read_options(data, &state);
        let source = RecordSource {
            topic: &self.topic,
            partition: index,
            leader,
        };
        let mut remaining = self.remaining;
        let mut printed = Ok(());
        let show = |record: &FetchedRecord<'_>| {
            if remaining == Some(0) {
                return ControlFlow::Break(());
            }
            printed = printer.print(out, source, record);
            remaining = remaining.map(|remaining| remaining - 1);
            if printed.is_err() || remaining == Some(0) {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        };
        let records = data.records.clone().unwrap_or_default();
        let next = batches::read(records, &options, show);
        let next =
            next.map_err(|why| Failure::Rejected(format!("{}-{index}, {why}", self.topic)))?;
        self.remaining = remaining;
        match printed {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                return Ok(Step::Ended(StopReason::OutputClosed));
            }
            printed => check_write(printed)?,
        }
        let to_end = self.isolation == Isolation::ReadUncommitted;
        self.set_position(index, next, to_end && next >= stable);
        if self.remaining == Some(0) {
            return Ok(Step::Ended(StopReason::Done));
        }
        Ok(Step::Read)
    }

    fn read_options(&self, data: &PartitionData, state: &FetchState) -> ReadOptions {
        ReadOptions {
            position: state.next,
            stop: state.stop,
            last_stable_offset: data.last_stable_offset,
            aborted: batches::aborted(data),
            shows_all: self.shows_all,
        }
    }

    fn set_position(&mut self, index: i32, next: i64, reached_lso: bool) {
        if let Some(state) = self.partitions.get_mut(&index) {
            state.next = next;
            state.reached_lso = reached_lso;
        }
    }
}

/// Returns the start and end offsets of a partition.
async fn bounds(
    client: &mut Client,
    cluster: &Cluster,
    tp: &PartitionId,
) -> Result<(i64, i64), Failure> {
    let leaders = cluster.leaders();
    let mut bounds = [0; 2];
    for (bound, time) in bounds.iter_mut().zip([EARLIEST, LATEST]) {
        let found = offsets_at(client, &leaders, [tp], time).await?;
        *bound = found.get(tp).copied().flatten().unwrap_or(0);
    }
    let [start, end] = bounds;
    Ok((start, end))
}
