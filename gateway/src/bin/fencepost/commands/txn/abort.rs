//! `fencepost txn abort`: ends a transaction on one partition, unless it committed.

use admin_api::HANGING_ABORT_WARNING;
use clap::Args;
use gateway_client::Client;
use gateway_client::topics::{Cluster, PartitionId};
use gateway_client::transactions::{producers, write_marker};
use gateway_commands::checks::{Check, FORCE, Verdict};
use gateway_commands::connect::ConnectArgs;
use gateway_commands::output::{Columns, Failure, Row, check, print_diagnostic};
use kafka_protocol::messages::{DescribeTransactionsRequest, ListTransactionsRequest};
use serde::Serialize;

use super::ids::{Gap, Standing, standing};
use super::outcome::{hanging_outcome, unchecked, unknown};
use super::partitions::{ActiveProducer, open_at};
use super::terminate::{Safeguards, fence};

/// Transient errors after which an abort has had no effect: `NOT_LEADER_OR_FOLLOWER (6)`,
/// `COORDINATOR_LOAD_IN_PROGRESS (14)` and `COORDINATOR_NOT_AVAILABLE (15)`.
/// `CONCURRENT_TRANSACTIONS (51)` is not retried: the coordinator is ending the transaction,
/// possibly with a commit.
const RETRIABLE_ERRORS: [i16; 3] = [6, 14, 15];
const CONCURRENT_TRANSACTIONS: i16 = 51;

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
    #[command(flatten)]
    safeguards: Safeguards,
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
    outcome: &'static str,
}

impl Row for AbortedTxn {
    const COLUMNS: Columns<Self> = &[
        ("TOPIC", |it| it.topic.clone()),
        ("PARTITION", |it| it.partition.to_string()),
        ("PRODUCER-ID", |it| it.producer_id.to_string()),
        ("PRODUCER-EPOCH", |it| it.producer_epoch.to_string()),
        ("COORDINATOR-EPOCH", |it| it.coordinator_epoch.to_string()),
        ("OUTCOME", |it| it.outcome.to_owned()),
    ];
}

/// False before Kafka 3.0.
async fn can_describe(client: &mut Client, leader: &str) -> Result<bool, Failure> {
    let leader = Some(leader);
    Ok(client
        .supports::<ListTransactionsRequest>(leader, 0)
        .await?
        && client
            .supports::<DescribeTransactionsRequest>(leader, 0)
            .await?)
}

/// Whether a marker for one partition leaves no transaction able to commit without its records.
/// Kafka accepts a marker for any transaction.
fn not_live(standing: &Standing) -> Check {
    let (result, detail) = match standing {
        Standing::Abandoned => (Verdict::Holds, "no coordinator will commit it".to_owned()),
        Standing::Unknown(reason @ Gap::Unavailable) => {
            let detail = format!("it may be live: {reason}");
            return Check::unreachable("not-live", detail).overridden_by(FORCE);
        }
        Standing::Unknown(reason) => (Verdict::Unknown, format!("it may be live: {reason}")),
        Standing::Committing => (Verdict::Fails, "it is being committed".to_owned()),
        Standing::Ongoing(id) => (
            Verdict::Fails,
            format!(
                "transactional ID {id} could still commit without these records; abort all of its \
                 transaction with --start-offset"
            ),
        ),
    };
    Check::new("not-live", result, detail).overridden_by(FORCE)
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
        let force = self.safeguards.force;
        let standing = if open.is_none() && force {
            Standing::Unknown(Gap::Withheld("the evidence was not read".to_owned()))
        } else if open.is_some() || can_describe(client, leader).await? {
            standing(client, producer, &tp).await?
        } else {
            Standing::Unknown(Gap::Withheld(
                "the broker does not describe transactions".to_owned(),
            ))
        };
        match (&standing, &open) {
            (Standing::Committing, _) => return Ok((txn, CONCURRENT_TRANSACTIONS)),
            (Standing::Ongoing(id), Some(open)) => {
                self.safeguards.check_ongoing(connect, id).await?;
                open.require_still_open(client, leader, &tp).await?;
                if !self.safeguards.dry_run {
                    fence(client, id).await?;
                    print_diagnostic(
                        &"the transaction was ongoing; fenced its producer and aborted all of it",
                    );
                }
                return Ok((txn, 0));
            }
            (Standing::Unknown(reason), Some(_)) => {
                return Err(Failure::Rejected(format!(
                    "the transaction may be live, so nothing was aborted: {reason}. If you know \
                     that it hangs, name it with --producer-id. {HANGING_ABORT_WARNING}"
                )));
            }
            _ => {}
        }
        let mut checks = vec![not_live(&standing)];
        let outcome = self.outcome_checks(connect, client, (leader, &tp), producer);
        checks.extend(outcome.await.map_err(|it| unchecked(&it))?);
        self.safeguards.enforce(&checks)?;
        if let Some(open) = open {
            open.require_unchanged(client, leader, &tp).await?;
        }
        if self.safeguards.dry_run {
            return Ok((txn, 0));
        }
        let code =
            write_marker(client, leader, &tp, producer, txn.coordinator_epoch, false).await?;
        Ok((txn, code))
    }

    async fn outcome_checks(
        &self,
        connect: &ConnectArgs,
        client: &mut Client,
        (leader, tp): (&str, &PartitionId),
        producer: (i64, i16),
    ) -> Result<Vec<Check>, Failure> {
        let reason = if self.safeguards.force {
            "the evidence was not read"
        } else if !can_describe(client, leader).await?
            || producers(client, leader, tp)
                .await
                .is_err_and(|it| it.is_withheld())
        {
            "this client cannot check whether the transaction committed"
        } else {
            let admin = &self.safeguards.admin;
            match Box::pin(hanging_outcome(admin, connect, tp, producer)).await? {
                Some(outcome) => return Ok(outcome.abort_checks()),
                None => "the transaction is not known to hang, so it has no outcome",
            }
        };
        Ok(vec![unknown("not-committed", reason)])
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
            outcome: if self.safeguards.dry_run {
                "would-abort"
            } else {
                "aborted"
            },
        })
    }
}
