//! Binds the configured listeners and resolves the addresses that they advertise.

use std::io;

use super::boot::NamedListener;
use super::gateway::StartError;
use crate::broker::AdvertisedAddress;
use crate::config::{Endpoint, ListenerConfig};
use crate::net::server::Listener;

pub(super) fn host_and_port(host: &str, port: impl std::fmt::Display) -> String {
    if host.contains(':') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

/// Binds every listener. An advertised port of 0 is replaced by the bound port.
pub(super) fn bind(
    listeners: &[ListenerConfig],
) -> Result<(Vec<Listener>, Vec<NamedListener>), StartError> {
    let mut sockets = Vec::new();
    let mut named = Vec::new();
    for listener in listeners {
        let port = listener.bind.port;
        let same_port = listeners.iter().filter(|other| other.bind.port == port);
        let shares_port = port != 0 && same_port.count() > 1;
        let socket = bind_endpoint("listeners", &listener.bind, shares_port)?;
        let port = match listener.advertised.port {
            0 => socket.address.port(),
            port => port,
        };
        let host = listener.advertised.host.clone();
        named.push(NamedListener {
            name: listener.name.clone(),
            advertised: AdvertisedAddress { host, port },
        });
        sockets.push(socket);
    }
    Ok((sockets, named))
}

/// Binds the first address of an endpoint that can be bound. `key` is the config key to name in
/// errors. `shares_port` means that another listener has the same port number, so `[::]` must bind
/// only IPv6.
pub(super) fn bind_endpoint(
    key: &'static str,
    endpoint: &Endpoint,
    shares_port: bool,
) -> Result<Listener, StartError> {
    let bind_error = |source| StartError::Bind {
        key,
        address: format!("{}:{}", endpoint.host, endpoint.port),
        source,
    };
    let mut bound = Err(io::ErrorKind::NotFound.into());
    for address in endpoint.bind_addresses().map_err(bind_error)? {
        bound = bound.or_else(|_| Listener::bind_family(address, shares_port));
    }
    bound.map_err(bind_error)
}
