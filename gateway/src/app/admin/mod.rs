//! Health checks, and the thread that serves the admin API.
//!
//! The API has its own thread, so that it can still report when the workers are stuck.

mod cluster;
mod config;
mod data;
mod records;
mod transactions;

use std::collections::BTreeSet;
use std::future::Future;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use admin_api::{Check, Parts, Token, Views};
use coordinator::service::cluster::{ClusterNode, NodeStatus};
use store_adapter::journal::JournalCounters;
use store_adapter::runtime::{BoxFuture, Env};
use store_adapter::volume::SpaceWatch;
use tokio_util::sync::CancellationToken;

use super::gateway::StartError;
use crate::broker::link::Link;
use crate::broker::{Broker, StorageHealth};
use crate::config::Config;
use crate::config::admin::needs_token;
use crate::config::security::SecurityConfig;
use crate::metrics::Metrics;
use crate::protocol::request_budget::ByteBudget;
use crate::security::Security;

pub(crate) use transactions::Transactions;

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// The workers count as stuck after this long without a heartbeat.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(5);

/// The components that the health checks inspect.
#[derive(Debug)]
pub(crate) struct HealthParts {
    pub(crate) env: Env,
    pub(crate) node: ClusterNode,
    pub(crate) broker: Arc<Broker>,
    pub(crate) journal: Arc<JournalCounters>,
    pub(crate) space: SpaceWatch,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) requests: ByteBudget,
}

/// The state of the health checks.
#[derive(Debug)]
pub(crate) struct Health {
    parts: HealthParts,
    /// Milliseconds of the monotonic clock at which a worker last ran.
    heartbeat_ms: AtomicU64,
    draining: AtomicBool,
}

impl Health {
    pub(crate) fn new(parts: HealthParts) -> Arc<Self> {
        let health = Arc::new(Self {
            parts,
            heartbeat_ms: AtomicU64::new(0),
            draining: AtomicBool::new(false),
        });
        health.record_heartbeat();
        health
    }

    /// Fails readiness from now on.
    pub(crate) fn drain(&self) {
        self.draining.store(true, Ordering::Relaxed);
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.parts.env.clock.monotonic().as_millis()).unwrap_or(u64::MAX)
    }

    fn record_heartbeat(&self) {
        self.heartbeat_ms.store(self.now_ms(), Ordering::Relaxed);
    }

    /// Runs a heartbeat task on the workers until `stop`.
    pub(crate) fn start_heartbeat(self: &Arc<Self>, stop: CancellationToken) {
        let beats = Box::pin(Arc::clone(self).heartbeat_until(stop));
        drop(self.parts.env.runtime.spawn("beat", beats));
    }

    async fn heartbeat_until(self: Arc<Self>, stop: CancellationToken) {
        loop {
            self.record_heartbeat();
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                () = self.parts.env.clock.sleep(HEARTBEAT_INTERVAL) => {}
            }
        }
    }

    fn workers(&self) -> Result<(), String> {
        let silent = self
            .now_ms()
            .saturating_sub(self.heartbeat_ms.load(Ordering::Relaxed));
        if u128::from(silent) > HEARTBEAT_TIMEOUT.as_millis() {
            return Err(format!("no worker thread has responded for {silent} ms"));
        }
        Ok(())
    }

    fn accepting(&self) -> Result<(), String> {
        if self.draining.load(Ordering::Relaxed) {
            return Err("the broker is shutting down".to_owned());
        }
        Ok(())
    }

    fn owner(&self) -> Result<(), String> {
        match *self.parts.node.status().borrow() {
            NodeStatus::Running => Ok(()),
            NodeStatus::Fenced => Err("another process took over this broker ID".to_owned()),
            NodeStatus::Stopped => Err("the broker has stopped and released ownership".to_owned()),
        }
    }
}

/// Checks partitions and the store's shards, each of which holds many partitions. The broker is
/// degraded if any is offline, and not ready if all shards are.
fn storage_checks(condition: &StorageHealth) -> [Check; 2] {
    let shards = match condition.closed.first() {
        Some(first) if condition.closed.len() == condition.shards => {
            Check::new("shards", Err(format!("all shards are offline; {first}")))
        }
        first => Check::degraded("shards", first.map(|_| condition.closed.join("; "))),
    };
    let StorageHealth {
        partitions,
        offline,
        example,
        cut,
        cut_example,
        ..
    } = condition;
    let example = example.as_ref();
    let offline_reason = example.map(|example| {
        format!("{offline} of {partitions} partitions are offline; for example, {example}")
    });
    let lost = cut_example.as_ref().map(|example| {
        format!(
            "{cut} of {partitions} partitions lost acknowledged records at the end of the log; \
             for example, {example}"
        )
    });
    let why: Vec<String> = offline_reason.into_iter().chain(lost).collect();
    let why = (!why.is_empty()).then(|| why.join("; "));
    [shards, Check::degraded("partitions", why)]
}

/// Not ready if this broker has lost contact with the cluster, because it then serves nothing. Only
/// degraded if it cannot reach another broker, which causes retriable errors.
fn cluster(link: &Link) -> Check {
    if !link.node().is_current() {
        let why = "failed to write a heartbeat or read the assignment within the session timeout";
        return Check::new("cluster", Err(why.to_owned()));
    }
    let failed = link.unreachable().into_iter();
    let failed: Vec<_> = failed
        .map(|(broker, why)| format!("cannot reach broker {}: {why}", broker.0))
        .collect();
    Check::degraded("cluster", (!failed.is_empty()).then(|| failed.join("; ")))
}

/// Describes the coordinator state that is still loading, if any. A slot is one hash bucket of
/// transactional IDs or group IDs.
fn loading(txns: usize, groups: usize) -> Option<String> {
    (txns + groups > 0)
        .then(|| format!("still loading {txns} transaction slots and {groups} group slots"))
}

/// The message for coordinators whose writes are failing.
fn write_failure_message() -> String {
    "disk writes are failing; offset commits and transactions get retriable errors".to_owned()
}

impl Health {
    /// The paths of corrupt files.
    fn corrupt_files(&self) -> BTreeSet<String> {
        let volume = self.parts.node.corrupt_files().into_iter();
        let paths = volume.map(|corruption| corruption.path);
        let paths = paths.chain(self.parts.journal.damaged_files());
        paths.collect()
    }
}

impl Views for Health {
    fn live(&self) -> Result<(), String> {
        self.workers()
    }

    fn checks(&self) -> Vec<Check> {
        let full = self.parts.space.is_full();
        let full = full.then(|| "the disk is full; writes fail until space is freed".to_owned());
        let write_error = self.parts.node.write_failure();
        let corrupt = self.corrupt_files();
        let count = corrupt.len();
        let corrupt = corrupt.first();
        let corrupt = corrupt.map(|first| format!("{count} corrupt, including {first}"));
        let condition = self.parts.broker.condition();
        let [shards, partitions] = storage_checks(&condition);
        let (txns, groups) = (self.parts.broker.txns(), self.parts.broker.offsets());
        let coordinators = loading(txns.slots_loading(), groups.slots_loading())
            .or_else(|| {
                groups
                    .is_loading()
                    .then(|| "still loading groups".to_owned())
            })
            .or_else(|| write_error.is_some().then(write_failure_message));
        let disk =
            full.or_else(|| write_error.map(|why| format!("disk writes are failing: {why}")));
        let mut checks = vec![
            Check::new("workers", self.workers()),
            Check::new("listeners", self.accepting()),
            Check::new("owner", self.owner()),
            shards,
            partitions,
            Check::degraded("configs", condition.refused),
            Check::degraded("coordinators", coordinators),
            Check::degraded("files", corrupt),
            Check::degraded("disk", disk),
        ];
        checks.extend(self.parts.broker.cluster_link().map(cluster));
        let problem = self.parts.broker.security().and_then(|it| it.problem());
        checks.extend(problem.map(|why| Check::degraded("security", Some(why))));
        checks
    }

    fn metrics(&self) -> Result<String, String> {
        let gauge = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
        let metrics = &self.parts.metrics;
        let taken = self.parts.requests.taken();
        metrics.inflight_bytes.set(gauge(taken));
        let taken = self.parts.broker.response_budget().taken();
        metrics.answer_bytes.set(gauge(taken));
        let condition = self.parts.broker.condition();
        let gauges = &metrics.condition;
        gauges.partitions.set(gauge(condition.partitions));
        gauges.partitions_offline.set(gauge(condition.offline));
        gauges.shards_offline.set(gauge(condition.closed.len()));
        gauges.damaged_files.set(gauge(self.corrupt_files().len()));
        gauges.disk_full.set(i64::from(self.parts.space.is_full()));
        metrics.encode().map_err(|error| error.to_string())
    }
}

/// Binds the admin address. Port 0 takes a free one.
pub(crate) fn bind(address: SocketAddr) -> Result<(TcpListener, SocketAddr), StartError> {
    let failed = |source| StartError::Bind {
        key: "admin.listen",
        address: address.to_string(),
        source,
    };
    let listener = TcpListener::bind(address).map_err(failed)?;
    let bound = listener.local_addr().map_err(failed)?;
    Ok((listener, bound))
}

/// Serves on a thread of its own until `stop`; the future completes when it has ended.
pub(crate) fn serve(
    env: &Env,
    listener: TcpListener,
    (parts, config, security): (Parts, &Config, &Security),
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    let mut options = options(&security.config);
    options.tokens = security.tokens.as_ref().map(|it| it.tokens.clone());
    options.needs_token = needs_token(&config.broker.settings);
    on_thread(env, options.serve(listener, parts, stop.cancelled_owned()))
}

/// Like [`serve`], before the broker has started. `/readyz` reports `reason`.
pub(crate) fn serve_starting(
    env: &Env,
    listener: TcpListener,
    why: String,
    (token, security): (Option<Token>, &SecurityConfig),
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    let clock = Arc::clone(&env.clock);
    let sleep: admin_api::Sleep = Arc::new(move |time| clock.sleep(time));
    let views = Arc::new(NotStarted(why));
    let stop = stop.cancelled_owned();
    on_thread(
        env,
        options(security).serve_starting(listener, views, token, sleep, stop),
    )
}

fn options(security: &SecurityConfig) -> admin_api::Options {
    let mut options = admin_api::Options::default();
    if let Some(tls) = security.admin_tls.clone() {
        options.tls = Some(Arc::new(move || tls.acceptor()));
    }
    options
}

fn on_thread(
    env: &Env,
    serving: impl Future<Output = io::Result<()>> + Send + 'static,
) -> BoxFuture<'static, ()> {
    let task = async move {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        if let Err(error) = runtime.and_then(|runtime| runtime.block_on(serving)) {
            tracing::error!(%error, "failed to serve the admin port");
        }
    };
    env.runtime.spawn_io("admin", Box::pin(task))
}

/// The health of a process whose startup is blocked, with the reason.
struct NotStarted(String);

impl Views for NotStarted {
    fn live(&self) -> Result<(), String> {
        Ok(())
    }

    fn checks(&self) -> Vec<Check> {
        vec![Check::new("start", Err(self.0.clone()))]
    }

    fn metrics(&self) -> Result<String, String> {
        Err(self.0.clone())
    }
}
