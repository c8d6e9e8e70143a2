//! A consumer that uses fetch sessions and long polls, and sometimes rewinds to offset 0.

use std::collections::BTreeMap;

use gateway::api::{ApiRequest, ApiResponse};
use gateway::wire::fetch::{FetchPartitionReply, FetchReply};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{BrokerId, FetchRequest};

use super::clients::{Client, ReadBatch, Target, read_batches};
use super::history::TopicPartition;
use super::net::Connection;

/// One reader of every partition of its topics.
pub(crate) struct Reader {
    pub(crate) client: Client,
    pub(crate) targets: Vec<Target>,
    /// Kafka's isolation level: 0 or 1.
    pub(crate) isolation: i8,
}

/// A fetch session as the client knows it.
#[derive(Default)]
struct Session {
    id: i32,
    epoch: i32,
    /// The fetch offsets that the broker's session already has.
    sent_offsets: BTreeMap<TopicPartition, i64>,
}

impl Reader {
    /// Reads for ever.
    pub(crate) async fn run(self) {
        let mut offsets: BTreeMap<TopicPartition, i64> = BTreeMap::new();
        for target in &self.targets {
            for partition in 0..target.partitions {
                offsets.insert((target.id, partition), 0);
            }
        }
        loop {
            let connection = self.client.connect().await;
            self.follow(&connection, &mut offsets).await;
            self.client.pause(1, 20).await;
        }
    }

    /// Fetches until the connection breaks or the client drops it.
    async fn follow(&self, connection: &Connection, offsets: &mut BTreeMap<TopicPartition, i64>) {
        let mut session = Session::default();
        loop {
            if self.client.world.chance(2) {
                return;
            }
            if self.client.world.chance(4) {
                for offset in offsets.values_mut() {
                    *offset = 0;
                }
            }
            let changed: BTreeMap<TopicPartition, i64> = offsets
                .iter()
                .filter(|(tp, offset)| session.sent_offsets.get(tp) != Some(offset))
                .map(|(tp, offset)| (*tp, *offset))
                .collect();
            let request = fetch_request(&changed, session.id, session.epoch, self.isolation, 500);
            let response = self.client.call(connection, request, 13).await;
            let Some(ApiResponse::Fetch(reply)) = response else {
                return;
            };
            if reply.error_code != 0 {
                session = Session::default();
                self.client.pause(1, 20).await;
                continue;
            }
            session.sent_offsets.extend(changed);
            session.id = reply.session_id;
            session.epoch = if session.id == 0 {
                0
            } else {
                session.epoch + 1
            };
            if session.id == 0 {
                session.sent_offsets.clear();
            }
            if !self.handle_response(connection, &reply, offsets).await {
                return;
            }
        }
    }

    /// Handles a Fetch response. Returns whether to keep the connection.
    async fn handle_response(
        &self,
        connection: &Connection,
        reply: &FetchReply,
        offsets: &mut BTreeMap<TopicPartition, i64>,
    ) -> bool {
        let mut has_error = false;
        for topic in &reply.topics {
            for partition in &topic.partitions {
                let tp = (topic.topic_id, partition.partition);
                let Some(offset) = offsets.get_mut(&tp) else {
                    self.client
                        .history
                        .violation("a response for a partition that was not requested");
                    continue;
                };
                match ResponseError::try_from_code(partition.error_code) {
                    None => match self.check_records(tp, *offset, partition) {
                        Ok(next) => *offset = next,
                        Err(why) => self.client.history.violation(&why),
                    },
                    Some(error) => {
                        has_error = true;
                        let may_truncate = !self.client.history.durable();
                        if error == ResponseError::OffsetOutOfRange && may_truncate {
                            *offset = 0;
                            continue;
                        }
                        if error == ResponseError::OffsetOutOfRange
                            && self.client.history.has_retention()
                        {
                            self.reset_to_log_start(connection, tp, offset).await;
                            continue;
                        }
                        self.check_error(connection, tp, *offset, error);
                    }
                }
            }
        }
        if has_error {
            self.client.pause(5, 50).await;
        }
        !has_error
    }

    /// Handles OFFSET_OUT_OF_RANGE by skipping to the log start offset, which must be higher.
    async fn reset_to_log_start(
        &self,
        connection: &Connection,
        tp: TopicPartition,
        offset: &mut i64,
    ) {
        let newest = || self.client.net.current() == Some(connection.server);
        let trusted = newest();
        let Some(start) = self.client.log_start_offset(connection, tp).await else {
            return;
        };
        if start <= *offset && trusted && newest() {
            let message =
                format!("{tp:?}: {offset} is out of range, and the log begins at {start}");
            self.client.history.violation(&message);
        }
        *offset = start;
    }

    fn check_error(
        &self,
        connection: &Connection,
        tp: TopicPartition,
        offset: i64,
        error: ResponseError,
    ) {
        let history = &self.client.history;
        if history.may_be_deleted(tp.0) || error.is_retriable() {
            return;
        }
        let newest = self.client.net.current() == Some(connection.server);
        if error == ResponseError::OffsetOutOfRange && !newest && !self.client.net.fences_reads() {
            return;
        }
        history.violation(&format!(
            "a read of {tp:?} from {offset} returned {error:?} by {}",
            connection.server
        ));
    }

    /// Checks one partition's records, and returns the next fetch offset.
    fn check_records(
        &self,
        tp: TopicPartition,
        offset: i64,
        reply: &FetchPartitionReply,
    ) -> Result<i64, String> {
        let history = &self.client.history;
        let batches = read_batches(&reply.records)?;
        let next = contiguous(offset, &batches, history.compacts());
        let next = next.map_err(|why| format!("{tp:?}: {why}"))?;
        for batch in &batches {
            for (offset, record) in batch.with_offsets() {
                history.seen(tp, offset, record);
            }
        }
        // A replaced instance may lag behind the consumer, and then returns no batches.
        if !batches.is_empty() && next > reply.high_watermark {
            return Err(format!("{tp:?}: read beyond the high watermark"));
        }
        history.record_high_watermark(tp, reply.high_watermark);
        Ok(next)
    }
}

/// Checks that the batches are contiguous, starting with the one that holds `offset`. With `gaps`,
/// compaction may have removed some. Returns the offset after the last batch.
pub(crate) fn contiguous(offset: i64, batches: &[ReadBatch], gaps: bool) -> Result<i64, String> {
    let mut next = offset;
    for (index, batch) in batches.iter().enumerate() {
        let (base, last) = (batch.header.base_offset, batch.header.last_offset());
        let fits = match index {
            0 if gaps => next <= last,
            0 => base <= next && next <= last,
            _ if gaps => base >= next,
            _ => base == next,
        };
        if !fits {
            let all = batches.iter().map(|batch| {
                let header = &batch.header;
                (header.base_offset, header.last_offset())
            });
            let all: Vec<_> = all.collect();
            return Err(format!(
                "a batch {base}..={last} where {next} was due: {all:?}"
            ));
        }
        next = last + 1;
    }
    Ok(next)
}

/// A Fetch request (v13 and later) for `wanted`.
pub(crate) fn fetch_request(
    wanted: &BTreeMap<TopicPartition, i64>,
    session: i32,
    epoch: i32,
    isolation: i8,
    max_wait_ms: i32,
) -> ApiRequest {
    let mut topics: Vec<FetchTopic> = Vec::new();
    for ((topic, partition), offset) in wanted {
        let partition = FetchPartition::default()
            .with_partition(*partition)
            .with_current_leader_epoch(-1)
            .with_last_fetched_epoch(-1)
            .with_fetch_offset(*offset)
            .with_partition_max_bytes(4096);
        match topics.last_mut() {
            Some(last) if last.topic_id == *topic => last.partitions.push(partition),
            _ => topics.push(
                FetchTopic::default()
                    .with_topic_id(*topic)
                    .with_partitions(vec![partition]),
            ),
        }
    }
    let request = FetchRequest::default()
        .with_replica_id(BrokerId(-1))
        .with_max_wait_ms(max_wait_ms)
        .with_min_bytes(1)
        .with_max_bytes(32 * 1024)
        .with_isolation_level(isolation)
        .with_session_id(session)
        .with_session_epoch(epoch)
        .with_topics(topics);
    ApiRequest::Fetch(Box::new(request))
}
