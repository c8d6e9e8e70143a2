//! An operator who keeps reassigning partitions, and cancelling that. The clients' own checks must
//! hold throughout. In the end no move remains, and each partition has exactly one log.

use gateway::api::ApiRequest;
use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::{AlterPartitionReassignmentsRequest, BrokerId};
use store_adapter::volume::memory::StepOp;

use super::super::admin;
use super::super::clients::Client;
use super::super::disk::{StepPattern, Trap};
use super::super::instance::Instance;
use super::super::plan::{Plan, retention};
use super::super::script::{Move, Selector};
use super::Director;

impl Plan {
    pub(crate) fn for_moves(seed: u64) -> Self {
        let mut plan = match seed % 5 {
            3 => Self::for_outage(seed),
            4 => Self::for_shares(seed),
            _ => Self::for_trio(seed),
        };
        // Records must keep arriving until the last failure.
        plan.think_ms = plan.think_ms.max(200);
        let mut rng = fastrand::Rng::with_seed(seed);
        if let Some(script) = &mut plan.trio {
            script.reassigns = true;
            script
                .moves
                .extend((0..3).flat_map(|_| failure_near_the_seal(&mut rng)));
        }
        if seed % 5 == 2 {
            plan.retention = Some(retention(&mut rng));
        }
        // The operator creates and deletes topics too.
        Self { churn: 0, ..plan }
    }
}

/// A manifest is written just before a seal, and the topic's ID file just after it.
fn failure_near_the_seal(rng: &mut fastrand::Rng) -> Vec<Move> {
    let trap = [Trap::KillBefore, Trap::KillAfter, Trap::Pause][rng.usize(..3)];
    let next = [
        StepPattern::at(StepOp::SyncData, "").after(rng.u64(0..6)),
        StepPattern::at(StepOp::Rename, ".topic-id.json"),
    ][rng.usize(..2)];
    vec![
        Move::Heal,
        Move::Arm(
            Selector::Any,
            StepPattern::at(StepOp::Rename, "manifest.json"),
            Trap::Pause,
        ),
        Move::AwaitTrap,
        Move::Resume,
        Move::Arm(Selector::Any, next, trap),
        Move::AwaitTrap,
        Move::Work(rng.u64(0..2_000)),
    ]
}

async fn reassign(client: &Client) -> Option<()> {
    let (world, connection) = (&client.world, client.connect().await);
    // A partition that is alone in its shard moves without a copy, so it needs company.
    admin::delete(client, &connection).await?;
    admin::create(client, &connection, "company-12").await?;
    let topics = client.metadata(&connection, None, false).await?;
    for topic in &topics {
        admin::record_topic(client, topic);
    }
    let broker = BrokerId(world.below(3).try_into().ok()?);
    let chosen = topics
        .iter()
        .filter(|_| world.chance(60))
        .filter_map(|topic| {
            let partition = ReassignablePartition::default()
                .with_partition_index(world.index(topic.partitions.len()).try_into().ok()?)
                .with_replicas(Some(vec![broker]));
            Some(
                ReassignableTopic::default()
                    .with_name(topic.name.clone()?)
                    .with_partitions(vec![partition]),
            )
        });
    let mut request = AlterPartitionReassignmentsRequest::default().with_topics(chosen.collect());
    let start = ApiRequest::AlterPartitionReassignments(Box::new(request.clone()));
    let _response = connection.send(start, 0, Vec::new()).await.ok()?;
    client.pause(0, 200).await;
    if world.chance(25) {
        request
            .topics
            .iter_mut()
            .for_each(|it| it.partitions[0].replicas = None);
        let cancel = ApiRequest::AlterPartitionReassignments(Box::new(request));
        client.call(&client.connect().await, cancel, 0).await?;
    }
    Some(())
}

impl Director {
    pub(super) fn start_reassignments(&self) {
        let (client, think_ms) = (self.client(self.clients), self.cluster.plan.think_ms);
        self.spawn_worker("reassignments", async move {
            while !client.net.faults_stopped() {
                reassign(&client).await;
                client.pause(0, think_ms).await;
            }
        });
    }

    pub(super) async fn await_moves(&self, brokers: &[Option<Instance>]) -> Result<(), String> {
        let mut unfinished = Vec::new();
        for _ in 0..30 {
            unfinished.clear();
            for up in brokers.iter().flatten() {
                let topics = up.running.node.view().topics.clone();
                unfinished.extend(topics.moves().map(|it| it.0));
                let logs = up
                    .running
                    .broker
                    .store()
                    .list()
                    .await
                    .map_err(|it| it.to_string())?;
                unfinished.extend(logs.iter().map(|it| it.id).filter(|it| {
                    topics.by_id(it.topic).is_some()
                        && topics.location(it.logical()).generation != it.generation()
                }));
            }
            if unfinished.is_empty() {
                return Ok(());
            }
            self.sleep(1_000).await;
        }
        Err(format!(
            "moves or their leftovers remain without any fault: {unfinished:?}"
        ))
    }
}
