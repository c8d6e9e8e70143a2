//! The outcome of a transaction that lacks its marker, as the admin API proves it.

use gateway_client::admin::{Admin, url_encode};
use gateway_client::topics::PartitionId;
use gateway_commands::connect::ConnectArgs;
use gateway_commands::output::{Failure, MESSAGE_SEPARATOR};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::commands::connect::AdminArgs;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Outcome {
    pub(super) result: String,
    pub(super) evidence: Vec<String>,
    pub(super) complete: bool,
    pub(super) needs_fencing: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct OpenTxn {
    producer_id: i64,
    producer_epoch: i16,
    outcome: Option<Outcome>,
}

/// Gets a route until the outcomes in its `list` are complete, or `--timeout` has passed. Each
/// request continues to read the evidence where the last one ended.
pub(super) async fn get_with_outcomes(
    admin: &Admin,
    connect: &ConnectArgs,
    path: &str,
    list: &str,
) -> Result<Value, Failure> {
    let mut retry = connect.client().retry();
    loop {
        let response = admin.get(path).await?;
        let mut items = response[list].as_array().into_iter().flatten();
        if items.all(|it| it["outcome"]["complete"] != false) || !retry.again().await {
            return Ok(response);
        }
    }
}

impl Outcome {
    /// `None` unless the producer has records there whose transaction no coordinator will end.
    pub(super) async fn read(
        admin: &AdminArgs,
        connect: &ConnectArgs,
        PartitionId { topic, partition }: &PartitionId,
        producer: (i64, i16),
    ) -> Result<Option<Self>, Failure> {
        // The evidence must come from the cluster that gets the marker.
        let admin = admin.open_or_inspect(&connect.explicit(), None).await?;
        let path = format!("topics/{}/partitions/{partition}/lso", url_encode(topic));
        let list = "openTransactions";
        let open: Vec<OpenTxn> =
            admin.parse(get_with_outcomes(&admin, connect, &path, list).await?[list].take())?;
        let found = open
            .into_iter()
            .find(|it| it.producer_id == producer.0 && it.producer_epoch <= producer.1);
        Ok(found.and_then(|it| it.outcome))
    }

    pub(super) fn is_committed(&self) -> bool {
        self.result == "committed"
    }

    /// A failure that shows the evidence.
    pub(super) fn reject(&self, reason: &str) -> Failure {
        let evidence = self.evidence.join(MESSAGE_SEPARATOR);
        Failure::Rejected(format!("{evidence}{MESSAGE_SEPARATOR}{reason}"))
    }
}
