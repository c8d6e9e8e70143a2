//! Producer fences. A fence makes every partition reject a producer's batches below an epoch.
//!
//! Each broker publishes the fences of its transactional IDs in its own file, and reads the files
//! of all other brokers. A fence takes effect locally once the file is durable, before `publish`
//! returns (`INV-T4`), and on other brokers at their next poll. Fences apply only to data batches,
//! never to markers, and do not change a partition's producer state.

mod table;
mod worker;

use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use store_adapter::ids::BrokerId;
use store_adapter::runtime::{BoxFuture, Env};
use tokio::sync::{mpsc, oneshot};

pub use self::table::FenceTable;
pub use crate::service::txns::last_use::LastUse;

use self::worker::{Request, Worker};
use crate::machine::txn::Fence;
use crate::service::txns::{FenceSink, PortError, PortFuture};
use crate::volume::format::{FENCES_MAX, FencesFile};

/// Why a fence file could not be read or replaced.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FenceFileError {
    /// This broker's file is corrupt. It has been reported and is left unchanged.
    #[error("the producer fence file is corrupt: {0}")]
    Damaged(String),
    /// The volume is unreachable or full, or a newer process owns the file. The write may have been
    /// applied.
    #[error("failed to access the producer fence file: {0}")]
    Unavailable(String),
}

/// Access to `producer_fences/from-*.json`. Await its futures only in an I/O task.
pub trait FenceFiles: Send + Sync + Debug + 'static {
    /// Reads this broker's file; empty if it has never published a fence.
    fn own(&self) -> BoxFuture<'_, Result<FencesFile, FenceFileError>>;
    /// Replaces this broker's file, which is durable on `Ok`.
    fn replace<'a>(&'a self, file: &'a FencesFile) -> BoxFuture<'a, Result<(), FenceFileError>>;
    /// Reads the other brokers' files. For an unreadable or corrupt file, returns its last known
    /// content.
    fn others(&self) -> BoxFuture<'_, Vec<(BrokerId, Arc<FencesFile>)>>;
    /// The position in each broker's range of producer IDs below which a recovery has fenced all.
    fn id_floor(&self) -> i64 {
        0
    }
}

/// A shared handle to the fence service. Dropping the last clone ends its I/O task.
#[derive(Debug, Clone)]
pub struct Fences {
    table: Arc<FenceTable>,
    requests: mpsc::UnboundedSender<Request>,
    is_failing: Arc<AtomicBool>,
}

impl Fences {
    /// Starts the service. A fence whose producer has been idle for `expiration_ms`
    /// (`producer.id.expiration.ms`) is dropped, because the ID has expired on every partition.
    pub fn start(env: &Env, files: Arc<dyn FenceFiles>, expiration_ms: i64) -> Self {
        Self::start_bounded(env, files, expiration_ms, FENCES_MAX)
    }

    /// Like `start`, but drops this broker's oldest fences when it has more than `fences_max`.
    fn start_bounded(
        env: &Env,
        files: Arc<dyn FenceFiles>,
        expiration_ms: i64,
        fences_max: usize,
    ) -> Self {
        let (requests, receiver) = mpsc::unbounded_channel();
        let table = Arc::new(FenceTable::with_id_floor(files.id_floor()));
        let is_failing = Arc::<AtomicBool>::default();
        let worker = Worker::new(
            env.clock.clone(),
            files,
            table.clone(),
            expiration_ms,
            fences_max,
            is_failing.clone(),
        );
        let task = Box::pin(worker.run(receiver));
        drop(env.runtime.spawn_io("fences", task));
        Self {
            table,
            requests,
            is_failing,
        }
    }

    /// The fences in effect on this broker.
    pub fn table(&self) -> &Arc<FenceTable> {
        &self.table
    }

    /// Reads every fence file that has changed.
    ///
    /// # Errors
    /// If this broker's file is corrupt, or cannot be read or replaced. The other brokers' fences
    /// still take effect.
    pub async fn load(&self) -> Result<(), FenceFileError> {
        self.request(|reply| Request::Poll(None, reply)).await
    }

    /// Like [`Fences::load`], but also drops expired fences. A fence expires when it was last
    /// raised, and its local transactional ID (if any) last used, over `expiration_ms` ago.
    ///
    /// # Errors
    /// See [`Fences::load`].
    pub async fn poll(&self, usage: Arc<dyn LastUse>) -> Result<(), FenceFileError> {
        self.request(|reply| Request::Poll(Some(usage), reply))
            .await
    }

    /// Publishes fences. On success they are durable and in effect on this broker. Concurrent calls
    /// share one write.
    ///
    /// # Errors
    /// If this broker's file is corrupt, or cannot be read or replaced. The write may have been
    /// applied.
    pub async fn publish(&self, fences: Vec<Fence>) -> Result<(), FenceFileError> {
        self.request(|reply| Request::Publish(fences, reply)).await
    }

    async fn request(
        &self,
        make_request: impl FnOnce(oneshot::Sender<Result<(), FenceFileError>>) -> Request,
    ) -> Result<(), FenceFileError> {
        let stopped = || FenceFileError::Unavailable("the background task has stopped".to_owned());
        let (reply, response) = oneshot::channel();
        self.requests
            .send(make_request(reply))
            .map_err(|_| stopped())?;
        response.await.unwrap_or_else(|_| Err(stopped()))
    }
}

impl FenceSink for Fences {
    fn ready(&self) -> PortFuture<'_> {
        if !self.is_failing.load(Ordering::Relaxed) {
            return Box::pin(std::future::ready(Ok(())));
        }
        // An empty publish checks whether the file is accessible again.
        FenceSink::publish(self, Vec::new())
    }

    fn publish(&self, fences: Vec<Fence>) -> PortFuture<'_> {
        Box::pin(async move {
            let published = Self::publish(self, fences).await;
            published.map_err(|error| PortError(error.to_string()))
        })
    }
}

#[cfg(test)]
mod tests;
