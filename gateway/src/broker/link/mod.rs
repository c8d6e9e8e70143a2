//! Routing and timeouts for requests to other brokers. A [`PeerTransport`] carries them, and
//! `handlers::peer` handles them.

pub(crate) mod message;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coordinator::machine::txn::{
    AddResult, Client, RequestedPartition, Session, TxnError, VerifyResult,
};
use coordinator::service::cluster::{ClusterNode, Member};
use coordinator::service::txns::PendingMarkerReport;
use futures_util::future::join_all;
use parking_lot::Mutex;
use store_adapter::ids::{BrokerId, ProducerId};
use store_adapter::runtime::{BoxFuture, Env};

use self::message::{Hint, Request, Response, Txn};
use super::Peers;

/// How long a broker waits for another one, which may have to persist transaction state first.
pub(crate) const PEER_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a request to another broker got no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PeerError {
    /// The other broker certainly did not receive it.
    #[error("{0}")]
    NotSent(String),
    /// The other broker may have executed it.
    #[error("{0}")]
    Unknown(String),
}

/// Carries requests between brokers. The receiver passes each to [`super::Broker::serve_peer`].
pub trait PeerTransport: Send + Sync + Debug + 'static {
    /// Sends a request and returns its response. The caller bounds the wait.
    fn call(
        &self,
        from: &ClusterNode,
        to: &Member,
        request: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, PeerError>>;
}

/// The client for requests to other brokers. Clones share their state.
#[derive(Debug, Clone)]
pub(crate) struct PeerLink {
    env: Env,
    node: ClusterNode,
    transport: Arc<dyn PeerTransport>,
    /// The live brokers that did not respond to the last ping, and why.
    unreachable: Arc<Mutex<BTreeMap<BrokerId, String>>>,
}

impl PeerLink {
    pub(crate) fn new(env: &Env, node: &ClusterNode, transport: Arc<dyn PeerTransport>) -> Self {
        Self {
            env: env.clone(),
            node: node.clone(),
            transport,
            unreachable: Arc::default(),
        }
    }

    pub(crate) fn node(&self) -> &ClusterNode {
        &self.node
    }

    /// The other live brokers.
    pub(crate) fn live_peers(&self) -> Vec<BrokerId> {
        let roster = self.node.roster();
        let roster = roster.borrow();
        let live = roster.members.iter().filter(|member| member.is_live());
        let ids = live.map(|member| member.id);
        ids.filter(|id| *id != self.node.broker()).collect()
    }

    /// Sends a request. Fails after `timeout`, or if the target stops or restarts.
    pub(crate) async fn call(
        &self,
        to: BrokerId,
        request: &Request,
        timeout: Duration,
    ) -> Result<Response, PeerError> {
        let mut roster = self.node.roster();
        let is_target = |member: &Member| member.id == to && member.is_live();
        let member = roster
            .borrow()
            .members
            .iter()
            .find(|m| is_target(m))
            .cloned();
        let member = member.ok_or_else(|| PeerError::NotSent("it is not running".to_owned()))?;
        let request = serde_json::to_vec(request).map_err(|e| PeerError::NotSent(e.to_string()))?;
        // `instance` increases each time a broker starts.
        let is_same = |current: &Member| is_target(current) && current.instance == member.instance;
        let unknown = |reason: &str| PeerError::Unknown(reason.to_owned());
        let response = tokio::select! {
            biased;
            response = self.transport.call(&self.node, &member, request.into()) => response?,
            _ = roster.wait_for(|current| !current.members.iter().any(is_same)) => {
                return Err(unknown("it stopped before it responded"));
            }
            () = self.env.clock.sleep(timeout) => return Err(unknown("the request timed out")),
        };
        serde_json::from_slice(&response).map_err(|_| unknown("its response is malformed"))
    }

    /// Sends a request to every other live broker, and waits for the responses.
    pub(crate) async fn call_all(
        &self,
        request: &Request,
    ) -> Vec<(BrokerId, Result<Response, PeerError>)> {
        self.call_all_within(request, PEER_TIMEOUT).await
    }

    pub(crate) async fn call_all_within(
        &self,
        request: &Request,
        timeout: Duration,
    ) -> Vec<(BrokerId, Result<Response, PeerError>)> {
        let call = async |to| (to, self.call(to, request, timeout).await);
        join_all(self.live_peers().into_iter().map(call)).await
    }

    /// Notifies a broker, in the background, that shared files changed. A lost hint only delays it
    /// until its next poll.
    pub(crate) fn hint(&self, to: BrokerId, hint: Hint) {
        let link = self.clone();
        let task = async move { drop(link.call(to, &Request::Hint(hint), PEER_TIMEOUT).await) };
        drop(self.env.runtime.spawn("hint", Box::pin(task)));
    }

    pub(crate) fn hint_all(&self, hint: Hint) {
        for to in self.live_peers() {
            self.hint(to, hint);
        }
    }

    /// Tests the connection to every other live broker.
    pub(crate) async fn ping(&self) {
        let failed = self.call_all(&Request::Ping).await.into_iter();
        let failed = failed.filter_map(|(to, response)| Some((to, response.err()?.to_string())));
        let failed: BTreeMap<_, _> = failed.collect();
        let before = std::mem::replace(&mut *self.unreachable.lock(), failed.clone());
        for (broker, error) in failed.iter().filter(|(id, _)| !before.contains_key(id)) {
            tracing::warn!(broker = broker.0, error, "failed to reach another broker");
        }
    }

    /// The live brokers that cannot be reached, and why.
    pub(crate) fn unreachable(&self) -> BTreeMap<BrokerId, String> {
        self.unreachable.lock().clone()
    }

    /// Sends a request to the remote coordinator of the transactional ID `id`. `session` is the
    /// producer ID and epoch. `extract` returns the payload of the expected kind of response.
    fn call_coordinator<T: Send + 'static>(
        &self,
        (id, session, client): (&str, Session, Option<&Client>),
        request: impl FnOnce(Txn) -> Request,
        extract: fn(Response) -> Option<T>,
    ) -> BoxFuture<'static, Result<T, TxnError>> {
        let owner = self.node.view().assignment.txn_slot(id);
        let owner = owner.map(|(_, owner)| owner.broker);
        let owner = owner.filter(|owner| *owner != self.node.broker());
        let (link, id, client) = (self.clone(), id.to_owned(), client.cloned());
        let request = request(Txn {
            id,
            session,
            client,
        });
        Box::pin(async move {
            let to = owner.ok_or(TxnError::NotCoordinator)?;
            match link.call(to, &request, PEER_TIMEOUT).await {
                Ok(Response::Failed(error)) => Err(error),
                response => {
                    (response.ok().and_then(extract)).ok_or(TxnError::CoordinatorNotAvailable)
                }
            }
        })
    }
}

fn into_added(response: Response) -> Option<AddResult> {
    match response {
        Response::Added(added) => Some(added),
        _ => None,
    }
}

impl Peers for PeerLink {
    fn verify_partitions(
        &self,
        id: &str,
        session: Session,
        partitions: &[RequestedPartition],
    ) -> BoxFuture<'static, Result<VerifyResult, TxnError>> {
        let request = |txn| Request::VerifyPartitions(txn, partitions.to_vec());
        self.call_coordinator((id, session, None), request, |response| match response {
            Response::Verified(verified) => Some(verified),
            _ => None,
        })
    }

    fn add_partitions(
        &self,
        id: &str,
        session: Session,
        partitions: &[RequestedPartition],
        client: Option<&Client>,
    ) -> BoxFuture<'static, Result<AddResult, TxnError>> {
        let request = |txn| Request::AddPartitions(txn, partitions.to_vec());
        self.call_coordinator((id, session, client), request, into_added)
    }

    fn verify_group(
        &self,
        id: &str,
        session: Session,
        group: &str,
    ) -> BoxFuture<'static, Result<Option<u64>, TxnError>> {
        let request = |txn| Request::VerifyGroup(txn, group.into());
        self.call_coordinator((id, session, None), request, |response| match response {
            Response::InTxn(txn_seq) => Some(txn_seq),
            _ => None,
        })
    }

    fn add_groups(
        &self,
        id: &str,
        session: Session,
        group: &Arc<str>,
        client: Option<&Client>,
    ) -> BoxFuture<'static, Result<AddResult, TxnError>> {
        let request = |txn| Request::AddGroup(txn, group.clone());
        self.call_coordinator((id, session, client), request, into_added)
    }

    /// Collects the decided transactions whose markers may be unwritten. A broker that does not
    /// respond is skipped; the caller detects that from the report's coverage.
    fn undecided(
        &self,
        producers: &BTreeSet<ProducerId>,
    ) -> BoxFuture<'static, Result<PendingMarkerReport, TxnError>> {
        let (link, request) = (self.clone(), Request::Undecided(producers.clone()));
        Box::pin(async move {
            let mut all = PendingMarkerReport::default();
            for (_, response) in link.call_all(&request).await {
                if let Ok(Response::Undecided(report)) = response {
                    all = all.and(report);
                }
            }
            Ok(all)
        })
    }
}
