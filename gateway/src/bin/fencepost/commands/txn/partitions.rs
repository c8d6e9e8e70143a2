//! `fencepost txn describe-producers`, and the producer states that other subcommands read.

use clap::Args;
use gateway_client::Client;
use gateway_client::topics::{Cluster, PartitionId};
use gateway_client::transactions::{self};
use gateway_commands::output::{Columns, Failure, Row};
use kafka_protocol::messages::describe_producers_response::ProducerState;
use serde::Serialize;

use super::or_none;

/// Arguments of `fencepost txn describe-producers`.
#[derive(Debug, Clone, Args)]
pub(super) struct DescribeProducers {
    /// Broker to query [default: the partition leader]
    #[arg(long, value_name = "N")]
    broker_id: Option<i32>,
    /// Topic name
    #[arg(long)]
    topic: String,
    /// Partition number
    #[arg(long, value_name = "N")]
    partition: i32,
}

/// A producer, in the columns of `kafka-transactions describe-producers`.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ActiveProducer {
    pub(super) producer_id: i64,
    pub(super) producer_epoch: i32,
    pub(super) latest_coordinator_epoch: i32,
    last_sequence: i32,
    pub(super) last_timestamp: i64,
    pub(super) current_transaction_start_offset: Option<i64>,
}

impl Row for ActiveProducer {
    const COLUMNS: Columns<Self> = &[
        ("PRODUCER-ID", |it| it.producer_id.to_string()),
        ("PRODUCER-EPOCH", |it| it.producer_epoch.to_string()),
        ("LATEST-COORDINATOR-EPOCH", |it| {
            it.latest_coordinator_epoch.to_string()
        }),
        ("LAST-SEQUENCE", |it| it.last_sequence.to_string()),
        ("LAST-TIMESTAMP", |it| it.last_timestamp.to_string()),
        ("CURRENT-TRANSACTION-START-OFFSET", |it| {
            or_none(it.current_transaction_start_offset)
        }),
    ];
}

impl ActiveProducer {
    fn from_state(state: &ProducerState) -> Self {
        let start = state.current_txn_start_offset;
        Self {
            producer_id: state.producer_id.0,
            producer_epoch: state.producer_epoch,
            latest_coordinator_epoch: state.coordinator_epoch,
            last_sequence: state.last_sequence,
            last_timestamp: state.last_timestamp,
            current_transaction_start_offset: (start >= 0).then_some(start),
        }
    }

    pub(super) fn id_and_epoch(&self) -> Result<(i64, i16), Failure> {
        let epoch =
            i16::try_from(self.producer_epoch).map_err(|it| Failure::Rejected(it.to_string()))?;
        Ok((self.producer_id, epoch))
    }

    /// Fails if the producer has written to the partition since this state was read.
    pub(super) async fn require_unchanged(
        &self,
        client: &mut Client,
        leader: &str,
        tp: &PartitionId,
    ) -> Result<(), Failure> {
        if producers(client, leader, tp).await?.contains(self) {
            return Ok(());
        }
        let reason = "the transaction has changed or ended in the meantime; no marker was written";
        Err(Failure::Rejected(reason.to_owned()))
    }

    /// Fails if the transaction has ended since this state was read.
    pub(super) async fn require_still_open(
        &self,
        client: &mut Client,
        leader: &str,
        tp: &PartitionId,
    ) -> Result<(), Failure> {
        let start = self.current_transaction_start_offset.unwrap_or(-1);
        open_at(client, leader, tp, start).await.map(drop)
    }

    /// The coordinator epoch for a marker; 0 if the partition has seen none.
    pub(super) fn coordinator_epoch(&self) -> i32 {
        self.latest_coordinator_epoch.max(0)
    }
}

impl DescribeProducers {
    pub(super) async fn run(self, client: &mut Client) -> Result<Vec<ActiveProducer>, Failure> {
        let topic_partition = PartitionId::new(&self.topic, self.partition);
        let cluster = Cluster::load_checked(client, Some(&[self.topic])).await?;
        let address = match self.broker_id {
            Some(id) => cluster.broker(id)?,
            None => cluster.leader(&topic_partition)?,
        };
        producers(client, address, &topic_partition).await
    }
}

/// The producers that a broker reports for a partition, ordered by ID.
pub(super) async fn producers(
    client: &mut Client,
    address: &str,
    topic_partition: &PartitionId,
) -> Result<Vec<ActiveProducer>, Failure> {
    let states = transactions::producers(client, address, topic_partition).await?;
    let mut rows: Vec<_> = states.iter().map(ActiveProducer::from_state).collect();
    rows.sort_by_key(|producer| producer.producer_id);
    Ok(rows)
}

/// The producer whose open transaction starts at an offset.
pub(super) async fn open_at(
    client: &mut Client,
    leader: &str,
    tp: &PartitionId,
    start: i64,
) -> Result<ActiveProducer, Failure> {
    let mut all = producers(client, leader, tp).await?.into_iter();
    all.find(|it| it.current_transaction_start_offset == Some(start))
        .ok_or_else(|| {
            Failure::Rejected(format!(
                "no open transaction starts at offset {start} on {tp}"
            ))
        })
}
