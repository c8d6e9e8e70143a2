//! The state of one partition during a rollback, and the decisions that follow from it. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;

use gateway_client::batch_builder::BatchBuilder;
use gateway_client::cursor::Entry;
use gateway_client::groups::CommittedOffset;
use gateway_client::producer::{BATCH_LEN, PENDING_LEN};
use gateway_client::remote::Bounds;
use gateway_client::topics::PartitionId;
use serde::{Deserialize, Serialize};

pub(super) const SKIP_ADVICE: &str = "--skip-deleted continues without them";
pub(super) const RECOPY_ADVICE: &str = "leave the topic out with --topics, or delete it on the \
    original to replace all its records there with Fencepost's";

/// The progress that is stored on the target.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Checkpoint {
    /// Below this offset, a record has the same offset on both sides.
    pub(super) cut_over: i64,
    /// The next offset to copy.
    pub(super) source_end: i64,
    /// Committed records on the target from this offset on were written by others.
    pub(super) target_end: i64,
    /// The target offsets of the group offsets that the copy has passed.
    pub(super) positions: BTreeMap<i64, i64>,
    /// The groups that were moved, with their source offsets at that time.
    pub(super) moved: BTreeMap<String, i64>,
    pub(super) is_done: bool,
}

/// The group offsets on one partition.
#[derive(Debug, Default)]
pub(super) struct Groups {
    pub(super) source: BTreeMap<String, CommittedOffset>,
    pub(super) target: BTreeMap<String, i64>,
    /// The source offsets, including those of groups that only a later run may select.
    pub(super) positions: BTreeSet<i64>,
}

#[derive(Debug, Default)]
pub(super) struct Partition {
    pub(super) id: PartitionId,
    pub(super) source: Bounds,
    /// Zero if the target lacks the partition.
    pub(super) target: Bounds,
    pub(super) is_compacted: bool,
    /// Whether the target topic is the one that was mirrored.
    pub(super) was_mirrored: bool,
    /// Whether the target has a checkpoint.
    pub(super) has_begun: bool,
    pub(super) checkpoint: Checkpoint,
    pub(super) groups: Groups,
    pub(super) copied_bytes: u64,
}

/// The records of one transaction.
#[derive(Debug, Default)]
pub(super) struct Chunk {
    pub(super) batches: Vec<BatchBuilder>,
    pub(super) len: usize,
    source_offsets: Vec<i64>,
}

impl Chunk {
    pub(super) fn is_full(&self) -> bool {
        self.len >= PENDING_LEN
    }

    pub(super) fn push(&mut self, entry: &Entry) {
        let batch = match self.batches.last_mut() {
            Some(batch) if batch.len() < BATCH_LEN => batch,
            _ => self.batches.push_mut(BatchBuilder::default()),
        };
        let (before, record) = (batch.len(), (entry.key.as_deref(), entry.value.as_deref()));
        batch.push(
            entry.offset.cast_unsigned(),
            entry.timestamp,
            record,
            &entry.headers,
        );
        // A record may fit into `max.message.bytes` only when it is compressed.
        batch.codec = batch.codec.max(entry.codec);
        self.len += batch.len() - before;
        self.source_offsets.push(entry.offset);
    }

    fn count_below(&self, offset: i64) -> i64 {
        i64::try_from(self.source_offsets.partition_point(|it| *it < offset)).unwrap_or(0)
    }
}

impl fmt::Display for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.id)
    }
}

impl Partition {
    pub(super) fn is_finished(&self) -> bool {
        self.checkpoint.is_done
            && self.checkpoint.source_end == self.source.end
            && self.groups_to_move().next().is_none()
    }

    pub(super) fn uncopied(&self) -> Range<i64> {
        self.checkpoint.source_end.max(self.source.start)..self.source.end
    }

    pub(super) fn groups_to_move(&self) -> impl Iterator<Item = (&String, &CommittedOffset)> {
        let groups = self.groups.source.iter();
        groups.filter(|(name, it)| self.checkpoint.moved.get(*name) != Some(&it.offset))
    }

    /// Accounts for a chunk at the end of the target. A chunk that is not full is the last one.
    pub(super) fn advance(&mut self, chunk: &Chunk) {
        let (checkpoint, base) = (&mut self.checkpoint, self.target.end);
        let last = chunk.source_offsets.last().filter(|_| chunk.is_full());
        let source_end = last.map_or(self.source.end, |it| it + 1);
        let passed = self
            .groups
            .positions
            .range(checkpoint.source_end..source_end);
        (checkpoint.positions).extend(passed.map(|it| (*it, base + chunk.count_below(*it))));
        checkpoint.source_end = source_end;
        if !chunk.batches.is_empty() {
            checkpoint.target_end = base + chunk.count_below(source_end);
            // The commit marker takes one offset.
            self.target.end = checkpoint.target_end + 1;
        }
    }

    /// The target offset of the same record. It is the end for one that is not copied yet.
    pub(super) fn translate(&self, offset: i64) -> Option<i64> {
        let checkpoint = &self.checkpoint;
        let translated = match checkpoint.positions.get(&offset) {
            Some(translated) => *translated,
            None if offset >= checkpoint.source_end => self.target.end,
            None if offset <= checkpoint.cut_over => offset,
            None => return None,
        };
        // Skip the last marker, so that a group that has read everything shows no lag.
        let is_at_end = translated >= checkpoint.target_end;
        Some(if is_at_end {
            self.target.end
        } else {
            translated
        })
    }

    /// Describes the offsets that can no longer be copied.
    pub(super) fn deleted(&self) -> Option<String> {
        let (first, last) = (self.checkpoint.source_end, self.source.start - 1);
        (first <= last).then(|| format!("Fencepost has deleted offsets {first} to {last}"))
    }

    /// Whether the deleted offsets would be a gap that a client could notice. Kafka Streams deletes
    /// records from its repartition topics once it has consumed them.
    fn needs_deleted(&self) -> bool {
        let Groups { source, target, .. } = &self.groups;
        let is_consumed = !source.is_empty()
            && source.values().all(|it| it.offset >= self.source.start)
            && target.keys().all(|name| source.contains_key(name));
        let is_gap = self.was_mirrored || self.checkpoint.source_end > 0;
        is_gap && (self.is_compacted || !is_consumed)
    }

    /// The reasons to stop that the offsets alone show.
    pub(super) fn obstacles(&self, skips_deleted: bool) -> Vec<String> {
        let mut reasons = Vec::new();
        for (side, Bounds { stable, end, .. }, known_end) in [
            ("Fencepost", self.source, self.checkpoint.source_end),
            ("the original", self.target, self.checkpoint.target_end),
        ] {
            if stable < end {
                reasons.push(format!(
                    "a transaction is open on {side} from offset {stable}; wait until it ends"
                ));
            }
            if end < known_end {
                reasons.push(format!(
                    "{side} was truncated from offset {known_end} to {end}; {RECOPY_ADVICE}"
                ));
            }
        }
        if self.needs_deleted() && !skips_deleted {
            reasons.extend(self.deleted().map(|it| format!("{it}; {SKIP_ADVICE}")));
        }
        // An operator may have deleted it on Fencepost, to make the group read the partition again.
        for name in self
            .groups
            .target
            .keys()
            .filter(|it| !self.groups.source.contains_key(*it))
        {
            reasons.push(format!(
                "only the original has an offset of group {name}; keep it with --exclude-groups, \
                 or delete it there with `fencepost group delete-offsets`"
            ));
        }
        for (name, &CommittedOffset { offset, .. }) in self.groups_to_move() {
            let reason = match (self.translate(offset), self.groups.target.get(name)) {
                _ if offset > self.source.end => "is past the end of the log; reset it",
                (None, _) => {
                    "was committed after those records were copied; translate it with `fencepost \
                     verify --match content --offsets-out`"
                }
                (Some(translated), Some(found)) if *found > translated => {
                    "would rewind the group on the original; delete its offset there to allow that"
                }
                _ => continue,
            };
            reasons.push(format!(
                "offset {offset} of group {name} {reason}, or leave the group out with --groups"
            ));
        }
        reasons
    }
}
