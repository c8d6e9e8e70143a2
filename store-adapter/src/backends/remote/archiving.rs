//! What an archiver may do with the open logs. Its changes go through the shard's writer, so they
//! are ordered, fenced and retried like any commit.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use parking_lot::Mutex;

use super::calls::Core;
use super::plan::{Command, Inheritance};
pub(crate) use super::plan::{Revision, row};
use super::read::check_contiguous;
use super::shard::Shard;
use super::{ArchivedRun, Claim, Engine, RemoteStore, Row, RowSpan};
use crate::ids::{LogId, ShardId};
use crate::runtime::Env;
use crate::store::archive::{Archive, Usage};
use crate::store::registry::RegistryEntry as _;
use crate::store::{BatchRange, Bounds, Requests, StoreError};

/// The rows of a log that are not archived.
#[derive(Debug)]
pub(crate) struct LocalLog {
    pub(crate) revision: Revision,
    /// There is at least one. The size of the first is an estimate.
    pub(crate) parts: Vec<BatchRange>,
}

/// The offsets `base..=last` of a part, with their share of its bytes.
pub(crate) fn slice(part: BatchRange, base: i64, last: i64) -> BatchRange {
    let (base, last) = (base.max(part.base), last.min(part.last));
    let bytes = part.bytes.saturating_mul(last.abs_diff(base) + 1);
    BatchRange {
        base,
        last,
        bytes: bytes.div_ceil(part.last.abs_diff(part.base) + 1),
        ..part
    }
}

#[derive(Debug)]
pub(crate) struct OpenLogs {
    core: Arc<Core>,
    shards: Arc<Mutex<BTreeMap<ShardId, Arc<Shard>>>>,
}

impl RemoteStore {
    pub(crate) fn with_archive(
        env: Env,
        engine: Arc<dyn Engine>,
        requests: Arc<Requests>,
        archive: impl FnOnce(OpenLogs) -> Box<dyn Archive>,
    ) -> Self {
        let mut store = Self::with_core(Core::new(env, engine, requests));
        store.archive = Some(archive(OpenLogs {
            core: Arc::clone(&store.core),
            shards: Arc::clone(&store.shards),
        }));
        store
    }
}

impl OpenLogs {
    pub(crate) fn claims(&self) -> Vec<Claim> {
        self.shards.lock().values().map(|it| it.claim).collect()
    }

    pub(crate) fn local_start(&self, id: LogId) -> Option<i64> {
        Some(self.core.log(id).ok()?.local_start())
    }

    pub(crate) fn ids(&self) -> Vec<LogId> {
        self.core.logs.all().iter().map(|it| it.id()).collect()
    }

    pub(crate) fn bounds(&self, id: LogId) -> Option<Bounds> {
        Some(self.core.log(id).ok()?.bounds())
    }

    pub(crate) fn revision(&self, id: LogId) -> Option<Revision> {
        Some(Revision::of(&*self.core.log(id).ok()?))
    }

    /// Where reads have failed since the last call.
    pub(crate) fn take_failures(&self) -> BTreeMap<LogId, i64> {
        std::mem::take(&mut self.core.failed_reads.lock())
    }

    /// The archived offsets of `source` that come next in `copy`, unless that has rows of its own.
    pub(crate) fn inheritable(&self, source: LogId, copy: LogId) -> Option<RowSpan> {
        let copy = self.core.log(copy).ok()?.metadata();
        let source = self.core.log(source).ok()?;
        let keys = copy.bounds.end.max(source.bounds().start)..=source.local_start() - 1;
        (copy.bounds.end == copy.archived_offset && !keys.is_empty()).then(|| source.span(keys, 1))
    }

    /// Returns whether `runs`, which are the next ones of `source`, continue `copy`.
    pub(crate) async fn inherit(
        &self,
        source: LogId,
        copy: LogId,
        runs: Vec<ArchivedRun>,
    ) -> Result<bool, StoreError> {
        let source = self.core.log(source)?;
        let copy = self.core.log(copy)?;
        let end = copy.bounds().end;
        let start = source.bounds().start;
        let is_next = runs.first().is_some_and(|it| it.range.base >= end);
        let Some(last) = runs
            .last()
            .map(|it| it.range.last)
            .filter(|it| is_next && *it >= start)
        else {
            return Ok(false);
        };
        let parts = source.parts(end.max(start), |_, next| next.base <= last);
        let inheritance = Inheritance {
            id: copy.id(),
            from: end,
            bounds: Bounds {
                start,
                end: last + 1,
            },
            parts: parts.into_iter().map(|it| slice(it, 0, last)).collect(),
            runs,
        };
        (copy.shard.send(Command::Inherit(Box::new(inheritance)))).await?;
        Ok(true)
    }

    pub(crate) fn local(&self, id: LogId) -> Option<LocalLog> {
        let log = self.core.log(id).ok()?;
        let (revision, start) = (Revision::of(&log), log.local_start());
        let mut parts = log.parts(start, |_, _| true);
        parts[0] = slice(*parts.first()?, start, i64::MAX);
        Some(LocalLog { revision, parts })
    }

    /// `due_end` returns the offset below which a log should have moved.
    pub(crate) fn usage(&self, due_end: impl Fn(LogId) -> i64) -> Usage {
        let mut usage = Usage::default();
        for log in self.core.logs.all() {
            let starts = [log.bounds().start, log.local_start(), due_end(log.id())];
            // Measured in this order, an append in between does not look like archived bytes.
            let [all, local, kept] = starts.map(|from| log.estimate(from, u64::MAX));
            usage.local_bytes += local;
            usage.archived_bytes += all.saturating_sub(local);
            usage.backlog_bytes += local.saturating_sub(kept);
        }
        usage
    }

    /// The contiguous rows that end within `keys`, up to about `max_bytes`. Fails on a gap.
    pub(crate) async fn rows(
        &self,
        id: LogId,
        keys: RangeInclusive<i64>,
        max_bytes: u64,
    ) -> Result<Vec<Row>, StoreError> {
        let log = self.core.log(id)?;
        let from = *keys.start();
        let read = async {
            let rows = self.core.rows(&log, log.span(keys, max_bytes)).await?;
            // The first batch may only end after `keys`.
            let first = || log.span(from..=log.bounds().end - 1, 1);
            if rows.is_empty() && self.core.rows(&log, first()).await?.is_empty() {
                check_contiguous(&log, from, std::iter::empty())?;
            }
            Ok(rows)
        };
        (read.await).inspect_err(|error| self.core.note_failure(id, from, error))
    }

    /// Commits runs whose object is durable. Without any, it proves that the claim holds, and that
    /// no earlier commit is still in flight.
    pub(crate) async fn commit(
        &self,
        claim: Claim,
        runs: Vec<(Revision, ArchivedRun)>,
    ) -> Result<(), StoreError> {
        let shard = self.shards.lock().get(&claim.shard).cloned();
        let shard = shard
            .filter(|it| it.claim == claim)
            .ok_or(StoreError::Fenced)?;
        shard.send(Command::Archive(runs)).await
    }
}
