//! The state and services that handlers use: hosted topics, fetch sessions, transaction markers,
//! and the background tasks for retention, compaction and repair. Work that spans partitions or
//! outlives a request belongs here.

mod alter;
mod archive;
mod catalogue;
mod compaction;
mod custody;
mod disk_usage;
mod distance;
mod error;
pub mod fetch_session;
mod group_configs;
mod hosted;
pub(crate) mod link;
mod moves;
mod node;
pub(crate) mod offsets_topic;
mod opening;
mod ownership;
mod peers;
mod placement;
mod repair;
mod retention;
mod shard_snapshots;
pub(crate) mod shares;
mod shutdown;
mod store_access;
pub mod txns;

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::{Arc, OnceLock, Weak};

pub use catalogue::{Catalogue, CatalogueTopic};
pub use compaction::CleanerConfig;
use coordinator::service::cluster::ClusterNode;
use coordinator::service::fences::Fences;
use coordinator::service::groups::{Groups, Offsets};
use coordinator::service::producer_ids::ProducerIds;
use coordinator::service::txns::Txns;
pub(crate) use distance::{NextRead, download_wait};
pub use error::TopicLookupError;
pub use hosted::{HostedTopic, NewTopic};
use kafka_protocol::protocol::StrBytes;
pub use link::{PeerError, PeerTransport};
pub use node::{NodeCatalogue, NodeSnapshots};
pub(crate) use offsets_topic::ListedTopic;
pub(crate) use ownership::OwnershipChecks;
use parking_lot::{Mutex, RwLock};
pub use peers::{Coordinators, NoPeers, Peers};
pub(crate) use placement::{LeaderError, Routing};
pub use repair::{StorageHealth, log_shard_recovery};
use store_adapter::ids::{BrokerId, OwnerEpoch, ShardId};
use store_adapter::runtime::{BoxFuture, Env};
use store_adapter::store::LogStore;
use store_adapter::volume::{SpaceWatch, Volume};
use tokio::sync::{Notify, Semaphore};
use tokio_util::sync::CancellationToken;

use self::alter::TopicDefaults;
use self::hosted::TopicRegistry;
use self::link::PeerLink;
use self::txns::hints::Wakeups;
// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::{
    AdvertisedAddress as Advertised, BrokerDeps as BrokerParts, StorageHealth as Condition,
    TopicLookupError as NoTopic, log_shard_recovery as report_opened,
};
use crate::broker::fetch_session::FetchSessions;
pub use crate::config::BrokerConfig;
use crate::metrics::{CompactionMetrics, ProduceCheckCounters, RackMetrics, StoreFailures};
use crate::partition::{
    CompletionQueue, DECOMPRESSION_PERMITS_MIN, PartitionDeps, SnapshotFiles, SnapshotScheduler,
};
use crate::protocol::api::RequestContext;
use crate::protocol::response_budget::ResponseBudget;
pub use crate::protocol::topic_error::TopicError;
use crate::security::{Access, Security};

/// A listener's advertised address.
#[derive(Debug, Clone)]
pub struct AdvertisedAddress {
    /// Host name or address.
    pub host: String,
    /// Port.
    pub port: u16,
}

/// The dependencies of a broker.
#[derive(Debug)]
pub struct BrokerDeps {
    /// Clock, tasks, randomness.
    pub env: Env,
    /// The broker ID.
    pub id: BrokerId,
    /// The cluster ID.
    pub cluster_id: String,
    /// Settings.
    pub config: BrokerConfig,
    /// Advertised addresses, by index of the listener.
    pub listeners: Vec<AdvertisedAddress>,
    /// Cluster metadata: topics, dynamic configs and features.
    pub catalogue: Arc<dyn Catalogue>,
    /// The log store. Its shards, which each hold many partition logs, are already open.
    pub store: Arc<dyn LogStore>,
    /// The producer ID allocator.
    pub producer_ids: Arc<ProducerIds>,
    /// Groups that this broker coordinates.
    pub groups: Groups,
    /// Offsets of those groups: committed, or pending in open transactions.
    pub offsets: Offsets,
    /// This broker's transaction coordinator.
    pub txns: Txns,
    /// Transaction coordinators on other brokers.
    pub peers: Arc<dyn Peers>,
    /// Producer epochs fenced by any broker.
    pub fences: Fences,
    /// Snapshot files.
    pub snapshots: Arc<dyn SnapshotFiles>,
    /// The directory tree that brokers share. Its calls block, so await them only in I/O tasks.
    pub volume: Arc<dyn Volume>,
    /// Frees reserved disk space so that deletions can proceed on a full volume.
    pub space: Option<SpaceWatch>,
}

/// Responds to the admin API's queries from other brokers.
type AdminQueries = dyn Fn(String) -> BoxFuture<'static, String> + Send + Sync;

/// The size of [`Broker::wide_fetch_budget`].
const WIDE_FETCH_BUDGET_KIB: usize = 64 << 10;

/// A running broker.
#[derive(Debug)]
pub struct Broker {
    env: Env,
    id: BrokerId,
    cluster_id: StrBytes,
    config: BrokerConfig,
    /// The advertised host and port of each listener.
    listeners: Vec<(StrBytes, i32)>,
    catalogue: Arc<dyn Catalogue>,
    store: Arc<dyn LogStore>,
    producer_ids: Arc<ProducerIds>,
    groups: Groups,
    offsets: Offsets,
    coordinators: Coordinators,
    fences: Fences,
    snapshots: Arc<dyn SnapshotFiles>,
    snapshot_scheduler: Arc<SnapshotScheduler>,
    volume: Arc<dyn Volume>,
    space: Option<SpaceWatch>,
    sessions: Mutex<FetchSessions>,
    shares: Mutex<shares::Shares>,
    response_budget: ResponseBudget,
    /// Memory budget, in KiB, for waiting fetches that name many partitions.
    wide_fetch_budget: Arc<Semaphore>,
    registry: TopicRegistry,
    moves: moves::Moves,
    topic_defaults: RwLock<Arc<TopicDefaults>>,
    stopping: CancellationToken,
    produce_checks: Arc<ProduceCheckCounters>,
    store_failures: Arc<StoreFailures>,
    compactions: Arc<CompactionMetrics>,
    rack_metrics: RackMetrics,
    /// Wakes the repair task when a shard or partition goes offline.
    repair: Arc<Notify>,
    /// Limits concurrent decompression.
    decompression_permits: Arc<Semaphore>,
    /// The client for requests to other brokers; `None` if this broker cannot join a cluster.
    link: Option<PeerLink>,
    /// Signals that make the periodic transaction tasks run immediately.
    wakeups: Wakeups,
    admin: OnceLock<Weak<AdminQueries>>,
    security: OnceLock<Arc<Security>>,
}

impl Broker {
    /// Opens every partition in the catalogue and starts the background tasks. A corrupt partition
    /// is logged and returns errors; the others are served.
    pub async fn start(deps: BrokerDeps) -> Arc<Self> {
        let open_shards = deps.catalogue.shards().into_iter().collect();
        Self::start_with_link(deps, open_shards, None).await
    }

    /// Like [`Broker::start`], for a cluster member. The assignment may have changed since
    /// `open_shards` were opened, so each comes with the ownership epoch it was opened under.
    pub(crate) async fn start_with_link(
        deps: BrokerDeps,
        open_shards: BTreeMap<ShardId, OwnerEpoch>,
        link: Option<PeerLink>,
    ) -> Arc<Self> {
        let listeners = deps
            .listeners
            .into_iter()
            .map(|listener| {
                (
                    StrBytes::from_string(listener.host),
                    i32::from(listener.port),
                )
            })
            .collect();
        let dynamic = deps.catalogue.broker_configs();
        let topic_defaults = TopicDefaults::new(&deps.config, deps.id.0, dynamic);
        topic_defaults.log_problems(&TopicDefaults::default());
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let broker = Arc::new(Self {
            topic_defaults: RwLock::new(Arc::new(topic_defaults)),
            sessions: Mutex::new(FetchSessions::new(deps.config.fetch_session_slots)),
            response_budget: ResponseBudget::new(deps.config.queued_response_bytes),
            wide_fetch_budget: Arc::new(Semaphore::new(WIDE_FETCH_BUDGET_KIB)),
            rack_metrics: RackMetrics::default(),
            env: deps.env,
            id: deps.id,
            cluster_id: StrBytes::from_string(deps.cluster_id),
            config: deps.config,
            listeners,
            catalogue: deps.catalogue,
            store: deps.store,
            producer_ids: deps.producer_ids,
            groups: deps.groups,
            offsets: deps.offsets,
            coordinators: Coordinators::new(deps.txns, deps.peers),
            fences: deps.fences,
            snapshots: deps.snapshots,
            snapshot_scheduler: Arc::default(),
            volume: deps.volume,
            space: deps.space,
            registry: TopicRegistry::default(),
            moves: moves::Moves::default(),
            stopping: CancellationToken::new(),
            produce_checks: Arc::default(),
            store_failures: Arc::default(),
            compactions: Arc::default(),
            repair: Arc::default(),
            decompression_permits: Arc::new(Semaphore::new(
                cores.clamp(DECOMPRESSION_PERMITS_MIN, 16),
            )),
            link,
            wakeups: Wakeups::default(),
            shares: Mutex::default(),
            admin: OnceLock::new(),
            security: OnceLock::new(),
        });
        *broker.registry.shard_epochs.write() = open_shards;
        broker.open_all_topics().await;
        broker.start_catalogue_sync();
        broker.start_producer_expiry();
        broker.start_retention();
        broker.start_shard_snapshots();
        broker.start_compaction();
        broker.start_repair();
        broker.start_moves();
        broker.start_dead_letter_reminders();
        broker
    }

    /// Begins shutdown: completes waiting fetches with the data available, rejects pending group
    /// requests, and stops taking over shards.
    pub fn begin_stop(&self) {
        self.stopping.cancel();
        self.groups.stop();
    }

    /// Snapshots the changed partitions and closes the store. Drain requests first.
    pub async fn close(&self) {
        self.begin_stop();
        if self.cluster_link().is_some() {
            // Wait for any takeover in progress: it must not open a shard after the store closes.
            drop(self.registry.change_lock.lock().await);
        }
        self.write_snapshots().await;
        if let Err(error) = self.store.close().await {
            tracing::error!(%error, "failed to close the store cleanly");
        }
    }

    /// The cluster node; `None` if the catalogue is not on a volume.
    pub(crate) fn node(&self) -> Option<&ClusterNode> {
        self.catalogue.node()
    }

    /// The link to the other brokers, once the volume is shared.
    pub(crate) fn cluster_link(&self) -> Option<&PeerLink> {
        self.link.as_ref().filter(|link| link.node().is_shared())
    }

    pub(crate) fn wakeups(&self) -> &Wakeups {
        &self.wakeups
    }

    /// Registers, by weak reference, the handler for admin API queries from other brokers.
    pub(crate) fn set_admin(&self, admin: Weak<AdminQueries>) {
        self.admin.get_or_init(|| admin);
    }

    pub(crate) fn set_security(&self, security: Arc<Security>) {
        self.security.get_or_init(|| security);
    }

    pub(crate) fn security(&self) -> Option<&Arc<Security>> {
        self.security.get()
    }

    pub(crate) fn has_authorizer(&self) -> bool {
        self.security()
            .is_some_and(|it| it.config.authorizer.is_some())
    }

    /// The permissions of the request's client.
    pub(crate) fn access(&self, context: &RequestContext) -> Access {
        let access = self.security().map(|it| it.access(&context.connection));
        access.unwrap_or_default()
    }

    /// Handles another broker's admin query. The response is empty if there is no admin API here.
    pub(crate) async fn serve_admin(&self, query: String) -> String {
        match self.admin.get().and_then(Weak::upgrade) {
            Some(admin) => admin(query).await,
            None => String::new(),
        }
    }

    /// Completes when the broker begins to stop.
    pub fn stopping(&self) -> impl Future<Output = ()> + Send + '_ {
        self.stopping.cancelled()
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.is_cancelled()
    }

    /// Like [`Broker::stopping`], for tasks that outlive the broker.
    pub(crate) fn when_stopping(&self) -> impl Future<Output = ()> + Send + 'static {
        self.stopping.clone().cancelled_owned()
    }

    /// The broker ID.
    pub fn id(&self) -> BrokerId {
        self.id
    }

    /// The cluster ID.
    pub fn cluster_id(&self) -> StrBytes {
        self.cluster_id.clone()
    }

    /// Settings.
    pub fn config(&self) -> &BrokerConfig {
        &self.config
    }

    /// Clock, tasks, randomness.
    pub fn env(&self) -> &Env {
        &self.env
    }

    /// The log store.
    pub fn store(&self) -> &Arc<dyn LogStore> {
        &self.store
    }

    /// Fetch sessions. The lock is never held across an await.
    pub(crate) fn sessions(&self) -> &Mutex<FetchSessions> {
        &self.sessions
    }

    /// The memory budget for large responses.
    pub fn response_budget(&self) -> &ResponseBudget {
        &self.response_budget
    }

    /// The memory budget, in KiB, for waiting fetches that name many partitions.
    pub(crate) fn wide_fetch_budget(&self) -> &Arc<Semaphore> {
        &self.wide_fetch_budget
    }

    /// Counters of produced batches, by the result of the epoch and sequence checks.
    pub fn produce_checks(&self) -> &Arc<ProduceCheckCounters> {
        &self.produce_checks
    }

    /// Counters of failed store operations, by cause.
    pub fn store_failures(&self) -> &Arc<StoreFailures> {
        &self.store_failures
    }

    pub(crate) fn rack_metrics(&self) -> &RackMetrics {
        &self.rack_metrics
    }

    /// Compaction metrics.
    pub fn compactions(&self) -> &Arc<CompactionMetrics> {
        &self.compactions
    }

    /// The producer ID allocator.
    pub(crate) fn producer_ids(&self) -> &ProducerIds {
        &self.producer_ids
    }

    /// The groups that this broker coordinates.
    pub fn groups(&self) -> &Groups {
        &self.groups
    }

    /// Offsets of those groups: committed, or pending in open transactions.
    pub fn offsets(&self) -> &Offsets {
        &self.offsets
    }

    /// This broker's transaction coordinator.
    pub fn txns(&self) -> &Txns {
        self.coordinators.local()
    }

    /// Routes requests to a transaction's coordinator, local or remote.
    pub fn coordinators(&self) -> &Coordinators {
        &self.coordinators
    }

    /// Producer epochs fenced by any broker.
    pub fn fences(&self) -> &Fences {
        &self.fences
    }

    /// The advertised address of the listener with this index, or else of the first listener.
    pub(crate) fn address(&self, listener: usize) -> (StrBytes, i32) {
        self.listeners
            .get(listener)
            .or(self.listeners.first())
            .cloned()
            .unwrap_or_default()
    }

    fn start_producer_expiry(self: &Arc<Self>) {
        let broker = Arc::downgrade(self);
        let env = self.env.clone();
        let interval = self.config.producer_id_check_interval;
        let stopping = self.stopping.clone();
        let task: BoxFuture<'static, ()> = Box::pin(async move {
            loop {
                tokio::select! {
                    biased;
                    () = stopping.cancelled() => return,
                    () = env.clock.sleep(interval) => {}
                }
                let Some(broker) = broker.upgrade() else {
                    return;
                };
                let now_ms = env.clock.wall_ms();
                for partition in broker.registry.partitions() {
                    partition.expire_producers(now_ms);
                }
            }
        });
        drop(self.env.runtime.spawn("producer-expiry", task));
    }

    fn partition_deps(&self, completions: CompletionQueue) -> PartitionDeps {
        PartitionDeps {
            env: self.env.clone(),
            store: self.store.clone(),
            lane: completions,
            snapshots: self.snapshots.clone(),
            snapshot_pace: self.snapshot_scheduler.clone(),
            fences: self.fences.table().clone(),
            classified: self.produce_checks.clone(),
            refusals: self.store_failures.clone(),
            repair: self.repair.clone(),
            space: self.space.clone(),
            unpacking: self.decompression_permits.clone(),
        }
    }
}
