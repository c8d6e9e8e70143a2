//! `fencepost txn explain`: queries the admin API for transactions that block `read_committed`
//! consumers, and prints them with the suggested remedies.

use admin_api::TxnOutcome;
use clap::Args;
use gateway_client::admin::{Admin, url_encode};
use gateway_commands::connect::ConnectArgs;
use gateway_commands::output::{Columns, Failure, Format, Row, printable, render};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::outcome::get_with_evidence;
use crate::commands::connect::AdminArgs;
use crate::commands::health;

#[derive(Debug, Clone, Args)]
pub(super) struct Explain {
    #[command(flatten)]
    admin: AdminArgs,
    /// Explain only this transactional ID, whatever its age
    #[arg(long, value_name = "ID", conflicts_with = "topic")]
    transactional_id: Option<String>,
    /// Explain only what blocks this topic
    #[arg(long, value_name = "NAME")]
    topic: Option<String>,
    /// Explain only what blocks this partition
    #[arg(long, value_name = "N", requires = "topic")]
    partition: Option<u32>,
    /// Ignore younger transactions [default: 5000, or 0 with --transactional-id or --partition]
    #[arg(long, value_name = "MS")]
    min_age_ms: Option<u32>,
}

/// A finding of `/api/v1/stuck`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Finding {
    cause: String,
    summary: String,
    transactional_id: Option<String>,
    producer_id: i64,
    producer_epoch: i16,
    txn_seq: Option<u64>,
    age_ms: i64,
    held_back: i64,
    partitions: Vec<Value>,
    groups: Vec<Value>,
    remedies: Vec<Value>,
    outcome: Option<TxnOutcome>,
}

impl Row for Finding {
    const COLUMNS: Columns<Self> = &[
        ("CAUSE", |it| it.cause.clone()),
        ("SUMMARY", |it| it.summary.clone()),
    ];
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

impl Finding {
    fn lines(&self) -> Vec<String> {
        let mut lines = vec![self.summary.clone()];
        lines.extend(self.partitions.iter().map(|entry| {
            let (topic, partition) = (text(&entry["topic"]), &entry["partition"]);
            let first = entry["firstOffset"]
                .as_i64()
                .max(entry["lastStableOffset"].as_i64());
            let (first, end) = (first.unwrap_or_default(), &entry["highWatermark"]);
            format!("  partition {topic}-{partition}: from offset {first} to {end}")
        }));
        lines.extend(self.groups.iter().map(|entry| {
            let staged = if entry["staged"] == true {
                ", offsets staged"
            } else if entry["pastLastStable"] == true {
                " if it uses read_committed; it is past the last stable offset"
            } else {
                ""
            };
            format!(
                "  group {}: {} held back{staged}",
                text(&entry["group"]),
                entry["heldBack"]
            )
        }));
        if let Some(outcome) = &self.outcome {
            let indents = ["  outcome: "]
                .into_iter()
                .chain(std::iter::repeat("      "));
            lines.extend(indents.zip(outcome.lines()).map(|it| [it.0, it.1].concat()));
        }
        for remedy in &self.remedies {
            lines.push(format!("  - {}", text(&remedy["text"])));
            let action = match remedy["command"].as_str() {
                Some(command) => [Some(command), None],
                None => [remedy["request"].as_str(), remedy["body"].as_str()],
            };
            lines.extend(
                action
                    .iter()
                    .flatten()
                    .map(|action| format!("      {action}")),
            );
        }
        lines.push(String::new());
        lines
    }
}

/// Why the response of `/api/v1/stuck` may lack findings.
async fn incomplete_reason(admin: &Admin, response: &Value) -> Result<Option<String>, Failure> {
    if let Some(reasons) = response["unavailable"].as_array() {
        return Ok(Some(
            reasons.iter().map(text).collect::<Vec<_>>().join("; "),
        ));
    }
    if let Some(broker) = response["missingBrokers"].get(0) {
        return Ok(Some(format!("broker {broker} did not respond")));
    }
    // A slot is a share of the coordinator state, like a partition of `__transaction_state`.
    if !response["missingSlots"][0].is_null() || response["truncated"] != false {
        return Ok(Some("see /api/v1/stuck".to_owned()));
    }
    if let Some(count @ 1..) = response["missingPartitions"].as_u64() {
        return Ok(Some(format!("offline partitions: {count}")));
    }
    // The search does not report topics and groups whose files are corrupt.
    let checks = health::ready(&admin.address, admin.timeout).await?;
    let mut reasons = checks
        .into_iter()
        .filter_map(|it| Some((it.check, it.reason?)));
    let file_problem = reasons.find(|(check, _)| check == "files");
    Ok(file_problem.map(|(check, reason)| format!("{check}: {reason}")))
}

impl Explain {
    /// The filters as a query string, and the message to print if there is no finding.
    async fn scope(&self, admin: &Admin) -> Result<(String, String), Failure> {
        if let Some(id) = self.transactional_id.as_deref().map(url_encode) {
            let txn = admin.get(&format!("transactions/{id}")).await?;
            let (state, next) = (text(&txn["state"]), text(&txn["next"]["text"]));
            let all_clear = format!("It is in state {state} and blocks no consumer. {next}");
            return Ok((format!("&transactional_id={id}"), all_clear));
        }
        let Some(topic) = self.topic.as_deref().map(url_encode) else {
            return Ok((String::new(), "No stuck consumers.".to_owned()));
        };
        // Look the topic up, so that a mistyped name fails instead of appearing healthy.
        let Some(partition) = self.partition else {
            admin.get(&format!("topics/{topic}?page_size=1")).await?;
            return Ok((format!("&topic={topic}"), "No stuck consumers.".to_owned()));
        };
        let view = admin
            .get(&format!("topics/{topic}/partitions/{partition}/lso"))
            .await?;
        let query = format!("&topic={topic}&partition={partition}");
        Ok((query, text(&view["summary"]).to_owned()))
    }

    pub(super) async fn run(
        self,
        connect: &ConnectArgs,
        format: Format,
    ) -> Result<String, Failure> {
        let admin = self.admin.open_or_inspect(connect, None).await?;
        let (filters, all_clear) = self.scope(&admin).await?;
        let is_exact = self.transactional_id.is_some() || self.partition.is_some();
        let age = self.min_age_ms.or(is_exact.then_some(0));
        let age = age.map(|it| format!("min_age_ms={it}")).unwrap_or_default();
        let response = get_with_evidence(
            &admin,
            connect,
            &format!("stuck?{age}{filters}"),
            "findings",
        )
        .await?;
        let findings: Vec<Finding> = admin.parse(response["findings"].clone())?;
        let incomplete = incomplete_reason(&admin, &response).await?;
        let is_complete = incomplete.is_none();
        let output = if matches!(format, Format::Table | Format::Wide) {
            let all_clear = (findings.is_empty() && is_complete).then_some(all_clear);
            let lines = findings.iter().flat_map(Finding::lines).chain(all_clear);
            lines.map(|line| printable(&line) + "\n").collect()
        } else {
            render(&findings, format)?
        };
        match (findings.len(), incomplete) {
            (0, None) => Ok(output),
            (0, Some(incomplete)) => {
                let reason = format!("the search is incomplete: {incomplete}");
                Err(Failure::Inconclusive(reason).with_output(output))
            }
            (count, incomplete) => {
                let also = incomplete
                    .map(|it| format!(" or more; {it}"))
                    .unwrap_or_default();
                let reason = format!("transactions that block consumers: {count}{also}");
                Err(Failure::Rejected(reason).with_output(output))
            }
        }
    }
}
