//! Adds each request to the client inventory.

use std::sync::Arc;

use super::request::AnyDecoded;
use crate::broker::Broker;
use crate::inventory::{CachedEntry, Sighting};

/// For tower's `map_request`. Each connection has its own clone.
pub(crate) fn record_client(broker: Arc<Broker>) -> impl FnMut(AnyDecoded) -> AnyDecoded + Clone {
    let mut cached = CachedEntry::default();
    move |decoded| {
        if let Some(security) = broker.security() {
            let connection = &decoded.context.connection;
            let login = || {
                let mechanism = security
                    .session(connection.id)
                    .map_or("", |it| it.lock().mechanism());
                (
                    security.principal(connection).unwrap_or_default(),
                    mechanism,
                )
            };
            let seen = Sighting {
                key: decoded.request.key(),
                version: decoded.context.version,
                request: Some(&decoded.request),
                client_id: decoded.context.client_id.as_deref(),
                software: connection.software.get(),
                peer: connection.peer,
                login: &login,
                topic_names: &*broker,
            };
            security.clients.record(&mut cached, &seen);
        }
        decoded
    }
}
