//! A worker of `fencepost mirror`. It fetches some of the partitions from the source, and *imports*
//! their batches into the target: a special Produce request stores them at their original offsets.

use std::collections::BTreeMap;

use bytes::Bytes;
use gateway_client::batches::split;
use gateway_client::cursor::SLOW_STORAGE_HINT;
use gateway_client::fetch::{FetchedPartition, OFFSET_OUT_OF_RANGE};
use gateway_client::list_offsets::Isolation;
use gateway_client::remote::{ClusterClient, PerPartition};
use gateway_client::topics::PartitionId;
use gateway_commands::output::Failure;
use gateway_formats::import::{ACKS, LOG_START_TAG};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::produce_request::PartitionProduceData;

use super::Progress;
use super::plan::{Import, PartitionCopy, Step, TargetLog, is_filler};

/// Empty single-partition fetches that are allowed before the timeout starts to run.
const EMPTY_FETCHES_MAX: u32 = 3;

/// The result of one fetch.
#[derive(Default)]
struct FetchResult {
    imports: BTreeMap<PartitionId, Import>,
    /// A partition has records to import, or its last batch was found on the source.
    has_advanced: bool,
    /// A partition has used one of its [`EMPTY_FETCHES_MAX`] attempts.
    was_attempt: bool,
}

pub(super) struct Worker<'a> {
    pub(super) source: ClusterClient,
    pub(super) target: ClusterClient,
    /// `--skip-deleted`: continue past records that the source deleted before they were copied.
    pub(super) skips_deleted: bool,
    pub(super) progress: &'a Progress,
}

impl PartitionCopy {
    /// The target log, unless the copy has failed or its state must be read again.
    fn active_log(&self) -> Option<TargetLog> {
        self.log.filter(|_| self.failure.is_none())
    }

    /// Removes this partition's result from `outcomes`. A failure stops the copy.
    fn take_result<T>(&mut self, outcomes: &mut PerPartition<T>) -> Option<T> {
        let outcome = outcomes.remove(&self.topic_partition)?;
        outcome.map_err(|error| self.fail(error.into())).ok()
    }

    fn fail(&mut self, failure: Failure) {
        // The target topic was made writable or deleted. The next topic refresh shows which.
        if failure.is(ResponseError::PolicyViolation)
            || failure.is(ResponseError::UnknownTopicOrPartition)
        {
            self.log = None;
        } else {
            self.failure = Some(failure);
        }
    }
}

impl Worker<'_> {
    /// Copies up to the current high watermarks. Returns whether every partition caught up.
    pub(super) async fn copy_to_end(&mut self, mut copies: Vec<&mut PartitionCopy>) -> bool {
        let start_ms = self.source.client.now_ms();
        // Read the target before the source, because another mirror may be advancing it.
        self.load_target_logs(&mut copies).await;
        let mut bounds = self
            .source
            .bounds(copies.iter().map(|copy| &copy.topic_partition))
            .await;
        for copy in &mut copies {
            copy.source_bounds = copy.take_result(&mut bounds).unwrap_or_default();
            self.adjust_remaining(copy, 1);
        }
        let (mut retry, mut is_stalled) = (self.source.retry(), false);
        while let Some(fetch) = self.fetch(&mut copies, is_stalled).await {
            if !fetch.imports.is_empty() {
                self.import(&mut copies, fetch.imports).await;
            }
            is_stalled = !fetch.has_advanced;
            if fetch.has_advanced || fetch.was_attempt {
                retry.restart();
            } else if !retry.again().await {
                for copy in &mut copies {
                    self.give_up(copy);
                }
            }
        }
        for copy in &mut copies {
            self.adjust_remaining(copy, -1);
            copy.empty_fetches = 0;
            if copy.active_log().is_some() {
                (copy.caught_up_ms, copy.first_import_ms) = (Some(start_ms), None);
                copy.is_resumed = false;
            }
        }
        copies.iter().all(|copy| copy.active_log().is_some())
    }

    /// For a dry run: takes the records as copied, unless the bounds of the logs rule that out.
    pub(super) async fn assume_copied(&mut self, copies: Vec<&mut PartitionCopy>) -> bool {
        let ids = copies.iter().map(|it| &it.topic_partition);
        let known = self.target.cluster.clone();
        let existing = ids.clone().filter(|it| known.partitions.contains_key(it));
        let mut targets = self.target.bounds(existing).await;
        let mut sources = self.source.bounds(ids).await;
        for copy in copies {
            let target = copy.take_result(&mut targets).unwrap_or_default();
            copy.source_bounds = copy.take_result(&mut sources).unwrap_or_default();
            copy.caught_up_ms = (target.end > 0).then_some(0);
            let log = copy.log.insert(TargetLog {
                start: target.start,
                end: target.end,
                last: None,
                verified_epoch: None,
            });
            let end = copy.source_bounds.end;
            let whole = TargetLog { end, ..*log };
            if let Some(Err(reason)) = self.next_step(copy) {
                copy.stop(&reason);
            }
            copy.log = Some(whole);
        }
        true
    }

    /// `None` if the copy has stopped.
    fn next_step(&self, copy: &PartitionCopy) -> Option<Result<Step, String>> {
        let epoch = self.source.cluster.leader_epoch(&copy.topic_partition);
        Some(copy.next_step(copy.active_log()?, epoch, self.skips_deleted))
    }

    /// Stops a copy that is waiting for records.
    fn give_up(&self, copy: &mut PartitionCopy) {
        if let Some(Ok(Step::Fetch(offset))) = self.next_step(copy) {
            let tp = &copy.topic_partition;
            let end = copy.source_bounds.end;
            copy.failure = Some(Failure::Inconclusive(format!(
                "{tp}: the source returns no records from offset {offset}, below \
                 its end at {end}; {SLOW_STORAGE_HINT}"
            )));
        }
    }

    /// Adds (`sign` 1) or subtracts (-1) a partition's uncopied offsets in the progress counter.
    fn adjust_remaining(&self, copy: &PartitionCopy, sign: i64) {
        let left = copy.log.map_or(0, |log| {
            copy.source_bounds.end - log.end.max(copy.source_bounds.start)
        });
        self.progress
            .remaining
            .update(|sum| sum.saturating_add(sign * left.max(0)));
    }

    /// Reads the bounds and last batch of each target log that is not loaded yet.
    async fn load_target_logs(&mut self, copies: &mut [&mut PartitionCopy]) {
        let mut copies: Vec<_> = copies
            .iter_mut()
            .filter(|copy| copy.log.is_none())
            .collect();
        // `ACKS` is the `acks` value that marks an import. An import without records returns the
        // log's start, end and last append time.
        let probes = copies
            .iter()
            .map(|it| (it.topic_partition.clone(), PartitionProduceData::default()));
        let mut probed = self.target.produce(ACKS, &probes.collect()).await;
        for copy in &mut copies {
            let Some(response) = copy.take_result(&mut probed) else {
                continue;
            };
            let (start, end) = (response.log_start_offset, response.base_offset);
            if end > 0 && copy.caught_up_ms.is_none() {
                copy.caught_up_ms = Some(response.log_append_time_ms);
                copy.is_resumed = copy.first_import_ms.is_none();
            }
            let mut log = TargetLog {
                start,
                end,
                last: None,
                verified_epoch: None,
            };
            if start < end {
                let offsets = BTreeMap::from([(copy.topic_partition.clone(), end - 1)]);
                let mut last = self
                    .target
                    .fetch(&offsets, Isolation::ReadUncommitted)
                    .await;
                let records = copy
                    .take_result(&mut last)
                    .and_then(|last| last.data.records);
                let Ok(Some(batch)) = split(&mut records.unwrap_or_default()) else {
                    continue;
                };
                // The target omits an empty batch when another follows it.
                if batch.header().last_offset() != end - 1 {
                    continue;
                }
                // A filler is an empty batch over an offset gap, and cannot be matched to the
                // source.
                log.last = Some(*batch.header()).filter(|header| !is_filler(header));
            }
            copy.log = Some(log);
        }
    }

    /// Fetches once and plans the imports; `None` when nothing is left to do. One slow partition
    /// can empty a whole response, so after a stall the partitions take turns to be fetched alone.
    async fn fetch(
        &mut self,
        copies: &mut [&mut PartitionCopy],
        is_stalled: bool,
    ) -> Option<FetchResult> {
        let (mut offsets, mut fetch) = (BTreeMap::new(), FetchResult::default());
        for copy in copies.iter_mut() {
            match self.next_step(copy) {
                None | Some(Ok(Step::Done)) => {}
                Some(Ok(Step::Fetch(offset))) => {
                    offsets.insert(copy.topic_partition.clone(), offset);
                }
                // There are no records to copy, but the log start offset must advance.
                Some(Ok(Step::Trim(import))) => {
                    fetch.imports.insert(copy.topic_partition.clone(), import);
                }
                Some(Err(reason)) => copy.stop(&reason),
            }
        }
        if offsets.is_empty() && fetch.imports.is_empty() {
            return None;
        }
        if is_stalled {
            let waiting = copies
                .iter()
                .filter(|it| offsets.contains_key(&it.topic_partition));
            let chosen = waiting.min_by_key(|it| it.empty_fetches);
            offsets.retain(|tp, _| chosen.is_some_and(|it| it.topic_partition == *tp));
        }
        let source = &mut self.source;
        let mut responses = source
            .fetch_existing(&offsets, Isolation::ReadUncommitted)
            .await;
        // `None` disables the check for lost tombstones.
        let now_ms = (!self.skips_deleted).then(|| self.source.client.now_ms());
        for copy in copies {
            let (Some(fetched), Some(log)) = (copy.take_result(&mut responses), copy.log) else {
                continue;
            };
            if fetched.data.error_code == OFFSET_OUT_OF_RANGE {
                // The next `copy_to_end` reads the bounds again and finds the cause.
                self.adjust_remaining(copy, -1);
                copy.log = None;
                continue;
            }
            let is_empty = offsets.len() == 1 && fetched.is_empty();
            if is_empty {
                copy.empty_fetches += 1;
                fetch.was_attempt = copy.empty_fetches <= EMPTY_FETCHES_MAX;
            }
            let planned = match self.probe_tail(copy, is_empty).await {
                // If the last offset is empty too, skip the rest (`--skip-deleted`) or fail.
                Some(last) => copy.plan_empty_tail(log, &last, self.skips_deleted),
                None => copy.plan(log, (offsets[&copy.topic_partition], fetched), now_ms),
            };
            match planned {
                Ok(import) if import.records.is_empty() => {
                    // The epoch changes when the last copied batch is matched with the source's.
                    fetch.has_advanced |= import.log.verified_epoch != log.verified_epoch;
                    copy.log = Some(import.log);
                }
                Ok(import) => drop(fetch.imports.insert(copy.topic_partition.clone(), import)),
                Err(reason) => copy.stop(&reason),
            }
        }
        fetch.has_advanced |= !fetch.imports.is_empty();
        Some(fetch)
    }

    /// Fetches the last offset of a compacted partition (one with `delete_retention_ms`) that has
    /// used up its attempts. If records are there, the source is only slow.
    async fn probe_tail(
        &mut self,
        copy: &PartitionCopy,
        is_empty: bool,
    ) -> Option<FetchedPartition> {
        if !is_empty || copy.empty_fetches < EMPTY_FETCHES_MAX || copy.delete_retention_ms.is_none()
        {
            return None;
        }
        let last = copy.source_bounds.end - 1;
        let fetch =
            (self.source).fetch_one(&copy.topic_partition, last, Isolation::ReadUncommitted);
        // The next fetch reports a failure.
        fetch.await.ok()?
    }

    async fn import(
        &mut self,
        copies: &mut [&mut PartitionCopy],
        mut imports: BTreeMap<PartitionId, Import>,
    ) {
        let mut data = BTreeMap::new();
        for copy in copies.iter() {
            let Some(import) = imports.get_mut(&copy.topic_partition) else {
                continue;
            };
            if import.is_doubtful {
                self.progress.warn(&format!(
                    "topic {}: this run resumes a copy, and the source has compacted the rest; if \
                     the runs took longer than delete.retention.ms together, tombstones may be \
                     missing, so run `fencepost verify`",
                    copy.topic_partition.topic
                ));
            }
            let mut partition =
                PartitionProduceData::default().with_records(Some(import.take_records()));
            let start = Bytes::copy_from_slice(&copy.source_bounds.start.to_be_bytes());
            partition.unknown_tagged_fields.insert(LOG_START_TAG, start);
            data.insert(copy.topic_partition.clone(), partition);
        }
        let mut responses = self.target.produce(ACKS, &data).await;
        for copy in copies {
            let Some(import) = imports.get(&copy.topic_partition) else {
                continue;
            };
            self.adjust_remaining(copy, -1);
            // OFFSET_OUT_OF_RANGE: a retry or another mirror has moved the log's end.
            let response = copy
                .take_result(&mut responses)
                .filter(|it| it.error_code == 0);
            copy.log = response.map(|it| TargetLog {
                start: it.log_start_offset,
                ..import.log
            });
            self.adjust_remaining(copy, 1);
            if copy.log.is_some() {
                let bytes = data[&copy.topic_partition]
                    .records
                    .as_ref()
                    .map_or(0, Bytes::len) as u64;
                copy.bytes += bytes;
                self.progress.bytes.update(|sum| sum + bytes);
            }
        }
    }
}
