//! The tasks that read journal files, because file calls block.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::{mpsc, oneshot};

use super::offset_ranges::batch_ranges;
use super::prefetch::Prefetch;
use super::reader::read;
use super::scan::{Found, Scan};
use super::source::{Place, Source};
use super::time_lookup::find;
use crate::backends::embedded::queue::{Reply, respond};
use crate::backends::journal::files::JournalFiles;
use crate::backends::journal::shard::Log;
use crate::runtime::Env;
use crate::store::{BatchRange, FetchedBatch, ReadParams, StoreError, StoredBatch};

/// Number of reader tasks.
pub(super) const READERS: usize = 2;
/// Queue capacity of one reader task. When the queue is full, callers wait.
const JOBS_MAX: usize = 256;
/// Queue capacity of the task that reads ahead. When the queue is full, requests are dropped.
const PREFETCHES_MAX: usize = 16;

/// A request to a reader task.
#[derive(Debug)]
pub(crate) enum Job {
    /// Opens a file, and loads its index.
    Open(Place, Reply<Option<Source>>),
    /// Reads a part of a pass.
    Scan(Scan, Reply<Vec<Found>>),
    /// Reads one log, and reports why a batch is missing.
    Read(Arc<Log>, ReadParams, Reply<Vec<FetchedBatch>>),
    /// Finds the first batch, from an offset on, that reaches a timestamp.
    FindTime(Arc<Log>, i64, i64, Reply<Option<StoredBatch>>),
    /// Lists offset ranges from an offset on, until they total the given number of bytes.
    BatchRanges(Arc<Log>, i64, u64, Reply<Vec<BatchRange>>),
}

/// The queues of the tasks, which exit when this is dropped.
#[derive(Debug)]
pub(crate) struct Readers {
    queues: [mpsc::Sender<Job>; READERS],
    next: AtomicUsize,
    prefetches: mpsc::Sender<Prefetch>,
}

impl Readers {
    pub(crate) fn start(env: &Env, files: &Arc<JournalFiles>) -> Self {
        let queues = std::array::from_fn(|n| {
            let (jobs, queue) = mpsc::channel(JOBS_MAX);
            let task = Box::pin(run(Arc::clone(files), queue));
            drop(env.runtime.spawn_io(&format!("journal-read-{n}"), task));
            jobs
        });
        let (prefetches, mut queue) = mpsc::channel::<Prefetch>(PREFETCHES_MAX);
        let files = Arc::clone(files);
        let task = Box::pin(async move {
            while let Some(prefetch) = queue.recv().await {
                prefetch.run(&files).await;
            }
        });
        drop(env.runtime.spawn_io("journal-ahead", task));
        Self {
            queues,
            next: AtomicUsize::new(0),
            prefetches,
        }
    }

    /// Sends a job to the next task, and waits for its outcome.
    pub(crate) async fn request<T>(
        &self,
        job: impl FnOnce(Reply<T>) -> Job,
    ) -> Result<T, StoreError> {
        let closed = || StoreError::Offline("the store is closed".to_owned());
        let jobs = &self.queues[self.next.fetch_add(1, Ordering::Relaxed) % READERS];
        let (reply, outcome) = oneshot::channel();
        jobs.send(job(reply)).await.map_err(|_| closed())?;
        outcome.await.map_err(|_| closed())?
    }

    pub(super) fn prefetch(&self, prefetch: Prefetch) {
        drop(self.prefetches.try_send(prefetch));
    }
}

async fn run(files: Arc<JournalFiles>, mut jobs: mpsc::Receiver<Job>) {
    while let Some(job) = jobs.recv().await {
        match job {
            Job::Open(place, reply) if !reply.is_closed() => {
                respond(reply, Ok(Source::open(&files, place).await));
            }
            Job::Scan(scan, reply) if !reply.is_closed() => {
                respond(reply, Ok(scan.run(&files).await));
            }
            Job::Read(log, range, reply) if !reply.is_closed() => {
                respond(reply, read(&files, &log, range).await);
            }
            Job::FindTime(log, from, time, reply) if !reply.is_closed() => {
                respond(reply, find(&files, &log, from, time).await);
            }
            Job::BatchRanges(log, from, bytes, reply) if !reply.is_closed() => {
                respond(reply, batch_ranges(&files, &log, from, bytes).await);
            }
            // Its caller no longer waits.
            _ => {}
        }
    }
}
