//! Fetch and ListOffsets.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::fetch_request::FetchPartition;
use kafka_protocol::messages::{FetchRequest, ListOffsetsRequest, ListOffsetsResponse};

use super::{Service, code};
use crate::handlers::list_offsets::{EARLIEST, EARLIEST_LOCAL, LATEST, MAX_TIMESTAMP};
use crate::opened::log::{Log, ReadError};
use crate::protocol::wire::fetch::{FetchPartitionReply, FetchReply, FetchTopicReply};

const FETCH_BYTES_MAX: usize = 16 << 20;
const REPORTED_MAX: usize = 1000;
const READ_COMMITTED: i8 = 1;

/// The memory for a response's records.
pub(super) fn fetch_bytes(request: &FetchRequest) -> usize {
    let partitions = request.topics.iter().flat_map(|it| &it.partitions);
    let wanted = partitions.fold(0_i32, |sum, it| sum.saturating_add(it.partition_max_bytes));
    (usize::try_from(wanted.min(request.max_bytes)).unwrap_or(0)).clamp(1, FETCH_BYTES_MAX)
}

/// Whether it has neither records nor an error.
pub(super) fn is_idle(reply: &FetchReply) -> bool {
    let mut partitions = reply.topics.iter().flat_map(|it| &it.partitions);
    reply.error_code == 0 && partitions.all(|it| it.error_code == 0 && it.records.is_empty())
}

/// What is left of a response.
struct Room {
    bytes: usize,
    /// The first batch may exceed every limit.
    is_empty: bool,
}

impl Service {
    /// The response has no place for the cause. Clients retry, so each is logged once.
    fn report(&self, cause: &ReadError) -> ResponseError {
        let is_new = {
            let mut reported = self.reported.lock();
            reported.len() < REPORTED_MAX && reported.insert(cause.to_string())
        };
        if is_new {
            tracing::error!("failed to serve a read: {cause}");
        }
        match cause {
            ReadError::Damaged(_) => ResponseError::CorruptMessage,
            ReadError::File(_) => ResponseError::KafkaStorageError,
        }
    }

    pub(super) fn fetch(&self, request: &FetchRequest) -> FetchReply {
        let mut reply = FetchReply::default();
        if request.session_epoch > 0 {
            reply.error_code = ResponseError::FetchSessionIdNotFound.code();
            return reply;
        }
        let mut room = Room {
            bytes: fetch_bytes(request),
            is_empty: true,
        };
        let is_committed = request.isolation_level == READ_COMMITTED;
        for topic in &request.topics {
            let name = match self.opened.names.get(&topic.topic_id) {
                _ if topic.topic_id.is_nil() => Ok(topic.topic.as_str()),
                name => name
                    .map(String::as_str)
                    .ok_or(ResponseError::UnknownTopicId),
            };
            let partitions = topic.partitions.iter().map(|it| {
                let log = name.and_then(|name| self.opened.log(name, it.partition));
                let read = log.and_then(|log| self.read(log, it, is_committed, &mut room));
                read.unwrap_or_else(|error| FetchPartitionReply::failed(it.partition, error))
            });
            reply.topics.push(FetchTopicReply {
                name: topic.topic.0.clone(),
                topic_id: topic.topic_id,
                partitions: partitions.collect(),
            });
        }
        reply
    }

    fn read(
        &self,
        log: &Log,
        wanted: &FetchPartition,
        is_committed: bool,
        room: &mut Room,
    ) -> Result<FetchPartitionReply, ResponseError> {
        let from = wanted.fetch_offset;
        if !(log.start..=log.end).contains(&from) {
            return Err(ResponseError::OffsetOutOfRange);
        }
        let mut reply = FetchPartitionReply {
            partition: wanted.partition,
            error_code: 0,
            high_watermark: log.end,
            last_stable_offset: log.stable_offset(),
            log_start_offset: log.start,
            diverging_epoch: None,
            current_leader: None,
            aborted_transactions: is_committed.then(Vec::new),
            records: Vec::new(),
        };
        if room.bytes == 0 {
            return Ok(reply);
        }
        let max_bytes = (usize::try_from(wanted.partition_max_bytes).unwrap_or(0)).min(room.bytes);
        let slice = (log.read(from, max_bytes, is_committed)).map_err(|it| self.report(&it))?;
        if slice.batches.is_empty() {
            return Ok(reply);
        }
        room.bytes = room.bytes.saturating_sub(slice.held_bytes);
        if std::mem::take(&mut room.is_empty) || slice.batches.len() <= max_bytes {
            if let Some(aborted) = &mut reply.aborted_transactions {
                let all = log.producers.aborted(from, slice.end).into_iter();
                aborted.extend(all.map(|it| (it.producer_id.0, it.first_offset)));
            }
            reply.records.push(slice.batches.into());
        }
        Ok(reply)
    }

    pub(super) fn list_offsets(&self, request: &ListOffsetsRequest) -> ListOffsetsResponse {
        let mut response = ListOffsetsResponse::default();
        let is_committed = request.isolation_level == READ_COMMITTED;
        for topic in &request.topics {
            let results = response.topics.push_mut(Default::default());
            results.name = topic.name.clone();
            for wanted in &topic.partitions {
                let log = self.opened.log(&topic.name, wanted.partition_index);
                let found = log.and_then(|it| self.find(it, wanted.timestamp, is_committed));
                let result = results.partitions.push_mut(Default::default());
                result.partition_index = wanted.partition_index;
                result.error_code = code(&found);
                (result.offset, result.timestamp) = found.ok().flatten().unwrap_or((-1, -1));
            }
        }
        response
    }

    /// An offset, and its timestamp.
    fn find(
        &self,
        log: &Log,
        timestamp: i64,
        is_committed: bool,
    ) -> Result<Option<(i64, i64)>, ResponseError> {
        let end = if is_committed {
            log.stable_offset()
        } else {
            log.end
        };
        let found = match timestamp {
            LATEST => return Ok(Some((end, -1))),
            EARLIEST | EARLIEST_LOCAL => return Ok(Some((log.start, -1))),
            MAX_TIMESTAMP => log.newest(),
            // Nothing is in tiered storage.
            ..0 => Ok(None),
            _ => log.search(timestamp),
        };
        let found = found.map_err(|it| self.report(&it))?;
        Ok(found.filter(|it| it.0 < end))
    }
}
