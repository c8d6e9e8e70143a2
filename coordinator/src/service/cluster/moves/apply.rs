//! The controller checks an order, and stores its changes in the topics' ID files.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use store_adapter::ids::{BrokerId, LogId, ShardId};

use super::draft::Draft;
use super::{Facts, MOVES_PEER_VERSION, MoveError, Order, Plan};
use crate::service::cluster::candidates::Candidates;
use crate::service::cluster::controller::Controller;
use crate::service::cluster::error::{NodeError, TopicError};
use crate::service::cluster::placement::shards_per_broker;
use crate::volume::format::{AssignmentFile, Health, Location, MOVES_VERSION};

impl From<TopicError> for MoveError {
    fn from(error: TopicError) -> Self {
        match error {
            TopicError::NotController => Self::NotController,
            error => Self::Unavailable(error.to_string()),
        }
    }
}

impl From<NodeError> for MoveError {
    fn from(error: NodeError) -> Self {
        match error {
            NodeError::Fenced => Self::NotController,
            error => Self::Unavailable(error.to_string()),
        }
    }
}

fn check_gone(assignment: &AssignmentFile, broker: BrokerId) -> Result<(), MoveError> {
    let entry = assignment.brokers.iter().find(|it| it.id == broker);
    if entry.ok_or(MoveError::UnknownBroker(broker.0))?.health != Health::Dead {
        let reason = format!("broker {} is running; stop it first", broker.0);
        return Err(MoveError::Rejected(reason));
    }
    let areas = assignment.shards.iter().chain(&assignment.txn_slots);
    if areas
        .chain(&assignment.group_slots)
        .any(|it| it.broker == broker)
    {
        let reason = format!("no broker has taken over from broker {} yet", broker.0);
        return Err(MoveError::Unavailable(reason));
    }
    Ok(())
}

impl Controller {
    /// Its changes are not visible before [`Controller::commit`].
    pub(in crate::service::cluster) async fn obey(
        &mut self,
        order: Order,
        facts: &Facts,
    ) -> Result<Plan, MoveError> {
        self.check_may_change()?;
        let next = self.dirty.then(|| self.next_owners(false));
        let assignment = next
            .as_ref()
            .or(self.last_assignment.as_ref())
            .ok_or(MoveError::NotController)?;
        let candidates = Candidates::new(&assignment.brokers, &assignment.shards, &self.members);
        let owners: Vec<_> = assignment.shards.iter().map(|it| it.broker).collect();
        let (mut draft, mut plan) = (
            Draft::new(&self.topics, &candidates, &owners),
            Plan::default(),
        );
        match &order {
            Order::Reassign(wanted) => plan = draft.reassign(&wanted.iter().cloned().collect()),
            Order::Rebalance(_) if !self.is_shared() => {}
            Order::Rebalance(options) => {
                plan = draft.rebalance(
                    *options,
                    &self.demand,
                    facts,
                    shards_per_broker(&self.members),
                )?;
            }
            Order::Cancel => draft.edit_moves(|it| it.cancelled = true),
            Order::Forget(broker) => {
                check_gone(assignment, *broker)?;
                draft.unpin(|it| it == *broker);
                draft.edit_moves(|it| it.cancelled |= it.broker == *broker);
            }
            Order::End(endings) => endings.iter().for_each(|it| draft.end(*it)),
        }
        let Draft {
            mut locations,
            arrivals,
            handovers,
            ..
        } = draft;
        locations.retain(|log, it| it != self.topics.location(*log));
        plan.raises_format =
            self.cluster.version < MOVES_VERSION && locations.values().any(|it| it.attempts > 0);
        if order.is_dry_run() {
            return Ok(plan);
        }
        if plan.raises_format {
            self.raise_format(facts).await?;
        }
        for moving in locations
            .values()
            .flat_map(|it| &it.moving)
            .filter(|it| it.cancelled)
        {
            self.demand.handovers.remove(&(moving.shard.0 as usize));
        }
        self.store(locations, &arrivals).await?;
        self.dirty |= !handovers.is_empty();
        self.demand.handovers.extend(handovers);
        if let (Order::Rebalance(_), Some(assignment)) = (&order, &mut self.last_assignment) {
            // The plan has spread the topics over the racks that there are now.
            for shard in assignment
                .shards
                .iter_mut()
                .filter(|it| it.home_rack().is_some())
            {
                shard.set_home_rack(None);
                self.dirty = true;
            }
        }
        if let (Order::Forget(broker), Some(assignment)) = (order, &mut self.last_assignment) {
            assignment.brokers.retain(|it| it.id != broker);
            self.dirty = true;
        }
        Ok(plan)
    }

    async fn raise_format(&mut self, facts: &Facts) -> Result<(), MoveError> {
        let mut running = self
            .members
            .iter()
            .filter(|it| it.health != Some(Health::Dead));
        if let Some(older) = running.find(|it| it.peer_version < MOVES_PEER_VERSION) {
            return Err(MoveError::OlderBroker(older.id.0));
        }
        if !facts.may_upgrade {
            let reason = "moves need a newer format, but store.format.upgrade.enable is false";
            return Err(MoveError::Rejected(reason.to_owned()));
        }
        self.change_cluster(|it| it.version = MOVES_VERSION).await?;
        tracing::info!("partitions begin to move; 0.2.0 can no longer open this volume");
        Ok(())
    }

    /// A topic that fails does not hold up the others.
    async fn store(
        &mut self,
        changed: BTreeMap<LogId, Location>,
        arrivals: &BTreeMap<LogId, ShardId>,
    ) -> Result<(), TopicError> {
        let (mut files, mut outcome) = (Vec::new(), Ok(()));
        for of_topic in Vec::from_iter(changed).chunk_by(|a, b| a.0.topic == b.0.topic) {
            let mut topic = match self.topic_to_change(of_topic[0].0.topic) {
                Ok(topic) => (*topic).clone(),
                Err(error) => {
                    outcome = Err(error);
                    continue;
                }
            };
            let mut locations = self.topics.locations_of(topic.id);
            for (log, location) in of_topic {
                locations.insert(log.partition, location.clone());
                if let Some(shard) = arrivals.get(log) {
                    topic.shards[log.partition as usize] = *shard;
                }
            }
            locations.retain(|_, it| it != Location::ORIGINAL);
            files.push((topic, locations));
        }
        let writes = files
            .iter()
            .map(|(topic, it)| self.files.replace_shards(&topic.name, &topic.shards, it));
        for (written, (topic, locations)) in join_all(writes).await.into_iter().zip(files) {
            let applied = self.apply_write_outcome(topic, written);
            outcome = outcome.and(applied.map(|it| self.topics.set_locations(it.id, locations)));
        }
        outcome
    }
}
