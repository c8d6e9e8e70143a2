//! Queries between the admin APIs of a cluster's brokers. Each broker responds for what it owns,
//! and the broker that received the client's request merges the parts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::forward::ForwardedRequest;
use crate::queries::explain::CoordinatorState;
use crate::queries::stuck::{self, Search};
use crate::routes::actions::{self, PassRequest};
use crate::routes::{
    self, audit, cluster, detail, events, groups, summary, timeline, transactions,
};
use crate::views::Responder;
use crate::views::data::TopicOffsets;
use crate::{App, Problem};

/// How long a read waits for another broker before it continues without that broker's part.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout of a forwarded request or a pass, which needs the other broker's response.
const ACTION_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Query {
    Http(ForwardedRequest),
    /// The page that this URI asks for.
    Transactions(String),
    Audit(String),
    /// The transactional ids of these producers.
    Owners(BTreeSet<i64>),
    /// These partitions, with any open transaction of this producer.
    Partitions(Vec<(String, i32)>, i64),
    /// The offsets that this producer has staged in these groups.
    Staged(Vec<String>, i64),
    Stuck(Search),
    /// The producers that have staged offsets for the partitions of a search.
    Stagers(Search),
    /// The groups that consume these partitions.
    Readers(BTreeMap<String, BTreeSet<i32>>),
    /// The offsets of these topics.
    Ends(BTreeSet<String>),
    Groups(String),
    /// Counts, and outcomes up to this time.
    Summary(i64),
    Traces(timeline::TraceQuery),
    /// Transitions from a cursor on, or else from this sequence number.
    Events(BTreeMap<i32, u64>, u64),
    Health,
    Run(PassRequest),
}

/// Makes this broker respond to the others for as long as the result lives.
pub(crate) fn responder(app: &App) -> Arc<Responder> {
    let (own, routes) = (app.clone(), routes::router().with_state(app.clone()));
    let responder: Arc<Responder> = Arc::new(move |query| {
        let (app, routes) = (own.clone(), routes.clone());
        Box::pin(async move { respond(&app, routes, &query).await.unwrap_or_default() })
    });
    if let Some(cluster) = app.txns.cluster() {
        cluster.respond_with(Arc::downgrade(&responder));
    }
    responder
}

async fn respond(app: &App, routes: Router, query: &str) -> Option<String> {
    fn json(part: Result<impl Serialize, Problem>) -> Option<String> {
        serde_json::to_string(&part.ok()?).ok()
    }
    match serde_json::from_str(query).ok()? {
        Query::Http(request) => json(Ok(request.serve(routes).await?)),
        Query::Transactions(uri) => json(transactions::local(app, uri.parse().ok()?).await),
        Query::Audit(uri) => json(audit::local(app, &uri.parse().ok()?)),
        Query::Owners(wanted) => json(
            app.run_blocking(move |app| CoordinatorState::local(app, &wanted))
                .await,
        ),
        Query::Partitions(partitions, pid) => {
            let states = move |app: &App| detail::local_states(&*app.txns, partitions, pid).0;
            json(app.run_blocking(states).await)
        }
        Query::Staged(groups, pid) => json(Ok(detail::staged(&*app.txns, groups, pid))),
        Query::Stuck(search) => json(stuck::local(app, search).await),
        Query::Stagers(search) => json(
            app.run_blocking(move |app| stuck::staging_producers(app, &search))
                .await
                .flatten(),
        ),
        Query::Readers(wanted) => json(
            app.run_blocking(move |app| groups::readers(app, &wanted))
                .await
                .flatten(),
        ),
        Query::Ends(topics) => json(
            app.run_blocking(|app| TopicOffsets::local(app, topics).0)
                .await,
        ),
        Query::Groups(uri) => json(groups::local(app, uri.parse().ok()?).await),
        Query::Summary(now_ms) => json(
            app.run_blocking(move |app| summary::local(app, now_ms))
                .await,
        ),
        Query::Traces(wanted) => json(Ok(wanted.traces(app))),
        Query::Events(cursor, otherwise) => {
            json(Ok(events::local_events(app, &cursor, otherwise)?))
        }
        Query::Health => json(Ok(cluster::local_health(app))),
        Query::Run(run) => json(actions::run_local(app, run).await),
    }
}

impl App {
    /// The other live brokers.
    pub(crate) fn live_peers(&self) -> Vec<i32> {
        let Some(cluster) = self.txns.cluster() else {
            return Vec::new();
        };
        let roster = cluster.node().roster().borrow().clone();
        let live = roster.members.iter().filter(|member| member.is_live());
        let ids = live.map(|member| member.id.0);
        ids.filter(|id| *id != self.txns.broker()).collect()
    }

    pub(crate) async fn query_peer<T: DeserializeOwned>(
        &self,
        broker: i32,
        query: &Query,
    ) -> Result<T, String> {
        let cluster = self
            .txns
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

    /// The parts of the other brokers, and the brokers whose part is missing.
    pub(crate) async fn query_peers<T: DeserializeOwned>(
        &self,
        query: Query,
    ) -> (Vec<T>, Vec<i32>) {
        let others = self.live_peers();
        let responses =
            join_all(others.iter().map(|broker| self.query_peer(*broker, &query))).await;
        let (mut parts, mut missing) = (Vec::new(), Vec::new());
        for (broker, response) in others.into_iter().zip(responses) {
            match response {
                Ok(part) => parts.push(part),
                Err(_) => missing.push(broker),
            }
        }
        (parts, missing)
    }
}
