//! Loads the keys of a listener's token issuer, and keeps the last good ones if that fails.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use arc_swap::ArcSwap;
use parking_lot::Mutex;
use serde_json::Value;
use store_adapter::runtime::Clock;
use tokio::sync::Notify;

use super::bearer::{self, UnknownKey};
use super::jwks::{Key, KeySet};
use crate::client::http::download;
use crate::config::read_text;
use crate::config::security::oauth::OauthConfig;

const TIMEOUT: Duration = Duration::from_secs(10);
const FILE_MIB_MAX: u64 = 8;
/// A file is checked as often as the other secret files.
const FILE_REFRESH: Duration = Duration::from_secs(2);

pub(crate) struct Issuer {
    pub(crate) config: OauthConfig,
    clock: Arc<dyn Clock>,
    keys: ArcSwap<KeySet>,
    unknown_key: Notify,
    /// Why the last load failed.
    pub(super) problem: Mutex<Option<String>>,
}

impl std::fmt::Debug for Issuer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Issuer").finish_non_exhaustive()
    }
}

impl Issuer {
    /// It accepts no token until [`Self::start`] succeeds.
    pub(super) fn new(config: &OauthConfig, clock: &Arc<dyn Clock>) -> Arc<Self> {
        Arc::new(Self {
            config: config.clone(),
            clock: Arc::clone(clock),
            keys: ArcSwap::default(),
            unknown_key: Notify::new(),
            problem: Mutex::default(),
        })
    }

    /// The user of a client's message, and how long its token remains valid.
    pub(crate) fn validate(&self, message: &[u8]) -> Result<(String, Duration)> {
        self.check(|keys, now| bearer::validate(message, keys, &self.config, now))
    }

    /// The claims of a token for one of `audiences`, and how long it remains valid.
    pub(super) fn claims(&self, token: &str, audiences: &[String]) -> Result<(Value, Duration)> {
        self.check(|keys, now| bearer::claims(token, keys, (&self.config, audiences), now))
    }

    fn check<T>(&self, check: impl FnOnce(&[Key], Duration) -> Result<T>) -> Result<T> {
        let now = Duration::from_millis(self.clock.wall_ms().try_into()?);
        check(&self.keys.load().keys, now).inspect_err(|error| {
            if error.is::<UnknownKey>() {
                self.unknown_key.notify_one();
            }
        })
    }

    pub(crate) fn file(&self) -> Option<&str> {
        self.config.url.strip_prefix("file:")
    }

    /// Blocks while it reads files.
    pub(super) async fn load(&self) -> Result<()> {
        let text = if let Some(path) = self.file() {
            read_text(Path::new(path), FILE_MIB_MAX)?
        } else {
            tokio::select! {
                text = Box::pin(download(&self.config.url, &self.config.ssl)) => text?,
                () = self.clock.sleep(TIMEOUT) => bail!("no response within {TIMEOUT:?}"),
            }
        };
        let set = Arc::new(KeySet::parse(&text)?);
        // An empty set withdraws every key.
        if self.keys.swap(Arc::clone(&set)).skipped != set.skipped {
            for reason in &set.skipped {
                tracing::warn!(reason, "skipped a key of the JWKS");
            }
        }
        ensure!(
            !set.keys.is_empty(),
            "it has no public signing key, so every token is rejected"
        );
        Ok(())
    }

    /// Loads the first keys. As in Kafka, an endpoint is retried for the longest backoff in total.
    pub(crate) async fn start(&self) -> Result<()> {
        if self.file().is_some() {
            return self.load().await;
        }
        self.load_until(self.clock.monotonic() + self.config.backoff_max)
            .await
    }

    /// Retries with backoff until `deadline`, in monotonic time.
    async fn load_until(&self, deadline: Duration) -> Result<()> {
        let mut backoff = self.config.backoff;
        while let Err(error) = self.load().await {
            let remaining = deadline.saturating_sub(self.clock.monotonic());
            if remaining.is_zero() {
                return Err(error);
            }
            let problem = format!("failed to load the JWKS: {error:#}");
            if self.problem.lock().replace(problem.clone()).is_none() {
                tracing::warn!("{problem}; retrying");
            }
            self.clock.sleep(backoff.min(remaining)).await;
            backoff = (backoff * 2).min(self.config.backoff_max);
        }
        *self.problem.lock() = None;
        Ok(())
    }

    /// Reloads the keys periodically, and after a token with an unknown key. Never returns.
    pub(crate) async fn follow(&self) {
        let config = &self.config;
        let refresh = self
            .file()
            .map_or(config.refresh, |_| FILE_REFRESH.min(config.refresh));
        loop {
            let requested = async {
                // Anyone can send such a token.
                self.clock.sleep(config.backoff_max).await;
                self.unknown_key.notified().await;
            };
            tokio::select! {
                () = requested => {}
                () = self.clock.sleep(refresh) => {}
            }
            self.load_until(Duration::MAX).await.unwrap_or_default();
        }
    }
}
