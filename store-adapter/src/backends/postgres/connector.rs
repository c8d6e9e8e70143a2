//! Opens PostgreSQL sessions for the pool. It finds the primary among the hosts, applies the
//! session settings, and rejects a server or pooler that could lose acknowledged writes.

use std::error::Error as _;
use std::io;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use tokio_postgres::Error;
use tokio_postgres::config::TargetSessionAttrs;
use tokio_postgres::error::SqlState;
use tokio_postgres_rustls::MakeRustlsConnect;

use super::PostgresConfig;
use super::connection::{Session, error_text, store_error};
use crate::runtime::{Env, LogLimiter};
use crate::store::StoreError;

/// Applied with `SET`, because poolers reject or drop these as startup options. Sequential scans
/// are disabled because the planner would choose one while a table is still small. Only
/// `remote_apply` is stronger than `on`. It is set too, so that a server reload cannot weaken it.
const SETTINGS: &str = "SELECT set_config('synchronous_commit', \
    CASE current_setting('synchronous_commit') WHEN 'remote_apply' THEN 'remote_apply' \
    ELSE 'on' END, false); SET lock_timeout = 2000; \
    SET default_transaction_isolation = 'read committed'; SET enable_seqscan = off; \
    SET jit = off; SET client_min_messages = warning";

/// How long startup waits for a busy server. It is shorter than the timeout of an engine call.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(15);
const STARTUP_RETRY: Duration = Duration::from_millis(500);

/// The error when no host accepted a connection.
struct ConnectError {
    error: StoreError,
    /// Whether at least one host may accept a retry.
    is_retriable: bool,
}

fn shared_session_error() -> StoreError {
    let reason = "PostgreSQL does not keep this session's settings, as with a pooler in \
               transaction mode; connect directly, or use session mode";
    StoreError::Offline(reason.to_owned())
}

fn io_kind(error: &Error) -> Option<io::ErrorKind> {
    Some(error.source()?.downcast_ref::<io::Error>()?.kind())
}

/// Whether the driver skipped a host because it is read-only.
fn is_read_only(error: &Error) -> bool {
    io_kind(error) == Some(io::ErrorKind::PermissionDenied)
}

/// Whether the host is unreachable, starting, out of connections, or not yet promoted. rustls
/// reports a rejected certificate as invalid data.
fn is_retriable(error: &Error) -> bool {
    let busy = [SqlState::CANNOT_CONNECT_NOW, SqlState::TOO_MANY_CONNECTIONS];
    let permanent = [io::ErrorKind::InvalidData, io::ErrorKind::InvalidInput];
    error.is_closed()
        || error.code().is_some_and(|it| busy.contains(it))
        || io_kind(error).is_some_and(|it| !permanent.contains(&it))
}

/// Opens one session on the primary, with a broker's checks and settings. Its calls have no
/// timeout, so TCP gives up on a silent server after a minute.
pub async fn open_session(config: PostgresConfig) -> Result<Session, StoreError> {
    let mut connector = Connector::new(config);
    connector.tcp_user_timeout = Some(Duration::from_mins(1));
    connector.is_broker.store(true, Ordering::SeqCst);
    connector.open_first().await
}

#[derive(Debug)]
pub(super) struct Connector {
    pub(super) config: PostgresConfig,
    /// Always the real clock and runtime, because the sockets are real. Lazy, because it must be
    /// created inside the tokio runtime.
    pub(super) env: LazyLock<Env>,
    /// `false` for tools that only read, which may also use a standby.
    pub(super) is_broker: AtomicBool,
    /// The host that accepted the last connection. It is tried first, because another may hang.
    last_host: AtomicUsize,
    tcp_user_timeout: Option<Duration>,
}

impl Connector {
    pub(super) fn new(config: PostgresConfig) -> Self {
        Self {
            config,
            env: LazyLock::new(Env::real),
            is_broker: AtomicBool::new(false),
            last_host: AtomicUsize::new(0),
            tcp_user_timeout: None,
        }
    }

    /// Limits the whole of `work`. The driver's own timeout covers only each TCP connection
    /// attempt.
    async fn with_timeout<T>(&self, work: impl Future<Output = T>) -> Result<T, String> {
        let limit = self.config.connect_timeout * 2;
        let outcome = self.env.within(limit, work).await;
        outcome.ok_or_else(|| format!("failed to connect within {} s", limit.as_secs()))
    }

    /// Makes the next connection try the other hosts first.
    pub(super) fn distrust_host(&self) {
        let next = self.last_host.load(Ordering::Relaxed) + 1;
        (self.last_host).store(next % self.config.hosts.len(), Ordering::Relaxed);
    }

    pub(super) async fn open(&self) -> Result<Session, StoreError> {
        let session = self.connect().await.map_err(|it| it.error)?;
        let configured = self.with_timeout(self.configure(session)).await;
        configured.map_err(|timeout| StoreError::Unavailable(format!("PostgreSQL: {timeout}")))?
    }

    /// Opens a session, and checks that no pooler shares it with other clients. The check precedes
    /// the settings, because those clients would inherit them.
    pub(super) async fn open_first(&self) -> Result<Session, StoreError> {
        let session = self.connect_with_retries().await?;
        let mark = "SET fencepost.session = 'own'";
        session.batch_execute(mark).await.map_err(store_error)?;
        // A failure is harmless: only a server with one session per client runs out of them here.
        let other = self.connect().await.ok();
        if let Some(other) = &other {
            let mark = "SET fencepost.session = 'other'";
            other.batch_execute(mark).await.map_err(store_error)?;
        }
        // Twice, because a pooler may alternate between two sessions.
        for _ in 0..2 {
            let is_marked = "current_setting('fencepost.session', true) = 'own'";
            if !session.is_true(is_marked).await? {
                return Err(shared_session_error());
            }
        }
        drop(other);
        self.configure(session).await
    }

    async fn connect_with_retries(&self) -> Result<Session, StoreError> {
        let (clock, mut log_limiter) = (&self.env.clock, LogLimiter::default());
        let deadline = clock.monotonic() + STARTUP_TIMEOUT;
        loop {
            let ConnectError {
                error,
                is_retriable: can_retry,
            } = match self.connect().await {
                Ok(session) => return Ok(session),
                Err(failure) => failure,
            };
            if !can_retry || clock.monotonic() >= deadline {
                return Err(error);
            }
            if log_limiter.is_due(clock.monotonic()) {
                tracing::warn!(%error, "failed to connect to PostgreSQL; retrying");
            }
            clock.sleep(STARTUP_RETRY).await;
        }
    }

    /// Connects to the first writable host, or else to a read-only one. A broker with several hosts
    /// never falls back, because a read-only host may be a former primary.
    async fn connect(&self) -> Result<Session, ConnectError> {
        let reloaded = match &self.config.source {
            Some(source) => Some(source.reload_on(&*self.env.runtime).await),
            None => None,
        };
        let config = reloaded.as_deref().unwrap_or(&self.config);
        let (mut causes, mut can_retry) = (Vec::new(), false);
        let is_multi_host = config.hosts.len() > 1;
        let needs_primary =
            config.needs_writes || (is_multi_host && self.is_broker.load(Ordering::SeqCst));
        // Each attempt is a host, with its index, and the kind of session to require from it.
        let mut attempts: Vec<_> = (config.hosts.iter().enumerate())
            .map(|host| (host, TargetSessionAttrs::ReadWrite))
            .collect();
        attempts.rotate_left(self.last_host.load(Ordering::Relaxed));
        while !attempts.is_empty() {
            let (host, target) = attempts.remove(0);
            let (name, mut driver) = host.1.clone();
            driver.target_session_attrs(target);
            if let Some(timeout) = self.tcp_user_timeout {
                driver.tcp_user_timeout(timeout);
            }
            let tls = MakeRustlsConnect::new(config.tls.clone());
            let connecting = Box::pin(Session::connect(&self.env, &driver, tls));
            let cause = match self.with_timeout(connecting).await {
                Ok(Ok(session)) => {
                    self.last_host.store(host.0, Ordering::Relaxed);
                    return Ok(session);
                }
                Ok(Err(error))
                    if is_read_only(&error)
                        && !needs_primary
                        && target != TargetSessionAttrs::Any =>
                {
                    attempts.push((host, TargetSessionAttrs::Any));
                    continue;
                }
                Ok(Err(error)) => {
                    can_retry |= is_retriable(&error);
                    error_text(&error)
                }
                Err(timeout) => {
                    can_retry = true;
                    timeout
                }
            };
            causes.push(if is_multi_host {
                format!("{name}: {cause}")
            } else {
                cause
            });
        }
        let error = StoreError::Unavailable(format!("PostgreSQL: {}", causes.join("; ")));
        Err(ConnectError {
            error,
            is_retriable: can_retry,
        })
    }

    /// Every session is checked, because a failover can put another server behind the same address.
    async fn configure(&self, session: Session) -> Result<Session, StoreError> {
        let schema = &self.config.schema;
        let settings = format!("SET search_path = \"{schema}\"; {SETTINGS}");
        session
            .batch_execute(&settings)
            .await
            .map_err(store_error)?;
        let are_applied = format!(
            "btrim(current_setting('search_path'), '\"') = '{schema}' \
             AND current_setting('synchronous_commit') IN ('on', 'remote_apply')"
        );
        if !session.is_true(&are_applied).await? {
            return Err(shared_session_error());
        }
        if let Some(archive) = &self.config.archive {
            // The triggers of `archive/start.sql` and `archive/share.sql` check these.
            let sql = "SELECT set_config('fencepost.archive', $1, false), \
                       set_config('fencepost.format', '3', false)";
            session
                .execute(sql, &[archive])
                .await
                .map_err(store_error)?;
        }
        if !self.is_broker.load(Ordering::SeqCst) {
            return Ok(session);
        }
        if !session.is_true("NOT pg_is_in_recovery()").await? {
            let reason = "PostgreSQL is a standby; connect to the primary";
            return Err(StoreError::Unavailable(reason.to_owned()));
        }
        let syncs = "current_setting('fsync')::boolean";
        if !self.config.allows_fsync_off && !session.is_true(syncs).await? {
            let reason = "PostgreSQL runs with fsync=off, so it could lose records; if its storage \
                       is durable without fsync, add allow_fsync_off=true to the URL";
            return Err(StoreError::Offline(reason.to_owned()));
        }
        Ok(session)
    }
}
