//! The `fencepost txn` subcommands that call partition leaders: `describe-producers` and `abort`.

use admin_api::HANGING_ABORT_WARNING;
use clap::Args;
use gateway_client::Client;
use gateway_client::topics::{Cluster, PartitionId};
use gateway_client::transactions::{self, write_abort_marker};
use gateway_commands::output::{Columns, Failure, Row, check, print_diagnostic};
use kafka_protocol::messages::describe_producers_response::ProducerState;
use serde::Serialize;

use super::ids::{Standing, standing};
use super::or_none;

/// Transient errors after which an abort has had no effect: `NOT_LEADER_OR_FOLLOWER (6)`,
/// `COORDINATOR_LOAD_IN_PROGRESS (14)` and `COORDINATOR_NOT_AVAILABLE (15)`.
/// `CONCURRENT_TRANSACTIONS (51)` is not retried: the coordinator is ending the transaction,
/// possibly with a commit.
const RETRIABLE_ERRORS: [i16; 3] = [6, 14, 15];
const CONCURRENT_TRANSACTIONS: i16 = 51;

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
#[derive(Debug, Default, Serialize)]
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

    /// The coordinator epoch for an abort marker; 0 if the partition has seen none.
    pub(super) fn coordinator_epoch(&self) -> i32 {
        self.latest_coordinator_epoch.max(0)
    }
}

impl DescribeProducers {
    pub(super) async fn run(self, client: &mut Client) -> Result<Vec<ActiveProducer>, Failure> {
        let topic_partition = (self.topic.clone(), self.partition);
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

/// Arguments of `fencepost txn abort`.
#[derive(Debug, Clone, Args)]
pub(super) struct Abort {
    /// Topic name
    #[arg(long)]
    topic: String,
    /// Partition number
    #[arg(long, value_name = "N")]
    partition: i32,
    /// First offset of the transaction on the partition, as shown by describe-producers
    #[arg(
        long,
        value_name = "OFFSET",
        required_unless_present = "producer_id",
        conflicts_with_all = ["producer_id", "producer_epoch", "coordinator_epoch"]
    )]
    start_offset: Option<i64>,
    /// Producer ID of the transaction; use it instead of --start-offset if the broker does not
    /// support DescribeProducers
    #[arg(long, value_name = "N", requires_all = ["producer_epoch", "coordinator_epoch"])]
    producer_id: Option<i64>,
    /// Producer epoch of the transaction
    #[arg(long, value_name = "N", requires = "producer_id")]
    producer_epoch: Option<i16>,
    /// Latest coordinator epoch that the partition has seen, or -1 for none
    #[arg(
        long,
        value_name = "N",
        requires = "producer_id",
        allow_negative_numbers = true
    )]
    coordinator_epoch: Option<i32>,
}

/// The transaction that was aborted.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct AbortedTxn {
    topic: String,
    partition: i32,
    producer_id: i64,
    producer_epoch: i16,
    coordinator_epoch: i32,
}

impl Row for AbortedTxn {
    const COLUMNS: Columns<Self> = &[
        ("TOPIC", |it| it.topic.clone()),
        ("PARTITION", |it| it.partition.to_string()),
        ("PRODUCER-ID", |it| it.producer_id.to_string()),
        ("PRODUCER-EPOCH", |it| it.producer_epoch.to_string()),
        ("COORDINATOR-EPOCH", |it| it.coordinator_epoch.to_string()),
    ];
}

impl Abort {
    /// Retries on transient errors. Each attempt looks up the leader and the transaction again.
    pub(super) async fn run(self, client: &mut Client) -> Result<Vec<AbortedTxn>, Failure> {
        let mut retry = client.retry();
        loop {
            let (txn, code) = self.try_abort(client).await?;
            if !RETRIABLE_ERRORS.contains(&code) || !retry.again().await {
                check(code, || {
                    let (topic, partition) = (&txn.topic, txn.partition);
                    format!("failed to abort the transaction on {topic}-{partition}")
                })?;
                return Ok(vec![txn]);
            }
        }
    }

    /// Makes one attempt. Returns the transaction and the first error code, or `NONE (0)`.
    async fn try_abort(&self, client: &mut Client) -> Result<(AbortedTxn, i16), Failure> {
        let topics = [self.topic.clone()];
        let cluster = Cluster::load_checked(client, Some(&topics)).await?;
        let tp = (self.topic.clone(), self.partition);
        let leader = cluster.leader(&tp)?;
        let txn = self.resolve_transaction(client, leader).await?;
        let producer = (txn.producer_id, txn.producer_epoch);
        // Kafka accepts a marker for any transaction. One that its coordinator knows would then be
        // committed without its records on this partition.
        if self.start_offset.is_some() {
            match standing(client, producer, &tp).await? {
                Standing::Ongoing(terminate) => {
                    terminate.run(client).await?;
                    print_diagnostic(
                        &"the transaction was ongoing; fenced its producer and aborted all of it",
                    );
                    return Ok((txn, 0));
                }
                Standing::Committing => return Ok((txn, CONCURRENT_TRANSACTIONS)),
                Standing::Unknown(reason) => {
                    return Err(Failure::Rejected(format!(
                        "the transaction may be live, so nothing was aborted: {reason}. If you \
                         know that it hangs, name it with --producer-id. {HANGING_ABORT_WARNING}"
                    )));
                }
                // It may have ended before the coordinators were asked.
                Standing::Abandoned => drop(self.resolve_transaction(client, leader).await?),
            }
        }
        let code = write_abort_marker(client, leader, &tp, producer, txn.coordinator_epoch).await?;
        Ok((txn, code))
    }

    /// The transaction that the arguments name.
    async fn resolve_transaction(
        &self,
        client: &mut Client,
        leader: &str,
    ) -> Result<AbortedTxn, Failure> {
        let topic_partition = (self.topic.clone(), self.partition);
        let (producer_id, producer_epoch, coordinator_epoch) =
            if let Some(start) = self.start_offset {
                let open = producers(client, leader, &topic_partition).await?;
                let mut open = open.iter();
                let producer = open.find(|one| one.current_transaction_start_offset == Some(start));
                let producer = producer.ok_or_else(|| {
                    let (topic, partition) = &topic_partition;
                    Failure::Rejected(format!(
                        "no open transaction starts at offset {start} on {topic}-{partition}"
                    ))
                })?;
                let epoch = i16::try_from(producer.producer_epoch);
                let epoch = epoch.map_err(|error| Failure::Rejected(error.to_string()))?;
                (producer.producer_id, epoch, producer.coordinator_epoch())
            } else {
                let flags = self
                    .producer_id
                    .zip(self.producer_epoch)
                    .zip(self.coordinator_epoch);
                let reason = "--start-offset or --producer-id is required";
                let ((id, epoch), coordinator) = flags.ok_or(Failure::Usage(reason.to_owned()))?;
                (id, epoch, coordinator.max(0))
            };
        Ok(AbortedTxn {
            topic: topic_partition.0,
            partition: topic_partition.1,
            producer_id,
            producer_epoch,
            coordinator_epoch,
        })
    }
}
