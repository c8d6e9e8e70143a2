//! Health checks, and the thread that serves the admin API.
//!
//! The API has its own thread, so that it can still report when the workers are stuck.

mod cluster;
mod config;
pub(super) mod data;
pub(super) mod records;
pub(super) mod transactions;

use std::collections::BTreeSet;
use std::future::Future;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use admin_api::{Check, Dependencies, Token, Views};
use coordinator::service::cluster::{ClusterNode, NodeStatus};
use coordinator::volume::format::StoreReport;
use store_adapter::journal::JournalCounters;
use store_adapter::runtime::{BoxFuture, Env};
use store_adapter::volume::SpaceWatch;
use tokio_util::sync::CancellationToken;
pub(crate) use transactions::Transactions;

use super::gateway::StartError;
use crate::broker::link::PeerLink;
use crate::broker::{Broker, StorageHealth};
use crate::config::Config;
use crate::config::admin::{TokenFiles, needs_token};
use crate::config::security::SecurityConfig;
use crate::metrics::Metrics;
use crate::protocol::request_budget::ByteBudget;
use crate::security::Security;
use crate::security::oidc::Oidc;

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// The workers count as stuck after this long without a heartbeat.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(5);

/// The components that the health checks inspect.
#[derive(Debug)]
pub(crate) struct HealthDeps {
    pub(crate) env: Env,
    pub(crate) node: ClusterNode,
    pub(crate) broker: Arc<Broker>,
    pub(crate) journal: Arc<JournalCounters>,
    pub(crate) space: SpaceWatch,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) request_budget: ByteBudget,
}

/// The state of the health checks.
#[derive(Debug)]
pub(crate) struct Health {
    deps: HealthDeps,
    /// Milliseconds of the monotonic clock at which a worker last ran.
    heartbeat_ms: AtomicU64,
    draining: AtomicBool,
}

impl Health {
    pub(crate) fn new(deps: HealthDeps) -> Arc<Self> {
        let health = Arc::new(Self {
            deps,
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
        u64::try_from(self.deps.env.clock.monotonic().as_millis()).unwrap_or(u64::MAX)
    }

    fn record_heartbeat(&self) {
        self.heartbeat_ms.store(self.now_ms(), Ordering::Relaxed);
    }

    /// Runs a heartbeat task on the workers until `stop`.
    pub(crate) fn start_heartbeat(self: &Arc<Self>, stop: CancellationToken) {
        let beats = Box::pin(Arc::clone(self).heartbeat_until(stop));
        drop(self.deps.env.runtime.spawn("heartbeat", beats));
    }

    async fn heartbeat_until(self: Arc<Self>, stop: CancellationToken) {
        loop {
            self.record_heartbeat();
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                () = self.deps.env.clock.sleep(HEARTBEAT_INTERVAL) => {}
            }
        }
    }

    fn check_workers(&self) -> Result<(), String> {
        let silent_ms = self
            .now_ms()
            .saturating_sub(self.heartbeat_ms.load(Ordering::Relaxed));
        if u128::from(silent_ms) > HEARTBEAT_TIMEOUT.as_millis() {
            return Err(format!("no worker thread has responded for {silent_ms} ms"));
        }
        Ok(())
    }

    fn check_accepting(&self) -> Result<(), String> {
        if self.draining.load(Ordering::Relaxed) {
            return Err("the broker is shutting down".to_owned());
        }
        Ok(())
    }

    fn check_ownership(&self) -> Result<(), String> {
        match *self.deps.node.status().borrow() {
            NodeStatus::Running => Ok(()),
            NodeStatus::Fenced => Err("another process took over this broker ID".to_owned()),
            NodeStatus::Stopped => Err("the broker has stopped and released ownership".to_owned()),
        }
    }
}

/// Checks partitions and the store's shards, each of which holds many partitions. The broker is
/// degraded if any is offline, and not ready if all shards are, unless it is still opening them.
fn storage_checks(health: &StorageHealth, is_opening: bool) -> [Check; 2] {
    let shards = match health.closed.first() {
        Some(first) if health.closed.len() == health.shards && !is_opening => {
            Check::new("shards", Err(format!("all shards are offline; {first}")))
        }
        first => Check::degraded("shards", first.map(|_| health.closed.join("; "))),
    };
    let StorageHealth {
        partitions,
        offline,
        example,
        cut: truncated,
        cut_example: truncated_example,
        ..
    } = health;
    let example = example.as_ref();
    let offline_reason = example.map(|example| {
        format!("{offline} of {partitions} partitions are offline; for example, {example}")
    });
    let lost = truncated_example.as_ref().map(|example| {
        format!(
            "{truncated} of {partitions} partitions lost acknowledged records at the end of the \
             log; for example, {example}"
        )
    });
    let reason: Vec<String> = offline_reason.into_iter().chain(lost).collect();
    let reason = (!reason.is_empty()).then(|| reason.join("; "));
    [shards, Check::degraded("partitions", reason)]
}

/// Replaces the check of the shards from a takeover until this broker takes work again.
fn check_store_access(report: StoreReport) -> Option<Check> {
    let reason = "other brokers have taken over, because this broker failed to use the store";
    report.recovering.then(|| match report.error {
        Some(error) => Check::new("shards", Err(format!("{reason}: {error}"))),
        None => Check::degraded("shards", Some(format!("{reason}; it is recovering"))),
    })
}

/// Not ready if this broker has lost contact with the cluster, because it then serves nothing. Only
/// degraded if it cannot reach another broker, which causes retriable errors.
fn check_cluster(link: &PeerLink) -> Check {
    if !link.node().is_current() {
        let reason =
            "failed to write a heartbeat or read the assignment within the session timeout";
        return Check::new("cluster", Err(reason.to_owned()));
    }
    let failed = link.unreachable().into_iter();
    let failed: Vec<_> = failed
        .map(|(broker, reason)| format!("cannot reach broker {}: {reason}", broker.0))
        .collect();
    Check::degraded("cluster", (!failed.is_empty()).then(|| failed.join("; ")))
}

/// Describes the coordinator state that is still loading, if any. A slot is one hash bucket of
/// transactional IDs or group IDs.
fn loading_message(txns: usize, groups: usize) -> Option<String> {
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
        let volume = self.deps.node.corrupt_files().into_iter();
        let paths = volume.map(|corruption| corruption.path);
        let paths = paths.chain(self.deps.journal.corrupt_files());
        paths.collect()
    }
}

impl Views for Health {
    fn live(&self) -> Result<(), String> {
        self.check_workers()
    }

    fn checks(&self) -> Vec<Check> {
        let full = self.deps.space.is_full();
        let full = full.then(|| "the disk is full; writes fail until space is freed".to_owned());
        let replication = self.deps.broker.replication_problem();
        let write_error = self.deps.node.write_failure();
        let write_error = write_error.filter(|_| replication.is_none());
        let corrupt = self.corrupt_files();
        let count = corrupt.len();
        let corrupt = corrupt.first();
        let corrupt = corrupt.map(|first| format!("{count} corrupt, including {first}"));
        // A takeover may begin or end while the health is read.
        let was_opening = self.deps.broker.is_taking_over();
        let health = self.deps.broker.storage_health();
        let store = self.deps.broker.store_report();
        let is_opening =
            (was_opening || self.deps.broker.is_taking_over()) && store.error.is_none();
        let [shards, partitions] = storage_checks(&health, is_opening);
        let (txns, groups) = (self.deps.broker.txns(), self.deps.broker.offsets());
        let coordinators = loading_message(txns.slots_loading(), groups.slots_loading())
            .or_else(|| {
                groups
                    .is_loading()
                    .then(|| "still loading groups".to_owned())
            })
            .or_else(|| write_error.is_some().then(write_failure_message));
        let disk =
            full.or_else(|| write_error.map(|reason| format!("disk writes are failing: {reason}")));
        let mut checks = vec![
            Check::new("workers", self.check_workers()),
            Check::new("listeners", self.check_accepting()),
            Check::new("owner", self.check_ownership()),
            check_store_access(store).unwrap_or(shards),
            partitions,
            // `refused` describes a stored broker or topic config that is invalid.
            Check::degraded("configs", health.refused),
            Check::degraded("coordinators", coordinators),
            Check::degraded("files", corrupt),
            Check::degraded("disk", disk),
        ];
        checks.extend(self.deps.broker.cluster_link().map(check_cluster));
        let problem = self.deps.broker.security().and_then(|it| it.reload_error());
        checks.extend(problem.map(|reason| Check::degraded("security", Some(reason))));
        let problem = self.deps.broker.archive_problem();
        checks.extend(problem.map(|reason| Check::degraded("archive", Some(reason))));
        let problem = self.deps.broker.damage_problem();
        checks.extend(problem.map(|reason| Check::degraded("damage", Some(reason))));
        checks.extend(replication.map(|reason| Check::degraded("replication", Some(reason))));
        let problem = (self.deps.node.view().assignment.racks.warning()).map(str::to_owned);
        checks.extend(problem.map(|reason| Check::degraded("racks", Some(reason))));
        let problem = self.deps.broker.move_problem();
        checks.extend(problem.map(|reason| Check::degraded("moves", Some(reason))));
        let (_, problem) = self.deps.broker.pending_dead_letters();
        checks.extend(problem.map(|reason| Check::degraded("dead-letters", Some(reason))));
        checks
    }

    fn metrics(&self) -> Result<String, String> {
        let gauge = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
        let metrics = &self.deps.metrics;
        let used_bytes = self.deps.request_budget.reserved_bytes();
        metrics.inflight_bytes.set(gauge(used_bytes));
        let used_bytes = self.deps.broker.response_budget().reserved_bytes();
        metrics.answer_bytes.set(gauge(used_bytes));
        let health = self.deps.broker.storage_health();
        let gauges = &metrics.condition;
        gauges.partitions.set(gauge(health.partitions));
        gauges.partitions_offline.set(gauge(health.offline));
        gauges.shards_offline.set(gauge(health.closed.len()));
        gauges.damaged_files.set(gauge(self.corrupt_files().len()));
        gauges.disk_full.set(i64::from(self.deps.space.is_full()));
        let is_impaired = !self.deps.broker.store_report().takes_work();
        metrics.store_impaired.set(i64::from(is_impaired));
        let moves = self.deps.broker.count_moves();
        metrics.moves.all.set(gauge(moves.all));
        metrics.moves.blocked.set(gauge(moves.blocked));
        metrics
            .dead_letters
            .set(self.deps.broker.pending_dead_letters().0);
        metrics.failing_checks.clear();
        for check in self.checks() {
            let is_failing = check.failed.is_some() || check.degraded.is_some();
            let gauge = metrics
                .failing_checks
                .get_or_create(&[("check", check.name)]);
            gauge.set(i64::from(is_failing));
        }
        metrics.encode().map_err(|error| error.to_string())
    }
}

/// Binds the admin address. Port 0 takes a free one.
pub(crate) fn bind(address: SocketAddr) -> Result<(TcpListener, SocketAddr), StartError> {
    let bind_error = |source| StartError::Bind {
        key: "admin.listen",
        address: address.to_string(),
        source,
    };
    let listener = TcpListener::bind(address).map_err(bind_error)?;
    let bound = listener.local_addr().map_err(bind_error)?;
    Ok((listener, bound))
}

/// Serves on a thread of its own until `stop`; the future completes when it has ended.
pub(crate) fn serve(
    env: &Env,
    listener: TcpListener,
    (parts, config, security): (Dependencies, &Config, &Security),
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    let mut options = options(&security.config, security.tokens.as_ref());
    options.registry.clone_from(&security.config.registry);
    options.audit = Arc::clone(&security.audit);
    options.needs_token = needs_token(&config.broker.settings);
    on_thread(env, options.serve(listener, parts, stop.cancelled_owned()))
}

/// Like [`serve`], before the broker has started. `/readyz` reports `reason`.
pub(crate) fn serve_starting(
    env: &Env,
    listener: TcpListener,
    reason: String,
    (token, security): (Option<Token>, &SecurityConfig),
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    let clock = Arc::clone(&env.clock);
    let sleep: admin_api::Sleep = Arc::new(move |time| clock.sleep(time));
    let views = Arc::new(NotStarted(reason));
    let stop = stop.cancelled_owned();
    let options = options(security, None);
    on_thread(
        env,
        options.serve_starting(listener, views, token, sleep, stop),
    )
}

pub(super) fn options(
    security: &SecurityConfig,
    tokens: Option<&TokenFiles>,
) -> admin_api::Options {
    let mut options = admin_api::Options::default();
    if let Some(tls) = security.admin_tls.clone() {
        options.tls = Some(Arc::new(move || tls.acceptor()));
    }
    options.tokens = tokens.map(|it| it.tokens.clone());
    options.provider = Oidc::of(security, &Env::real()).map(|it| it as _);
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
