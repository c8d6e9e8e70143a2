//! `fencepost txn abort`: ends a transaction on one partition, unless it committed.

use admin_api::HANGING_ABORT_WARNING;
use clap::Args;
use gateway_client::Client;
use gateway_client::topics::{Cluster, PartitionId};
use gateway_client::transactions::{producers, write_marker};
use gateway_commands::connect::ConnectArgs;
use gateway_commands::output::{Columns, Failure, Row, check, print_diagnostic};
use kafka_protocol::messages::DescribeTransactionsRequest;
use serde::Serialize;

use super::ids::{Standing, standing};
use super::outcome::Outcome;
use super::partitions::{ActiveProducer, open_at};
use crate::commands::connect::AdminArgs;

/// Transient errors after which an abort has had no effect: `NOT_LEADER_OR_FOLLOWER (6)`,
/// `COORDINATOR_LOAD_IN_PROGRESS (14)` and `COORDINATOR_NOT_AVAILABLE (15)`.
/// `CONCURRENT_TRANSACTIONS (51)` is not retried: the coordinator is ending the transaction,
/// possibly with a commit.
const RETRIABLE_ERRORS: [i16; 3] = [6, 14, 15];
const CONCURRENT_TRANSACTIONS: i16 = 51;
const UNCHECKED: &str = "it may have committed, so nothing was aborted; retry, or pass --force";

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
    /// Abort without checking whether the transaction committed
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    admin: AdminArgs,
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

/// False before Kafka 3.0, and for a client that may write markers but not read the topic.
async fn has_evidence(
    client: &mut Client,
    leader: &str,
    tp: &PartitionId,
) -> Result<bool, Failure> {
    let has_evidence = client
        .supports::<DescribeTransactionsRequest>(Some(leader), 0)
        .await?
        && !producers(client, leader, tp)
            .await
            .is_err_and(|it| it.is_unauthorized());
    if !has_evidence {
        print_diagnostic(&"warning: this client cannot check whether the transaction committed");
    }
    Ok(has_evidence)
}

impl Abort {
    /// Retries on transient errors. Each attempt looks up the leader and the transaction again.
    pub(super) async fn run(self, connect: &ConnectArgs) -> Result<Vec<AbortedTxn>, Failure> {
        let client = &mut connect.client();
        let mut retry = client.retry();
        loop {
            let (txn, code) = self.try_abort(connect, client).await?;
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
    async fn try_abort(
        &self,
        connect: &ConnectArgs,
        client: &mut Client,
    ) -> Result<(AbortedTxn, i16), Failure> {
        let topics = [self.topic.clone()];
        let cluster = Cluster::load_checked(client, Some(&topics)).await?;
        let tp = PartitionId::new(&self.topic, self.partition);
        let leader = cluster.leader(&tp)?;
        let open = match self.start_offset {
            Some(start) => Some(open_at(client, leader, &tp, start).await?),
            None => None,
        };
        let txn = self.transaction(open.as_ref())?;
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
                Standing::Abandoned => {}
            }
        }
        if !self.force && has_evidence(client, leader, &tp).await? {
            if open.is_none()
                && matches!(standing(client, producer, &tp).await?, Standing::Committing)
            {
                return Ok((txn, CONCURRENT_TRANSACTIONS));
            }
            self.check_outcome(connect, &tp, producer).await?;
        }
        if let Some(open) = open {
            open.require_unchanged(client, leader, &tp).await?;
        }
        let code =
            write_marker(client, leader, &tp, producer, txn.coordinator_epoch, false).await?;
        Ok((txn, code))
    }

    /// Fails if the transaction committed, or if a retry could show that.
    async fn check_outcome(
        &self,
        connect: &ConnectArgs,
        tp: &PartitionId,
        producer: (i64, i16),
    ) -> Result<(), Failure> {
        match Outcome::read(&self.admin, connect, tp, producer).await {
            Ok(Some(it)) if it.is_committed() => {
                return Err(it.reject(
                    "the transaction committed, so nothing was aborted; use `fencepost txn \
                     commit`, or --force to discard its records",
                ));
            }
            Ok(Some(it)) if !it.complete => return Err(it.reject(UNCHECKED)),
            Ok(Some(it)) => print_diagnostic(&format!(
                "its outcome is {}. {}",
                it.result,
                it.evidence.join(" ")
            )),
            Ok(None) => {}
            Err(reason) => return Err(reason.with_text(format!("{reason}; {UNCHECKED}"))),
        }
        Ok(())
    }

    /// The transaction that the arguments name. `open` is the one at --start-offset.
    fn transaction(&self, open: Option<&ActiveProducer>) -> Result<AbortedTxn, Failure> {
        let ((producer_id, producer_epoch), coordinator_epoch) = if let Some(open) = open {
            (open.id_and_epoch()?, open.coordinator_epoch())
        } else {
            let flags = self
                .producer_id
                .zip(self.producer_epoch)
                .zip(self.coordinator_epoch);
            flags.ok_or(Failure::Usage(
                "--start-offset or --producer-id is required".to_owned(),
            ))?
        };
        Ok(AbortedTxn {
            topic: self.topic.clone(),
            partition: self.partition,
            producer_id,
            producer_epoch,
            coordinator_epoch: coordinator_epoch.max(0),
        })
    }
}
