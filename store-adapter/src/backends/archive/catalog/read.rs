//! Reads an archive without its database, through an [`Engine`] that has one shard.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::super::damage::Survey;
use super::super::identity::{MARKER, Marker};
use super::{DIR, Head, Partition, VERSION, archive_of, load, newest_head};
use crate::ids::{LogId, ShardId};
use crate::postgres::archive::IndexedLog;
use crate::remote::{
    ArchivedRun, Claim, Engine, GroupCommit, LogMetadata, Logs, RemoteStore, Row, RowSpan,
};
use crate::runtime::Env;
use crate::s3::S3Config;
use crate::s3::archive::ArchiveBucket;
use crate::store::archive::Catalog;
use crate::store::{BatchRange, Bounds, StoreError, StoreFuture};

const CONCURRENT_READS: usize = 16;

#[derive(Debug)]
struct Shelf {
    bucket: ArchiveBucket,
    /// A log's number is its index.
    logs: Vec<(IndexedLog, Vec<ArchivedRun>)>,
}

/// The newest head of the archive that the marker names, or else of the only one.
async fn head(bucket: &ArchiveBucket) -> Result<Head, StoreError> {
    let fail = |problem: &str| StoreError::Offline(format!("{} {problem}", bucket.location));
    let names = bucket.names(DIR).await?;
    let archives: BTreeSet<_> = names.iter().filter_map(|it| archive_of(it)).collect();
    let archive = match bucket.read_json::<Marker>(MARKER).await {
        Ok(Some(marker)) => Some(marker.id),
        Ok(None) | Err(StoreError::Corrupt { .. }) if archives.len() > 1 => {
            return Err(fail(
                "has conflicting catalogs, and no format.json to choose one",
            ));
        }
        Ok(None) | Err(StoreError::Corrupt { .. }) => archives.first().copied(),
        Err(error) => return Err(error),
    };
    let name = archive.and_then(|it| newest_head(&names, it));
    let name = name.ok_or_else(|| fail("has no catalog; check the URL, or pass --store"))?;
    let head: Head = load(bucket, name).await?;
    if head.version != VERSION {
        return Err(fail("has a newer format; upgrade Fencepost"));
    }
    Ok(head)
}

/// The live runs in order. Fails if two have the same offset.
fn live_runs(bucket: &ArchiveBucket, it: &Partition) -> Result<Vec<ArchivedRun>, StoreError> {
    let mut runs = it.runs.clone();
    runs.retain(|run| (it.start_offset..it.end_offset).contains(&run.last_offset));
    runs.sort_by_key(|run| run.last_offset);
    runs.dedup();
    let runs: Vec<ArchivedRun> = runs.into_iter().map(Into::into).collect();
    match runs
        .windows(2)
        .find(|it| it[1].range.base <= it[0].range.last)
    {
        Some([first, second]) => Err(StoreError::Corrupt {
            path: bucket.url(first.object),
            why: format!(
                "it conflicts with {} at offset {} of {}-{}",
                bucket.url(second.object),
                first.range.last,
                it.topic,
                it.number
            ),
        }),
        _ => Ok(runs),
    }
}

pub(crate) async fn open(env: Env, config: &S3Config) -> Result<Catalog, StoreError> {
    let bucket = ArchiveBucket::new(env.clone(), config)?;
    let head = head(&bucket).await?;
    let partitions = head.partitions.into_iter();
    let mut partitions: BTreeMap<LogId, _> = partitions.map(|it| (it.id(), it)).collect();
    let pages = head
        .pages
        .iter()
        .map(|it| load::<Vec<Partition>>(&bucket, it));
    let pages = stream::iter(pages.collect::<Vec<_>>()).buffer_unordered(CONCURRENT_READS);
    let add = |page: Vec<Partition>| {
        for paged in page {
            let own = partitions.get_mut(&paged.id());
            if let Some(it) = own.filter(|it| it.generation == paged.generation) {
                it.runs.extend(paged.runs);
                it.aborted.extend(paged.aborted);
            }
        }
        std::future::ready(Ok(()))
    };
    pages.try_for_each(add).await?;
    let mut logs = Vec::new();
    for (number, (id, it)) in (0..).zip(&partitions) {
        let log = IndexedLog {
            id: *id,
            topic: it.topic.clone(),
            shard: ShardId(0),
            number,
            start: it.start_offset,
            local_start: it.end_offset,
            end: it.end_offset,
        };
        logs.push((log, live_runs(&bucket, it)?));
    }
    let mut survey = Survey::new(&bucket, logs.iter().map(|it| &it.0)).await?;
    for (index, (_, runs)) in logs.iter().enumerate() {
        survey.extend(runs.iter().map(|it| (index, *it)));
    }
    Ok(Catalog {
        damage: survey.finish(),
        store: RemoteStore::new(env, Shelf { bucket, logs }),
        written_ms: head.written_ms,
        aborted: partitions
            .into_iter()
            .map(|it| (it.0, it.1.aborted))
            .collect(),
    })
}

/// Each run is a part, and so is each gap.
fn parts(log: &IndexedLog, runs: &[ArchivedRun]) -> Vec<BatchRange> {
    let gap = |base: i64, end: i64| {
        (base < end).then_some(BatchRange {
            base,
            last: end - 1,
            bytes: 1,
            max_timestamp: -1,
        })
    };
    let mut parts = Vec::new();
    let mut next = log.start;
    for run in runs {
        parts.extend(gap(next, run.range.base).into_iter().chain([run.range]));
        next = run.range.last + 1;
    }
    parts.extend(gap(next, log.end));
    parts
}

fn read_only<'a, T: Send + 'a>() -> StoreFuture<'a, T> {
    Box::pin(std::future::ready(Err(StoreError::Unsupported("writes"))))
}

impl Engine for Shelf {
    fn claim(&self, _: Claim) -> StoreFuture<'_, (i64, Logs)> {
        read_only()
    }

    fn commit<'a>(&'a self, _: &'a GroupCommit) -> StoreFuture<'a, ()> {
        read_only()
    }

    fn sweep(&self, _: ShardId) -> StoreFuture<'_, bool> {
        read_only()
    }

    /// Reads one run.
    fn fetch(&self, span: RowSpan) -> StoreFuture<'_, Vec<Row>> {
        Box::pin(async move {
            let log = usize::try_from(span.log)
                .ok()
                .and_then(|it| self.logs.get(it));
            let runs = &log.ok_or(StoreError::NotFound)?.1;
            let index = runs.partition_point(|it| it.range.last < *span.keys.start());
            let Some(run) = runs.get(index) else {
                return Ok(Vec::new());
            };
            let mut rows = Box::pin(self.bucket.rows(*run)).await?;
            rows.retain(|it| span.keys.contains(&it.piece.last));
            Ok(rows)
        })
    }

    fn inspect<'a>(&'a self, _: &'a str) -> StoreFuture<'a, Vec<(ShardId, Logs)>> {
        let logs = self.logs.iter().map(|(log, runs)| {
            let mut metadata = LogMetadata::new(log.number, log.id, log.topic.clone());
            metadata.bounds = Bounds {
                start: log.start,
                end: log.end,
            };
            (metadata, parts(log, runs))
        });
        Box::pin(std::future::ready(Ok(vec![(ShardId(0), logs.collect())])))
    }

    fn limits_requests(&self) -> bool {
        true
    }
}
