//! The transaction coordinator. Transactional IDs hash to slots, as they hash to
//! `__transaction_state` partitions in Kafka. Each slot is one file, owned by one broker.
//!
//! The pure functions in `machine::txn` decide each request under the lock of its slot. The change
//! is made durable first, in a write shared with the slot's other pending changes. Its effects
//! (fences, markers, offset decisions) and the response follow (`INV-T1`). Effects run in their own
//! task, so dropping a request does not cancel them.
//!
//! `CompleteCommit` and `CompleteAbort` can be derived from the prepared state by repeating the
//! effects. They therefore apply in memory immediately, and are saved with the slot's next write or
//! by [`Txns::flush`].

mod background;
mod decide;
mod files;
mod ids;
pub(super) mod last_use;
mod ports;
pub(super) mod queue_name;
mod slot;
mod visit;
mod writers;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI8, Ordering};

use parking_lot::Mutex;
use store_adapter::fault::{Fault, planted};
use store_adapter::ids::OwnerEpoch;
use store_adapter::runtime::{BoxFuture, Env};
use tokio::sync::Notify;

pub use self::background::PendingQueueFile;
pub use self::files::{SlotFileError, SlotFiles};
pub use self::ports::{
    FenceSink, GroupDecisions, HistorySink, MarkerQueue, MarkerSink, OwnerLookup, PortError,
    PortFuture, ProducerIdSource, TxnPorts,
};
use self::slot::Slot;
pub use self::visit::{PendingMarkerReport, SlotGap, SlotState};
pub use self::writers::TxnCounters;
use self::writers::{WRITERS, WriteQueue, Writer};
use crate::machine::txn::{
    self, AddKind, AddResult, Client, Destination, EndReply, EndTxn, InitProducerId, InitReply,
    RequestedPartition, Session, TxnEntry, TxnError, VerifyResult,
};
use crate::slot_hash::fnv1a32;

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::{
    OwnerLookup as Homes, PendingMarkerReport as Undecided, PendingQueueFile as OwedFile,
    PortFuture as Done,
};

/// Maximum IDs per slot. Further new IDs get `COORDINATOR_NOT_AVAILABLE (15)`.
pub const SLOT_IDS_MAX: usize = 1 << 16;

/// Settings of the transaction coordinator.
#[derive(Debug, Clone)]
pub struct TxnConfig {
    /// `transaction.max.timeout.ms`.
    pub max_timeout_ms: i32,
    /// `transactional.id.expiration.ms`.
    pub expiration_ms: i64,
    /// The finalized `transaction.version`, 0 to 2.
    pub version: i8,
}

impl Default for TxnConfig {
    fn default() -> Self {
        Self {
            max_timeout_ms: 900_000,
            expiration_ms: 7 * 24 * 3_600_000,
            version: 2,
        }
    }
}

/// A shared handle to the transaction coordinator. Its I/O tasks end when the last clone is
/// dropped.
#[derive(Debug, Clone)]
pub struct Txns {
    shared: Arc<Shared>,
}

type SlotCell = Arc<Mutex<Slot>>;

#[derive(Debug)]
struct Shared {
    env: Env,
    config: TxnConfig,
    version: AtomicI8,
    /// The rest of the broker: leader lookups, producer IDs, and the targets of effects.
    ports: TxnPorts,
    /// Number of transaction slots in the cluster.
    slot_count: u32,
    /// Every slot, whether this broker owns it or not.
    slots: BTreeMap<u32, SlotCell>,
    queue: Arc<WriteQueue>,
    counters: Arc<TxnCounters>,
    /// Notified after a slot is reloaded, which may lose completions that were only in memory.
    slot_reloaded: Arc<Notify>,
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.queue.close();
    }
}

impl Txns {
    /// Starts the coordinator for the `owned` slots, out of `slot_count` in the cluster. Requests
    /// get a retriable error until their slot is claimed and loaded.
    pub fn start(
        env: &Env,
        config: TxnConfig,
        files: &Arc<dyn SlotFiles>,
        ports: TxnPorts,
        slot_count: u32,
        owned: Vec<(u32, OwnerEpoch)>,
    ) -> Self {
        let queue = Arc::new(WriteQueue::new());
        let counters = Arc::new(TxnCounters::default());
        let slot_reloaded = Arc::new(Notify::new());
        let slot = |number| (number, Arc::new(Mutex::new(Slot::new(number))));
        let slots = (0..slot_count).map(slot).collect();
        let writer = Writer {
            env: env.clone(),
            files: files.clone(),
            queue: queue.clone(),
            counters: counters.clone(),
            slot_reloaded: slot_reloaded.clone(),
            slot_count,
        };
        for _ in 0..WRITERS {
            let task = Box::pin(writer.clone().run());
            drop(env.runtime.spawn_io("txn-slots", task));
        }
        let version = AtomicI8::new(config.version);
        let shared = Shared {
            env: env.clone(),
            config,
            version,
            ports,
            slot_count,
            slots,
            queue,
            counters,
            slot_reloaded,
        };
        let txns = Self {
            shared: Arc::new(shared),
        };
        txns.assign(owned);
        txns
    }

    /// Sets this broker's slots to `owned`: claims the new ones and unloads those not listed.
    pub fn assign(&self, owned: Vec<(u32, OwnerEpoch)>) {
        let owned = BTreeMap::from_iter(owned);
        for (number, slot) in &self.shared.slots {
            let mut state = slot.lock();
            state.assign(owned.get(number).copied());
            if state.has_urgent_work() {
                self.queue_slot(slot, &mut state);
            }
        }
    }

    /// Counters of slot file writes.
    pub fn counters(&self) -> &Arc<TxnCounters> {
        &self.shared.counters
    }

    /// Completes once a slot has been reloaded after a write with an unknown outcome. Transactions
    /// that were complete only in memory must then be completed again. Supports one waiter; a
    /// reload between two calls is not missed.
    pub fn wait_for_reload(&self) -> BoxFuture<'static, ()> {
        let slot_reloaded = Arc::clone(&self.shared.slot_reloaded);
        Box::pin(async move { slot_reloaded.notified().await })
    }

    /// Updates the finalized `transaction.version`.
    pub fn set_version(&self, version: i8) {
        self.shared.version.store(version, Ordering::Relaxed);
    }

    /// Number of slots that are still being claimed or loaded.
    pub fn slots_loading(&self) -> usize {
        let slots = self.shared.slots.values();
        let loading =
            |slot: &&SlotCell| slot.lock().check_ready() == Err(TxnError::CoordinatorLoading);
        slots.filter(loading).count()
    }

    /// The slot that a transactional ID hashes to.
    fn slot(&self, id: &str) -> Result<&SlotCell, TxnError> {
        let number = fnv1a32(id.as_bytes()).checked_rem(self.shared.slot_count);
        let slot = number.and_then(|number| self.shared.slots.get(&number));
        slot.ok_or(TxnError::NotCoordinator)
    }

    /// The state of a transactional ID, or `None` if the ID is unknown.
    ///
    /// # Errors
    /// If its slot is loading, corrupt or owned by another broker.
    pub fn describe(&self, id: &str) -> Result<Option<TxnEntry>, TxnError> {
        let slot = self.slot(id)?.lock();
        // Tests can plant a bug that skips this check.
        if !planted(Fault::UnreadShown) {
            slot.check_ready()?;
        }
        Ok(slot.entry(id).cloned())
    }

    /// Handles InitProducerId for a transactional producer.
    ///
    /// # Errors
    /// If the state machine rejects the request, or the slot is unavailable or cannot be written.
    pub async fn init_producer_id(
        &self,
        id: &str,
        request: &InitProducerId,
    ) -> Result<InitReply, TxnError> {
        if id.is_empty() {
            return Err(TxnError::InvalidRequest);
        }
        self.check_can_fence(id).await?;
        self.decide(id, |entry, ctx| txn::init_producer_id(entry, request, ctx))
            .await
    }

    /// Checks that the ID's current producer could be fenced now. Otherwise the client would retry
    /// after each failure to publish the fence, and each retry would bump the epoch.
    async fn check_can_fence(&self, id: &str) -> Result<(), TxnError> {
        if self.slot(id)?.lock().entry(id).is_none() {
            return Ok(());
        }
        let ready = self.shared.ports.fences.ready().await;
        ready.map_err(|error| {
            tracing::warn!(
                %error,
                %id,
                "cannot fence the previous producer: the fence file is unavailable"
            );
            TxnError::CoordinatorNotAvailable
        })
    }

    /// Adds partitions to a transaction, for AddPartitionsToTxn or implicitly for Produce, as
    /// `class` specifies. `session` is the producer ID and epoch in the request.
    ///
    /// # Errors
    /// As [`Txns::init_producer_id`].
    pub async fn add_partitions(
        &self,
        id: &str,
        session: Session,
        requested: &[RequestedPartition],
        class: AddKind,
        client: Option<&Client>,
    ) -> Result<AddResult, TxnError> {
        self.decide(id, |entry, ctx| {
            // A topic may have been deleted and recreated while this request waited. Its stale ID
            // must not displace the new topic's partitions from the transaction.
            let requested: Vec<RequestedPartition> = requested
                .iter()
                .map(|partition| self.clear_deleted_topic_id(partition))
                .collect();
            txn::add_partitions(entry, session, &requested, class, client, ctx)
        })
        .await
    }

    /// Copies a requested partition, clearing its topic ID if that topic has been deleted.
    fn clear_deleted_topic_id(&self, partition: &RequestedPartition) -> RequestedPartition {
        // `homes` looks up partition leaders.
        let destination = (self.shared.ports.homes).partition(
            &partition.topic,
            partition.topic_id,
            partition.partition,
        );
        RequestedPartition {
            topic_id: partition
                .topic_id
                .filter(|_| destination != Destination::Deleted),
            ..partition.clone()
        }
    }

    /// Adds a group to a transaction, for AddOffsetsToTxn or implicitly for TxnOffsetCommit.
    ///
    /// # Errors
    /// As [`Txns::init_producer_id`].
    pub async fn add_groups(
        &self,
        id: &str,
        session: Session,
        group: &Arc<str>,
        class: AddKind,
        client: Option<&Client>,
    ) -> Result<AddResult, TxnError> {
        self.decide(id, |entry, ctx| {
            txn::add_groups(entry, session, group, class, client, ctx)
        })
        .await
    }

    /// Reports which of the `requested` partitions are missing from the open transaction.
    ///
    /// # Errors
    /// As [`Txns::init_producer_id`].
    pub async fn verify_partitions(
        &self,
        id: &str,
        session: Session,
        requested: &[RequestedPartition],
    ) -> Result<VerifyResult, TxnError> {
        // This runs for a transaction's first batch on each partition, so success skips the
        // ownership check. If a replaced owner approves a transaction that has ended, the partition
        // already has its marker and rejects the batch.
        let has_missing = |verified: &VerifyResult| !verified.missing.is_empty();
        self.run_request(id, has_missing, |entry, _| {
            txn::verify_partitions(entry, session, requested)
        })
        .await
    }

    /// The open transaction's number (counted per ID), or `None` if the group is not in it.
    ///
    /// # Errors
    /// As [`Txns::init_producer_id`].
    pub async fn verify_group(
        &self,
        id: &str,
        session: Session,
        group: &str,
    ) -> Result<Option<u64>, TxnError> {
        self.run_request(id, Option::is_none, |entry, _| {
            txn::verify_group(entry, session, group)
        })
        .await
    }

    /// Handles EndTxn. Returns once every marker and offset decision is durable: either applied
    /// locally, or queued in a file for the broker that must apply it.
    ///
    /// # Errors
    /// As [`Txns::init_producer_id`]. Also [`TxnError::CoordinatorNotAvailable`] after
    /// [`txn::END_WAIT_MS`]; the decision is then final, and is completed in the background.
    pub async fn end_txn(&self, id: &str, request: &EndTxn) -> Result<EndReply, TxnError> {
        let ended = self
            .decide(id, |entry, ctx| txn::end_txn(entry, request, ctx))
            .await;
        // With transaction protocol version 2 (EndTxn v5), the Java client's commit can overtake
        // the batch that opens its transaction under load. It retries on CONCURRENT_TRANSACTIONS,
        // and INVALID_TXN_STATE is fatal to it. Only an epoch's first such commit gets the retry.
        if ended == Err(TxnError::InvalidTxnState)
            && request.commit
            && request.version >= 5
            && self
                .slot(id)?
                .lock()
                .first_early_commit(id, request.session)
        {
            return Err(TxnError::ConcurrentTransactions);
        }
        ended
    }
}
