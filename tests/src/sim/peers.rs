//! Decoded requests from one broker to the other's transaction coordinator. The simulated network
//! delays and loses them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use coordinator::machine::txn::{
    AddKind, AddResult, Client, RequestedPartition, Session, TxnError, VerifyResult,
};
use coordinator::service::txns::{PendingMarkerReport, Txns};
use gateway::broker::Peers;
use store_adapter::ids::{BrokerId, ProducerId};
use store_adapter::runtime::{BoxFuture, Env};
use tokio::sync::oneshot;

use super::net::Network;

/// How long a broker waits for another one.
const TIMEOUT: Duration = Duration::from_millis(500);

type ResponseFuture<T> = BoxFuture<'static, Result<T, TxnError>>;

/// One broker's link to the other.
#[derive(Debug)]
pub(crate) struct OtherBroker {
    pub(crate) own: BrokerId,
    pub(crate) env: Env,
    pub(crate) net: Arc<Network>,
}

impl OtherBroker {
    fn call<T: Send + 'static>(
        &self,
        request: impl FnOnce(Txns) -> ResponseFuture<T> + Send + 'static,
    ) -> ResponseFuture<T> {
        let (net, env, own) = (self.net.clone(), self.env.clone(), self.own);
        Box::pin(async move {
            let unavailable = Err(TxnError::CoordinatorNotAvailable);
            let Some(server) = net.other_than(own) else {
                return unavailable;
            };
            let (reply, response) = oneshot::channel();
            let runtime = server.env.runtime.clone();
            let task = async move {
                net.delay(&server.env).await;
                if net.should_fail(net.rates.lose_request) {
                    return;
                }
                let outcome = request(server.broker.txns().clone()).await;
                net.delay(&server.env).await;
                if !net.should_fail(net.rates.lose_response) {
                    // The caller may have timed out.
                    drop(reply.send(outcome));
                }
            };
            drop(runtime.spawn("peer", Box::pin(task)));
            tokio::select! {
                biased;
                response = response => response.unwrap_or(unavailable),
                () = env.clock.sleep(TIMEOUT) => unavailable,
            }
        })
    }
}

impl Peers for OtherBroker {
    fn verify_partitions(
        &self,
        id: &str,
        session: Session,
        partitions: &[RequestedPartition],
    ) -> ResponseFuture<VerifyResult> {
        let (id, partitions) = (id.to_owned(), partitions.to_vec());
        self.call(move |txns| {
            Box::pin(async move { txns.verify_partitions(&id, session, &partitions).await })
        })
    }

    fn add_partitions(
        &self,
        id: &str,
        session: Session,
        partitions: &[RequestedPartition],
        client: Option<&Client>,
    ) -> ResponseFuture<AddResult> {
        let (id, partitions, client) = (id.to_owned(), partitions.to_vec(), client.cloned());
        self.call(move |txns| {
            Box::pin(async move {
                let (class, client) = (AddKind::Implicit, client.as_ref());
                let added = txns.add_partitions(&id, session, &partitions, class, client);
                added.await
            })
        })
    }

    fn verify_group(&self, id: &str, session: Session, group: &str) -> ResponseFuture<Option<u64>> {
        let (id, group) = (id.to_owned(), group.to_owned());
        self.call(move |txns| {
            Box::pin(async move { txns.verify_group(&id, session, &group).await })
        })
    }

    fn undecided(&self, producers: &BTreeSet<ProducerId>) -> ResponseFuture<PendingMarkerReport> {
        let producers = producers.clone();
        self.call(move |txns| Box::pin(async move { txns.pending_markers(&producers).await }))
    }

    fn add_groups(
        &self,
        id: &str,
        session: Session,
        group: &Arc<str>,
        client: Option<&Client>,
    ) -> ResponseFuture<AddResult> {
        let (id, group, client) = (id.to_owned(), group.clone(), client.cloned());
        self.call(move |txns| {
            Box::pin(async move {
                let (class, client) = (AddKind::Implicit, client.as_ref());
                let added = txns.add_groups(&id, session, &group, class, client);
                added.await
            })
        })
    }
}
