//! The controller's broker measures the load of every partition, and says when a rebalance would
//! help. Nothing is stored: a new controller measures before it first balances.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use coordinator::service::cluster::ClusterView;
use coordinator::service::cluster::moves::{
    Load, Loads, MOVES_PEER_VERSION, Order, Overview, Rebalance,
};
use store_adapter::ids::LogId;

use super::Broker;
use crate::broker::link::PeerLink;
use crate::broker::link::message::{Request, Response};

const INTERVAL: Duration = Duration::from_secs(5);
/// The averages span about this many measurements.
const SPAN: u32 = 12;
/// Requests per second below which a partition counts as idle.
const IDLE_RATE: f64 = 0.001;

/// The weight of a controller's measurement with this number, from 1. The second replaces the
/// first, in which the partitions that were just taken over from its predecessor look idle.
fn gain(count: u32) -> f64 {
    1.0 / f64::from((count - 1).clamp(1, SPAN))
}

/// Moves the averages of the `measured` partitions towards `sample` by the part `gain`.
fn blend(loads: &mut Loads, sample: &Loads, gain: f64, measured: impl Fn(LogId) -> bool) {
    for log in sample.keys() {
        loads.entry(*log).or_default();
    }
    for (log, load) in loads.iter_mut().filter(|it| measured(*it.0)) {
        let new = sample.get(log).copied().unwrap_or_default();
        load.bytes += gain * (new.bytes - load.bytes);
        load.requests += gain * (new.requests - load.requests);
    }
}

impl Broker {
    pub(crate) fn overview(&self) -> Overview {
        self.moves.overview.lock().clone()
    }

    pub(crate) fn take_loads(&self, overview: Overview) -> Vec<(LogId, Load)> {
        *self.moves.overview.lock() = overview;
        let now = self.env.clock.monotonic();
        let elapsed =
            now.saturating_sub(std::mem::replace(&mut *self.moves.measured_at.lock(), now));
        let partitions = self.registry.partitions().into_iter();
        partitions
            .filter_map(|it| Some((it.id(), it.take_load(elapsed)?)))
            .collect()
    }

    /// Runs until the node stops.
    pub(super) async fn measure_loads(&self, link: &PeerLink) {
        let (node, mut changes) = (link.node(), link.node().watch_view());
        loop {
            let (mut loads, mut before, mut count) = (Loads::new(), node.view(), 0);
            while node.is_controller() && node.broker_older_than(MOVES_PEER_VERSION).is_none() {
                count += 1;
                let view = self.measure(link, &mut loads, &before, count).await;
                node.set_loads(loads.clone()).await;
                if count % SPAN == 1 || !Arc::ptr_eq(&view, &before) {
                    self.advise(link, &view).await;
                }
                before = view;
                self.env.clock.sleep(INTERVAL).await;
            }
            if let Some(Err(_)) = self.env.within(INTERVAL, changes.changed()).await {
                return;
            }
        }
    }

    async fn measure(
        &self,
        link: &PeerLink,
        loads: &mut Loads,
        before: &ClusterView,
        count: u32,
    ) -> Arc<ClusterView> {
        let mut sample = Loads::from_iter(self.take_loads(self.overview()));
        let mut brokers = BTreeSet::from([self.id]);
        for (broker, response) in link.call_all(&Request::Loads(self.overview())).await {
            if let Ok(Response::Loads(theirs)) = response {
                sample.extend(theirs);
                brokers.insert(broker);
            }
        }
        let view = link.node().view();
        // A change of leader loses some counts, and that dip must not cause the next change.
        blend(loads, &sample, gain(count), |log| {
            view.leader(log)
                .is_some_and(|it| brokers.contains(&it.broker) && before.leader(log) == Some(it))
        });
        let mut totals = BTreeMap::<_, Load>::new();
        loads.retain(|log, load| {
            let Some(leader) = view.leader(*log) else {
                return false;
            };
            let total = totals.entry(leader.broker).or_default();
            (total.bytes, total.requests) =
                (total.bytes + load.bytes, total.requests + load.requests);
            load.requests > IDLE_RATE
        });
        self.moves.overview.lock().loads = totals;
        view
    }

    async fn advise(&self, link: &PeerLink, view: &ClusterView) {
        let mut partitions = 0;
        if view.topics.moves().next().is_none()
            && let Ok(plan) = link
                .node()
                .obey(Order::Rebalance(Rebalance::default()), self.facts())
                .await
        {
            partitions = plan.steps.iter().filter(|it| it.bytes.is_some()).count();
        }
        if std::mem::replace(&mut self.moves.overview.lock().misplaced, partitions) == 0
            && partitions > 0
        {
            tracing::info!(
                partitions,
                "a rebalance would help; see `fencepost cluster rebalance`"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_controller_learns_the_load_of_its_predecessor_from_one_sample() {
        let log = LogId {
            topic: uuid::Uuid::nil(),
            partition: 0,
        };
        let (bytes, requests, mut loads) = (1e6, 8.0, Loads::new());
        let busy = Loads::from([(log, Load { bytes, requests })]);
        blend(&mut loads, &Loads::new(), gain(1), |_| true);
        blend(&mut loads, &busy, gain(2), |_| true);
        assert_eq!(loads, busy);
    }
}
