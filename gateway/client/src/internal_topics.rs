//! Decodes the records of Kafka's internal topics. Their formats only gain tagged fields (KIP-915).

use std::ops::ControlFlow;

use bytes::Buf as _;
use kafka_protocol::messages::fetch_response::PartitionData;

use crate::batches::{self, FetchedRecord, ReadOptions};
use crate::compact;

/// Visits the fetched records from `position` on, except markers. Returns the next position.
pub fn visit(
    data: PartitionData,
    position: i64,
    mut visitor: impl FnMut(&FetchedRecord<'_>),
) -> Result<i64, String> {
    let options = ReadOptions {
        position,
        end_offset: i64::MAX,
        last_stable_offset: 0,
        aborted: Vec::new(),
        shows_all: false,
    };
    batches::read(data.records.unwrap_or_default(), &options, |record| {
        visitor(record);
        ControlFlow::Continue(())
    })
}

/// The length of an array; 0 for null.
pub fn count(bytes: &mut &[u8], is_flexible: bool) -> Option<usize> {
    if is_flexible {
        return compact::count(bytes);
    }
    Some(usize::try_from(bytes.try_get_i32().ok()?).unwrap_or(0))
}

pub fn string<'a>(bytes: &mut &'a [u8], is_flexible: bool) -> Option<&'a str> {
    if is_flexible {
        return compact::string(bytes);
    }
    let len = usize::from(bytes.try_get_u16().ok()?);
    std::str::from_utf8(bytes.split_off(..len)?).ok()
}

/// An offset commit in `__consumer_offsets`.
pub struct OffsetCommit<'a> {
    pub group: &'a str,
    pub topic: &'a str,
    pub partition: i32,
    pub offset: i64,
    pub leader_epoch: i32,
    pub metadata: &'a str,
}

/// The group, topic and partition in an `OffsetCommitKey`; `None` for another type of key.
pub fn offset_key(mut key: &[u8]) -> Option<(&str, &str, i32)> {
    key.try_get_u16().ok().filter(|version| *version <= 1)?;
    let group = string(&mut key, false)?;
    Some((group, string(&mut key, false)?, key.try_get_i32().ok()?))
}

/// Decodes an `OffsetCommitKey` and its value; `None` for another type of record.
pub fn offset_commit<'a>(key: &'a [u8], mut value: &'a [u8]) -> Option<OffsetCommit<'a>> {
    let (group, topic, partition) = offset_key(key)?;
    let version = value.try_get_i16().ok()?;
    Some(OffsetCommit {
        group,
        topic,
        partition,
        offset: value.try_get_i64().ok()?,
        leader_epoch: if version >= 3 {
            value.try_get_i32().ok()?
        } else {
            -1
        },
        metadata: string(&mut value, version >= 4)?,
    })
}
