//! The library's entry point: a complete broker with its listeners and admin port.
//!
//! Startup binds the sockets first, so that a port conflict fails before the broker takes ownership
//! of any data. It then starts the broker on its data directory (the volume) and serves the
//! sockets. Shutdown fails readiness, hands work over to other brokers, stops accepting
//! connections, drains in-flight requests within a time limit, and releases ownership.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use admin_api::Faults;
use coordinator::service::cluster;
use coordinator::volume::layout::disk_reserve_path;
use serde::Serialize;
use store_adapter::journal::JournalCounters;
use store_adapter::runtime::{BoxFuture, Env};
use store_adapter::store::LogStore;
use store_adapter::volume::{ServerVolume, SpaceWatch, Volume, VolumeError};
use tokio_util::sync::CancellationToken;

use crate::app::admin::{self, Health, HealthDeps, Transactions};
use crate::app::boot::{BootConfig, BootDeps, BootError, NamedListener, RunningBroker, StoreKind};
pub use crate::app::builder::Builder;
use crate::app::cluster::{ClusterParams, PeerPort};
use crate::app::sockets::{bind, host_and_port};
use crate::app::starting::StartupContext;
use crate::app::{security, volume};
use crate::broker::{AdvertisedAddress, Broker};
use crate::config::security::SecurityConfig;
use crate::config::{ClusterConfig, Config, ConfigError};
use crate::layers::faults::{FaultLayer, Injector};
use crate::metrics::{Metrics, Sources};
use crate::net::connection::{Senders, Shared};
use crate::net::server::{Listener, Server};
use crate::protocol::request_budget::ByteBudget;
use crate::protocol::response_budget::ResponseBudget;
use crate::security::Security;
use crate::stack;

/// How long shutdown waits for admin clients to read their last responses.
const ADMIN_STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a broker did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A socket could not be bound.
    #[error(
        "cannot listen on {address} ({key}): {source}; change it with {}--override {key}=...",
        if *key == "listeners" { "--port or " } else { "" }
    )]
    Bind {
        /// The config key that specifies the address.
        key: &'static str,
        /// The address, as it was given.
        address: String,
        /// The operating system's error.
        source: io::Error,
    },
    /// The data directory cannot be used.
    #[error("{}: {}", volume_kind(&.0.to_string()), .0)]
    Volume(#[from] VolumeError),
    /// The broker failed to start on its data directory.
    #[error("{} {dir}: {error}{}", volume_kind(.dir), advice(.error))]
    Boot {
        /// The data directory, to which paths in the error are relative.
        dir: String,
        /// The cause.
        error: BootError,
    },
}

/// What to call the volume in a message that names it.
fn volume_kind(message: &str) -> &'static str {
    if message.contains("postgres://") {
        "state"
    } else {
        "data directory"
    }
}

/// A remedy to append to errors whose message has none.
fn advice(error: &BootError) -> &'static str {
    match error {
        BootError::Node(cluster::StartError::Volume(VolumeError::ReadOnly { .. })) => {
            "; give this process write access, then restart the broker"
        }
        BootError::Node(cluster::StartError::Volume(VolumeError::TooManyOpenFiles { .. })) => {
            "; raise the open file limit (ulimit -n)"
        }
        BootError::Node(_) | BootError::Shard { .. } => "",
    }
}

/// A running broker's addresses, which `--print-addresses` prints as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Addresses {
    /// The bound HOST:PORT of the first listener.
    pub kafka: String,
    /// HOST:PORT of the admin port.
    pub admin: String,
    /// Advertised addresses, by listener name.
    pub listeners: BTreeMap<String, String>,
}

impl Addresses {
    fn new(sockets: &[Listener], listeners: &[NamedListener], admin: SocketAddr) -> Self {
        let first = sockets.first().map(|socket| socket.address.to_string());
        Self {
            kafka: first.unwrap_or_default(),
            admin: admin.to_string(),
            listeners: listeners.iter().map(advertised_address).collect(),
        }
    }
}

/// A running broker.
pub struct Gateway {
    config: Config,
    addresses: Addresses,
    env: Env,
    running: RunningBroker,
    /// The volume, if it is on a server.
    state: Option<Arc<dyn ServerVolume>>,
    server: Server,
    metrics: Arc<Metrics>,
    health: Arc<Health>,
    faults: Option<Arc<Injector>>,
    stop_admin: CancellationToken,
    admin: BoxFuture<'static, ()>,
}

impl std::fmt::Debug for Gateway {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Gateway")
            .field("addresses", &self.addresses)
            .finish_non_exhaustive()
    }
}

impl Gateway {
    /// Returns a builder with the default configuration.
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// Starts a broker in the real environment.
    ///
    /// # Errors
    /// See [`StartError`].
    #[doc(hidden)]
    pub async fn start(config: Config) -> Result<Self, StartError> {
        Self::start_on(config, None, None).await
    }

    /// Boxed, because an `async fn` is compiled again by every crate that awaits it.
    pub(super) fn start_on(
        config: Config,
        volume: Option<Arc<dyn Volume>>,
        store: Option<Arc<dyn LogStore>>,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(Self::assemble(config, volume, store))
    }

    async fn assemble(
        config: Config,
        volume: Option<Arc<dyn Volume>>,
        store: Option<Arc<dyn LogStore>>,
    ) -> Result<Self, StartError> {
        let env = Env::real();
        let (sockets, listeners) = bind(&config.listeners)?;
        let (admin_socket, admin_address) = admin::bind(config.admin)?;
        let addresses = Addresses::new(&sockets, &listeners, admin_address);
        let cluster = ClusterConfig::new(&config.broker.settings)?;
        let secured = SecurityConfig::new(&config.broker.settings, &config.listeners)?;
        let peer_port = PeerPort::new(&config, &cluster)?;
        let journal = Arc::default();
        let (mut deps, mount, state) = volume::open(&env, &config, volume).await?;
        // Wrap the volume to detect a full disk, which counts as full until `reserve` is free.
        let space = SpaceWatch::with_reserve(&env, deps.volume, config.reserve);
        deps.volume = space.watched();
        let startup = StartupContext {
            env: &env,
            space: &space,
            sockets: &sockets,
            admin: &admin_socket,
            token: config.admin_token.as_ref(),
            security: &secured,
            mount,
        };
        let (configs, storage) = ((&config, &cluster), (&deps, store));
        let running = boot(&startup, configs, storage, listeners, &journal).await;
        let dir = config.volume_name();
        let running = running.map_err(|error| StartError::Boot { dir, error })?;
        let security = security::start((&config, secured), &running).await?;
        let sources = sources(&config, &running, &space, &journal);
        let metrics = metrics(&sources, &running, &security);
        let budget = running.broker.response_budget().clone();
        let shared = connection_state(&env, &config, budget, &metrics);
        let health = Health::new(HealthDeps {
            env: env.clone(),
            node: running.node.clone(),
            broker: Arc::clone(&running.broker),
            journal,
            space,
            metrics: Arc::clone(&metrics),
            request_budget: shared.budget.clone(),
        });
        let stop_admin = CancellationToken::new();
        // Lets the health checks detect stuck async workers.
        health.start_heartbeat(stop_admin.clone());
        let faults = (config.enable_faults).then(|| Injector::new(&running.broker, &running.holds));
        let admin_deps = admin_parts(&env, &config, &running, &health, faults.clone());
        let admin = admin::serve(
            &env,
            admin_socket,
            (admin_deps, &config, &security),
            stop_admin.clone(),
        );
        peer_port.serve(&running, stop_admin.clone());
        let layer = FaultLayer(faults.clone());
        let stack = stack::compose_for(&running.broker, &metrics, &env.clock, layer);
        security::start_reloading(&env, &security, stop_admin.clone());
        let guards = (&stack, Some(&running.broker), Some(security));
        let server = Server::start_secured(sockets, guards, &env, shared, config.limits.clone());
        Ok(Self {
            config,
            addresses,
            env,
            running,
            state,
            server,
            metrics,
            health,
            faults,
            stop_admin,
            admin,
        })
    }

    /// The bound and advertised addresses.
    pub fn addresses(&self) -> &Addresses {
        &self.addresses
    }

    /// The configuration in effect.
    #[doc(hidden)]
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// The broker's services, for tests that inspect internal state.
    #[doc(hidden)]
    pub fn broker(&self) -> &Arc<Broker> {
        &self.running.broker
    }

    /// Injects faults into Kafka requests; `None` unless `enable.faults` is set.
    pub fn faults(&self) -> Option<&dyn Faults> {
        Some(self.faults.as_deref()?)
    }

    /// The process's metrics.
    #[doc(hidden)]
    pub fn metrics(&self) -> &Arc<Metrics> {
        &self.metrics
    }

    /// Clock, tasks, randomness.
    #[doc(hidden)]
    pub fn env(&self) -> &Env {
        &self.env
    }

    /// Completes when another process has fenced this one, or the state in PostgreSQL was rolled
    /// back. This process can then change nothing, and should exit.
    pub async fn fenced(&self) {
        self.fenced_because().await;
    }

    /// Like [`Gateway::fenced`], but returns the cause.
    pub async fn fenced_because(&self) -> String {
        let rolled_back = async { Some(self.state.as_ref()?.rolled_back().await) };
        tokio::select! {
            Some(reason) = rolled_back => reason,
            () = self.replaced() => "another process with this broker ID has taken over".to_owned(),
        }
    }

    async fn replaced(&self) {
        let mut status = self.running.node.status();
        // The sender lives as long as the node.
        while !self.running.is_fenced() {
            if status.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Shuts down gracefully. Returns whether all in-flight requests completed in time.
    pub async fn shutdown(self) -> bool {
        self.health.drain();
        tokio::select! {
            biased;
            _ = self.fenced_because() => {}
            () = self.running.hand_over(self.config.drain) => {}
        }
        self.running.broker.begin_stop();
        let complete = self.server.drain(self.config.drain).await;
        if !complete {
            tracing::warn!("shutdown.drain.ms elapsed with requests still in flight");
        }
        self.running.stop().await;
        self.stop_admin.cancel();
        tokio::select! {
            () = self.admin => {}
            () = self.env.clock.sleep(ADMIN_STOP_TIMEOUT) => {
                tracing::info!("shutting down without waiting for the remaining admin clients");
            }
        }
        complete
    }
}

/// Builds the state that all connections share.
pub(super) fn connection_state(
    env: &Env,
    config: &Config,
    answers: ResponseBudget,
    metrics: &Arc<Metrics>,
) -> Shared {
    Shared {
        clock: Arc::clone(&env.clock),
        metrics: Arc::clone(metrics),
        budget: ByteBudget::new(config.queued_bytes),
        answers,
        senders: Senders::new(&*env.runtime),
        log_limit: Arc::default(),
        frame_max: config.frame_max,
        drain: CancellationToken::new(),
    }
}

fn metrics(sources: &Sources, running: &RunningBroker, security: &Security) -> Arc<Metrics> {
    let metrics = Metrics::new(sources).with_store(running.broker.store());
    let metrics = metrics.with_transactions(&running.history.activity.metrics);
    let metrics = metrics.with_racks(running.broker.rack_metrics());
    Arc::new(metrics.with_security(&security.metrics))
}

/// Collects the counters that the metrics export.
fn sources(
    config: &Config,
    running: &RunningBroker,
    space: &SpaceWatch,
    journal: &Arc<JournalCounters>,
) -> Sources {
    Sources {
        durability: config.durability(),
        store: config.store.label(),
        produce_classified: Arc::clone(running.broker.produce_checks()),
        offsets: Arc::clone(running.broker.offsets().counters()),
        history: Arc::clone(running.history.counters()),
        syncs: Arc::clone(space.syncs()),
        store_refusals: Arc::clone(running.broker.store_failures()),
        compactions: Arc::clone(running.broker.compactions()),
        // `Sled` is the journal store, which is named after its index.
        journal: (config.store == StoreKind::Sled).then(|| Arc::clone(journal)),
    }
}

/// Builds the admin API's dependencies.
fn admin_parts(
    env: &Env,
    config: &Config,
    running: &RunningBroker,
    health: &Arc<Health>,
    faults: Option<Arc<Injector>>,
) -> admin_api::Dependencies {
    admin_api::Dependencies {
        views: Arc::<Health>::clone(health),
        txns: Transactions::new(env, running, faults),
        token: config.admin_token.clone(),
        faults: config.enable_faults,
    }
}

fn advertised_address(listener: &NamedListener) -> (String, String) {
    let AdvertisedAddress { host, port } = &listener.advertised;
    (listener.name.clone(), host_and_port(host, *port))
}

/// Starts the broker, waiting for free space if the disk is full.
async fn boot(
    startup: &StartupContext<'_>,
    (config, cluster): (&Config, &ClusterConfig),
    (deps, custom_store): (&BootDeps, Option<Arc<dyn LogStore>>),
    listeners: Vec<NamedListener>,
    journal: &Arc<JournalCounters>,
) -> Result<RunningBroker, BootError> {
    let env = startup.env;
    let boot = BootConfig {
        broker_id: config.broker_id,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        shards: cluster.shards,
        store: config.store.clone(),
        flush: config.flush,
        journal_segment_bytes: config.journal_segment_bytes,
        // A queued batch is charged at most about five times its request's size. Requests total at
        // most 1.25 times the budget, plus one frame.
        journal_queue_bytes: (config.queued_bytes.saturating_mul(2) + config.frame_max)
            .saturating_mul(5),
        listeners,
        broker: config.broker.clone(),
        journal_counters: Arc::clone(journal),
        space: Some(startup.space.clone()),
        // The assignment of areas is not managed externally.
        assigned: false,
        reserve: config.reserve,
    };
    let params = ClusterParams::from_config(env, config, cluster, startup.security);
    let mut params = params.map_err(|error| cluster::StartError::Identity(error.to_string()))?;
    if let Some(mount) = &startup.mount {
        params.adapt_to_mount(mount, cluster);
    }
    let start = || -> BoxFuture<'static, _> {
        let (env, deps, boot) = (env.clone(), deps.clone(), boot.clone());
        Box::pin(RunningBroker::join(
            env,
            deps,
            boot,
            Some(params.clone()),
            custom_store.clone(),
        ))
    };
    let running = startup.retry_while_disk_full(start).await?;
    // Set disk space aside in a file, which is released when a deletion needs space.
    startup
        .space
        .keep_reserve_file(disk_reserve_path(config.broker_id))
        .await;
    Ok(running)
}
