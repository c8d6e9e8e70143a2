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
    /// Rereads the files. With a `LastUse`, also drops expired fences.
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
    failing: Arc<AtomicBool>,
    /// The content of this broker's file; `None` before the first read and after a failure.
    own: Option<FencesFile>,
    /// The last write failed, so the file's content may not be durable and must be rewritten.
    needs_rewrite: bool,
    others: Vec<(BrokerId, Arc<FencesFile>)>,
}

impl Worker {
    pub(super) fn new(
        clock: Arc<dyn Clock>,
        files: Arc<dyn FenceFiles>,
        table: Arc<FenceTable>,
        expiration_ms: i64,
        fences_max: usize,
        failing: Arc<AtomicBool>,
    ) -> Self {
        Self {
            clock,
            files,
            table,
            expiration_ms,
            fences_max,
            failing,
            own: None,
            needs_rewrite: false,
            others: Vec::new(),
        }
    }

    /// Serves requests until every sender is dropped.
    pub(super) async fn run(mut self, mut receiver: mpsc::UnboundedReceiver<Request>) {
        let mut requests = Vec::new();
        while receiver.recv_many(&mut requests, BATCH_MAX).await > 0 {
            let (mut fences, mut publishers, mut pollers) = (Vec::new(), Vec::new(), Vec::new());
            let mut uses = None;
            for request in requests.drain(..) {
                match request {
                    Request::Publish(some, reply) => {
                        fences.extend(some);
                        publishers.push(reply);
                    }
                    Request::Poll(last_use, reply) => {
                        uses = last_use.or(uses);
                        pollers.push(reply);
                    }
                }
            }
            if !publishers.is_empty() {
                let outcome = self.publish(fences).await;
                self.failing.store(outcome.is_err(), Ordering::Relaxed);
                respond(publishers, &outcome);
            }
            if !pollers.is_empty() {
                let outcome = self.poll(uses).await;
                self.failing.store(outcome.is_err(), Ordering::Relaxed);
                respond(pollers, &outcome);
            }
        }
    }

    async fn publish(&mut self, fences: Vec<Fence>) -> Result<(), FenceFileError> {
        let now_ms = self.clock.wall_ms();
        let mut own = self.take_own().await?;
        let mut changed = false;
        for fence in &fences {
            changed |= own.raise(fence.pid.0, fence.epoch.0, now_ms);
        }
        let dropped = own.keep_newest(self.fences_max);
        if dropped > 0 {
            tracing::warn!(
                dropped,
                "too many fenced producers; dropped the oldest fences"
            );
        }
        self.save(own, changed).await?;
        self.table.raise(fences);
        Ok(())
    }

    async fn poll(&mut self, uses: Option<Arc<dyn LastUse>>) -> Result<(), FenceFileError> {
        self.others = self.files.others().await;
        let outcome = match self.take_own().await {
            Ok(mut own) => {
                let changed = uses.is_some_and(|uses| self.expire(&mut own, &*uses));
                self.save(own, changed).await
            }
            Err(error) => Err(error),
        };
        let mut all = BTreeMap::new();
        if self.own.is_none() {
            // Keep the current fences in effect until this broker's file can be read again.
            all.extend(
                self.table
                    .list()
                    .iter()
                    .map(|fence| (fence.pid, fence.epoch)),
            );
        }
        let others = self.others.iter().map(|(_, file)| &**file);
        for file in self.own.iter().chain(others) {
            for (pid, epoch) in &file.fences {
                let epoch = ProducerEpoch(*epoch);
                let lowest = all.entry(ProducerId(*pid)).or_insert(epoch);
                *lowest = epoch.max(*lowest);
            }
        }
        self.table.replace(all);
        outcome
    }

    /// Drops expired fences and returns whether there were any. Queries `usage` only for producers
    /// whose last recorded use is older than the expiration time.
    fn expire(&self, own: &mut FencesFile, uses: &dyn LastUse) -> bool {
        let now_ms = self.clock.wall_ms();
        let before_ms = now_ms.saturating_sub(self.expiration_ms);
        let old = own.unused_since(before_ms, now_ms);
        if old.is_empty() {
            return false;
        }
        let Some(used) = uses.last_use(&old) else {
            return false;
        };
        for (pid, at_ms) in used {
            own.touch(pid.0, at_ms);
        }
        own.expire(before_ms)
    }

    /// Takes the cached file or reads it. The cache stays empty on failure, which forces a reread.
    async fn take_own(&mut self) -> Result<FencesFile, FenceFileError> {
        match self.own.take() {
            Some(own) => Ok(own),
            None => self.files.own().await,
        }
    }

    /// Writes this broker's file if it changed or may not be durable, then caches it.
    async fn save(&mut self, own: FencesFile, changed: bool) -> Result<(), FenceFileError> {
        if changed || self.needs_rewrite {
            self.needs_rewrite = true;
            self.files.replace(&own).await?;
            self.needs_rewrite = false;
        }
        self.own = Some(own);
        Ok(())
    }
}

fn respond(replies: Vec<Reply>, outcome: &Result<(), FenceFileError>) {
    for reply in replies {
        // The caller may have stopped waiting.
        reply.send(outcome.clone()).unwrap_or_default();
    }
}
