//! The state that all handlers share.

use std::sync::Arc;

use axum::extract::FromRef;
use tokio::sync::Semaphore;

use crate::audit::AuditLog;
use crate::model::Lag;
use crate::provider::Provider;
use crate::session::Sessions;
use crate::tokens::{InvalidTokenLog, Tokens};
use crate::views::{TxnViews, Views};

/// The state that all handlers share.
#[derive(Clone)]
pub(crate) struct App {
    /// The broker's health and metrics.
    pub(crate) monitoring: Arc<dyn Views>,
    /// The broker's transactions and actions. Also gives access to its data, configs and cluster.
    pub(crate) gateway: Arc<dyn TxnViews>,
    pub(crate) tokens: Option<Tokens>,
    pub(crate) provider: Option<Arc<dyn Provider>>,
    /// A token is required but none is configured, so requests for record contents and actions are
    /// rejected.
    pub(crate) is_restricted: bool,
    pub(crate) invalid_bearer_log: Arc<InvalidTokenLog>,
    pub(crate) invalid_sign_in_log: Arc<InvalidTokenLog>,
    pub(crate) faults_enabled: bool,
    pub(crate) audit: Arc<AuditLog>,
    /// Permits for concurrent requests.
    pub(crate) request_permits: Arc<Semaphore>,
    pub(crate) sign_in_permits: Arc<Semaphore>,
    /// Permits for open event streams.
    pub(crate) stream_permits: Arc<Semaphore>,
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) registry: Option<gateway_schemas::Registry>,
    /// Whether a lag has only markers, by topic ID and lag.
    pub(crate) marker_lags: Arc<quick_cache::sync::Cache<(String, Lag), bool>>,
}

impl FromRef<App> for Arc<dyn Views> {
    fn from_ref(app: &App) -> Self {
        Arc::clone(&app.monitoring)
    }
}

impl App {
    pub(crate) fn needs_sign_in(&self) -> bool {
        self.tokens.is_some() || self.provider.is_some()
    }

    pub(crate) fn hides_contents(&self) -> bool {
        self.is_restricted || !self.is_enabled("admin.record.contents.enable")
    }

    /// The value of a boolean config that is true by default.
    pub(crate) fn is_enabled(&self, key: &str) -> bool {
        let value = self.gateway.data().setting(key);
        value.is_none_or(|value| value.eq_ignore_ascii_case("true"))
    }
}
