//! Routes partitions to their leaders, and follows leader changes between retries.

use std::collections::BTreeMap;
use std::rc::Rc;

use super::Client;
use super::error::ClientError;
use super::topics::{Cluster, PartitionId};

/// Which metadata a refresh requests, and which responses it ignores.
#[derive(Debug)]
pub enum Scope {
    /// All topics. Ignores a response from another cluster.
    Cluster,
    /// One topic, which may turn out to be deleted.
    Topic(String),
    /// One topic. Ignores a response that has no partitions, so the last known leaders stay.
    ExistingTopic(String),
}

/// Partitions by destination, in the order in which they were given.
#[derive(Debug)]
pub struct Routes<'a, K> {
    /// One entry for each request, by the caller's key and the leader's address.
    pub requests: BTreeMap<(K, String), Vec<&'a PartitionId>>,
    /// The partitions that have no leader or do not exist.
    pub leaderless: Vec<(&'a PartitionId, ClientError)>,
}

/// The last known partition leaders.
#[derive(Debug)]
pub struct Leaders {
    pub cluster: Rc<Cluster>,
    scope: Scope,
}

impl Leaders {
    pub fn new(cluster: impl Into<Rc<Cluster>>, scope: Scope) -> Self {
        let cluster = cluster.into();
        Self { cluster, scope }
    }

    /// Groups partitions into requests. Those with the same leader and `key` share one.
    pub fn route<'a, K: Ord>(
        &self,
        tps: impl IntoIterator<Item = &'a PartitionId>,
        key: impl Fn(&PartitionId) -> K,
    ) -> Routes<'a, K> {
        let mut routes = Routes {
            requests: BTreeMap::new(),
            leaderless: Vec::new(),
        };
        for tp in tps {
            match self.cluster.leader(tp) {
                Ok(leader) => {
                    let request = routes.requests.entry((key(tp), leader.to_owned()));
                    request.or_default().push(tp);
                }
                Err(error) => routes.leaderless.push((tp, error)),
            }
        }
        routes
    }

    /// Refreshes the metadata. If that fails, the next attempt reports the problem.
    pub async fn refresh(&mut self, client: &mut Client) {
        let topics = match &self.scope {
            Scope::Cluster => None,
            Scope::Topic(name) | Scope::ExistingTopic(name) => Some(std::slice::from_ref(name)),
        };
        // `false`: do not auto-create topics.
        let Ok(refreshed) = Cluster::load(client, topics, false).await else {
            return;
        };
        let is_usable = match self.scope {
            Scope::Cluster => !self.cluster.is_replaced_by(&refreshed),
            Scope::Topic(_) => true,
            Scope::ExistingTopic(_) => !refreshed.partitions.is_empty(),
        };
        if is_usable {
            client.add_bootstrap(refreshed.brokers.values());
            self.cluster = Rc::new(refreshed);
        }
    }
}
