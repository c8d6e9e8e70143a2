//! `__consumer_offsets` as clients see it: its place among the topics, and Kafka's encoding of its
//! records. The group coordinator holds the records, and partition N is its slot N.

use std::sync::{Arc, Once};

use bytes::{BufMut as _, Bytes, BytesMut};
use coordinator::machine::group::offsets::{OffsetLog, OffsetRecord};
use coordinator::service::groups::OFFSETS_TOPIC;
use kafka_protocol::protocol::StrBytes;
use store_adapter::ids::{OFFSETS_TOPIC_ID, Sequence};
use uuid::Uuid;

use super::{Broker, HostedTopic, TopicLookupError};
use crate::client::batch_builder::{BatchBuilder, Producer};

// The versions of Kafka's `OffsetCommitKey`, `GroupMetadataKey` and `OffsetCommitValue`.
const OFFSET_KEY: i16 = 1;
const GROUP_KEY: i16 = 2;
const OFFSET_VALUE: i16 = 3;

/// A topic that clients can see.
#[derive(Debug, Clone)]
pub(crate) enum ListedTopic {
    Stored(Arc<HostedTopic>),
    /// `__consumer_offsets`, with its number of partitions.
    Offsets(usize),
}

impl ListedTopic {
    pub(crate) fn name(&self) -> StrBytes {
        match self {
            Self::Stored(topic) => topic.name.clone(),
            Self::Offsets(_) => OFFSETS_TOPIC.into(),
        }
    }

    pub(crate) fn id(&self) -> Uuid {
        match self {
            Self::Stored(topic) => topic.id,
            Self::Offsets(_) => OFFSETS_TOPIC_ID,
        }
    }

    pub(crate) fn partitions(&self) -> usize {
        match self {
            Self::Stored(topic) => topic.partitions.len(),
            Self::Offsets(partitions) => *partitions,
        }
    }

    pub(crate) fn has_partition(&self, index: i32) -> bool {
        usize::try_from(index).is_ok_and(|it| it < self.partitions())
    }

    pub(crate) fn is_internal(&self) -> bool {
        matches!(self, Self::Offsets(_))
    }
}

impl Broker {
    /// `__consumer_offsets`, if it is enabled. A topic of that name from an early release hides it.
    pub(crate) fn offsets_topic(&self) -> Option<ListedTopic> {
        let is_enabled = self.groups.consumer_config().has_offsets_topic
            && self.topic_by_name(&OFFSETS_TOPIC.into()).is_none();
        let view = self.node().filter(|_| is_enabled)?.view();
        Some(ListedTopic::Offsets(view.assignment.group_slots.len()))
    }

    /// For a Fetch of that topic. Its client has metadata from a broker that has it enabled.
    pub(crate) fn serves_offsets_topic(&self) -> bool {
        static WARNING: Once = Once::new();
        let is_enabled = self.offsets_topic().is_some();
        if !is_enabled {
            WARNING.call_once(|| {
                tracing::warn!(
                    "a client cannot read this broker's groups from {OFFSETS_TOPIC}; set \
                     offsets.topic.enable=true on every broker"
                );
            });
        }
        is_enabled
    }

    pub(crate) fn is_offsets_topic(&self, name: &str) -> bool {
        name == OFFSETS_TOPIC && self.offsets_topic().is_some()
    }

    pub(crate) fn listed_topic(&self, name: &StrBytes) -> Result<ListedTopic, TopicLookupError> {
        let offsets = (name.as_str() == OFFSETS_TOPIC).then(|| self.offsets_topic());
        (offsets.flatten()).map_or_else(|| self.find_topic(name).map(ListedTopic::Stored), Ok)
    }

    pub(crate) fn listed_topic_by_id(&self, id: Uuid) -> Option<ListedTopic> {
        let offsets = (id == OFFSETS_TOPIC_ID).then(|| self.offsets_topic());
        (offsets.flatten()).or_else(|| self.topic_by_id(id).map(ListedTopic::Stored))
    }

    pub(crate) fn listed_topics(&self) -> impl Iterator<Item = ListedTopic> {
        let stored = self.topics().into_iter().map(ListedTopic::Stored);
        self.offsets_topic().into_iter().chain(stored)
    }
}

/// Encodes the records from a position on, within about `max_bytes`, but at least one.
pub(crate) fn encode(log: &OffsetLog, from: i64, max_bytes: usize) -> Bytes {
    let mut records = log.read(from).peekable();
    let [mut out, mut key, mut value] = std::array::from_fn(|_| BytesMut::new());
    while let Some(&(base, _)) = records.peek() {
        // A batch has consecutive positions.
        let mut batch = BatchBuilder::default();
        let mut has_room = true;
        while has_room
            && let Some((_, record)) = records.next_if(|it| it.0 == base + i64::from(batch.count))
        {
            encode_record(record, &mut key, &mut value);
            let value = record.value.as_ref().map(|_| &*value);
            batch.push(0, record.timestamp_ms, (Some(&key), value), &[]);
            has_room = out.len() + batch.len() < max_bytes;
        }
        // The checksum does not cover the base offset.
        out.put_i64(base);
        out.put_slice(&batch.build(Producer::NONE, Sequence(-1)).bytes()[size_of::<i64>()..]);
        if !has_room {
            break;
        }
    }
    out.freeze()
}

fn encode_record(record: &OffsetRecord, key: &mut BytesMut, value: &mut BytesMut) {
    key.clear();
    key.put_i16(record.key.as_ref().map_or(GROUP_KEY, |_| OFFSET_KEY));
    put_string(key, &record.group);
    if let Some((topic, partition)) = &record.key {
        put_string(key, topic);
        key.put_i32(*partition);
    }
    if let Some(committed) = &record.value {
        value.clear();
        value.put_i16(OFFSET_VALUE);
        value.put_i64(committed.offset);
        value.put_i32(committed.leader_epoch.unwrap_or(-1));
        put_string(value, &committed.metadata);
        value.put_i64(record.timestamp_ms);
    }
}

/// Kafka's protocol has no longer strings either.
fn put_string(out: &mut BytesMut, text: &str) {
    let len = text.floor_char_boundary(i16::MAX as usize);
    out.put_i16(len.try_into().unwrap_or(i16::MAX));
    out.put_slice(&text.as_bytes()[..len]);
}
