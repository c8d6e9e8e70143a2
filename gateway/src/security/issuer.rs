//! Loads the keys of a listener's token issuer, and keeps the last good ones if that fails.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use arc_swap::ArcSwap;
use parking_lot::Mutex;
use store_adapter::runtime::Clock;
use tokio::sync::Notify;

use super::bearer::{self, Key, UnknownKey};
use crate::client::http::download;
use crate::config::read_text;
use crate::config::security::oauth::OauthConfig;

const TIMEOUT: Duration = Duration::from_secs(10);
const FILE_MIB_MAX: u64 = 8;

pub(crate) struct Issuer {
    pub(crate) config: OauthConfig,
    clock: Arc<dyn Clock>,
    keys: ArcSwap<Vec<Key>>,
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
    /// It accepts no token until [`Self::load`] succeeds.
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
        let now = Duration::from_millis(self.clock.wall_ms().try_into()?);
        bearer::validate(message, &self.keys.load(), &self.config, now).inspect_err(|error| {
            if error.is::<UnknownKey>() {
                self.unknown_key.notify_one();
            }
        })
    }

    pub(crate) fn file(&self) -> Option<&str> {
        self.config.url.strip_prefix("file:")
    }

    /// Blocks while it reads files.
    pub(crate) async fn load(&self) -> Result<()> {
        let text = if let Some(path) = self.file() {
            read_text(Path::new(path), FILE_MIB_MAX)?
        } else {
            tokio::select! {
                text = Box::pin(download(&self.config.url, self.config.ssl.clone())) => text?,
                () = self.clock.sleep(TIMEOUT) => bail!("no response within {TIMEOUT:?}"),
            }
        };
        // An empty set withdraws every key.
        self.keys.store(Arc::new(bearer::parse_keys(&text)?));
        ensure!(
            !self.keys.load().is_empty(),
            "it has no public signing key, so every token is rejected"
        );
        Ok(())
    }

    /// Reloads the keys periodically, and after a token with an unknown key. Never returns.
    pub(crate) async fn follow(&self) {
        let config = &self.config;
        loop {
            let requested = async {
                // Anyone can send such a token.
                self.clock.sleep(config.backoff_max).await;
                self.unknown_key.notified().await;
            };
            tokio::select! {
                () = requested => {}
                () = self.clock.sleep(config.refresh) => {}
            }
            let mut backoff = config.backoff;
            while let Err(error) = self.load().await {
                let problem = format!("failed to reload the JWKS: {error:#}");
                if self.problem.lock().replace(problem.clone()).is_none() {
                    tracing::warn!("{problem}");
                }
                self.clock.sleep(backoff).await;
                backoff = (backoff * 2).min(config.backoff_max);
            }
            *self.problem.lock() = None;
        }
    }
}
