//! Encodes Fetch responses without the `kafka-protocol` encoder, which would copy all records into
//! one buffer. Stored batches are sent unchanged, and large ones are not copied.

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::error::ResponseError;
use kafka_protocol::protocol::StrBytes;
use smallvec::SmallVec;
use uuid::Uuid;

use super::segment::Segment;
use crate::protocol::response_budget::ResponseReservation;

/// A Fetch response before encoding.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FetchReply {
    /// Top-level error code, such as `FETCH_SESSION_ID_NOT_FOUND (70)`, or 0.
    pub error_code: i16,
    /// Session id, 0 for none.
    pub session_id: i32,
    /// Topics, in response order.
    pub topics: Vec<FetchTopicReply>,
    /// Leaders named by `current_leader` (v16+): broker id, host, port.
    pub node_endpoints: Vec<(i32, StrBytes, i32)>,
    /// The response's share of the response memory budget.
    pub room: ResponseReservation,
}

/// One topic of the response.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FetchTopicReply {
    /// Name, on the wire up to v12.
    pub name: StrBytes,
    /// Topic id, on the wire from v13.
    pub topic_id: Uuid,
    /// Partitions.
    pub partitions: Vec<FetchPartitionReply>,
}

/// One partition of the response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchPartitionReply {
    /// Partition number.
    pub partition: i32,
    /// Error code, or 0.
    pub error_code: i16,
    /// High watermark, -1 on error.
    pub high_watermark: i64,
    /// Last stable offset, -1 on error.
    pub last_stable_offset: i64,
    /// Log start offset, -1 on error.
    pub log_start_offset: i64,
    /// Diverging epoch and its end offset (v12+).
    pub diverging_epoch: Option<(i32, i64)>,
    /// Current leader id and epoch (v12+), with `NOT_LEADER_OR_FOLLOWER (6)` or
    /// `FENCED_LEADER_EPOCH (74)`.
    pub current_leader: Option<(i32, i32)>,
    /// Aborted transactions, producer id and first offset: `None` for read_uncommitted, a list
    /// otherwise, empty when there are none.
    pub aborted_transactions: Option<Vec<(i64, i64)>>,
    /// Whole batches, exactly as stored.
    pub records: Vec<Segment>,
}

impl FetchPartitionReply {
    pub(crate) fn failed(partition: i32, code: ResponseError) -> Self {
        Self {
            partition,
            error_code: code.code(),
            high_watermark: -1,
            last_stable_offset: -1,
            log_start_offset: -1,
            diverging_epoch: None,
            current_leader: None,
            aborted_transactions: None,
            records: Vec::new(),
        }
    }
}

/// Batches of at least this size are sent by reference. Smaller ones are copied, because an entry
/// in a vectored write costs about as much as copying this many bytes.
const REFERENCE_MIN: usize = 4096;
/// First version with compact lengths and tagged fields.
const FLEXIBLE_FROM: i16 = 12;
/// First version with topic ids instead of names.
const TOPIC_IDS_FROM: i16 = 13;
/// First version with `node_endpoints`.
const NODE_ENDPOINTS_FROM: i16 = 16;
/// Upper bound of the fixed-size fields of the response, a topic, a partition, a node endpoint.
const FIXED_MAX: usize = 96;
/// Upper bound of one aborted transaction.
const ABORTED_MAX: usize = 17;

/// Encodes a Fetch response of versions 4 to 18: length, header and body. The result refers to
/// large batches and file ranges; everything else is copied into one buffer.
///
/// # Errors
/// If a length does not fit its field.
pub(super) fn encode(
    reply: &FetchReply,
    version: i16,
    correlation_id: i32,
) -> anyhow::Result<SmallVec<[Segment; 4]>> {
    let mut encoder = Encoder {
        version,
        flexible: version >= FLEXIBLE_FROM,
        buffer: BytesMut::with_capacity(copied_len_max(reply)),
        references: SmallVec::new(),
        referenced_len: 0,
    };
    // A placeholder for the length, which `finish` fills in.
    encoder.buffer.put_u32(0);
    encoder.buffer.put_i32(correlation_id);
    encoder.no_tags();
    encoder.response(reply)?;
    encoder.finish()
}

/// An upper bound on the buffer's size, so that it is never reallocated.
fn copied_len_max(reply: &FetchReply) -> usize {
    let endpoint = |(_, host, _): &(i32, StrBytes, i32)| FIXED_MAX + host.len();
    let mut len = FIXED_MAX + reply.node_endpoints.iter().map(endpoint).sum::<usize>();
    len += reply
        .room
        .endpoint_racks
        .iter()
        .flatten()
        .map(|it| it.len())
        .sum::<usize>();
    for topic in &reply.topics {
        len += FIXED_MAX + topic.name.len();
        for partition in &topic.partitions {
            let aborted = partition.aborted_transactions.as_ref().map_or(0, Vec::len);
            let in_memory = partition.records.iter().filter_map(Segment::bytes);
            let small = in_memory.map(Bytes::len).filter(|len| *len < REFERENCE_MIN);
            let copied: usize = small.sum();
            len += FIXED_MAX + aborted * ABORTED_MAX + copied;
        }
    }
    len
}

struct Encoder {
    version: i16,
    flexible: bool,
    buffer: BytesMut,
    /// Segments sent by reference, each with the buffer position at which it is inserted.
    references: SmallVec<[(usize, Segment); 4]>,
    referenced_len: usize,
}

impl Encoder {
    fn finish(mut self) -> anyhow::Result<SmallVec<[Segment; 4]>> {
        let len = u32::try_from(self.buffer.len() - 4 + self.referenced_len)?;
        self.buffer[..4].copy_from_slice(&len.to_be_bytes());
        let mut rest = self.buffer.freeze();
        let mut segments = SmallVec::with_capacity(2 * self.references.len() + 1);
        let mut consumed = 0;
        for (position, reference) in self.references {
            if position > consumed {
                segments.push(rest.split_to(position - consumed).into());
                consumed = position;
            }
            segments.push(reference);
        }
        if !rest.is_empty() {
            segments.push(rest.into());
        }
        Ok(segments)
    }

    fn response(&mut self, reply: &FetchReply) -> anyhow::Result<()> {
        self.buffer.put_i32(reply.room.throttle_time_ms);
        if self.version >= 7 {
            self.buffer.put_i16(reply.error_code);
            self.buffer.put_i32(reply.session_id);
        }
        self.array_len(reply.topics.len())?;
        for topic in &reply.topics {
            self.topic(topic)?;
        }
        if self.version >= NODE_ENDPOINTS_FROM && !reply.node_endpoints.is_empty() {
            // The number of tagged fields.
            self.buffer.put_u8(1);
            self.node_endpoints(reply)?;
        } else {
            self.no_tags();
        }
        Ok(())
    }

    fn topic(&mut self, topic: &FetchTopicReply) -> anyhow::Result<()> {
        if self.version >= TOPIC_IDS_FROM {
            self.buffer.put_slice(topic.topic_id.as_bytes());
        } else {
            self.string(&topic.name)?;
        }
        self.array_len(topic.partitions.len())?;
        for partition in &topic.partitions {
            self.partition(partition)?;
        }
        self.no_tags();
        Ok(())
    }

    fn partition(&mut self, partition: &FetchPartitionReply) -> anyhow::Result<()> {
        self.buffer.put_i32(partition.partition);
        self.buffer.put_i16(partition.error_code);
        self.buffer.put_i64(partition.high_watermark);
        self.buffer.put_i64(partition.last_stable_offset);
        if self.version >= 5 {
            self.buffer.put_i64(partition.log_start_offset);
        }
        self.aborted(partition.aborted_transactions.as_deref())?;
        if self.version >= 11 {
            self.buffer.put_i32(-1); // preferred_read_replica
        }
        self.records(&partition.records)?;
        if self.flexible {
            self.partition_tags(partition);
        }
        Ok(())
    }

    fn aborted(&mut self, aborted: Option<&[(i64, i64)]>) -> anyhow::Result<()> {
        let Some(aborted) = aborted else {
            if self.flexible {
                self.buffer.put_u8(0);
            } else {
                self.buffer.put_i32(-1);
            }
            return Ok(());
        };
        self.array_len(aborted.len())?;
        for (producer_id, first_offset) in aborted {
            self.buffer.put_i64(*producer_id);
            self.buffer.put_i64(*first_offset);
            self.no_tags();
        }
        Ok(())
    }

    fn records(&mut self, records: &[Segment]) -> anyhow::Result<()> {
        self.array_len(records.iter().map(Segment::len).sum())?;
        for batch in records {
            let small = batch.bytes().filter(|bytes| bytes.len() < REFERENCE_MIN);
            if let Some(small) = small {
                self.buffer.put_slice(small);
            } else {
                self.referenced_len += batch.len();
                self.references.push((self.buffer.len(), batch.clone()));
            }
        }
        Ok(())
    }

    /// Writes tag 0 `diverging_epoch` (13 bytes) and tag 1 `current_leader` (9 bytes), omitting
    /// default values. Each starts with its tag and size.
    fn partition_tags(&mut self, partition: &FetchPartitionReply) {
        let diverging = partition.diverging_epoch.filter(|tag| *tag != (-1, -1));
        let leader = partition.current_leader.filter(|tag| *tag != (-1, -1));
        let count = u8::from(diverging.is_some()) + u8::from(leader.is_some());
        self.buffer.put_u8(count);
        if let Some((epoch, end_offset)) = diverging {
            self.buffer.put_slice(&[0, 13]);
            self.buffer.put_i32(epoch);
            self.buffer.put_i64(end_offset);
            self.no_tags();
        }
        if let Some((leader_id, leader_epoch)) = leader {
            self.buffer.put_slice(&[1, 9]);
            self.buffer.put_i32(leader_id);
            self.buffer.put_i32(leader_epoch);
            self.no_tags();
        }
    }

    /// Writes tag 0 of the response. Its size precedes its content, so it is computed first.
    fn node_endpoints(&mut self, reply: &FetchReply) -> anyhow::Result<()> {
        let endpoints = &reply.node_endpoints;
        let rack = |n: usize| reply.room.endpoint_racks.get(n)?.as_ref();
        let string_len = |it: &StrBytes| anyhow::Ok(varint_len(compact(it.len())?) + it.len());
        let mut size = varint_len(compact(endpoints.len())?);
        for (n, (_, host, _)) in endpoints.iter().enumerate() {
            // Node ID, host, port, rack, and no tagged fields.
            size += 4 + string_len(host)? + 4 + rack(n).map_or(Ok(1), string_len)? + 1;
        }
        self.buffer.put_u8(0);
        self.varint(u32::try_from(size)?);
        self.array_len(endpoints.len())?;
        for (n, (node_id, host, port)) in endpoints.iter().enumerate() {
            self.buffer.put_i32(*node_id);
            self.string(host)?;
            self.buffer.put_i32(*port);
            match rack(n) {
                Some(rack) => self.string(rack)?,
                None => self.buffer.put_u8(0),
            }
            self.no_tags();
        }
        Ok(())
    }

    /// The length of an array or of bytes.
    fn array_len(&mut self, len: usize) -> anyhow::Result<()> {
        if self.flexible {
            self.varint(compact(len)?);
        } else {
            self.buffer.put_i32(i32::try_from(len)?);
        }
        Ok(())
    }

    fn string(&mut self, text: &str) -> anyhow::Result<()> {
        let len = i16::try_from(text.len())?;
        if self.flexible {
            self.varint(compact(text.len())?);
        } else {
            self.buffer.put_i16(len);
        }
        self.buffer.put_slice(text.as_bytes());
        Ok(())
    }

    fn varint(&mut self, mut value: u32) {
        while value >= 0x80 {
            self.buffer.put_u8(value.to_le_bytes()[0] | 0x80);
            value >>= 7;
        }
        self.buffer.put_u8(value.to_le_bytes()[0]);
    }

    fn no_tags(&mut self) {
        if self.flexible {
            self.buffer.put_u8(0);
        }
    }
}

/// The compact encoding of a length, in which 0 is reserved for null.
fn compact(len: usize) -> anyhow::Result<u32> {
    Ok(u32::try_from(len + 1)?)
}

fn varint_len(value: u32) -> usize {
    match value {
        0..=0x7f => 1,
        0x80..=0x3fff => 2,
        0x4000..=0x1f_ffff => 3,
        0x20_0000..=0xfff_ffff => 4,
        _ => 5,
    }
}

#[cfg(test)]
mod tests;
