//! Authorization for mirror topics, which are read-only copies of another cluster's topics: who may
//! create one, import batches into it, or promote it to a writable topic.

use kafka_protocol::error::ResponseError;
use kafka_protocol::protocol::StrBytes;

use super::config_resource::Rejection;
use super::txn_request::is_cluster_admin;
use crate::broker::Broker;
use crate::config::mirror::{allowed_hosts, is_mirror_config};
use crate::protocol::api::RequestContext;
use crate::protocol::import::HOSTS_CONFIG;

/// An import bypasses sequence and fence checks, so it is not open to every client.
pub(crate) fn authorize(broker: &Broker, context: &RequestContext) -> Result<(), Rejection> {
    // Admins pass: by ACL, or without an authorizer by being on the broker's host. So do simulated
    // connections, which have no address.
    let Some(peer) = context
        .connection
        .peer
        .filter(|_| !is_cluster_admin(broker, context))
    else {
        return Ok(());
    };
    if broker.has_authorizer() {
        let reason = "managing mirror topics needs Alter or ClusterAction on the cluster";
        return Err(Rejection::new(
            ResponseError::ClusterAuthorizationFailed,
            reason,
        ));
    }
    let peer = peer.ip().to_canonical();
    let allowed = allowed_hosts(&broker.config().settings).unwrap_or_default();
    if allowed.iter().any(|network| network.contains(&peer)) {
        return Ok(());
    }
    let reason =
        format!("{peer} may not manage mirror topics; add it to {HOSTS_CONFIG} on every broker");
    Err(Rejection::new(
        ResponseError::ClusterAuthorizationFailed,
        reason,
    ))
}

/// Calls [`authorize`] if the request names a mirror config.
pub(crate) fn authorize_configs<'a>(
    broker: &Broker,
    context: &RequestContext,
    mut names: impl Iterator<Item = &'a StrBytes>,
) -> Result<(), Rejection> {
    if names.any(|name| is_mirror_config(name)) {
        authorize(broker, context)?;
    }
    Ok(())
}
