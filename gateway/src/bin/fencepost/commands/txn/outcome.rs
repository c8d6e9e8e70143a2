//! The evidence for ending a transaction, as the admin API collects it.

use admin_api::TxnOutcome;
use gateway_client::admin::{Admin, url_encode};
use gateway_client::configs;
use gateway_client::error::ClientError;
use gateway_client::topics::PartitionId;
use gateway_commands::checks::{Check, FORCE, Verdict};
use gateway_commands::connect::ConnectArgs;
use gateway_commands::output::Failure;
use gateway_formats::import::HOSTS_CONFIG;
use serde::Deserialize;
use serde_json::Value;

use crate::commands::connect::AdminArgs;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct OpenTxn {
    producer_id: i64,
    producer_epoch: i16,
    outcome: Option<TxnOutcome>,
}

/// Gets a route until no evidence in its `list` is unreachable, or `--timeout` has passed. Each
/// request continues to read the evidence where the last one ended.
pub(super) async fn get_with_evidence(
    admin: &Admin,
    connect: &ConnectArgs,
    path: &str,
    list: &str,
) -> Result<Value, ClientError> {
    let is_unreachable = |it: &Value| {
        it["unreachable"] == true
            || TxnOutcome::deserialize(&it["outcome"]).is_ok_and(|it| it.is_unreachable())
    };
    let mut retry = connect.client().retry();
    loop {
        let response = admin.get(path).await?;
        let mut items = response[list].as_array().into_iter().flatten();
        if !items.any(is_unreachable) || !retry.again().await {
            return Ok(response);
        }
    }
}

/// `None` unless the producer has records there whose transaction no coordinator will end.
pub(super) async fn hanging_outcome(
    admin: &AdminArgs,
    connect: &ConnectArgs,
    PartitionId { topic, partition }: &PartitionId,
    producer: (i64, i16),
) -> Result<Option<TxnOutcome>, Failure> {
    // The evidence must come from the cluster that gets the marker.
    let connect = &connect.explicit();
    let path = format!("topics/{}/partitions/{partition}/lso", url_encode(topic));
    let read = async |api: Admin| {
        let list = "openTransactions";
        let open: Vec<OpenTxn> =
            api.parse(get_with_evidence(&api, connect, &path, list).await?[list].take())?;
        let found = open
            .into_iter()
            .find(|it| it.producer_id == producer.0 && it.producer_epoch <= producer.1);
        Ok::<_, Failure>(found.and_then(|it| it.outcome))
    };
    let outcome = read(admin.open_or_inspect(connect, None).await?).await?;
    // Fencepost has the coordinator's log, but shows it only on its admin port.
    if outcome.as_ref().is_some_and(TxnOutcome::is_withheld)
        && configs::for_any_broker(&mut connect.client())
            .await
            .is_ok_and(|it| it.contains_key(HOSTS_CONFIG))
    {
        return read(admin.open_for(connect).await?).await;
    }
    Ok(outcome)
}

/// The checks for aborting the ongoing transaction of an ID.
pub(super) async fn ongoing_checks(
    admin: &AdminArgs,
    connect: &ConnectArgs,
    id: &str,
) -> Result<Vec<Check>, Failure> {
    let api = admin.open_or_inspect(&connect.explicit(), None).await?;
    let path = format!("transactions/{}/checks", url_encode(id));
    match get_with_evidence(&api, connect, &path, "checks").await {
        Ok(response) if response["checks"][0].is_null() => {
            let detail = "the transaction has just begun or ended, so it was not examined";
            Ok(vec![unknown("own-records", detail)])
        }
        Ok(mut response) => Ok(api.parse(response["checks"].take())?),
        // An older broker does not have the route.
        Err(ClientError::NotFound(reason)) => {
            let detail = format!("the records may be older than the transaction: {reason}");
            Ok(vec![unknown("own-records", detail)])
        }
        Err(error) => Err(error.into()),
    }
}

/// A check of an abort whose evidence this client cannot get.
pub(super) fn unknown(name: &str, detail: impl Into<String>) -> Check {
    Check::new(name, Verdict::Unknown, detail).overridden_by(FORCE)
}

/// Adds to a failure to read the evidence that the command has stopped.
pub(super) fn unchecked(failure: &Failure) -> Failure {
    failure.with_text(format!(
        "{failure}; its records may be committed, so nothing was aborted; retry, pass --admin, or \
         pass --force"
    ))
}
