//! What an archiver may do with the open logs. Its changes go through the shard's writer, so they
//! are ordered, fenced and retried like any commit.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use parking_lot::Mutex;

use super::calls::Core;
use super::plan::Command;
pub(crate) use super::plan::Revision;
use super::read::check_contiguous;
use super::shard::Shard;
use super::{ArchivedRun, Claim, Engine, RemoteStore, Row};
use crate::ids::{LogId, ShardId};
use crate::runtime::Env;
use crate::store::archive::{Archive, Usage};
use crate::store::registry::RegistryEntry as _;
use crate::store::{BatchRange, Requests, StoreError};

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
        let rows = self.core.rows(&log, log.span(keys, max_bytes)).await?;
        // The first batch may only end after `keys`.
        let first = || log.span(from..=log.bounds().end - 1, 1);
        if rows.is_empty() && self.core.rows(&log, first()).await?.is_empty() {
            check_contiguous(&log, from, std::iter::empty())?;
        }
        Ok(rows)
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
