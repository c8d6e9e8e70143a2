//! Starts and stops a broker's components in order. It opens no sockets, so the simulation can run
//! it too.
//!
//! Startup first takes ownership of this broker's state on the volume, the directory tree that
//! brokers share. It then opens the store's shards (each holds many partition logs), the
//! coordinators and the partitions. Shutdown runs in reverse, after requests are drained.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use admin_api::TxnViews;
use coordinator::service::cluster::{
    ClusterNode, Levels, Membership, NodeConfig, NodeStatus, StartError,
};
use coordinator::service::fences::{FenceFiles, Fences};
use coordinator::service::groups::{GroupFiles, Groups, Offsets};
use coordinator::service::marker_queue::{MarkerQueues, QueueFiles};
use coordinator::service::producer_ids::ProducerIds;
use coordinator::service::txns::{SlotFiles, TxnConfig, Txns};
use coordinator::volume::format::Listener;
use futures_util::future::join_all;
use store_adapter::ids::{BrokerId, OwnerEpoch, ShardId};
use store_adapter::journal::{FlushPolicy, IndexStore, JournalCounters, SledIndex};
use store_adapter::local::{Host, IdentityFile, LocalIdentity, ProcHost};
use store_adapter::runtime::Env;
use store_adapter::store::{LogStore, StoreError};
use store_adapter::volume::{Reserve, SpaceWatch, Volume, VolumeError};

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::{BootDeps as Outside, ClusterParams as Sharing, RunningBroker as Running};
use crate::app::admin::Transactions;
pub use crate::app::cluster::ClusterParams;
use crate::app::store;
use crate::broker::link::PeerLink;
use crate::broker::txns::activity::TimedSlotFiles;
use crate::broker::txns::history::History;
use crate::broker::txns::hold::Holds;
use crate::broker::txns::{self, MarkerQueuePoller, NodeOwnerLookup, start_txn_tasks};
use crate::broker::{
    AdvertisedAddress, Broker, BrokerConfig, BrokerDeps, NoPeers, NodeCatalogue, NodeSnapshots,
    Peers, log_shard_recovery,
};
pub use crate::config::StoreKind;
use crate::config::groups;
use crate::protocol::features::{TRANSACTION_VERSION, transaction_version};

/// How long shutdown waits for each flush of transaction state or history.
pub(super) const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// A listener as clients see it.
#[derive(Debug, Clone)]
pub struct NamedListener {
    /// Its name (`PLAINTEXT`).
    pub name: String,
    /// Its advertised address.
    pub advertised: AdvertisedAddress,
}

/// The settings needed to start a broker.
#[derive(Debug, Clone)]
pub struct BootConfig {
    /// The broker ID (`node.id`).
    pub broker_id: BrokerId,
    /// Version of the software.
    pub version: String,
    /// Shards of the embedded store.
    pub shards: u32,
    /// Where records are kept.
    pub store: StoreKind,
    /// When a commit is acknowledged (`flush.policy`).
    pub flush: FlushPolicy,
    /// Bytes of a journal file (`journal.segment.bytes`).
    pub journal_segment_bytes: u64,
    /// Queue limit of a shard's writer, in bytes. The request budget keeps usage well below it.
    pub journal_queue_bytes: usize,
    /// Listeners, in the order of the sockets.
    pub listeners: Vec<NamedListener>,
    /// Settings of the broker's services.
    pub broker: BrokerConfig,
    /// The counters that the journal updates.
    pub journal_counters: Arc<JournalCounters>,
    /// The volume's free space monitor, if any.
    pub space: Option<SpaceWatch>,
    /// Whether the assignment is managed externally. A standalone broker writes its own.
    pub assigned: bool,
    /// Disk space that appends must leave free (`journal.reserved.bytes`).
    pub reserve: Reserve,
}

/// The broker's external dependencies.
#[derive(Debug, Clone)]
pub struct BootDeps {
    /// The shared directory tree.
    pub volume: Arc<dyn Volume>,
    /// This host and process.
    pub host: Arc<dyn Host>,
    /// The cluster that the local directory belongs to.
    pub identity: Arc<dyn LocalIdentity>,
    /// The journal's local index.
    pub index: Arc<dyn IndexStore>,
    /// Coordinators of transactional ids at other brokers.
    pub peers: Arc<dyn Peers>,
}

impl BootDeps {
    /// Uses the real host, with shared files on `volume` and local files in `index_dir`.
    pub fn real(env: &Env, volume: Arc<dyn Volume>, index_dir: &Path) -> Self {
        Self {
            volume,
            host: Arc::new(ProcHost),
            identity: Arc::new(IdentityFile::new(index_dir.join("cluster-id"))),
            index: Arc::new(SledIndex::new(env.clone(), index_dir.join("sled"))),
            peers: Arc::new(NoPeers),
        }
    }
}

/// Why a broker failed to start.
#[derive(Debug, thiserror::Error)]
pub enum BootError {
    /// The node did not start.
    #[error(transparent)]
    Node(#[from] StartError),
    /// A shard could not be opened.
    #[error("failed to open shard {shard}: {error}")]
    Shard {
        /// The shard's number.
        shard: u32,
        /// The cause.
        error: StoreError,
    },
}

impl BootError {
    /// The path that could not be written, if the cause is a full disk.
    pub fn disk_full_path(&self) -> Option<&str> {
        match self {
            Self::Node(StartError::Volume(VolumeError::NoSpace { path })) => Some(path),
            Self::Node(_) | Self::Shard { .. } => None,
        }
    }
}

/// A started broker, without its listeners.
#[derive(Debug)]
pub struct RunningBroker {
    /// Its services.
    pub broker: Arc<Broker>,
    /// Its cluster membership.
    pub node: ClusterNode,
    /// The transaction history.
    pub history: Arc<History>,
    /// Injected faults that delay transaction markers.
    pub holds: Arc<Holds>,
}

impl RunningBroker {
    /// Starts a broker on the configured store.
    ///
    /// # Errors
    /// See [`BootError`].
    pub async fn start(env: Env, deps: BootDeps, config: BootConfig) -> Result<Self, BootError> {
        Self::join(env, deps, config, None, None).await
    }

    /// Starts a broker on a store whose shards are not open yet.
    ///
    /// # Errors
    /// See [`BootError`].
    pub async fn start_on(
        env: Env,
        deps: BootDeps,
        config: BootConfig,
        store: Arc<dyn LogStore>,
    ) -> Result<Self, BootError> {
        Self::join(env, deps, config, None, Some(store)).await
    }

    /// Starts a broker. With `cluster` it joins the brokers that run on the volume, and
    /// [`BootDeps::peers`] is not used. Without a `store`, the configured one is used.
    ///
    /// # Errors
    /// See [`BootError`].
    pub async fn join(
        env: Env,
        deps: BootDeps,
        mut config: BootConfig,
        cluster: Option<ClusterParams>,
        store: Option<Arc<dyn LogStore>>,
    ) -> Result<Self, BootError> {
        let (mut index, peers) = (Arc::clone(&deps.index), Arc::clone(&deps.peers));
        let membership = cluster.as_ref().map(|cluster| cluster.membership.clone());
        // Start the node first: it rejects a second process with this broker ID, whereas opening
        // the index would wait for the other process.
        let node = start_node(&env, deps, &config, membership).await?;
        // Once several brokers have used the volume, the cluster's index and file size apply.
        if let Some(cluster) = cluster.as_ref().filter(|_| node.is_shared()) {
            index = cluster.index.clone().unwrap_or(index);
            let configured = config.journal_segment_bytes;
            config.journal_segment_bytes = cluster.segment_bytes.unwrap_or(configured);
        }
        let is_remote = store.is_none() && matches!(config.store, StoreKind::Remote(_));
        let store = store::report_if_slow(&env, &node, async {
            match store {
                Some(store) => store::attach(store, &node).await,
                None => store::open(&env, &config, &node, index).await,
            }
        });
        let store = Box::pin(store).await?;
        let link = cluster.map(|cluster| PeerLink::new(&env, &node, cluster.transport));
        let peers = link.clone().map_or(peers, |link| Arc::new(link));
        let open = match open_shards(&node, &*store).await {
            Err(error) if is_remote => return Err(store::add_recovery_advice(error)),
            open => open?,
        };
        if is_remote {
            store::check_open_shards(&node, &*store).await?;
        }
        Ok(Self::start_services(env, node, config, (store, open), (peers, link)).await)
    }

    /// Starts the coordinators and then the broker, on a store whose shards in `open` are open.
    async fn start_services(
        env: Env,
        node: ClusterNode,
        config: BootConfig,
        (store, open): (Arc<dyn LogStore>, BTreeMap<ShardId, OwnerEpoch>),
        (peers, link): (Arc<dyn Peers>, Option<PeerLink>),
    ) -> Self {
        // The file in which this broker reserves blocks of producer IDs.
        let block_file = Arc::new(node.block_file());
        let routing = Arc::new(node.clone());
        // `Config::new` has checked the settings.
        let consumers = groups::consumer(&config.broker.settings).unwrap_or_default();
        let groups = Groups::start_with(&env, config.broker.groups.clone(), consumers, routing);
        let files: Arc<dyn GroupFiles> = node.group_files();
        let (view, slots) = (node.watch_view(), node.group_slots());
        let offsets = Offsets::start(&env, &groups, &files, view, slots);
        let producer_ids = Arc::new(ProducerIds::start(&env, config.broker_id, block_file));
        let fences = start_fences(&env, &node, &config.broker).await;
        let poller = queue_poller(&env, &node, &offsets);
        let ids = Arc::clone(&producer_ids);
        let version = transaction_version(&node.view().features);
        let txn_config = TxnConfig {
            version: i8::try_from(version).unwrap_or(0),
            ..config.broker.txns.clone()
        };
        let history = History::start(&env, node.volume(), node.txn_slots());
        let files: Arc<dyn SlotFiles> = Arc::new(TimedSlotFiles {
            files: node.txn_files(),
            activity: Arc::clone(&history.activity),
            env: env.clone(),
        });
        let holds = Holds::new(&env);
        // The coordinator writes markers, offsets and fences through `ports`. Hints wake the
        // brokers that poll for those writes, and holds let fault injection delay markers.
        let mut ports = txns::ports(ids, fences.clone(), &poller, history.clone());
        if let Some(link) = &link {
            ports = txns::hints::with_hints(ports, link);
        }
        let ports = holds.wrap(ports);
        let txns = Txns::start(
            &env,
            txn_config,
            &files,
            ports,
            u32::try_from(node.view().assignment.txn_slots.len()).unwrap_or(u32::MAX),
            node.txn_slots(),
        );
        let parts = BrokerDeps {
            offsets,
            groups,
            producer_ids,
            txns,
            peers,
            fences,
            env,
            id: config.broker_id,
            cluster_id: node.view().cluster_id.to_string(),
            config: config.broker,
            listeners: config.listeners.into_iter().map(|l| l.advertised).collect(),
            catalogue: Arc::new(NodeCatalogue(node.clone())),
            store,
            snapshots: Arc::new(NodeSnapshots(node.clone())),
            volume: node.volume(),
            space: config.space,
        };
        let broker = Broker::start_with_link(parts, open, link).await;
        // The coordinator started before the partitions; give its marker writer access to them.
        poller.markers.bind(&broker);
        start_txn_tasks(&broker, poller);
        let running = Self {
            broker,
            node,
            history,
            holds,
        };
        running.follow_slots();
        let (broker, node) = (running.broker.clone(), running.node.clone());
        let watch = async move { broker.watch_store(&node).await };
        drop(txns::spawn(&running.broker, "store-access", watch));
        running
    }

    /// Starts the task that applies reassignments of slots: the hash buckets of transactional IDs
    /// and group IDs that this broker coordinates.
    fn follow_slots(&self) {
        let (broker, node, history) =
            (self.broker.clone(), self.node.clone(), self.history.clone());
        let follow = async move { broker.follow_slots(&node, &history).await };
        drop(txns::spawn(&self.broker, "slots", follow));
    }

    /// The admin API's transaction queries and actions.
    pub fn txn_views(&self, env: &Env) -> Arc<dyn TxnViews> {
        Transactions::new(env, self, None)
    }

    /// Whether a newer process has fenced this one.
    pub fn is_fenced(&self) -> bool {
        *self.node.status().borrow() == NodeStatus::Fenced
    }

    /// Writes snapshots, closes the store and releases ownership. Drain requests first.
    pub async fn stop(&self) {
        if let Err(error) = self.node.drain().await {
            tracing::warn!(%error, "failed to mark this broker as draining");
        }
        self.broker.txns().flush_and_wait(FLUSH_TIMEOUT).await;
        tokio::select! {
            biased;
            () = self.history.flushed() => {}
            () = self.broker.env().clock.sleep(FLUSH_TIMEOUT) => {}
        }
        self.broker.close().await;
        if let Err(error) = self.node.stop().await {
            tracing::warn!(%error, "failed to release this broker's ownership at shutdown");
        }
    }
}

/// Opens the shards that this broker owns, and returns them.
async fn open_shards(
    node: &ClusterNode,
    store: &dyn LogStore,
) -> Result<BTreeMap<ShardId, OwnerEpoch>, BootError> {
    let shards = node.shards();
    let opening = shards
        .iter()
        .map(|(shard, owner)| store.open_shard(*shard, *owner));
    for (opened, (shard, _)) in join_all(opening).await.into_iter().zip(&shards) {
        match opened {
            Ok(opened) => log_shard_recovery(&opened),
            Err(error) => tolerate_open_error(node, *shard, error).await?,
        }
    }
    Ok(shards.into_iter().collect())
}

/// Lets startup continue if a shard is corrupt, out of disk space or reassigned. Requests for that
/// shard get retriable errors.
async fn tolerate_open_error(
    node: &ClusterNode,
    shard: ShardId,
    error: StoreError,
) -> Result<(), BootError> {
    let shard = shard.0;
    match &error {
        StoreError::Corrupt { path, why: reason } => {
            tracing::error!(shard, %error, "shard is corrupt and offline");
            node.report_corruption(path, reason).await;
            Ok(())
        }
        // A full disk is logged once, where it is detected. The repair task retries.
        StoreError::Full { .. } => {
            tracing::debug!(shard, %error, "shard is offline until disk space is freed");
            Ok(())
        }
        // Another broker has already taken it over.
        StoreError::Fenced if node.is_shared() => Ok(()),
        _ => Err(BootError::Shard { shard, error }),
    }
}

/// Builds the poller that applies the transaction markers that other brokers queue for this one.
fn queue_poller(env: &Env, node: &ClusterNode, offsets: &Offsets) -> MarkerQueuePoller {
    let files: Arc<dyn QueueFiles> = node.queue_files();
    MarkerQueuePoller {
        queues: MarkerQueues::start(env, files),
        homes: Arc::new(NodeOwnerLookup(node.clone())),
        markers: Arc::default(),
        offsets: offsets.clone(),
        busy: Arc::default(),
    }
}

/// Loads the producer epochs that any broker has fenced, before any request is served.
async fn start_fences(env: &Env, node: &ClusterNode, config: &BrokerConfig) -> Fences {
    let files: Arc<dyn FenceFiles> = node.fence_files();
    let fences = Fences::start(env, files, config.producer_id_expiration_ms);
    if let Err(error) = fences.load().await {
        tracing::error!(
            %error,
            "failed to load this broker's fence log; it cannot record fenced producer epochs \
             until the error is fixed"
        );
    }
    fences
}

async fn start_node(
    env: &Env,
    deps: BootDeps,
    config: &BootConfig,
    membership: Option<Membership>,
) -> Result<ClusterNode, StartError> {
    let node = NodeConfig {
        broker_id: config.broker_id,
        listeners: config.listeners.iter().map(registration_entry).collect(),
        version: config.version.clone(),
        shards: config.shards,
        assigned: config.assigned,
        features: Levels::from([(
            TRANSACTION_VERSION.to_owned(),
            config.broker.txns.version.into(),
        )]),
    };
    let configured_id = config.broker.settings.configured("cluster.id");
    let configured_id = configured_id.filter(|id| !id.is_empty());
    let BootDeps {
        volume,
        host,
        identity,
        ..
    } = deps;
    let new_id = configured_id.map(str::to_owned);
    let node = ClusterNode::join(
        env.clone(),
        volume,
        (host, identity),
        node,
        new_id,
        membership,
    )
    .await?;
    let actual = node.view().cluster_id.clone();
    if configured_id.is_some_and(|configured_id| *configured_id != *actual) {
        tracing::warn!(
            wanted = configured_id,
            %actual,
            "cluster.id is ignored: the data directory has another ID"
        );
    }
    Ok(node)
}

fn registration_entry(listener: &NamedListener) -> Listener {
    Listener {
        name: listener.name.clone(),
        host: listener.advertised.host.clone(),
        port: listener.advertised.port,
    }
}
