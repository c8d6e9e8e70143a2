//! `fencepost txn force-terminate`: fences a producer, which aborts its open transaction.

use clap::Args;
use gateway_client::topics::str_bytes;
use gateway_client::{Client, CoordinatorKey};
use gateway_commands::checks::{Check, FORCE, Policy, enforce};
use gateway_commands::connect::ConnectArgs;
use gateway_commands::output::{Columns, Failure, Row, check, print_diagnostic};
use kafka_protocol::messages::{
    InitProducerIdRequest, InitProducerIdResponse, ProducerId, TransactionalId,
};
use serde::Serialize;

use super::ids::describe;
use super::outcome::{ongoing_checks, unchecked, unknown};
use crate::commands::connect::AdminArgs;

const INVALID_TRANSACTION_TIMEOUT: i16 = 50;
/// A timeout, in milliseconds, that every broker allows.
const FALLBACK_TIMEOUT_MS: i32 = 1_000;

/// The flags of the commands that abort.
#[derive(Debug, Clone, Args)]
pub(super) struct Safeguards {
    /// Abort without checking whether the records are committed
    #[arg(long)]
    pub(super) force: bool,
    /// Also stop at a check that cannot be made, as when a permission is missing
    #[arg(long)]
    strict: bool,
    /// Check, but change nothing
    #[arg(long)]
    pub(super) dry_run: bool,
    #[command(flatten)]
    pub(super) admin: AdminArgs,
}

impl Safeguards {
    /// Prints the checks, and fails if one stops the abort.
    pub(super) fn enforce(&self, checks: &[Check]) -> Result<(), Failure> {
        let policy = Policy::new(self.strict).with(FORCE, self.force);
        enforce(checks, &policy, "nothing was aborted")
    }

    /// The same, for the ongoing transaction of an ID.
    pub(super) async fn check_ongoing(
        &self,
        connect: &ConnectArgs,
        id: &str,
    ) -> Result<(), Failure> {
        if self.force {
            return self.enforce(&[unknown("own-records", "the evidence was not read")]);
        }
        let checks = Box::pin(ongoing_checks(&self.admin, connect, id)).await;
        self.enforce(&checks.map_err(|it| unchecked(&it))?)
    }
}

/// Arguments of `fencepost txn force-terminate`.
#[derive(Debug, Clone, Args)]
pub(super) struct ForceTerminate {
    /// Transactional ID
    #[arg(
        long,
        alias = "transactionalId",
        value_name = "ID",
        allow_hyphen_values = true
    )]
    transactional_id: String,
    #[command(flatten)]
    safeguards: Safeguards,
}

/// The result of `force-terminate`.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct FencedProducer {
    transactional_id: String,
    producer_id: i64,
    producer_epoch: i16,
}

impl Row for FencedProducer {
    const COLUMNS: Columns<Self> = &[
        ("TRANSACTIONAL-ID", |it| it.transactional_id.clone()),
        ("PRODUCER-ID", |it| it.producer_id.to_string()),
        ("PRODUCER-EPOCH", |it| it.producer_epoch.to_string()),
    ];
}

impl ForceTerminate {
    pub(super) async fn run(self, connect: &ConnectArgs) -> Result<Vec<FencedProducer>, Failure> {
        let client = &mut connect.client();
        let id = &self.transactional_id;
        let state = describe(client, id).await?;
        check(state.error_code, || format!("transactional ID {id}"))?;
        if state.transaction_state.as_str() == "Ongoing" {
            self.safeguards.check_ongoing(connect, id).await?;
        }
        if self.safeguards.dry_run {
            print_diagnostic(&format!("would fence transactional ID {id}"));
            return Ok(Vec::new());
        }
        Ok(vec![fence(client, id).await?])
    }
}

/// Fences the producer with InitProducerId, as Kafka's tool does. That request would create a
/// missing ID, so the ID is described first. It also sets the transaction timeout, so the current
/// timeout is sent unless the broker no longer allows it.
pub(super) async fn fence(client: &mut Client, id: &str) -> Result<FencedProducer, Failure> {
    let state = describe(client, id).await?;
    check(state.error_code, || format!("transactional ID {id}"))?;
    let mut response = init_producer_id(client, id, state.transaction_timeout_ms).await?;
    if response.error_code == INVALID_TRANSACTION_TIMEOUT {
        response = init_producer_id(client, id, FALLBACK_TIMEOUT_MS).await?;
    }
    check(response.error_code, || format!("transactional ID {id}"))?;
    Ok(FencedProducer {
        transactional_id: id.to_owned(),
        producer_id: response.producer_id.0,
        producer_epoch: response.producer_epoch,
    })
}

/// Sends InitProducerId for `id` as a new producer.
async fn init_producer_id(
    client: &mut Client,
    id: &str,
    timeout_ms: i32,
) -> Result<InitProducerIdResponse, Failure> {
    client
        .call_coordinator(
            CoordinatorKey::Transaction(id),
            |_| {
                InitProducerIdRequest::default()
                    .with_transactional_id(Some(TransactionalId(str_bytes(id))))
                    .with_transaction_timeout_ms(timeout_ms)
                    .with_producer_id(ProducerId(-1))
                    .with_producer_epoch(-1)
            },
            |response: &InitProducerIdResponse| response.error_code,
        )
        .await
        .map_err(Failure::from)
}
