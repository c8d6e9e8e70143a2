//! Reads and changes ACLs, SCRAM credentials and quotas through the node's I/O tasks.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::sync::oneshot;

use super::ClusterNode;
use crate::machine::acl::Acl;
use crate::machine::quota::Alteration;
use crate::service::cluster::command::Command;
use crate::service::cluster::error::NodeError;
use crate::service::cluster::security::{Edit, SecurityChange, SecurityView};
use crate::service::cluster::watcher::WatcherCommand;
use crate::volume::format::Credential;

impl ClusterNode {
    /// Loads ACLs and credentials, and keeps [`ClusterNode::security`] up to date from now on.
    ///
    /// # Errors
    /// Which file is corrupt, lost or unreadable.
    pub async fn follow_security(&self) -> Result<(), String> {
        let (reply, loaded) = oneshot::channel();
        self.watcher_commands
            .send(WatcherCommand::FollowSecurity(reply))
            .unwrap_or_default();
        let stopped = |_| Err(NodeError::Stopped.to_string());
        loaded.await.unwrap_or_else(stopped)
    }

    /// The current ACLs, credentials and quotas.
    pub fn security(&self) -> Arc<SecurityView> {
        self.state.security.read().clone()
    }

    /// Edits the ACLs; only the controller can. On success they are durable and in effect on this
    /// broker. After `Unavailable` either the old or the new ACLs apply.
    pub async fn change_acls<R: Send + 'static>(
        &self,
        edit: impl FnOnce(&mut BTreeSet<Acl>) -> R + Send + 'static,
    ) -> Result<R, NodeError> {
        self.change_security(SecurityChange::Acls, edit).await
    }

    /// Like [`ClusterNode::change_acls`], for SCRAM credentials.
    pub async fn change_credentials<R: Send + 'static>(
        &self,
        edit: impl FnOnce(&mut BTreeSet<Credential>) -> R + Send + 'static,
    ) -> Result<R, NodeError> {
        self.change_security(SecurityChange::Credentials, edit)
            .await
    }

    /// Like [`ClusterNode::change_acls`], for client quotas.
    pub async fn change_quotas(&self, alterations: Vec<Alteration>) -> Result<(), NodeError> {
        let edit = |all: &mut BTreeSet<_>| {
            for it in alterations {
                it.apply(all);
            }
        };
        self.change_security(SecurityChange::Quotas, edit).await
    }

    async fn change_security<T, R: Send + 'static>(
        &self,
        kind: fn(Edit<T>) -> SecurityChange,
        edit: impl FnOnce(&mut BTreeSet<T>) -> R + Send + 'static,
    ) -> Result<R, NodeError> {
        let (reply, result) = oneshot::channel();
        let change = kind(Box::new(|entries| drop(reply.send(edit(entries)))));
        let written = self.request(|reply| Command::Security(change, reply)).await;
        written.unwrap_or(Err(NodeError::Stopped))?;
        // Reload the files now, so that the change is in effect before the response.
        self.refresh().await;
        result.await.map_err(|_| NodeError::Stopped)
    }
}
