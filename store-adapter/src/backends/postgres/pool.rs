//! A broker's connection pool. It opens sessions one at a time in the background, and a caller
//! takes the first that is free. If the server accepts no more, callers share the open ones.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};

use super::PostgresConfig;
use super::connection::Session;
use super::connector::Connector;
use crate::runtime::LogLimiter;
use crate::store::StoreError;

/// A session is closed after this long without use. Periodic garbage collection keeps one open.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);
/// The delay after a failure to open another session while some are in use.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// A caller that gives up on a session after this long has timed out.
const SILENCE: Duration = Duration::from_millis(4500);

/// Each purpose has its own share of the pool, so that no other work delays a commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Write,
    Read,
    /// Garbage collection of trimmed and deleted logs.
    Sweep,
}

#[derive(Debug, Default)]
struct State {
    /// A session reserved for writes. It is never closed for being idle.
    reserved: Option<Session>,
    /// The idle sessions, each with the time of its last use; the most recent is last.
    idle: Vec<(Session, Duration)>,
    in_use: usize,
    is_opening: bool,
    /// Raised when all sessions are closed. One that was in use then is not used again.
    generation: u64,
    /// When and why the last attempt to open a session failed.
    failure: Option<(Duration, StoreError)>,
    log_limiter: LogLimiter,
}

impl State {
    fn take(&mut self, purpose: Purpose) -> Option<Session> {
        let reserved = self.reserved.take_if(|_| purpose == Purpose::Write);
        let idle = std::iter::from_fn(|| Some(self.idle.pop()?.0));
        let session = reserved
            .into_iter()
            .chain(idle)
            .find(|it| !it.is_closed())?;
        self.in_use += 1;
        Some(session)
    }
}

#[derive(Debug)]
pub(super) struct Pool {
    pub(super) connector: Connector,
    /// The session limit of each [`Purpose`]. The limits add up to the pool's size.
    quotas: [Semaphore; 3],
    state: Mutex<State>,
    changed: Notify,
    /// Whether a session was opened since a write last timed out.
    is_host_trusted: AtomicBool,
}

/// Counts a session as in use.
struct InUse<'a> {
    pool: &'a Pool,
    purpose: Purpose,
    /// When its work began, until that ends.
    began: Option<Duration>,
}

impl Drop for InUse<'_> {
    fn drop(&mut self) {
        let Self { pool, .. } = *self;
        pool.state.lock().in_use -= 1;
        // After a failover, the other sessions would time out one by one. An old primary may also
        // answer everything but commits. A slow read must not cost the writer its session.
        if self.began.is_some_and(|it| pool.now() >= it + SILENCE) {
            if self.purpose == Purpose::Write && pool.is_host_trusted.swap(false, Ordering::Relaxed)
            {
                pool.connector.distrust_host();
                pool.close_all();
            }
            pool.close_idle();
        }
        pool.changed.notify_waiters();
    }
}

impl Pool {
    /// Sessions are opened when they are needed.
    pub(super) fn new(config: PostgresConfig) -> Self {
        let (size, reads) = (config.pool_size, (config.pool_size - 1) / 2);
        Self {
            connector: Connector::new(config),
            quotas: [size - reads - 1, reads, 1].map(Semaphore::new),
            state: Mutex::default(),
            changed: Notify::new(),
            is_host_trusted: AtomicBool::new(true),
        }
    }

    pub(super) fn available(&self, purpose: Purpose) -> usize {
        self.quotas[purpose as usize].available_permits()
    }

    fn now(&self) -> Duration {
        self.connector.env.clock.monotonic()
    }

    /// Opens the first session and runs the startup checks.
    pub(super) async fn start(&self) -> Result<(), StoreError> {
        let session = self.connector.open_first().await?;
        self.state.lock().idle = vec![(session, self.now())];
        Ok(())
    }

    pub(super) fn close_idle(&self) {
        self.state.lock().idle.clear();
    }

    /// Closes every session that is not in use, because their server may be gone.
    pub(super) fn close_all(&self) {
        let mut state = self.state.lock();
        state.generation += 1;
        state.reserved = None;
        state.idle.clear();
    }

    async fn open(self: Arc<Self>) {
        let opened = self.connector.open().await;
        let (mut state, now) = (self.state.lock(), self.now());
        state.is_opening = false;
        match opened {
            Ok(session) => {
                self.is_host_trusted.store(true, Ordering::Relaxed);
                state.failure = None;
                state.idle.push((session, now));
            }
            Err(error) => {
                if state.in_use > 0 && state.log_limiter.is_due(now) {
                    tracing::warn!(%error, "failed to open another connection to PostgreSQL");
                }
                state.failure = Some((now, error));
            }
        }
        drop(state);
        self.changed.notify_waiters();
    }

    /// Fails only if no session can be opened, and none is in use that could become free.
    async fn take(self: &Arc<Self>, purpose: Purpose) -> Result<Session, StoreError> {
        let (env, began) = (&self.connector.env, self.now());
        loop {
            let changed = self.changed.notified();
            let should_open = {
                let mut state = self.state.lock();
                if let Some(session) = state.take(purpose) {
                    return Ok(session);
                }
                let is_due = match &state.failure {
                    Some((at, error)) if state.in_use == 0 && *at > began => {
                        return Err(error.clone());
                    }
                    Some((at, _)) if state.in_use > 0 => self.now() >= *at + RETRY_INTERVAL,
                    _ => true,
                };
                is_due && !std::mem::replace(&mut state.is_opening, true)
            };
            if should_open {
                let task = Box::pin(Arc::clone(self).open());
                drop(env.runtime.spawn("postgres-connect", task));
            }
            tokio::select! {
                biased;
                () = changed => {}
                () = env.clock.sleep(RETRY_INTERVAL) => {}
            }
        }
    }

    /// The session returns to the pool only if `work` succeeds. Otherwise it is closed: a statement
    /// may still be running on it, or its server may no longer be the primary.
    pub(super) async fn with_session<T>(
        self: &Arc<Self>,
        purpose: Purpose,
        work: impl AsyncFnOnce(&mut Session) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let _permit = self.quotas[purpose as usize].acquire().await;
        let mut session = self.take(purpose).await?;
        let generation = self.state.lock().generation;
        let mut in_use = InUse {
            pool: self,
            purpose,
            began: Some(self.now()),
        };
        let outcome = work(&mut session).await;
        in_use.began = None;
        let outcome = outcome?;
        let (mut state, now) = (self.state.lock(), self.now());
        state.idle.retain(|(_, used)| now < *used + IDLE_TIMEOUT);
        if state.generation != generation {
            drop(session);
        } else if purpose == Purpose::Write && state.reserved.is_none() {
            state.reserved = Some(session);
        } else {
            state.idle.push((session, now));
        }
        drop(state);
        Ok(outcome)
    }
}
