//! `fencepost txn find-hanging`: finds transactions that are open on a partition and that no
//! coordinator will end. They block `read_committed` consumers until they are aborted.

use std::collections::{BTreeMap, BTreeSet};

use admin_api::HANGING_ABORT_WARNING;
use clap::{ArgGroup, Args};
use gateway_client::topics::{Cluster, PartitionId};
use gateway_client::{Client, configs};
use gateway_commands::output::{
    Columns, Failure, Format, MESSAGE_SEPARATOR, Row, check, print_diagnostic, render,
};
use serde::Serialize;

use super::ids;
use super::partitions::{self, ActiveProducer};

const MINUTE_MS: i64 = 60_000;

/// Arguments of `fencepost txn find-hanging`.
#[derive(Debug, Clone, Args)]
#[command(group(ArgGroup::new("where").args(["broker_id", "topic"]).required(true).multiple(true)))]
pub(super) struct FindHanging {
    /// Search the partitions on this broker
    #[arg(long, value_name = "N")]
    broker_id: Option<i32>,
    /// Search the partitions of this topic
    #[arg(long)]
    topic: Option<String>,
    /// Search only this partition of the topic
    #[arg(long, value_name = "N", requires = "topic")]
    partition: Option<i32>,
    /// Ignore transactions that wrote to the partition within this many minutes
    #[arg(long, value_name = "MINUTES", default_value_t = 15)]
    max_transaction_timeout: i64,
}

/// A transaction that hangs, in the columns of `kafka-transactions find-hanging`.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct OpenTxn {
    topic: String,
    partition: i32,
    producer_id: i64,
    producer_epoch: i32,
    coordinator_epoch: i32,
    start_offset: i64,
    last_timestamp: i64,
    duration_minutes: i64,
}

impl Row for OpenTxn {
    const COLUMNS: Columns<Self> = &[
        ("TOPIC", |it| it.topic.clone()),
        ("PARTITION", |it| it.partition.to_string()),
        ("PRODUCER-ID", |it| it.producer_id.to_string()),
        ("PRODUCER-EPOCH", |it| it.producer_epoch.to_string()),
        ("COORDINATOR-EPOCH", |it| it.coordinator_epoch.to_string()),
        ("START-OFFSET", |it| it.start_offset.to_string()),
        ("LAST-TIMESTAMP", |it| it.last_timestamp.to_string()),
        ("DURATION-MINUTES", |it| it.duration_minutes.to_string()),
    ];
}

/// Prints the hanging transactions and fails if there are any, so cron jobs can use the exit code.
pub(super) fn report(hanging: &[OpenTxn], format: Format) -> Result<String, Failure> {
    let output = render(hanging, format)?;
    let found = match hanging.len() {
        0 => return Ok(output),
        1 => "1 hanging transaction".to_owned(),
        count => format!("{count} hanging transactions"),
    };
    let reason = format!(
        "found {found}{MESSAGE_SEPARATOR}{HANGING_ABORT_WARNING} `fencepost txn explain` does that."
    );
    Err(Failure::Rejected(reason).with_output(output))
}

impl FindHanging {
    pub(super) async fn run(self, client: &mut Client) -> Result<Vec<OpenTxn>, Failure> {
        let topics = self.topic.clone().map(|topic| vec![topic]);
        let cluster = Cluster::load_checked(client, topics.as_deref()).await?;
        let topic_partitions = self.selected_partitions(&cluster)?;
        let mut hanging = self
            .open_transactions(client, &cluster, topic_partitions)
            .await?;
        // Transactions that `fencepost mirror` is copying have their coordinator in the source
        // cluster.
        let topics: BTreeSet<String> = hanging.iter().map(|open| open.topic.clone()).collect();
        let configs = configs::by_topic(client, &Vec::from_iter(topics)).await?;
        hanging.retain(|open| !configs[&open.topic].as_ref().is_ok_and(configs::is_mirror));
        let producers: BTreeSet<i64> = hanging.iter().map(|open| open.producer_id).collect();
        if producers.is_empty() {
            return Ok(hanging);
        }
        let producers: Vec<i64> = producers.into_iter().collect();
        let mut coordinated: BTreeMap<i64, BTreeSet<PartitionId>> = BTreeMap::new();
        let (listings, why_missing) = ids::list_by_producers(client, &producers).await?;
        for listing in listings {
            let state = ids::describe(client, &listing.transactional_id).await?;
            if ids::is_missing(&state) {
                continue;
            }
            // Without the coordinator's state, the transaction cannot be called hanging.
            let id = &listing.transactional_id;
            check(state.error_code, || format!("transactional ID {id}"))?;
            let topic_partitions = coordinated.entry(listing.producer_id).or_default();
            for topic in &state.topics {
                let name = topic.topic.to_string();
                topic_partitions
                    .extend(topic.partitions.iter().map(|p| PartitionId::new(&name, *p)));
            }
        }
        hanging.retain(|open| {
            let topic_partition = PartitionId::new(&open.topic, open.partition);
            let coordinated = coordinated.get(&open.producer_id);
            !coordinated.is_some_and(|topic_partitions| topic_partitions.contains(&topic_partition))
        });
        // The coordinators were queried after the partitions. Check the partitions again to exclude
        // transactions that completed in between.
        let topic_partitions: BTreeSet<PartitionId> =
            hanging.iter().map(OpenTxn::topic_partition).collect();
        let topic_partitions = topic_partitions.into_iter().collect();
        let still_open = self
            .open_transactions(client, &cluster, topic_partitions)
            .await?;
        hanging.retain(|open| still_open.iter().any(|txn| txn.is_same(open)));
        if hanging
            .iter()
            .any(|it| !coordinated.contains_key(&it.producer_id))
            && let Some(reason) = why_missing
        {
            print_diagnostic(&format!(
                "warning: these transactions may be live: {reason}"
            ));
        }
        Ok(hanging)
    }

    /// Open transactions whose last write is older than the timeout.
    async fn open_transactions(
        &self,
        client: &mut Client,
        cluster: &Cluster,
        topic_partitions: Vec<PartitionId>,
    ) -> Result<Vec<OpenTxn>, Failure> {
        let mut found = Vec::new();
        for topic_partition in topic_partitions {
            let address = match self.broker_id {
                Some(id) => cluster.broker(id)?,
                None => cluster.leader(&topic_partition)?,
            };
            let now_ms = client.now_ms();
            let open = partitions::producers(client, address, &topic_partition).await?;
            let open = open
                .iter()
                .filter_map(|producer| producer.open_transaction(&topic_partition, now_ms));
            let timeout_ms = self.max_transaction_timeout.saturating_mul(MINUTE_MS);
            found.extend(open.filter(|txn| now_ms - txn.last_timestamp > timeout_ms));
        }
        Ok(found)
    }

    fn selected_partitions(&self, cluster: &Cluster) -> Result<Vec<PartitionId>, Failure> {
        // Fail if the broker is down or its ID is mistyped, instead of reporting no findings.
        self.broker_id.map(|id| cluster.broker(id)).transpose()?;
        if let (Some(topic), Some(partition)) = (&self.topic, self.partition) {
            let topic_partition = PartitionId::new(topic, partition);
            cluster.leader(&topic_partition)?;
            return Ok(vec![topic_partition]);
        }
        let is_on_broker =
            |replicas: &[i32]| self.broker_id.is_none_or(|id| replicas.contains(&id));
        let topic_partitions = cluster.partitions.iter();
        let topic_partitions =
            topic_partitions.filter(|(_, metadata)| is_on_broker(&metadata.replicas));
        Ok(topic_partitions
            .map(|(topic_partition, _)| topic_partition.clone())
            .collect())
    }
}

impl OpenTxn {
    fn topic_partition(&self) -> PartitionId {
        PartitionId::new(&self.topic, self.partition)
    }

    /// Whether it is the same transaction.
    fn is_same(&self, other: &Self) -> bool {
        let key = |txn: &Self| (txn.partition, txn.producer_id, txn.start_offset);
        self.topic == other.topic && key(self) == key(other)
    }
}

impl ActiveProducer {
    /// The producer's open transaction on a partition, if any.
    fn open_transaction(&self, topic_partition: &PartitionId, now_ms: i64) -> Option<OpenTxn> {
        Some(OpenTxn {
            topic: topic_partition.topic.clone(),
            partition: topic_partition.partition,
            producer_id: self.producer_id,
            producer_epoch: self.producer_epoch,
            coordinator_epoch: self.latest_coordinator_epoch,
            start_offset: self.current_transaction_start_offset?,
            last_timestamp: self.last_timestamp,
            duration_minutes: (now_ms - self.last_timestamp) / MINUTE_MS,
        })
    }
}
