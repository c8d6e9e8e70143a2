//! Upper bounds on the JSON size of a group's offset table. They let a change be rejected before it
//! makes the group's file too large to read back. *Staged* offsets belong to an open transaction.
//! Small constant terms allow for punctuation and a partition number or UUID.

use std::sync::Arc;

use super::Tombstones;
use super::table::{NewOffset, OffsetTable, StagedTxn};

/// Maximum size of a table in its file, in bytes.
pub const BYTES_MAX: usize = 64 << 20;
/// The size limit, in bytes, for recording a *decision*: a transaction's commit or abort. It is
/// higher because a transaction that staged nothing must still record its decision in a full table.
pub(super) const DECISION_BYTES_MAX: usize = BYTES_MAX + BYTES_MAX / 4;

/// Digits, quotes, separators and field names of one entry, in all maps together.
const ENTRY: usize = 192;
/// The braces and field names of a file without entries.
pub(super) const EMPTY: usize = 512;
/// The record of a producer's last ended transaction: its `appliedTxn` and `appliedEpoch` entries.
pub(super) const DECISION: usize = 80;

/// Bytes of a JSON string without its quotes, as it is written.
pub(crate) fn text(text: &str) -> usize {
    let size = |c: char| match c {
        '"' | '\\' => 2,
        c if (c as u32) < 0x20 => 6,
        c => c.len_utf8(),
    };
    text.chars().map(size).sum()
}

/// The size of a committed offset: its key in up to six maps, plus its metadata.
pub(super) fn of_committed(topic: &str, metadata: &str) -> usize {
    ENTRY + 6 * (text(topic) + 16) + text(metadata)
}

/// The size of new committed or staged offsets, including their topic IDs.
pub(super) fn of_new(offsets: &[NewOffset]) -> usize {
    let size = |new: &NewOffset| of_committed(&new.topic, &new.metadata) + of_topic_id(&new.topic);
    offsets.iter().map(size).sum()
}

/// The bytes that `offsets` add. `old_metadata` looks up the offset that each replaces.
pub(super) fn growth<'a>(
    offsets: &[NewOffset],
    old_metadata: impl Fn(&NewOffset) -> Option<&'a Arc<str>>,
) -> usize {
    let size = |new: &NewOffset| {
        let bytes = of_committed(&new.topic, &new.metadata);
        old_metadata(new).map_or_else(
            || bytes + of_topic_id(&new.topic),
            |old_metadata| bytes.saturating_sub(of_committed(&new.topic, old_metadata)),
        )
    };
    offsets.iter().map(size).sum()
}

/// A staged offset counts at its committed size, so that the commit always fits in the file.
pub(super) fn of_staged(topic: &str, metadata: &str) -> usize {
    of_committed(topic, metadata)
}

pub(super) fn of_topic_id(topic: &str) -> usize {
    text(topic) + 48
}

/// That of the group itself fits in [`EMPTY`].
pub(super) fn of_tombstones(tombstones: &Tombstones) -> usize {
    let offsets = tombstones.keys().flatten();
    offsets.map(|(topic, _)| text(topic) + 48).sum()
}

pub(super) fn of_protocol_type(protocol_type: Option<&str>) -> usize {
    protocol_type.map_or(0, text)
}

/// The size of an open transaction without its offsets, including its future decision record.
pub(super) fn of_txn_header(transactional_id: &str) -> usize {
    ENTRY + DECISION + text(transactional_id)
}

/// The size of an open transaction, including its offsets and future decision record.
pub(super) fn of_txn(txn: &StagedTxn) -> usize {
    let offsets = txn.offsets.iter().flat_map(|(topic, partitions)| {
        partitions
            .values()
            .map(move |staged| of_staged(topic, &staged.metadata))
    });
    of_txn_header(&txn.transactional_id) + offsets.sum::<usize>()
}

/// Computes the bound for a whole table by scanning it.
pub(super) fn of_table(table: &OffsetTable) -> usize {
    let committed = table.committed.iter().flat_map(|(topic, partitions)| {
        partitions
            .values()
            .map(move |committed| of_committed(topic, &committed.metadata))
    });
    EMPTY
        + committed.sum::<usize>()
        + table.staged.values().map(of_txn).sum::<usize>()
        + table.last_decisions.len() * DECISION
        + of_tombstones(&table.tombstones)
        + table
            .topic_ids
            .keys()
            .map(|topic| of_topic_id(topic))
            .sum::<usize>()
        + of_protocol_type(table.protocol_type.as_deref())
}
