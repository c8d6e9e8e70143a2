//! A PostgreSQL store whose older rows move to S3. The database holds the whole index, and the
//! bucket only immutable objects. See
//! `docs/decisions/0045-the-archive-is-indexed-in-postgresql.md`.
//!
//! A move records the object's name, uploads it, and commits its runs under the shard's claim. The
//! database's sweeper then deletes the rows. `plan` chooses what moves, `tiers` reads both parts,
//! and `identity` checks that they belong together. `custody` deals with damage and moves between
//! shards, and copies the index to the bucket.

mod catalog;
mod custody;
mod damage;
mod fill;
mod identity;
mod plan;
mod tiers;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _, stream};
use parking_lot::Mutex;
use tokio::sync::watch;
use uuid::Uuid;

pub(super) use self::catalog::open as open_catalog;
use self::plan::{OBJECT_BYTES, Object, Schedule};
use self::tiers::Tiers;
use crate::ids::LogId;
use crate::postgres::archive::AgeSearch;
use crate::postgres::{Postgres, PostgresConfig};
use crate::remote::archiving::{OpenLogs, Revision};
use crate::remote::{ArchivedRun, RemoteStore};
use crate::runtime::Env;
use crate::s3::S3Config;
use crate::s3::archive::{ArchiveBucket, encode};
use crate::store::archive::{
    Archive, Custody, Damage, Depth, LocalRetention, MissingObject, Usage,
};
use crate::store::{StoreError, StoreFuture};

/// Objects are uploaded one by one, which disturbs producers least, unless many are waiting.
const UPLOADS_MAX: usize = 6;
const WAITING_PER_UPLOAD: usize = 4;
/// The parts of a shared object that are read at once.
const READS_MAX: usize = 64;

pub(super) fn store(
    env: Env,
    database: &PostgresConfig,
    bucket: &S3Config,
    must_exist: bool,
) -> Result<RemoteStore, StoreError> {
    let (bucket, mut database) = (ArchiveBucket::new(env.clone(), bucket)?, database.clone());
    database.archive = Some(bucket.location.clone());
    let tiers = Arc::new(Tiers {
        env: env.clone(),
        database: Postgres::new(database, must_exist)?,
        bucket,
        outage: watch::Sender::default(),
        last_seen: Mutex::default(),
    });
    Ok(RemoteStore::with_archive(
        env,
        tiers.clone(),
        tiers.bucket.requests(),
        |logs| {
            Box::new(Archiver {
                tiers,
                logs,
                schedules: Mutex::default(),
                damage: Mutex::default(),
                catalog: Mutex::default(),
                shares_objects: AtomicBool::new(false),
            })
        },
    ))
}

#[derive(Debug)]
struct Archiver {
    tiers: Arc<Tiers>,
    logs: OpenLogs,
    schedules: Mutex<BTreeMap<LogId, Schedule>>,
    damage: Mutex<Vec<Damage>>,
    /// The last head that this broker has written.
    catalog: Mutex<Option<catalog::Head>>,
    /// Whether the store is known to have format 3.
    shares_objects: AtomicBool,
}

#[derive(Default)]
struct Upload {
    runs: Vec<(Revision, ArchivedRun)>,
    /// Why some parts were left out.
    errors: Vec<StoreError>,
}

/// Whether it only means that the records are deleted, or are another broker's now.
fn is_harmless(error: &StoreError) -> bool {
    matches!(
        error,
        StoreError::NotFound | StoreError::OutOfRange { .. } | StoreError::Fenced
    )
}

impl Archiver {
    async fn find_due(
        &self,
        rules: Vec<(LogId, LocalRetention)>,
    ) -> Result<BTreeMap<LogId, i64>, StoreError> {
        let now_ms = self.tiers.env.clock.wall_ms().unsigned_abs();
        let (mut logs, mut searches) = (Vec::new(), Vec::new());
        for (id, rule) in rules {
            let Some(log) = self.logs.local(id) else {
                continue;
            };
            let schedule = self.schedules.lock().get(&id).copied().unwrap_or_default();
            let by_ms = schedule.search(&log.parts, rule, now_ms);
            searches.extend(by_ms.map(|by_ms| AgeSearch {
                shard: log.revision.claim.shard,
                log: log.revision.number,
                offsets: log.parts[0].base..log.parts[log.parts.len() - 1].last + 1,
                by_ms: by_ms.cast_signed(),
            }));
            logs.push((log, rule, schedule, by_ms));
        }
        let mut found = self
            .tiers
            .database
            .search_by_age(&searches)
            .await?
            .into_iter();
        let (mut schedules, mut due) = (BTreeMap::new(), BTreeMap::new());
        for (log, rule, schedule, by_ms) in logs {
            let next = schedule.decide(&log.parts, rule, now_ms, by_ms.and_then(|_| found.next()));
            schedules.insert(log.revision.id, next);
            due.extend(
                (next.due_end > log.parts[0].base).then_some((log.revision.id, next.due_end)),
            );
        }
        *self.schedules.lock() = schedules;
        Ok(due)
    }

    /// A log that cannot be read does not hold up the others. `gaps` has the offset at which that
    /// happened: later rows could not be committed, and would be uploaded again at every pass.
    async fn upload(
        &self,
        mut object: Object,
        gaps: &Mutex<BTreeMap<LogId, i64>>,
    ) -> Result<Upload, StoreError> {
        let Tiers {
            database, bucket, ..
        } = &*self.tiers;
        let name = self.tiers.new_object(object[0].0.claim.shard);
        let size = plan::bytes(object.iter().map(|it| it.1));
        let mut data = Vec::with_capacity(usize::try_from(size + size / 16).unwrap_or(0));
        let is_shared = object.iter().any(|it| it.0 != object[0].0);
        let is_after_gap =
            |log: LogId, base: i64| gaps.lock().get(&log).is_some_and(|it| *it < base);
        object.retain(|(log, part)| !is_after_gap(log.id, part.base));
        let reads = stream::iter(object).map(|(log, part)| {
            // A part's size is an estimate. If it is far too low, the rest moves later.
            let max_bytes = (4 * part.bytes).max(OBJECT_BYTES / 8);
            self.logs
                .rows(log.id, part.base..=part.last, max_bytes)
                .map(move |rows| (log, part, rows))
        });
        let (mut reads, mut upload) = (
            reads.buffered(if is_shared { READS_MAX } else { 1 }),
            Upload::default(),
        );
        while let Some((log, part, rows)) = reads.next().await {
            match rows {
                _ if is_after_gap(log.id, part.base) => {}
                Ok(rows) => upload.runs.extend(
                    encode(name, &mut data, &rows)
                        .into_iter()
                        .map(|it| (log, it)),
                ),
                Err(error) => {
                    gaps.lock().insert(log.id, part.base);
                    upload.errors.push(error);
                }
            }
        }
        if !data.is_empty() {
            database.add_objects(&[name]).await?;
            bucket.upload(name, data).await?;
        }
        Ok(upload)
    }
}

impl Archive for Archiver {
    fn due(&self, logs: Vec<(LogId, LocalRetention)>) -> StoreFuture<'_, BTreeMap<LogId, i64>> {
        Box::pin(self.find_due(logs))
    }

    fn move_records(&self, ends: BTreeMap<LogId, i64>) -> StoreFuture<'_, bool> {
        let logs = ends
            .into_iter()
            .filter_map(|(id, end)| Some((self.logs.local(id)?, end)));
        let (objects, has_more) = plan::pack(logs);
        let concurrency = UPLOADS_MAX.min(1 + objects.len() / WAITING_PER_UPLOAD);
        Box::pin(async move {
            let gaps = Mutex::default();
            let mut uploads = stream::iter(objects)
                .map(|it| self.upload(it, &gaps).boxed())
                .buffered(concurrency);
            let mut failure = None;
            while let Some(Upload { runs, mut errors }) = uploads.next().await.transpose()? {
                if let Some((log, _)) = runs.first() {
                    errors.extend(self.logs.commit(log.claim, runs).await.err());
                }
                failure = failure.or(errors.into_iter().find(|it| !is_harmless(it)));
            }
            failure.map_or(Ok(has_more), Err)
        })
    }

    fn delete_unused(&self, delay: Duration) -> StoreFuture<'_, ()> {
        let Tiers {
            database, bucket, ..
        } = &*self.tiers;
        Box::pin(async move {
            for claim in self.logs.claims() {
                // A commit with an unknown outcome could still refer to an unused object.
                if database.unused_objects(claim, delay).await?.is_empty()
                    || self.logs.commit(claim, Vec::new()).await.is_err()
                {
                    continue;
                }
                self.tiers.check_owner().await?;
                let unused = database.unused_objects(claim, delay).await?;
                bucket.delete(claim.shard, &unused).await?;
                database.forget_objects(&unused).await?;
            }
            Ok(())
        })
    }

    fn check_outage(&self) -> Result<(), StoreError> {
        self.tiers.check_outage()
    }

    fn check_owner(&self) -> StoreFuture<'_, ()> {
        Box::pin(async { self.tiers.check_owner().await.map(drop) })
    }

    fn local_start(&self, log: LogId) -> Option<i64> {
        self.logs.local_start(log)
    }

    fn usage(&self) -> Usage {
        let since_ms = self
            .schedules
            .lock()
            .values()
            .filter(|it| it.due_end > 0)
            .map(|it| it.caught_up_ms)
            .min();
        let now_ms = self.tiers.env.clock.wall_ms().unsigned_abs();
        Usage {
            lag_ms: since_ms.map_or(0, |it| now_ms.saturating_sub(it)),
            ..self
                .logs
                .usage(|id| self.schedules.lock().get(&id).map_or(0, |it| it.due_end))
        }
    }

    fn probe(&self) -> StoreFuture<'_, ()> {
        Box::pin(self.tiers.probe_bucket())
    }

    fn verify(&self) -> StoreFuture<'_, bool> {
        Box::pin(self.tiers.verify())
    }

    fn start(&self) -> StoreFuture<'_, ()> {
        Box::pin(self.tiers.start())
    }

    fn topics(&self) -> StoreFuture<'_, Vec<Uuid>> {
        Box::pin(self.tiers.database.archived_topics())
    }

    fn missing_objects(&self) -> StoreFuture<'_, Vec<MissingObject>> {
        let missing = |it: Damage| {
            let contents = it.contents();
            it.object.map(|name| MissingObject { name, contents })
        };
        let found = self.examine(Depth::Listing);
        Box::pin(async move { Ok(found.await?.into_iter().filter_map(missing).collect()) })
    }

    fn is_original(&self) -> StoreFuture<'_, bool> {
        Box::pin(self.tiers.is_original())
    }

    fn adopt(&self) -> StoreFuture<'_, ()> {
        Box::pin(self.tiers.adopt())
    }

    fn custody(&self) -> Option<&dyn Custody> {
        Some(self)
    }
}
