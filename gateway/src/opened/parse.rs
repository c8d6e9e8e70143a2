//! Parses the names and the small files of a log directory. No I/O.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Buf as _;
use coordinator::machine::producer::{ProducerEntry, Window};
use gateway_client::topics::PartitionId;
use store_adapter::ids::{ProducerEpoch, ProducerId};
use uuid::Uuid;

/// Higher numbers are taken for a part of another directory's name, such as a date.
pub(super) const PARTITIONS_MAX: i32 = 100_000;

/// The partition of a directory named `TOPIC-N`.
pub(super) fn partition(name: &str) -> Option<PartitionId> {
    let (topic, number) = name.rsplit_once('-')?;
    let index = (number.parse::<i32>().ok()).filter(|it| it.to_string() == number)?;
    let is_legal = |it: u8| it.is_ascii_alphanumeric() || b"._-".contains(&it);
    (!topic.is_empty() && topic.bytes().all(is_legal) && index < PARTITIONS_MAX)
        .then(|| PartitionId::new(topic, index))
}

/// The offset with which a file's name begins, and the rest, such as `.log`.
pub(super) fn numbered(name: &str) -> Option<(i64, &str)> {
    let (digits, rest) = name.split_at_checked(20)?;
    let offset = digits.parse().ok()?;
    digits
        .bytes()
        .all(|it| it.is_ascii_digit())
        .then_some((offset, rest))
}

fn text(bytes: &[u8]) -> Option<&str> {
    Some(str::from_utf8(bytes).ok()?.trim_start_matches('\u{feff}'))
}

/// The offsets in a checkpoint file.
pub(super) fn checkpoint(bytes: &[u8]) -> Option<BTreeMap<PartitionId, i64>> {
    let mut lines = text(bytes)?.trim_end().lines();
    lines.next().filter(|version| *version == "0")?;
    let count: usize = lines.next()?.parse().ok()?;
    let offsets = lines.map(|line| {
        let mut words = line.split(' ');
        let id = PartitionId::new(words.next()?, words.next()?.parse().ok()?);
        Some((id, words.next()?.parse().ok().filter(|it| *it >= 0)?))
    });
    (offsets.collect::<Option<BTreeMap<_, _>>>()).filter(|it| it.len() == count)
}

/// A key of `meta.properties` or `partition.metadata`.
pub(super) fn property(bytes: &[u8], key: &str) -> Option<String> {
    let all = gateway_formats::properties::parse(text(bytes)?).ok()?;
    all.into_iter().find(|it| it.1 == key).map(|it| it.2)
}

pub(super) fn topic_id(partition_metadata: &[u8]) -> Option<Uuid> {
    let id = URL_SAFE_NO_PAD.decode(property(partition_metadata, "topic_id")?.trim());
    Uuid::from_slice(&id.ok()?).ok()
}

/// The highest offset in a segment's `.index` and `.txnindex`. The former may end with zeros.
pub(super) fn last_indexed(base: i64, index: &[u8], txn_index: &[u8]) -> Option<i64> {
    let entries = index.chunks_exact(8).filter(|it| *it != [0; 8]);
    let offsets = entries.map(|mut it| base.saturating_add(it.get_i32().into()));
    // The marker's offset follows a version, the producer and the first offset.
    let markers = txn_index.chunks_exact(34).map(|it| (&it[18..]).get_i64());
    offsets.chain(markers).max()
}

/// The first offset in a `leader-epoch-checkpoint`.
pub(super) fn first_epoch_start(bytes: &[u8]) -> Option<i64> {
    text(bytes)?.lines().nth(2)?.split_once(' ')?.1.parse().ok()
}

/// The producers that have an open transaction in a `.snapshot` file.
pub(super) fn open_producers(mut bytes: &[u8]) -> Option<BTreeMap<ProducerId, ProducerEntry>> {
    const ENTRY_LEN: usize = 46;
    bytes.try_get_i16().ok().filter(|version| *version == 1)?;
    let crc = bytes.try_get_u32().ok()?;
    (crc == crc32c::crc32c(bytes)).then_some(())?;
    let entries = bytes.get(4..)?.chunks_exact(ENTRY_LEN).map(|mut it| {
        let id = ProducerId(it.get_i64());
        let epoch = ProducerEpoch(it.get_i16());
        // The sequence and offsets of its last batch.
        it.advance(16);
        let entry = ProducerEntry {
            epoch,
            window: Window::default(),
            last_timestamp: it.get_i64(),
            last_append_ms: 0,
            coordinator_epoch: it.get_i32(),
            current_txn_first_offset: Some(it.get_i64()).filter(|it| *it >= 0),
            last_marker: None,
        };
        (id, entry)
    });
    let open = entries.filter(|it| it.1.current_txn_first_offset.is_some());
    Some(open.collect())
}
