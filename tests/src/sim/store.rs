//! The in-memory log store with realistic timing. Writes queue up for a group commit, whose outcome
//! is sometimes unknown. Read results are delayed, so the log may have changed when they arrive.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use store_adapter::ids::{LeaderEpoch, LogId};
use store_adapter::memory::MemoryStore;
use store_adapter::runtime::Env;
use store_adapter::store::{
    Commit, LogState, LogStore, Op, Rewrite, RewriteReport, StoreError, StoreFuture, StoredBatch,
};
use store_adapter::testing::{HookedStore, StoreHooks};
use tokio::sync::{mpsc, oneshot};

use super::disk::Disk;

/// Maximum jobs per group commit.
const COMMIT_JOBS_MAX: usize = 64;
/// Maximum delay of a read result, in microseconds.
const READ_US_MAX: u64 = 20_000;

enum Job {
    Group(Vec<Op>, oneshot::Sender<Result<(), StoreError>>),
    Acquire(
        LogId,
        LeaderEpoch,
        oneshot::Sender<Result<LogState, StoreError>>,
    ),
}

/// Delays reads, and queues writes. The queue is lost when the process is killed.
struct Delays {
    env: Env,
    /// Its length is bounded by what the clients have in flight.
    jobs: mpsc::UnboundedSender<(u64, Job)>,
    queued: Arc<Mutex<u64>>,
    disk: Arc<Disk>,
}

impl fmt::Debug for Delays {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Delays").finish_non_exhaustive()
    }
}

/// A store handle whose writer runs in `env`.
pub(crate) fn slow_store(env: &Env, inner: MemoryStore, disk: Arc<Disk>) -> impl LogStore {
    let inner = Arc::new(inner);
    let (jobs, queue) = mpsc::unbounded_channel();
    let queued = Arc::new(Mutex::new(0));
    let writer = Writer {
        inner: inner.clone(),
        disk: disk.clone(),
        queued: queued.clone(),
        failed: BTreeMap::new(),
    };
    drop(env.runtime.spawn_io("store", Box::pin(writer.run(queue))));
    let hooks = Delays {
        env: env.clone(),
        jobs,
        queued,
        disk,
    };
    HookedStore { inner, hooks }
}

impl Delays {
    /// Computes a result now, and returns it after a random delay.
    fn delayed<'a, T: Send + 'a>(&'a self, result: StoreFuture<'a, T>) -> StoreFuture<'a, T> {
        Box::pin(async move {
            let result = result.await;
            let us = self.env.random.next_u64() % READ_US_MAX;
            self.env.clock.sleep(Duration::from_micros(us)).await;
            result
        })
    }

    fn push(&self, job: Job) {
        let mut queued = self.queued.lock();
        *queued += 1;
        // If the writer is gone, the job's reply channel is dropped, and the outcome is uncertain.
        self.jobs.send((*queued, job)).unwrap_or_default();
    }
}

struct Writer {
    inner: Arc<MemoryStore>,
    disk: Arc<Disk>,
    queued: Arc<Mutex<u64>>,
    /// For each log, the last job that must fail because an earlier one did.
    failed: BTreeMap<LogId, u64>,
}

impl Writer {
    async fn run(mut self, mut queue: mpsc::UnboundedReceiver<(u64, Job)>) {
        let mut jobs = Vec::new();
        while queue.recv_many(&mut jobs, COMMIT_JOBS_MAX).await > 0 {
            self.disk.fault_point("store round", true).await;
            let mut outcomes = Vec::new();
            for (number, job) in jobs.drain(..) {
                match job {
                    Job::Group(ops, reply) => {
                        outcomes.push((self.group(number, ops).await, reply));
                    }
                    Job::Acquire(log, epoch, reply) => {
                        let state = self.inner.acquire(log, epoch).await;
                        reply.send(state).unwrap_or_default();
                    }
                }
            }
            self.disk.fault_point("store responds", false).await;
            for (outcome, reply) in outcomes {
                reply.send(outcome).unwrap_or_default();
            }
        }
    }

    async fn group(&mut self, number: u64, ops: Vec<Op>) -> Result<(), StoreError> {
        let logs: Vec<LogId> = ops.iter().map(Op::log).collect();
        let follows_failure =
            |log: &LogId| self.failed.get(log).is_some_and(|last| number <= *last);
        if logs.iter().any(follows_failure) {
            return Err(StoreError::Uncertain { fenced: false });
        }
        let rate = self.disk.rates().fail_sync;
        let (lost, unknown) = (self.disk.should_fail(rate), self.disk.should_fail(rate));
        let outcome = if lost {
            Err(StoreError::Uncertain { fenced: false })
        } else {
            self.inner.submit(ops).await
        };
        let outcome = if unknown && outcome.is_ok() {
            Err(StoreError::Uncertain { fenced: false })
        } else {
            outcome
        };
        if outcome.is_err() {
            let last = *self.queued.lock();
            self.failed.extend(logs.into_iter().map(|log| (log, last)));
        }
        outcome
    }
}

impl StoreHooks for Delays {
    fn acquire<'a>(
        &'a self,
        _: &'a dyn LogStore,
        id: LogId,
        epoch: LeaderEpoch,
    ) -> StoreFuture<'a, LogState> {
        Box::pin(async move {
            let (reply, state) = oneshot::channel();
            self.push(Job::Acquire(id, epoch, reply));
            state
                .await
                .unwrap_or(Err(StoreError::Uncertain { fenced: false }))
        })
    }

    fn submit(&self, _: &dyn LogStore, ops: Vec<Op>) -> Commit {
        let (reply, commit) = Commit::pair();
        self.push(Job::Group(ops, reply));
        commit
    }

    fn read<'a>(
        &'a self,
        _max_bytes: usize,
        read: impl FnOnce() -> StoreFuture<'a, Vec<StoredBatch>> + Send + 'a,
    ) -> StoreFuture<'a, Vec<StoredBatch>> {
        self.delayed(read())
    }

    fn find_time<'a>(
        &'a self,
        inner: &'a dyn LogStore,
        id: LogId,
        from: i64,
        timestamp_ms: i64,
    ) -> StoreFuture<'a, Option<StoredBatch>> {
        self.delayed(inner.find_time(id, from, timestamp_ms))
    }

    fn rewrite<'a>(
        &'a self,
        inner: &'a dyn LogStore,
        rewrite: Rewrite,
    ) -> StoreFuture<'a, RewriteReport> {
        Box::pin(async move {
            self.disk.fault_point("store rewrites", true).await;
            inner.rewrite(rewrite).await
        })
    }
}
