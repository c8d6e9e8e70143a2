//! The traits through which the admin API reads and changes the broker. The gateway implements
//! them.
//!
//! Methods that return a future may be slow; the others must not block. Methods that scan a lot of
//! state are called through [`TxnViews::work`], off the admin thread.

mod data;
mod decoding;
mod external;
mod record;
mod scan;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use coordinator::machine::group::GroupError;
use coordinator::machine::group::offsets::OffsetTable;
use coordinator::machine::producer::ProducerStates;
use coordinator::machine::txn::{TxnEntry, TxnError};
use coordinator::service::cluster::moves::{LogId, MoveError, Order, Overview, Plan, Progress};
use coordinator::service::cluster::{BrokerFile, ClusterNode, QueuedMarkers};
use coordinator::service::txns::SlotGap;
use coordinator::volume::format::{FencesFile, HistoryLine, IdBlockFile};
pub use futures_util::future::BoxFuture;

pub use self::data::{ArchiveUsage, ConfigEntry, DataViews, FetchedBytes, LedPartition, Topic};
pub(crate) use self::decoding::Decoding;
pub use self::external::{
    ExternalGroup, ExternalMember, ExternalViews, OFFSETS_TOPIC, PollStatus, TaskSet,
};
pub use self::record::Record;
pub(crate) use self::record::{Contents, Payload};
pub use self::scan::Scan;
// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::{PassResult as Pass, ProducerVisitor as Look};
use crate::client::ClientList;
use crate::fault::Faults;
pub use crate::problem::{KafkaCode, NoPartition};

/// The broker's health and metrics. Called on the admin thread, so no method may block.
pub trait Views: Send + Sync + 'static {
    /// Checks that the process is making progress.
    ///
    /// # Errors
    /// The reason why it is not.
    fn live(&self) -> Result<(), String>;
    /// The readiness checks. The broker is ready if all pass.
    fn checks(&self) -> Vec<Check>;
    /// Renders the metrics as OpenMetrics text.
    ///
    /// # Errors
    /// If rendering fails.
    fn metrics(&self) -> Result<String, String>;
}

/// A readiness check and its result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Check {
    /// Its name, for `?exclude=`.
    pub name: &'static str,
    /// Why the check failed; `None` if it passed.
    pub failed: Option<String>,
    /// A problem that does not affect readiness, if any.
    pub degraded: Option<String>,
}

impl Check {
    /// A check that passes if `result` is `Ok`.
    pub fn new(name: &'static str, result: Result<(), String>) -> Self {
        Self {
            name,
            failed: result.err(),
            degraded: None,
        }
    }

    /// A check that passes, but may report degradation.
    pub fn degraded(name: &'static str, degraded: Option<String>) -> Self {
        Self {
            name,
            failed: None,
            degraded,
        }
    }
}

/// Tests whether a transactional ID matches a pattern.
pub type IdPattern = Box<dyn Fn(&str) -> bool + Send>;

/// A snapshot of a partition's durable state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionView {
    /// The topic's id.
    pub topic_id: String,
    /// The leader epoch.
    pub leader_epoch: u32,
    /// The log start offset.
    pub log_start: i64,
    /// The offset after the last durable record.
    pub high_watermark: i64,
    /// First offset of the earliest open transaction, or the high watermark.
    pub last_stable: i64,
    /// `producer.id.expiration.ms`.
    pub expiration_ms: i64,
}

/// A callback that reads a partition's durable producer state.
pub type ProducerVisitor<'a> = &'a mut dyn FnMut(&ProducerStates);

/// A partition's high watermark and last stable offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bounds {
    /// The offset after the last durable record.
    pub high_watermark: i64,
    /// First offset of the earliest open transaction, or the high watermark.
    pub last_stable: i64,
}

/// The retained history of a transactional ID.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HistoryView {
    /// Transitions, oldest first.
    pub lines: Vec<HistoryLine>,
    /// The number of unreadable lines and files in the history, which several IDs share.
    pub unreadable: usize,
    /// The number of transitions, of any ID, that were dropped since startup.
    pub lost: u64,
}

/// The result of one run of [`TxnViews::reap`] or [`TxnViews::reconcile`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PassResult {
    /// The IDs whose transactions it completed.
    pub done: Vec<String>,
    /// Ids that are not finished yet, and why.
    pub failed: Vec<(String, String)>,
    /// Ids that were left for the next pass.
    pub remaining: usize,
}

/// An injected fault that holds back transaction markers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HoldView {
    /// The fault ID.
    pub number: u64,
    /// The transactional id; `None` for all.
    pub transactional_id: Option<String>,
    /// When the hold began, in ms since the Unix epoch.
    pub since_ms: i64,
    /// Attempts held so far: marker writes, queue entries and offset decisions.
    pub orders: u64,
}

impl HoldView {
    /// Whether this hold covers a transactional ID; `None` for a transaction without one.
    pub(crate) fn applies_to(&self, id: Option<&str>) -> bool {
        let target = self.transactional_id.as_deref();
        target.is_none() || target == id
    }
}

/// A slow job for [`TxnViews::work`].
pub type Job = Box<dyn FnOnce() + Send>;

/// Responds to a query from the admin API of another broker.
pub type Responder = dyn Fn(String) -> BoxFuture<'static, String> + Send + Sync;

/// The cluster that this broker is part of.
pub trait ClusterViews: Send + Sync {
    /// This broker's view of the members and their assignments.
    fn node(&self) -> &ClusterNode;
    /// The live brokers that this one cannot reach, and why.
    fn unreachable(&self) -> BTreeMap<i32, String>;
    /// Passes a query to the [`Responder`] of another broker, and waits for at most `timeout`.
    fn ask(
        &self,
        broker: i32,
        query: String,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<String, String>>;
    /// Sets this broker's responder.
    fn respond_with(&self, responder: Weak<Responder>);
    /// Internal: passes an order to the controller.
    #[doc(hidden)]
    fn order(&self, _order: Order) -> BoxFuture<'_, Result<Plan, MoveError>> {
        Box::pin(async { Err(MoveError::NotController) })
    }
    /// Internal: the load of each broker.
    #[doc(hidden)]
    fn overview(&self) -> Overview {
        Overview::default()
    }
    /// Internal: what consumers have fetched from this broker.
    #[doc(hidden)]
    fn fetched_bytes(&self) -> FetchedBytes {
        FetchedBytes::default()
    }
    /// Internal: the copies of the partitions that are moving.
    #[doc(hidden)]
    fn progress(&self) -> BoxFuture<'_, BTreeMap<LogId, Progress>> {
        Box::pin(async { BTreeMap::new() })
    }
}

fn not_a_broker<T>() -> BoxFuture<'static, Result<T, String>> {
    Box::pin(async { Err("this process is not a broker".to_owned()) })
}

/// The broker's transaction state and actions, and its clock and task runner. The defaults are for
/// an external cluster, which has no shared files, passes or faults.
#[allow(unused_variables, reason = "the defaults ignore their arguments")]
pub trait TxnViews: Send + Sync + 'static {
    /// The time, ms since the Unix epoch.
    fn now_ms(&self) -> i64;
    /// Completes after `duration`.
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()>;
    /// Queues a job to run off the admin thread, in order. Returns `false` if the queue is full or
    /// the broker is shutting down.
    fn work(&self, job: Job) -> bool;
    /// Runs a task to completion, even if the client disconnects.
    fn spawn(&self, task: BoxFuture<'static, ()>);
    /// This broker's ID.
    fn broker(&self) -> i32;
    /// The `HOST:PORT` that this broker advertises to Kafka clients.
    fn kafka_address(&self) -> String;
    /// The error code that a Kafka client receives for `error`.
    fn kafka_code(&self, error: TxnError) -> KafkaCode;

    /// Compiles a regular expression that must match a whole ID, as in ListTransactions.
    ///
    /// # Errors
    /// If the pattern is invalid.
    fn id_pattern(&self, pattern: &str) -> Result<IdPattern, String>;
    /// The slot that an ID hashes to: the equivalent of its `__transaction_state` partition.
    fn slot_of(&self, id: &str) -> u32;
    /// Visits every ID that this broker coordinates. Returns the slots that it could not read.
    fn visit(&self, visitor: &mut dyn FnMut(&Arc<str>, &TxnEntry)) -> Vec<SlotGap>;
    /// Like [`Self::visit`], but it may skip ids that have no transaction in progress.
    fn visit_active(&self, visitor: &mut dyn FnMut(&Arc<str>, &TxnEntry)) -> Vec<SlotGap> {
        self.visit(visitor)
    }
    /// The coordinator's entry for an ID, if it has one.
    ///
    /// # Errors
    /// If the ID's slot is unavailable on this broker.
    fn transaction(&self, id: &str) -> Result<Option<TxnEntry>, TxnError>;
    /// Why the last attempt to complete the ID's decided transaction failed.
    fn why_stuck(&self, id: &str) -> Option<Arc<str>> {
        None
    }
    /// The state transitions of an ID.
    fn history<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<HistoryView, String>>;

    /// Takes a snapshot of a partition. `visitor` reads its producers at the same moment, under the
    /// partition lock, so it must be quick.
    ///
    /// # Errors
    /// See [`NoPartition`].
    fn partition(
        &self,
        topic: &str,
        partition: i32,
        visitor: ProducerVisitor<'_>,
    ) -> Result<PartitionView, NoPartition>;
    /// A partition's high watermark and last stable offset; `None` if it cannot be read.
    fn bounds(&self, topic: &str, partition: i32) -> Option<Bounds>;
    /// Up to `max` partitions whose last stable offset is below the high watermark, in order, and
    /// their total number.
    fn held_back(&self, max: usize) -> (Vec<(String, i32)>, usize);

    /// The partitions that have an open transaction, in order. One whose records were all deleted
    /// is not held back until its next record.
    fn with_open_transactions(&self) -> Vec<(String, i32)> {
        self.held_back(usize::MAX).0
    }

    /// The offsets of a group; `None` if there is no such group.
    ///
    /// # Errors
    /// If they cannot be read.
    fn group(&self, group: &str) -> Result<Option<Arc<OffsetTable>>, GroupError>;

    /// The lowest accepted producer epochs that each broker has published.
    fn fences(&self) -> BoxFuture<'_, Result<Vec<BrokerFile<FencesFile>>, String>> {
        not_a_broker()
    }
    /// The markers that are queued for brokers, and how many more there are.
    fn marker_queue(&self) -> BoxFuture<'_, Result<(Vec<QueuedMarkers>, usize), String>> {
        not_a_broker()
    }
    /// The producer ids that brokers have reserved.
    fn id_blocks(&self) -> BoxFuture<'_, Result<Vec<BrokerFile<IdBlockFile>>, String>> {
        not_a_broker()
    }

    /// Aborts transaction number `txn_seq` of this producer ID and epoch, as a timeout would.
    fn abort<'a>(
        &'a self,
        id: &'a str,
        pid_epoch: (i64, i16),
        txn_seq: u64,
    ) -> BoxFuture<'a, Result<(), TxnError>> {
        Box::pin(async { Err(TxnError::NotCoordinator) })
    }
    /// Aborts the transactions that have timed out.
    fn reap(&self) -> BoxFuture<'_, PassResult> {
        Box::pin(async { PassResult::default() })
    }
    /// Completes the transactions that are decided.
    fn reconcile(&self) -> BoxFuture<'_, PassResult> {
        Box::pin(async { PassResult::default() })
    }

    /// Injects a fault that delays the markers of one ID, or of all; `None` if there are too many.
    fn hold(&self, transactional_id: Option<&str>) -> Option<HoldView> {
        None
    }
    /// Releases a hold and triggers the writes that it held. Returns whether the hold existed.
    fn release(&self, fault_id: u64) -> bool {
        false
    }
    /// Every hold.
    fn holds(&self) -> Vec<HoldView> {
        Vec::new()
    }

    /// Faults on Kafka requests, if the broker has them.
    fn faults(&self) -> Option<&dyn Faults> {
        None
    }

    /// The clients of this process.
    fn clients(&self) -> ClientList {
        ClientList::default()
    }

    /// Whether this process only relays requests, and so has nothing but clients and faults.
    fn is_proxy(&self) -> bool {
        false
    }

    /// The cluster. With `None`, the API responds for this broker alone.
    fn cluster(&self) -> Option<&dyn ClusterViews> {
        None
    }

    /// Topics, groups, records and configuration.
    fn data(&self) -> &dyn DataViews {
        &()
    }

    /// Set if this process is not a broker, but polls a cluster through the Kafka protocol.
    fn external(&self) -> Option<&dyn ExternalViews> {
        None
    }
}

impl dyn TxnViews {
    /// The time that the state describes. Ages count up to it, so that a transaction does not seem
    /// to grow old between two polls.
    pub(crate) fn as_of_ms(&self) -> i64 {
        (self.external()).map_or_else(|| self.now_ms(), |it| it.status().at_ms)
    }

    /// The leader of a partition that can be read through these views.
    pub(crate) fn leader_of(&self, topic: &str, partition: i32) -> i32 {
        let external = self.external().and_then(|it| it.leader(topic, partition));
        external.unwrap_or(self.broker())
    }

    /// The coordinator of a transactional ID that can be read through these views.
    pub(crate) fn coordinator_of(&self, id: &str) -> i32 {
        let external = self.external().and_then(|it| it.coordinator(id));
        external.unwrap_or(self.broker())
    }
}
