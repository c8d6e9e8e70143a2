//! ACL checks for the principal of one request.

use std::net::SocketAddr;
use std::sync::Arc;

use coordinator::machine::acl::{Acls, CLUSTER, Client, Operation, Resource};

use super::{LOG_LINES, Security};
use crate::protocol::api::ConnectionContext;

/// The permissions of a request. The default allows everything.
#[derive(Debug, Clone, Default)]
pub(crate) struct Access(Option<AclContext>);

#[derive(Debug, Clone)]
struct AclContext {
    security: Arc<Security>,
    acls: Arc<Acls>,
    /// Kafka's `allow.everyone.if.no.acl.found`.
    allow_if_no_acl: bool,
    /// `None` if the client has not authenticated, which denies everything.
    principal: Option<Arc<str>>,
    peer: Option<SocketAddr>,
}

impl Security {
    pub(crate) fn access(self: &Arc<Self>, connection: &ConnectionContext) -> Access {
        // Connection 0 is the broker itself, or another broker forwarding an authorized request.
        let Some(authorizer) = (self.config.authorizer.as_ref()).filter(|_| connection.id != 0)
        else {
            return Access(None);
        };
        let principal = self.principal(connection);
        let is_super = (principal.as_deref()).is_some_and(|it| authorizer.super_users.contains(it));
        Access((!is_super).then(|| AclContext {
            security: Arc::clone(self),
            acls: Arc::clone(&self.view().acls),
            allow_if_no_acl: authorizer.allow_if_no_acl,
            principal,
            peer: connection.peer,
        }))
    }
}

impl AclContext {
    fn client(&self) -> Option<Client<'_>> {
        Some((self.principal.as_deref()?, self.peer.map(|it| it.ip())))
    }

    fn report_denial(&self, operation: Operation, resource: Resource, name: &str) {
        let security = &self.security;
        security.metrics.count_denial(resource);
        let (now, summary) = (security.clock.monotonic(), "many requests were denied");
        if (security.denial_log_limit).allows_up_to(
            now,
            LOG_LINES,
            (summary, "authorization_denials"),
        ) {
            tracing::warn!(
                principal = self.principal.as_deref(),
                peer = self.peer.map(tracing::field::display),
                ?operation,
                resource = format!("{resource:?}:{name:.300}"),
                "access denied"
            );
        }
    }
}

impl Access {
    pub(crate) fn is_restricted(&self) -> bool {
        self.0.is_some()
    }

    /// Checks without logging or counting a denial. Use it to filter a listing, or when a second
    /// permission may still allow the request.
    pub(crate) fn allows(&self, operation: Operation, resource: Resource, name: &str) -> bool {
        let Some(context) = &self.0 else { return true };
        let decide = |client| context.acls.decide(client, operation, (resource, name));
        (context.client()).is_some_and(|client| decide(client).unwrap_or(context.allow_if_no_acl))
    }

    /// Checks a permission, and logs and counts a denial.
    pub(crate) fn authorize(&self, operation: Operation, resource: Resource, name: &str) -> bool {
        let is_allowed = self.allows(operation, resource, name);
        if let (false, Some(context)) = (is_allowed, &self.0) {
            context.report_denial(operation, resource, name);
        }
        is_allowed
    }

    pub(crate) fn allows_on_cluster(&self, operation: Operation) -> bool {
        self.allows(operation, Resource::Cluster, CLUSTER)
    }

    pub(crate) fn authorize_cluster(&self, operation: Operation) -> bool {
        self.authorize(operation, Resource::Cluster, CLUSTER)
    }

    pub(crate) fn can_create(&self, topic: &str) -> bool {
        self.allows_on_cluster(Operation::Create)
            || self.allows(Operation::Create, Resource::Topic, topic)
    }

    pub(crate) fn authorize_create(&self, topic: &str) -> bool {
        self.can_create(topic) || self.authorize(Operation::Create, Resource::Topic, topic)
    }

    /// Whether the principal may write markers and manage mirror topics.
    pub(crate) fn authorize_admin(&self) -> bool {
        self.allows_on_cluster(Operation::ClusterAction) || self.authorize_cluster(Operation::Alter)
    }

    pub(crate) fn can_write_some_topic(&self) -> bool {
        let Some(context) = &self.0 else { return true };
        let (write, topic) = (Operation::Write, Resource::Topic);
        // No topic has this name, so only wildcards and `allow_if_no_acl` apply to it.
        self.allows(write, topic, "\0")
            || (context.client())
                .is_some_and(|client| context.acls.allow_some(client, write, topic))
    }

    /// Clears the denied operations from an authorized-operations bit field.
    pub(crate) fn operations(&self, bits: i32, resource: Resource, name: &str) -> i32 {
        let is_hidden =
            resource == Resource::Cluster && !self.allows_on_cluster(Operation::Describe);
        let denied = Operation::ALL.iter();
        let denied = denied.filter(|it| is_hidden || !self.allows(**it, resource, name));
        denied.fold(bits, |bits, it| bits & !(1 << it.code()))
    }
}
