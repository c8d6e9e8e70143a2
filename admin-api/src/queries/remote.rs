//! Admin queries to the other brokers of the cluster. Each broker responds for what it coordinates
//! or leads (`peers`), and the broker that received the client's request merges the responses.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::forwarded::{ForwardedRequest, ForwardedResponse};
use super::passes::PassRequest;
use super::search::Search;
use super::traces::TraceQuery;
use crate::app::App;
use crate::problem::Problem;

/// How long a read waits for another broker before it continues without that broker's response.
const READ_TIMEOUT: Duration = Duration::from_secs(3);

/// The timeout of [`Query::Http`] and [`Query::Run`], which need the other broker's response.
const ACTION_TIMEOUT: Duration = Duration::from_secs(20);

/// A query to another broker. The variant names are part of the wire format.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Query {
    Http(ForwardedRequest),
    /// The page of transactional IDs that this URI requests.
    Transactions(String),
    /// The page of the audit log that this URI requests.
    Audit(String),
    /// The transactional ids of these producers.
    Owners(BTreeSet<i64>),
    /// These partitions, with any open transaction of this producer.
    Partitions(Vec<(String, i32)>, i64),
    /// The pending TxnOffsetCommit offsets of this producer in these groups.
    Staged(Vec<String>, i64),
    /// The transactions that block consumers.
    Stuck(Search),
    /// The producers with pending TxnOffsetCommit offsets for the partitions of a search.
    Stagers(Search),
    /// The groups that consume these partitions.
    Readers(BTreeMap<String, BTreeSet<i32>>),
    /// The start and end offsets of the partitions of these topics.
    Ends(BTreeSet<String>),
    /// The page of groups that this URI requests.
    Groups(String),
    /// Transaction counts, and recent commits and aborts up to this time.
    Summary(i64),
    /// When a transaction wrote to its partitions and groups.
    Traces(TraceQuery),
    /// Transaction state transitions, from each broker's sequence number or else from a default.
    Events(BTreeMap<i32, u64>, u64),
    Health,
    /// Runs a periodic task of the transaction coordinator now.
    Run(PassRequest),
}

impl App {
    /// The other live brokers.
    pub(crate) fn live_peers(&self) -> Vec<i32> {
        let Some(cluster) = self.gateway.cluster() else {
            return Vec::new();
        };
        let roster = cluster.node().roster().borrow().clone();
        let live = roster.members.iter().filter(|member| member.is_live());
        let ids = live.map(|member| member.id.0);
        ids.filter(|id| *id != self.gateway.broker()).collect()
    }

    /// The leader of a partition, unless it is this broker.
    pub(crate) fn other_leader(&self, (topic, partition): (&str, i32)) -> Option<i32> {
        let assignment = &self.gateway.cluster()?.node().view().assignment;
        let leader = assignment.leader(topic, partition.try_into().ok()?)?;
        Some(leader.broker.0).filter(|it| *it != self.gateway.broker())
    }

    /// The coordinator of a transactional ID, unless it is this broker.
    pub(crate) fn other_coordinator(&self, id: &str) -> Option<i32> {
        let assignment = &self.gateway.cluster()?.node().view().assignment;
        let (_, coordinator) = assignment.txn_slot(id)?;
        Some(coordinator.broker.0).filter(|it| *it != self.gateway.broker())
    }

    pub(crate) async fn query_peer<T: DeserializeOwned>(
        &self,
        broker: i32,
        query: &Query,
    ) -> Result<T, String> {
        let cluster = self
            .gateway
            .cluster()
            .ok_or("this broker is not in a cluster")?;
        let timeout = match query {
            Query::Http(_) | Query::Run(_) => ACTION_TIMEOUT,
            _ => READ_TIMEOUT,
        };
        let query = serde_json::to_string(query).map_err(|error| error.to_string())?;
        let response = cluster.ask(broker, query, timeout).await?;
        serde_json::from_str(&response).map_err(|_| "it is starting or overloaded".to_owned())
    }

    /// Gets a path under `/api/v1/` from another broker, for a page that can do without it.
    pub(crate) async fn get_from_peer<T: DeserializeOwned>(
        &self,
        broker: i32,
        path: &str,
    ) -> Result<T, Problem> {
        tokio::select! {
            response = self.await_from_peer(broker, path) => response,
            () = self.gateway.sleep(READ_TIMEOUT) => {
                Err(Problem::retry_later(format!("broker {broker}: no response in time")))
            }
        }
    }

    /// The same, with the timeout of an action.
    pub(crate) async fn await_from_peer<T: DeserializeOwned>(
        &self,
        broker: i32,
        path: &str,
    ) -> Result<T, Problem> {
        let query = Query::Http(ForwardedRequest {
            method: "GET".to_owned(),
            uri: format!("/api/v1/{path}"),
            headers: Vec::new(),
            body: Vec::new(),
            client: None,
            principal: None,
            hides_contents: self.hides_contents(),
        });
        let failed = |reason: &str| Problem::retry_later(format!("broker {broker}: {reason}"));
        let response = self.query_peer(broker, &query).await;
        let response: ForwardedResponse = response.map_err(|it| failed(&it))?;
        serde_json::from_str(&response.body).map_err(|_| {
            let body: serde_json::Value = serde_json::from_str(&response.body).unwrap_or_default();
            failed(body["detail"].as_str().unwrap_or("unexpected response"))
        })
    }

    /// Queries all other live brokers. Returns their responses, and the IDs of those that failed.
    pub(crate) async fn query_peers<T: DeserializeOwned>(
        &self,
        query: Query,
    ) -> (Vec<T>, Vec<i32>) {
        let peers = self.live_peers();
        let results = join_all(peers.iter().map(|broker| self.query_peer(*broker, &query))).await;
        let (mut responses, mut missing) = (Vec::new(), Vec::new());
        for (broker, result) in peers.into_iter().zip(results) {
            match result {
                Ok(response) => responses.push(response),
                Err(_) => missing.push(broker),
            }
        }
        (responses, missing)
    }
}
