//! Queries about this broker's position in the cluster: the other members, the controller, and
//! whether it has been replaced as an owner. The watcher task keeps the first two up to date by
//! polling the shared volume.

use store_adapter::ids::{BrokerId, OwnerEpoch};
use store_adapter::volume::owned::Area;
use tokio::sync::{oneshot, watch};

use super::ClusterNode;
use crate::service::cluster::error::NodeError;
use crate::service::cluster::membership::{Roster, STORE_REPORTS, Secret};
use crate::service::cluster::watcher::WatcherCommand;
use crate::volume::format::StoreReport;

impl ClusterNode {
    /// Subscribes to changes of the registered brokers.
    pub fn roster(&self) -> watch::Receiver<Roster> {
        self.roster.clone()
    }

    /// A live member of the cluster that lacks this version of the peer protocol. A feature of
    /// that version may be used only if there is none.
    pub fn broker_older_than(&self, peer_version: u16) -> Option<BrokerId> {
        let roster = self.roster.borrow();
        let mut live = roster.members.iter().filter(|it| it.is_live());
        let older = live.find(|it| it.is_older_than(peer_version));
        older.map(|it| it.id)
    }

    /// Whether the volume has had several brokers at once.
    pub fn is_shared(&self) -> bool {
        self.view.borrow().assignment.is_shared
    }

    /// Whether this broker is the controller, as far as it knows.
    pub fn is_controller(&self) -> bool {
        self.state.is_controller() && self.view.borrow().assignment.controller == self.broker
    }

    /// Whether the view can be trusted. False from the time this broker has lost contact with its
    /// cluster for the session timeout until it has reread the assignment.
    pub fn is_current(&self) -> bool {
        self.state.is_current()
    }

    /// The key with which brokers authenticate each other, once the volume is shared.
    pub fn secret(&self) -> Option<Secret> {
        self.state.secret()
    }

    /// Publishes the address at which other brokers can connect to this one.
    pub fn set_peer_address(&self, address: String) {
        // A stopped broker needs no address.
        self.watcher_commands
            .send(WatcherCommand::SetPeerAddress(address))
            .unwrap_or_default();
    }

    /// Internal: publishes whether this broker can use the store, if all brokers understand that.
    #[doc(hidden)]
    pub fn report_store(&self, report: StoreReport) {
        let report = Some(report).filter(|_| self.broker_older_than(STORE_REPORTS).is_none());
        self.watcher_commands
            .send(WatcherCommand::ReportStore(report.unwrap_or_default()))
            .unwrap_or_default();
    }

    /// Internal: a broker that may be running, and lacks this broker's archive.
    #[doc(hidden)]
    pub fn broker_without_archive(&self) -> Option<BrokerId> {
        let controller = self.view.borrow().assignment.controller;
        let members = &self.roster.borrow().members;
        let own = &members.iter().find(|it| it.id == self.broker)?.archive;
        // A controller that resumes would expel the others.
        let mut running = members
            .iter()
            .filter(|it| it.is_live() || it.health.is_none() || it.id == controller);
        running.find(|it| it.archive != *own).map(|it| it.id)
    }

    /// Internal: expels the brokers that have no archive.
    #[doc(hidden)]
    pub fn require_archive(&self) {
        self.watcher_commands
            .send(WatcherCommand::RequireArchive)
            .unwrap_or_default();
    }

    /// Reads the registrations and the assignment now. Returns whether the view is up to date.
    /// Concurrent calls share one read.
    pub async fn refresh(&self) -> bool {
        let (reply, done) = oneshot::channel();
        self.watcher_commands
            .send(WatcherCommand::Refresh(reply))
            .is_ok()
            && done.await.unwrap_or(false)
    }

    /// Checks on the volume that no other process has taken over `area` (a set of files with one
    /// owner) since `epoch`. The check begins after this call (`INV-V2`), and concurrent calls
    /// share it.
    ///
    /// # Errors
    /// [`NodeError::NotLeader`] after a takeover; any other error if the owner is unknown.
    pub async fn confirm_owner(&self, area: Area, epoch: OwnerEpoch) -> Result<(), NodeError> {
        let owner = self.owners.read(area).await?;
        let is_newer = owner.is_some_and(|owner| {
            owner.epoch > epoch || (owner.epoch == epoch && owner.broker != self.broker)
        });
        if is_newer {
            return Err(NodeError::NotLeader);
        }
        Ok(())
    }
}
