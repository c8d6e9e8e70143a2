//! Runs calls to the storage server's [`Engine`] on the async workers, with timeouts and metrics.
//! At startup it also retries, so that a broker can wait for a server that is still starting.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};

use super::ceilings::Ceilings;
use super::counts::CommitCounts;
use super::log::{Cache, Log};
use super::prefetch::Downloads;
use super::{Claim, Engine, GroupCommit, Logs, Row, RowSpan};
use crate::ids::{LogId, ShardId};
use crate::runtime::Env;
use crate::store::distance::EpochBoundary;
use crate::store::registry::Registry;
use crate::store::{BatchRange, Probe, Requests, StoreError};

const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// For an engine that notices a stalled download itself. On a slow link, many make progress for
/// longer than [`CALL_TIMEOUT`], and abandoning them would leave none to finish.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_mins(2);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long startup retries transient errors: once for attaching, and again for opening shards.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(2);
/// Maximum number of concurrent reads from an engine, and from one that combines them.
const READS_MAX: u32 = 16;
const COMBINED_READS_MAX: u32 = 1024;
/// Maximum bytes of the reads in flight.
const READING_BYTES_MAX: u32 = 64 << 20;

pub(super) fn no_response() -> StoreError {
    StoreError::Unavailable("the store's server does not respond".to_owned())
}

/// The total batch size. A row is one stored batch, and its `piece` holds its offsets and size.
fn bytes<'a>(rows: impl IntoIterator<Item = &'a Row>) -> u64 {
    rows.into_iter().map(|row| row.piece.bytes).sum()
}

/// The state shared by the store and its tasks.
#[derive(Debug)]
pub(super) struct Core {
    pub(super) env: Env,
    pub(super) engine: Arc<dyn Engine>,
    pub(super) logs: Registry<Log>,
    pub(super) cache: Cache,
    pub(super) call_metrics: Arc<Requests>,
    pub(super) counts: OnceLock<CommitCounts>,
    pub(super) downloads: Mutex<Downloads>,
    pub(super) ceilings: Mutex<Ceilings>,
    pub(super) sweepers: AtomicUsize,
    /// Where a read of each log has last failed. An archive examines that.
    pub(super) failed_reads: Mutex<BTreeMap<LogId, i64>>,
    /// Reads of an archive have their own, so that its outage delays no others.
    read_permits: [Semaphore; 2],
    /// After this time a claim is tried only once, because a running broker retries it itself.
    startup_deadline: Mutex<Duration>,
}

impl Core {
    pub(super) fn new(env: Env, engine: Arc<dyn Engine>, call_metrics: Arc<Requests>) -> Self {
        Self {
            env,
            engine,
            logs: Registry::default(),
            cache: Cache::default(),
            call_metrics,
            counts: OnceLock::new(),
            read_permits: [READING_BYTES_MAX as usize; 2].map(Semaphore::new),
            downloads: Mutex::default(),
            ceilings: Mutex::default(),
            sweepers: AtomicUsize::new(0),
            failed_reads: Mutex::default(),
            startup_deadline: Mutex::default(),
        }
    }

    pub(super) fn log(&self, id: LogId) -> Result<Arc<Log>, StoreError> {
        let log = self.logs.get(id).ok_or(StoreError::NotFound)?;
        log.shard.check_open().map(|()| log)
    }

    /// Makes one call, and returns `Uncertain` if it times out. May be awaited on any thread.
    /// `name` labels the call's metrics, and `bytes` computes its payload size for them.
    async fn attempt<T: Send + 'static, F>(
        &self,
        (name, bytes): (&'static str, impl FnOnce(&T) -> u64),
        call: impl FnOnce(Arc<dyn Engine>) -> F,
    ) -> Result<T, StoreError>
    where
        F: Future<Output = Result<T, StoreError>> + Send + 'static,
    {
        let (clock, call) = (&self.env.clock, call(Arc::clone(&self.engine)));
        // These calls need no overall timeout if the engine has one for each of its requests.
        let is_unlimited = matches!(name, "attach" | "claim" | "commit" | "sweep")
            && self.engine.limits_requests();
        let is_download = matches!(name, "fetch" | "locate")
            && self.engine.limits_requests()
            && self.engine.combines_reads();
        let limit = if is_download || name == "fetch_archived" {
            DOWNLOAD_TIMEOUT
        } else {
            CALL_TIMEOUT
        };
        let (began, timeout) = (clock.monotonic(), clock.sleep(limit));
        let (mut reply, outcome) = oneshot::channel();
        let task = async move {
            tokio::select! {
                biased;
                outcome = call => drop(reply.send(outcome)),
                () = timeout, if !is_unlimited => {}
                () = reply.closed(), if is_unlimited => {}
            }
        };
        drop(self.env.runtime.spawn("store-call", Box::pin(task)));
        let outcome = outcome
            .await
            .unwrap_or(Err(StoreError::Uncertain { fenced: false }));
        let time = clock.monotonic().saturating_sub(began);
        self.call_metrics
            .count(name, time, outcome.as_ref().ok().map(bytes));
        outcome
    }

    /// Like `attempt`, for a call that is safe to retry: a timeout returns `Unavailable`.
    pub(super) async fn call_idempotent<T: Send + 'static, F>(
        &self,
        metric: (&'static str, impl FnOnce(&T) -> u64),
        call: impl FnOnce(Arc<dyn Engine>) -> F,
    ) -> Result<T, StoreError>
    where
        F: Future<Output = Result<T, StoreError>> + Send + 'static,
    {
        match self.attempt(metric, call).await {
            Err(StoreError::Uncertain { .. }) => Err(no_response()),
            outcome => outcome,
        }
    }

    fn extend_startup(&self) {
        *self.startup_deadline.lock() = self.env.clock.monotonic() + STARTUP_TIMEOUT;
    }

    /// Retries a call after transient errors, until the startup deadline.
    async fn retry_during_startup<T, F>(&self, call: impl Fn() -> F) -> Result<T, StoreError>
    where
        F: Future<Output = Result<T, StoreError>>,
    {
        let (clock, mut backoff) = (&self.env.clock, RETRY_MIN);
        loop {
            let error = match call().await {
                Err(error) if error == no_response() || self.engine.is_transient(&error) => error,
                outcome => return outcome,
            };
            if clock.monotonic() + backoff >= *self.startup_deadline.lock() {
                return Err(error);
            }
            tracing::warn!(%error, "failed to open the store; retrying");
            clock.sleep(backoff).await;
            backoff = RETRY_MAX.min(2 * backoff);
        }
    }

    /// Prepares the store for cluster `id`. Fails if it belongs to another cluster.
    pub(super) async fn attach(&self, id: String) -> Result<(), StoreError> {
        let attach = || {
            let id = id.clone();
            self.call_idempotent(("attach", |(): &_| 0), |engine| async move {
                engine.attach(&id).await
            })
        };
        self.extend_startup();
        self.retry_during_startup(attach).await?;
        self.extend_startup();
        Ok(())
    }

    /// Loads every shard, so it has no timeout.
    pub(super) async fn inspect(&self, id: String) -> Result<Vec<(ShardId, Logs)>, StoreError> {
        let inspect = || {
            let (engine, id) = (Arc::clone(&self.engine), id.clone());
            let (reply, outcome) = oneshot::channel();
            let task = async move { drop(reply.send(engine.inspect(&id).await)) };
            drop(self.env.runtime.spawn("store-call", Box::pin(task)));
            async { outcome.await.map_err(|_| no_response())? }
        };
        self.extend_startup();
        self.retry_during_startup(inspect).await
    }

    pub(super) async fn cluster_id(&self) -> Result<Option<String>, StoreError> {
        let call = |engine: Arc<dyn Engine>| async move { engine.cluster_id().await };
        self.extend_startup();
        self.retry_during_startup(|| self.call_idempotent(("inspect", |_: &_| 0), call))
            .await
    }

    pub(super) async fn last_commit(&self, shard: ShardId) -> Result<i64, StoreError> {
        let call = |engine: Arc<dyn Engine>| async move { engine.last_commit(shard).await };
        self.call_idempotent(("inspect", |_: &_| 0), call).await
    }

    /// Takes ownership of a shard, a set of logs. Returns its last commit number and its logs.
    pub(super) async fn claim(&self, claim: Claim) -> Result<(i64, Logs), StoreError> {
        let call = move |engine: Arc<dyn Engine>| async move { engine.claim(claim).await };
        self.retry_during_startup(|| self.call_idempotent(("claim", |_: &_| 0), call))
            .await
    }

    /// Commits, then records the commit's number in the data directory to detect a later rollback.
    pub(super) async fn commit(&self, group_commit: Arc<GroupCommit>) -> Result<(), StoreError> {
        let size = bytes(group_commit.changes.iter().flat_map(|it| &it.rows));
        let (shard, number) = (group_commit.claim.shard, group_commit.number);
        self.attempt(("commit", |(): &_| size), |engine| async move {
            engine.commit(&group_commit).await
        })
        .await?;
        match self.counts.get() {
            Some(counts) => counts.commit(shard, number).await,
            None => Ok(()),
        }
    }

    /// A probe that times out while calls of its kind succeed shows load, and is not a failure.
    pub(super) async fn probe(&self, probe: Probe) -> Result<(), StoreError> {
        let calls = match probe {
            Probe::Read => &["commit", "fetch"][..],
            Probe::Write => &["commit"],
        };
        let successes = || -> u64 {
            let totals = self.call_metrics.totals();
            let totals = calls.iter().filter_map(|name| totals.get(name));
            totals.map(|it| it.count - it.failures).sum()
        };
        let (before, timeout) = (successes(), self.env.clock.sleep(PROBE_TIMEOUT));
        let call = |engine: Arc<dyn Engine>| async move {
            tokio::select! {
                biased;
                outcome = engine.probe(probe) => outcome,
                () = timeout => Err(StoreError::Uncertain { fenced: false }),
            }
        };
        match self.attempt(("probe", |(): &_| 0), call).await {
            Err(StoreError::Uncertain { .. }) if successes() > before => Ok(()),
            Err(StoreError::Uncertain { .. }) => Err(no_response()),
            outcome => outcome,
        }
    }

    /// Deletes some trimmed or deleted data. Returns whether there may be more.
    pub(super) async fn sweep(&self, shard: ShardId) -> Result<bool, StoreError> {
        self.call_idempotent(("sweep", |_: &_| 0), |engine| async move {
            engine.sweep(shard).await
        })
        .await
    }

    async fn admit(&self, span: &RowSpan) -> Option<SemaphorePermit<'_>> {
        let reads_max = if self.engine.combines_reads() {
            COMBINED_READS_MAX
        } else {
            READS_MAX
        };
        let bytes = self
            .engine
            .extent(span)
            .map_or(span.max_bytes, |it| it.bytes);
        let bytes = u32::try_from(bytes)
            .unwrap_or(u32::MAX)
            .clamp(READING_BYTES_MAX / reads_max, READING_BYTES_MAX / 4);
        self.read_permits[usize::from(span.is_archived)]
            .acquire_many(bytes)
            .await
            .ok()
    }

    pub(super) async fn find_epoch(
        &self,
        span: RowSpan,
        epoch: i32,
    ) -> Result<Option<EpochBoundary>, StoreError> {
        let _permit = self.admit(&span).await;
        self.call_idempotent(("locate", |_: &_| 0), |engine| async move {
            engine.find_epoch(span, epoch).await
        })
        .await
    }

    /// Like `fetch`, but without the bytes of the batches.
    pub(super) async fn locate(&self, span: RowSpan) -> Result<Vec<BatchRange>, StoreError> {
        let _permit = self
            .admit(&RowSpan {
                max_bytes: 1,
                ..span.clone()
            })
            .await;
        self.call_idempotent(("locate", |_: &_| 0), |engine| async move {
            engine.summarize(span).await
        })
        .await
    }

    pub(super) async fn fetch(&self, span: RowSpan) -> Result<Vec<Row>, StoreError> {
        let _permit = self.admit(&span).await;
        let name = if span.is_archived {
            "fetch_archived"
        } else {
            "fetch"
        };
        let metric = (name, |rows: &Vec<Row>| bytes(rows));
        self.call_idempotent(metric, |engine| async move { engine.fetch(span).await })
            .await
    }
}
