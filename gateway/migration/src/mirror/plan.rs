//! Pure logic of `fencepost mirror`: decides what to fetch from a source partition, and which
//! batches to *import*, that is, append to the target at their original offsets. The target accepts
//! no offset gaps, so empty *filler* batches cover those left by compaction or retention.

use bytes::{BufMut, Bytes, BytesMut};
use gateway_client::batches::split;
use gateway_client::fetch::FetchedPartition;
use gateway_client::remote::Bounds;
use gateway_client::topics::PartitionId;
use gateway_commands::output::Failure;
use store_adapter::batch::{Batch, BatchHeader};
use store_adapter::ids::ProducerId;
use uuid::Uuid;

/// The largest batch that the default store accepts.
pub(crate) const BATCH_LEN_MAX: usize = 64 << 20;
/// The largest offset gap. It needs about 65,536 fillers.
const GAP_MAX: i64 = 1 << 47;
const RECOPY_ADVICE: &str = "delete the topic on the target to copy it again";

/// The copy of one partition.
#[derive(Debug)]
pub(super) struct PartitionCopy {
    pub(super) topic_partition: PartitionId,
    source_id: Uuid,
    /// `delete.retention.ms`, if the source is compacted.
    pub(super) delete_retention_ms: Option<i64>,
    /// `None` until it has been read from the target.
    pub(super) log: Option<TargetLog>,
    /// The source's bounds when they were last read. Copying stops at their end.
    pub(super) source_bounds: Bounds,
    /// When the copy was last known to be complete; `None` during the first copy.
    pub(super) caught_up_ms: Option<i64>,
    /// When the first copy imported its first records; cleared once it is complete.
    pub(super) first_import_ms: Option<i64>,
    /// An earlier run began the copy, at an unknown time; cleared once it is complete.
    pub(super) is_resumed: bool,
    /// Consecutive fetches of this partition alone that were empty.
    pub(super) empty_fetches: u32,
    pub(super) bytes: u64,
    pub(super) failure: Option<Failure>,
}

/// The target's log.
#[derive(Debug, Clone, Copy)]
pub(super) struct TargetLog {
    pub(super) start: i64,
    pub(super) end: i64,
    /// Its last batch, unless that is a filler.
    pub(super) last: Option<BatchHeader>,
    /// The source's leader epoch at which the last batch was verified to match the source.
    pub(super) verified_epoch: Option<i32>,
}

/// Batches to import, and the state of the target log after the import.
#[derive(Debug)]
pub(super) struct Import {
    pub(super) records: BytesMut,
    pub(super) log: TargetLog,
    /// It covers a gap that may hide a tombstone, and this run cannot tell whether it does.
    pub(super) is_doubtful: bool,
}

#[derive(Debug)]
pub(super) enum Step {
    Done,
    Fetch(i64),
    /// No records to copy; only the log start offset must advance.
    Trim(Import),
}

pub(super) fn is_filler(header: &BatchHeader) -> bool {
    header.records_count == 0 && header.producer_id == ProducerId(-1)
}

impl PartitionCopy {
    pub(super) fn new(topic_partition: PartitionId, source_id: Uuid) -> Self {
        Self {
            topic_partition,
            source_id,
            delete_retention_ms: None,
            log: None,
            source_bounds: Bounds::default(),
            caught_up_ms: None,
            first_import_ms: None,
            is_resumed: false,
            empty_fetches: 0,
            bytes: 0,
            failure: None,
        }
    }

    pub(super) fn stop(&mut self, reason: &str) {
        self.failure = Some(Failure::Rejected(format!(
            "{}: {reason}",
            self.topic_partition
        )));
    }

    /// Whether the last copied batch is yet to be compared with the source at this leader epoch.
    fn needs_divergence_check(&self, log: TargetLog, epoch: i32) -> bool {
        log.last.is_some()
            && log.end > self.source_bounds.start
            && log.verified_epoch != Some(epoch)
    }

    /// Decides the next step. `epoch` is the source's current leader epoch.
    pub(super) fn next_step(
        &self,
        log: TargetLog,
        epoch: i32,
        skips_deleted: bool,
    ) -> Result<Step, String> {
        let (Bounds { start, end, .. }, copied) = (self.source_bounds, log.end);
        if copied > end {
            return Err(format!(
                "the source was truncated: it ends at offset {end}, but {copied} was reached; \
                 {RECOPY_ADVICE}"
            ));
        }
        if copied < start && self.caught_up_ms.is_some() && !skips_deleted {
            return Err(format!(
                "the source deleted offsets {copied} to {} before they were copied; pass \
                 --skip-deleted to continue without them",
                start - 1
            ));
        }
        Ok(if self.needs_divergence_check(log, epoch) {
            Step::Fetch(copied - 1)
        } else if copied.max(start) < end {
            Step::Fetch(copied.max(start))
        } else if log.start < start {
            let mut import = Import::after(log);
            import.fill_gap(start, -1)?;
            Step::Trim(import)
        } else {
            Step::Done
        })
    }

    /// Selects the batches to import from a fetch at offset `from`. `now_ms` is `None` if deleted
    /// records may be skipped.
    pub(super) fn plan(
        &mut self,
        log: TargetLog,
        (from, fetched): (i64, FetchedPartition),
        now_ms: Option<i64>,
    ) -> Result<Import, String> {
        if fetched.topic_id != self.source_id {
            return Err(format!(
                "the topic was deleted and recreated on the source; {RECOPY_ADVICE}"
            ));
        }
        let mut import = Import::after(log);
        let mut is_unchecked = self.needs_divergence_check(log, fetched.leader_epoch);
        if is_unchecked && from >= log.end {
            // The leader changed during the fetch.
            return Ok(import);
        }
        let mut rest = fetched.data.records.unwrap_or_default();
        if !rest.is_empty() {
            self.empty_fetches = 0;
        }
        let mut fetched_end = log.end;
        while let Some(batch) = split(&mut rest)? {
            let header = *batch.header();
            if std::mem::take(&mut is_unchecked) {
                self.check_divergence(log, &header)?;
            }
            fetched_end = fetched_end.max(
                header
                    .last_offset()
                    .saturating_add(1)
                    .min(self.source_bounds.end),
            );
            if header.base_offset >= self.source_bounds.end {
                break;
            }
            if header.last_offset() >= import.log.end && !is_filler(&header) {
                self.check_gap(&mut import, header.base_offset, now_ms)?;
                import.push(&batch)?;
            }
        }
        self.check_gap(&mut import, fetched_end, now_ms)?;
        import.fill_gap(
            fetched_end,
            import.log.last.map_or(-1, |last| last.max_timestamp),
        )?;
        if !is_unchecked {
            import.log.verified_epoch = Some(fetched.leader_epoch);
        }
        if self.caught_up_ms.is_none() && !import.records.is_empty() {
            self.first_import_ms = self.first_import_ms.or(now_ms);
        }
        Ok(import)
    }

    /// What to import if the source keeps returning nothing for the rest of a compacted partition.
    /// `last` is a fetch of its last offset. Compaction is then the likely cause, but no response
    /// proves it, and a filler cannot be undone.
    pub(super) fn plan_empty_tail(
        &mut self,
        log: TargetLog,
        last: &FetchedPartition,
        skips_deleted: bool,
    ) -> Result<Import, String> {
        let mut import = Import::after(log);
        let end = self.source_bounds.end;
        if !last.is_empty() || last.data.high_watermark != end || last.topic_id != self.source_id {
            return Ok(import);
        }
        if log.end < end && !skips_deleted {
            return Err(format!(
                "the source returns no records for its last offsets, {} to {}; if compaction \
                 removed them, write one more record to the partition, or pass --skip-deleted",
                log.end.max(self.source_bounds.start),
                end - 1
            ));
        }
        import.fill_gap(end, log.last.map_or(-1, |last| last.max_timestamp))?;
        import.log.verified_epoch = Some(last.leader_epoch);
        self.empty_fetches = 0;
        Ok(import)
    }

    /// Compares the last copied batch with the first that the source returns from its last offset.
    fn check_divergence(&self, log: TargetLog, found: &BatchHeader) -> Result<(), String> {
        let origin = |it: &BatchHeader| (it.last_offset(), it.producer_id, it.base_sequence);
        let is_same = log.last.is_some_and(|last| match self.delete_retention_ms {
            None => (last.base_offset, last.crc) == (found.base_offset, found.crc),
            // Compaction rewrites and removes batches.
            Some(_) => {
                found.base_offset >= log.end || is_filler(found) || origin(&last) == origin(found)
            }
        });
        is_same.then_some(()).ok_or_else(|| {
            let offset = log.end - 1;
            format!(
                "the source was truncated and has other records at offset {offset}; {RECOPY_ADVICE}"
            )
        })
    }

    /// Fails on a gap before `next` if the copy has lagged by more than `delete.retention.ms`. The
    /// gap may then hide a tombstone or a marker that records copied earlier depend on.
    fn check_gap(&self, import: &mut Import, next: i64, now_ms: Option<i64>) -> Result<(), String> {
        let (log, since) = (import.log, self.first_import_ms.or(self.caught_up_ms));
        let (Some(now), Some(since), Some(limit)) = (now_ms, since, self.delete_retention_ms)
        else {
            return Ok(());
        };
        if next <= log.end || log.end <= self.source_bounds.start {
            return Ok(());
        }
        if now.saturating_sub(since) <= limit {
            // If the copy is resumed, `since` is only the last import of the earlier run, which may
            // have been behind.
            import.is_doubtful |= self.is_resumed;
            return Ok(());
        }
        Err(format!(
            "the copy fell behind by more than delete.retention.ms, and the source has compacted \
             offset {}, so tombstones may be lost; raise that config on the source and \
             {RECOPY_ADVICE}, or pass --skip-deleted and verify the copy",
            log.end
        ))
    }
}

impl Import {
    fn after(log: TargetLog) -> Self {
        Self {
            records: BytesMut::new(),
            log,
            is_doubtful: false,
        }
    }

    fn push(&mut self, batch: &Batch) -> Result<(), String> {
        let header = *batch.header();
        let offset = header.base_offset;
        if offset < self.log.end {
            return Err(format!(
                "the source's batch at offset {offset} overlaps the copy; {RECOPY_ADVICE}"
            ));
        }
        if batch.bytes().len() > BATCH_LEN_MAX {
            return Err(format!(
                "the batch at offset {offset} is larger than 64 MiB"
            ));
        }
        self.fill_gap(offset, header.max_timestamp)?;
        self.records.put_slice(batch.bytes());
        (self.log.end, self.log.last) = (header.last_offset().saturating_add(1), Some(header));
        Ok(())
    }

    /// Covers the gap up to `end` with empty batches. Retention expires them by `timestamp`.
    fn fill_gap(&mut self, end: i64, timestamp: i64) -> Result<(), String> {
        if end.saturating_sub(self.log.end) > GAP_MAX {
            return Err(format!(
                "the gap before offset {end} is larger than 2^47 offsets"
            ));
        }
        while self.log.end < end {
            let batch = Batch::empty(self.log.end..end, -1, timestamp);
            self.records.put_slice(batch.bytes());
            (self.log.end, self.log.last) = (batch.header().last_offset() + 1, None);
        }
        Ok(())
    }

    pub(super) fn take_records(&mut self) -> Bytes {
        std::mem::take(&mut self.records).freeze()
    }
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
