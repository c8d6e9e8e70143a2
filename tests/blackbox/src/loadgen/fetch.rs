//! One fetching connection: one Fetch at a time over its share of the partitions.

use std::ops::Range;
use std::time::Instant;

use anyhow::{Context, Result, bail};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{BrokerId, FetchRequest};

use super::config::Args;
use super::engine::{Limits, Peer};
use super::report::Tally;
use super::response;
use super::wire::Wire;
use crate::raw::{encode_request, ops};

/// Version of Fetch that is sent: the newest with topic names.
const FETCH_VERSION: i16 = 12;

/// Where one partition is read.
#[derive(Debug, Clone, Copy)]
pub(super) struct Position {
    pub(super) partition: i32,
    /// Where reading began, and begins again with `repeat`.
    pub(super) start: i64,
    /// Offset to fetch next.
    pub(super) next: i64,
    /// Where reading ends, if it does.
    pub(super) end: Option<i64>,
    /// The correlation ID of the last response with its data.
    pub(super) served_at: i32,
}

impl Position {
    fn is_at_end(&self) -> bool {
        self.end.is_some_and(|end| self.next >= end)
    }
}

/// A fetching connection.
#[derive(Debug)]
pub(super) struct Fetcher {
    wire: Wire,
    request: FetchRequest,
    /// In request order.
    positions: Vec<Position>,
    repeat: bool,
    verify: bool,
    correlation_id: i32,
    /// When the in-flight Fetch was sent.
    sent: Option<Instant>,
    over: bool,
}

impl Fetcher {
    /// A connection to `address` that reads `positions`.
    pub(super) fn connect(address: &str, args: &Args, positions: Vec<Position>) -> Result<Self> {
        let topic = FetchTopic::default().with_topic(ops::topic_name(&args.topic));
        let request = FetchRequest::default()
            .with_replica_id(BrokerId(-1))
            .with_max_wait_ms(args.max_wait_ms)
            .with_min_bytes(args.min_bytes)
            .with_max_bytes(args.max_bytes)
            .with_session_epoch(-1)
            .with_topics(vec![topic]);
        let mut fetcher = Self {
            wire: Wire::connect(address)?,
            request,
            positions,
            repeat: args.repeat,
            verify: args.verify,
            correlation_id: 0,
            sent: None,
            over: false,
        };
        let template = FetchPartition::default()
            .with_current_leader_epoch(-1)
            .with_partition_max_bytes(args.partition_max_bytes);
        let count = fetcher.positions.len();
        if let Some(topic) = fetcher.request.topics.first_mut() {
            topic.partitions = vec![template; count];
        }
        Ok(fetcher)
    }

    /// Encodes the next Fetch; false when every partition is at its end.
    fn encode(&mut self) -> Result<bool> {
        if self.repeat && self.positions.iter().all(Position::is_at_end) {
            for position in &mut self.positions {
                position.next = position.start;
            }
        }
        let open = self
            .positions
            .iter()
            .filter(|position| !position.is_at_end());
        let topic = self.request.topics.first_mut().context("no topic")?;
        let mut used = 0;
        for (position, partition) in open.zip(&mut topic.partitions) {
            partition.partition = position.partition;
            partition.fetch_offset = position.next;
            used += 1;
        }
        // Entries past `used` are spare while their partitions are at the end. `repeat` reuses
        // them.
        let spare = topic.partitions.split_off(used);
        self.correlation_id = self.correlation_id.wrapping_add(1);
        let frame = encode_request(&self.request, FETCH_VERSION, self.correlation_id)?;
        self.request
            .topics
            .first_mut()
            .context("no topic")?
            .partitions
            .extend(spare);
        if used > 0 {
            let mut buffer = self.wire.buffer();
            buffer.clear();
            buffer.extend_from_slice(&frame);
            self.wire.queue(buffer);
        }
        Ok(used > 0)
    }
}

impl Peer for Fetcher {
    fn wire(&mut self) -> &mut Wire {
        &mut self.wire
    }

    fn send(&mut self, now: Instant, limits: &Limits, tally: &mut Tally) -> Result<()> {
        if self.sent.is_none() && !self.over {
            if limits.is_over(now, tally.issued_bytes) || !self.encode()? {
                self.over = true;
            } else {
                self.sent = Some(now);
            }
        }
        self.wire.flush(&[], &[])
    }

    fn on_response(&mut self, frame: Range<usize>, now: Instant, tally: &mut Tally) -> Result<()> {
        let since = self
            .sent
            .take()
            .context("a response with no request in flight")?;
        let frame = self.wire.frame(frame);
        let received_id = response::correlation_id(frame)?;
        if received_id != self.correlation_id {
            bail!(
                "expected the response to {}, got that to {received_id}",
                self.correlation_id
            );
        }
        let mut unserved = self.positions.iter_mut();
        let (mut bytes, mut records) = (0, 0);
        response::each_fetched(frame, |partition, batches| {
            if batches.is_empty() {
                return Ok(());
            }
            // A response has the order of its request.
            let position = unserved.find(|it| it.partition == partition);
            let position = position.with_context(|| format!("partition {partition} unasked"))?;
            let run = response::walk(batches, position.next, self.verify)?;
            if run.batches == 0 {
                bail!(
                    "partition {partition}: not one whole batch in {} bytes",
                    batches.len()
                );
            }
            bytes += run.bytes;
            records += run.records;
            position.next = run.next_offset;
            position.served_at = received_id;
            Ok(())
        })?;
        // The broker fills a response in request order, so a partition with data moves last.
        self.positions.sort_by_key(|it| it.served_at);
        tally.issued_bytes += bytes;
        tally.count(now, since, bytes, records);
        Ok(())
    }

    fn due(&self) -> Option<Instant> {
        None
    }

    fn is_done(&self, _now: Instant, _limits: &Limits, _tally: &Tally) -> bool {
        self.over && self.sent.is_none()
    }
}
