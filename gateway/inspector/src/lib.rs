//! The admin API for any Kafka cluster, behind `fencepost console`. **Internal.**
//!
//! One task polls the cluster into a snapshot, from which `views` serves every viewer. Another
//! follows the transaction log into the history. Only `reads` and `actions` send requests on behalf
//! of a viewer.

mod actions;
mod brokers;
mod epochs;
mod history;
pub mod internal_topics;
mod poll;
mod reads;
pub mod shared;
mod snapshot;
mod txn_log;
mod views;

use std::net::{Ipv4Addr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use admin_api::views::{ExternalViews as _, IdPattern, Job, KafkaCode};
use admin_api::{Dependencies, Token};
use arc_swap::ArcSwap;
use coordinator::machine::txn::TxnError;
use futures_util::future::LocalBoxFuture;
use gateway_client::ConnectOptions;
use gateway_client::admin::Admin;
use gateway_client::error::ClientError;
use parking_lot::Mutex;
use store_adapter::runtime::Env;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use self::brokers::Brokers;
use self::epochs::Epochs;
use self::history::History;
use self::poll::Poller;
use self::poll::partitions::is_unexplained;
use self::shared::worker::start_worker;
use self::snapshot::Snapshot;
use self::txn_log::LogReader;

/// How often the transaction log is read.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

/// Which part of the transaction log to read.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum HistoryScope {
    /// New transitions.
    New,
    /// New and recent transitions.
    Recent,
    /// The transitions of one transactional ID, as far back as is practical.
    Of(String),
}

/// The rules in which the console must agree with a broker.
pub trait BrokerRules: std::fmt::Debug + Send + Sync {
    /// The value of an `admin.*` config.
    fn setting(&self, key: &str) -> String;
    /// The error that a Kafka client would get.
    fn kafka_code(&self, error: TxnError) -> KafkaCode;
    /// Compiles a pattern of transactional IDs, as ListTransactions does.
    fn id_pattern(&self, pattern: &str) -> Result<IdPattern, String>;
}

/// How an inspector runs.
#[derive(Debug)]
pub struct Setup {
    /// What it takes from the broker.
    pub rules: Box<dyn BrokerRules>,
    /// Whether viewers may abort transactions and reset offsets.
    pub allows_actions: bool,
    /// The default depends on the size of the cluster.
    pub poll_interval: Option<Duration>,
    /// Ends the admin API.
    pub stop: CancellationToken,
}

/// The state that the tasks and the admin API share.
struct Inspector {
    env: Env,
    rules: Box<dyn BrokerRules>,
    allows_actions: bool,
    snapshot: watch::Sender<Arc<Snapshot>>,
    history: Mutex<History>,
    epochs: Epochs,
    /// Connections for the requests of viewers, so that those cannot delay a poll.
    brokers: Brokers,
    cache: ArcSwap<reads::Cache>,
    /// Requests for an immediate poll. Each sender is dropped after that poll.
    refreshes: mpsc::UnboundedSender<oneshot::Sender<()>>,
    /// Sends slow queries to the worker thread.
    jobs: mpsc::Sender<Job>,
    stop: CancellationToken,
}

impl Inspector {
    /// Starts to poll.
    fn start(connect: &ConnectOptions, setup: Setup) -> Arc<Self> {
        let env = Env::real();
        let (refreshes, mut requests) = mpsc::unbounded_channel();
        let now_ms = env.clock.wall_ms();
        let empty = Snapshot::unusable(now_ms, "the first poll has not finished".to_owned());
        let inspector = Arc::new(Self {
            rules: setup.rules,
            allows_actions: setup.allows_actions,
            snapshot: watch::Sender::new(Arc::new(empty)),
            history: Mutex::new(History::new(now_ms)),
            epochs: Epochs::new(connect),
            brokers: Brokers::new(connect),
            cache: ArcSwap::from_pointee(reads::Cache::new()),
            refreshes,
            jobs: start_worker(&env),
            env,
            stop: setup.stop,
        });
        let (this, mut poller) = (Arc::clone(&inspector), Poller::new(connect));
        inspector.run("poll", async move {
            let mut waiting = Vec::new();
            loop {
                waiting.extend(std::iter::from_fn(|| requests.try_recv().ok()));
                let previous = this.snapshot();
                let mut snapshot = Box::pin(poller.poll(&previous, !waiting.is_empty())).await;
                this.history.lock().set_update_times(&mut snapshot);
                snapshot.log_changes(&previous);
                let pause = setup.poll_interval.unwrap_or(snapshot.default_interval());
                this.cache.store(Arc::new(reads::Cache::new()));
                this.snapshot.send_replace(Arc::new(snapshot));
                drop(previous);
                waiting.clear();
                tokio::select! {
                    () = this.env.clock.sleep(pause) => {}
                    request = requests.recv() => waiting.extend(request),
                }
            }
        });
        inspector
    }

    fn run(&self, name: &str, task: impl Future<Output = ()> + Send + 'static) {
        drop(self.env.runtime.spawn(name, Box::pin(task)));
    }

    fn snapshot(&self) -> Arc<Snapshot> {
        Arc::clone(&self.snapshot.borrow())
    }

    fn follow_log(self: &Arc<Self>, mut reader: LogReader) {
        let (this, mut snapshots) = (Arc::clone(self), self.snapshot.subscribe());
        self.run("txn-log", async move {
            loop {
                reader.catch_up(&this.snapshot(), &this.history).await;
                tokio::select! {
                    () = this.env.clock.sleep(LOG_INTERVAL) => {}
                    _ = snapshots.changed() => {}
                }
            }
        });
    }

    /// Serves the admin port.
    fn listen(
        self: &Arc<Self>,
        listener: TcpListener,
        token: Option<Token>,
        options: admin_api::Options,
    ) -> impl Future<Output = ()> + use<> {
        let deps = Dependencies {
            views: self.clone(),
            txns: self.clone(),
            token,
            faults: false,
        };
        let serving = options.serve(listener, deps, self.stop.clone().cancelled_owned());
        async {
            if let Err(error) = serving.await {
                tracing::error!(%error, "failed to serve the admin port");
            }
        }
    }
}

/// Starts to poll a cluster. The future serves its console on `listener` until `stop`.
pub fn serve(
    connect: &ConnectOptions,
    setup: Setup,
    listener: TcpListener,
    options: admin_api::Options,
) -> impl Future<Output = ()> + use<> {
    let inspector = Inspector::start(connect, setup);
    inspector.follow_log(LogReader::new(connect, HistoryScope::Recent));
    inspector.listen(listener, None, options)
}

/// Reads a cluster, and returns a client of a read-only admin API for it. The API runs in this
/// process, on a loopback port with a random token.
pub fn open(
    connect: &ConnectOptions,
    history: Option<HistoryScope>,
    rules: Box<dyn BrokerRules>,
) -> LocalBoxFuture<'_, Result<Admin, ClientError>> {
    // Boxed, or the inspector would be compiled again in the caller's crate.
    Box::pin(read_and_serve(connect, history, rules))
}

async fn read_and_serve(
    connect: &ConnectOptions,
    history: Option<HistoryScope>,
    rules: Box<dyn BrokerRules>,
) -> Result<Admin, ClientError> {
    let setup = Setup {
        rules,
        allows_actions: false,
        poll_interval: None,
        stop: CancellationToken::new(),
    };
    let inspector = Inspector::start(connect, setup);
    inspector.refresh().await;
    // Only a later poll can tell this from a transaction that has just ended.
    if inspector.snapshot().logs.values().any(is_unexplained) {
        inspector.env.clock.sleep(LOG_INTERVAL).await;
        inspector.refresh().await;
    }
    let snapshot = inspector.snapshot();
    if !snapshot.status.is_usable {
        return Err(ClientError::Unreachable(
            snapshot.status.unavailable.join("; "),
        ));
    }
    if let Some(scope) = history {
        let mut reader = LogReader::new(connect, scope);
        Box::pin(reader.catch_up(&snapshot, &inspector.history)).await;
        inspector.follow_log(reader);
    }
    let secret = uuid::Uuid::new_v4().simple().to_string();
    let token = Token::new(&secret).map_err(ClientError::Rejected)?;
    let failed = |error| ClientError::Rejected(format!("failed to bind a loopback port: {error}"));
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).map_err(failed)?;
    let address = listener.local_addr().map_err(failed)?;
    let serving = inspector.listen(listener, Some(token), admin_api::Options::default());
    inspector.run("admin", serving);
    let mut admin = Admin::new(&address.to_string()).with_token(Some(secret));
    admin.name = snapshot.any_address();
    Ok(admin)
}
