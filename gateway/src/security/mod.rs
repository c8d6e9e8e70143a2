//! Tracks each connection's principal and its permissions. The `authenticate` and `authorize`
//! layers enforce them.

mod access;
mod bearer;
mod issuer;
mod jwks;
pub(crate) mod oidc;
mod session;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use admin_api::AuditLog;
use coordinator::service::cluster::{ClusterNode, SecurityView};
use parking_lot::{Mutex, RwLock};
use store_adapter::runtime::Clock;
use store_adapter::runtime::reload::Reloading;

pub(crate) use self::access::Access;
use self::issuer::Issuer;
pub(crate) use self::session::{Admission, INVALID_TOKEN, Session};
use crate::config::admin::TokenFiles;
use crate::config::security::SecurityConfig;
use crate::inventory::Inventory;
use crate::metrics::{LogLimit, SecurityMetrics};
use crate::protocol::api::ConnectionContext;

/// The principal of a client without an identity.
pub(crate) const ANONYMOUS: &str = "User:ANONYMOUS";
/// Log lines allowed per ten seconds, separately for authentication failures and ACL denials.
const LOG_LINES: u64 = 100;

/// The security state of a broker.
#[derive(Debug)]
pub(crate) struct Security {
    pub(crate) config: SecurityConfig,
    /// The token files of the admin API.
    pub(crate) tokens: Option<TokenFiles>,
    /// The admin API's audit log.
    pub(crate) audit: Arc<AuditLog>,
    /// The issuers of OAUTHBEARER tokens, by the index of their listener.
    pub(crate) issuers: BTreeMap<usize, Arc<Issuer>>,
    pub(crate) clients: Inventory,
    /// The source of ACLs, SCRAM users and quotas. `fencepost open` has none.
    node: Option<ClusterNode>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) metrics: SecurityMetrics,
    /// Sessions by connection ID, only for listeners with TLS or SASL.
    sessions: RwLock<BTreeMap<u64, Arc<Mutex<Session>>>>,
    anonymous: Arc<str>,
    failure_log_limit: LogLimit,
    denial_log_limit: LogLimit,
}

/// Ends a session when it is dropped.
#[derive(Debug)]
pub(crate) struct SessionGuard(Arc<Security>, u64);

impl Drop for SessionGuard {
    fn drop(&mut self) {
        self.0.sessions.write().remove(&self.1);
    }
}

impl Security {
    pub(crate) fn new(
        config: SecurityConfig,
        tokens: Option<TokenFiles>,
        node: Option<ClusterNode>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let sasl = config.listeners.iter().filter_map(|it| it.sasl.as_ref());
        let sasl = sasl.flat_map(|it| &it.mechanisms).map(|it| it.name);
        let tls = config.listeners.iter().filter(|it| it.tls.is_some());
        let issuers = config
            .listeners
            .iter()
            .enumerate()
            .filter_map(|(index, it)| {
                Some((
                    index,
                    Issuer::new(it.sasl.as_ref()?.oauth.as_ref()?, &clock),
                ))
            });
        Self {
            issuers: issuers.collect(),
            metrics: SecurityMetrics::new(sasl.chain(tls.map(|_| "SSL"))),
            config,
            tokens,
            audit: Arc::default(),
            clients: Inventory::new(&clock),
            node,
            clock,
            sessions: RwLock::default(),
            anonymous: ANONYMOUS.into(),
            failure_log_limit: LogLimit::default(),
            denial_log_limit: LogLimit::default(),
        }
    }

    pub(crate) fn view(&self) -> Arc<SecurityView> {
        (self.node.as_ref().map(ClusterNode::security)).unwrap_or_default()
    }

    /// Begins the session of a connection. Without a principal, SASL has to supply one.
    pub(crate) fn begin(self: &Arc<Self>, id: u64, principal: Option<Arc<str>>) -> SessionGuard {
        let session = Arc::new(Mutex::new(Session::new(principal)));
        self.sessions.write().insert(id, session);
        SessionGuard(Arc::clone(self), id)
    }

    pub(crate) fn session(&self, id: u64) -> Option<Arc<Mutex<Session>>> {
        self.sessions.read().get(&id).cloned()
    }

    /// `None` until the client has authenticated.
    pub(crate) fn principal(&self, connection: &ConnectionContext) -> Option<Arc<str>> {
        if self.config.listeners.get(connection.listener)?.is_secured() {
            self.session(connection.id)?.lock().principal().cloned()
        } else {
            Some(Arc::clone(&self.anonymous))
        }
    }

    /// Counts and logs a failed authentication. `user` is the claimed name, or empty.
    pub(crate) fn report_failure(
        &self,
        peer: Option<SocketAddr>,
        (mechanism, user): (&'static str, &str),
        reason: &str,
    ) {
        self.metrics.count_authentication(mechanism, false);
        let (now, summary) = (self.clock.monotonic(), "many authentications failed");
        if (self.failure_log_limit).allows_up_to(
            now,
            LOG_LINES,
            (summary, "authentication_failures"),
        ) {
            let principal = (!user.is_empty()).then(|| format!("User:{user:.200}"));
            let peer = peer.map(tracing::field::display);
            tracing::warn!(principal, peer, mechanism, reason, "authentication failed");
        }
    }

    /// Why the ACLs, credentials, tokens or certificates in use may be out of date.
    pub(crate) fn reload_error(&self) -> Option<String> {
        let files = self.view().problem.clone();
        let files = files.or_else(|| self.tokens.as_ref()?.problem());
        let files = files.or_else(|| {
            self.issuers
                .values()
                .find_map(|it| it.problem.lock().clone())
        });
        let files = files.or_else(|| self.config.all_passwords().find_map(Reloading::error));
        files.or_else(|| self.config.all_tls().find_map(|tls| tls.problem()))
    }
}
