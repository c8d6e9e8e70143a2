//! Reads the records of several partitions within one byte limit, and merges them by time.

use std::collections::BTreeMap;

use coordinator::machine::txn::TopicPartitions;
use futures_util::future::join_all;

use super::records::{BYTES_MAX, RecordQuery, name_producers};
use crate::app::App;
use crate::model::{
    Discards, FoundRecord, MissingPartition, PartitionState, RecordList, RecordSearch, Source,
};
use crate::problem::Problem;
use crate::views::OFFSETS_TOPIC;

/// Partitions that are read at the same time.
pub(crate) const CONCURRENCY: usize = 8;
/// A search reads more at a time if the first ones show that its byte limit allows that.
const CONCURRENCY_MAX: usize = 64;
/// No further partition is read after this time.
const DURATION_MAX_MS: i64 = 8_000;
/// About this many records are held for the merge.
const RECORDS_MAX: usize = 4_000;

/// A topic, a partition, and what to read there.
pub(crate) type Target = (String, i32, RecordQuery);

/// What is open on each of these partitions, except for committed offsets.
pub(crate) fn open_records(pid: i64, states: &[PartitionState]) -> Vec<Target> {
    let states = states.iter().filter(|it| it.topic != OFFSETS_TOPIC);
    let target = |it: &PartitionState| {
        let query = RecordQuery::of_producer(pid, it.first_offset?, Some(it.high_watermark));
        Some((it.topic.clone(), it.partition, query))
    };
    states.filter_map(target).collect()
}

/// Whether `states` has every partition that can hold records of a transaction.
pub(crate) fn covers(states: &[PartitionState], partitions: &TopicPartitions) -> bool {
    let wanted = partitions.iter().filter(|it| &**it.0 != OFFSETS_TOPIC);
    let known = states.iter().filter(|it| it.topic != OFFSETS_TOPIC);
    known.count() == wanted.flat_map(|it| it.1).count()
}

/// The responses of the partitions that were read.
#[derive(Default)]
pub(crate) struct Responses {
    lists: Vec<(Target, RecordList)>,
    missing: Vec<MissingPartition>,
    scanned_bytes: usize,
    /// Whether every target was read to its end.
    is_complete: bool,
}

/// How many records to request from each of `partitions`, for a page of `limit`.
pub(crate) fn limit_per_partition(limit: usize, partitions: usize) -> usize {
    (RECORDS_MAX / partitions.max(1)).clamp(1, limit)
}

impl Responses {
    /// Reads the targets. Each gets an equal share of the bytes that the earlier ones left.
    pub(crate) async fn read(app: &App, mut targets: Vec<Target>, max_bytes: usize) -> Self {
        let (mut all, count) = (Self::default(), targets.len());
        let deadline_ms = app.gateway.now_ms() + DURATION_MAX_MS;
        let mut concurrency = CONCURRENCY;
        while !targets.is_empty()
            && all.scanned_bytes < max_bytes
            && app.gateway.now_ms() < deadline_ms
        {
            let share = (max_bytes - all.scanned_bytes).div_ceil(targets.len());
            let next = targets.drain(..targets.len().min(concurrency));
            let reads = next.map(|(topic, n, mut query)| async move {
                (query.max_bytes, query.limit) = (share, limit_per_partition(query.limit, count));
                let result = query.run(app, (&topic, n)).await;
                ((topic, n, query), result)
            });
            for (target, result) in join_all(reads).await {
                match result {
                    Ok(list) => {
                        all.scanned_bytes += list.scanned_bytes;
                        all.lists.push((target, list));
                    }
                    Err(problem) => all.missing.push(MissingPartition {
                        topic: target.0,
                        partition: target.1,
                        reason: problem.detail().to_owned(),
                    }),
                }
            }
            let largest = all.lists.iter().map(|it| it.1.scanned_bytes).max();
            if let Some(largest) = largest.filter(|_| app.gateway.external().is_none()) {
                concurrency = (max_bytes.saturating_sub(all.scanned_bytes) / largest.max(1))
                    .clamp(CONCURRENCY, CONCURRENCY_MAX);
            }
        }
        let ended = all.lists.iter().filter(|it| it.1.next_offset.is_none());
        all.is_complete = ended.count() == count;
        all
    }

    /// Removes up to `limit` records, each time the earliest of the partitions' next ones.
    fn merge(&mut self, limit: usize) -> Vec<FoundRecord> {
        let mut merged = Vec::new();
        while merged.len() < limit {
            let heads = self.lists.iter_mut().filter(|it| !it.1.records.is_empty());
            let earliest = heads.min_by_key(|it| it.1.records[0].timestamp_ms);
            let Some(((topic, partition, query), list)) = earliest else {
                break;
            };
            let record = list.records.remove(0);
            merged.push(FoundRecord {
                topic: topic.clone(),
                partition: *partition,
                record,
            });
            // This partition's next match has not been read, and may precede those of the others.
            let is_cut = query.last.is_none() && list.matched == query.limit;
            if is_cut && list.records.is_empty() && list.next_offset.is_some() {
                break;
            }
        }
        merged
    }

    /// The page for `query`, and where each partition that was read continues.
    pub(crate) async fn into_page(
        mut self,
        app: &App,
        query: &RecordQuery,
        hides_contents: bool,
    ) -> Result<(RecordSearch, BTreeMap<i32, i64>), Problem> {
        // Before this time, a partition has records that were not read.
        let shortened = self.lists.iter().filter(|it| it.1.shortened);
        let oldest = |list: &RecordList| list.records.iter().map(|it| it.timestamp_ms).min();
        let gap_ms = shortened.filter_map(|it| oldest(&it.1)).max();
        let mut records = self.merge(query.last.map_or(query.limit, |_| usize::MAX));
        records.retain(|it| Some(it.record.timestamp_ms) >= gap_ms);
        records.drain(..records.len().saturating_sub(query.limit));
        for found in &mut records {
            found.record.contents.take_if(|_| hides_contents);
        }
        name_producers(app, records.iter_mut().map(|it| &mut it.record).collect()).await?;
        let positions = self.lists.iter().map(|((_, partition, query), list)| {
            let unlisted = list.records.first().map(|it| it.offset);
            let end = query.end(list.last_stable_offset, list.high_watermark);
            (*partition, unlisted.or(list.next_offset).unwrap_or(end))
        });
        let page = RecordSearch {
            source: Source::owner(&*app.gateway),
            contents_hidden: hides_contents || self.lists.iter().any(|it| it.1.contents_hidden),
            records,
            scanned_bytes: self.scanned_bytes,
            max_bytes: query.max_bytes,
            complete: self.is_complete && self.lists.iter().all(|it| it.1.records.is_empty()),
            undecoded: self
                .lists
                .iter()
                .filter_map(|it| it.1.undecoded)
                .reduce(|a, b| a + b),
            cursor: None,
            missing: self.missing,
        };
        Ok((page, positions.collect()))
    }
}

/// Counts the records of the targets.
pub(crate) async fn count(app: &App, mut targets: Vec<Target>) -> Discards {
    for (.., query) in &mut targets {
        query.count = true;
    }
    let responses = Responses::read(app, targets, BYTES_MAX).await;
    Discards {
        records: responses.lists.iter().map(|it| it.1.matched).sum(),
        complete: responses.is_complete,
    }
}
