//! The I/O task that shares producer fences (the minimum accepted epoch of a producer ID) between
//! brokers. It writes this broker's file, and merges all brokers' files into the [`FenceTable`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use store_adapter::ids::{BrokerId, ProducerEpoch, ProducerId};
use store_adapter::runtime::Clock;
use tokio::sync::{mpsc, oneshot};

use super::{FenceFileError, FenceFiles, FenceTable, LastUse};
use crate::machine::txn::Fence;
use crate::volume::format::FencesFile;

type Reply = oneshot::Sender<Result<(), FenceFileError>>;

/// Maximum number of requests that share one write.
const BATCH_MAX: usize = 1024;

/// A request to the task.
#[derive(Debug)]
pub(super) enum Request {
    Publish(Vec<Fence>, Reply),
    /// Rereads the files. Given a source of producers' last use, also drops expired fences.
    Poll(Option<Arc<dyn LastUse>>, Reply),
}

/// The state of the I/O task.
#[derive(Debug)]
pub(super) struct Worker {
    clock: Arc<dyn Clock>,
    files: Arc<dyn FenceFiles>,
    table: Arc<FenceTable>,
    expiration_ms: i64,
    /// Maximum number of fences in this broker's file.
    fences_max: usize,
    /// Whether the last request failed.
    is_failing: Arc<AtomicBool>,
    /// The content of this broker's file; `None` before the first read and after a failure.
    own_file: Option<FencesFile>,
    /// The last write failed, so the file's content may not be durable and must be rewritten.
    needs_rewrite: bool,
    other_files: Vec<(BrokerId, Arc<FencesFile>)>,
}

impl Worker {
    pub(super) fn new(
        clock: Arc<dyn Clock>,
        files: Arc<dyn FenceFiles>,
        table: Arc<FenceTable>,
        expiration_ms: i64,
        fences_max: usize,
        is_failing: Arc<AtomicBool>,
    ) -> Self {
        Self {
            clock,
            files,
            table,
            expiration_ms,
            fences_max,
            is_failing,
            own_file: None,
            needs_rewrite: false,
            other_files: Vec::new(),
        }
    }

    /// Serves requests until every sender is dropped.
    pub(super) async fn run(mut self, mut receiver: mpsc::UnboundedReceiver<Request>) {
        let mut requests = Vec::new();
        while receiver.recv_many(&mut requests, BATCH_MAX).await > 0 {
            let (mut fences, mut publishers, mut pollers) = (Vec::new(), Vec::new(), Vec::new());
            let mut usage = None;
            for request in requests.drain(..) {
                match request {
                    Request::Publish(new_fences, reply) => {
                        fences.extend(new_fences);
                        publishers.push(reply);
                    }
                    Request::Poll(last_use, reply) => {
                        usage = last_use.or(usage);
                        pollers.push(reply);
                    }
                }
            }
            if !publishers.is_empty() {
                let outcome = self.publish(fences).await;
                self.is_failing.store(outcome.is_err(), Ordering::Relaxed);
                respond(publishers, &outcome);
            }
            if !pollers.is_empty() {
                let outcome = self.poll(usage).await;
                self.is_failing.store(outcome.is_err(), Ordering::Relaxed);
                respond(pollers, &outcome);
            }
        }
    }

    async fn publish(&mut self, fences: Vec<Fence>) -> Result<(), FenceFileError> {
        let now_ms = self.clock.wall_ms();
        let mut own_file = self.take_own_file().await?;
        let mut changed = false;
        for fence in &fences {
            changed |= own_file.raise(fence.pid.0, fence.epoch.0, now_ms);
        }
        let dropped = own_file.keep_newest(self.fences_max);
        if dropped > 0 {
            tracing::warn!(
                dropped,
                "too many fenced producers; dropped the oldest fences"
            );
        }
        self.save(own_file, changed).await?;
        self.table.raise(fences);
        Ok(())
    }

    async fn poll(&mut self, usage: Option<Arc<dyn LastUse>>) -> Result<(), FenceFileError> {
        self.other_files = self.files.others().await;
        let outcome = match self.take_own_file().await {
            Ok(mut own_file) => {
                let changed = usage.is_some_and(|usage| self.expire(&mut own_file, &*usage));
                self.save(own_file, changed).await
            }
            Err(error) => Err(error),
        };
        let mut min_epochs = BTreeMap::new();
        if self.own_file.is_none() {
            // Keep the current fences in effect until this broker's file can be read again.
            min_epochs.extend(
                self.table
                    .list()
                    .iter()
                    .map(|fence| (fence.pid, fence.epoch)),
            );
        }
        let others = self.other_files.iter().map(|(_, file)| &**file);
        for file in self.own_file.iter().chain(others) {
            for (pid, epoch) in &file.fences {
                let epoch = ProducerEpoch(*epoch);
                let min_epoch = min_epochs.entry(ProducerId(*pid)).or_insert(epoch);
                *min_epoch = epoch.max(*min_epoch);
            }
        }
        self.table.replace(min_epochs);
        outcome
    }

    /// Drops expired fences and returns whether there were any. Queries `usage` only for producers
    /// whose last recorded use is older than the expiration time.
    fn expire(&self, own_file: &mut FencesFile, usage: &dyn LastUse) -> bool {
        let now_ms = self.clock.wall_ms();
        let cutoff_ms = now_ms.saturating_sub(self.expiration_ms);
        let idle_producers = own_file.unused_since(cutoff_ms, now_ms);
        if idle_producers.is_empty() {
            return false;
        }
        let Some(used) = usage.last_use(&idle_producers) else {
            return false;
        };
        for (pid, at_ms) in used {
            own_file.touch(pid.0, at_ms);
        }
        own_file.expire(cutoff_ms)
    }

    /// Takes the cached file or reads it. The cache stays empty on failure, which forces a reread.
    async fn take_own_file(&mut self) -> Result<FencesFile, FenceFileError> {
        match self.own_file.take() {
            Some(own_file) => Ok(own_file),
            None => self.files.own().await,
        }
    }

    /// Writes this broker's file if it changed or may not be durable, then caches it.
    async fn save(&mut self, own_file: FencesFile, changed: bool) -> Result<(), FenceFileError> {
        if changed || self.needs_rewrite {
            self.needs_rewrite = true;
            self.files.replace(&own_file).await?;
            self.needs_rewrite = false;
        }
        self.own_file = Some(own_file);
        Ok(())
    }
}

fn respond(replies: Vec<Reply>, outcome: &Result<(), FenceFileError>) {
    for reply in replies {
        // The caller may have stopped waiting.
        reply.send(outcome.clone()).unwrap_or_default();
    }
}
