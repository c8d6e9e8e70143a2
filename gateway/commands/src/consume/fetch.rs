//! The fetch loop of `fencepost consume`: reads each partition up to its stop offset and prints the
//! records.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::ops::ControlFlow;
use std::time::Duration;

use gateway_client::batches::{self, FetchedRecord, ReadOptions};
use gateway_client::fetch::{Fetch, OFFSET_OUT_OF_RANGE};
use gateway_client::leaders::{Leaders, Scope};
use gateway_client::list_offsets::{EARLIEST, Isolation, LATEST, offsets_at};
use gateway_client::topics::{Cluster, PartitionId};
use gateway_client::{Client, is_retriable};
use gateway_schemas::{Decoder, Error, Wanted};
use kafka_protocol::messages::fetch_response::PartitionData;

use super::check_write;
use super::decoded::DecodedRecord;
use super::format::{Printer, RecordSource};
use super::member::{Member, Offsets};
use super::pipe::{self, Pipe};
use super::ranges::{Range, out_of_range_message};
use crate::output::{Failure, check, print_diagnostic};

/// Maximum wait for one Fetch of every partition, divided among the requests.
const MAX_WAIT: Duration = Duration::from_millis(500);
/// Maximum bytes per Fetch response, unless a single batch is larger.
const FETCH_MAX_BYTES: i32 = 8 << 20;
/// Maximum bytes per partition in a response.
const PARTITION_MAX_BYTES: i32 = 1 << 20;
/// A member of a group prints about this many bytes at a time. They fit into an empty pipe, so a
/// slow reader cannot block its heartbeats.
const CHUNK_LEN: usize = 32 << 10;
/// An estimate of the bytes that a record adds to the output, apart from its key and value.
const RECORD_OVERHEAD: usize = 32;
/// The time between checks of a pipe.
pub(super) const PIPE_INTERVAL: Duration = Duration::from_millis(1);
/// A reader that needs longer than this for a chunk is slow.
pub(super) const PIPE_PATIENCE: Duration = Duration::from_secs(1);

/// Why reading ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StopReason {
    /// All requested records were printed.
    Done,
    /// The output pipe was closed.
    OutputClosed,
    /// The member of a group has to join it again.
    Rebalance,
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
    /// Whether markers and aborted records are printed too (`--txn`).
    shows_all: bool,
    /// Records that may still be printed.
    remaining: Option<u64>,
    /// Rotates the partition order in requests, so that no partition starves.
    rotation: usize,
    /// The bytes that may be printed before the next pause.
    chunk_left: usize,
}

/// The outcome of fetching a partition.
enum Step {
    Read,
    /// Refresh the metadata and retry.
    Retry(Failure),
    /// The fetch offset of this partition is out of range.
    OutOfRange(i32),
    /// Load this schema, and continue with the same response.
    Load(Wanted),
    /// Deliver the output, and continue with the same response.
    Pause,
    Ended(StopReason),
}

impl Reader {
    pub(super) fn new(
        topic: &str,
        isolation: Isolation,
        shows_all: bool,
        count: Option<u64>,
    ) -> Self {
        Self {
            topic: topic.to_owned(),
            partitions: BTreeMap::new(),
            isolation,
            shows_all,
            remaining: count,
            rotation: 0,
            chunk_left: usize::MAX,
        }
    }

    /// Replaces the partitions to read.
    pub(super) fn assign(&mut self, ranges: &BTreeMap<PartitionId, Range>) {
        let partitions = ranges.iter().map(|(PartitionId { partition, .. }, range)| {
            let state = FetchState {
                next: range.from,
                stop: range.stop,
                reached_lso: false,
            };
            (*partition, state)
        });
        self.partitions = partitions.collect();
    }

    /// The positions after the printed records, which may not be flushed yet.
    pub(super) fn positions(&self) -> Offsets {
        let partitions = self.partitions.iter();
        let positions =
            partitions.map(|(index, it)| (PartitionId::new(&self.topic, *index), it.next));
        positions.collect()
    }

    /// Reads until all requested records are printed, or `member` loses its assignment.
    ///
    /// # Errors
    /// If a retriable error persists, unless `retry_forever` is set and the topic still exists.
    pub(super) async fn run(
        &mut self,
        client: &mut Client,
        printer: &Printer,
        out: &mut impl Write,
        mut member: Option<&mut Member>,
        retry_forever: bool,
    ) -> Result<StopReason, Failure> {
        let mut retry = client.retry_past_timeout();
        let mut has_warned = false;
        // The pipe may still hold records from before a rebalance.
        if let Some(stop_reason) = self.deliver(client, out, member.as_deref_mut()).await? {
            return Ok(stop_reason);
        }
        let topic = [self.topic.clone()];
        let cluster = Cluster::load_checked(client, Some(&topic)).await?;
        let topic_id = cluster.topic_id(&self.topic);
        client.add_bootstrap(cluster.brokers.values());
        let mut leaders = Leaders::new(cluster, Scope::Topic(self.topic.clone()));
        loop {
            if self.remaining == Some(0) || self.partitions.values().all(|p| p.next >= p.stop) {
                return Ok(StopReason::Done);
            }
            let fetched = self.fetch_once(client, &leaders, printer, out, member.as_deref_mut());
            let step = match fetched.await {
                Ok(step) => step,
                Err(failure @ (Failure::Unreachable(_) | Failure::TimedOut(_))) => {
                    Step::Retry(failure)
                }
                Err(failure) => return Err(failure),
            };
            // Deliver now, because the next step may block or fail.
            if !matches!(step, Step::Ended(reason) if reason != StopReason::Done) {
                let ended = self.deliver(client, out, member.as_deref_mut()).await?;
                if let Some(stop_reason) = ended {
                    return Ok(stop_reason);
                }
            }
            match step {
                Step::Read | Step::Load(_) | Step::Pause => {
                    retry.restart();
                    has_warned = false;
                }
                Step::Ended(stop_reason) => return Ok(stop_reason),
                Step::OutOfRange(index) => {
                    let tp = PartitionId::new(&self.topic, index);
                    let next = self.partitions.get(&index).map_or(0, |p| p.next);
                    // Query the valid range for the error message; the Fetch error lacks it.
                    let (start, end) = bounds(client, &leaders.cluster, &tp).await?;
                    return Err(Failure::Rejected(out_of_range_message(
                        &tp, next, start, end,
                    )));
                }
                Step::Retry(failure) => {
                    if retry.is_expired() {
                        if !retry_forever || leaders.cluster.partitions.is_empty() {
                            return Err(failure);
                        }
                        if !std::mem::replace(&mut has_warned, true) {
                            print_diagnostic(&format!("warning: {failure}; retrying"));
                        }
                    }
                    retry.back_off().await;
                    leaders.refresh(client).await;
                    let id = leaders.cluster.topic_id(&self.topic);
                    if !id.is_nil() && !topic_id.is_nil() && id != topic_id {
                        let reason = format!("topic {} was deleted and created again", self.topic);
                        return Err(Failure::Rejected(reason));
                    }
                }
            }
        }
    }

    /// Flushes the output. A member then stays in its group until a pipe's reader has taken it all,
    /// and only then counts it as printed.
    async fn deliver(
        &mut self,
        client: &mut Client,
        out: &mut impl Write,
        mut member: Option<&mut Member>,
    ) -> Result<Option<StopReason>, Failure> {
        match out.flush() {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                return Ok(Some(StopReason::OutputClosed));
            }
            flushed => check_write(flushed)?,
        }
        // A rebalance would repeat the unread records, so a fast reader gets them first.
        let patience = client.retry_for(PIPE_PATIENCE);
        while let Some(member) = &mut member {
            let state = pipe::state().map_err(|error| {
                Failure::Rejected(format!("failed to check standard output: {error}"))
            })?;
            match state {
                Pipe::Closed => return Ok(Some(StopReason::OutputClosed)),
                Pipe::Drained => member.printed = self.positions(),
                Pipe::Unread => client.sleep(PIPE_INTERVAL).await,
            }
            let is_due = state == Pipe::Drained || patience.is_expired();
            if is_due && !member.keep_alive(client).await? {
                return Ok(Some(StopReason::Rebalance));
            }
            if state == Pipe::Drained {
                self.chunk_left = CHUNK_LEN;
                break;
            }
        }
        Ok(None)
    }

    /// Sends one Fetch per leader, or two if its partitions need different isolation levels.
    async fn fetch_once(
        &mut self,
        client: &mut Client,
        leaders: &Leaders,
        printer: &Printer,
        out: &mut impl Write,
        mut member: Option<&mut Member>,
    ) -> Result<Step, Failure> {
        let cluster = &leaders.cluster;
        let unread = self.partitions.iter().filter(|(_, it)| it.next < it.stop);
        let tps: Vec<_> = unread
            .map(|(it, _)| PartitionId::new(&self.topic, *it))
            .collect();
        // Group the partitions into one request per leader and isolation level.
        let routes = leaders.route(&tps, |tp| {
            // Only `read_committed` responses list aborted transactions.
            let isolation = if self.shows_all && !self.partitions[&tp.partition].reached_lso {
                Isolation::ReadCommitted
            } else {
                self.isolation
            };
            (cluster.partitions[tp].leader, isolation)
        });
        if let Some((_, reason)) = routes.leaderless.into_iter().next() {
            return Ok(Step::Retry(reason.into()));
        }
        self.rotation = self.rotation.wrapping_add(1);
        let request_count = u32::try_from(routes.requests.len()).unwrap_or(1).max(1);
        let wait = (MAX_WAIT / request_count).min(client.timeout() / 2);
        for (((leader, isolation), address), mut tps) in routes.requests {
            let count = tps.len().max(1);
            tps.rotate_left(self.rotation % count);
            let fetch = Fetch {
                wait_ms: i32::try_from(wait.as_millis()).unwrap_or(i32::MAX),
                max_bytes: FETCH_MAX_BYTES,
                partition_max_bytes: PARTITION_MAX_BYTES,
                isolation,
                checks_metadata: false,
            };
            let offset = |tp: &PartitionId| self.partitions[&tp.partition].next;
            let results = fetch.send(client, cluster, &address, &tps, offset).await?;
            let mut decoder = printer.decoder.clone();
            for (_, fetched) in results {
                let step = loop {
                    let step = self.print_partition(
                        &fetched.data,
                        isolation,
                        leader,
                        printer,
                        decoder.as_mut(),
                        out,
                    )?;
                    if matches!(step, Step::Pause) {
                        match self.deliver(client, out, member.as_deref_mut()).await? {
                            Some(stop_reason) => break Step::Ended(stop_reason),
                            None => continue,
                        }
                    }
                    let (Step::Load(id), Some(decoder)) = (&step, &mut decoder) else {
                        break step;
                    };
                    if let Some(error) = decoder.load(*id).await.filter(Error::is_registry_failure)
                    {
                        return Err(error.into());
                    }
                    decoder.take_warning().inspect(|it| print_diagnostic(it));
                };
                if !matches!(step, Step::Read) {
                    return Ok(step);
                }
            }
        }
        Ok(Step::Read)
    }

    /// Prints one partition's records from a Fetch response.
    fn print_partition(
        &mut self,
        data: &PartitionData,
        isolation: Isolation,
        leader: i32,
        printer: &Printer,
        mut decoder: Option<&mut Decoder>,
        out: &mut impl Write,
    ) -> Result<Step, Failure> {
        let index = data.partition_index;
        let Some(state) = self.partitions.get(&index).copied() else {
            return Ok(Step::Read);
        };
        if data.error_code != 0 {
            return self.step_after_error(data);
        }
        let lso = data.last_stable_offset;
        let reached_lso = state.next >= lso;
        let is_read_committed = isolation == Isolation::ReadCommitted;
        if self.shows_all && !is_read_committed && !reached_lso {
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
        let mut chunk_left = self.chunk_left;
        let (mut printed, mut decoded, mut waiting) = (Ok(()), DecodedRecord::default(), None);
        let show = |record: &FetchedRecord<'_>| {
            if remaining == Some(0) {
                return ControlFlow::Break(());
            }
            if let Some(decoder) = &mut decoder
                && let Err(id) = decoded.decode(decoder, record, |it| printer.prints(it))
            {
                waiting = Some((id, record.offset));
                return ControlFlow::Break(());
            }
            printed = printer.print(out, source, record, &decoded);
            remaining = remaining.map(|remaining| remaining - 1);
            let fields = record.record.key.into_iter().chain(record.record.value);
            let len = fields.map(<[u8]>::len).sum::<usize>() + RECORD_OVERHEAD;
            chunk_left = chunk_left.saturating_sub(len);
            if printed.is_err() || remaining == Some(0) || chunk_left == 0 {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        };
        let records = data.records.clone().unwrap_or_default();
        let next = batches::read(records, &options, show);
        let next =
            next.map_err(|reason| Failure::Rejected(format!("{}-{index}, {reason}", self.topic)))?;
        self.remaining = remaining;
        self.chunk_left = chunk_left;
        match printed {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                return Ok(Step::Ended(StopReason::OutputClosed));
            }
            printed => check_write(printed)?,
        }
        let next = waiting.map_or(next, |it| it.1);
        let reads_past_lso = self.isolation == Isolation::ReadUncommitted;
        self.set_position(index, next, reads_past_lso && next >= lso);
        if self.remaining == Some(0) {
            return Ok(Step::Ended(StopReason::Done));
        }
        if chunk_left == 0 {
            return Ok(Step::Pause);
        }
        Ok(waiting.map_or(Step::Read, |it| Step::Load(it.0)))
    }

    fn step_after_error(&self, data: &PartitionData) -> Result<Step, Failure> {
        let (code, index) = (data.error_code, data.partition_index);
        match check(code, || format!("{}-{index}", self.topic)) {
            Err(_) if code == OFFSET_OUT_OF_RANGE => Ok(Step::OutOfRange(index)),
            Err(failure) if is_retriable(code) => Ok(Step::Retry(failure)),
            result => result.map(|()| Step::Read),
        }
    }

    fn read_options(&self, data: &PartitionData, state: &FetchState) -> ReadOptions {
        ReadOptions {
            position: state.next,
            end_offset: state.stop,
            last_stable_offset: data.last_stable_offset,
            aborted: batches::aborted_transactions(data),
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
