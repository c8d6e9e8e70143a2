//! Marker queues: directories on the shared volume that deliver transaction decisions to other
//! brokers, in place of Kafka's WriteTxnMarkers requests.
//!
//! The coordinator writes an entry to the queue of each broker that has partitions or groups of a
//! decided transaction. The receiver applies the entry and acknowledges it by renaming it to a
//! *done file*. A missing file is never an acknowledgement. Only the transactional ID's coordinator
//! creates and removes entries.
//!
//! A pool of I/O tasks accesses the files. All operations for one producer run on the same task.

mod files;
mod owner;

use std::sync::{Arc, OnceLock};

use store_adapter::ids::{BrokerId, ProducerEpoch, ProducerId};
use store_adapter::runtime::{BoxFuture, Env};
use tokio::sync::{mpsc, oneshot};

pub use self::files::{ListedFile, QueueEntryStatus, QueueFileError, QueueFiles};
pub use self::owner::ReconcileError;
pub use crate::service::txns::queue_name::QueueName;

use crate::service::txns::{MarkerQueue, PortError, PortFuture};
use crate::volume::format::MarkerQueueFile;

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::{
    ListedFile as Stray, QueueEntryStatus as Standing, ReceivedEntry as Received,
    ReconcileError as SettleError,
};

/// A file operation to run in an I/O task.
type Work = Box<dyn FnOnce(Arc<dyn QueueFiles>) -> BoxFuture<'static, ()> + Send>;

/// Number of I/O tasks for per-producer operations. One extra task lists directories.
const WORKERS: usize = 8;

/// A shared handle to the marker queue service. Dropping the last clone ends its I/O tasks.
#[derive(Clone)]
pub struct MarkerQueues {
    env: Env,
    files: Arc<dyn QueueFiles>,
    /// Each task starts when it is first needed.
    workers: Arc<[OnceLock<mpsc::UnboundedSender<Work>>; WORKERS + 1]>,
}

impl std::fmt::Debug for MarkerQueues {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MarkerQueues").finish_non_exhaustive()
    }
}

/// An entry in this broker's queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReceivedEntry {
    /// The producer ID in the file name.
    pub pid: ProducerId,
    /// The epoch of the records.
    pub record_epoch: ProducerEpoch,
    /// The markers and offset decisions to apply.
    pub file: MarkerQueueFile,
}

impl MarkerQueues {
    /// Starts the service.
    pub fn start(env: &Env, files: Arc<dyn QueueFiles>) -> Self {
        Self {
            env: env.clone(),
            files,
            workers: Arc::default(),
        }
    }

    /// The channel to a producer's task, or with `None` to the task that lists directories.
    fn worker_for(&self, producer: Option<ProducerId>) -> &mpsc::UnboundedSender<Work> {
        let index_of = |pid: ProducerId| usize::from(pid.0.to_le_bytes()[0]) % WORKERS;
        self.workers[producer.map_or(WORKERS, index_of)].get_or_init(|| {
            let (work, mut queue) = mpsc::unbounded_channel::<Work>();
            let files = self.files.clone();
            let task = Box::pin(async move {
                while let Some(work) = queue.recv().await {
                    work(files.clone()).await;
                }
            });
            drop(self.env.runtime.spawn_io("marker-queue", task));
            work
        })
    }

    /// Durably writes an entry to a broker's queue.
    ///
    /// # Errors
    /// See [`QueueFileError`]. [`QueueFileError::Waits`] clears once the receiver has applied the
    /// existing entry.
    pub async fn put(&self, name: QueueName, entry: MarkerQueueFile) -> Result<(), QueueFileError> {
        self.run(Some(name.pid), async move |files| {
            files.put(name, &entry).await
        })
        .await
    }

    /// The entries in this broker's queue, in the order to apply them. Corrupt entries are reported
    /// and skipped; their coordinator rewrites them.
    ///
    /// # Errors
    /// If the queue can't be read.
    pub async fn received_entries(&self) -> Result<Vec<ReceivedEntry>, QueueFileError> {
        let mut received = self
            .run(None, async move |files| files.received().await)
            .await?;
        received.sort_by_key(|entry| (entry.pid, entry.record_epoch, entry.file.txn_seq));
        Ok(received)
    }

    /// Durably acknowledges that an entry in this broker's queue has been applied.
    ///
    /// # Errors
    /// See [`QueueFileError`]. The acknowledgement may have been stored anyway.
    pub async fn acknowledge(&self, entry: &ReceivedEntry) -> Result<(), QueueFileError> {
        let entry = entry.clone();
        self.run(Some(entry.pid), async move |files| files.done(&entry).await)
            .await
    }

    /// The status of the entry for transaction `txn_seq`, which should list the work in `wanted`.
    ///
    /// # Errors
    /// If the queue cannot be read.
    pub async fn entry_status(
        &self,
        name: QueueName,
        txn_seq: u64,
        wanted: MarkerQueueFile,
    ) -> Result<QueueEntryStatus, QueueFileError> {
        self.run(Some(name.pid), async move |files| {
            files.look(name, txn_seq, &wanted).await
        })
        .await
    }

    /// Removes a done file after its acknowledgement has been recorded.
    ///
    /// # Errors
    /// See [`QueueFileError`].
    pub async fn remove_done(&self, name: QueueName, txn_seq: u64) -> Result<(), QueueFileError> {
        self.run(Some(name.pid), async move |files| {
            files.remove_done(name, txn_seq).await
        })
        .await
    }

    /// Every entry and done file of every queue.
    ///
    /// # Errors
    /// If a queue can't be read.
    pub async fn list_all(&self) -> Result<Vec<ListedFile>, QueueFileError> {
        self.run(None, async move |files| files.all().await).await
    }

    /// Removes an obsolete entry or done file.
    ///
    /// # Errors
    /// See [`QueueFileError`].
    pub async fn remove(&self, listed: ListedFile) -> Result<(), QueueFileError> {
        self.run(Some(listed.name.pid), async move |files| {
            files.remove(&listed).await
        })
        .await
    }

    async fn run<T, F>(
        &self,
        producer: Option<ProducerId>,
        work: impl FnOnce(Arc<dyn QueueFiles>) -> F + Send + 'static,
    ) -> Result<T, QueueFileError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, QueueFileError>> + Send + 'static,
    {
        let stopped = || QueueFileError::Unavailable("the background task has stopped".to_owned());
        let (reply, response) = oneshot::channel();
        let work: Work = Box::new(move |files| {
            Box::pin(async move {
                // The caller may have stopped waiting.
                drop(reply.send(work(files).await));
            })
        });
        self.worker_for(producer)
            .send(work)
            .map_err(|_| stopped())?;
        response.await.unwrap_or_else(|_| Err(stopped()))
    }
}

impl MarkerQueue for MarkerQueues {
    fn enqueue(
        &self,
        to: BrokerId,
        record_epoch: ProducerEpoch,
        entry: MarkerQueueFile,
    ) -> PortFuture<'_> {
        Box::pin(async move {
            let name = QueueName {
                to,
                pid: ProducerId(entry.producer_id),
                record_epoch,
            };
            let put = self.put(name, entry).await;
            put.map_err(|error| PortError(error.to_string()))
        })
    }
}
