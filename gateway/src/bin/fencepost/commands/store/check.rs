//! `fencepost store check`: finds corruption without starting a broker. It checks the coordinator's
//! files, each shard (the stored logs of a set of partitions), and each partition's state files.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use clap::Args;
use coordinator::service::cluster::{Audit, AuditError, StartError, audit};
use gateway_commands::output::{Failure, Format, document};
use serde::Serialize;
use store_adapter::ids::ShardId;
use store_adapter::offline::Finding;
use store_adapter::remote::RECOVERY_ADVICE;
use store_adapter::runtime::Env;
use store_adapter::volume::VolumeStatus;

use super::location::host_for;
use super::shard::Shard;
use super::{OpenedStore, archive, partition_files, to_failure};

#[derive(Debug, Clone, Args)]
pub(super) struct Check {
    /// Also verify every byte of every journal file and every record batch
    #[arg(long)]
    deep: bool,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    format: Format,
}

/// The result of the check.
#[derive(Debug, Default, Serialize)]
struct Outcome {
    shards: usize,
    files: usize,
    bytes: u64,
    logs: usize,
    deep: bool,
    findings: Vec<FindingRow>,
}

#[derive(Debug, Serialize)]
struct FindingRow {
    path: String,
    what: String,
}

impl Outcome {
    fn document(&self, format: Format) -> Result<String, Failure> {
        let json = serde_json::to_value(self).map_err(|error| to_failure(&error))?;
        document(&json, format)
    }
}

impl Check {
    /// The output of `--format help`, if requested. It needs no store.
    pub(super) fn help(&self) -> Option<Result<String, Failure>> {
        let outcome = Outcome::default();
        (self.format == Format::Help).then(|| outcome.document(self.format))
    }

    pub(super) async fn run(self, env: &Env, store: &OpenedStore) -> Result<String, Failure> {
        // With `--live`, a running broker may be changing the coordinator's files, so skip them.
        let mut findings = if let Some(bucket) = &store.bucket {
            bucket.damage.iter().map(archive::finding).collect()
        } else if store.live {
            Vec::new()
        } else {
            audit_findings(env, store).await
        };
        let reported: BTreeSet<String> = findings
            .iter()
            .map(|finding| finding.path.clone())
            .collect();
        findings.extend(unusable_shards(store));
        if let Some(server) = &store.server {
            findings.extend(archive::findings(env, server).await?);
        }
        let mut outcome = Outcome {
            shards: store.shards.len() + store.failed_shards.len(),
            deep: self.deep,
            ..Outcome::default()
        };
        for shard in &store.shards {
            outcome.files += shard.files().len();
            outcome.bytes += shard.bytes();
            outcome.logs += shard.logs().len();
            findings.extend(shard.check(self.deep).await);
        }
        if store.bucket.is_none() {
            let partition_findings = partition_files::findings(store).await.into_iter();
            findings.extend(partition_findings.filter(|it| !reported.contains(&it.path)));
        }
        let findings = findings.into_iter();
        let findings = findings.map(|Finding { path, what }| FindingRow { path, what });
        outcome.findings = findings.collect();
        let text = match self.format {
            Format::Json | Format::Jsonl | Format::Yaml | Format::Help => {
                outcome.document(self.format)?
            }
            Format::Table | Format::Wide => {
                let Outcome {
                    files, bytes, logs, ..
                } = outcome;
                let mut text = format!("{files} files, {bytes} bytes, {logs} logs");
                let mut layouts = store.shards.iter().map(Shard::layout);
                text.push_str(if !self.deep {
                    "\n"
                } else if layouts.any(|layout| layout != "journal") {
                    ", every batch read\n"
                } else {
                    ", every byte read\n"
                });
                if outcome.findings.is_empty() {
                    text.push_str(if store.live {
                        "no problems found in the store; --live checks no other files\n"
                    } else {
                        "no problems found\n"
                    });
                }
                for finding in &outcome.findings {
                    // Writing to a string does not fail.
                    writeln!(text, "{}: {}", finding.path, finding.what).unwrap_or_default();
                }
                text
            }
        };
        if outcome.findings.is_empty() {
            return Ok(text);
        }
        Err(Failure::Report(format!(
            "problems found: {}\n{}",
            outcome.findings.len(),
            text.trim_end()
        )))
    }
}

/// The shards that a broker would leave offline: those that fail to open, and those on a server
/// that are older or newer than the volume. After a rollback of the volume, that is all of them.
fn unusable_shards(store: &OpenedStore) -> impl Iterator<Item = Finding> {
    let with_advice = |(shard, reason): &(ShardId, String)| {
        (
            format!("shard {}", shard.0),
            format!("{reason}; {RECOVERY_ADVICE}"),
        )
    };
    let mismatches = store.mismatched_shards.iter().map(with_advice);
    let all = store.failed_shards.iter().cloned().chain(mismatches);
    let rollback = match &store.status {
        VolumeStatus::NeedsRecovery(message) => Some(("state".to_owned(), message.clone())),
        _ => None,
    };
    all.chain(rollback)
        .map(|(path, what)| Finding { path, what })
}

/// Finds the corrupt files that a broker would report at startup or later.
async fn audit_findings(env: &Env, store: &OpenedStore) -> Vec<Finding> {
    let Audit {
        damage: corrupt_files,
        errors,
    } = audit(env, &store.volume, host_for(&*store.volume)).await;
    let corrupt_files = corrupt_files.into_iter().map(|finding| Finding {
        path: finding.path,
        what: finding.why,
    });
    let errors = errors.into_iter().map(|error| match error {
        AuditError::Start(StartError::Damaged { path, why: reason }) => Finding {
            path,
            what: format!("{reason}; this prevents the broker from starting"),
        },
        other => Finding {
            path: "__cluster".to_owned(),
            what: other.to_string(),
        },
    });
    corrupt_files.chain(errors).collect()
}
