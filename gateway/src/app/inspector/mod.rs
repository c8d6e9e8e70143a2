//! The admin API for any Kafka cluster, behind `fencepost console`. **Internal: it is public only
//! for the `fencepost` binary.**
//!
//! One task polls the cluster into a snapshot, from which `views` serves every viewer. Another
//! follows the transaction log into the history. Only `reads` and `actions` send requests on behalf
//! of a viewer.

mod actions;
mod brokers;
mod history;
mod internal_topics;
mod poll;
mod reads;
mod snapshot;
mod txn_log;
mod views;

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use admin_api::views::{ExternalViews as _, Job};
use admin_api::{Dependencies, Token};
use arc_swap::ArcSwap;
use parking_lot::Mutex;
use store_adapter::runtime::Env;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use self::brokers::Brokers;
use self::history::History;
use self::poll::Poller;
use self::snapshot::Snapshot;
use self::txn_log::LogReader;
use super::admin::{self, transactions::start_worker};
use super::gateway::StartError;
use super::security::reload_periodically;
use crate::client::ConnectOptions;
use crate::client::admin::Admin;
use crate::client::error::ClientError;
use crate::client::security::Security;
use crate::config::admin::{ANONYMOUS_ACCESS, TokenFiles};
use crate::config::security::SecurityConfig;
use crate::config::{Config, Settings};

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

/// The state that the tasks and the admin API share.
struct Inspector {
    env: Env,
    /// The `admin.*` configs.
    settings: Settings,
    allows_actions: bool,
    snapshot: watch::Sender<Arc<Snapshot>>,
    history: Mutex<History>,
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
    /// Starts to poll. The default `interval` depends on the size of the cluster.
    fn start(
        connect: &ConnectOptions,
        settings: Settings,
        (allows_actions, interval): (bool, Option<Duration>),
        stop: CancellationToken,
    ) -> Arc<Self> {
        let (env, (refreshes, mut requests)) = (Env::real(), mpsc::unbounded_channel());
        let now_ms = env.clock.wall_ms();
        let empty = Snapshot::unusable(now_ms, "the first poll has not finished".to_owned());
        let inspector = Arc::new(Self {
            settings,
            allows_actions,
            snapshot: watch::Sender::new(Arc::new(empty)),
            history: Mutex::new(History::new(now_ms)),
            brokers: Brokers::new(connect),
            cache: ArcSwap::from_pointee(reads::Cache::new()),
            refreshes,
            jobs: start_worker(&env),
            env,
            stop,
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
                let pause = interval.unwrap_or(snapshot.default_interval());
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

    /// Binds the admin port. The future serves it.
    fn listen(
        self: &Arc<Self>,
        address: SocketAddr,
        token: Option<Token>,
        options: admin_api::Options,
    ) -> Result<(SocketAddr, impl Future<Output = ()> + use<>), StartError> {
        let (listener, address) = admin::bind(address)?;
        let deps = Dependencies {
            views: self.clone(),
            txns: self.clone(),
            token,
            faults: false,
        };
        let serving = options.serve(listener, deps, self.stop.clone().cancelled_owned());
        Ok((address, async {
            if let Err(error) = serving.await {
                tracing::error!(%error, "failed to serve the admin port");
            }
        }))
    }
}

/// Whether a console would lend its credentials to every local user. It then hides record contents
/// and must not allow actions.
pub fn lacks_token(connect: &ConnectOptions, config: &Config) -> bool {
    connect.security.as_ref().is_some_and(Security::is_secured)
        && config.admin_token.is_none()
        && !config.broker.settings.is_true(ANONYMOUS_ACCESS)
}

/// Starts a console with the `admin.*` settings of `config`. The future serves it until `stop`.
pub fn console(
    (connect, config): (&ConnectOptions, &Config),
    allows_actions: bool,
    poll_interval: Option<Duration>,
    stop: CancellationToken,
) -> Result<(SocketAddr, impl Future<Output = ()> + use<>), StartError> {
    let settings = Settings::clone(&config.broker.settings);
    let security = SecurityConfig::new(&settings, &config.listeners)?;
    let tokens = TokenFiles::new(config, &security.read_tokens);
    let mut options = admin::options(&security);
    options.tokens = tokens.as_ref().map(|it| it.tokens.clone());
    options.needs_token = lacks_token(connect, config);
    let inspector = Inspector::start(
        connect,
        settings,
        (allows_actions, poll_interval),
        stop.clone(),
    );
    let listening = inspector.listen(config.admin, None, options)?;
    inspector.follow_log(LogReader::new(connect, HistoryScope::Recent));
    reload_periodically(&inspector.env, stop, move || {
        security.all_tls().for_each(|tls| tls.reload());
        tokens.iter().for_each(TokenFiles::reload);
    });
    Ok(listening)
}

/// Reads a cluster, and returns a client of a read-only admin API for it. The API runs in this
/// process, on a loopback port with a random token.
pub async fn open(
    connect: &ConnectOptions,
    history: Option<HistoryScope>,
) -> Result<Admin, ClientError> {
    let inspector = Inspector::start(
        connect,
        Settings::default(),
        (false, None),
        CancellationToken::new(),
    );
    inspector.refresh().await;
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
    let any_port = (Ipv4Addr::LOCALHOST, 0).into();
    let listening = inspector.listen(any_port, Some(token), admin_api::Options::default());
    let (address, serving) = listening.map_err(|it| ClientError::Rejected(it.to_string()))?;
    inspector.run("admin", serving);
    let mut admin = Admin::new(&address.to_string()).with_token(Some(secret));
    admin.name = snapshot.any_address();
    Ok(admin)
}
