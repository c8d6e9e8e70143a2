//! `fencepost store check`: finds corruption without starting a broker. It checks the coordinator's
//! files, each shard (the stored logs of a set of partitions), and each partition's state files.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::sync::Arc;

use clap::Args;
use coordinator::service::cluster::{Audit, AuditError, StartError, audit};
use serde::Serialize;
use store_adapter::ids::ShardId;
use store_adapter::local::ProcHost;
use store_adapter::offline::Finding;
use store_adapter::remote::RECOVERY_ADVICE;
use store_adapter::runtime::Env;

use super::shard::Shard;
use super::{OpenedStore, failed, partition_files};
use crate::output::{Failure, Format, document};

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
    findings: Vec<Found>,
}

#[derive(Debug, Serialize)]
struct Found {
    path: String,
    what: String,
}

impl Outcome {
    fn document(&self, format: Format) -> Result<String, Failure> {
        let shown = serde_json::to_value(self).map_err(|error| failed(&error))?;
        document(&shown, format)
    }
}

impl Check {
    /// The output of `--format help`, if requested. It needs no store.
    pub(super) fn help(&self) -> Option<Result<String, Failure>> {
        let outcome = Outcome::default();
        (self.format == Format::Help).then(|| outcome.document(self.format))
    }

    pub(super) async fn run(self, env: &Env, opened: &OpenedStore) -> Result<String, Failure> {
        let mut findings = if opened.live {
            Vec::new()
        } else {
            audit_findings(env, opened).await
        };
        let reported: BTreeSet<String> = findings.iter().map(|one| one.path.clone()).collect();
        findings.extend(unusable_shards(opened));
        let mut outcome = Outcome {
            shards: opened.shards.len() + opened.failed_shards.len(),
            deep: self.deep,
            ..Outcome::default()
        };
        for shard in &opened.shards {
            outcome.files += shard.files().len();
            outcome.bytes += shard.bytes();
            outcome.logs += shard.logs().len();
            findings.extend(shard.check(self.deep).await);
        }
        let partition_findings = partition_files::findings(opened).await.into_iter();
        findings.extend(partition_findings.filter(|one| !reported.contains(&one.path)));
        let findings = findings.into_iter();
        let findings = findings.map(|Finding { path, what }| Found { path, what });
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
                let mut layouts = opened.shards.iter().map(Shard::layout);
                text.push_str(if !self.deep {
                    "\n"
                } else if layouts.any(|layout| layout != "journal") {
                    ", every batch read\n"
                } else {
                    ", every byte read\n"
                });
                if outcome.findings.is_empty() {
                    text.push_str(if opened.live {
                        "no problems found in the store; --live checks no other files\n"
                    } else {
                        "no problems found\n"
                    });
                }
                for one in &outcome.findings {
                    // Writing to a string does not fail.
                    writeln!(text, "{}: {}", one.path, one.what).unwrap_or_default();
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
/// that are older or newer than the data directory.
fn unusable_shards(opened: &OpenedStore) -> impl Iterator<Item = Finding> {
    let advised = |(shard, why): &(ShardId, String)| {
        (
            format!("shard {}", shard.0),
            format!("{why}; {RECOVERY_ADVICE}"),
        )
    };
    let disagreements = opened.disagreements.iter().map(advised);
    let all = opened.failed_shards.iter().cloned().chain(disagreements);
    all.map(|(path, what)| Finding { path, what })
}

/// Finds the corrupt files that a broker would report at startup or later.
async fn audit_findings(env: &Env, opened: &OpenedStore) -> Vec<Finding> {
    let Audit { damage, errors } = audit(env, &opened.volume, Arc::new(ProcHost)).await;
    let damage = damage.into_iter().map(|one| Finding {
        path: one.path,
        what: one.why,
    });
    let errors = errors.into_iter().map(|error| match error {
        AuditError::Start(StartError::Damaged { path, why }) => Finding {
            path,
            what: format!("{why}; this prevents the broker from starting"),
        },
        other => Finding {
            path: "__cluster".to_owned(),
            what: other.to_string(),
        },
    });
    damage.chain(errors).collect()
}
