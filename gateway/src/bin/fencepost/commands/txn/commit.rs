//! `fencepost txn commit`: writes the missing marker of a proven commit, or commits an ongoing
//! transaction in place of its producer.

use clap::Args;
use gateway_client::producer::session::END_TXN_VERSION_MAX;
use gateway_client::topics::{Cluster, PartitionId, str_bytes};
use gateway_client::transactions::write_marker;
use gateway_client::{Client, CoordinatorKey};
use gateway_commands::checks::{Policy, enforce};
use gateway_commands::connect::ConnectArgs;
use gateway_commands::output::{Columns, Failure, Row, check, print_diagnostic};
use kafka_protocol::messages::EndTxnRequest;
use serde::Serialize;

use super::ids::describe;
use super::outcome::hanging_outcome;
use super::partitions::open_at;
use crate::commands::connect::AdminArgs;

/// Arguments of `fencepost txn commit`.
#[derive(Debug, Clone, Args)]
pub(super) struct Commit {
    /// Topic of a hanging transaction
    #[arg(long, requires_all = ["partition", "start_offset"])]
    #[arg(conflicts_with_all = ["transactional_id", "producer_id", "producer_epoch"])]
    topic: Option<String>,
    /// Its partition
    #[arg(long, value_name = "N", conflicts_with = "transactional_id")]
    partition: Option<i32>,
    /// Its first offset on the partition
    #[arg(long, value_name = "OFFSET", conflicts_with = "transactional_id")]
    start_offset: Option<i64>,
    /// Commit this ID's ongoing transaction instead. Take it, the producer ID and the epoch only
    /// from a completed checkpoint of the dead application
    #[arg(long, value_name = "ID", allow_hyphen_values = true)]
    #[arg(requires_all = ["producer_id", "producer_epoch"])]
    transactional_id: Option<String>,
    /// Producer ID in that checkpoint
    #[arg(long, value_name = "N")]
    producer_id: Option<i64>,
    /// Producer epoch in that checkpoint
    #[arg(long, value_name = "N")]
    producer_epoch: Option<i16>,
    /// Check, but change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct CommittedTxn {
    producer_id: i64,
    producer_epoch: i16,
    topic_partitions: Vec<String>,
    outcome: &'static str,
}

impl Row for CommittedTxn {
    const COLUMNS: Columns<Self> = &[
        ("PRODUCER-ID", |it| it.producer_id.to_string()),
        ("PRODUCER-EPOCH", |it| it.producer_epoch.to_string()),
        ("TOPIC-PARTITIONS", |it| it.topic_partitions.join(",")),
        ("OUTCOME", |it| it.outcome.to_owned()),
    ];
}

impl Commit {
    pub(super) async fn run(self, connect: &ConnectArgs) -> Result<Vec<CommittedTxn>, Failure> {
        let tp = self.topic.as_ref().zip(self.partition);
        let tp = tp.map(|(topic, partition)| PartitionId::new(topic, partition));
        let producer = self.producer_id.zip(self.producer_epoch);
        let committed = match (
            tp.zip(self.start_offset),
            self.transactional_id.as_ref().zip(producer),
        ) {
            (Some((tp, start)), _) => self.hanging(connect, &tp, start).await,
            (_, Some((id, producer))) => self.ongoing(&mut connect.client(), id, producer).await,
            _ => Err(Failure::Usage(
                "--topic or --transactional-id is required".to_owned(),
            )),
        };
        Ok(vec![committed?])
    }

    fn row(
        &self,
        (producer_id, producer_epoch): (i64, i16),
        topic_partitions: Vec<String>,
    ) -> CommittedTxn {
        let outcome = if self.dry_run {
            "would-commit"
        } else {
            "committed"
        };
        CommittedTxn {
            producer_id,
            producer_epoch,
            topic_partitions,
            outcome,
        }
    }

    async fn hanging(
        &self,
        connect: &ConnectArgs,
        tp: &PartitionId,
        start: i64,
    ) -> Result<CommittedTxn, Failure> {
        let client = &mut connect.client();
        let cluster = Cluster::load_checked(client, Some(std::slice::from_ref(&tp.topic))).await?;
        let (leader, name) = (cluster.leader(tp)?, tp.to_string());
        let open = open_at(client, leader, tp, start).await?;
        let producer = open.id_and_epoch()?;
        let Some(outcome) = hanging_outcome(&self.admin, connect, tp, producer).await? else {
            let reason = "the transaction is not known to hang; see `fencepost txn explain`";
            return Err(Failure::Rejected(reason.to_owned()));
        };
        let checks = outcome.commit_checks(false);
        enforce(&checks, &Policy::new(true), "nothing was committed")?;
        open.require_unchanged(client, leader, tp).await?;
        if !self.dry_run {
            let code =
                write_marker(client, leader, tp, producer, open.coordinator_epoch(), true).await?;
            check(code, || {
                format!("failed to commit the transaction on {name}")
            })?;
        }
        Ok(self.row(producer, vec![name]))
    }

    /// No error names the current producer ID or epoch. They may be an unfinished checkpoint's.
    async fn ongoing(
        &self,
        client: &mut Client,
        id: &str,
        producer: (i64, i16),
    ) -> Result<CommittedTxn, Failure> {
        let (state, key) = (describe(client, id).await?, CoordinatorKey::Transaction(id));
        check(state.error_code, || key.to_string())?;
        let is_same = (state.producer_id.0, state.producer_epoch) == producer;
        let row = self.row(producer, super::ids::partitions(&state));
        match state.transaction_state.as_str() {
            "Ongoing" if is_same => {}
            "PrepareCommit" | "CompleteCommit" if is_same => {
                print_diagnostic(&"if consumers still wait for it, see `fencepost txn explain`");
                return Ok(CommittedTxn {
                    outcome: "already-committed",
                    ..row
                });
            }
            _ => {
                return Err(Failure::Rejected(format!(
                    "{key} has no ongoing transaction of that producer ID and epoch, so nothing \
                     was committed. It may have committed already, or timed out; see `fencepost \
                     txn history`. Do not try other values: a later transaction may be incomplete"
                )));
            }
        }
        if !self.dry_run {
            let request = EndTxnRequest::default()
                .with_transactional_id(str_bytes(id).into())
                .with_producer_id(producer.0.into())
                .with_producer_epoch(producer.1)
                .with_committed(true);
            let response = client.call_coordinator_with_max_version(
                key,
                END_TXN_VERSION_MAX,
                |_| request.clone(),
                |it| it.error_code,
            );
            check(response.await?.error_code, || {
                format!("failed to commit {key}")
            })?;
        }
        Ok(row)
    }
}
