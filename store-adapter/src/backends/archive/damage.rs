//! Finds the offsets that are lost or corrupt. An outage is an error, and never damage.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::tiers::Tiers;
use crate::ids::LogId;
use crate::postgres::archive::{IndexedLog, RunCursor};
use crate::record::batch::Batch;
use crate::remote::{ArchivedRun, ObjectName};
use crate::s3::archive::ArchiveBucket;
use crate::store::StoreError;
use crate::store::archive::{Damage, Depth};

const READ_BYTES: u64 = 4 << 20;
const CONCURRENT_READS: usize = 8;
const ROWS_MISSING: &str = "rows are missing";

fn damage(log: &IndexedLog, offsets: RangeInclusive<i64>, reason: &str) -> Damage {
    Damage {
        log: log.id,
        topic: log.topic.clone(),
        offsets: log.start.max(*offsets.start())..=*offsets.end(),
        object: None,
        reason: reason.to_owned(),
    }
}

/// Sorts them, and joins those that overlap, or that continue each other for the same reason.
pub(super) fn merge(all: &mut Vec<Damage>) {
    all.sort_by_key(|it| (it.log, *it.offsets.start()));
    all.dedup_by(|next, last| {
        let has_same_cause = (&next.object, &next.reason) == (&last.object, &last.reason);
        let reach = last.offsets.end() + i64::from(has_same_cause);
        let is_joined = next.log == last.log && *next.offsets.start() <= reach;
        if is_joined {
            last.offsets = *last.offsets.start()..=*last.offsets.end().max(next.offsets.end());
        }
        is_joined
    });
}

/// Compares the runs of logs with a listing of the bucket. No I/O.
pub(super) struct Survey<'a> {
    bucket: &'a ArchiveBucket,
    sizes: BTreeMap<ObjectName, u64>,
    /// Each log, and the offset after its last run.
    logs: Vec<(&'a IndexedLog, i64)>,
    found: Vec<Damage>,
}

impl<'a> Survey<'a> {
    /// The logs must be older than the listing, so that it has all their objects.
    pub(super) async fn new(
        bucket: &'a ArchiveBucket,
        logs: impl Iterator<Item = &'a IndexedLog>,
    ) -> Result<Self, StoreError> {
        let logs = logs.map(|it| (it, it.start)).collect();
        Ok(Self {
            bucket,
            sizes: bucket.list().await?,
            logs,
            found: Vec::new(),
        })
    }

    /// Takes the next runs, each with the index of its log.
    pub(super) fn extend(&mut self, runs: impl IntoIterator<Item = (usize, ArchivedRun)>) {
        for (index, run) in runs {
            self.add(index, run);
        }
    }

    fn add(&mut self, index: usize, run: ArchivedRun) {
        let (log, next) = &mut self.logs[index];
        if run.range.base > *next {
            (self.found).push(damage(log, *next..=run.range.base - 1, ROWS_MISSING));
        }
        *next = run.range.last + 1;
        let reason = match self.sizes.get(&run.object) {
            None => "the object is missing",
            Some(size) if size.cast_signed() < run.at + run.len => "the object is too short",
            Some(_) => return,
        };
        self.found.push(Damage {
            object: Some(self.bucket.url(run.object)),
            ..damage(log, run.range.base..=run.range.last, reason)
        });
    }

    pub(super) fn finish(mut self) -> Vec<Damage> {
        for (log, next) in self.logs.iter().filter(|it| it.1 < it.0.local_start) {
            (self.found).push(damage(log, *next..=log.local_start - 1, ROWS_MISSING));
        }
        merge(&mut self.found);
        self.found
    }
}

impl Tiers {
    /// Reads the batches that have these offsets.
    async fn read_all(
        &self,
        log: &IndexedLog,
        offsets: Range<i64>,
    ) -> Result<Vec<Damage>, StoreError> {
        let mut found = Vec::new();
        let mut next = offsets.start.max(log.start);
        while next < offsets.end.min(log.end) {
            let is_archived = next < log.local_start;
            let last = if is_archived {
                log.local_start
            } else {
                log.end
            } - 1;
            let max_bytes = if offsets.end - next > 1 {
                READ_BYTES
            } else {
                1
            };
            let rows = match self.rows(log.span(next..=last, max_bytes)).await {
                Err(StoreError::Corrupt { path, why }) => {
                    let runs = self.database.runs(&log.span(next..=last, 1)).await?;
                    // The log has been trimmed or deleted meanwhile.
                    let Some(run) = runs.first() else { break };
                    if run.range.base > next {
                        found.push(damage(log, next..=run.range.base - 1, ROWS_MISSING));
                    }
                    found.push(Damage {
                        object: Some(path),
                        ..damage(log, run.range.base..=run.range.last, &why)
                    });
                    next = run.range.last + 1;
                    continue;
                }
                rows => rows?,
            };
            if rows.is_empty() {
                found.push(damage(log, next..=last, ROWS_MISSING));
                next = last + 1;
            }
            for row in rows {
                let piece = row.piece;
                if piece.base > next {
                    found.push(damage(log, next..=piece.base - 1, ROWS_MISSING));
                }
                if !Batch::parse(row.bytes).is_ok_and(|it| it.header().last_offset() == piece.last)
                {
                    found.push(damage(log, piece.base..=piece.last, "a batch is corrupt"));
                }
                next = piece.last + 1;
            }
        }
        Ok(found)
    }

    async fn survey(&self, logs: &[&IndexedLog]) -> Result<Vec<Damage>, StoreError> {
        let mut survey = Survey::new(&self.bucket, logs.iter().copied()).await?;
        let wanted = logs.iter().map(|it| (*it, it.start..it.local_start));
        let mut cursor = RunCursor::new(wanted.collect());
        while let Some(runs) = cursor.page(&self.database).await? {
            survey.extend(runs);
        }
        Ok(survey.finish())
    }

    /// Examines the logs that are `wanted`, and reads each of the `places` among them.
    pub(super) async fn examine(
        &self,
        wanted: impl Fn(LogId) -> bool,
        places: &BTreeSet<(LogId, i64)>,
        depth: Depth,
    ) -> Result<Vec<Damage>, StoreError> {
        let mut logs = self.database.current_logs().await?;
        logs.retain(|_, it| wanted(it.id));
        let mut archived: Vec<_> = logs.values().collect();
        archived.retain(|it| depth >= Depth::Listing && it.start < it.local_start);
        let mut found = Vec::new();
        if !archived.is_empty() {
            found = self.survey(&archived).await?;
        }
        let places = places.iter();
        let places = places.filter_map(|(id, offset)| Some((logs.get(id)?, *offset..offset + 1)));
        let whole = logs.values().filter_map(|it| match depth {
            Depth::Known | Depth::Listing => None,
            Depth::Database => Some((it, it.local_start..it.end)),
            Depth::Everything => Some((it, it.start..it.end)),
        });
        let reads = places.chain(whole);
        let reads: Vec<_> = reads.map(|it| self.read_all(it.0, it.1)).collect();
        let reads = stream::iter(reads).buffer_unordered(CONCURRENT_READS);
        found.extend(reads.try_concat().await?);
        if !found.is_empty() {
            // A deletion or a move may have removed rows meanwhile.
            let later = self.database.current_logs().await?;
            found.retain_mut(|it| {
                later.get(&it.log.logical()).is_some_and(|log| {
                    it.offsets = log.start.max(*it.offsets.start())..=*it.offsets.end();
                    log.id == it.log && !it.offsets.is_empty()
                })
            });
        }
        merge(&mut found);
        Ok(found)
    }
}
