//! The admin API's view of the cluster, and its queries to other brokers.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use admin_api::views::{BoxFuture, ClusterViews, FetchedBytes, Responder};
use coordinator::service::cluster::ClusterNode;
use coordinator::service::cluster::moves::{MoveError, Order, Overview, Plan, Progress};
use store_adapter::ids::{BrokerId, LogId};

use crate::broker::Broker;
use crate::broker::link::PeerLink;
use crate::broker::link::message::{Request, Response};

#[derive(Debug)]
pub(super) struct Cluster {
    broker: Arc<Broker>,
    node: ClusterNode,
}

impl Cluster {
    pub(super) fn of(broker: &Arc<Broker>) -> Option<Self> {
        Some(Self {
            node: broker.node()?.clone(),
            broker: broker.clone(),
        })
    }
}

impl ClusterViews for Cluster {
    fn node(&self) -> &ClusterNode {
        &self.node
    }

    fn unreachable(&self) -> BTreeMap<i32, String> {
        let failed = self.broker.cluster_link().into_iter();
        let failed = failed.flat_map(PeerLink::unreachable);
        failed.map(|(broker, reason)| (broker.0, reason)).collect()
    }

    /// Sends an admin query to another broker, which holds state that this one lacks.
    fn ask(
        &self,
        broker: i32,
        query: String,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<String, String>> {
        Box::pin(async move {
            let link = self.broker.cluster_link().ok_or("it has not joined yet")?;
            match link
                .call(BrokerId(broker), &Request::Admin(query), timeout)
                .await
            {
                Ok(Response::Admin(response)) => Ok(response),
                Ok(_) => Err("its response is malformed".to_owned()),
                Err(error) => Err(error.to_string()),
            }
        })
    }

    fn order(&self, order: Order) -> BoxFuture<'_, Result<Plan, MoveError>> {
        Box::pin(self.broker.order(order))
    }

    fn overview(&self) -> Overview {
        self.broker.overview()
    }

    fn fetched_bytes(&self) -> FetchedBytes {
        self.broker.rack_metrics().totals()
    }

    fn progress(&self) -> BoxFuture<'_, BTreeMap<LogId, Progress>> {
        Box::pin(self.broker.progress())
    }

    fn respond_with(&self, responder: Weak<Responder>) {
        self.broker.set_admin(responder);
    }
}
