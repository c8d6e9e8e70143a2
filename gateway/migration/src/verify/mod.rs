//! `fencepost verify`: checks that a cluster (RIGHT) is a correct copy of a reference cluster
//! (LEFT), with the same topics, records and group offsets. Neither is written to.

mod access;
mod group_configs;
mod groups;
mod partition;
mod records;
mod schemas;
mod table;
mod topics;

use std::cell::RefCell;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use futures_util::future::join_all;
use gateway_client::ConnectOptions;
use gateway_client::remote::ClusterClient;
use gateway_client::security::Security;
use gateway_commands::output::{Failure, Running};

use self::groups::GroupComparison;
use self::partition::{Outcome, PartitionPair};
pub(super) use self::table::Table;
use super::report::{Level, Report, Reporting, write_file};
use super::select::Selection;
use super::{TIMEOUT_MS, WORKERS, as_inconclusive, duration, pluralize};
use crate::access::Kind;
use crate::left_out::{Hidden, Omission, Reason};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Arguments of `fencepost verify`.
#[derive(Debug, Clone, Args)]
#[allow(clippy::struct_excessive_bools, reason = "flags")]
pub struct Verify {
    /// Bootstrap address of the reference cluster
    left: String,
    /// Bootstrap address of the copy
    right: String,
    #[command(flatten)]
    selection: Selection,
    /// How records are paired: by offset, or by their order in a copy with other offsets
    #[arg(long = "match", value_name = "HOW", value_enum, default_value_t = Match::Offset)]
    pairing: Match,
    /// Prefix of the topic names on RIGHT, such as "source." after MirrorMaker 2
    #[arg(long, value_name = "PREFIX")]
    right_prefix: Option<String>,
    /// How long RIGHT may take to catch up
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = duration)]
    settle: Duration,
    /// Also compare all ACLs
    #[arg(long)]
    acls: bool,
    /// Also compare all client quotas
    #[arg(long)]
    quotas: bool,
    /// Also compare the names and mechanisms of all SCRAM users
    #[arg(long)]
    users: bool,
    /// Be inconclusive if LEFT may hide topics or groups from this client
    #[arg(long)]
    strict: bool,
    /// Include the keys and values of differing records in the report
    #[arg(long)]
    show_records: bool,
    /// Write the offsets at which LEFT's groups resume on RIGHT, for group reset-offsets
    /// --from-file
    #[arg(long, value_name = "FILE")]
    offsets_out: Option<PathBuf>,
    /// Memory for key and record tables; a larger partition is read several times
    #[arg(long, value_name = "MIB", default_value_t = 256)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    memory: u16,
    /// Properties file with the TLS and SASL settings of LEFT
    #[arg(long, value_name = "FILE", value_parser = Security::read)]
    left_config: Option<Security>,
    /// Properties file with the TLS and SASL settings of RIGHT
    #[arg(long, value_name = "FILE", value_parser = Security::read)]
    right_config: Option<Security>,
    /// Schema registry of LEFT [default: schema.registry.url of --left-config]
    #[arg(long, value_name = "URL")]
    left_schema_registry: Option<String>,
    /// Schema registry of RIGHT, in which every ID of the records must mean the same schema
    /// [default: schema.registry.url of --right-config]
    #[arg(long, value_name = "URL")]
    right_schema_registry: Option<String>,
    /// Time to wait for a response, in milliseconds
    #[arg(long, value_name = "MS", default_value_t = TIMEOUT_MS)]
    timeout: u64,
    #[command(flatten)]
    reporting: Reporting,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Match {
    Offset,
    Content,
}

/// Connections to both clusters.
struct Clusters {
    left: ClusterClient,
    right: ClusterClient,
}

impl Verify {
    /// Runs the command.
    pub fn run(self) -> Running<'static> {
        Box::pin(self.execute())
    }

    async fn execute(self) -> Result<String, Failure> {
        self.reporting.clear_output()?;
        if let Some(path) = &self.offsets_out {
            // If this run fails, no offsets of an earlier run are left to be applied.
            write_file(path, "")?;
        }
        let report = Box::pin(self.compare()).await.map_err(as_inconclusive)?;
        self.reporting.finish(&report)
    }

    fn right_topic(&self, topic: &str) -> String {
        format!(
            "{}{topic}",
            self.right_prefix.as_deref().unwrap_or_default()
        )
    }

    async fn compare(&self) -> Result<Report, Failure> {
        let connect =
            |to, config: &Option<_>| ConnectOptions::to(to, config.as_ref(), self.timeout);
        let registries = schemas::registries(self)?;
        let clusters = &mut Clusters {
            left: ClusterClient::open(&connect(&self.left, &self.left_config)).await?,
            right: ClusterClient::open(&connect(&self.right, &self.right_config)).await?,
        };
        let title = format!("fencepost verify {} {}", self.left, self.right);
        let mut report = Report::new(title, ["different", "inconclusive", "note", "equal"]);
        report.add_property("leftClusterId", &clusters.left.cluster.id);
        report.add_property("rightClusterId", &clusters.right.cluster.id);
        let topics = self.selection.required_topics(&mut clusters.left).await?;
        if self.right_topic("").is_empty() {
            compare_identities(clusters, &mut report);
        }
        // Read the group offsets before the bounds, so that each is within the compared range.
        let mut groups = GroupComparison::read(self, clusters, &topics).await?;
        let mut pairs = topics::compare(self, clusters, &topics, &mut report).await?;
        // Have the record comparison translate LEFT's committed offsets to RIGHT's.
        groups.register_offsets(&mut pairs);
        // `--settle` is the time that RIGHT gets to catch up.
        let deadline = clusters.left.client.monotonic() + self.settle;
        let mut pending: Vec<&mut PartitionPair> = pairs.iter_mut().collect();
        partition::refresh_bounds(clusters, &mut pending).await;
        while self.pairing == Match::Offset
            && clusters.left.client.monotonic() < deadline
            && !(pending.iter().all(|pair| pair.has_caught_up()) && groups.have_caught_up())
        {
            clusters.left.client.sleep(POLL_INTERVAL).await;
            partition::refresh_bounds(clusters, &mut pending).await;
            groups.refresh(self, clusters, &topics).await?;
        }
        self.compare_all(clusters, &mut pending).await;
        // With `--match content`, lag on RIGHT is detected only now. Compare those partitions
        // again, and also those whose records retention deleted during the read.
        pending.retain(|pair| pair.is_worth_retrying(self.pairing));
        if !pending.is_empty() {
            let client = &clusters.left.client;
            client
                .sleep(deadline.saturating_sub(client.monotonic()))
                .await;
            let before: Vec<_> = pending.iter().map(|pair| pair.bounds.clone()).collect();
            partition::refresh_bounds(clusters, &mut pending).await;
            let mut before = before.into_iter();
            pending.retain(|pair| before.next().as_ref() != Some(&pair.bounds));
            self.compare_all(clusters, &mut pending).await;
        }
        Box::pin(schemas::compare(
            registries,
            &clusters.right,
            &pairs,
            &mut report,
        ))
        .await;
        add_partitions(&pairs, &mut report);
        groups.refresh(self, clusters, &topics).await?;
        groups.add_aborted(&pairs, &mut report);
        Box::pin(group_configs::compare(self, clusters, &groups, &mut report)).await?;
        let plan = groups
            .compare(self, clusters, (&topics, &pairs), &mut report)
            .await?;
        if let Some(path) = &self.offsets_out {
            write_file(path, &plan)?;
        }
        for (kind, is_wanted) in [
            (Kind::Acls, self.acls),
            (Kind::Quotas, self.quotas),
            (Kind::Users, self.users),
        ] {
            if is_wanted {
                Box::pin(access::compare(kind, clusters, &mut report)).await;
            } else {
                report.leave_out([kind.omission()]);
            }
        }
        Box::pin(self.add_omissions(clusters, &groups, &mut report)).await?;
        Ok(report)
    }

    async fn add_omissions(
        &self,
        clusters: &mut Clusters,
        groups: &GroupComparison,
        report: &mut Report,
    ) -> Result<(), Failure> {
        let (Clusters { left, right }, selection) = (clusters, &self.selection);
        let hidden = Hidden::find(left).await?;
        report.leave_out(selection.omitted_topics(&left.cluster, &hidden, self.strict));
        report.leave_out(
            selection
                .omitted_groups(left, &|it| groups.contains(it))
                .await?,
        );
        let (prefix, mut extra) = (
            self.right_topic(""),
            right.cluster.topics.keys().cloned().collect::<Vec<_>>(),
        );
        extra.retain(|it| {
            it.strip_prefix(&prefix).is_some_and(|it| {
                selection.why_unselected(it).is_none() && !left.cluster.topics.contains_key(it)
            })
        });
        report.leave_out(Omission::of(
            Reason::Default,
            "topics",
            extra,
            "only RIGHT lists them",
        ));
        let kinds = "broker configs and transactional ids";
        report.leave_out([Omission::all(Reason::Unsupported, kinds, "not compared")]);
        Ok(())
    }

    async fn compare_all(&self, clusters: &Clusters, pairs: &mut [&mut PartitionPair]) {
        let queue = RefCell::new(pairs.iter_mut());
        let next = || queue.borrow_mut().next();
        let work = async |_| {
            let mut clusters = Clusters {
                left: clusters.left.fork(),
                right: clusters.right.fork(),
            };
            while let Some(pair) = next() {
                Box::pin(pair.compare(self, &mut clusters)).await;
            }
        };
        join_all((0..WORKERS).map(work)).await;
    }
}

/// Detects a cluster that is compared with itself, which would always pass.
fn compare_identities(clusters: &Clusters, report: &mut Report) {
    let (left, right) = (&clusters.left.cluster, &clusters.right.cluster);
    let is_shared = |address: &&String| right.brokers.values().any(|it| it == *address);
    if let Some(address) = left.brokers.values().find(is_shared) {
        let reason = format!("both sides advertise {address}, so a broker is compared with itself");
        report.add(Level::Unknown, "cluster", "id", reason);
    } else if left.id == right.id {
        let reason = "both sides have the same cluster id";
        report.add(Level::Note, "cluster", "id", reason);
    }
}

/// One finding for the equal partitions of each topic, and one for each other partition. A topic is
/// equal only if all of it is.
fn add_partitions(pairs: &[PartitionPair], report: &mut Report) {
    let is_right_active = pairs.iter().any(PartitionPair::has_right_moved);
    for pairs in pairs.chunk_by(|a, b| a.left.topic == b.left.topic) {
        let (mut equal, mut records) = (0, 0);
        for pair in pairs {
            let subject = format!("partition {}", pair.left);
            if let Some(note) = &pair.note {
                report.add(Level::Note, &subject, "bounds", note);
            }
            if let Some(offset) = pair.last_aborted {
                let detail = format!("RIGHT also has aborted records, up to offset {offset}");
                report.add(Level::Note, &subject, "records", detail);
            }
            let (level, detail) = match &pair.outcome {
                Outcome::Equal(count) => {
                    (equal, records) = (equal + 1, records + count);
                    continue;
                }
                Outcome::Lagging(reason) if is_right_active => (
                    Level::Unknown,
                    format!("{reason}; RIGHT is still being written to"),
                ),
                Outcome::Different(reason) | Outcome::Lagging(reason) => {
                    (Level::Fail, reason.clone())
                }
                Outcome::OpenTransaction(reason) | Outcome::Unreadable(reason) => {
                    (Level::Unknown, reason.clone())
                }
            };
            report.add(level, subject, "records", detail);
        }
        let subject = format!("topic {}", pairs[0].left.topic);
        let records = pluralize(records, "committed record");
        let partitions = pluralize(pairs.len(), "partition");
        if equal == pairs.len() && !report.has_problem(&subject) {
            let detail = format!("{records} in {partitions}");
            report.add(Level::Pass, subject, "records", detail);
        } else if equal > 0 {
            let detail = format!("the records match in {equal} of {partitions}: {records}");
            report.add(Level::Note, subject, "records", detail);
        }
    }
}
