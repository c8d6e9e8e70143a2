//! Allocates producer IDs from durably reserved blocks.
//!
//! The end of a block is durable before any of its IDs is used (`INV-I1`), so a crash never causes
//! an ID to be reused; it only skips the rest of the block. If the file cannot be read or written,
//! the client gets a retriable error. There is no fallback to an in-memory counter.
//!
//! One I/O task accesses the file, triggered through a channel of capacity one. Callers take IDs
//! under a lock that is never held across an await. If no ID is left, they wait for the reservation
//! in flight. The next block is reserved in the background when the current one is 90% used.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use store_adapter::fault::{Fault, planted};
use store_adapter::ids::{BrokerId, ProducerId};
use store_adapter::runtime::{BoxFuture, Env};
use tokio::sync::{mpsc, watch};

use crate::machine::producer::id_block::{IdBlock, IdBlockError, IdBlocks};

/// Longest wait for a reservation. The reservation continues after this timeout.
pub const WAIT_MAX: Duration = Duration::from_secs(5);
/// A caller gives up after other callers have used up this many blocks while it waited.
const ATTEMPTS_MAX: usize = 64;

/// Why the block file could not be read or replaced.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BlockFileError {
    /// The volume is unreachable or full, or a newer process of this broker owns the file. The
    /// write may have been applied.
    #[error("failed to access the producer id file: {0}")]
    Unavailable(String),
    /// The file is corrupt.
    #[error("the producer id file is corrupt: {0}")]
    Damaged(String),
}

/// Stores the end of the reserved blocks in `producer_ids/kaas-<id>.json`. Await its futures only
/// in an I/O task.
pub trait BlockFile: Send + Sync + Debug + 'static {
    /// The first unreserved position in this broker's ID range; 0 if the file was never written.
    fn read(&self) -> BoxFuture<'_, Result<i64, BlockFileError>>;
    /// Durably stores `next_block` as the first unreserved position. After an error the write may
    /// or may not have been applied, but it cannot take effect later.
    fn reserve(&self, next_block: i64) -> BoxFuture<'_, Result<(), BlockFileError>>;
}

/// Why no producer ID was allocated.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProducerIdError {
    /// The block file could not be read or written; retriable.
    #[error(transparent)]
    File(#[from] BlockFileError),
    /// No ID was available within [`WAIT_MAX`], or other callers took them all; retriable.
    #[error("no producer id block is available yet")]
    NotReady,
    /// The service has stopped; retriable on another broker.
    #[error("the producer id service has stopped")]
    Stopped,
    /// This broker has no IDs left, or its broker ID is out of range; not retriable.
    #[error(transparent)]
    Exhausted(#[from] IdBlockError),
}

/// The outcome of the last reservation.
#[derive(Debug, Clone, Default)]
struct Reservation {
    /// Counts finished reservations, so that a waiter can recognize a new outcome.
    number: u64,
    failure: Option<ProducerIdError>,
}

#[derive(Debug, Default)]
struct State {
    blocks: IdBlocks,
    /// A reservation is in flight. Its outcome will be published as the next `Reservation`.
    reserving: bool,
}

/// The producer ID allocator. Dropping it ends its I/O task.
#[derive(Debug)]
pub struct ProducerIds {
    env: Env,
    state: Arc<Mutex<State>>,
    trigger: mpsc::Sender<()>,
    reservations: watch::Receiver<Reservation>,
}

impl ProducerIds {
    /// Starts the allocator of `broker`. The file is first read when an ID is requested.
    pub fn start(env: &Env, broker: BrokerId, file: Arc<dyn BlockFile>) -> Self {
        let state = Arc::new(Mutex::new(State::default()));
        let (trigger, triggers) = mpsc::channel(1);
        let (publish, reservations) = watch::channel(Reservation::default());
        let worker = Worker {
            broker,
            file,
            state: Arc::clone(&state),
            next_block: None,
            outcomes: publish,
        };
        let detached = env
            .runtime
            .spawn_io("producer-ids", Box::pin(worker.run(triggers)));
        drop(detached);
        Self {
            env: env.clone(),
            state,
            trigger,
            reservations,
        }
    }

    /// Allocates a producer ID that has never been used.
    pub async fn next_id(&self) -> Result<ProducerId, ProducerIdError> {
        if let Some(id) = self.take()? {
            return Ok(id);
        }
        let timeout = self.env.clock.sleep(WAIT_MAX);
        tokio::select! {
            biased;
            id = self.take_or_wait() => id,
            () = timeout => Err(ProducerIdError::NotReady),
        }
    }

    async fn take_or_wait(&self) -> Result<ProducerId, ProducerIdError> {
        let mut reservations = self.reservations.clone();
        for _ in 0..ATTEMPTS_MAX {
            // Read this before `take`, so that a reservation that ends in between is not missed.
            let last_number = reservations.borrow_and_update().number;
            if let Some(id) = self.take()? {
                return Ok(id);
            }
            let reservation = reservations
                .wait_for(|reservation| reservation.number > last_number)
                .await;
            let reservation = reservation.map_err(|_| ProducerIdError::Stopped)?.clone();
            if let Some(error) = reservation.failure {
                return Err(error);
            }
        }
        Err(ProducerIdError::NotReady)
    }

    /// Takes an ID if one is available. Starts a reservation if one is due and none is in flight.
    fn take(&self) -> Result<Option<ProducerId>, ProducerIdError> {
        let mut state = self.state.lock();
        let id = state.blocks.take();
        if !state.reserving && state.blocks.wants_block() {
            match self.trigger.try_send(()) {
                // A full channel means that a reservation is already requested.
                Ok(()) | Err(mpsc::error::TrySendError::Full(())) => state.reserving = true,
                Err(mpsc::error::TrySendError::Closed(())) if id.is_none() => {
                    return Err(ProducerIdError::Stopped);
                }
                Err(mpsc::error::TrySendError::Closed(())) => {}
            }
        }
        Ok(id)
    }
}

/// The I/O task that reserves blocks.
#[derive(Debug)]
struct Worker {
    broker: BrokerId,
    file: Arc<dyn BlockFile>,
    state: Arc<Mutex<State>>,
    /// The value in the file; `None` before the first read and after a failure.
    next_block: Option<i64>,
    outcomes: watch::Sender<Reservation>,
}

impl Worker {
    async fn run(mut self, mut triggers: mpsc::Receiver<()>) {
        while triggers.recv().await.is_some() {
            let outcome = self.reserve().await;
            if let Err(error) = &outcome {
                tracing::warn!(
                    %error,
                    broker = self.broker.0,
                    "failed to reserve a producer id block"
                );
            }
            let (block, failure) = match outcome {
                Ok(block) => (block, None),
                Err(error) => (None, Some(error)),
            };
            self.finish_reservation(block, failure, false);
        }
    }

    /// Publishes the outcome under the lock, so a caller that sees `reserving` false sees it too.
    fn finish_reservation(
        &self,
        block: Option<IdBlock>,
        failure: Option<ProducerIdError>,
        reserving: bool,
    ) {
        let mut state = self.state.lock();
        state.reserving = reserving;
        if let Some(block) = block {
            state.blocks.add(block);
        }
        self.outcomes.send_modify(|reservation| {
            reservation.number += 1;
            reservation.failure = failure;
        });
    }

    /// Reserves one block. Returns `None` if it is already published, which happens only when a
    /// test plants the bug `BlockBeforeDurable`.
    async fn reserve(&mut self) -> Result<Option<IdBlock>, ProducerIdError> {
        // Clear the cached value: a failed write may have been applied, so the file is reread.
        let next_block = match self.next_block.take() {
            Some(next_block) => next_block,
            None => self.file.read().await?,
        };
        let (block, block_end) = IdBlock::reserve(self.broker, next_block)?;
        let block = if planted(Fault::BlockBeforeDurable) {
            self.finish_reservation(Some(block), None, true);
            None
        } else {
            Some(block)
        };
        self.file.reserve(block_end).await?;
        self.next_block = Some(block_end);
        Ok(block)
    }
}

#[cfg(test)]
#[path = "producer_ids_tests.rs"]
mod tests;
