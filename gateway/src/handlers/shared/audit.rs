//! Audits the requests with which a Kafka client ends another producer's transaction.

use std::sync::Arc;

use crate::broker::Broker;
use crate::metrics::error_name;
use crate::protocol::api::RequestContext;
use crate::security::Security;

/// The sender of a request. It is looked up on arrival, because a session ends with its connection.
pub(crate) struct Auditor {
    security: Arc<Security>,
    principal: Arc<str>,
    address: Option<String>,
}

impl Auditor {
    /// `None` if the broker has no admin API.
    pub(crate) fn of(broker: &Broker, context: &RequestContext) -> Option<Self> {
        let security = Arc::clone(broker.security()?);
        Some(Self {
            principal: security.principal(&context.connection).unwrap_or_default(),
            address: context.connection.peer.map(|it| it.to_string()),
            security,
        })
    }

    /// Records an action on a target. `effect` is its outcome unless `code` is an error.
    pub(crate) fn record(&self, action: (&'static str, String), code: i16, effect: &str) {
        let (now_ms, error) = (self.security.clock.wall_ms(), error_name(code));
        let result = if code == 0 { Ok(effect) } else { Err(&*error) };
        let sender = (&*self.principal, self.address.clone());
        (self.security.audit).record_kafka_request(now_ms, sender, action, result);
    }
}
