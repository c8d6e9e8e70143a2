//! Takes orders to the controller, and collects the progress of moves.

use std::collections::BTreeMap;
use std::time::Duration;

use coordinator::service::cluster::moves::{
    Facts, MOVES_PEER_VERSION, MoveError, Order, Plan, Progress,
};
use store_adapter::ids::LogId;

use super::{Broker, Job};
use crate::broker::PeerError;
use crate::broker::link::message::{Request, Response};

/// Longer than an election takes.
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(15);
/// A busy broker with many partitions takes a while to measure them.
const SIZES_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// The moves that this broker copies.
pub(crate) struct MoveCounts {
    pub(crate) all: usize,
    pub(crate) blocked: usize,
}

impl Broker {
    pub(crate) async fn order(&self, order: Order) -> Result<Plan, MoveError> {
        let Some(link) = self.cluster_link() else {
            return self.obey(order).await;
        };
        let (node, clock) = (link.node(), &self.env.clock);
        if !matches!(order, Order::End(_))
            && let Some(older) = node.broker_older_than(MOVES_PEER_VERSION)
        {
            return Err(MoveError::OlderBroker(older.0));
        }
        let deadline = clock.monotonic() + CONTROLLER_TIMEOUT;
        while clock.monotonic() < deadline && !self.is_stopping() {
            let response = if node.is_controller() {
                Ok(Response::Plan(self.obey(order.clone()).await))
            } else {
                link.call(
                    node.view().assignment.controller,
                    &Request::Order(order.clone()),
                    CONTROLLER_TIMEOUT,
                )
                .await
            };
            match response {
                Ok(Response::Plan(Err(MoveError::NotController))) | Err(PeerError::NotSent(_)) => {
                    clock.sleep(RETRY_BACKOFF).await;
                }
                Ok(Response::Plan(plan)) => {
                    node.refresh().await;
                    return plan;
                }
                _ => break,
            }
        }
        let reason = "the controller did not respond; the change may have been applied";
        Err(MoveError::Unavailable(reason.to_owned()))
    }

    /// Executes an order as the controller. An operator's returns once the brokers know of it.
    pub(crate) async fn obey(&self, order: Order) -> Result<Plan, MoveError> {
        let node = self.node().ok_or(MoveError::NotController)?;
        let mut facts = self.facts();
        let must_announce = !order.is_dry_run() && !matches!(order, Order::End(_));
        if let (Order::Rebalance(_), Some(link)) = (&order, self.cluster_link()) {
            facts.sizes.extend(self.sizes());
            for (broker, response) in link.call_all_within(&Request::Sizes, SIZES_TIMEOUT).await {
                let Ok(Response::Sizes(sizes)) = response else {
                    return Err(MoveError::Unavailable(format!(
                        "broker {} did not report its partitions' sizes",
                        broker.0
                    )));
                };
                facts.sizes.extend(sizes);
            }
        }
        let plan = node.obey(order, facts).await?;
        if let Some(link) = self.cluster_link().filter(|_| must_announce) {
            link.call_all(&Request::CatchUp).await;
        }
        Ok(plan)
    }

    pub(super) fn facts(&self) -> Facts {
        Facts {
            sizes: BTreeMap::new(),
            is_remote: self.has_remote_store(),
            may_upgrade: self.config.settings.is_true("store.format.upgrade.enable"),
        }
    }

    pub(crate) fn sizes(&self) -> Vec<(LogId, u64)> {
        let sizes = self
            .registry
            .partitions()
            .into_iter()
            .map(|it| (it.id(), self.stored_bytes(it.stored_log())));
        sizes.filter(|it| it.1 > 0).collect()
    }

    pub(crate) fn own_progress(&self) -> Vec<(LogId, Progress)> {
        let jobs = self.jobs().into_iter().map(|job| {
            let total = self.stored_bytes(job.partition.stored_log());
            (
                job.partition.id(),
                Progress {
                    copied: self.stored_bytes(job.copy).min(total),
                    total,
                    problem: self.delay_of(&job),
                },
            )
        });
        jobs.collect()
    }

    pub(crate) fn count_moves(&self) -> MoveCounts {
        let jobs = self.jobs();
        MoveCounts {
            all: jobs.len(),
            blocked: jobs.iter().filter_map(|it| self.delay_of(it)).count(),
        }
    }

    fn delay_of(&self, job: &Job) -> Option<String> {
        let setbacks = self.moves.setbacks.lock();
        let reason = setbacks.get(&job.copy).map(|it| it.reason.clone());
        drop(setbacks);
        reason.or_else(|| self.archive_problem())
    }

    /// The copies of the brokers that respond.
    pub(crate) async fn progress(&self) -> BTreeMap<LogId, Progress> {
        let mut all = BTreeMap::from_iter(self.own_progress());
        if let Some(link) = self.cluster_link()
            && link.node().view().topics.moves().next().is_some()
        {
            for (_, response) in link.call_all(&Request::Progress).await {
                if let Ok(Response::Progress(progress)) = response {
                    all.extend(progress);
                }
            }
        }
        all
    }
}
